use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::UnknownFields;
use crate::encoding::arguments::fingerprint_of_arguments;
use crate::encoding::codec::Codec;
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
    let mut preserved =
        Preserved::find(&stored, &|form| encode_as(form, &state), Codec::of::<T>()).unwrap();
    change(&mut state);
    let written = preserved.write(&|form| encode_as(form, &state), Codec::of::<T>()).unwrap();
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
fn fields_that_are_read_but_not_written_keep_their_bytes_until_they_change() {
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
    let stored = json!({"never": "Jpy", "usual": "Eur"});
    assert_eq!(rewritten::<Price>(&stored, |_| ()).as_ref(), Ok(&stored));
    let written = rewritten::<Price>(&stored, |price| price.usual = Currency::Jpy);
    assert_eq!(written, Ok(json!({"never": "Jpy", "usual": "Jpy"})));
}

#[test]
fn respelt_field_keeps_its_bytes_until_it_changes() {
    #[derive(Serialize, Deserialize)]
    struct Rates {
        #[serde(alias = "tax")]
        vat: f32,
        fee: f32,
    }
    let after = |change| rewritten::<Rates>(&json!({"tax": 0.1, "fee": 0.1}), change);
    assert_eq!(after(|rates| rates.fee = 0.5), Ok(json!({"tax": 0.1, "fee": 0.5})));
    assert_eq!(after(|rates| rates.vat = 0.5), Ok(json!({"vat": 0.5, "fee": 0.1})));
}

thread_local! {
    /// All numbers that a [`Witness`] has been given.
    static SEEN: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

#[derive(Eq, Hash, PartialEq, Serialize, Deserialize)]
#[serde(from = "Bid")]
struct Witness {
    bidder: u64,
}

impl From<Bid> for Witness {
    fn from(Bid { bidder }: Bid) -> Self {
        SEEN.with_borrow_mut(|seen| seen.push(bidder));
        Self { bidder }
    }
}

#[test]
fn comparison_decodes_the_stored_bytes_twice_and_nothing_else() {
    let bids = Value::from_iter((0..5_000).map(|bidder| json!({"by": bidder})));
    assert_eq!(Codec::of::<HashSet<Witness>>().loss_of(&encode(&bids).unwrap()), Ok(None));
    assert_eq!(SEEN.take(), Vec::from_iter((0..5_000).chain(0..5_000)));
}

fn loses<T: Data>(stored: Value) -> bool {
    Codec::of::<T>().loss_of(&encode(&stored).unwrap()).unwrap().is_some()
}

#[test]
fn buffered_content_loses_a_field_only_if_its_value_vanishes() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Bid(Bid),
        Paid {
            #[serde(default, skip_serializing_if = "String::is_empty")]
            note: String,
            card: Option<u8>,
        },
        #[serde(other)]
        Other,
    }
    let loses = loses::<Vec<Event>>;
    assert!(!loses(json!([{"type": "Bid", "by": 1}, {"type": "Paid", "note": ""}])));
    assert!(loses(json!([{"type": "Gift", "cents": 1}])));
    // The field of another variant hides nothing.
    let unknown = json!({"type": "Bid", "bidder": 1, "card": 7});
    assert!(loses(json!([unknown, {"type": "Paid", "card": null}, {"type": "Paid", "card": 7}])));
}

#[test]
fn unknown_field_is_a_loss_unless_it_is_null_or_is_written_again() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    struct Tagged {
        #[serde(default)]
        new: u8,
    }
    assert!(!loses::<Tagged>(json!({"type": "Tagged", "note": null})));
    assert!(loses::<Tagged>(json!({"type": "Tagged", "is_valid": false})));
}

#[test]
fn renamed_struct_may_have_grown_and_can_be_cleared() {
    #[derive(Serialize, Deserialize)]
    struct Sale {
        #[serde(alias = "lot", default, skip_serializing_if = "Option::is_none")]
        auction: Option<Auction>,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Sale(Sale),
    }
    assert!(!loses::<Event>(json!({"type": "Sale", "lot": {"views": 1}})));
    assert!(loses::<Event>(json!({"type": "Sale", "lot": {"views": 1, "card": 7}})));
    let cleared = rewritten::<Sale>(&json!({"lot": {"views": 1}}), |sale| sale.auction = None);
    assert_eq!(cleared, Ok(json!({})));
}

#[test]
fn keys_may_be_respelt_but_not_merged() {
    type Hosts = BTreeMap<IpAddr, Bid>;
    assert!(!loses::<Hosts>(json!({"0::1": {"by": 1}, "0::2": {"bidder": 2}})));
    assert!(loses::<Hosts>(json!({"0::1": {"bidder": 1}, "::1": {"bidder": 2}})));
    assert!(loses::<Hosts>(json!({"0::1": {"bidder": 1, "card": 7}})));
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
        Some(12_376_675_035_067_907_648)
    );
}

#[test]
fn fingerprint_ignores_the_order_of_a_hash_set_with_its_own_serializer() {
    /// Like that of the crate `im`.
    #[derive(Deserialize)]
    struct HashSet(Vec<u8>);

    impl Serialize for HashSet {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            use serde::ser::SerializeSeq as _;
            let mut list = serializer.serialize_seq(Some(self.0.len()))?;
            self.0.iter().try_for_each(|element| list.serialize_element(element))?;
            list.end()
        }
    }

    let is_retry = |codec, other: [u8; 2]| {
        let of = |elements| fingerprint_of_arguments(codec, &encode(&[elements]).unwrap()).unwrap();
        of([1, 2]) == of(other)
    };
    assert!(is_retry(Codec::of::<[HashSet; 1]>(), [2, 1]));
    assert!(!is_retry(Codec::of::<[HashSet; 1]>(), [2, 3]));
    assert!(!is_retry(Codec::of::<[Vec<u8>; 1]>(), [2, 1]));
}
