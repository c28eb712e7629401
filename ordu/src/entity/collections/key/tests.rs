use std::cmp::Reverse;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::time::SystemTime;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

#[ordu::ordered_key]
#[derive(Clone, Debug, PartialEq, PartialOrd)]
enum Key {
    Empty,
    Typed(PhantomData<u8>),
    Signed(i128),
    Twice(Reverse<Reverse<u8>>),
    Pair(Reverse<(bool, Reverse<u8>, String)>, u128),
    Named { list: Vec<Option<i8>>, address: IpAddr },
    Float(f32, char),
    Time(Reverse<SystemTime>, [u8; 2]),
}

fn key() -> impl Strategy<Value = Key> {
    let signed = (any::<i128>(), 0..128).prop_map(|(number, shift)| Key::Signed(number >> shift));
    let pair = (any::<bool>(), 0..2_u8, "a{0,9}b?", any::<u128>()).prop_map(
        |(flag, byte, text, number)| Key::Pair(Reverse((flag, Reverse(byte), text)), number),
    );
    let named = (vec(any::<Option<i8>>(), 0..3), any::<IpAddr>())
        .prop_map(|(list, address)| Key::Named { list, address });
    let float =
        (-9.0..9.0_f32, any::<char>()).prop_map(|(number, letter)| Key::Float(number, letter));
    prop_oneof![
        Just(Key::Empty),
        any::<u8>().prop_map(|byte| Key::Twice(Reverse(Reverse(byte)))),
        Just(Key::Typed(PhantomData)),
        Just(Key::Signed(i128::MIN)),
        signed,
        pair,
        named,
        float,
        any::<(SystemTime, [u8; 2])>().prop_map(|(time, pair)| Key::Time(Reverse(time), pair))
    ]
}

proptest! {
    #[test]
    fn keys_sort_as_their_type_and_read_back(mut keys in vec(key(), 0..20)) {
        let mut shape = Shape::Unused;
        let encode = |key| EncodedKey::for_insert(key).unwrap().fit::<Key>(&mut shape).unwrap();
        let mut stored = Vec::from_iter(keys.iter().map(encode));
        stored.sort();
        keys.sort_by(|a, b| a.partial_cmp(b).unwrap());
        let shape = encoding::decode(&encoding::encode(&shape).unwrap()).unwrap();
        prop_assert_eq!(check_layout::<Key>(&shape), Ok(()));
        let read = Vec::from_iter(stored.iter().map(|raw| decode::<Key>(&shape, raw).unwrap()));
        prop_assert_eq!(read, keys);
    }
}

#[test]
fn key_that_would_not_read_back_is_refused() {
    assert!(EncodedKey::for_insert(&Some(None::<u8>)).is_err());
}

#[test]
fn swapped_fields_are_found_without_reading_a_key() {
    #[ordu::ordered_key]
    #[derive(PartialEq, PartialOrd)]
    struct Old {
        row: bool,
        gap: u8,
        column: bool,
    }
    #[ordu::ordered_key]
    #[derive(PartialEq, PartialOrd)]
    struct New {
        column: bool,
        gap: u8,
        row: bool,
    }
    let shape = EncodedKey::new(&Old { row: false, gap: 0, column: false }).unwrap().shape;
    assert_eq!(check_layout::<Old>(&shape), Ok(()));
    assert!(check_layout::<New>(&shape).unwrap_err().contains("`column`"));
}
