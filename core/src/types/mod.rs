pub(crate) mod blob;
pub(crate) mod clock;
pub(crate) mod hash;
pub(crate) mod id;
pub mod limits;
mod map;
pub(crate) mod name;
pub(crate) mod random;
pub(crate) mod role;
mod set;
mod short_list;
pub(crate) mod table;
mod thin_list;
pub(crate) mod time;

pub use crate::types::{blob::*, clock::*, hash::*, id::*, name::*, random::*, role::*, time::*};
pub use crate::types::{map::Map, set::Set};
pub(crate) use crate::types::{short_list::ShortList, table::*, thin_list::ThinList};
