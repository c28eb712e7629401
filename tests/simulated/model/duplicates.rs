//! Duplicates on embedded nodes. `tests/in_memory/conflicts/duplicates.rs` has the same stories for
//! ordinary nodes.

use std::time::Duration;

use ordu_core::{Command, Node};
use ordu_sim::plan::Fault;
use ordu_sim::{N1, N2, N3};
use ordu_world::model::{Request, Subject as _, host_of};

use super::scene::{TIMEOUT, cart, isolation, on_drivers, others, user};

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
                // The node waits a minute for its silent seeds.
                scene.pass(75).await;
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
