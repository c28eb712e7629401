//! What has ended stays ended for a member that was forgotten, and a member that is down does not
//! make the others remember each end.

use ordu_core::Restart;
use ordu_core::internal::NodeInternals;

use crate::names::metadata::assert_read;
use crate::*;

const FORGET_AFTER: Duration = secs(60);

fn forgetful_clusters(count: u64) -> impl Iterator<Item = World> {
    clusters_with(count, 3, |builder| forgetting(builder, FORGET_AFTER))
}

fn session(name: &str) -> ChildSpec {
    ChildSpec { restart: Restart::Transient, ..named("counter", name) }
}

/// Waits until the sides have forgotten each other. If `restarts`, `hosts` then restart in turn, so
/// that they know only what the journals say.
fn outlast(world: &mut World, hosts: &[Host], restarts: bool) {
    world.run_for(2 * FORGET_AFTER);
    for &host in hosts.iter().filter(|_| restarts) {
        world.restart(host);
        world.run_for(LONG);
        assert!(is_ready(world, host));
    }
}

/// Leaves out the tombstones, of which a journal keeps a fixed number for a member that is down.
fn journal_bytes(world: &World, host: Host) -> usize {
    let journals = world.node(host).expect("the node runs").journals();
    let entries = journals.flat_map(|(_, journal)| journal.iter());
    entries.map(|(key, _, value)| key.len() + value.len()).sum()
}

#[test]
fn terminated_child_and_its_nested_children_stay_ended() {
    for mut world in forgetful_clusters(12) {
        let parent = start_known(&mut world, N2, cart()).child;
        split(&mut world, &[N2], &[N1, N3]);
        assert_eq!(world.terminate(N3, parent), Ok(()));
        wait(&mut world, LONG, |world| world.running_child(parent) == [N2]);
        world.start_child(N2, ChildSpec { parent: Some(parent), ..spec("ok") }).unwrap();
        let restarts = world.seed() % 2 == 1;
        outlast(&mut world, &[N1, N3], restarts);

        world.heal();
        let is_back =
            |world: &World| [N1, N3].iter().any(|it| world.children(*it).contains_key(&parent));
        assert!(!world.run_until(2 * LONG, is_back), "the terminated child has returned");
        settle(&mut world);
        assert_eq!(count_processes(&world), 0);
    }
}

#[test]
fn deleted_metadata_stays_deleted() {
    for mut world in forgetful_clusters(2) {
        for (host, key) in [(N1, "colour"), (N2, "size")] {
            assert_eq!(world.write_meta(host, key, Some("old"), Replicas::All), Ok(()));
        }
        split(&mut world, &[N2], &[N1, N3]);
        assert_eq!(world.write_meta(N2, "shape", Some("round"), Replicas::One), Ok(()));
        for (key, value) in [("colour", Some("new")), ("colour", None), ("size", None)] {
            assert_eq!(world.write_meta(N3, key, value, Replicas::Two), Ok(()));
        }
        world.run_for(secs(11 * 60));
        assert_eq!(world.node(N3).unwrap().metadata_writes(), 0, "the tombstones are gone");
        let restarts = world.seed() % 2 == 1;
        outlast(&mut world, &[N1, N3], restarts);

        heal_within(&mut world, 3 * LONG);
        world.run_for(LONG);
        for (key, value) in [("colour", None), ("size", None), ("shape", Some("round"))] {
            assert_read(&world, &[N1, N2, N3], key, value);
        }
    }
}

#[test]
fn copy_in_use_outlives_the_idle_one_however_long_the_partition() {
    for is_minority_idle in [true, false] {
        for mut world in forgetful_clusters(8) {
            let (child, home) = place(&mut world, session("session"));
            let majority = isolate(&mut world, home);
            wait(&mut world, LONG, |world| world.running_child(child).len() == 2);
            world.run_for(secs(1));
            let (idle, busy) =
                if is_minority_idle { (home, majority[0]) } else { (majority[0], home) };
            assert_eq!(world.count(busy, "session", 7), Ok(7));
            world.end_process(&world.find(idle, "session").unwrap(), None);
            let restarts = !is_minority_idle && world.seed() % 2 == 1;
            outlast(&mut world, &majority, restarts);

            world.heal();
            world.run_for(2 * LONG);
            settle(&mut world);
            assert_eq!(world.count(idle, "session", 1), Ok(8));
        }
    }
}

/// Finishes and terminations alternate, which would split the ranges if they stayed apart.
#[test]
fn member_that_is_down_makes_no_ended_child_cost_memory() {
    for mut world in clusters(2, 3) {
        populate(&mut world, "ok", 10);
        lose(&mut world, N3);
        let mut bytes_after = |sessions: usize| {
            for number in 0..sessions {
                let started = world.start_child([N1, N2][number % 2], session("session")).unwrap();
                if number % 4 < 2 {
                    assert_eq!(world.terminate(N1, started.child), Ok(()));
                } else {
                    world.end_process(&started.process, None);
                }
                world.run_for(millis(50));
            }
            world.run_for(secs(5));
            journal_bytes(&world, N1)
        };
        let (early, late) = (bytes_after(100), bytes_after(1_000));
        assert!(late < early + 8_000, "{early} bytes have grown to {late}");
        assert_eq!(world.node(N1).unwrap().ended_ranges(), 2, "one for each creator");
    }
}
