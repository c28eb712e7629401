//! The names of supervisors and registries.

use std::collections::BTreeMap;

use ordu_core::Scope;

use crate::convert::text::list;
use crate::hex::from_hex;
use crate::hex::to_hex;
use crate::model::{ApiError, ErrorCode};

/// The names of supervisors and registries, of which a state machine knows only the hashes.
///
/// The model shows a scope without a known name as `#` and its hash.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ScopeNames {
    supervisors: BTreeMap<Scope, String>,
    registries: BTreeMap<Scope, String>,
}

impl ScopeNames {
    /// Returns the table of these names.
    pub(crate) fn new<S: Into<String>>(
        supervisors: impl IntoIterator<Item = S>,
        registries: impl IntoIterator<Item = S>,
    ) -> Self {
        let entry = |name: S| {
            let name = name.into();
            (scope_of(&name), name)
        };
        Self {
            supervisors: supervisors.into_iter().map(entry).collect(),
            registries: registries.into_iter().map(entry).collect(),
        }
    }

    /// Returns the scope of the supervisor that the model calls `name`.
    ///
    /// # Errors
    ///
    /// Fails if the supervisor is neither in this table, nor among those `with_children`.
    pub(super) fn supervisor(
        &self,
        mut with_children: impl Iterator<Item = Scope>,
        name: &str,
    ) -> Result<Scope, ApiError> {
        let scope = scope_of(name);
        if self.supervisors.contains_key(&scope) || with_children.any(|other| other == scope) {
            return Ok(scope);
        }
        let known = list(self.supervisors.values());
        let message = format!("unknown supervisor {name:?}; known are {known}");
        Err(ApiError::new(ErrorCode::NotFound, message))
    }

    pub(super) fn name(&self, scope: Scope) -> String {
        let name = self.supervisors.get(&scope).or_else(|| self.registries.get(&scope));
        name.cloned().unwrap_or_else(|| format!("#{}", to_hex(&scope.to_bytes())))
    }

    pub(super) fn supervisors(&self) -> impl Iterator<Item = Scope> {
        self.supervisors.keys().copied()
    }

    pub(super) fn registries(&self) -> impl Iterator<Item = Scope> {
        self.registries.keys().copied()
    }
}

fn scope_of(name: &str) -> Scope {
    let hash = name.strip_prefix('#').and_then(from_hex).and_then(|bytes| bytes.try_into().ok());
    hash.map_or_else(|| Scope::named(name), Scope::from_bytes)
}
