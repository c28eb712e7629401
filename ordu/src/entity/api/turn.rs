//! The context that an entity runs in.

use std::future::ready;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, mem};

use ordu_core::transport::BoxFuture;
use ordu_core::wire::PACKED_BYTES_MAX;
use ordu_core::{Name, NameError, Time, WallTime};
use ordu_shards::{CallCommand, Message, NewJob, Repeat, RollbackCause, Timer};

use crate::encoding::loss::Loss;
use crate::encoding::preserved::Preserved;
use crate::entity::api::Entity;
use crate::entity::api::handle::EntityHandle;
use crate::entity::api::job_call::JobCall;
use crate::entity::api::reply::{OptionalReplyTo, ReplyTo};
#[cfg(feature = "cron")]
use crate::entity::api::schedule::Schedule;
use crate::entity::call::entity_call::EntityCall;
use crate::entity::collections::turn_rows::{TurnRows, or_discard};
use crate::instance::current::current_call;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::process::context::Clock;
use crate::process::state::StateOwner;
use crate::util::locks::lock;

/// One run of a method or a hook of the entity `E`.
///
/// It gives access to the key, the environment, the clocks, the timers, the jobs and the other
/// entities.
///
/// A turn is a transaction. Its changes to the state and collections, and the timers, messages and
/// jobs that it creates, commit together or not at all: **a method that returns `Err` or panics is
/// rolled back.** The caller gets its reply only after the commit.
///
/// A rollback only undoes changes to the entity. If your method has already sent an HTTP request,
/// that request has still happened, so put work with outside effects in a [job](Self::start_job).
/// For the same reason, a turn can await only the read-only methods of other entities. To change
/// them, use [`send`](Self::send) or [`ask`](Self::ask).
///
/// A read-only method commits like a write if it makes calls or publishes to a group, or if its
/// call has an idempotency key, so that it runs only once.
///
/// # What Ordu cannot check
///
/// If a turn passes a handle to a spawned task, writes through that handle fail with `WriteInTurn`.
/// But Ordu cannot detect writes through a handle that the task creates itself, or writes by a
/// child that the turn calls. **Such a write survives a rollback, and can happen twice.**
///
/// Ordu also does not detect a deadlock that passes through a child or a log subscription. Those
/// calls end at their timeouts.
///
/// # Children and groups
///
/// Awaiting a call to a child is like any other I/O: a rollback does not undo it, and it runs again
/// if the turn does. `send_at_most_once` and `publish_at_most_once` wait for the commit instead,
/// but a crash, a move or a shutdown right after it loses the message. Publications keep their
/// order, and so do the messages to any one child. A child with a full mailbox delays only its own
/// messages. An entity cannot join a group.
///
/// # Deferred replies
///
/// The future of a [`Later`](crate::Later) reply runs after the commit, and may not write to an
/// entity. Its reply is not stored, so a retry fails with `ReplyLost`, and does not run. A move
/// does not wait for the future, so a call that is pending then fails in the same way, unless its
/// method only reads.
///
/// # Example
///
/// ```
/// use ordu::Turn;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Account {
///     cents: u64,
/// }
///
/// #[ordu::entity(kind = "account")]
/// impl Account {
///     fn transfer(&mut self, to: String, cents: u64, cx: &mut Turn<Self>) -> Result<(), String> {
///         if self.cents < cents {
///             return Err("the balance is too low".into());
///         }
///         // The new balance and the message commit together.
///         self.cents -= cents;
///         cx.send(cx.entity::<Account>(to.as_str()).deposit(cents));
///         Ok(())
///     }
///
///     fn deposit(&mut self, cents: u64) {
///         self.cents += cents;
///     }
/// }
/// ```
pub struct Turn<E> {
    node: Node,
    /// Holds the environment.
    kind: Arc<Kind>,
    /// The fields of the stored state that `E` lacks.
    preserved: Preserved,
    /// A misread field that this turn has changed.
    overwritten: Option<Loss>,
    key: Name,
    missed_periods: u64,
    commits_on_error: bool,
    end: Mutex<Option<TurnEnd>>,
    commands: Vec<CallCommand>,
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
            preserved: Preserved::default(),
            overwritten: None,
            key,
            commits_on_error: false,
            missed_periods: 0,
            end: Mutex::default(),
            commands: Vec::new(),
            entity: PhantomData,
        }
    }

    /// Returns the environment that was passed to
    /// [`NodeBuilder::entity`](crate::NodeBuilder::entity) on this node.
    pub fn env(&self) -> &E::Env {
        self.kind.env()
    }

    /// Returns the key of this entity. [`Name::to_text`] makes a `String` of it.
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

    /// Returns the cluster's date and time, by which timers fire. This is the wall clock of this
    /// node, unless the other nodes show it to be wrong. If most clocks jump, it jumps with them.
    /// Nodes can differ from it by [`clock_tolerance`](crate::config::Config::clock_tolerance).
    ///
    /// With three or more nodes, one wrong clock cannot make a timer fire early by more than twice
    /// that tolerance. The node with that clock keeps time with its monotonic clock, and its health
    /// shows `clock-skew`. If most clocks jump together, the cluster's time follows within 2 s. A
    /// jump forwards fires the timers that become due, and a jump backwards delays all stored
    /// timers by its length.
    ///
    /// A starting node takes the time from its peers, and uses its own clock if none responds
    /// within 3 s. A node also trusts its own clock if it is the only member, or one of two whose
    /// clocks have never agreed. A node that starts well before the others is the only member at
    /// first, so set `Config::min_members` to 3 to make its shards wait for them.
    pub fn wall_time(&self) -> WallTime {
        self.clock().wall_time()
    }

    /// Waits for `duration`. The entity handles no other call while its turn waits.
    ///
    /// A sleep beyond the [timeout of a turn](crate::EntityConfig::turn_timeout) can never end, so
    /// a turn that polls one is rolled back at once, even in a `select!`. To act later,
    /// [set a timer](Self::set_timer).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only ends the wait. A new call waits for the whole `duration` again.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let sleep = self.clock().sleep(duration);
        let timeout = self.kind.turn_timeout().filter(|timeout| *timeout < duration);
        let Some(timeout) = timeout else { return sleep };
        let reason = format!(
            "a turn must end within {timeout:?}, so it cannot sleep for {duration:?}; to act \
             later, use `cx.set_timer`, and to limit a wait, choose a shorter time"
        );
        Box::pin(async move {
            // A reply that comes after its turn may wait that long.
            if TurnRows::current().is_some() {
                or_discard::<()>(ready(Err(RollbackCause::Failed { reason }))).await;
            }
            sleep.await;
        })
    }

    /// Returns when the caller stops waiting for the reply; `None` if the turn has no caller.
    pub fn deadline(&self) -> Option<Time> {
        current_call(|call| call.until)
    }

    /// Sends `call` as a message, which commits with this turn, and then **takes effect exactly
    /// once**. The receiver handles each sender's messages in the order in which they were sent.
    /// The turn does not wait, and gets no reply. To get one, use [`ask`](Self::ask).
    ///
    /// The message is kept in the store, so it survives outages and even the deletion of this
    /// entity. If its method panics or returns `Err`, it is retried after 1 s, 2 s, and so on up to
    /// a minute, and appears in the health report. [`EntityCall::ignore_error`] drops an `Err`
    /// instead.
    ///
    /// This turn is rolled back if the call has an invalid key, a timeout or an idempotency key, or
    /// cannot be encoded. A turn can write and send 8 MiB, and each message has about 150 bytes of
    /// overhead.
    ///
    /// For more messages than that, send one batch per turn, and let the entity send itself a
    /// message to start the next.
    pub fn send<T: Entity, R>(&mut self, call: EntityCall<T, R>) {
        match call.into_stored() {
            Ok(message) => self.commands.push(CallCommand::Send(message)),
            Err(reason) => self.fail(format!("cannot send to the kind {:?}: {reason}", T::KIND)),
        }
    }

    /// Like [`send`](Self::send), but also delivers the reply to `reply_to`, exactly once and in a
    /// later turn. `reply_to` is a `#[ordu(reply)]` method whose last parameter has the reply's
    /// type. If the receiver returns `Err`, that error is delivered as the reply. If this entity is
    /// deleted in the meantime, the reply is dropped.
    ///
    /// ```
    /// # use ordu::Turn;
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Stock(u32);
    /// # #[ordu::entity(kind = "stock")]
    /// # impl Stock {
    /// #     fn take(&mut self) -> bool { true }
    /// # }
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Order {
    ///     reserved: Vec<String>,
    /// }
    ///
    /// #[ordu::entity(kind = "order")]
    /// impl Order {
    ///     fn add(&mut self, item: String, cx: &mut Turn<Self>) {
    ///         cx.ask(cx.entity::<Stock>(item.as_str()).take(), cx.handle().taken(item));
    ///     }
    ///
    ///     #[ordu(reply)]
    ///     fn taken(&mut self, item: String, was_in_stock: bool) {
    ///         if was_in_stock {
    ///             self.reserved.push(item);
    ///         }
    ///     }
    /// }
    /// ```
    pub fn ask<T: Entity, R>(&mut self, call: EntityCall<T, R>, reply_to: ReplyTo<E, R>) {
        let asked = call.into_stored().and_then(|message| {
            if message.call.ignores_error {
                return Err("its reply includes the error; remove `ignore_error`".into());
            }

            Ok(Message { reply_to: Some(reply_to.into_stored(&self.node, &self.key)?), ..message })
        });
        match asked {
            Ok(message) => self.commands.push(CallCommand::Send(message)),
            Err(reason) => self.fail(format!("cannot ask the kind {:?}: {reason}", T::KIND)),
        }
    }

    /// Starts a [job](crate::Job) when this turn commits. **The job is retried until it has an
    /// outcome, and `reply_to` receives that outcome exactly once**, in a later turn. In the
    /// meantime, the entity keeps handling calls, and can sleep or move. If the entity is deleted,
    /// the job keeps running, but can no longer call it or report its outcome.
    ///
    /// The outcome is a message whose sender is the job's name. So a reply method that keeps
    /// failing holds up only the later jobs of that name.
    ///
    /// Pass `None` for `reply_to` if the entity does not need the outcome. If that job fails for
    /// good or runs out of time or attempts, it is kept as a paused job named `NAME (failed ID)`,
    /// which health reports until an operator restarts or discards it.
    ///
    /// Use `name` to [cancel](Self::cancel_job) the job. If an unfinished job already has that
    /// name, this turn is rolled back, unless that job has been cancelled, in which case the new
    /// one waits for it to end. The turn is also rolled back if it is the start hook, or if the
    /// arguments cannot be encoded. They count towards the turn's limit of 8 MiB.
    ///
    /// ```
    /// use ordu::{Job, JobOutcome, JobResult, Turn};
    ///
    /// # async fn charge(cents: u64, key: ordu::JobId) -> std::io::Result<String> { Ok("".into()) }
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Order {
    ///     receipt: Option<String>,
    /// }
    ///
    /// #[ordu::entity(kind = "order")]
    /// impl Order {
    ///     fn pay(&mut self, cents: u64, cx: &mut Turn<Self>) {
    ///         cx.start_job("pay", cx.handle().charge(cents), cx.handle().charged());
    ///     }
    ///
    ///     #[ordu(job)]
    ///     async fn charge(cents: u64, job: &Job<Self>) -> JobResult<String> {
    ///         Ok(charge(cents, job.id()).await?)
    ///     }
    ///
    ///     #[ordu(reply)]
    ///     fn charged(&mut self, outcome: JobOutcome<String>) {
    ///         if let JobOutcome::Done(receipt) = outcome {
    ///             self.receipt = Some(receipt);
    ///         }
    ///     }
    /// }
    /// ```
    pub fn start_job<O>(
        &mut self,
        name: &str,
        job: JobCall<E, O>,
        reply_to: impl OptionalReplyTo<E, O>,
    ) {
        let command = job.into_stored(&self.node, &self.key, || self.wall_time()).and_then(
            |(call, policy)| {
                let reply_to =
                    reply_to.into_option().map(|to| to.into_stored(&self.node, &self.key));
                let reply_to = reply_to.transpose()?;
                Ok(CallCommand::StartJob(NewJob { name: name.to_owned(), call, reply_to, policy }))
            },
        );
        match command {
            Ok(command) => self.commands.push(command),
            Err(reason) => self.fail(format!("cannot start the job {name:?}: {reason}")),
        }
    }

    /// Cancels the job `name` when this turn commits, unless it has already ended. The job is not
    /// retried any more. A running attempt [is notified](crate::Job::is_cancelled), begins no new
    /// step, and is dropped after its [grace period](JobCall::grace). The
    /// [outcome](crate::JobOutcome) then says whether the job never began, has finished, or may
    /// have had an effect.
    ///
    /// If the entity has moved since the attempt began, the cancellation takes about a second to
    /// reach it.
    pub fn cancel_job(&mut self, name: &str) {
        self.commands.push(CallCommand::CancelJob(name.to_owned()));
    }

    /// Schedules `call` to run on this entity after `delay` in wall time, replacing any timer with
    /// the same `name`. The timer commits with the turn, so it survives crashes, and it wakes the
    /// entity if needed. If it falls due during an outage, it fires afterwards. If its method
    /// panics or returns `Err`, it is retried like a [message](Self::send).
    ///
    /// However late it is, the timer runs after the messages and job outcomes that came before its
    /// due time, and before the later ones.
    ///
    /// In return, a backlog of messages delays the entity's timers, and the other way round. A
    /// message counts once it has committed, and a timer that has failed counts by the time of its
    /// retry. Direct calls are outside this order. There is one exception: if a timer's turn sets a
    /// timer that is already due, messages can run until that turn has committed, so that such a
    /// loop cannot starve them.
    ///
    /// Each timer is a row, so an entity can have any number. The turn is rolled back if the name
    /// has more than 1,000 bytes, or if the call is for another key or could not be sent.
    pub fn set_timer<R>(&mut self, name: &str, delay: Duration, call: EntityCall<E, R>) {
        self.set_timer_at(name, self.wall_time().saturating_add(delay), call);
    }

    /// Like [`set_timer`](Self::set_timer), but fires at the time `due`, or immediately if that is
    /// in the past.
    pub fn set_timer_at<R>(&mut self, name: &str, due: WallTime, call: EntityCall<E, R>) {
        self.add_timer(name, due, Repeat::Never, call);
    }

    /// Like [`set_timer`](Self::set_timer), but fires at each occurrence of `schedule`. Setting the
    /// same schedule again keeps the timer's next due time, even if it is overdue, so you can
    /// safely do that at every start. A late timer fires only once, and reports how many
    /// occurrences it [missed](Self::missed_periods), up to 10,000.
    #[cfg(feature = "cron")]
    pub fn set_schedule<R>(&mut self, name: &str, schedule: &Schedule, call: EntityCall<E, R>) {
        let due = schedule.next_after(self.wall_time()).unwrap_or(WallTime::MAX);
        self.add_timer(name, due, Repeat::Schedule(schedule.to_string()), call);
    }

    /// Like [`set_timer`](Self::set_timer), but fires every `period`, which must be at least 1 ms.
    /// Setting the same period again keeps the timer's next due time. A late timer fires only once,
    /// and reports how many periods it [missed](Self::missed_periods).
    pub fn set_periodic_timer<R>(&mut self, name: &str, period: Duration, call: EntityCall<E, R>) {
        let period = period.max(Duration::from_millis(1));
        self.add_timer(name, self.wall_time().saturating_add(period), Repeat::Every(period), call);
    }

    /// Removes the timer `name`, if it exists. It does not fire after this turn.
    pub fn cancel_timer(&mut self, name: &str) {
        self.commands.push(CallCommand::CancelTimer(name.to_owned()));
    }

    /// Returns how many periods the timer of this turn has skipped; 0 in other turns.
    pub fn missed_periods(&self) -> u64 {
        self.missed_periods
    }

    /// Deletes this entity when the turn commits. The next call starts from the default value.
    ///
    /// The entity's timers, its messages to itself and the replies that it is waiting for are
    /// dropped. Its messages to others still arrive, and its jobs keep running. A job that has
    /// had an effect and does not succeed then stays as a paused call, for operators. Messages from
    /// other senders are never dropped, so they can create the entity again.
    ///
    /// The state is removed from the store by the commit, the other rows shortly afterwards, and
    /// the replies to earlier calls after a minute. The ids of recent calls and sends are kept for
    /// ten minutes. Idempotency keys survive for their full retention period, so if you create the
    /// entity again, use fresh ones, or your calls will be taken for retries.
    ///
    /// The arguments that idempotency keys have kept are erased with the replies, after one or two
    /// minutes. A retry then fails with `ReplyLost`, and does not run. The entity's own key stays
    /// in the store until its last idempotency key has expired. **Backups keep deleted data.**
    pub fn delete(&mut self) {
        self.request(TurnEnd::Delete);
    }

    /// Commits this turn even if its method returns `Err`, for example to count failed logins. The
    /// caller still gets the error. A timer or a message then counts as handled, and is not
    /// retried.
    pub fn commit_on_error(&mut self) {
        self.commits_on_error = true;
    }

    /// Rolls this turn back once it has returned. The caller gets
    /// [`EntityError::RolledBack`](crate::EntityError::RolledBack) with `reason`.
    pub fn fail(&self, reason: impl Into<String>) {
        self.request(TurnEnd::Fail(reason.into()));
    }

    /// Lets the entity sleep after this turn, which frees its memory. A call or a timer wakes it.
    pub fn go_to_sleep(&self) {
        self.request(TurnEnd::Sleep);
    }

    /// Prepares the context for the next turn.
    pub(crate) fn begin(&mut self, missed_periods: u64) {
        self.overwritten = None;
        self.commands.clear();
        self.commits_on_error = false;
        self.missed_periods = missed_periods;
    }

    pub(crate) fn commits_on_error(&self) -> bool {
        self.commits_on_error
    }

    /// Returns what the turn has done to timers, messages and jobs so far, or why it has failed.
    pub(crate) fn commands(&self) -> Result<&[CallCommand], String> {
        match &*lock(&self.end) {
            Some(TurnEnd::Fail(reason)) => Err(reason.clone()),
            Some(TurnEnd::Sleep | TurnEnd::Delete) | None => Ok(&self.commands),
        }
    }

    pub(crate) fn deletes(&self) -> bool {
        *lock(&self.end) == Some(TurnEnd::Delete)
    }

    /// Returns what the turn has done to timers, messages and jobs.
    pub(crate) fn take_commands(&mut self) -> Vec<CallCommand> {
        mem::take(&mut self.commands)
    }

    /// Returns what the turn has asked for.
    pub(crate) fn take_end(&mut self) -> Option<TurnEnd> {
        self.missed_periods = 0;
        lock(&self.end).take()
    }

    pub(super) fn take_overwritten(&mut self) -> Option<Loss> {
        self.overwritten.take()
    }

    pub(crate) fn relocate(&mut self, node: Node) {
        self.node = node;
    }

    fn request(&self, end: TurnEnd) {
        let mut requested = lock(&self.end);
        *requested = requested.take().max(Some(end));
    }

    fn add_timer<R>(&mut self, name: &str, due: WallTime, repeat: Repeat, call: EntityCall<E, R>) {
        match call.into_timer(self.key()) {
            Ok(call) => self.commands.push(CallCommand::SetTimer(Timer {
                name: name.to_owned(),
                call,
                due,
                repeat,
            })),
            Err(reason) => self.fail(format!("cannot set the timer {name:?}: {reason}")),
        }
    }
}

impl<E: Entity> StateOwner<E> for Turn<E> {
    const PACKED_BYTES_MAX: usize = PACKED_BYTES_MAX;

    fn preserved(&mut self) -> &mut Preserved {
        &mut self.preserved
    }

    fn note_overwritten(&mut self, loss: Loss) {
        self.overwritten.get_or_insert(loss);
    }

    fn hides(&self, field: &str) -> bool {
        TurnRows::current().is_some_and(|rows| rows.hides(field))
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
