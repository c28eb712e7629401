//! Checks a merge against the changes that two sides of a partition have made.

use std::fmt::Debug;
use std::marker::PhantomData;

use ordu_core::{Blob, ProcessId};
use proptest::strategy::Strategy;

use crate::builder::test::laws::BrokenLaw;
use crate::builder::test::laws::merger::Merger;
use crate::builder::test::laws::splits::{self, Author, Subject};
use crate::encoding::Data;
use crate::process::Child;

/// Like a [`MergeCheck`](super::calls::MergeCheck), for changes that a function makes to the
/// default state.
///
/// `apply` makes a change, and is told which process does so. `value` returns what callers see of a
/// state, without bookkeeping such as version vectors.
///
/// The maximum of two counters passes [`check_merge`](super::check_merge), but not this check. A
/// counter with an entry for each process passes both. This is the *principle of permutation
/// equivalence* of Bieniusa et al., "Brief Announcement: Semantics of Eventually Consistent
/// Replicated Sets", DISC 2012.
///
/// # Errors
///
/// Fails like [`check_merge`](super::check_merge).
pub fn check_merge_of_changes<P: Child + Data + Default, C: Debug, V: Debug + PartialEq>(
    changes: impl Strategy<Value = C>,
    apply: impl Fn(&mut P, &ProcessId, &C),
    value: impl Fn(&P) -> V,
) -> Result<(), BrokenLaw> {
    let subject = Applied { merger: Merger::without_env()?, apply, change: PhantomData };
    splits::check(&subject, changes, value)
}

struct Applied<P: Child, C, F> {
    merger: Merger<P>,
    apply: F,
    change: PhantomData<C>,
}

impl<P, C, F> Subject<P> for Applied<P, C, F>
where
    P: Child + Data + Default,
    C: Debug,
    F: Fn(&mut P, &ProcessId, &C),
{
    type Change = C;

    fn merger(&self) -> &Merger<P> {
        &self.merger
    }

    fn create(&self, _: Author) -> Result<P, String> {
        Ok(P::default())
    }

    fn resume(&self, state: &Blob, _: Author) -> Result<P, String> {
        self.merger.decode(state)
    }

    fn change(&self, state: &mut P, change: &C, by: Author) -> Result<(), String> {
        // `apply` sees the same two ids before and after the split, which asks more of a merge.
        let visible = self.merger.process(by.side, 1);
        self.merger.writer(by.side, by.number()).run(|| (self.apply)(state, &visible, change));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::any;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Counter(BTreeMap<String, u32>);

    #[ordu::child]
    impl Counter {
        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            for (node, count) in other.0 {
                let own = self.0.entry(node).or_default();
                *own = count.max(*own);
            }
        }
    }

    #[test]
    fn counter_with_an_entry_for_each_node_passes_unless_the_nodes_share_an_entry() {
        let total = |counter: &Counter| counter.0.values().sum::<u32>();
        let check = |key: fn(&ProcessId) -> String| {
            let add = |counter: &mut Counter, by: &ProcessId, more: &u32| {
                *counter.0.entry(key(by)).or_default() += more;
            };
            check_merge_of_changes(1..9_u32, add, total)
        };
        assert_eq!(check(|process| process.node().to_string()), Ok(()));
        assert!(check(|_| "all".into()).unwrap_err().to_string().contains("inexact"));
    }

    /// An item, the node that has added it, and a number that this node uses once.
    type Tagged = (u8, String, usize);

    /// An observed-remove set.
    #[derive(Default, Serialize, Deserialize)]
    struct Set {
        added: BTreeSet<Tagged>,
        removed: BTreeSet<Tagged>,
    }

    #[ordu::child]
    impl Set {
        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.added.extend(other.added);
            self.removed.extend(other.removed);
        }
    }

    /// Checks the set, whose removals leave tombstones or simply delete.
    fn check_set(has_tombstones: bool) -> Result<(), BrokenLaw> {
        let apply = |set: &mut Set, by: &ProcessId, &(is_added, item): &(bool, u8)| {
            if is_added {
                set.added.insert((item, by.node().to_string(), set.added.len()));
            } else if has_tombstones {
                set.removed.extend(set.added.iter().filter(|tag| tag.0 == item).cloned());
            } else {
                set.added.retain(|tag| tag.0 != item);
            }
        };
        let items =
            |set: &Set| BTreeSet::from_iter(set.added.difference(&set.removed).map(|tag| tag.0));
        check_merge_of_changes((any::<bool>(), 0..2_u8), apply, items)
    }

    #[test]
    fn set_with_removals_passes_but_a_union_brings_removed_items_back() {
        assert_eq!(check_set(true), Ok(()));
        assert!(check_set(false).unwrap_err().to_string().contains("inexact"));
    }

    /// A multi-value register. A write replaces the values that it has seen; concurrent ones stay.
    #[derive(Default, Serialize, Deserialize)]
    struct Siblings {
        written: BTreeSet<Tagged>,
        replaced: BTreeSet<Tagged>,
    }

    #[ordu::child]
    impl Siblings {
        #[ordu(merge)]
        fn merge(&mut self, other: Self) {
            self.written.extend(other.written);
            self.replaced.extend(other.replaced);
        }
    }

    #[test]
    fn multi_value_register_passes_unless_a_conflict_hides_both_values() {
        let write = |of: &mut Siblings, by: &ProcessId, value: &u8| {
            of.replaced = of.written.clone();
            of.written.insert((*value, by.to_string(), of.written.len()));
        };
        let values =
            |of: &Siblings| BTreeSet::from_iter(of.written.difference(&of.replaced).map(|it| it.0));
        assert_eq!(check_merge_of_changes(0..9_u8, write, values), Ok(()));
        let only_value = |of: &Siblings| Some(values(of)).filter(|values| values.len() == 1);
        assert!(check_merge_of_changes(0..9_u8, write, only_value).is_err());
    }

    #[test]
    fn both_sides_selling_the_last_seat_fails() {
        let sold = |of: &Counter| of.0.values().sum::<u32>();
        for seats in [4, 10, 20, 60] {
            let sell = |of: &mut Counter, by: &ProcessId, _: &bool| {
                if sold(of) < seats {
                    *of.0.entry(by.to_string()).or_default() += 1;
                }
            };
            assert!(check_merge_of_changes(any::<bool>(), sell, sold).is_err(), "{seats} seats");
            // If callers see who has bought, the sales conflict like two writes of a register.
            let buyers = |of: &Counter| of.0.clone();
            assert!(check_merge_of_changes(any::<bool>(), sell, buyers).is_err(), "{seats} seats");
        }
    }
}
