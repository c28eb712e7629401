//! The context that a process runs in.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use ordu_core::messages::TraceContext;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{
    Blob, CallError, ChildId, CopyError, FencingToken, Name, ProcessId, RequestError, StartReason,
    StopReason, Time, WallTime,
};

use crate::call::Call;
use crate::call::route::Route;
use crate::copies::SAVE_TIMEOUT;
use crate::current::current_call;
use crate::encoding::unknown::Unknown;
use crate::encoding::{Data, EncodingError};
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::instance::Instance;
use crate::operation::Operation;
use crate::process::Process;
use crate::process::handle::Handle;

/// The minimum period of a timer, so that a timer cannot keep a thread busy.
const PERIOD_MIN: Duration = Duration::from_millis(1);

/// How long the message of a timer waits for room in a mailbox.
const TIMER_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// Gives a process access to its environment, its identity, its clocks and its node.
///
/// The methods of a type `P` receive a `Context<P>`. An `async fn` receives a `Context`.
pub struct Context<P = ()> {
    instance: Arc<Instance>,
    /// The fields of the received state that `P` lacks.
    unknown: Unknown,
    kind: PhantomData<fn() -> P>,
}

impl<P: Process> Context<P> {
    /// Returns the environment that [`NodeBuilder::kind`](crate::NodeBuilder::kind) has received on
    /// this node.
    pub fn env(&self) -> &P::Env {
        self.instance.kind.env()
    }

    /// Returns a handle to this child, or to this process if it is unsupervised. A method cannot
    /// await a call to its own process, but it can [send](Call::send) one.
    pub fn handle(&self) -> P::Handle {
        Handle::new(Route::of_instance(&self.instance), None).into()
    }

    /// Saves `state`, which is `self` in a method, in the [copies](crate::Copies) of the child.
    /// Returns the number of other members that have stored it. An unchanged state is not sent
    /// again. Default timeout: 10 s.
    pub fn save_copy(&mut self, state: &P) -> Operation<Result<usize, CopyError>> {
        let (instance, state) = (Arc::clone(&self.instance), self.pack(state, true));
        Operation::new((), SAVE_TIMEOUT, |(), timeout| async move {
            instance.save_copy(state.map_err(RequestError::from)?, timeout).await
        })
    }

    /// Returns the age of the copy from which this process has started, by the wall clocks. Returns
    /// `None` if there was no copy, or if the previous process has passed on its final state.
    /// [`Context::start_reason`] distinguishes these cases.
    pub fn copy_age(&self) -> Option<Duration> {
        self.instance.start.as_ref()?.copy_age
    }

    /// Encodes `state` for other processes. With `must_decode`, an unreadable result is an error.
    pub(super) fn pack(
        &mut self,
        state: &P,
        must_decode: bool,
    ) -> Result<Option<Blob>, EncodingError> {
        let (Some(codec), node) = (P::STATE, &self.instance.node) else { return Ok(None) };
        let report = |error: &_| drop(self.instance.report_undecodable("the state", error));
        let known = codec.encode(state).inspect_err(report)?;
        follow(&mut self.unknown, &known, &self.instance);
        let encoded = self.unknown.restore().unwrap_or(known);
        if must_decode {
            codec.check(node, &encoded).inspect_err(report)?;
        }
        Ok(Some(codec.pack(node, state, encoded)))
    }

    pub(super) fn unpack(&mut self, packed: &[u8]) -> Result<P, EncodingError> {
        let codec = P::STATE.ok_or_else(|| EncodingError::of::<P>("this code keeps no state"))?;
        let (state, unknown) = codec.unpack(self.node(), packed)?;
        self.unknown = unknown;
        Ok(state)
    }

    /// Adds the state of a loser to `state`. Returns `false` if any part of it is lost.
    pub(super) fn merge(&mut self, state: &mut P, loser: &[u8]) -> bool {
        let Some((merge, codec)) = P::STATE.and_then(|of| Some((of.merge()?, of))) else {
            return false;
        };
        let report = |error| self.instance.report_undecodable("a state to merge", &error);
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
            follow(&mut self.unknown, &known, &self.instance);
        }
    }
}

fn follow(unknown: &mut Unknown, known: &[u8], instance: &Instance) {
    if let Some(what) = unknown.follow(known) {
        let (shared, reason) = (&instance.node.shared, format!("{} {what}", instance.describe()));
        shared.symptoms.add_unknown_field(shared.runtime.now(), &reason);
    }
}

impl<P> Context<P> {
    pub(crate) fn new(instance: Arc<Instance>) -> Self {
        Self { instance, unknown: Unknown::default(), kind: PhantomData }
    }

    /// Returns the name of the child that the process runs, if it has one.
    pub fn name(&self) -> Option<&Name> {
        self.instance.name()
    }

    /// Returns the id of the process.
    pub fn process_id(&self) -> &ProcessId {
        &self.instance.process
    }

    /// Returns the id of the child that the process runs; `None` if the process is unsupervised.
    pub fn child_id(&self) -> Option<ChildId> {
        self.instance.start.as_ref().map(|start| start.child)
    }

    /// Returns why the process was started.
    pub fn start_reason(&self) -> StartReason {
        self.instance.start.as_ref().map_or(StartReason::Fresh, |start| start.reason)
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
        self.instance.start.as_ref()?.lease.map(|lease| lease.token)
    }

    /// Returns the node that the process runs on, with its registries and supervisors.
    pub fn node(&self) -> &Node {
        &self.instance.node
    }

    /// Returns the clock of the process, which can be moved into other tasks.
    pub fn clock(&self) -> Clock {
        Clock { runtime: Arc::clone(&self.instance.node.shared.runtime) }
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
    /// outside a method, and if the message was sent without a
    /// call.
    pub fn deadline(&self) -> Option<Time> {
        current_call(|call| call.until)
    }

    /// Returns the position of the current call in a distributed trace, if the caller has set it
    /// ([`Call::trace`](crate::Call::trace)). Returns `None` outside
    /// a method.
    pub fn trace(&self) -> Option<TraceContext> {
        current_call(|call| call.trace()).flatten()
    }

    /// Runs `task` concurrently with the process. The task is dropped when the process ends. If the
    /// task panics, the process fails.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (instance, task) = (Arc::clone(&self.instance), Box::pin(task));
        self.instance.node.shared.runtime.spawn(Box::pin(async move {
            if let Some(Err(text)) = instance.guarded(task).await {
                instance.end(Some(format!("a task of the process panicked: {text}")));
            }
        }));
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
        let expiry = self.sleep(delay);
        self.start_timer(async move {
            expiry.await;
            call.timeout(TIMER_TIMEOUT).deliver().await
        })
    }

    /// Makes `call` once every `period`, for the first time after one period. A period is at least
    /// 1 ms. The timer ends with the process.
    ///
    /// The next call waits for the previous one, so a slow process skips calls. It also skips one
    /// if its mailbox is full.
    pub fn send_every<R: Data>(&self, period: Duration, call: Call<R>) -> Timer {
        self.start_timer(call.repeat(period.max(PERIOD_MIN)))
    }

    fn start_timer(
        &self,
        timer: impl Future<Output = Result<(), CallError>> + Send + 'static,
    ) -> Timer {
        let (timer, handle) = abortable(timer);
        self.spawn(async move {
            if let Ok(Err(error)) = timer.await {
                tracing::warn!(%error, "a timer could not send its message");
            }
        });
        Timer(handle)
    }

    /// Ends the process normally after the current message. Unread calls return to their callers
    /// as not handled, and [`Node::dropped_messages`] counts the other unread messages. A process
    /// that is an `async fn` is not polled again.
    ///
    /// A child starts again from its arguments, unless its [restart policy](crate::Restart) is
    /// `Transient` or `Temporary`.
    pub fn stop(&self) {
        self.instance.end(None);
    }

    /// Ends the process with a failure after the current message. A process that is an `async fn`
    /// is not polled again.
    pub fn fail(&self, reason: impl Into<String>) {
        self.instance.end(Some(reason.into()));
    }
}

impl Context {
    /// Returns the arguments that the child was started with.
    ///
    /// # Errors
    ///
    /// Fails if the arguments are of another type.
    pub fn args<A: Data>(&self) -> Result<A, EncodingError> {
        decode_on(self.node(), &self.instance.args())
    }

    /// Waits until the process is told to stop. The function should then clean up and return. It is
    /// dropped at the end of its grace period.
    pub async fn stopped(&self) -> StopReason {
        self.instance.stop_requested().await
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
}

impl Clock {
    /// Returns the monotonic time of this node. It has no meaning on another node.
    pub fn now(&self) -> Time {
        self.runtime.now()
    }

    /// Returns the date and time, like [`Context::wall_time`].
    pub fn wall_time(&self) -> WallTime {
        self.runtime.wall()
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
