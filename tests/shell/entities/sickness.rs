//! The rule for partial faults: while a majority is connected and reaches the store, calls through
//! ready nodes succeed again within 5 s. A node that cannot serve is not ready, and says why.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use madsim::time::sleep;
use ordu::store::Fault;
use ordu::{CallError, Node};
use ordu_sim::seeds;
use ordu_sim::shell::{Log, simulate};
use ordu_transport_mem::Hub;

use crate::entities::history::History;
use crate::entities::probes::{Echo, Tally};
use crate::entities::workload::{Entry, Load, Workload};
use crate::entities::world::{World, below, host, now, up_to};
use crate::entities::{books, history};

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: u64 = 3_600_000;

/// From the start or the end of a fault to the first call that must succeed.
const RULE: Duration = Duration::from_secs(5);

/// Leaves room for the slowest sound store and links, but not for a failover.
const CALL_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How many entities and children each ready node calls.
const PROBES: u64 = 6;

/// What is wrong with one host, until the test ends it.
#[derive(Clone, Copy, Debug)]
enum Sickness {
    /// The link to this peer breaks.
    BrokenLink(usize),
    /// Only the link to this peer works.
    LastLink(usize),
    Isolation,
    /// Its way to the store fails, or its disk is slow.
    Store(Fault),
    ClockAhead,
}

#[test]
fn ready_nodes_serve_through_lasting_faults() {
    check(32, false);
}

#[test]
fn ready_nodes_serve_through_lasting_faults_on_their_own_disks() {
    check(16, true);
}

/// The histories and the bank take turns as the load.
fn check(count: u64, has_disks: bool) {
    for seed in seeds(count) {
        let violations = if seed.is_multiple_of(2) {
            History::new(simulate(seed, |log| run::<history::Event>(log, has_disks))).violations()
        } else {
            books::violations(&simulate(seed, |log| run::<books::Event>(log, has_disks)))
        };
        assert_eq!(violations, [""; 0], "seed {seed}");
    }
}

async fn run<E: Send + 'static>(log: Log, has_disks: bool) -> Vec<Entry<E>>
where
    Load<E>: Workload,
{
    let (world, lab) = World::<E>::boot_with_probes(log, has_disks, 4 * SECOND).await;
    sleep(2 * SECOND).await;
    let nodes = Vec::from_iter(world.hosts().map(|index| world.node(index).expect("it runs")));
    for node in &nodes {
        node.wait_ready().await.expect("no fault has begun");
    }
    nodes[0].wait_converged().await.expect("no fault has begun");
    for number in 0..PROBES {
        let start = nodes[0].supervisor("default").ensure::<Echo>(number.to_string(), ());
        start.await.expect("no fault has begun");
    }
    // The other nodes learn of a new child a moment after its start.
    sleep(SECOND).await;
    check_calls(&nodes, None, SECOND).await;

    // The last node is a client, which can be sick too.
    let sick = below(nodes.len() as u64) as usize;
    for _ in 0..=below(2) {
        sleep(up_to(1_000)).await;
        let sickness = draw(sick, nodes.len());
        world.log.note(format_args!("host {sick}: {sickness:?}"));
        begin(&world, sick, sickness);
    }
    sleep(RULE).await;
    check_calls(&nodes, Some(sick), 10 * SECOND).await;

    world.log.note(format_args!("host {sick} recovers"));
    world.heal_links();
    world.set_lasting_store_fault(sick, None);
    world.set_clock_ahead(sick, 0);
    sleep(RULE).await;
    check_calls(&nodes, Some(sick), 3 * SECOND).await;
    if let Err(reason) = world.check_recovery().await {
        panic!("{reason}");
    }
    check_calls(&nodes, None, SECOND).await;
    world.finish(&lab)
}

fn draw(sick: usize, hosts: usize) -> Sickness {
    let workers = Vec::from_iter((0..hosts - 1).filter(|other| *other != sick));
    let peer = workers[below(workers.len() as u64) as usize];
    match below(8) {
        0..2 => Sickness::BrokenLink(peer),
        2 => Sickness::LastLink(peer),
        3 => Sickness::Isolation,
        4 => Sickness::Store([Fault::Refuse, Fault::ReadOnly][peer % 2]),
        5 => Sickness::Store(Fault::Delay(Duration::from_millis(1_200))),
        6 => Sickness::Store(Fault::Delay(8 * SECOND)),
        _ => Sickness::ClockAhead,
    }
}

fn begin<E: Send + 'static>(world: &World<E>, sick: usize, sickness: Sickness)
where
    Load<E>: Workload,
{
    let inwards = |hub: &Hub, to: &_, from: &_| hub.cut_one_way(from, to);
    let way = [Hub::cut, Hub::sever, Hub::cut_one_way, inwards][below(4) as usize];
    let cut = |peer| way(world.hub(), &host(sick).id(), &host(peer).id());
    let peers = world.hosts().filter(|peer| *peer != sick);
    match sickness {
        Sickness::BrokenLink(peer) => cut(peer),
        Sickness::LastLink(kept) => peers.filter(|peer| *peer != kept).for_each(cut),
        Sickness::Isolation => peers.for_each(cut),
        Sickness::Store(fault) => world.set_lasting_store_fault(sick, Some(fault)),
        Sickness::ClockAhead => world.set_clock_ahead(sick, HOUR_MS),
    }
}

/// For `duration`, only the `sick` node may be unready, and all calls through the others succeed.
async fn check_calls(nodes: &[Node], sick: Option<usize>, duration: Duration) {
    let end = now() + duration;
    let check = async |(index, node): (usize, &Node)| {
        while now() < end {
            let health = node.health().await;
            if !health.is_ready {
                assert_eq!(Some(index), sick, "a sound node is not ready: {health:?}");
                assert_ne!(health.problems, [], "host {index} does not say why it is not ready");
            } else if let Err(error) = call_all(node).await {
                panic!("a call through host {index} fails at {:?}: {error}; {health:?}", now());
            }
            sleep(SECOND).await;
        }
    };
    join_all(nodes.iter().enumerate().map(check)).await;
}

async fn call_all(node: &Node) -> Result<(), CallError> {
    let call = async |number: u64| {
        node.entity::<Tally>(number.to_string()).add().timeout(CALL_TIMEOUT).await?;
        let child = node.supervisor("default").get::<Echo>(number.to_string());
        child.ping().timeout(CALL_TIMEOUT).await
    };
    try_join_all((0..PROBES).map(call)).await.map(drop)
}
