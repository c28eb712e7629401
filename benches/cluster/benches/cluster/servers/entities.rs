//! A node with a store, behind axum.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use axum::routing::{get, post};
use futures_util::TryStreamExt;
use ordu::{EntityConfig, Log, Node};
use ordu_store_postgres::Postgres;
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};

use super::bank::{Account, Bank, Branch};
use super::load::{self, Worker};
use super::orders::{self, Order, Product, RecordedOrder};
use super::{Answer, STATE_BYTES, TIMEOUT, failure, node_builder, serve, text};
use crate::entities::service::{NODES, Request, SHARDS};
use crate::protocol::{Location, NodeSetup, Options};

/// Rooms sleep soon, so that a run can wake them many times.
const ROOM_SLEEPS_AFTER: Duration = Duration::from_millis(300);

const KINDS: usize = 6;

#[derive(Default, Deserialize, Serialize)]
struct Counter {
    count: u64,
    text: String,
}

#[ordu::entity(kind = "counter")]
impl Counter {
    fn add(&mut self) -> u64 {
        if self.text.is_empty() {
            self.text = text(STATE_BYTES);
        }
        self.count += 1;
        self.count
    }

    fn count(&self) -> u64 {
        self.count
    }
}

#[derive(Default, Deserialize, Serialize)]
struct Room {
    messages: Log<String>,
}

#[ordu::entity(kind = "room")]
impl Room {
    fn post(&mut self, count: usize, bytes: usize) {
        for _ in 0..count {
            self.messages.append(text(bytes));
        }
    }

    fn messages(&self) -> &Log<String> {
        &self.messages
    }
}

pub(super) async fn run(setup: NodeSetup) {
    let name = setup.node.to_string();
    let Options { store, keeps_counters_awake, .. } = setup.options.clone();
    let (mut builder, _) = node_builder(setup).await.unwrap();
    let mut counters = EntityConfig::new();
    if keeps_counters_awake {
        counters = counters.sleep_after(Duration::from_secs(3_600));
        builder = builder.max_awake_bytes(4 << 30);
    }
    let branch = Branch::new(&name);
    let builder = builder
        .shards(SHARDS)
        .entity_with::<Counter>((), counters)
        .entity::<Order>(())
        .entity::<RecordedOrder>(())
        .entity::<Product>(())
        .child::<Worker>(())
        .entity_with::<Room>((), EntityConfig::new().sleep_after(ROOM_SLEEPS_AFTER))
        .entity_with::<Account>(branch.clone(), EntityConfig::new().turn_timeout(TIMEOUT));
    let builder = match store.expect("the node has a store") {
        Location::Directory(path) => builder.store(Raft::new(path + "/" + &name).replicas(NODES)),
        Location::Url(url) => builder.store(Postgres::new(url)),
    };
    let node = builder.start().await.unwrap();
    let router = Router::new()
        .route("/counters/{key}", post(add).get(count))
        .route("/stale/{key}", get(stale_count))
        .route("/rooms/{name}/{count}/{bytes}", post(publish))
        .route("/rooms/{name}", get(follow));
    let bank = Bank::new(&node, branch);
    let router = router.with_state(node.clone()).merge(bank.router());
    let http_address = serve(router.merge(orders::with_ordu(&node))).await;
    for (request, caller) in ordu_launcher::requests(node.local_addr()) {
        match request {
            Request::HttpAddress => caller.answer(&http_address),
            Request::WaitReady => {
                node.wait_ready().timeout(TIMEOUT).await.unwrap();
                caller.answer(());
            }
            Request::IsBalanced => caller.answer(is_balanced(&node)),
            Request::Awake => caller.answer(node.stats().entities.awake),
            Request::Load(workload, pace, time) => {
                caller.answer(load::run(&node, workload, pace, time).await)
            }
            Request::Bank(request) => bank.answer(request, caller).await,
        }
    }
}

fn is_balanced(node: &Node) -> bool {
    let mut counts = BTreeMap::<_, usize>::new();
    for process in node
        .supervisor_named("shards")
        .unwrap()
        .children()
        .into_iter()
        .flat_map(|shard| shard.process)
    {
        *counts.entry(process.node().clone()).or_default() += 1;
    }
    let most = KINDS * (SHARDS as usize).div_ceil(NODES.len());
    counts.values().sum::<usize>() == KINDS * SHARDS as usize
        && counts.values().all(|count| *count <= most)
}

async fn add(State(node): State<Node>, Path(key): Path<String>, headers: HeaderMap) -> Answer {
    let mut call = node.entity::<Counter>(key).add().timeout(TIMEOUT);
    if let Some(key) = headers.get("idempotency-key") {
        call = call.idempotency_key(key.to_str().unwrap());
    }
    Ok(call.await.map_err(failure)?.to_string())
}

async fn count(State(node): State<Node>, Path(key): Path<String>) -> Answer {
    Ok(node.entity::<Counter>(key).count().timeout(TIMEOUT).await.map_err(failure)?.to_string())
}

async fn stale_count(State(node): State<Node>, Path(key): Path<String>) -> Answer {
    let call = node.entity::<Counter>(key).count().max_staleness(Duration::from_secs(1));
    Ok(call.timeout(TIMEOUT).await.map_err(failure)?.to_string())
}

async fn publish(State(node): State<Node>, Path(path): Path<(String, usize, usize)>) -> Answer {
    let (name, count, bytes) = path;
    node.entity::<Room>(name).post(count, bytes).timeout(TIMEOUT).await.map_err(failure)?;
    Ok(String::new())
}

async fn follow(State(node): State<Node>, Path(name): Path<String>) -> impl IntoResponse {
    let messages = node.entity::<Room>(name).messages();
    Sse::new(
        messages.map_ok(|(position, text)| Event::default().id(position.to_string()).data(text)),
    )
}
