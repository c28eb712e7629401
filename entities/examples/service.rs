//! A node as a service: the program that the files in `deploy/` run. It keeps twelve
//! carts, and adds an item to one of them every second. With a directory they are entities, and
//! otherwise children.
//!
//! | variable | meaning |
//! |---|---|
//! | `SHOP_NODE` | The name of the node. Required. |
//! | `SHOP_LISTEN` | The address for peers. Default: `127.0.0.1:4000`. |
//! | `SHOP_ADVERTISE` | The host name or IP address at which peers reach the node. |
//! | `SHOP_SEEDS` | Addresses of members, separated by commas. |
//! | `SHOP_DNS` | A DNS name for all members, which listen on the same port. |
//! | `SHOP_SECRET`, `SHOP_SECRET_FILE` | The secret of the cluster, or a file that contains it. |
//! | `SHOP_DATA` | A directory for the store. Default: none. |
//! | `SHOP_REPLICAS` | The nodes that form the store, separated by commas. Default: this one. |
//! | `SHOP_CONSOLE` | The address of the console. Default: `127.0.0.1:8080`. |
//! | `SHOP_TOKEN` | The token of the console. Required beyond loopback. |
//!
//! An address without a host, such as `:4000`, stands for all interfaces: those of IPv6 if
//! `SHOP_ADVERTISE` is such an address, and otherwise those of IPv4.

use std::error::Error;
use std::net::{Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs, io, iter};

use ordu::config::DnsSeeds;
use ordu::{Node, NodeBuilder};
use ordu_console::{AccessLevel, Console};
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};
use tracing::{error, info, warn};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: u64,
}

#[ordu::child(kind = "cart")]
impl Cart {
    fn add(&mut self, items: u64) -> u64 {
        self.items += items;
        self.items
    }

    #[ordu(inspect)]
    fn show(&self) -> Option<String> {
        serde_json::to_string(self).ok()
    }
}

/// A cart that survives a crash.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct DurableCart(Cart);

#[ordu::entity(kind = "cart")]
impl DurableCart {
    fn add(&mut self, items: u64) -> u64 {
        self.0.add(items)
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).init();
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    let causes = iter::successors(Some(&*error), |&error| error.source());
    error!("{}", causes.map(ToString::to_string).collect::<Vec<_>>().join(": "));
    ExitCode::FAILURE
}

async fn run() -> Result<()> {
    let node = configure()?.start().await?;
    let leave = node.leave_on_signal()?;

    // The probes must answer while the node joins, so nothing waits until it is ready.
    let mut console = Console::new(node.clone()).without_token(AccessLevel::Operator);
    if let Some(token) = variable("SHOP_TOKEN") {
        console = console.token("operator", AccessLevel::Operator, token);
    }
    let _console = console.serve(address("SHOP_CONSOLE", "127.0.0.1:8080")?).await?;

    tokio::spawn(fill_carts(node));
    // After a failure status, systemd and Compose restart the program.
    Ok(leave.await?)
}

fn configure() -> Result<NodeBuilder> {
    let name = variable("SHOP_NODE").ok_or("set SHOP_NODE to the name of this node")?;
    let listen = address("SHOP_LISTEN", "127.0.0.1:4000")?;
    let mut builder = Node::builder(&name).cluster("shop").listen(listen);
    if let Some(host) = variable("SHOP_ADVERTISE") {
        builder = builder.advertise(host);
    }
    if let Some(seeds) = variable("SHOP_SEEDS") {
        builder = builder.seeds(seeds.split(',').map(str::trim));
    }
    if let Some(service) = variable("SHOP_DNS") {
        builder = builder.discover(DnsSeeds::new(service, listen.port()));
    }
    let secret = match variable("SHOP_SECRET_FILE") {
        Some(path) => Some(
            fs::read_to_string(&path).map_err(|error| format!("cannot read {path}: {error}"))?,
        ),
        None => variable("SHOP_SECRET"),
    };
    if let Some(secret) = secret {
        builder = builder.secret(secret.parse()?);
    }
    let Some(directory) = variable("SHOP_DATA") else { return Ok(builder.child::<Cart>(())) };
    let replicas = variable("SHOP_REPLICAS").unwrap_or(name);
    let store = Raft::new(directory).replicas(replicas.split(',').map(str::trim));
    Ok(builder.entity::<DurableCart>(()).store(store))
}

/// Stands for the requests of customers. Never returns.
async fn fill_carts(node: Node) {
    for number in (0..12).cycle() {
        let name = format!("cart/{number}");
        match add_item(&node, &name).await {
            Ok(items) => info!(name, items, "added an item"),
            Err(error) => warn!(name, %error, "cannot add an item"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn add_item(node: &Node, name: &str) -> Result<u64> {
    if variable("SHOP_DATA").is_some() {
        return Ok(node.entity::<DurableCart>(name).add(1).await?);
    }
    let cart = node.supervisor().ensure::<Cart>(name, ()).await?;
    Ok(cart.add(1).await?)
}

/// An empty variable counts as not set.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn address(name: &str, default: &str) -> Result<SocketAddr> {
    let mut text = variable(name).unwrap_or_else(|| default.to_owned());
    if text.starts_with(':') {
        let is_ipv6 = variable("SHOP_ADVERTISE")
            .is_some_and(|host| host.starts_with('[') || host.parse::<Ipv6Addr>().is_ok());
        text.insert_str(0, if is_ipv6 { "[::]" } else { "0.0.0.0" });
    }
    text.parse().map_err(|_| format!("{name} is {text:?}; use an address such as {default}").into())
}
