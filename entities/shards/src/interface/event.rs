//! Events and reports for operators. They never contain user data such as states, messages or
//! replies.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use ordu_core::{Blob, Time};
use serde::{Deserialize, Serialize};

use crate::calls::protocol::EntityCallId;
use crate::rollback::RollbackCause;
use crate::store::Shard;
use crate::stored_calls::job::AttemptId;
use crate::stored_calls::view::CallView;

/// Something that has happened in a shard.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The monotonic time of the node.
    pub at: Time,
    /// The shard, which also identifies the kind.
    pub shard: Shard,
    /// The key of the entity; `None` for an event of the whole shard.
    pub key: Option<Blob>,
    /// What has happened.
    pub kind: EventKind,
}

/// What an [`Event`] reports. Variants marked "a step" trace normal operation, and are only emitted
/// if [`reports_steps`](crate::Config::reports_steps) is set.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum EventKind {
    /// A step: the store has given the shard to this node.
    Opened {
        /// The new epoch.
        epoch: u64,
    },
    /// A step: a turn was handed to the shell.
    TurnBegan {
        /// The number of the turn.
        turn: u64,
        /// What it runs.
        routine: Routine,
        /// The name of its method, if [the kind](crate::KindConfig::methods) has one for it.
        method: Option<Arc<str>>,
    },
    /// A step: a turn has ended without a write.
    TurnEnded {
        /// The number of the turn.
        turn: u64,
    },
    /// A step: a turn has ended, and its record waits for a commit.
    TurnStaged {
        /// The number of the turn.
        turn: u64,
        /// The epoch of the commit.
        epoch: u64,
        /// The sequence of the commit.
        sequence: u64,
        /// Whether the record has a state.
        exists: bool,
    },
    /// A step: a caller's deletion of the entity waits for a commit.
    DeletionStaged {
        /// The call.
        call: EntityCallId,
        /// The epoch of the commit.
        epoch: u64,
        /// The sequence of the commit.
        sequence: u64,
    },
    /// A step: the store has accepted a commit with writes.
    Committed {
        /// The epoch of the commit.
        epoch: u64,
        /// The sequence of the commit.
        sequence: u64,
    },
    /// A step: this node has given the shard up.
    Released,
    /// Another owner has opened the shard, or the store has lost recent writes.
    Fenced,
    /// A turn has failed.
    TurnRolledBack(RollbackCause),
    /// A turn was running, or its commit was not confirmed. It may run again on the next owner.
    TurnLost(AbortCause),
    /// A deferred reply was cancelled before it was ready.
    ReplyLost(AbortCause),
    /// An effect is dropped, although its turn may have committed.
    EffectLost(AbortCause),
    /// The record cannot be decoded, for this reason.
    RecordDamaged(String),
    /// A stored call was paused, and needs an operator. The text names it, and gives the reason.
    CallPaused(String),
    /// The store has lost commits of the shard, so it serves nothing.
    Halted,
    /// An operator has accepted the loss of commits, so the shard serves again.
    LossAccepted,
}

/// Why work in a shard has ended early.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum AbortCause {
    /// Another owner has opened the shard, or the store has lost recent writes.
    #[error("another node has taken its shard")]
    Fenced,
    /// The shard was released first.
    #[error("its shard had to move before it finished")]
    Released,
    /// The node has stopped.
    #[error("its node has stopped")]
    Stopped,
}

/// The code that a turn runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Routine {
    /// The start hook.
    Start,
    /// The stop hook.
    Stop,
    /// The method with this [number](crate::IncomingRequest::method), for a caller.
    Method(u16),
    /// Any method, for a timer.
    Timer,
    /// The edit of an operator.
    Edit,
    /// Any method, for a message.
    Message,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "{}, entity {key}: {}", self.shard, self.kind),
            None => write!(f, "{}: {}", self.shard, self.kind),
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opened { epoch } => write!(f, "opened in epoch {epoch}"),
            Self::TurnBegan { turn, method: Some(name), .. } => {
                write!(f, "turn {turn} runs {name}")
            }
            Self::TurnBegan { turn, routine, .. } => write!(f, "turn {turn} runs {routine}"),
            Self::TurnEnded { turn } => write!(f, "turn {turn} ends without a write"),
            Self::TurnStaged { turn, epoch, sequence, .. } => {
                write!(f, "turn {turn} ends, and waits for commit {epoch}.{sequence}")
            }
            Self::DeletionStaged { epoch, sequence, .. } => {
                write!(f, "its deletion waits for commit {epoch}.{sequence}")
            }
            Self::Committed { epoch, sequence } => {
                write!(f, "commit {epoch}.{sequence} is durable")
            }
            Self::Released => f.write_str("released"),
            Self::Fenced => f.write_str("fenced by another owner"),
            Self::TurnRolledBack(cause) => write!(f, "a turn is rolled back: {cause}"),
            Self::TurnLost(loss) => write!(f, "a turn is cut off: {loss}"),
            Self::ReplyLost(loss) => write!(f, "a later reply is dropped: {loss}"),
            Self::EffectLost(loss) => write!(f, "a message is dropped: {loss}"),
            Self::CallPaused(call) => write!(f, "has paused the {call}"),
            Self::Halted => f.write_str("halted, because the store has lost commits"),
            Self::LossAccepted => f.write_str("an operator has accepted the loss of commits"),
            Self::RecordDamaged(reason) => write!(f, "cannot decode {reason}"),
        }
    }
}

impl fmt::Display for Routine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("the start hook"),
            Self::Stop => f.write_str("the stop hook"),
            Self::Method(number) => write!(f, "method {number}"),
            Self::Timer => f.write_str("a timer"),
            Self::Edit => f.write_str("an edit"),
            Self::Message => f.write_str("a message"),
        }
    }
}

/// The state of all shards of a node, from [`Shards::report`](crate::Shards::report).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Report {
    /// The shards that the node owns.
    pub shards: usize,
    /// The shards that reject all calls, because the store has lost some of their commits.
    pub halted: Vec<Shard>,
    /// The number of entities in memory, including those that are waking or going to sleep.
    pub awake: usize,
    /// The estimated memory use of the idle entities.
    pub idle_bytes: usize,
    /// The rows that are in memory for waiting work, running jobs and awake entities.
    pub pinned_rows: usize,
    /// The stored calls that have failed, are paused individually, or are more than 10 s overdue.
    ///
    /// Each shard lists up to 64. A job is listed after three failures, or after one if its next
    /// attempt is due at least a minute after the job was created.
    pub stuck: Vec<CallView>,
    /// What operators have paused: a kind, with the key if it is only one entity. Sorted.
    pub paused: Vec<(Arc<str>, Option<Blob>)>,
    /// The largest entity with more than three quarters of [the limit](crate::STORED_BYTES_MAX). A
    /// shard knows only those that it has read or written in its epoch.
    pub largest: Option<LargeEntity>,
    /// The age of the oldest message that is next in its inbox, without the failed ones.
    pub message_delay: Duration,
    /// The kinds to which these shards have ever sent a message, sorted by name.
    pub receivers: Vec<Arc<str>>,
    /// The attempts of jobs on this node.
    pub running_jobs: usize,
    /// What has happened since the start of the node.
    pub totals: MessageTotals,
}

/// Counts the messages of a node. A node that loses a shard can miscount its last commits.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct MessageTotals {
    /// The messages that were stored, with the replies and the outcomes of jobs.
    pub sent_messages: u64,
    /// The number of messages that were removed from the store.
    pub handled_messages: u64,
}

/// An entity with a state near its limit.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct LargeEntity {
    /// The entity's shard, which also identifies its kind.
    pub shard: Shard,
    /// The key of the entity.
    pub key: Blob,
    /// The size of its state.
    pub bytes: usize,
}

/// What waits for one entity.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct MailboxView {
    /// The entity's shard, which also identifies its kind.
    pub shard: Shard,
    /// The key of the entity.
    pub key: Blob,
    /// The number of requests and timers.
    pub length: usize,
    /// How long the first of them has waited.
    pub waited: Duration,
}

/// The shards of one kind on a node, from [`Shards::report_kinds`](crate::Shards::report_kinds).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct KindReport {
    /// The shards that the node owns.
    pub shards: usize,
    /// The entities in memory.
    pub awake: usize,
    /// The requests and the timers in their mailboxes.
    pub waiting: usize,
    /// The age of the oldest message that is next in its inbox, without the failed ones.
    pub message_delay: Duration,
    /// The keys and the sizes of the largest entities that each shard has used in its epoch.
    pub largest: Vec<(Blob, usize)>,
    /// The [stuck calls](Report::stuck) of the kind.
    pub stuck: Vec<CallView>,
    /// Whether a shard has as many stuck calls as it can list, so that it may have more.
    pub has_unlisted_calls: bool,
    /// The other jobs whose attempt on this node has been running for more than 10 s. Only an
    /// operator can tell whether such a job hangs, so it does not count as stuck.
    pub long_jobs: Vec<(AttemptId, CallView)>,
    /// The keys of the entities that an operator has paused one by one.
    pub paused: Vec<Blob>,
    /// The shards that are paused as a whole.
    pub paused_shards: usize,
}

/// What a shard has of one entity in memory, from [`Shards::presence`](crate::Shards::presence).
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityStatus {
    /// Whether its value is in memory.
    pub is_awake: bool,
    /// What its turn runs, and for how long it has done so.
    pub turn: Option<(String, Duration)>,
    /// The requests and the timers in its mailbox.
    pub waiting: usize,
    /// The [row](CallView::row) of the timer or the message that its turn runs.
    pub running_call: Option<Blob>,
    /// Whether an operator has paused its stored calls, or those of its kind.
    pub is_paused: bool,
}
