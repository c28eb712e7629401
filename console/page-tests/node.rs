//! A node for the tests of the page, which can be cut off and can make its children fail.
//!
//! The arguments are its name, its address, its seed, and optionally the address of a console. It
//! reads one command from each line of its input, and prints `done` after each.

#![allow(clippy::print_stdout, reason = "the tests read the output")]

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, io};

use futures_util::{StreamExt, TryStreamExt, stream};
use ordu::config::Budget;
use ordu::{Context, Node, NodeId, Secret};
use ordu_console::{AccessLevel, Console};
use ordu_transport_mem::{FaultControl, Faulty};
use ordu_transport_tcp::{Config, Tcp, TokioNet};

type Failure = Box<dyn Error + Send + Sync>;

/// Whether the database of this node is broken, so that no [`Poller`] can start.
static IS_BROKEN: AtomicBool = AtomicBool::new(false);

/// A child without a merge hook, which registers `owner/N` and joins `shelf/M`.
#[derive(serde::Serialize, serde::Deserialize)]
struct Cart {
    number: u64,
    items: u64,
}

#[ordu::child(kind = "cart")]
impl Cart {
    async fn new(number: u64, cx: &mut Context<Self>) -> Result<Self, Failure> {
        let process = cx.process_id().clone();
        cx.node().registry().register(format!("owner/{number}"), process.clone()).await?;
        cx.node().groups().join(format!("shelf/{}", number % 100), process).await?;
        Ok(Self { number, items: 0 })
    }

    fn add(&mut self) {
        self.items += 1;
    }

    #[ordu(inspect)]
    fn show(&self) -> Option<String> {
        Some(format!("{{\"items\": {}}}", self.items))
    }
}

struct Poller;

#[ordu::child(kind = "poller", stateless)]
impl Poller {
    fn new() -> Result<Self, Failure> {
        match IS_BROKEN.load(Ordering::Relaxed) {
            true => Err("the database refuses <b id=injected>this</b> password".into()),
            false => Ok(Self),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [name, address, seed, console @ ..] = arguments.as_slice() else {
        return Err("usage: page-node NAME ADDRESS SEED [CONSOLE]".into());
    };
    let net = Arc::new(TokioNet::new(tokio::runtime::Handle::current()));
    let mut config = Config::new("shop", NodeId::new(name)?, address.parse()?);
    config.secret = Some(Secret::from_bytes(Vec::from_iter(0..32))?);
    let transport = Faulty::new(Tcp::bind(Arc::clone(&net), config).await?);
    let faults = transport.control();
    let builder = Node::builder(name).cluster("shop").child::<Cart>(()).child::<Poller>(());
    let node = builder.seeds([seed]).transport(Arc::new(transport)).runtime(net).start().await?;
    node.wait_ready().await?;
    if let [address] = console {
        let console = Console::new(node.clone())
            .token("olga", AccessLevel::Operator, "token-of-an-operator")
            .token("support", AccessLevel::Read, "token-of-a-reader")
            .token("web", AccessLevel::Call, "token-of-a-caller");
        console.serve(address).await?;
    }
    println!("done");
    for line in io::stdin().lines() {
        match execute(&node, &faults, &Vec::from_iter(line?.split_whitespace())).await {
            Ok(()) => println!("done"),
            Err(error) => println!("failed: {error}"),
        }
    }
    Ok(())
}

async fn execute(node: &Node, faults: &FaultControl, words: &[&str]) -> Result<(), Failure> {
    let supervisor = node.supervisor();
    match words {
        ["carts", count] => {
            let start = async |number| {
                let cart = supervisor.ensure::<Cart>(format!("cart/{number}"), number).await?;
                Ok::<(), Failure>(cart.add().await?)
            };
            stream::iter(0..count.parse()?).map(Ok).try_for_each_concurrent(32, start).await?;
        }
        ["poller", name] => {
            let budget = Budget { failures: 1_000, ..Budget::default() };
            let poller = supervisor.ensure::<Poller>(*name, ()).needs_node(node.id().clone());
            poller.budget(budget).await?;
        }
        ["break"] => IS_BROKEN.store(true, Ordering::Relaxed),
        ["cut", peers @ ..] => {
            faults.cut(&peers.iter().copied().map(NodeId::new).collect::<Result<Vec<_>, _>>()?);
        }
        ["heal"] => faults.heal(),
        ["converge"] => node.wait_converged().await?,
        ["leave"] => node.leave().await?,
        _ => return Err("unknown command".into()),
    }
    Ok(())
}
