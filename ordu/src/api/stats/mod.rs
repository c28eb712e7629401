//! A snapshot of the numbers of a node.

#[cfg(feature = "metrics")]
pub(crate) mod facade;
mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::internal::{Census, NodeInternals};
use ordu_core::{MemberStatus, NodeId};

use crate::engine::lifecycle::Phase;
use crate::node::Node;
use crate::telemetry::counters::{Histogram, MachineStats, Totals, Traffic};
use crate::telemetry::entity_reports::EntityStats;
use crate::telemetry::queues::{QueueView, Queues};

pub use crate::api::stats::table::{Metric, MetricKind, MetricUnit, Sample};
pub use crate::engine::view::ChildCounts;

/// The maximum number of kinds with their own numbers.
const KINDS_MAX: usize = 64;

const OTHER_KINDS: &str = "(other)";

/// The numbers of one node, from [`Node::stats`]. [`Stats::metrics`] lists them with their names.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// The node.
    pub node: NodeId,
    /// Whether the node is [ready](Node::wait_ready), and does not leave.
    pub is_ready: bool,
    /// The members that the node knows, including itself. Omits each status without a member.
    pub members: BTreeMap<MemberStatus, usize>,
    /// The children of the whole cluster, by kind. After 64 kinds, the rest counts as `(other)`.
    #[doc(hidden)]
    pub children: BTreeMap<String, ChildCounts>,
    /// The processes of this node, by kind, with the same limit. The kind of a spawned function is
    /// `function`. A kind of entity has its queues here, and no processes.
    #[doc(hidden)]
    pub processes: BTreeMap<String, ProcessStats>,
    /// Up to 8 queues of the processes and entities on this node, the longest first. Queues in
    /// which a message has waited for 1 s precede all others.
    #[doc(hidden)]
    pub longest_queues: Vec<QueueView>,
    /// The names in all registries of the cluster.
    pub names: usize,
    /// What has happened on this node since its start.
    pub totals: Totals,
    /// The calls of this node that have returned a reply or an error.
    pub calls: u64,
    /// The latencies of one in 16 of these calls.
    #[doc(hidden)]
    pub call_latency: Histogram,
    /// How many one-way messages this node has dropped without being able to tell their sender.
    ///
    /// A message is dropped if its process is of another kind, cannot decode it, or ends before
    /// reading it, and a publication also if the mailbox is full. The event
    /// [`MessageDropped`](crate::Event::MessageDropped) gives the reason. A child that moves takes
    /// its unread messages along, so those are not dropped.
    ///
    /// The count also includes losses that cause only a warning in the log: messages that were
    /// still queued for a peer when its session ended, failed messages from timers and entities,
    /// and publications that a subscription skipped.
    pub dropped_messages: u64,
    /// The frames to and from each member. The numbers end when the cluster forgets the member.
    #[doc(hidden)]
    pub peers: BTreeMap<NodeId, Traffic>,
    /// The longest time that the state machine took for one input in the last one to two minutes.
    pub longest_input: Duration,
    /// Stranded children, leases and journals, from the last reading of the state machine.
    /// All are zero before the first reading, and after the node has stopped.
    #[doc(hidden)]
    pub machine: MachineStats,
    /// The shards and entities on this node.
    #[doc(hidden)]
    pub entities: EntityStats,
}

/// The processes of one kind on one node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ProcessStats {
    /// The number of processes, supervised or not.
    pub count: usize,
    /// The unread messages in all their mailboxes.
    pub messages: usize,
    /// The unread messages in the fullest mailbox.
    pub mailbox_len_max: usize,
    /// The highest age of a mailbox.
    pub mailbox_age_max: Duration,
}

impl Stats {
    /// Returns the numbers with the last reading of the state machine, and requests the next one.
    pub(crate) fn current(node: &Node) -> Self {
        let stats = Self::collect(node);
        request_reading(node);
        stats
    }

    /// Returns the numbers after a new reading of the state machine, or after `timeout`.
    pub(crate) async fn fresh(node: &Node, timeout: Duration) -> Self {
        let read = node.reporter().counters().machine.updated();
        request_reading(node);
        let deadline = node.runtime().now() + timeout;
        node.scheduler().until(deadline, node.until_stopped(read)).await;
        Self::collect(node)
    }

    fn collect(node: &Node) -> Self {
        let counters = node.reporter().counters();
        let queues = node.queues();
        let has_stopped = matches!(node.lifecycle().now(), Phase::Stopped(_));
        let mut stats = Self {
            node: node.id().clone(),
            is_ready: node.is_in_service(),
            members: BTreeMap::new(),
            children: BTreeMap::new(),
            processes: process_stats(node, &queues),
            longest_queues: queues.into_longest(),
            names: 0,
            entities: node.layer().stats(),
            machine: if has_stopped { MachineStats::default() } else { counters.machine.last() },
            peers: node.links().traffic(),
            calls: counters.calls(),
            dropped_messages: node.dropped_messages(),
            longest_input: counters.longest_input(),
            totals: counters.totals(),
            call_latency: counters.call_latency(),
        };
        stats.peers.remove(node.id());

        let tables = node.view().read();
        for member in tables.members.values() {
            *stats.members.entry(member.status).or_default() += 1;
        }
        for scope in tables.scopes() {
            stats.names += scope.names.len();
            for (kind, own) in scope.children.by_kind() {
                let counts = of_kind(&mut stats.children, kind);
                counts.running += own.running;
                counts.waiting += own.waiting;
            }
        }
        stats
    }
}

fn process_stats(node: &Node, queues: &Queues) -> BTreeMap<String, ProcessStats> {
    let mut kinds = BTreeMap::<String, ProcessStats>::new();
    for (kind, count) in node.processes().counts() {
        of_kind(&mut kinds, &kind).count += count;
    }
    for (kind, queues) in queues.by_kind() {
        let stats = of_kind(&mut kinds, kind);
        stats.messages += queues.messages;
        stats.mailbox_len_max = stats.mailbox_len_max.max(queues.length_max);
        stats.mailbox_age_max = stats.mailbox_age_max.max(queues.waited_max);
    }
    kinds
}

/// Asks the driver task for a new reading of the state machine, unless a request is pending.
fn request_reading(node: &Node) {
    if node.reporter().counters().machine.request() {
        let own = node.clone();
        let mut census = Census::default();
        node.engine().post(node.requests().steps(move |machine| {
            let is_complete = machine.continue_census(&mut census);
            if is_complete {
                own.reporter().counters().machine.update(read_machine(&own, machine, &census));
            }
            is_complete
        }));
    }
}

fn read_machine(node: &Node, machine: &ordu_core::Node, census: &Census) -> MachineStats {
    let mut stats = MachineStats {
        stranded: census.stranded.len(),
        quarantined: census.quarantined.len(),
        ..MachineStats::default()
    };
    for quorum in node.domains().exclusive().map(|scope| machine.quorum_of(scope)) {
        stats.leases_held += quorum.leases_held;
        stats.leases_requested += quorum.leases_requested;
    }
    for (writer, journal) in machine.journals() {
        stats.journals += 1;
        stats.journal_entries += journal.len();
        stats.journal_tombstones += journal.tombstone_count();
        if Some(writer) == machine.member_id() {
            stats.own_journal_entries = journal.len();
        }
    }
    stats
}

fn of_kind<'a, T: Default>(kinds: &'a mut BTreeMap<String, T>, kind: &str) -> &'a mut T {
    if kinds.contains_key(kind) {
        return kinds.get_mut(kind).expect("the kind was just found");
    }
    let kind = if kinds.len() < KINDS_MAX { kind } else { OTHER_KINDS };
    kinds.entry(kind.to_owned()).or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_kinds_is_bounded() {
        let mut kinds = BTreeMap::<String, usize>::new();
        for number in (0..100).chain(0..100) {
            *of_kind(&mut kinds, &number.to_string()) += 1;
        }
        assert_eq!((kinds.len(), kinds["63"], kinds[OTHER_KINDS]), (KINDS_MAX + 1, 2, 72));
    }
}
