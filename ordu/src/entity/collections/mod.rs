//! Maps and logs of any size, as fields of an [entity](macro@crate::entity).
//!
//! An entity's plain state is read and written as a whole. A [`Map`] or a [`Log`] keeps only a few
//! numbers there, and each entry is a row of the store. So a turn writes only the entries that it
//! changes, and reads only those that it asks for.
//!
//! * **They commit with the turn.** A turn sees its own writes and those of all earlier turns, but
//!   never writes that were rolled back.
//! * **They are values.** A collection can be nested in an `Option`, an enum or a `Vec`, and can
//!   move within the state. If the state no longer has it, its rows are removed in the background.
//!   It cannot be an entry of another collection, an argument or a reply.
//! * **They never return store errors.** A read waits while the store is unavailable. A value that
//!   does not encode or decode, or that exceeds a limit, rolls back the turn.
//! * **The type of their values can change** like that of a state. Code never overwrites what it
//!   has misread. [`Versioned`](macro@crate::Versioned) adds versions and removed fields.
//!
//! | limit | |
//! |---|---|
//! | an encoded value | 2 MiB |
//! | an encoded key of a map | 1,000 bytes |
//! | the writes of one turn, with about 80 bytes for each entry | 8 MiB |
//!
//! Each collection takes about 50 bytes of the state. Never put `skip_serializing_if` on one,
//! because even an empty collection has an id that must be saved.
//!
//! If an entry does not decode, the error names its key or its position. [`Map::discard`] removes
//! such an entry. In a log, continue reading after that position, or pass it to
//! [`Log::truncate_through`].
//!
//! To turn a `Vec` into a log, raise the version of the state, and `collect` the vector in
//! `upgrade`. That happens in one turn, which limits it to about 40,000 small entries. For more,
//! add the log as a second field, and let a timer move the entries over several turns.
//!
//! Outside a turn, a newly created collection works in memory, so unit tests don't need a node. A
//! collection that was loaded from the store panics if it has to read outside a turn.

mod id;
pub(crate) mod key;
mod limit;
pub(crate) mod listing;
mod log;
mod map;
pub(crate) mod place;
mod position;
pub(crate) mod stored;
mod table;
pub(crate) mod turn_rows;
pub(crate) mod value;

pub use crate::entity::collections::key::ordered::OrderedKey;
pub use crate::entity::collections::limit::Limit;
pub use crate::entity::collections::log::Log;
pub(crate) use crate::entity::collections::log::{Cursor, LogHeader, entry_number};
pub use crate::entity::collections::map::{Map, Range};
pub use crate::entity::collections::position::{ParsePositionError, Position, PositionError};
