//! Calls of the methods of entities.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::messages::AnswerWhen;
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, Name, NameError, RequestError};
use ordu_shards::{
    self as machine, Action, EncodedCall, EntityError, EntityName, JobReport, NotRunCause,
    UnknownCause,
};

use crate::call::deployment;
use crate::call::options::CallOptions;
use crate::call::simulation::simulate;
use crate::encoding::message::Message;
use crate::encoding::{Data, EncodingError, encode};
use crate::entity::call::fence::JobFence;
use crate::entity::call::job_error::{JobError, JobResult};
use crate::entity::call::origin::{CallOrigin, check_write};
use crate::entity::call::route::{self, Query};
use crate::entity::store::Key;
use crate::node::Node;
use crate::node::decoder::{decode_on, encode_for_store};
use crate::node::shard_kind::ShardKind;
use crate::telemetry::observer::{Activity, Fact, Watch};
use crate::telemetry::spans;

/// The default timeout of a call from a job. It is long enough to survive a failover, because an
/// error would restart the whole job.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);

const ONLY_READS_ARE_STALE: &str =
    "only an awaited read without an idempotency key can be stale; remove `max_staleness`";

/// A call of a method of the entity `E`, with the reply `R`.
///
/// Await it for the reply, or [`send`](Self::send) it. Within a turn, you can only await read-only
/// methods. Pass other calls to [`Turn::send`](crate::Turn::send), [`Turn::ask`](crate::Turn::ask)
/// or a [timer](crate::Turn::set_timer). Within a job, mark a call that can change an entity as a
/// [`step`](Self::step), or with [`every_attempt`](Self::every_attempt).
///
/// If the method returns `Ok`, or no `Result` at all, its turn has committed. If it returns `Err`,
/// the turn was rolled back, and the caller gets that error as the reply. The call survives a crash
/// of the entity's node: the caller's node retries it until the timeout, and it takes effect at
/// most once. An [`EntityError`] says whether it has not run, was rolled back, or may have run.
///
/// The encoded arguments and the encoded reply can each have 3,068 KiB.
///
/// # Example
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::entity(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { self.items.push(item); 1 } }
/// async fn add_tea(cart: CartHandle, request_id: &str) -> Result<usize, ordu::EntityError> {
///     // If the client repeats its request, the tea is still added only once.
///     cart.add("tea".into()).idempotency_key(request_id).await
/// }
/// ```
///
/// # Cancel safety
///
/// Dropping the future ends the retries and discards the reply, but does not roll the turn back.
/// The call may still take effect, at most once, and so may a [`send`](Self::send). To repeat it
/// safely, give it an [idempotency key](Self::idempotency_key) from the start. A
/// [`step`](Self::step) must not be dropped.
#[must_use = "nothing happens before it is awaited, or passed to `Turn::send`"]
pub struct EntityCall<E, R> {
    call: PlainCall<R>,
    kind: PhantomData<fn() -> E>,
}

/// An [`EntityCall`] with any reply `R`. It only exists so that `step` can treat a `Result`
/// differently from other replies.
pub struct PlainCall<R> {
    untyped: UntypedEntityCall,
    reply: PhantomData<fn() -> R>,
}

/// The part that is compiled once for all kinds and replies.
struct UntypedEntityCall {
    node: Node,
    kind: &'static str,
    key: Result<Name, NameError>,
    message: Message,
    timeout: Option<Duration>,
    idempotency_key: Option<Result<Name, NameError>>,
    max_staleness: Option<Duration>,
    only_reads: bool,
    ignores_error: bool,
    is_for_every_attempt: bool,
    origin: CallOrigin,
    fence: Option<Arc<JobFence>>,
}

/// Why code that can run twice may make a call.
pub(crate) struct Guards<'a> {
    /// The origin of the handle. If that is outside, the current turn or job counts instead.
    pub(crate) origin: &'a CallOrigin,
    pub(crate) only_reads: bool,
    pub(crate) fence: &'a Option<Arc<JobFence>>,
}

impl<E, R> EntityCall<E, R> {
    pub(crate) fn new(
        node: &Node,
        kind: &'static str,
        key: &Result<Name, NameError>,
        message: Message,
        guards: Guards<'_>,
    ) -> Self {
        let untyped = UntypedEntityCall::new(node, kind, key, message, guards);
        Self { call: PlainCall { untyped, reply: PhantomData }, kind: PhantomData }
    }

    /// Sets how long to wait for the reply. Default: 5 s, or 60 s in a job. Within a method that is
    /// handling a call, the default is capped at that call's [deadline](crate::Turn::deadline).
    /// Messages and timers never expire, so a turn that gives them a timeout is rolled back.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.call.untyped.timeout = Some(timeout);
        self
    }

    /// Makes the call safe to retry after any error, by giving it a key of up to 512 bytes, such as
    /// the `Idempotency-Key` header of an HTTP request. For as long as the entity remembers the
    /// key, a later call with the same key, from any node, gets the original reply without running
    /// again.
    ///
    /// A call with the same key and a different method or different arguments fails with
    /// [`NotRunCause::IdempotencyKeyReused`]. Arguments are compared by value, so the order of a
    /// `HashMap` does not matter. Up to 512 bytes, they are stored with the key, and a retry is
    /// also recognised after a release has added a parameter with a default.
    ///
    /// For a larger call, the key keeps only a hash, so its retry is refused after such a release.
    /// So is the retry of a call with an argument that encrypts itself with a fresh nonce.
    ///
    /// An entity keeps each key with its reply for [24 hours](crate::EntityConfig) by default,
    /// however many keys arrive and even if a node's clock is wrong. A call with a key costs a read
    /// and an extra row. If the reply was [`Later`](crate::Later), or was removed when the entity
    /// was deleted, a retry fails with [`UnknownCause::ReplyLost`], and does not run.
    pub fn idempotency_key(mut self, key: impl TryInto<Name, Error: Into<NameError>>) -> Self {
        self.call.untyped.idempotency_key = Some(Name::new(key));
        self
    }

    /// Lets a read-only method reply with a state that is outdated by up to `staleness`.
    ///
    /// By default, a read is linearizable: it costs a round trip to the store, which confirms that
    /// no other node has taken the entity over. With this option, the entity's node replies at once
    /// if it has had such a confirmation within `staleness`. So the reply is outdated only around a
    /// failover, and **never shows a write that has not committed**. One second spares nearly all
    /// round trips of a busy shard.
    ///
    /// The call fails with [`NotRunCause::Invalid`] if the method can write, or if the call is
    /// stored or has an idempotency key. Through [`Job::handle`](crate::Job::handle), and in the
    /// simulation, the read stays linearizable.
    pub fn max_staleness(mut self, staleness: Duration) -> Self {
        self.call.untyped.max_staleness = Some(staleness);
        self
    }

    /// Returns whether every node that runs this kind of entity has this method, and each parameter
    /// for which this call has a [value](macro@crate::child#change-the-parameters). During a deploy
    /// that adds the method or a parameter, make or send the call only if this is `true`.
    ///
    /// It reads this node's list of members, and ignores those that are down. If no member runs the
    /// kind, the answer is `false`. A rollback can make it `false` again at any time.
    ///
    /// ```
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Cart;
    /// # #[ordu::entity(kind = "cart")]
    /// # impl Cart { fn redeem(&mut self, coupon: String) {} }
    /// # async fn example(cart: CartHandle) -> Result<(), ordu::EntityError> {
    /// let redeem = cart.redeem("WINTER".into());
    /// if redeem.is_deployed() {
    ///     redeem.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn is_deployed(&self) -> bool {
        let UntypedEntityCall { node, kind, message, .. } = &self.call.untyped;
        deployment::is_deployed(node, &ShardKind::of(kind).to_string(), message)
    }

    /// Says that the sender of a one-way message or a timer does not care whether the method
    /// returns `Err`. The turn is still rolled back, but it is neither retried nor reported.
    ///
    /// An awaited call and an `ask` get the error as their reply, so they refuse this option.
    pub fn ignore_error(mut self) -> Self {
        self.call.untyped.ignores_error = true;
        self
    }

    /// Lets a job make this write again in every attempt, as for a token that it streams. To make a
    /// write once, use [`step`](Self::step). Outside a job, this has no effect.
    ///
    /// If the call is made through [`Job::handle`](crate::Job::handle), the entity accepts it only
    /// from the current attempt.
    pub fn every_attempt(mut self) -> Self {
        self.call.untyped.is_for_every_attempt = true;
        self
    }

    /// Stores the call as a message, and does not wait for its turn. After `Ok`, **it takes effect
    /// exactly once**, as a message of [`Turn::send`](crate::Turn::send) does. All code outside
    /// entities counts as one sender, so this message is handled after every earlier send that has
    /// already returned `Ok`.
    ///
    /// This waits for one commit, but normally not for the entity's current turn. It can fail in
    /// the same ways as an awaited call, and an [idempotency key](Self::idempotency_key) makes it
    /// safe to retry.
    pub fn send(self) -> BoxFuture<Result<(), EntityError>> {
        self.call.untyped.start(true, |call| Box::pin(call.store()))
    }

    pub(crate) fn key(&self) -> Result<Name, NameError> {
        self.call.untyped.key.clone()
    }

    pub(crate) fn into_message(self) -> Message {
        self.call.untyped.message
    }

    /// Returns the stored call, if it goes to the entity `own`.
    pub(crate) fn into_timer(self, own: &Name) -> Result<EncodedCall, String> {
        if self.call.untyped.key.as_ref() != Ok(own) {
            return Err("a timer can only call its own entity; use `cx.handle()`".into());
        }
        self.call.untyped.for_turn()
    }

    /// Returns the message that a turn commits.
    pub(crate) fn into_stored(self) -> Result<machine::Message, String> {
        self.call.untyped.into_stored()
    }
}

impl<E, T: Data, X: Data> EntityCall<E, Result<T, X>> {
    /// Makes this call the step `name` of the current [job](crate::Job). **It takes effect exactly
    /// once**, however often and however late the job is retried. Later attempts get the recorded
    /// reply, even if they pass other arguments.
    ///
    /// An `Err` of the method is recorded too, and is returned as [`JobError::Final`], so `?` ends
    /// the job. For a method that returns no `Result`, see [`PlainCall::step`].
    ///
    /// The call is stored as a message, and costs four commits, or five if it runs beside another
    /// step. It has no timeout: while the receiver is paused or its turn keeps failing, the job
    /// waits, and health shows that message. The rules for names and the limits are those of
    /// [`Job::step`](crate::Job::step).
    ///
    /// # Cancel safety
    ///
    /// A call that has begun may take effect even if its future is dropped. So dropping it fails
    /// the attempt, and the next attempt gets the reply. If the job returns a final error at once,
    /// as after `try_join`, it ends [in doubt](crate::JobOutcome::InDoubt) instead. Don't put a
    /// write under a timeout or in `select!`, and run concurrent writes with `join`.
    ///
    /// # Errors
    ///
    /// Besides the method's error, returns [`JobError::Retry`] if no job is running.
    pub fn step(self, name: impl AsRef<str>) -> BoxFuture<JobResult<T, X>> {
        let reply = self.call.step(name);
        Box::pin(async { reply.await?.map_err(JobError::Final) })
    }
}

impl<R: Data> PlainCall<R> {
    /// Like [`EntityCall::step`], for a method that returns no `Result`.
    ///
    /// # Cancel safety
    ///
    /// As with [`EntityCall::step`], dropping a call that has begun fails the attempt.
    ///
    /// # Errors
    ///
    /// Fails only if no job is running.
    pub fn step(&self, name: impl AsRef<str>) -> BoxFuture<Result<R, EntityError>> {
        let name = name.as_ref().to_owned();
        let write = self.untyped.for_step(&name);
        let steps = self.untyped.origin.steps();
        Box::pin(async move {
            let reason = "only a job has steps; remove `.step(..)`".into();
            let steps = steps.ok_or(NotRunCause::Invalid { reason })?;
            let reply = async {
                let (to, call) = write?;
                steps.decode(&name, &steps.write(&name, to, call).await?)
            };
            match reply.await {
                Ok(reply) => Ok(reply),
                Err(report) => {
                    steps.park(report).await;
                    Err(NotRunCause::JobSuperseded.into())
                }
            }
        })
    }
}

impl<E, R> Deref for EntityCall<E, R> {
    type Target = PlainCall<R>;

    fn deref(&self) -> &PlainCall<R> {
        &self.call
    }
}

impl UntypedEntityCall {
    fn new(
        node: &Node,
        kind: &'static str,
        key: &Result<Name, NameError>,
        message: Message,
        guards: Guards<'_>,
    ) -> Self {
        Self {
            node: node.clone(),
            kind,
            key: key.clone(),
            message,
            timeout: None,
            idempotency_key: None,
            max_staleness: None,
            only_reads: guards.only_reads,
            ignores_error: false,
            is_for_every_attempt: false,
            origin: guards.origin.or_current(),
            fence: guards.fence.clone(),
        }
    }

    /// Returns the future that `run` makes of this call, in its span and visible to a simulation.
    fn start<T: Data>(
        mut self,
        is_send: bool,
        run: fn(Self) -> BoxFuture<Result<T, EntityError>>,
    ) -> BoxFuture<Result<T, EntityError>> {
        let key = self.key.as_ref().ok().filter(|_| spans::are_enabled());
        let span = key.map(|key| spans::call(self.kind, key, self.message.method()));
        if !self.node.runtime().is_simulated() {
            return spans::around_call(span, run(self));
        }
        let watch = self.watch(is_send);
        self.timeout = watch.timeout(self.timeout);
        Box::pin(simulate(self.node.clone(), watch, spans::around_call(span, run(self))))
    }

    fn stored_call(&self) -> Result<EncodedCall, RequestError> {
        let message = encode_for_store(&self.node, &self.message)?;
        let trace = spans::current_trace();
        Ok(EncodedCall {
            method: self.message.method().into(),
            message,
            trace,
            ignores_error: self.ignores_error,
        })
    }

    /// Returns the call that a turn stores. Fails for an option that would be ignored.
    fn for_turn(&self) -> Result<EncodedCall, String> {
        if self.idempotency_key.is_some() {
            return Err(
                "a stored call already takes effect exactly once; remove its idempotency key"
                    .into(),
            );
        }
        if self.max_staleness.is_some() {
            return Err(ONLY_READS_ARE_STALE.into());
        }
        if self.timeout.is_some() {
            return Err("a stored call never expires; remove its timeout".into());
        }
        self.stored_call().map_err(|error| error.to_string())
    }

    /// Returns the receiver and the call of the write `name`, or why its attempt must end.
    fn for_step(&self, name: &str) -> Result<(EntityName, EncodedCall), JobReport> {
        let refuse = |reason: &dyn fmt::Display| format!("cannot make its step {name:?}: {reason}");
        if self.ignores_error || self.is_for_every_attempt {
            let reason = "a step runs once and records its error; remove the call's other options";
            return Err(JobReport::Failed(refuse(&reason)));
        }
        let key = self.key.as_ref().map_err(|error| JobReport::Failed(refuse(error)))?;
        let call = self.for_turn().map_err(|reason| JobReport::Failed(refuse(&reason)))?;
        Ok((EntityName { kind: self.kind.into(), key: Key::new(key.as_bytes()) }, call))
    }

    /// Returns the encoded reply. The borrow is exclusive because the arguments are not `Sync`.
    async fn request(&mut self, is_send: bool, options: &CallOptions) -> Result<Blob, EntityError> {
        let key = self.key.clone().map_err(RequestError::from)?;
        let idempotency_key =
            self.idempotency_key.clone().transpose().map_err(RequestError::from)?;
        if self.ignores_error && !is_send {
            let reason =
                "an awaited call returns its error; remove `ignore_error`, or use `send`".into();
            return Err(NotRunCause::Invalid { reason }.into());
        }
        if self.max_staleness.is_some()
            && (is_send || !self.only_reads || idempotency_key.is_some())
        {
            return Err(NotRunCause::Invalid { reason: ONLY_READS_ARE_STALE.into() }.into());
        }
        if is_send || !self.only_reads {
            let is_marked = self.is_for_every_attempt;
            check_write(&self.origin, self.kind, self.message.method(), is_marked)?;
        }
        let action = if is_send {
            Action::Send { call: self.stored_call()?, idempotency_key }
        } else {
            Action::Call { message: Blob::from(&*self.message.encode()?), idempotency_key }
        };
        // The kit's checker takes each read for a linearizable one.
        let may_be_stale = self.fence.is_none() && self.node.observer().is_none();
        let query = match self.max_staleness.filter(|_| may_be_stale) {
            Some(time) => Query::Stale(action, time.as_millis().try_into().unwrap_or(u32::MAX)),
            None => Query::new(action, self.fence.clone()),
        };
        route::request_as_caller(&self.node, self.kind.into(), &key, query, options).await
    }

    fn options(&self) -> CallOptions {
        let timeout = self.timeout.or(self.origin.is_running_job().then_some(JOB_TIMEOUT));
        CallOptions::for_message(&self.node, Some(AnswerWhen::Handled), timeout)
    }

    async fn store(mut self) -> Result<(), EntityError> {
        let options = self.options();
        let stored = self.request(true, &options).await.map(drop);
        options.count_call(&self.node, stored.as_ref().err());
        stored
    }

    fn into_stored(self) -> Result<machine::Message, String> {
        let key = self.key.as_ref().map_err(ToString::to_string)?;
        let call = self.for_turn()?;
        // A simulation has one outcome for each call of a turn, also when it repeats the turn.
        let watch = self.watch(true);
        drop(watch.substitute());
        watch.note(|| Fact::Outcome(Ok(encode(&()).unwrap_or_default().into())));
        let to = EntityName { kind: self.kind.into(), key: Key::new(key.as_bytes()) };
        Ok(machine::Message { to, call, reply_to: None })
    }

    fn describe(&self) -> String {
        match &self.key {
            Ok(key) => format!("{} {key}", self.kind),
            Err(_) => format!("{} with an invalid key", self.kind),
        }
    }

    fn watch(&self, is_send: bool) -> Watch {
        let watch = self.node.watch(|| {
            Some(Activity::Call {
                to: self.describe(),
                entity: self.key.clone().ok().map(|key| (self.kind.to_owned(), key)),
                message: self.message.observed()?,
                id: self.idempotency_key.clone().and_then(Result::ok),
                is_send,
            })
        });
        if self.node.observer().is_some() {
            let shards = ShardKind::of(self.kind).to_string();
            deployment::check_call(&self.node, &watch, &shards, &self.message);
        }
        watch
    }

    fn report_malformed_reply(&self, error: &EncodingError) -> EntityError {
        let what = format!("a reply of {}: {error}", self.describe());
        EntityError::Unknown(UnknownCause::MalformedReply {
            reason: self.node.record_undecodable(what),
        })
    }

    async fn reply<R: Data>(mut self) -> Result<R, EntityError> {
        let options = self.options();
        let reply = self.request(false, &options).await.and_then(|reply| {
            decode_on(&self.node, &reply).map_err(|error| self.report_malformed_reply(&error))
        });
        options.count_call(&self.node, reply.as_ref().err());
        reply
    }
}

impl<E, R: Data> IntoFuture for EntityCall<E, R> {
    type Output = Result<R, EntityError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.call.untyped.start(false, |call| Box::pin(call.reply()))
    }
}

impl<E, R> fmt::Debug for EntityCall<E, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.call.fmt(f)
    }
}

impl<R> fmt::Debug for PlainCall<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let call = &self.untyped;
        f.debug_tuple("EntityCall").field(&call.describe()).field(&call.message).finish()
    }
}
