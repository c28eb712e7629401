//! Reads a snapshot from a state machine.
//!
//! Reading blocks a live node. So the functions that read only copy, and others make the text. The
//! children are apart from the other facts, so that snapshots can share them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordu::internal::ShardKind;
use ordu_core::placement::{Cordon, CordonView};
use ordu_core::{ChildId, ChildView, LinkView, MemberView, Node, NodeId, QuorumView, Scope};

use crate::convert::scopes::ScopeNames;
use crate::convert::text::{millis, name_text, variant};
use crate::model::{Child, ChildState, Link, Member, Snapshot, Supervisor};

fn sorted_names(scopes: &ScopeNames, wanted: BTreeSet<Scope>) -> Vec<String> {
    let mut names: Vec<String> = wanted.into_iter().map(|scope| scopes.name(scope)).collect();
    names.sort_unstable();
    names
}

/// Children with their supervisors.
pub(crate) type SeenChildren = Vec<(Scope, ChildView)>;

pub(crate) fn seen_children(machine: &Node) -> SeenChildren {
    machine.children().map(|(scope, _, view)| (scope, view)).collect()
}

/// All of a snapshot except the list of children.
#[derive(Debug)]
pub(crate) struct Facts {
    members: Vec<MemberView>,
    voters: BTreeSet<NodeId>,
    cordons: Vec<CordonView>,
    links: Vec<LinkView>,
    /// Each supervisor with its quorum, and whether its moves are paused.
    supervisors: Vec<(Scope, QuorumView, bool)>,
    /// The children that are stranded or in quarantine.
    stuck: BTreeMap<ChildId, ChildState>,
}

impl Facts {
    /// Reads the facts, for the supervisors in `scopes` and in `supervisors`.
    pub(crate) fn read(
        machine: &Node,
        scopes: &ScopeNames,
        mut supervisors: BTreeSet<Scope>,
    ) -> Self {
        supervisors.extend(scopes.supervisors());
        let mut stuck = BTreeMap::new();
        for &scope in &supervisors {
            let quarantined = machine.quarantined(scope).into_iter();
            stuck.extend(machine.stranded(scope).into_iter().map(|id| (id, ChildState::Stranded)));
            stuck.extend(quarantined.map(|view| (view.child, ChildState::Quarantined)));
        }
        let members: Vec<MemberView> = machine.members().map(|(_, view)| view).collect();
        let supervisor = |scope| (scope, machine.quorum_of(scope), machine.are_moves_paused(scope));
        Self {
            members,
            voters: machine.voter_set().map(|set| set.nodes.clone()).unwrap_or_default(),
            cordons: machine.cordons(),
            links: machine.links(),
            supervisors: supervisors.into_iter().map(supervisor).collect(),
            stuck,
        }
    }

    /// Returns a snapshot with only the members, supervisors, registries and children. Its cost
    /// does not depend on the number of children.
    pub(crate) fn snapshot(&self, scopes: &ScopeNames, table: &ChildTable) -> Snapshot {
        let supervisor = |(scope, quorum, paused): &(Scope, QuorumView, bool)| Supervisor {
            name: scopes.name(*scope),
            mode: variant(&quorum.mode),
            has_quorum: quorum.may_run,
            up: quorum.up,
            of: quorum.of,
            moves_paused: *paused,
            children: table.per_supervisor.get(scope).copied().unwrap_or(0),
            shards: table.shards_per_supervisor.get(scope).copied().unwrap_or(0),
        };
        let mut supervisors: Vec<Supervisor> = self.supervisors.iter().map(supervisor).collect();
        supervisors.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Snapshot {
            members: self.members.iter().map(|view| self.member(view, table)).collect(),
            links: self.links.iter().map(link).collect(),
            supervisors,
            registries: sorted_names(scopes, scopes.registries().collect()),
            children: Arc::clone(&table.rows),
            ..Snapshot::default()
        }
    }

    fn member(&self, view: &MemberView, table: &ChildTable) -> Member {
        let cordon = self.cordons.iter().find(|cordon| cordon.node == view.node);
        let cordon =
            cordon.map(|cordon| match (cordon.cordon == Cordon::Drained, cordon.children) {
                (false, _) => "cordoned",
                (true, 0) => "drained",
                (true, _) => "draining",
            });
        Member {
            id: view.node.to_string(),
            incarnation: view.incarnation.to_string(),
            address: view.address.as_ref().map(ToString::to_string),
            status: variant(&view.status),
            role: variant(&view.role),
            kinds: view.kinds.clone(),
            labels: view.labels.iter().map(|(key, value)| (key.into(), value.into())).collect(),
            weight: view.weight.points(),
            full: view.full,
            voter: self.voters.contains(&view.node),
            cordon: cordon.map(String::from),
            children: table.per_node.get(&view.node).copied().unwrap_or(0),
        }
    }
}

/// Omits the silence of a working link, which would differ in each snapshot.
fn link(view: &LinkView) -> Link {
    Link {
        from: view.subject.to_string(),
        to: view.observer.to_string(),
        session: variant(&view.session),
        broken: view.broken,
        silent_ms: view.broken.then(|| millis(view.silence)),
    }
}

/// The children of a snapshot, and their numbers.
#[derive(Debug)]
pub(crate) struct ChildTable {
    rows: Arc<Vec<Child>>,
    per_node: BTreeMap<NodeId, usize>,
    per_supervisor: BTreeMap<Scope, usize>,
    shards_per_supervisor: BTreeMap<Scope, usize>,
    /// The other inputs from which the rows were made.
    stuck: BTreeMap<ChildId, ChildState>,
    scopes: ScopeNames,
}

impl ChildTable {
    pub(crate) fn new(children: &SeenChildren, facts: &Facts, scopes: &ScopeNames) -> Self {
        let mut per_node = BTreeMap::new();
        let mut per_supervisor = BTreeMap::new();
        let mut shards_per_supervisor = BTreeMap::new();
        let mut rows = Vec::with_capacity(children.len());
        for (scope, view) in children {
            *per_supervisor.entry(*scope).or_default() += 1;
            if let Some(process) = &view.process {
                *per_node.entry(process.node().clone()).or_default() += 1;
            }
            let child = row(view, scopes.name(*scope), facts.stuck.get(&view.id).copied());
            *shards_per_supervisor.entry(*scope).or_default() += usize::from(child.is_shard);
            rows.push(child);
        }
        rows.sort_by(|a, b| a.id.cmp(&b.id));
        let stuck = facts.stuck.clone();
        let scopes = scopes.clone();
        Self {
            rows: Arc::new(rows),
            per_node,
            per_supervisor,
            shards_per_supervisor,
            stuck,
            scopes,
        }
    }

    /// Returns whether the same children would result in the same table.
    pub(crate) fn fits(&self, facts: &Facts, scopes: &ScopeNames) -> bool {
        self.stuck == facts.stuck && self.scopes == *scopes
    }
}

/// Returns a child. `stuck` is its state if it is stranded or in quarantine.
pub(super) fn row(view: &ChildView, supervisor: String, stuck: Option<ChildState>) -> Child {
    let node = view.process.as_ref().map(|process| process.node().to_string());
    Child {
        id: view.id.to_string(),
        name: view.name.as_ref().map(name_text),
        kind: view.kind.clone(),
        is_shard: ShardKind::decode(&view.kind).is_some(),
        supervisor,
        state: if node.is_some() { ChildState::Running } else { stuck.unwrap_or_default() },
        node,
    }
}
