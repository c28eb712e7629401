//! Checks a merge against the changes that two sides of a partition have made.

use std::fmt::Debug;
use std::ptr;

use ordu_core::{Incarnation, MemberId, NodeId, ProcessId};
use proptest::collection::vec;
use proptest::strategy::{Strategy, Union};

use crate::builder::test::laws::{BrokenLaw, Merger, expect, search_cases};
use crate::encoding::Data;
use crate::process::Child;

/// The most changes before the split.
const PAST_MAX: usize = 64;
/// About one case in fifty splits just below a given limit, so these miss it once in a billion
/// runs.
const CASES: u32 = 1_024;

/// A change, and the process that makes it.
type Step<'a, C> = (&'a ProcessId, &'a C);

/// Checks that the merge hook of `P` keeps the changes of both sides, and each of them once.
///
/// Two processes share the state that up to 64 generated changes have produced, so a limit of that
/// size is within reach. Then each makes up to three more. `apply` makes a change, and is told
/// which process does so. `value` returns what callers see of a state, without bookkeeping such as
/// version vectors. That value must not depend on which side wins the merge, nor change if a state
/// arrives twice.
///
/// If the order of the two sides' changes makes no difference, the merge must have exactly that
/// value. Otherwise the changes conflict, and it is up to you whether one wins or both stay, as in
/// a multi-value register. But the merge must not drop both, and must not keep two changes of which
/// one process would have refused one, such as two sales of the last seat.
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
    let merger = Merger::<P>::new()?;
    let processes = [process_on("a"), process_on("b")];
    let changed = |state: &P, steps: &[Step<'_, C>]| {
        let mut state = merger.copy(state)?;
        steps.iter().for_each(|(process, change)| apply(&mut state, process, change));
        merger.copy(&state)
    };
    let few = || vec(&changes, 0..4);
    let past = Union::new_weighted(vec![(1, few()), (3, vec(&changes, 0..=PAST_MAX))]);
    search_cases("merge", CASES, (past, few(), few()), |(shared, ours, theirs)| {
        let history = format!(
            "changes before the split = {shared:?}\n\
             changes of a = {ours:?}\nchanges of b = {theirs:?}"
        );
        let base = changed(&P::default(), &Vec::from_iter(processes.iter().cycle().zip(&shared)))?;
        let ours = Vec::from_iter(ours.iter().map(|change| (&processes[0], change)));
        let theirs = Vec::from_iter(theirs.iter().map(|change| (&processes[1], change)));
        let a = changed(&base, &ours)?;
        let b = changed(&base, &theirs)?;
        let merged = merger.merge(&a, &b)?;
        let result = value(&merged);
        let expect_result = |law: &str, name: &str, other: &V| {
            expect(&format!("{law}\n{history}"), &[("merge(a, b)", &result), (name, other)], (0, 1))
        };

        let law = "not commutative: the result depends on which side wins";
        expect_result(law, "merge(b, a)", &value(&merger.merge(&b, &a)?))?;
        let law = "not idempotent: a state that arrives twice counts twice";
        expect_result(law, "merge(merge(a, b), b)", &value(&merger.merge(&merged, &b)?))?;

        let value_after = |steps: &[Step<'_, C>]| changed(&base, steps).map(|state| value(&state));
        let orders = interleavings(&ours, &theirs);
        let values =
            orders.iter().map(|steps| value_after(steps)).collect::<Result<Vec<_>, _>>()?;
        if values.contains(&result) {
            return Ok(());
        }
        if values.iter().any(|other| *other != values[0]) {
            // A set in which additions win can have a value that no interleaving has: each side
            // adds one item and then removes the other's, and both items stay.
            for steps in permutations(&orders[0]) {
                if value_after(&steps)? == result {
                    return Ok(());
                }
            }
            let drops_all = result == value(&base) || result == value(&P::default());
            let merged_without = |left_out: &Step<'_, C>| {
                let [a, b] = [&ours, &theirs].map(|side| {
                    let others = side.iter().copied().filter(|step| !ptr::eq(step.1, left_out.1));
                    changed(&base, &Vec::from_iter(others))
                });
                merger.merge(&a?, &b?).map(|merged| value(&merged))
            };
            // An overwritten value and a refused sale both vanish in each order. But only the sale
            // leaves the state as it was.
            let refuses_a_kept_change = |order: &Vec<Step<'_, C>>| {
                let mut state = merger.copy(&base)?;
                for step in order {
                    let before = merger.digest(&state)?;
                    apply(&mut state, step.0, step.1);
                    if merger.digest(&state)? == before && merged_without(step)? != result {
                        return Ok(true);
                    }
                }
                Ok::<_, String>(false)
            };
            let refusals = orders.iter().map(refuses_a_kept_change);
            if !drops_all && refusals.collect::<Result<Vec<_>, _>>()?.contains(&false) {
                return Ok(());
            }
        }
        let law = "inexact: it must keep each change of both sides once";
        expect_result(law, "all changes", &values[0])
    })
}

fn process_on(node: &str) -> ProcessId {
    let node = NodeId::new(node).expect("the name is valid");
    ProcessId { member_id: MemberId::new(node, Incarnation { counter: 1, nonce: 1 }), number: 1 }
}

/// Returns all ways to mix two sequences that keep the order within each.
fn interleavings<T: Copy>(left: &[T], right: &[T]) -> Vec<Vec<T>> {
    let (Some((first_left, other_left)), Some((first_right, other_right))) =
        (left.split_first(), right.split_first())
    else {
        return vec![[left, right].concat()];
    };
    let after = |first: T, tails: Vec<Vec<T>>| {
        tails.into_iter().map(move |tail| [vec![first], tail].concat())
    };
    let left_first = after(*first_left, interleavings(other_left, right));
    left_first.chain(after(*first_right, interleavings(left, other_right))).collect()
}

fn permutations<T: Copy>(items: &[T]) -> Vec<Vec<T>> {
    items.iter().fold(vec![Vec::new()], |shorter, item| {
        shorter.iter().flat_map(|order| interleavings(order, &[*item])).collect()
    })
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

    #[test]
    fn all_orders_are_generated() {
        assert_eq!(interleavings(&[1, 2], &[3]), [[1, 2, 3], [1, 3, 2], [3, 1, 2]]);
        assert_eq!(BTreeSet::from_iter(permutations(&[1, 2, 3, 4])).len(), 24);
    }
}
