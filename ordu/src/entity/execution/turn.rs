//! Runs the code of an entity for one turn.

use std::any::Any;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{self, Either};
use ordu_core::internal::hash64;
use ordu_core::transport::BoxFuture;
use ordu_core::wire::PackedState;
use ordu_core::{Blob, CallFailure, Name, WallTime};
use ordu_shards::{
    self as machine, Argument, CallCommand, Delivery, Feed, FeedUpdate, Finished, Note, Receiver,
    Repeat, Reply, RollbackCause, RowChanges, Shell, StateChange, Step, Timer, TurnOutcome, Work,
};

use crate::encoding::arguments::Source;
use crate::encoding::field_names::Names;
use crate::encoding::message::{AnyData, Message};
use crate::encoding::preserved::Origin;
use crate::encoding::{EncodingError, buffers, encode};
use crate::entity::api::job_call::JobOutcome;
#[cfg(feature = "cron")]
use crate::entity::api::schedule::Schedule;
use crate::entity::api::turn::{Turn, TurnEnd};
use crate::entity::api::{Entity, commit};
use crate::entity::collections::LogHeader;
use crate::entity::collections::turn_rows::{Purpose, ReplyKind, TurnRows};
use crate::entity::execution::edit::{self, Rewritten};
use crate::entity::execution::read_checks::ReadChecks;
use crate::entity::execution::version_scan::{VersionCounts, VersionScan};
use crate::entity::history::entry::Event;
use crate::entity::history::notes;
use crate::entity::history::recorder::Recorder;
use crate::entity::protocol::ShardCaller;
use crate::entity::redaction::arguments::ArgumentMarks;
use crate::instance::current::{Caller, Waiting, run_as};
use crate::instance::gate::{Effect, Gate};
use crate::instance::kind::Kind;
use crate::node::decoder::on_node;
use crate::node::local::LocalProcess;
use crate::process::method::Handler;
use crate::process::state::{StateOwner, fields_of};
use crate::telemetry::observer::{self, Activity, Fact, TurnSeed, Watch};
use crate::util::panics::{Contained, catch, discard};
use crate::util::text::shortened;

/// The types that this crate stores in the shard machine.
pub(crate) struct NodeShell;

impl Shell for NodeShell {
    type Caller = ShardCaller;
    type Context = Waiting;
    /// An [`Awake`].
    type Value = Box<dyn Any + Send>;
    type Effect = Effect;

    fn receiver(effect: &Effect) -> Receiver {
        Receiver(effect.receiver().0)
    }

    fn next_moment(rule: &str, after: WallTime) -> Option<WallTime> {
        follow_schedule(rule.to_owned(), after, after).ok().map(|(next, _)| next)
    }

    fn encode_note(note: &Note, steps: &[Step]) -> Blob {
        notes::encode(note, steps)
    }
}

/// An entity in memory.
struct Awake<E> {
    value: Contained<E>,
    cx: Turn<E>,
    /// Whether a method has run. An entity that only a [`VersionScan`] has woken sleeps again.
    is_used: bool,
    /// Whether the stored state is the encoding of this very value.
    is_stored: bool,
}

/// The entry of the history for a turn that is still running.
struct Recording {
    recorder: Recorder,
    /// The packed state before the turn.
    before: Blob,
}

/// One turn, without the type of its entity.
pub(crate) struct TurnRun<'a> {
    /// Has the value and the state before the turn, and after it.
    turn: &'a mut machine::Turn<NodeShell>,
    shard: &'a LocalProcess,
    kind: &'a Arc<Kind>,
    read_checks: &'a ReadChecks,
    gate: Arc<Gate>,
    rows: Arc<TurnRows>,
    recording: Option<Box<Recording>>,
    later: Option<LaterReply>,
    watch: Watch,
}

/// Computes a reply that comes after its turn.
pub(crate) type LaterReply = Contained<BoxFuture<Box<dyn AnyData>>>;

pub(crate) type TurnResult = Result<TurnOutcome<NodeShell>, RollbackCause>;

/// [`run`] for one type.
pub(crate) type TurnFn = for<'r> fn(&'r mut TurnRun<'_>) -> future::BoxFuture<'r, TurnResult>;

pub(crate) fn run<'r, E: Entity>(run: &'r mut TurnRun<'_>) -> future::BoxFuture<'r, TurnResult> {
    Box::pin(async move {
        if let Work::Edit(message) = run.turn.work.clone() {
            return run.edit::<E>(&message);
        }
        let mut entity: Box<Awake<E>> = match run.turn.value.take() {
            Some(value) => value.downcast().expect("a kind has one type"),
            None => run.rows.with(Purpose::State, || Awake::decode(run))?,
        };
        let outcome = match run.turn.work.clone() {
            Work::Start | Work::Stop => Box::pin(entity.run_hook(run)).await?,
            Work::Call { message, .. } => entity.run_method(run, message, 0).await?,
            Work::Timer(timer, now) => {
                let missed = missed_moments(&timer, now)?;
                entity.run_method(run, timer.call.message, missed).await?
            }
            Work::Message(delivery) => entity.run_method(run, complete(&delivery), 0).await?,
            Work::Edit(_) => unreachable!("an edit needs no value"),
        };
        run.turn.value = Some(entity);
        Ok(outcome)
    })
}

impl<E: Entity> Awake<E> {
    fn decode(run: &TurnRun<'_>) -> Result<Box<Self>, RollbackCause> {
        let key = Name::new(run.turn.entity.key.bytes().clone());
        let key = key.map_err(|error| RollbackCause::Undecodable { reason: error.to_string() })?;
        let mut cx = Turn::new(run.shard.node().clone(), Arc::clone(run.kind), key);
        let value = match &run.turn.state {
            None => E::default(),
            Some(packed) => cx.unpack(packed).map_err(|error| {
                cx.report_undecodable("the state", &error);
                RollbackCause::Undecodable { reason: shortened(&error.to_string()) }
            })?,
        };
        Ok(Box::new(Self { value: Contained::new(value), cx, is_used: false, is_stored: false }))
    }

    async fn run_hook(&mut self, run: &mut TurnRun<'_>) -> TurnResult {
        // The stored state can differ from this, for example in the order of a hash map.
        let is_start = run.turn.work == Work::Start;
        let has_hook = !is_start || E::HAS_START_HOOK;
        let encode = |this: &Self, run: &TurnRun<'_>| {
            has_hook.then(|| run.rows.with(Purpose::State, || this.encode())).transpose()
        };
        let before = encode(self, run)?;
        let caller = self.begin(run, 0);
        if has_hook {
            self.begin_recording(run, if is_start { "#start" } else { "#stop" })?;
        }
        let Self { value, cx, .. } = self;
        let hook = Box::pin(async move {
            if is_start {
                return value.start(cx).await;
            }
            value.stop(cx).await;
            Ok(())
        });
        let result = run_as(caller, run.watch.around(hook).as_mut()).await;
        result.map_err(|error| RollbackCause::StartFailed {
            reason: shortened(&error.to_string()),
        })?;
        // A default value can differ each time, and must then be stored before anybody sees it.
        let may_have_changed = run.turn.state.is_none()
            || is_start && self.cx.preserved().origin() == Origin::Invented
            || encode(self, run)? != before
            || run.rows.has_met_changes();
        self.finish(run, may_have_changed, Reply::Now(Blob::default()))
    }

    async fn run_method(
        &mut self,
        run: &mut TurnRun<'_>,
        message: Blob,
        missed: u64,
    ) -> TurnResult {
        let message = Message::Encoded(message.into());
        if let Some(scan) = VersionScan::from_message(&message) {
            return Box::pin(self.scan(run, scan)).await;
        }
        self.is_used = true;
        let caller = self.begin(run, missed);
        let (method, offset) = match run.kind.accept(&message) {
            Ok(found) => found,
            Err(failure) => return Ok(TurnOutcome::Refused(failure)),
        };
        let handler = &E::METHODS[method];
        let has_caller = matches!(run.turn.work, Work::Call { .. });
        if !handler.only_reads
            && let Some(recorder) = self.begin_recording(run, handler.name)?
        {
            let known = has_caller.then(|| handler.arguments.field_names()).flatten();
            recorder.add_arguments(
                &message.bytes()[offset..],
                ArgumentMarks { marked: handler.redacted, known },
            );
        }
        let is_checked = handler.only_reads && run.read_checks.is_due(method, run.turn.seed);
        let before = is_checked.then(|| self.snapshot(run));
        let arguments = message.into_arguments(offset);
        let source = if has_caller { Source::Caller } else { Source::Store };
        let reply = match (handler.begin)(arguments, source, &mut self.value, &mut self.cx) {
            Ok(method) => Ok(run_as(caller, run.watch.around(method).as_mut()).await),
            Err(error) => Err(error),
        };
        if let Some(before) = before.flatten() {
            self.check_unchanged(run, method, &before)?;
        }
        let wants_reply = matches!(&run.turn.work, Work::Message(sent) if sent.wants_reply);
        let mut error = None;
        let reply = match reply.map(|reply| reply.into_inner()) {
            Err(error) => return Ok(self.refuse_arguments(handler, error)),
            Ok(reply) if !has_caller => {
                let reply = match reply {
                    Either::Left(reply) => reply,
                    // No caller would wait for this work, so it belongs to the turn.
                    Either::Right(mut later) => run_as(self.caller(run), later.as_mut()).await,
                };
                error = (handler.error_of)(&*reply);
                let reply =
                    if wants_reply { run.encode_saved_reply(&*reply)? } else { Blob::default() };
                Reply::Now(reply)
            }
            Ok(Either::Left(reply)) => {
                error = (handler.error_of)(&*reply);
                let reply = if handler.only_reads {
                    encode_reply(&*reply)
                } else {
                    run.encode_saved_reply(&*reply)
                };
                run.reply_with(reply?)
            }
            Ok(Either::Right(later)) => {
                run.later = Some(Contained::new(later));
                Reply::Later
            }
        };
        match (error.filter(|_| !self.cx.commits_on_error()), reply) {
            (Some(error), Reply::Now(reply)) => {
                self.take_end(run)?;
                Ok(TurnOutcome::Erred {
                    reply,
                    error: shortened(&error),
                    only_reads: handler.only_reads,
                })
            }
            (_, reply) => self.finish(run, !handler.only_reads, reply),
        }
    }

    fn refuse_arguments(
        &self,
        handler: &Handler<E>,
        error: EncodingError,
    ) -> TurnOutcome<NodeShell> {
        let known = handler.arguments.field_names();
        let error = ArgumentMarks { marked: handler.redacted, known }.redact(error);
        let what = format!("the arguments for the method {:?}", handler.name);
        let reason = self.cx.report_undecodable(&what, &error);
        TurnOutcome::Refused(CallFailure::Malformed { reason })
    }

    fn snapshot(&self, run: &TurnRun<'_>) -> Option<Vec<u8>> {
        run.rows.with(Purpose::State, || self.encode()).ok()
    }

    /// Fails if a `method` that only reads has changed the state, for example through an atomic.
    /// Nothing would store that change, so it would be lost when the entity sleeps.
    fn check_unchanged(
        &self,
        run: &TurnRun<'_>,
        method: usize,
        before: &[u8],
    ) -> Result<(), RollbackCause> {
        let after = self.snapshot(run);
        // A value whose encoding differs each time says nothing about the method.
        if after.as_deref() == Some(before) || after != self.snapshot(run) {
            return Ok(());
        }
        run.read_checks.check_always(method);
        let method = E::METHODS[method].name;
        let reason = format!(
            "the method `{method}` takes `&self`, but has changed the stored state, and that would \
             be lost; take `&mut self`, or put `#[serde(skip)]` on a field that is only a cache"
        );
        Err(RollbackCause::Failed { reason })
    }

    async fn scan(&mut self, run: &mut TurnRun<'_>, scan: VersionScan) -> TurnResult {
        self.cx.begin(0);
        let mut counts = VersionCounts::default();
        let mut has_changed = false;
        if let Some(mut state) = run.turn.state.clone().filter(|_| scan.from.is_none()) {
            if scan.rewrites {
                self.begin_recording(run, "#upgrade")?;
                let rewritten =
                    run.rows.with(Purpose::State, || commit::pack(&mut self.cx, &self.value))?;
                has_changed = rewritten != state;
                state = rewritten;
            }
            counts.add_state(&state, &|| commit::read::<E>(&state, &run.rows).map(drop))?;
        }
        let listings = run.rows.list(|| commit::visit(&*self.value))?;
        has_changed |= scan.visit_page(&run.rows, listings, &mut counts).await?;
        if !self.is_used && counts.next.is_none() {
            self.cx.go_to_sleep();
        }
        self.finish(run, has_changed, Reply::Now(encode_counts(&counts)?))
    }

    fn begin(&mut self, run: &mut TurnRun<'_>, missed_periods: u64) -> Caller {
        self.cx.begin(missed_periods);
        run.watch = run.shard.node().watch(|| run.activity(E::KIND, self.cx.key(), missed_periods));
        self.caller(run)
    }

    /// Begins the entry of the turn, if the kind keeps a history.
    fn begin_recording<'r>(
        &mut self,
        run: &'r mut TurnRun<'_>,
        method: &str,
    ) -> Result<Option<&'r mut Recorder>, RollbackCause> {
        let Some(cause) = run.turn.cause.as_deref().filter(|_| 0 < E::HISTORY) else {
            return Ok(None);
        };
        // Bytes from the store can differ from the value's own encoding, although no turn has
        // changed it: in the order of a hash set, or in the name of a field that is now redacted.
        // But an upgrade is a change, and a faulty one needs its old values. They are left out only
        // if this release or an earlier one has marked a field, which could be any of them.
        let shows_upgrade = |state: &Blob| {
            E::REDACTED.is_empty()
                && !run.turn.is_redacted
                && PackedState::decode(state).is_ok_and(|packed| packed.own().0 != E::VERSION)
        };
        let before = match run.turn.state.clone().filter(|old| self.is_stored || shows_upgrade(old))
        {
            Some(state) => state,
            None => {
                let pack = || self.cx.pack(&self.value, false);
                let packed = run.rows.with(Purpose::State, pack).map_err(unencodable)?;
                packed.expect("an entity has a state")
            }
        };
        let recorder = Recorder::new(self.cx.wall_time(), cause, Event::Turn(method.into()));
        Ok(Some(&mut run.recording.insert(Box::new(Recording { recorder, before })).recorder))
    }

    fn caller(&self, run: &TurnRun<'_>) -> Caller {
        let waiting = run.turn.context.clone();
        Caller::of_entity(E::KIND, self.cx.key(), waiting, Arc::clone(&run.gate))
    }

    /// Returns what the code has asked of its context. Fails if it has misused that context, even
    /// if the method has passed the error on.
    fn take_end(&mut self, run: &TurnRun<'_>) -> Result<Option<TurnEnd>, RollbackCause> {
        if let Some(reason) = run.gate.failure() {
            self.cx.fail(reason);
        }
        match self.cx.take_end() {
            Some(TurnEnd::Fail(reason)) => {
                Err(RollbackCause::Failed { reason: shortened(&reason) })
            }
            end => Ok(end),
        }
    }

    /// Collects what the code has done, and what it has asked of its context.
    fn finish(
        &mut self,
        run: &mut TurnRun<'_>,
        may_have_changed: bool,
        reply: Reply,
    ) -> TurnResult {
        let end = self.take_end(run)?;
        let mut commands = self.cx.take_commands();
        end_recurring_traces(&mut commands, &run.turn.work);
        let starts_job = commands.iter().any(|command| matches!(command, CallCommand::StartJob(_)));
        if starts_job && run.turn.work == Work::Start {
            let reason = "its start hook runs at each wake, so it cannot start a job; start the \
                          job in a method, and it outlasts each sleep";
            return Err(RollbackCause::StartFailed { reason: reason.into() });
        }
        let mut rows = RowChanges::default();
        let mut feeds = Vec::new();
        let change = match &end {
            Some(TurnEnd::Fail(_)) => unreachable!("`take_end` has returned that failure"),
            Some(TurnEnd::Delete) => {
                commit::check_deletion(&mut self.cx, &self.value, &run.rows)?;
                StateChange::Delete
            }
            Some(TurnEnd::Sleep) | None if !may_have_changed => {
                // A simulation compares states as this release encodes them.
                if run.shard.node().observer().is_some() {
                    let pack = || self.cx.pack(&self.value, false);
                    run.turn.state = run.rows.with(Purpose::State, pack).map_err(unencodable)?;
                }
                StateChange::None
            }
            Some(TurnEnd::Sleep) | None => {
                let state;
                (state, rows) = commit::finish(&mut self.cx, &self.value, &run.rows)?;
                run.turn.state = Some(state.clone());
                self.is_stored = true;
                feeds = run.feed_updates(&mut |message| self.call_at_once(run, message));
                StateChange::State(state)
            }
        };
        let marks_of = |name: &str| {
            let job = E::JOBS.iter().find(|job| job.name == name);
            ArgumentMarks { marked: job.map_or(&[], |job| job.redacted), known: None }
        };
        let entry = run.finish_recording(&change, &rows, &commands, (E::REDACTED, &marks_of));
        Ok(TurnOutcome::Finished(Finished {
            change,
            rows,
            feeds,
            history: entry.into_iter().collect(),
            commands,
            reply,
            effects: run.gate.take(),
            sleeps: end == Some(TurnEnd::Sleep),
        }))
    }

    /// Runs a method that only reads and does not wait, such as one that returns a log.
    fn call_at_once(&mut self, run: &TurnRun<'_>, message: Message) -> Option<Box<dyn AnyData>> {
        let (method, offset) = run.kind.accept(&message).ok()?;
        let arguments = message.into_arguments(offset);
        let begin = E::METHODS[method].begin;
        let method = begin(arguments, Source::Caller, &mut self.value, &mut self.cx).ok()?;
        let Either::Left(reply) = method.now_or_never()?.into_inner() else { return None };
        Some(reply)
    }

    fn encode(&self) -> Result<Vec<u8>, RollbackCause> {
        E::STATE.expect("an entity has a state").encode(&self.value).map_err(unencodable)
    }
}

impl<'a> TurnRun<'a> {
    pub(crate) fn new(
        turn: &'a mut machine::Turn<NodeShell>,
        shard: &'a LocalProcess,
        kind: &'a Arc<Kind>,
        read_checks: &'a ReadChecks,
        gate: Arc<Gate>,
        rows: Arc<TurnRows>,
    ) -> Self {
        if !turn.feeds.is_empty() {
            rows.keep_appends();
        }
        Self {
            turn,
            shard,
            kind,
            read_checks,
            gate,
            rows,
            recording: None,
            later: None,
            watch: Watch::default(),
        }
    }

    /// Returns the future of a later reply, and the turn as a simulation sees it.
    pub(crate) fn into_rest(self) -> (Option<LaterReply>, Watch) {
        // A failed turn has left its effects here, and their destructors can panic.
        discard(self.gate.take());
        (self.later, self.watch)
    }

    fn edit<E: Entity>(&self, message: &[u8]) -> TurnResult {
        let key = Name::new(self.turn.entity.key.bytes().clone()).expect("the machine checks keys");
        let rewrite = |packed: &[u8]| {
            let mut cx =
                Turn::<E>::new(self.shard.node().clone(), Arc::clone(self.kind), key.clone());
            let value = Contained::new(cx.unpack(packed)?);
            let unknown_fields = cx.preserved().unknown_paths();
            let losses = cx.preserved().changes().cloned().collect();
            let packed = cx.pack(&value, true)?.expect("an entity has a state");
            Ok(Rewritten { packed, version: E::VERSION, unknown_fields, losses })
        };
        let history = (self.shard.node().cluster_time(), E::REDACTED);
        Ok(self.rows.with(Purpose::State, || edit::run(self.turn, message, &rewrite, history)))
    }

    /// Returns the entry for the history, given the redacted fields and those of each job.
    fn finish_recording(
        &mut self,
        change: &StateChange,
        rows: &RowChanges,
        commands: &[CallCommand],
        (fields, of_job): (Names, &dyn Fn(&str) -> ArgumentMarks),
    ) -> Option<Blob> {
        let Recording { mut recorder, before } = *self.recording.take()?;
        match change {
            StateChange::Delete => return None,
            StateChange::State(after) => {
                let states = (fields_of(&before)?, fields_of(after)?);
                recorder.add_changes((&states.0, &states.1), fields, (self.turn.generation, rows));
            }
            StateChange::None => (),
        }
        recorder.add_actions(commands, of_job);
        recorder.finish(match &self.turn.work {
            Work::Message(_) => true,
            Work::Timer(timer, _) => timer.repeat == Repeat::Never,
            Work::Start | Work::Stop | Work::Call { .. } | Work::Edit(_) => false,
        })
    }

    /// Returns what the turn has appended for each feed. The method of a feed runs again, because
    /// it may now return another log, or none to a user who has lost access. If it panics, only the
    /// feed closes, and its subscribers meet that panic in their own calls.
    fn feed_updates(
        &self,
        call: &mut dyn FnMut(Message) -> Option<Box<dyn AnyData>>,
    ) -> Vec<FeedUpdate> {
        let update = |(feed, message): &(u64, Blob)| {
            let reply = catch(|| call(Message::Encoded(message.clone().into()))).ok()??;
            (reply as Box<dyn Any>).downcast::<LogHeader>().ok()?.update(*feed, &self.rows)
        };
        self.turn.feeds.iter().filter_map(update).collect()
    }

    /// Encodes a reply that the store keeps, for an `ask` or for a retry of the call.
    fn encode_saved_reply(&self, reply: &dyn AnyData) -> Result<Blob, RollbackCause> {
        let bytes = encode_reply(reply)?;
        on_node(self.shard.node(), || reply.codec().check_written(&bytes)).map_err(unencodable)?;
        Ok(bytes)
    }

    fn reply_with(&self, reply: Blob) -> Reply {
        match self.rows.take_reply() {
            ReplyKind::Plain => {
                self.watch.note(|| Fact::Reply(reply.clone()));
                Reply::Now(reply)
            }
            ReplyKind::OpenFeed(end) => {
                let Work::Call { message, .. } = &self.turn.work else {
                    unreachable!("only a call has a caller")
                };
                Reply::Feed(reply, Feed::Open { message: message.clone(), end })
            }
            ReplyKind::Feed(feed) => Reply::Feed(reply, feed),
        }
    }

    fn activity(&self, kind: &'static str, key: &Name, missed: u64) -> Option<Activity> {
        let method = |message: &Blob| observer::Work::Method { message: message.clone(), missed };
        let (work, cause) = match &self.turn.work {
            Work::Start => (observer::Work::Start { is_new: self.turn.state.is_none() }, None),
            Work::Stop => (observer::Work::Stop, None),
            Work::Call { id, message, .. } => (method(message), Some((id.origin, id.number))),
            Work::Timer(timer, _) => {
                let firing = (hash64(timer.name.as_bytes()), timer.due.as_millis());
                (method(&timer.call.message), Some(firing))
            }
            Work::Message(sent) => (method(&complete(sent)), Some((hash64(&sent.id), 0))),
            Work::Edit(_) => return None,
        };
        let process = self.shard.instance().id().clone();
        Some(Activity::Turn {
            process,
            kind,
            key: Some(key.clone()),
            work,
            cause,
            seed: seed_of(self.turn),
        })
    }
}

/// A timer continues the trace of the turn that sets it. For a timer that recurs, or that sets
/// itself again, such a trace would grow for ever. Each of those firings starts a new trace
/// instead.
///
/// The same goes for hooks. They can set the same timer at every wake, and a new trace would turn
/// that into a write.
fn end_recurring_traces(commands: &mut [CallCommand], work: &Work) {
    for command in commands {
        if let CallCommand::SetTimer(timer) = command
            && (timer.repeat != Repeat::Never
                || matches!(work, Work::Timer(..) | Work::Start | Work::Stop))
        {
            timer.call.trace = None;
        }
    }
}

pub(crate) fn seed_of(turn: &machine::Turn<NodeShell>) -> TurnSeed {
    TurnSeed { ids: turn.seed, epoch: turn.epoch }
}

/// Returns how many moments a timer has missed. Fails if this release cannot read its schedule.
fn missed_moments(timer: &Timer, now: WallTime) -> Result<u64, RollbackCause> {
    let Repeat::Schedule(rule) = &timer.repeat else {
        return Ok(timer.repeat.missed_periods(timer.due, now));
    };
    match follow_schedule(rule.clone(), timer.due, now) {
        Ok((_, missed)) => Ok(missed),
        Err(reason) => Err(RollbackCause::Undecodable { reason: format!("a schedule: {reason}") }),
    }
}

/// Returns the moment of the schedule `rule` after `now`, and how many lie between `due` and `now`.
#[cfg(feature = "cron")]
pub(crate) fn follow_schedule(
    rule: String,
    due: WallTime,
    now: WallTime,
) -> Result<(WallTime, u64), String> {
    let schedule = Schedule::try_from(rule).map_err(|error| error.to_string())?;
    Ok((schedule.next_after(now).unwrap_or(WallTime::MAX), schedule.missed(due, now)))
}

#[cfg(not(feature = "cron"))]
pub(crate) fn follow_schedule(
    _: String,
    _: WallTime,
    _: WallTime,
) -> Result<(WallTime, u64), String> {
    Err("this release lacks the feature `cron` of Ordu".into())
}

/// Returns the message of a delivery with all its arguments.
fn complete(delivery: &Delivery) -> Blob {
    with_argument(&delivery.call, delivery.argument.as_ref(), &delivery.steps)
}

/// Appends the reply or the outcome to the other arguments of `call`.
pub(crate) fn with_argument(
    call: &machine::EncodedCall,
    argument: Option<&Argument>,
    steps: &[Step],
) -> Blob {
    let last = match argument {
        None => return call.message.clone(),
        Some(Argument::Encoded(bytes)) => bytes.to_vec(),
        // These variants are encoded alike for all types.
        Some(Argument::Unfinished(job)) => {
            encode(&JobOutcome::<(), ()>::unfinished(job, steps)).expect("it has only plain fields")
        }
    };
    [&call.message, &last[..]].concat().into()
}

pub(crate) fn encode_reply(reply: &dyn AnyData) -> Result<Blob, RollbackCause> {
    reply.encode_after(buffers::take()).map(buffers::into_blob).map_err(unencodable)
}

/// Keeps the codec of these counts out of the generic code, which users' crates compile.
fn encode_counts(counts: &VersionCounts) -> Result<Blob, RollbackCause> {
    encode_reply(counts)
}

pub(crate) fn panicked(message: &str) -> RollbackCause {
    RollbackCause::Panicked { message: shortened(message) }
}

fn unencodable(error: EncodingError) -> RollbackCause {
    RollbackCause::Unencodable { reason: shortened(&error.to_string()) }
}
