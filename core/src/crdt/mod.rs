//! Journals: replicated maps with a single writer each.
//!
//! The replicated state consists of one [`Journal`] per incarnation (run) of a node. Only the
//! incarnation that owns a journal writes it. All other members hold a [`JournalCopy`], which they
//! update with [`Delta`]s. Readers of a copy see only past or current states of the original
//! journal, never half of an update. Of two copies of a journal, the copy with the higher version
//! is newer. A [`SharedEntry`] is a key that several incarnations can write, each in its own
//! journal.
//!
//! ```
//! use ordu_core::crdt::{Applied, DeltaLimits, Journal, JournalCopy};
//! use ordu_core::{Blob, Incarnation, NodeId, MemberId};
//!
//! let owner = MemberId::new(NodeId::new("a")?, Incarnation { counter: 1, nonce: 7 });
//! let mut journal = Journal::new();
//! journal.put(Blob::from("cart/7"), Blob::from("40"));
//!
//! let mut copy = JournalCopy::new();
//! let delta = journal.delta(&owner, copy.head(), DeltaLimits::default()).expect("new writes");
//! assert!(matches!(copy.apply(delta), Ok(Applied::Closed(_))));
//! assert_eq!(copy.journal(), &journal);
//! # Ok::<(), ordu_core::IdError>(())
//! ```
//!
//! The design follows the delta-intervals in Almeida, Shoker, Baquero, "Delta State Replicated Data
//! Types", JPDC 2018. A version number replaces the causal context, because each map has a single
//! writer. [`JournalCopy`] shows received entries to readers only once it has caught up with the
//! sender. The paper instead requires a replica to have all earlier deltas before it merges a delta
//! (the causal delta-merging condition).

mod copy;
mod delta;
mod journal;
mod shared_entry;
mod token;

pub use crate::crdt::copy::{Applied, JournalCopy};
pub use crate::crdt::delta::{
    Change, Delta, DeltaEntry, DeltaError, DeltaLimits, Version, Written,
};
pub use crate::crdt::journal::Journal;
pub use crate::crdt::shared_entry::{Dot, HeldWrite, SharedEntry, Write};
pub use crate::crdt::token::CausalToken;
