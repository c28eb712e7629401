//! Runs the code of a process outside a cluster, one call of a function at a time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::Either;
use ordu_core::internal::publications::Author;
use ordu_core::transport::{BoxFuture, Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::{Address, Blob, Name, NodeId, ProcessEvent, ProcessId, Time, WallTime};

use crate::builder::sandbox_rows::SandboxRows;
use crate::builder::with_observer;
use crate::encoding::EncodingError;
use crate::encoding::arguments::Source;
use crate::encoding::message::{AnyData, Message};
use crate::encoding::preserved::Preserved;
use crate::engine::lifecycle::Phase;
use crate::instance::current::{Caller, run_as};
use crate::instance::gate::{Barrier, Gate};
use crate::instance::kind::Kind;
use crate::merge::writer::Writer;
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::local::LocalProcess;
use crate::process::context::Context;
use crate::process::method::{Later, MethodFuture};
use crate::process::state::StateOwner;
use crate::process::{Actor, Child, StartError, kind_of};
use crate::telemetry::observer::{Observer, TurnSeed};
use crate::util::locks::lock;

/// A sleep takes two polls. Code that needs more polls waits for something else.
const POLLS_MAX: usize = 1_000;

/// The error of a [`Sandbox`] for code that waits for the outside world.
pub const WAITS: &str = "it waits for something other than a call or its clock";

/// One value of a process. Its sends, publications, tasks and timers have no effect. Each error is
/// a clause about the process, such as "it did not start".
pub trait Sandbox: Send {
    /// Lets the next calls see the node and the id of another process.
    fn relocate(&mut self, node: &Node, process: &ProcessId);

    /// Lets the next calls of an entity form one turn, with these `rows` and this `seed`.
    fn begin_turn(&mut self, _rows: &SandboxRows, _seed: TurnSeed) {}

    /// Replaces the value by the packed `state`, or else by a new one from `args`.
    fn load(&mut self, state: Option<&[u8]>, args: &[u8]) -> Result<(), String>;

    /// Runs the start hook.
    fn start(&mut self) -> Result<(), String>;

    /// Runs the stop hook of an entity.
    fn stop(&mut self) -> Result<(), String>;

    /// Runs a method, and returns its reply unless that comes later.
    fn run(&mut self, message: &Blob, missed_periods: u64) -> Result<Option<Blob>, String>;

    /// Merges a packed state, if the process can merge.
    fn merge(&mut self, _loser: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Returns the packed state; `None` if the value is deleted or stateless. An entity writes its
    /// rows now.
    fn state(&mut self) -> Result<Option<Blob>, String>;
}

/// Returns a sandbox for the child `name`, without a value. `node` comes from [`idle_node`].
pub fn process_sandbox<P: Child>(
    node: &Node,
    process: &ProcessId,
    name: Name,
    env: P::Env,
) -> Box<dyn Sandbox> {
    let kind = kind_of::<P>(env);
    let local =
        LocalProcess::detached(node.clone(), process.clone(), Arc::clone(&kind), name.clone());
    Box::new(ProcessSandbox::<P> { kind, name, value: None, cx: Context::new(local) })
}

struct ProcessSandbox<P: Child> {
    kind: Arc<Kind>,
    name: Name,
    value: Option<P>,
    cx: Context<P>,
}

impl<P: Child> ProcessSandbox<P> {
    /// Fails if the code has asked its context to end the process with a failure.
    fn check_end(&mut self) -> Result<(), String> {
        let instance = self.cx.local().instance();
        let Some(end) = instance.end_requested().now_or_never() else { return Ok(()) };
        // An instance keeps its end, so the next call needs a new one.
        let process = instance.id().clone();
        let node = self.cx.node().clone();
        self.relocate(&node, &process);
        let ProcessEvent::Exited { failure: Some(reason) } = end else { return Ok(()) };
        Err(format!("it fails: {reason}"))
    }
}

impl<P: Child> Sandbox for ProcessSandbox<P> {
    fn relocate(&mut self, node: &Node, process: &ProcessId) {
        let kind = Arc::clone(&self.kind);
        let name = self.name.clone();
        self.cx.relocate(LocalProcess::detached(node.clone(), process.clone(), kind, name));
    }

    fn load(&mut self, state: Option<&[u8]>, args: &[u8]) -> Result<(), String> {
        let value = match state {
            Some(state) => self.cx.unpack(state).map_err(undecodable)?,
            None => {
                *self.cx.preserved() = Preserved::default();
                let args = decode_on(self.cx.node(), args).map_err(undecodable)?;
                finish_as(self.cx.writer(), P::KIND, self.cx.create(args))?.map_err(not_started)?
            }
        };
        self.value = Some(value);
        Ok(())
    }

    fn start(&mut self) -> Result<(), String> {
        let value = self.value.as_mut().ok_or(NO_VALUE)?;
        finish_as(self.cx.writer(), P::KIND, value.start(&mut self.cx))?.map_err(not_started)?;
        self.check_end()
    }

    fn stop(&mut self) -> Result<(), String> {
        self.value.as_ref().ok_or(NO_VALUE)?;
        self.check_end()
    }

    fn run(&mut self, message: &Blob, _missed_periods: u64) -> Result<Option<Blob>, String> {
        let writer = self.cx.writer();
        let method = begin_method(&self.kind, message, self.value.as_mut(), &mut self.cx)?;
        let reply = finish_as(writer, P::KIND, method)?;
        self.check_end()?;
        encode_reply(reply)
    }

    fn merge(&mut self, loser: &[u8]) -> Result<(), String> {
        let value = self.value.as_mut().ok_or(NO_VALUE)?;
        finish_as(self.cx.writer(), P::KIND, self.cx.merge(value, loser))?;
        self.check_end()
    }

    fn state(&mut self) -> Result<Option<Blob>, String> {
        let Some(value) = &self.value else { return Ok(None) };
        self.cx.pack(value, false).map_err(|error| format!("it cannot encode {error}"))
    }
}

/// Returns the value in a packed state, outside any process.
///
/// # Errors
///
/// Fails if `P` cannot read the state.
pub fn unpack_state<P: Actor>(node: &Node, packed: &[u8]) -> Result<P, String> {
    let codec = P::STATE.ok_or_else(|| format!("the kind {:?} is stateless", P::KIND))?;
    codec.unpack(node, packed).map(|(state, _)| state).map_err(|error| error.to_string())
}

pub(crate) const NO_VALUE: &str = "it has no value";

pub(crate) fn undecodable(error: EncodingError) -> String {
    format!("it cannot decode {error}")
}

pub(crate) fn not_started(error: StartError) -> String {
    format!("it does not start: {error}")
}

/// Decodes `message`, and returns its method without polling it.
pub(crate) fn begin_method<'a, P: Actor>(
    kind: &Kind,
    message: &Blob,
    value: Option<&'a mut P>,
    cx: &'a mut P::Context,
) -> Result<MethodFuture<'a>, String> {
    let message = Message::Encoded(message.clone().into());
    let refused = |failure| format!("it refuses the message: {failure:?}");
    let (method, offset) = kind.accept(&message).map_err(refused)?;
    let value = value.ok_or(NO_VALUE)?;
    (P::METHODS[method].begin)(message.into_arguments(offset), Source::Caller, value, cx)
        .map_err(undecodable)
}

/// Returns `None` for a reply that comes later.
pub(crate) fn encode_reply(reply: Later<Box<dyn AnyData>>) -> Result<Option<Blob>, String> {
    let Either::Left(reply) = reply.into_inner() else { return Ok(None) };
    let reply = reply.encode_after(Vec::new());
    reply.map(|reply| Some(reply.into())).map_err(|error| format!("it cannot encode {error}"))
}

/// Runs users' code to its end, behind a gate that never opens, so that nothing it sends leaves the
/// sandbox.
pub(crate) fn finish<T>(
    kind: &str,
    name: &Name,
    work: impl Future<Output = T>,
) -> Result<T, String> {
    let caller = Caller::of_entity(kind, name, None, Gate::new(Arc::<Idle>::default()));
    complete(run_as(caller, pin!(work))).ok_or_else(|| WAITS.to_owned())
}

/// Like [`finish`], for the code of a child.
pub(crate) fn finish_as<T>(
    writer: Writer,
    kind: &str,
    work: impl Future<Output = T>,
) -> Result<T, String> {
    let name = Name::new("sandbox").expect("valid name");
    writer.run(|| finish(kind, &name, work))
}

fn complete<T>(work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let mut context = std::task::Context::from_waker(Waker::noop());
    (0..POLLS_MAX).find_map(|_| match work.as_mut().poll(&mut context) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    })
}

/// Returns a node that runs no task. Its clocks begin at zero, and only a sleep advances them.
pub fn idle_node(id: &NodeId, observer: Option<Arc<dyn Observer>>) -> Node {
    let builder = Node::builder(id.as_str()).runtime(Arc::<Idle>::default());
    let builder = with_observer(builder, observer);
    let node = complete(builder.transport(Arc::new(NoNetwork)).start());
    let node = node.and_then(Result::ok).expect("a node without a store starts at once");
    node.lifecycle().set(Phase::Ready { is_alone: true });
    node
}

#[derive(Default)]
struct Idle(Arc<Mutex<Time>>);

impl Runtime for Idle {
    fn spawn(&self, _: BoxFuture<()>) {}

    fn now(&self) -> Time {
        *lock(&self.0)
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.now().as_micros() / 1_000)
    }

    /// The first poll lets a call win its race against the sleep.
    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        let clock = Arc::clone(&self.0);
        let mut is_first = true;
        Box::pin(poll_fn(move |_| {
            if std::mem::take(&mut is_first) {
                return Poll::Pending;
            }
            let mut now = lock(&clock);
            *now = at.max(*now);
            Poll::Ready(())
        }))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

impl Barrier for Idle {
    fn passed(self: Arc<Self>) -> BoxFuture<()> {
        Box::pin(async {})
    }

    fn author(&self) -> Author {
        Author::default()
    }
}

pub(crate) struct NoNetwork;

#[async_trait]
impl Transport for NoNetwork {
    fn local_address(&self) -> Address {
        Address::new("test").expect("valid address")
    }

    fn dial(&self, _: &Address) {}

    fn hang_up(&self, _: &Address) {}

    fn disconnect(&self, _: &NodeId) {}

    fn send(&self, peer: &NodeId, _: Lane, _: Blob) -> Result<(), SendError> {
        Err(SendError::NoSession { peer: peer.clone() })
    }

    async fn next(&self) -> Option<TransportEvent> {
        std::future::pending().await
    }

    async fn close(&self) {}
}
