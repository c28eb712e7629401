//! Closes the inbox of a process that has ended, and decides what the node reports and hands over.

use std::time::Duration;

use ordu_core::internal::HandoverPayload;
use ordu_core::limits::HANDOVER_BYTES_MAX;
use ordu_core::{CallFailure, ProcessEvent, Restart};

use crate::instance::delivery::{Delivery, Sender};
use crate::instance::lease_guard::Expiry;
use crate::instance::timers::as_due_timer;
use crate::instance::watchers::Watchers;
use crate::instance::{Instance, InstanceState, ProcessPhase, UserCode};
use crate::telemetry::drops::Dropped;
use crate::telemetry::log_limiter::{LogLimiter, counted};
use crate::util::locks::lock;
use crate::util::panics::catch;

/// The event of a process that has ended by its own decision.
pub(crate) const FINISHED: ProcessEvent = ProcessEvent::Exited { failure: None };

/// What the node must report after the end of a process.
pub(crate) struct Ending {
    pub(crate) event: ProcessEvent,
    /// The number of one-way messages that no process will read.
    pub(crate) dropped: usize,
    /// The number of timers that end with the process.
    pub(crate) ended_timers: usize,
    /// Whether the process keeps messages for its successor on this node.
    pub(crate) awaits_restart: bool,
    /// The code that has not run to its end, and the cause.
    pub(crate) interrupted: Option<(Dropped, String)>,
    pub(crate) watchers: Watchers,
}

impl Instance {
    /// Closes the inbox, and refuses the unread calls. `outcome` is the result of
    /// [`Instance::guarded`] for the code of the process.
    pub(crate) fn finish(
        &self,
        mut outcome: Option<Result<ProcessEvent, String>>,
        limiter: &LogLimiter,
    ) -> Ending {
        let mut last = self.close();
        let interrupted = self.interrupted_code(&last, outcome.as_ref());
        let is_method_cut_off = outcome.is_none() && matches!(last.code, UserCode::Method(_));
        // A failure of its cleanup must not make a process repeat the work that it has finished.
        if interrupted.is_some() && last.code == UserCode::Stop && last.end == Some(FINISHED) {
            outcome = Some(Ok(FINISHED));
        }
        let mut unread = self.take_unread(&mut last);
        let mut event = self.final_event(&mut last, outcome, limiter);
        let has_run = last.phase == ProcessPhase::Running;
        let mut dropped = 0;
        if let ProcessEvent::Stopped { state, is_state_lost } = &mut event
            && has_run
        {
            let is_moving = last.departure.is_some()
                && HandoverPayload::can_take_messages(self.restart(), last.has_state);
            let moving = if is_moving { std::mem::take(&mut unread) } else { Vec::new() };
            // Timers belong to the state, so they go wherever that goes.
            let has_timers = if last.has_state { state.is_some() } else { is_moving };
            let mut handover = self.pack(&mut last, moving, has_timers);
            handover.state = state.take();
            dropped = handover.drop_excess(HANDOVER_BYTES_MAX);
            *state = handover.encode();
            // The messages are a part of the state. The node itself reports an oversized state.
            let fits = state.as_ref().is_none_or(|state| state.len() <= HANDOVER_BYTES_MAX);
            *is_state_lost |= (0 < dropped || is_method_cut_off && is_moving) && fits;
        }
        let awaits_restart = has_run && last.has_mailbox() && self.restarts_after(&last, &event);
        if awaits_restart {
            dropped += unread.iter().filter(|it| it.sender != Sender::Other).count();
            self.keep_for_restart(unread, last.failures);
        } else {
            dropped += unread.len() + self.drop_legacy();
        }
        let ended_timers = last.timers.as_ref().map_or(0, |timers| timers.len());
        Ending {
            event,
            dropped,
            ended_timers,
            awaits_restart,
            interrupted,
            watchers: last.watchers,
        }
    }

    /// Refuses the unread calls, and returns the one-way messages.
    fn take_unread(&self, last: &mut InstanceState) -> Vec<Delivery> {
        let (mut unread, calls): (Vec<_>, Vec<_>) =
            last.messages.take().into_iter().partition(Delivery::outlives_process);
        // A refused call drops its arguments if its caller is gone, and that can panic.
        for call in calls {
            drop(catch(|| call.refuse(CallFailure::NoProcess)));
        }
        // A subscriber's unread publications don't count as lost. A timer whose message is unread
        // is still among the timers.
        unread.retain(|it| !self.kind.is_subscriber() && !matches!(it.sender, Sender::Timer(_)));
        unread
    }

    /// Returns a payload without a state. A message of the start travels as a timer that is due,
    /// because the next start may send it again.
    fn pack(
        &self,
        last: &mut InstanceState,
        unread: Vec<Delivery>,
        has_timers: bool,
    ) -> HandoverPayload {
        let (of_start, others): (Vec<_>, Vec<_>) =
            unread.iter().partition(|it| it.sender == Sender::Start);
        let mut timers = Vec::from_iter(of_start.into_iter().map(as_due_timer));
        if let Some(own) = last.timers.as_mut().filter(|_| has_timers) {
            timers.extend(own.take_carried(self.runtime().now()));
        }
        let messages = others.into_iter().map(Delivery::to_unread).collect();
        HandoverPayload { state: None, messages, timers }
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
            UserCode::Merge => (Dropped::Turn, "merge hook".into()),
            UserCode::Stop => (Dropped::Turn, "stop hook".into()),
        };
        Some((what, format!("the {code} {fate}")))
    }

    fn final_event(
        &self,
        last: &mut InstanceState,
        outcome: Option<Result<ProcessEvent, String>>,
        limiter: &LogLimiter,
    ) -> ProcessEvent {
        let process = &self.process;
        let has_started = last.phase == ProcessPhase::Running;
        // The supervisor tells a failed start from the exit of a running process, so the same
        // failure is reported according to the phase.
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
            None if last.lease == Expiry::PASSED => {
                counted!(limiter, warn, "the lease of a process has expired", %process);
                // The node offers the state only if the child has run nowhere else since.
                return match last.saved_state.take().filter(|_| has_started) {
                    Some(state) => {
                        ProcessEvent::Stopped { state: Some(state), is_state_lost: false }
                    }
                    None => ProcessEvent::Exited { failure: Some("its lease ended".into()) },
                };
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
        // The event stands if it already is a stop, if nobody has asked for one, or if the child
        // has completed meanwhile. A process that was cut off has completed nothing.
        if is_stop || !must_stop || !is_cut_off && self.has_finished_during_stop(last, &event) {
            return event;
        }
        // A process that was told to stop has stopped as requested, even if it failed.
        // Pass on the last saved state, or else a received one that the process never took, so that
        // a failure during the stop loses as little as possible.
        let state = last.saved_state.take().or(last.handover.state.take());
        let mut is_state_lost = false;
        if let ProcessEvent::Exited { failure: Some(reason) } = event {
            counted!(limiter, warn, "a process failed while it stopped", %process, reason);
            is_state_lost = last.has_state && state.is_none();
        }
        ProcessEvent::Stopped { state, is_state_lost }
    }

    /// Returns whether `event` ends the child for good, although its process was told to move, or
    /// to give way to another one. The next process would otherwise repeat the work.
    fn has_finished_during_stop(&self, last: &InstanceState, event: &ProcessEvent) -> bool {
        let ProcessEvent::Exited { failure } = event else { return false };
        // A function that returns because it was told to stop expects to continue elsewhere.
        let is_own_decision = !last.has_seen_stop || last.end.is_some();
        let is_final = match self.restart() {
            Restart::Permanent => false,
            Restart::Transient => failure.is_none() && is_own_decision,
            Restart::Temporary => is_own_decision || !last.has_state,
        };
        let gives_way = last.rejects_messages && self.start.is_some();
        is_final && (last.departure.is_some() || gives_way && is_own_decision && failure.is_none())
    }

    /// Marks the process as ended, and returns its last state. The inbox of an ended process
    /// rejects all messages.
    pub(super) fn close(&self) -> InstanceState {
        let mut state = lock(&self.state);
        assert!(state.phase != ProcessPhase::Ended, "a process ends once");
        self.unlist_mailbox(&mut state);
        // Keep the lease for the watchdog, because a task of the process can still block within a
        // poll.
        let phase = ProcessPhase::Ended;
        let lease = state.lease;
        let legacy = state.has_mailbox().then(Box::default);
        let ended = InstanceState { phase, lease, legacy, ..InstanceState::default() };
        let last = std::mem::replace(&mut *state, ended);
        self.notify_of_stop(state);
        last
    }
}

impl InstanceState {
    /// Returns whether the process has started, and is no function.
    fn has_mailbox(&self) -> bool {
        self.questions.is_some()
    }
}
