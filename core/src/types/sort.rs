//! A stable sort that is cheap to compile.
//!
//! The compiler generates a standard sort anew for each type and each closure, as about twenty
//! functions. Here all callers share one sort of indices.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;

/// The stable sorts of a slice, for code that runs seldom or has few items. A slice that is not in
/// order costs an allocation, and each comparison an indirect call.
pub trait Sort<T> {
    fn order_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    fn order_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

impl<T> Sort<T> for [T] {
    fn order_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        if let Some(sources) = sorted_indices(self.len(), &|a, b| compare(&self[a], &self[b])) {
            permute(sources, &mut |a, b| self.swap(a, b));
        }
    }
}

/// Returns `None` if the items are in order.
fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Option<Vec<usize>> {
    if (1..len).all(|index| compare(index - 1, index).is_le()) {
        return None;
    }
    let mut indices = Vec::from_iter(0..len);
    indices.sort_by(|&a, &b| compare(a, b));
    Some(indices)
}

/// Moves the item at `sources[index]` to `index`, along each cycle of the permutation.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut place = start;
        loop {
            // A place that has its item becomes a cycle of its own.
            let source = mem::replace(&mut sources[place], place);
            if source == start {
                break;
            }
            swap(place, source);
            place = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::Sort;

    proptest! {
        #[test]
        fn order_is_that_of_the_standard_sort(mut items in vec((0..8_u8, any::<u8>()), 0..50)) {
            let mut expected = items.clone();
            expected.sort_by_key(|(key, _)| *key);
            items.order_by_key(|(key, _)| *key);
            prop_assert_eq!(items, expected);
        }
    }
}
