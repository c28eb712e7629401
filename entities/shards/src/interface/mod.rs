//! The inputs and outputs that [`Shards`](crate::Shards) exchanges with its shell.

pub(crate) mod event;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroUsize;
use core::time::Duration;

use ordu_core::{Blob, CallFailure, Name, Time, WallTime};
use serde::{Deserialize, Serialize};

use crate::bounds::Bounds;
use crate::calls::protocol::{EntityCallId, Principal, Request, Response};
use crate::interface::event::Event;
use crate::rollback::RollbackCause;
use crate::rows::{EntityGeneration, RowChanges, Rows};
use crate::store::{
    Attempt, CommitId, DEFAULT_CONCURRENCY, Failure, Key, OperationResult, RowId, Selection, Shard,
};
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job::{AttemptId, JobRun, NewJob};
use crate::stored_calls::message::{Delivery, Message};
use crate::stored_calls::note::Note;
use crate::stored_calls::step::{Step, StepState};
use crate::stored_calls::timer::Timer;

/// The shell's own types, which the machine stores but treats as opaque. Each caller, value and
/// effect is handed back in an [`Output`], so that no user destructor runs inside the machine.
pub trait Shell {
    /// A handle for responding to a request.
    type Caller;
    /// What the turns for a request need to know about it, such as its trace.
    type Context: Clone;
    /// An entity in memory.
    type Value;
    /// What a turn does once it has committed, at most once, such as a message to a child.
    type Effect;

    /// Returns where an effect goes. By default, all have one receiver.
    fn receiver(_effect: &Self::Effect) -> Receiver {
        Receiver(0)
    }

    /// Returns the first moment of a [schedule](crate::Repeat::Schedule) after a time. With `None`,
    /// the default, the timer ends.
    fn next_moment(_rule: &str, _after: WallTime) -> Option<WallTime> {
        None
    }

    /// Returns the entry of the [history](KindConfig::history_entries) for a note, given the steps
    /// of its job. It must have a bounded size. By default, it is empty.
    fn encode_note(_note: &Note, _steps: &[Step]) -> Blob {
        Blob::default()
    }
}

/// Identifies the destination of an effect. An entity's effects are sent in order if they have the
/// same receiver, and independently otherwise.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Receiver(pub u64);

/// The settings of [`Shards`](crate::Shards).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The kinds of entities that the node can run.
    pub kinds: Vec<KindConfig>,
    /// The maximum number of requests that can wait for one entity. Default: 1,024.
    pub mailbox_capacity: usize,
    /// The memory budget for waiting requests, shared by all entities. Default: 256 MiB.
    pub max_queued_bytes: usize,
    /// The memory for idle entities. Above it, the least recently used ones sleep. An entity counts
    /// as twice its record, and 768 bytes more. Default: 256 MiB.
    pub max_awake_bytes: usize,
    /// The memory for the messages that entities have read from the store: at least 8 MiB. Default:
    /// 64 MiB.
    pub max_inbox_bytes: usize,
    /// How many operations of each type, such as commits, can be in flight at once. Retries have
    /// the same number again. Default: 2.
    pub store_concurrency: NonZeroUsize,
    /// Whether to emit an [`Event`] for each open, turn and commit. By default, only failures are
    /// reported.
    pub reports_steps: bool,
    /// Pauses the stored calls of each shard that this node opens, unless an operator has
    /// [resumed](Control::SetPaused) that shard since this time. Default: `None`.
    pub paused_since: Option<WallTime>,
    pub(crate) bounds: Bounds,
}

impl Config {
    /// Returns the default settings for `kinds`.
    pub fn new(kinds: Vec<KindConfig>) -> Self {
        Self {
            kinds,
            mailbox_capacity: 1_024,
            max_queued_bytes: 256 << 20,
            max_awake_bytes: 256 << 20,
            max_inbox_bytes: 64 << 20,
            store_concurrency: DEFAULT_CONCURRENCY,
            reports_steps: false,
            paused_since: None,
            bounds: Bounds::default(),
        }
    }
}

/// The settings of one kind of entity.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KindConfig {
    /// The name of the kind.
    pub name: String,
    /// The encoded state of a new entity. A hook that leaves this state unchanged does not create
    /// the entity.
    pub initial_state: Blob,
    /// The names of the [methods](IncomingRequest::method), for events. Default: none.
    pub methods: Vec<Arc<str>>,
    /// Whether [`Work::Stop`] precedes each sleep and each release. Default: `false`.
    pub has_stop_hook: bool,
    /// Whether this node runs the stored calls of the kind. A node that lacks the code can still
    /// own a shard, to repair its rows. Default: `true`.
    pub has_code: bool,
    /// How long an idle entity stays in memory. With zero, it sleeps after each call, even if it
    /// is not idle. Default: 60 s.
    pub sleep_after: Duration,
    /// How long a turn may take. Default: 60 s.
    pub turn_timeout: Duration,
    /// How many entities of the kind handle a timer at once on this node. Default: 1,024.
    pub max_concurrent_timers: usize,
    /// How many jobs of the kind run at once on this node. Default: 1,024.
    pub max_concurrent_jobs: usize,
    /// The minimum time for which an entity keeps an idempotency key. It must be greater than zero.
    /// Default: 24 hours.
    pub idempotency_retention: Duration,
    /// How many entries each entity keeps in its [history](Finished::history). With 0, the default,
    /// turns get no [cause](Turn::cause), and no [`Note`] is posted.
    pub history_entries: u64,
    /// Whether this release marks fields of the state as secret. Default: `false`.
    pub redacts: bool,
}

impl KindConfig {
    /// Returns the default settings.
    pub fn new(name: impl Into<String>, initial_state: Blob) -> Self {
        Self {
            name: name.into(),
            initial_state,
            methods: Vec::new(),
            has_stop_hook: false,
            has_code: true,
            sleep_after: Duration::from_secs(60),
            turn_timeout: Duration::from_secs(60),
            max_concurrent_timers: 1_024,
            max_concurrent_jobs: 1_024,
            idempotency_retention: Duration::from_secs(86_400),
            history_entries: 0,
            redacts: false,
        }
    }
}

/// Names a shard from its [`Input::Own`] to its [`Output::Released`]. The shell chooses it, and
/// never uses it again.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ShardId(pub u64);

/// Identifies a [`Turn`] on its node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct TurnId {
    /// Rises with each turn of the node. Events show it.
    pub number: u64,
    /// The shard in which the turn runs.
    pub shard: ShardId,
}

/// Identifies an entity in all epochs.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct EntityId {
    /// Its key.
    pub key: Key,
    /// The entity's shard, which also identifies its kind.
    pub shard: Shard,
}

/// What a shell tells the machine.
pub enum Input<S: Shell> {
    /// This node should run a shard. That is safe at any time, even while other nodes run it.
    Own {
        /// The name of the shard in later inputs.
        id: ShardId,
        /// Its kind must be one of [`Config::kinds`].
        shard: Shard,
        /// The id of the store, which every [`Request`] must match.
        store_id: u64,
        /// Whether the previous owner is known to have released the shard. If not, a stored call
        /// may have crashed that owner. Tracking this costs one extra write if a stored call is
        /// already due.
        is_planned_move: bool,
    },
    /// This node should give a shard up, once its turns and stop hooks have committed. It keeps
    /// serving while it waits for a slow turn. A further release can only bring the end nearer.
    Release {
        /// The shard.
        id: ShardId,
        /// How long running turns get to finish before they are cancelled.
        grace: Duration,
    },
    /// A request has reached a shard. It gets exactly one [`Output::Respond`].
    Request(ShardId, IncomingRequest<S>),
    /// An [`Output::Hint`] of any node has reached a shard.
    Hint(ShardId, Vec<Key>),
    /// An [`Output::Confirmed`] of any node has reached a shard. A shard that lacks the commit
    /// halts. Pass the highest one that this node knows right after [`Input::Own`].
    Seen(ShardId, CommitId),
    /// An operator changes a whole shard. The caller gets one [`Output::Respond`], which
    /// [tells](Response::Exists) whether anything has changed.
    Control {
        /// The shard.
        id: ShardId,
        /// The change.
        control: Control,
        /// The caller's handle, which is passed back with the response.
        caller: S::Caller,
        /// When the caller stops waiting.
        deadline: Time,
    },
    /// Reports which members are up. Job attempts on any other node are considered lost and are
    /// restarted, so no job runs before the first such input. If the list is wrong, two attempts
    /// can overlap, and the entity then rejects the older one.
    Members {
        /// Identifies this node. It must differ between all nodes, and between the runs of a node.
        own: u64,
        /// The ids of the other nodes that are up, as each of them passes in `own`.
        up: Vec<u64>,
    },
    /// Answers [`JobCommand::Run`] and [`JobCommand::Withdraw`], once the entity has the report.
    JobEnded(AttemptId),
    /// The node is shutting down, so it starts no more job attempts. Its shards keep serving.
    Leave,
    /// Tells whether the store is full. While it is, turns that add data are rolled back.
    StoreFull(bool),
    /// Names the server of each shard number, for a store whose partitions lie on several servers.
    /// Each server gets its own batches, timeouts and retries. Without this input, every shard is
    /// on server 0.
    Servers(Vec<u32>),
    /// A partitioned store has delivered these rows from other partitions, some time after their
    /// commits. Without this input, the receivers find their messages by polling.
    Delivered {
        /// The rows, which can belong to shards of other nodes.
        rows: Vec<RowId>,
        /// The number of shards of each kind.
        shards: u32,
    },
    /// A running turn wants to await a call. It must first wait for [`Output::CallsAllowed`].
    AskToCall(TurnId),
    /// A running turn wants rows of its [collections](crate::Collection). It gets
    /// [`Output::Rows`], unless it ends first.
    Read {
        /// The turn.
        turn: TurnId,
        /// Tells the concurrent reads of the turn apart.
        number: u64,
        /// What it wants.
        rows: Selection,
    },
    /// Answers [`Output::Run`].
    TurnEnded {
        /// The turn.
        turn: TurnId,
        /// The value after the turn; `None` if the turn had none, or has destroyed it.
        value: Option<S::Value>,
        /// What the turn has done.
        outcome: TurnOutcome<S>,
    },
    /// Answers [`Output::AwaitReply`].
    Replied {
        /// The turn that has promised the reply.
        turn: TurnId,
        /// The reply, or why there is none.
        reply: Result<Blob, String>,
    },
    /// Answers [`Output::Send`], also after a failure.
    Sent(EntityId, Receiver),
    /// Answers [`Output::Store`].
    Stored {
        /// The id of the [`Attempt`].
        attempt: u64,
        /// What the store has said.
        result: Result<OperationResult, Failure>,
    },
    /// No more inputs are ready, so send the store requests queued since the last flush in batches.
    Flush,
    /// The time of [`Shards::poll_timeout`](crate::Shards::poll_timeout) has come.
    Tick,
    /// A test has moved the wall clock ahead by this time. Idempotency keys and idle entities age
    /// by it too, although they normally trust only the monotonic clock.
    TimeSkipped(Duration),
    /// The node has stopped. The machine releases all shards at once, and reports what is lost.
    Stop,
}

/// What an operator does to a whole shard.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Control {
    /// Lets a halted shard serve again, from what the store has.
    AcceptLoss,
    /// Pauses or resumes all stored calls. Attempts that are running finish, and calls still work.
    SetPaused(bool),
}

/// A [`Request`] as it reaches its shard.
pub struct IncomingRequest<S: Shell> {
    /// What the caller has sent.
    pub request: Request,
    /// Tells the methods of a kind apart, so that the machine learns how long each takes.
    pub method: u16,
    /// For a call with an idempotency key, a hash of its method and its argument values. A retry is
    /// recognised by this hash or by its bytes. It can be `None` if equal values have equal bytes,
    /// or if the shell [compares](Response::KeyReused) a message that is
    /// [small enough](crate::KEPT_MESSAGE_BYTES_MAX).
    pub fingerprint: Option<u64>,
    /// When the request reached this node.
    pub at: Time,
    /// When the caller stops waiting.
    pub deadline: Time,
    /// The caller's handle, which is passed back in [`Output::Respond`].
    pub caller: S::Caller,
    /// The request's context, which is passed back in [`Turn::context`].
    pub context: S::Context,
}

/// What the machine asks of its shell.
pub enum Output<S: Shell> {
    /// Run code of an entity, and report [`Input::TurnEnded`] by the deadline of the turn.
    Run(Turn<S>),
    /// The earlier turns are durable, so this turn may await calls.
    CallsAllowed(TurnId),
    /// Answers [`Input::Read`].
    Rows {
        /// The turn.
        turn: TurnId,
        /// The number that was given in [`Input::Read`].
        number: u64,
        /// The rows after all earlier turns, without the writes of this one.
        rows: Rows,
    },
    /// A turn with [`Reply::Later`] is durable. Compute its reply, and report [`Input::Replied`] by
    /// the deadline of its call.
    AwaitReply(TurnId),
    /// Drop a turn, or the work on its later reply. It needs no further input.
    Cancel(TurnId),
    /// Answer a request.
    Respond(S::Caller, Response),
    /// Carry out an effect of a committed turn, and report [`Input::Sent`]. The next effect of the
    /// entity for that receiver waits until then.
    Send(EntityId, S::Effect),
    /// These entities have new messages. Pass that to the owner of their shard as [`Input::Hint`].
    /// A lost hint delays the messages by a second, or by up to ten if the shard has a backlog.
    Hint(Shard, Vec<Key>),
    /// The store has this commit, and later responses can reveal it. Keep the highest one of each
    /// shard, and send it along with those responses, for [`Request::seen`] and [`Input::Seen`].
    /// Otherwise only an owner that keeps its shard notices a loss.
    Confirmed(Shard, CommitId),
    /// Do this for an attempt of a job.
    Job(AttemptId, JobCommand),
    /// Run an operation of the store, and report [`Input::Stored`] by its deadline.
    Store(Attempt),
    /// Drop the value of an entity.
    DropValue(S::Value),
    /// Drop an effect that must never happen.
    DropEffect(S::Effect),
    /// This node does not run the shard any more.
    Released(ShardId),
    /// Show something to operators.
    Event(Box<Event>),
}

/// What a shell does for an attempt. It sends each [report](crate::JobReport) as a request to the
/// entity, and retries the last one until it gets a response.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum JobCommand {
    /// Run the job with this [id](crate::JobAttempt::job), report its end, and then pass
    /// [`Input::JobEnded`].
    Run(EntityId, Blob, Box<JobRun>),
    /// Report that the attempt of that job is withdrawn, and then pass [`Input::JobEnded`].
    Withdraw(EntityId, Blob),
    /// Ask the job's code to stop, and drop it after its grace period.
    Stop,
    /// Report that the attempt runs, and follow the [verdict](crate::JobVerdict).
    Check,
    /// The write with this number has ended. Only an attempt on the node of its shard is told so.
    /// The others repeat their [request](crate::Action::Step).
    WriteEnded(u16, StepState),
}

/// One run of a method or hook. The turn owns the entity's value while it runs.
pub struct Turn<S: Shell> {
    /// Its name in later inputs and outputs.
    pub id: TurnId,
    /// The entity.
    pub entity: EntityId,
    /// The code to run.
    pub work: Work,
    /// `None` for [`Work::Start`], and for the edit of an entity that sleeps.
    pub value: Option<S::Value>,
    /// The encoded state after the previous turn; `None` if the entity does not exist.
    pub state: Option<Blob>,
    /// See [`EntityRecord::is_redacted`](crate::EntityRecord::is_redacted).
    pub is_redacted: bool,
    /// The epoch of the shard. An epoch never continues after the store has lost writes, so this
    /// number tells new entries of a log from lost ones.
    pub epoch: u64,
    /// The entity's current generation, from which the row keys of its collections are derived.
    pub generation: EntityGeneration,
    /// Why the turn runs; `None` unless its kind keeps a history.
    pub cause: Option<Box<TurnCause>>,
    /// A random number, from which the shell derives the ids of new collections.
    pub seed: u64,
    /// The id and the message of each open feed of the entity, for [`Finished::feeds`].
    pub feeds: Vec<(u64, Blob)>,
    /// The context of the request that the turn handles.
    pub context: Option<S::Context>,
    /// When the shell must drop the turn, and report [`TurnOutcome::TimedOut`].
    pub deadline: Time,
}

/// Why a [`Turn`] runs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TurnCause {
    /// A call, an edit, or a message from outside the entities.
    Caller {
        /// See [`Request::by`].
        by: Option<Principal>,
        /// The idempotency key of a call.
        idempotency_key: Option<Name>,
    },
    /// A message of this entity, or of its job with this name.
    Sender(EntityName, Option<String>),
    /// The reply of this entity to an `ask`.
    Reply(EntityName),
    /// A call, a message or the outcome of the entity's own job with this name.
    Job(String),
    /// The timer with this name.
    Timer(String),
    /// The entity wakes, or goes to sleep.
    Hook,
}

/// What a [`Turn`] runs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Work {
    /// Decode or create the value, and run its start hook.
    Start,
    /// Run a method for a caller.
    Call {
        /// The call.
        id: EntityCallId,
        /// The method and its arguments.
        message: Blob,
        /// A shell that is too busy to begin before this time reports [`TurnOutcome::TooLate`].
        latest_start: Time,
    },
    /// Run a method for a timer, which fires at this time. If the turn fails, the timer stays.
    Timer(Box<Timer>, WallTime),
    /// Run a method for a stored message. If the turn fails, the message stays.
    Message(Box<Delivery>),
    /// Run the stop hook. The value is dropped afterwards.
    Stop,
    /// Change the encoded state, the rows or the timers for an operator. The entity does not wake
    /// for this. After a change of its state, it sleeps without its stop hook.
    Edit(Blob),
}

/// How a [`Turn`] has ended.
#[allow(clippy::large_enum_variant, reason = "nearly every turn finishes")]
pub enum TurnOutcome<S: Shell> {
    /// The code has returned.
    Finished(Finished<S>),
    /// The method has returned an `Err`, so the turn is rolled back. If a caller or an `ask` waits
    /// for the reply, that reply commits. Otherwise the stored call has failed.
    Erred {
        /// The encoded reply.
        reply: Blob,
        /// The text of the error.
        error: String,
        /// Whether the method cannot change the value. The entity then stays awake, and the call
        /// may run again.
        only_reads: bool,
    },
    /// The code has failed.
    Failed(RollbackCause),
    /// The code has not returned by the deadline.
    TimedOut,
    /// No code has run, because the entity cannot read the message.
    Refused(CallFailure),
    /// No code has run, because the latest start of the call has passed.
    TooLate,
}

/// What a turn wants to commit.
pub struct Finished<S: Shell> {
    /// What becomes of the state.
    pub change: StateChange,
    /// What becomes of the collections. A deletion drops them all.
    pub rows: RowChanges,
    /// An update for each of [`Turn::feeds`], if the state changes. A feed without one closes.
    pub feeds: Vec<FeedUpdate>,
    /// New entries for the history, which is kept only while the entity exists. They count towards
    /// no limit, so that a history never fails a turn, and the shell must bound their size.
    pub history: Vec<Blob>,
    /// What becomes of the stored calls, in this order.
    pub commands: Vec<CallCommand>,
    /// The reply to a call, an edit or an `ask`. For an `ask`, it must be [`Reply::Now`].
    pub reply: Reply,
    /// The effects to send after the commit, in order for each [`Receiver`].
    pub effects: Vec<S::Effect>,
    /// Whether the entity wants to go to sleep.
    pub sleeps: bool,
}

impl<S: Shell> Finished<S> {
    /// Returns a turn that only replies.
    pub fn replying(reply: Blob) -> Self {
        Self {
            change: StateChange::None,
            rows: RowChanges::default(),
            feeds: Vec::new(),
            history: Vec::new(),
            commands: Vec::new(),
            reply: Reply::Now(reply),
            effects: Vec::new(),
            sleeps: false,
        }
    }
}

/// A change that a turn makes to stored calls, which commits with the turn.
///
/// A command that depends on an earlier call of the same name delays the end of the turn by one
/// read of the store. That applies to jobs, to repeating timers, and to the timers of hooks.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CallCommand {
    /// Sends a message, which takes effect once. Messages to the same receiver stay in order.
    Send(Message),
    /// Sets or replaces a timer. If it already repeats in the same way, it keeps its due time.
    SetTimer(Timer),
    /// Removes the timer with this name, if there is one.
    CancelTimer(String),
    /// Starts a job. The turn is rolled back if a job of this name has not ended. If that job is
    /// cancelled, the new one waits for its end instead.
    StartJob(NewJob),
    /// Cancels the job with this name, if there is one.
    CancelJob(String),
}

/// What a turn does to the state of its entity.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StateChange {
    /// The turn has only read. A call that does nothing else writes nothing, and can run again.
    None,
    /// The encoded state after the turn, which may equal the old one. A method creates its entity
    /// even if this is the initial state.
    State(Blob),
    /// The turn deletes the state, the rows, the timers, and the entity's messages to itself.
    Delete,
}

/// The reply of a turn.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Reply {
    /// The encoded reply.
    Now(Blob),
    /// The reply is deferred until after [`Output::AwaitReply`], and does not block other turns.
    Later,
    /// A [`FeedReply`](crate::FeedReply) for the subscriber of a log: a few bytes, and then rows.
    /// The entity runs other turns meanwhile, and can sleep. It does not keep this reply.
    Feed(Blob, Feed),
}

/// The rows of a [`Reply::Feed`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Feed {
    /// These rows, as this turn leaves them.
    Read(Selection),
    /// No rows.
    Empty,
    /// No rows, but a new feed for [`Action::Poll`](crate::Action::Poll).
    Open {
        /// What later turns get in [`Turn::feeds`].
        message: Blob,
        /// The position at which the log ends now.
        end: Blob,
    },
}

/// What a turn has appended to the log of a feed. The machine only compares the positions.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FeedUpdate {
    /// The id from [`Turn::feeds`].
    pub feed: u64,
    /// The position that the entries follow. The feed closes unless its log has ended there.
    pub after: Blob,
    /// Each new entry with its position, even if the turn has truncated it again.
    pub entries: Vec<(Blob, Blob)>,
}
