//! What the absence of a member costs: its leave, and the children that end without it.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use ordu::Restart;
use ordu::test::Network;
use tokio::time::{Instant, sleep};

use crate::paths::{Cell, name, populate, with_cells};
use crate::table::{Aim, Samples, Unit, print_row};

const LATENCY: Duration = Duration::from_millis(25);

pub(super) async fn over_a_long_link() {
    let (_, floor) = time_leave(0, 0).await;
    for (count, bytes, aim) in [(39_000, 0, 2.0), (3_000, 100_000, 1.8), (6, 16_000_000, 0.8)] {
        let (moved, own) = time_leave(count, bytes).await;
        let row = format!(
            "a leave over a link of {LATENCY:?} with {moved} children, each with {bytes} bytes and \
             a timer, against none; virtual time"
        );
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::AtMost(aim));
    }
}

/// Returns how many of `count` children one of three nodes has, and how long its leave takes.
async fn time_leave(count: usize, bytes: usize) -> (usize, Samples) {
    let network = Network::new();
    let nodes = network.cluster(["a", "b", "c"], with_cells).await;
    for cell in populate(&nodes[0], count, bytes).await {
        cell.remind().await.unwrap();
    }
    for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to))) {
        network.hub().delay(from.id(), to.id(), LATENCY);
    }
    let moved = nodes[2].stats().processes.values().map(|kind| kind.count).sum();
    let began = Instant::now();
    nodes[2].leave().await.unwrap();
    let seconds = began.elapsed().as_secs_f64();
    for node in nodes {
        node.abort().await;
    }
    (moved, Samples::one(seconds))
}

pub(super) async fn ends_without_a_member() {
    for count in [1_000, 100_000] {
        let [own, floor] = [time_idle(count, true).await, time_idle(count, false).await];
        let row = format!(
            "a node's idle second after {count} children have ended while a member is down, \
             against none down"
        );
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::RatioAtMost(2.0));
    }
}

/// Returns the real time that a node needs for a virtual second, after `count` sessions.
async fn time_idle(count: usize, is_one_down: bool) -> Samples {
    const IDLE_SECONDS: u32 = 60;
    let nodes = Network::new().cluster(["a", "b", "c"], with_cells).await;
    if is_one_down {
        nodes[2].abort().await;
        sleep(Duration::from_secs(30)).await;
    }
    let session = async |number: usize| {
        let cell = nodes[number % 2].supervisor().ensure::<Cell>(name(number), 0);
        cell.restart(Restart::Transient).await.unwrap().finish().await.unwrap();
    };
    stream::iter(0..count).for_each_concurrent(64, session).await;
    sleep(Duration::from_secs(30)).await;
    let began = std::time::Instant::now();
    sleep(Duration::from_secs(IDLE_SECONDS.into())).await;
    let running = if is_one_down { 2 } else { 3 };
    let seconds = began.elapsed().as_secs_f64() / f64::from(IDLE_SECONDS * running);
    for node in nodes {
        node.abort().await;
    }
    Samples::one(seconds)
}
