//! Children with copies of their state on other members. S49 checks every start.

use std::time::Duration;

use ordu_core::limits::CHUNK_BYTES_MAX;
use ordu_core::placement::Cordon;
use ordu_core::wire::encode;
use ordu_core::wire::message::{CallFailure, Message};
use ordu_core::{Blob, CallError, ChildId, ChildSpec, Command, Copies, Event, StateLoss, Target};
use ordu_sim::{Behaviour, Host, MessageResult, Model as _, N1, N2, N3, World, scope, seeds};

use crate::drift::run_until_voters_grant;
use crate::dropped_messages::dropping_nodes;
use crate::handovers::{Ballast, assert_intact, leave, losses, start_with_copies, total};
use crate::restrictions::set_cordon;
use crate::{CONVERGENCE, LONG, SHORT, home, others};

/// Starts counters that save their state before each reply. The counter `n` has the total `n + 1`.
pub(crate) fn start_copied(world: &mut World, count: u64) -> Vec<ChildId> {
    start_with_copies(world, "counter", count, Some(Copies::BEFORE_EACH_REPLY))
}

/// Returns the machines that keep a copy of the state of `child`, except the one that runs it.
fn holders(world: &World, child: ChildId) -> Vec<Host> {
    let holds = |host: &Host| {
        world.node(*host).is_some_and(|node| node.held_copies().any(|(_, of)| of == child))
    };
    let runs = world.running_child(child);
    world.up().into_iter().filter(holds).filter(|host| !runs.contains(host)).collect()
}

/// Returns the age of the copy and the number of silent members, for each recovery.
fn recoveries(world: &World) -> Vec<(Option<Duration>, usize)> {
    let recovery = |(.., event): &(_, _, Event)| {
        let Event::StateRecovered { age, silent, .. } = event else { return None };
        Some((*age, silent.len()))
    };
    world.events().iter().filter_map(recovery).collect()
}

#[test]
fn states_survive_the_crash_of_each_node_in_turn() {
    for seed in seeds(4) {
        let leased = run_until_voters_grant(World::builder(seed, 3).exclusive(3));
        for mut world in [World::new(seed, 3), leased] {
            let children = start_copied(&mut world, 12);
            for host in [N1, N2, N3] {
                world.crash_machine(host);
                world.run_for(LONG);
                assert_intact(&world, &children);
                world.start(host);
                world.run_for(Duration::from_secs(7));
            }
        }
    }
}

#[test]
fn only_the_successors_keep_copies_until_the_child_ends() {
    for seed in seeds(4) {
        let mut world = World::builder(seed, 5).absent(N2).absent(N3).joined();
        let children =
            start_with_copies(&mut world, "counter", 10, Some(Copies::BEFORE_EACH_REPLY.on(2)));
        world.start(N2);
        world.start(N3);
        world.run_for(LONG);
        assert!(children.iter().any(|&child| holders(&world, child).contains(&N2)), "seed {seed}");
        for &child in &children {
            assert_eq!(holders(&world, child).len(), 2, "seed {seed}");
        }
        let (owner, holder) = (home(&world, children[0]), holders(&world, children[0])[0]);
        world.kill(owner);
        world.kill(holder);
        world.run_for(LONG);
        assert_intact(&world, &children);
        world.terminate(world.up()[0], children[0]).unwrap();
        world.run_for(SHORT);
        assert_eq!(holders(&world, children[0]), [], "seed {seed}");
    }
}

#[test]
fn reply_waits_until_another_member_has_the_copy() {
    for seed in seeds(4) {
        let mut world = World::new(seed, 3);
        let child = start_copied(&mut world, 1)[0];
        let (owner, holder) = (home(&world, child), holders(&world, child)[0]);
        world.crash_machine(holder);
        let call = world.begin_call(owner, Target::Child(scope(), child), Blob::from("4"));
        world.run_for(SHORT);
        assert_eq!(world.result(call), None, "seed {seed}");
        world.run_for(LONG);
        assert_eq!(world.result(call), Some(&MessageResult::Reply(Ok(Blob::from("5")))));
        world.kill(owner);
        world.run_for(LONG + LONG);
        assert_eq!(total(&world, child), 5, "seed {seed}");
    }
}

#[test]
fn failover_reports_the_age_of_the_copy() {
    for seed in seeds(4) {
        let mut world = World::new(seed, 3);
        let copies = Copies::every(Duration::from_secs(2));
        let child = start_with_copies(&mut world, "counter", 1, Some(copies))[0];
        world.run_for(LONG);
        assert_eq!(world.count(N1, "0", 10), Ok(11));
        world.kill(home(&world, child));
        world.run_for(LONG);
        assert_eq!(total(&world, child), 1, "the last message was not saved yet; seed {seed}");
        let [(Some(age), 0)] = recoveries(&world)[..] else { panic!("{:?}", recoveries(&world)) };
        assert!((9..15).contains(&age.as_secs()), "{age:?}; seed {seed}");
    }
}

#[test]
fn failed_process_restarts_from_its_copy() {
    for seed in seeds(4) {
        let mut world = World::new(seed, 2);
        let children = start_copied(&mut world, 1);
        let process = world.find(N1, "0").unwrap();
        world.end_process(&process, Some("it crashed"));
        world.run_for(SHORT);
        assert_intact(&world, &children);
    }
}

#[test]
fn move_carries_a_state_that_is_newer_than_the_copies() {
    for seed in seeds(4) {
        let mut world = World::new(seed, 3);
        let children = start_with_copies(&mut world, "counter", 12, Some(Copies::ON_REQUEST));
        assert_eq!(leave(&mut world, N2), Ok(()), "seed {seed}");
        assert_eq!((losses(&world), recoveries(&world)), (vec![], vec![]), "seed {seed}");
        assert_intact(&world, &children);
    }
}

/// The source never learns that its target has run, and still offers its state to the next target.
#[test]
fn newer_copy_takes_precedence_over_the_state_of_a_move() {
    for seed in seeds(4) {
        let slow = Behaviour::counter().starting_in(Duration::from_millis(400));
        let mut world = World::builder(seed, 4).kind("slow", slow).joined();
        let child = start_with_copies(&mut world, "slow", 1, Some(Copies::BEFORE_EACH_REPLY))[0];
        let source = home(&world, child);
        world.request_within(source, Command::Leave, LONG + LONG);
        world.run_for(Duration::from_millis(100));
        world.pause(source);
        assert!(world.run_until(SHORT, |world| world.runs_of(child).len() == 2), "seed {seed}");
        let target = home(&world, child);
        assert_eq!(world.count(target, "0", 10), Ok(11));
        world.crash_machine(target);
        world.run_for(LONG);
        world.thaw(source);
        world.run_for(LONG);
        assert_eq!(total(&world, child), 11, "seed {seed}");
    }
}

#[test]
fn isolated_lease_holder_answers_nothing_that_is_lost() {
    for seed in seeds(4) {
        let mut world = run_until_voters_grant(World::builder(seed, 3).exclusive(3));
        let child = start_copied(&mut world, 1)[0];
        let owner = home(&world, child);
        let majority = others(&world, owner);
        world.partition_closed(&[owner], &majority);
        let failure = world.count(owner, "0", 100).unwrap_err();
        let is_unsaved = |failure| matches!(failure, CallFailure::NotCopied | CallFailure::Ended);
        assert!(
            matches!(&failure, CallError::Failed { failure, .. } if is_unsaved(failure.clone())),
            "{failure}"
        );
        world.run_for(LONG);
        assert_eq!(world.count(majority[0], "0", 2), Ok(3), "seed {seed}");
        world.heal();
        world.run_for(LONG);
        world.kill(home(&world, child));
        world.run_for(LONG);
        assert_eq!(total(&world, child), 3, "the old owner overwrote nothing; seed {seed}");
    }
}

/// The process of the other side has left a copy with a higher epoch, and has crashed.
#[test]
fn process_replaces_the_copy_of_a_crashed_rival() {
    for seed in seeds(4) {
        let mut world = World::new(seed, 3);
        let child = start_copied(&mut world, 1)[0];
        let owner = home(&world, child);
        let majority = others(&world, owner);
        world.partition(&[owner], &majority);
        world.run_for(LONG);
        assert_eq!(world.count(majority[0], "0", 10), Ok(11), "seed {seed}");
        let rival = *world.running_child(child).iter().find(|host| **host != owner).unwrap();
        let holder = *majority.iter().find(|host| **host != rival).unwrap();
        world.pause(holder);
        world.kill(rival);
        world.heal();
        world.thaw(holder);
        world.run_for(LONG + LONG);
        let sum = world.count(owner, "0", 100).unwrap();
        assert!(sum > 101 || losses(&world) == [StateLoss::Superseded], "{sum}; seed {seed}");
        world.kill(home(&world, child));
        world.run_for(LONG);
        assert_eq!(total(&world, child), sum, "seed {seed}");
    }
}

#[test]
fn child_starts_although_a_member_does_not_answer() {
    for seed in seeds(2) {
        let mute = dropping_nodes(|message| matches!(message, Message::CopyList(_)));
        let mut world = World::builder(seed, 2).machines(mute).joined();
        start_copied(&mut world, 1);
        assert_eq!(recoveries(&world), [(None, 1)], "seed {seed}");
    }
}

#[test]
fn large_copy_travels_in_chunks() {
    for seed in seeds(4) {
        let mut world = World::builder(seed, 3).model::<Ballast>().joined();
        let spec = ChildSpec::new(Ballast::KIND, Blob::from(encode(&(2 * CHUNK_BYTES_MAX + 1))));
        let spec = ChildSpec { copies: Some(Copies::BEFORE_EACH_REPLY), ..spec };
        let child = world.start_child(N1, spec).unwrap().child;
        world.run_until_converged(CONVERGENCE);
        assert_eq!(world.call(N1, Target::Child(scope(), child), ""), Ok(Blob::default()));
        // The holder cannot run the child, so the third node must fetch the copy.
        let (owner, holder) = (home(&world, child), holders(&world, child)[0]);
        set_cordon(&mut world, holder, Some(Cordon::Closed));
        world.kill(owner);
        world.run_for(LONG);
        assert_ne!(home(&world, child), holder);
        assert!(matches!(recoveries(&world)[..], [(Some(_), 0)]), "seed {seed}");
    }
}

/// The owner and one holder are in the minority. They must not confirm a save on their own.
#[test]
fn copies_on_half_of_the_voters_survive_every_split() {
    for seed in seeds(4) {
        let mut world = run_until_voters_grant(World::builder(seed, 5).exclusive(5));
        let copies = Some(Copies::BEFORE_EACH_REPLY.on(2));
        let child = start_with_copies(&mut world, "counter", 1, copies)[0];
        let (owner, holder) = (home(&world, child), holders(&world, child)[0]);
        let mut majority = others(&world, owner);
        majority.retain(|host| *host != holder);
        world.partition_closed(&[owner, holder], &majority);
        assert!(world.count(owner, "0", 100).is_err(), "seed {seed}");
        world.run_for(LONG);
        assert_eq!(world.count(majority[0], "0", 2), Ok(3), "seed {seed}");
    }
}

#[test]
fn copies_of_a_stranded_child_survive_the_restart_of_each_holder() {
    for seed in seeds(4) {
        let builder = World::builder(seed, 3).unsupported(N2, "counter").unsupported(N3, "counter");
        let mut world = builder.joined();
        let children = start_copied(&mut world, 6);
        world.kill(N1);
        for host in [N2, N3, N2] {
            world.run_for(LONG);
            world.restart(host);
        }
        world.run_for(LONG);
        world.start(N1);
        world.run_for(LONG);
        assert_intact(&world, &children);
    }
}
