//! Acts on the shard's own record: checks its lineage for lost commits (rules 12 and 13), halts the
//! shard if one is missing, and applies the commands of operators.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem;

use ordu_core::Blob;
use ordu_core::internal::hash64;

use crate::bounds::Bounds;
use crate::calls::protocol::Response;
use crate::epoch::row_work::damaged;
use crate::epoch::{OwnRecord, Phase, ShardEpoch};
use crate::interface::event::EventKind;
use crate::interface::{Control, Shell};
use crate::ownership::lineage::{LineageCheck, ObservedCommits};
use crate::records::shard_record::{LiveShardRecord, ShardRecord};
use crate::store::CommitId;
use crate::stored_calls::queue::is_entity_of;
use crate::turns::context::Context;
use crate::turns::gate::{Held, Waiter};

impl<S: Shell> ShardEpoch<S> {
    pub(super) fn handle_own_record(&mut self, cx: &mut Context<'_, S>, bytes: Option<Blob>) {
        let record = bytes.as_deref().map_or(Ok(ShardRecord::default()), ShardRecord::decode);
        self.own = match record {
            Ok(record) => OwnRecord::Known(LiveShardRecord::new(
                cx.now,
                record,
                hash64(&self.epoch().to_be_bytes()),
            )),
            Err(reason) => OwnRecord::Damaged(format!("the record of its shard: {reason}")),
        };
        self.check_lineage(&cx.config.bounds);
        if !self.is_open() {
            return;
        }
        if self.is_halted() {
            self.report(cx, None, EventKind::Halted);
            self.refuse_waiting(cx);
        }
        self.opened_at = cx.now;
        self.suspects.open(cx.wall);
        match &mut self.own {
            OwnRecord::Known(own) => {
                let pauses = own.pauses_mut();
                // After a copy into a store with a different shard count, the merged record can
                // list paused entities that belong to other shards.
                pauses.entities.retain(|key| is_entity_of(&self.shard, key));
                if !pauses.all && pauses.resumed_at < cx.config.paused_since {
                    pauses.all = true;
                    self.write_own_record();
                }
            }
            OwnRecord::Damaged(reason) => {
                let damage = EventKind::RecordDamaged(reason.clone());
                self.report(cx, None, damage);
            }
            OwnRecord::Unread | OwnRecord::Reading => unreachable!("it was just read"),
        }
        for key in Vec::from_iter(self.activations.keys().cloned()) {
            self.load(cx, &key);
        }
        for key in Vec::from_iter(self.row_work.keys().chain(self.deletions.keys()).cloned()) {
            self.advance(cx, &key);
        }
    }

    /// Compares the lineage in the store with the commits that nodes have seen (rules 12 and 13).
    fn check_lineage(&mut self, bounds: &Bounds) {
        let end = self.end_of_lineage();
        let OwnRecord::Known(own) = &mut self.own else { return };
        own.lineage_mut().begin(self.last, end.epoch, bounds);
        match self.observed.judge(own.lineage(), end) {
            LineageCheck::Complete => (),
            LineageCheck::Doubtful => self.phase = Phase::Fenced,
            LineageCheck::Lost => {
                own.lineage_mut().halt();
                self.write_own_record();
            }
        }
    }

    fn refuse_waiting(&mut self, cx: &mut Context<'_, S>) {
        let refusal = self.refusal().expect("the shard is halted");
        while let Some((key, queued)) = self.pop_request(cx, None) {
            self.unpin(&key, &queued.rows);
            cx.outputs.respond(queued.arrival.caller, refusal.clone());
            self.advance(cx, &key);
        }
    }

    /// Ends the epoch if `commit` is missing from its lineage. The next epoch then checks whether
    /// the store has really lost that commit.
    pub(crate) fn handle_seen(&mut self, commit: CommitId) {
        let OwnRecord::Known(own) = &self.own else { return self.observed.add(commit) };
        if !self.is_halted() && own.lineage().lacks(commit, self.end_of_lineage()) {
            self.observed.add(commit);
            self.phase = Phase::Fenced;
        }
    }

    /// Applies an operator's command. The response waits for a commit, so the caller is interrupted
    /// if the store has lost writes that the shard has not noticed yet.
    pub(crate) fn control(&mut self, cx: &mut Context<'_, S>, control: Control, waiter: Waiter<S>) {
        let has_changed = match (&mut self.own, control) {
            (OwnRecord::Unread | OwnRecord::Reading, _) => {
                let last_error = cx.store.last_error(cx.now);
                let response = last_error.map_or(Response::NotOwner, Response::StoreUnavailable);
                return cx.outputs.respond(waiter.caller, response);
            }
            (OwnRecord::Known(own), Control::AcceptLoss) if own.lineage().is_halted() => {
                own.accept_loss();
                self.write_own_record();
                self.report(cx, None, EventKind::LossAccepted);
                true
            }
            (_, Control::AcceptLoss) => false,
            (OwnRecord::Damaged(reason), Control::SetPaused(_)) => {
                return cx.outputs.respond(waiter.caller, damaged(reason));
            }
            (OwnRecord::Known(own), Control::SetPaused(is_paused)) => {
                let pauses = own.pauses_mut();
                let was_paused = mem::replace(&mut pauses.all, is_paused);
                if !is_paused {
                    pauses.resumed_at = cx.config.paused_since.max(Some(cx.wall));
                }
                self.write_own_record();
                self.rescan();
                was_paused != is_paused
            }
        };
        self.commits.hold(Held::Response(waiter, Response::Exists(has_changed)));
    }

    /// Returns the commits that the next epoch must find.
    pub(crate) fn take_observed(&mut self) -> ObservedCommits {
        self.observed.add(self.last);
        mem::take(&mut self.observed)
    }

    /// Returns the rejection that every request gets while the shard is fenced or halted.
    pub(super) fn refusal(&self) -> Option<Response> {
        if matches!(self.phase, Phase::Fenced) {
            return Some(Response::NotOwner);
        }
        self.is_halted().then(|| Response::WritesLost(self.shard.to_string()))
    }

    pub(super) fn is_halted(&self) -> bool {
        matches!(&self.own, OwnRecord::Known(own) if own.lineage().is_halted())
    }

    fn end_of_lineage(&self) -> CommitId {
        self.last.max(CommitId { epoch: self.epoch(), sequence: 0 })
    }

    pub(super) fn write_own_record(&mut self) {
        let record = self.own.known().encode();
        self.commits.write([(self.shard.own_key(), Blob::default(), Some(record))]);
    }
}
