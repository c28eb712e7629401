//! The role of a member, and the labels that its operator sets.

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::types::id::{IdError, check_text};
use crate::types::limits::{LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, LABELS_MAX};

/// What a member does for its cluster.
///
/// Every member stores the replicated state, looks up names and calls processes. Every member can
/// also register names for its own processes. While a member is down, lookups on other members do
/// not find the names that it has registered.
#[derive(
    Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize,
)]
#[non_exhaustive]
pub enum Role {
    /// The member runs children. It counts towards majorities ([`Role::counts`]).
    #[default]
    Worker,
    /// The member runs no children, but counts towards majorities.
    Witness,
    /// A client runs no children and does not count in majorities, so it can join and leave at any
    /// time. A client never starts a new cluster. It also never copies a stopped member's child
    /// specifications and metadata into its own journal.
    Client,
}

impl Role {
    /// Returns whether children can be placed on the member.
    pub const fn runs_children(self) -> bool {
        matches!(self, Self::Worker)
    }

    /// Returns whether a member with this role counts towards majorities and towards
    /// [`Replicas::All`](crate::Replicas::All).
    pub const fn counts(self) -> bool {
        matches!(self, Self::Worker | Self::Witness)
    }
}

/// Labels that an operator gives a member: up to 32 keys, each with a value.
///
/// All members see the labels. A key has 1 to 64 bytes, a value has up to 256 bytes, and neither
/// contains control characters.
#[derive(Clone, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Creates an empty set of labels.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Sets the value of `key`.
    ///
    /// # Errors
    ///
    /// Fails if the key or the value is invalid, or if there are too many labels. A failed call
    /// changes nothing.
    pub fn insert(
        &mut self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), LabelError> {
        let key = key.into();
        let value = value.into();
        let mut checked = check_text("key", &key, LABEL_KEY_BYTES_MAX);
        if !value.is_empty() {
            checked = checked.and(check_text("value", &value, LABEL_VALUE_BYTES_MAX));
        }
        if let Err(source) = checked {
            return Err(LabelError::Invalid { key, source });
        }
        if LABELS_MAX <= self.0.len() && !self.0.contains_key(&key) {
            return Err(LabelError::TooMany { max: LABELS_MAX });
        }
        self.0.insert(key, value);
        Ok(())
    }

    /// Returns the value of `key`.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Iterates over keys and values, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut labels = Self::new();
        for (key, value) in BTreeMap::<String, String>::deserialize(deserializer)? {
            labels.insert(key, value).map_err(D::Error::custom)?;
        }
        Ok(labels)
    }
}

/// Why a label was refused. The existing labels are unchanged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// The key or the value is invalid.
    #[error("label {key:?} is invalid")]
    Invalid {
        /// The key of the refused label.
        key: String,
        /// The rule that the key or the value breaks.
        source: IdError,
    },
    /// The member already has the maximum number of labels. Remove a label first.
    #[error("too many labels: at most {max} allowed")]
    TooMany {
        /// The most labels that a member can have.
        max: usize,
    },
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::codec;

    #[test]
    fn labels_survive_encoding() {
        let mut labels = Labels::new();
        labels.insert("zone", "eu-1").unwrap();
        labels.insert("disk", "").unwrap();
        labels.insert("zone", "eu-2").unwrap();
        assert_eq!(labels.iter().collect::<alloc::vec::Vec<_>>(), [("disk", ""), ("zone", "eu-2")]);
        assert_eq!(labels.value("zone"), Some("eu-2"));
        assert_eq!(codec::decode::<Labels>(&codec::encode(&labels)), Ok(labels));
    }

    #[test]
    fn invalid_labels_are_refused_also_from_peers() {
        let mut labels = Labels::new();
        let long = |bytes: usize| "x".repeat(bytes);
        assert!(labels.insert(long(LABEL_KEY_BYTES_MAX), long(LABEL_VALUE_BYTES_MAX)).is_ok());
        let before = labels.clone();
        for (key, value) in [
            (long(0), long(1)),
            (long(LABEL_KEY_BYTES_MAX + 1), long(1)),
            (long(1), long(LABEL_VALUE_BYTES_MAX + 1)),
            (long(1), String::from("a\nb")),
            (String::from("\u{1b}"), long(1)),
        ] {
            assert!(labels.insert(key.clone(), value.clone()).is_err(), "{key:?} {value:?}");
            assert_eq!(labels, before);
            let bytes = codec::encode(&BTreeMap::from([(key, value)]));
            assert!(codec::decode::<Labels>(&bytes).is_err(), "decoded from a peer");
        }
    }

    #[test]
    fn number_of_labels_is_limited() {
        let mut labels = Labels::new();
        for number in 0..LABELS_MAX {
            labels.insert(format!("key-{number}"), "").unwrap();
        }
        let full = Err(LabelError::TooMany { max: LABELS_MAX });
        assert_eq!(labels.insert("one-more", ""), full);
        assert_eq!(labels.insert("key-0", "changed"), Ok(()), "an existing label can change");
    }
}
