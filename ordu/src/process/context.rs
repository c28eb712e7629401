//! The context that a process runs in.

use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, Aborted, abortable, select};
use ordu_core::messages::TraceContext;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{
    Blob, CallError, ChildId, FencingToken, Name, ProcessId, StartReason, StopReason, Time,
    WallTime,
};

use crate::call::Call;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::unknown::Unknown;
use crate::encoding::{Data, EncodingError};
use crate::instance::current::{current_call, current_gate};
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::local::LocalProcess;
use crate::process::Process;
use crate::process::durable::{Durable, DurableTimer, TurnEnd};
use crate::process::handle::Handle;
use crate::telemetry::drops::Dropped;
use crate::telemetry::observer::{Activity, Fact, Observer, Reading, Watch};
use crate::telemetry::repeats::counted;
use crate::util::panics::catch_future;

/// The minimum period of a timer, so that a timer cannot keep a thread busy.
const PERIOD_MIN: Duration = Duration::from_millis(1);

/// How long the message of a timer waits for room in a mailbox.
const TIMER_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// Gives a process access to its environment, its identity, its clocks and its node.
///
/// The methods of a type `P` receive a `Context<P>`. An `async fn` receives a `Context`.
pub struct Context<P = ()> {
    local: LocalProcess,
    /// The fields of the received state that `P` lacks.
    unknown: Unknown,
    durable: Option<Box<Durable>>,
    kind: PhantomData<fn() -> P>,
}

impl<P: Process> Context<P> {
    /// Returns the environment that [`NodeBuilder::kind`](crate::NodeBuilder::kind) has received on
    /// this node.
    pub fn env(&self) -> &P::Env {
        self.local.instance().kind().env()
    }

    /// Returns a handle to this child or entity, or to this process if it is unsupervised. A method
    /// cannot await a call to its own process, but it can [send](Call::send) one.
    pub fn handle(&self) -> P::Handle {
        match self.entity() {
            Some(entity) => Handle::to(self.node(), entity).into(),
            None => Handle::new(Route::of_process(&self.local), None).into(),
        }
    }

    /// Makes `call` to this entity after `delay` by the wall clock, and replaces an earlier timer
    /// called `name`. The timer commits with the turn, and wakes the entity. It fires late after an
    /// outage. If its turn fails, it fires again after 1 s, 2 s, and so on up to 5 minutes.
    ///
    /// Any process but an entity [fails](Context::fail); it has
    /// [`send_after`](Context::send_after).
    pub fn set_timer<R: Data>(&mut self, name: &str, delay: Duration, call: Call<R>) {
        self.add_timer(name, delay, false, call);
    }

    /// Like [`set_timer`](Self::set_timer), once in every `period` of at least 1 ms. If the timer
    /// exists with this period, it keeps its schedule. A late timer fires once, and reports the
    /// [missed periods](Self::missed_periods).
    pub fn set_periodic_timer<R: Data>(&mut self, name: &str, period: Duration, call: Call<R>) {
        self.add_timer(name, period.max(PERIOD_MIN), true, call);
    }

    /// Removes the timer `name` of this entity, if it exists. It does not fire after this turn.
    pub fn cancel_timer(&mut self, name: &str) {
        self.durable.iter_mut().for_each(|durable| durable.cancel_timer(name));
    }

    /// Returns how many periods the timer of this turn has skipped; 0 in other turns.
    pub fn missed_periods(&self) -> u64 {
        self.durable.as_ref().map_or(0, |durable| durable.missed)
    }

    /// Deletes the state and the timers of this entity with this turn. The next message finds a new
    /// value. Any other process [fails](Context::fail).
    pub fn delete(&mut self) {
        match &self.durable {
            Some(durable) => durable.request(TurnEnd::Delete),
            None => self.fail("only an entity can delete itself; use `stop`"),
        }
    }

    fn add_timer<R: Data>(&mut self, name: &str, delay: Duration, repeats: bool, call: Call<R>) {
        let own = self.entity().ok_or_else(|| "only an entity has durable timers".to_owned());
        let delay = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        let due = WallTime::from_millis(self.wall_time().as_millis().saturating_add(delay));
        let (name, period_ms) = (name.to_owned(), repeats.then_some(delay));
        match own.and_then(|own| call.into_timer(&own)) {
            Ok(message) => self.durable().set_timer(DurableTimer { name, due, period_ms, message }),
            Err(reason) => self.fail(format!("cannot set the timer {name:?}: {reason}")),
        }
    }

    pub(crate) fn of_entity(shard: LocalProcess, durable: Durable) -> Self {
        Self { durable: Some(Box::new(durable)), ..Self::new(shard) }
    }

    pub(crate) fn relocate(&mut self, local: LocalProcess) {
        self.local = local;
    }

    pub(crate) fn forget_unknown(&mut self) {
        self.unknown = Unknown::default();
    }

    pub(crate) fn durable(&mut self) -> &mut Durable {
        self.durable.as_mut().expect("the process is an entity")
    }

    fn entity(&self) -> Option<To> {
        Some(To::Entity(P::KIND.to_owned(), self.durable.as_ref()?.key().clone()))
    }

    pub(crate) fn describe(&self) -> String {
        match &self.durable {
            Some(durable) => format!("entity {} of kind {:?}", durable.key(), P::KIND),
            None => self.local.instance().describe(),
        }
    }

    /// Shows in the node's health that the process cannot decode `what`. Returns that text.
    pub(crate) fn report_undecodable(&self, what: &str, error: &EncodingError) -> String {
        self.node().record_undecodable(format!("{what} of {}: {error}", self.describe()))
    }

    /// Encodes `state` for other processes. With `must_decode`, an unreadable result is an error.
    pub(crate) fn pack(
        &mut self,
        state: &P,
        must_decode: bool,
    ) -> Result<Option<Blob>, EncodingError> {
        let Some(codec) = P::STATE else { return Ok(None) };
        let report = |cx: &Self, error: &_| drop(cx.report_undecodable("the state", error));
        let known = codec.encode(state).inspect_err(|error| report(self, error))?;
        self.follow(&known);
        let encoded = self.unknown.restore().unwrap_or(known);
        if must_decode {
            codec.check(self.node(), &encoded).inspect_err(|error| report(self, error))?;
        }
        Ok(Some(codec.pack(self.node(), state, encoded)))
    }

    pub(crate) fn unpack(&mut self, packed: &[u8]) -> Result<P, EncodingError> {
        let codec = P::STATE.ok_or_else(|| EncodingError::of::<P>("this code keeps no state"))?;
        let (state, unknown) = codec.unpack(self.node(), packed)?;
        self.unknown = unknown;
        Ok(state)
    }

    /// Adds the state of a loser to `state`. Returns `false` if any part of it is lost.
    pub(crate) fn merge(&mut self, state: &mut P, loser: &[u8]) -> bool {
        let Some((merge, codec)) = P::STATE.and_then(|of| Some((of.merge?, of))) else {
            return false;
        };
        let report = |error| self.report_undecodable("a state to merge", &error);
        let Ok((other, unknown)) = codec.unpack(self.node(), loser).map_err(report) else {
            return false;
        };
        merge(state, other);
        self.unknown.covers(&unknown)
    }

    /// Lets the unknown fields follow the parts of `state` that a method has moved or removed.
    pub(super) fn track_unknown(&mut self, state: &P) {
        if let Some(codec) = P::STATE.filter(|_| self.unknown.is_nested())
            && let Ok(known) = codec.encode(state)
        {
            self.follow(&known);
        }
    }

    fn follow(&mut self, known: &[u8]) {
        if let Some(what) = self.unknown.follow(known) {
            let reason = format!("{} {what}", self.describe());
            self.node().reporter().symptoms().add_unknown_field(self.now(), &reason);
            counted!(
                self.node().reporter().repeats(),
                warn,
                "cannot keep an unknown field in its place",
                reason
            );
        }
    }
}

impl<P> Context<P> {
    pub(crate) fn new(local: LocalProcess) -> Self {
        Self { local, unknown: Unknown::default(), durable: None, kind: PhantomData }
    }

    /// Returns the key of the entity, or the name of the child if it has one.
    pub fn name(&self) -> Option<&Name> {
        self.durable.as_deref().map(Durable::key).or(self.local.instance().name())
    }

    /// Returns the id of the process. An entity gets that of its shard.
    pub fn process_id(&self) -> &ProcessId {
        self.local.instance().id()
    }

    /// Returns the id of the child that the process runs; `None` if it runs no child.
    pub fn child_id(&self) -> Option<ChildId> {
        self.local.instance().start().filter(|_| self.durable.is_none()).map(|start| start.child)
    }

    /// Returns why the process was started.
    pub fn start_reason(&self) -> StartReason {
        self.local.instance().start().map_or(StartReason::Fresh, |start| start.reason)
    }

    /// Returns the fencing token of the lease that the process runs under; `None` if its supervisor
    /// is not [exclusive](crate::SupervisorConfig::exclusive), or if the process is unsupervised.
    ///
    /// A process is not polled after its lease has expired, but its writes can still reach a store
    /// later, for example from a socket buffer, from a destructor, or from code that blocks.
    /// Therefore send the token with every write. The store must remember the highest token for
    /// each child, and reject writes with a lower token.
    ///
    /// The token does not change while the process runs. Each new process of the child has a higher
    /// token, so its first write makes the store reject all writes of earlier processes.
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.local.instance().start()?.lease.map(|lease| lease.token)
    }

    /// Returns when the lease of an exclusive child ends unless it is renewed, on the clock of
    /// [`now`](Self::now). Returns `None` for other processes. Code that blocks can check here
    /// whether it has enough time left.
    pub fn lease_expiry(&self) -> Option<Time> {
        self.local.instance().lease_expiry()
    }

    /// Returns the node that the process runs on, with its registries and supervisors.
    pub fn node(&self) -> &Node {
        self.local.node()
    }

    /// Returns the clock of the process, which can be moved into other tasks.
    pub fn clock(&self) -> Clock {
        let node = self.node();
        Clock { runtime: Arc::clone(node.runtime()), observer: node.observer().cloned() }
    }

    /// Returns the monotonic time of this node. It has no meaning on another node.
    pub fn now(&self) -> Time {
        self.clock().now()
    }

    /// Returns the date and time by the clock of this node. It can jump, and differs between nodes.
    pub fn wall_time(&self) -> WallTime {
        self.clock().wall_time()
    }

    /// Waits for `duration`.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.clock().sleep(duration)
    }

    /// Returns when the caller of the current message stops waiting for the reply. Returns `None`
    /// outside a method, and if the message was sent without a call.
    pub fn deadline(&self) -> Option<Time> {
        current_call(|call| call.until)
    }

    /// Returns the position of the current call in a distributed trace, if the caller has set it
    /// ([`Call::trace`](crate::Call::trace)). Returns `None` outside a method.
    pub fn trace(&self) -> Option<TraceContext> {
        current_call(|call| call.trace()).flatten()
    }

    /// Runs `task` concurrently with the process. The task is dropped when the process ends. If the
    /// task panics, the process fails.
    ///
    /// The task of an entity begins after the commit of the turn, and ends when the entity sleeps.
    /// Its panic is only logged.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        spawn(&self.local, self.durable.as_deref(), Box::pin(task));
    }

    /// [Delivers](Call::deliver) `call` after `delay`. The timer ends with the process, also in a
    /// move, so set it again in the start hook.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use ordu::Context;
    ///
    /// #[derive(Default)]
    /// struct Offer;
    ///
    /// #[ordu::process(kind = "offer", stateless)]
    /// impl Offer {
    ///     #[ordu(start)]
    ///     fn start(&mut self, cx: &mut Context<Self>) {
    ///         cx.send_after(Duration::from_secs(60), cx.handle().expire());
    ///     }
    ///
    ///     fn expire(&mut self, cx: &mut Context<Self>) {
    ///         cx.stop();
    ///     }
    /// }
    /// ```
    pub fn send_after<R: Data>(&self, delay: Duration, call: Call<R>) -> Timer {
        let (expiry, activity) = (self.sleep(delay), self.timer_activity(delay, &call));
        let local = self.local.clone();
        let (timer, registration) = AbortHandle::new_pair();
        self.spawn(async move {
            // The task of an entity begins only if its turn commits.
            let watch =
                Watch::begin(local.node().observer(), || activity.map(|activity| *activity));
            let delivery = async {
                expiry.await;
                watch.note(|| Fact::Settled);
                call.timeout(TIMER_TIMEOUT).deliver().await
            };
            report_timer(&local, Abortable::new(delivery, registration).await);
            watch.note(|| Fact::Settled);
        });
        Timer(timer)
    }

    /// Returns the activity of a timer by which an entity calls itself, if the node is observed.
    fn timer_activity<R: Data>(&self, delay: Duration, call: &Call<R>) -> Option<Box<Activity>> {
        let runtime = self.node().runtime();
        let key = self.node().observer().and(self.durable.as_deref())?.key().clone();
        let (kind, message) = call.for_entity(&key)?;
        let set_at = (runtime.now(), runtime.wall());
        Some(Box::new(Activity::Timer { kind, key, message, delay, set_at }))
    }

    /// Makes `call` once every `period`, for the first time after one period. A period is at least
    /// 1 ms. The timer ends with the process.
    ///
    /// The next call waits for the previous one, so a slow process skips calls. It also skips one
    /// if its mailbox is full.
    pub fn send_every<R: Data>(&self, period: Duration, call: Call<R>) -> Timer {
        let (timer, handle) =
            abortable(call.untyped().repeat(period.max(PERIOD_MIN), self.local.clone()));
        let local = self.local.clone();
        self.spawn(async move { report_timer(&local, timer.await) });
        Timer(handle)
    }

    /// Ends the process normally after the current message. Unread calls return to their callers
    /// as not handled, and [`Node::dropped_messages`] counts the other unread messages. A process
    /// that is an `async fn` is not polled again.
    ///
    /// A child starts again from its arguments, unless its [restart policy](crate::Restart) is
    /// `Transient` or `Temporary`. An entity commits its turn, and goes to sleep.
    pub fn stop(&self) {
        match &self.durable {
            Some(durable) => durable.request(TurnEnd::Sleep),
            None => self.local.instance().end(None),
        }
    }

    /// Ends the process with a failure after the current message. A process that is an `async fn`
    /// is not polled again. An entity discards its turn.
    pub fn fail(&self, reason: impl Into<String>) {
        match &self.durable {
            Some(durable) => durable.request(TurnEnd::Fail(reason.into())),
            None => self.local.instance().end(Some(reason.into())),
        }
    }
}

fn spawn(local: &LocalProcess, durable: Option<&Durable>, task: BoxFuture<()>) {
    if let (Some(durable), Some(gate)) = (durable, current_gate()) {
        let asleep = durable.asleep();
        let node = local.node().clone();
        let task = Box::pin(async move {
            let run = async { drop(select(pin!(asleep), task).await) };
            if let Err(text) = catch_future(run).await {
                counted!(node.reporter().repeats(), warn, "a task of an entity panicked", text);
            }
        });
        let runtime = Arc::clone(local.node().runtime());
        return gate.hold(async move { runtime.spawn(task) });
    }
    local.spawn(task, Dropped::BoundTask);
}

fn report_timer(local: &LocalProcess, outcome: Result<Result<(), CallError>, Aborted>) {
    if let Ok(Err(error)) = outcome {
        local.report_drop(Dropped::Message, &format!("a timer could not send it: {error}"), 1);
    }
}

impl Context {
    /// Returns the arguments that the child was started with.
    ///
    /// # Errors
    ///
    /// Fails if the arguments are of another type.
    pub fn args<A: Data>(&self) -> Result<A, EncodingError> {
        decode_on(self.node(), &self.local.instance().args())
    }

    /// Waits until the process is told to stop. The function should then clean up and return. It is
    /// dropped at the end of its grace period.
    pub async fn stopped(&self) -> StopReason {
        self.local.instance().stop_requested().await
    }
}

impl<P> fmt::Debug for Context<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("process", self.process_id()).finish_non_exhaustive()
    }
}

/// The clock of a process: real, or virtual in a simulation.
#[derive(Clone)]
pub struct Clock {
    runtime: Arc<dyn Runtime>,
    observer: Option<Arc<dyn Observer>>,
}

impl Clock {
    /// Returns the monotonic time of this node. It has no meaning on another node.
    pub fn now(&self) -> Time {
        self.observed().map_or_else(|| self.runtime.now(), |(now, _)| now)
    }

    /// Returns the date and time, like [`Context::wall_time`].
    pub fn wall_time(&self) -> WallTime {
        self.observed().map_or_else(|| self.runtime.wall(), |(_, wall)| wall)
    }

    fn observed(&self) -> Option<Reading> {
        Some(self.observer.as_ref()?.read_clock((self.runtime.now(), self.runtime.wall())))
    }

    /// Waits for `duration`.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.runtime.sleep_until(self.runtime.now() + duration)
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Clock({})", self.now())
    }
}

/// A timer of a process, from [`Context::send_after`] or [`Context::send_every`]. Dropping this
/// value does not cancel the timer.
#[derive(Clone, Debug)]
pub struct Timer(AbortHandle);

impl Timer {
    /// Cancels the timer. A message that is already in the mailbox still arrives.
    pub fn cancel(&self) {
        self.0.abort();
    }
}
