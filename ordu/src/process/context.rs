//! The context that a process runs in.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::wire::PackedState;
use ordu_core::{ChildId, FencingToken, Name, ProcessId, StartReason, StopReason, Time, WallTime};

use crate::call::Call;
use crate::call::route::Route;
use crate::encoding::Data;
use crate::encoding::loss::Loss;
use crate::encoding::preserved::Preserved;
use crate::instance::current::current_call;
use crate::merge::writer::{self, Writer};
use crate::node::Node;
use crate::node::layer::LayerSlot;
use crate::node::local::LocalProcess;
use crate::process::handle::Handle;
use crate::process::state::StateOwner;
use crate::process::timers::{self, PERIOD_MIN, Timer};
use crate::process::{Child, StartError};
use crate::telemetry::drops::Dropped;
use crate::telemetry::observer::{Observer, Reading};

/// Gives a process access to its environment, its identity, its clocks and its node.
///
/// A child receives a `Context<Self>`. An `async fn` without an environment can also take a plain
/// `Context`. An entity receives a [`Turn`](crate::Turn) instead.
///
/// # Example
///
/// ```
/// use std::time::Duration;
///
/// #[ordu::child]
/// async fn poller(host: String, cx: ordu::Context) {
///     println!("{} polls {host}", cx.process_id());
///     loop {
///         tokio::select! {
///             () = cx.sleep(Duration::from_secs(60)) => println!("polling {host}"),
///             _ = cx.stopped() => break,
///         }
///     }
/// }
/// ```
pub struct Context<P = ()> {
    local: LocalProcess,
    /// The fields of the received state that `P` lacks.
    preserved: Preserved,
    kind: PhantomData<fn() -> P>,
}

impl<P: Child> Context<P> {
    /// Returns the environment that was passed to [`NodeBuilder::child`](crate::NodeBuilder::child)
    /// on this node.
    pub fn env(&self) -> &P::Env {
        self.local.instance().kind().env()
    }

    /// Returns a handle to this child, or to this process if it is unsupervised. A method
    /// cannot await a call to its own process, but it can [send](Call::send_at_most_once) one.
    pub fn handle(&self) -> P::Handle {
        Handle::new(Route::of_process(&self.local), None).into()
    }

    pub(crate) fn local(&self) -> &LocalProcess {
        &self.local
    }

    pub(crate) fn relocate(&mut self, local: LocalProcess) {
        self.local = local;
    }

    /// Returns what attributes changes of the state to this process.
    pub(crate) fn writer(&self) -> Writer {
        let clock = self.clock();
        Writer::new(self.process_id(), move || clock.wall_time())
    }

    /// Runs `new`.
    pub(crate) async fn create(&mut self, args: P::Args) -> Result<P, StartError> {
        writer::set_creating(true);
        let created = P::create(args, self).await;
        writer::set_creating(false);
        created
    }

    /// Adds the state of a loser to `state`. Returns `false` if any part of it is lost.
    pub(crate) async fn merge(&mut self, state: &mut P, loser: &[u8]) -> bool {
        let Some(codec) = P::STATE else { return false };
        let Some(merge) = codec.merge else { return false };
        // Processes of two kinds can claim one name. That loses a state, but no type is wrong.
        if PackedState::decode(loser).is_ok_and(|packed| packed.kind() != P::KIND) {
            return false;
        }
        let report = |error| self.report_undecodable("a state to merge", &error);
        let Ok((other, preserved)) = codec.unpack(self.node(), loser).map_err(report) else {
            return false;
        };
        merge.run(state, other, self).await;
        self.preserved.covers(&preserved)
    }

    /// Reports at once if a method has changed a field that the code has misread.
    pub(super) fn check_misread(&mut self, state: &P) {
        if self.preserved.misread().is_some() {
            // `pack` also reports its own errors.
            self.pack(state, false).ok();
        }
    }
}

impl<P: Child> StateOwner<P> for Context<P> {
    const PACKED_BYTES_MAX: usize = STATE_BYTES_MAX;

    fn preserved(&mut self) -> &mut Preserved {
        &mut self.preserved
    }

    /// A child cannot roll a method back.
    fn note_overwritten(&mut self, loss: Loss) {
        self.node().record_misread(&format!(
            "{} has overwritten data, and this release {loss}",
            self.describe()
        ));
    }

    fn hides(&self, _: &str) -> bool {
        false
    }

    fn describe(&self) -> String {
        self.local.instance().describe()
    }
}

impl<P> AsRef<Node> for Context<P> {
    fn as_ref(&self) -> &Node {
        self.node()
    }
}

impl<P> Context<P> {
    pub(crate) fn new(local: LocalProcess) -> Self {
        Self { local, preserved: Preserved::default(), kind: PhantomData }
    }

    /// Returns the name of the child, if it has one.
    pub fn name(&self) -> Option<&Name> {
        self.local.instance().name()
    }

    /// Returns the id of the process.
    pub fn process_id(&self) -> &ProcessId {
        self.local.instance().id()
    }

    /// Returns the id of the child that the process runs; `None` if it runs no child.
    pub fn child_id(&self) -> Option<ChildId> {
        self.local.instance().start().map(|start| start.child)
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
        Clock::new(self.node())
    }

    /// Returns the monotonic time of this node. It has no meaning on another node.
    pub fn now(&self) -> Time {
        self.clock().now()
    }

    /// Returns the date and time of this node. It can jump, and differs between nodes. A node that
    /// uses entities returns [the time of the cluster](crate::Turn::wall_time).
    pub fn wall_time(&self) -> WallTime {
        self.clock().wall_time()
    }

    /// Waits for `duration`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only ends the wait. A new call waits for the whole `duration` again.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.clock().sleep(duration)
    }

    /// Returns when the caller of the current message stops waiting for the reply. Returns `None`
    /// outside a method, and if the message was sent without a call.
    pub fn deadline(&self) -> Option<Time> {
        current_call(|call| call.until)
    }

    /// Runs `task` concurrently with the process. The task is dropped when the process ends. If the
    /// task panics, the process fails.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.local.spawn(Box::pin(task), Dropped::BoundTask);
    }

    /// [Delivers](Call::deliver_at_most_once) `call` after `delay`. To reach an entity on a timer,
    /// let the timer call a method of this process, and await the call to the entity there.
    ///
    /// A timer moves with its child, and fires once, later by the time that the move has taken. It
    /// ends with the process in a crash, a restart or a lost conflict. It also stays behind in a
    /// move if you [hold its `Timer`](Timer), or if the child is an `async fn`.
    ///
    /// The start hook runs again after each move, and so does `new` of a `stateless` child. A timer
    /// that such a start sets replaces any that has moved here and has the same target, method and
    /// arguments. It also replaces those that the previous start has set for the same target and
    /// method. So the child gets each timer once.
    ///
    /// If a loop of timers passes through two methods, such as `poll` and `retry`, set its first
    /// timer in `new`. A start hook cannot tell a pending `retry` from any other timer, and would
    /// begin a second loop after the move.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use ordu::Context;
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Offer;
    ///
    /// #[ordu::child(kind = "offer")]
    /// impl Offer {
    ///     fn new(cx: &mut Context<Self>) -> Self {
    ///         cx.send_after(Duration::from_secs(60), cx.handle().expire());
    ///         Self
    ///     }
    ///
    ///     fn expire(&mut self, cx: &mut Context<Self>) {
    ///         cx.stop();
    ///     }
    /// }
    /// ```
    pub fn send_after<R: Data>(&self, delay: Duration, call: Call<R>) -> Timer {
        timers::set(&self.local, call.untyped(), delay, None)
    }

    /// Makes `call` once every `period`, for the first time after one period. A period is at least
    /// 1 ms. The next call waits for the previous one, so a slow process skips calls.
    ///
    /// The timer moves with its child like that of [`send_after`](Self::send_after). If the next
    /// process sets the same timer again, there is still one, and it keeps its rhythm. The periodic
    /// timers that a start sets replace all that the previous start has set.
    ///
    /// A call to another child is skipped if both children move while it is in the other's mailbox.
    pub fn send_every<R: Data>(&self, period: Duration, call: Call<R>) -> Timer {
        let period = period.max(PERIOD_MIN);
        timers::set(&self.local, call.untyped(), period, Some(period))
    }

    /// Ends the process normally after the current message, and runs its stop hook with
    /// [`StopReason::Finished`]. Unread calls fail as not handled. Unread one-way messages go to
    /// the next process if the child restarts, and otherwise count as
    /// [`dropped_messages`](crate::inspect::Stats::dropped_messages). A process that is an `async
    /// fn` is not polled again.
    ///
    /// A child starts again from its arguments, unless its [restart policy](crate::Restart) is
    /// `Transient` or `Temporary`.
    ///
    /// This ends only this process. If a partition or a freeze has left a second copy of the child
    /// on another node, that copy continues. So use `stop` when this copy has nothing left to do,
    /// such as an idle session. To close something for everyone, use
    /// [`terminate`](Self::terminate).
    pub fn stop(&self) {
        self.local.instance().end(None);
    }

    /// Ends the process like [`stop`](Self::stop), and terminates its child, whatever the restart
    /// policy. Every other copy of the child stops too, as soon as its node hears of that. Use this
    /// to close something on purpose, such as a room or a game. The stop hook runs with
    /// [`StopReason::Terminated`], after the nested children have stopped.
    ///
    /// This does not wait until another node knows of the end. If a crash of this node right
    /// afterwards must not bring the child back, let a caller await
    /// [`Handle::terminate`](crate::Handle::terminate) instead. A process that runs no child just
    /// stops.
    pub fn terminate(&self) {
        self.local.instance().end_with_child();
    }

    /// Ends the process with a failure after the current message. As after a panic, the stop hook
    /// does not run. A process that is an `async fn` is not polled again.
    pub fn fail(&self, reason: impl Into<String>) {
        self.local.instance().end(Some(reason.into()));
    }
}

/// Marks the contexts of children that are an `async fn`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has methods, so it cannot wait for its stop",
    label = "clean up in a method with `#[ordu(stop)]` instead"
)]
pub trait IsFunction {}

impl IsFunction for () {}

/// Returns the context for a function that takes a plain `Context`.
pub fn untyped<P>(Context { local, preserved, .. }: Context<P>) -> Context {
    Context { local, preserved, kind: PhantomData }
}

impl<P> Context<P> {
    /// Waits until a function is told to stop. The function should then clean up and return. It is
    /// dropped at the end of its grace period, except that a planned move waits for a transient or
    /// temporary function.
    ///
    /// A transient function that returns after this signal counts as interrupted, and starts again
    /// on its next node. If it has finished its work anyway, call [`Context::stop`] first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The request to stop stays in place, so a later call sees it too.
    pub async fn stopped(&self) -> StopReason
    where
        P: IsFunction,
    {
        self.local.instance().observe_stop().await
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
    layer: LayerSlot,
    runtime: Arc<dyn Runtime>,
    observer: Option<Arc<dyn Observer>>,
}

impl Clock {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            layer: node.layer_slot().clone(),
            runtime: Arc::clone(node.runtime()),
            observer: node.observer().cloned(),
        }
    }

    /// Returns the monotonic time of this node. It has no meaning on another node.
    pub fn now(&self) -> Time {
        self.observed().map_or_else(|| self.runtime.now(), |(now, _)| now)
    }

    /// Returns the date and time, like [`Context::wall_time`].
    pub fn wall_time(&self) -> WallTime {
        self.observed().map_or_else(|| self.cluster_time(), |(_, wall)| wall)
    }

    fn cluster_time(&self) -> WallTime {
        self.layer.get().wall_time(&*self.runtime)
    }

    fn observed(&self) -> Option<Reading> {
        Some(self.observer.as_ref()?.read_clock((self.runtime.now(), self.cluster_time())))
    }

    /// Waits for `duration`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only ends the wait. A new call waits for the whole `duration` again.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.runtime.sleep_until(self.runtime.now() + duration)
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Clock({})", self.now())
    }
}
