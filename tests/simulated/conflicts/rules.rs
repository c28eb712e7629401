//! User conflict rules on real nodes, on both transports.

use std::cmp::Ordering;
use std::time::Duration;

use ordu::config::{ConflictRule, Contender, Rule};
use ordu::internal::inspect::ClaimKey;
use ordu::{Node, NodeBuilder, ProcessId};
use ordu_sim::{N1, N2, N3};

use crate::harness::{nodes, script_on_transports};
use crate::transports::waiter;

struct HighestPrecedence;

impl ConflictRule for HighestPrecedence {
    fn name(&self) -> &str {
        "highest/1"
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        b.precedence.cmp(a.precedence)
    }
}

/// Starts a process with `precedence`, and registers it under `names`.
async fn spawn_with_names(node: Node, precedence: &str, names: [&str; 2]) -> ProcessId {
    let process = node.spawn::<waiter>((), ()).precedence(precedence);
    let process = process.await.expect("the process starts").process_id().unwrap();
    for name in names {
        node.registry().register(name, &process).await.expect("the name is free here");
    }
    process
}

/// Each side of a split registers the same two names for its own process, in opposite order.
#[test]
fn user_rule_selects_the_winner() {
    let describe = |node: NodeBuilder| node.conflict_rule(Rule::from(HighestPrecedence));
    script_on_transports(nodes(3, describe), 2, async |cluster| {
        cluster.partition(&[N1, N2], &[N3]);
        cluster.sleep(Duration::from_secs(10)).await;
        let first = spawn_with_names(cluster.node(N1), "1", ["left", "right"]).await;
        cluster.sleep(Duration::from_secs(1)).await;
        let highest = spawn_with_names(cluster.node(N3), "2", ["right", "left"]).await;
        cluster.heal();
        cluster.wait_converged().await;

        // The other process is older, so the default rule would select it.
        for host in cluster.up() {
            let registry = cluster.node(host).registry();
            for name in ["left", "right"] {
                let found = registry.lookup(name).expect("the winner has the name");
                assert_eq!(found.process, highest, "{host} on {name}");
            }
            assert!(registry.names_of(&first).is_empty(), "{host}");
        }
        // Both nodes report the contenders, the rule and the name of the conflict.
        for host in [N1, N3] {
            let told = cluster.node(host).admin().conflicts();
            let [conflict] = &told[..] else { panic!("expected one conflict on {host}: {told:?}") };
            let winner = &conflict.winner;
            let loser = &conflict.loser;
            assert_eq!((&winner.process, &loser.process), (&highest, &first), "{host}");
            assert!(loser.origin.stamp < winner.origin.stamp, "{host}: the winner is younger");
            assert_eq!([winner, loser].map(|of| of.precedence.as_bytes()), [b"2", b"1"]);
            assert_eq!(conflict.rule, "highest/1", "{host}");
            assert!(matches!(conflict.claim_key, ClaimKey::Name(..)), "{host}");
        }
        assert_eq!(cluster.node(N2).admin().conflicts(), [], "n2 reports a conflict");
    });
}
