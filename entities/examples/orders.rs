//! A shop to practise support and repairs on. Three of its orders are stuck:
//!
//! * The request of order 3 to the bank hangs, once on each node that tries it.
//! * The payment of order 7 has a misspelt currency.
//! * Order 12 waits for the stock of lamps, which someone has forgotten to unlock.
//!
//! Orders 17 and 18 are both cancelled, but only one of them was charged. Their histories tell.
//! The method `discount` has a bug, so you can also damage some orders and repair them.
//!
//! | variable | meaning |
//! |---|---|
//! | `ORDERS_NODE` | The name of the node. Default: `a`. |
//! | `ORDERS_COUNT` | The number of orders. Default: 20. |
//! | `ORDERS_SEED` | The address of another node, which that one prints. |
//! | `DATABASE_URL` | PostgreSQL, which several nodes need. Default: a store in memory. |

use std::env;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobOutcome, JobResult, Log, Node, Turn};
use ordu_console::{AccessLevel, Console};
use ordu_store_postgres::Postgres;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

const MONTH: Duration = Duration::from_secs(30 * 86_400);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Order {
    customer: String,
    item: String,
    cents: u64,
    currency: String,
    status: Status,
    notes: Log<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Status {
    #[default]
    New,
    Open,
    Reserving,
    Charging,
    Paid,
    Cancelling,
    Cancelled,
}

#[ordu::entity(kind = "order", env = Services, history)]
impl Order {
    #[ordu(expose)]
    fn place(&mut self, customer: String, item: String, cents: u64, currency: String) {
        if self.status == Status::New {
            (self.customer, self.item) = (customer, item);
            (self.cents, self.currency) = (cents, currency);
            self.status = Status::Open;
        }
    }

    #[ordu(expose)]
    fn pay(&mut self, cx: &mut Turn<Self>) {
        if self.status == Status::Open {
            self.status = Status::Reserving;
            cx.ask(cx.entity::<Stock>(&self.item).reserve(), cx.handle().reserved());
            cx.set_timer("expire", MONTH, cx.handle().expire());
        }
    }

    /// Only the history keeps the reason.
    #[ordu(expose)]
    fn cancel(&mut self, _reason: String, cx: &mut Turn<Self>) -> Result<(), String> {
        self.status = match self.status {
            Status::Open | Status::Reserving | Status::Cancelled => Status::Cancelled,
            Status::Charging | Status::Cancelling => Status::Cancelling,
            Status::New | Status::Paid => return Err(format!("the order is {:?}", self.status)),
        };
        cx.cancel_job("charge");
        Ok(())
    }

    #[ordu(expose)]
    fn note(&mut self, text: String) {
        self.notes.append(text);
    }

    pub(crate) fn price(&self) -> (u64, String) {
        (self.cents, self.currency.clone())
    }

    /// The bug: this charges the discount, instead of subtracting it.
    pub(crate) fn discount(&mut self, percent: u64) {
        self.cents = self.cents * percent / 100;
    }

    /// Repairs the damage of `discount`.
    pub(crate) fn correct_price(&mut self, wrong: u64, right: u64) -> Result<(), String> {
        if (self.status, self.cents) != (Status::Open, wrong) {
            return Err(format!("the order is {:?}, and costs {}", self.status, self.cents));
        }
        self.cents = right;
        Ok(())
    }

    #[ordu(reply)]
    fn reserved(&mut self, _reservation: u64, cx: &mut Turn<Self>) {
        if self.status == Status::Reserving {
            self.status = Status::Charging;
            let charge = cx.handle().charge(self.currency.clone());
            cx.start_job("charge", charge, cx.handle().charged());
        }
    }

    /// Returns whether the customer has paid.
    #[ordu(job)]
    async fn charge(currency: String, job: &Job<Self>) -> JobResult<bool> {
        job.step("invoice", |_| write_invoice(job)).await?;
        if job.is_cancelled() {
            return Ok(false);
        }
        job.step("pay", |key| ask_bank(job, key, &currency)).await?;
        Ok(true)
    }

    #[ordu(reply)]
    fn charged(&mut self, outcome: JobOutcome<bool>, cx: &mut Turn<Self>) {
        match outcome {
            JobOutcome::Done(true) if self.status == Status::Charging => self.status = Status::Paid,
            JobOutcome::Done(false) | JobOutcome::Failed(_) | JobOutcome::NeverBegan(_) => {
                self.status = Status::Cancelled;
            }
            JobOutcome::Done(true) | JobOutcome::InDoubt { .. } => {
                self.status = Status::Cancelling;
                cx.start_job("refund", cx.handle().refund(), cx.handle().refunded());
            }
        }
    }

    /// Stands for a request to the bank to return whatever this order has paid.
    #[ordu(job)]
    async fn refund(job: &Job<Self>) -> JobResult<String> {
        Ok(reference("REF", job.id()))
    }

    #[ordu(reply)]
    fn refunded(&mut self, outcome: JobOutcome<String>) {
        if let JobOutcome::Done(_) = outcome {
            self.status = Status::Cancelled;
        }
    }

    fn expire(&mut self, cx: &mut Turn<Self>) {
        cx.delete();
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stock {
    reservations: u64,
    is_locked: bool,
}

#[ordu::entity(kind = "stock", history)]
impl Stock {
    pub(crate) fn lock(&mut self) {
        self.is_locked = true;
    }

    pub(crate) fn unlock(&mut self) {
        self.is_locked = false;
    }

    fn reserve(&mut self, cx: &mut Turn<Self>) -> u64 {
        if self.is_locked {
            cx.fail("the stock is locked for an inventory count");
        }
        self.reservations += 1;
        self.reservations
    }
}

/// The outside world, which misbehaves for some orders.
struct Services {
    has_hung: AtomicBool,
    /// Takes the key of an order whose customer loses patience.
    impatient: mpsc::UnboundedSender<String>,
}

/// Takes so long that the customer cancels the order.
async fn dawdle(job: &Job<Order>) {
    _ = job.env().impatient.send(job.key().to_text());
    job.cancelled().await;
}

/// Stands for the request to a billing service.
async fn write_invoice(job: &Job<Order>) -> JobResult<String> {
    let order = job.key().to_text();
    if order == "18" {
        dawdle(job).await;
    }
    Ok(format!("invoice {order}"))
}

/// Stands for the request to a bank, and returns the reference of the payment.
async fn ask_bank(job: &Job<Order>, key: JobId, currency: &str) -> JobResult<String> {
    match &*job.key().to_text() {
        "3" if !job.env().has_hung.swap(true, Ordering::Relaxed) => std::future::pending().await,
        "17" if job.attempt() <= 2 => return Err("the bank is busy".into()),
        "17" => dawdle(job).await,
        _ => (),
    }
    match currency {
        "EUR" | "USD" => Ok(reference("PAY", key)),
        _ => Err(format!("the bank takes EUR and USD, but not {currency:?}").into()),
    }
}

fn reference(prefix: &str, key: JobId) -> String {
    format!("{prefix}-{}", key.to_string()[28..].to_uppercase())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::WARN).init();
    let name = env::var("ORDERS_NODE").unwrap_or_else(|_| "a".into());
    let builder = Node::builder(name).cluster("orders").seeds(env::var("ORDERS_SEED"));
    let builder = match env::var("DATABASE_URL") {
        Ok(url) => builder.store(Postgres::new(url)),
        Err(_) => builder.store(MemoryStore::new()),
    };
    let (impatient, mut cancellations) = mpsc::unbounded_channel();
    let services = Services { has_hung: AtomicBool::new(false), impatient };
    let node = builder.entity::<Order>(services).entity::<Stock>(()).start().await?;
    let customers = node.clone();
    tokio::spawn(async move {
        while let Some(key) = cancellations.recv().await {
            let reason = "the customer is tired of waiting".into();
            _ = customers.entity::<Order>(key).cancel(reason).timeout(MINUTE).await;
        }
    });
    node.entity::<Stock>("lamp").lock().timeout(MINUTE).await?;
    let count: u64 = env::var("ORDERS_COUNT").map_or(Ok(20), |count| count.parse())?;
    let mut replies = stream::iter(1..=count).map(|number| buy(&node, number)).buffer_unordered(32);
    while let Some(reply) = replies.next().await {
        reply?;
    }
    let console = Console::new(node.clone()).without_token(AccessLevel::Operator);
    let server = console.allow_private_timers().serve("127.0.0.1:0").await?;
    eprintln!("the console is at {} and the node at {}", server.url(), node.local_addr());
    Ok(node.leave_on_signal()?.await?)
}

/// Places an order for one of 991 customers, and pays it unless its number ends in 0 or 5.
async fn buy(node: &Node, number: u64) -> Result<(), ordu::EntityError> {
    let customer = format!("customer-{}", number % 991);
    let item = if number == 12 { "lamp".into() } else { format!("book-{}", number % 100) };
    let currency = if number == 7 { "EURO" } else { "EUR" };
    let order = node.entity::<Order>(number.to_string());
    order.place(customer, item, 450 * (number % 101), currency.into()).timeout(MINUTE).await?;
    if !number.is_multiple_of(5) {
        order.pay().timeout(MINUTE).await?;
    }
    Ok(())
}
