//! A list for items that few of its owners have.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Deref;

use serde::{Deserialize, Serialize, Serializer};

/// A list that takes one word while it is empty, and keeps no spare capacity. It is encoded like a
/// `Vec`.
#[derive(Clone, Debug, Eq, PartialEq, Deserialize)]
#[serde(from = "Vec<T>")]
pub(crate) struct ThinList<T>(Option<Box<Box<[T]>>>);

impl<T> ThinList<T> {
    /// Changes the items. Takes O(n) time for n items.
    pub(crate) fn edit(&mut self, edit: impl FnOnce(&mut Vec<T>)) {
        let mut items = self.0.take().map_or_else(Vec::new, |items| items.into_vec());
        edit(&mut items);
        *self = items.into();
    }
}

impl<T> From<Vec<T>> for ThinList<T> {
    fn from(items: Vec<T>) -> Self {
        Self((!items.is_empty()).then(|| Box::new(items.into_boxed_slice())))
    }
}

impl<T: Serialize> Serialize for ThinList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

impl<T> Default for ThinList<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Deref for ThinList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        self.0.as_deref().map_or(&[], |items| items)
    }
}
