//! Simulations of the child, which `cargo simulate` runs.

use std::time::Duration;

use ordu_sim::Simulation;

use crate::Viewers;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn viewers_of_both_sides_of_a_partition_are_merged() {
    Simulation::new(3)
        .child::<Viewers>(|_| ())
        .script(async |cluster| {
            let [a, b, c] = cluster.nodes();
            let page = a.supervisor().ensure::<Viewers>("page/7", ()).await?;
            let original = page.as_handle().process_id().expect("the child has started");

            cluster.partition(&[&a], &[&b, &c]);
            cluster.sleep(10 * SECOND).await;
            page.add(1).await?;
            b.supervisor().get::<Viewers>("page/7").add(2).await?;
            assert_eq!(cluster.running("page/7").len(), 2);

            cluster.heal();
            cluster.wait_converged().await;
            assert_eq!(page.as_handle().process_id(), Some(original), "the original must survive");
            assert_eq!(page.add(3).await?, 3);
            Ok(())
        })
        .run();
}

#[test]
fn no_viewer_is_lost_in_a_merge() {
    Simulation::new(3)
        .child::<Viewers>(|_| ())
        .client(SECOND / 2, async |client| {
            let supervisor = client.node().supervisor();
            supervisor.ensure::<Viewers>("page/7", ()).await?.add(client.below(1_000)).await?;
            Ok(())
        })
        .run();
}
