//! One wrong wall clock among three fires nothing early, and silences nothing.

use std::time::Duration;

use ordu::internal::inspect::Problem;
use ordu::store::MemoryStore;
use ordu_entity_tests::alarms::{Alarm, HOUR_MS, arm_all, assert_punctual, read_all};
use ordu_sim::Host;
use ordu_sim::Medium;
use ordu_sim::internal::{BareCluster, Log};

use crate::harness::{CONVERGENCE_TIMEOUT, below, converged, host, on_seeds};

const WHILE: Duration = Duration::from_secs(3);

async fn armed(log: &Log, min_members: usize) -> BareCluster {
    let store = MemoryStore::new();
    let cluster = converged(log, Medium::Mem, 3, move |node| {
        let node = node.configure(|config| config.min_members = min_members);
        node.store(store.clone()).shards(6).entity::<Alarm>(())
    })
    .await;
    arm_all(&cluster.node(host(0))).await;
    cluster.pass(WHILE).await;
    cluster
}

async fn check(cluster: &BareCluster, wrong: Option<Host>) {
    let node = cluster.node(host(0));
    let before = read_all(&node).await;
    cluster.pass(WHILE).await;
    assert_punctual(&before, &read_all(&node).await);
    for host in cluster.up() {
        let problems = cluster.node(host).health().await.problems.into_iter();
        let named = problems.filter_map(|problem| {
            if let Problem::ClockSkew { node, is_outvoted: true, .. } = problem {
                Some(node)
            } else {
                None
            }
        });
        assert_eq!(Vec::from_iter(named), Vec::from_iter(wrong.map(Host::id)));
    }
}

#[test]
fn clock_that_jumps_and_returns_changes_nothing() {
    on_seeds(4, async |log| {
        let cluster = armed(&log, 1).await;
        for offset in [HOUR_MS, -HOUR_MS] {
            let wrong = host(below(3) as usize);
            cluster.set_wall_offset_ms(wrong, offset);
            check(&cluster, Some(wrong)).await;
            cluster.set_wall_offset_ms(wrong, 0);
            check(&cluster, None).await;
        }
    });
}

#[test]
fn wrong_clock_changes_nothing_when_its_node_restarts_or_is_cut_off() {
    on_seeds(4, async |log| {
        let mut cluster = armed(&log, 1).await;
        cluster.set_wall_offset_ms(host(1), HOUR_MS);
        cluster.restart(host(1));
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        check(&cluster, Some(host(1))).await;

        cluster.partition(&[host(1)], &[host(0), host(2)]);
        cluster.pass(3 * WHILE).await;
        cluster.heal();
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        check(&cluster, Some(host(1))).await;
    });
}

#[test]
fn wrong_clock_changes_nothing_when_the_whole_cluster_starts() {
    for (min_members, pause) in [(1, Duration::ZERO), (3, 2 * WHILE)] {
        on_seeds(4, move |log| async move {
            let mut cluster = armed(&log, min_members).await;
            (0..3).for_each(|index| cluster.kill(host(index)));
            cluster.set_wall_offset_ms(host(0), HOUR_MS);
            for index in 0..3 {
                cluster.restart(host(index));
                cluster.pass(pause).await;
            }
            cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
            check(&cluster, Some(host(0))).await;
        });
    }
}

#[test]
fn step_of_all_clocks_fires_what_falls_due() {
    on_seeds(1, async |log| {
        let cluster = armed(&log, 1).await;
        (0..3).for_each(|index| cluster.set_wall_offset_ms(host(index), HOUR_MS));
        cluster.pass(WHILE).await;
        for Alarm { rung, .. } in read_all(&cluster.node(host(0))).await {
            assert_eq!(rung.iter().filter(|what| *what == "job").count(), 2);
            assert!(rung.contains(&"timer".into()));
        }
    });
}
