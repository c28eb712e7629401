use serde::{Deserialize, Serialize};

use super::*;

macro_rules! release {
    ($name:ident, [$($field:tt)*], $($method:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name { count: u8, $($field)* }

        #[ordu::child(kind = "cart")]
        impl $name { $($method)* }
    };
}

release! { First, [], fn add(&self, _more: u8) -> u8 { 0 } }
release! { Compatible, [#[serde(default)] new: u8], fn add(&self, _more: u16) -> u16 { 0 } }
release! { NewField, [new: u8], fn add(&self, _more: u8) -> u8 { 0 } }
release! { NewParameter, [], fn add(&self, _more: u8, _new: u8) -> u8 { 0 } }
release! { NewReply, [], fn add(&self, _more: u8) -> bool { true } }
release! { Renamed, [], fn put(&self, _more: u8) -> u8 { 0 } }

macro_rules! order {
    ($name:ident, $argument:ty, $result:ty) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name;

        #[ordu::entity(kind = "order")]
        impl $name {
            #[ordu(job)]
            async fn charge(_cents: $argument) -> ordu::JobResult<$result> {
                Ok(Default::default())
            }

            #[ordu(reply)]
            fn charged(&mut self, _outcome: ordu::JobOutcome<$result>) {}
        }
    };
}

order! { Order, u8, u8 }
order! { NewArgument, bool, u8 }
order! { NewOutcome, u8, bool }

#[test]
fn later_releases_must_read_stored_jobs_and_their_outcomes() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("order.txt");
    let first = Samples::<Order>::of_entity(&path).state(Order).job(|order| order.charge(5));
    first.reply_to(|order| order.charged(), &ordu::JobOutcome::Done(7)).compare(true).unwrap();

    let next =
        Samples::<NewArgument>::of_entity(&path).state(NewArgument).job(|order| order.charge(true));
    assert!(next.compare(true).unwrap_err().contains("cannot read the job `charge`"));
    let next =
        Samples::<NewOutcome>::of_entity(&path).state(NewOutcome).job(|order| order.charge(5));
    assert!(next.compare(true).unwrap_err().contains("cannot read the call `charged`"));
}

#[test]
fn later_releases_must_read_each_kept_encoding() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("samples/cart.txt");
    let first = Samples::<First>::new(&path).state(First::default()).args(&());
    let first = first.call(|cart| cart.add(1), &2);
    assert!(first.compare(false).unwrap_err().contains("run the test with ORDU_BLESS=1"));
    assert_eq!((first.compare(true), first.compare(false)), (Ok(()), Ok(())));

    let second = Samples::<Compatible>::new(&path).state(Compatible::default());
    let error = second.compare(false).unwrap_err();
    assert!(error.starts_with("the state `v1` has a new encoding"), "{error}");
    assert_eq!(second.compare(true), Ok(()));
    assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 5);
    let saved = fs::read_to_string(&path).unwrap().replace('\n', "\r\n");
    fs::write(&path, format!("\u{feff}{saved}\r\n")).unwrap();
    assert_eq!(second.compare(false), Ok(()));

    for (result, line, reason) in [
        (Samples::<NewField>::new(&path).compare(true), 1, "missing field `new`"),
        (Samples::<NewParameter>::new(&path).compare(true), 3, "missing field `new`"),
        (Samples::<NewReply>::new(&path).compare(true), 4, "the reply `add`"),
        (Samples::<Renamed>::new(&path).compare(true), 3, "the method is gone"),
    ] {
        let error = result.unwrap_err();
        let line = format!("line {line}: ");
        assert!(error.starts_with(&line) && error.contains(reason), "{error}");
    }
    for damaged in ["state v1 8", "state v1 zz", "state", "call add 82", "song v1 00"] {
        fs::write(&path, damaged).unwrap();
        assert!(first.compare(true).unwrap_err().starts_with("line 1"), "{damaged}");
    }
}

#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
enum Currency {
    Eur,
    Jpy,
}

#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
enum Reordered {
    Jpy,
    Eur,
}

#[derive(Serialize, Deserialize)]
enum Reduced {
    Eur,
    #[serde(other)]
    Other,
}

macro_rules! wallet {
    ($name:ident, $field:ident: $key:ty => $value:ty, $($method:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name { #[serde(default)] $field: ordu::Map<$key, $value> }

        #[ordu::entity(kind = "wallet")]
        impl $name { $($method)* }
    };
}

wallet! { Wallet, pairs: Currency => Currency, fn pay(&mut self, _to: u8) {} fn tick(&mut self) {} }
wallet! { NewKey, pairs: Reordered => Currency, fn pay(&mut self, _to: u8) {} fn tick(&self) {} }
wallet! { NewValue, pairs: Currency => Reduced, fn pay(&mut self, _to: u8) {} fn tick(&self) {} }
wallet! { NewName, swaps: Currency => Currency, fn pay(&mut self, _to: u8) {} fn tick(&self) {} }
wallet! { NoParameter, pairs: Currency => Currency, fn pay(&mut self) {} fn tick(&self) {} }
wallet! { NoTick, pairs: Currency => Currency, fn pay(&mut self, _to: u8) {} }

#[test]
fn blessing_hides_no_misread_data_and_no_missing_method() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("wallet.txt");
    let empty = Samples::of_entity(&path).state(Wallet::default());
    let error = empty.compare(true).unwrap_err();
    assert!(
        error.ends_with("an entry in `/pairs`, `entity_call` or `reply_to` for `pay`"),
        "{error}"
    );
    let filled =
        empty.state(Wallet { pairs: [(Currency::Jpy, Currency::Jpy)].into_iter().collect() });
    let complete = filled.entity_call(|wallet| wallet.pay(1), &());
    assert_eq!((complete.compare(true), complete.compare(false)), (Ok(()), Ok(())));

    let before = fs::read_to_string(&path).unwrap();
    for (result, parts) in [
        (Samples::<NewKey>::of_entity(&path).compare(true), ["`/pairs`", "`move_from`"]),
        (Samples::<NewValue>::of_entity(&path).compare(true), [r#""Jpy" as "Other""#, "`version`"]),
        (Samples::<NewName>::of_entity(&path).compare(true), ["`pairs`", "`removed`"]),
        (Samples::<NoParameter>::of_entity(&path).compare(true), ["`to`", "`_name`"]),
        (Samples::<NoTick>::of_entity(&path).compare(true), ["`tick`", "#[ordu(name"]),
    ] {
        let error = result.unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), before);
}

release! { Precise, [rate: f64, fee: f64], }
release! { Rounded, [rate: f32, fee: f32], }

#[test]
fn changed_spelling_fails_until_it_is_allowed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("cart.txt");
    Samples::new(&path).state(Precise { count: 1, rate: 0.1, fee: 0.5 }).compare(true).unwrap();
    let error = Samples::<Rounded>::new(&path).allow_spelling("ra").compare(true).unwrap_err();
    assert!(error.contains("reads 0.1 in the field `rate` as 0.1000"), "{error}");
    assert!(error.ends_with("add `.allow_spelling(\"rate\")`"), "{error}");
    assert_eq!(Samples::<Rounded>::new(&path).allow_spelling("rate").compare(false), Ok(()));
}

#[test]
fn blank_field_that_a_tagged_enum_drops_is_reported() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Detailed {
        Card { is_saved: bool },
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Brief {
        Card {},
    }

    release! { Later, [payment: Option<Detailed>], }
    release! { Earlier, [payment: Option<Brief>], }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("cart.txt");
    let payment = Some(Detailed::Card { is_saved: false });
    Samples::new(&path).state(Later { count: 1, payment }).compare(true).unwrap();
    let error = Samples::<Earlier>::new(&path).compare(true).unwrap_err();
    assert!(error.contains("`payment.is_saved`"), "{error}");
}
