//! The rows about Ordu's own cost: one node with the memory store, without a network or a disk.

use std::thread;
use std::time::{Duration, Instant};

use ordu::Node;
use ordu::store::MemoryStore;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::table::{Aim, Samples, Scale, TURNS, Unit, print_row};

const KEYS: usize = 1_024;
const CALLERS: usize = 256;

#[derive(Default, Deserialize, Serialize)]
struct Tally(u64);

#[ordu::entity(kind = "tally")]
impl Tally {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

pub(crate) fn threads(scale: Scale) {
    let mut rates = <[Samples; 2]>::default();
    for _ in 0..TURNS {
        let two = Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let one = Builder::new_current_thread().enable_all().build();
        for (runtime, rates) in [two, one].into_iter().zip(&mut rates) {
            let measure = move || runtime.unwrap().block_on(write_rate(2 * scale.turn()));
            rates.push(thread::spawn(measure).join().unwrap());
        }
    }
    let row = format!("memory: rate of {CALLERS} local callers on two threads, against one");
    print_row(&row, Unit::PerSecond, rates.each_ref(), Aim::RatioAtLeast(1.6));
}

async fn write_rate(time: Duration) -> f64 {
    let builder = Node::builder("a").store(MemoryStore::new()).entity::<Tally>(());
    let node = builder.start().await.unwrap();
    let tallies = Vec::from_iter((0..KEYS).map(|key| node.entity::<Tally>(key.to_string())));
    for tally in &tallies {
        tally.add().await.unwrap();
    }
    let began = Instant::now();
    let mut callers = JoinSet::new();
    for own in tallies.chunks(KEYS / CALLERS).map(<[_]>::to_vec) {
        callers.spawn(async move {
            let mut calls = 0;
            while began.elapsed() < time {
                own[calls % own.len()].add().await.unwrap();
                calls += 1;
            }
            calls
        });
    }
    let calls: usize = callers.join_all().await.into_iter().sum();
    let rate = calls as f64 / began.elapsed().as_secs_f64();
    node.abort().await;
    rate
}
