//! Places 1,000 orders through deploys, kills and pauses, cancels a third of them, and compares the
//! books of the orders, the stock, the index and the payment service.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use minreq::Method::{self, Post, Put};
use ordu_launcher::Signal::{Kill, Terminate};
use ordu_launcher::{Process, Signal};
use ordu_store_postgres::TestServer;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{ALL, MINUTE, PAYMENTS, SECOND, Shop, until};

const ORDERS: usize = 1_000;
const CUSTOMERS: usize = 40;
/// Each fault gets an equal share of the orders. Some strike while an operator has paused the
/// stored calls of a kind.
const FAULTS: [(Signal, &[usize], Option<&str>); 10] = [
    (Terminate, &[0], None),
    (Terminate, &[1], Some("stock")),
    (Terminate, &[2], None),
    (Kill, &[0], None),
    (Kill, &[1], Some("order")),
    (Kill, &[2], Some("stock")),
    (Kill, &ALL, None),
    (Terminate, &[0], None),
    (Terminate, &[1], Some("order")),
    (Terminate, &[2], None),
];

struct Article {
    name: &'static str,
    delivered: u64,
    cents: u64,
    /// How an order ends unless it is cancelled.
    ends: &'static [&'static str],
}

const ARTICLES: [Article; 7] = [
    Article { name: "tea", delivered: 1_000, cents: 450, ends: &["paid"] },
    Article { name: "milk", delivered: 1_000, cents: 120, ends: &["paid"] },
    Article { name: "rice", delivered: 1_000, cents: 199, ends: &["paid"] },
    Article { name: "salt", delivered: 1_000, cents: 35, ends: &["paid"] },
    Article { name: "oil", delivered: 1_000, cents: 890, ends: &["paid"] },
    Article { name: "saffron", delivered: 150, cents: 1_500, ends: &["paid", "sold_out"] },
    Article { name: "piano", delivered: 1_000, cents: 900_000, ends: &["declined"] },
];

#[test]
fn books_agree_on_postgres() {
    let Some(database) = TestServer::start(&[]) else { return };
    drill(Some(database.url()));
}

#[test]
fn books_agree_on_own_disks() {
    drill(None);
}

fn drill(database: Option<String>) {
    let shop = Shop::new(crate::PROGRAM.into(), database);
    let mut payments = Command::new(env!("CARGO_BIN_EXE_payments"));
    let _payments = Process::spawn(payments.env("PAYMENTS_HTTP", shop.address(PAYMENTS))).unwrap();
    for Article { name, delivered, cents, .. } in ARTICLES {
        let delivery = json!({ "units": delivered, "cents_per_unit": cents });
        shop.ask::<u64>(Post, &format!("stock/{name}"), &delivery);
    }

    let orders = Vec::from_iter((0..ORDERS).map(Order::new));
    let mut after_cancellations = Vec::new();
    for (orders, (signal, nodes, paused)) in orders.chunks(ORDERS / FAULTS.len()).zip(FAULTS) {
        scope(|threads| {
            let placed = orders.iter().map(|order| threads.spawn(|| order.place(&shop)));
            let placed = Vec::from_iter(placed);
            sleep(2 * SECOND);
            if let Some(kind) = paused {
                shop.ask::<Value>(Post, &format!("ordu/api/pause-calls?kind={kind}"), &json!({}));
            }
            sleep(SECOND);
            shop.restart(signal, nodes);
            if let Some(kind) = paused {
                shop.ask::<Value>(Post, &format!("ordu/api/resume-calls?kind={kind}"), &json!({}));
            }
            let statuses = placed.into_iter().filter_map(|thread| thread.join().unwrap());
            after_cancellations.extend(statuses);
        });
    }

    let began = Instant::now();
    let books = loop {
        let books = Books::read(&shop, &orders);
        let differences = books.differences(&orders);
        if differences.is_empty() {
            break books;
        }
        assert!(began.elapsed() < 5 * MINUTE, "the books differ:\n{}", differences.join("\n"));
        sleep(2 * SECOND);
    };
    let statuses = count(&books.statuses);
    let payments = count(books.service.payments.values().map(|payment| &payment.status));
    eprintln!("== the books agree {} s after the last fault", began.elapsed().as_secs());
    eprintln!("   cancellations have answered {:?}", count(&after_cancellations));
    eprintln!("   orders {statuses:?}\n   payments {payments:?}");
    assert!(statuses.keys().eq(&["cancelled", "declined", "paid", "sold_out"]));
    assert!(payments.keys().eq(&["charged", "declined", "refunded", "voided"]));

    // A message or a job that has stayed in the store would now run again.
    shop.restart(Kill, &ALL);
    sleep(3 * SECOND);
    assert_eq!(Books::read(&shop, &orders).differences(&orders), [""; 0]);
}

struct Order {
    key: String,
    customer: usize,
    article: &'static Article,
    units: u64,
    is_cancelled: bool,
}

impl Order {
    fn new(number: usize) -> Self {
        Self {
            key: number.to_string(),
            customer: number % CUSTOMERS,
            article: &ARTICLES[number % ARTICLES.len()],
            units: fastrand::u64(1..=4),
            is_cancelled: number.is_multiple_of(3),
        }
    }

    /// Also cancels the order if that is its plan, and then returns the status in the response.
    fn place(&self, shop: &Shop) -> Option<String> {
        let Self { key, customer, article, units, is_cancelled } = self;
        sleep(Duration::from_millis(fastrand::u64(..6_000)));
        let purchase =
            json!({ "customer": customer.to_string(), "article": article.name, "units": units });
        shop.ask::<String>(Put, &format!("orders/{key}"), &purchase);
        is_cancelled.then(|| {
            // A reservation takes milliseconds, and a charge takes seconds.
            let longest = [1, 100, 2_000, 6_000][fastrand::usize(..4)];
            sleep(Duration::from_millis(fastrand::u64(..longest)));
            shop.ask(Post, &format!("orders/{key}/cancel"), &Value::Null)
        })
    }
}

struct Books {
    /// In the sequence of the orders.
    statuses: Vec<String>,
    /// In the sequence of the articles.
    stock: Vec<u64>,
    /// In the sequence of the customers.
    open_orders: Vec<BTreeSet<String>>,
    service: Service,
}

#[derive(Deserialize)]
struct Service {
    payments: BTreeMap<String, Payment>,
    pending: usize,
}

#[derive(Deserialize)]
struct Payment {
    status: String,
    charge: Option<Charge>,
}

#[derive(Deserialize)]
struct Charge {
    order: String,
    cents: u64,
}

impl Books {
    fn read(shop: &Shop, orders: &[Order]) -> Self {
        let status = |order: &Order| shop.read(&format!("orders/{}", order.key));
        let units = |article: &Article| shop.read(&format!("stock/{}", article.name));
        let open_orders = |customer| shop.read(&format!("customers/{customer}/orders"));
        Self {
            statuses: orders.iter().map(status).collect(),
            stock: ARTICLES.iter().map(units).collect(),
            open_orders: (0..CUSTOMERS).map(open_orders).collect(),
            service: serde_json::from_str(&until(|| shop.get(PAYMENTS, "books"))).unwrap(),
        }
    }

    /// Returns nothing if all orders have ended as they must, and all books agree.
    fn differences(&self, orders: &[Order]) -> Vec<String> {
        let mut differences = Vec::new();
        let mut paid = Vec::new();
        for (order, status) in orders.iter().zip(&self.statuses) {
            let Order { key, article, is_cancelled, .. } = order;
            let is_right = match status.as_str() {
                "cancelled" => *is_cancelled,
                "paid" if *is_cancelled => false,
                status => article.ends.contains(&status),
            };
            if !is_right {
                differences.push(format!("the order {key} for {} is {status}", article.name));
            }
            let charged = self.service.charged(key);
            let price = (status == "paid").then_some(order.units * article.cents);
            if charged != price.as_slice() {
                differences.push(format!("the order {key} is {status}, and has cost {charged:?}"));
            }
            if status == "paid" {
                paid.push(order);
            }
        }
        for (Article { name, delivered, .. }, units) in ARTICLES.iter().zip(&self.stock) {
            let sales = paid.iter().filter(|order| order.article.name == *name);
            let sold: u64 = sales.map(|order| order.units).sum();
            if units + sold != *delivered {
                differences.push(format!("of {delivered} {name}, {sold} are sold, {units} left"));
            }
        }
        for (customer, listed) in self.open_orders.iter().enumerate() {
            let open = paid.iter().filter(|order| order.customer == customer);
            let open = BTreeSet::from_iter(open.map(|order| order.key.clone()));
            if open != *listed {
                differences.push(format!("the customer {customer} has {listed:?}, not {open:?}"));
            }
        }
        if self.service.pending != 0 {
            differences.push(format!("{} payments are pending", self.service.pending));
        }
        differences
    }
}

impl Service {
    /// Returns the cents of each charge for `order` that has no refund.
    fn charged(&self, order: &str) -> Vec<u64> {
        let payments = self.payments.values().filter(|payment| payment.status == "charged");
        let charges = payments.filter_map(|payment| payment.charge.as_ref());
        charges.filter(|charge| charge.order == order).map(|charge| charge.cents).collect()
    }
}

impl Shop {
    /// Repeats a request on random processes until it succeeds.
    fn ask<T: DeserializeOwned>(&self, method: Method, path: &str, body: &Value) -> T {
        let response = until(|| {
            let request = self
                .request(method.clone(), fastrand::usize(..ALL.len()), path)
                .with_headers([("Content-Type", "application/json"), ("Idempotency-Key", path)])
                .with_body(body.to_string());
            let response = request.send().ok().filter(|response| response.status_code < 500);
            // Without a pause, a hundred customers would take the processor from a starting shop.
            response.or_else(|| {
                sleep(SECOND / 5);
                None
            })
        });
        assert_eq!(response.status_code, 200, "{path}: {:?}", response.as_str());
        serde_json::from_slice(response.as_bytes()).unwrap()
    }

    fn read<T: DeserializeOwned>(&self, path: &str) -> T {
        let text = until(|| self.get(fastrand::usize(..ALL.len()), path));
        serde_json::from_str(&text).unwrap()
    }
}

fn count<'a>(statuses: impl IntoIterator<Item = &'a String>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for status in statuses {
        *counts.entry(status.as_str()).or_default() += 1;
    }
    counts
}
