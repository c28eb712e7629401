//! Cordons, drains and rollouts.

use std::assert_matches;

use ordu_core::placement::{Cordon, Exclusion};

use crate::children::handovers::{assert_intact, leave, start_counters};
use crate::leases::drift::run_until_voters_grant;
use crate::*;

fn write(world: &mut World, command: Command) -> Result<(), WriteError> {
    let request = world.request(world.up()[0], command);
    let Reply::Write(result) = world.answer(request) else { panic!("expected a write") };
    world.run_for(SHORT);
    result.map(drop)
}

pub(crate) fn set_cordon(world: &mut World, host: Host, cordon: Option<Cordon>) {
    assert_eq!(write(world, Command::SetCordon { node: host.id(), cordon }), Ok(()));
}

fn set_rollout(world: &mut World, percent: Option<u8>) -> Result<(), WriteError> {
    write(world, Command::SetRollout { kind: name("counter"), percent })
}

#[test]
fn cordoned_node_keeps_its_children_and_receives_no_others() {
    for mut world in clusters(4, 3) {
        let children = start_children(&mut world, "ok", 30);
        let load = world.load(N2);
        set_cordon(&mut world, N2, Some(Cordon::Closed));
        start_children(&mut world, "ok", 30);
        lose(&mut world, N3);
        assert_eq!((world.load(N1), world.load(N2)), (60 - load, load));
        let candidates = world.explain(N1, children[0]).unwrap().candidates;
        assert!(candidates.iter().any(|of| of.exclusion == Some(Exclusion::Cordoned)));

        set_cordon(&mut world, N2, None);
        start_children(&mut world, "ok", 30);
        assert!(load < world.load(N2));
        let node = Host::new(9).id();
        let cordon = Some(Cordon::Closed);
        let unknown = write(&mut world, Command::SetCordon { node: node.clone(), cordon });
        assert_eq!(unknown, Err(WriteError::UnknownNode { node }));
    }
}

/// The cordoned node hears of the change later than the node that takes its place, and then sooner.
#[test]
fn child_that_starts_while_a_cordon_changes_starts_once() {
    for mut world in clusters(4, 3) {
        for (host, cordon) in [(N1, Some(Cordon::Closed)), (N2, None)] {
            let start = || Command::Start { scope: scope(), spec: spec("ok") };
            let _ = world.request(host, Command::SetCordon { node: N2.id(), cordon });
            let hosts = [N1, N2, N3].repeat(10);
            let starts = Vec::from_iter(hosts.into_iter().map(|at| world.request(at, start())));
            for request_id in starts {
                assert_matches!(world.answer(request_id), Reply::Start(Ok(_)));
            }
            world.run_for(LONG);
        }
        let is_conflict = |event: &Event| matches!(event, Event::Conflict(_));
        assert!(!world.events().iter().any(|(.., event)| is_conflict(event)));
    }
}

#[test]
fn drain_moves_all_children_that_another_member_can_run() {
    for seed in seeds(4) {
        let builder = || World::builder(seed, 3).unsupported(N1, "echo").unsupported(N3, "echo");
        for mut world in [builder().joined(), run_until_voters_grant(builder().exclusive(3))] {
            let children = start_counters(&mut world, "counter", 20);
            let bound = world.start_child(N1, named("echo", "bound")).unwrap().child;
            world.pause_moves(N1, true);
            set_cordon(&mut world, N2, Some(Cordon::Drained));
            world.run_until_converged(CONVERGENCE);
            assert_eq!((world.load(N2), home(&world, bound)), (1, N2));
            assert_eq!(world.node(N3).unwrap().cordons()[0].children, 1);
            assert_intact(&world, &children);
        }
    }
}

/// Returns a cluster in which only the third node has version 2 of `counter`.
fn with_new_code(seed: u64) -> World {
    let upgrade = |host, config: &mut Config| {
        config.versions.extend((host == N3).then(|| ("counter".into(), 2)));
    };
    World::builder(seed, 3).configure(upgrade).joined()
}

#[test]
fn rollout_moves_a_share_of_the_children_and_back() {
    for mut world in seeds(4).map(with_new_code) {
        let children = start_counters(&mut world, "counter", 60);
        let mut roll_out = |percent| -> Vec<ChildId> {
            assert_eq!(set_rollout(&mut world, Some(percent)), Ok(()));
            world.run_until_converged(CONVERGENCE);
            assert_intact(&world, &children);
            children.iter().copied().filter(|&child| home(&world, child) == N3).collect()
        };
        let none = roll_out(0);
        let some = roll_out(30);
        let more = roll_out(70);
        let all = roll_out(100);
        assert!(none.is_empty() && (1..40).contains(&some.len()), "{}", some.len());
        assert!(some.iter().all(|child| more.contains(child)) && some.len() < more.len());
        assert_eq!((all.len(), roll_out(30)), (60, some));

        assert_eq!(leave(&mut world, N3), Ok(()), "no member has the chosen version any more");
        assert_intact(&world, &children);
        let kind = name("counter");
        assert_eq!(set_rollout(&mut world, Some(50)), Err(WriteError::NoNewVersion { kind }));
        let percent = 101;
        assert_eq!(set_rollout(&mut world, Some(101)), Err(WriteError::BadPercentage { percent }));
    }
}

#[test]
fn rollout_gives_way_while_the_new_code_accepts_no_children() {
    for mut world in seeds(4).map(with_new_code) {
        assert_eq!(set_rollout(&mut world, Some(100)), Ok(()));
        set_cordon(&mut world, N3, Some(Cordon::Closed));
        let children = start_counters(&mut world, "counter", 6);
        assert_intact(&world, &children);
    }
}

#[test]
fn child_without_a_member_is_reported_at_once() {
    for seed in seeds(4) {
        let mut world =
            World::builder(seed, 3).unsupported(N1, "counter").unsupported(N2, "counter").joined();
        let child = world.start_child(N1, named("counter", "new")).unwrap().child;
        world.kill(N3);
        world.run_for(LONG);
        let is_stranded =
            |(.., event): &&(_, _, Event)| matches!(event, Event::ChildStranded { .. });
        assert_eq!(world.events().iter().filter(is_stranded).count(), 1);
        assert_eq!(world.node(N1).unwrap().stranded(scope()), [child]);
        let began = world.now();
        let refusal = world.start_child(N2, named("counter", "new")).unwrap_err();
        assert!(matches!(refusal, StartChildError::NoEligibleMember { .. }), "{refusal}");
        assert_eq!(world.now(), began);
    }
}
