//! A shop to practise repairs on. Three of its orders are stuck, each for a different reason:
//!
//! * The request of order 3 to the bank hangs, once on each node that tries it.
//! * The payment of order 7 has a misspelt currency.
//! * Order 12 waits for the stock of lamps, which someone has forgotten to unlock.
//!
//! The method `discount` has a bug, so you can also corrupt some orders and restore them.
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
use ordu::{Job, JobOutcome, JobResult, Log, Node, Turn};
use ordu_console::{AccessLevel, Console};
use ordu_store_postgres::Postgres;
use serde::{Deserialize, Serialize};

const MONTH: Duration = Duration::from_secs(30 * 86_400);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Order {
    cents: u64,
    currency: String,
    status: Status,
    history: Log<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Status {
    #[default]
    New,
    Reserving,
    Charging,
    Paid,
    Unpaid,
}

#[ordu::entity(kind = "order")]
impl Order {
    pub(crate) fn place(
        &mut self,
        item: String,
        cents: u64,
        currency: String,
        cx: &mut Turn<Self>,
    ) -> Status {
        if self.status == Status::New {
            self.history.append(format!("placed for {cents} {currency}"));
            self.cents = cents;
            self.currency = currency;
            self.status = Status::Reserving;
            cx.ask(cx.entity::<Stock>(item).reserve(), cx.handle().reserved());
            cx.set_timer("expire", MONTH, cx.handle().expire());
        }
        self.status
    }

    pub(crate) fn note(&mut self, text: String) {
        self.history.append(text);
    }

    pub(crate) fn price(&self) -> (u64, String) {
        (self.cents, self.currency.clone())
    }

    /// The bug: this charges the discount, instead of subtracting it.
    pub(crate) fn discount(&mut self, percent: u64) {
        self.cents = self.cents * percent / 100;
        self.history.append(format!("{percent} % off"));
    }

    #[ordu(reply)]
    fn reserved(&mut self, number: u64, cx: &mut Turn<Self>) {
        self.status = Status::Charging;
        self.history.append(format!("got reservation {number}"));
        cx.start_job("charge", cx.handle().charge(self.currency.clone()), cx.handle().charged());
    }

    #[ordu(job)]
    async fn charge(currency: String, job: &Job<Self>) -> JobResult<()> {
        let order = job.key().to_text();
        job.step("invoice", |_| write_invoice(&order)).await?;
        Ok(ask_bank(&order, &currency).await?)
    }

    #[ordu(reply)]
    fn charged(&mut self, outcome: JobOutcome<()>) {
        self.status = if outcome == JobOutcome::Done(()) { Status::Paid } else { Status::Unpaid };
        self.history.append(format!("now {:?}", self.status));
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

#[ordu::entity(kind = "stock")]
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

/// Stands for the request to a billing service.
async fn write_invoice(order: &str) -> JobResult<String> {
    Ok(format!("invoice {order}"))
}

/// Stands for the request to a bank.
async fn ask_bank(order: &str, currency: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    static HAS_HUNG: AtomicBool = AtomicBool::new(false);
    if order == "3" && !HAS_HUNG.swap(true, Ordering::Relaxed) {
        std::future::pending::<()>().await;
    }
    match currency {
        "EUR" | "USD" => Ok(()),
        _ => Err(format!("the bank takes EUR and USD, but not {currency:?}").into()),
    }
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
    let node = builder.entity::<Order>(()).entity::<Stock>(()).start().await?;
    node.entity::<Stock>("lamp").lock().timeout(MINUTE).await?;
    let count: u64 = env::var("ORDERS_COUNT").map_or(Ok(20), |count| count.parse())?;
    let calls = (1..=count).map(|number| {
        let item = if number == 12 { "lamp".into() } else { format!("book-{}", number % 100) };
        let currency = if number == 7 { "EURO" } else { "EUR" };
        let order = node.entity::<Order>(number.to_string());
        order.place(item, 450 * number, currency.into()).timeout(MINUTE).into_future()
    });
    let mut replies = stream::iter(calls).buffer_unordered(32);
    while let Some(reply) = replies.next().await {
        reply?;
    }
    let console = Console::new(node.clone()).without_token(AccessLevel::Operator);
    let server = console.allow_private_timers().serve("127.0.0.1:0").await?;
    eprintln!("the console is at {} and the node at {}", server.url(), node.local_addr());
    Ok(node.leave_on_signal()?.await?)
}
