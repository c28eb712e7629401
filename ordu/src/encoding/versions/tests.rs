use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::Versioned;
use crate::encoding::preserved::Preserved;
use crate::encoding::{census, encode};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct InEuros {
    euros: u64,
}

/// Declares version 2 under `name`, with these attributes.
macro_rules! in_cents {
    ($(#[$attribute:meta])* $name:ident) => {
        #[derive(Clone, Debug, PartialEq)]
        $(#[$attribute])*
        struct $name {
            cents: u64,
        }

        impl Upgrade for $name {
            type Previous = InEuros;

            fn upgrade(previous: InEuros) -> Self {
                Self { cents: previous.euros * 100 }
            }

            fn downgrade(&self) -> Option<InEuros> {
                Some(InEuros { euros: self.cents / 100 })
            }
        }
    };
}

in_cents!(
    #[derive(Versioned)]
    #[ordu(version = 2, removed = ["token"])]
    Second
);
in_cents!(
    #[derive(Serialize, Deserialize)]
    InCents
);

/// Declares version 3 under `name`, with these options.
macro_rules! in_mills {
    ($name:ident, $($option:tt)*) => {
        #[derive(Debug, PartialEq, Versioned)]
        #[ordu($($option)*)]
        struct $name {
            mills: u64,
        }

        impl Upgrade for $name {
            type Previous = InCents;

            fn upgrade(previous: InCents) -> Self {
                Self { mills: previous.cents * 10 }
            }

            fn downgrade(&self) -> Option<InCents> {
                Some(InCents { cents: self.mills / 10 })
            }
        }
    };
}

in_mills!(Third, version = 3);
in_mills!(Forgetful, version = 3, oldest = 2);

fn read_as<T: Data>(value: &impl Serialize) -> Result<T, String> {
    decode(&encode(value).unwrap()).map_err(|error| error.to_string())
}

/// Returns what code with the type `T` writes back of `stored`.
fn rewritten<T: Data>(stored: &[u8]) -> Result<Vec<u8>, String> {
    let value: T = decode(stored).map_err(|error| error.to_string())?;
    let encode = |form| encode_as(form, &value);
    let mut preserved = Preserved::find(stored, &encode, Codec::of::<T>()).unwrap();
    Ok(preserved.write(&encode, Codec::of::<T>()).unwrap().bytes)
}

#[test]
fn conversions_chain_from_a_value_without_a_version() {
    assert_eq!(read_as(&[InEuros { euros: 2 }]), Ok([Third { mills: 2_000 }]));
    assert_eq!(read_as(&Some(Second { cents: 5 })), Ok(Some(Third { mills: 50 })));
    assert_eq!(read_as(&Third { mills: 7 }), Ok(Third { mills: 7 }));
}

#[test]
fn version_below_the_oldest_is_refused() {
    assert_eq!(read_as(&Second { cents: 5 }), Ok(Forgetful { mills: 50 }));
    let error = read_as::<Forgetful>(&InEuros { euros: 2 }).unwrap_err();
    assert!(error.contains("version 3 cannot read version 1; lower `oldest`"), "{error}");
}

#[test]
fn previous_version_reads_a_value_only_without_loss() {
    assert_eq!(read_as(&Second { cents: 200 }), Ok(InEuros { euros: 2 }));
    assert_eq!(read_as(&Third { mills: 50 }), Ok(Second { cents: 5 }));
    // This type would accept each map with names as keys.
    let error = read_as::<InEuros>(&Second { cents: 150 }).unwrap_err();
    assert!(error.contains("a later release has written a version"), "{error}");
    let error = read_as::<Second>(&Third { mills: 7 }).unwrap_err();
    assert!(error.contains("version 2 cannot read version 3"), "{error}");
}

#[test]
fn downgrade_must_keep_the_order_but_may_have_a_hash_map() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Sorted {
        list: Vec<u8>,
        map: HashMap<u8, u8>,
    }
    #[derive(Versioned)]
    #[ordu(version = 2)]
    struct Unsorted {
        inner: Sorted,
    }
    impl Upgrade for Unsorted {
        type Previous = Sorted;

        fn upgrade(inner: Sorted) -> Self {
            Self { inner }
        }

        fn downgrade(&self) -> Option<Sorted> {
            let mut sorted = self.inner.clone();
            sorted.list.sort_unstable();
            Some(sorted)
        }
    }
    let value = |list| Unsorted { inner: Sorted { list, map: (0..50).zip(0..).collect() } };
    assert!(read_as::<Sorted>(&value(vec![1, 2])).is_ok());
    assert!(read_as::<Sorted>(&value(vec![2, 1])).is_err());
}

#[test]
fn each_sort_of_content_travels_in_each_place() {
    #[derive(Clone, Debug, Default, PartialEq, Versioned)]
    #[ordu(version = 2, oldest = 2)]
    #[serde(rename_all = "snake_case")]
    enum Tree {
        #[default]
        Empty,
        Scalars(i64, f32, f64, bool, char, i128, IpAddr),
        Nils {
            inner: Option<Option<Option<()>>>,
            unit: (),
        },
        Children(BTreeMap<i8, Self>),
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Buffered {
        Whole(Tree),
        Field { tree: Tree },
    }
    fn assert_travels<T: Data + Debug + PartialEq>(value: T) {
        assert_eq!(read_as(&value), Ok(value));
    }
    let scalars = Tree::Scalars(-300, 0.1, 0.1, true, 'ß', i128::MIN, [10, 0, 0, 1].into());
    let nils = [None, Some(None), Some(Some(None)), Some(Some(Some(())))];
    let nils = nils.map(|inner| Tree::Nils { inner, unit: () });
    let tree = Tree::Children((-1..).zip([Tree::Empty, scalars].into_iter().chain(nils)).collect());
    assert_travels(tree.clone());
    assert_travels(Buffered::Whole(tree.clone()));
    assert_travels(Buffered::Field { tree });
}

#[test]
fn other_formats_see_no_version() {
    assert_eq!(serde_json::to_value(Second { cents: 200 }).unwrap(), json!({"cents": 200}));
    assert_eq!(serde_json::from_str::<Second>(r#"{"cents": 5}"#).unwrap(), Second { cents: 5 });
}

#[test]
fn upgrade_refuses_a_field_unless_it_is_removed() {
    assert_eq!(read_as(&json!({"euros": 1, "token": [1]})), Ok(Second { cents: 100 }));
    let error = read_as::<Second>(&json!({"euros": 1, "gift": 1})).unwrap_err();
    assert!(error.contains("drops the field `gift`"), "{error}");
}

#[test]
fn removed_fields_go_and_all_others_stay() {
    #[derive(Serialize, Deserialize)]
    struct Inner {
        id: u8,
    }
    #[derive(Versioned)]
    #[ordu(removed = ["token", "list.note", "map.*.note", "alive"])]
    struct Outer {
        alive: u8,
        list: Vec<Inner>,
        map: BTreeMap<String, Option<Inner>>,
    }
    let tokens = BTreeMap::from_iter((0..1_000).map(|key| (key.to_string(), key)));
    let stored = json!({
        "alive": 1,
        "list": [{"id": 1, "note": 1}],
        "map": {"a": {"id": 2, "note": 2}},
        "note": 3,
        "token": tokens,
    });
    let written = rewritten::<Outer>(&encode(&stored).unwrap()).unwrap();
    let expected = json!({
        "alive": 1,
        "list": [{"id": 1}],
        "map": {"a": {"id": 2}},
        "note": 3,
    });
    assert_eq!(decode::<Value>(&written), Ok(expected));
}

#[test]
fn value_with_an_unknown_field_stays_in_its_version_beside_a_converted_one() {
    #[derive(Debug, PartialEq, Versioned)]
    #[ordu(version = 2, oldest = 2)]
    struct Extended {
        cents: u64,
        #[serde(default)]
        gift: bool,
    }
    let stored = encode(&(InEuros { euros: 1 }, Extended { cents: 200, gift: true })).unwrap();
    let written = rewritten::<Vec<Second>>(&stored).unwrap();
    assert_eq!(written, stored);
    let alone = encode(&Extended { cents: 200, gift: true }).unwrap();
    assert_eq!(rewritten::<Second>(&alone), Ok(alone));
}

#[test]
fn value_with_versions_hides_no_loss_beside_it_and_causes_none_behind_a_tag() {
    let stored = encode(&(Second { cents: 5 }, json!({"euros": 1, "author": "ann"}))).unwrap();
    assert!(Codec::of::<(Second, InEuros)>().check_read(&stored).is_err());

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Paid(Second),
    }
    // Only the first fits the previous version.
    let stored = encode(&[200, 150].map(|cents| Event::Paid(Second { cents }))).unwrap();
    assert_eq!(Codec::of::<Vec<Event>>().check_read(&stored), Ok(()));
}

#[test]
fn census_counts_each_value_once() {
    let stored = (json!({"euros": 1, "token": 1}), Second { cents: 1 }, Second { cents: 2 });
    let (values, counts) = census::take(|| read_as::<Vec<Second>>(&stored));
    assert_eq!(values.unwrap().len(), 3);
    assert_eq!(Vec::from_iter(counts), [(("Second", 1), 1), (("Second", 2), 2)]);
}

#[test]
fn order_does_not_survive_a_hash_set_by_luck() {
    #[derive(Versioned)]
    #[ordu(version = 2)]
    struct Queue {
        all: Vec<u8>,
    }
    impl Upgrade for Queue {
        type Previous = HashSet<u8>;

        fn upgrade(previous: HashSet<u8>) -> Self {
            Self { all: previous.into_iter().collect() }
        }

        fn downgrade(&self) -> Option<HashSet<u8>> {
            Some(self.all.iter().copied().collect())
        }
    }
    assert!(read_as::<HashSet<u8>>(&Queue { all: vec![1] }).is_ok());
    assert!((0..30).all(|_| read_as::<HashSet<u8>>(&Queue { all: vec![1, 2] }).is_err()));
}
