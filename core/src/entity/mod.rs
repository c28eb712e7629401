//! Entities as a state machine: values with methods that never lose what they have answered.
//!
//! [`Shards`] runs the shards that one node owns, and [`Retries`] repeats the call of one caller.
//! Neither needs a [`Node`](crate::Node). A shell runs the code of users and the operations of the
//! store, and decides nothing. `core/examples/entity.rs` is such a shell, without a runtime.
//!
//! ```text
//!   Request ──▶ mailbox ──▶ turn ──▶ commit queue ──▶ store client ──▶ store
//!                  ▲                      │
//!   timer queue ───┘                      └──▶ Respond, Send    once the store has accepted
//! ```
//!
//! # Why nothing that was answered is lost
//!
//! Any number of nodes may believe that they own a shard. Each begins by raising the **epoch** of
//! the shard in the store. The store accepts only commits of the latest epoch, and applies each
//! sequence number once. An owner that learns of a later epoch is **fenced**, and drops all that it
//! has in memory. The machine keeps five rules, and asserts them by these numbers:
//!
//! 1. **A turn continues from the latest record.** An epoch reads a record only after its open, and
//!    only while it has no unconfirmed write of that entity. An entity runs one turn at a time. A
//!    read of other rows counts only if the store still has that epoch. The writes that were
//!    unconfirmed at its start are applied on top of its result.
//! 2. **Commits form one sequence.** A shard has one commit on its way. The node repeats that
//!    commit unchanged until it knows the outcome. So the store always has a prefix of the turns.
//! 3. **Outputs pass the gate.** A reply, a send or an awaited call leaves only after the store has
//!    accepted a commit that began after it was made. That commit follows all turns that the output
//!    can reveal, and proves that no other owner has written since the request arrived. A read of
//!    the record is the same proof, if it began after the request, and no write has followed.
//! 4. **A call commits with its id.** A repetition finds the id in the dedup table, and gets the
//!    same reply. To forget an id raises the low watermark, below which the entity refuses calls.
//!    An idempotency key commits in the same way, as a row.
//! 5. **A discarded turn stages nothing.** Its value goes, and the record gives the next one.
//!
//! By rules 1 and 2, the committed turns of all epochs form one history. By rule 3, each answer
//! belongs to that history, at a moment within its call. By rules 4 and 5, a call occurs in it at
//! most once. So calls are linearizable. No rule mentions a clock: clocks decide only when a timer
//! fires, and how long anything waits.
//!
//! The epochs follow Temporal's history shards, and the gate follows Cloudflare's Durable Objects.
//! The dedup table follows RIFL (Lee et al., "Implementing Linearizability at Large Scale and Low
//! Latency", 2015), with the low watermark in place of its leases.

mod activation;
mod caller;
mod cleanup;
mod commit_queue;
mod context;
mod dedup;
mod epoch;
mod event;
mod followers;
mod gate;
mod idempotency;
mod idle;
mod interface;
mod kind;
mod mailboxes;
mod outboxes;
mod owned_shard;
mod packed_state;
mod protocol;
mod record;
mod release;
mod request_queue;
mod rows;
mod shard_record;
mod shards;
pub mod store;
mod store_client;
#[cfg(test)]
mod tests;
mod timer_queue;
mod timers;

pub use crate::driver::Now;
pub use crate::entity::caller::{CallIds, Correction, Next, Retries};
pub use crate::entity::event::{Event, EventKind, LargeEntity, Loss, MailboxView, Report, Routine};
pub use crate::entity::interface::{
    Arrival, Change, Config, EntityId, Feed, Finished, Input, KindConfig, Outcome, Output, Reply,
    ShardId, Shell, Turn, TurnId, Work,
};
pub use crate::entity::packed_state::{PACKED_BYTES_MAX, PackedState};
pub use crate::entity::protocol::{Action, CallId, REPLY_BYTES_MAX, Request, Response};
pub use crate::entity::record::{ENTITY_BYTES_MAX, EntityRecord};
pub use crate::entity::rows::{
    Collection, ENTRY_BYTES_MAX, ENTRY_KEY_BYTES_MAX, FeedReply, Generation, RowChanges, Rows,
    TURN_BYTES_MAX,
};
pub use crate::entity::shard_record::ShardRecord;
pub use crate::entity::shards::Shards;
pub use crate::entity::timers::{Firing, Timers};
