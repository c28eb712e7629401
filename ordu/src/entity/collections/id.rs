//! The ids of collections, and how to find them in an encoded state.

use memchr::memchr_iter;
use ordu_core::internal::Set;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Precedes the digits of each id in an encoded state: the field `$rows`, and the start of a text
/// of 16 bytes. It is not valid UTF-8, so no string can contain it.
const MARK: &[u8] = b"\xa5$rows\xb0";
const ID_DIGITS: usize = 16;

/// Names a collection for all time. It is random, and 0 until the first write in a turn.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct CollectionId(u64);

impl CollectionId {
    pub(crate) const NONE: Self = Self(0);

    pub(super) const fn new(number: u64) -> Self {
        Self(number)
    }

    pub(super) fn parse(digits: &str) -> Option<Self> {
        u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == ID_DIGITS).map(Self)
    }

    pub(super) const fn get(self) -> u64 {
        self.0
    }
}

impl Serialize for CollectionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for CollectionId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?)
            .ok_or_else(|| de::Error::custom("the id of a map or a log has 16 hexadecimal digits"))
    }
}

/// Returns the collections in an encoded state. A false match only keeps rows longer.
pub(super) fn ids_in(state: &[u8]) -> Set<CollectionId> {
    // The mark has a rare byte, for which a search is cheap to set up.
    let marks = memchr_iter(MARK[1], state)
        .filter_map(|at| state[at.checked_sub(1)?..].strip_prefix(MARK))
        .filter_map(|rest| rest.get(..ID_DIGITS));
    let ids = marks.filter_map(|digits| CollectionId::parse(str::from_utf8(digits).ok()?));
    ids.filter(|id| *id != CollectionId::NONE).collect()
}
