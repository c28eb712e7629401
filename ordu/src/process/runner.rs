//! Runs the code of processes.

use std::future::pending;
use std::sync::Arc;

use futures_util::future::Either;
use ordu_core::internal::Map;
use ordu_core::transport::BoxFuture;
use ordu_core::{
    Blob, CallFailure, ChildError, MemberStatus, ProcessEvent, ProcessNote, Reply, Restart,
    StopReason, Time,
};
use tokio::select;
use tokio::sync::watch;
use tracing::{Instrument as _, Span};

use crate::encoding::EncodingError;
use crate::encoding::arguments::Source;
use crate::encoding::codec::Codec;
use crate::encoding::message::GAP_METHOD;
use crate::instance::current::{Caller, Waiting, run_as};
use crate::instance::delivery::{Delivery, ReplyCell, Sender};
use crate::instance::ending::FINISHED;
use crate::instance::inspection::shown_state;
use crate::instance::kind::Kind;
use crate::instance::{Incoming, Instance, UserCode};
use crate::node::decoder::{decode_on, on_node};
use crate::node::local::LocalProcess;
use crate::process::context::Context;
use crate::process::gaps::report_gaps;
use crate::process::state::StateOwner;
use crate::process::{Actor, Child, StartError, Termination, timers};
use crate::telemetry::drops::Dropped;
use crate::telemetry::observer::{Activity, Fact, TurnSeed, Watch, Work};
use crate::telemetry::spans;
use crate::util::panics::{Contained, catch};

/// Creates the future of a process, which returns how the process ended. User code only runs once
/// the future is polled.
pub(crate) type ProcessFn = dyn Fn(LocalProcess) -> BoxFuture<ProcessEvent> + Send + Sync;

pub(crate) type Kinds = Map<String, (Arc<Kind>, Arc<ProcessFn>)>;

/// The body of a child that is an `async fn`. It returns the text of its error.
pub type FunctionBody<P> = fn(<P as Actor>::Args, Context<P>) -> BoxFuture<Result<(), String>>;

pub(crate) fn process_code<P: Child>() -> Arc<ProcessFn> {
    Arc::new(|local| {
        let args = local.instance().args();
        run_child::<P>(local, args)
    })
}

pub(crate) fn run_child<P: Child>(local: LocalProcess, args: Blob) -> BoxFuture<ProcessEvent> {
    let watch = local.watch_task(P::FUNCTION.is_none());
    let Some(body) = P::FUNCTION else {
        if can_merge::<P>() {
            let writer = Context::<P>::new(local.clone()).writer();
            return watch.around(writer.around(Box::pin(run_process::<P>(local, args))));
        }
        return watch.around(Box::pin(run_process::<P>(local, args)));
    };
    watch.around(Box::pin(async move {
        match decode_args(&Context::<P>::new(local.clone()), &args) {
            Ok(args) => run_function(local, |cx| body(args, cx)).await,
            Err(error) => ProcessEvent::StartFailed { reason: error.to_string() },
        }
    }))
}

fn undecodable<P: Child>(cx: &Context<P>, what: &str, error: &EncodingError) -> StartError {
    StartError::new(format!("cannot decode {}", cx.report_undecodable(what, error)))
}

fn decode_args<P: Child>(cx: &Context<P>, args: &Blob) -> Result<P::Args, StartError> {
    let node = cx.node();
    let decoded =
        decode_on(node, args).map_err(|error| undecodable(cx, "the arguments", &error))?;
    // Refusing would leave the child without any process after a rollback.
    if let Err(error) = on_node(node, || Codec::of::<P::Args>().check_read(args)) {
        node.record_misread(&format!("the arguments of {}: {error}", cx.describe()));
    }
    Ok(decoded)
}

async fn run_process<P: Child>(local: LocalProcess, args: Blob) -> ProcessEvent {
    let instance = local.instance();
    instance.set_code(UserCode::Start);
    let has_gap_hook = P::METHODS.iter().any(|method| method.name == GAP_METHOD);
    if has_gap_hook {
        instance.detect_gaps(local.node().runtime().now());
    }
    let span = spans::start(instance.id(), P::KIND, instance.start());
    // Box the rare futures, so that an idle process stays small.
    let start = || Box::pin(Runner::<P>::start(&local, args).instrument(span));
    let started = run_as(Caller::new(instance.id(), None), start().as_mut()).await;
    let mut runner = match started {
        Ok(runner) => runner,
        Err(error) if error.is_ignored => return ProcessEvent::Ignored,
        Err(error) => return ProcessEvent::StartFailed { reason: error.to_string() },
    };
    if P::STATE.is_some() {
        instance.declare_state();
    }
    instance.accept_questions();
    instance.set_code(UserCode::Idle);
    local.report_started().await;
    timers::wake(&local);
    if has_gap_hook {
        report_gaps(&local);
    }
    let failed = |error| ProcessEvent::Exited { failure: Some(format!("cannot encode {error}")) };
    runner.run().await.unwrap_or_else(failed)
}

/// A process of type `P` that has started.
struct Runner<'a, P: Child> {
    local: &'a LocalProcess,
    /// A panic in a method drops the process while the panic unwinds.
    process: Contained<P>,
    cx: Context<P>,
    watch: Watch,
    /// Has one receiver for each [`Later`](crate::Later) reply that is still awaited. It is created
    /// with the first one.
    open_replies: Option<watch::Sender<()>>,
}

impl<P: Child> Drop for Runner<'_, P> {
    /// Saves the state when the process is dropped at the end of its lease. Encoding has no effect
    /// that the lease would have to guard, and nobody else may have used the lease.
    fn drop(&mut self) {
        let keeps_state = |index: usize| P::METHODS[index].keeps_state;
        if !std::thread::panicking() && self.local.instance().has_lapsed_at_rest(keeps_state) {
            drop(catch(|| self.save_state()));
        }
    }
}

impl<'a, P: Child> Runner<'a, P> {
    async fn start(local: &'a LocalProcess, args: Blob) -> Result<Self, StartError> {
        let mut cx = Context::<P>::new(local.clone());
        let instance = local.instance();
        let state = instance.take_initial_state();
        let watch = watch_child(local, &args, state.as_ref());
        timers::restore(local);
        let mut process = Contained::new(match state {
            Some(state) => {
                cx.unpack(&state).map_err(|error| undecodable(&cx, "the state", &error))?
            }
            None => {
                let process = cx.create(decode_args(&cx, &args)?).await?;
                if P::STATE.is_some() {
                    instance.keep_timers_of_creation();
                }
                process
            }
        });
        let span = turn_span(instance, "#start", None);
        spans::around(span.as_deref(), Box::pin(process.start(&mut cx))).await?;
        Ok(Self { local, process, cx, watch, open_replies: None })
    }

    /// Fails if the state cannot be encoded when it must be passed on.
    async fn run(&mut self) -> Result<ProcessEvent, EncodingError> {
        let instance = self.local.instance();
        // Yields the reason of a planned move, once the move may go ahead.
        let mut postponed: Option<BoxFuture<StopReason>> = None;
        let mut has_read_backlog = false;
        loop {
            self.cx.check_misread(&self.process);
            self.watch.note(|| Fact::State(self.cx.pack(&self.process, false).unwrap_or_default()));
            let next = match &mut postponed {
                None => instance.next().await,
                Some(postponed) => next_or_stop(instance, postponed).await,
            };
            match next {
                Ok(Incoming::Message(delivery)) => match delivery.sender {
                    Sender::Other | Sender::Own => self.handle(delivery).await,
                    Sender::Start | Sender::Timer(_) => Box::pin(self.handle_timed(delivery)).await,
                },
                Ok(Incoming::Question(question)) => {
                    question.answer(shown_state(|| self.process.inspect()))
                }
                Ok(Incoming::Merge(loser)) => Box::pin(self.merge(&loser)).await,
                // No later process would read the messages.
                Ok(Incoming::Stop(StopReason::Leaving))
                    if !has_read_backlog
                        && postponed.is_none()
                        && is_last_node(self.local)
                        && instance.stop_after_backlog() =>
                {
                    has_read_backlog = true;
                }
                Ok(Incoming::Stop(reason)) => match &self.open_replies {
                    Some(open) if reason.is_planned_move() && postponed.is_none() => {
                        postponed = Some(postpone_move(instance, open.clone(), reason));
                    }
                    Some(_) | None => {
                        postponed = None;
                        if let Some(event) = Box::pin(self.stop(reason)).await? {
                            return Ok(event);
                        }
                    }
                },
                Err(end) => {
                    // A finished child has cleaned up, and can only start from its arguments.
                    if end == FINISHED {
                        Box::pin(self.finish()).await;
                    } else if instance.is_moving() {
                        self.save_state()?;
                    }
                    return Ok(end);
                }
            }
        }
    }

    async fn merge(&mut self, loser: &Blob) {
        /// Answers if the hook panics. Otherwise the loser would offer the same state again, and
        /// make each restart of the winner panic too.
        struct Refusal<'a>(&'a LocalProcess);

        impl Drop for Refusal<'_> {
            fn drop(&mut self) {
                if std::thread::panicking() {
                    self.0.report_merge(false);
                }
            }
        }

        self.watch.note(|| Fact::Merged(loser.clone()));
        let instance = self.local.instance();
        instance.set_code(UserCode::Merge);
        let refusal = Refusal(self.local);
        let span = turn_span(instance, "#merge", None);
        let hook = Box::pin(self.cx.merge(&mut self.process, loser));
        let mut hook = spans::around(span.as_deref(), hook);
        let is_merged = run_as(Caller::new(instance.id(), None), hook.as_mut()).await;
        drop(refusal);
        instance.set_code(UserCode::Idle);
        self.local.report_merge(is_merged);
    }

    /// Handles a message of the start or of a timer.
    async fn handle_timed(&mut self, mut delivery: Delivery) {
        let instance = self.local.instance();
        let Some(repeats) = instance.begin_timed_method(delivery.sender) else { return };
        if let (Sender::Timer(id), true) = (delivery.sender, repeats) {
            delivery.reply = Some(timers::await_tick(self.local, id));
        }
        self.handle(delivery).await;
        instance.end_timed_method();
    }

    async fn handle(&mut self, Delivery { message, method, mut reply, since, sender }: Delivery) {
        let instance = self.local.instance();
        let handler = &P::METHODS[method.0];
        let watch = self.local.node().watch(|| {
            let work = Work::Method { message: message.observed()?, missed: 0 };
            let process = instance.id().clone();
            Some(Activity::Turn {
                process,
                kind: P::KIND,
                key: None,
                work,
                cause: None,
                seed: TurnSeed::default(),
            })
        });
        let arguments = message.into_arguments(method.1);
        let deadline = reply.as_ref().and_then(ReplyCell::deadline);
        // A panic of the decoder must not make the caller repeat the message.
        let waiting = reply.as_mut().and_then(ReplyCell::begin);
        let span = turn_span(instance, handler.name, waiting.as_ref());
        let caller = Caller::new(instance.id(), waiting);
        if P::STATE.is_none() && !handler.only_reads {
            instance.record_write_through();
        }
        let result =
            match (handler.begin)(arguments, Source::Caller, &mut self.process, &mut self.cx) {
                Ok(turn) => {
                    let mut turn = spans::around(span.as_deref(), watch.around(turn));
                    let is_harmless = handler.keeps_state && P::STATE.is_some();
                    let turn = run_as(caller, turn.as_mut());
                    Ok(instance.unless_overdue(is_harmless, turn).await.map(Contained::new))
                }
                Err(error) => Err(error),
            };
        let result = match result {
            Ok(Some(result)) => result,
            Ok(None) => {
                let cause = format!("the method {:?} was cut off to save the state", handler.name);
                return self.local.report_drop(Dropped::Turn, &cause, 1);
            }
            Err(error) => return self.refuse(handler.name, &error, reply),
        };
        if sender == Sender::Other && !handler.keeps_state {
            instance.record_write();
        }
        let is_for_caller =
            sender == Sender::Other && !handler.name.is_empty() && handler.name != GAP_METHOD;
        // A process that can merge loses nothing, whichever copy wins.
        let has_served = is_for_caller && !handler.keeps_state && !can_merge::<P>();
        if has_served && instance.record_served(since.unwrap_or_default()) {
            self.local.note(ProcessNote::Served);
        }
        let answer = move |value| {
            if let Some(cell) = reply {
                cell.reply(value);
            }
        };
        match result.into_inner().into_inner() {
            Either::Left(value) => answer(value),
            Either::Right(later) => {
                let open = self.open_replies.get_or_insert_default().subscribe();
                let reply = Box::pin(async move { answer(later.await) });
                spawn_reply(self.local, spans::around(span.as_deref(), reply), open, deadline);
            }
        }
    }

    /// Rejects a message whose arguments for `method` do not decode.
    fn refuse(&self, method: &str, error: &EncodingError, reply: Option<ReplyCell>) {
        let what = format!("the arguments for the method {method:?}");
        let failure = CallFailure::Malformed { reason: self.cx.report_undecodable(&what, error) };
        if let Some(cell) = reply {
            return cell.fail(failure);
        }
        if method.is_empty() {
            self.local.instance().report_gap();
        }
        self.local.report_refused(failure);
    }

    /// Returns `None` if the process goes on, because a voluntary move would destroy its state.
    async fn stop(&mut self, reason: StopReason) -> Result<Option<ProcessEvent>, EncodingError> {
        if matches!(reason, StopReason::Leaving | StopReason::Moving | StopReason::Conflict(_)) {
            // The process reads no more messages, so callers must wait for its successor.
            self.local.instance().reject_calls();
            let saved = self.save_state();
            if saved.is_err() && self.local.instance().stay() {
                self.local.note(ProcessNote::Stays);
                return Ok(None);
            }
            saved?;
        }
        self.run_stop_hook(reason).await;
        let state = self.cx.pack(&self.process, false)?;
        self.watch.note(|| Fact::State(state.clone()));
        self.local.instance().save_state(state.clone());
        Ok(Some(ProcessEvent::Stopped { state, is_state_lost: false }))
    }

    /// Cleans up after the process has decided to end.
    async fn finish(&mut self) {
        let instance = self.local.instance();
        instance.reject_calls();
        let mut reason = StopReason::Finished;
        if let Some(reply) = self.local.terminate_child() {
            reason = StopReason::Terminated;
            // If the node has accepted the request, it stops the nested children first.
            if let Ok(Reply::Terminate(Err(ChildError::TimedOut { .. }))) = reply.await {
                instance.told_to_stop().await;
            }
        }
        self.run_stop_hook(reason).await;
    }

    async fn run_stop_hook(&mut self, reason: StopReason) {
        let instance = self.local.instance();
        let reason = if instance.is_terminated() { StopReason::Terminated } else { reason };
        instance.begin_cleanup();
        instance.set_code(UserCode::Stop);
        let caller = Caller::new(instance.id(), None);
        let span = turn_span(instance, "#stop", None);
        let hook = Box::pin(self.process.stop(reason, &mut self.cx));
        run_as(caller, spans::around(span.as_deref(), hook).as_mut()).await;
    }

    /// Saves the state that the node passes on if the process does not return from its stop.
    fn save_state(&mut self) -> Result<(), EncodingError> {
        let state = self.cx.pack(&self.process, false);
        self.watch.note(|| Fact::State(state.clone().unwrap_or_default()));
        self.local.instance().save_state(state.clone().unwrap_or_default());
        state.map(drop)
    }
}

/// Returns whether all members that have the kind of the process are leaving or down.
fn is_last_node(local: &LocalProcess) -> bool {
    let kind = local.instance().kind().name();
    let tables = local.node().view().read();
    !tables.members.values().any(|member| {
        let stays = !matches!(member.status, MemberStatus::Leaving | MemberStatus::Down);
        stays && member.node != *local.node().id() && member.fitness_for(kind).is_some()
    })
}

fn can_merge<P: Child>() -> bool {
    P::STATE.is_some_and(|state| state.merge.is_some())
}

/// The box keeps the future of an idle process small.
#[inline]
fn turn_span(instance: &Instance, method: &str, call: Option<&Waiting>) -> Option<Box<Span>> {
    spans::are_enabled().then(|| {
        let method = if method.is_empty() { "#receive" } else { method };
        let cause = call.and_then(Waiting::trace);
        Box::new(spans::turn(instance.kind().name(), instance.key(), method, cause))
    })
}

/// Runs `reply` as a task of the process. The task holds `open` until it ends, or until its caller
/// gives up at `deadline`. Nobody awaits the reply to a one-way message.
fn spawn_reply(
    local: &LocalProcess,
    mut reply: BoxFuture<()>,
    open: watch::Receiver<()>,
    deadline: Option<Time>,
) {
    let timeout = local.node().runtime().sleep_until(deadline.unwrap_or_default());
    let task = async move {
        select! {
            biased;
            () = &mut reply => return,
            () = timeout => drop(open),
        }
        reply.await;
    };
    local.spawn(Box::pin(task), Dropped::Task);
}

/// Returns a future that yields `reason` when the process has no open replies, or cannot wait any
/// longer. The process must keep handling messages meanwhile, because a reply may depend on one.
fn postpone_move(
    instance: &Arc<Instance>,
    open_replies: watch::Sender<()>,
    reason: StopReason,
) -> BoxFuture<StopReason> {
    instance.postpone_stop();
    let instance = Arc::clone(instance);
    Box::pin(async move {
        select! {
            biased;
            () = open_replies.closed() => reason,
            () = instance.move_is_urgent() => reason,
        }
    })
}

async fn next_or_stop(
    instance: &Instance,
    postponed: &mut BoxFuture<StopReason>,
) -> Result<Incoming, ProcessEvent> {
    select! {
        biased;
        // The last method may have ended the process, which then must not move.
        end = Box::pin(instance.end_requested()) => Err(end),
        reason = postponed => Ok(Incoming::Stop(reason)),
        next = instance.next() => next,
    }
}

/// Starts the grace period of a permanent function as soon as it is told to stop. Such a function
/// never finishes, so a planned move has nothing to wait for. Never completes.
async fn limit_permanent_function(instance: &Instance) -> ProcessEvent {
    instance.stop_requested().await;
    if instance.restart() == Restart::Permanent {
        instance.begin_cleanup();
    }
    pending().await
}

/// Tells a simulation that the process of a child runs, until the result is dropped.
fn watch_child(local: &LocalProcess, args: &Blob, state: Option<&Blob>) -> Watch {
    let instance = local.instance();
    local.node().watch(|| {
        Some(Activity::Process {
            id: instance.id().clone(),
            kind: instance.kind().name().to_owned(),
            child: instance.child()?,
            name: instance.name().cloned(),
            args: args.clone(),
            state: state.cloned(),
            reason: instance.start()?.reason,
        })
    })
}

pub(crate) async fn run_function<P, Fut>(
    local: LocalProcess,
    run: impl FnOnce(Context<P>) -> Fut,
) -> ProcessEvent
where
    Fut: Future<Output: Termination>,
{
    local.report_started().await;
    local.instance().set_code(UserCode::Function);
    // A simulation needs arguments only to repeat turns, and a function has no turns.
    let _watch = watch_child(&local, &Blob::default(), None);
    let running = run(Context::new(local.clone()));
    select! {
        biased;
        end = local.instance().end_requested() => end,
        never = limit_permanent_function(local.instance()) => never,
        output = running => ProcessEvent::Exited { failure: output.into_result().err() },
    }
}
