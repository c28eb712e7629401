//! One run of a process, with its inbox.

pub(crate) mod current;
pub(crate) mod delivery;
pub(crate) mod gate;
pub(crate) mod inspection;
pub(crate) mod kind;
mod lease_guard;
pub(crate) mod processes;
mod shedding;
pub(crate) mod watchers;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ordu_core::internal::services::{ASK_CAPACITY, ASK_MAILBOX};
use ordu_core::internal::{HandoverPayload, RemoteCall};
use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::messages::EndReason;
use ordu_core::transport::Runtime;
use ordu_core::{
    Blob, CallFailure, ChildId, Name, ProcessEvent, ProcessId, Restart, Scope, Start, StopReason,
    Time,
};
use tokio::select;
use tokio::sync::Notify;

use crate::encoding::message::Message;
use crate::instance::delivery::{Delivery, Rejected};
use crate::instance::inspection::{MailboxLoad, NoState, WaitingSenders};
use crate::instance::kind::Kind;
use crate::instance::lease_guard::Expiry;
use crate::instance::shedding::Load;
use crate::instance::watchers::{Watcher, Watchers};
use crate::links::Link;
use crate::telemetry::counters::Counters;
use crate::telemetry::drops::{Dropped, ProcessLabel};
use crate::telemetry::log_limiter::{LogLimiter, counted};
use crate::util::locks::{lock, wait_for};
use crate::util::panics::catch;
use crate::util::scheduler::{TIME_SLICE, has_backlog};

pub(crate) enum Incoming {
    Message(Delivery),
    /// An inspection that asks for the state.
    Question(Delivery),
    /// The state of the loser of a conflict, or a state that has arrived after the start.
    Merge(Blob),
    Stop(StopReason),
}

/// What the node must report after the end of a process.
pub(crate) struct Ending {
    pub(crate) event: ProcessEvent,
    /// The number of one-way messages that no process will read.
    pub(crate) dropped: usize,
    /// The code that has not run to its end, and the cause.
    pub(crate) interrupted: Option<(Dropped, String)>,
    /// The number of states of losers that the process has not merged.
    pub(crate) unmerged: usize,
    pub(crate) watchers: Watchers,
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
    messages: VecDeque<Delivery>,
    /// The task that waits for the next message or instruction.
    reader: Option<Waker>,
    /// How many items the process has taken since it last waited.
    streak: u32,
    /// When the process must yield, if it still has messages by then.
    slice_end: Time,
    extra_yields: u8,
    phase: ProcessPhase,
    code: UserCode,
    load: Load,
    start_by: Option<Time>,
    lease: Expiry,
    /// The reason to stop, if the process has not taken it from the inbox yet.
    stop: Option<StopReason>,
    /// Whether the process was told to stop.
    must_stop: bool,
    /// Whether the code of the process has learned that it must stop. Until then, a normal end
    /// means that the process has finished its work.
    has_seen_stop: bool,
    /// The end of the grace period. A planned move has none while the process works.
    stop_by: Option<Time>,
    /// When the process has lost a conflict, if it has not been polled since.
    told_at: Option<Time>,
    /// The final event that the process has requested, or that a panic of one of its tasks has
    /// caused.
    end: Option<ProcessEvent>,
    /// The state that the process hands over when it is stopped. Before the process has started,
    /// this is the state that it received from an earlier process.
    saved_state: Option<Blob>,
    has_state: bool,
    /// What an earlier process has passed on. This process takes the state, and receives the
    /// messages once it has started.
    handover: HandoverPayload,
    /// Set if the last request to stop was for a move.
    departure: Option<Departure>,
    loser_states: VecDeque<Blob>,
    /// How many publications a full mailbox has dropped, and the subscriber does not know of yet.
    overflow: u64,
    /// Whether the process may have missed publications, and its gap hook has yet to run.
    has_gap: bool,
    /// The inspections that wait for the state; `None` if the process answers none.
    questions: Option<VecDeque<Delivery>>,
    senders: WaitingSenders,
    /// Whether the process must not receive further messages, for example because another process
    /// may have taken over its child or a name.
    rejects_messages: bool,
    /// Whether the process reads no more messages. One-way messages can still move with its child.
    rejects_calls: bool,
    watchers: Watchers,
}

/// The stop of a process that hands over its unread messages.
#[derive(Clone, Copy, Debug, Default)]
struct Departure {
    /// Whether the node leaves, so that it cannot undo the move.
    is_final: bool,
    /// Whether the node has repeated its request, because the move cannot be postponed.
    is_urgent: bool,
    /// How many more bytes of messages fit into the handover payload, once the size of the state is
    /// known.
    room: Option<usize>,
    /// Whether the process is handling a one-way message that did not fit.
    handles_excess: bool,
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
    /// The stop hook.
    Stop,
}

impl Instance {
    /// Maximum number of items that a process takes before it yields to the runtime.
    const STREAK_MAX: u32 = 64;

    /// The maximum number of extra yields after a time slice, while the runtime has a backlog. One
    /// yield lets only about 60 other tasks run, which is too few to reject a flood of calls.
    const EXTRA_YIELDS_MAX: u8 = 16;

    /// Maximum capacity of an empty message queue.
    const SPARE_MAX: usize = 64;
    const QUESTIONS_MAX: usize = 16;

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

        Arc::new(Self {
            name,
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

    /// Returns the restart policy. Nothing restarts an unsupervised process.
    pub(crate) fn restart(&self) -> Restart {
        self.start.as_ref().map_or(Restart::Temporary, |start| start.restart)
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

    /// Returns how many messages the mailbox of a subscriber has dropped since the last call.
    pub(crate) fn take_overflow(&self) -> u64 {
        std::mem::take(&mut lock(&self.state).overflow)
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

    /// Returns the low watermark: the mailbox length at which remote senders get their credits
    /// back.
    fn low_mark(&self) -> usize {
        self.mailbox_capacity / 8
    }

    fn runtime(&self) -> &dyn Runtime {
        &*self.runtime
    }

    /// Closes the inbox, and refuses the unread calls. `outcome` is the result of
    /// [`Instance::guarded`] for the code of the process.
    pub(crate) fn finish(
        &self,
        outcome: Option<Result<ProcessEvent, String>>,
        limiter: &LogLimiter,
    ) -> Ending {
        let mut last = self.close();
        let interrupted = self.interrupted_code(&last, outcome.as_ref());
        let is_method_cut_off = outcome.is_none() && matches!(last.code, UserCode::Method(_));
        let unmerged = last.loser_states.len();
        let (mut unread, calls): (Vec<_>, Vec<_>) =
            std::mem::take(&mut last.messages).into_iter().partition(Delivery::outlives_process);
        // A refused call drops its arguments if its caller is gone, and that can panic.
        for call in calls {
            drop(catch(|| call.refuse(CallFailure::NoProcess)));
        }
        // A subscriber's unread publications don't count as lost.
        unread.retain(|_| !self.kind.is_subscriber());
        let watchers = std::mem::take(&mut last.watchers);
        let departure = last.departure.filter(|_| last.phase == ProcessPhase::Running);
        let departure = departure
            .filter(|_| HandoverPayload::can_take_messages(self.restart(), last.has_state));
        let mut event = self.final_event(last, outcome, limiter);
        let mut dropped = unread.len();
        if let (Some(departure), ProcessEvent::Stopped { state, is_state_lost }) =
            (departure, &mut event)
        {
            let messages = unread.iter().map(Delivery::to_unread).collect();
            let mut handover = HandoverPayload { state: state.take(), messages };
            // The saved state lacks the effect of a message that was cut off.
            dropped = usize::from(departure.handles_excess);
            if departure.is_final {
                dropped += handover.drop_excess();
            }
            *state = handover.encode();
            // The messages are a part of the state. The node itself reports an oversized state.
            let fits = state.as_ref().is_none_or(|state| state.len() <= STATE_BYTES_MAX);
            *is_state_lost |= (0 < dropped || is_method_cut_off) && fits;
        }
        Ending { event, dropped, interrupted, unmerged, watchers }
    }

    /// Returns what the end of the process has interrupted, and the cause.
    fn interrupted_code(
        &self,
        last: &InstanceState,
        outcome: Option<&Result<ProcessEvent, String>>,
    ) -> Option<(Dropped, String)> {
        let fate = match outcome {
            Some(Ok(_)) => return None,
            Some(Err(text)) => &format!("panicked: {text}"),
            None if last.lease == Expiry::PASSED => "was cut off at the end of the lease",
            None if last.must_stop => "was cut off, because the process had to stop",
            None => "was cut off at its timeout",
        };
        let (what, code) = match last.code {
            UserCode::Absent | UserCode::Idle => return None,
            UserCode::Function if outcome.is_none() => (Dropped::BoundTask, "function".into()),
            UserCode::Function => (Dropped::Task, "function".into()),
            UserCode::Start => (Dropped::Turn, "start".into()),
            UserCode::Method(index) => {
                (Dropped::Turn, format!("method {:?}", self.kind.method_name(index)))
            }
            UserCode::Stop => (Dropped::Turn, "stop hook".into()),
        };
        Some((what, format!("the {code} {fate}")))
    }

    fn final_event(
        &self,
        mut last: InstanceState,
        outcome: Option<Result<ProcessEvent, String>>,
        limiter: &LogLimiter,
    ) -> ProcessEvent {
        let process = &self.process;
        let has_started = last.phase == ProcessPhase::Running;
        let failed = |reason| {
            if has_started {
                ProcessEvent::Exited { failure: Some(reason) }
            } else {
                ProcessEvent::StartFailed { reason }
            }
        };
        let is_cut_off = outcome.is_none();
        let event = match outcome {
            Some(Ok(event)) => event,
            Some(Err(text)) => failed(format!("it panicked: {text}")),
            // Hand over no state, because another process of the child may already have newer
            // state.
            None if last.lease == Expiry::PASSED => {
                counted!(limiter, warn, "the lease of a process has expired", %process);
                return ProcessEvent::Exited { failure: Some("its lease ended".into()) };
            }
            None if has_started => failed("it did not stop within its grace period".into()),
            None => {
                let timeout = self.start.as_ref().map_or(Duration::ZERO, |start| start.timeout);
                failed(format!("it did not start within {timeout:?}"))
            }
        };
        let is_start = matches!(event, ProcessEvent::StartFailed { .. } | ProcessEvent::Ignored);
        assert!(!(has_started && is_start), "a started process cannot fail to start");
        let is_stop = matches!(event, ProcessEvent::Stopped { .. });
        let must_stop = last.must_stop;
        assert!(must_stop || !is_stop, "a process only stops when told to");
        if is_stop || !must_stop || !is_cut_off && self.has_finished_during_move(&last, &event) {
            return event;
        }
        // A process that was told to stop has stopped as requested, even if it failed.
        let state = last.saved_state.or(last.handover.state.take());
        let mut is_state_lost = false;
        if let ProcessEvent::Exited { failure: Some(reason) } = event {
            counted!(limiter, warn, "a process failed while it stopped", %process, reason);
            is_state_lost = last.has_state && state.is_none();
        }
        ProcessEvent::Stopped { state, is_state_lost }
    }

    /// Returns whether `event` ends the child for good, although its process was told to move. The
    /// next node would otherwise repeat the work.
    fn has_finished_during_move(&self, last: &InstanceState, event: &ProcessEvent) -> bool {
        let ProcessEvent::Exited { failure } = event else { return false };
        // A function that returns because it was told to stop expects to continue elsewhere.
        let is_own_decision = !last.has_seen_stop || last.end.is_some();
        let is_final = match self.restart() {
            Restart::Permanent => false,
            Restart::Transient => failure.is_none() && is_own_decision,
            Restart::Temporary => is_own_decision || !last.has_state,
        };
        is_final && last.departure.is_some()
    }

    /// Records that the process has started, which cancels the deadline for the start. If the
    /// process was told to stop during the last poll of its start, its grace period applies.
    ///
    /// Returns why the process refuses some of the messages that have moved with its child.
    pub(crate) fn set_running(self: &Arc<Self>) -> Vec<CallFailure> {
        let mut state = lock(&self.state);
        let mut refused = Vec::new();
        let is_first = state.phase == ProcessPhase::Starting;
        assert!(is_first, "a process starts once, and before it ends");
        state.phase = ProcessPhase::Running;
        state.saved_state = None;
        let has_limit = state.must_stop || state.lease.0.is_some();
        self.is_limited.store(has_limit, Ordering::Release);
        let moved = std::mem::take(&mut state.handover.messages).into_iter();
        let moved = moved.map(|unread| Delivery::of_unread(unread, &self.kind));
        let arrived = state.messages.len();
        for message in moved.rev() {
            match message {
                Ok(delivery) => state.messages.push_front(delivery.since(self.runtime().now())),
                Err(failure) => refused.push(failure),
            }
        }
        if arrived < state.messages.len() {
            self.end_exemption(state);
        }
        refused
    }

    /// Adds a message to the inbox. Returns whether the inbox is more than half full.
    ///
    /// # Errors
    ///
    /// Returns the message if it is malformed or for another kind of process, if the inbox is full,
    /// or if the process has ended or no longer receives messages.
    #[inline]
    pub(crate) fn deliver(self: &Arc<Self>, delivery: Delivery) -> Result<bool, Rejected> {
        self.deliver_beyond(delivery, || 0)
    }

    /// Like [`Instance::deliver`], but a full inbox accepts `excess_max` more messages.
    pub(crate) fn deliver_beyond(
        self: &Arc<Self>,
        mut delivery: Delivery,
        excess_max: impl FnOnce() -> usize,
    ) -> Result<bool, Rejected> {
        let failure = match self.kind.accept(&delivery.message) {
            Err(_) if delivery.is_question() => {
                self.ask(delivery);
                return Ok(false);
            }
            Err(failure) => failure,
            Ok(method) => {
                delivery.method = method;
                delivery.since.get_or_insert_with(|| self.runtime().now());
                let mut state = lock(&self.state);
                let is_rejected = state.rejects_calls && delivery.reply.is_some();
                if !is_rejected
                    && let Some(Departure { room: Some(room), .. }) = &mut state.departure
                {
                    match room.checked_sub(HandoverPayload::bytes_of(delivery.message.bytes())) {
                        Some(rest) => *room = rest,
                        None => state.rejects_messages = true,
                    }
                }
                if self.mailbox_capacity <= state.messages.len() && self.kind.is_subscriber() {
                    state.overflow += 1;
                    state.messages.pop_front();
                }
                let excess = state.messages.len().checked_sub(self.mailbox_capacity);
                if state.phase == ProcessPhase::Ended || state.rejects_messages || is_rejected {
                    CallFailure::NoProcess
                } else if excess.is_some_and(|excess| excess_max() <= excess) {
                    state.has_gap |= delivery.message.method().is_empty();
                    CallFailure::Overloaded
                } else {
                    let scan_at = state.enqueue(delivery);
                    let is_filling = self.mailbox_capacity / 2 < state.messages.len();
                    let reader = state.reader.take();
                    match scan_at {
                        Some(at) => self.scan_by(state, at),
                        None => drop(state),
                    }
                    if let Some(reader) = reader {
                        reader.wake();
                    }
                    return Ok(is_filling);
                }
            }
        };
        if failure == CallFailure::Overloaded && delivery.reply.is_some() {
            self.counters.count_overloaded_call();
        }
        Err(Box::new((failure, delivery)))
    }

    /// Returns the number of unread messages, and how long the next one has waited at `now`.
    pub(crate) fn mailbox(&self, now: Time) -> MailboxLoad {
        let state = lock(&self.state);
        let since = state.messages.front().and_then(|next| next.since);
        (state.messages.len(), now.since(since.unwrap_or(now)))
    }

    pub(crate) fn accept_questions(&self) {
        lock(&self.state).questions = Some(VecDeque::new());
    }

    /// Answers `question`, or passes it to the process. Drops it if the process has ended.
    fn ask(&self, question: Delivery) {
        let mut state = lock(&self.state);
        let phase = state.phase;
        if phase == ProcessPhase::Ended {
            return drop(state);
        }
        if question.message.bytes() == ASK_MAILBOX {
            drop(state);
            return question.answer(self.mailbox(self.runtime().now()));
        }
        if question.message.bytes() == ASK_CAPACITY {
            let Some(cell) = question.reply.filter(|_| !self.is_stopping()) else { return };
            let ahead = state.messages.len();
            return state.senders.push(ahead, self.low_mark(), cell);
        }
        let Some(questions) = &mut state.questions else {
            drop(state);
            let why = if phase == ProcessPhase::Starting { NoState::Busy } else { NoState::Hidden };
            return question.answer(Err::<String, _>(why));
        };
        let oldest = (questions.len() == Self::QUESTIONS_MAX).then(|| questions.pop_front());
        questions.push_back(question);
        self.notify(state);
        // This fails the call, which must not happen under the lock.
        drop(oldest);
    }

    /// Reports the end of the process to `watcher`, at once if the process has ended.
    pub(crate) fn watch(&self, watcher: Watcher) {
        let mut state = lock(&self.state);
        if state.phase == ProcessPhase::Ended {
            drop(state);
            return watcher.report(&EndReason::Unknown);
        }
        state.watchers.push(watcher);
    }

    pub(crate) fn unwatch(&self, peer: &Arc<Link>, dropped: RemoteCall) {
        lock(&self.state).watchers.remove(peer, dropped);
    }

    /// Adds to the inbox the state of a process that lost a conflict. Returns `false` if this
    /// process has ended. Drops the messages that come with the state: they would be out of order.
    pub(crate) fn merge(&self, loser: Blob) -> bool {
        let Some(loser) = HandoverPayload::decode(loser).state else { return true };
        let mut state = lock(&self.state);
        // A running process without a state has nothing to merge it into.
        if state.phase == ProcessPhase::Ended
            || state.phase == ProcessPhase::Running && !state.has_state
        {
            return false;
        }
        state.loser_states.push_back(loser);
        self.notify(state);
        true
    }

    /// Tells the process to stop, and drops it at `stop_by`. In a planned move, that is `None`.
    ///
    /// A process that has not started yet has no state to save, so it is dropped at once. If this
    /// method is called repeatedly, the first reason applies, and later calls can only set or
    /// shorten the grace period.
    ///
    /// If another process may have taken over the child or a name, the process receives no further
    /// messages. If the lease under which the process runs has expired, the process is not polled
    /// again, and never receives the reason. If a lease on a name expires while the process stops
    /// for another reason, the process is dropped at once, even within its grace period.
    pub(crate) fn stop(&self, reason: StopReason, stop_by: Option<Time>) {
        let mut state = lock(&self.state);
        if state.phase == ProcessPhase::Ended {
            return;
        }
        if reason == StopReason::LeaseExpired {
            state.lease = Expiry::PASSED;
        }
        state.senders.clear();
        state.rejects_messages |= reason.rejects_messages();
        state.record_stop(&reason, self.runtime());
        let is_final = reason == StopReason::Leaving;
        let is_urgent = state.departure.is_some_and(|earlier| earlier.is_final == is_final);
        let departure = Departure { is_final, is_urgent, ..state.departure.unwrap_or_default() };
        state.departure = reason.is_planned_move().then_some(departure);
        if !state.must_stop {
            state.must_stop = true;
            state.stop = Some(reason);
        }
        state.stop_by = state.stop_by.into_iter().chain(stop_by).min();
        self.notify_of_stop(state);
    }

    fn notify_of_stop(&self, state: MutexGuard<'_, InstanceState>) {
        self.is_limited.store(true, Ordering::Release);
        self.is_stopping.store(true, Ordering::Release);
        self.notify(state);
        self.deadline_changed.notify_waiters();
    }

    /// Ends the process before it takes its next message. `failure` is the reason if the process
    /// has failed. Only the first call of this method has an effect.
    pub(crate) fn end(&self, failure: Option<String>) {
        let mut state = lock(&self.state);
        state.end.get_or_insert(ProcessEvent::Exited { failure });
        self.notify(state);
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

    pub(crate) fn save_state(&self, state: Option<Blob>) {
        lock(&self.state).saved_state = state;
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_limited.load(Ordering::Acquire) && lock(&self.state).departure.is_some()
    }

    pub(crate) fn reject_calls(&self) {
        let mut state = lock(&self.state);
        state.rejects_calls = true;
        state.senders.clear();
        self.is_stopping.store(true, Ordering::Release);
    }

    /// Lets senders use the process as usual although it was told to move, until
    /// [`Instance::reject_calls`].
    pub(crate) fn postpone_stop(&self) {
        self.is_stopping.store(false, Ordering::Release);
    }

    /// Waits until the process can postpone its move no longer: its node has been leaving for a
    /// grace period, has repeated the request, or needs it to stop for another reason.
    pub(crate) async fn move_is_urgent(&self) {
        let is_urgent = |state: &InstanceState| state.departure.is_none_or(|own| own.is_urgent);
        let leave = async {
            self.wait_for(|state| state.departure.filter(|departure| departure.is_final)).await;
            let grace = self.start.as_ref().map_or(Duration::ZERO, |start| start.grace);
            self.runtime().sleep_until(self.runtime().now() + grace).await;
        };
        select! {
            biased;
            () = self.wait_for(|state| is_urgent(state).then_some(())) => (),
            () = leave => (),
        }
    }

    /// Makes the gap hook run before the next message.
    pub(crate) fn report_gap(&self) {
        let mut state = lock(&self.state);
        state.has_gap = true;
        self.notify(state);
    }

    /// Takes the next message of a moving process if the unread messages do not fit into its
    /// handover payload, beside the saved state. From now on, the inbox accepts only messages that
    /// fit.
    pub(crate) fn take_excess_message(&self) -> Option<Delivery> {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let is_closed = state.is_closed(self.runtime());
        let departure = state.departure.as_mut()?;
        departure.handles_excess = false;
        let saved = state.saved_state.as_ref().map_or(0, |saved| saved.len());
        let unread = state.messages.iter().filter(|unread| unread.outlives_process());
        let bytes = unread.map(|unread| HandoverPayload::bytes_of(unread.message.bytes())).sum();
        departure.room = STATE_BYTES_MAX.checked_sub(saved)?.checked_sub(bytes);
        if departure.room.is_some() || is_closed {
            return None;
        }
        let next = state.messages.pop_front()?;
        departure.handles_excess = next.outlives_process();
        state.code = UserCode::Method(next.method.0);
        state.rejects_messages = true;

        Some(next)
    }

    pub(crate) fn take_initial_state(&self) -> Option<Blob> {
        lock(&self.state).handover.state.take()
    }

    /// Waits for the next message or instruction. Only one task can wait at a time. Never completes
    /// if the process must not be polled any more, for example because its lease has expired during
    /// the current poll.
    ///
    /// Returns the states of losers first, so that the final state of the process includes them.
    /// Returns a request to stop before all messages. Refuses the calls that have waited too long.
    ///
    /// # Errors
    ///
    /// After [`Instance::end`], returns the event that reports the end.
    pub(crate) fn next(&self) -> impl Future<Output = Result<Incoming, ProcessEvent>> {
        poll_fn(|context| self.poll_next(context))
    }

    #[inline]
    fn poll_next(&self, context: &mut Context<'_>) -> Poll<Result<Incoming, ProcessEvent>> {
        let mut state = lock(&self.state);
        let now = self.end_method(&mut state);
        let has_time = self.has_time_left(&mut state, now);
        while has_time && state.streak < Self::STREAK_MAX {
            match self.take_next(&mut state) {
                Some(Ok(Incoming::Message(call))) if !self.begin_method(&mut state, &call, now) => {
                    drop(state);
                    self.shed(call);
                    state = lock(&self.state);
                }
                Some(next) => return Poll::Ready(next),
                None => {
                    // Drop the old waker after unlocking, because its destructor can drop a task.
                    let earlier = state.reader.replace(context.waker().clone());
                    drop(state);
                    drop(earlier);
                    return Poll::Pending;
                }
            }
        }
        state.streak = 0;
        drop(state);
        // Unlike a wake, the yield lets the runtime poll its sockets and timers first.
        if pin!(tokio::task::yield_now()).poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns whether the process may handle another message without yielding. Its time slice
    /// begins after its first message, so that a lone message needs no reading of the clock.
    #[inline]
    fn has_time_left(&self, state: &mut InstanceState, now: Option<Time>) -> bool {
        if 0 < state.extra_yields && has_backlog() {
            state.extra_yields -= 1;
            return false;
        }
        state.extra_yields = 0;
        if state.messages.is_empty() || !state.streak.is_power_of_two() {
            return true;
        }
        let now = now.unwrap_or_else(|| self.runtime().now());
        if state.streak == 1 {
            state.slice_end = now + TIME_SLICE;
        }
        if state.slice_end <= now {
            state.extra_yields = Self::EXTRA_YIELDS_MAX;
        }
        now < state.slice_end
    }

    /// Takes what [`Instance::next`] returns. Returns `None` if the process has to wait.
    #[inline]
    fn take_next(&self, state: &mut InstanceState) -> Option<Result<Incoming, ProcessEvent>> {
        if state.is_closed(self.runtime()) {
            return None;
        }
        if let Some(end) = &state.end {
            return Some(Err(end.clone()));
        }
        let incoming = if let Some(loser) = state.loser_states.pop_front() {
            Incoming::Merge(loser)
        } else if let Some(reason) = state.stop.take() {
            state.has_seen_stop = true;
            Incoming::Stop(reason)
        } else if let Some(question) = state.questions.as_mut().and_then(VecDeque::pop_front) {
            Incoming::Question(question)
        } else if std::mem::take(&mut state.has_gap)
            && let Some(gap) = self.gap_message()
        {
            Incoming::Message(gap)
        } else if let Some(delivery) = state.messages.pop_front() {
            state.senders.count_removal(0, self.low_mark());
            Incoming::Message(delivery)
        } else {
            state.streak = 0;
            state.messages.shrink_to(Self::SPARE_MAX);
            return None;
        };
        state.streak += 1;
        Some(Ok(incoming))
    }

    /// Returns the message that runs the gap hook, if the process has one.
    #[cold]
    fn gap_message(&self) -> Option<Delivery> {
        let message = Message::gap();
        let method = self.kind.accept(&message).ok()?;
        Some(Delivery { method, ..Delivery::new(message, None) }.since(self.runtime().now()))
    }

    /// Waits until [`Instance::end`] is called, and returns the event that reports the end.
    pub(crate) async fn end_requested(&self) -> ProcessEvent {
        self.wait_for(|state| state.end.clone()).await
    }

    /// Waits until the process is told to stop. Does not take the reason from the inbox.
    pub(crate) async fn stop_requested(&self) -> StopReason {
        self.wait_for(|state| state.stop.clone()).await
    }

    /// Like [`Instance::stop_requested`], for the code of a function.
    pub(crate) async fn observe_stop(&self) -> StopReason {
        let reason = self.stop_requested().await;
        lock(&self.state).has_seen_stop = true;
        reason
    }

    pub(crate) async fn ended(&self) {
        self.wait_for(|state| (state.phase == ProcessPhase::Ended).then_some(())).await;
    }

    async fn wait_for<T>(&self, find: impl Fn(&mut InstanceState) -> Option<T>) -> T {
        wait_for(&self.state, &self.instructed, find).await
    }

    /// Marks the process as ended, and returns its last state. The inbox of an ended process
    /// rejects all messages.
    fn close(&self) -> InstanceState {
        let mut state = lock(&self.state);
        assert!(state.phase != ProcessPhase::Ended, "a process ends once");
        // Keep the lease for the watchdog, because a task of the process can still block within a
        // poll.
        let phase = ProcessPhase::Ended;
        let lease = state.lease;
        let ended = InstanceState { phase, lease, ..InstanceState::default() };
        let last = std::mem::replace(&mut *state, ended);
        self.notify_of_stop(state);
        last
    }
}

#[cfg(test)]
mod tests;
