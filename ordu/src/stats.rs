//! A snapshot of the numbers of a node.

#[cfg(feature = "metrics")]
mod facade;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ordu_core::{MemberStatus, MemberView, NodeId, Scope};
use tokio::select;

use crate::counters::{Histogram, MachineStats, Totals, Traffic};
use crate::entity_gauges::EntityStats;
use crate::lifecycle::Phase;
use crate::locks::lock;
use crate::node::Node;
use crate::node::instance::Instance;
use crate::node::mail::Mail;
use crate::operation::{Operation, TIMEOUT};

pub use crate::stats::table::{Metric, MetricKind, MetricUnit, Sample};

/// The maximum number of kinds with their own numbers.
const KINDS_MAX: usize = 64;

/// The name under which all further kinds are counted.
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
    pub children: BTreeMap<String, ChildCounts>,
    /// The processes of this node, by kind, with the same limit. The kind of a spawned function is
    /// `function`.
    pub processes: BTreeMap<String, ProcessStats>,
    /// The names in all registries of the cluster.
    pub names: usize,
    /// What has happened on this node since its start.
    pub totals: Totals,
    /// The calls of this node that have returned a reply or an error.
    pub calls: u64,
    /// The latencies of one in 16 of these calls.
    pub call_latency: Histogram,
    /// The result of [`Node::dropped_messages`].
    pub dropped_messages: u64,
    /// The frames to and from each member. The numbers end when the cluster forgets the member.
    pub peers: BTreeMap<NodeId, Traffic>,
    /// The longest time that the state machine took for one input in the last one to two minutes.
    pub longest_input: Duration,
    /// Stranded children, leases and journals, from the last reading of the state machine.
    /// All are zero before the first reading, and after the node has stopped.
    pub machine: MachineStats,
    /// The shards and entities on this node.
    pub entities: EntityStats,
}

/// The children of one kind.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ChildCounts {
    /// The children with a running process.
    pub running: usize,
    /// The children that start, move, wait for a restart, are stranded, or are in quarantine.
    pub waiting: usize,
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
    /// The highest [age](crate::inspect::Inspection::mailbox_age) of a mailbox.
    pub mailbox_age_max: Duration,
}

impl Node {
    /// Returns the current numbers of the node. Neither runs the state machine nor waits for it, so
    /// [`Stats::machine`] dates from the previous call. [`Node::fresh_stats`] waits for new values.
    ///
    /// Takes time proportional to the children of the cluster and the processes of this node. Like
    /// [`Supervisor::children`](crate::Supervisor::children), it delays the state machine while it
    /// reads the children.
    pub fn stats(&self) -> Stats {
        let stats = self.collect_stats();
        self.request_reading();
        stats
    }

    /// Like [`Node::stats`], but first waits for a new reading of the state machine. Default
    /// timeout: 5 s, after which [`Stats::machine`] contains the last reading.
    pub fn fresh_stats(&self) -> Operation<Stats> {
        let node = self.clone();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let read = node.shared.counters.machine_read.notified();
            node.request_reading();
            select! {
                biased;
                () = read => (),
                _ = node.until(node.shared.runtime.now() + timeout, node.stopped()) => (),
            }
            node.collect_stats()
        })
    }

    fn collect_stats(&self) -> Stats {
        let (counters, instances) = (&self.shared.counters, self.shared.processes.all());
        let mut stats = Stats {
            node: self.id().clone(),
            is_ready: self.is_ready() && !self.is_leaving() && self.readiness_delay().is_none(),
            members: BTreeMap::new(),
            children: BTreeMap::new(),
            processes: self.process_stats(&instances),
            names: 0,
            entities: self.shared.entities.stats(),
            machine: self.machine_stats(),
            peers: self.shared.links.traffic(),
            calls: counters.calls.all().map(|calls| calls.load(Ordering::Relaxed)).sum(),
            dropped_messages: self.dropped_messages(),
            longest_input: Duration::from_micros(counters.longest_input.load(Ordering::Relaxed)),
            totals: Totals::default(),
            call_latency: Histogram::default(),
        };
        stats.totals.clone_from(&lock(&counters.totals));
        stats.call_latency.clone_from(&lock(&counters.call_latency));
        stats.peers.remove(self.id());

        let tables = self.shared.view.read();
        for member in tables.members.values() {
            *stats.members.entry(member.status).or_default() += 1;
        }
        for scope in tables.scopes() {
            stats.names += scope.names.len();
            for (kind, runs) in scope.children.kinds() {
                let counts = of_kind(&mut stats.children, kind);
                counts.running += usize::from(runs);
                counts.waiting += usize::from(!runs);
            }
        }
        stats
    }

    fn process_stats(&self, instances: &[Arc<Instance>]) -> BTreeMap<String, ProcessStats> {
        let (now, mut kinds) = (self.shared.runtime.now(), BTreeMap::new());
        for instance in instances {
            let (len, age) = instance.mailbox(now);
            let stats: &mut ProcessStats = of_kind(&mut kinds, instance.kind.name());
            stats.count += 1;
            stats.messages += len;
            stats.mailbox_len_max = stats.mailbox_len_max.max(len);
            stats.mailbox_age_max = stats.mailbox_age_max.max(age);
        }
        kinds
    }

    fn machine_stats(&self) -> MachineStats {
        if matches!(self.shared.lifecycle.now(), Phase::Stopped(_)) {
            return MachineStats::default();
        }
        lock(&self.shared.counters.machine).clone()
    }

    /// Asks the keeper for a new reading of the state machine, unless a request is pending.
    fn request_reading(&self) {
        if !self.shared.counters.awaits_machine.swap(true, Ordering::AcqRel) {
            let node = self.clone();
            self.shared.engine.post(Mail::Inspect(Box::new(move |machine, _| {
                let (stats, counters) = (node.read_machine(machine), &node.shared.counters);
                *lock(&counters.machine) = stats;
                counters.awaits_machine.swap(false, Ordering::AcqRel);
                counters.machine_read.notify_waiters();
            })));
        }
    }

    fn read_machine(&self, machine: &ordu_core::Node) -> MachineStats {
        let mut stats = MachineStats::default();
        for scope in self.scopes_with_children() {
            stats.stranded += machine.stranded(scope).len();
            stats.quarantined += machine.quarantined(scope).len();
        }
        let modes = self.shared.domains.modes.iter();
        let exclusive = modes.filter(|(_, mode)| mode.is_exclusive());
        for quorum in exclusive.map(|(scope, _)| machine.quorum_of(*scope)) {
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

    pub(crate) fn is_leaving(&self) -> bool {
        let tables = self.shared.view.read();
        tables.members.get(self.id()).is_some_and(|me| me.status == MemberStatus::Leaving)
    }

    pub(crate) fn scopes_with_children(&self) -> Vec<Scope> {
        self.shared.view.read().supervisors().collect()
    }

    /// Returns the members that are alive or suspect, and have a session with this node.
    pub(crate) fn connected_members(&self) -> Vec<MemberView> {
        let mut members = self.members();
        members.retain(|member| {
            matches!(member.status, MemberStatus::Alive | MemberStatus::Suspect)
                && self.shared.symptoms.has_session(&member.node)
        });
        members
    }
}

/// Returns the entry that counts `kind`.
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
