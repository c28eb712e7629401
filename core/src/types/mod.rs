mod backoff;
pub(crate) mod blob;
pub(crate) mod clock;
pub(crate) mod hash;
pub(crate) mod id;
mod law;
pub mod limits;
mod map;
pub(crate) mod name;
mod peer_clock;
pub(crate) mod random;
pub(crate) mod role;
mod set;
mod short_list;
pub(crate) mod sort;
pub(crate) mod table;
mod thin_list;
pub(crate) mod time;

pub use crate::types::backoff::Backoff;
pub use crate::types::law::LawViolation;
pub use crate::types::{blob::*, clock::*, hash::*, id::*, name::*, random::*, role::*, time::*};
pub use crate::types::{map::Map, set::Set, sort::Sort};
pub(crate) use crate::types::{
    peer_clock::*, short_list::ShortList, table::*, thin_list::ThinList,
};
