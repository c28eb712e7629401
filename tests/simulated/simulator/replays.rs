//! The logs of two runs differ if they depend on anything other than the seed.

use ordu_sim::shell::{Log, Medium, replay, simulate};
use ordu_sim::{N1, N2, N3};

use crate::counter::{CHILD_COUNT, add, boot_three_nodes, start_children};
use crate::harness::CONVERGENCE_TIMEOUT;
use crate::transports::spawn_idle;

/// Runs a short scenario with calls, a restart, a partition and a conflict over a name.
async fn run_scenario(log: Log, medium: Medium) {
    let mut cluster = boot_three_nodes(&log, medium).await;
    start_children(&cluster, N2).await;
    cluster.kill(N3);
    for number in 0..CHILD_COUNT {
        // Some calls reach the dead node. Their errors are part of the log.
        let _ = add(&cluster, N1, number, 1).await;
    }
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
            // The seed decides which counters ran on the killed node.
            let is_sum =
                |line: &String| line.contains("n1 adds 1 to counter/") && line.ends_with(": Ok(1)");
            assert!(lines.iter().any(is_sum), "{medium:?}: a sum");
            let at = |line: &String| {
                line[..12].trim().parse::<f64>().expect("a line starts with the time")
            };
            assert!(lines.is_sorted_by_key(|line| at(line).to_bits()), "{medium:?}");
        });
    }
}

/// Proves that a replay detects a choice that does not depend on the seed.
#[test]
#[should_panic(expected = "two runs differ")]
fn unseeded_choice_fails_the_replay() {
    replay(1, async |log| {
        let cluster = boot_three_nodes(&log, Medium::Mem).await;
        start_children(&cluster, N1).await;
        for number in 0..64 {
            // Without `biased` the macro uses its own source of randomness.
            let host = tokio::select! {
                () = std::future::ready(()) => N1,
                () = std::future::ready(()) => N2,
            };
            add(&cluster, host, number % CHILD_COUNT, 1).await.expect("the cluster has no fault");
        }
    });
}
