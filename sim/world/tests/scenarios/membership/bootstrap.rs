//! How a joining node receives the cluster's state before it becomes ready.

use ordu_core::{ExitReason, RequestError};
use ordu_world::register;

use crate::names::metadata::assert_read;
use crate::*;

/// The number of names on n2. They fill `NAMES / 10` deltas.
const NAMES: usize = 300;

/// The delay of a link with a round trip of nearly a second.
const FAR: Duration = millis(400);

/// Returns a world in which n3 is absent. The journal of n2 takes several delta windows: many
/// names, the last of which is `cart`, and metadata.
fn world_with_large_journal(seed: u64) -> World {
    let small = |_, config: &mut Config| config.tuning.delta_entries_max = 10;
    let mut world = World::builder(seed, 3).absent(N3).configure(small).joined();
    let process = world.spawn(N2);
    register_names(&mut world, &process);
    assert_eq!(world.write_meta(N2, "colour", Some("red"), Replicas::One), Ok(()));
    world.register(N2, "cart", &process).expect("the name is free");
    world.run_until_converged(CONVERGENCE);
    world
}

fn register_names(world: &mut World, process: &ProcessId) {
    for number in 0..NAMES {
        world.register(N2, &format!("name-{number}"), process).expect("the name is free");
    }
}

fn join_far_from_n2(world: &mut World) {
    world.set_link(N2, N3, &delayed(FAR));
    world.start(N3);
    wait(world, LONG, |world| has_joined(world, N3));
}

/// Waits until `host` has joined. It must then be ready `within` the given time.
#[track_caller]
fn wait_until_ready(world: &mut World, host: Host, within: Duration) {
    wait(world, LONG, |world| has_joined(world, host));
    wait(world, within, |world| is_ready(world, host));
}

/// A node that is not ready rejects requests with `NotReady`, since it cannot know yet which names
/// are free. Once ready, it knows all names and all metadata.
#[test]
fn requests_fail_until_node_is_ready() {
    for mut world in seeds(10).map(world_with_large_journal) {
        let children = start_children(&mut world, "ok", 6);
        assert_eq!(world.terminate(N1, children[0]), Ok(()));
        join_far_from_n2(&mut world);

        // The journal of n1 arrives long before that of n2.
        assert!(!is_ready(&world, N3));
        assert_eq!(world.lookup(N3, "cart"), None);
        let start = world.request(N3, start_command(spec("ok")));
        let refused = Reply::Start(Err(RequestError::NotReady.into()));
        assert_eq!(world.reply(start), Some(&refused));
        let stranger = world.lookup(N1, "cart").expect("n1 knows the name").process.clone();
        let key = name("colour");
        let replicas = Replicas::One;
        let delete = Command::WriteMeta { scope: scope(), key, value: None, replicas };
        for command in [register("cart", &stranger, replicas), delete] {
            let write = world.request(N3, command);
            assert_eq!(world.reply(write), Some(&Reply::Write(Err(RequestError::NotReady.into()))));
        }

        wait_until_ready(&mut world, N3, LONG);
        assert!(world.lookup(N3, "cart").is_some());
        let names = (0..NAMES).filter(|n| world.lookup(N3, &format!("name-{n}")).is_some());
        assert_eq!(names.count(), NAMES);
        assert_read(&world, &[N3], "colour", Some("red"));
        assert_eq!(world.children(N3).len(), 5, "the terminated child came back");
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.load(N3), 0, "a child started twice");
    }
}

/// Two nodes that form a cluster together are ready only once they know each other. Otherwise, both
/// would accept the same names and start the same children.
#[test]
fn founders_wait_for_each_other() {
    for seed in seeds(10) {
        let mut world = World::builder(seed, 2).network(delayed(FAR)).build();
        let first_ready = |world: &World| {
            [(N1, N2), (N2, N1)].into_iter().find(|(host, _)| is_ready(world, *host))
        };
        wait(&mut world, LONG, |world| first_ready(world).is_some());
        let (first, other) = first_ready(&world).expect("one of them is ready");
        assert!(world.status(first, other).is_some(), "{first} ignores {other}");
    }
}

/// Children are placed on ready nodes only, so no start waits for a joining node.
#[test]
fn joining_node_receives_no_children() {
    for mut world in seeds(10).map(world_with_large_journal) {
        world.set_link(N2, N3, &delayed(FAR));
        world.start(N3);
        wait(&mut world, LONG, |world| world.status(N1, N3) == Some(MemberStatus::Joining));

        for _ in 0..20 {
            let child = world.start_child(N1, spec("ok")).unwrap().child;
            assert_ne!(home(&world, child), N3);
            assert!(!is_ready(&world, N3), "a start waited for n3");
        }
        wait_until_ready(&mut world, N3, LONG);
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.status(N1, N3), Some(MemberStatus::Alive));
        let before = world.load(N3);
        start_children(&mut world, "ok", 40);
        assert!(before < world.load(N3));
        world.run_until_converged(CONVERGENCE);
    }
}

/// A joining node stops waiting for a member that crashes or becomes unreachable during the
/// transfer.
#[test]
fn joining_node_skips_unreachable_members() {
    for mut world in seeds(10).map(world_with_large_journal) {
        join_far_from_n2(&mut world);
        world.run_for(millis(900));
        assert!(!is_ready(&world, N3));
        match world.seed() % 2 {
            0 => world.crash_machine(N2),
            _ => world.cut_link(N2, N3),
        }
        wait_until_ready(&mut world, N3, secs(7));

        // n1 relayed the writes of n2 before n3 was ready.
        assert_read(&world, &[N3], "colour", Some("red"));
    }
}

/// Returns a world in which n3 has just joined, and has no journal yet.
fn world_with_newcomer(seed: u64) -> World {
    let mut world = world_with_large_journal(seed);
    populate(&mut world, "ok", 6);
    world.set_link(N1, N3, &delayed(FAR));
    join_far_from_n2(&mut world);
    world
}

/// The members freeze during the copy, for much longer than the failure timeout.
#[test]
fn joining_node_waits_for_silent_members() {
    for mut world in seeds(10).map(world_with_newcomer) {
        world.run_for(millis(world.seed() % 4 * 100));
        world.pause(N1);
        world.pause(N2);
        assert!(!world.run_until(5 * LONG, |world| is_ready(world, N3)));
        assert_eq!(world.status(N3, N1), Some(MemberStatus::Down));
        let progress = world.node(N3).and_then(Node::bootstrap_progress).expect("n3 copies");
        assert_eq!(progress.silent(), [N1.id(), N2.id()]);

        world.thaw(N1);
        world.thaw(N2);
        wait_until_ready(&mut world, N3, 2 * LONG);
        assert_eq!(world.children(N3).len(), 6);
        assert!(!reports_missing_state(&world));
        world.run_until_converged(CONVERGENCE + LONG);
    }
}

/// Refused connections do not end the wait. Restarts do, because the state is then gone for good.
#[test]
fn joining_node_reports_a_state_that_has_died() {
    for mut world in seeds(10).map(world_with_newcomer) {
        world.kill(N1);
        world.kill(N2);
        assert!(!world.run_until(5 * LONG, |world| is_ready(world, N3)));

        world.start(N1);
        world.start(N2);
        wait_until_ready(&mut world, N3, 2 * LONG);
        assert!(reports_missing_state(&world));
    }
}

fn reports_missing_state(world: &World) -> bool {
    events_of(world, N3).any(|event| matches!(event, Event::StateMissing { .. }))
}

/// The seeds freeze after their greeting, before they answer the request to join.
#[test]
fn node_that_has_met_a_member_starts_no_cluster() {
    for mut world in clusters_with(10, 2, |builder| builder.absent(N2).network(delayed(FAR))) {
        wait_until_ready(&mut world, N1, LONG);
        let child = world.start_child(N1, spec("ok")).unwrap().child;
        world.start(N2);
        wait(&mut world, LONG, |world| world.status(N2, N1).is_some());
        world.pause(N1);
        assert!(!world.run_until(LONG, |world| is_ready(world, N2)));

        world.thaw(N1);
        wait_until_ready(&mut world, N2, 2 * LONG);
        assert!(world.children(N2).contains_key(&child));
    }
}

/// The first nodes of a cluster have no state to wait for, and no timeout if all seeds answer.
#[test]
fn first_nodes_are_ready_at_once() {
    for seed in seeds(10) {
        let mut alone = World::builder(seed, 3).absent(N2).absent(N3).build();
        wait_until_ready(&mut alone, N1, Duration::ZERO);
        assert_eq!(alone.status(N1, N1), Some(MemberStatus::Alive));
        wait_until_ready(&mut World::builder(seed, 3).build(), N1, secs(1));
    }
}

#[test]
fn joining_node_can_leave() {
    for mut world in seeds(10).map(world_with_large_journal) {
        join_far_from_n2(&mut world);
        assert!(!is_ready(&world, N3));
        let leave = world.request_within(N3, Command::Leave, LONG);
        assert!(!is_ready(&world, N3), "a leave is no copy of the state");
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        assert_eq!(world.exited(N3), Some(&ExitReason::Left));
        world.run_until_converged(CONVERGENCE);
    }
}

/// The others forget a node during a partition. The node then takes a new incarnation and receives
/// their state before it acts.
#[test]
fn forgotten_node_bootstraps_again() {
    let forget = |host, config: &mut Config| {
        config.tuning.delta_entries_max = 10;
        if host != N4 {
            config.forget_after = secs(30);
        }
    };
    for mut world in clusters_with(5, 4, |builder| builder.configure(forget)) {
        world.run_until_converged(CONVERGENCE);
        let before = world.node(N4).and_then(Node::member_id).cloned();
        world.partition(&[N1, N2, N3], &[N4]);
        world.run_for(secs(60));
        let process = world.spawn(N2);
        register_names(&mut world, &process);
        world.set_link(N2, N4, &delayed(FAR));
        world.heal();
        wait(&mut world, LONG * 3, |world| {
            world.node(N4).and_then(Node::member_id) != before.as_ref()
        });
        assert!(!is_ready(&world, N4));
        wait(&mut world, LONG, |world| is_ready(world, N4));
        assert!(world.lookup(N4, "name-299").is_some());
        world.run_until_converged(CONVERGENCE + LONG);
    }
}

/// The only member is frozen while three new nodes find each other.
#[test]
fn new_nodes_wait_for_a_silent_seed() {
    for seed in seeds(10) {
        for (may_create, freeze) in [(true, secs(2)), (false, LONG)] {
            let new = [N2, N3, N4];
            let builder = World::builder(seed, 4).configure(move |host, config| {
                config.may_create_cluster = may_create || host == N1;
            });
            let mut world = builder.absent(N2).absent(N3).absent(N4).joined();
            let child = world.start_child(N1, spec("ok")).unwrap().child;
            world.pause(N1);
            new.iter().for_each(|&host| world.start(host));
            let is_any_ready = |world: &World| new.iter().any(|&host| is_ready(world, host));
            assert!(!world.run_until(freeze, is_any_ready));

            world.thaw(N1);
            for host in new {
                wait_until_ready(&mut world, host, LONG);
                assert!(world.children(host).contains_key(&child));
            }
        }
    }
}

/// n2 meets n1, but gets no `Welcome` before n1 restarts alone, with its wall clock reset. In about
/// half of the seeds, n1 then draws an incarnation below the one that n2 remembers.
#[test]
fn node_joins_through_a_peer_that_restarted_with_a_lower_incarnation() {
    let mut lower = 0;
    for mut world in all_seeds(12).map(|seed| World::new(seed, 3)) {
        let incarnation =
            |world: &World| world.node(N1).unwrap().member_id().unwrap().incarnation();
        let before = incarnation(&world);
        lose(&mut world, N3);
        world.restart(N2);
        wait(&mut world, SHORT, |world| world.status(N2, N1).is_some());
        let is_joining = !has_joined(&world, N2);
        world.cut_link(N1, N2);
        world.set_wall_offset_ms(N1, i64::MIN / 1_000_000);
        world.restart(N1);
        world.run_for(secs(6));
        world.set_wall_offset_ms(N1, 0);
        lower += usize::from(is_joining && incarnation(&world) < before);

        world.heal();
        wait(&mut world, LONG, |world| is_ready(world, N1) && is_ready(world, N2));
        settle(&mut world);
    }
    assert!(0 < lower || all_seeds(12).count() == 1, "no seed has met the case");
}
