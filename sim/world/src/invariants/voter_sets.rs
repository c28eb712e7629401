//! S44. Each epoch has one voter set.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{NodeId, Time, VoterSet};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::CheckResult;
use crate::state::WorldState;

/// All voter sets that nodes have used.
#[derive(Debug, Default)]
pub(crate) struct VoterSets {
    known: BTreeMap<u64, BTreeSet<NodeId>>,
    /// When a node first used the latest voter set.
    changed_at: Option<Time>,
}

impl VoterSets {
    pub(crate) fn changed_at(&self) -> Option<Time> {
        self.changed_at
    }

    /// Returns whether `node` was in any voter set since the first change.
    pub(crate) fn was_voter(&self, node: &NodeId) -> bool {
        self.known.values().any(|nodes| nodes.contains(node))
    }

    /// Records that `host` uses `voter_set`. Returns an error if its epoch has another one.
    pub(crate) fn add(
        &mut self,
        world: &WorldState,
        host: Host,
        voter_set: &VoterSet,
    ) -> CheckResult {
        let is_known = self.known.contains_key(&voter_set.epoch);
        world.timeline.count_if(is_known, Precondition::SharedVoterSet);
        let known = self.known.entry(voter_set.epoch).or_insert_with(|| {
            self.changed_at = Some(world.now());
            voter_set.nodes.clone()
        });
        if *known != voter_set.nodes {
            return Err(format!("{host} uses {voter_set}, but other nodes use {known:?}"));
        }
        Ok(())
    }
}
