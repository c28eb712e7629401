//! Reads a snapshot from a state machine.
//!
//! Reading blocks a live node. So the functions that read only copy, and others make the text. The
//! children are apart from the other facts, so that snapshots can share them.

use std::collections::BTreeSet;

use ordu_core::placement::{Cordon, CordonView};
use ordu_core::{LinkView, MemberView, Node, NodeId, QuorumView, Scope};

use crate::convert::children::SeenChildren;
use crate::convert::scopes::ScopeNames;
use crate::convert::text::{millis, variant};
use crate::model::{Link, Member, Snapshot, Supervisor};

fn sorted_names(scopes: &ScopeNames, wanted: BTreeSet<Scope>) -> Vec<String> {
    let mut names: Vec<String> = wanted.into_iter().map(|scope| scopes.name(scope)).collect();
    names.sort_unstable();
    names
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
}

impl Facts {
    /// Reads the facts, for the supervisors in `scopes` and in `supervisors`.
    pub(crate) fn read(
        machine: &Node,
        scopes: &ScopeNames,
        mut supervisors: BTreeSet<Scope>,
    ) -> Self {
        supervisors.extend(scopes.supervisors());
        let members: Vec<MemberView> = machine.members().map(|(_, view)| view).collect();
        let supervisor = |scope| (scope, machine.quorum_of(scope), machine.are_moves_paused(scope));
        Self {
            members,
            voters: machine.voter_set().map(|set| set.nodes.clone()).unwrap_or_default(),
            cordons: machine.cordons(),
            links: machine.links(),
            supervisors: supervisors.into_iter().map(supervisor).collect(),
        }
    }

    /// Returns a snapshot with only the members, supervisors and registries.
    pub(crate) fn snapshot(&self, scopes: &ScopeNames, children: &SeenChildren) -> Snapshot {
        let supervisor = |(scope, quorum, paused): &(Scope, QuorumView, bool)| Supervisor {
            name: scopes.name(*scope),
            mode: variant(&quorum.mode),
            has_quorum: quorum.may_run,
            up: quorum.up,
            of: quorum.of,
            moves_paused: *paused,
            children: children.children_of(*scope),
            shards: children.shards_of(*scope),
        };
        let mut supervisors: Vec<Supervisor> = self.supervisors.iter().map(supervisor).collect();
        supervisors.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Snapshot {
            members: self.members.iter().map(|view| self.member(view, children)).collect(),
            links: self.links.iter().map(link).collect(),
            supervisors,
            registries: sorted_names(scopes, scopes.registries().collect()),
            ..Snapshot::default()
        }
    }

    fn member(&self, view: &MemberView, children: &SeenChildren) -> Member {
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
            children: children.running_on(&view.node),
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
