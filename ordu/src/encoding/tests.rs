use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::{Value, json};

use super::unknown::Unknown;
use super::*;

#[derive(Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
struct Item {
    #[serde(alias = "title")]
    name: String,
}

/// Returns what old code with the type `T` writes after it has changed the state `stored`.
fn rewritten<T: Data>(stored: &Value, change: impl FnOnce(&mut T)) -> Result<Value, String> {
    let stored = encode(stored).unwrap();
    let mut state: T = decode(&stored).unwrap();
    let decodes = |bytes: &[u8]| decode::<T>(bytes).is_ok();
    let mut unknown = Unknown::find(&stored, &encode(&state).unwrap(), decodes)?;
    change(&mut state);
    Ok(decode(&unknown.restore(encode(&state).unwrap())).unwrap())
}

#[test]
fn unknown_fields_follow_their_elements() {
    let [a, b] = [json!({"name": "a", "gift": 1}), json!({"name": "b", "gift": 2})];
    let after = |change: fn(&mut Vec<Item>)| rewritten(&json!([a, b]), change).unwrap();
    assert_eq!(after(|items| items.reverse()), json!([b, a]));
    assert_eq!(after(|items| items[1].name.push('2')), json!([a, {"name": "b2", "gift": 2}]));
    let shifted = after(|items| {
        items.remove(0);
        items.push(Item { name: "c".into() });
    });
    assert_eq!(shifted, json!([b, {"name": "c"}]));
    let remove = |items: &mut BTreeMap<String, Item>| drop(items.remove("x"));
    assert_eq!(rewritten(&json!({"x": a, "y": b}), remove), Ok(json!({"y": b})));
}

#[test]
fn equal_elements_keep_their_own_unknown_fields() {
    let item = |(by, name)| json!({"name": name, "by": by});
    let all: Vec<Value> = "aabaaabbab".chars().enumerate().map(item).collect();
    let after = |change: fn(&mut Vec<Item>)| rewritten(&json!(all), change).unwrap();
    let shifted = after(|items| {
        items.remove(0);
        items.push(Item { name: "c".into() });
    });
    assert_eq!(shifted, json!([&all[1..], &[json!({"name": "c"})]].concat()));
    assert_eq!(after(|items| drop(items.remove(2))), json!([&all[..2], &all[3..]].concat()));
}

#[test]
fn alias_is_no_unknown_field() {
    let written = rewritten(&json!({"title": "a", "gift": 1}), |_: &mut Item| ());
    assert_eq!(written, Ok(json!({"name": "a", "gift": 1})));
}

#[test]
fn field_without_a_place_is_refused() {
    let sorted = |stored| rewritten(&stored, |_: &mut BTreeSet<Item>| ());
    assert!(sorted(json!([{"name": "b"}, {"name": "a"}])).is_ok());
    assert!(sorted(json!([{"name": "b", "gift": 1}, {"name": "a"}])).unwrap_err().contains("gift"));
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Visit {
        from: IpAddr,
        #[serde(flatten)]
        item: Item,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    },
    #[serde(untagged)]
    Other(Value),
}

fn tagged() -> Vec<Tagged> {
    let (from, item) = ([10, 0, 0, 1].into(), Item { name: "a".into() });
    vec![Tagged::Visit { from, item, note: None }, Tagged::Other(json!([-1, 0.5, {"a": null}]))]
}

#[test]
fn attributes_of_serde_work() {
    assert_eq!(decode(&encode(&tagged()).unwrap()), Ok(tagged()));
}

#[test]
fn deep_value_is_refused() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Chain {
        A(Box<Self>),
        B,
    }
    let nested = |depth| decode::<Chain>(&[&b"\x81\xa1A".repeat(depth), &b"\xa1B"[..]].concat());
    assert!(nested(128).is_ok() && nested(129).is_err() && nested(300_000).is_err());
    let deepest = nested(128).unwrap();
    assert!(encode(&deepest).is_ok() && encode(&[&deepest]).is_err());
    assert!(encode(&Chain::A(Box::new(deepest))).is_err());
}

/// Each value travels alone, and beside one that the library cannot read.
fn assert_travels<T: Data + PartialEq + fmt::Debug>(value: T) {
    assert_eq!(decode(&encode(&value).unwrap()).as_ref(), Ok(&value));
    let pair = (value, Some(()));
    assert_eq!(decode(&encode(&pair).unwrap()), Ok(pair));
}

#[test]
fn values_arrive_unchanged() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Unit;
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Maybe(Option<u8>);
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Reply {
        One(Option<Maybe>),
        Two(Option<Unit>, i128),
        Named { done: Option<()> },
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Buffered {
        Only { unit: Unit, limit: Option<Option<u8>> },
    }
    assert_travels(Some(()));
    assert_travels([None, Some(None), Some(Some(None)), Some(Some(Some(())))]);
    assert_travels([Reply::One(Some(Maybe(None))), Reply::Two(Some(Unit), i128::MIN)]);
    assert_travels(Some(Reply::Named { done: Some(()) }));
    assert_travels([None, Some(None)].map(|limit| Buffered::Only { unit: Unit, limit }));
    assert_travels(BTreeMap::from([((1, Some(())), Some(Value::Null)), ((1, None), None)]));
    assert_travels((u128::MAX, f64::INFINITY, 0.1_f32, 'ß', 0xd453_u16, Some(()), tagged()));
    assert!(decode::<f64>(&encode(&f64::NAN).unwrap()).unwrap().is_nan());
}

#[test]
fn no_changed_byte_causes_a_panic() {
    let valid = encode(&tagged()).unwrap();
    for index in 0..valid.len() {
        assert!(decode::<Vec<Tagged>>(&valid[..index]).is_err());
        for byte in 0..=u8::MAX {
            let stored = [&valid[..index], &[byte], &valid[index + 1..]].concat();
            let Ok(state) = decode::<Vec<Tagged>>(&stored) else { continue };
            let known = encode(&state).unwrap();
            if let Ok(mut unknown) = Unknown::find(&stored, &known, |_| true) {
                assert_eq!(parts::check(&unknown.restore(known)), Ok(()));
            }
        }
    }
}
