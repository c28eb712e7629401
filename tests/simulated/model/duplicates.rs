//! Duplicates on embedded nodes. `tests/in_memory/conflicts/duplicates.rs` has the same stories for
//! ordinary nodes.

use std::assert_matches;
use std::time::Duration;

use ordu_core::placement::Rebalance;
use ordu_core::{
    Blob, ChildId, ChildSpec, Command, Mode, Node, ProcessId, Replicas, Reply, Restart, Target,
};
use ordu_sim::internal::simulate;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, N1, N2, N3, Topology, seeds};
use ordu_world::model::{Answer, COUNTER, Request, Subject as _, host_of};
use ordu_world::{name, named, scope};

use super::drivers::Drivers;
use super::subject::Simulated;
use super::{HOSTS, Settings};

const TIMEOUT: Duration = Duration::from_secs(10);

struct Scene(Simulated<Drivers>);

fn on_drivers(story: impl AsyncFn(&mut Scene) + Copy + Send + 'static) {
    for seed in seeds(16) {
        simulate(seed, move |log| async move {
            let settings = Settings { mode: Mode::Eventual, rebalance: Rebalance::Passive };
            let mut cluster = Drivers::boot(&log, settings);
            cluster.wait_until_repaired().await.unwrap();
            story(&mut Scene(cluster)).await;
        });
    }
}

fn others(host: Host) -> Vec<Host> {
    HOSTS.into_iter().filter(|other| *other != host).collect()
}

fn isolation(host: Host) -> Topology {
    Topology::Split { left: vec![host], right: others(host) }
}

fn cart() -> Target {
    Target::Child(scope(), ChildId::of_name(&name("cart")))
}

fn user() -> Target {
    Target::Name(scope(), name("user/ann"))
}

impl Scene {
    async fn ask(&mut self, host: Host, request: Request) -> Answer {
        let ticket = self.0.begin(host, request);
        self.0.wait(ticket, 2 * TIMEOUT).await.expect("the node answers")
    }

    async fn pass(&mut self, seconds: u64) {
        self.0.pass(Duration::from_secs(seconds)).await;
    }

    /// Starts a transient cart through `host`, and returns where it runs.
    async fn start(&mut self, host: Host) -> Host {
        let spec =
            ChildSpec { restart: Restart::Transient, args: "0".into(), ..named(COUNTER, "cart") };
        self.ask(host, Request::Command(Command::Start { scope: scope(), spec }, TIMEOUT)).await;
        self.pass(1).await;
        host_of(&self.process(host))
    }

    fn process(&self, host: Host) -> ProcessId {
        self.0.view(host).process(&cart()).expect("the cart runs")
    }

    async fn register(&mut self, host: Host) {
        let command = Command::Register {
            scope: scope(),
            name: name("user/ann"),
            process: self.process(host),
            value: Blob::default(),
            replicas: Replicas::One,
        };
        let answer = self.ask(host, Request::Command(command, TIMEOUT)).await;
        assert_matches!(answer, Answer::Reply(Reply::Write(Ok(_))));
    }

    async fn assert_sum(&mut self, host: Host, (to, more): (Target, u64), sum: u64) {
        assert_eq!(self.ask(host, Request::Call(to, more)).await, Answer::Sum(Ok(sum)));
    }

    async fn isolate(&mut self, host: Host) {
        self.0.inject(&Fault::Cut(isolation(host)));
        self.pass(15).await;
    }

    async fn heal(&mut self, host: Host) {
        self.0.inject(&Fault::Restore(isolation(host)));
        self.0.wait_until_repaired().await.unwrap();
    }
}

#[test]
fn copy_in_use_outlives_the_idle_one() {
    for is_original_idle in [true, false] {
        on_drivers(async move |scene| {
            let home = scene.start(N1).await;
            let other = others(home)[0];
            let (idle, busy) = if is_original_idle { (home, other) } else { (other, home) };
            scene.isolate(home).await;
            scene.assert_sum(busy, (cart(), 7), 7).await;
            let process = scene.process(idle);
            scene.0.end_process(&process, None);
            scene.pass(1).await;

            scene.heal(home).await;
            scene.assert_sum(idle, (cart(), 1), 8).await;
        });
    }
}

/// With a clock that is behind, the node must take a new incarnation.
#[test]
fn cart_of_a_node_that_restarts_while_cut_off_survives_the_heal() {
    for offset_ms in [0, -3_600_000] {
        on_drivers(async move |scene| {
            for offset_ms in [0, offset_ms] {
                scene.heal(N3).await;
                scene.0.inject(&Fault::Cut(isolation(N3)));
                scene.0.inject(&Fault::Kill(N3));
                scene.0.inject(&Fault::WallOffset(N3, offset_ms));
                scene.0.inject(&Fault::Boot(N3));
                scene.pass(15).await;
            }
            scene.start(N3).await;
            scene.register(N3).await;
            scene.assert_sum(N3, (cart(), 7), 7).await;

            scene.heal(N3).await;
            scene.assert_sum(N2, (user(), 1), 8).await;
        });
    }
}

#[test]
fn name_survives_a_merge_with_its_state() {
    on_drivers(async |scene| {
        let home = scene.start(N1).await;
        let other = others(home)[0];
        scene.isolate(home).await;
        scene.assert_sum(other, (cart(), 7), 7).await;
        scene.register(other).await;

        scene.heal(home).await;
        scene.assert_sum(home, (user(), 1), 8).await;
    });
}

#[test]
fn name_is_never_free_during_a_move() {
    on_drivers(async |scene| {
        let home = scene.start(N1).await;
        scene.register(home).await;
        let rest = others(home);
        scene.0.inject(&Fault::BulkLag(rest[0], rest[1], 50));
        scene.0.inject(&Fault::BulkLag(rest[1], rest[0], 50));
        scene.pass(1).await;

        scene.0.begin(home, Request::Command(Command::Leave, TIMEOUT));
        for _ in 0..1_000 {
            scene.0.pass(Duration::from_millis(1)).await;
            assert!(rest.iter().all(|host| scene.0.view(*host).process(&user()).is_some()));
        }
        assert_ne!(host_of(&scene.process(rest[0])), home);
    });
}

#[test]
fn isolated_node_keeps_missing_the_others() {
    on_drivers(async |scene| {
        scene.isolate(N1).await;
        scene.pass(6 * 60).await;
        assert_eq!(scene.0.inspect(N1, Node::missing_members).await, [N2.id(), N3.id()]);
        assert_eq!(scene.0.inspect(N2, Node::missing_members).await, []);
    });
}
