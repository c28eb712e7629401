use ordu::internal::serde::{Deserialize, Serialize};

#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Decimal(String);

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

fn main() {
    let _: ordu::Map<(u8, Decimal), ()>;
}
