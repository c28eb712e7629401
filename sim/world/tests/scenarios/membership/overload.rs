//! Nodes that get too little processor time: they must not make their load worse.

use ordu_core::Time;
use ordu_world::Pace;

use crate::*;

const HOSTS: [Host; 3] = [N1, N2, N3];
const RECOVERY_MAX: Duration = secs(30);

/// A machine on which 4,000 children cost as much as 100,000 do on a sixth of a core.
const SLOW: Pace = Pace::slowed(1).per_output(Duration::from_micros(700)).control_first();

/// Returns three nodes with `count` children, all started through n1. n4 is absent.
fn world_with(seed: u64, count: usize) -> (World, Vec<ChildId>) {
    let mut world = World::builder(seed, 4).absent(N4).joined();
    let children = start_at_once(&mut world, (0..count).map(|_| (N1, spec("ok"))));
    world.run_until_converged(CONVERGENCE);
    (world, children)
}

/// Lets each of the three nodes run in one of six turns, for a minute.
fn starve(world: &mut World, turn: Duration) {
    let end = world.now() + secs(60);
    HOSTS.into_iter().for_each(|host| world.pause(host));
    for host in HOSTS.into_iter().cycle() {
        if end <= world.now() {
            break;
        }
        world.thaw(host);
        world.run_for(turn);
        world.pause(host);
        world.run_for(turn);
    }
    HOSTS.into_iter().for_each(|host| world.thaw(host));
}

/// Returns the nodes that have marked a member as down after `since`.
fn accusers(world: &World, since: Time) -> Vec<Host> {
    let events = world.events().iter().filter(|(at, ..)| since < *at);
    let downs = events.filter(|(.., event)| matches!(event, Event::MemberDown { .. }));
    downs.map(|(_, host, _)| *host).collect()
}

/// Only n1 runs before its first pause, so only n1 cannot know that it is starved.
#[test]
fn starved_nodes_accuse_no_peer() {
    for seed in seeds(2) {
        for turn_ms in [20, 1_000, 5_000] {
            let (mut world, children) = world_with(seed, 300);
            HOSTS.into_iter().for_each(|host| world.set_pace(host, SLOW));
            starve(&mut world, millis(turn_ms));
            let mut accusers = accusers(&world, Time::ZERO);
            accusers.retain(|&host| host != N1 || turn_ms < 3_000);
            assert_eq!(accusers, [], "turns of {turn_ms} ms");

            world.run_until_converged(RECOVERY_MAX);
            assert_eq!(count_processes(&world), children.len(), "turns of {turn_ms} ms");
        }
    }
}

/// Each node runs all children when the split ends. The nodes stay slow while they copy the claims
/// of the others and resolve the conflicts.
#[test]
fn slow_nodes_stay_one_cluster_after_a_split() {
    for seed in seeds(1) {
        let (mut world, children) = world_with(seed, 4_000);
        world.partition(&[N1], &[N2, N3]);
        world.cut_link(N2, N3);
        world.run_for(LONG);
        assert_eq!(count_processes(&world), 3 * children.len());

        HOSTS.into_iter().for_each(|host| world.set_pace(host, SLOW));
        let healed = world.now();
        world.heal();
        world.run_for(secs(60));
        assert_eq!(accusers(&world, healed), []);

        HOSTS.into_iter().for_each(|host| world.set_pace(host, Pace::full()));
        world.run_until_converged(RECOVERY_MAX);
        assert_eq!(count_processes(&world), children.len());
    }
}

/// The heartbeats wait behind all other frames, as in a full queue of a real node.
#[test]
fn nodes_that_fall_behind_accuse_no_peer_if_they_know_their_lag() {
    let accusers_at = |seed, pace| {
        let (mut world, children) = world_with(seed, 1_500);
        world.partition(&[N1], &[N2, N3]);
        world.run_for(LONG);

        HOSTS.into_iter().for_each(|host| world.set_pace(host, pace));
        let healed = world.now();
        world.heal();
        world.run_for(secs(60));
        let accusers = accusers(&world, healed);

        HOSTS.into_iter().for_each(|host| world.set_pace(host, Pace::full()));
        world.run_until_converged(RECOVERY_MAX);
        assert_eq!(count_processes(&world), children.len());
        accusers
    };
    let pace = Pace::per_input(millis(20));
    for seed in seeds(1) {
        assert_eq!(accusers_at(seed, pace.reporting_lag()), []);
        assert_ne!(accusers_at(seed, pace), [], "the overload is too mild to show anything");
    }
}

/// The children of a member that has certainly stopped wait for no pace.
#[test]
fn mass_failover_is_paced_and_stops_when_the_member_returns() {
    let few = |_, config: &mut Config| config.tuning.starts_at_once = 20;
    for mut world in clusters_with(5, 2, |builder| builder.configure(few)) {
        let children = start_at_once(&mut world, (0..400).map(|_| (N1, spec("ok"))));
        world.run_until_converged(CONVERGENCE);

        world.pause(N2);
        wait(&mut world, LONG, |world| world.status(N1, N2) == Some(MemberStatus::Down));
        world.run_for(millis(400));
        world.thaw(N2);
        settle(&mut world);
        let duplicates = count_failovers(&world);
        assert!((20..=20 + 40).contains(&duplicates), "{duplicates} duplicates");
        assert_eq!(count_processes(&world), children.len());

        let lost = world.load(N2);
        world.kill(N2);
        world.run_for(millis(400));
        assert_eq!(count_failovers(&world), duplicates + lost);
    }
}

/// The newcomer is so slow that the journal of n1 takes longer than the failure timeout.
#[test]
fn slow_newcomer_is_ready_only_with_all_children() {
    for seed in seeds(1) {
        let (mut world, children) = world_with(seed, 4_000);
        let started = world.now();
        world.start(N4);
        world.set_pace(N4, Pace::slowed(1).per_output(millis(1)));
        wait(&mut world, RECOVERY_MAX, |world| is_ready(world, N4));
        assert_eq!(world.children(N4).len(), children.len());
        world.run_for(secs(4));
        assert_eq!(accusers(&world, started), []);
    }
}
