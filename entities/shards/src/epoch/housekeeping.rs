//! The work that time triggers: expired requests, periodic upkeep, and checks of the epoch.

use core::time::Duration;

use ordu_core::{Blob, Time, WallTime};

use crate::calls::protocol::Response;
use crate::epoch::{HOUSEKEEPING_PERIOD, OwnRecord, Phase, ShardEpoch};
use crate::interface::Shell;
use crate::store::Key;
use crate::stored_calls::job::BACKOFF;
use crate::stored_calls::view::CallRole;
use crate::turns::context::Context;
use crate::turns::gate::Held;
use crate::turns::waiting_requests::Mailboxes;

impl<S: Shell> ShardEpoch<S> {
    /// Returns when [`handle_timeout`](Self::handle_timeout) has work, or the next timer falls due.
    pub(crate) fn poll_timeout(&self, now: Time, wall: WallTime) -> Option<Time> {
        let open = if let Phase::Waiting { until } = self.phase { Some(until) } else { None };
        let due = [self.timers.next_due(), self.jobs.next_due(), self.maintenance.next_due()]
            .into_iter()
            .flatten();
        let timer = due.filter(|due| wall < *due).min().map(|due| now + due.since(wall));
        let release = self.release.as_ref().map(|release| release.next_check(now));
        let expiries =
            [&self.mailboxes, &self.row_work, &self.deletions].map(Mailboxes::next_expiry);
        [open, timer, release].into_iter().chain(expiries).flatten().min()
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_, S>) {
        self.refuse_expired(cx);
        self.advance_blocked(cx);
    }

    pub(crate) fn skip_time(&mut self, cx: &mut Context<'_, S>, time: Duration) {
        if let OwnRecord::Known(own) = &mut self.own {
            own.skip_time(time);
        }
        self.keep_house(cx);
    }

    pub(crate) fn keep_house(&mut self, cx: &mut Context<'_, S>) {
        match &mut self.own {
            // An operator may have repaired it.
            OwnRecord::Damaged(_) => self.own = OwnRecord::Unread,
            OwnRecord::Known(own) if self.release.is_none() => {
                if let Some(row) = own.poll_save(cx.now, cx.kind.config().idempotency_retention) {
                    self.commits.write([(self.shard.own_key(), Blob::default(), Some(row))]);
                }
            }
            OwnRecord::Known(_) | OwnRecord::Unread | OwnRecord::Reading => (),
        }
        let is_running =
            |key: &_| self.activations.get(key).is_some_and(|found| found.is_running());
        self.inboxes.keep_house(cx.now, is_running);
        self.step_reads.keep_house();
        if self.stuck.keep_house(cx.wall) {
            self.maintenance.rescan_watched();
        }
        for (key, row) in self.suspects.survivors(cx.now) {
            // The probation of a timer or a message lasts as long as its turn.
            if CallRole::of(&row) == Some(CallRole::Job) || !self.is_busy(&key) {
                let mut transaction = self.transaction(cx, &key);
                transaction.end_long_probation(&row);
                transaction.stage();
            }
        }
        // A stored call that crashes its node would have run by now, so reset the failover count.
        if BACKOFF.max.saturating_add(cx.kind.config().turn_timeout) <= cx.now.since(self.opened_at)
        {
            self.forget_failovers();
        }
        for reply in self.feeds.keep_house(cx.now) {
            self.commits.hold(reply);
        }
        for caller in self.feeds.take_late(cx.now) {
            let last_error = cx.store.last_error(cx.now);
            cx.outputs
                .respond(caller, last_error.map_or(Response::TooLate, Response::StoreUnavailable));
        }
        self.tell_store_error(cx);
    }

    /// Returns whether an entity runs a turn, or waits for the commit that records its next one.
    fn is_busy(&self, key: &Key) -> bool {
        self.activations.get(key).is_some_and(|entity| {
            entity.is_running() || !self.commits.is_confirmed(entity.recorded_in())
        })
    }

    fn forget_failovers(&mut self) {
        if let OwnRecord::Known(own) = &mut self.own
            && 0 < own.failovers()
        {
            own.set_failovers(0);
            self.write_own_record();
        }
    }

    /// Tells callers what is wrong with the store, shortly before they would give up.
    fn tell_store_error(&mut self, cx: &mut Context<'_, S>) {
        let are_reads_stuck = self.reads.waited(cx.now) >= Some(HOUSEKEEPING_PERIOD);
        let are_commits_stuck = self.commits.is_congested(cx.now);
        if !are_reads_stuck && !are_commits_stuck {
            return;
        }
        let Some(failure) = cx.store.last_error(cx.now).map(Response::StoreUnavailable) else {
            return;
        };
        let soon = cx.now + HOUSEKEEPING_PERIOD + HOUSEKEEPING_PERIOD / 4;
        if are_reads_stuck {
            self.reads.fail(|waiter| waiter.deadline <= soon, &failure, cx.outputs);
        }
        let ends_soon =
            |held: &Held<S>| matches!(held, Held::Response(waiter, _) if waiter.deadline <= soon);
        for held in self.commits.withdraw(|held| are_commits_stuck && ends_soon(held)) {
            if let Held::Response(waiter, _) = held {
                cx.outputs.respond(waiter.caller, failure.clone());
            }
        }
    }

    /// Queues an epoch check, so that even an idle owner finds out when it is fenced. Otherwise it
    /// would miss the timers that another owner has set.
    pub(crate) fn check_epoch(&mut self) {
        if self.is_open() {
            self.commits.check_epoch();
        }
    }
}
