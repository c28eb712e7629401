//! Checkouts on one node, which are interrupted at chosen moments.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use axum::BoxError;
use ordu::store::MemoryStore;
use ordu::test::advance;
use ordu::{JobId, Node};
use tokio::time::sleep;

use crate::CHECKOUT_TIMEOUT;
use crate::books::{Books, Charge};
use crate::customer::Customer;
use crate::order::{Order, OrderEnv, OrderHandle, Purchase, Status};
use crate::payments::Payments;
use crate::stock::Stock;

const MINUTE: Duration = Duration::from_secs(60);
const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const DELIVERED: u64 = 5;

#[tokio::test(start_paused = true)]
async fn retry_that_comes_a_week_late_reserves_and_charges_once() {
    let shop = Shop::new(2 * WEEK, 450).await;
    shop.interrupt_checkout_for_a_week().await;
    shop.assert_books(Status::Paid, DELIVERED - 2, &[900]).await;
}

#[tokio::test(start_paused = true)]
async fn checkout_that_has_timed_out_a_week_ago_is_undone_once() {
    let shop = Shop::new(CHECKOUT_TIMEOUT, 450).await;
    shop.interrupt_checkout_for_a_week().await;
    shop.assert_books(Status::Cancelled, DELIVERED, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn declined_charge_puts_the_units_back() {
    let shop = Shop::new(CHECKOUT_TIMEOUT, 900_000).await;
    shop.order().place(purchase(2)).await.unwrap();
    sleep(MINUTE).await;
    shop.assert_books(Status::Declined, DELIVERED, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn order_that_is_cancelled_at_once_holds_nothing() {
    let shop = Shop::new(CHECKOUT_TIMEOUT, 450).await;
    let order = shop.order();
    let replies = tokio::join!(biased; order.place(purchase(2)), order.cancel());
    assert_eq!(replies, (Ok(Some(Status::Reserving)), Ok(Ok(Status::Reserving))));
    sleep(MINUTE).await;

    assert_eq!(order.place(purchase(2)).await, Ok(Some(Status::Cancelled)));
    assert_eq!(order.place(purchase(3)).await, Ok(None));
    shop.assert_books(Status::Cancelled, DELIVERED, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn reservation_that_arrives_after_the_cancellation_is_put_back() {
    let shop = Shop::new(CHECKOUT_TIMEOUT, 450).await;
    let stocks = shop.node.admin().entities("stock");
    stocks.pause_kind().await.unwrap();
    shop.order().place(purchase(2)).await.unwrap();
    sleep(MINUTE).await;
    shop.order().cancel().await.unwrap().unwrap();
    sleep(MINUTE).await;
    shop.assert_books(Status::Reserving, DELIVERED, &[]).await;

    stocks.resume_kind().await.unwrap();
    sleep(MINUTE).await;
    shop.assert_books(Status::Cancelled, DELIVERED, &[]).await;
}

fn purchase(units: u32) -> Purchase {
    Purchase { customer: "ann".into(), article: "tea".into(), units }
}

struct Shop {
    node: Node,
    service: Arc<Service>,
}

impl Shop {
    async fn new(checkout_timeout: Duration, cents_per_unit: u32) -> Self {
        let service = Arc::<Service>::default();
        let env = OrderEnv { payments: Box::new(Arc::clone(&service)), checkout_timeout };
        let builder = ordu::test::node().store(MemoryStore::new()).shards(1);
        let builder = builder.entity::<Stock>(()).entity::<Customer>(()).entity::<Order>(env);
        let node = builder.start().await.unwrap();
        node.entity::<Stock>("tea").deliver(DELIVERED as u32, cents_per_unit).await.unwrap();
        Self { node, service }
    }

    fn order(&self) -> OrderHandle {
        self.node.entity::<Order>("1")
    }

    /// Attempts fail after the stock is reserved and the card is charged. An operator then pauses
    /// the orders for a week, which is longer than an idempotency key of the stock would last.
    async fn interrupt_checkout_for_a_week(&self) {
        self.service.loses_answers.store(true, Ordering::Relaxed);
        self.order().place(purchase(2)).await.unwrap();
        sleep(MINUTE).await;
        let orders = self.node.admin().entities("order");
        orders.pause_kind().await.unwrap();
        sleep(MINUTE).await;

        self.service.loses_answers.store(false, Ordering::Relaxed);
        advance(&self.node, WEEK).await;
        self.assert_books(Status::Charging, DELIVERED - 2, &[900]).await;

        orders.resume_kind().await.unwrap();
        sleep(MINUTE).await;
    }

    async fn assert_books(&self, status: Status, units: u64, charged_cents: &[u64]) {
        assert_eq!(self.order().status().await, Ok(status));
        assert_eq!(self.node.entity::<Stock>("tea").units().await, Ok(units));
        let charges = self.service.books.lock().unwrap().clone().kept_charges();
        assert_eq!(Vec::from_iter(charges.iter().map(|charge| charge.cents)), charged_cents);
        let listed = self.node.entity::<Customer>("ann").open_orders().await.unwrap();
        assert_eq!(listed.is_empty(), matches!(status, Status::Cancelled | Status::Declined));
    }
}

#[derive(Default)]
struct Service {
    books: Mutex<Books>,
    /// Whether a charge fails after it has taken effect.
    loses_answers: AtomicBool,
}

#[async_trait]
impl Payments for Arc<Service> {
    async fn charge(&self, id: JobId, order: &str, cents: u64) -> Result<bool, BoxError> {
        let charge = Charge { order: order.to_owned(), cents };
        let is_accepted = self.books.lock().unwrap().charge(id.to_string(), charge);
        if self.loses_answers.load(Ordering::Relaxed) {
            return Err("the answer is lost".into());
        }
        Ok(is_accepted)
    }

    async fn refund(&self, id: JobId) -> Result<(), BoxError> {
        self.books.lock().unwrap().refund(id.to_string());
        Ok(())
    }
}
