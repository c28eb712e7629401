//! Values that two copies of a child can change at the same time, and that merge without a loss.
//!
//! Build the state of a child from these types, and derive [`Merge`](macro@crate::Merge). After a
//! partition, the child then keeps the changes of both copies, and needs no hook of its own:
//!
//! ```
//! use ordu::merge::{Counter, Map, Register};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize, ordu::Merge)]
//! struct Cart {
//!     quantities: Map<String, Counter>,
//!     coupon: Register<Option<String>>,
//! }
//!
//! #[ordu::child]
//! impl Cart {
//!     fn add(&mut self, item: String, quantity: u32) {
//!         *self.quantities.entry(item).or_default() += quantity;
//!     }
//!
//!     fn use_coupon(&mut self, code: String) {
//!         self.coupon.set(Some(code));
//!     }
//! }
//! ```
//!
//! | type | if both copies have changed it |
//! |---|---|
//! | [`Counter`] | All additions count. |
//! | [`Register`] | The later write wins. |
//! | [`Max`] | The greater value wins. |
//! | [`Set`] | All insertions stay. A removal only undoes the insertions that its copy has seen. |
//! | [`Map`] | Keys merge as in a set, and the values of one key merge with each other. |
//!
//! Each value knows which changes it contains, so a change that both copies have inherited counts
//! once. Assigning a new value to a field would erase that knowledge, so use methods such as `set`
//! and `clear`. What `new` puts into a value is its initial content. If both copies begin with
//! the same, it also counts once. So `new` must not load what the other copy has already counted.
//!
//! # Size
//!
//! A value does not grow with the number of changes, and a removal leaves nothing behind. Each
//! process that has written to a field of the state adds up to 18 bytes to that field, and up to 29
//! to each counter that it has added to. A child gets a new process at each move. Besides, each
//! item of a set, each key of a map and each register has up to 30 bytes that identify its last
//! write, and each value has a frame of up to 80 bytes.
//!
//! # Outside a child
//!
//! The types also work in other code, such as a unit test or the processes of an embedded node.
//! There is no clock there, so of two concurrent writes to a register either can win. If you keep
//! writing to a value after you have cloned or encoded it, a removal on the copy can fail to undo
//! your earlier additions to a counter. That cannot happen to a child, because its state only
//! leaves a process that has ended.

mod counter;
mod keys;
pub(crate) mod lossless;
mod map;
mod max;
pub(crate) mod placement;
pub(crate) mod plain;
pub(crate) mod probe;
mod register;
mod set;
mod source;
#[cfg(test)]
mod tests;
pub(crate) mod traits;
pub(crate) mod versions;
pub(crate) mod writer;

pub use crate::merge::counter::Counter;
pub use crate::merge::map::{Entry, Map};
pub use crate::merge::max::Max;
pub use crate::merge::register::Register;
pub use crate::merge::set::Set;
pub use crate::merge::traits::MapValue;
