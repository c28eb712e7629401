//! A node with orders, whose console may show and change them. The payment of order 7 is stuck.
//!
//! | variable | meaning |
//! |---|---|
//! | `ORDERS_NODE` | The name of the node. Default: `a`. |
//! | `ORDERS_SEED` | The address of another node, which that one prints. |
//! | `DATABASE_URL` | PostgreSQL, which several nodes need. Default: a store in memory. |

use std::env;
use std::error::Error;
use std::time::Duration;

use ordu::store::MemoryStore;
use ordu::{Job, JobOutcome, JobResult, Log, Node, Turn};
use ordu_console::Console;
use ordu_store_postgres::Postgres;
use serde::{Deserialize, Serialize};

const MONTH: Duration = Duration::from_secs(30 * 86_400);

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
    Charging,
    Paid,
    Unpaid,
}

#[ordu::entity(kind = "order")]
impl Order {
    pub(crate) fn place(&mut self, cents: u64, currency: String, cx: &mut Turn<Self>) -> Status {
        if self.status == Status::New {
            self.history.append(format!("placed for {cents} {currency}"));
            self.cents = cents;
            self.currency = currency;
            self.status = Status::Charging;
            cx.start_job("charge", cx.handle().charge(), cx.handle().charged());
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

    /// Each attempt reads the price again, so it sees a correction.
    #[ordu(job)]
    async fn charge(job: &Job<Self>) -> JobResult<()> {
        let (_, currency) = job.handle().price().await?;
        Ok(ask_bank(&currency)?)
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

/// Stands for the request to a bank.
fn ask_bank(currency: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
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
    let node = builder.entity::<Order>(()).start().await?;
    for number in 1..=20 {
        let currency = if number == 7 { "EURO" } else { "EUR" };
        let place = node.entity::<Order>(number.to_string()).place(450 * number, currency.into());
        place.timeout(Duration::from_secs(60)).await?;
    }
    let console =
        Console::new(node.clone()).allow_actions().allow_entity_reads().allow_entity_changes();
    let server = console.allow_private_timers().serve("127.0.0.1:0").await?;
    eprintln!("the console is at {} and the node at {}", server.url(), node.local_addr());
    Ok(node.leave_on_signal()?.await?)
}
