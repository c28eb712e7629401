//! One process of the shop: a node of the cluster, and an HTTP server.

#[cfg(test)]
#[path = "bin/payments/books.rs"]
mod books;
mod cart;
#[cfg(test)]
mod checkout_tests;
mod customer;
mod order;
mod payments;
mod routes;
#[cfg(test)]
#[cfg(unix)]
mod simulation;
mod stock;

use std::env;
use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use ordu::{EntityConfig, Node};
use ordu_console::{AccessLevel, Console};
// Only the drill uses it, and cargo would warn whenever that test is not built.
#[cfg(test)]
use ordu_launcher as _;
use ordu_store_postgres::Postgres;
use ordu_store_raft::Raft;
use tokio::net::TcpListener;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::cart::Cart;
use crate::customer::Customer;
use crate::order::{Order, OrderEnv};
use crate::payments::HttpPayments;
use crate::stock::Stock;

/// Each request to the payment service takes one of tokio's 512 threads for blocking work.
const MAX_CONCURRENT_PAYMENTS: usize = 256;
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = serve().await else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}

async fn serve() -> Result<(), Box<dyn Error>> {
    // The filter quiets the libraries of the Raft store.
    let filter: Targets = "info,openraft=off,lsm_tree=warn".parse()?;
    tracing_subscriber::fmt().with_ansi(false).finish().with(filter).init();
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.into());
    let listener = TcpListener::bind(setting("SHOP_HTTP", "127.0.0.1:8080")).await?;
    let name = setting("SHOP_NODE", "a");
    let retention = Duration::from_secs(setting("SHOP_KEY_SECONDS", "86400").parse()?);
    let config = EntityConfig::new().idempotency_retention(retention);
    let orders = EntityConfig::new().max_concurrent_jobs(MAX_CONCURRENT_PAYMENTS);
    let payments = HttpPayments { url: setting("SHOP_PAYMENTS", "http://127.0.0.1:8090") };
    let order_env = OrderEnv { payments: Box::new(payments), checkout_timeout: CHECKOUT_TIMEOUT };
    let builder = Node::builder(&name)
        .cluster("shop")
        .listen(setting("SHOP_LISTEN", "127.0.0.1:4000").parse::<SocketAddr>()?)
        .seeds(setting("SHOP_SEEDS", "").split_terminator(','))
        .start_paused(setting("SHOP_START_PAUSED", "false").parse()?)
        .entity_with::<Cart>((), config)
        .entity_with::<Stock>((), config)
        .entity::<Customer>(())
        .entity_with::<Order>(order_env, orders);
    let builder = match env::var("SHOP_SECRET") {
        Ok(secret) => builder.secret(secret.parse()?),
        Err(_) => builder,
    };
    let own_disk = Raft::new(setting("SHOP_DATA", &format!("shop-data/{name}")))
        .replicas(setting("SHOP_REPLICAS", "a").split(',').map(str::trim))
        .erase_every(Duration::from_secs(setting("SHOP_ERASE_SECONDS", "604800").parse()?));
    let builder = match env::var("DATABASE_URL") {
        Ok(url) => builder.store(Postgres::new(url)),
        Err(_) => builder.store(own_disk),
    };
    let node = builder.start().await?;

    let address = listener.local_addr()?;
    let mut app = routes::router(node.clone());
    eprintln!("try http://{address}/carts/7");
    // The console can operate the cluster. Beyond loopback or behind a proxy, give it a token.
    if address.ip().is_loopback() {
        let console = Console::new(node.clone()).without_token(AccessLevel::Operator);
        app = app.nest_service("/ordu", console.router()?);
    }
    let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    Ok(node.serve_until_signal(server).await?)
}
