//! The registries and namespaces of groups that are declared on a node. Operations on undeclared
//! registries and namespaces fail, which detects misspelt names.

use std::collections::BTreeMap;

use ordu_core::{Scope, UnknownRegistry};

/// The name of the registry and of the namespace of groups that exist without a declaration.
const DEFAULT: &str = "default";

/// The declared names of registries, or of namespaces of groups, with their scopes.
#[derive(Clone, Debug)]
pub(crate) struct Scopes(BTreeMap<String, Scope>);

impl Default for Scopes {
    fn default() -> Self {
        Self(BTreeMap::from([(DEFAULT.to_owned(), Scope::named(DEFAULT))]))
    }
}

impl Scopes {
    pub(crate) fn declare(&mut self, name: &str) {
        self.0.insert(name.to_owned(), Scope::named(name));
    }

    pub(crate) fn scope(&self, name: &str) -> Result<Scope, UnknownRegistry> {
        if let Some(scope) = self.0.get(name) {
            return Ok(*scope);
        }
        let declared = self.0.keys().cloned().collect();
        Err(UnknownRegistry { name: name.to_owned(), declared })
    }

    /// Returns the scope called `name`. The name need not be declared, but is then hashed each
    /// time.
    pub(crate) fn named(&self, name: &str) -> Scope {
        self.0.get(name).copied().unwrap_or_else(|| Scope::named(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_name_error_lists_declared_names() {
        let mut declared = Scopes::default();
        declared.declare("carts");
        declared.declare("carts");
        assert_eq!(declared.scope("carts"), Ok(Scope::named("carts")));
        assert_eq!(declared.scope("default"), Ok(Scope::named("default")));
        assert_eq!(declared.named("carts"), Scope::named("carts"));
        assert_eq!(declared.named("crats"), Scope::named("crats"));
        let error = declared.scope("crats").unwrap_err();
        let text = "\"crats\" is not declared on this node; declared are carts, default";
        assert_eq!(error.to_string(), text);
    }
}
