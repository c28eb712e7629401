//! CRDTs: replicated data that converges even if updates arrive late, twice or out of order.
//!
//! # A value with many writers
//!
//! A [`SharedEntry`] is a register. A new write supersedes all writes that its replica has already
//! merged. Among concurrent writes, a value wins over a delete, and the value with the later
//! timestamp wins over other values.
//!
//! ```
//! use ordu_core::crdt::SharedEntry;
//! use ordu_core::{Incarnation, MemberId, NodeId, Stamp};
//!
//! let a = MemberId::new(NodeId::new("a")?, Incarnation { counter: 1, nonce: 7 });
//! let b = MemberId::new(NodeId::new("b")?, Incarnation { counter: 1, nonce: 8 });
//! let mut on_a = SharedEntry::default();
//! let mut on_b = SharedEntry::default();
//!
//! let tea = on_a.prepare(&a, Stamp::from_u64(1), Some("tea".into()));
//! let delete = on_b.prepare(&b, Stamp::from_u64(2), None);
//! on_a.merge(tea.clone());
//! on_a.merge(delete.clone());
//! on_b.merge(delete);
//! on_b.merge(tea);
//! assert_eq!(on_a, on_b);
//! assert_eq!(on_b.value(), Some(&"tea".into()), "the delete has not seen the value");
//! # Ok::<(), ordu_core::IdError>(())
//! ```
//!
//! # A map with one writer
//!
//! Each incarnation of a node writes one [`Journal`], which also carries its writes to shared
//! entries. All other members hold a [`JournalCopy`], and merge [`Delta`]s into it.
//!
//! ```
//! use ordu_core::crdt::{DeltaLimits, Journal, JournalCopy};
//! use ordu_core::{Incarnation, MemberId, NodeId};
//!
//! let owner = MemberId::new(NodeId::new("a")?, Incarnation { counter: 1, nonce: 7 });
//! let mut journal = Journal::new();
//! journal.put("cart/7".into(), "tea".into());
//! journal.put("cart/8".into(), "rice".into());
//!
//! let mut copy = JournalCopy::new();
//! let limits = DeltaLimits { entries: 1, ..DeltaLimits::default() };
//! while let Some(delta) = journal.delta(&owner, copy.need(journal.floor()), limits) {
//!     assert!(copy.journal().is_empty(), "readers never see half of a transfer");
//!     let _progress = copy.apply(delta)?;
//! }
//! assert_eq!(copy.journal(), &journal);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Laws
//!
//! * Merging writes is commutative and idempotent: [`laws::check_merge`].
//! * A write supersedes exactly the writes that it has seen: [`laws::check_write`].
//! * A copy shows only states that the original journal has had, never returns to an older version,
//!   and can always catch up: [`laws::check_copy`].
//!
//! # Source
//!
//! Journals follow the delta-intervals in Almeida, Shoker, Baquero, "Delta State Replicated Data
//! Types", JPDC 2018. A version number replaces the causal context, because each map has a single
//! writer. [`JournalCopy`] shows received entries to readers only once it has caught up with the
//! sender. The paper instead requires a replica to have all earlier deltas before it merges a delta
//! (the causal delta-merging condition).

mod copy;
mod delta;
mod journal;
pub mod laws;
mod shared_entry;
#[cfg(feature = "proptest")]
pub mod strategies;
pub(crate) mod token;

pub use crate::crdt::copy::{Applied, JournalCopy};
pub use crate::crdt::delta::{
    Change, Delta, DeltaEntry, DeltaError, DeltaLimits, Version, Written,
};
pub use crate::crdt::journal::Journal;
pub use crate::crdt::shared_entry::{Dot, HeldWrite, SharedEntry, Write};
pub(crate) use crate::crdt::token::CausalToken;

#[cfg(test)]
mod tests;
