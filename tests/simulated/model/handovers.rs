//! What a child keeps on embedded nodes that cannot merge. Ordinary nodes have the same stories in
//! `tests/in_memory`: `conflicts/copy_in_use.rs`, `names/given.rs` and `children/kept_states.rs`.

use std::assert_matches;

use ordu_core::placement::Requirement;
use ordu_core::{Blob, ChildSpec, Command, Mode, Replicas, Reply};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, N1, Topology};
use ordu_world::model::{Answer, COUNTER, Request, Subject as _, host_of};
use ordu_world::{name, named, scope};

use super::Settings;
use super::drivers::break_starts_on;
use super::scene::{Scene, TIMEOUT, cart, on_drivers_with, others, user};

const WITHOUT_MERGE: Settings = Settings { merges: false, ..Settings::EVENTUAL };

impl Scene {
    async fn command(&mut self, host: Host, command: Command) -> Answer {
        self.ask(host, Request::Command(command, TIMEOUT)).await
    }

    async fn give_name(&mut self, host: Host) {
        let command = Command::GiveName {
            scope: scope(),
            name: name("user/ann"),
            process: self.process(host),
            value: Blob::default(),
            replicas: Replicas::Up,
        };
        assert_matches!(self.command(host, command).await, Answer::Reply(Reply::Write(Ok(_))));
    }

    async fn leave(&mut self, host: Host) {
        assert_eq!(self.command(host, Command::Leave).await, Answer::Reply(Reply::Leave(Ok(()))));
    }
}

#[test]
fn replacement_continues_only_if_the_majority_has_changed_it() {
    for forgets in [false, true] {
        for (more, sum) in [(7, 7), (0, 5)] {
            on_drivers_with(Settings { forgets, ..WITHOUT_MERGE }, 4, async move |scene| {
                let home = scene.start(N1).await;
                scene.assert_sum(home, (cart(), 5), 5).await;
                scene.isolate(home).await;
                scene.pass(60).await;
                scene.assert_sum(others(home)[0], (cart(), more), more).await;
                scene.heal(home).await;
                scene.assert_sum(home, (cart(), 0), sum).await;
            });
        }
    }
}

#[test]
fn stray_request_on_an_isolated_node_erases_nothing() {
    on_drivers_with(WITHOUT_MERGE, 4, async |scene| {
        let home = scene.start(N1).await;
        let other = others(home)[0];
        scene.assert_sum(home, (cart(), 5), 5).await;
        scene.isolate(other).await;
        scene.assert_sum(other, (cart(), 7), 7).await;
        scene.heal(other).await;
        scene.assert_sum(other, (cart(), 0), 5).await;
    });
}

#[test]
fn given_name_outlasts_a_failure_and_a_crash() {
    on_drivers_with(WITHOUT_MERGE, 4, async |scene| {
        let home = scene.start(N1).await;
        let other = others(home)[0];
        scene.give_name(other).await;
        let process = scene.process(other);
        scene.0.end_process(&process, Some("a panic"));
        scene.pass(2).await;
        scene.assert_sum(other, (user(), 1), 1).await;
        scene.0.inject(&Fault::Kill(home));
        scene.pass(10).await;
        scene.assert_sum(other, (user(), 2), 2).await;
    });
}

#[test]
fn isolated_node_does_not_undo_an_unregister() {
    on_drivers_with(WITHOUT_MERGE, 4, async |scene| {
        let home = scene.start(N1).await;
        let other = others(home)[0];
        scene.give_name(home).await;
        scene.isolate(other).await;
        scene.assert_sum(other, (user(), 1), 1).await;
        let (name, process) = (name("user/ann"), scene.process(home));
        let command = Command::Unregister { scope: scope(), name, process };
        assert_matches!(scene.command(home, command).await, Answer::Reply(Reply::Write(Ok(_))));
        scene.heal(other).await;
        assert_eq!(scene.0.view(other).process(&user()), None);
    });
}

#[test]
fn large_state_waits_for_the_only_node_that_may_run_it() {
    on_drivers_with(WITHOUT_MERGE, 1, async |scene| {
        let args = format!("0 {}", 17 << 20).as_str().into();
        let needs = vec![Requirement::Node(N1.id())];
        let spec = ChildSpec { args, needs, ..named(COUNTER, "cart") };
        scene.command(N1, Command::Start { scope: scope(), spec }).await;
        scene.assert_sum(N1, (cart(), 5), 5).await;
        scene.leave(N1).await;
        scene.0.inject(&Fault::Kill(N1));
        scene.0.inject(&Fault::Boot(N1));
        scene.pass(20).await;
        scene.assert_sum(N1, (cart(), 0), 5).await;
    });
}

#[test]
fn state_outlasts_a_lease_that_nobody_else_has_used() {
    on_drivers_with(Settings { mode: Mode::Exclusive, ..WITHOUT_MERGE }, 4, async |scene| {
        scene.pass(10).await;
        let home = scene.start(N1).await;
        scene.assert_sum(home, (cart(), 5), 5).await;
        scene.0.inject(&Fault::Cut(Topology::Isolated));
        scene.pass(20).await;
        assert_eq!(scene.0.sums().len(), 0);
        scene.0.inject(&Fault::Restore(Topology::Isolated));
        scene.pass(30).await;
        scene.assert_sum(home, (cart(), 0), 5).await;
    });
}

#[test]
fn child_moves_on_from_a_node_where_it_cannot_start() {
    on_drivers_with(WITHOUT_MERGE, 4, async |scene| {
        let home = scene.start(N1).await;
        break_starts_on(home);
        let process = scene.process(home);
        scene.0.end_process(&process, Some("a panic"));
        scene.pass(10).await;
        assert_ne!(host_of(&scene.process(home)), home);
        assert_eq!(scene.0.inspect(home, |node| node.broken_kinds().count()).await, 1);
    });
}
