//! Creates the generations of children for start requests.

use alloc::vec::Vec;

use crate::api::{RequestError, StartChildError};
use crate::node::cluster::Cluster;
use crate::node::modes::mode_of_new_child;
use crate::spec::ChildSpec;
use crate::supervisor::Creation;
use crate::types::{ChildId, ChildKey, Generation, HybridClock, MemberId, Scope, Stamp};
use crate::wire::entry::{EndedEntry, Key, MemberPhase, SpecEntry};

/// Gives each child that is created on this node a unique id.
#[derive(Debug, Default)]
pub(super) struct Creator {
    created: u64,
    /// The stamp of the last generation.
    previous: Option<Stamp>,
}

/// A generation that this node must write into its journal. From then on, the cluster keeps it
/// running.
pub(super) struct NewGeneration {
    pub(super) key: ChildKey,
    pub(super) generation: Generation,
    pub(super) entry: SpecEntry,
    /// The end records of earlier generations, which must be written before `entry`.
    pub(super) ends: Vec<(Key, EndedEntry)>,
}

impl Creator {
    pub(super) fn create(
        &mut self,
        cluster: &Cluster<'_>,
        clock: &mut HybridClock,
        scope: Scope,
        spec: ChildSpec,
    ) -> Result<NewGeneration, StartChildError> {
        let tie = |parent| {
            parent_generation(cluster, (scope, parent)).ok_or(StartChildError::NoParent { parent })
        };
        let parent_generation = spec.parent.map(tie).transpose()?;
        if let Some((up, of)) = cluster.quorums.missing(scope) {
            return Err(StartChildError::NoQuorum { up, of, child: None });
        }
        cluster.check_own_capacity()?;
        let candidates = cluster.candidates;
        if candidates.cluster_health().is_informed && !candidates.has_code_for(&spec.kind) {
            // The last node that has the code is leaving. The kind is not to blame.
            if cluster.presence == MemberPhase::Leaving && cluster.config.kinds.contains(&spec.kind)
            {
                return Err(RequestError::NotReady.into());
            }
            return Err(StartChildError::UnknownKind { kind: spec.kind });
        }
        let me = cluster.me.expect("only a node that has joined accepts children");
        let generation = Generation::new(me.key(), clock.stamp());
        self.created = self.created.wrapping_add(1);
        let unnamed = || ChildId::of(me, self.created, generation.stamp());
        let key = (scope, spec.name.as_ref().map_or_else(unnamed, ChildId::of_name));
        let ends = ends_to_repeat(cluster, me, key);
        let mode = mode_of_new_child(cluster, scope);
        let previous = self.previous.replace(generation.stamp());
        let entry = SpecEntry { previous, parent_generation, mode, ..SpecEntry::new(spec) };
        Ok(NewGeneration { key, generation, entry, ends })
    }
}

/// Returns the end records of a child that some member may not have received yet.
///
/// This node copies them into its journal ahead of the new generation, so that every member that
/// receives the new generation knows that the earlier ones have ended. Otherwise, a member could
/// merge the state of an ended generation into the new one.
fn ends_to_repeat(cluster: &Cluster<'_>, me: &MemberId, key: ChildKey) -> Vec<(Key, EndedEntry)> {
    let mut ends = Vec::new();
    let Some(child) = cluster.children.child(&key) else { return ends };
    for end in child.generations.latest_ends().filter(|end| !end.is_recalled()) {
        let key = Key::Ended(key.0, key.1, end.generation());
        let is_enough = |journal: &MemberId| {
            let version = cluster.version_of(journal, &key);
            journal == me || version.is_some_and(|version| cluster.is_everywhere(journal, version))
        };
        if !end.journals().iter().any(is_enough) {
            ends.push((key, end.entry().clone()));
        }
    }
    ends
}

/// Returns the generation of `parent` that a new nested child belongs to. In order of preference,
/// this is the generation claimed by this node, the one running elsewhere, or the next to start.
fn parent_generation(cluster: &Cluster<'_>, parent: ChildKey) -> Option<Generation> {
    let child = cluster.children.child(&parent)?;
    let here = cluster.me.and_then(|me| child.generations.get(child.claim_of(me)?.generation()));
    let running = || child.generations.get(child.run(&cluster.config.rule)?.1);
    here.or_else(running).or_else(|| child.generations.current()).map(Creation::generation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Command, Input, Output, ProcessEvent};
    use crate::node::Node;
    use crate::node::tests::{ask, bootstrap_node, member, outputs, scope};
    use crate::resolution::Precedence;
    use crate::types::{Name, Time};
    use crate::wire::entry::{ClaimEntry, RankInputs};

    #[test]
    fn each_generation_is_new_and_only_a_name_repeats_the_id() {
        let node = bootstrap_node();
        let mut creator = Creator::default();
        let mut clock = HybridClock::default();
        let mut create = |spec| creator.create(&node.cluster(), &mut clock, scope(), spec);
        let cart = ChildSpec::new("cart", "");
        for name in [None, Name::new("mine").ok()] {
            let spec = ChildSpec { name, ..cart.clone() };
            let [first, second] = [(); 2].map(|()| create(spec.clone()).unwrap());
            assert!(first.generation < second.generation);
            assert_eq!(first.key == second.key, spec.name.is_some());
        }
        let parent = ChildId::from_bytes([1; 16]);
        let orphan = create(ChildSpec { parent: Some(parent), ..cart });
        assert_eq!(orphan.err(), Some(StartChildError::NoParent { parent }));
    }

    /// A peer that is down has claimed the child, with the highest possible epoch.
    #[test]
    fn child_restarts_after_peer_claims_maximum_epoch() {
        let mut node = bootstrap_node();
        let peer = member(1, 1);
        let name = Name::new("boom").unwrap();
        let rank_inputs = RankInputs::unsupervised(1, Stamp::default(), Precedence::default());
        let epoch = u64::MAX;
        let running = false;
        let creator = peer.key();
        let failure = None;
        let claim = ClaimEntry {
            rank_inputs,
            epoch,
            running,
            has_exited: false,
            has_started: false,
            predecessor: None,
            crashes: 0,
            creator,
            failure,
            includes: <_>::default(),
            inherited: <_>::default(),
        };
        let key = (scope(), ChildId::of_name(&name));
        node.update_child(key, |child| child.set_claim(&peer, Some(claim), false));

        let spec = ChildSpec { name: Some(name), ..ChildSpec::new("cart", "") };
        ask(&mut node, 1, 1_000, Command::Start { scope: scope(), spec });
        let number_of =
            |output| if let Output::Start(start) = output { Some(start.number) } else { None };
        let started = |node: &mut Node| outputs(node).into_iter().find_map(number_of);
        let number = started(&mut node).expect("the child starts");

        node.handle(Time::ZERO, Input::Process { number, event: ProcessEvent::Started });
        let event = ProcessEvent::Exited { failure: Some("it fails".into()) };
        node.handle(Time::ZERO, Input::Process { number, event });
        node.handle(Time::from_millis(60_000), Input::Tick);
        assert!(started(&mut node).is_some(), "the child starts again");
    }
}
