//! The state machine behind Ordu's entities, which never lose a write that they have acknowledged.
//!
//! [`Shards`] runs the shards that one node owns, and [`Retries`] decides when a caller retries.
//! [`Admission`] limits the open calls of a node, and [`StoreWatch`] tells whether it should own
//! shards. None of them does I/O or needs a [`Node`](ordu_core::Node). The surrounding code, called
//! the shell, runs user methods and store operations, but makes no decisions.
//! `entities/shards/examples/entity.rs` is a minimal shell without a runtime.
//!
//! **This crate's API is unstable.** It exists for the crate `ordu`, and can change in any release.
//! Only the items that `ordu` re-exports follow semantic versioning. If you write a shell of your
//! own, pin an exact version.
//!
//! ```text
//!   Request ──▶ mailbox ──▶ turn ──▶ commit queue ──▶ store client ──▶ store
//!                  ▲                      │
//!   due timers ────┤                      └──▶ Respond, Hint, Job    once the store has accepted
//!   inbox ─────────┘
//! ```
//!
//! # Why no acknowledged write is lost
//!
//! Any number of nodes may believe that they own a shard. Each begins by raising the **epoch** of
//! the shard in the store. The store accepts only commits of the latest epoch, and applies each
//! sequence number once. An owner that learns of a later epoch is **fenced**, and drops all that it
//! has in memory. The machine keeps five rules, and asserts them by these numbers:
//!
//! 1. **A turn continues from the latest record.** An epoch reads a record only after it has opened
//!    the shard, and only while it has no unconfirmed write of that entity. An entity runs one turn
//!    at a time. A read of other rows counts only if the store still has that epoch. The writes
//!    that were unconfirmed at its start are applied on top of its result.
//! 2. **Commits form one sequence.** A shard has at most one commit in flight. The node retries
//!    that commit unchanged until it knows the outcome. So the store always has a prefix of the
//!    turns.
//! 3. **Outputs pass the gate.** A reply, a send or an awaited call is released only after the
//!    store has accepted a commit that began after it was made. That commit follows all turns that
//!    the output can reveal, and proves that no other owner has written since the request arrived.
//!    If the entity has no unconfirmed write, a reply needs only the second part. Any read or check
//!    of the shard proves that, if it began after the request had arrived.
//! 4. **A call commits with its id.** A retry finds the id in the dedup table, and gets the same
//!    reply. Forgetting an id raises the low watermark, below which the entity refuses calls. An
//!    idempotency key commits in the same way, as a row. Nothing else writes the record while a
//!    turn runs, so no watermark can pass its call. Messages from outside have a table of their
//!    own.
//! 5. **A rollback stages nothing of the turn.** The in-memory value is dropped, and the next turn
//!    decodes it from the record again. If the method has returned an `Err`, that reply commits by
//!    rule 4.
//!
//! By rules 1 and 2, the committed turns of all epochs form one lineage. By rule 3, each reply
//! belongs to that lineage, at a moment within its call. By rules 4 and 5, a call occurs in it at
//! most once. So calls are linearizable. No rule mentions a clock: clocks decide only when a timer
//! fires, and how long anything waits.
//!
//! # Why a message takes effect once
//!
//! All shards share one store. So a message is a row of its receiver, and needs no outbox, no
//! acknowledgement, and no memory of duplicates that could expire. DBOS sends in the same way.
//! A partitioned store may insert the row after the commit, but then does so once and in order.
//!
//! 6. **The commit of the sending turn inserts the row, and that of the handling turn removes it.**
//!    The sender's epoch fences the first, and the receiver's epoch the second. The store refuses
//!    the second if it has lost the first.
//! 7. **A retried commit inserts nothing again**, by rule 2. The row may be gone by then.
//! 8. **A hint says only "read".** If it carried the message itself, it could reorder or duplicate
//!    messages.
//! 9. **A read never returns a message that was handled.** It begins after the last message of the
//!    previous page is staged, and the unconfirmed removals are applied on top of its result (rule
//!    1).
//! 10. **Stamps order the messages of a sender.** A stamp has the era of its shard, which rises
//!     with each epoch that sends, and a counter. No clock is involved.
//!
//! Timers and jobs are rows of the same kind. The commit of a timer's turn removes or advances its
//! row. The commit that removes a job inserts its outcome as a message, so the entity learns that
//! outcome once. A deletion begins a new generation, which no timer, reply or own message of an
//! earlier one reaches. A timer runs after the messages that came before its due time, and before
//! the later ones (`epoch/order.rs`). A job writes to an entity with a message that commits
//! together with the row of its step (`stored_calls/step.rs`).
//!
//! # Why lost writes are detected
//!
//! A store can break its contract and lose its latest writes, for example when a lagging standby is
//! promoted or a backup is restored. Only a node that has seen one of the lost commits can detect
//! this.
//!
//! 11. **An epoch never continues after a gap.** The store refuses a commit that skips a sequence,
//!     and a page counts only if it has each commit that was confirmed before the read. An open
//!     raises the epoch by a random step, so that no owner gets the number of a lost epoch.
//! 12. **The first write of an epoch records from which commit it continues.** So a later owner can
//!     tell whether the lineage has a given commit. It checks the commits that its node has seen,
//!     and the one that each request names, before it serves that request.
//! 13. **A missing commit halts the shard**, which is recorded in the shard's record. The owner
//!     first reopens with an epoch far above the lost ones, so that an operator's acceptance of the
//!     loss covers every earlier commit.
//!
//! The epochs follow Temporal's history shards, and the gate follows Cloudflare's Durable Objects.
//! The dedup table follows RIFL (Lee et al., "Implementing Linearizability at Large Scale and Low
//! Latency", 2015), with the low watermark in place of its leases.

#![no_std]
// Numbers from peers and stores can have any value, so this lint forbids arithmetic that could
// overflow.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod bounds;
mod calls;
mod cluster_clock;
mod commits;
mod epoch;
mod interface;
mod owned_shard;
mod ownership;
mod records;
mod rollback;
mod rows;
mod shards;
pub mod store;
mod stored_calls;
#[cfg(test)]
mod tests;
mod turns;

pub use ordu_core::driver::Now;

pub use crate::calls::admission::Admission;
pub use crate::calls::caller::{CallIds, Correction, Next, Retries};
pub use crate::calls::error::{EntityError, NotRunCause, UnknownCause};
pub use crate::calls::fair_queue::QueuePosition;
pub use crate::calls::idempotency::KEPT_MESSAGE_BYTES_MAX;
pub use crate::calls::protocol::{
    Action, EntityCallId, Principal, REPLY_BYTES_MAX, Repair, Request, Response,
};
pub use crate::cluster_clock::{ClockReading, ClusterClock};
pub use crate::interface::event::{
    AbortCause, EntityStatus, Event, EventKind, KindReport, LargeEntity, MailboxView,
    MessageTotals, Report, Routine,
};
pub use crate::interface::{
    CallCommand, Config, Control, EntityId, Feed, FeedUpdate, Finished, IncomingRequest, Input,
    JobCommand, KindConfig, Output, Receiver, Reply, ShardId, Shell, StateChange, Turn, TurnCause,
    TurnId, TurnOutcome, Work,
};
pub use crate::ownership::store_watch::{StoreProbe, StoreWatch, UnavailableReason};
pub use crate::records::entity_record::EntityRecord;
pub use crate::records::history::HISTORY_COLLECTION;
pub use crate::records::shard_record::ShardRecord;
pub use crate::rollback::RollbackCause;
pub use crate::rows::{
    Collection, ENTRY_KEY_BYTES_MAX, EntityGeneration, EntityLife, FeedCursor, FeedReply,
    RowChanges, Rows, STORED_BYTES_MAX, TURN_BYTES_MAX,
};
pub use crate::shards::Shards;
pub use crate::stored_calls::call::EncodedCall;
pub use crate::stored_calls::entity_name::EntityName;
pub use crate::stored_calls::job::{
    AttemptId, FinalError, JobAttempt, JobPolicy, JobReport, JobRun, JobVerdict, NewJob, Rerun,
};
pub use crate::stored_calls::job_outcome::{JobEnd, JobId, UnfinishedJob};
pub use crate::stored_calls::message::{Argument, Delivery, Message};
pub use crate::stored_calls::note::{EndedJob, Note, NotedEvent, NotedRepair};
pub use crate::stored_calls::queue::Queue;
pub use crate::stored_calls::step::{NewStep, STEPS_MAX, Step, StepState, StepWork};
pub use crate::stored_calls::timer::{Repeat, Timer};
pub use crate::stored_calls::view::{CallRole, CallState, CallView};

/// Items for Ordu's own crates. They can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::bounds::Bounds;

    /// Replaces the internal bounds of a machine, for a simulation.
    pub fn set_bounds(config: &mut crate::Config, bounds: Bounds) {
        config.bounds = bounds;
    }
}
