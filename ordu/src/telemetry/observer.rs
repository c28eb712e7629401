//! What a simulation learns about processes and calls. A real node has no observer.

use std::any::Any;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ordu_core::{
    Blob, ChildId, Name, NodeId, ProcessEvent, ProcessId, Scope, StartReason, StopReason, Time,
    WallTime,
};

/// Learns what the user code does on one node.
///
/// Each [`Activity`] has a number. The **current** one is that which the thread polls.
pub trait Observer: Send + Sync + 'static {
    /// Returns the number of an activity that begins within the current one.
    fn begin(&self, activity: Activity) -> usize;

    /// Makes `activity` the current one, and returns the one before.
    fn enter(&self, activity: Option<usize>) -> Option<usize>;

    /// Receives a fact about `activity`, or about the current one if that is `None`.
    fn note(&self, activity: Option<usize>, fact: Fact);

    /// Returns the outcome that the call `activity` gets in place of being made.
    fn substitute(&self, _activity: usize) -> Option<BoxFuture<'static, Result<Blob, FailedCall>>> {
        None
    }

    /// Returns a short timeout for the call that the current activity is making, to simulate an
    /// impatient caller.
    fn short_timeout(&self) -> Option<Duration> {
        None
    }

    /// Returns what a process reads from a clock that shows `reading`.
    fn read_clock(&self, reading: Reading) -> Reading;

    /// Returns what user code learns if it asks whether a method is deployed.
    fn read_deployment(&self, is_deployed: bool) -> bool;
}

/// Both clocks of a node at one moment.
pub type Reading = (Time, WallTime);

/// Something that begins and ends. States are packed, and messages encoded.
#[derive(Debug)]
pub enum Activity {
    /// A process of a child, which starts from `state` or else from `args`.
    Process {
        /// The id of the new process.
        id: ProcessId,
        /// The name of the kind.
        kind: String,
        /// The supervisor and the id of the child.
        child: (Scope, ChildId),
        /// The name of the child, if it has one.
        name: Option<Name>,
        /// The encoded arguments of the start.
        args: Blob,
        /// The encoded state of the previous process, if there is one.
        state: Option<Blob>,
        /// Why the process starts.
        reason: StartReason,
    },
    /// The code of a process outside its turns: its hooks, its function, or one of its tasks.
    Task {
        /// The process that owns the task.
        process: ProcessId,
        /// Whether this task runs the hooks.
        runs_hooks: bool,
    },
    /// One run of a method or a hook. Only an entity has a `key`. Runs with the same `cause` repeat
    /// one request or one firing of a timer.
    Turn {
        /// The process of the child, or that of the entity's shard.
        process: ProcessId,
        /// The name of the kind.
        kind: &'static str,
        /// The key of the entity; `None` for a child.
        key: Option<Name>,
        /// The method or hook that runs.
        work: Work,
        /// The request or the firing that has led to the turn.
        cause: Cause,
        /// What the maps and logs of the turn need to behave the same in a replay.
        seed: TurnSeed,
    },
    /// One attempt of a job.
    Attempt {
        /// The kind and the key of its entity.
        entity: (String, Name),
        /// The id of the job, which is the same in each attempt.
        job: String,
        /// Counts the attempts, from 1.
        number: u32,
        /// The encoded function with its arguments.
        message: Blob,
    },
    /// A call or a send, `to` a recipient in words. An entity has a kind and a key.
    Call {
        /// The recipient, as text for people.
        to: String,
        /// The kind and the key, if the recipient is an entity.
        entity: Option<(String, Name)>,
        /// The encoded method with its arguments.
        message: Blob,
        /// The idempotency key, if the caller has set one.
        id: Option<Name>,
        /// Whether the caller expects no reply.
        is_send: bool,
    },
    /// A subscription to this group.
    Subscription((Scope, Name)),
}

/// The inputs of a turn that determine the ids of its collections and the positions in its logs.
#[derive(Clone, Copy, Debug, Default)]
pub struct TurnSeed {
    pub(crate) ids: u64,
    /// The epoch of the shard.
    pub(crate) epoch: u64,
}

/// The error of a call to a process or to an entity.
#[derive(Clone, Debug)]
pub struct FailedCall {
    /// The text of the error.
    pub text: String,
    /// Whether the error promises that the call has had no effect.
    pub is_safe_to_retry: bool,
    /// What can explain the error.
    pub blame: Blame,
    /// The error with its type, for a replay.
    pub(crate) error: Arc<dyn Any + Send + Sync>,
}

/// What can explain a [`FailedCall`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Blame {
    /// A crash, a partition, an overload, or the called code.
    Fault,
    /// The receiver runs a release without that method.
    Release,
    /// Only a mistake of the caller.
    Caller,
}

/// Identifies a request to an entity, or the firing of a timer.
pub type Cause = Option<(u64, u64)>;

/// What a turn runs.
#[derive(Clone, Debug)]
pub enum Work {
    /// The start hook.
    Start {
        /// Whether the hook begins without an earlier state.
        is_new: bool,
    },
    /// The stop hook.
    Stop,
    /// A method, for a caller or for a timer that has `missed` this many periods.
    Method {
        /// The encoded method with its arguments.
        message: Blob,
        /// The number of periods that a timer has skipped; 0 for a call.
        missed: u64,
    },
    /// The deletion of an entity from outside.
    Delete,
}

/// What happens in an [`Activity`].
#[derive(Debug)]
pub enum Fact {
    /// A process has this state now.
    State(Option<Blob>),
    /// A process has received this state of a loser. Its next state is the result.
    Merged(Blob),
    /// The node tells this process to stop.
    Stopping(ProcessId, StopReason),
    /// This process reports its start or its end to the node.
    Reported(ProcessId, ProcessEvent),
    /// A turn has added `state` to a commit, which the store may still refuse.
    Staged {
        /// The encoded state; `None` if the entity has none after the turn.
        state: Option<Blob>,
        /// The commit that carries the turn.
        commit: StagedCommit,
    },
    /// A turn has run for the timer with this name.
    Fired(String),
    /// A turn changes a timer or a job. The text is a clause, such as "cancels the job pay".
    Ordered(String),
    /// A turn has no effect, for this reason.
    RolledBack(String),
    /// The code of an attempt has returned this encoded result, or has failed for this reason.
    Returned(Result<Blob, String>),
    /// A call goes to an entity as this request.
    Request(Cause),
    /// An entity has replied this.
    Reply(Blob),
    /// A call has this outcome.
    Outcome(Result<Blob, FailedCall>),
    /// A call was made although this member runs its kind without its method.
    TooEarly(NodeId),
    /// A value has been published.
    Published {
        /// The group that gets it.
        group: (Scope, Name),
        /// The encoded value.
        value: Blob,
        /// The members that it has been sent to.
        members: usize,
        /// The members that were out of reach.
        unreachable: usize,
    },
    /// A subscription has yielded a value, or else a gap.
    Yielded {
        /// Whether it may have missed values.
        is_gap: bool,
    },
    /// The node cannot decode what the text names.
    Undecodable(String),
    /// The activity is over, or was dropped.
    Ended,
}

/// Identifies a commit, so that a simulation can ask its store whether the commit took effect.
#[derive(Clone, Debug)]
pub struct StagedCommit {
    pub(crate) kind: String,
    pub(crate) shard_number: u32,
    pub(crate) shard_count: u32,
    pub(crate) epoch: u64,
    pub(crate) sequence: u64,
}

/// An activity until its drop. Without an observer, it does nothing.
#[derive(Default)]
pub(crate) struct Watch(Option<Box<(Arc<dyn Observer>, usize)>>);

impl Watch {
    #[inline]
    pub(crate) fn begin(
        observer: Option<&Arc<dyn Observer>>,
        activity: impl FnOnce() -> Option<Activity>,
    ) -> Self {
        Self(observer.and_then(|observer| {
            Some(Box::new((Arc::clone(observer), observer.begin(activity()?))))
        }))
    }

    #[inline]
    pub(crate) fn note(&self, fact: impl FnOnce() -> Fact) {
        if let Some((observer, number)) = self.0.as_deref() {
            observer.note(Some(*number), fact());
        }
    }

    pub(crate) fn substitute(&self) -> Option<BoxFuture<'static, Result<Blob, FailedCall>>> {
        self.0.as_deref().and_then(|(observer, number)| observer.substitute(*number))
    }

    /// Returns the timeout of this call: the caller's `own`, unless the observer shortens it.
    pub(crate) fn timeout(&self, own: Option<Duration>) -> Option<Duration> {
        let short = self.0.as_deref().and_then(|(observer, _)| observer.short_timeout());
        own.into_iter().chain(short).min()
    }

    /// Makes this activity the current one during each poll of `work`.
    #[inline]
    pub(crate) fn around<'a, T: 'a>(&self, mut work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        struct Restore<'o>(&'o dyn Observer, Option<usize>);

        impl Drop for Restore<'_> {
            fn drop(&mut self) {
                self.0.enter(self.1);
            }
        }

        let Some((observer, number)) = self.0.as_deref().cloned() else { return work };
        Box::pin(poll_fn(move |context| {
            let _restore = Restore(&*observer, observer.enter(Some(number)));
            work.as_mut().poll(context)
        }))
    }
}

impl Drop for Watch {
    #[inline]
    fn drop(&mut self) {
        self.note(|| Fact::Ended);
    }
}
