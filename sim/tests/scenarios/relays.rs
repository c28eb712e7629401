//! Relaying of writes in clusters with too many members for direct pushes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::wire::message::Message;
use ordu_core::{Config, Input, Node, NodeId, Output, Time, TimerKind};
use ordu_sim::{Host, Machine, N1, N2, Network, World, seeds};

use crate::CONVERGENCE;

const N9: Host = Host::new(9);

/// The longest delay of a write that no relay delivered: a heartbeat interval, plus 200 ms in which
/// a copy may still arrive, plus a margin. The heartbeat is that of another node if there is no
/// session with the writer.
const REPAIR_MAX: Duration = Duration::from_millis(500 + 200 + 50);

/// The number of deltas that each node sent.
type DeltaCounts = Arc<Mutex<BTreeMap<NodeId, u64>>>;

/// A node that counts the deltas that it sends.
struct CountingNode {
    node: Node,
    id: NodeId,
    delta_counts: DeltaCounts,
}

impl Machine for CountingNode {
    fn handle(&mut self, now: Time, input: Input) {
        self.node.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        let output = self.node.poll_output()?;
        if let Output::Send { envelope, .. } = &output
            && let Message::Delta(_) = &envelope.message
        {
            let mut delta_counts = self.delta_counts.lock().expect("the mutex is not poisoned");
            *delta_counts.entry(self.id.clone()).or_default() += 1;
        }
        Some(output)
    }

    fn poll_timeout(&self) -> Option<(Time, TimerKind)> {
        self.node.poll_timeout()
    }

    fn state_hash(&self) -> u64 {
        self.node.state_hash()
    }

    fn node(&self) -> Option<&Node> {
        Some(&self.node)
    }
}

/// Returns a world of `hosts` nodes that relay their writes if there are more than `max` of them,
/// and the number of deltas that each sends.
fn counting_world(seed: u64, hosts: u16, max: usize, network: Network) -> (World, DeltaCounts) {
    let delta_counts = DeltaCounts::default();
    let shared = Arc::clone(&delta_counts);
    let world = World::builder(seed, hosts)
        .network(network)
        .configure(move |_, config: &mut Config| config.push_to_all_max = max)
        .machines(Box::new(move |config, seed, now| {
            let (id, delta_counts) = (config.id.clone(), Arc::clone(&shared));
            Box::new(CountingNode { node: Node::new(config, seed, now), id, delta_counts })
        }))
        .joined();
    (world, delta_counts)
}

/// Returns whether all nodes but `except` see a holder of the name `text`.
fn seen_by_all(world: &World, text: &str, except: &[Host]) -> bool {
    let mut hosts = world.up().into_iter().filter(|host| !except.contains(host));
    hosts.all(|host| world.lookup(host, text).is_some())
}

/// The cost of one write.
#[derive(Debug, Default)]
struct Cost {
    /// Deltas from the writer.
    writer: u64,
    /// The most deltas from any other node.
    busiest: u64,
    /// Deltas from all nodes.
    deltas: u64,
    /// Time until all nodes saw the write.
    latency: Duration,
}

/// Registers a name through `writer`, and returns the cost until all nodes but `mute` see it.
fn write(
    world: &mut World,
    delta_counts: &DeltaCounts,
    writer: Host,
    text: &str,
    mute: &[Host],
) -> Cost {
    let process = world.spawn(writer);
    world.run_for(Duration::from_millis(300));
    delta_counts.lock().expect("the mutex is not poisoned").clear();
    let began = world.now();
    world.register(writer, text, &process).expect("the name is free");
    let is_seen = world.run_until(Duration::from_secs(10), |world| seen_by_all(world, text, mute));
    assert!(is_seen, "{text} is not visible on all nodes");
    let latency = world.now().since(began);
    world.run_for(Duration::from_millis(50));
    let delta_counts = delta_counts.lock().expect("the mutex is not poisoned");
    let others = delta_counts.iter().filter(|(id, _)| **id != writer.id()).map(|(_, sent)| *sent);
    let busiest = others.max().unwrap_or_default();
    let deltas = delta_counts.values().sum();
    Cost { writer: delta_counts[&writer.id()], busiest, deltas, latency }
}

/// Returns nine nodes that relay their writes, since the limit for direct pushes is three.
fn nine_nodes(seed: u64, network: Network) -> (World, DeltaCounts) {
    let (mut world, delta_counts) = counting_world(seed, 9, 3, network);
    world.run_until_converged(CONVERGENCE);
    world.run_for(Duration::from_secs(1));
    (world, delta_counts)
}

/// Above the limit each node sends a write to at most 2 log2 n others, and all nodes see it within
/// log2 n network delays.
#[test]
fn relayed_write_costs_each_node_few_messages() {
    for seed in seeds(2) {
        for (hosts, hops) in [(17, 5), (32, 5)] {
            let (mut world, delta_counts) = counting_world(seed, hosts, 16, Network::lan());
            world.run_for(Duration::from_secs(2));
            for host in [N1, N9] {
                let cost = write(&mut world, &delta_counts, host, &format!("{host}"), &[]);
                let (writer, busiest) = (cost.writer, cost.busiest);
                assert!(writer <= 2 * hops, "{host} of {hosts} sent {writer} deltas; seed {seed}");
                assert!(
                    busiest <= 2 * hops,
                    "a relay of {hosts} sent {busiest} deltas; seed {seed}"
                );
                assert!(cost.deltas < 2 * u64::from(hosts), "{}; seed {seed}", cost.deltas);
                let most = Duration::from_millis(hops);
                assert!(cost.latency <= most, "{:?}, of {hosts}; seed {seed}", cost.latency);
            }
        }
    }
}

#[test]
fn stopped_relay_does_not_delay_writes() {
    for seed in seeds(8) {
        let (mut world, delta_counts) = nine_nodes(seed, Network::lan());
        let mute = Host::new(2 + u16::try_from(seed % 8).expect("the host number fits"));
        world.pause(mute);
        let cost = write(&mut world, &delta_counts, N1, "cart", &[mute]);
        assert!(cost.latency <= Duration::from_millis(5), "{:?}; seed {seed}", cost.latency);
        world.thaw(mute);
        world.run_until_converged(CONVERGENCE);
    }
}

/// Half of the nodes stop at once. The others receive the write after the next heartbeat.
#[test]
fn stopped_relays_delay_writes_by_one_heartbeat() {
    for seed in seeds(8) {
        let (mut world, delta_counts) = nine_nodes(seed, Network::lan());
        let mute: Vec<Host> = (3..=6).map(Host::new).collect();
        for &host in &mute {
            world.pause(host);
        }
        let cost = write(&mut world, &delta_counts, N1, "cart", &mute);
        assert!(cost.latency <= REPAIR_MAX, "{:?}; seed {seed}", cost.latency);
        for &host in &mute {
            world.thaw(host);
        }
        world.run_until_converged(CONVERGENCE);
    }
}

/// Relays skip a dead node as soon as its session ends, and do not wait for the failure timeout.
#[test]
fn dead_relays_are_skipped() {
    for seed in seeds(8) {
        let (mut world, delta_counts) = nine_nodes(seed, Network::lan());
        for host in [4, 5, 7].map(Host::new) {
            world.kill(host);
        }
        world.run_for(Duration::from_millis(20));
        let cost = write(&mut world, &delta_counts, N1, "cart", &[]);
        assert!(cost.latency <= Duration::from_millis(5), "{:?}; seed {seed}", cost.latency);
        world.run_until_converged(CONVERGENCE);
    }
}

/// The cut is between the writer and one node, or between two other nodes.
#[test]
fn cut_link_delays_writes_by_one_heartbeat() {
    for seed in seeds(8) {
        let other = Host::new(2 + u16::try_from(seed % 8).expect("the host number fits"));
        for host in [N1, N2, N9].into_iter().filter(|&host| host != other) {
            let (mut world, delta_counts) = nine_nodes(seed, Network::lan());
            world.partition_closed(&[host], &[other]);
            world.run_for(Duration::from_secs(5));
            let cost = write(&mut world, &delta_counts, N1, "cart", &[]);
            assert!(cost.latency <= REPAIR_MAX, "{:?}; seed {seed}", cost.latency);
            world.heal();
            world.run_until_converged(CONVERGENCE);
        }
    }
}

/// Frames are lost, repeated and reordered. All nodes still see each write in the end.
#[test]
fn lost_writes_are_requested_again() {
    for seed in seeds(8) {
        let (mut world, delta_counts) = nine_nodes(seed, Network::lan());
        world.set_network(Network::lossy());
        for round in 0..5 {
            let host = Host::new(1 + round * 2);
            write(&mut world, &delta_counts, host, &format!("name-{round}"), &[]);
        }
        world.set_network(Network::lan());
        world.run_until_converged(CONVERGENCE);
    }
}

#[test]
fn node_joining_during_burst_misses_nothing() {
    for seed in seeds(8) {
        let (mut world, _) = nine_nodes(seed, Network::lan());
        world.kill(N9);
        world.run_for(Duration::from_secs(1));
        let process = world.spawn(N1);
        for round in 0..40 {
            if round == 10 {
                world.start(N9);
            }
            let free = world.register(N1, &format!("name-{round}"), &process);
            assert_eq!(free, Ok(()), "seed {seed}");
            world.run_for(Duration::from_millis(10));
        }
        world.run_until_converged(CONVERGENCE);
        for round in 0..40 {
            assert!(seen_by_all(&world, &format!("name-{round}"), &[]), "seed {seed}");
        }
    }
}

/// The last write of a leaving node is relayed too. The leave ends as soon as all members have it.
#[test]
fn relayed_leave_completes_at_once() {
    for seed in seeds(8) {
        let (mut world, _) = nine_nodes(seed, Network::lan());
        let began = world.now();
        assert_eq!(world.leave(N1), Ok(()), "seed {seed}");
        let took = world.now().since(began);
        assert!(took <= Duration::from_millis(20), "the leave took {took:?}; seed {seed}");
        world.run_until_converged(CONVERGENCE);
    }
}
