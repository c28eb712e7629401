//! The logs of two runs differ if they depend on anything other than the seed.

use std::sync::atomic::{AtomicUsize, Ordering};

use ordu_sim::internal::{Log, simulate};
use ordu_sim::{Class, Medium, N1, N2, N3};

use crate::counter::{CHILD_COUNT, add, start_children, three_nodes};
use crate::harness::{CONVERGENCE_TIMEOUT, converged};
use crate::transports::spawn_idle;

/// Runs a short scenario with a restart, a partition and a conflict over a name.
async fn run_scenario(log: Log, medium: Medium) {
    let mut cluster = converged(&log, medium, 3, |node| node).await;
    cluster.restart(N3);
    cluster.partition(&[N1], &[N2, N3]);
    cluster.pass(CONVERGENCE_TIMEOUT / 10).await;
    for node in [N2, N1].map(|host| cluster.node(host)) {
        let holder = spawn_idle(&node).await;
        node.registry().register("leader", holder).await.expect("the name is free here");
        cluster.pass(CONVERGENCE_TIMEOUT / 100).await;
    }
    cluster.heal();
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
}

/// A replay compares only the log, so the log must contain all visible events.
#[test]
fn log_contains_visible_events_in_order() {
    for medium in Medium::ALL {
        simulate(1, async move |log| {
            run_scenario(log.clone(), medium).await;
            let lines = log.written();
            for seen in [
                "n1 names: Snapshot",
                "n2 names: Registered",
                "n1 names: Moved",
                "n1 MemberDown { member_id: n2",
                "n1 Joined",
                "[n1] and [n2, n3] are partitioned",
                "n1 sees {",
            ] {
                assert!(lines.iter().any(|line| line.contains(seen)), "{medium:?}: {seen}");
            }
            let at = |line: &String| {
                line[..12].trim().parse::<f64>().expect("a line starts with the time")
            };
            assert!(lines.is_sorted_by_key(|line| at(line).to_bits()), "{medium:?}");
        });
    }
}

/// Proves that a replay detects a choice that does not depend on the seed.
#[test]
fn unseeded_choice_fails_the_replay() {
    static CHOICES: AtomicUsize = AtomicUsize::new(0);
    let simulation = three_nodes().script(async |cluster| {
        start_children(&cluster, N1).await;
        for number in 0..64 {
            let host = [N1, N2][CHOICES.fetch_add(1, Ordering::Relaxed) / 100 % 2];
            add(&cluster, host, number % CHILD_COUNT, 1).await?;
        }
        Ok(())
    });
    assert_eq!(simulation.seeds(1).check().unwrap_err().violation().class, Class::NonDeterminism);
}
