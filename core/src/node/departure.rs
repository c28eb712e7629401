//! Decides when a leaving node may announce that it has left, and when it may exit.

use alloc::vec::Vec;

use crate::api::{ExitReason, LeaveError, Reply};
use crate::node::adoption::Adoption;
use crate::node::cluster::Cluster;
use crate::node::leasing::Leasing;
use crate::node::requests::Requests;
use crate::node::waits::Wait;
use crate::types::{ChildKey, MemberId, NodeId, Time};
use crate::wire::entry::{Key, MemberPhase};

#[derive(Debug, Default)]
pub(super) struct Departure {
    /// Why the node decided to leave the cluster; `None` if a user requested the leave.
    reason: Option<ExitReason>,
    /// The value of the last [`Input::HoldLeave`](crate::Input::HoldLeave).
    is_held: bool,
    /// Whether the node has left although the leases of other members needed its vote.
    has_ended_leases: bool,
}

impl Departure {
    pub(super) fn set_reason(&mut self, reason: ExitReason) {
        self.reason = Some(reason);
    }

    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Returns whether the node accepts requests that write. A leaving node does until it has
    /// handed over, so that a method cannot tell that its node is leaving. No such write is lost:
    /// it precedes the entry that says `Left`, which the peers must acknowledge.
    pub(super) fn is_serving(&self, cluster: &Cluster<'_>, leasing: &Leasing) -> bool {
        match cluster.presence {
            MemberPhase::Active => true,
            MemberPhase::Leaving => !self.has_handed_over(cluster, leasing),
            MemberPhase::Bootstrapping | MemberPhase::Left => false,
        }
    }

    /// Returns `true` when the node has handed over all children and answered the requests that it
    /// has accepted, and must announce that it has left.
    pub(super) fn finish_handover(
        &mut self,
        cluster: &Cluster<'_>,
        leasing: &Leasing,
        requests: &Requests,
    ) -> bool {
        // An exit would leave the outcome of these requests unknown. But one that cannot complete,
        // for example without a quorum, must not make the leave time out.
        let has_answered = || {
            requests.ids(Wait::delays_leave).is_empty()
                || cluster.supervisor.runs().leave_timer().is_stalled(cluster.now)
        };
        let is_done = self.has_handed_over(cluster, leasing) && !self.is_held && has_answered();
        if is_done {
            self.has_ended_leases = leasing.is_needed_as_voter(cluster, &self.unaware(cluster));
        }
        is_done
    }

    /// Returns the reason to exit, once the connected peers know that this node has left, and the
    /// exit would lose no journal entries. A leave that no user has requested has no request that
    /// could time out, so it also ends at its deadline.
    pub(super) fn exit_reason(
        &self,
        cluster: &Cluster<'_>,
        adoption: &Adoption,
    ) -> Option<ExitReason> {
        let is_acknowledged =
            || self.unaware(cluster).is_empty() && self.unshared(cluster, adoption).is_empty();
        let deadline = cluster.supervisor.runs().leave_timer().deadline();
        let is_late = self.reason.is_some() && deadline <= cluster.now;
        let may_exit = cluster.presence == MemberPhase::Left
            && (cluster.me.is_none() || is_late || is_acknowledged());
        may_exit.then(|| self.reason.clone().unwrap_or(ExitReason::Left))
    }

    /// Implements [`Node::held_leave`](crate::Node::held_leave).
    pub(super) fn held_until(
        &self,
        cluster: &Cluster<'_>,
        leasing: &Leasing,
        requests: &Requests,
    ) -> Option<Time> {
        (self.is_held && self.has_handed_over(cluster, leasing)).then(|| {
            let timer = cluster.supervisor.runs().leave_timer();
            let deadline = requests.deadline_of(&Wait::Leave).map(|at| at.max(timer.deadline()));
            let left = deadline.map(|at| at.since(cluster.now));
            cluster.now + left.map_or(cluster.config.start_timeout, |left| left / 2)
        })
    }

    fn has_handed_over(&self, cluster: &Cluster<'_>, leasing: &Leasing) -> bool {
        let timer = cluster.supervisor.runs().leave_timer();
        // With only one or two voters, the remaining ones can never form a majority, so there is no
        // point in waiting for them.
        let may_be_relieved = || 2 < leasing.voters_up(cluster).1 && !timer.is_overdue(cluster.now);
        let has_names =
            || awaited_names(cluster).next().is_some() || cluster.registry.heirs().next().is_some();
        cluster.presence == MemberPhase::Leaving
            && self.remaining_children(cluster) == 0
            && (!has_names() || timer.is_overdue(cluster.now))
            && !(may_be_relieved() && leasing.is_needed_as_voter(cluster, &self.unaware(cluster)))
    }

    pub(super) fn loss(&self, cluster: &Cluster<'_>) -> Option<LeaveError> {
        let lost_states = cluster.supervisor.runs().kept().lost_on_leave();
        match lost_states.max(awaited_names(cluster).count()) {
            0 => self.has_ended_leases.then_some(LeaveError::LeasesExpire),
            children => Some(LeaveError::StateLost { children }),
        }
    }

    /// Returns how many children this node still has to hand over. Includes stopped children for
    /// which this node still keeps the state.
    pub(super) fn remaining_children(&self, cluster: &Cluster<'_>) -> usize {
        cluster.supervisor.runs().instances().len() + cluster.supervisor.runs().kept().iter().len()
    }

    /// Returns the connected members that have not acknowledged the journal entry that announces
    /// this node's departure (`Key::Member`).
    ///
    /// The method ignores later journal entries, because a member stops acknowledging entries once
    /// it knows that this node has left.
    pub(super) fn unaware(&self, cluster: &Cluster<'_>) -> Vec<NodeId> {
        let me = cluster.me.expect("only a node that has joined can leave");
        let version = cluster.version_of(me, &Key::Member);
        let version = version.expect("a node that has joined has written its member entry");
        let peers = cluster.connected_peers();
        let unaware = peers.filter(|other| cluster.replication.acked(me, other) < version);
        unaware.map(|other| other.node().clone()).collect()
    }

    /// Returns the writer of each journal that could lose entries if this node left the cluster. A
    /// journal is safe once one remaining member has acknowledged all its entries. Returns nothing
    /// if no member would remain.
    ///
    /// Skips writers that are up. Also skips a stopped or long-silent writer once live members have
    /// copied the entries that must outlive it, such as child specifications.
    fn unshared(&self, cluster: &Cluster<'_>, adoption: &Adoption) -> Vec<NodeId> {
        let table = cluster.membership.table();
        let staying: Vec<&MemberId> = table.staying().collect();
        let is_fresh = |member_id: &MemberId| {
            let silence = table.silence(member_id, cluster.now);
            silence.is_some_and(|silence| silence < cluster.config.forget_after / 2)
        };
        let matters = |member: &MemberId| {
            adoption
                .is_open(member)
                .unwrap_or_else(|| !table.is_visible(member) && is_fresh(member))
        };
        let unshared = cluster.replication.writers().filter(|member_id| {
            let head = cluster.replication.closed_head(member_id);
            let has_it = |other: &&MemberId| head <= cluster.replication.acked(member_id, other);
            !staying.is_empty() && matters(member_id) && !staying.iter().any(has_it)
        });
        unshared.map(|writer| writer.node().clone()).collect()
    }

    /// Returns the reply to a request to leave. The reply is an error if the node has not finished
    /// leaving, or if the states of children were lost.
    pub(super) fn reply(&self, cluster: &Cluster<'_>, adoption: &Adoption) -> Reply {
        if cluster.me.is_none() {
            return Reply::Leave(Ok(()));
        }
        let remaining = self.remaining_children(cluster);
        let unaware = self.unaware(cluster);
        let unshared = self.unshared(cluster, adoption);
        let has_left = cluster.presence == MemberPhase::Left;
        let is_complete = has_left && remaining == 0 && unaware.is_empty() && unshared.is_empty();
        let error = LeaveError::TimedOut { remaining, unaware, unshared };
        Reply::Leave(if is_complete { self.loss(cluster).map_or(Ok(()), Err) } else { Err(error) })
    }
}

/// Iterates over the children that another member is about to start, and that still need their
/// names and groups from this node.
fn awaited_names<'a>(cluster: &Cluster<'a>) -> impl Iterator<Item = &'a ChildKey> {
    cluster.registry.moving_children().filter(|key| {
        let child = cluster.active_child(**key);
        child.is_some_and(|child| {
            child.is_claimed() || child.owner(key.1, cluster.candidates).is_some()
        })
    })
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::api::{Command, Input, Output};
    use crate::node::tests::{ask, bootstrap_node, member, outputs, start_cart};

    #[test]
    fn handover_ends_without_children_and_without_a_hold() {
        for (has_child, is_held) in [(false, false), (false, true), (true, false)] {
            let mut node = bootstrap_node();
            let mut departure = Departure::default();
            if has_child {
                ask(&mut node, 1, 1_000, start_cart());
            }
            departure.hold(is_held);
            let cluster = Cluster { presence: MemberPhase::Leaving, ..node.cluster() };
            assert_eq!(departure.is_serving(&cluster, &node.leasing), has_child);
            let is_done = departure.finish_handover(&cluster, &node.leasing, &node.requests);
            assert_eq!(is_done, !has_child && !is_held);
            let held_until = departure.held_until(&cluster, &node.leasing, &node.requests);
            assert_eq!(held_until.is_some(), is_held);
        }
    }

    /// A leaving node waits for its children to stop. Meanwhile, a peer reports a higher
    /// incarnation of the node, so the node starts a new incarnation.
    #[test]
    fn node_still_leaves_after_new_incarnation() {
        let mut node = bootstrap_node();
        ask(&mut node, 1, 600_000, start_cart());
        ask(&mut node, 2, 600_000, Command::Leave);
        let me = node.me.clone().unwrap();
        let later = member(0, me.incarnation().counter + 1);
        let _ = node.membership.handle_known_incarnation(&later, Duration::ZERO);

        (0..100).for_each(|tenth| node.handle(Time::from_millis(100 * tenth), Input::Tick));
        assert_ne!(node.me, Some(me));
        assert!(outputs(&mut node).contains(&Output::Exit(ExitReason::Left)));
    }
}
