mod adaptive_window;
mod backoff;
pub(crate) mod blob;
pub(crate) mod clock;
pub(crate) mod hash;
pub(crate) mod id;
mod law;
pub mod limits;
#[allow(missing_docs, reason = "exported only through `internal`")]
mod map;
pub(crate) mod name;
mod namespace;
mod peer_clock;
pub(crate) mod random;
pub(crate) mod role;
#[allow(missing_docs, reason = "exported only through `internal`")]
mod set;
mod short_list;
#[allow(missing_docs, reason = "exported only through `internal`")]
pub(crate) mod sort;
pub(crate) mod table;
mod thin_list;
pub(crate) mod time;

pub(crate) use crate::types::adaptive_window::AdaptiveWindow;
pub use crate::types::backoff::Backoff;
pub use crate::types::blob::*;
pub use crate::types::clock::*;
pub use crate::types::hash::*;
pub use crate::types::id::*;
pub use crate::types::law::LawViolation;
pub use crate::types::map::Map;
pub use crate::types::name::*;
pub use crate::types::namespace::Namespace;
pub(crate) use crate::types::peer_clock::*;
pub use crate::types::random::*;
pub use crate::types::role::*;
pub use crate::types::set::Set;
pub(crate) use crate::types::short_list::ShortList;
pub use crate::types::sort::Sort;
pub(crate) use crate::types::table::*;
pub(crate) use crate::types::thin_list::ThinList;
pub use crate::types::time::*;
