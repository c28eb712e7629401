//! The context that an entity runs in.

use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{Either, select};
use ordu_core::entity::{PACKED_BYTES_MAX, Timers};
use ordu_core::messages::TraceContext;
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, Name, NameError, Time, WallTime};
use tokio::sync::watch;

use crate::call::entity_call::EntityCall;
use crate::encoding::unknown::Unknown;
use crate::encoding::unknown::footprint::Footprint;
use crate::instance::current::{current_call, current_gate};
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::process::context::Clock;
use crate::process::entity::Entity;
use crate::process::entity::handle::EntityHandle;
use crate::process::state::StateOwner;
use crate::telemetry::drops::Dropped;
use crate::util::locks::lock;
use crate::util::panics::catch_future;

/// One run of a method or a hook of the entity `E`. It gives access to the key, the environment,
/// the clocks and the timers.
///
/// The state, the collections and the timers of a turn commit together, or not at all. Its reply,
/// its sends and its tasks wait for that commit. Its own I/O, and the calls that it awaits, are
/// never undone.
pub struct Turn<E> {
    node: Node,
    /// Has the environment.
    kind: Arc<Kind>,
    /// The fields of the stored state that `E` lacks.
    unknown: Unknown,
    /// What this turn has done to the values with unknown fields.
    footprint: Option<Footprint>,
    key: Name,
    timers: Timers,
    missed_periods: u64,
    end: Mutex<Option<TurnEnd>>,
    /// Its drop ends the tasks of the entity.
    awake: OnceLock<watch::Sender<()>>,
    entity: PhantomData<fn() -> E>,
}

/// What a turn asks for. Of two requests, the later variant applies.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum TurnEnd {
    Sleep,
    Delete,
    Fail(String),
}

impl<E: Entity> Turn<E> {
    /// Returns the context for all turns of an entity while it is in memory.
    pub(crate) fn new(node: Node, kind: Arc<Kind>, key: Name) -> Self {
        Self {
            node,
            kind,
            unknown: Unknown::default(),
            footprint: None,
            key,
            timers: Timers::default(),
            missed_periods: 0,
            end: Mutex::default(),
            awake: OnceLock::new(),
            entity: PhantomData,
        }
    }

    /// Returns the environment that [`NodeBuilder::entity`](crate::NodeBuilder::entity) has
    /// received on this node.
    pub fn env(&self) -> &E::Env {
        self.kind.env()
    }

    /// Returns the key of this entity.
    pub fn key(&self) -> &Name {
        &self.key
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
        let Some(message) = self.timer_message(name, call) else { return };
        self.timers.set(name, self.wall_time().saturating_add(delay), message);
    }

    /// Like [`set_timer`](Self::set_timer), once in every `period` of at least 1 ms. If the timer
    /// exists with this period, it keeps its schedule. A late timer fires once, and reports the
    /// [missed periods](Self::missed_periods).
    pub fn set_periodic_timer<R>(&mut self, name: &str, period: Duration, call: EntityCall<E, R>) {
        let Some(message) = self.timer_message(name, call) else { return };
        self.timers.set_periodic(name, self.wall_time(), period, message);
    }

    /// Removes the timer `name`, if it exists. It does not fire after this turn.
    pub fn cancel_timer(&mut self, name: &str) {
        self.timers.cancel(name);
    }

    /// Returns how many periods the timer of this turn has skipped; 0 in other turns.
    pub fn missed_periods(&self) -> u64 {
        self.missed_periods
    }

    /// Deletes this entity with this turn. The next call finds the default value.
    ///
    /// The state and the timers leave the store with the commit, the entries of maps and logs right
    /// after it, and the replies to earlier calls after a minute. Idempotency keys stay for their
    /// time, so a repeated call still does not run.
    pub fn delete(&mut self) {
        self.request(TurnEnd::Delete);
    }

    /// Discards this turn once it has returned. The caller gets
    /// [`CallError::Discarded`](crate::CallError::Discarded) with `reason`.
    pub fn fail(&self, reason: impl Into<String>) {
        self.request(TurnEnd::Fail(reason.into()));
    }

    /// Lets the entity sleep after this turn, which frees its memory. A call or a timer wakes it.
    pub fn go_to_sleep(&self) {
        self.request(TurnEnd::Sleep);
    }

    /// Starts `task` after the commit of this turn. The log reports if it panics, or ends early.
    ///
    /// **The task ends when the entity leaves the memory**, and does not start again: at a sleep, a
    /// move, a deletion or a discarded turn. It does not keep the entity awake. Work that must
    /// happen needs a [timer](Self::set_timer).
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut awake = self.awake.get_or_init(watch::Sender::default).subscribe();
        let node = self.node.clone();
        let key = self.key.clone();
        let task = Box::pin(async move {
            let has_ended = async {
                matches!(select(pin!(awake.changed()), pin!(task)).await, Either::Right(_))
            };
            let cause = match catch_future(has_ended).await {
                Ok(true) => return,
                Ok(false) => "its entity has left the memory".to_owned(),
                Err(text) => format!("it panicked: {text}"),
            };
            node.reporter().record_drop(Dropped::Task, E::KIND, &key, &cause, 1);
        });
        let runtime = Arc::clone(self.node.runtime());
        self.after_commit(async move {
            runtime.spawn(task);
            Ok(())
        });
    }

    /// Prepares the context for the next turn.
    pub(crate) fn begin(&mut self, timers: Timers, missed_periods: u64) {
        self.timers = timers;
        self.footprint = None;
        self.missed_periods = missed_periods;
    }

    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
    }

    /// Returns what the turn has asked for.
    pub(crate) fn take_end(&mut self) -> Option<TurnEnd> {
        self.missed_periods = 0;
        lock(&self.end).take()
    }

    /// Returns `None` unless the state has had unknown fields in this turn.
    pub(super) fn take_footprint(&mut self) -> Option<Footprint> {
        self.footprint.take()
    }

    pub(crate) fn relocate(&mut self, node: Node) {
        self.node = node;
    }

    fn request(&self, end: TurnEnd) {
        let mut requested = lock(&self.end);
        *requested = requested.take().max(Some(end));
    }

    fn after_commit(&self, effect: impl Future<Output = Result<(), String>> + Send + 'static) {
        match current_gate() {
            Some(gate) => gate.hold(effect),
            None => self.fail("only the thread that runs a turn can send or spawn for it"),
        }
    }

    fn timer_message<R>(&self, name: &str, call: EntityCall<E, R>) -> Option<Blob> {
        let fail = |reason| self.fail(format!("cannot set the timer {name:?}: {reason}"));
        call.into_timer(self.key()).map_err(fail).ok()
    }
}

impl<E: Entity> StateOwner<E> for Turn<E> {
    const PACKED_BYTES_MAX: usize = PACKED_BYTES_MAX;

    fn unknown(&mut self) -> &mut Unknown {
        &mut self.unknown
    }

    fn note_change(&mut self, footprint: Footprint) {
        self.footprint.get_or_insert_default().join(footprint);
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
        f.debug_struct("Turn").field("key", &self.key).finish_non_exhaustive()
    }
}
