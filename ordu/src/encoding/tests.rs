use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    name: String,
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
    let from = [10, 0, 0, 1].into();
    let item = Item { name: "a".into() };
    vec![Tagged::Visit { from, item, note: None }, Tagged::Other(json!([-1, 0.5, {"a": null}]))]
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
    assert_travels(tagged());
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
fn altered_values_are_decoded_or_rejected() {
    for valid in ordu_fixtures::fuzz::corpus("encoding") {
        assert_eq!(fuzz::encoding(&valid), 1, "{valid:?} has unknown fields");
        for index in 0..valid.len() {
            fuzz::encoding(&valid[..index]);
            for byte in [valid[index] ^ 1, valid[index] ^ 0x10, 0, 0x80, 0xc0, 0xd4, 0xdd] {
                fuzz::encoding(&[&valid[..index], &[byte], &valid[index + 1..]].concat());
            }
        }
    }
}

#[test]
fn corpus_and_regression_inputs_pass() {
    for bytes in ordu_fixtures::fuzz::known_inputs("encoding") {
        fuzz::encoding(&bytes);
    }
}
