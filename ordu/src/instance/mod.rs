//! One run of a process, with its inbox.
//!
//! This file has the state of a run, and its start. These files have the rest of its life:
//!
//! | file | concern |
//! |---|---|
//! | `mailbox`, `queue`, `shedding` | queues and hands out messages; rejects late calls |
//! | `inspection`, `watchers` | questions about the process; its monitors |
//! | `timers` | the timers that the process has set, or has got from its predecessor |
//! | `usage` | whether other callers have written to the process |
//! | `lease_guard` | polls the process only within its lease and its deadlines |
//! | `stopping`, `ending` | requests to stop or move; what the node learns after the end |
//! | `restart` | keeps unread messages for the next process on this node |

pub(crate) mod current;
pub(crate) mod delivery;
pub(crate) mod ending;
mod gaps;
pub(crate) mod gate;
pub(crate) mod inspection;
pub(crate) mod kind;
mod lease_guard;
mod mailbox;
pub(crate) mod processes;
mod queue;
mod restart;
mod shedding;
mod stopping;
pub(crate) mod timers;
pub(crate) mod usage;
pub(crate) mod watchers;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::task::Waker;
use std::time::Duration;

use ordu_core::internal::HandoverPayload;
use ordu_core::transport::Runtime;
use ordu_core::{
    Blob, CallFailure, ChildId, Name, ProcessEvent, ProcessId, Restart, Scope, Start, StopReason,
    Time,
};
use tokio::sync::Notify;

use crate::instance::delivery::{Delivery, Sender};
use crate::instance::inspection::WaitingSenders;
use crate::instance::kind::Kind;
use crate::instance::lease_guard::Expiry;
use crate::instance::queue::Queue;
use crate::instance::restart::{INHERITED_MAILBOXES_MAX, Legacy};
use crate::instance::shedding::Load;
use crate::instance::stopping::Backlog;
use crate::instance::timers::Timers;
use crate::instance::usage::Usage;
use crate::instance::watchers::Watchers;
use crate::telemetry::counters::Counters;
use crate::telemetry::drops::ProcessLabel;
use crate::util::locks::{lock, wait_for};

/// Nothing restarts a process without a supervisor, and it has the default grace period of a child.
const UNSUPERVISED: (Restart, Duration) = (Restart::Temporary, Duration::from_secs(5));

pub(crate) enum Incoming {
    Message(Delivery),
    /// An inspection that asks for the state.
    Question(Delivery),
    /// The state of the loser of a conflict, or a state that has arrived after the start.
    Merge(Blob),
    Stop(StopReason),
}

/// One run of a process. Senders and the node add messages and instructions to the inbox without
/// waiting, and the process takes them from the inbox.
pub(crate) struct Instance {
    runtime: Arc<dyn Runtime>,
    counters: Arc<Counters>,
    mailbox_capacity: usize,
    process: ProcessId,
    /// The output that started the process, with its `state` taken out. `None` if unsupervised.
    start: Option<Start>,
    kind: Arc<Kind>,
    state: Mutex<InstanceState>,
    /// Whether the process may have a deadline or a lease. Changes only while `state` is locked. If
    /// not set, the lease guard does not lock the state for each poll.
    is_limited: AtomicBool,
    /// Whether the process was told to stop, or has ended. Handles then look for its successor.
    is_stopping: AtomicBool,
    name: Option<Name>,
    usage: Usage,
    /// The slots of the messages that the process has got from its predecessor.
    inherited_slots: AtomicUsize,
    /// The restart policy and the grace period, which a request can change.
    settings: Mutex<(Restart, Duration)>,
    /// Read-locked during each poll while `is_limited` is set, so that another thread can detect a
    /// poll in progress.
    polls: RwLock<()>,
    /// Notified when the process receives an instruction, when it has ended, and when the next
    /// scan must come earlier.
    instructed: Notify,
    /// Notified when a deadline or a lease of the process may end earlier than before.
    deadline_changed: Notify,
}

/// The mutable state of an [`Instance`]. Every message touches the first fields, so `repr(C)` keeps
/// them next to the lock in memory.
#[derive(Default)]
#[repr(C)]
struct InstanceState {
    messages: Queue,
    /// The task that waits for the next message or instruction.
    reader: Option<Waker>,
    /// How many items the process has taken since it last waited.
    streak: u32,
    /// When the process must yield, if it still has messages by then.
    slice_end: Time,
    extra_yields: u8,
    /// How many processes of the child have failed here since one last completed a method.
    failures: u8,
    /// Whether the process is in [`Counters::used_mailboxes`].
    is_listed: bool,
    phase: ProcessPhase,
    code: UserCode,
    load: Load,
    start_by: Option<Time>,
    lease: Expiry,
    /// The reason to stop, if the process has not taken it from the inbox yet.
    stop: Option<StopReason>,
    /// Whether the process was told to stop.
    must_stop: bool,
    /// What the process reads before it takes `stop`.
    backlog: Option<Backlog>,
    /// Whether any request to stop was for the end of the child.
    is_terminated: bool,
    /// Whether the last request to stop was for a restart on this node.
    is_restarting: bool,
    /// Whether the code of the process has learned that it must stop. Until then, a normal end
    /// means that the process has finished its work.
    has_seen_stop: bool,
    /// The end of the grace period. A planned move has none while the process works.
    stop_by: Option<Time>,
    /// Whether a reading method is cut off at `stop_by`, and the process then still has a moment to
    /// pass on its state.
    has_overtime: bool,
    /// When the process has lost a conflict, if it has not been polled since.
    told_at: Option<Time>,
    /// The final event that the process has requested, or that a panic of one of its tasks has
    /// caused.
    end: Option<ProcessEvent>,
    /// Whether the process has asked to terminate its child, and the node has yet to hear of that.
    terminates_child: bool,
    /// The state that the process hands over when it is stopped. Before the process has started,
    /// this is the state that it received from an earlier process.
    saved_state: Option<Blob>,
    has_state: bool,
    /// What an earlier process has passed on. This process takes the state and the timers, and
    /// receives the messages once it has started.
    handover: HandoverPayload,
    /// Set if the last request to stop was for a move.
    departure: Option<Departure>,
    loser_states: VecDeque<Blob>,
    /// How many publications a full mailbox has dropped, and the subscriber does not know of yet.
    overflow: u64,
    /// Whether the process may have missed publications, and its gap hook has yet to run.
    has_gap: bool,
    /// `None` unless the process wants to know of gaps.
    stamps: Option<Box<gaps::Stamps>>,
    /// The inspections that wait for the state; `None` if the process answers none.
    questions: Option<VecDeque<Delivery>>,
    senders: WaitingSenders,
    /// Whether the process must not receive further messages, for example because another process
    /// may have taken over its child or a name.
    rejects_messages: bool,
    /// Whether the process reads no more messages. One-way messages can still move with its child.
    rejects_calls: bool,
    watchers: Watchers,
    timers: Option<Box<Timers>>,
    /// Set only after the end of the process.
    legacy: Option<Box<Legacy>>,
}

/// The stop of a process that hands over its unread messages.
#[derive(Clone, Copy, Debug, Default)]
struct Departure {
    /// Whether the node leaves, so that it cannot undo the move.
    is_final: bool,
    /// Whether the node has repeated its request, because the move cannot be postponed.
    is_urgent: bool,
    /// Whether the node has set a deadline, which leaves no time to wait for messages in flight.
    is_hurried: bool,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum ProcessPhase {
    #[default]
    Starting,
    Running,
    Ended,
}

/// The code of the application that a process runs at the moment.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum UserCode {
    /// The process has not been polled yet, or only holds a place, as a shard does.
    #[default]
    Absent,
    /// The process is an `async fn`.
    Function,
    /// The constructor or the start hook.
    Start,
    /// The process is between two methods.
    Idle,
    /// The method with this index.
    Method(usize),
    /// The merge of a loser's state.
    Merge,
    /// The stop hook.
    Stop,
}

impl Instance {
    pub(crate) fn new(
        runtime: Arc<dyn Runtime>,
        counters: Arc<Counters>,
        mailbox_capacity: usize,
        process: ProcessId,
        kind: Arc<Kind>,
        mut start: Option<Start>,
        name: Option<Name>,
    ) -> Arc<Self> {
        assert!(0 < mailbox_capacity, "the capacity of an inbox must not be zero");
        let mut state = InstanceState::default();
        if let Some(start) = &mut start {
            state.start_by = Some(runtime.now() + start.timeout);
            state.lease = Expiry(start.lease.map(|lease| lease.until));
            state.saved_state.clone_from(&start.state);
            state.handover = start.state.take().map(HandoverPayload::decode).unwrap_or_default();
        }
        let is_limited = AtomicBool::new(start.is_some());
        let settings = start.as_ref().map_or(UNSUPERVISED, |start| (start.restart, start.grace));

        Arc::new(Self {
            name,
            usage: Usage::default(),
            inherited_slots: AtomicUsize::default(),
            settings: Mutex::new(settings),
            is_stopping: AtomicBool::new(false),
            runtime,
            counters,
            mailbox_capacity,
            process,
            start,
            kind,
            state: Mutex::new(state),
            is_limited,
            polls: RwLock::default(),
            instructed: Notify::new(),
            deadline_changed: Notify::new(),
        })
    }

    pub(crate) fn id(&self) -> &ProcessId {
        &self.process
    }

    pub(crate) fn kind(&self) -> &Arc<Kind> {
        &self.kind
    }

    /// Returns the output that started the process; `None` if the process is unsupervised.
    pub(crate) fn start(&self) -> Option<&Start> {
        self.start.as_ref()
    }

    /// Returns how long the stop hook may take.
    pub(crate) fn grace(&self) -> Duration {
        lock(&self.settings).1
    }

    pub(crate) fn restart(&self) -> Restart {
        lock(&self.settings).0
    }

    pub(crate) fn revise(&self, restart: Restart, grace: Duration) {
        *lock(&self.settings) = (restart, grace);
    }

    pub(crate) fn is_function(&self) -> bool {
        lock(&self.state).code == UserCode::Function
    }

    pub(crate) fn child(&self) -> Option<(Scope, ChildId)> {
        self.start.as_ref().map(|start| (start.scope, start.child))
    }

    pub(crate) fn name(&self) -> Option<&Name> {
        self.name.as_ref()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Returns `false` once the process has ended, or another one may have taken over its child.
    pub(crate) fn may_serve(&self) -> bool {
        if !self.is_stopping() {
            return true;
        }
        let state = lock(&self.state);
        state.phase != ProcessPhase::Ended && !state.rejects_messages
    }

    pub(crate) fn describe_child(kind: &str, id: ChildId, name: Option<&Name>) -> String {
        format!("child {} of kind {kind:?}", name.map_or_else(|| id.to_string(), Name::to_string))
    }

    pub(crate) fn describe(&self) -> String {
        match self.child() {
            Some((_, id)) => Self::describe_child(self.kind.name(), id, self.name()),
            None => format!("process {} of kind {:?}", self.process, self.kind.name()),
        }
    }

    pub(crate) fn label(&self) -> ProcessLabel {
        let key = self.key().to_string();
        ProcessLabel { number: self.process.number, kind: self.kind.name().to_owned(), key }
    }

    /// Returns what logs call this process: the name of its child, or else an id.
    pub(crate) fn key(&self) -> &dyn std::fmt::Display {
        match (self.name(), self.start()) {
            (Some(name), _) => name,
            (None, Some(start)) => &start.child,
            (None, None) => &self.process,
        }
    }

    /// Records the code that the process runs from now on. The inbox records the methods itself.
    pub(crate) fn set_code(self: &Arc<Self>, code: UserCode) {
        let mut state = lock(&self.state);
        state.code = code;
        // Calls can arrive before the first poll.
        if code == UserCode::Start && !state.messages.is_empty() {
            self.scan_by(state, Time::ZERO);
        }
    }

    pub(crate) fn parent(&self) -> Option<(Scope, ChildId)> {
        self.start.as_ref().and_then(|start| Some((start.scope, start.parent?)))
    }

    /// Returns the arguments, which are empty for an unsupervised process.
    pub(crate) fn args(&self) -> Blob {
        self.start.as_ref().map_or_else(Blob::default, |start| start.args.clone())
    }

    fn runtime(&self) -> &dyn Runtime {
        &*self.runtime
    }

    /// Records that the process has started, which cancels the deadline for the start. If the
    /// process was told to stop during the last poll of its start, its grace period applies.
    ///
    /// The process gets the messages that have moved with its child, or that its `predecessor` on
    /// this node has left. Returns why it refuses some of them.
    pub(crate) fn set_running(self: &Arc<Self>, predecessor: Option<&Self>) -> Vec<CallFailure> {
        let (failures, mut inherited) = predecessor.map(|it| it.bequeath(self)).unwrap_or_default();
        let mut state = lock(&self.state);
        let is_first = state.phase == ProcessPhase::Starting;
        assert!(is_first, "a process starts once, and before it ends");
        state.phase = ProcessPhase::Running;
        state.saved_state = None;
        state.failures = failures;
        let has_limit = state.must_stop || state.lease.0.is_some();
        self.is_limited.store(has_limit, Ordering::Release);
        state.replace_timers_by_start_messages();
        let mut refused = Vec::new();
        let of_start = state.timers.as_mut().map(|timers| timers.fire_unread(&self.kind));
        let others = std::mem::take(&mut state.handover.messages).into_iter();
        let others = others.map(|unread| Delivery::of_unread(unread, &self.kind));
        for unread in of_start.into_iter().flatten().chain(others) {
            match unread {
                Ok(delivery) => inherited.push(delivery.since(self.runtime().now())),
                Err(failure) => refused.push(failure),
            }
        }
        if !inherited.is_empty() {
            let slots = inherited.slots().min(INHERITED_MAILBOXES_MAX * self.mailbox_capacity);
            self.inherited_slots.store(slots, Ordering::Relaxed);
            // What the start has sent completes that start, so it comes first.
            let arrived = state.messages.take().into_iter();
            let (first, last): (Vec<_>, Vec<_>) =
                arrived.partition(|it| it.sender != Sender::Other);
            state.messages = first.into_iter().chain(inherited.take()).chain(last).collect();
            self.list_mailbox(&mut state);
            self.end_exemption(state);
        }
        refused
    }

    /// Ends the process before it takes its next message. `failure` is the reason if the process
    /// has failed. Only the first call of this method has an effect.
    pub(crate) fn end(&self, failure: Option<String>) {
        let mut state = lock(&self.state);
        state.end.get_or_insert(ProcessEvent::Exited { failure });
        self.notify(state);
    }

    /// Like [`Instance::end`] without a failure, but the child ends too.
    pub(crate) fn end_with_child(&self) {
        lock(&self.state).terminates_child = true;
        self.end(None);
    }

    /// Returns `true` once after [`Instance::end_with_child`].
    pub(crate) fn take_termination(&self) -> bool {
        std::mem::take(&mut lock(&self.state).terminates_child)
    }

    /// Unlocks the state after an instruction to the process, and wakes all tasks that wait for
    /// one.
    fn notify(&self, mut state: MutexGuard<'_, InstanceState>) {
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        self.instructed.notify_waiters();
    }

    /// Records that the process has a state, so that a stop without one counts as a loss.
    pub(crate) fn declare_state(&self) {
        lock(&self.state).has_state = true;
    }

    /// Saves what the node passes on if the process is cut off: `state`, and the present timers.
    pub(crate) fn save_state(&self, state: Option<Blob>) {
        let mut own = lock(&self.state);
        own.saved_state = state;
        own.timers.iter_mut().for_each(|timers| timers.choose_carried());
    }

    pub(crate) fn take_initial_state(&self) -> Option<Blob> {
        lock(&self.state).handover.state.take()
    }

    /// Waits until [`Instance::end`] is called, and returns the event that reports the end.
    pub(crate) async fn end_requested(&self) -> ProcessEvent {
        self.wait_for(|state| state.end.clone()).await
    }

    pub(crate) async fn ended(&self) {
        self.wait_for(|state| (state.phase == ProcessPhase::Ended).then_some(())).await;
    }

    async fn wait_for<T>(&self, find: impl Fn(&mut InstanceState) -> Option<T>) -> T {
        wait_for(&self.state, &self.instructed, find).await
    }
}

#[cfg(test)]
mod tests;
