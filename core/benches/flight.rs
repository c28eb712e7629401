//! Measures the cost of the flight recorder by replaying a node's inputs with and without one.
//!
//! `cargo bench -p ordu-core --bench flight`. The inputs are those of one member in a cluster of
//! five. They are replayed into fresh nodes: without a recorder, with one that hashes payloads, and
//! with one that keeps them. Prints the time per input of the fastest run, and the recorder's
//! overhead.
//!
//! Only the core is measured. In a complete node, the recorder's share is far smaller.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

mod cluster;

use std::hint::black_box;
use std::time::{Duration, Instant};

use ordu_core::flight::{DumpReason, Payloads, Recorder, RecorderSettings};
use ordu_core::internal::hosts::Tap;
use ordu_core::{Blob, ChildSpec, Command, Input, Name, Node, Output, Replicas, Scope, Time, wire};

use crate::cluster::{config, request, spawn};

type Cluster = cluster::Cluster<Recording>;

const MEMBERS: usize = 5;
const ROUNDS: usize = 9;

/// All inputs of a node, if it is the first one.
struct Recording(Option<Vec<(Time, Input)>>);

fn new_cluster() -> Cluster {
    cluster::start(MEMBERS, |number| Recording((number == 0).then(Vec::new)))
}

fn recorded(cluster: &Cluster) -> &[(Time, Input)] {
    cluster[0].tap.0.as_deref().unwrap_or_default()
}

impl Tap for Recording {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        for input in [input, Input::Flush] {
            if let Some(recorded) = &mut self.0 {
                recorded.push((now, input.clone()));
            }
            node.handle(now, input);
        }
        outputs.extend(std::iter::from_fn(|| node.poll_output()));
    }
}

fn start_children(cluster: &mut Cluster, count: u64) {
    for number in 0..count {
        let spec = ChildSpec { name: Some(name(number)), ..ChildSpec::new("cart", "40") };
        request(cluster, number as usize % MEMBERS, Command::Start { scope: scope(), spec });
    }
    cluster.run_for(Duration::from_secs(5));
}

/// Makes `writes` writes of metadata on all members, in about ten simulated seconds.
fn write_metadata(cluster: &mut Cluster, writes: u64, bytes: usize) {
    const TICK: Duration = Duration::from_millis(10);
    for number in 0..writes {
        let key = name(number % 100);
        let value = Some(Blob::from(vec![number as u8; bytes]));
        let write = Command::WriteMeta { scope: scope(), key, value, replicas: Replicas::One };
        request(cluster, number as usize % MEMBERS, write);
        if number % 20 == 0 {
            let process = spawn(cluster, 0);
            let register = Command::Register {
                scope: scope(),
                name: Name::new(format!("alias/{number}").as_str()).expect("short"),
                process,
                value: Blob::from("value"),
                replicas: Replicas::One,
            };
            request(cluster, 0, register);
        }
        if number % (writes / 1_000).max(1) == 0 {
            cluster.run_for(TICK);
        }
    }
}

fn scope() -> Scope {
    Scope::named("default")
}

fn name(number: u64) -> Name {
    Name::new(format!("cart/{number}").as_str()).expect("short")
}

/// Replays `recorded` into a fresh node. Returns the time spent on `recorded[from..]`.
fn replay(recorded: &[(Time, Input)], from: usize, settings: Option<RecorderSettings>) -> Duration {
    let mut node = Node::new(config(0), 0, Time::ZERO);
    let mut recorder = settings.map(|settings| Recorder::new(config(0), 0, Time::ZERO, settings));
    let inputs: Vec<(Time, Input)> = recorded.to_vec();
    let mut begun = Instant::now();
    for (number, (at, input)) in inputs.into_iter().enumerate() {
        if number == from {
            begun = Instant::now();
        }
        if let Some(recorder) = &mut recorder {
            recorder.record(at, &input, &node);
        }
        node.handle(at, input);
        while let Some(output) = node.poll_output() {
            drop(black_box(output));
        }
    }
    let took = begun.elapsed();
    black_box((node, recorder));
    took
}

fn compare(what: &str, cluster: &Cluster, from: usize) {
    let recorded = recorded(cluster);
    let inputs = recorded.len() - from;
    let with = |payloads| Some(RecorderSettings { payloads, ..RecorderSettings::default() });
    let rows = [None, with(Payloads::Hashed), with(Payloads::Kept)];
    let mut best = [Duration::MAX; 3];
    for _ in 0..ROUNDS {
        for (best, settings) in best.iter_mut().zip(rows) {
            *best = replay(recorded, from, settings).min(*best);
        }
    }
    let each = |took: Duration| took.as_nanos() as f64 / inputs as f64;
    let more = |took: Duration| (took.as_secs_f64() / best[0].as_secs_f64() - 1.0) * 100.0;
    println!(
        "{what:<52} {inputs:>8} inputs {:>7.0} ns each  hashed {:>+6.2} %  kept {:>+6.2} %",
        each(best[0]),
        more(best[1]),
        more(best[2]),
    );
}

/// Prints the size of a node's state, and the time to encode it and to make a dump.
fn state(what: &str, cluster: &Cluster) {
    let node = &cluster[0].node;
    let settings = RecorderSettings { max_bytes: 64 << 20, payloads: Payloads::Hashed };
    let mut recorder = Recorder::new(config(0), 0, Time::ZERO, settings);
    for (at, input) in recorded(cluster) {
        recorder.record(*at, input, node);
    }
    let begun = Instant::now();
    let bytes = black_box(wire::encode(node)).len();
    let encoded = begun.elapsed();
    let begun = Instant::now();
    let dump = recorder.dump(DumpReason::Demand, Some(node)).expect("the dump fits into its limit");
    let dumped = begun.elapsed();
    println!(
        "{what:<52} {bytes:>8} bytes  {:>7.2} ms; a dump of {} bytes {:>7.2} ms",
        encoded.as_secs_f64() * 1e3,
        dump.encode().len(),
        dumped.as_secs_f64() * 1e3,
    );
}

fn main() {
    for children in [100, 1_000, 10_000] {
        let mut cluster = new_cluster();
        start_children(&mut cluster, children);
        compare(&format!("start {children} children"), &cluster, 0);

        let from = recorded(&cluster).len();
        write_metadata(&mut cluster, 20_000, 200);
        compare(&format!("{children} children, writes of 200 bytes"), &cluster, from);
        state(&format!("the state of a node of {children} children"), &cluster);
    }
    let mut cluster = new_cluster();
    start_children(&mut cluster, 1_000);
    let from = recorded(&cluster).len();
    write_metadata(&mut cluster, 20_000, 16 << 10);
    compare("1000 children, writes of 16 KiB", &cluster, from);
    let from = recorded(&cluster).len();
    cluster.run_for(Duration::from_secs(600));
    compare("1000 children, ten idle minutes", &cluster, from);
}
