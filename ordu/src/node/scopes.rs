//! The names of supervisors, registries and group namespaces.
//!
//! The state machine knows such a name only by its hash, and accepts any. This module refuses a
//! name that nobody knows, because a misspelt exclusive supervisor would run its children without
//! leases, and a misspelt registry would look empty.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ordu_core::{Config, Mode, Namespace, Scope};

use crate::engine::view::Tables;
use crate::node::shard_kind::SHARDS;

/// The name of the supervisor, the registry and the groups that exist without a declaration.
pub(crate) const DEFAULT: &str = "default";

/// Neither this node nor its cluster knows a supervisor, registry or group namespace of this name.
/// Correct the name, or declare it when you build the node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct UnknownName {
    /// What the name should stand for.
    pub namespace: Namespace,
    /// The requested name.
    pub name: String,
    /// The names that this node and its members declare, in alphabetical order.
    pub known: Vec<String>,
    /// Whether the node was [ready](crate::Node::wait_ready). If not, it knew only its own names.
    pub is_ready: bool,
}

impl fmt::Display for UnknownName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { namespace, name, known, is_ready } = self;
        write!(f, "there is no {namespace} {name:?}, only {known:?}; ")?;
        f.write_str(if *is_ready {
            "correct the name, or declare it when you build the node"
        } else {
            "declare it when you build the node, or wait until the node is ready and knows the \
             names of its cluster"
        })
    }
}

impl std::error::Error for UnknownName {}

/// What this node declares.
#[derive(Debug, Default)]
pub(crate) struct Domains {
    declared: BTreeSet<(Namespace, String)>,
    modes: BTreeMap<Scope, Mode>,
}

impl Domains {
    pub(crate) fn new(config: &Config) -> Self {
        Self { declared: config.namespaces.clone(), modes: config.modes.clone() }
    }

    pub(crate) fn own_supervisors(&self) -> impl Iterator<Item = (&str, Scope)> {
        let supervisors = self.declared.iter().filter(|(of, _)| *of == Namespace::Supervisor);
        supervisors.map(|(_, name)| (name.as_str(), Scope::named(name)))
    }

    pub(crate) fn exclusive(&self) -> impl Iterator<Item = Scope> {
        self.modes.iter().filter(|(_, mode)| mode.is_exclusive()).map(|(scope, _)| *scope)
    }

    pub(crate) fn mode(&self, scope: Scope) -> Mode {
        self.modes.get(&scope).copied().unwrap_or_default()
    }

    /// Returns the names that this node or a member declares, with repetitions.
    pub(crate) fn names<'a>(
        &'a self,
        tables: &'a Tables,
        namespace: Namespace,
    ) -> impl Iterator<Item = &'a str> {
        let of_members = tables.members.values().flat_map(|member| &member.namespaces);
        let all = self.declared.iter().chain(of_members).filter(move |(of, _)| *of == namespace);
        [DEFAULT].into_iter().chain(all.map(|(_, name)| name.as_str()))
    }

    /// Returns the scope of `name`, or `None` if nobody knows that name.
    ///
    /// Contents count as well as declarations, so that the children of a supervisor can still be
    /// terminated after a release has removed it.
    pub(crate) fn scope(&self, tables: &Tables, namespace: Namespace, name: &str) -> Option<Scope> {
        let scope = parse_hash(name).unwrap_or_else(|| Scope::named(name));
        let contents = tables.scope(scope);
        let is_in_use = match namespace {
            Namespace::Supervisor => name == SHARDS || !contents.children.is_empty(),
            Namespace::Registry => !contents.names.is_empty() || !contents.metadata.is_empty(),
            Namespace::Groups => !contents.groups.is_empty(),
        };
        (is_in_use || self.names(tables, namespace).any(|known| known == name)).then_some(scope)
    }

    /// Returns a name for which [`Domains::scope`] returns the supervisor `scope`.
    pub(crate) fn supervisor_name(&self, tables: &Tables, scope: Scope) -> String {
        let mut names = self.names(tables, Namespace::Supervisor).chain([SHARDS]);
        match names.find(|name| Scope::named(name) == scope) {
            Some(name) => name.to_owned(),
            None => format!("#{:016x}", u64::from_be_bytes(scope.to_bytes())),
        }
    }
}

fn parse_hash(name: &str) -> Option<Scope> {
    let digits = name.strip_prefix('#').filter(|digits| digits.len() == 16)?;
    Some(Scope::from_bytes(u64::from_str_radix(digits, 16).ok()?.to_be_bytes()))
}
