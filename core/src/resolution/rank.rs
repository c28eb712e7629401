//! Ranks, which decide the winner when two processes claim the same child or name.

use core::cmp::{Ordering, Reverse};

use serde::{Deserialize, Serialize};

use crate::resolution::{Contender, Precedence};
use crate::types::{ChildId, ProcessId, Stamp};

/// The creation time and the id of the child that a process runs.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Origin {
    /// The time at which the child was created. For an unsupervised process, this is the spawn
    /// time.
    pub stamp: Stamp,
    /// The id of the child. An unsupervised process is not a child, so it gets an id derived from
    /// its local id and the node's incarnation.
    pub id: ChildId,
}

/// The rank of a process. When two processes claim the same child or name, their ranks decide the
/// winner. The rank never changes while the process runs.
///
/// A process has one rank for all its names. If each name had its own rank, two processes could
/// compete for the same two names, and each process could lose one name. Both processes would then
/// stop.
///
/// The default order compares `origin`, `takeovers`, `fencing_token`, `moves`, `stamp` and
/// `process`, in this order. For `fencing_token` and `moves`, the higher value wins. For the other
/// fields, the lower value wins. A custom [`Rule`](crate::resolution::Rule) sees only `origin`,
/// `takeovers` and `precedence`. If the custom rule treats two processes as equal, the default
/// order decides.
///
/// After a planned move of a child, the new process wins against the old process under every rule.
/// A takeover differs: a node restarts the child because the old process's node seems down. If the
/// old process is in fact still running, it wins unless the child cannot merge, and users have
/// written to its replacement on the side of the majority. For example, an isolated node may take
/// over all children, but its new processes lose when it reconnects.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct Rank {
    /// The creation time and the id of the child that the process runs.
    pub origin: Origin,
    /// How often the child has failed over from a node that was considered down. Always 0 for a
    /// child that needs a lease.
    pub takeovers: u32,
    /// The fencing token of the lease under which the process runs
    /// ([`Mode::Exclusive`](crate::Mode::Exclusive)). Later leases have higher fencing tokens.
    /// `None` if the process needs no lease.
    pub fencing_token: Option<u64>,
    /// The number of planned moves of the child since its last failover. The number is always 0 if
    /// the process needs a lease.
    pub moves: u64,
    /// The time at which this process's node claimed the child. For an unsupervised process, this
    /// is the spawn time.
    pub stamp: Stamp,
    /// The id of the process, which makes every rank unique.
    pub process: ProcessId,
    /// Bytes for a custom conflict rule to compare. The default order ignores these bytes.
    pub precedence: Precedence,
}

impl Rank {
    /// Returns the rank of an unsupervised process that was spawned at `stamp`. Its precedence is
    /// empty.
    pub fn new(process: ProcessId, stamp: Stamp) -> Self {
        let id = u128::from(process.member_id.key().0) << 64 | u128::from(process.number);
        let origin = Origin { stamp, id: ChildId::from_bytes(id.to_be_bytes()) };
        let precedence = Precedence::default();
        Self { origin, takeovers: 0, fencing_token: None, moves: 0, stamp, process, precedence }
    }

    /// Returns the part of the rank that a custom conflict rule sees.
    pub fn contender(&self) -> Contender<'_> {
        Contender::new(self.origin, self.takeovers, self.precedence.as_bytes())
    }
}

impl AsRef<Self> for Rank {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Ord for Rank {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |rank: &Self| {
            let latest = Reverse((rank.fencing_token, rank.moves));
            (rank.origin, rank.takeovers, latest, rank.stamp)
        };
        key(self).cmp(&key(other)).then_with(|| self.process.cmp(&other.process))
    }
}

impl PartialOrd for Rank {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::member;
    use crate::types::WallTime;

    fn rank(origin: u64, takeovers: u32, moves: u64, stamp: u64, node: usize) -> Rank {
        let at = |ms| Stamp::first_of(WallTime::from_millis(ms));
        Rank {
            origin: Origin { stamp: at(origin), id: ChildId::from_bytes([0; 16]) },
            takeovers,
            fencing_token: None,
            moves,
            stamp: at(stamp),
            process: ProcessId { member_id: member(node, 1), number: 1 },
            precedence: Precedence::default(),
        }
    }

    #[test]
    fn older_rank_wins_except_after_planned_moves() {
        // The ranks go from best to worst. A different field decides the order of each adjacent
        // pair.
        let ranks = [
            rank(1, 0, 1, 90, 9),
            rank(1, 0, 0, 10, 0),
            rank(1, 0, 0, 20, 0),
            rank(1, 0, 0, 20, 1),
            rank(1, 1, 9, 1, 0),
            rank(2, 0, 9, 1, 0),
        ];
        for (place, better) in ranks.iter().enumerate() {
            for worse in &ranks[place + 1..] {
                assert!(better < worse, "{better:?} against {worse:?}");
                assert!(worse > better, "{worse:?} against {better:?}");
            }
        }
    }
}
