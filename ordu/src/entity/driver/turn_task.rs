//! The run of one turn, and the signals that the machine gives it.
//!
//! Each turn has a task of its own, because long-lived workers are not clearly faster. A turn does
//! not run in its caller's task, where the method would see the caller's runtime and task-local
//! values.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use ordu_core::Time;
use ordu_core::internal::Map;
use ordu_core::internal::publications::Author;
use ordu_core::transport::BoxFuture;
use ordu_shards::store::Selection;
use ordu_shards::{EntityCallId, Finished, Input, Reply, Rows, Turn, TurnId, TurnOutcome, Work};
use tokio::select;
use tokio::sync::SetOnce;
use tracing::Span;

use crate::encoding::message::Message;
use crate::entity::collections::turn_rows::{RowSource, TurnRows};
use crate::entity::driver::{ShardDriver, ShardProcess, turn_facts};
use crate::entity::execution::kind::EntityKind;
use crate::entity::execution::turn::{
    LaterReply, NodeShell, TurnRun, encode_reply, panicked, seed_of,
};
use crate::entity::redaction::fields::FieldMarks;
use crate::instance::current::{Aside, Caller, Waiting, run_as};
use crate::instance::gate::{Barrier, Gate};
use crate::node::Node;
use crate::telemetry::drops::Dropped;
use crate::telemetry::spans;
use crate::util::locks::lock;
use crate::util::panics::{Contained, catch_future};

pub(super) struct TurnTask {
    turn: Turn<NodeShell>,
    signals: Arc<TurnSignals>,
}

pub(super) struct TurnSignals {
    driver: Weak<ShardDriver>,
    id: TurnId,
    shard: Arc<ShardProcess>,
    has_asked_to_call: AtomicBool,
    calls_allowed: SetOnce<()>,
    reply_allowed: SetOnce<()>,
    cancelled: SetOnce<()>,
    reads: Mutex<OpenReads>,
}

/// The reads of rows for which a turn waits, by their numbers.
#[derive(Default)]
struct OpenReads {
    last: u64,
    waiting: Map<u64, oneshot::Sender<Rows>>,
}

impl TurnTask {
    pub(super) fn new(turn: Turn<NodeShell>, signals: Arc<TurnSignals>) -> Self {
        Self { turn, signals }
    }

    /// Each turn has a task of its own, so a method that waits or blocks holds up no other.
    pub(super) fn spawn(self, driver: &Arc<ShardDriver>) {
        let runtime = driver.node.runtime();
        runtime.spawn(Box::pin(self.run(Arc::clone(driver), runtime.now())));
    }

    async fn run(mut self, driver: Arc<ShardDriver>, spawned_at: Time) {
        let now = driver.node.runtime().now();
        driver.turn_delay.set(now.since(spawned_at));
        driver.node.reporter().counters().note_progress();
        let Turn { id, deadline, .. } = self.turn;
        let is_late =
            matches!(self.turn.work, Work::Call { latest_start, .. } if latest_start <= now);
        let ShardProcess { local, kind, .. } = &*self.signals.shard;
        let is_stored = matches!(self.turn.work, Work::Timer(..) | Work::Message(_));
        if is_stored || matches!(self.turn.work, Work::Call { .. }) {
            kind.meter().count_turn(now, &self.turn.entity.key, is_stored);
        }
        let gate = Gate::new(Arc::clone(&self.signals) as _);
        let generation = self.turn.generation;
        let seed = seed_of(&self.turn);
        let state = self.turn.state.clone();
        let rows = TurnRows::new(Arc::clone(&self.signals) as _, generation, seed, state);
        let span =
            (spans::are_enabled() && has_span(&self.turn.work, kind)).then(|| span_of(&self.turn));
        let mut run = TurnRun::new(
            &mut self.turn,
            local,
            kind.methods(),
            kind.read_checks(),
            gate,
            Arc::clone(&rows),
        );
        let outcome = if is_late {
            TurnOutcome::TooLate
        } else {
            let mut code = Contained::new(spans::around(span.as_ref(), kind.run()(&mut run)));
            match self.signals.guard(deadline, rows.run(code.as_mut())).await {
                Ok(result) => result.and_then(|result| result).unwrap_or_else(TurnOutcome::Failed),
                Err(Interruption::Panic(message)) => TurnOutcome::Failed(panicked(&message)),
                // The machine ignores the outcome of a turn that it has cancelled.
                Err(Interruption::Deadline | Interruption::Cancel) => TurnOutcome::TimedOut,
            }
        };
        let (later, watch) = run.into_rest();
        if driver.node.observer().is_some() {
            turn_facts::note(&watch, &self.turn, &outcome, driver.node.cluster_time());
            if !self.signals.cancelled.initialized()
                && !matches!(outcome, TurnOutcome::Refused(_) | TurnOutcome::TooLate)
            {
                driver.ending_turns.add(&self.turn, watch);
            }
        }
        let later = later.filter(|_| matches!(outcome, TurnOutcome::Finished(_)));
        let later =
            later.map(|later| Contained::new(spans::around(span.as_ref(), later.into_inner())));
        if let Some(span) = span {
            end_span(&span, &outcome);
        }
        let value = self.turn.value.take();
        driver.handle(Input::TurnEnded { turn: id, value, outcome });
        if let Some(later) = later {
            Box::pin(self.reply_later(&driver, later)).await;
        }
    }

    async fn reply_later(self, driver: &Arc<ShardDriver>, mut later: LaterReply) {
        let deadline = self.turn.context.as_ref().expect("only a call replies later").until;
        let signals = &self.signals;
        let reply = Box::pin(async move {
            signals.reply_allowed.wait().await;
            let reply = run_as(Caller::aside(Aside::LaterReply), later.as_mut()).await;
            encode_reply(&*reply).map_err(|cause| cause.to_string())
        });
        let reply = match signals.guard(deadline, reply).await {
            Ok(reply) => reply,
            Err(Interruption::Panic(message)) => Err(panicked(&message).to_string()),
            Err(Interruption::Deadline) => Err("its caller has stopped waiting".to_owned()),
            Err(Interruption::Cancel) => return,
        };
        // The deadline can pass while the turn still waits for rows. The machine would then ignore
        // this input, and keep the call open for as long as it owns the shard.
        select! {
            biased;
            _ = signals.reply_allowed.wait() => (),
            _ = signals.cancelled.wait() => return,
        }
        if let Err(cause) = &reply {
            let kind = signals.shard.kind.name();
            let key = self.turn.entity.key.bytes();
            driver.node.reporter().record_drop(Dropped::Task, kind, key, cause, 1);
        }
        driver.handle(Input::Replied { turn: signals.id, reply });
    }
}

/// Returns `false` for the turns that would only fill a trace viewer with noise: wakes without a
/// hook, and the reads of subscribers.
fn has_span(work: &Work, kind: &EntityKind) -> bool {
    match work {
        Work::Start => kind.has_start_hook(),
        Work::Call { id, .. } => *id != EntityCallId::SUBSCRIBER,
        Work::Stop | Work::Edit(_) | Work::Timer(..) | Work::Message(_) => true,
    }
}

fn span_of(turn: &Turn<NodeShell>) -> Span {
    let encoded;
    let caller = turn.context.as_ref().and_then(Waiting::trace);
    let (method, cause) = match &turn.work {
        Work::Start => ("#start", caller),
        Work::Stop => ("#stop", caller),
        Work::Edit(_) => ("#edit", caller),
        Work::Call { message, .. } => {
            encoded = Message::Encoded(message.clone().into());
            (encoded.method(), caller)
        }
        Work::Timer(timer, _) => (timer.call.method.as_str(), timer.call.trace),
        Work::Message(sent) => (sent.call.method.as_str(), sent.call.trace),
    };
    spans::turn(turn.entity.shard.kind(), turn.entity.key.bytes(), method, cause)
}

fn end_span(span: &Span, outcome: &TurnOutcome<NodeShell>) {
    match outcome {
        TurnOutcome::Finished(_) => (),
        TurnOutcome::Erred { error, .. } => spans::fail(span, error),
        TurnOutcome::Failed(cause) => spans::fail(span, cause),
        TurnOutcome::Refused(failure) => spans::fail(span, failure),
        TurnOutcome::TimedOut => spans::fail(span, &"the turn timed out or was cancelled"),
        TurnOutcome::TooLate => spans::fail(span, &"the call was refused because of overload"),
    }
}

/// Returns the turn that needs no signal after `input`.
pub(super) fn finished_by(input: &Input<NodeShell>) -> Option<TurnId> {
    if let Input::TurnEnded { turn, outcome, .. } = input {
        let replies_later =
            matches!(outcome, TurnOutcome::Finished(Finished { reply: Reply::Later, .. }));
        return (!replies_later).then_some(*turn);
    }
    if let Input::Replied { turn, .. } = input { Some(*turn) } else { None }
}

/// Why code of a user has not returned.
enum Interruption {
    Panic(String),
    Deadline,
    Cancel,
}

impl TurnSignals {
    pub(super) fn new(
        driver: &Arc<ShardDriver>,
        id: TurnId,
        shard: &Arc<ShardProcess>,
    ) -> Arc<Self> {
        Arc::new(Self {
            driver: Arc::downgrade(driver),
            id,
            shard: Arc::clone(shard),
            has_asked_to_call: AtomicBool::new(false),
            calls_allowed: SetOnce::new(),
            reply_allowed: SetOnce::new(),
            cancelled: SetOnce::new(),
            reads: Mutex::default(),
        })
    }

    pub(super) fn allow_calls(&self) {
        self.calls_allowed.set(()).ok();
    }

    pub(super) fn allow_reply(&self) {
        self.reply_allowed.set(()).ok();
    }

    pub(super) fn hand_rows(&self, number: u64, rows: Rows) {
        if let Some(reader) = lock(&self.reads).waiting.remove(&number) {
            reader.send(rows).ok();
        }
    }

    pub(super) fn cancel(&self) {
        self.cancelled.set(()).ok();
    }

    /// Runs code of a user. A panic of its destructors is caught too.
    async fn guard<T>(
        &self,
        deadline: Time,
        code: impl Future<Output = T> + Unpin,
    ) -> Result<T, Interruption> {
        let mut code = Contained::new(code);
        let caught = pin!(catch_future(&mut *code));
        select! {
            biased;
            _ = self.cancelled.wait() => Err(Interruption::Cancel),
            result = self.shard.local.node().scheduler().limit(deadline, caught) => {
                result.ok_or(Interruption::Deadline)?.map_err(Interruption::Panic)
            }
        }
    }
}

impl RowSource for TurnSignals {
    fn node(&self) -> &Node {
        self.shard.local.node()
    }

    fn field_marks(&self) -> Option<&FieldMarks> {
        Some(self.shard.kind.field_marks())
    }

    fn read(self: Arc<Self>, rows: Selection) -> BoxFuture<Rows> {
        let (reader, answer) = oneshot::async_channel();
        let number = {
            let reads = &mut *lock(&self.reads);
            reads.last += 1;
            reads.waiting.insert(reads.last, reader);
            reads.last
        };
        if let Some(driver) = self.driver.upgrade() {
            driver.handle_request(Input::Read { turn: self.id, number, rows });
        }
        Box::pin(async move {
            let rows = answer.await.expect("these signals keep the sender");
            drop(self);
            rows
        })
    }
}

impl Barrier for TurnSignals {
    fn passed(self: Arc<Self>) -> BoxFuture<()> {
        if !self.has_asked_to_call.swap(true, Ordering::Relaxed)
            && let Some(driver) = self.driver.upgrade()
        {
            driver.handle(Input::AskToCall(self.id));
        }
        Box::pin(async move { *self.calls_allowed.wait().await })
    }

    fn author(&self) -> Author {
        self.shard.local.instance().start().map(Author::of).unwrap_or_default()
    }
}
