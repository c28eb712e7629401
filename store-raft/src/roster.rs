//! The replicas as the leader sees them, and the next change that they need. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{Instant, RaftMetrics};
use ordu::NodeId;

use crate::protocol::{Names, ReplicaState, ReplicaStatus, Status, Types, list};

/// A replica is missing after this time without an answer.
const SILENCE: Duration = Duration::from_secs(2);

pub(crate) struct Roster {
    leader: u64,
    committed: u64,
    is_formed: bool,
    wanted: Names,
    /// Whether the voters are committed, and no change of them is half done.
    is_settled: bool,
    /// A node has two replicas while a new disk replaces its old one.
    replicas: BTreeMap<u64, Seat>,
}

struct Seat {
    node: NodeId,
    votes: bool,
    is_present: bool,
    matched: Option<u64>,
}

#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Change {
    Voters(BTreeSet<u64>),
    /// Forgets replicas that do not vote.
    Forget(BTreeSet<u64>),
    Form(Names),
}

impl Roster {
    /// Returns `None` unless the metrics are those of a leader that has applied an entry of its own
    /// term. Before that, `wanted` can be outdated.
    pub(crate) fn new(metrics: &RaftMetrics<Types>, wanted: Names, named: &Names) -> Option<Self> {
        let (replication, answers) = (metrics.replication.as_ref()?, metrics.heartbeat.as_ref()?);
        let applied = metrics.last_applied.filter(|of| of.leader_id == metrics.vote.leader_id)?;
        let voters = metrics.membership_config.membership().get_joint_config();
        let seat = |(id, node): (&u64, &openraft::BasicNode)| {
            let answered = answers.get(id).copied().flatten();
            let seat = Seat {
                node: NodeId::new(&*node.addr).ok()?,
                votes: voters.last()?.contains(id),
                is_present: *id == metrics.id || answered.is_some_and(|at| at.elapsed() < SILENCE),
                matched: replication.get(id).copied().flatten().map(|matched| matched.index),
            };
            Some((*id, seat))
        };
        let is_committed = metrics.membership_config == metrics.committed_membership_config;
        Some(Self {
            leader: metrics.id,
            committed: applied.index,
            is_formed: !wanted.is_empty(),
            wanted: if wanted.is_empty() { named.clone() } else { wanted },
            is_settled: is_committed && voters.len() == 1,
            replicas: metrics.membership_config.nodes().filter_map(seat).collect(),
        })
        .filter(|roster| roster.replicas.contains_key(&roster.leader))
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    pub(crate) fn knows(&self, replica: u64) -> bool {
        self.replicas.contains_key(&replica)
    }

    fn of<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = (&'a u64, &'a Seat)> {
        self.replicas.iter().filter(move |(_, seat)| seat.node == *node)
    }

    /// Returns the nodes that should have a replica, and have none that answers.
    pub(crate) fn absent(&self) -> impl Iterator<Item = &NodeId> {
        self.wanted.iter().filter(|node| !self.of(node).any(|(_, seat)| seat.is_present))
    }

    /// Returns whether a replica that answers still needs the entry `index`.
    pub(crate) fn needs(&self, index: u64) -> bool {
        self.replicas.values().any(|seat| seat.is_present && seat.matched < Some(index))
    }

    /// A new replica votes once it has the entry `recent`.
    pub(crate) fn next_change(&self, recent: u64) -> Option<Change> {
        let ids = |is_it: &dyn Fn(&Seat) -> bool| {
            BTreeSet::from_iter(self.replicas.iter().filter(|of| is_it(of.1)).map(|of| *of.0))
        };
        let voters = ids(&|seat| seat.votes);
        if !self.is_settled {
            return Some(Change::Voters(voters));
        }
        let choose = |node| {
            let is_fit = |seat: &Seat| seat.is_present && Some(recent) <= seat.matched;
            let fit = self.of(node).filter(|(_, seat)| seat.votes || is_fit(seat));
            fit.max_by_key(|(id, seat)| (**id == self.leader, !seat.votes)).map(|(id, _)| *id)
        };
        let target: BTreeSet<_> = self.wanted.iter().filter_map(choose).collect();
        let is_whole = target.len() == self.wanted.len();
        // A voter retires only after its successors have caught up.
        let retiring = ids(&|seat| seat.votes && !is_whole && !self.wanted.contains(&seat.node));
        let target = &target | &retiring;
        let has_majority = target.len() < 2 * (&target & &ids(&|seat| seat.is_present)).len();
        let is_replaced =
            |seat: &Seat| self.of(&seat.node).any(|(_, other)| other.votes && other.is_present);
        let is_stale = |seat: &Seat| {
            let has_gone = !seat.is_present && is_replaced(seat);
            has_gone || !self.wanted.contains(&seat.node)
        };
        let stale = ids(&|seat| !seat.votes && is_stale(seat));
        if target != voters && has_majority && (self.is_formed || is_whole) {
            Some(Change::Voters(target))
        } else if !self.is_formed && is_whole && target == voters {
            Some(Change::Form(self.wanted.clone()))
        } else {
            (!stale.is_empty()).then_some(Change::Forget(stale))
        }
    }

    /// Fails if the other voters have no majority that answers.
    pub(crate) fn check_removal(&self, node: &NodeId) -> Result<(), String> {
        let rest = self.replicas.values().filter(|seat| seat.votes && seat.node != *node);
        let (present, missing): (Vec<_>, Vec<_>) = rest.partition(|seat| seat.is_present);
        if missing.is_empty() || missing.len() < present.len() {
            return Ok(());
        }
        let missing = list(missing.iter().map(|seat| &seat.node));
        Err(format!("it would have no majority without {node}; first start or remove {missing}"))
    }

    /// Returns the other voter with the longest log.
    pub(crate) fn successor(&self) -> Option<u64> {
        let others = self.replicas.iter().filter(|(id, _)| **id != self.leader);
        let fit = others.filter(|(_, seat)| seat.votes && seat.is_present);
        fit.max_by_key(|(_, seat)| seat.matched).map(|(id, _)| *id)
    }

    pub(crate) fn status(&self) -> Status {
        let voters = self.replicas.values().filter(|seat| seat.votes).map(|seat| &seat.node);
        let describe = |node: &NodeId| {
            let best = self.of(node).max_by_key(|(_, seat)| (seat.is_present, !seat.votes));
            let state = match best.filter(|(_, seat)| seat.is_present) {
                _ if !self.wanted.contains(node) => ReplicaState::Retiring,
                Some((_, seat)) if seat.votes && self.is_settled => ReplicaState::Voting,
                Some(_) => ReplicaState::CatchingUp,
                None => ReplicaState::Missing,
            };
            let matched = best.and_then(|(_, seat)| seat.matched).unwrap_or(0);
            let (id, lag) = (best.map(|(id, _)| *id), self.committed.saturating_sub(matched));
            ReplicaStatus { node: node.clone(), state, id, lag }
        };
        let all = self.replicas.values().map(|seat| &seat.node).filter(|_| !self.is_settled);
        let nodes = BTreeSet::from_iter(self.wanted.iter().chain(voters).chain(all));
        Status {
            leader: self.replicas[&self.leader].node.clone(),
            is_formed: self.is_formed,
            committed: self.committed,
            replicas: nodes.into_iter().map(describe).collect(),
        }
    }
}
