//! What a subscriber of a registry costs when many names go at once.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::paths::{Cell, LONG, cluster, name};
use crate::table::{Aim, Unit, print_row, take_turns};

pub(super) async fn run() {
    for count in [30_000, 300_000] {
        let turn = async |is_watched: &bool| time_crash(count, *is_watched).await;
        let [own, floor] = take_turns(&[true, false], turn).await;
        let row = format!("the crash of a node with {count} names and a watcher, against none");
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::RatioAtMost(1.5));
    }
}

/// Returns the time until the names of a node are gone from its peer.
async fn time_crash(count: usize, is_watched: bool) -> f64 {
    let [survivor, victim] = cluster().await;
    let holder = victim.spawn::<Cell>((), 0).await.unwrap();
    for number in 0..count {
        victim.registry().register(name(number), &holder).await.unwrap();
    }
    survivor.wait_converged().timeout(LONG).await.unwrap();
    let mut watchers = JoinSet::new();
    if is_watched {
        let mut events = survivor.registry().subscribe();
        events.next().await;
        watchers.spawn(async move { while events.next().await.is_some() {} });
    }
    victim.abort().await;
    let is_going = || survivor.registry().count() < count;
    while !is_going() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let began = Instant::now();
    while 0 < survivor.registry().count() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    survivor.abort().await;
    seconds
}
