use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::Serialize;

use crate::encoding::encode;
use crate::encoding::parts::describe;
use crate::entity::history::budget::Budget;
use crate::entity::history::diff::Diff;
use crate::entity::history::entry::{Change, Value};

fn changes<T: Serialize>(old: &T, new: &T) -> (Vec<Change>, Budget) {
    let mut budget = Budget::new();
    (Diff::between(&encode(old).unwrap(), &encode(new).unwrap(), &[], &mut budget), budget)
}

/// Returns each change as `path: old>new`.
fn diff<T: Serialize>(old: T, new: T) -> Vec<String> {
    let text = |value| match value {
        Some(Value::Whole(bytes)) => describe(&bytes),
        Some(Value::Abbreviated { .. } | Value::Redacted) => "..".into(),
        None => String::new(),
    };
    let line = |change| {
        let Change::Field { path, old, new } = change else { panic!("{change:?}") };
        format!("{path}: {}>{}", text(old), text(new))
    };
    changes(&old, &new).0.into_iter().map(line).collect()
}

#[test]
fn one_changed_line_of_a_large_order_is_one_exact_change() {
    let line = |number: u32, units: u32| BTreeMap::from([("sku", number), ("units", units)]);
    let old = Vec::from_iter((0..5_000).map(|number| line(number, 1)));
    let mut new = old.clone();
    new[77] = line(77, 2);
    assert_eq!(diff(&old, &new), ["77.units: 1>2"]);
    new.remove(77);
    assert_eq!(diff(&old, &new).len(), 1);
}

#[test]
fn sliding_window_records_only_its_ends() {
    assert_eq!(diff(Vec::from_iter(0..100), Vec::from_iter(1..101)), ["0: 0>", "99: >100"]);
}

#[test]
fn tuples_are_compared_by_position() {
    assert_eq!(diff((5, 7), (7, 9)), ["0: 5>7", "1: 7>9"]);
}

#[test]
fn huge_change_is_cut_off_and_says_so() {
    let state = |value: u32| BTreeMap::from_iter((0..100_000).map(|key: u32| (key, value)));
    let (changes, budget) = changes(&state(0), &state(1));
    assert!(budget.is_exceeded() && encode(&changes).unwrap().len() < 10_000);
}

proptest! {
    /// Otherwise a repair could not rely on the old values.
    #[test]
    fn changes_of_a_list_lead_from_the_old_one_to_the_new_one(
        old in prop::collection::vec(0..12_u8, 0..14),
        new in prop::collection::vec(0..12_u8, 0..14),
    ) {
        let mut replayed = Vec::from_iter(old.iter().copied().map(Some));
        let mut added = Vec::new();
        for change in changes(&old, &new).0 {
            let Change::Field { path, old, new } = change else { panic!("{change:?}") };
            let Ok(index) = path.parse::<usize>() else {
                replayed = new.unwrap().decode().unwrap();
                continue;
            };
            if let Some(old) = old {
                prop_assert_eq!(replayed[index].take(), old.decode());
            }
            added.extend(new.map(|new| (index, new.decode())));
        }
        replayed.retain(Option::is_some);
        for (index, element) in added {
            replayed.insert(index, element);
        }
        prop_assert_eq!(replayed, Vec::from_iter(new.into_iter().map(Some)));
    }
}
