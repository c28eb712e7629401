//! A node of the cluster, as a state machine.
//!
//! ```text
//!           Input                     Output
//!  peers     ──────▶┌───────────────┐──────▶ peers
//!  users     ──────▶│     Node      │──────▶ users, readers
//!  clocks    ──────▶│ state machine │──────▶ processes
//!  processes ──────▶└───────────────┘
//!                     poll_timeout ──────▶ clocks
//! ```
//!
//! A node consists of parts that own their state, such as membership and replication. A part reads
//! the others through a `Cluster`, and returns effects for the node to carry out. This file has
//! the methods that drive a node. These files connect the parts:
//!
//! | file | concern |
//! |---|---|
//! | `inputs` | Dispatches each input, and fires the timers. |
//! | `peer_messages`, `commands` | The inputs from peers; those from users. |
//! | `effects` | Executes the effects of the parts, in a fixed order. |
//! | `journal_changes`, `member_changes` | Updates what is derived from journals; from members. |
//! | `lifecycle` | This node's incarnations, bootstrap, leave and exit. |
//! | `queries`, `internals` | What users can read; what tests and metrics can. |
//!
//! # Parts
//!
//! A `Cluster` is a read-only view, so no part changes another. The supervisor gets a `Context`
//! instead, which adds the clock and the random numbers.
//!
//! | part | owns |
//! |---|---|
//! | `Membership` | The table of members, the sessions with peers, the join, and the timeouts. |
//! | `Replication` | The own journal, the copies of the others, and their acknowledgements. |
//! | `View`, `Children`, `SharedEntries` | The claims, children and values in the journals. |
//! | `PlacementView`, `Quorums` | The candidates for children, and the quorums. |
//! | `Announcement`, `Readiness`, `Departure` | This member's entry, bootstrap and leave. |
//! | `Requests` | Open requests. `RequestValidator` checks them, `Answers` builds their replies. |
//! | `ConvergenceCheck`, `RecentCount` | The probes for convergence, and this node's last answer. |
//! | `Creator` | The ids of new children. |
//! | `Joins` | The running nodes that requests dial, and why a dial has failed. |
//! | `Adoption`, `Cleanup` | The entries to copy from stopped members, and those to delete. |
//! | `RangeLog` | The pages of this node's journal that list what has ended. |
//! | `Leasing` | The voter, the holder of leases, and changes of the voter set. |
//! | `Registry`, `Conflicts` | The names and groups of local processes, and their conflicts. |
//! | `Supervisor` | The children that this node claims, runs and moves. |
//!
//! # The path of a request
//!
//! A local write comes back as a change to this node's journal, and is handled like a remote
//! change. Registering a name, for example, therefore only needs to write an entry:
//!
//! 1. `admission.rs` checks the request, and returns a `RequestAction`.
//! 2. `commands.rs` passes the action to the `Registry`, which checks that the name is free and
//!    returns `Effect::Put`.
//! 3. `effects.rs` carries out the effect.
//! 4. `Replication` writes the entry, and reports `Changed`. The node decodes the entry.
//! 5. `update_name` in `journal_changes.rs` lets the claim index determine the holder, and returns
//!    `Output::View`.
//! 6. `answers.rs` builds the reply, once enough members hold the entry.
//!
//! After `Input::Flush`, the entry reaches the peers. Each of them runs steps 4 and 5.

mod admission;
mod adoption;
mod announcement;
mod answers;
mod audit;
mod backlog;
mod cleanup;
mod cluster;
mod commands;
mod convergence;
mod creator;
mod departure;
mod effects;
mod given;
mod incarnations;
mod inheritance;
mod inputs;
mod internals;
mod joins;
mod journal_changes;
mod leasing;
mod lifecycle;
mod member_changes;
mod modes;
mod obsolete;
mod peer_messages;
mod placement_view;
mod queries;
mod ranges;
mod readiness;
mod requests;
mod revisions;
mod view;
mod waits;

use alloc::collections::VecDeque;
use alloc::string::String;
use core::cell::RefCell;
use core::mem;
use core::time::Duration;

use crate::api::{Config, ExitReason, Input, Output, RequestError};
use crate::conflicts::{Conflicts, LocalState};
use crate::effect::Effect;
use crate::leases::voter_set::Acceptor;
use crate::membership::Membership;
use crate::node::adoption::Adoption;
use crate::node::announcement::Announcement;
use crate::node::cleanup::Cleanup;
use crate::node::cluster::{Cluster, cluster};
use crate::node::convergence::{ConvergenceCheck, RecentCount, unconfirmed_members};
use crate::node::creator::Creator;
use crate::node::departure::Departure;
use crate::node::joins::Joins;
use crate::node::leasing::Leasing;
use crate::node::placement_view::PlacementView;
use crate::node::ranges::RangeLog;
use crate::node::readiness::Readiness;
use crate::node::requests::Requests;
use crate::node::view::View;
use crate::node::waits::RecentRequests;
use crate::quorum::Quorums;
use crate::registry::Registry;
use crate::replication::shared_entries::SharedEntries;
use crate::replication::{Replication, ReplicationSettings};
use crate::spec::VoterSet;
use crate::supervisor::{Children, Context, Runs, Supervisor};
use crate::types::{
    ChildKey, Generation, HybridClock, MemberId, Random, Set, Stamp, TableSecret, Time,
};
use crate::wire::entry::MemberPhase;
use crate::wire::message::Lane;

pub use crate::node::internals::{NodeInternals, Tables};

/// The maximum number of times that the node fires all expired timers while it handles one input.
const TIMER_ROUNDS_MAX: usize = 8;

/// The maximum number of steps for one input. A step applies one journal entry to `Node::view`,
/// looks at one conflict, or places or moves one child. Any remaining steps are left for the
/// following inputs, except for control messages.
const STEPS_MAX: usize = 512;

/// The latest valid time. A later value means that the clock has wrapped around, and would leave no
/// room to set timers.
const TIME_MAX: Time = Time::from_micros(u64::MAX / 2);

/// The largest backward clock jump that a node tolerates if voters are configured. The limit is
/// tight because every such jump extends the node's leases.
const LEASE_STEP_MAX: Duration = Duration::from_millis(1);

/// The purpose of a timer of a [`Node`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum TimerKind {
    /// Sends heartbeats and detects failures.
    Membership,
    /// Resends unanswered messages and deletes data that is no longer needed.
    Upkeep,
    /// Compares this node's journals with those of a peer.
    Replication,
    /// Restarts a child.
    Restart,
    /// Answers a request that has reached its deadline.
    Deadline,
    /// Checks whether the cluster has converged.
    Convergence,
    /// Sends lease requests, or ends expired leases.
    Lease,
    /// Proposes a change of the voter set.
    Proposal,
    /// Continues work that the node could not finish during the previous input. This timer is
    /// always due immediately.
    Backlog,
}

/// A node of the cluster.
///
/// The caller reads the clocks, does the network I/O and runs the processes. The caller must
/// * pass every event to [`handle`](Self::handle), and also pass [`Input::Flush`] whenever no event
///   is ready and [`wants_flush`](Self::wants_flush) returns `true`;
/// * carry out the outputs that [`poll_output`](Self::poll_output) returns, in order;
/// * call [`handle`](Self::handle) again at the time that [`poll_timeout`](Self::poll_timeout)
///   returns, or earlier.
///
/// To embed Ordu, use a [`Driver`](crate::driver::Driver). It adds sessions and messages between
/// processes, and takes over most of these obligations.
///
/// The same inputs at the same times give the same outputs on every machine.
///
/// # Example
///
/// ```
/// use std::hash::{BuildHasher, RandomState};
///
/// use ordu_core::{Address, Config, Input, Node, NodeId, Time};
///
/// let address = Address::new("127.0.0.1:4000")?;
/// let seed = RandomState::new().hash_one(());
/// let mut node = Node::new(Config::new(NodeId::new("a")?, address), seed, Time::ZERO);
/// node.handle(Time::ZERO, Input::Flush);
/// assert!(node.is_ready(), "alone, it joins at once");
/// while let Some(output) = node.poll_output() {
///     println!("{output:?}");
/// }
/// assert!(node.poll_timeout().is_some(), "the next heartbeat is scheduled");
/// # Ok::<(), ordu_core::IdError>(())
/// ```
#[derive(Debug)]
pub struct Node {
    config: Config,
    now: Time,
    clock: HybridClock,
    /// The current incarnation of this node; `None` until the node has joined.
    me: Option<MemberId>,
    has_stopped: bool,
    /// The steps of bulk work done in the last input that allowed any, at most `STEPS_MAX`.
    steps: usize,
    next_upkeep: Time,
    /// The time of the last [`Self::run_maintenance`].
    last_maintenance: Time,
    /// The last process number that this node has assigned.
    last_process: u64,
    /// See [`Context::written_ends`](crate::supervisor::Context::written_ends).
    written_ends: Set<(ChildKey, Generation)>,
    /// The random numbers of the supervisor.
    random: Random,

    // The members and their journals.
    membership: Membership,
    replication: Replication,
    adoption: Adoption,
    cleanup: Cleanup,
    range_log: RangeLog,

    // What the node derives from them.
    placement_view: PlacementView,
    quorums: Quorums,
    view: View,
    children: Children,
    shared_entries: SharedEntries,

    // This node as a member.
    announcement: Announcement,
    readiness: Readiness,
    departure: Departure,

    // Its processes.
    supervisor: Supervisor,
    registry: Registry,
    conflicts: Conflicts,
    leasing: Leasing,

    // Requests of users and of peers.
    requests: Requests,
    creator: Creator,
    convergence: ConvergenceCheck,
    recent_count: RecentCount,
    joins: Joins,
    forwards_seen: RecentRequests,

    /// The queue of effects that the parts have requested. See the `effects` module for the order.
    effects: VecDeque<Effect>,
    /// Set while the processes hand over their states, because this node needs a new incarnation.
    /// At that time, it stops waiting for them.
    incarnation_ends_at: Option<Time>,
    /// The incarnation that begins once the effects of the previous one are carried out.
    next_incarnation: Option<MemberId>,
    /// The children that this node has given up but not yet reported, each with its last failure.
    given_up: VecDeque<(ChildKey, String)>,
    /// Whether the effect loop is running. Used only to assert that the loop is not reentered.
    is_carrying_out: bool,
    outputs: VecDeque<Output>,
}

impl Node {
    /// Creates a node that has not joined a cluster yet. `seed` initializes its random numbers.
    ///
    /// Use a different seed each time a node starts, because the node's incarnation is derived from
    /// the seed. A [`Driver`](crate::driver::Driver) does this for you.
    ///
    /// # Panics
    ///
    /// Panics if `config` does not pass [`Config::check`].
    pub fn new(mut config: Config, seed: u64, now: Time) -> Self {
        if let Err(error) = config.check() {
            panic!("invalid configuration: {error}");
        }
        let store = mem::take(&mut config.voter_store);
        let acceptor = config.voters.as_mut().map(|voters| {
            let acceptor = Acceptor::new(VoterSet::of(voters), &store, voters.promise(), now);
            let VoterSet { epoch, nodes, .. } = acceptor.voter_set().clone();
            voters.epoch = epoch;
            voters.nodes = nodes;
            acceptor
        });
        let mut random = Random::new(seed);
        let mut fork = || Random::new(random.draw());
        let secret = TableSecret::of_node(seed);
        let mut membership = Membership::new(&config, config.rule.name(), fork(), now);
        if let Some(acceptor) = &acceptor {
            membership.handle_voter_set(acceptor.voter_set());
        }
        let settings = ReplicationSettings {
            batch_max: config.tuning.batch_max,
            digest_interval: config.tuning.digest_interval,
            forget_after: config.forget_after,
            budget: config.delta_limits(),
            max_journal_bytes: config.journal_limit(),
            max_all_journals_bytes: config.max_all_journals_bytes,
        };
        // The lowest stamps are for the values from the configuration.
        let mut clock = HybridClock::default();
        let configured = config.metadata.len() + usize::from(config.members.is_some());
        clock.handle_stamp(Stamp::from_u64(configured as u64));
        Self {
            now,
            clock,
            me: None,
            has_stopped: false,
            steps: 0,
            next_upkeep: now + config.heartbeat_interval,
            last_maintenance: now,
            last_process: 0,
            written_ends: Set::new(),
            membership,
            replication: Replication::new(settings, fork(), secret),
            random: fork(),
            adoption: Adoption::default(),
            cleanup: Cleanup::default(),
            range_log: RangeLog::default(),
            placement_view: PlacementView::new(&config, now),
            quorums: Quorums::new(&config.modes, now),
            view: View::new(secret),
            children: Children::new(secret),
            shared_entries: SharedEntries::default(),
            announcement: Announcement::default(),
            readiness: Readiness::default(),
            departure: Departure::default(),
            supervisor: Supervisor::default(),
            registry: Registry::default(),
            conflicts: Conflicts::default(),
            leasing: Leasing::new(&config, acceptor, seed, now),
            requests: Requests::default(),
            creator: Creator::default(),
            convergence: ConvergenceCheck::default(),
            recent_count: RecentCount::default(),
            joins: Joins::default(),
            forwards_seen: RecentRequests::default(),
            effects: VecDeque::new(),
            incarnation_ends_at: None,
            next_incarnation: None,
            given_up: VecDeque::new(),
            is_carrying_out: false,
            outputs: VecDeque::new(),
            config,
        }
    }

    /// Handles one input, without blocking.
    ///
    /// The running time depends on the changes that the input causes, not on the number of
    /// registered names.
    ///
    /// If `now` is slightly earlier than in the previous call, the node assumes that no time has
    /// passed. If it is much earlier, the node stops with [`ExitReason::BrokenClock`]. A stopped
    /// node ignores all inputs.
    pub fn handle(&mut self, now: Time, input: Input) {
        if self.has_stopped {
            return;
        }
        let has_leases = self.config.voters.is_some();
        let step_max = if has_leases { LEASE_STEP_MAX } else { self.config.heartbeat_interval };
        if step_max < self.now.since(now) || TIME_MAX < now {
            // `exit` answers only the requests that are open, and this one never will be.
            if let Input::Request { request_id, .. } = input {
                self.requests.refuse(request_id, RequestError::NotReady);
            }
            return self.exit(ExitReason::BrokenClock { from: self.now, to: now });
        }
        let now = self.now.max(now);
        self.now = now;
        // Control messages do not resume bulk work, which would delay the heartbeats behind them.
        let skips_steps = self.steps == self.steps_max() && is_control_message(&input);
        if !skips_steps {
            self.steps = 0;
        }
        let has_started_over = self.membership.advance(now);
        // Expire leases before handling the input. The node may have been paused, and no process
        // may act under a lease that ended during the pause.
        if self.leasing.expire(now) || has_started_over {
            // This places no children, because the input may change which members are up.
            while self.carry_out_next() {}
        }
        let is_flush = matches!(input, Input::Flush);
        // The input precedes the timers, so that a heartbeat that has just arrived counts before
        // the failure detector judges its sender.
        self.handle_input(input);
        // A timer that fires can make other timers due.
        for round in 1.. {
            // Both the input and a timer can stop the node. It has then emitted `Output::Exit` and
            // dropped its effects, so no further work may follow.
            if self.has_stopped {
                break;
            }
            self.handle_timeouts();
            if self.has_stopped {
                break;
            }
            self.complete_input();
            // A flush also resumes bulk work and fires timers, and no second flush follows it.
            if is_flush && !self.has_stopped && self.has_unsent() {
                self.flush();
                self.complete_input();
            }
            let next = self.poll_timeout();
            // Leave the loop if the `Backlog` timer is due, because its work must wait for the next
            // input. Leaving the loop skips no other timer, because `poll_timeout` returns
            // `Backlog` only if no other timer is due.
            if next.is_none_or(|(at, kind)| now < at || kind == TimerKind::Backlog) {
                break;
            }
            assert!(round < TIMER_ROUNDS_MAX, "{next:?} is still due at {now}");
        }
        // Replies come last, so that the caller has applied the view changes of a request before
        // its user sees the reply.
        self.requests.flush(&mut self.outputs);
    }

    /// Stops the node immediately, without notifying its peers.
    pub(crate) fn stop(&mut self, reason: ExitReason) {
        if !self.has_stopped {
            self.exit(reason);
        }
    }

    /// Returns the next output, or `None` if there is none. The caller must carry out outputs in
    /// order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the deadline for the next call to [`handle`](Self::handle), together with the kind
    /// of timer that expires then. Returns `None` once the node has stopped.
    ///
    /// If the last input left work unfinished, the next call is due immediately: the deadline is
    /// that input's `now`. Work remains, for instance, after the failure of a member with many
    /// children.
    pub fn poll_timeout(&self) -> Option<(Time, TimerKind)> {
        if self.has_stopped {
            return None;
        }
        let timers = [
            (self.membership.poll_timeout(), TimerKind::Membership),
            (Some(self.next_upkeep), TimerKind::Upkeep),
            (self.replication.poll_timeout(), TimerKind::Replication),
            (self.supervisor.poll_timeout(), TimerKind::Restart),
            (self.requests.next_deadline(), TimerKind::Deadline),
            (self.convergence.poll_timeout(), TimerKind::Convergence),
            (self.leasing.holder().poll_timeout(), TimerKind::Lease),
            (self.me.as_ref().and(self.leasing.next_proposal()), TimerKind::Proposal),
            ((self.steps == self.steps_max()).then_some(self.now), TimerKind::Backlog),
        ];
        timers.into_iter().filter_map(|(at, kind)| Some((at?, kind))).min()
    }

    /// Returns whether the caller must pass [`Input::Flush`] after the most recent input. The node
    /// needs a flush, for instance, to send new journal entries to peers. One flush is enough, even
    /// if this method still returns `true` afterwards.
    pub fn wants_flush(&self) -> bool {
        // A joining or leaving node always requests a flush, because any input can advance the join
        // or leave.
        let is_member =
            self.announcement.presence() == MemberPhase::Active && !self.readiness.is_copying();
        !is_member || self.placement_view.has_changed() || self.has_unsent()
    }

    fn has_unsent(&self) -> bool {
        self.replication.wants_flush() || self.leasing.holder().wants_flush(self.now)
    }

    /// Sends the new journal entries, the acknowledgements and the requests for leases.
    fn flush(&mut self) {
        self.replication.handle_flush(self.now);
        self.leasing.holder_mut().handle_flush(self.now, self.replication.head());
    }

    fn steps_max(&self) -> usize {
        STEPS_MAX.min(self.config.tuning.batch_max)
    }

    fn cluster(&self) -> Cluster<'_> {
        cluster!(self)
    }

    /// Calls `act`. Before the node has joined, does nothing and returns the default value.
    fn with_supervisor<R: Default>(
        &mut self,
        act: impl FnOnce(&mut Supervisor, &mut Context<'_>) -> R,
    ) -> R {
        let Some(me) = &self.me else { return R::default() };
        let mut context = Context {
            now: self.now,
            me,
            is_leaving: self.announcement.is_leaving(),
            config: &self.config,
            claim_index: self.view.claims(),
            candidate_set: self.placement_view.candidates(),
            membership: &self.membership,
            leases: self.leasing.holder(),
            quorums: &self.quorums,
            shared_entries: &self.shared_entries,
            children: &self.children,
            clock: &mut self.clock,
            random: &mut self.random,
            effects: &mut self.effects,
            numbers: &mut self.last_process,
            written_ends: &mut self.written_ends,
        };
        act(&mut self.supervisor, &mut context)
    }

    fn with_runs<R: Default>(&mut self, act: impl FnOnce(&mut Runs, &mut Context<'_>) -> R) -> R {
        self.with_supervisor(|supervisor, context| act(supervisor.runs_mut(), context))
    }

    fn with_conflicts(&mut self, act: impl FnOnce(&mut Conflicts, &mut LocalState<'_>)) {
        let Some(me) = &self.me else { return };
        let mut own = LocalState {
            now: self.now,
            me,
            rule: &self.config.rule,
            claim_index: self.view.claims(),
            registry: &self.registry,
            children: &self.children,
            instances: self.supervisor.runs().instances(),
            unbeaten: RefCell::default(),
            journals: &self.replication,
            journal_bytes_max: self.config.journal_limit(),
            state_bytes_max: self.config.tuning.handover_bytes_max,
            batch_max: self.config.tuning.batch_max,
            effects: &mut self.effects,
        };
        act(&mut self.conflicts, &mut own);
    }

    /// Counts the operations in progress on this node. Takes O(m log m) time for m members, and
    /// now and then O(c) for its own and the unclaimed children; see [`RecentCount`].
    fn pending_work(&mut self) -> u64 {
        let cluster = cluster!(self);
        let children = self.supervisor.runs().instances().len() + self.children.unclaimed_count();
        let on_children = self.recent_count.get_or_count(&cluster, children, || {
            let reports = cluster.reports();
            reports.unplaced() + self.supervisor.pending(&reports, &self.shared_entries)
        });
        let pending = self.view.pending()
            + unconfirmed_members(&cluster)
            + usize::from(self.is_announcement_due())
            + self.conflicts.unmerged_losers()
            + self.registry.heirs().count()
            + self.adoption.pending(self.config.role)
            + on_children;
        pending as u64
    }

    fn is_announcement_due(&self) -> bool {
        let is_full = self.supervisor.is_full(&self.config);
        self.announcement.is_due(is_full, self.leasing.reaches_majority(&cluster!(self)))
    }
}

fn is_control_message(input: &Input) -> bool {
    matches!(input, Input::Message { envelope, .. } if envelope.message.lane() == Lane::Control)
}

#[cfg(test)]
mod tests;
