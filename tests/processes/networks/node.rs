//! The program of a node, which is this test binary again. It has the default timeouts, unless
//! its setup makes it patient.
//!
//! The node answers each [`Request`] with a `Result`. It runs two children: an eventual cart, and
//! an exclusive ledger that reports its writes.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::Ipv4Addr;
use std::process;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ordu::inspect::MemberStatus;
use ordu::placement::Rebalance;
use ordu::{Address, Context, Node, SupervisorConfig};
use ordu_launcher::report;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::harness::{LedgerWrite, NAMES, builder, now, runtime};
use ordu_tests::harness::namespaces::PORT;

pub(super) const LONG_LEASE: Duration = Duration::from_secs(20);
const LONG_FAILURE_TIMEOUT: Duration = Duration::from_secs(15);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

static CARTS_RUNNING: AtomicUsize = AtomicUsize::new(0);
static CARTS_STARTED: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Request {
    /// Starts both children, unless they exist.
    Start,
    /// Adds an item to the cart, and returns all its items.
    Add(u32),
    Advertise(String),
    Status,
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Status {
    /// The members that are alive, and their addresses.
    pub(super) alive: BTreeMap<String, Option<String>>,
    /// The node that a lookup of the cart returns.
    pub(super) cart: Option<String>,
    /// The number of processes of the cart on this node.
    pub(super) carts_running: usize,
    pub(super) carts_started: usize,
    pub(super) has_broken_link: bool,
}

#[derive(Default, Deserialize, Serialize)]
struct Cart {
    items: BTreeSet<u32>,
    #[serde(skip)]
    running: Option<Running>,
}

#[ordu::child(kind = "cart")]
impl Cart {
    #[ordu(start)]
    fn start(&mut self) {
        CARTS_RUNNING.fetch_add(1, Ordering::SeqCst);
        CARTS_STARTED.fetch_add(1, Ordering::SeqCst);
        self.running = Some(Running);
    }

    fn add(&mut self, item: u32) -> BTreeSet<u32> {
        if !self.items.insert(item) {
            // A panic would only restart the child.
            eprintln!("the call with item {item} was handled twice");
            process::exit(1);
        }
        self.items.clone()
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.items.extend(other.items);
    }
}

/// Counts the end of a process. A cart that is only decoded for a merge has none.
struct Running;

impl Drop for Running {
    fn drop(&mut self) {
        CARTS_RUNNING.fetch_sub(1, Ordering::SeqCst);
    }
}

#[ordu::child]
async fn write_ledger(context: Context) {
    let host = NAMES.iter().position(|name| *name == context.node().id().as_str()).unwrap();
    let token = context.fencing_token().unwrap().as_u64();
    loop {
        report(&LedgerWrite { at: now(), host, token });
        context.sleep(WRITE_INTERVAL).await;
    }
}

fn cart(node: &Node) -> CartHandle {
    node.supervisor().get::<Cart>("cart")
}

async fn status(node: &Node) -> Status {
    let links = node.admin().links().await.expect("the node runs");
    let alive = node.members().into_iter().filter(|member| member.status == MemberStatus::Alive);
    let alive = alive.map(|member| (member.node.to_string(), member.address.map(String::from)));
    Status {
        alive: alive.collect(),
        cart: cart(node).as_handle().process_id().map(|process| process.node().to_string()),
        carts_running: CARTS_RUNNING.load(Ordering::SeqCst),
        carts_started: CARTS_STARTED.load(Ordering::SeqCst),
        has_broken_link: links.iter().any(|link| link.broken),
    }
}

async fn answer(node: &Node, request: Request) -> Result<Value, Box<dyn Error>> {
    Ok(match request {
        Request::Start => {
            node.supervisor_named("payments")?.ensure::<write_ledger>("ledger", ()).await?;
            node.supervisor().ensure::<Cart>("cart", ()).await?;
            Value::Null
        }
        Request::Add(item) => json!(cart(node).add(item).timeout(CALL_TIMEOUT).await?),
        Request::Advertise(address) => json!(node.admin().advertise(Address::new(address)?).await),
        Request::Status => json!(status(node).await),
    })
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_node() {
    let setup = ordu_launcher::setup::<(String, String, Vec<String>, bool)>();
    let Some((name, ip, seeds, is_patient)) = setup else { return };
    let runtime = runtime(1);
    let mut builder = builder(&name, &seeds)
        .listen((Ipv4Addr::UNSPECIFIED, PORT))
        .advertise(ip)
        .voters(NAMES)
        .supervisor(SupervisorConfig::exclusive("payments"))
        .rebalance(Rebalance::Passive)
        .child::<Cart>(())
        .child::<write_ledger>(());
    if is_patient {
        builder = builder.failure_timeout(LONG_FAILURE_TIMEOUT);
        builder = builder.configure(|config| config.voters.as_mut().unwrap().lease = LONG_LEASE);
    }
    let node = runtime.block_on(builder.start()).unwrap();
    for (request, caller) in ordu_launcher::requests(node.local_addr()) {
        caller.answer(runtime.block_on(answer(&node, request)).map_err(|error| error.to_string()));
    }
    process::exit(0);
}
