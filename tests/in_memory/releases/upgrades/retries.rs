//! An idempotency key recognises a retry by its argument values, not by their bytes.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::harness::pass;
use crate::releases::upgrades::pages::Deploys;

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
    let mut deploys = Deploys::new();
    let till = deploys.next::<Till>().await.entity::<Till>("1");
    let call = |queue: [u8; 2]| {
        till.book_all((0..20).map(|item| (item, (0..20).collect())).collect(), queue.into())
    };
    for _ in 0..2 {
        assert_eq!(call([1, 2]).idempotency_key("call").await, Ok(20));
        call([1, 2]).idempotency_key("send").send().await.unwrap();
    }
    call([2, 1]).idempotency_key("call").await.unwrap_err();
    pass(1).await;
    assert_eq!(till.book(0, 0).await, Ok(40));
}
