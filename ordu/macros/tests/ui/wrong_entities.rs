use ordu::internal::serde::{Deserialize, Serialize};

struct Stateless;

#[ordu::entity(kind = "cart", stateless)]
impl Stateless {}

struct Created;

#[ordu::entity(kind = "cart")]
impl Created {
    fn new() -> Self {
        Self
    }
}

struct Merged;

#[ordu::entity(kind = "cart")]
impl Merged {
    #[ordu(merge)]
    fn merge(&mut self, _other: Self) {}
}

struct Subscribed;

#[ordu::entity(kind = "cart")]
impl Subscribed {
    #[ordu(receive)]
    fn receive(&mut self, _price: u64) {}
}

struct WithReason;

#[ordu::entity(kind = "cart")]
impl WithReason {
    #[ordu(stop)]
    fn stop(&mut self, _reason: ordu::StopReason) {}
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct WithContext;

#[ordu::entity(kind = "cart")]
impl WithContext {
    fn add(&mut self, _cx: &mut ordu::Context<Self>) {}
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct WithTurn;

#[ordu::child(kind = "cart")]
impl WithTurn {
    fn add(&mut self, _cx: &mut ordu::Turn<Self>) {}
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct HalfDone {
    balance: u64,
    prices: Vec<u64>,
}

#[ordu::entity(kind = "cart")]
impl HalfDone {
    fn buy(&mut self, item: usize) -> Option<u64> {
        self.balance -= 1;
        self.balance -= self.prices.get(item)?;
        Some(self.balance)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct HalfTaken(Vec<u64>);

#[ordu::entity(kind = "cart")]
impl HalfTaken {
    fn take(&mut self) -> Option<u64> {
        Some(self.0.pop()?.checked_sub(1)?)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct WithoutDefault;

#[ordu::entity(kind = "cart")]
impl WithoutDefault {}

fn main() {}
