//! The age of members, and the quorum rule that keeps the side of the oldest one running.

use std::time::Duration;

use ordu_core::{Domain, MemberStatus, Mode, Quorum, Stamp, StopReason};
use ordu_sim::{Host, N1, N2, N3, N4, N5, World, scope, seeds};

use crate::{CONVERGENCE, LONG, start_children};

/// How long a node on a LAN takes at most to detect a split, and to stop its children.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The rule with each behaviour of an isolated oldest member.
const RULES: [Quorum; 2] =
    [Quorum::KeepOldest { down_if_alone: true }, Quorum::KeepOldest { down_if_alone: false }];

/// Returns a converged cluster with children under the rule `quorum`, and its members, the oldest
/// first.
fn world(seed: u64, quorum: Quorum, children: usize) -> (World, Vec<Host>) {
    let mut world = World::builder(seed, 5)
        .configure(move |_, config| {
            config.modes.insert(Domain::Supervisor(scope()), Mode::Stopping(quorum));
        })
        .joined();
    start_children(&mut world, "ok", children);
    world.run_until_converged(CONVERGENCE);
    let by_age = by_age(&world, N1);
    (world, by_age)
}

/// Returns when `host` joined, in the view of `reader`.
fn joined(world: &World, reader: Host, host: Host) -> Option<Stamp> {
    world.members(reader).get(&host.id()).and_then(|member| member.joined)
}

/// Returns the members in the view of `reader`, the oldest first.
fn by_age(world: &World, reader: Host) -> Vec<Host> {
    let mut hosts = vec![N1, N2, N3, N4, N5];
    hosts.sort_by_key(|&host| (joined(world, reader, host), host.id()));
    hosts
}

/// Returns how many children run on `hosts`.
fn load(world: &World, hosts: &[Host]) -> usize {
    hosts.iter().map(|&host| world.load(host)).sum()
}

/// Each incarnation writes its join time once, and all nodes read the same. A member is younger
/// than all that it finds when it joins or restarts, whatever its clock says.
#[test]
fn later_member_is_younger_despite_late_clock() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 4);
        world.kill(N4);
        world.set_wall_offset_ms(N4, -3_600_000);
        let all_have_joined =
            |world: &World| [N1, N2, N3].iter().all(|&host| joined(world, N1, host).is_some());
        assert!(world.run_until(LONG, all_have_joined), "seed {seed}");
        let before = [N1, N2, N3].map(|host| joined(&world, N1, host));
        world.start(N4);
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        for reader in [N1, N2, N3, N4] {
            let now = [N1, N2, N3].map(|host| joined(&world, reader, host));
            assert_eq!(now, before, "{reader}, seed {seed}");
            let last = joined(&world, reader, N4);
            assert!(before.iter().all(|first| *first < last), "{last:?}, seed {seed}");
        }

        world.kill(N1);
        world.run_for(Duration::from_secs(1));
        world.start(N1);
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        assert!(
            joined(&world, N2, N4) < joined(&world, N2, N1),
            "the restarted node is not the youngest, seed {seed}"
        );
    }
}

/// The oldest member and one other run all children, although they are the minority. The other
/// three stop theirs. After the heal each child runs once.
#[test]
fn side_of_oldest_member_keeps_running() {
    for seed in seeds(5) {
        for quorum in RULES {
            let (mut world, by_age) = world(seed, quorum, 20);
            let (on, off) = ([by_age[0], by_age[4]], [by_age[1], by_age[2], by_age[3]]);
            let moved = load(&world, &off);
            world.partition(&on, &off);
            let stopped = world.run_until(STOP_TIMEOUT, |world| load(world, &off) == 0);
            assert!(stopped, "{quorum:?}, seed {seed}: {}", world.tail());
            for run in world.runs().iter().filter(|run| off.contains(&run.host)) {
                assert_eq!(run.stop, Some(StopReason::NoQuorum), "{quorum:?}, seed {seed}");
            }
            world.run_for(LONG);
            assert_eq!(load(&world, &on), 20, "{quorum:?}, seed {seed}");
            assert_eq!(load(&world, &off), 0, "{quorum:?}, seed {seed}");

            world.heal();
            world.run_for(LONG);
            world.run_until_converged(CONVERGENCE);
            assert_eq!(load(&world, &by_age), 20, "{quorum:?}, seed {seed}");
            assert_eq!(world.runs().len(), 20 + moved, "unexpected number of starts");
        }
    }
}

/// With `down_if_alone` an isolated oldest member stops, and the others continue. Without it the
/// oldest continues, and the others stop.
#[test]
fn isolated_oldest_member_follows_its_rule() {
    for seed in seeds(5) {
        for quorum in RULES {
            let (mut world, by_age) = world(seed, quorum, 20);
            let (oldest, others) = by_age.split_at(1);
            world.partition(oldest, others);
            world.run_for(STOP_TIMEOUT + LONG);
            let loads = (load(&world, oldest), load(&world, others));
            let gives_way = quorum == Quorum::KeepOldest { down_if_alone: true };
            let expected = if gives_way { (0, 20) } else { (20, 0) };
            assert_eq!(loads, expected, "{quorum:?}, seed {seed}");
            world.heal();
            world.run_for(LONG);
            world.run_until_converged(CONVERGENCE);
            assert_eq!(load(&world, &by_age), 20, "{quorum:?}, seed {seed}");
        }
    }
}

/// After the oldest member has died, the others continue only with `down_if_alone`, and only until
/// a second one dies. When the oldest returns it is the youngest, and the next one is the oldest.
#[test]
fn down_if_alone_survives_death_of_oldest_member() {
    for seed in seeds(5) {
        for quorum in RULES {
            let (mut world, by_age) = world(seed, quorum, 20);
            let (oldest, others) = (by_age[0], &by_age[1..]);
            world.kill(oldest);
            world.run_for(LONG + STOP_TIMEOUT);
            let gives_way = quorum == Quorum::KeepOldest { down_if_alone: true };
            let expected = if gives_way { 20 } else { 0 };
            assert_eq!(load(&world, others), expected, "{quorum:?}, seed {seed}");

            let second = others[3];
            world.kill(second);
            world.run_for(LONG + STOP_TIMEOUT);
            assert_eq!(load(&world, &others[..3]), 0, "{quorum:?}, seed {seed}");

            world.start(oldest);
            world.run_for(LONG + STOP_TIMEOUT);
            assert_eq!(oldest_of(&world, others[0], &[others[0], oldest]), others[0]);
            let mut up = others[..3].to_vec();
            up.push(oldest);
            assert_eq!(load(&world, &up), 20, "{quorum:?}, seed {seed}: {}", world.tail());
            assert_eq!(world.status(others[0], second), Some(MemberStatus::Down), "seed {seed}");
        }
    }
}

/// Returns the oldest of `hosts`, in the view of `reader`.
fn oldest_of(world: &World, reader: Host, hosts: &[Host]) -> Host {
    let by_age = by_age(world, reader);
    by_age.into_iter().find(|host| hosts.contains(host)).expect("the view contains the hosts")
}

/// Other members relay heartbeats around the cut link.
#[test]
fn cut_link_of_oldest_member_stops_no_children() {
    for seed in seeds(3) {
        for quorum in RULES {
            let (mut world, by_age) = world(seed, quorum, 15);
            world.cut_link(by_age[0], by_age[1]);
            world.break_session(by_age[0], by_age[1]);
            world.run_for(Duration::from_secs(60));
            assert_eq!(world.runs().len(), 15, "{quorum:?}, seed {seed}");
            world.heal();
            world.run_for(LONG);
            world.run_until_converged(CONVERGENCE);
        }
    }
}
