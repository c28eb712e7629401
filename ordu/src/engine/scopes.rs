//! The registries and namespaces of groups that are declared on a node. Operations on undeclared
//! registries and namespaces fail, which detects misspelt names.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ordu_core::internal::Map;
use ordu_core::{Mode, Scope, UnknownRegistry};

use crate::util::locks::lock;

/// The name of the registry and of the namespace of groups that exist without a declaration.
const DEFAULT: &str = "default";

#[derive(Clone, Debug)]
pub(crate) struct Scopes(Map<String, Scope>);

impl Default for Scopes {
    fn default() -> Self {
        Self(Map::from_iter([(DEFAULT.to_owned(), Scope::named(DEFAULT))]))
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

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, Scope)> {
        self.0.iter().map(|(name, scope)| (name.as_str(), *scope))
    }
}

/// The names that are declared on a node. The state machine knows names only by their hashes.
#[derive(Debug, Default)]
pub(crate) struct Domains {
    pub(crate) registries: Scopes,
    pub(crate) groups: Scopes,
    /// The configured supervisors.
    pub(crate) supervisors: Scopes,
    pub(crate) modes: BTreeMap<Scope, Mode>,
    /// The names of other supervisors that this node has used.
    used: Mutex<Map<Scope, String>>,
}

impl Domains {
    const USED_MAX: usize = 1_024;

    pub(crate) fn exclusive(&self) -> impl Iterator<Item = Scope> {
        self.modes.iter().filter(|(_, mode)| mode.is_exclusive()).map(|(scope, _)| *scope)
    }

    pub(crate) fn mode(&self, scope: Scope) -> Mode {
        self.modes.get(&scope).copied().unwrap_or_default()
    }

    /// Returns the scope of the supervisor `name`, and remembers the name.
    pub(crate) fn supervisor(&self, name: &str) -> Scope {
        if let Some(scope) = self.supervisors.0.get(name) {
            return *scope;
        }
        let digits = name.strip_prefix('#').filter(|digits| digits.len() == 16);
        if let Some(hash) = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
            return Scope::from_bytes(hash.to_be_bytes());
        }
        let scope = Scope::named(name);
        let mut used = lock(&self.used);
        if used.len() < Self::USED_MAX {
            used.get_or_insert_with(scope, || name.to_owned());
        }
        scope
    }

    /// Returns a name for which [`Domains::supervisor`] returns `scope`.
    pub(crate) fn supervisor_name(&self, scope: Scope) -> String {
        let declared = self.supervisors.iter().find(|(_, declared)| *declared == scope);
        let name = declared.map(|(name, _)| name.to_owned());
        let name = name.or_else(|| lock(&self.used).get(&scope).cloned());
        name.unwrap_or_else(|| format!("#{:016x}", u64::from_be_bytes(scope.to_bytes())))
    }
}
