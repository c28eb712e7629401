//! Two nodes on tokio and one on plain threads, with encrypted sessions.

use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use embedding::greeter::Greeters;
use embedding::shell::Shell;
use embedding::{on_threads, random_seed};
use futures_util::FutureExt as _;
use ordu_core::driver::Access;
use ordu_core::{Address, Config, NodeId};
use ordu_launcher::{NodeProcess, requests, setup};
use ordu_tests::mixed::{self, Answer, Ask, EMBEDDED, MixedCluster, NODES};

use crate::harness::{TIMEOUT, builder, runtime, secret};
use ordu_tests::harness::namespaces::Network;

struct Processes {
    nodes: [Option<NodeProcess>; 3],
    network: Network,
}

impl MixedCluster for Processes {
    async fn ask(&self, node: usize, ask: &Ask) -> Answer {
        self.nodes[node].as_ref().unwrap().ask(ask).wait(TIMEOUT)
    }

    async fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node] = None;
    }

    fn restart(&mut self, node: usize) {
        let address = |host: usize| format!("{}:7000", self.network.ips[host]);
        let running = (0..NODES.len()).filter(|host| self.nodes[*host].is_some());
        let setup = (node, address(node), Vec::from_iter(running.map(address)));
        let mut command = self.network.test_on(node, "networks::mixed::run_node");
        self.nodes[node] = Some(NodeProcess::start(&mut command, &setup).unwrap());
    }

    fn cut(&mut self, one: usize, other: usize) {
        self.network.cut(one, other);
        self.network.cut(other, one);
    }

    fn heal(&mut self) {
        self.network.heal();
    }
}

#[test]
fn mixed_cluster_survives_kills_a_broken_link_and_a_partition() {
    let Some(prefix) = Network::prefix() else { return };
    let mut cluster =
        Processes { nodes: Default::default(), network: Network::new(&prefix, NODES.len()) };
    (0..NODES.len()).for_each(|node| cluster.restart(node));
    mixed::run(cluster).now_or_never().expect("each step blocks");
}

/// The program of a node process. As a test, it does nothing.
#[test]
fn run_node() {
    match setup::<(usize, SocketAddr, Vec<String>)>() {
        Some((EMBEDDED, address, seeds)) => run_embedded(address, seeds),
        Some((node, address, seeds)) => run_ordinary(NODES[node], address, &seeds),
        None => (),
    }
}

fn run_ordinary(name: &str, address: SocketAddr, seeds: &[String]) {
    let runtime = runtime(2);
    let builder = mixed::describe_ordinary(builder(name, seeds)).listen(address);
    let node = runtime.block_on(builder.start()).unwrap();
    for (ask, caller) in requests::<Ask>(address) {
        caller.answer(runtime.block_on(ask.on_ordinary(&node)));
    }
}

fn run_embedded(address: SocketAddr, seeds: Vec<String>) {
    let name = NODES[EMBEDDED];
    let mut config =
        Config::new(NodeId::new(name).unwrap(), Address::new(address.to_string()).unwrap());
    config.seeds = seeds.into_iter().map(|seed| Address::new(seed).unwrap()).collect();
    config.may_create_cluster = false;
    mixed::describe_embedded(&mut config);
    let app = Greeters { node: name.to_owned(), log: drop };
    let shell = Shell::new(config, Access::new("ordu", secret()), random_seed(), app).unwrap();
    let node = on_threads::Node::spawn(shell, TcpListener::bind(address).unwrap());
    for (ask, caller) in requests::<Ask>(address) {
        let answer = ask.on_embedded(async |request| {
            let (tag, response) = mpsc::channel();
            node.request(request, tag);
            response.recv().unwrap()
        });
        caller.answer(answer.now_or_never().expect("the request blocks"));
    }
}
