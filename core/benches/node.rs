//! Measures how long the core takes for cluster events, with 100,000 children and 100,000 names.
//!
//! `cargo bench -p ordu-core --bench node`. Prints a row for each kind of event, with the time of
//! the slowest of twenty nodes. The network has no delay.
//!
//! The nodes share the caches of one machine, which real nodes do not. The failure of a member is
//! therefore measured again, by replaying the inputs of one survivor alone.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

mod cluster;

use std::time::{Duration, Instant};

use ordu_core::internal::hosts::Tap;
use ordu_core::internal::network::id;
use ordu_core::{
    Blob, ChildSpec, ChildView, Command, Input, Name, Node, NodeId, Output, Replicas, Reply, Scope,
    Time,
};

use crate::cluster::{config, request, spawn};

type Cluster = cluster::Cluster<Times>;

const MEMBERS: usize = 20;
const CHILDREN: u64 = 100_000;
const NAMES: u64 = 100_000;

/// The number of the node that is measured alone, by replaying its inputs.
const MEASURED: usize = 7;

/// Measures how long a node takes.
#[derive(Default)]
struct Times {
    spent: Duration,
    slowest: Duration,
    /// All inputs, if the node has the number [`MEASURED`].
    recorded: Option<Vec<(Time, Input)>>,
}

impl Tap for Times {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        if let Some(recorded) = &mut self.recorded {
            recorded.push((now, input.clone()));
        }
        let took = timed(node, now, input);
        self.spent += took;
        self.slowest = self.slowest.max(took);
        outputs.extend(std::iter::from_fn(|| node.poll_output()));
    }
}

/// Returns how many children run on `node`, in the view of the first node.
fn children_on(cluster: &Cluster, node: &NodeId) -> usize {
    let is_here = |view: ChildView| view.process.is_some_and(|process| process.node() == node);
    cluster[0].node.children().filter(|(_, _, view)| is_here(view.clone())).count()
}

/// Runs `act`, and prints the time in total and for each of `count` operations.
fn measure(cluster: &mut Cluster, what: &str, count: u64, act: impl FnOnce(&mut Cluster)) {
    let before: Vec<usize> = cluster.machines().map(|(number, _)| number).collect();
    for &number in &before {
        cluster[number].tap.spent = Duration::ZERO;
        cluster[number].tap.slowest = Duration::ZERO;
    }
    act(cluster);
    // The cost of a joining node itself is not of interest here.
    let times = before.iter().map(|&number| &cluster[number].tap);
    let longest = times.clone().map(|times| times.spent).max().unwrap_or_default();
    let slowest = times.map(|times| times.slowest).max().unwrap_or_default();
    print(what, count, longest, slowest);
}

/// Returns how long `machine` takes to handle `input` and to flush what it sends.
fn timed(machine: &mut Node, now: Time, input: Input) -> Duration {
    let begun = Instant::now();
    machine.handle(now, input);
    machine.handle(now, Input::Flush);
    begun.elapsed()
}

fn print(what: &str, count: u64, longest: Duration, slowest: Duration) {
    let each = longest.as_nanos() as f64 / count as f64 / 1e3;
    println!(
        "{what:<44} {:>9.1} ms a node  {each:>8.2} µs each  slowest input {:>8.2} ms",
        longest.as_secs_f64() * 1e3,
        slowest.as_secs_f64() * 1e3,
    );
}

/// Replays `recorded` into a fresh node with number [`MEASURED`]. Prints the time spent on
/// `recorded[first..]`.
fn replay(what: &str, recorded: Vec<(Time, Input)>, first: usize) {
    let mut node = Node::new(config(MEASURED), MEASURED as u64, Time::ZERO);
    let mut all = Duration::ZERO;
    let mut slowest = Duration::ZERO;
    for (number, (at, input)) in recorded.into_iter().enumerate() {
        let took = timed(&mut node, at, input);
        while node.poll_output().is_some() {}
        if first <= number {
            all += took;
            slowest = slowest.max(took);
        }
    }
    print(what, 1, all, slowest);
    std::mem::forget(node);
}

fn name(prefix: &str, number: u64) -> Name {
    Name::new(format!("{prefix}/{number}").as_str()).expect("short")
}

fn start_children(cluster: &mut Cluster) {
    let scope = Scope::named("default");
    for number in 0..CHILDREN {
        let name = Some(name("cart", number));
        let spec = ChildSpec { name, ..ChildSpec::new("cart", Blob::default()) };
        let reply = request(cluster, 0, Command::Start { scope, spec });
        assert!(matches!(reply, Reply::Start(Ok(_))), "{reply:?}");
    }
    cluster.run_for(Duration::from_secs(5));
}

fn register_names(cluster: &mut Cluster) {
    let process = spawn(cluster, 0);
    for number in 0..NAMES {
        let command = Command::Register {
            scope: Scope::named("default"),
            name: name("name", number),
            process: process.clone(),
            value: Blob::default(),
            replicas: Replicas::One,
        };
        request(cluster, 0, command);
    }
}

fn main() {
    let idle = |cluster: &mut Cluster| cluster.run_for(Duration::from_secs(10));
    let mut cluster = cluster::start(MEMBERS, |number| Times {
        recorded: (number == MEASURED).then(Vec::new),
        ..Times::default()
    });
    measure(&mut cluster, "start 100,000 children from one node", CHILDREN, start_children);
    measure(&mut cluster, "register 100,000 names on one node", NAMES, register_names);
    measure(&mut cluster, "ten idle seconds", 1, idle);

    measure(&mut cluster, "a member joins", 1, |cluster| {
        cluster.boot(MEMBERS, config(MEMBERS), Times::default());
        cluster.run_for(Duration::from_secs(5));
    });
    let dead = id(MEMBERS - 1);
    let on_it = children_on(&cluster, &dead);
    assert!(CHILDREN / MEMBERS as u64 / 2 < on_it as u64, "the node runs only {on_it} children");
    let recorded_before = cluster[MEASURED].tap.recorded.as_ref().map_or(0, Vec::len);
    measure(&mut cluster, "one of twenty members goes down", 1, |cluster| {
        cluster.kill(MEMBERS - 1);
        cluster.run_for(Duration::from_secs(8));
    });
    let recorded = cluster[MEASURED].tap.recorded.take().unwrap_or_default();
    replay("the same, one survivor alone", recorded, recorded_before);
    let on_all: usize = (0..=MEMBERS).map(|number| children_on(&cluster, &id(number))).sum();
    assert_eq!((children_on(&cluster, &dead), on_all as u64), (0, CHILDREN), "all run elsewhere");
    measure(&mut cluster, "ten idle seconds", 1, idle);
    std::mem::forget(cluster);
}
