//! The paths that a service takes every day, each beside its floor and at two sizes.
//!
//! All nodes are in this process. Those of `leaves` and `ends` use a virtual clock.

mod handlers;
mod leaves;
mod merges;
mod reports;
mod watchers;

use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ordu::{Blob, Context, Node, NodeBuilder, Secret};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use crate::process::random_secret;
use crate::table::print_header;

pub(crate) const PARTS: [&str; 7] =
    ["ensure", "blobs", "reports", "watchers", "merges", "leaves", "ends"];

const LONG: Duration = Duration::from_secs(600);

/// How long a turn repeats its work at least.
const TURN: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Cell {
    sum: u64,
    ballast: Blob,
}

#[ordu::child(kind = "cell")]
impl Cell {
    fn new(bytes: usize) -> Self {
        Self { sum: 0, ballast: vec![7; bytes].into() }
    }

    fn add(&mut self, number: u64) -> u64 {
        self.sum += number;
        self.sum
    }

    fn measure(&self, bytes: Blob) -> usize {
        bytes.len()
    }

    fn remind(&self, cx: &Context<Self>) {
        cx.send_after(LONG, cx.handle().add(1));
    }

    fn finish(&self, cx: &Context<Self>) {
        cx.stop();
    }
}

pub(crate) fn run(is_chosen: impl Fn(&str) -> bool) {
    print_header();
    for part in PARTS.into_iter().filter(|part| is_chosen(part)) {
        // The nodes of a part end with its runtime.
        let is_virtual = matches!(part, "leaves" | "ends");
        let runtime = Builder::new_current_thread().enable_all().start_paused(is_virtual).build();
        runtime.unwrap().block_on(async {
            match part {
                "ensure" => handlers::ensure().await,
                "blobs" => handlers::blobs().await,
                "reports" => reports::run().await,
                "watchers" => watchers::run().await,
                "merges" => merges::run(),
                "leaves" => leaves::over_a_long_link().await,
                _ => leaves::ends_without_a_member().await,
            }
        });
    }
}

fn with_cells(builder: NodeBuilder) -> NodeBuilder {
    builder.child::<Cell>(())
}

/// Starts ordinary nodes on loopback.
async fn cluster<const N: usize>() -> [Node; N] {
    let secret = random_secret();
    let mut nodes = Vec::<Node>::new();
    for number in 0..N {
        let builder =
            Node::builder(format!("n{number}")).seeds(nodes.first().map(Node::local_addr));
        let builder = builder.secret(Secret::from_bytes(secret.clone()).unwrap());
        let node = with_cells(builder).start().await.unwrap();
        node.wait_converged().timeout(LONG).await.unwrap();
        nodes.push(node);
    }
    nodes.try_into().unwrap()
}

fn name(number: usize) -> String {
    format!("cell/{number:07}")
}

/// Starts `count` named cells with `bytes` of state each.
async fn populate(node: &Node, count: usize, bytes: usize) -> Vec<CellHandle> {
    let supervisor = node.supervisor();
    let start = |number| supervisor.ensure::<Cell>(name(number), bytes).timeout(LONG).into_future();
    let cells = stream::iter(0..count).map(start).buffered(64).try_collect().await.unwrap();
    node.wait_converged().timeout(LONG).await.unwrap();
    cells
}

/// Repeats `work` for one turn, with the number of the repetition. Returns its mean time.
async fn mean_seconds(work: impl AsyncFn(usize)) -> f64 {
    let began = Instant::now();
    let mut done = 0;
    while began.elapsed() < TURN {
        for step in done..=2 * done {
            work(step).await;
        }
        done = 2 * done + 1;
    }
    began.elapsed().as_secs_f64() / done as f64
}
