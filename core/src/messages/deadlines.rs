//! The deadlines of calls.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use crate::messages::slab::Slab;
use crate::types::Time;

/// How far a scan of all deadlines looks ahead.
const LOOKAHEAD: Duration = Duration::from_millis(250);

/// The deadlines of many calls. Each deadline has a tag of type `T`, which the caller receives when
/// the deadline passes.
///
/// Most calls end long before their deadline. Insertion and removal are therefore optimized to take
/// constant time, and only the deadlines that come near get sorted. In an overload, some of many
/// thousands expire in each millisecond, so a scan for each of them would be too slow.
///
/// # Example
///
/// ```
/// use ordu_core::Time;
/// use ordu_core::internal::Deadlines;
///
/// let mut deadlines = Deadlines::default();
/// let first = deadlines.insert(Time::from_millis(5), "first");
/// deadlines.insert(Time::from_millis(7), "second");
/// deadlines.remove(first);
/// assert_eq!(deadlines.next(), Some(Time::from_millis(5)), "the time is only a lower bound");
/// assert!(deadlines.pop_expired(Time::from_millis(5)).is_empty());
/// assert_eq!(deadlines.next(), Some(Time::from_millis(7)));
/// assert_eq!(deadlines.pop_expired(Time::from_millis(9)), ["second"]);
/// ```
#[derive(Clone, Debug)]
pub struct Deadlines<T> {
    entries: Slab<(Time, T)>,
    /// The keys of all deadlines up to `horizon`, and of some that were removed since.
    near: BinaryHeap<Reverse<(Time, u64)>>,
    horizon: Time,
    /// Invariant: no deadline beyond `horizon` is earlier than this time.
    far: Option<Time>,
}

impl<T> Deadlines<T> {
    /// Adds a deadline. Returns a key that is unique in this set.
    ///
    /// If [`Deadlines::next`] changes, the caller must set its timer again.
    pub fn insert(&mut self, at: Time, tag: T) -> u64 {
        let key = self.entries.insert((at, tag));
        if at <= self.horizon {
            self.near.push(Reverse((at, key)));
        } else {
            self.far = Some(self.far.map_or(at, |far| far.min(at)));
        }
        key
    }

    /// Removes a deadline. Returns `None` if this method or [`Deadlines::pop_expired`] has already
    /// removed the deadline.
    ///
    /// Does not change [`Deadlines::next`]. The caller therefore need not reset its timer after a
    /// removal.
    pub fn remove(&mut self, key: u64) -> Option<T> {
        self.entries.remove(key).map(|(_, tag)| tag)
    }

    /// Returns the tag of the deadline that `key` identifies. The caller can change the tag, for
    /// example to replace a task's waker.
    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        self.entries.get_mut(key).map(|(_, tag)| tag)
    }

    /// Returns the time at which to call [`Deadlines::pop_expired`]. The time can be earlier than
    /// the first deadline, but not later.
    pub fn next(&self) -> Option<Time> {
        self.near.peek().map(|Reverse((at, _))| *at).or(self.far)
    }

    /// Removes the deadlines up to and including `now`, and returns their tags, sorted by
    /// deadline, then by insertion.
    ///
    /// Takes O(log n) time for each deadline that has come near. At most four times a second, it
    /// also visits all n deadlines.
    pub fn pop_expired(&mut self, now: Time) -> Vec<T> {
        if self.far.is_some_and(|far| far <= now) {
            self.horizon = now + LOOKAHEAD;
            let all = || self.entries.iter().map(|(key, (at, _))| (*at, key));
            self.near = all().filter(|(at, _)| *at <= self.horizon).map(Reverse).collect();
            self.far = all().map(|(at, _)| at).filter(|at| self.horizon < *at).min();
        }
        let mut expired = Vec::new();
        while let Some(&Reverse((at, key))) = self.near.peek()
            && (at <= now || self.entries.get(key).is_none())
        {
            self.near.pop();
            expired.extend(self.remove(key));
        }
        expired
    }
}

impl<T> Default for Deadlines<T> {
    fn default() -> Self {
        Self { entries: Slab::new(), near: BinaryHeap::new(), horizon: Time::ZERO, far: None }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn deadlines_behave_like_an_ordered_map(steps in vec((0..4_u8, 0..50_u64), 0..300)) {
            let (mut deadlines, mut map) = (Deadlines::default(), BTreeMap::new());
            let (mut keys, mut now) = (Vec::new(), 0);
            for (number, (step, size)) in steps.into_iter().enumerate() {
                // Some deadlines lie beyond the lookahead.
                let size = size * 10_001;
                match step {
                    0 | 1 => {
                        let at = now + size;
                        keys.push((at, number, deadlines.insert(Time::from_micros(at), number)));
                        map.insert((at, number), number);
                    }
                    2 if !keys.is_empty() => {
                        let (at, number, key) = keys[size as usize % keys.len()];
                        prop_assert_eq!(deadlines.remove(key), map.remove(&(at, number)));
                        prop_assert_eq!(deadlines.get_mut(key), None);
                    }
                    _ => {
                        now += size;
                        let later = map.split_off(&(now + 1, 0));
                        let expired: Vec<usize> = map.into_values().collect();
                        prop_assert_eq!(deadlines.pop_expired(Time::from_micros(now)), expired);
                        map = later;
                        // `next` must be in the future, or the caller's timer would fire at once.
                        let next = deadlines.next();
                        prop_assert!(next.is_none_or(|next| Time::from_micros(now) < next));
                    }
                }
                if let Some(((first, _), _)) = map.first_key_value() {
                    let first = Time::from_micros(*first);
                    prop_assert!(deadlines.next().is_some_and(|next| next <= first));
                }
            }
        }
    }
}
