//! An idempotency key recognises a retry by its argument values, not by their bytes.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use ordu::error::NotRunCause;
use ordu::store::Store;
use serde::{Deserialize, Deserializer, Serialize};

use crate::harness::pass;
use crate::upgrades::pages::Deploys;

#[derive(Default, Serialize, Deserialize)]
struct OldTill(u64);

#[ordu::entity(kind = "till")]
impl OldTill {
    fn book(&mut self, cents: u32) -> u64 {
        self.0 += u64::from(cents);
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Till(u64);

fn one() -> u64 {
    1
}

#[ordu::entity(kind = "till")]
impl Till {
    fn book(&mut self, #[serde(default = "one")] times: u64, cents: u64) -> u64 {
        self.0 += times * cents;
        self.0
    }

    fn refund(&mut self, cents: u64) {
        self.0 -= cents;
    }

    fn order(&mut self, order: Order) {
        self.0 += order.cents;
    }

    #[allow(deprecated, reason = "these bytes are a list of numbers")]
    fn book_all(&mut self, prices: HashMap<u64, HashSet<u64>>, _queue: Vec<u8>) -> u64 {
        self.book(1, prices.len() as u64)
    }
}

#[tokio::test(start_paused = true)]
async fn key_outlasts_a_new_parameter_and_its_rollback() {
    let mut deploys = Deploys::new();
    let till = deploys.next::<OldTill>().await.entity::<OldTill>("1");
    till.book(5).idempotency_key("first").await.unwrap();

    let till = deploys.next::<Till>().await.entity::<Till>("1");
    assert_eq!(till.book(1, 5).idempotency_key("first").await, Ok(5));
    till.book(0, 5).idempotency_key("first").await.unwrap_err();
    till.book(1, 6).idempotency_key("first").await.unwrap_err();
    let error = till.refund(5).idempotency_key("first").await.unwrap_err();
    assert!(error.to_string().contains("idempotency key"), "{error}");
    assert_eq!(till.book(1, 2).idempotency_key("second").await, Ok(7));

    let till = deploys.next::<OldTill>().await.entity::<OldTill>("1");
    assert_eq!(till.book(2).idempotency_key("second").await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn key_ignores_the_order_of_hash_maps_but_not_that_of_lists() {
    // The key keeps the small arguments, and a hash of the large ones.
    for size in [10, 40] {
        let mut deploys = Deploys::new();
        let till = deploys.next::<Till>().await.entity::<Till>("1");
        let call = |queue: [u8; 2]| {
            till.book_all((0..size).map(|item| (item, (0..size).collect())).collect(), queue.into())
        };
        for _ in 0..2 {
            assert_eq!(call([1, 2]).idempotency_key("call").await, Ok(size));
            call([1, 2]).idempotency_key("send").send().await.unwrap();
        }
        let error = call([2, 1]).idempotency_key("call").await.unwrap_err();
        assert_eq!(error, NotRunCause::IdempotencyKeyReused.into());
        pass(1).await;
        assert_eq!(till.book(0, 0).await, Ok(2 * size));
    }
}

thread_local! {
    static DECODINGS: Cell<u64> = const { Cell::new(0) };
}

fn counted<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    DECODINGS.set(DECODINGS.get() + 1);
    u64::deserialize(input)
}

#[derive(Default, Serialize, Deserialize)]
struct Address {
    name: String,
    street: String,
    city: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    #[serde(deserialize_with = "counted")]
    cents: u64,
    billing: Address,
    shipping: Vec<Address>,
}

#[tokio::test(start_paused = true)]
async fn first_call_with_a_key_does_no_work_for_each_field() {
    let till = ordu::test::entity::<Till>(()).await;
    for (addresses, extra) in [(1, 0), (100, 2)] {
        let order = || Order {
            shipping: Vec::from_iter((0..addresses).map(|_| Address::default())),
            ..Order::default()
        };
        till.order(order()).await.unwrap();
        let plain = DECODINGS.take();
        till.order(order()).idempotency_key(addresses.to_string()).await.unwrap();
        assert_eq!(DECODINGS.take(), plain + extra);
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_erases_the_arguments_that_keys_have_kept() {
    let mut deploys = Deploys::new();
    let till = deploys.next::<Till>().await.entity::<Till>("1");
    let order = || {
        let billing = Address { name: "Ada Lovelace".into(), ..Address::default() };
        till.order(Order { billing, ..Order::default() })
    };
    order().idempotency_key("call").await.unwrap();
    order().idempotency_key("send").send().await.unwrap();
    pass(1).await;
    let copies = async || {
        let rows = deploys.store.export(None, 999).await.unwrap();
        rows.iter().filter(|(_, row)| row.bytes.windows(8).any(|text| text == b"Lovelace")).count()
    };
    assert_eq!(copies().await, 2);
    till.as_handle().delete().await.unwrap();
    pass(180).await;
    assert_eq!(copies().await, 0);
}
