//! A list that usually has exactly one item.

use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};
use core::{mem, slice};

/// A list that allocates only for two or more items.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum ShortList<T> {
    #[default]
    Empty,
    One(T),
    Many(Vec<T>),
}

impl<T> ShortList<T> {
    pub(crate) fn insert(&mut self, place: usize, item: T) {
        let mut items = match mem::take(self) {
            Self::Empty => return *self = Self::One(item),
            Self::One(only) => Vec::from([only]),
            Self::Many(items) => items,
        };
        items.reserve_exact(1);
        items.insert(place, item);
        *self = Self::Many(items);
    }

    /// Removes the first item for which `is_it` holds. Returns that item with its place.
    pub(crate) fn take(&mut self, is_it: impl Fn(&T) -> bool) -> Option<(usize, T)> {
        let place = self.iter().position(is_it)?;
        match mem::take(self) {
            Self::Empty => None,
            Self::One(only) => Some((place, only)),
            Self::Many(mut items) => {
                let item = items.remove(place);
                *self = <[T; 1]>::try_from(items).map_or_else(Self::Many, |[only]| Self::One(only));
                Some((place, item))
            }
        }
    }
}

impl<T> Deref for ShortList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Self::Empty => &[],
            Self::One(only) => slice::from_ref(only),
            Self::Many(items) => items,
        }
    }
}

impl<T> DerefMut for ShortList<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        match self {
            Self::Empty => &mut [],
            Self::One(only) => slice::from_mut(only),
            Self::Many(items) => items,
        }
    }
}
