//! The replicas as the leader sees them, and the next change that they need. It does no I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{Instant, RaftMetrics};
use ordu::{NodeId, Time};

use crate::followers::Follower;
use crate::protocol::{DiskReport, NodeNames, ReplicaState, ReplicaStatus, Status, Types, list};
use crate::space::{Pressure, store_pressure};

/// A replica counts as missing after this long without a response.
const SILENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct ReplicaSet {
    /// The id of this replica. It is a key of `replicas`.
    leader: u64,
    /// The index of the last entry that the leader has applied.
    committed: u64,
    /// Whether the store answers calls. Before that, `wanted` comes from the settings.
    is_formed: bool,
    /// The nodes that should have a replica.
    wanted: NodeNames,
    /// Whether the membership is committed, and is not a joint configuration.
    is_settled: bool,
    /// A node has two replicas while a new disk replaces its old one.
    replicas: BTreeMap<u64, ReplicaProgress>,
}

/// What the leader knows of one replica.
#[derive(Clone, Debug)]
struct ReplicaProgress {
    node: NodeId,
    /// Whether it is among the latest voters, which may not be committed yet.
    votes: bool,
    /// Whether it has answered within [`SILENCE`].
    is_present: bool,
    /// The index of the last entry that it has confirmed.
    matched: Option<u64>,
    disk: DiskReport,
    has_reverted: bool,
}

/// One step towards the wanted replicas.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum MembershipChange {
    /// Lets exactly these replicas vote, and forgets the other voters.
    Voters(BTreeSet<u64>),
    /// Forgets replicas that do not vote.
    Forget(BTreeSet<u64>),
    /// Begins the service of a new store.
    Form(NodeNames),
}

impl ReplicaSet {
    /// Returns `None` unless the metrics are those of a leader that has applied an entry of its own
    /// term. Before that, `wanted` can be outdated.
    pub(crate) fn new(
        metrics: &RaftMetrics<Types>,
        wanted: NodeNames,
        named: &NodeNames,
        own_disk: DiskReport,
        follower: impl Fn(u64) -> Follower,
        now: Time,
    ) -> Option<Self> {
        let replication = metrics.replication.as_ref()?;
        let answers = metrics.heartbeat.as_ref()?;
        let applied =
            metrics.last_applied.filter(|entry| entry.leader_id == metrics.vote.leader_id)?;
        let voters = metrics.membership_config.membership().get_joint_config();
        let replica = |(id, node): (&u64, &openraft::BasicNode)| {
            let answered = answers.get(id).copied().flatten();
            let replica = ReplicaProgress {
                node: NodeId::new(&*node.addr).ok()?,
                votes: voters.last()?.contains(id),
                is_present: *id == metrics.id || answered.is_some_and(|at| at.elapsed() < SILENCE),
                matched: replication.get(id).copied().flatten().map(|matched| matched.index),
                disk: if *id == metrics.id { own_disk } else { follower(*id).disk() },
                has_reverted: follower(*id).has_reverted(now),
            };
            Some((*id, replica))
        };
        let is_committed = metrics.membership_config == metrics.committed_membership_config;
        let set = Self {
            leader: metrics.id,
            committed: applied.index,
            is_formed: !wanted.is_empty(),
            wanted: if wanted.is_empty() { named.clone() } else { wanted },
            is_settled: is_committed && voters.len() == 1,
            replicas: metrics.membership_config.nodes().filter_map(replica).collect(),
        };
        set.replicas.contains_key(&set.leader).then_some(set)
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    pub(crate) fn knows(&self, replica: u64) -> bool {
        self.replicas.contains_key(&replica)
    }

    fn on_node<'a>(
        &'a self,
        node: &'a NodeId,
    ) -> impl Iterator<Item = (&'a u64, &'a ReplicaProgress)> {
        self.replicas.iter().filter(move |(_, replica)| replica.node == *node)
    }

    /// Returns the nodes that should have a replica, and have none that answers.
    pub(crate) fn absent(&self) -> impl Iterator<Item = &NodeId> {
        self.wanted.iter().filter(|node| !self.on_node(node).any(|(_, replica)| replica.is_present))
    }

    /// Returns whether a replica that answers still needs the entry `index`.
    pub(crate) fn needs(&self, index: u64) -> bool {
        self.replicas.values().any(|replica| replica.is_present && replica.matched < Some(index))
    }

    pub(crate) fn pressure(&self) -> Pressure {
        let voters = self.replicas.values().filter(|replica| replica.votes);
        let present = voters.clone().filter(|replica| replica.is_present);
        let pressures = Vec::from_iter(present.map(|replica| replica.disk.usage.pressure()));
        store_pressure(voters.count(), &pressures)
    }

    /// Returns the next membership change. A learner is promoted to voter once it has the entry
    /// `recent`. If `recent` is `None`, no learner is promoted.
    pub(crate) fn next_change(&self, recent: Option<u64>) -> Option<MembershipChange> {
        let voters = self.ids(|replica| replica.votes);
        if !self.is_settled {
            return Some(MembershipChange::Voters(voters));
        }
        let mut target: BTreeSet<_> =
            self.wanted.iter().filter_map(|node| self.choose_voter(node, recent)).collect();
        let is_whole = target.len() == self.wanted.len();
        if !is_whole {
            // A voter retires only after its successors have caught up.
            target
                .extend(self.ids(|replica| replica.votes && !self.wanted.contains(&replica.node)));
        }
        let present = self.ids(|replica| replica.is_present);
        let has_majority = target.len() < 2 * target.intersection(&present).count();
        if target != voters && has_majority && (self.is_formed || is_whole) {
            assert!(
                target.difference(&voters).all(|id| present.contains(id)),
                "a new voter answers"
            );
            return Some(MembershipChange::Voters(target));
        }
        if !self.is_formed && is_whole && target == voters {
            return Some(MembershipChange::Form(self.wanted.clone()));
        }
        let stale = self.ids(|replica| self.is_stale(replica));
        assert!(stale.is_disjoint(&voters), "only a change of the voters removes one");
        (!stale.is_empty()).then_some(MembershipChange::Forget(stale))
    }

    fn ids(&self, matches: impl Fn(&ReplicaProgress) -> bool) -> BTreeSet<u64> {
        self.replicas.iter().filter(|(_, replica)| matches(replica)).map(|(id, _)| *id).collect()
    }

    /// Prefers the leader, then a new disk that has caught up, and then the current voter.
    fn choose_voter(&self, node: &NodeId, recent: Option<u64>) -> Option<u64> {
        let has_caught_up = |replica: &ReplicaProgress| {
            replica.is_present && recent.is_some() && recent <= replica.matched
        };
        let candidates =
            self.on_node(node).filter(|(_, replica)| replica.votes || has_caught_up(replica));
        let (id, _) =
            candidates.max_by_key(|(id, replica)| (**id == self.leader, !replica.votes))?;
        Some(*id)
    }

    /// Returns whether a replica has no vote, and will get none.
    fn is_stale(&self, replica: &ReplicaProgress) -> bool {
        let is_replaced =
            self.on_node(&replica.node).any(|(_, other)| other.votes && other.is_present);
        let has_gone = !replica.is_present && is_replaced;
        !replica.votes && (has_gone || !self.wanted.contains(&replica.node))
    }

    /// Fails if the other voters have no majority that answers.
    pub(crate) fn check_removal(&self, node: &NodeId) -> Result<(), String> {
        let rest = self.replicas.values().filter(|replica| replica.votes && replica.node != *node);
        let (present, missing): (Vec<_>, Vec<_>) = rest.partition(|replica| replica.is_present);
        if missing.is_empty() || missing.len() < present.len() {
            return Ok(());
        }
        let missing = list(missing.iter().map(|replica| &replica.node));
        Err(format!("it would have no majority without {node}; first start or remove {missing}"))
    }

    /// Returns the other voter with the longest log, among the fast ones if there are any.
    pub(crate) fn successor(&self) -> Option<u64> {
        let others = self.replicas.iter().filter(|(id, _)| **id != self.leader);
        let fit = others.filter(|(_, replica)| replica.votes && replica.is_present);
        fit.max_by_key(|(_, replica)| (replica.disk.is_fast, replica.matched)).map(|(id, _)| *id)
    }

    /// Returns whether a majority can commit without any slow disk.
    pub(crate) fn has_fast_majority(&self) -> bool {
        let fast = self.ids(|replica| replica.votes && replica.is_present && replica.disk.is_fast);
        self.ids(|replica| replica.votes).len() < 2 * fast.len()
    }

    pub(crate) fn status(&self) -> Status {
        let voters =
            self.replicas.values().filter(|replica| replica.votes).map(|replica| &replica.node);
        let describe = |node: &NodeId| {
            let best =
                self.on_node(node).max_by_key(|(_, replica)| (replica.is_present, !replica.votes));
            let state = match best.filter(|(_, replica)| replica.is_present) {
                _ if !self.wanted.contains(node) => ReplicaState::Retiring,
                Some((_, replica)) if replica.votes && self.is_settled => ReplicaState::Voting,
                Some(_) => ReplicaState::CatchingUp,
                None => ReplicaState::Missing,
            };
            let matched = best.and_then(|(_, replica)| replica.matched).unwrap_or(0);
            let id = best.map(|(id, _)| *id);
            let lag = self.committed.saturating_sub(matched);
            let has_reverted = best.is_some_and(|(_, replica)| replica.has_reverted);
            let DiskReport { usage, erased, keeps_damaged_files, .. } =
                best.map(|(_, replica)| replica.disk).unwrap_or_default();
            ReplicaStatus {
                node: node.clone(),
                state,
                id,
                lag,
                has_reverted,
                usage,
                erased,
                keeps_damaged_files,
            }
        };
        let all = self.replicas.values().map(|replica| &replica.node).filter(|_| !self.is_settled);
        let nodes = BTreeSet::from_iter(self.wanted.iter().chain(voters).chain(all));
        Status {
            leader: self.replicas[&self.leader].node.clone(),
            is_formed: self.is_formed,
            committed: self.committed,
            replicas: nodes.into_iter().map(describe).collect(),
        }
    }
}
