//! What the tests of real processes share with their node programs.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use ordu::{Node, NodeBuilder, Secret};
use ordu_launcher::Process;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

use crate::repository;

/// The limit of every wait, sized for slow machines.
pub const TIMEOUT: Duration = Duration::from_secs(120);

pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// Reads the monotonic clock, which all processes and network namespaces share.
pub fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

pub fn runtime(threads: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap()
}

/// Outgoing connections use 127.0.0.1, so they cannot take this address while its node is down.
pub fn free_address(host: usize) -> SocketAddr {
    TcpListener::bind(format!("127.0.1.{}:0", host + 1)).unwrap().local_addr().unwrap()
}

const SECRET: &str = "known to everyone who reads this";

pub fn secret() -> Secret {
    SECRET.parse().unwrap()
}

/// Describes a node with encrypted sessions. Only a node without seeds creates a cluster.
pub fn builder(name: &str, seeds: &[String]) -> NodeBuilder {
    Node::builder(name).secret(secret()).may_create_cluster(seeds.is_empty()).seeds(seeds)
}

/// Starts an example once for each of [`NAMES`], with the arguments: the name, `argument`, and the
/// address of the first node. `on_line` gets the index of a node, and a line that it has printed.
pub fn start_examples(
    example: &str,
    argument: &str,
    on_line: impl Fn(usize, String) + Clone + Send + 'static,
) -> [Process; 3] {
    let program = repository::example(example);
    let mut seed = None::<String>;
    std::array::from_fn(|node| {
        let (listens, listening) = mpsc::channel();
        let on_line = on_line.clone();
        let mut command = Command::new(&program);
        command.args([NAMES[node], argument]).args(&seed).env("ORDU_SECRET", SECRET);
        let process =
            Process::with_lines(&mut command, move |line| match line.strip_prefix("listening ") {
                Some(address) => listens.send(address.to_owned()).unwrap(),
                None => on_line(node, line),
            });
        seed.get_or_insert(listening.recv_timeout(TIMEOUT).expect("the node reports its address"));
        process.unwrap()
    })
}

/// One step of an exclusive child.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct LedgerWrite {
    pub at: Duration,
    pub host: usize,
    pub token: u64,
}

/// Checks that each token belongs to one node, and that its writes precede those of higher ones.
pub fn assert_exclusive(mut writes: Vec<LedgerWrite>) {
    writes.sort_by_key(|write| write.at);
    for (one, next) in writes.iter().zip(&writes[1..]) {
        let is_same_run = (one.host, one.token) == (next.host, next.token);
        let is_later_run = one.token < next.token && one.at < next.at;
        assert!(is_same_run || is_later_run, "the ledger ran twice: {one:?}, {next:?}");
    }
}
