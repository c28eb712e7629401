use ordu::internal::serde::{Deserialize, Serialize};

#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Decimal(String);

#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Bid(Decimal);

#[ordu::ordered_key]
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct OwnOrder(String);

#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
enum Priority {
    High = 2,
    Low = 1,
}

#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
#[cfg_attr(all(), serde(tag = "type"))]
enum Tagged {
    Low,
    High,
}

fn main() {
    let _ = ordu::Map::<(u8, Decimal), ()>::new().range(..);
}
