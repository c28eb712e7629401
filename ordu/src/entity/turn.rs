//! Runs the code of one entity. A turn stages its record and its outputs, or nothing.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, CallError, CallFailure, DiscardCause, Name, RequestError, WallTime};
use serde::Serialize;

use crate::call::entity::{Action, ShardRequest, Verdict};
use crate::encoding::message::{AnyData, Message};
use crate::encoding::{EncodingError, encode};
use crate::entity::EntityView;
use crate::entity::record::{ENTITY_BYTES_MAX, GivenId, Recall, RecentCalls, Stored};
use crate::entity::site::Site;
use crate::entity::tenure::{Held, Tenure};
use crate::instance::current::{Caller, Waiting, run_as};
use crate::instance::delivery::ReplyCell;
use crate::instance::gate::{Barrier, Gate};
use crate::instance::inspection::shown_state;
use crate::node::call_ids::CallId;
use crate::process::durable::{Durable, DurableTimer, TurnEnd};
use crate::process::entity::Entity;
use crate::process::entity::turn::Turn;
use crate::process::method::Later;
use crate::process::state::StateOwner;
use crate::store::Key;
use crate::telemetry::observer::{Activity, Cause, Fact, Watch, Work};
use crate::telemetry::repeats::counted;
use crate::util::panics::{Contained, catch_future};

/// A turn that takes longer is discarded, so that it cannot block its entity forever.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);

/// Leaves room for the [`Verdict`] around a reply.
const REPLY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64;

/// What an awake entity costs beside its record.
const AWAKE_BYTES: usize = 768;

pub(super) struct Activation<P> {
    /// `None` until the first turn that needs it.
    value: Option<Contained<P>>,
    /// The loaded state, until it is decoded.
    packed: Option<Blob>,
    exists: bool,
    cx: Turn<P>,
    calls: RecentCalls,
    /// The size of the record.
    bytes: usize,
    /// The sequence of the last commit with a write of this entity.
    written: u64,
    /// Whether the memory may differ from the record, so that the next turn must load it again.
    is_spent: bool,
    is_sleepy: bool,
}

impl<P: Entity> Activation<P> {
    pub(super) async fn load(
        site: &Site,
        tenure: &Tenure,
        key: &Key,
    ) -> Result<Box<Self>, CallError> {
        let name = Name::new(key.bytes().clone()).map_err(RequestError::from)?;
        let unreadable = |error| {
            let what = format!("the record of entity {} of kind {:?}", key.bytes(), P::KIND);
            let what = tenure.node().record_undecodable(format!("{what}: {error}"));
            CallError::Discarded {
                kind: P::KIND.into(),
                key: name.clone(),
                cause: DiscardCause::Undecodable { reason: what },
            }
        };
        let (Stored { state, timers, calls }, bytes) =
            tenure.load(key).await.map_err(unreadable)?;
        Ok(Box::new(Self {
            value: None,
            exists: state.is_some(),
            packed: state,
            cx: Turn::new(
                tenure.node().clone(),
                Arc::clone(&site.methods),
                Durable::new(name, timers),
            ),
            calls,
            bytes,
            written: 0,
            is_spent: false,
            is_sleepy: false,
        }))
    }

    pub(super) fn bytes(&self) -> usize {
        AWAKE_BYTES + self.bytes
    }

    /// Returns the due time and the name of each timer. The record of a deleted entity has one for
    /// its removal.
    fn timers(&mut self) -> Vec<(WallTime, String)> {
        if !self.exists {
            return Vec::from_iter(self.calls.expiry().map(|due| (due, String::new())));
        }
        self.cx.durable().timers().iter().map(|timer| (timer.due, timer.name.clone())).collect()
    }
}

/// The turns that one job needs: that of the start hook, and its own.
pub(super) struct Turns<'a, P> {
    entity: &'a mut Activation<P>,
    key: &'a Key,
    site: &'a Site,
    tenure: &'a Arc<Tenure>,
    gate: Arc<Gate>,
    waiting: Option<Waiting>,
    /// The sequence of the commit with the last write of these turns.
    staged: Option<u64>,
    cause: Cause,
    /// The last turn that has begun.
    watch: Watch,
}

/// The encoded value, and the timers.
type Snapshot = (Vec<u8>, Vec<DurableTimer>);

type MethodReply = Either<Blob, BoxFuture<Box<dyn AnyData>>>;

impl<'a, P: Entity> Turns<'a, P> {
    pub(super) fn new(
        entity: &'a mut Activation<P>,
        key: &'a Key,
        site: &'a Site,
        tenure: &'a Arc<Tenure>,
    ) -> Self {
        let (gate, watch) = (Gate::new(Arc::clone(tenure) as _), Watch::default());
        Self { entity, key, site, tenure, gate, watch, waiting: None, staged: None, cause: None }
    }

    /// Answers a request. `is_checked` tells that the record was loaded after its arrival.
    pub(super) async fn answer(
        &mut self,
        request: ShardRequest,
        mut cell: ReplyCell,
        is_checked: bool,
    ) {
        let tenure = self.tenure;
        // The drop of the cell tells the caller that nothing has happened.
        if cell.deadline().is_none_or(|until| until <= tenure.now()) {
            return;
        }
        self.waiting = cell.begin();
        let may_stall = request.may_stall;
        self.cause = Some((request.id.origin, request.id.number));
        let result = match self.entity.calls.recall(request.id) {
            Recall::BelowFloor(floor) => Err(Verdict::BelowFloor(floor)),
            Recall::Handled(reply) => kept(reply).map_err(Verdict::from),
            Recall::New => {
                let result = contain(tenure, self.perform(request)).await;
                self.check(result).map_err(Verdict::from)
            }
        };
        let verdict = match result {
            Ok(Either::Left(reply)) => Verdict::Reply(reply),
            Ok(Either::Right(later)) => return self.answer_later(cell, later),
            Err(verdict) => verdict,
        };
        if is_checked && self.entity.written == 0 {
            cell.reply(Box::new(verdict));
        } else {
            tenure.stage_answer(Held::Answer { cell, verdict, may_stall }, self.staged);
        }
    }

    fn answer_later(&self, cell: ReplyCell, later: BoxFuture<Box<dyn AnyData>>) {
        let (tenure, committed) = (Arc::clone(self.tenure), Arc::clone(self.tenure).passed());
        let until = self.waiting.as_ref().map(|waiting| waiting.until).unwrap_or_default();
        self.tenure.spawn(async move {
            let reply = catch_future(async move {
                committed.await;
                encode_reply(&*later.await).map_err(|cause| cause.to_string())
            });
            let Some(reply) = tenure.node().scheduler().until(until, reply).await else { return };
            let failed = |reason| CallError::InDoubt { reason }.into();
            let verdict = reply.and_then(|reply| reply).map_or_else(failed, Verdict::Reply);
            // The reply can contain what later turns have done.
            tenure.stage_answer(Held::Answer { cell, verdict, may_stall: false }, None);
        });
    }

    /// Runs the timer that is due first, and tells the agenda when to return.
    pub(super) async fn fire(&mut self) {
        let (tenure, key, now) = (self.tenure, self.key, self.entity.cx.wall_time());
        let mut timers = self.entity.timers();
        let first = tenure.agenda().first(key, &timers).filter(|(at, _)| *at <= now);
        if let Some((_, timer @ (due, name))) = first {
            self.cause = Some((ordu_core::hash64(name.as_bytes()), due.as_millis()));
            let result = contain(tenure, self.run_timer(name, now)).await;
            let failure = self.check(result).err().map(|error| format!("timer {name:?}: {error}"));
            self.entity.is_spent |= failure.is_some();
            tenure.agenda().handle_attempt(self.entity.cx.wall_time(), key, timer, failure.clone());
            match failure {
                Some(reason) => counted!(
                    self.tenure.node().reporter().repeats(),
                    warn,
                    "a timer has failed, and will fire again",
                    reason
                ),
                None => timers = self.entity.timers(),
            }
        }
        tenure.agenda().handle_fired(key, &timers);
    }

    /// Runs the stop hook if the entity goes to sleep. Returns whether it stays in memory.
    pub(super) async fn finish(mut self, must_sleep: bool) -> bool {
        let sleeps = must_sleep || self.entity.is_sleepy;
        if sleeps && !self.entity.is_spent {
            let result = contain(self.tenure, self.run_stop()).await;
            if let Err(error) = self.check(result) {
                let repeats = self.tenure.node().reporter().repeats();
                counted!(repeats, warn, "the stop hook of an entity has failed", %error);
            }
        }
        let stays = !sleeps && !self.entity.is_spent;
        // The next load must find the last write.
        self.tenure.reach(if stays { 0 } else { self.entity.written }).await;
        stays
    }

    /// Discards a failed turn. The other errors come before any change.
    fn check<T>(&mut self, result: Result<T, TurnError>) -> Result<T, CallError> {
        result.map_err(|error| match error {
            TurnError::Refused(error) => error,
            TurnError::Discarded(cause) => {
                self.entity.is_spent = true;
                CallError::Discarded {
                    kind: P::KIND.into(),
                    key: self.entity.cx.key().clone(),
                    cause,
                }
            }
        })
    }

    async fn perform(
        &mut self,
        ShardRequest { id, action, is_output, .. }: ShardRequest,
    ) -> Result<MethodReply, TurnError> {
        match action {
            Action::Call(message, given) => self.call(id, message, given, is_output).await,
            Action::Delete => {
                let reply = plain(&self.entity.exists)?;
                self.begin(|| Work::Delete);
                self.remember(id, None, Some(reply.clone()));
                self.write(None);
                Ok(Either::Left(reply))
            }
            Action::Exists => Ok(Either::Left(plain(&self.entity.exists)?)),
            Action::Inspect => Ok(Either::Left(plain(&self.inspect()?)?)),
            Action::List { .. } => unreachable!("the shard lists its keys"),
        }
    }

    async fn call(
        &mut self,
        id: CallId,
        message: Blob,
        given: Option<Name>,
        is_output: bool,
    ) -> Result<MethodReply, TurnError> {
        let given = given.map(|given| (given, ordu_core::hash64(&message)));
        if let Some((name, hash)) = &given
            && let Some((first, reply)) =
                self.entity.calls.reply_to(self.entity.cx.wall_time(), name)
        {
            return if first == *hash {
                Ok(kept(reply)?)
            } else {
                Err(CallError::IdempotencyKeyReused.into())
            };
        }
        self.wake().await?;
        let (reply, is_read) = self.run_method(message).await?;
        let (reply, known) = match reply.into_inner() {
            Either::Left(reply) => {
                let reply = encode_reply(&*reply)?;
                self.watch.note(|| Fact::Reply(reply.clone()));
                (Either::Left(reply.clone()), Some(reply))
            }
            Either::Right(later) => (Either::Right(later), None),
        };
        let is_deleted = self.take_end()?;
        // The messages of entities have more room, or two entities could block each other.
        self.check_unsent(if is_output { 64 } else { 1 })?;
        if !is_read || given.is_some() || !self.gate.is_empty() || self.gate.has_called() {
            self.remember(id, given, known);
            self.commit(is_deleted || is_read && !self.entity.exists)?;
        }
        Ok(reply)
    }

    /// Discards a turn with outputs if the unsent ones would fill so many `mailboxes`.
    fn check_unsent(&mut self, mailboxes: usize) -> Result<(), TurnError> {
        if self.gate.is_empty()
            || self.tenure.unsent(self.key) / mailboxes < self.tenure.node().mailbox_capacity()
        {
            return Ok(());
        }
        self.entity.is_spent = true;
        Err(CallFailure::Overloaded.at(self.tenure.instance().id().clone()).into())
    }

    async fn run_timer(&mut self, name: &str, now: WallTime) -> Result<(), TurnError> {
        if !self.entity.exists {
            let calls = std::mem::take(&mut self.entity.calls);
            self.entity.written = self.tenure.stage_removal(self.key.clone(), &calls);
            self.entity.is_spent = true;
            return Ok(());
        }
        self.wake().await?;
        let Some(message) = self.entity.cx.durable().fire(name, now) else { return Ok(()) };
        if let Either::Right(mut later) = self.run_method(message).await?.0.into_inner() {
            run_as(self.caller(), later.as_mut()).await;
        }
        self.check_unsent(1)?;
        let is_deleted = self.take_end()?;
        self.commit(is_deleted)
    }

    /// Returns the reply, and whether the method can only read.
    async fn run_method(
        &mut self,
        message: Blob,
    ) -> Result<(Later<Box<dyn AnyData>>, bool), TurnError> {
        let missed = self.entity.cx.durable().missed;
        self.begin(|| Work::Method { message: message.clone(), missed });
        let (message, caller) = (Message::Encoded(message.into()), self.caller());
        let refused = |failure: CallFailure| failure.at(self.tenure.instance().id().clone());
        let (method, offset) = self.site.methods.accept(&message).map_err(refused)?;
        let (handler, Activation { value, cx, .. }) = (&P::METHODS[method], &mut *self.entity);
        let value = value.as_mut().expect("the entity is awake");
        let error = match (handler.begin)(message.into_arguments(offset), value, cx) {
            Ok(turn) => {
                let reply = run_as(caller, self.watch.around(turn).as_mut()).await;
                return Ok((reply, handler.only_reads));
            }
            Err(error) => error,
        };
        let what = format!("the arguments for the method {:?}", handler.name);
        Err(refused(CallFailure::Malformed { reason: cx.report_undecodable(&what, &error) }).into())
    }

    /// Decodes or creates the value, and runs its start hook.
    async fn wake(&mut self) -> Result<(), TurnError> {
        if self.entity.value.is_some() {
            return Ok(());
        }
        self.gate.set_permit(Arc::clone(&self.site.wakes).acquire_owned().await.ok());
        let (caller, decoded) = (self.caller(), self.decode()?);
        let before = match &decoded {
            Some(value) => self.snapshot(value)?,
            None => (self.site.blank.clone(), Vec::new()),
        };
        self.begin(|| Work::Start { is_new: decoded.is_none() });
        let cx = &mut self.entity.cx;
        let start = async {
            let mut value = match decoded {
                Some(value) => value,
                None => Contained::new(P::default()),
            };
            value.start(cx).await.map(|()| value)
        };
        let value = run_as(caller, self.watch.around(Box::pin(start)).as_mut()).await;
        let value =
            value.map_err(|error| DiscardCause::StartFailed { reason: error.to_string() })?;
        if self.take_end()? {
            let reason = "its start hook cannot delete it".into();
            return Err(DiscardCause::StartFailed { reason }.into());
        }
        self.gate.set_permit(None);
        // The hook must not postpone the timer that has woken the entity.
        let now = self.entity.cx.wall_time();
        self.entity.cx.durable().keep_due(&before.1, now);
        self.entity.packed = None;
        self.commit_hook(value, &before, false)
    }

    async fn run_stop(&mut self) -> Result<(), TurnError> {
        let Some(mut value) = self.entity.value.take() else { return Ok(()) };
        self.waiting = None;
        let (before, caller) = (self.snapshot(&value)?, self.caller());
        self.begin(|| Work::Stop);
        let stop = Box::pin(value.stop(&mut self.entity.cx));
        run_as(caller, self.watch.around(stop).as_mut()).await;
        let is_deleted = self.take_end()?;
        self.commit_hook(value, &before, is_deleted)
    }

    /// Writes only if the hook has changed the entity, so that a wake is one read.
    fn commit_hook(
        &mut self,
        value: Contained<P>,
        before: &Snapshot,
        is_deleted: bool,
    ) -> Result<(), TurnError> {
        let has_changed = is_deleted || self.snapshot(&value)? != *before;
        self.entity.value = Some(value);
        if has_changed {
            return self.commit(is_deleted);
        }
        if !self.gate.is_empty() {
            self.tenure.stage(Vec::new(), self.outputs());
        }
        Ok(())
    }

    fn snapshot(&mut self, value: &P) -> Result<Snapshot, TurnError> {
        let state = P::STATE.map(|codec| codec.encode(value)).transpose().map_err(unencodable)?;
        Ok((state.unwrap_or_default(), self.entity.cx.durable().timers().to_vec()))
    }

    fn decode(&mut self) -> Result<Option<Contained<P>>, TurnError> {
        let Activation { packed: Some(packed), cx, .. } = self.entity else { return Ok(None) };
        cx.unpack(packed).map(|value| Some(Contained::new(value))).map_err(|error| {
            cx.report_undecodable("the state", &error);
            DiscardCause::Undecodable { reason: error.to_string() }.into()
        })
    }

    /// Runs no hook but `inspect`, and writes nothing.
    fn inspect(&mut self) -> Result<Option<EntityView>, TurnError> {
        self.entity.is_sleepy |= self.entity.value.is_none();
        let decoded = self.decode()?;
        let value = self.entity.value.as_ref().or(decoded.as_ref()).filter(|_| self.entity.exists);
        Ok(value.map(|value| shown_state(|| value.inspect())).map(|state| EntityView {
            node: self.entity.cx.node().id().clone(),
            shard: self.tenure.shard().number(),
            is_awake: decoded.is_none(),
            bytes: self.entity.bytes,
            timers: self.entity.timers(),
            state,
        }))
    }

    fn begin(&mut self, work: impl FnOnce() -> Work) {
        self.watch = self.entity.cx.node().watch(|| {
            let (process, key) =
                (self.tenure.instance().id().clone(), Some(self.entity.cx.key().clone()));
            Some(Activity::Turn { process, kind: P::KIND, key, work: work(), cause: self.cause })
        });
    }

    fn caller(&mut self) -> Caller {
        let key = self.entity.cx.durable().key();
        Caller::of_entity(P::KIND, key, self.waiting.clone(), Arc::clone(&self.gate))
    }

    /// Applies what the code has asked of its context. Returns whether it deletes the entity.
    fn take_end(&mut self) -> Result<bool, TurnError> {
        match self.entity.cx.durable().finish_turn() {
            Some(TurnEnd::Fail(reason)) => return Err(DiscardCause::Failed { reason }.into()),
            Some(TurnEnd::Delete) => return Ok(true),
            Some(TurnEnd::Sleep) => self.entity.is_sleepy = true,
            None => (),
        }
        Ok(false)
    }

    fn remember(&mut self, id: CallId, given: Option<GivenId>, reply: Option<Blob>) {
        self.entity.calls.insert(self.entity.cx.wall_time(), id, given, reply);
    }

    fn commit(&mut self, is_deleted: bool) -> Result<(), TurnError> {
        let (Activation { value, cx, .. }, mut state) = (&mut *self.entity, None);
        if let Some(value) = value.as_ref().filter(|_| !is_deleted) {
            state = cx.pack(value, true).map_err(unencodable)?;
            let timers =
                cx.durable().timers().iter().map(|of| of.name.len() + of.message.len() + 32);
            let bytes = timers.sum::<usize>() + state.as_ref().map_or(0, |state| state.len());
            if ENTITY_BYTES_MAX < bytes {
                return Err(DiscardCause::StateTooLarge { bytes, limit: ENTITY_BYTES_MAX }.into());
            }
        }
        self.write(state);
        Ok(())
    }

    /// Stages the record with `state`, or that of a deleted entity.
    fn write(&mut self, state: Option<Blob>) {
        let (outputs, entity) = (self.outputs(), &mut *self.entity);
        let timers = if state.is_some() { entity.cx.durable().timers() } else { &[] };
        let record = Stored::encode(state.as_ref(), timers, &entity.calls);
        (entity.exists, entity.is_spent) = (state.is_some(), state.is_none());
        entity.bytes = record.bytes.len();
        entity.written = if record.is_listed || record.due.is_some() {
            self.tenure.stage(vec![(self.key.clone(), Some(record))], outputs)
        } else {
            self.tenure.stage_removal(self.key.clone(), &entity.calls);
            self.tenure.stage(Vec::new(), outputs)
        };
        let (tenure, sequence) = (self.tenure, entity.written);
        self.staged = Some(sequence);
        let shard = || tenure.shard().clone();
        self.watch.note(|| Fact::Staged { state, shard: shard(), epoch: tenure.epoch(), sequence });
    }

    fn outputs(&self) -> Vec<Held> {
        self.gate.take().into_iter().map(|output| Held::Output(self.key.clone(), output)).collect()
    }
}

/// Turns a panic or an endless wait of user code into an error.
async fn contain<T>(
    tenure: &Tenure,
    turn: impl Future<Output = Result<T, TurnError>>,
) -> Result<T, TurnError> {
    let timeouts = tenure.node().scheduler();
    match timeouts.limit(tenure.now() + TURN_TIMEOUT, pin!(catch_future(turn))).await {
        Some(Ok(result)) => result,
        Some(Err(message)) => Err(DiscardCause::Panicked { message }.into()),
        None => Err(DiscardCause::TimedOut { limit: TURN_TIMEOUT }.into()),
    }
}

fn kept(reply: Option<Blob>) -> Result<MethodReply, CallError> {
    let reason = "the entity has handled it, but has not kept the reply";
    reply.map(Either::Left).ok_or_else(|| CallError::InDoubt { reason: reason.into() })
}

fn encode_reply(reply: &dyn AnyData) -> Result<Blob, DiscardCause> {
    let reply = reply.encode_after(Vec::new()).map_err(unencodable)?;
    let bytes = reply.len();
    if REPLY_BYTES_MAX < bytes {
        return Err(DiscardCause::ReplyTooLarge { bytes, limit: REPLY_BYTES_MAX });
    }
    Ok(reply.into())
}

pub(super) fn plain(reply: &impl Serialize) -> Result<Blob, CallError> {
    Ok(encode(reply).map_err(RequestError::from)?.into())
}

fn unencodable(error: EncodingError) -> DiscardCause {
    DiscardCause::Unencodable { reason: error.to_string() }
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum TurnError {
    Refused(#[from] CallError),
    Discarded(#[from] DiscardCause),
}
