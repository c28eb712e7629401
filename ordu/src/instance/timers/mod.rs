//! The timers of a process.
//!
//! A timer stays in this table until its message has been read or delivered, even after it has
//! fired. So at any moment it is either still here or done with, and a move takes it along exactly
//! if it is still here. `process/timers.rs` has the task that fires them.

mod replacement;

use std::any::Any;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ordu_core::internal::{CarriedTimer, Map, Set};
use ordu_core::messages::Payload;
use ordu_core::{Blob, CallFailure, Time};
use tokio::select;

use crate::encoding::message::Message;
use crate::instance::delivery::{Delivery, Sender, TimerId};
use crate::instance::gate::Receiver;
use crate::instance::kind::Kind;
use crate::instance::timers::replacement::Carried;
use crate::instance::{Instance, InstanceState, ProcessPhase, UserCode};
use crate::util::locks::lock;

pub(crate) struct Timer {
    /// `None` for the process itself.
    target: Option<Target>,
    message: Payload,
    due: Time,
    period: Option<Duration>,
    is_of_start: bool,
    stage: Stage,
    /// Has a strong count while the user can cancel the timer.
    handle: Weak<TimerHandle>,
    /// Whether it goes with the last saved state.
    is_carried: bool,
}

/// Another process to which a timer sends.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) receiver: Receiver,
    /// How the next process finds it; `None` if it cannot.
    pub(crate) address: Option<Blob>,
    /// How this process finds it. Only the callers of this module know the type.
    pub(crate) route: Arc<dyn Any + Send + Sync>,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum Stage {
    Waiting,
    /// Its message is in the mailbox of this process, or waits for its next attempt.
    Fired,
    /// Its message is on the way to another process.
    Sending,
    /// The call of a periodic timer has begun, and `due` is that of the next one.
    Ticking,
}

#[derive(Debug)]
pub(crate) struct TimerHandle {
    instance: Weak<Instance>,
    id: TimerId,
}

/// What the task of the timers has to do.
pub(crate) enum Due {
    Send {
        id: TimerId,
        target: Target,
        message: Payload,
        repeats: bool,
    },
    /// The process does not accept the message of a timer, which has therefore ended.
    Refused(CallFailure),
}

#[derive(Default)]
pub(super) struct Timers {
    by_id: Map<TimerId, Timer>,
    /// The timers that have not fired.
    waiting: Set<(Time, TimerId)>,
    last_id: TimerId,
    carried: Carried,
    /// The carried timers of the previous start that were due, and are for the process itself.
    unread: Vec<TimerId>,
    cause: Cause,
    has_task: bool,
    /// The number of timers in [`Stage::Sending`].
    sending: usize,
}

/// Why the current method runs.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
enum Cause {
    #[default]
    Other,
    /// The start has sent its message.
    Start,
    /// A timer of the start has called the method with this hash. If the method sets a timer for
    /// itself, that continues the timer of the start.
    TimerOfStart(u64),
}

impl Timer {
    pub(crate) fn new(
        target: Option<Target>,
        message: Payload,
        due: Time,
        period: Option<Duration>,
    ) -> Self {
        let (stage, handle) = (Stage::Waiting, Weak::new());
        Self { target, message, due, period, is_of_start: false, stage, handle, is_carried: false }
    }
}

/// Returns the timer that stands for an unread message of a start.
pub(super) fn as_due_timer(unread: &Delivery) -> CarriedTimer {
    let message = unread.message.bytes().into();
    CarriedTimer { target: None, message, delay: Duration::ZERO, period: None, is_of_start: true }
}

impl Timers {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    fn next_id(&mut self) -> TimerId {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if !self.by_id.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    fn insert(&mut self, id: TimerId, timer: Timer) {
        self.waiting.insert((timer.due, id));
        self.by_id.insert(id, timer);
    }

    fn remove(&mut self, id: TimerId) -> Option<Timer> {
        let timer = self.by_id.remove(&id)?;
        self.waiting.remove(&(timer.due, id));
        self.sending -= usize::from(timer.stage == Stage::Sending);
        Some(timer)
    }

    fn replace_by(&mut self, new: &mut Timer, is_starting: bool) {
        for id in self.carried.replace_by(new, is_starting) {
            self.remove(id);
        }
    }

    /// Returns the message of a timer for the process itself. Ends the timer if `kind` refuses it.
    fn message_of(&mut self, id: TimerId, kind: &Kind) -> Result<Delivery, CallFailure> {
        let message = Message::Encoded(self.by_id[&id].message.clone());
        let method = kind.accept(&message).inspect_err(|_| drop(self.remove(id)))?;
        Ok(Delivery { method, sender: Sender::Timer(id), ..Delivery::new(message, None) })
    }

    /// Fires the timers that stand for unread messages of the previous start. They must come before
    /// the other messages that have moved, which the process has sent later.
    pub(super) fn fire_unread(&mut self, kind: &Kind) -> Vec<Result<Delivery, CallFailure>> {
        let mut fired = Vec::new();
        for id in std::mem::take(&mut self.unread) {
            let Some(timer) = self.by_id.get_mut(&id) else { continue };
            timer.stage = Stage::Fired;
            self.waiting.remove(&(timer.due, id));
            fired.push(self.message_of(id, kind));
        }
        fired
    }

    /// Decides which timers go with the state. Call this while the value of the process exists,
    /// because that can hold a handle. Nobody could cancel such a timer on the next node.
    pub(super) fn choose_carried(&mut self) {
        for timer in self.by_id.values_mut() {
            let is_past_cancelling = timer.period.is_none() && timer.stage != Stage::Waiting;
            timer.is_carried = (is_past_cancelling || timer.handle.strong_count() == 0)
                && timer.target.as_ref().is_none_or(|target| target.address.is_some());
        }
    }

    /// Removes and returns the timers that go with the state. A message that is still on its way
    /// may have arrived, so its timer does not.
    pub(super) fn take_carried(&mut self, now: Time) -> Vec<CarriedTimer> {
        let carried =
            self.by_id.iter().filter(|(_, it)| it.is_carried && it.stage != Stage::Sending);
        let in_order = Set::from_iter(carried.map(|(id, timer)| (timer.due, *id)));
        let timers = in_order.iter().filter_map(|(_, id)| self.remove(*id));
        let carry = |timer: Timer| CarriedTimer {
            target: timer.target.and_then(|target| target.address),
            message: Blob::from(&*timer.message),
            delay: if timer.stage == Stage::Fired { Duration::ZERO } else { timer.due.since(now) },
            period: timer.period,
            is_of_start: timer.is_of_start,
        };
        timers.map(carry).collect()
    }
}

impl InstanceState {
    /// A start can also begin a chain of timers with a message to its own process.
    pub(super) fn replace_timers_by_start_messages(&mut self) {
        let Some(timers) = &mut self.timers else { return };
        let of_start = self.messages.iter().filter(|it| it.sender == Sender::Start);
        for message in of_start.map(|it| Blob::from(it.message.bytes())) {
            let timer = Timer::new(None, message.into(), Time::ZERO, None);
            timers.replace_by(&mut Timer { is_of_start: true, ..timer }, true);
        }
    }
}

/// Setting and cancelling.
impl Instance {
    pub(crate) fn set_timer(self: &Arc<Self>, mut timer: Timer) -> Arc<TimerHandle> {
        let mut state = lock(&self.state);
        let is_in_start = state.code == UserCode::Start;
        let timers = state.timers.get_or_insert_default();
        let is_starting = is_in_start || timers.cause == Cause::Start;
        timer.is_of_start = is_starting
            || matches!(timers.cause, Cause::TimerOfStart(hash) if hash == timer.method_hash());
        timers.replace_by(&mut timer, is_starting);
        let id = timers.next_id();
        let handle = Arc::new(TimerHandle { instance: Arc::downgrade(self), id });
        timers.insert(id, Timer { handle: Arc::downgrade(&handle), ..timer });
        handle
    }

    /// Returns the timers that have moved here with the child.
    pub(crate) fn take_initial_timers(&self) -> Vec<CarriedTimer> {
        std::mem::take(&mut lock(&self.state).handover.timers)
    }

    pub(crate) fn set_carried_timer(&self, timer: Timer, is_of_start: bool) {
        let mut state = lock(&self.state);
        let timers = state.timers.get_or_insert_default();
        let timer = Timer { is_of_start, ..timer };
        let id = timers.next_id();
        timers.carried.insert(id, &timer);
        if is_of_start && timer.target.is_none() && timer.due <= self.runtime().now() {
            timers.unread.push(id);
        }
        timers.insert(id, timer);
    }

    /// Records that no later start will repeat the present timers and messages, because they are
    /// from `new`, and the child moves with its state.
    pub(crate) fn keep_timers_of_creation(&self) {
        let mut state = lock(&self.state);
        let disown = |delivery: Delivery| match delivery.sender {
            Sender::Start => Delivery { sender: Sender::Own, ..delivery },
            Sender::Other | Sender::Own | Sender::Timer(_) => delivery,
        };
        state.messages = state.messages.take().into_iter().map(disown).collect();
        let timers = state.timers.iter_mut().flat_map(|timers| timers.by_id.values_mut());
        timers.for_each(|timer| timer.is_of_start = false);
    }

    fn with_timers<T>(&self, change: impl FnOnce(&mut Timers) -> Option<T>) -> Option<T> {
        change(lock(&self.state).timers.as_mut()?)
    }
}

impl TimerHandle {
    /// Returns a handle to no timer.
    pub(crate) fn dangling() -> Arc<Self> {
        Arc::new(Self { instance: Weak::new(), id: 0 })
    }

    pub(crate) fn cancel(&self) {
        let Some(instance) = self.instance.upgrade() else { return };
        instance.give_up_timer(self.id);
    }
}

/// Firing.
impl Instance {
    /// Tells the task of the timers that they have changed. Returns `true` if there is no such
    /// task, and the caller must start one. No timer fires before the start has succeeded.
    pub(crate) fn wake_timers(&self) -> bool {
        let mut state = lock(&self.state);
        let is_running = state.phase == ProcessPhase::Running;
        let Some(timers) = state.timers.as_mut().filter(|it| is_running && !it.waiting.is_empty())
        else {
            return false;
        };
        let had_task = std::mem::replace(&mut timers.has_task, true);
        drop(state);
        self.instructed.notify_waiters();
        !had_task
    }

    /// Fires the timers in their order, until one needs the caller. Returns `None` if none is left,
    /// and the task must then end.
    pub(crate) async fn next_due_timer(&self) -> Option<Due> {
        loop {
            let changed = self.instructed.notified();
            match self.fire_next()? {
                Ok(Some(due)) => return Some(due),
                Ok(None) => tokio::task::coop::consume_budget().await,
                Err(at) => select! {
                    biased;
                    () = changed => (),
                    () = self.runtime().sleep_until(at) => (),
                },
            }
        }
    }

    /// Fires the first timer, or fails with the time at which it is due.
    fn fire_next(&self) -> Option<Result<Option<Due>, Time>> {
        let now = self.runtime().now();
        let mut state = lock(&self.state);
        let timers = state.timers.as_mut()?;
        timers.has_task = !timers.waiting.is_empty();
        let (due, id) = *timers.waiting.first()?;
        if now < due {
            return Some(Err(due));
        }
        timers.waiting.remove(&(due, id));
        let timer = timers.by_id.get_mut(&id).expect("a waiting timer is in the table");
        timer.stage = Stage::Fired;
        if let Some(target) = timer.target.clone() {
            let message = timer.message.clone();
            let repeats = timer.begin_tick();
            return Some(Ok(Some(Due::Send { id, target, message, repeats })));
        }
        match timers.message_of(id, &self.kind) {
            Ok(delivery) => self.enqueue(&mut state, delivery.since(now)),
            Err(failure) => return Some(Ok(Some(Due::Refused(failure)))),
        };
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(std::task::Waker::wake);
        Some(Ok(None))
    }

    /// Records that the process begins the method for a message of its start or of a timer. Returns
    /// whether that is a periodic timer, or `None` if the timer has ended after it had fired.
    pub(crate) fn begin_timed_method(&self, sender: Sender) -> Option<bool> {
        let mut state = lock(&self.state);
        let timers = state.timers.get_or_insert_default();
        let Sender::Timer(id) = sender else {
            timers.cause = Cause::Start;
            return Some(false);
        };
        let timer = timers.by_id.get_mut(&id)?;
        let repeats = timer.begin_tick();
        if !repeats {
            if timer.is_of_start {
                timers.cause = Cause::TimerOfStart(timer.method_hash());
            }
            timers.remove(id);
        }
        Some(repeats)
    }

    pub(crate) fn end_timed_method(&self) {
        lock(&self.state).timers.iter_mut().for_each(|timers| timers.cause = Cause::Other);
    }

    /// Records whether it is certain that no process has got the current call of a periodic timer.
    pub(crate) fn set_tick_owed(&self, id: TimerId, is_owed: bool) {
        let stage = if is_owed { Stage::Fired } else { Stage::Ticking };
        self.with_timers(|timers| timers.by_id.get_mut(&id).map(|timer| timer.stage = stage));
    }

    /// Lets a periodic timer wait again after its call. Returns how many periods it has skipped.
    pub(crate) fn end_tick(&self, id: TimerId) -> u64 {
        let now = self.runtime().now();
        let skipped = self.with_timers(|timers| {
            let timer = timers.by_id.get_mut(&id)?;
            let skipped = now.since(timer.due).div_duration_f64(timer.period?) as u64;
            timer.due = timer.due.max(now);
            timer.stage = Stage::Waiting;
            timers.waiting.insert((timer.due, id));
            Some(skipped)
        });
        skipped.unwrap_or(0)
    }

    /// Begins an attempt to deliver the message of a timer to another process. Returns `false` if
    /// the timer is no longer this process's to send.
    pub(crate) fn begin_attempt(&self, id: TimerId) -> bool {
        let mut state = lock(&self.state);
        let is_open = !state.is_closed(self.runtime());
        let Some(timers) = state.timers.as_mut().filter(|_| is_open) else { return false };
        let Some(timer) = timers.by_id.get_mut(&id) else { return false };
        timer.stage = Stage::Sending;
        timers.sending += 1;
        true
    }

    /// Ends an attempt. The timer stays only if it is certain that no process has got its message.
    pub(crate) fn end_attempt(&self, id: TimerId, is_undelivered: bool) {
        self.with_timers(|timers| {
            let timer = timers.remove(id).filter(|_| is_undelivered)?;
            timers.by_id.insert(id, Timer { stage: Stage::Fired, ..timer })
        });
        self.instructed.notify_waiters();
    }

    /// Removes a timer. If its message is in the mailbox of this process, that is skipped.
    pub(crate) fn give_up_timer(&self, id: TimerId) {
        self.with_timers(|timers| timers.remove(id));
    }

    /// Waits until no message of a timer is on its way to another process.
    pub(crate) async fn timers_settled(&self) {
        let is_settled = |timers: &Timers| timers.sending == 0;
        self.wait_for(|state| state.timers.as_deref().is_none_or(is_settled).then_some(())).await;
    }
}

impl Timer {
    /// Records that a periodic timer makes its call. Returns `false` for any other timer.
    fn begin_tick(&mut self) -> bool {
        let Some(period) = self.period else { return false };
        self.due = self.due + period;
        self.stage = Stage::Ticking;
        true
    }
}
