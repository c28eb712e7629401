//! Runs the code of a process or an entity outside a cluster, one call of a function at a time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::Either;
use ordu_core::transport::{BoxFuture, Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::{
    Address, Blob, DiscardCause, Name, NodeId, ProcessEvent, ProcessId, Time, WallTime,
};

use crate::builder::sandbox_rows::SandboxRows;
use crate::collections::turn_rows::{Purpose, TurnRows};
use crate::encoding::message::Message;
use crate::encoding::unknown::Unknown;
use crate::engine::lifecycle::Phase;
use crate::instance::current::{Caller, run_as};
use crate::instance::gate::{Barrier, Gate};
use crate::instance::kind::Kind;
use crate::links::publications::Author;
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::local::LocalProcess;
use crate::process::context::Context;
use crate::process::entity::Entity;
use crate::process::entity::turn::{Turn, TurnEnd};
use crate::process::state::StateOwner;
use crate::process::{Actor, Process, StartError, kind_of};
use crate::telemetry::observer::Observer;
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
    fn begin_turn(&mut self, rows: &SandboxRows, seed: u64);

    /// Replaces the value by the packed `state`, or else by a new one from `args`.
    fn load(&mut self, state: Option<&[u8]>, args: &[u8]) -> Result<(), String>;

    /// Runs the start hook.
    fn start(&mut self) -> Result<(), String>;

    /// Runs the stop hook of an entity.
    fn stop(&mut self) -> Result<(), String>;

    /// Runs a method, and returns its reply unless that comes later.
    fn run(&mut self, message: &Blob, missed_periods: u64) -> Result<Option<Blob>, String>;

    /// Merges a packed state, if the process has a merge hook.
    fn merge(&mut self, loser: &[u8]);

    /// Returns the packed state; `None` if the value is deleted or stateless. An entity writes its
    /// rows now.
    fn state(&mut self) -> Result<Option<Blob>, String>;
}

/// Returns a sandbox for the child `name`, without a value. `node` comes from [`idle_node`].
pub fn process_sandbox<P: Process>(
    node: &Node,
    process: &ProcessId,
    name: Name,
    env: P::Env,
) -> Box<dyn Sandbox> {
    let kind = kind_of::<P>(env);
    let local =
        LocalProcess::detached(node.clone(), process.clone(), Arc::clone(&kind), name.clone());
    Box::new(Boxed::<P> { kind, name, value: None, cx: Context::new(local), turn: None })
}

/// Returns a sandbox for the entity `key`, without a value. `node` comes from [`idle_node`].
pub fn entity_sandbox<E: Entity>(node: &Node, key: Name, env: E::Env) -> Box<dyn Sandbox> {
    let kind = kind_of::<E>(env);
    let cx = Turn::new(node.clone(), Arc::clone(&kind), key.clone());
    let turn = Some(SandboxTurn::new(node, SandboxRows::default(), 0, None));
    Box::new(Boxed::<E> { kind, name: key, value: None, cx, turn })
}

/// The steps of a [`Sandbox`] that differ between a process and an entity.
trait Hooks<P: Actor>: StateOwner<P> {
    fn move_to(&mut self, local: LocalProcess);

    async fn create(&mut self, args: P::Args) -> Result<P, StartError>;

    async fn run_start(&mut self, value: &mut P) -> Result<(), StartError>;

    async fn run_stop(&mut self, _value: &mut P) {}

    fn run_merge(&mut self, _value: &mut P, _loser: &[u8]) {}

    fn set_missed_periods(&mut self, _periods: u64) {}

    /// Returns what the code has asked of its context.
    fn take_end(&mut self) -> Option<TurnEnd>;
}

impl<P: Process> Hooks<P> for Context<P> {
    fn move_to(&mut self, local: LocalProcess) {
        self.relocate(local);
    }

    async fn create(&mut self, args: P::Args) -> Result<P, StartError> {
        P::create(args, self).await
    }

    async fn run_start(&mut self, value: &mut P) -> Result<(), StartError> {
        value.start(self).await
    }

    fn run_merge(&mut self, value: &mut P, loser: &[u8]) {
        self.merge(value, loser);
    }

    fn take_end(&mut self) -> Option<TurnEnd> {
        let instance = self.local().instance();
        let end = instance.end_requested().now_or_never()?;
        // An instance keeps its end, so the next call needs a new one.
        let kind = Arc::clone(instance.kind());
        let name = instance.name()?.clone();
        self.relocate(LocalProcess::detached(
            self.node().clone(),
            instance.id().clone(),
            kind,
            name,
        ));
        let ProcessEvent::Exited { failure } = end else { return None };
        failure.map(TurnEnd::Fail)
    }
}

impl<E: Entity> Hooks<E> for Turn<E> {
    fn move_to(&mut self, local: LocalProcess) {
        self.relocate(local.node().clone());
    }

    async fn create(&mut self, (): ()) -> Result<E, StartError> {
        Ok(E::default())
    }

    async fn run_start(&mut self, value: &mut E) -> Result<(), StartError> {
        value.start(self).await
    }

    async fn run_stop(&mut self, value: &mut E) {
        value.stop(self).await;
    }

    fn set_missed_periods(&mut self, periods: u64) {
        self.begin(self.timers().clone(), periods);
    }

    fn take_end(&mut self) -> Option<TurnEnd> {
        Self::take_end(self)
    }
}

struct Boxed<P: Actor> {
    kind: Arc<Kind>,
    /// The name of the child, or the key of the entity.
    name: Name,
    value: Option<P>,
    cx: P::Context,
    /// `None` for a process.
    turn: Option<SandboxTurn>,
}

/// What the collections of an entity need.
struct SandboxTurn {
    store: SandboxRows,
    seed: u64,
    /// The last state that the sandbox has loaded or returned.
    state: Option<Blob>,
    rows: Arc<TurnRows>,
}

impl SandboxTurn {
    fn new(node: &Node, store: SandboxRows, seed: u64, state: Option<Blob>) -> Self {
        Self { rows: store.begin_turn(node, seed, state.clone()), store, seed, state }
    }
}

/// Runs `work` as a part of the turn with `rows`, if there is one.
fn within<T>(
    rows: Option<Arc<TurnRows>>,
    purpose: Purpose,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    let Some(rows) = rows else { return work() };
    rows.enter(|| rows.with(purpose, work)).map_err(|cause| format!("it fails: {cause}"))?
}

impl<P: Actor<Context: Hooks<P>>> Boxed<P> {
    /// The gate never opens, so it also keeps the outputs of a process in the sandbox.
    fn caller(&self) -> Caller {
        Caller::of_entity(P::KIND, &self.name, None, Gate::new(Arc::<Idle>::default()))
    }

    fn rows(&self) -> Option<Arc<TurnRows>> {
        Some(Arc::clone(&self.turn.as_ref()?.rows))
    }

    fn set_state(&mut self, state: Option<Blob>) {
        if let Some(turn) = &mut self.turn {
            *turn = SandboxTurn::new(self.cx.as_ref(), turn.store.clone(), turn.seed, state);
        }
    }

    /// Applies what the code has asked of its context.
    fn finish_turn(&mut self) -> Result<(), String> {
        match self.cx.take_end() {
            Some(TurnEnd::Fail(reason)) => return Err(format!("it fails: {reason}")),
            Some(TurnEnd::Delete) => self.value = None,
            Some(TurnEnd::Sleep) | None => (),
        }
        Ok(())
    }
}

const NO_VALUE: &str = "it has no value";

impl<P: Actor<Context: Hooks<P>>> Sandbox for Boxed<P> {
    fn relocate(&mut self, node: &Node, process: &ProcessId) {
        let kind = Arc::clone(&self.kind);
        let name = self.name.clone();
        self.cx.move_to(LocalProcess::detached(node.clone(), process.clone(), kind, name));
    }

    fn begin_turn(&mut self, rows: &SandboxRows, seed: u64) {
        if let Some(turn) = &mut self.turn {
            *turn = SandboxTurn::new(self.cx.as_ref(), rows.clone(), seed, turn.state.take());
        }
    }

    fn load(&mut self, state: Option<&[u8]>, args: &[u8]) -> Result<(), String> {
        self.set_state(state.map(Blob::from));
        let undecodable = |error| format!("it cannot decode {error}");
        let value = within(self.rows(), Purpose::State, || match state {
            Some(state) => self.cx.unpack(state).map_err(undecodable),
            None => {
                *self.cx.unknown() = Unknown::default();
                let args = decode_on(self.cx.as_ref(), args).map_err(undecodable)?;
                let created = finish(self.caller(), self.cx.create(args))?;
                created.map_err(|error| format!("it does not start: {error}"))
            }
        });
        self.value = Some(value?);
        Ok(())
    }

    fn start(&mut self) -> Result<(), String> {
        let caller = self.caller();
        let started = within(self.rows(), Purpose::Code, || {
            finish(caller, self.cx.run_start(self.value.as_mut().ok_or(NO_VALUE)?))
        });
        started?.map_err(|error| format!("it does not start: {error}"))?;
        self.finish_turn()
    }

    fn stop(&mut self) -> Result<(), String> {
        let caller = self.caller();
        within(self.rows(), Purpose::Code, || {
            finish(caller, self.cx.run_stop(self.value.as_mut().ok_or(NO_VALUE)?))
        })?;
        self.finish_turn()
    }

    fn run(&mut self, message: &Blob, missed_periods: u64) -> Result<Option<Blob>, String> {
        let message = Message::Encoded(message.clone().into());
        let caller = self.caller();
        let refused = |failure| format!("it refuses the message: {failure:?}");
        let (method, offset) = self.kind.accept(&message).map_err(refused)?;
        self.cx.set_missed_periods(missed_periods);
        let rows = self.rows();
        let value = self.value.as_mut().ok_or(NO_VALUE)?;
        let turn = (P::METHODS[method].begin)(message.into_arguments(offset), value, &mut self.cx);
        let turn = turn.map_err(|error| format!("it cannot decode {error}"))?;
        let reply = within(rows, Purpose::Code, || finish(caller, turn))?;
        self.finish_turn()?;
        let Either::Left(reply) = reply.into_inner() else { return Ok(None) };
        let reply = reply.encode_after(Vec::new());
        reply.map(|reply| Some(reply.into())).map_err(|error| format!("it cannot encode {error}"))
    }

    fn merge(&mut self, loser: &[u8]) {
        if let Some(value) = &mut self.value {
            self.cx.run_merge(value, loser);
        }
    }

    fn state(&mut self) -> Result<Option<Blob>, String> {
        let Some(value) = &self.value else { return Ok(None) };
        let Some(turn) = &self.turn else {
            return self.cx.pack(value, false).map_err(|error| format!("it cannot encode {error}"));
        };
        let unencodable = |reason| DiscardCause::Unencodable { reason };
        let codec = P::STATE.expect("an entity has a state");
        let visit = || {
            codec.encode_current(value).map(drop).map_err(|error| unencodable(error.to_string()))
        };
        let pack = || {
            let state =
                self.cx.pack(value, false).map_err(|error| unencodable(error.to_string()))?;
            Ok(state.expect("an entity has a state"))
        };
        let finished = turn.rows.enter(|| turn.rows.finish(visit, pack)).and_then(|result| result);
        let (state, changes) = finished.map_err(|cause| format!("it fails: {cause}"))?;
        turn.store.commit(changes.writes);
        self.set_state(Some(state.clone()));
        Ok(Some(state))
    }
}

fn finish<T>(caller: Caller, work: impl Future<Output = T>) -> Result<T, String> {
    complete(run_as(caller, pin!(work))).ok_or_else(|| WAITS.to_owned())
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
    let builder = Node::builder(id.as_str()).runtime(Arc::<Idle>::default()).observer(observer);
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
