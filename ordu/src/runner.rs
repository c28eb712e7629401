//! Runs the code of processes.

use std::collections::BTreeMap;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::CallFailure;
use ordu_core::transport::BoxFuture;
use ordu_core::wire::{WireError, decode, decode_first_text};
use ordu_core::{Blob, CopyTrigger, ProcessEvent, StopReason, Time};
use tokio::select;
use tracing::Instrument as _;

use crate::context::Context;
use crate::copies::SAVE_TIMEOUT;
use crate::current::{Caller, run_as};
use crate::kind::Kind;
use crate::node::instance::delivery::{Delivery, Progress};
use crate::node::instance::inspection::show_state;
use crate::node::instance::{Incoming, Instance, Request};
use crate::panics::Contained;
use crate::process::{Process, Termination};
use crate::spans;

/// Creates the future of a process, which returns how the process ended. User code only runs once
/// the future is polled.
pub(crate) type ProcessFn = dyn Fn(Arc<Instance>) -> BoxFuture<ProcessEvent> + Send + Sync;

/// The kinds that a node can run, by name. A replaced kind maps to the kind that replaces it.
pub(crate) type Kinds = BTreeMap<String, (Arc<Kind>, Arc<ProcessFn>)>;

/// Returns the code of processes of type `P`.
pub(crate) fn process_code<P: Process>() -> Arc<ProcessFn> {
    Arc::new(|instance| {
        let args = instance.args();
        Box::pin(run_process::<P>(instance, args))
    })
}

/// Returns the code of a process that is an `async fn(Context)`.
pub(crate) fn function_code<F, Fut>(run: F) -> Arc<ProcessFn>
where
    F: Fn(Context) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Termination> + Send + 'static,
{
    let run = Arc::new(Contained::new(run));
    Arc::new(move |instance| {
        let run = Arc::clone(&run);
        Box::pin(run_function(instance, move |context| run(context)))
    })
}

pub(crate) async fn run_process<P: Process>(instance: Arc<Instance>, args: Blob) -> ProcessEvent {
    let Some(args) = decode_args::<P>(&instance, &args) else {
        let reason = "its arguments are of another type than expected".into();
        return ProcessEvent::StartFailed { reason };
    };
    let mut context = Context::new(Arc::clone(&instance));
    let caller = || Caller::new(&instance.process, None);
    let span = spans::start(&instance.process, P::KIND, instance.start.as_ref());
    let started = run_as(caller(), pin!(P::start(args, &mut context).instrument(span))).await;
    let mut process = match started {
        // A panic in a method drops the process while the panic unwinds, so use `Contained`.
        Ok(process) => Contained::new(process),
        Err(error) if error.is_ignored => return ProcessEvent::Ignored,
        Err(error) => return ProcessEvent::StartFailed { reason: error.to_string() },
    };
    if let Some(state) = instance.take_initial_state()
        && process.state().replace(&state).is_err()
    {
        let reason = "the state of the child is of another type than expected".into();
        return ProcessEvent::StartFailed { reason };
    }
    if process.state().is_declared() {
        instance.declare_state();
    }
    instance.accept_questions();
    instance.report_started().await;

    let trigger = instance.start.as_ref().and_then(|start| start.copies).map(|of| of.trigger);
    let saves = trigger == Some(CopyTrigger::BeforeEachReply);
    // The time at which the state must be saved in its copies, if it may have changed.
    let mut save_at = None;
    loop {
        let next = match save_at {
            None => instance.next().await,
            Some(at) => {
                // Box the futures, so that processes without copies stay small.
                let Some(next) = Box::pin(next_before(&instance, at)).await else {
                    save_at = None;
                    let state = instance.pack(process.state());
                    drop(Box::pin(instance.save_copy(state, Duration::ZERO)).await);
                    continue;
                };
                next
            }
        };
        save_at = save_at.or_else(|| save_delay(&next, trigger).map(|delay| context.now() + delay));
        match next {
            Ok(Incoming::Message(request)) if request.0.is_question() => {
                show_state(request, || process.inspect());
            }
            Ok(Incoming::Message(request)) => {
                handle(&mut *process, &instance, &mut context, request, saves).await;
            }
            Ok(Incoming::Merge(state)) => {
                if !process.state().merge(&state) {
                    instance.report_unmerged();
                }
            }
            Ok(Incoming::Stop(reason)) => {
                let is_used = matches!(
                    reason,
                    StopReason::Leaving | StopReason::Moving | StopReason::Conflict(_)
                );
                if is_used {
                    // The process reads no more messages, so callers must wait for its successor.
                    instance.reject_calls();
                    // The node passes on this state if `stop` does not return.
                    instance.save_state(instance.pack(process.state()));
                    while let Some(request) = instance.take_excess_message() {
                        Box::pin(handle(&mut *process, &instance, &mut context, request, saves))
                            .await;
                        instance.save_state(instance.pack(process.state()));
                    }
                }
                run_as(caller(), pin!(process.stop(reason, &mut context))).await;
                return ProcessEvent::Stopped {
                    state: instance.pack(process.state()),
                    is_state_lost: false,
                };
            }
            Err(end) => {
                if instance.is_moving() {
                    instance.save_state(instance.pack(process.state()));
                }
                if save_at.is_some() && end == (ProcessEvent::Exited { failure: None }) {
                    let state = instance.pack(process.state());
                    drop(Box::pin(instance.save_copy(state, Duration::ZERO)).await);
                }
                return end;
            }
        }
    }
}

/// Decodes the arguments. Converts them first if they are for an older kind.
fn decode_args<P: Process>(instance: &Instance, args: &Blob) -> Option<P::Args> {
    let old = instance.start.as_ref().and_then(|start| instance.kind.old(&start.kind));
    let args = old.map_or(Some(args.clone()), |old| old.args.apply(args).map(Blob::from));
    decode(&args?).ok()
}

/// Returns how long after `next` the state must be saved in its copies, if at all.
fn save_delay(
    next: &Result<Incoming, ProcessEvent>,
    trigger: Option<CopyTrigger>,
) -> Option<Duration> {
    match (next, trigger?) {
        (Ok(Incoming::Message(request)), _) if request.0.is_question() => None,
        (_, CopyTrigger::Every(interval)) => Some(interval),
        // `handle` saves the state after a message.
        (Ok(Incoming::Merge(_)), CopyTrigger::BeforeEachReply) => Some(Duration::ZERO),
        (_, _) => None,
    }
}

/// Waits for the next message or instruction. Returns `None` from the time `limit` on.
async fn next_before(instance: &Instance, limit: Time) -> Option<Result<Incoming, ProcessEvent>> {
    if limit <= instance.node.shared.runtime.now() {
        return None;
    }
    instance.node.until(limit, instance.next()).await
}

/// Decodes a message. Converts the message, and later its reply, if the sender expects an older
/// kind.
fn decode_message<P: Process>(kind: &Kind, request: &mut Request) -> Result<P::Message, WireError> {
    let expected = || decode_first_text(&request.0.payload).ok();
    let old = (!kind.replaced.is_empty()).then(expected).flatten();
    let Some(old) = old.and_then(|(name, _)| kind.old(name)) else {
        return decode(request.payload());
    };
    if let Some(cell) = &mut request.0.reply {
        cell.conversion = old.replies.to_old.clone();
    }
    decode(&old.messages.to_new.apply(request.payload()).ok_or(WireError::Malformed)?)
}

/// Handles one message. With `saves`, saves the state in its copies before the reply.
async fn handle<P: Process>(
    process: &mut P,
    instance: &Instance,
    context: &mut Context<P>,
    mut request: Request,
    saves: bool,
) {
    let message = decode_message::<P>(&instance.kind, &mut request);
    let bytes = request.payload().len();
    let Delivery { payload, mut reply, handled, .. } = request.0;
    let buffer = payload.into_buffer();
    match message {
        Ok(message) => {
            let waiting = reply.as_mut().map(|cell| {
                // The process drops the call only if it ends before the reply.
                cell.progress = Progress::Handling;
                mem::take(&mut cell.waiting)
            });
            context.reply = reply;
            let caller = Caller::new(&instance.process, waiting);
            let result = run_as(caller, pin!(process.handle(message, context))).await;
            let result = Contained::new(result);
            if saves {
                let timeout = if context.reply.is_some() { SAVE_TIMEOUT } else { Duration::ZERO };
                let state = instance.pack(process.state());
                let saved = Box::pin(instance.save_copy(state, timeout)).await;
                if let Some(cell) = context.reply.take_if(|_| saved.is_err()) {
                    cell.fail(CallFailure::NotCopied);
                }
            }
            if let Some(cell) = context.reply.take() {
                cell.reply(&*result, buffer);
            }
        }
        Err(error) => {
            let process = &instance.process;
            tracing::warn!(%process, kind = P::KIND, bytes, %error, "cannot decode a message");
            match reply {
                Some(cell) => cell.fail(CallFailure::Malformed),
                None => {
                    instance.node.record_dropped_message(process.number, CallFailure::Malformed);
                }
            }
        }
    }
    // The timer that has sent the message can send the next one.
    drop(handled);
}

/// Runs a process that is an `async fn(Context)`.
pub(crate) async fn run_function<Fut>(
    instance: Arc<Instance>,
    run: impl FnOnce(Context) -> Fut,
) -> ProcessEvent
where
    Fut: Future<Output: Termination>,
{
    instance.report_started().await;
    let running = run(Context::new(Arc::clone(&instance)));
    select! {
        biased;
        end = instance.end_requested() => end,
        output = running => ProcessEvent::Exited { failure: output.into_result().err() },
    }
}
