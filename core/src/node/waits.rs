//! The wait conditions of open user requests, and deduplication of requests from peers.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;

use crate::api::Replicas;
use crate::crdt::{CausalToken, Version};
use crate::quorum::Mode;
use crate::spec::ChildSpec;
use crate::types::{ChildKey, Generation, Map, MemberId, Name, NodeId, ProcessId, Set};

/// The condition that a request waits for. In each variant, `key` identifies the child that the
/// request is about.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Wait {
    /// Waits until a child runs and two members hold its specification.
    ///
    /// `entry` identifies the journal entry that contains the specification. `entry` becomes `None`
    /// once two members hold the specification. The request has created `generation`, with this
    /// `kind`.
    Start {
        key: ChildKey,
        generation: Generation,
        kind: String,
        entry: Option<(MemberId, Version)>,
    },
    /// The request has found an existing child by name, and waits until that child is running. If
    /// the child ends before that, the request creates it again from `spec`. `entry` is set while
    /// only this node has the child, and identifies its specification.
    Found { key: ChildKey, spec: Box<ChildSpec>, entry: Option<(MemberId, Version)> },
    /// Waits until a restarted child runs in a new process.
    ///
    /// The field `at` is the member that ran the child before the restart, if any. The field
    /// `after` is the latest version of that member's journal at the time of the restart. `after`
    /// is `None` until the member has answered the restart request.
    Restarted { key: ChildKey, at: Option<MemberId>, after: Option<Version> },
    /// Waits until a child has ended and its process has stopped. `entry` gives the journal and
    /// version of a record of that end. The majority of `mode` must hold the record. If it is this
    /// node's own, a second member must hold it in any mode, unless no other member is up.
    Terminate { key: ChildKey, mode: Mode, entry: Option<(MemberId, Version)> },
    /// Waits until a child runs on the node `to`, or on any if that is `None`.
    Moved { key: ChildKey, to: Option<NodeId> },
    /// Waits until the members in `missing` have added the versions of their journals to `token`.
    Heads { missing: Set<MemberId>, token: CausalToken },
    /// This node has forwarded an operation to the node of `process`. The request waits until that
    /// node has applied the operation and `replicas` members hold the result. `name` is the
    /// affected name or group.
    Forwarded { name: Name, process: ProcessId, replicas: Replicas },
    /// Waits until this node and enough members hold the journal of the member `journal` up to
    /// `version`. `replicas` and `mode` determine how many are enough. Only shared entries have a
    /// mode, since all others end with their process.
    Written { journal: MemberId, version: Version, replicas: Replicas, mode: Option<Mode> },
    /// Waits until this node has received all journal versions in `token`. `behind` is one of the
    /// versions that are still missing.
    CatchUp { token: CausalToken, behind: (MemberId, Version) },
    /// Waits until this node has left the cluster.
    Leave,
    /// Waits until a member has been evicted.
    Evict { member_id: MemberId },
    /// Waits until more than half of the members are up.
    Majority,
    /// Waits until a change of the voter set is decided.
    VotersChanged,
    /// Waits until the cluster has converged. The convergence check runs in numbered rounds.
    /// `since` is the last round that started before the request.
    Converged { since: u64 },
    /// Waits until running nodes have joined, or have failed to.
    Join,
}

impl Wait {
    pub(super) fn child(&self) -> Option<ChildKey> {
        let (Self::Start { key, .. }
        | Self::Found { key, .. }
        | Self::Restarted { key, .. }
        | Self::Moved { key, .. }
        | Self::Terminate { key, .. }) = self
        else {
            return None;
        };
        Some(*key)
    }

    /// Returns whether a leaving node stays for this request, because it has changed something, or
    /// is about to.
    pub(super) fn delays_leave(&self) -> bool {
        self.child().is_some() || matches!(self, Self::Forwarded { .. } | Self::Written { .. })
    }

    /// Returns the journal and the version that the request waits for.
    pub(super) fn entry(&self) -> Option<(&MemberId, Version)> {
        let (Self::Start { entry: Some((journal, version)), .. }
        | Self::Found { entry: Some((journal, version)), .. }
        | Self::Terminate { entry: Some((journal, version)), .. }
        | Self::Written { journal, version, .. }
        | Self::CatchUp { behind: (journal, version), .. }) = self
        else {
            return None;
        };
        Some((journal, *version))
    }
}

/// Detects duplicate requests from peers, which occur if the network delivers a frame twice. The
/// struct contains the ids of the recent requests of each incarnation, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentRequests {
    by_incarnation: Map<MemberId, VecDeque<u64>>,
}

impl RecentRequests {
    const EACH_MAX: usize = 1_024;

    /// Records the id of a request from a peer. Returns `false` if the request is a duplicate.
    pub(crate) fn is_new(&mut self, from: &MemberId, number: u64) -> bool {
        let numbers = self.by_incarnation.get_or_default(from.clone());
        if numbers.contains(&number) {
            return false;
        }
        if numbers.len() == Self::EACH_MAX {
            numbers.pop_front();
        }
        numbers.push_back(number);
        true
    }

    /// Forgets the requests of a stopped incarnation. Their ids are no longer needed to detect
    /// duplicates, because the node ignores all further requests of that incarnation.
    pub(crate) fn forget(&mut self, member: &MemberId) {
        self.by_incarnation.remove(member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::member;

    #[test]
    fn duplicate_requests_are_detected_per_incarnation() {
        let mut seen = RecentRequests::default();
        for number in [7, 3, 8] {
            assert!(seen.is_new(&member(0, 1), number));
            assert!(!seen.is_new(&member(0, 1), number));
            assert!(seen.is_new(&member(0, 2), number));
        }
        seen.forget(&member(0, 1));
        assert!(seen.is_new(&member(0, 1), 7));
        assert!(!seen.is_new(&member(0, 2), 7));
    }

    #[test]
    fn only_the_last_requests_are_remembered() {
        let mut seen = RecentRequests::default();
        for number in 0..3 * RecentRequests::EACH_MAX as u64 {
            assert!(seen.is_new(&member(0, 1), number));
        }
        assert_eq!(seen.by_incarnation[&member(0, 1)].len(), RecentRequests::EACH_MAX);
    }
}
