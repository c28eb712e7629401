//! The context that an entity runs in.

use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use ordu_core::messages::TraceContext;
use ordu_core::transport::BoxFuture;
use ordu_core::{Name, NameError, Time, WallTime};

use crate::call::entity_call::EntityCall;
use crate::encoding::unknown::Unknown;
use crate::instance::current::{current_call, current_gate};
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::process::context::{Clock, PERIOD_MIN};
use crate::process::durable::{Durable, DurableTimer, TurnEnd};
use crate::process::entity::Entity;
use crate::process::entity::handle::EntityHandle;
use crate::process::state::StateOwner;
use crate::telemetry::repeats::counted;
use crate::util::panics::catch_future;

/// One run of a method or a hook of the entity `E`. It gives access to the key, the environment,
/// the clocks and the timers.
///
/// The state and the timers of a turn commit together, or not at all. Its reply, its sends and its
/// tasks wait for that commit. Its own I/O, and the calls that it awaits, are never undone.
pub struct Turn<E> {
    node: Node,
    /// Has the environment.
    kind: Arc<Kind>,
    /// The fields of the stored state that `E` lacks.
    unknown: Unknown,
    durable: Durable,
    entity: PhantomData<fn() -> E>,
}

impl<E: Entity> Turn<E> {
    pub(crate) fn new(node: Node, kind: Arc<Kind>, durable: Durable) -> Self {
        Self { node, kind, unknown: Unknown::default(), durable, entity: PhantomData }
    }

    /// Returns the environment that [`NodeBuilder::entity`](crate::NodeBuilder::entity) has
    /// received on this node.
    pub fn env(&self) -> &E::Env {
        self.kind.env()
    }

    /// Returns the key of this entity.
    pub fn key(&self) -> &Name {
        self.durable.key()
    }

    /// Returns the node that runs this turn.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns a handle to this entity. A turn cannot await a call to its own entity, but it can
    /// [send](Self::send) one, or [set a timer](Self::set_timer) for it.
    pub fn handle(&self) -> E::Handle {
        EntityHandle::new(&self.node, Ok(self.key().clone())).into()
    }

    /// Returns a handle to the entity `key` of any kind, like [`Node::entity`].
    pub fn entity<T: Entity>(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> T::Handle {
        EntityHandle::new(&self.node, Name::new(key)).into()
    }

    /// Returns the clock of the node, which can be moved into other tasks.
    pub fn clock(&self) -> Clock {
        Clock::new(&self.node)
    }

    /// Returns the monotonic time of this node. It has no meaning on another node, so a state
    /// should keep the [wall time](Self::wall_time) instead.
    pub fn now(&self) -> Time {
        self.clock().now()
    }

    /// Returns the date and time by the clock of this node. It can jump, and differs between nodes.
    pub fn wall_time(&self) -> WallTime {
        self.clock().wall_time()
    }

    /// Waits for `duration`. The entity answers no other call while its turn waits.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.clock().sleep(duration)
    }

    /// Returns when the caller stops waiting for the reply; `None` if the turn has no caller.
    pub fn deadline(&self) -> Option<Time> {
        current_call(|call| call.until)
    }

    /// Returns the position of the current call in a distributed trace, if the caller has set it
    /// ([`EntityCall::trace`]).
    pub fn trace(&self) -> Option<TraceContext> {
        current_call(|call| call.trace()).flatten()
    }

    /// Makes `call` after the commit of this turn, and ignores the reply. The default timeout is
    /// 60 s. The turn is discarded if the call has an invalid key, or cannot be encoded.
    ///
    /// **The call takes effect at most once.** A crash, a move or a leave after the commit can lose
    /// it, and [`Node::dropped_messages`] counts a failure. A turn has no way to change another
    /// entity exactly once, so keep values that must change together in one entity.
    pub fn send<T: Entity, R>(&self, call: EntityCall<T, R>) {
        match call.into_output() {
            Ok(output) => self.after_commit(output),
            Err(error) => self.fail(format!("cannot send to the kind {:?}: {error}", T::KIND)),
        }
    }

    /// Makes `call` to this entity after `delay` by the wall clock, and replaces an earlier timer
    /// called `name`. The timer commits with the turn, and wakes the entity. It fires late after an
    /// outage. If its turn fails, it fires again after 1 s, 2 s, and so on up to 5 minutes.
    ///
    /// The timer keeps only the method and the arguments of the call. The turn is discarded if the
    /// call is for another key, or cannot be encoded.
    pub fn set_timer<R>(&mut self, name: &str, delay: Duration, call: EntityCall<E, R>) {
        self.add_timer(name, millis(delay), None, call);
    }

    /// Like [`set_timer`](Self::set_timer), once in every `period` of at least 1 ms. If the timer
    /// exists with this period, it keeps its schedule. A late timer fires once, and reports the
    /// [missed periods](Self::missed_periods).
    pub fn set_periodic_timer<R>(&mut self, name: &str, period: Duration, call: EntityCall<E, R>) {
        let period_ms = millis(period.max(PERIOD_MIN));
        self.add_timer(name, period_ms, Some(period_ms), call);
    }

    /// Removes the timer `name`, if it exists. It does not fire after this turn.
    pub fn cancel_timer(&mut self, name: &str) {
        self.durable.cancel_timer(name);
    }

    /// Returns how many periods the timer of this turn has skipped; 0 in other turns.
    pub fn missed_periods(&self) -> u64 {
        self.durable.missed
    }

    /// Deletes the state and the timers of this entity with this turn. The next call finds the
    /// default value.
    pub fn delete(&mut self) {
        self.durable.request(TurnEnd::Delete);
    }

    /// Discards this turn once it has returned. The caller gets
    /// [`CallError::Discarded`](crate::CallError::Discarded) with `reason`.
    pub fn fail(&self, reason: impl Into<String>) {
        self.durable.request(TurnEnd::Fail(reason.into()));
    }

    /// Lets the entity sleep after this turn, which frees its memory. A call or a timer wakes it.
    pub fn go_to_sleep(&self) {
        self.durable.request(TurnEnd::Sleep);
    }

    /// Starts `task` after the commit of this turn. A panic of the task is only logged.
    ///
    /// **The task ends when the entity leaves the memory**, and does not start again: at a sleep, a
    /// move, a deletion or a discarded turn. It does not keep the entity awake. Work that must
    /// happen needs a [timer](Self::set_timer).
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let asleep = self.durable.asleep();
        let node = self.node.clone();
        let task = Box::pin(async move {
            let run = async { _ = select(pin!(asleep), pin!(task)).await };
            if let Err(text) = catch_future(run).await {
                counted!(node.reporter().repeats(), warn, "a task of an entity panicked", text);
            }
        });
        let runtime = Arc::clone(self.node.runtime());
        self.after_commit(async move { runtime.spawn(task) });
    }

    pub(crate) fn durable(&mut self) -> &mut Durable {
        &mut self.durable
    }

    pub(crate) fn relocate(&mut self, node: Node) {
        self.node = node;
    }

    fn after_commit(&self, output: impl Future<Output = ()> + Send + 'static) {
        match current_gate() {
            Some(gate) => gate.hold(output),
            None => self.fail("only the thread that runs a turn can send or spawn for it"),
        }
    }

    fn add_timer<R>(
        &mut self,
        name: &str,
        delay_ms: u64,
        period_ms: Option<u64>,
        call: EntityCall<E, R>,
    ) {
        let name = name.to_owned();
        let due = WallTime::from_millis(self.wall_time().as_millis().saturating_add(delay_ms));
        match call.into_timer(self.key()) {
            Ok(message) => self.durable.set_timer(DurableTimer { name, due, period_ms, message }),
            Err(reason) => self.fail(format!("cannot set the timer {name:?}: {reason}")),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl<E: Entity> StateOwner<E> for Turn<E> {
    fn unknown(&mut self) -> &mut Unknown {
        &mut self.unknown
    }

    fn describe(&self) -> String {
        format!("entity {} of kind {:?}", self.key(), E::KIND)
    }
}

impl<E> AsRef<Node> for Turn<E> {
    fn as_ref(&self) -> &Node {
        &self.node
    }
}

impl<E> fmt::Debug for Turn<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn").field("key", self.durable.key()).finish_non_exhaustive()
    }
}
