//! Entities answer while another member carries the session of a broken link.

use std::time::Duration;

use futures_util::future::join_all;
use ordu::Node;
use ordu_sim::internal::BareCluster;
use ordu_sim::{Host, N1, N2, N3, N4, N5};
use ordu_store_raft::{Raft, SimulatedDisk};
use serde::{Deserialize, Serialize};

use crate::harness::{
    BROKEN_LINKS, CONVERGENCE_TIMEOUT, detours, nodes, now, on_transports, script_on_transports,
};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tally(u64);

#[ordu::entity(kind = "tally")]
impl Tally {
    pub(crate) fn raise(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Calls entities through all nodes in `rounds`, and returns the longest wait.
async fn raise_tallies(nodes: &[Node], rounds: std::ops::Range<u64>) -> Duration {
    let mut longest = Duration::ZERO;
    for round in rounds {
        let began = now();
        let calls = nodes.iter().flat_map(|node| (0..8).map(move |key| (node, key)));
        join_all(calls.map(|(node, key)| async move {
            let tally = node.entity::<Tally>(format!("{}/{key}", node.id()));
            assert_eq!(tally.raise().await, Ok(round + 1), "{}", node.id());
        }))
        .await;
        longest = longest.max(now() - began);
        madsim::time::sleep(SECOND / 2).await;
    }
    longest
}

#[test]
fn entities_answer_across_a_broken_link() {
    for fault in BROKEN_LINKS {
        let simulation = nodes(3, |node| node.shards(12)).entity::<Tally>(|_| ());
        script_on_transports(simulation, 8, async move |cluster| {
            let all: [Node; 3] = cluster.nodes();
            raise_tallies(&all, 0..1).await;

            fault(&cluster);
            let longest = raise_tallies(&all, 1..2).await;
            assert!((SECOND..3 * SECOND).contains(&longest), "{longest:?}");
            assert!(raise_tallies(&all, 2..12).await < SECOND / 4);
            assert_eq!(detours(cluster.node(N1)).await, [[N2, N3]]);
            assert_eq!(cluster.node(N3).health().await.problems, []);
        });
    }
}

#[test]
fn leader_with_one_link_fails_no_call() {
    on_transports(8, async |log, medium| {
        let hosts = [N1, N2, N3, N4, N5];
        let names = hosts.map(|host| host.to_string());
        let stores = hosts.map(|_| Raft::simulated(&SimulatedDisk::new()).replicas(names.clone()));
        let first = stores[0].clone();
        // A simulation does not tell which replica of its store leads.
        let mut cluster = BareCluster::boot(&log, medium, 5, move |host, node| {
            let store = stores[usize::from(host.number()) - 1].clone();
            node.entity::<Tally>(()).store(store).shards(12)
        });
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        let all = hosts.map(|host| cluster.node(host));
        for node in &all {
            node.wait_ready().await.unwrap();
        }
        raise_tallies(&all, 0..2).await;

        let leader = Host::of(&first.status().await.unwrap().leader).unwrap();
        let others = Vec::from_iter(hosts.into_iter().filter(|host| *host != leader));
        cluster.partition(&[leader], &others[1..]);
        raise_tallies(&all, 2..4).await;
        assert!(raise_tallies(&all, 4..12).await < SECOND);
        let expected = Vec::from_iter(others[1..].iter().map(|peer| [*peer, others[0]]));
        assert_eq!(detours(cluster.node(leader)).await, expected);
    });
}
