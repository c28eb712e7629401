//! The rule for partial faults: while a majority is connected and reaches the store, calls through
//! ready nodes succeed again within 5 s. A node that cannot serve is not ready, and says why.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use madsim::time::sleep;
use ordu::{EntityError, Node};
use ordu_entity_tests::history::History;
use ordu_entity_tests::probes::{Echo, Tally};
use ordu_entity_tests::{Entry, Load, Workload, books, history};
use ordu_sim::internal::{Log, simulate};
use ordu_sim::plan::{Fault, StoreCondition};
use ordu_sim::{Host, Topology, seeds};

use crate::deployment::{Deployment, Setup};
use crate::harness::{below, host, now, one_of, up_to};
use crate::plans::random_cut;

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;

/// From the start or the end of a fault to the first call that must succeed.
const RULE: Duration = Duration::from_secs(5);

/// How long a link that works in one direction still carries heartbeats, until its session closes.
const ONE_WAY_LIFE: Duration = Duration::from_secs(2);

/// Leaves room for the slowest sound store and links, but not for a failover.
const CALL_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How many entities and children each ready node calls.
const PROBES: u64 = 6;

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
    let setup = Setup { has_disks, has_probes: true, pause: 4 * SECOND };
    let (deployment, mut cluster) = Deployment::<E>::boot(log, setup).await;
    sleep(2 * SECOND).await;
    let nodes = Vec::from_iter(cluster.hosts().into_iter().map(|host| cluster.node(host)));
    for node in &nodes {
        node.wait_ready().await.expect("no fault has begun");
    }
    nodes[0].wait_converged().await.expect("no fault has begun");
    for number in 0..PROBES {
        let start = nodes[0].supervisor().ensure::<Echo>(number.to_string(), ());
        start.await.expect("no fault has begun");
    }
    // The other nodes learn of a new child a moment after its start.
    sleep(SECOND).await;
    check_calls(&nodes, None, SECOND).await;

    // The last node is a client, which can be sick too.
    let sick = below(nodes.len() as u64) as usize;
    let mut faults = Vec::new();
    for _ in 0..=below(2) {
        sleep(up_to(1_000)).await;
        for fault in draw_sickness(host(sick), &cluster.hosts()) {
            cluster.inject(&fault);
            faults.push(fault);
        }
    }
    if has_opposite_cuts(host(sick), &faults) {
        sleep(ONE_WAY_LIFE).await;
    }
    sleep(RULE).await;
    check_calls(&nodes, Some(sick), 10 * SECOND).await;

    cluster.heal();
    cluster.inject(&Fault::Store(Some(host(sick)), StoreCondition::Fine));
    cluster.inject(&Fault::WallOffset(host(sick), 0));
    sleep(RULE).await;
    check_calls(&nodes, Some(sick), 3 * SECOND).await;
    if let Err(reason) = deployment.check_recovery(&cluster).await {
        panic!("{reason}");
    }
    check_calls(&nodes, None, SECOND).await;
    deployment.finish(cluster)
}

/// Returns the faults of one sickness of `sick`, which lasts until the test ends it.
fn draw_sickness(sick: Host, hosts: &[Host]) -> Vec<Fault> {
    let without = |hosts: &[Host], excluded| {
        Vec::from_iter(hosts.iter().copied().filter(|host| *host != excluded))
    };
    let peers = without(hosts, sick);
    let worker = one_of(&without(&hosts[..hosts.len() - 1], sick));
    let cut_from = |peers| random_cut(sick, peers).0;
    let store = |condition| vec![Fault::Store(Some(sick), condition)];
    match below(8) {
        0..2 => cut_from(vec![worker]),
        2 => cut_from(without(&peers, worker)),
        3 => cut_from(peers),
        4 => store(one_of(&[StoreCondition::Down, StoreCondition::ReadOnly])),
        5 => store(StoreCondition::Slow(2_400)),
        6 => store(StoreCondition::Slow(16_000)),
        _ => vec![Fault::WallOffset(sick, HOUR_MS)],
    }
}

/// Returns whether `sick` cannot send to some peers, and cannot receive from some. Its heartbeats
/// then still make a round trip over two links, so its isolation only begins when those close.
fn has_opposite_cuts(sick: Host, faults: &[Fault]) -> bool {
    let has_cut = |is_outgoing| {
        faults.iter().any(|fault| {
            matches!(fault, Fault::Cut(Topology::OneWay { from, .. })
                if from.contains(&sick) == is_outgoing)
        })
    };
    has_cut(true) && has_cut(false)
}

/// For `duration`, only the `sick` node may be unready, and all calls through the others succeed.
async fn check_calls(nodes: &[Node], sick: Option<usize>, duration: Duration) {
    let end = now() + duration;
    let check = async |(index, node): (usize, &Node)| {
        let host = host(index);
        while now() < end {
            let health = node.health().await;
            if !health.is_ready {
                assert_eq!(Some(index), sick, "a sound node is not ready: {health:?}");
                assert_ne!(health.problems, [], "{host} does not say why it is not ready");
            } else if let Err(error) = call_all(node).await {
                panic!("a call through {host} fails at {:?}: {error}; {health:?}", now());
            }
            sleep(SECOND).await;
        }
    };
    join_all(nodes.iter().enumerate().map(check)).await;
}

async fn call_all(node: &Node) -> Result<(), EntityError> {
    let call = async |number: u64| {
        node.entity::<Tally>(number.to_string()).add().timeout(CALL_TIMEOUT).await?;
        let child = node.supervisor().get::<Echo>(number.to_string());
        Ok(child.ping().timeout(CALL_TIMEOUT).await?)
    };
    try_join_all((0..PROBES).map(call)).await.map(drop)
}
