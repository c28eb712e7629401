use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;

use ordu_core::Random;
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
/// whether it reports a problem.
fn rewritten<T: Data>(stored: Value, change: fn(&mut T)) -> Result<(Value, bool), String> {
    let stored = encode(&stored).unwrap();
    let mut state: T = decode(&stored).unwrap();
    let decodes = |bytes: &[u8]| decode::<T>(bytes).is_ok();
    let mut unknown = Unknown::find(&stored, encode(&state).unwrap(), &decodes)?;
    change(&mut state);
    let known = encode(&state).unwrap();
    let is_reported = unknown.follow(&known).is_some();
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

#[test]
fn elements_with_a_key_keep_their_fields_when_all_change_and_move() {
    #[derive(Serialize, Deserialize)]
    struct Line {
        count: u64,
        id: u64,
    }
    let line = |id: u64, count: u64| json!({"count": count, "id": id, "gift": id});
    let written = rewritten::<Vec<Line>>(json!([line(7, 1), line(8, 2), line(9, 3)]), |lines| {
        lines.iter_mut().for_each(|line| line.count += 1);
        lines.reverse();
    });
    assert_eq!(written, Ok((json!([line(9, 4), line(8, 3), line(7, 2)]), true)));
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
    fn moved<T: Data>(item: &Value) -> (Value, bool) {
        let stored = json!({"list": [item], "other": [], "map": {}});
        rewritten::<Shelf<T>>(stored, |shelf| shelf.other.append(&mut shelf.list)).unwrap()
    }
    let item = json!({"name": 1, "gift": {"to": ["b", null], "price": -1.5}});
    let shelf = |item: &Value| json!({"list": [], "other": [item], "map": {}});
    assert_eq!(moved::<Item>(&item), (shelf(&json!({"name": 1})), true));
    assert_eq!(moved::<Carrier>(&item), (shelf(&item), false));
}

#[test]
fn search_decodes_a_state_a_limited_number_of_times() {
    let stored = encode(&BTreeMap::from_iter((0..1_000).map(|key| (key.to_string(), 0)))).unwrap();
    let count = Cell::new(0);
    assert!(Unknown::find(&stored, vec![0x80], &|_| count.replace(count.get() + 1) < 9).is_err());
    assert_eq!(count.get(), 256);
}

/// An item with its true identity, which is the field that old code does not know.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Marked {
    name: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    mark: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Shelf<T> {
    list: Vec<T>,
    other: Vec<T>,
    map: BTreeMap<u64, T>,
}

impl Shelf<Marked> {
    fn items(&self) -> impl Iterator<Item = &Marked> {
        self.list.iter().chain(&self.other).chain(self.map.values())
    }

    fn known(&self) -> Vec<u8> {
        encode(&decode::<Shelf<Item>>(&encode(self).unwrap()).unwrap()).unwrap()
    }

    /// The edits below [`PLAIN_EDITS`] must keep all fields without a report.
    fn edit(&mut self, kind: u64, name: u64, random: &mut Random) {
        let Self { list, other, map } = self;
        let new = Marked { name, mark: None };
        let [i, j] = [(); 2].map(|()| random.below(list.len().max(1) as u64) as usize);
        let key = random.below(3);
        let new_key = random.below(u64::MAX);
        match kind {
            _ if list.is_empty() => list.push(new),
            0 => list.push(new),
            1 => list.insert(i, new),
            2 => _ = list.remove(i),
            3 => list[i].name = name,
            4 => list.sort_by_key(|item| item.name),
            5 => list.retain(|item| item.name % 3 != 0),
            6 => _ = map.remove(&key),
            7 => _ = map.entry(key).and_modify(|item| item.name = name),
            8 => _ = map.insert(new_key, new),
            9 => other.push(list.remove(i)),
            10 => _ = map.insert(new_key, Marked { name, ..list.remove(i) }),
            11 => _ = map.entry(key).and_modify(|item| mem::swap(item, &mut list[i])),
            12 => _ = map.entry(key).and_modify(|item| *item = list.remove(i)),
            13 => _ = map.remove(&key).map(|item| map.insert(new_key, item)),
            14 => {
                list[i].name = name;
                list[j].name = name + 1;
            }
            15 => {
                list[i].name = name;
                list.swap(i, j);
            }
            _ => {
                list.push(new);
                list.push(Marked { name: name + 1, ..new });
                list.remove(0);
            }
        }
    }
}

const PLAIN_EDITS: u64 = 9;

#[test]
fn each_value_keeps_its_own_fields_or_the_node_reports() {
    for seed in 0..1_000 {
        let mut random = Random::new(seed);
        let has_twins = seed % 2 == 0;
        let names = if has_twins { 4 } else { 1 << 60 };
        let mut item = |mark| Marked { name: random.below(names), mark: Some(mark) };
        let map = (0..3).map(|key| (key, item(key))).collect();
        let mut truth = Shelf { other: vec![item(3)], list: (4..9).map(item).collect(), map };
        let mut unknown =
            Unknown::find(&encode(&truth).unwrap(), truth.known(), &|_| true).unwrap();
        for _ in 0..6 {
            let before = truth.clone();
            let kind = random.below(17);
            // A new value that equals a removed one counts as that value.
            let name = random.below(if kind < PLAIN_EDITS { names } else { 1 << 60 });
            truth.edit(kind, name, &mut random);
            let known = truth.known();
            let report = unknown.follow(&known);
            let written: Shelf<Marked> = decode(&unknown.restore().unwrap_or(known)).unwrap();
            let case = format!("seed {seed}, edit {kind}: {before:?} became {written:?}");
            // A value that takes the place of an equal one leaves no trace in the bytes.
            let overwrites = matches!(kind, 11 | 12) || kind == 15 && has_twins;
            let is_hidden = overwrites
                && zip(&before.list, &truth.list)
                    .chain(zip(before.map.values(), truth.map.values()))
                    .any(|(old, new)| old.name == new.name && old.mark != new.mark);
            assert!(written == truth || report.is_some() || is_hidden, "{case}");
            if !has_twins {
                assert!(PLAIN_EDITS <= kind || report.is_none(), "{case}");
                let is_own = |(a, b): (&Marked, &Marked)| a.mark.is_none() || a == b;
                assert!(overwrites || zip(written.items(), truth.items()).all(is_own), "{case}");
            }
            truth = written;
        }
    }
}
