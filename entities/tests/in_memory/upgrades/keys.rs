//! A map refuses keys that it would misread or misorder, and there is always a way out.

use std::assert_matches;
use std::cmp::Reverse;
use std::mem;
use std::task::Poll;

use ordu::collections::OrderedKey;
use ordu::error::RollbackCause;
use ordu::{Map, Turn};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::harness::pass;
use crate::upgrades::pages::{Deploys, cause};

#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
enum OldCurrency {
    Eur,
    Jpy,
    Dem,
}

#[ordu::ordered_key]
#[derive(Clone, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
enum Currency {
    Chf,
    Eur,
    Jpy,
}

#[derive(Default, Serialize, Deserialize)]
struct OldWallet {
    money: Map<OldCurrency, u64>,
    receipts: Map<u32, OldCurrency>,
}

#[ordu::entity(kind = "wallet")]
impl OldWallet {
    async fn fill(&mut self) {
        self.money.extend([(OldCurrency::Eur, 5), (OldCurrency::Jpy, 90_000)]).await;
        self.receipts.extend((0..300).map(|number| (number, OldCurrency::Eur))).await;
        self.receipts.insert(7, OldCurrency::Dem).await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Wallet {
    money: Map<Currency, u64>,
    receipts: Map<u64, Currency>,
    #[serde(default)]
    newest_first: Map<Reverse<u64>, Currency>,
}

#[ordu::entity(kind = "wallet")]
impl Wallet {
    async fn balance(&self, currency: Currency) -> Option<u64> {
        self.money.get(&currency).await
    }

    async fn migrate_money(&mut self) {
        let mut old = mem::take(&mut self.money);
        while !self.money.move_from(&mut old, |currency| currency).await {}
    }

    async fn migrate_receipts(&mut self, divisor: u64, cx: &mut Turn<Self>) {
        if !self
            .newest_first
            .move_from(&mut self.receipts, |number| Reverse(number / divisor))
            .await
        {
            cx.send(cx.handle().migrate_receipts(divisor));
        }
    }

    /// Drops a move after so many `waits` for the store, and returns the number of all receipts.
    async fn abandon_migration(&mut self, mut waits: usize) -> u64 {
        let mut batch = Box::pin(self.newest_first.move_from(&mut self.receipts, Reverse));
        std::future::poll_fn(move |cx| match (batch.as_mut().poll(cx), waits.checked_sub(1)) {
            (Poll::Pending, Some(left)) => {
                waits = left;
                Poll::Pending
            }
            (_, _) => Poll::Ready(()),
        })
        .await;
        self.newest_first.len() + self.receipts.len()
    }

    async fn newest(&self) -> (Option<(Reverse<u64>, Currency)>, u64) {
        (self.newest_first.iter().next().await, self.newest_first.len())
    }

    async fn correct(&mut self, number: u64, discards: bool) -> Option<Currency> {
        assert!(!discards || self.receipts.discard(&number).await);
        self.receipts.insert(number, Currency::Chf).await
    }
}

async fn upgraded(deploys: &mut Deploys) -> WalletHandle {
    deploys.next::<OldWallet>().await.entity::<OldWallet>("1").fill().await.unwrap();
    deploys.next::<Wallet>().await.entity::<Wallet>("1")
}

#[tokio::test(start_paused = true)]
async fn new_variant_turns_no_yen_into_euros() {
    let mut deploys = Deploys::new();
    let wallet = upgraded(&mut deploys).await;
    let balances = [(Currency::Chf, None), (Currency::Eur, Some(5)), (Currency::Jpy, Some(90_000))];
    for (currency, _) in balances.clone() {
        let text = cause(wallet.balance(currency).await).to_string();
        assert!(text.contains("`/money`") && text.contains("`move_from`"), "{text}");
    }
    wallet.migrate_money().await.unwrap();
    for (currency, balance) in balances {
        assert_eq!(wallet.balance(currency).await, Ok(balance));
    }
}

#[tokio::test(start_paused = true)]
async fn large_map_migrates_in_batches_unless_keys_collide() {
    let mut deploys = Deploys::new();
    let wallet = upgraded(&mut deploys).await;
    assert!(cause(wallet.migrate_receipts(2).await).to_string().contains("would overwrite"));
    wallet.migrate_receipts(1).await.unwrap();
    pass(1).await;
    assert_eq!(wallet.newest().await, Ok((Some((Reverse(299), Currency::Eur)), 300)));
}

#[tokio::test(start_paused = true)]
async fn move_that_is_dropped_at_any_point_loses_no_entry() {
    let mut deploys = Deploys::new();
    let wallet = upgraded(&mut deploys).await;
    // Only a map with stored entries has to look for collisions, so the first batch finishes.
    for waits in [usize::MAX, 0, 1, 2, 3] {
        assert_eq!(wallet.abandon_migration(waits).await, Ok(300));
    }
}

#[tokio::test(start_paused = true)]
async fn unreadable_entry_is_named_and_can_be_replaced() {
    let mut deploys = Deploys::new();
    let wallet = upgraded(&mut deploys).await;
    let text = cause(wallet.correct(7, false).await).to_string();
    assert!(text.contains("the entry 7 of `/receipts`") && text.contains("`Dem`"), "{text}");
    assert_eq!(wallet.correct(7, true).await, Ok(None));
    assert_eq!(wallet.correct(7, false).await, Ok(Some(Currency::Chf)));
}

/// Its discriminants give it another order than its variants have.
#[derive(Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
enum Priority {
    High = 2,
    Low = 1,
}

/// A false promise, which `#[ordu::ordered_key]` would refuse.
impl OrderedKey for Priority {
    fn serialize_key<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.serialize(to)
    }

    fn deserialize_key<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::deserialize(from)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Tasks(Map<Priority, ()>);

#[ordu::entity(kind = "tasks")]
impl Tasks {
    async fn list(&mut self, has_bounds: bool) -> Vec<(Priority, ())> {
        self.0.extend([(Priority::High, ()), (Priority::Low, ())]).await;
        let range =
            if has_bounds { self.0.range(Priority::Low..=Priority::High) } else { self.0.iter() };
        range.take(1).await
    }
}

#[tokio::test(start_paused = true)]
async fn range_refuses_keys_with_an_order_of_their_own() {
    let mut deploys = Deploys::new();
    let tasks = deploys.next::<Tasks>().await.entity::<Tasks>("1");
    for has_bounds in [false, true] {
        let cause = cause(tasks.list(has_bounds).await);
        assert_matches!(cause, RollbackCause::Failed { reason } if reason.contains("order"));
    }
}

/// The stored yen lie before `Dem`, which no key has used.
#[ordu::ordered_key]
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
enum ReorderedCurrency {
    Eur,
    Chf,
    Dem,
    Jpy,
}

#[derive(Default, Serialize, Deserialize)]
struct ReorderedWallet {
    money: Map<ReorderedCurrency, u64>,
}

#[ordu::entity(kind = "wallet")]
impl ReorderedWallet {
    async fn count_last(&self) -> usize {
        self.money.range(ReorderedCurrency::Dem..).take(9).await.len()
    }
}

#[tokio::test(start_paused = true)]
async fn range_notices_a_variant_that_has_moved_into_its_bounds() {
    let mut deploys = Deploys::new();
    deploys.next::<OldWallet>().await.entity::<OldWallet>("1").fill().await.unwrap();
    let wallet = deploys.next::<ReorderedWallet>().await.entity::<ReorderedWallet>("1");
    let text = cause(wallet.count_last().await).to_string();
    assert!(text.contains("`Jpy` has moved"), "{text}");
}
