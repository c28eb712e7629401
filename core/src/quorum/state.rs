//! The quorums of supervisors, as this node sees them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::quorum::mode::Mode;
use crate::quorum::policy::{Observation, Quorum, Tally};
use crate::spec::{VoterSet, Voters};
use crate::types::{Map, NodeId, Scope, Time};

/// The quorum of a supervisor, as one node sees it. The quorum decides whether that node may run
/// the supervisor's children.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuorumView {
    /// How the supervisor behaves during a network partition.
    pub mode: Mode,
    /// Whether the node may run children. With `Mode::Exclusive`, the field is `true` if a majority
    /// of the voters is up. In that mode, the node also needs a lease for each child.
    pub may_run: bool,
    /// The number of members that are up. With `Mode::Exclusive` or [`Quorum::Voters`], the number
    /// includes only voters.
    pub up: usize,
    /// The number of members or voters that the quorum rule considers, whether up or down.
    pub of: usize,
    /// How long `may_run` has had its current value.
    pub decision_age: Duration,
    /// The voter set that this node knows; `None` if the node knows none.
    pub voter_set: Option<VoterSet>,
    /// The time until this node starts to grant leases, or `None` if it is not a voter. A voter
    /// grants no leases right after it starts, because leases from before a restart may still be
    /// valid.
    pub abstains_for: Option<Duration>,
    /// The number of leases that this node holds for this supervisor.
    pub leases_held: usize,
    /// The number of leases that this node has requested but does not hold.
    pub leases_requested: usize,
    /// The shortest remaining lifetime among the leases that this node holds.
    pub lease_expires_in: Option<Duration>,
}

/// The quorums of all supervisors that use a mode other than `Mode::Eventual`.
#[derive(Clone, Debug)]
pub(crate) struct Quorums {
    /// The time at which this node started.
    began: Time,
    tracked: Map<Scope, QuorumState>,
    /// The current voters. A node that declares none has those of which its peers have told it.
    voters: Option<Voters>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumState {
    pub(crate) mode: Mode,
    pub(crate) tally: Tally,
    /// The time at which the quorum was last gained or lost.
    pub(crate) since: Time,
}

impl Quorums {
    pub(crate) fn began(&self) -> Time {
        self.began
    }

    pub(crate) fn state(&self, scope: Scope) -> Option<QuorumState> {
        self.tracked.get(&scope).copied()
    }

    /// Creates the quorum state of a node that has seen no members yet, and therefore has no
    /// quorum. `modes` contains the configured mode of each supervisor.
    pub(crate) fn new(modes: &BTreeMap<Scope, Mode>, now: Time) -> Self {
        let modes = modes.iter().filter(|(_, mode)| **mode != Mode::default());
        let state = |mode| QuorumState { mode, tally: Tally::default(), since: now };
        let tracked = modes.map(|(scope, mode)| (*scope, state(*mode)));
        Self { began: now, tracked: tracked.collect(), voters: None }
    }

    pub(crate) fn voters(&self) -> Option<&Voters> {
        self.voters.as_ref()
    }

    /// Takes over the voters of a peer, unless this node knows later ones.
    pub(crate) fn learn_voters(&mut self, set: &VoterSet) {
        if set.is_sound() && self.voters.as_ref().is_none_or(|known| known.epoch <= set.epoch) {
            self.voters = Some(Voters { epoch: set.epoch, ..Voters::new(set.nodes.clone()) });
        }
    }

    /// If the supervisor `scope` has no quorum, returns the counts `up` and `of` from its `Tally`.
    /// Without a quorum, no child starts.
    pub(crate) fn missing(&self, scope: Scope) -> Option<(usize, usize)> {
        let tally = self.tracked.get(&scope)?.tally;
        (!tally.is_met).then_some((tally.up, tally.of))
    }

    /// Returns the latest result of the quorum rule for the supervisor `scope`. Returns `None` if
    /// the supervisor needs no quorum, or uses leases instead.
    pub(crate) fn tally(&self, scope: Scope) -> Option<Tally> {
        let tracked = self.tracked.get(&scope)?;
        (!tracked.mode.is_exclusive()).then_some(tracked.tally)
    }

    /// Evaluates the quorum of each supervisor against the members in `seen`.
    ///
    /// Returns each [`Tally`] that has changed, with its supervisor. The `bool` is `true` if the
    /// quorum was gained or lost. Omits supervisors in the exclusive mode, which use leases
    /// instead.
    pub(crate) fn update(
        &mut self,
        now: Time,
        seen: &[(NodeId, Observation)],
        voters: Option<&Voters>,
    ) -> Vec<(Scope, Tally, bool)> {
        if voters.is_some() {
            self.voters = voters.cloned();
        }
        let mut changed = Vec::new();
        for (scope, tracked) in self.tracked.iter_mut() {
            let tally = tracked.mode.quorum().unwrap_or(Quorum::Voters).tally(seen, voters);
            let before = core::mem::replace(&mut tracked.tally, tally);
            if before.is_met != tally.is_met {
                tracked.since = now;
            }
            if before != tally && !tracked.mode.is_exclusive() {
                changed.push((*scope, tally, before.is_met != tally.is_met));
            }
        }
        changed
    }
}
