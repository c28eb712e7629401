//! Deserializers for sets. They accept elements only in ascending order, so that each set has
//! exactly one encoding.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Deserializes a set, and fails if its elements are not in strictly ascending order.
///
/// Use this function with `#[serde(deserialize_with)]`. A `BTreeSet` is always serialized in
/// ascending order.
pub(crate) fn set<'de, D, T>(deserializer: D) -> Result<BTreeSet<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Ord,
{
    ascending(Vec::deserialize(deserializer)?)
}

/// Deserializes an optional set, with the same check as [`set`].
pub(crate) fn optional_set<'de, D, T>(deserializer: D) -> Result<Option<BTreeSet<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Ord,
{
    Option::deserialize(deserializer)?.map(ascending).transpose()
}

fn ascending<T: Ord, E: Error>(elements: Vec<T>) -> Result<BTreeSet<T>, E> {
    if !elements.is_sorted_by(|a, b| a < b) {
        return Err(E::custom("set elements are not in ascending order"));
    }
    Ok(elements.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{self, WireError};

    #[derive(Debug, PartialEq, Deserialize)]
    struct Sets {
        #[serde(deserialize_with = "set")]
        all: BTreeSet<u8>,
        #[serde(deserialize_with = "optional_set")]
        some: Option<BTreeSet<u8>>,
    }

    #[test]
    fn only_ascending_elements_are_decoded() {
        let read = |all: &[u8], some: Option<&[u8]>| codec::decode(&codec::encode(&(all, some)));
        let all = [1, 2, 9].into();
        let some = Some([].into());
        assert_eq!(read(&[1, 2, 9], Some(&[])), Ok(Sets { all, some }));
        assert_eq!(read(&[], None), Ok(Sets { all: [].into(), some: None }));
        for wrong in [read(&[2, 1], None), read(&[1, 1], None), read(&[], Some(&[3, 1]))] {
            assert_eq!(wrong, Err(WireError::Malformed));
        }
    }
}
