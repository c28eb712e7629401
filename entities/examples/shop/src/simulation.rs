//! The shop on a simulated cluster, with a fake of the payment service.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use axum::BoxError;
use futures_util::FutureExt;
use ordu::JobId;
use ordu_sim::{Client, Fake, Moment, Simulation, equal, eventually};
use tokio::time::{sleep, timeout};

use crate::books::{Books, Charge};
use crate::cart::Cart;
use crate::customer::Customer;
use crate::order::{Order, OrderEnv, Purchase, Status};
use crate::payments::{Payments, TIMEOUT};
use crate::stock::Stock;

const SECOND: Duration = Duration::from_secs(1);
/// Tea rarely sells out, and saffron soon does.
const ARTICLES: [(&str, u32); 2] = [("tea", 200), ("saffron", 8)];
/// The service declines four units.
const CENTS_PER_UNIT: u32 = 15_000;
/// Short enough that some checkouts time out during a fault or a pause.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The orders that have confirmed a cancellation.
type Cancelled = Mutex<BTreeSet<String>>;

#[async_trait]
impl Payments for Fake<Books> {
    async fn charge(&self, id: JobId, order: &str, cents: u64) -> Result<bool, BoxError> {
        let what = format!("charge {cents} cents for order {order}");
        let charge = Charge { order: order.to_owned(), cents };
        let request = self.call(what, move |books| books.charge(id.to_string(), charge));
        Ok(timeout(TIMEOUT, request).await??)
    }

    async fn refund(&self, id: JobId) -> Result<(), BoxError> {
        let request = self.call("refund", move |books| books.refund(id.to_string()));
        Ok(timeout(TIMEOUT, request).await??)
    }
}

/// `.ci/long kit` runs it on 1,000 seeds.
#[test]
fn shop_survives_all_faults() {
    Simulation::new(3)
        .entity::<Cart>(|_| ())
        .entity::<Stock>(|_| ())
        .entity::<Customer>(|_| ())
        .entity::<Order>(|testbed| OrderEnv {
            payments: Box::new(testbed.fake::<Books>()),
            checkout_timeout: CHECKOUT_TIMEOUT,
        })
        .client(2 * SECOND, buy)
        .client(4 * SECOND, fill_cart)
        .client(15 * SECOND, pause_for_a_while)
        // An operator can die with their machine before they resume.
        .finally(async |clients| resume_all(&clients[0]).await)
        .expect(eventually("each order ends", orders_end))
        .expect(eventually("the books agree", books_agree))
        .expect(eventually("no unit is lost", no_unit_is_lost))
        .expect(eventually("the index agrees", index_agrees))
        .seeds(40)
        .run();
}

/// Places an order. Then cancels it or places it again, up to three times.
async fn buy(client: Client) -> Result<(), Box<dyn Error>> {
    let (article, delivered) = ARTICLES[client.below(2) as usize];
    let stock = client.node().entity::<Stock>(article);
    stock.deliver(delivered, CENTS_PER_UNIT).idempotency_key("the only delivery").await?;

    let customer = ["ann", "bob"][client.below(2) as usize];
    let units = 1 + client.below(4) as u32;
    let purchase = || Purchase { customer: customer.into(), article: article.into(), units };
    let order = client.node().entity::<Order>(client.id());
    while order.place(purchase()).await.is_err() {
        sleep(5 * SECOND).await;
    }
    for _ in 0..client.below(4) {
        // Each order of magnitude meets the order in another step.
        let pause_ms = client.below(10_u64.pow(client.below(5) as u32));
        client.sleep(Duration::from_millis(pause_ms)).await;
        if client.below(2) == 0 {
            order.cancel().await??;
            client.shared::<Cancelled>().lock().unwrap().insert(client.id());
        } else {
            order.place(purchase()).await?;
        }
    }
    Ok(())
}

async fn fill_cart(client: Client) -> Result<(), Box<dyn Error>> {
    let cart = client.node().entity::<Cart>("7");
    let (article, _) = ARTICLES[client.below(2) as usize];
    while cart.add(article.into()).idempotency_key(client.id()).await.is_err() {
        sleep(5 * SECOND).await;
    }
    cart.items().await?;
    Ok(())
}

/// Acts as an operator, who pauses the stored calls of one stock, one kind or all kinds.
async fn pause_for_a_while(client: Client) -> Result<(), Box<dyn Error>> {
    let admin = client.node().admin();
    match client.below(4) {
        0 => _ = admin.entities("stock").pause(ARTICLES[client.below(2) as usize].0).await,
        1 => _ = admin.entities("stock").pause_kind().await,
        2 => _ = admin.entities("order").pause_kind().await,
        _ => _ = admin.pause_calls().await,
    }
    // A request that has failed may have taken effect, so resume in any case.
    client.sleep(Duration::from_millis(client.below(10_000))).await;
    resume_all(&client).await
}

async fn resume_all(client: &Client) -> Result<(), Box<dyn Error>> {
    let admin = client.node().admin();
    admin.resume_calls().await?;
    for (article, _) in ARTICLES {
        admin.entities("stock").resume(article).await?;
    }
    Ok(())
}

fn paid_orders(moment: &Moment<'_>) -> BTreeMap<String, Purchase> {
    let orders = moment.entities::<Order>().into_iter();
    let paid = orders.filter(|(_, order)| order.status() == Status::Paid);
    paid.map(|(key, order)| (key, order.purchase)).collect()
}

fn orders_end(moment: &Moment<'_>) -> Result<(), String> {
    for (key, order) in moment.entities::<Order>() {
        let status = order.status();
        let is_cancelled = moment.shared::<Cancelled>().lock().unwrap().contains(&key);
        let is_closed = matches!(status, Status::Cancelled | Status::SoldOut | Status::Declined);
        if !is_closed && (status != Status::Paid || is_cancelled) {
            return Err(format!("order {key} is {status:?} (cancelled: {is_cancelled})"));
        }
    }
    Ok(())
}

/// Each paid order has one charge of its price, and each other order has none.
fn books_agree(moment: &Moment<'_>) -> Result<(), String> {
    let due = paid_orders(moment).into_iter().map(|(order, purchase)| Charge {
        order,
        cents: u64::from(purchase.units * CENTS_PER_UNIT),
    });
    equal(moment.fake::<Books>().kept_charges(), due.collect())
}

fn no_unit_is_lost(moment: &Moment<'_>) -> Result<(), String> {
    let paid = paid_orders(moment);
    moment.entities::<Stock>().iter().try_for_each(|(article, stock)| {
        let sales = paid.values().filter(|purchase| purchase.article == *article);
        let sold: u32 = sales.map(|purchase| purchase.units).sum();
        let delivered = BTreeMap::from(ARTICLES)[article.as_str()];
        equal(stock.units() + u64::from(sold), delivered.into())
    })
}

fn index_agrees(moment: &Moment<'_>) -> Result<(), String> {
    let mut listed = BTreeSet::new();
    for (name, customer) in moment.entities::<Customer>() {
        let orders = customer.open_orders().now_or_never().expect("the map is in memory");
        listed.extend(orders.into_iter().map(|order| (order, name.clone())));
    }
    let paid = paid_orders(moment).into_iter().map(|(order, purchase)| (order, purchase.customer));
    equal(listed, paid.collect())
}
