use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::UnknownFields;
use crate::encoding::arguments::fingerprint_of_arguments;
use crate::encoding::codec::{Codec, loss_of};
use crate::encoding::{Data, decode, encode, encode_as};

#[derive(Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
struct Bid {
    #[serde(alias = "by")]
    bidder: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Auction {
    #[serde(alias = "top")]
    best: Bid,
    #[serde(skip_serializing_if = "is_default")]
    reserve: Bid,
    all: Vec<Bid>,
    views: u8,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns what code with the type `T` writes after it has changed the state `stored`, or the
/// field that it would lose.
fn rewritten<T: Data>(stored: &Value, change: fn(&mut T)) -> Result<Value, String> {
    let stored = encode(stored).unwrap();
    let mut state: T = decode(&stored).unwrap();
    let recode = |form, bytes: &[u8]| Codec::of::<T>().recode(form, bytes);
    let mut preserved = Preserved::find(&stored, &|form| encode_as(form, &state), &recode).unwrap();
    change(&mut state);
    let written = preserved.write(&|form| encode_as(form, &state), &recode).unwrap();
    written.read_back.unwrap();
    written.overwritten.map_or_else(|| Ok(decode(&written.bytes).unwrap()), |loss| Err(loss.field))
}

#[test]
fn alias_is_no_unknown_field() {
    let written = rewritten::<Bid>(&json!({"by": 1, "card": 1}), |_| ());
    assert_eq!(written, Ok(json!({"bidder": 1, "card": 1})));
}

#[test]
fn new_bid_never_gets_the_card_of_the_old_one() {
    for name in ["best", "top", "reserve"] {
        let stored = json!({name: {"bidder": 0, "card": 7}});
        let viewed = rewritten::<Auction>(&stored, |auction| auction.views = 1);
        assert_eq!(viewed, Ok(json!({name: stored[name], "views": 1})));
        let outbid = rewritten::<Auction>(&stored, |auction| {
            auction.best = Bid { bidder: 2 };
            auction.reserve = Bid { bidder: 2 };
        });
        assert_eq!(outbid, Err(format!("{name}.card")));
    }
}

#[test]
fn misread_list_can_only_grow_at_its_end() {
    let [first, second] = [1, 2].map(|bidder| json!({"bidder": bidder, "card": bidder}));
    let after = |change| rewritten::<Auction>(&json!({"all": [first, second]}), change);
    let appended = after(|auction| auction.all.push(Bid { bidder: 1 }));
    assert_eq!(appended, Ok(json!({"all": [first, second, {"bidder": 1}]})));
    assert!(after(|auction| auction.all.insert(0, Bid { bidder: 3 })).is_err());
    assert!(after(|auction| auction.all.reverse()).is_err());
    assert!(after(|auction| auction.all.truncate(1)).is_err());
}

#[test]
fn unknown_top_level_field_allows_each_change_of_a_struct() {
    let after = |change| rewritten::<Option<Bid>>(&json!({"bidder": 1, "card": 7}), change);
    assert_eq!(after(|bid| *bid = Some(Bid { bidder: 2 })), Ok(json!({"bidder": 2, "card": 7})));
    assert_eq!(after(|bid| *bid = None), Err("card".into()));
}

#[test]
fn unknown_fields_carry_each_sort_of_value() {
    #[derive(Serialize, Deserialize)]
    struct Carrier {
        #[serde(flatten)]
        unknown: UnknownFields,
    }
    #[derive(crate::Versioned)]
    #[ordu(version = 2, oldest = 2)]
    struct Later {
        cents: u8,
    }
    let value = (
        -1,
        u64::MAX,
        i128::MIN,
        0.1_f32,
        0.1,
        "a",
        [None, Some(())],
        Later { cents: 1 },
        BTreeMap::from([(1, true)]),
    );
    let stored = encode(&BTreeMap::from([("new", value)])).unwrap();
    assert_eq!(encode(&decode::<Carrier>(&stored).unwrap()), Ok(stored));
}

#[test]
fn unknown_field_never_moves_to_another_variant() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Review {
        Approved,
        Rejected,
    }
    let stored = json!({"type": "Approved", "by": "alice"});
    assert_eq!(rewritten::<Review>(&stored, |review| *review = Review::Rejected), Err("by".into()));

    // Serde gives the tag to both fields.
    #[derive(Serialize, Deserialize)]
    struct Both {
        #[serde(flatten)]
        review: Review,
        #[serde(flatten)]
        unknown: UnknownFields,
    }
    assert!(Codec::of::<Both>().check_written(&encode(&Review::Approved).unwrap()).is_err());
}

#[test]
fn variant_that_is_never_written_is_kept_but_a_skipped_default_is_no_loss() {
    #[derive(Default, PartialEq, Serialize, Deserialize)]
    enum Currency {
        #[default]
        Eur,
        Jpy,
    }
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Price {
        #[serde(skip_serializing, rename = "never")]
        _never: Currency,
        #[serde(skip_serializing_if = "is_default")]
        usual: Currency,
    }
    let written = rewritten::<Price>(&json!({"never": "Jpy", "usual": "Eur"}), |_| ());
    assert_eq!(written, Ok(json!({"never": "Jpy"})));
}

fn count_decodings<T: Data>(stored: &Value) -> (Option<Loss>, usize) {
    let count = Cell::new(0);
    let recode = |form, bytes: &[u8]| {
        count.set(count.get() + 1);
        Codec::of::<T>().recode(form, bytes)
    };
    (loss_of(&encode(stored).unwrap(), &recode).unwrap(), count.get())
}

#[test]
fn search_decodes_a_state_a_limited_number_of_times() {
    let bids = Value::from_iter((0..5_000).map(|bidder| json!({"by": bidder})));
    assert_eq!(count_decodings::<HashSet<Bid>>(&bids), (None, 6));

    let stored = encode(&BTreeMap::from_iter((0..1_000).map(|key| (key.to_string(), 0)))).unwrap();
    let count = Cell::new(0);
    let recode = |_, _: &[u8]| {
        count.set(count.get() + 1);
        Ok(vec![0x80])
    };
    let preserved = Preserved::find(&stored, &|_| Ok(vec![0x80]), &recode).unwrap();
    assert_eq!((preserved.losses().count(), count.get()), (1_000, 512 + 1));
}

#[test]
fn skipped_value_must_be_the_default() {
    #[derive(Serialize, Deserialize)]
    struct Limit {
        #[serde(default = "ten", skip_serializing_if = "Option::is_none")]
        max: Option<u8>,
    }
    fn ten() -> Option<u8> {
        Some(10)
    }
    let error =
        Codec::of::<Limit>().check_written(&encode(&Limit { max: None }).unwrap()).unwrap_err();
    assert!(error.to_string().ends_with("a skipped value in the field `max` as 10"), "{error}");
}

/// Idempotency keys store this number.
#[test]
fn fingerprint_keeps_its_value() {
    let arguments = encode(&json!({"all": [{"bidder": 1}], "views": 0})).unwrap();
    assert_eq!(
        fingerprint_of_arguments(Codec::of::<Auction>(), &arguments),
        Some(3_077_191_354_733_439_815)
    );
}
