//! The transactions that write only rows, and therefore wait for no turn: a message from outside,
//! the inspection of a stored call, and the repairs of operators. `jobs` has those of jobs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::{Blob, WallTime};

use crate::calls::dedup::{DedupResult, DedupTable};
use crate::calls::error::NotRunCause;
use crate::calls::idempotency::{INCOMPARABLE, IdempotencyKey};
use crate::calls::protocol::{Action, EntityCallId, Repair, Request, Response};
use crate::commits::pinned_rows::PinnedRows;
use crate::epoch::transaction::Transaction;
use crate::epoch::{OwnRecord, Purpose, ShardEpoch};
use crate::interface::{IncomingRequest, Shell};
use crate::records::entity_record::EntityRecord;
use crate::records::shard_record::PAUSED_ENTITIES_MAX;
use crate::rollback::RollbackCause;
use crate::rows::{DEADLINES, EntityGeneration, SEND_IDS, decode_row, encode_row, with_tag};
use crate::store::{Due, Key, Row};
use crate::stored_calls::call::{CallIdentity, EncodedCall};
use crate::stored_calls::id;
use crate::stored_calls::job::{Job, JobAttempt, JobVerdict, Rerun};
use crate::stored_calls::job_outcome::JobEnd;
use crate::stored_calls::message::{Exchange, MessageHeader, is_message};
use crate::stored_calls::note::{NotedEvent, NotedRepair};
use crate::stored_calls::queue::Queue;
use crate::stored_calls::row::{CallRow, RoleData, Stage};
use crate::stored_calls::step::step_row;
use crate::stored_calls::suspects::Crashes;
use crate::stored_calls::view::{CallRole, CallView};
use crate::turns::context::Context;
use crate::turns::gate::{Held, Waiter};
use crate::turns::waiting_requests::{Content, Queued};

/// The ids of sends expire at multiples of this time, so that few sends change the due index.
const EXPIRY_STEP_MS: u64 = 60_000;

impl<S: Shell> ShardEpoch<S> {
    pub(super) fn advance_row_work(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        while let Some(mail) = self.row_work.first(key) {
            let sequence_number = mail.sequence_number;
            let rows = mail.content.rows().to_vec();
            if !self.own.is_read()
                || self.conflicts_with_turn(key, &mail.content)
                || !self.load_rows(cx, key, &rows)
            {
                return;
            }
            if !self.admits(cx, None, true) {
                self.blocked.insert(key.clone());
                return;
            }
            let steps =
                if let Content::Job(row) = &self.row_work.first(key).expect("it waits").content {
                    self.steps_for_attempt(cx, key, &row.clone())
                } else {
                    Some(Ok(Vec::new()))
                };
            let Some(steps) = steps else { return };
            match self.row_work.remove(cx.budget, key, sequence_number) {
                Some(Content::Request(queued)) => {
                    self.handle_row_request(cx, key, sequence_number, *queued)
                }
                Some(Content::Job(row)) => self.begin_due_job(cx, key, &row, steps),
                Some(Content::Inspection(row)) => self.inspect(cx, key, &row),
                Some(Content::Timer | Content::Cleanup | Content::CleanupPage(_)) | None => {
                    unreachable!("this work needs the record")
                }
            }
            self.unpin(key, &rows);
        }
    }

    /// Returns whether the running turn will write the row that `work` depends on: the same
    /// idempotency key (rule 4), or the stored call that an operator repairs.
    fn conflicts_with_turn(&self, key: &Key, work: &Content<S>) -> bool {
        let Content::Request(queued) = work else { return false };
        if let Action::Repair(id, _) = &queued.arrival.request.action {
            return self.running_row(key) == Some(&id::row_of(id));
        }
        let Some(own) = &queued.idempotency_key else { return false };
        let Some(Purpose::Call(running)) = self.purpose_of(key) else { return false };
        running.idempotency_key.as_ref().is_some_and(|other| other.row() == own.row())
    }

    fn handle_row_request(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        sequence_number: u64,
        queued: Queued<S>,
    ) {
        let IncomingRequest { request, deadline, caller, .. } = queued.arrival;
        if let OwnRecord::Damaged(reason) = &self.own {
            return cx.outputs.respond(caller, damaged(reason));
        }
        let identity = CallIdentity::draw(cx.random, self.epoch());
        let mut transaction = self.transaction(cx, key);
        let response = match &request.action {
            Action::Send { call, .. } => transaction.store_message(
                &request,
                call.clone(),
                queued.idempotency_key.as_ref(),
                identity,
            ),
            Action::Report(attempt, report) => transaction.handle_report(attempt, report.clone()),
            Action::Step(step) => {
                let attempt = request.attempt.as_ref().expect("`rows_for` has checked that");
                transaction.add_step(attempt, (**step).clone())
            }
            Action::Repair(id, repair) => transaction.repair(&request, id, repair),
            Action::SetPaused(is_paused) => Ok(transaction.set_paused(*is_paused)),
            Action::Call { .. } | Action::Exists | Action::Delete | Action::Edit(_) => {
                unreachable!("this request needs the record")
            }
            Action::Poll(_) => unreachable!("a poll joins no queue"),
        };
        let response = response.unwrap_or_else(|reason| damaged(&reason));
        transaction.hold(Held::Response(Waiter { caller, deadline, sequence_number }, response));
        transaction.stage();

        if matches!(request.action, Action::Send { .. }) && self.activations.contains_key(key) {
            // Further sends to an awake entity then need no read.
            self.pinned.cache(key, &[SEND_IDS].into());
        } else if matches!(&request.action, Action::Repair(id, _) if is_message(&id::row_of(id))) {
            let is_running = self.running_row(key).is_some_and(|row| is_message(row));
            self.inboxes.reread(key, is_running, cx.inbox_bytes);
        } else if request.action == Action::SetPaused(false) {
            self.rescan();
        }
    }
}

impl<S: Shell> Transaction<'_, '_, S> {
    /// Stores a message from outside, unless the request is a retry (rule 4).
    pub(super) fn store_message(
        &mut self,
        request: &Request,
        call: EncodedCall,
        key: Option<&IdempotencyKey>,
        identity: CallIdentity,
    ) -> Result<Response, String> {
        let entity = &self.entity.key;
        let mut ids = self.send_ids()?.unwrap_or_else(|| DedupTable::new(self.own.low_watermark()));
        match lookup(&ids, self.pinned, entity, request, key)? {
            DedupResult::New => (),
            DedupResult::Handled(_) | DedupResult::HandledWithRow(_) => {
                return Ok(Response::Reply(Blob::default()));
            }
            DedupResult::BelowWatermark(min) => return Ok(Response::BelowWatermark(min)),
            DedupResult::KeyReused(earlier) => return Ok(Response::KeyReused(earlier)),
            DedupResult::Incomparable => return Ok(Response::ReplyLost(INCOMPARABLE.into())),
        }
        if self.cx.store.is_full() {
            return Ok(Response::RolledBack(RollbackCause::StoreFull));
        }
        let mut envelope = MessageHeader::default();
        if let Some(attempt) = &request.attempt {
            let record =
                self.pinned.get(entity, &Blob::default()).map(|bytes| EntityRecord::decode(bytes));
            let Some(record) = record
                .transpose()?
                .filter(|record| is_current(attempt, record, self.pinned, entity))
            else {
                return Ok(Response::Superseded);
            };
            envelope = self.envelope(Some(record.generation()));
        }
        envelope.key_expiry = key.map(|key| self.keep_key(key, EntityGeneration::default(), None));
        ids.insert(
            self.cx.wall,
            request.id,
            EntityGeneration::default(),
            None,
            &self.cx.config.bounds,
        );
        self.write(
            [SEND_IDS].into(),
            Some(Row { due: Some(expiry_of(&ids)), ..Row::plain(encode_row(&ids)) }),
        );
        self.mark_as_growth();
        // A job's messages share a sender queue with its outcome, which is handled after them.
        let job = request.attempt.as_ref().map(|attempt| EntityGeneration::split(&attempt.job).1);
        self.post_from(job, self.entity.clone(), identity, call, envelope);
        Ok(Response::Reply(Blob::default()))
    }

    fn send_ids(&self) -> Result<Option<DedupTable>, String> {
        let bytes = self.pinned.get(&self.entity.key, &[SEND_IDS].into());
        bytes.map(|bytes| decode_row(bytes)).transpose()
    }

    /// Removes the dedup table for sends if it has expired. Otherwise returns its expiry.
    pub(super) fn expire_send_ids(&mut self) -> Result<Option<Due>, String> {
        let Some(ids) = self.send_ids()? else { return Ok(None) };
        if self.cx.wall < expiry_of(&ids).at {
            return Ok(Some(expiry_of(&ids)));
        }
        // From now on, the shard's low watermark rejects retries of these sends (rule 4).
        let record = self.own.raise_watermark(self.cx.now, ids.high_watermark());
        self.write_own(record);
        self.write([SEND_IDS].into(), None);
        Ok(None)
    }

    /// Looks at a call that is paused or running, or has a deadline. Returns a deadline that has
    /// not passed yet.
    pub(super) fn inspect(&mut self, row: &Blob) -> Result<Option<Due>, String> {
        let Some(mut call) = self.get(row)? else { return Ok(None) };
        self.stuck.update(&self.entity, row, &call);
        let RoleData::Job(job) = &call.role else { return Ok(None) };
        let deadline = job.policy.deadline.filter(|_| job.end.is_none());
        match call.run() {
            Some(run) if self.cx.outputs.attempts().is_gone(run.attempt.runner) => {
                self.count_crash(row, &mut call)
            }
            Some(run) if run.losses != self.own.losses() => {
                call.abandon();
                call.last_error = Some("the store lost writes while this call was running".into());
            }
            _ if deadline.is_some_and(|deadline| deadline <= self.cx.wall) => (),
            _ => return Ok(deadline.map(|deadline| Queue::Maintenance.at(deadline))),
        }
        self.settle_job(row, call, None);
        Ok(None)
    }

    /// Ends a probation whose time is up. A job that is still running at this point is no longer a
    /// suspect, so its crash count is reset.
    pub(super) fn end_long_probation(&mut self, row: &Blob) {
        if CallRole::of(row) == Some(CallRole::Job)
            && let Ok(Some(call)) = self.get(row)
        {
            self.put(row, &CallRow { crashes: Crashes::default(), ..call });
        }
        self.end_probation(row);
    }

    /// Carries out a repair, and tells the history about it.
    pub(super) fn repair(
        &mut self,
        request: &Request,
        id: &[u8],
        repair: &Repair,
    ) -> Result<Response, String> {
        let row = &id::row_of(id);
        let before = self.get(row).ok().flatten();
        if before.as_ref().is_some_and(|call| !id::names(id, call)) {
            return Ok(Response::Exists(false));
        }
        let before = before.filter(|_| self.cx.kind.keeps_history());
        let response = self.apply_repair(request.id, row, repair.clone())?;
        if let Some(call) = before.filter(|_| response == Response::Exists(true)) {
            let view = CallView::new(self.entity.clone(), row.clone(), &call);
            let event = NotedEvent::Repaired {
                by: request.by.as_ref().map(|by| by.name.clone()).unwrap_or_default(),
                call: row.clone(),
                peer: view.peer,
                repair: match repair {
                    Repair::Restart => NotedRepair::Restart,
                    Repair::Correct { record, .. } => NotedRepair::Correct(record.clone()),
                    Repair::Discard => NotedRepair::Discard,
                },
            };
            self.post_note((view.generation, None), &call, event);
        }
        Ok(response)
    }

    fn apply_repair(
        &mut self,
        request: EntityCallId,
        row: &Blob,
        repair: Repair,
    ) -> Result<Response, String> {
        let mut call = match self.get(row) {
            Ok(Some(call)) => call,
            Ok(None) => return Ok(Response::Exists(false)),
            Err(_) if repair == Repair::Discard => {
                if CallRole::of(row) == Some(CallRole::Job) {
                    self.write(with_tag(DEADLINES, row), None);
                }
                self.write(row.clone(), None);
                return Ok(Response::Exists(true));
            }
            Err(reason) => return Err(reason),
        };
        match (repair, &mut call.role) {
            (Repair::Discard, RoleData::Ask(receiver)) if call.stage != Stage::Paused => {
                return Ok(invalid(format!(
                    "its reply would still run; discard its message on {receiver} first"
                )));
            }
            (_, RoleData::Message(MessageHeader { exchange: Exchange::WriteReply(_), .. })) => {
                return Ok(invalid(
                    "this is the result of a job's step, which runs no code; repair the job instead"
                        .into(),
                ));
            }
            (_, RoleData::Message(MessageHeader { exchange: Exchange::Note(_), .. })) => {
                return Ok(invalid("this is a note for the history, which runs no code".into()));
            }
            (Repair::Discard, _) => self.discard(request, row, call),
            (Repair::Correct { message, .. }, RoleData::Ask(_)) if call.stage == Stage::Paused => {
                // The operator supplies the reply that the receiver will never send.
                let envelope = self.envelope(Some(EntityGeneration::split(row).0));
                self.post(
                    self.entity.clone(),
                    call.identity,
                    EncodedCall { message, ..call.call },
                    envelope,
                );
                self.write(row.clone(), None);
            }
            (_, RoleData::Ask(receiver)) => {
                return Ok(invalid(format!(
                    "an ask cannot be restarted; repair its message on {receiver}, or if that \
                     was discarded, correct the ask with a reply"
                )));
            }
            (_, RoleData::Job(job)) if !may_restart(job) => return Ok(refuse_restart(job)),
            (Repair::Correct { .. }, RoleData::Message(message)) if message.steps().is_some() => {
                return Ok(invalid(
                    "this outcome brings the steps of its job, which a correction would lose; fix \
                     the reply method and restart the message, or discard it"
                        .into(),
                ));
            }
            (Repair::Restart, _) => self.restart(row, call),
            (Repair::Correct { message, .. }, role) => {
                call.call.message = message;
                // The new arguments of a reply include its value.
                if let RoleData::Message(envelope) = role {
                    envelope.argument = None;
                }
                self.restart(row, call);
            }
        }
        Ok(Response::Exists(true))
    }

    fn restart(&mut self, row: &Blob, mut call: CallRow) {
        call.restart(self.cx.wall);
        if let RoleData::Job(job) = &mut call.role {
            if let Some(Rerun::Steps(failed)) = job.rerun.take() {
                for number in failed {
                    self.write(step_row(call.identity.job_id(), number), None);
                }
            }
            self.settle_job(row, call, None)
        } else {
            self.put(row, &call)
        }
    }

    fn discard(&mut self, request: EntityCallId, row: &Blob, mut call: CallRow) {
        match &mut call.role {
            RoleData::Job(job) => {
                // The outcome is exact only if it waits for the writes, so the operator must ask
                // twice. A retry of the first request is not enough.
                let request = (request.origin, request.number);
                if *job.discarded_by.get_or_insert(request) != request && job.awaits_writes() {
                    job.steps.waiting.clear();
                }
                // The operator knows of any failure, so there is no need to keep the job.
                if job.reply_to.is_none() {
                    job.end = Some(JobEnd::Cancelled);
                }
                if let Some(successor) = call.cancel_job() {
                    self.post_cancellation(EntityGeneration::split(row).0, successor);
                }
                self.settle_job(row, call, None);
            }
            // The entity's cleanup still has to learn about the idempotency key. So instead of
            // removing the message here, mark it as stale and let the inbox drop it.
            RoleData::Message(envelope)
                if envelope.key_expiry.is_some() && self.cx.kind.config().has_code =>
            {
                envelope.generation = Some(EntityGeneration::NEVER);
                call.crashes = Crashes::default();
                self.restart(row, call);
            }
            RoleData::Message(_) => self.remove_message(row.clone(), call, None),
            RoleData::Timer { .. } | RoleData::Ask(_) => self.write(row.clone(), None),
        }
    }

    /// Takes the `notice` that the question of an `ask` was discarded. The `ask` is paused, so that
    /// health shows it until an operator supplies a reply or gives it up.
    pub(super) fn pause_ask(&mut self, notice: &CallRow) {
        let MessageHeader { sender: Some(receiver), exchange: Exchange::NoReply { ask }, .. } =
            notice.envelope()
        else {
            return;
        };
        let mut call = CallRow::new(
            notice.created,
            notice.identity,
            notice.call.clone(),
            RoleData::Ask(receiver.clone()),
        );
        call.pause("its message was discarded; correct it with a reply, or discard it too".into());
        self.put(ask, &call);
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) -> Response {
        let pauses = self.own.pauses_mut();
        match (pauses.entities.binary_search(&self.entity.key), is_paused) {
            (_, false) if pauses.all => {
                return invalid("its whole kind is paused; resume the kind first".into());
            }
            (Err(_), true) if PAUSED_ENTITIES_MAX <= pauses.entities.len() => {
                return invalid(format!(
                    "{PAUSED_ENTITIES_MAX} entities of its shard are paused; pause the kind instead"
                ));
            }
            (Err(index), true) => pauses.entities.insert(index, self.entity.key.clone()),
            (Ok(index), false) => drop(pauses.entities.remove(index)),
            (Ok(_), true) | (Err(_), false) => return Response::Exists(false),
        }
        self.write_own(self.own.encode());
        Response::Exists(true)
    }
}

fn may_restart(job: &Job) -> bool {
    job.end.is_none() && !matches!(job.rerun, Some(Rerun::Refused(_)))
}

fn refuse_restart(job: &Job) -> Response {
    invalid(match &job.rerun {
        Some(Rerun::Refused(reason)) => format!("the job cannot run again: {reason}"),
        Some(Rerun::Steps(_)) | None => {
            "the job was cancelled or has timed out, so it cannot run again".into()
        }
    })
}

/// Returns what the dedup table `ids` and the row of the idempotency `key` know about a request.
pub(super) fn lookup(
    ids: &DedupTable,
    pinned: &PinnedRows,
    entity: &Key,
    request: &Request,
    key: Option<&IdempotencyKey>,
) -> Result<DedupResult, String> {
    let lookup = ids.lookup(request.id);
    // The row of a key can have a reply that the table has dropped.
    if let (DedupResult::New | DedupResult::Handled(None), Some(key)) = (&lookup, key)
        && let Some(bytes) = pinned.get(entity, key.row())
    {
        return key.lookup(bytes);
    }
    Ok(lookup)
}

/// Returns whether `attempt` may call the entity with this `record`.
pub(super) fn is_current(
    attempt: &JobAttempt,
    record: &EntityRecord,
    pinned: &PinnedRows,
    entity: &Key,
) -> bool {
    let job = pinned
        .get(entity, &attempt.job)
        .and_then(|bytes| CallRow::decode(&attempt.job, bytes).ok());
    EntityGeneration::split(&attempt.job).0 == record.generation()
        && job.is_some_and(|job| job.verdict(attempt.id) != JobVerdict::Superseded)
}

/// Returns the response to a request that needs a damaged row.
pub(super) fn damaged(reason: &str) -> Response {
    Response::RolledBack(RollbackCause::Undecodable {
        reason: format!("a row of the entity: {reason}"),
    })
}

pub(super) fn invalid(reason: String) -> Response {
    Response::NotRun(NotRunCause::Invalid { reason })
}

fn expiry_of(ids: &DedupTable) -> Due {
    let steps = ids.expiry().unwrap_or_default().as_millis().div_ceil(EXPIRY_STEP_MS);
    Queue::Maintenance.at(WallTime::from_millis(steps.saturating_mul(EXPIRY_STEP_MS)))
}
