//! Three embedded nodes with one child, for tests that tell a story.

use std::assert_matches;
use std::time::Duration;

use ordu_core::{Blob, ChildId, ChildSpec, Command, ProcessId, Replicas, Reply, Restart, Target};
use ordu_sim::internal::simulate;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Topology, seeds};
use ordu_world::model::{Answer, COUNTER, Request, Subject as _, host_of};
use ordu_world::{name, named, scope};

use super::drivers::Drivers;
use super::subject::Simulated;
use super::{HOSTS, Settings};

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Scene(pub(super) Simulated<Drivers>);

pub(super) fn on_drivers(story: impl AsyncFn(&mut Scene) + Copy + Send + 'static) {
    on_drivers_with(Settings::EVENTUAL, 16, story);
}

pub(super) fn on_drivers_with(
    settings: Settings,
    count: u64,
    story: impl AsyncFn(&mut Scene) + Copy + Send + 'static,
) {
    for seed in seeds(count) {
        simulate(seed, move |log| async move {
            let mut cluster = Drivers::boot(&log, settings);
            cluster.wait_until_repaired().await.unwrap();
            story(&mut Scene(cluster)).await;
        });
    }
}

pub(super) fn others(host: Host) -> Vec<Host> {
    HOSTS.into_iter().filter(|other| *other != host).collect()
}

pub(super) fn isolation(host: Host) -> Topology {
    Topology::Split { left: vec![host], right: others(host) }
}

pub(super) fn cart() -> Target {
    Target::Child(scope(), ChildId::of_name(&name("cart")))
}

pub(super) fn user() -> Target {
    Target::Name(scope(), name("user/ann"))
}

impl Scene {
    pub(super) async fn ask(&mut self, host: Host, request: Request) -> Answer {
        let ticket = self.0.begin(host, request);
        self.0.wait(ticket, 2 * TIMEOUT).await.expect("the node answers")
    }

    pub(super) async fn pass(&mut self, seconds: u64) {
        self.0.pass(Duration::from_secs(seconds)).await;
    }

    /// Starts a transient cart through `host`, and returns where it runs.
    pub(super) async fn start(&mut self, host: Host) -> Host {
        let spec =
            ChildSpec { restart: Restart::Transient, args: "0".into(), ..named(COUNTER, "cart") };
        self.ask(host, Request::Command(Command::Start { scope: scope(), spec }, TIMEOUT)).await;
        self.pass(1).await;
        host_of(&self.process(host))
    }

    pub(super) fn process(&self, host: Host) -> ProcessId {
        self.0.view(host).process(&cart()).expect("the cart runs")
    }

    pub(super) async fn register(&mut self, host: Host) {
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

    pub(super) async fn assert_sum(&mut self, host: Host, (to, more): (Target, u64), sum: u64) {
        assert_eq!(self.ask(host, Request::Call(to, more)).await, Answer::Sum(Ok(sum)));
    }

    pub(super) async fn isolate(&mut self, host: Host) {
        self.0.inject(&Fault::Cut(isolation(host)));
        self.pass(15).await;
    }

    pub(super) async fn heal(&mut self, host: Host) {
        self.0.inject(&Fault::Restore(isolation(host)));
        self.0.wait_until_repaired().await.unwrap();
    }
}
