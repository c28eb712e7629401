use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::encoding::{Data, decode, encode};

#[derive(Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
struct Item {
    #[serde(alias = "title")]
    name: u64,
}

/// Returns what old code with the type `T` writes after it has changed the state `stored`, and
/// whether the result is in doubt.
fn rewritten<T: Data>(stored: Value, change: fn(&mut T)) -> Result<(Value, bool), String> {
    let stored = encode(&stored).unwrap();
    let mut state: T = decode(&stored).unwrap();
    let decodes = |bytes: &[u8]| decode::<T>(bytes).is_ok();
    let mut unknown = Unknown::find(&stored, encode(&state).unwrap(), &decodes)?;
    change(&mut state);
    let known = encode(&state).unwrap();
    let is_reported = unknown.follow(&known).doubt().is_some();
    Ok((decode(&unknown.restore().unwrap_or(known)).unwrap(), is_reported))
}

#[test]
fn alias_is_no_unknown_field() {
    let written = rewritten::<Item>(json!({"title": 1, "gift": 1}), |_| ());
    assert_eq!(written, Ok((json!({"name": 1, "gift": 1}), false)));
}

#[test]
fn field_without_a_place_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "old")]
        new: Item,
    }
    let sorted = |stored| rewritten::<BTreeSet<Item>>(stored, |_| ());
    assert!(sorted(json!([{"title": 2}, {"name": 1}])).is_ok());
    assert!(sorted(json!([{"name": 2, "gift": 1}, {"name": 1}])).unwrap_err().contains("gift"));
    let renamed = |stored| rewritten::<Renamed>(stored, |_| ());
    assert!(renamed(json!({"old": {"name": 1}})).is_ok());
    assert!(renamed(json!({"old": {"name": 1, "gift": 1}})).unwrap_err().contains("gift"));
}

#[test]
fn struct_in_a_tuple_changes_beside_a_counter() {
    let stored = json!([{"name": 1, "gift": 1}, 0]);
    let written = rewritten::<(Item, u8)>(stored, |all| {
        all.0.name = 2;
        all.1 = 1;
    });
    assert_eq!(written, Ok((json!([{"name": 2, "gift": 1}, 1]), false)));
}

#[test]
fn equal_elements_keep_their_fields_unless_the_removed_one_is_unclear() {
    let [a, b, new] =
        [json!({"name": 1, "by": 1}), json!({"name": 1, "by": 2}), json!({"name": 1})];
    let after = |change| rewritten::<Vec<Item>>(json!([a, b]), change).unwrap();
    assert_eq!(after(|items| items.push(Item { name: 1 })), (json!([a, b, new]), true));
    assert_eq!(after(|items| _ = items.remove(0)), (json!([new]), true));
}

#[derive(Clone, Serialize, Deserialize)]
struct Line {
    count: u64,
    id: u64,
}

fn line(id: u64, count: u64) -> Value {
    json!({"count": count, "id": id, "gift": id})
}

#[test]
fn elements_that_all_change_are_in_doubt_even_with_a_key() {
    let written = rewritten::<Vec<Line>>(json!([line(7, 1), line(8, 2)]), |lines| {
        lines.iter_mut().for_each(|line| line.count += 1);
    });
    assert_eq!(written, Ok((json!([{"count": 2, "id": 7}, {"count": 3, "id": 8}]), true)));
}

#[test]
fn element_that_differs_in_two_fields_can_be_a_new_one() {
    let after = |change| rewritten::<Vec<Line>>(json!([line(7, 1)]), change).unwrap();
    assert_eq!(after(|lines| lines[0].count = 2), (json!([line(7, 2)]), false));
    assert!(after(|lines| lines[0] = Line { count: 2, id: 8 }).1);
}

#[test]
fn named_struct_that_differs_in_most_fields_can_be_a_new_one() {
    #[derive(Serialize, Deserialize)]
    struct Auction {
        best: Line,
    }
    let after = |change| rewritten::<Auction>(json!({"best": line(7, 1)}), change).unwrap();
    assert_eq!(after(|auction| auction.best.count = 2), (json!({"best": line(7, 2)}), false));
    assert!(after(|auction| auction.best = Line { count: 2, id: 8 }).1);
}

#[test]
fn copy_is_in_doubt_because_it_lacks_the_field() {
    let stored = json!({"a": [line(7, 1)], "b": []});
    let written = rewritten::<BTreeMap<String, Vec<Line>>>(stored, |lists| {
        lists.insert("b".into(), lists["a"].clone());
    });
    assert!(written.unwrap().1);
}

#[test]
fn struct_that_moves_up_in_a_recursive_type_is_in_doubt() {
    #[derive(Serialize, Deserialize)]
    struct Link {
        next: Option<Box<Self>>,
    }
    let stored = json!({"next": {"next": {"next": null}}, "gift": 1});
    let written = rewritten::<Link>(stored, |link| *link = *link.next.take().unwrap());
    assert!(written.unwrap().1);
}

#[test]
fn field_of_the_whole_state_allows_each_change() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        id: u64,
        lines: Vec<Line>,
    }
    let stored = json!({"id": 1, "lines": [{"count": 1, "id": 1}], "gift": 1});
    let written = rewritten::<Order>(stored, |order| {
        *order = Order { id: 2, lines: vec![Line { count: 2, id: 2 }; 2] };
    });
    let line = json!({"count": 2, "id": 2});
    assert_eq!(written, Ok((json!({"id": 2, "lines": [line, line], "gift": 1}), false)));
}

/// The guide recommends this in `deploys.md`.
#[test]
fn flattened_map_carries_unknown_fields_to_another_collection() {
    #[derive(Serialize, Deserialize)]
    struct Carrier {
        name: u64,
        #[serde(flatten)]
        rest: serde_json::Map<String, Value>,
    }
    #[derive(Serialize, Deserialize)]
    struct Shelf<T> {
        list: Vec<T>,
        other: Vec<T>,
    }
    fn moved<T: Data>(item: &Value) -> (Value, bool) {
        let stored = json!({"list": [item], "other": []});
        rewritten::<Shelf<T>>(stored, |shelf| shelf.other.append(&mut shelf.list)).unwrap()
    }
    let item = json!({"name": 1, "gift": {"to": ["b", null], "price": -1.5}});
    let shelf = |item: &Value| json!({"list": [], "other": [item]});
    assert_eq!(moved::<Item>(&item), (shelf(&json!({"name": 1})), true));
    assert_eq!(moved::<Carrier>(&item), (shelf(&item), false));
}

#[test]
fn search_decodes_a_state_a_limited_number_of_times() {
    let stored = encode(&BTreeMap::from_iter((0..1_000).map(|key| (key.to_string(), 0)))).unwrap();
    let count = Cell::new(0);
    assert!(Unknown::find(&stored, vec![0x80], &|_| count.replace(count.get() + 1) < 9).is_err());
    assert_eq!(count.get(), 9 + 2 * (256 - 9));
}
