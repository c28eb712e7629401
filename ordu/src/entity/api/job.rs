//! The context that a job runs in.

use std::fmt;
use std::future::pending;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future;
use ordu_core::transport::BoxFuture;
use ordu_core::{Name, NameError};
use ordu_shards::{JobId, JobRun};
use tokio::sync::SetOnce;

use crate::encoding::arguments::Source;
use crate::encoding::codec::Codec;
use crate::encoding::message::{AnyData, Message, Value};
use crate::encoding::{Data, EncodingError};
use crate::entity::api::Entity;
use crate::entity::api::handle::EntityHandle;
use crate::entity::api::job_call::{JobCall, JobOutput};
use crate::entity::call::fence::JobFence;
use crate::entity::call::job_error::{JobError, JobResult};
use crate::entity::call::steps::{Begun, Steps};
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::decoder::take_arguments;
use crate::process::context::Clock;

/// One attempt of a job of the entity `E`.
///
/// A job is an `async fn` marked `#[ordu(job)]` and started by
/// [`Turn::start_job`](crate::Turn::start_job). It runs outside its entity's turns, so it can take
/// seconds or hours without blocking calls.
///
/// **A job can run more than once.** After an error, a panic, a crash or a deploy, it starts again
/// from the beginning. Put each effect into a [step](Self::step), which later attempts skip. A job
/// with a single effect can simply pass its [id](Self::id) to the service as an idempotency key.
///
/// # Example
///
/// ```
/// use ordu::{Job, JobId, JobResult, Turn};
///
/// # async fn charge(_: u64, _: JobId) -> std::io::Result<u64> { Ok(1) }
/// # async fn send_receipt(_: u64, _: JobId) -> std::io::Result<()> { Ok(()) }
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Order;
/// #[ordu::entity(kind = "order")]
/// impl Order {
///     fn pay(&mut self, cents: u64, cx: &mut Turn<Self>) {
///         cx.start_job("pay", cx.handle().settle(cents), None);
///     }
///
///     #[ordu(job)]
///     async fn settle(cents: u64, job: &Job<Self>) -> JobResult<()> {
///         // If the receipt cannot be sent, the next attempt skips the charge.
///         let payment = job.step("charge", async |key| Ok(charge(cents, key).await?)).await?;
///         job.step("receipt", async |key| Ok(send_receipt(payment, key).await?)).await
///     }
/// }
/// ```
pub struct Job<E> {
    scope: JobScope,
    entity: PhantomData<fn() -> E>,
}

/// The part of a [`Job`] that does not depend on its type.
pub(crate) struct JobScope {
    pub(crate) node: Node,
    /// Holds the environment.
    pub(crate) kind: Arc<Kind>,
    pub(crate) key: Name,
    pub(crate) run: JobRun,
    pub(crate) fence: Arc<JobFence>,
    pub(crate) steps: Arc<Steps>,
    pub(crate) notices: Arc<JobNotices>,
}

/// The signals that ask an attempt to end. They are separate because a job should give up when it
/// is cancelled, but not for a deploy.
#[derive(Default)]
pub(crate) struct JobNotices {
    cancellation: SetOnce<()>,
    leave: SetOnce<()>,
}

impl JobNotices {
    pub(crate) fn cancel(&self) {
        self.cancellation.set(()).ok();
    }

    pub(crate) fn leave(&self) {
        self.leave.set(()).ok();
    }

    pub(crate) fn has_any(&self) -> bool {
        self.cancellation.initialized() || self.leave.initialized()
    }
}

impl<E: Entity> Job<E> {
    pub(crate) fn new(scope: JobScope) -> Self {
        Self { scope, entity: PhantomData }
    }

    /// Returns the job's unique id, which is the same in every attempt. Use it as the idempotency
    /// key for requests to other services.
    ///
    /// If a timer or a message runs again after the restore of a backup, the job that it starts has
    /// the same id as before. If the entity has sent that message to itself, or if it is the
    /// outcome of a job, the job's arguments must be the same too, because such a loop can meet new
    /// work.
    ///
    /// **A direct call always starts its jobs with new ids.** So if a client retries a request that
    /// a restore has undone, an outside service does not recognize the repeated job.
    pub fn id(&self) -> JobId {
        self.scope.run.id
    }

    /// Runs `work` as the step `name`, and records its result. Later attempts get that result
    /// without running the work.
    ///
    /// `work` receives an idempotency key for outside services, which is the same in every attempt.
    /// It needs one, because a crash between the work and the record repeats the work.
    ///
    /// Steps are found by name, so they can run concurrently, and a release can add or reorder
    /// them. Steps that run concurrently finish in the same order in every attempt, so a race keeps
    /// its winner. To call an entity, use [`EntityCall::step`](crate::EntityCall::step) instead.
    ///
    /// That order does not cover waits that are not recorded. So if one branch of a race reads an
    /// entity outside a step, for example, the winner can change.
    ///
    /// ```
    /// use ordu::{Job, JobId, JobResult, OrFail};
    ///
    /// # async fn book(_: &str, _: JobId) -> std::io::Result<Result<u64, String>> { Ok(Ok(1)) }
    /// # async fn cancel(_: u64) -> std::io::Result<()> { Ok(()) }
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Trip;
    /// #[ordu::entity(kind = "trip")]
    /// impl Trip {
    ///     #[ordu(job)]
    ///     async fn arrange(job: &Job<Self>) -> JobResult<u64> {
    ///         let flight = job.step("flight", async |key| book("flight", key).await?.or_fail());
    ///         let flight = flight.await?;
    ///         let hotel = job.step("hotel", async |key| book("hotel", key).await?.or_fail());
    ///         let hotel = hotel.await;
    ///         if hotel.is_err() {
    ///             job.step("cancel flight", async |_| Ok(cancel(flight).await?)).await?;
    ///         }
    ///         hotel
    ///     }
    /// }
    /// ```
    ///
    /// Return a [`Redacted`](crate::Redacted) value to hide the result from support.
    ///
    /// A step costs one read and one commit, and counts as [progress](Self::progress). A job can
    /// have 4,096 steps, with names of up to 256 bytes, results of up to 2 MiB each, and 16 MiB
    /// of results in all. Beyond that, it ends with [`JobEnd::Broken`](crate::JobEnd::Broken).
    ///
    /// # Errors
    ///
    /// Returns only [final](JobError::Final) errors, which are recorded like results. After any
    /// other error, the step does not return: the attempt lets its other running steps finish, and
    /// is then retried. The same happens if an attempt uses a name twice, or cannot decode a
    /// recorded result. The job then counts as stuck until a release fixes that. Once the job
    /// [is cancelled](Self::is_cancelled), a new step ends the attempt instead of beginning.
    ///
    /// # Cancel safety
    ///
    /// A step that is dropped during its work is not recorded, and can be run again with the same
    /// key. If it is dropped after its work, its result may still be recorded, and using its name
    /// again fails the attempt. So put a timeout inside `work`, rather than around the step.
    ///
    /// A dropped step may have had its effect. If the job later returns a final error, its outcome
    /// is therefore [`InDoubt`](crate::JobOutcome::InDoubt) instead of `Failed`.
    pub async fn step<T: Data, X: Data, F: Future<Output = JobResult<T, X>>>(
        &self,
        name: impl AsRef<str>,
        work: impl FnOnce(JobId) -> F,
    ) -> JobResult<T, X> {
        let name = name.as_ref();
        let steps = &self.scope.steps;
        let result = async {
            let mut step = match steps.begin(name).await? {
                Begun::Recorded(result) => return steps.decode(name, &result),
                Begun::New(step) => step,
            };
            let result = match step.run(pin!(work(self.id().step_key(name)))).await {
                Ok(value) => Ok(value),
                Err(error) => Err(error.into_final(&format!("step {name:?}: "))?),
            };
            let encoded = step.encode(&result)?;
            step.record(encoded).await.map(|()| result)
        };
        let report = match result.await {
            Ok(result) => return result.map_err(JobError::Final),
            Err(report) => report,
        };
        steps.park(report).await;
        pending().await
    }

    /// Returns the name that the turn has given to the job.
    pub fn name(&self) -> &str {
        &self.scope.run.name
    }

    /// Returns the number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.scope.run.attempt
    }

    /// Returns the environment that was passed to
    /// [`NodeBuilder::entity`](crate::NodeBuilder::entity) on this node.
    pub fn env(&self) -> &E::Env {
        self.scope.kind.env()
    }

    /// Returns the key of the entity.
    pub fn key(&self) -> &Name {
        &self.scope.key
    }

    /// Returns the node that runs this attempt.
    pub fn node(&self) -> &Node {
        &self.scope.node
    }

    /// Returns a handle to the entity of the job. As with [`entity`](Self::entity), a call that can
    /// change it must be marked.
    ///
    /// If a newer attempt has started or the entity has been deleted, the call is rejected and this
    /// attempt ends.
    pub fn handle(&self) -> E::Handle {
        let handle = EntityHandle::new(self.node(), Ok(self.key().clone()));
        handle.fenced(Arc::clone(&self.scope.fence)).into()
    }

    /// Returns a handle to the entity `key` of any kind. A call that can change it must be a
    /// [step](crate::EntityCall::step), or be meant for
    /// [every attempt](crate::EntityCall::every_attempt).
    ///
    /// Ordu cannot check that in a task which the job spawns, if that task creates its own handle.
    /// The next attempt then repeats the writes of the task.
    pub fn entity<T: Entity>(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> T::Handle {
        EntityHandle::new(self.node(), Name::new(key)).into()
    }

    /// Returns the clock of the node.
    pub fn clock(&self) -> Clock {
        Clock::new(self.node())
    }

    /// Waits for `duration`, as the step `name`. The end is recorded first, so a later attempt only
    /// waits for the rest, even after a crash or a deploy. The entity keeps handling calls, and the
    /// wait counts as [progress](Self::progress).
    ///
    /// A sleep can race with steps, and has the rules for names and the limits of a
    /// [step](Self::step). It costs one commit, and a second one if it ends in such a race. Its end
    /// is a wall time, so an attempt on a node with another clock is off by that difference.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use ordu::{Job, JobResult};
    /// # async fn is_converted() -> JobResult<bool> { Ok(true) }
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Video;
    /// # #[ordu::entity(kind = "video")]
    /// # impl Video {
    /// #[ordu(job)]
    /// async fn convert(job: &Job<Self>) -> JobResult<()> {
    ///     for round in 0.. {
    ///         if job.step(format!("poll {round}"), |_| is_converted()).await? {
    ///             break;
    ///         }
    ///         job.sleep(format!("wait {round}"), Duration::from_secs(30)).await;
    ///     }
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only ends the wait. A new call with the same name waits for the rest.
    pub async fn sleep(&self, name: impl AsRef<str>, duration: Duration) {
        let steps = &self.scope.steps;
        if let Err(report) = steps.sleep(name.as_ref(), duration).await {
            steps.park(report).await;
            pending().await
        }
    }

    /// Like [`sleep`](Self::sleep), but records nothing, so **each attempt waits again**. Use it
    /// within the work of a step, or to pace a loop that has no steps.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only ends the wait. A new call waits for the whole `duration` again.
    pub fn delay(&self, duration: Duration) -> BoxFuture<()> {
        let clock = self.clock();
        let fence = Arc::clone(&self.scope.fence);
        let end = clock.now() + duration;
        Box::pin(async move {
            let _waiting = fence.wait_on_purpose();
            clock.sleep(end.since(clock.now())).await;
        })
    }

    /// Restarts the [timeout of this attempt](JobCall::attempt_timeout). It writes nothing, so call
    /// it regularly in long work. A finished [step](Self::step) and a completed call to
    /// [its entity](Self::handle) count too.
    pub fn progress(&self) {
        self.scope.fence.note_progress();
    }

    /// Returns whether the job has been cancelled or has passed its deadline. It will not be
    /// retried, and begins no new step. But if this attempt returns a result within its
    /// [grace period](JobCall::grace), the entity still receives it.
    pub fn is_cancelled(&self) -> bool {
        self.scope.notices.cancellation.initialized()
    }

    /// Completes once [`is_cancelled`](Self::is_cancelled) returns `true`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The job stays cancelled, so a later call completes at once.
    pub async fn cancelled(&self) {
        self.scope.notices.cancellation.wait().await;
    }

    /// Returns whether the node is shutting down, and will soon drop this attempt. A long job
    /// should then return a [`JobError::Retry`], which restarts it on
    /// another node right away.
    pub fn is_node_leaving(&self) -> bool {
        self.scope.notices.leave.initialized()
    }

    /// Completes once [`is_node_leaving`](Self::is_node_leaving) returns `true`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The notice stays in place, so a later call sees it too.
    pub async fn node_leaving(&self) {
        self.scope.notices.leave.wait().await;
    }
}

impl<E> AsRef<Node> for Job<E> {
    fn as_ref(&self) -> &Node {
        &self.scope.node
    }
}

impl<E> fmt::Debug for Job<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JobScope { key, run, .. } = &self.scope;
        f.debug_struct("Job").field("key", key).field("id", &run.id).finish_non_exhaustive()
    }
}

/// A job of the entity `E`. The implementing type contains the arguments.
pub trait JobMethod<E: Entity>: Data {
    /// The name in the store, which must differ from those of the other jobs.
    const NAME: &'static str;

    /// Like [`Method::REDACTED`](crate::internal::manual::Method::REDACTED).
    const REDACTED: &'static [&'static str] = &[];

    /// Like [`Method::REMOVED`](crate::internal::manual::Method::REMOVED).
    const REMOVED: &'static [&'static str] = &[];

    /// What an attempt returns.
    type Output: JobOutput;

    /// Runs one attempt.
    fn run(self, job: &Job<E>) -> impl Future<Output = Self::Output> + Send;
}

impl<E: Entity> EntityHandle<E> {
    /// Names a job that is [written by hand](crate::internal::manual).
    #[doc(hidden)]
    pub fn job<M: JobMethod<E>>(
        &self,
        arguments: M,
    ) -> JobCall<E, <M::Output as JobOutput>::Outcome> {
        let message = Message::Moved(const { &(E::KIND, M::NAME) }, Box::new(arguments));
        JobCall::new(self.key().cloned(), message)
    }
}

/// An attempt that has its arguments. Its result and its final error are both outcomes.
pub(crate) type JobFuture<'a> = future::BoxFuture<'a, JobResult<AnyOutcome, AnyOutcome>>;

pub(crate) type AnyOutcome = Box<dyn AnyData>;

type Begin<E> = for<'a> fn(Value, &'a Job<E>) -> Result<JobFuture<'a>, EncodingError>;

/// An entry of [`Entity::JOBS`].
pub struct JobHandler<E> {
    pub(crate) name: &'static str,
    pub(crate) redacted: &'static [&'static str],
    pub(crate) begin: Begin<E>,
    pub(crate) arguments: Codec,
}

impl<E: Entity> JobHandler<E> {
    /// Returns the entry for the job `M`.
    pub const fn of<M: JobMethod<E>>() -> Self {
        let begin: Begin<E> = |arguments, job| {
            let codec = const { &Codec::of::<M>().with_removed(M::REMOVED) };
            let arguments: M = take_arguments(job.node(), arguments, codec, None, Source::Store)?;
            Ok(Box::pin(async move {
                let erase = |outcome| Box::new(outcome) as AnyOutcome;
                let outcome = arguments.run(job).await.into_outcome();
                outcome.map(erase).map_err(|error| error.map_final(erase))
            }))
        };
        let arguments = Codec::of::<M>().with_removed(M::REMOVED);
        Self { name: M::NAME, redacted: M::REDACTED, begin, arguments }
    }
}

impl<E> fmt::Debug for JobHandler<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobHandler").field("name", &self.name).finish_non_exhaustive()
    }
}
