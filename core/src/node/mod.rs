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
//! the others through a `Cluster`, and returns effects for the node to carry out. `inputs.rs`
//! dispatches each input to the parts that need it, and `effects.rs` executes their effects.
//!
//! # Parts
//!
//! A `Cluster` is a read-only view, so no part changes another. The supervisor gets a `Context`
//! instead, which adds the clock and the random numbers. This file has the public methods.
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
//! 2. `inputs.rs` passes the action to the `Registry`, which checks that the name is free and
//!    returns `Effect::Put`.
//! 3. `effects.rs` carries out the effect.
//! 4. `Replication` writes the entry, and reports `Changed`. The node decodes the entry.
//! 5. `update_name` in `effects.rs` lets the claim index determine the holder, and returns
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
mod convergence;
mod creator;
mod departure;
mod effects;
mod inputs;
mod joins;
mod leasing;
mod modes;
mod placement_view;
mod readiness;
mod requests;
mod view;
mod waits;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem;
use core::time::Duration;

use crate::api::{
    BootstrapProgress, ChildError, ChildView, Config, ExitReason, Explanation, Failing, Holder,
    Input, LeaveError, LinkView, MemberStatus, MemberView, Output, Quarantined, RequestError,
    StartDelay, Target,
};
use crate::conflicts::{Conflicts, LocalState};
use crate::crdt::{Journal, Version};
use crate::effect::Effect;
use crate::leases::Voter;
use crate::leases::voter_set::Acceptor;
use crate::membership::Membership;
use crate::node::adoption::Adoption;
use crate::node::announcement::Announcement;
use crate::node::audit::Audit;
use crate::node::cleanup::Cleanup;
use crate::node::cluster::{Cluster, cluster};
use crate::node::convergence::{ConvergenceCheck, RecentCount, unconfirmed_members};
use crate::node::creator::Creator;
use crate::node::departure::Departure;
use crate::node::joins::Joins;
use crate::node::leasing::Leasing;
use crate::node::placement_view::PlacementView;
use crate::node::readiness::Readiness;
use crate::node::requests::Requests;
use crate::node::view::View;
use crate::node::waits::RecentRequests;
use crate::placement::{Cordon, CordonView, MovePlan};
use crate::processes::Registry;
use crate::quorum::{Mode, QuorumState, QuorumView, Quorums, Tally};
use crate::replication::shared_entries::SharedEntries;
use crate::replication::{Replication, ReplicationSettings};
use crate::spec::{ChildSpec, VoterSet};
use crate::supervisor::{Children, Context, Runs, Supervisor};
use crate::types::{
    Blob, ChildId, ChildKey, Generation, HybridClock, Map, MemberId, Name, NodeId, ProcessId,
    Random, Scope, Stamp, TableSecret, Time,
};
use crate::wire::entry::{Entry as _, Key, MemberPhase, SharedKey};
use crate::wire::message::{ClaimKey, Lane};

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

/// How much work is in progress on a node, by kind.
///
/// All fields are normally 0 or `false` once the cluster has converged. A field can stay above 0
/// while a child cannot run or fails repeatedly.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Tables {
    /// The number of unanswered user requests.
    pub requests: usize,
    /// The number of processes on this node that have lost a conflict and wait for the winning
    /// process to merge their state.
    pub unmerged_losers: usize,
    /// Buffered conflict notices. A notice tells this node that one of its processes has lost a
    /// conflict. The node buffers the notice until the winner's journal entry arrives.
    pub notices: usize,
    /// The number of merge records. Each record says that a local process has won a conflict and
    /// merged the loser's state. A record normally remains until the loser's claim is removed.
    pub merged_losers: usize,
    /// Names and children with conflicting claims.
    pub contested: usize,
    /// Journal entries that a live member must still copy from members that have stopped or have
    /// long been down.
    pub orphans: usize,
    /// The number of local children that are starting, stopping or waiting for a restart.
    pub not_running: usize,
    /// Unfinished transfers of a child's state between nodes. Counts each state that this node is
    /// fetching, and each state that it still keeps for a child that has already restarted.
    pub handovers: usize,
    /// Whether this node has regained room for children or the ability to get leases, but has not
    /// yet told the other members.
    pub is_announcement_due: bool,
    /// The number of journals for which this node has received only part of an update.
    pub staged: usize,
    /// The number of this node's unanswered requests for journal entries.
    pub journal_requests: usize,
    /// The number of queued outputs and internal actions. The number is 0 once the caller has taken
    /// all of the node's outputs.
    pub queued: usize,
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
/// processes, and takes over most of these duties.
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
    /// The random numbers of the supervisor.
    random: Random,

    // The members and their journals.
    membership: Membership,
    replication: Replication,
    adoption: Adoption,
    cleanup: Cleanup,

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
        Self {
            now,
            clock: HybridClock::default(),
            me: None,
            has_stopped: false,
            steps: 0,
            next_upkeep: now + config.heartbeat_interval,
            last_maintenance: now,
            last_process: 0,
            membership,
            replication: Replication::new(settings, fork(), secret),
            random: fork(),
            adoption: Adoption::default(),
            cleanup: Cleanup::default(),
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
        self.handle_input(input);
        // A timer that fires can make other timers due.
        for round in 1.. {
            if self.has_stopped {
                break;
            }
            self.handle_timeouts();
            if self.has_stopped {
                break;
            }
            self.complete_input();
            let next = self.poll_timeout();
            // Leave the loop if the `Backlog` timer is due, because its work must wait for the next
            // input. Leaving the loop skips no other timer, because `poll_timeout` returns
            // `Backlog` only if no other timer is due.
            if next.is_none_or(|(at, kind)| now < at || kind == TimerKind::Backlog) {
                break;
            }
            assert!(round < TIMER_ROUNDS_MAX, "{next:?} is still due at {now}");
        }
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
        !is_member
            || self.placement_view.has_changed()
            || self.replication.wants_flush()
            || self.leasing.holder().wants_flush(self.now)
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
            + self.adoption.pending()
            + on_children;
        pending as u64
    }

    fn is_announcement_due(&self) -> bool {
        let is_full = self.supervisor.is_full(&self.config);
        self.announcement.is_due(is_full, self.leasing.reaches_majority(&cluster!(self)))
    }
}

/// This node and the other members.
impl Node {
    /// Returns the current incarnation of the node, or `None` if it has not joined yet.
    pub fn member_id(&self) -> Option<&MemberId> {
        self.me.as_ref()
    }

    /// Returns whether the node has joined and copied the state of the cluster. A node that is not
    /// ready starts no children, registers no names, and refuses most requests.
    ///
    /// Once a node has contacted a member, it waits indefinitely for the complete state of one
    /// ready member, even if all members appear to be down. It gives up only when all nodes that
    /// may have held the state have restarted or been removed, and then reports
    /// [`Event::StateMissing`](crate::Event::StateMissing).
    ///
    /// A node that bootstraps a cluster is ready immediately. A node can rejoin as a new
    /// incarnation, for example after the other members have forgotten it. The node is then not
    /// ready until it has copied their state again.
    pub fn is_ready(&self) -> bool {
        self.readiness.is_ready()
    }

    /// Returns how much of the cluster's state has arrived. Returns `None` unless the node has
    /// joined, and copies that state to become [ready](Self::is_ready). Takes O(m log m) time for m
    /// members.
    pub fn bootstrap_progress(&self) -> Option<BootstrapProgress> {
        self.readiness.progress(&cluster!(self))
    }

    /// Returns whether the node has bootstrapped its own cluster and is still alone. A node
    /// bootstraps such a cluster if no seed answers. The node is alone until it connects to a peer.
    /// The seeds may belong to a separate cluster, which may run the same children as this node.
    pub fn is_alone(&self) -> bool {
        self.membership.is_alone()
    }

    /// Returns the time by which the caller should release [`Input::HoldLeave`], if that hold is
    /// all that still delays this node's departure.
    ///
    /// The deadline reserves half of the leave request's remaining time for announcing the
    /// departure to the other members.
    pub fn held_leave(&self) -> Option<Time> {
        self.departure.held_until(&cluster!(self), &self.leasing, &self.requests)
    }

    /// Returns the child states or leases lost so far because this node is leaving, as an error.
    /// This covers both a requested leave and an eviction.
    pub fn leave_loss(&self) -> Option<LeaveError> {
        self.departure.loss(&cluster!(self))
    }

    /// Returns when a [leave](crate::Command::Leave) times out, unless it makes further progress.
    /// Returns `None` if this node is not leaving.
    pub fn leave_deadline(&self) -> Option<Time> {
        let is_leaving = self.me.is_some() && self.announcement.is_leaving();
        is_leaving.then(|| self.supervisor.runs().leave_timer().deadline())
    }

    /// Iterates over the members, this node included, in the order of their ids. Omits members that
    /// have left, and members that this node has forgotten after a long silence.
    pub fn members(&self) -> impl Iterator<Item = (&NodeId, MemberView)> {
        self.membership.table().members()
    }

    /// Returns the state of the connections between the members that are up. The result is ordered
    /// by the reporting member, then by its peer.
    ///
    /// Each member reports its connections in its heartbeats. The result omits a member's
    /// connections if this node has received no heartbeat directly from that member.
    pub fn links(&self) -> Vec<LinkView> {
        self.membership.links()
    }

    /// Iterates over the incarnations that are up. Lookups ignore the processes of all other
    /// incarnations.
    pub fn visible(&self) -> impl Iterator<Item = &MemberId> {
        self.view.visible().iter()
    }

    /// Returns the cordoned nodes (those closed to new children), ordered by id. Takes O(c) time
    /// per cordoned node, for c children in the cluster.
    pub fn cordons(&self) -> Vec<CordonView> {
        let view = |(node, &cordon): (&NodeId, &Cordon)| {
            let children = self.children.iter().filter(|(_, child)| child.is_on(node));
            let current = self.membership.table().current(node);
            let lost_states = current.map_or(0, |member| self.cluster().lost_states(member));
            CordonView { node: node.clone(), cordon, children: children.count(), lost_states }
        };
        self.placement_view.candidates().restrictions.cordons.iter().map(view).collect()
    }

    /// Returns the voter set, or `None` if no voters are configured.
    pub fn voter_set(&self) -> Option<&VoterSet> {
        self.leasing.voter_set()
    }

    /// Returns the time from which this node grants leases again, if it is a restarted voter that
    /// still abstains. A rolling restart must not stop the next voter before then.
    ///
    /// Returns `None` in a node's first incarnation, so that a new cluster does not have to wait.
    pub fn votes_again_at(&self) -> Option<Time> {
        let remaining = self.leasing.voter()?.abstains_for(self.now);
        let has_restarted = 1 < self.me.as_ref()?.incarnation().counter;
        (has_restarted && !remaining.is_zero()).then(|| self.now + remaining)
    }

    /// Returns the members that are down and that an operator should look after, ordered by id.
    ///
    /// Any member counts for its first 100 failure timeouts of silence. After that, it counts only
    /// if it is a voter, is on the list of members, or is needed for a [`Quorum::Uniform`]. So a
    /// killed machine whose replacement has another name stops being a problem by itself.
    ///
    /// [`Quorum::Uniform`]: crate::quorum::Quorum::Uniform
    pub fn missing_members(&self) -> Vec<NodeId> {
        let table = self.membership.table();
        let uniform = Mode::Quorum(crate::quorum::Quorum::Uniform);
        let has_uniform_quorum = self.config.modes.values().any(|mode| *mode == uniform);
        let is_needed = |member: &MemberId| {
            self.quorums.voters().is_some_and(|voters| voters.nodes.contains(member.node()))
                || match self.membership.listed() {
                    Some(listed) => table.counts(member) && listed.contains(member.node()),
                    None => table.counts(member) && has_uniform_quorum,
                }
        };
        let is_recent = |member: &MemberId| {
            let silence = table.silence(member, self.now);
            silence.is_some_and(|silence| silence < self.config.brief_absence())
        };
        let down = table.members().filter(|(_, view)| view.status == MemberStatus::Down);
        let down = down.filter_map(|(node, _)| table.current(node));
        let missing = down.filter(|member| is_recent(member) || is_needed(member));
        missing.map(|member| member.node().clone()).collect()
    }

    /// Returns the quorum status of a supervisor. The status tells whether this node may run the
    /// supervisor's children.
    pub fn quorum_of(&self, scope: Scope) -> QuorumView {
        let tracked = self.quorums.state(scope).unwrap_or_else(|| {
            let (up, of) = self.cluster().quorum();
            let since = self.quorums.began();
            let tally = Tally { is_met: true, is_met_without_suspects: true, up, of };
            QuorumState { mode: Mode::default(), tally, since }
        });
        let QuorumState { mode, tally, since } = tracked;
        let leased = self.supervisor.runs().instances().iter().take_while(|_| mode.is_exclusive());
        let keys: Vec<ChildKey> =
            leased.map(|(_, instance)| instance.key).filter(|key| key.0 == scope).collect();
        let ends: Vec<Time> =
            keys.iter().filter_map(|key| self.leasing.holder().held_until(key)).collect();
        QuorumView {
            mode,
            may_run: tally.is_met,
            up: tally.up,
            of: tally.of,
            decision_age: self.now.since(since),
            voter_set: self.voter_set().cloned(),
            abstains_for: self.leasing.voter().map(|voter| voter.abstains_for(self.now)),
            leases_held: ends.len(),
            leases_requested: keys.len() - ends.len(),
            lease_expires_in: ends.iter().min().map(|end| end.since(self.now)),
        }
    }
}

/// Children.
impl Node {
    /// Iterates over the children that have not ended, and returns a `ChildView` of each.
    pub fn children(&self) -> impl Iterator<Item = (Scope, ChildId, ChildView)> {
        self.children.views(&self.config.rule)
    }

    /// Returns the specification of a child that has not ended.
    pub fn spec(&self, scope: Scope, child: ChildId) -> Option<ChildSpec> {
        Some(self.children.child(&(scope, child))?.generations.current()?.spec())
    }

    /// Returns the generations of a child that have not ended, each with its specification. A named
    /// child has several if several nodes have created it at the same time.
    pub fn generations(&self, scope: Scope, child: ChildId) -> Vec<(Generation, ChildSpec)> {
        let child = self.children.child(&(scope, child));
        let generations = child.into_iter().map(|child| &child.generations);
        // `get` returns the latest revision.
        generations
            .flat_map(|all| all.active().filter_map(|creation| all.get(creation.generation())))
            .map(|creation| (creation.generation(), creation.spec()))
            .collect::<Map<_, _>>()
            .into_iter()
            .collect()
    }

    /// Returns whether a generation of a child is known to have ended.
    pub fn has_ended(&self, scope: Scope, child: ChildId, generation: Generation) -> bool {
        self.children
            .child(&(scope, child))
            .is_some_and(|child| child.generations.end_of(generation).is_some())
    }

    /// Returns the child that `target` refers to, if the child runs or can start again. The result
    /// tells the caller whether to retry an undelivered message to `target`. Returns `None` if
    /// `target` is a process id or a registered name.
    pub fn expected_child(&self, target: &Target) -> Option<ChildId> {
        let Target::Child(scope, id) = *target else { return None };
        let child = self.cluster().active_child((scope, id))?;
        (child.is_claimed() || child.owner(id, self.placement_view.candidates()).is_some())
            .then_some(id)
    }

    /// Explains why a child runs on a particular node, or does not run.
    ///
    /// # Errors
    ///
    /// Fails if this node is still joining, or does not know the child.
    pub fn explain(&self, scope: Scope, child: ChildId) -> Result<Explanation, ChildError> {
        if !self.is_ready() {
            return Err(RequestError::NotReady.into());
        }
        self.cluster().reports().explanation((scope, child)).ok_or(ChildError::Unknown { child })
    }

    /// Returns the moves that would bring each child of the supervisor `scope` to its preferred
    /// node. Does not move any child. If `without` names a node, the plan assumes that the named
    /// node has left the cluster.
    pub fn moves(&self, scope: Scope, without: Option<&NodeId>) -> MovePlan {
        let moves = self.cluster().reports().plan(scope, without);
        MovePlan { paused: self.are_moves_paused(scope), moves }
    }

    /// Returns whether an operator has paused the moves of children between nodes, for the
    /// supervisor `scope`.
    pub fn are_moves_paused(&self, scope: Scope) -> bool {
        self.shared_entries.has_value(&SharedKey::MovesPaused(scope))
    }

    /// Returns the children of the supervisor `scope` that no member can run, sorted by id. Omits
    /// quarantined children, which the method `quarantined` lists.
    pub fn stranded(&self, scope: Scope) -> Vec<ChildId> {
        self.cluster().reports().stranded(scope)
    }

    /// Iterates over the children of the supervisor `scope` that a member could run, but may not
    /// start, each with the reason. Takes O(n) time for n children without a claim.
    pub fn delayed(&self, scope: Scope) -> impl Iterator<Item = (ChildId, StartDelay)> {
        self.cluster().reports().delayed(scope)
    }

    /// Iterates over the children of the supervisor `scope` that stay on this node, because their
    /// states exceed [`STATE_BYTES_MAX`](crate::limits::STATE_BYTES_MAX). Each item includes the
    /// size that the state had when the child tried to move.
    ///
    /// A child is listed until it restarts or ends, or until a cordon or a rollout changes.
    pub fn oversized(&self, scope: Scope) -> impl Iterator<Item = (ChildId, usize)> {
        let of_scope =
            self.supervisor.runs().oversized().iter().filter(move |(key, _)| key.0 == scope);
        of_scope.map(|(key, bytes)| (key.1, *bytes))
    }

    /// Returns the quarantined children of the supervisor `scope`, sorted by id. A child is in
    /// quarantine after it has failed repeatedly on too many nodes.
    pub fn quarantined(&self, scope: Scope) -> Vec<Quarantined> {
        self.cluster().reports().quarantined(scope)
    }

    /// Returns the children of the supervisor `scope` that keep failing on this node, sorted by
    /// kind. Such a child has failed at least three times in a row, and has not run for
    /// [`Config::max_backoff`](crate::Config::max_backoff) since. Takes O(n) time for n children
    /// on this node.
    pub fn failing(&self, scope: Scope) -> Vec<Failing> {
        self.cluster().reports().failing(self.supervisor.runs().instances(), scope, self.now)
    }

    /// Iterates over the members that are up and have stopped restarting `child` after repeated
    /// failures, ordered by id.
    pub fn given_up_by(&self, scope: Scope, child: ChildId) -> impl Iterator<Item = &NodeId> {
        let child = self.children.child(&(scope, child));
        child.into_iter().flat_map(|child| child.given_up().map(|by| &by.node))
    }
}

/// Names, groups and metadata.
impl Node {
    /// Iterates over the names and their holders. If several processes claim a name, the holder is
    /// the running process that the conflict rule ranks first. Takes O(n) time for n names.
    ///
    /// To follow changes, read the [`ViewChange`](crate::ViewChange)s in the outputs instead.
    pub fn names(&self) -> impl Iterator<Item = (Scope, &Name, Holder)> {
        self.claimed_names().filter_map(|(claim_key, scope, name)| {
            Some((scope, name, self.view.claims().visible_holder(claim_key)?))
        })
    }

    /// Iterates over the names that processes on this node claim.
    pub fn own_names(&self) -> impl Iterator<Item = (Scope, &Name, &ProcessId)> {
        self.claimed_names().flat_map(|(claim_key, scope, name)| {
            let processes = self.view.claims().processes(claim_key);
            let own = processes.filter(|process| self.me.as_ref() == Some(&process.member_id));
            own.map(move |process| (scope, name, process))
        })
    }

    fn claimed_names(&self) -> impl Iterator<Item = (&ClaimKey, Scope, &Name)> {
        self.view.claims().claim_keys().filter_map(|claim_key| match claim_key {
            ClaimKey::Name(scope, name) => Some((claim_key, *scope, name)),
            ClaimKey::Child(..) => None,
        })
    }

    /// Iterates over the names and children with conflicting claims. Each item lists the claiming
    /// processes, with the highest rank first.
    pub fn contested(&self) -> impl Iterator<Item = (&ClaimKey, Vec<&ProcessId>)> {
        let claims = self.view.claims();
        let contested = claims.contested().iter();
        contested.map(move |claim_key| (claim_key, claims.processes(claim_key).collect()))
    }

    /// Iterates over the processes in all groups, with their metadata. Includes only the processes
    /// on live members. Takes O(n) time for n journal entries of live members.
    pub fn groups(&self) -> impl Iterator<Item = ((Scope, Name, ProcessId), Blob)> {
        let mut members = Map::new();
        for member_id in self.view.visible() {
            for (key, value) in self.cluster().decoded(member_id) {
                if let Key::Group(scope, group, number) = key
                    && let Some(metadata) = Blob::decode(value)
                {
                    let process = ProcessId { member_id: member_id.clone(), number };
                    members.insert((scope, group, process), metadata);
                }
            }
        }
        members.into_iter()
    }

    /// Iterates over the metadata of all registries, with the current value of each key.
    pub fn metadata(&self) -> impl Iterator<Item = ((Scope, Name), Blob)> {
        self.shared_entries.values().filter_map(|(key, value)| {
            let SharedKey::Meta(scope, key) = key else { return None };
            Some(((*scope, key.clone()), value.clone()))
        })
    }

    /// Checks that this node's journal is below its size limit, so that a request may add entries.
    ///
    /// # Errors
    ///
    /// Fails with [`RequestError::JournalFull`] otherwise.
    pub fn check_own_capacity(&self) -> Result<(), RequestError> {
        self.cluster().check_own_capacity()
    }
}

/// Access to the internals of a [`Node`], for simulations and metrics.
pub trait NodeInternals {
    /// Iterates over the moving or moved children for which this node still keeps a state to hand
    /// over.
    fn kept_states(&self) -> impl Iterator<Item = (Scope, ChildId)>;

    /// Iterates over the moving children for which this node keeps names or groups, each with the
    /// ended process that still holds them.
    fn kept_names(&self) -> impl Iterator<Item = ((Scope, ChildId), u64)>;

    /// Returns whether a member that is up offers a state of `child` that no process has received.
    fn awaits_state(&self, scope: Scope, child: ChildId) -> bool;

    /// Returns the number of metadata writes in the journals, including deletes and superseded
    /// writes. Takes O(n) time for n metadata keys.
    fn metadata_writes(&self) -> usize;

    /// Returns this node's copy of the journal of `member_id`. If an update spans several deltas,
    /// the copy shows it only after the last delta has arrived.
    fn journal(&self, member_id: &MemberId) -> Option<&Journal>;

    /// Iterates over all journals on this node, including its own, each with its writer.
    fn journals(&self) -> impl Iterator<Item = (&MemberId, &Journal)>;

    /// Iterates over the children that this node has stopped claiming after version `version` of
    /// its journal. Withdrawing the claim on a child also releases the lease on that child.
    fn withdrawn_after(&self, version: Version) -> impl Iterator<Item = (Scope, ChildId)>;

    /// Returns the highest timestamp that this node has issued or received.
    fn last_stamp(&self) -> Stamp;

    /// Returns how much work is in progress. Takes O(n) time for n journals.
    fn tables(&self) -> Tables;
}

impl NodeInternals for Node {
    fn kept_states(&self) -> impl Iterator<Item = (Scope, ChildId)> {
        self.supervisor.runs().kept().iter().map(|(key, _)| key)
    }

    fn kept_names(&self) -> impl Iterator<Item = ((Scope, ChildId), u64)> {
        let children = self.registry.moving_children();
        children.filter_map(|key| Some((*key, self.registry.kept_for(key)?.0)))
    }

    fn awaits_state(&self, scope: Scope, child: ChildId) -> bool {
        self.children.child(&(scope, child)).is_some_and(|child| 0 < child.open_handovers().count())
    }

    fn metadata_writes(&self) -> usize {
        self.shared_entries.writes()
    }

    fn journal(&self, member_id: &MemberId) -> Option<&Journal> {
        self.replication.journal(member_id)
    }

    fn journals(&self) -> impl Iterator<Item = (&MemberId, &Journal)> {
        let replicas = self.replication.writers();
        replicas.filter_map(|member_id| Some((member_id, self.replication.journal(member_id)?)))
    }

    fn withdrawn_after(&self, version: Version) -> impl Iterator<Item = (Scope, ChildId)> {
        let own = self.me.as_ref().and_then(|me| self.replication.journal(me));
        let written = own.into_iter().flat_map(move |own| own.entries_after(version));
        written.filter(|(.., written)| written.value().is_none()).filter_map(|(_, key, _)| {
            let Some(Key::Claim(scope, child)) = Key::decode(key) else { return None };
            Some((scope, child))
        })
    }

    fn last_stamp(&self) -> Stamp {
        self.clock.last()
    }

    fn tables(&self) -> Tables {
        let (staged, journal_requests) = self.replication.pending();
        Tables {
            requests: self.requests.ids(|_| true).len(),
            unmerged_losers: self.conflicts.unmerged_losers(),
            notices: self.conflicts.notices(),
            merged_losers: self.conflicts.merged_losers(),
            contested: self.view.claims().contested().len(),
            orphans: self.adoption.pending(),
            not_running: self.supervisor.runs().instances().not_running().len(),
            handovers: self.supervisor.runs().pending_handovers(&self.children),
            is_announcement_due: self.is_announcement_due(),
            staged,
            journal_requests,
            queued: self.outputs.len() + self.queued_effects(),
        }
    }
}

/// For tests and tools.
impl Node {
    /// Checks that this node's indexes and other derived state match the journals from which they
    /// were built. Intended for tests, because the check reads the whole state. The check can fail
    /// without a bug while the node has queued work
    /// ([`TimerKind::Backlog`]). It also fails while the node ignores
    /// entries of a faulty member, for example specifications beyond
    /// [`GENERATIONS_MAX`](crate::limits::GENERATIONS_MAX).
    ///
    /// # Errors
    ///
    /// Returns a description of the first difference.
    ///
    /// # Panics
    ///
    /// Panics if a journal violates its own invariants.
    pub fn audit(&self) -> Result<(), String> {
        for (_, journal) in self.journals() {
            journal.check_deeply();
        }
        Audit(&self.cluster()).run(&self.registry)?;
        self.me.iter().try_for_each(|me| self.conflicts.audit(me, self.view.claims()))?;
        self.requests.audit()?;
        self.leasing.voter().map_or(Ok(()), Voter::audit)?;
        Ok(())
    }
}

fn is_control_message(input: &Input) -> bool {
    matches!(input, Input::Message { envelope, .. } if envelope.message.lane() == Lane::Control)
}

#[cfg(test)]
mod tests;
