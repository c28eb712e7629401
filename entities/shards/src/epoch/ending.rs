//! Ends an epoch after a release or a fence, and answers the callers that still wait.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::Time;

use crate::calls::protocol::Response;
use crate::epoch::{Phase, ShardEpoch};
use crate::interface::event::{AbortCause, EventKind};
use crate::interface::{Output, Shell};
use crate::ownership::release::Release;
use crate::turns::context::Context;
use crate::turns::gate::{Abandoned, Held};

/// How long a shard that is being released waits for a store operation. It then gives up, because
/// the next owner may have a better connection.
const STORE_WAIT_MAX: Duration = Duration::from_secs(5);

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn release(&mut self, release: Release) {
        match &mut self.release {
            Some(earlier) => earlier.shorten(&release),
            None => self.release = Some(release),
        }
    }

    pub(crate) fn is_releasing(&self) -> bool {
        self.release.is_some()
    }

    /// Advances a release in progress. If the epoch must [end](Self::end) now, returns the reason.
    pub(crate) fn poll_end(&mut self, cx: &mut Context<'_, S>) -> Option<AbortCause> {
        if matches!(self.phase, Phase::Fenced) {
            return Some(AbortCause::Fenced);
        }
        let release = self.release.as_mut()?;
        if release.is_overdue(cx.now) {
            return Some(AbortCause::Released);
        }
        if release.poll_close(cx.now, !self.running.is_empty()) && cx.kind.config().has_stop_hook {
            self.unstopped = self.activations.keys().cloned().collect();
        }
        while self.running.len() < cx.config.bounds.stop_hooks
            && let Some(key) = self.unstopped.pop()
        {
            self.advance(cx, &key);
        }
        (self.running.is_empty() && !self.waits_for_store(cx.now)).then_some(AbortCause::Released)
    }

    fn waits_for_store(&self, now: Time) -> bool {
        // An open that takes effect after the release would fence the next owner.
        if let Phase::Opening { since } = self.phase {
            return now.since(since) < STORE_WAIT_MAX;
        }
        let commits = self.commits.has_work().then(|| self.commits.waited(now));
        commits.into_iter().chain(self.reads.waited(now)).any(|waited| waited < STORE_WAIT_MAX)
    }

    /// Drops all entities, and sends their callers to the next owner. Returns what still waits for
    /// the commit that is in flight.
    pub(crate) fn end(mut self, cx: &mut Context<'_, S>, loss: AbortCause) -> Vec<Held<S>> {
        for (_, finishing) in mem::take(&mut self.finishing) {
            cx.outputs.drop_value(finishing.value);
            cx.outputs.drop_effects(finishing.finished.effects);
        }
        for (turn, running) in mem::take(&mut self.running) {
            cx.kind.end_turn(running.purpose.routine());
            cx.outputs.push(Output::Cancel(turn));
            self.report(cx, Some(&running.key), EventKind::TurnLost(loss));
            if let Some(waiter) = running.purpose.into_waiter() {
                // The turn cannot commit, but its method may already have done external I/O.
                cx.outputs.respond(waiter.caller, Response::Interrupted);
            }
        }
        for key in &self.unstopped {
            if self.activations.get(key).is_some_and(|entity| entity.is_awake()) {
                self.report(cx, Some(key), EventKind::TurnLost(loss));
            }
        }
        for (turn, (key, waiter)) in mem::take(&mut self.replying) {
            cx.outputs.push(Output::Cancel(turn));
            self.report(cx, Some(&key), EventKind::ReplyLost(loss));
            cx.outputs.respond(waiter.caller, Response::Interrupted);
        }
        while let Some((_, queued)) = self.pop_request(cx, None) {
            cx.outputs.respond(queued.arrival.caller, Response::NotOwner);
        }
        for caller in self.feeds.take_callers() {
            cx.outputs.respond(caller, Response::Interrupted);
        }
        self.reads.fail(|_| true, &Response::Interrupted, cx.outputs);
        for entity in self.activations.values_mut() {
            entity.end_idle(cx.kind.idle_mut());
            cx.outputs.drop_value(entity.take_value());
        }
        self.inboxes.end(cx.inbox_bytes);
        cx.kind.timers().give_back(self.due_timers.firing());
        cx.kind.jobs().give_back(self.starting_jobs);
        cx.outputs.probations().end(self.suspects.shares());
        let sent = self.commits.take_sent();
        let (unsettled, mut abandoned): (_, Vec<_>) =
            sent.into_iter().partition(Held::outlives_epoch);
        abandoned.extend(self.commits.withdraw(|_| true));
        self.abandon(cx, abandoned, loss, false);
        match loss {
            AbortCause::Fenced => self.report(cx, None, EventKind::Fenced),
            AbortCause::Released | AbortCause::Stopped => {
                self.report_step(cx, None, EventKind::Released)
            }
        }
        unsettled
    }

    pub(super) fn abandon(
        &self,
        cx: &mut Context<'_, S>,
        outputs: Vec<Held<S>>,
        loss: AbortCause,
        may_have_committed: bool,
    ) {
        let why = Abandoned { now: cx.now, shard: &self.shard, loss, may_have_committed };
        for held in outputs {
            held.abandon(&why, cx.outputs);
        }
    }
}
