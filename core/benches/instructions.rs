//! Counts the instructions of twelve operations with callgrind, which must be installed.
//!
//! `cargo bench -p ordu-core --bench instructions`. Prints a line for each operation. The node that
//! is measured belongs to a cluster of three, with 1,000 names and 1,000 children.
//!
//! Unlike times, these counts are the same in each run. `.ci/long instructions` fails if one of
//! them has grown.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

mod cluster;

use std::process::Command as Program;
use std::time::Duration;

use ordu_core::internal::hosts::Tap;
use ordu_core::internal::message::Message;
use ordu_core::internal::network::id;
use ordu_core::placement::{Cordon, Requirement};
use ordu_core::{
    Blob, ChildSpec, Command, Input, Name, Node, NodeId, Output, ProcessEvent, ProcessId, Replicas,
    Scope, Time,
};

use crate::cluster::{request, spawn};

type Cluster = cluster::Cluster<Counter>;

/// The number of names, the number of children, and the number of entries in the delta.
const COUNT: usize = 1_000;

/// Makes the first node carry out an operation. The second argument is a process on that node,
/// which holds all names.
type Act = fn(&mut Cluster, &ProcessId);

static OPERATIONS: [(&str, Act); 12] = [
    ("register", |cluster, holder| {
        cluster[0].tap.count(1, |_| true);
        request(cluster, 0, register("new", holder));
    }),
    ("unregister", |cluster, holder| {
        let scope = scope();
        let name = name("name/7");
        let process = holder.clone();
        cluster[0].tap.count(1, |_| true);
        request(cluster, 0, Command::Unregister { scope, name, process });
    }),
    // Registering a name that is already taken costs only a lookup in the claim index.
    ("lookup", |cluster, holder| {
        cluster[0].tap.count(1, |_| true);
        request(cluster, 0, register("name/7", holder));
    }),
    ("start", |cluster, _| {
        cluster[0].tap.count(1, |input| matches!(input, Input::Request { .. }));
        request(cluster, 0, start(Some(id(0))));
    }),
    ("started", |cluster, _| {
        cluster[0].tap.count(1, |input| matches!(input, Input::Process { .. }));
        request(cluster, 0, start(Some(id(0))));
    }),
    ("exited", |cluster, _| {
        let is_here = |process: &ProcessId| *process.node() == id(0);
        let process = cluster[0]
            .node
            .children()
            .find_map(|(.., child)| child.process.filter(is_here))
            .expect("a third of the children run on this node");
        let number = process.number;
        let event = ProcessEvent::Exited { failure: None };
        cluster[0].tap.count(1, |_| true);
        cluster.input(0, Input::Process { number, event });
    }),
    ("delta", |cluster, _| {
        let holder = spawn(cluster, 1);
        // The second node registers all names before it flushes, so they are in one delta.
        for number in 0..COUNT {
            let command = register(&format!("other/{number}"), &holder);
            let now = cluster.now;
            let request_id = number as u64;
            let timeout = Duration::from_secs(60);
            cluster[1].node.handle(now, Input::Request { request_id, timeout, command });
        }
        cluster[0].tap.count(1, |input| matches!(message(input), Some(Message::Delta(_))));
        cluster.input(1, Input::Flush);
        cluster.deliver_all();
    }),
    ("digest", |cluster, _| {
        cluster[0].tap.count(1, |input| matches!(message(input), Some(Message::Digest(_))));
        cluster.run_for(Duration::from_secs(10));
    }),
    ("heartbeat", |cluster, _| {
        cluster[0].tap.count(1, |input| matches!(message(input), Some(Message::Heartbeat(_))));
        cluster.run_for(Duration::from_secs(10));
    }),
    // The count includes starting half of the failed member's children.
    ("member-down", |cluster, _| {
        cluster[0].tap.count(usize::MAX, |_| true);
        cluster.kill(2);
        cluster.run_for(Duration::from_secs(8));
    }),
    // The node hands over a third of the children, or takes half of those of another node.
    ("moves-out", |cluster, _| drain(cluster, 0)),
    ("moves-in", |cluster, _| drain(cluster, 1)),
];

fn drain(cluster: &mut Cluster, node: usize) {
    cluster[0].tap.count(usize::MAX, |_| true);
    request(cluster, 2, Command::SetCordon { node: id(node), cordon: Some(Cordon::Drained) });
    cluster.run_for(Duration::from_secs(8));
    let mut processes = cluster[0].node.children().map(|(.., child)| child.process);
    assert!(processes.all(|it| it.is_some_and(|it| *it.node() != id(node))), "all have moved");
}

/// Counts the instructions of a node, but only for selected inputs.
struct Counter {
    /// The number of inputs that remain to be measured.
    left: usize,
    /// Returns whether to measure an input.
    selects: fn(&Input) -> bool,
}

impl Counter {
    /// Counts the instructions of the next inputs that match `selects`, at most `inputs` of them.
    fn count(&mut self, inputs: usize, selects: fn(&Input) -> bool) {
        *self = Self { left: inputs, selects };
    }
}

impl Tap for Counter {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        if 0 < self.left && (self.selects)(&input) {
            self.left -= 1;
            handle_counted(node, now, input);
        } else {
            node.handle(now, input);
            node.handle(now, Input::Flush);
        }
        outputs.extend(std::iter::from_fn(|| node.poll_output()));
    }
}

/// Passes an input to a node. Callgrind finds this function by its name, and counts only while it
/// runs.
#[inline(never)]
fn handle_counted(node: &mut Node, now: Time, input: Input) {
    node.handle(now, input);
    node.handle(now, Input::Flush);
}

/// Returns the message if `input` comes from a peer.
fn message(input: &Input) -> Option<&Message> {
    let Input::Message { envelope, .. } = input else { return None };
    Some(&envelope.message)
}

fn scope() -> Scope {
    Scope::named("default")
}

fn name(text: &str) -> Name {
    Name::new(text).expect("short")
}

fn register(text: &str, process: &ProcessId) -> Command {
    let scope = scope();
    let name = name(text);
    let process = process.clone();
    Command::Register { scope, name, process, value: Blob::default(), replicas: Replicas::One }
}

/// Returns a request to start a child, on `node` or on any node.
fn start(node: Option<NodeId>) -> Command {
    let needs = node.map(Requirement::Node).into_iter().collect();
    Command::Start { scope: scope(), spec: ChildSpec { needs, ..ChildSpec::new("cart", "40") } }
}

/// Creates a cluster, and carries out one operation.
fn carry_out(operation: &str) {
    let mut cluster = cluster::start(3, |_| Counter { left: 0, selects: |_| false });
    let holder = spawn(&mut cluster, 0);
    for number in 0..COUNT {
        request(&mut cluster, 0, register(&format!("name/{number}"), &holder));
        request(&mut cluster, 0, start(None));
    }
    cluster.run_for(Duration::from_secs(5));
    let found = OPERATIONS.iter().find(|(name, _)| *name == operation);
    let (_, act) = found.expect("the operation is in the list");
    act(&mut cluster, &holder);
}

/// Returns the number of instructions of one operation, which another process carries out.
fn count(operation: &str) -> u64 {
    let program = std::env::current_exe().expect("failed to find the path of this program");
    let output = Program::new("valgrind")
        // Otherwise glibc merges the small blocks that the set-up has freed during some operation.
        .env("GLIBC_TUNABLES", "glibc.malloc.mxfast=0")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg("--toggle-collect=*handle_counted*")
        .arg(program)
        .arg(operation)
        .output()
        .expect("valgrind is installed");
    let log = String::from_utf8_lossy(&output.stderr);
    let collected =
        log.lines().find_map(|line| line.split_once("Collected : ")?.1.parse::<u64>().ok());
    let count = collected.filter(|count| output.status.success() && 0 < *count);
    count.unwrap_or_else(|| panic!("callgrind counted nothing for {operation}: {log}"))
}

fn main() {
    // Cargo passes `--bench`, which is ignored.
    match std::env::args().skip(1).find(|word| !word.starts_with('-')) {
        Some(operation) => carry_out(&operation),
        None => OPERATIONS.iter().for_each(|(name, _)| println!("{} {name}", count(name))),
    }
}
