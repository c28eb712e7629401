//! Requests that wait until the cluster has converged.
//!
//! The node checks for convergence in rounds. In each round, the node sends a probe to every
//! member. Each member answers with a hash of its state, and the number of its operations in
//! progress. The cluster has converged when two successive rounds find the same hash on all members
//! and no operations in progress.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{MemberStatus, MemberView, Reply, WaitError};
use crate::codec;
use crate::crdt::Version;
use crate::node::cluster::Cluster;
use crate::node::requests::Requests;
use crate::node::waits::Wait;
use crate::types::{MemberId, MemberKey, NodeId, Set, Sort as _, Time, hash64};
use crate::wire::message::{Condition, Message, Probe};

/// How long one round of the convergence check waits for the answers of the members.
const ROUND: Duration = Duration::from_secs(1);

/// The delay before the next round of probes if the cluster has not converged.
const PAUSE: Duration = Duration::from_millis(20);

/// How long a node reuses a count of its children's operations, for each child that it may have had
/// to look at. The pause ends after a heartbeat interval at the latest.
///
/// Every waiting member asks for that count after each [`PAUSE`]. With thousands of children,
/// counting takes longer than that, so a node that counted each time would have no time left for
/// the operations themselves.
const RECOUNT_PAUSE_PER_CHILD: Duration = Duration::from_micros(100);

/// The last count of the operations in progress on children.
#[derive(Debug, Default)]
pub(super) struct RecentCount {
    operations: usize,
    /// The hash of the journals at the time of the count.
    state: u64,
    /// When the node may count again.
    expires: Time,
}

impl RecentCount {
    /// Returns the result of `count`, which looks at up to `children` children. Repeats the last
    /// result instead if that is recent.
    pub(super) fn get_or_count(
        &mut self,
        cluster: &Cluster<'_>,
        children: usize,
        count: impl FnOnce() -> usize,
    ) -> usize {
        let state = state_hash(cluster);
        if self.expires <= cluster.now {
            let children = u32::try_from(children).unwrap_or(u32::MAX);
            let pause = RECOUNT_PAUSE_PER_CHILD.saturating_mul(children);
            let expires = cluster.now + pause.min(cluster.config.heartbeat_interval);
            *self = Self { operations: count(), state, expires };
        }
        // A changed journal can cause new work, so an older count cannot prove that none is left.
        if state == self.state { self.operations } else { self.operations.max(1) }
    }
}

/// All waiting requests share one check. A request counts only the rounds that have started after
/// it arrived.
#[derive(Debug, Default)]
pub(super) struct ConvergenceCheck {
    /// The number of the last round.
    round: u64,
    /// The hash of this node's state at the start of the current round of probes. All members must
    /// report this hash.
    view: u64,
    /// The state hash that all members reported in the previous round of the convergence check. It
    /// is `None` unless all members were idle and had the same hash.
    before: Option<u64>,
    /// The members that have not yet answered in the current round of probes.
    missing: Set<NodeId>,
    /// The time at which the next round of probes starts; `None` if no request waits for the
    /// cluster to converge.
    next: Option<Time>,
    /// Why the cluster has not converged yet. A request that times out fails with this reason.
    reason: String,
}

impl ConvergenceCheck {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.next
    }

    pub(super) fn error(&self) -> WaitError {
        WaitError::NotConverged { reason: self.reason.clone() }
    }

    /// Starts the check unless it is already running, and returns the new request's wait condition.
    pub(super) fn handle_request(&mut self, now: Time, requests: &Requests) -> Wait {
        if converging(requests, |_| true).is_empty() {
            self.start_again(now, "no member has answered yet".into());
        }
        Wait::Converged { since: self.round }
    }

    /// Starts the next round, and returns its probes. A round fails immediately if this node has
    /// operations in progress, or lacks a session with a member.
    pub(super) fn handle_timeout(
        &mut self,
        cluster: &Cluster<'_>,
        pending: u64,
        requests: &mut Requests,
    ) -> Vec<(NodeId, Message)> {
        let now = cluster.now;
        if cluster.me.is_none() || converging(requests, |_| true).is_empty() {
            self.next = None;
            return Vec::new();
        }
        let others = not_down(cluster)
            .map(|(member, _)| member)
            .filter(|&member| cluster.me != Some(member));
        let peers: Set<NodeId> = others.map(|member| member.node().clone()).collect();
        if let Some(silent) = self.missing.first() {
            let reason = format!("node {silent} did not answer");
            self.start_again(now, reason);
        }
        if let Some(peer) = peers.iter().find(|peer| !cluster.membership.is_open(peer)) {
            let reason = format!("no session with node {peer}, which is not down yet");
            self.start_again(now + PAUSE, reason);
            return Vec::new();
        }
        if pending > 0 {
            let reason = format!("{pending} operations in progress on this node");
            self.start_again(now + PAUSE, reason);
            return Vec::new();
        }
        if peers.is_empty() {
            self.next = None;
            report(requests, |_| true);
            return Vec::new();
        }
        self.round = self.round.wrapping_add(1);
        self.view = state_hash(cluster);
        self.missing = peers;
        self.next = Some(now + ROUND);
        let probe = Message::Probe(Probe { id: self.round });
        self.missing.iter().map(|peer| (peer.clone(), probe.clone())).collect()
    }

    pub(super) fn handle_condition(
        &mut self,
        now: Time,
        from: &NodeId,
        condition: &Condition,
        requests: &mut Requests,
    ) {
        if condition.id != self.round || !self.missing.remove(from) {
            return;
        }
        if condition.pending > 0 {
            let reason = format!("node {from} has {} operations in progress", condition.pending);
            self.start_again(now + PAUSE, reason);
        } else if condition.view != self.view {
            let reason = format!("node {from} has different members or entries");
            self.start_again(now + PAUSE, reason);
        } else if self.missing.is_empty() {
            let before = self.before.replace(self.view);
            let round = self.round;
            let has_converged = before == Some(self.view);
            self.next = Some(now);
            if has_converged {
                report(requests, |since| 2 <= round.wrapping_sub(since));
            }
        }
    }

    /// Cancels the current round of probes. The next round starts at `next`. The count of
    /// successful rounds restarts at zero.
    fn start_again(&mut self, next: Time, reason: String) {
        self.missing.clear();
        self.before = None;
        self.next = Some(next);
        self.reason = reason;
    }
}

/// Returns the answer to `probe`, or `None` if this node has not joined.
pub(super) fn answer(cluster: &Cluster<'_>, probe: &Probe, pending: u64) -> Option<Message> {
    let view = cluster.me.map(|_| state_hash(cluster))?;
    Some(Message::Condition(Condition { id: probe.id, view, pending }))
}

/// Counts the members that are not down, but have not fully joined or may have failed.
pub(super) fn unconfirmed_members(cluster: &Cluster<'_>) -> usize {
    let is_confirmed = |(member_id, member): &(&MemberId, MemberView)| {
        member.status == MemberStatus::Alive
            && member.address.is_some()
            && cluster.view.visible().contains(member_id)
    };
    not_down(cluster).filter(|member| !is_confirmed(member)).count()
}

fn not_down<'a>(cluster: &Cluster<'a>) -> impl Iterator<Item = (&'a MemberId, MemberView)> {
    let table = cluster.membership.table();
    let members = table.members().filter(|(_, member)| member.status != MemberStatus::Down);
    members.filter_map(|(node, member)| Some((table.current(node)?, member)))
}

/// Returns the requests that wait for convergence. `is_wanted` receives the round that was current
/// when the request arrived.
fn converging(requests: &Requests, is_wanted: impl Fn(u64) -> bool) -> Vec<u64> {
    requests.ids(|wait| matches!(wait, Wait::Converged { since } if is_wanted(*since)))
}

fn report(requests: &mut Requests, is_wanted: impl Fn(u64) -> bool) {
    for request_id in converging(requests, is_wanted) {
        requests.reply(request_id, Reply::Converged(Ok(())));
    }
}

/// Returns a hash over the id, journal version and journal checksum of each member that is not
/// down. Takes O(m log m) time for m members.
fn state_hash(cluster: &Cluster<'_>) -> u64 {
    let journals = cluster.replication;
    let row = |writer: &MemberId| {
        (writer.key(), journals.closed_head(writer), journals.fingerprint(writer))
    };
    hash_rows(not_down(cluster).map(|(member_id, _)| row(member_id)).collect())
}

fn hash_rows(mut rows: Vec<(MemberKey, Version, u64)>) -> u64 {
    rows.order();
    hash64(&codec::encode(&rows))
}

#[cfg(test)]
mod tests {
    use ordu_fixtures::golden::Samples;

    use super::*;
    use crate::api::{Command, Input, Output};
    use crate::node::tests::{ask, bootstrap_node, member, outputs, start_cart};

    #[test]
    fn request_needs_two_equal_idle_rounds_in_a_row() {
        let mut check = ConvergenceCheck::default();
        let mut requests = Requests::default();
        let now = Time::ZERO;
        let peer = member(1, 1).node().clone();
        let wait = check.handle_request(now, &requests);
        requests.wait_until(1, now, wait);
        // The hash of this node is 0. A busy peer, or another hash, restarts the count.
        for (id, (view, pending)) in (1..).zip([(0, 0), (0, 1), (0, 0), (9, 0), (0, 0), (0, 0)]) {
            assert!(requests.wait(1).is_some(), "answered before the round {id}");
            check.round = id;
            check.missing = Set::from_iter([peer.clone()]);
            check.handle_condition(now, &peer, &Condition { id, view, pending }, &mut requests);
        }
        assert_eq!(requests.wait(1), None);
    }

    #[test]
    fn backlog_is_pending() {
        let mut node = bootstrap_node();
        for pending in [0, 1] {
            assert_eq!(node.pending_work(), pending);
            node.view.set_visible(&member(1, 1), true);
        }
    }

    #[test]
    fn check_ends_with_the_last_request() {
        let mut node = bootstrap_node();
        // The new process never reports its start.
        ask(&mut node, 3, 9_000, start_cart());
        (1..=2).for_each(|request_id| ask(&mut node, request_id, 10, Command::Converged));
        assert!(node.convergence.next.is_some());

        node.handle(Time::from_millis(10), Input::Tick);
        let outputs = outputs(&mut node);
        for request_id in [1, 2] {
            let reason = "1 operations in progress on this node".into();
            let reply = Reply::Converged(Err(WaitError::NotConverged { reason }));
            assert!(outputs.contains(&Output::Reply { request_id, reply }), "{outputs:?}");
        }
        node.handle(Time::from_millis(20), Input::Tick);
        assert_eq!(node.convergence.next, None, "no request waits");
    }

    #[test]
    fn golden_journals_keep_their_hash() {
        let mut samples = Samples::default();
        samples.add_variants("journals", |rows: &[_; 2]| {
            hash_rows(rows.to_vec()).to_be_bytes().to_vec()
        });
        samples.assert_golden("protocol-4/convergence.txt");
    }
}
