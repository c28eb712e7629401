//! Two nodes with entities in one cluster with the shell of `examples/embedding`.

use std::time::Duration;

use ordu_sim::{Fault, Medium, N1, N2, N3, Simulation};
use ordu_tests::harness::simulated_mix::Mix;
use ordu_tests::mixed::{self, Ask, MixedCluster};

use crate::harness::{nodes, script};
use crate::links::Tally;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn ordinary_with_entities() -> Simulation {
    let simulation = nodes(2, |node| mixed::describe_ordinary(node).shards(4));
    simulation.entity::<Tally>(|_| ()).medium(Medium::Tcp)
}

#[test]
fn no_call_to_an_entity_fails_while_the_embedded_node_carries_their_link() {
    script(ordinary_with_entities(), 8, async |cluster| {
        let mut mix = Mix::boot(cluster, None).await;
        for round in 1..=400 {
            match round {
                10 => mix.cut(0, 1),
                100 => mix.heal(),
                _ => mix.cluster.sleep(20 * MS).await,
            }
            for (key, host) in [N1, N2].repeat(4).into_iter().enumerate() {
                let tally = mix.cluster.node(host).entity::<Tally>(key.to_string());
                assert_eq!(tally.raise().await, Ok(round));
            }
        }
        mix.ask(0, &Ask::BrokenLinks(0)).await.unwrap();
    });
}

#[test]
fn embedded_node_counts_in_surveys_and_in_the_comparison_of_clocks() {
    script(ordinary_with_entities(), 8, async |cluster| {
        let mix = Mix::boot(cluster, None).await;
        let node = mix.cluster.node(N1);
        let reports = node.admin().survey().await;
        assert!(reports[&N3.id()].as_ref().is_some_and(|report| report.is_ready), "{reports:?}");

        // The two other clocks now outvote that of the embedded node.
        mix.cluster.inject(Fault::WallOffset(N1, 60_000));
        mix.cluster.inject(Fault::WallOffset(N2, 60_000));
        mix.cluster.sleep(5 * SECOND).await;
        let findings = node.health().await.findings();
        let names_n3 = |text: &str| text.contains("n3") && text.contains("clock");
        assert!(findings.iter().any(|finding| names_n3(&finding.text)), "{findings:?}");
    });
}
