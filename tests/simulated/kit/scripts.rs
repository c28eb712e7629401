//! A script controls the cluster step by step, on both transports.

use std::collections::BTreeSet;
use std::error::Error;

use ordu::Context;
use ordu_sim::{Class, Cluster, Fault, Medium, N1, N2, RandomFault, Simulation};
use serde::{Deserialize, Serialize};

use crate::kit::{SECOND, assert_contains, assert_fails, first_seed};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Lobby(BTreeSet<String>);

#[ordu::child(kind = "lobby")]
impl Lobby {
    pub(super) async fn enter(&mut self, player: String) -> usize {
        tokio::time::sleep(SECOND / 10).await;
        self.0.insert(player);
        self.0.len()
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

pub(super) fn lobbies(machines: u16) -> Simulation {
    Simulation::new(machines).child::<Lobby>(|_| ()).seeds(1)
}

pub(super) async fn split_and_merge(cluster: Cluster) -> Result<(), Box<dyn Error>> {
    let [a, b, c] = cluster.nodes();
    let lobby = a.supervisor().ensure::<Lobby>("eu", ()).await?;
    cluster.partition(&[&a], &[&b, &c]);
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(lobby.enter("ann".into()).await?, 1);
    let other = tokio::spawn(b.supervisor().get::<Lobby>("eu").enter("bob".into()).into_future());
    assert_eq!(other.await??, 1);
    assert_eq!(cluster.running("eu").len(), 2);
    cluster.heal();
    cluster.wait_converged().await;
    assert_eq!(cluster.running("eu").len(), 1);
    assert_eq!(lobby.enter("cy".into()).await?, 3);
    Ok(())
}

#[test]
fn script_needs_no_client_and_runs_ordinary_tokio_code() {
    for medium in Medium::ALL {
        let summary = lobbies(3).medium(medium).script(split_and_merge).seeds(20).run();
        let counts = [summary.duplicates(), summary.merges(), summary.failovers()];
        assert_eq!(counts, [summary.runs(); 3], "{summary}");
        assert_contains(&summary.to_string(), &["failovers: ", "duplicates: ", "merges: "]);
    }
}

#[test]
fn script_fails_by_an_error_a_panic_or_a_wait_in_vain() {
    let lookup = lobbies(2).script(async |cluster| {
        cluster.node(N1).supervisor().get::<Lobby>("eu").enter("ann".into()).await?;
        Ok(())
    });
    let report = format!("script() fails on seed {}: it returns an error", first_seed());
    assert_fails(lookup, Class::Safety, &report);
    let count = lobbies(2).script(async |cluster| {
        let [_, _, _] = cluster.nodes();
        Ok(())
    });
    assert_fails(count, Class::Panic, "has 2 machines, not 3 (tests/simulated/kit/scripts.rs");
    let split = lobbies(2).script(async |cluster| {
        cluster.partition(&[N1], &[N2]);
        cluster.wait_converged().await;
        Ok(())
    });
    assert_fails(split, Class::Panic, "to converge longer than 120s\nAt that time, n1 is cut off");
    let endless = lobbies(2).tokio_tick(60 * SECOND).script(async |cluster| {
        cluster.hosts().into_iter().for_each(|host| cluster.kill(host));
        std::future::pending().await
    });
    assert_fails(endless, Class::Liveness, "has not ended after an hour");
}

#[test]
fn call_through_a_dead_node_fails_and_one_through_a_frozen_node_waits() {
    let simulation = lobbies(3).script(async |cluster| {
        let [a, b, _] = cluster.nodes();
        let lobby = a.supervisor().ensure::<Lobby>("eu", ()).await?;
        cluster.freeze(&a);
        let mut call = lobby.enter("ann".into()).timeout(60 * SECOND).into_future();
        assert!(tokio::time::timeout(SECOND, &mut call).await.is_err());
        cluster.thaw(&a);
        assert_eq!(call.await?, 1);
        cluster.kill(&b);
        assert!(b.supervisor().get::<Lobby>("eu").enter("bob".into()).await.is_err());
        let b = cluster.restart(&b).await;
        cluster.wait_converged().await;
        b.supervisor().get::<Lobby>("eu").enter("bob".into()).await?;
        Ok(())
    });
    simulation.seeds(5).run();
}

#[test]
fn script_deploys_a_release() {
    #[derive(Default, Serialize, Deserialize)]
    struct Newer(BTreeSet<String>);

    #[ordu::child(kind = "lobby")]
    impl Newer {
        fn enter(&mut self, player: String, _: &Context<Self>) -> usize {
            self.0.insert(player);
            100 + self.0.len()
        }
    }

    let simulation = lobbies(3).next_release().child::<Newer>(|_| ()).script(async |cluster| {
        let lobby = cluster.node(N1).supervisor().ensure::<Lobby>("eu", ()).await?;
        assert_eq!(lobby.enter("ann".into()).await?, 1);
        for host in cluster.hosts() {
            cluster.deploy(host, 2).await;
        }
        let lobby = cluster.node(N1).supervisor().get::<Lobby>("eu");
        assert_eq!(lobby.enter("bob".into()).await?, 102);
        Ok(())
    });
    assert_eq!(simulation.seeds(5).run().failovers(), 0);
    let unknown = lobbies(2).script(async |cluster| {
        cluster.inject(Fault::Deploy(N1, 2));
        Ok(())
    });
    assert_fails(unknown, Class::Panic, "the releases 1 to 1, but not 2");
}

#[test]
fn script_gets_random_faults_only_on_request() {
    let simulation = lobbies(3).seeds(5).duration(20 * SECOND).client(SECOND, async |client| {
        client.node().supervisor().ensure::<Lobby>("us", ()).await?.enter(client.id()).await?;
        Ok(())
    });
    let simulation = simulation.script(async |cluster| {
        cluster.sleep(30 * SECOND).await;
        cluster.wait_converged().await;
        assert_eq!(cluster.up().len(), 3, "the random faults have ended");
        Ok(())
    });
    let calm = simulation.clone().run();
    assert_eq!(calm.unharmed_runs(), calm.runs());
    assert!(0 < simulation.faults([RandomFault::Crashes]).seeds(40).run().restarts());
}

/// Enters the lobby after each gap, so the calls show in which order the listeners wake.
#[derive(Default, Serialize, Deserialize)]
struct Listener;

#[ordu::child(kind = "listener")]
impl Listener {
    #[ordu(gap)]
    async fn gap(&mut self, cx: &mut Context<Self>) {
        let lobby = cx.node().supervisor().get::<Lobby>("eu");
        lobby.enter(cx.name().unwrap().to_string()).await.ok();
    }
}

/// The standard expectation `deterministic()` compares two runs.
#[test]
fn broken_link_wakes_many_listeners_in_the_same_order_in_each_run() {
    let simulation = lobbies(2).child::<Listener>(|_| ()).script(async |cluster| {
        let [a, b] = cluster.nodes();
        let lobby = a.supervisor().ensure::<Lobby>("eu", ()).await?;
        for number in 0..16 {
            a.supervisor().ensure::<Listener>(format!("listener/{number}"), ()).await?;
        }
        cluster.partition(&[&a], &[&b]);
        cluster.sleep(10 * SECOND).await;
        cluster.heal();
        cluster.wait_converged().await;
        cluster.sleep(10 * SECOND).await;
        assert_eq!(lobby.enter("ann".into()).await?, 17, "each listener has had a gap");
        Ok(())
    });
    simulation.run();
}

#[test]
fn child_that_waits_for_room_after_a_crash_is_not_accused() {
    let simulation = lobbies(2).configure(|builder| builder.max_children(1));
    let simulation = simulation.script(async |cluster| {
        let supervisor = cluster.node(N1).supervisor();
        for number in 0..20 {
            let start = supervisor.ensure::<Lobby>(format!("lobby/{number}"), ());
            assert_eq!(start.timeout(SECOND).await.is_ok(), number < 2);
        }
        cluster.restart(N2).await;
        cluster.sleep(30 * SECOND).await;
        Ok(())
    });
    simulation.seeds(24).run();
}
