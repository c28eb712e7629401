//! The output gate (rule 3), which holds back replies and effects until their commit is confirmed,
//! and settles them if the epoch ends first.

use alloc::boxed::Box;
use alloc::vec::Vec;

use ordu_core::{Blob, Time};

use crate::calls::protocol::Response;
use crate::interface::event::{AbortCause, EventKind};
use crate::interface::{EntityId, JobCommand, Output, Shell, TurnId};
use crate::rows::EntityLife;
use crate::store::{Key, Shard};
use crate::stored_calls::job::{AttemptId, JobAttempt, JobRun};
use crate::turns::context::Outputs;

/// What one turn or deletion adds to the feeds of its entity, once it has committed.
pub(crate) struct FeedChanges {
    pub(crate) key: Key,
    pub(crate) life: EntityLife,
    /// The new entries of each feed; `None` closes it.
    pub(crate) entries: Vec<(u64, Option<Vec<Entry>>)>,
}

/// A position in a log, and the entry there. Only the shell reads them.
pub(crate) type Entry = (Blob, Blob);

/// The caller of a request that has left its mailbox.
pub(crate) struct Waiter<S: Shell> {
    pub(crate) caller: S::Caller,
    pub(crate) deadline: Time,
    /// The sequence number of its mail.
    pub(crate) sequence_number: u64,
}

pub(crate) enum Held<S: Shell> {
    Response(Waiter<S>, Response),
    Effect(Key, S::Effect),
    /// The permission to await calls.
    Calls(TurnId),
    /// The permission to work on a later reply.
    LaterReply(TurnId),
    /// Stands for a turn of this entity, so that its loss is reported.
    Turn(Key),
    /// The start of an attempt of a job of this entity.
    Attempt(JobAttempt, Key, Box<JobRun>),
    /// Tells a job attempt to stop, to check back with its entity, or that a write has ended.
    News(AttemptId, JobCommand),
    /// The end of a probation with this many shares. Until its commit, a crash would still count
    /// against that call, so the next suspect must wait.
    ProbationEnd(u64),
    /// New entries for the feeds of an entity. The epoch passes them on.
    Feeds(Box<FeedChanges>),
}

impl<S: Shell> Held<S> {
    /// Releases the output, now that the store has accepted its commit.
    pub(crate) fn pass(self, shard: &Shard, outputs: &mut Outputs<S>) {
        match self {
            Self::Response(waiter, response) => outputs.respond(waiter.caller, response),
            Self::Effect(key, effect) => {
                outputs.send(EntityId { key, shard: shard.clone() }, effect);
            }
            Self::Calls(turn) => outputs.push(Output::CallsAllowed(turn)),
            Self::LaterReply(turn) => outputs.push(Output::AwaitReply(turn)),
            Self::Turn(_) => (),
            Self::Feeds(_) => unreachable!("the feeds end with their epoch"),
            Self::ProbationEnd(shares) => outputs.probations().pass(shares),
            Self::Attempt(JobAttempt { id, job }, key, run) => {
                let entity = EntityId { key, shard: shard.clone() };
                let step = outputs.attempts_mut().begin(id, entity, job, run);
                outputs.push(Output::Job(id, step));
            }
            // Only local attempts are notified. An attempt on another node polls its entity.
            Self::News(id, step) => {
                if outputs.attempts().is_running(id) {
                    outputs.push(Output::Job(id, step));
                }
            }
        }
    }

    /// Returns whether the output keeps waiting for its commit after the epoch has ended.
    ///
    /// A response need not wait, because the caller can retry with the next owner. An effect must,
    /// because if the commit succeeds, no retry will produce that effect again.
    pub(crate) fn outlives_epoch(&self) -> bool {
        matches!(self, Self::Effect(..) | Self::Turn(_) | Self::Attempt(..))
    }

    /// Gives up on the output, because this node will never see its commit confirmed.
    pub(crate) fn abandon(self, why: &Abandoned<'_>, outputs: &mut Outputs<S>) {
        let Abandoned { now, shard, loss, may_have_committed } = *why;
        match self {
            Self::Response(waiter, _) => outputs.respond(waiter.caller, Response::Interrupted),
            Self::Effect(key, effect) => {
                outputs.drop_effects([effect]);
                if may_have_committed {
                    outputs.report(now, shard, Some(&key), EventKind::EffectLost(loss));
                }
            }
            Self::Turn(key) => outputs.report(now, shard, Some(&key), EventKind::TurnLost(loss)),
            Self::ProbationEnd(shares) => outputs.probations().end(shares),
            // The job's row may already record this attempt. Withdraw it, or the job would wait for
            // it for as long as this node is up.
            Self::Attempt(JobAttempt { id, job }, key, _) => {
                let entity = EntityId { key, shard: shard.clone() };
                outputs.push(Output::Job(id, JobCommand::Withdraw(entity, job)));
            }
            // Ending the epoch already cancels these turns, makes attempts poll their entities, and
            // drops the feeds.
            Self::Calls(_) | Self::LaterReply(_) | Self::News(..) | Self::Feeds(_) => (),
        }
    }
}

/// A commit that this node gives up.
pub(crate) struct Abandoned<'a> {
    pub(crate) now: Time,
    pub(crate) shard: &'a Shard,
    pub(crate) loss: AbortCause,
    pub(crate) may_have_committed: bool,
}
