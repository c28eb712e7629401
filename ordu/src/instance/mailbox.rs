//! Puts messages into the inbox of a process, and lets the process take them one at a time.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use ordu_core::internal::HandoverPayload;
use ordu_core::{Blob, CallFailure, ProcessEvent, Time};

use crate::instance::delivery::{Delivery, Rejected, Sender};
use crate::instance::inspection::MailboxLoad;
use crate::instance::{Incoming, Instance, InstanceState, ProcessPhase};
use crate::util::locks::lock;
use crate::util::scheduler::{TIME_SLICE, has_backlog};

impl Instance {
    /// Maximum number of items that a process takes before it yields to the runtime.
    const STREAK_MAX: u32 = 64;

    /// The maximum number of extra yields after a time slice, while the runtime has a backlog. One
    /// yield lets only about 60 other tasks run, which is too few to reject a flood of calls.
    const EXTRA_YIELDS_MAX: u8 = 16;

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

    /// Like [`Instance::deliver`], but a full inbox accepts `excess_max` more slots.
    pub(crate) fn deliver_beyond(
        self: &Arc<Self>,
        mut delivery: Delivery,
        excess_max: impl FnOnce() -> usize,
    ) -> Result<bool, Rejected> {
        let failure = match self.kind.accept(&delivery.message) {
            // No kind accepts a question, so testing for one here costs ordinary messages nothing.
            // Questions bypass the queue, so that a process with a full inbox can be inspected.
            Err(_) if delivery.is_question() => {
                self.ask(delivery);
                return Ok(false);
            }
            Err(failure) => failure,
            Ok(method) => {
                delivery.method = method;
                delivery.since.get_or_insert_with(|| self.runtime().now());
                let mut state = lock(&self.state);
                if self.is_current() {
                    let is_starting = state.phase == ProcessPhase::Starting;
                    delivery.sender = if is_starting { Sender::Start } else { Sender::Own };
                }
                let is_rejected = state.rejects_calls && delivery.reply.is_some();
                let excess = state.messages.slots().checked_sub(self.mailbox_capacity);
                let is_full = |excess| excess_max() <= excess;
                // A subscriber loses its oldest publication instead of the new one.
                let drops_oldest = excess.is_some() && self.kind.is_subscriber();
                // `NoProcess` takes precedence, because `Overloaded` would suggest that this
                // process can take the message later.
                if state.phase == ProcessPhase::Ended || state.rejects_messages || is_rejected {
                    CallFailure::NoProcess
                } else if !drops_oldest && excess.is_some_and(is_full) {
                    // A message without a method is a publication, and the gap hook must tell the
                    // process that it has missed one.
                    state.has_gap |= delivery.message.method().is_empty();
                    CallFailure::Overloaded
                } else {
                    while drops_oldest && self.mailbox_capacity <= state.messages.slots() {
                        state.drop_oldest();
                    }
                    let scan_at = self.enqueue(&mut state, delivery);
                    let is_filling = self.mailbox_capacity / 2 < state.messages.slots();
                    let reader = state.reader.take();
                    // Both arms unlock the state, so that the woken reader does not block on it.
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

    /// Adds a one-way message of a peer, which has spent credits on it and expects no answer. A
    /// full inbox therefore accepts `credits` more slots, and an ended process passes it on.
    pub(crate) fn deliver_one_way(
        self: &Arc<Self>,
        delivery: Delivery,
        credits: &impl Fn() -> usize,
    ) -> Result<(), Rejected> {
        // The senders have got new credits for this process, whatever it has inherited.
        let excess_max = || credits() + self.inherited_slots.load(Ordering::Relaxed);
        match self.deliver_beyond(delivery, excess_max) {
            Ok(_) => Ok(()),
            Err(rejected) => self.pass_on(rejected, credits),
        }
    }

    /// Returns the number of unread messages, and how long the next one has waited at `now`.
    pub(crate) fn mailbox(&self, now: Time) -> MailboxLoad {
        let state = lock(&self.state);
        let since = state.messages.front().and_then(|next| next.since);
        (state.messages.len(), now.since(since.unwrap_or(now)))
    }

    /// Makes readings of the queues visit this mailbox, until one of them finds it empty.
    pub(super) fn list_mailbox(&self, state: &mut InstanceState) {
        state.is_listed = true;
        lock(&self.counters.used_mailboxes).insert(self.process.number);
    }

    pub(super) fn unlist_empty_mailbox(&self) {
        let mut state = lock(&self.state);
        if state.messages.is_empty() {
            self.unlist_mailbox(&mut state);
        }
    }

    pub(super) fn unlist_mailbox(&self, state: &mut InstanceState) {
        if std::mem::take(&mut state.is_listed) {
            lock(&self.counters.used_mailboxes).remove(&self.process.number);
        }
    }

    /// Returns how many messages the mailbox of a subscriber has dropped since the last call.
    pub(crate) fn take_overflow(&self) -> u64 {
        std::mem::take(&mut lock(&self.state).overflow)
    }

    /// Returns the low watermark: the number of slots at which remote senders get their credits
    /// back.
    pub(super) fn low_mark(&self) -> usize {
        self.mailbox_capacity / 8
    }

    /// Adds to the inbox the state of a process that lost a conflict. Drops the messages and
    /// timers that come with the state: they would be out of order, or fire twice.
    ///
    /// Returns whether the state is merged, if that is clear without the process. Otherwise the
    /// process answers, or ends.
    pub(crate) fn merge(&self, loser: Blob) -> Option<bool> {
        let Some(loser) = HandoverPayload::decode(loser).state else { return Some(true) };
        let mut state = lock(&self.state);
        // A running process without a state has nothing to merge it into.
        if state.phase == ProcessPhase::Running && !state.has_state {
            return Some(false);
        }
        if state.phase != ProcessPhase::Ended {
            state.loser_states.push_back(loser);
            self.notify(state);
        }
        None
    }

    /// Drops a state that has arrived during the start of a process that cannot merge it. Returns
    /// whether there was one.
    pub(crate) fn drop_unmergeable(&self) -> bool {
        let mut state = lock(&self.state);
        !state.has_state && state.loser_states.pop_front().is_some()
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
        } else if state.stop.is_some()
            && !self.reads_backlog(state)
            && let Some(reason) = state.stop.take()
        {
            state.has_seen_stop = true;
            Incoming::Stop(reason)
        } else if let Some(question) = state.questions.as_mut().and_then(VecDeque::pop_front) {
            Incoming::Question(question)
        } else if let Some(gap) = self.take_gap(state) {
            Incoming::Message(gap)
        } else if let Some(delivery) = state.messages.pop() {
            state.senders.count_removal(0, &delivery, self.low_mark());
            Incoming::Message(delivery)
        } else {
            state.streak = 0;
            state.messages.shrink();
            return None;
        };
        state.streak += 1;
        Some(Ok(incoming))
    }
}
