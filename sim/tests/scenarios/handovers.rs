//! Children that take their state along when they move.

use std::cell::Cell;
use std::time::Duration;

use ordu_core::limits::{CHUNK_BYTES_MAX, STATE_BYTES_MAX};
use ordu_core::message::Message;
use ordu_core::placement::Rebalance;
use ordu_core::wire::encode;
use ordu_core::{
    Blob, ChildId, ChildSpec, Command, Copies, Delay, Event, LeaveError, Reply, StartReason,
    StateLoss,
};
use ordu_sim::{Behaviour, Host, Model, N1, N2, N3, Starting, World, WorldBuilder, named, seeds};

use crate::drift::run_until_voters_grant;
use crate::dropped_messages::dropping_nodes;
use crate::{CONVERGENCE, LONG, SHORT, home, start_children};

/// Longer than the time after which a leaving node discards a state.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts `count` counters of `kind`. The counter with the name `n` has the total `n + 1`.
pub(crate) fn start_counters(world: &mut World, kind: &str, count: u64) -> Vec<ChildId> {
    start_with_copies(world, kind, count, None)
}

/// Like [`start_counters`], with these copies of their states.
pub(crate) fn start_with_copies(
    world: &mut World,
    kind: &str,
    count: u64,
    copies: Option<Copies>,
) -> Vec<ChildId> {
    let start = |number: u64| {
        let spec = ChildSpec { copies, ..named(kind, &number.to_string()) };
        world.start_child(N1, spec).expect("the name is free").child
    };
    let children = (0..count).map(start).collect();
    world.run_until_converged(CONVERGENCE);
    for number in 0..count {
        assert_eq!(world.count(N1, &number.to_string(), number + 1), Ok(number + 1));
    }
    children
}

/// Returns the total of `child`, which must run on exactly one machine.
#[track_caller]
pub(crate) fn total(world: &World, child: ChildId) -> u64 {
    let process = world.children(home(world, child))[&child].process.as_ref();
    world.total(process.expect("the child runs")).expect("the process is a counter")
}

/// Asserts that the counters have their totals, and have never run twice at the same time.
#[track_caller]
pub(crate) fn assert_intact(world: &World, children: &[ChildId]) {
    for (&child, expected) in children.iter().zip(1..) {
        assert_eq!(total(world, child), expected, "{child}; seed {}", world.seed());
        let runs = world.runs_of(child);
        assert!(runs.windows(2).all(|pair| !pair[0].overlaps(pair[1])), "{runs:?}");
    }
}

pub(crate) fn leave(world: &mut World, host: Host) -> Result<(), LeaveError> {
    let request = world.request_within(host, Command::Leave, LEAVE_TIMEOUT);
    let Reply::Leave(result) = world.answer(request) else {
        panic!("expected the reply to a leave")
    };
    result
}

/// Starts the leave of the machine that runs `child`. Returns the source and the target.
fn begin_move(world: &mut World, child: ChildId) -> (Host, Host) {
    let source = home(world, child);
    let target =
        Host::of(&world.plan_moves(source, Some(source))[0].to).expect("the node has a machine");
    world.request_within(source, Command::Leave, LEAVE_TIMEOUT);
    (source, target)
}

pub(crate) fn losses(world: &World) -> Vec<StateLoss> {
    let loss = |(.., event): &(_, _, Event)| {
        if let Event::StateLost { reason, .. } = event { Some(*reason) } else { None }
    };
    world.events().iter().filter_map(loss).collect()
}

fn with_rebalancing(builder: WorldBuilder) -> WorldBuilder {
    builder.configure(|_, config| {
        config.rebalance = Rebalance::Active { at_once: 4, stable_for: Duration::from_secs(1) };
    })
}

fn is_chunk(message: &Message) -> bool {
    matches!(message, Message::StateChunk(_))
}

/// B145, with and without leases.
#[test]
fn rolling_restart_keeps_all_states() {
    for seed in seeds(4) {
        let leased = run_until_voters_grant(World::builder(seed, 3).exclusive(3));
        for mut world in [World::new(seed, 3), leased] {
            let children = start_counters(&mut world, "counter", 20);
            for host in [N1, N2, N3] {
                let began = world.now();
                assert_eq!(leave(&mut world, host), Ok(()), "seed {seed}");
                assert!(world.now().since(began) < SHORT, "the leave was slow; seed {seed}");
                assert_intact(&world, &children);
                world.start(host);
                // A restarted voter grants nothing until its earlier promises have expired.
                world.run_for(Duration::from_secs(7));
            }
            world.run_until_converged(CONVERGENCE);
            assert_intact(&world, &children);
        }
    }
}

/// A child can move on before its first source has seen the end of the first move.
#[test]
fn concurrent_leaves_apply_each_state_once() {
    for seed in seeds(16) {
        let mut world = World::new(seed, 3);
        let children = start_counters(&mut world, "counter", 12);
        world.request_within(N1, Command::Leave, LEAVE_TIMEOUT);
        world.run_for(Duration::from_micros(seed % 16 * 300));
        assert_eq!(leave(&mut world, N2), Ok(()), "seed {seed}");
        world.run_for(LONG);
        assert_intact(&world, &children);
    }
}

#[test]
fn rebalancing_carries_state() {
    for seed in seeds(4) {
        let mut world = with_rebalancing(World::builder(seed, 3)).absent(N3).joined();
        let children = start_counters(&mut world, "counter", 30);
        world.start(N3);
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        assert!(0 < world.load(N3), "seed {seed}");
        assert_intact(&world, &children);
    }
}

#[test]
fn next_target_receives_the_state_after_a_target_fails() {
    for seed in seeds(4) {
        let slow = Behaviour::counter().starting_in(Duration::from_secs(1));
        let mut world = World::builder(seed, 4).kind("slow", slow).joined();
        let children = start_counters(&mut world, "slow", 1);
        let (source, target) = begin_move(&mut world, children[0]);
        world.run_for(Duration::from_millis(200));
        assert_eq!(world.explain(source, children[0]).unwrap().delay, Some(Delay::AwaitsState));
        world.kill(target);
        world.run_for(LONG);
        assert_intact(&world, &children);
    }
}

#[test]
fn failed_start_is_repeated_with_the_state() {
    for seed in seeds(4) {
        let flaky = Behaviour { start: Starting::FailsOn([2, 3].into()), ..Behaviour::counter() };
        let mut world = World::builder(seed, 2).kind("flaky", flaky).joined();
        let children = start_counters(&mut world, "flaky", 1);
        let source = home(&world, children[0]);
        assert_eq!(leave(&mut world, source), Ok(()), "seed {seed}");
        assert_intact(&world, &children);
    }
}

#[test]
fn child_starts_without_state_after_its_source_fails() {
    for seed in seeds(4) {
        let mut world = World::builder(seed, 3).machines(dropping_nodes(is_chunk)).joined();
        let child = start_counters(&mut world, "counter", 1)[0];
        let source = home(&world, child);
        world.request_within(source, Command::Leave, LEAVE_TIMEOUT);
        world.run_for(SHORT);
        assert_eq!(world.running_child(child), [], "the child waits for its state; seed {seed}");
        world.kill(source);
        world.run_for(LONG);
        assert_eq!(total(&world, child), 0, "seed {seed}");
    }
}

#[test]
fn child_returns_if_its_state_does_not_arrive() {
    for seed in seeds(4) {
        let builder = with_rebalancing(World::builder(seed, 2)).machines(dropping_nodes(is_chunk));
        let mut world = builder.absent(N2).joined();
        world.run_for(LONG);
        let children = start_counters(&mut world, "counter", 20);
        world.start(N2);
        world.run_for(LONG);
        world.pause_moves(N1, true);
        world.run_for(LONG);
        assert!(children.len() < world.runs().len(), "no child tried to move; seed {seed}");
        assert_eq!(world.load(N2), 0, "seed {seed}");
        assert_intact(&world, &children);
    }
}

#[test]
fn returned_child_moves_again_when_its_state_can_arrive() {
    for seed in seeds(4) {
        let builder = with_rebalancing(with_unreliable_chunks(World::builder(seed, 2)));
        let mut world = builder.absent(N2).joined();
        world.run_for(LONG);
        let children = start_counters(&mut world, "counter", 4);
        DROPS_CHUNKS.set(true);
        world.start(N2);
        world.run_for(LONG);
        DROPS_CHUNKS.set(false);
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        assert_intact(&world, &children);
    }
}

#[test]
fn leave_reports_states_that_do_not_arrive() {
    for seed in seeds(4) {
        let mut world = World::builder(seed, 2).machines(dropping_nodes(is_chunk)).joined();
        let child = start_counters(&mut world, "counter", 1)[0];
        let source = home(&world, child);
        assert_eq!(leave(&mut world, source), Err(LeaveError::StateLost { children: 1 }));
        assert_eq!((losses(&world), total(&world, child)), (vec![StateLoss::TimedOut], 0));
    }
}

#[test]
fn state_waits_behind_slow_starts_of_other_children() {
    for seed in seeds(8) {
        let slow = Behaviour::ok().starting_in(Duration::from_secs(2));
        let builder = World::builder(seed, 2).kind("slow", slow).absent(N2);
        let mut world = builder.configure(|_, config| config.starts_at_once = 1).joined();
        world.run_for(LONG);
        start_children(&mut world, "slow", 10);
        let children = start_counters(&mut world, "counter", 1);
        world.start(N2);
        assert!(world.run_until(LONG, World::all_know_each_other));
        assert_eq!(leave(&mut world, N1), Ok(()), "seed {seed}");
        assert_intact(&world, &children);
    }
}

#[test]
fn last_member_leaves_at_once() {
    for seed in seeds(1) {
        let mut world = World::new(seed, 1);
        start_counters(&mut world, "counter", 1);
        let began = world.now();
        assert_eq!(leave(&mut world, N1), Ok(()));
        assert!(world.now().since(began) < SHORT);
        assert_eq!(losses(&world), [StateLoss::NoEligibleMember]);
    }
}

/// The other members relay the journals, but not the state.
#[test]
fn child_avoids_a_target_that_cannot_reach_its_source() {
    for seed in seeds(4) {
        // The source leaves, and the target keeps its grant to the source until that expires. With
        // three voters, no majority would be left to renew the next lease in time.
        let leased = run_until_voters_grant(World::builder(seed, 5).exclusive(5));
        for mut world in [World::new(seed, 3), leased] {
            let children = start_counters(&mut world, "counter", 1);
            let (source, target) = begin_move(&mut world, children[0]);
            world.cut_link(source, target);
            world.run_for(LONG);
            assert_ne!(home(&world, children[0]), target, "seed {seed}");
            assert_intact(&world, &children);
        }
    }
}

thread_local! {
    static DROPS_CHUNKS: Cell<bool> = const { Cell::new(false) };
}

fn with_unreliable_chunks(builder: WorldBuilder) -> WorldBuilder {
    builder.machines(dropping_nodes(|message| DROPS_CHUNKS.get() && is_chunk(message)))
}

/// Moves a counter with the total 1, and withholds this state until the counter has counted to 10
/// on its next node.
fn move_with_late_state(world: &mut World) -> ChildId {
    let child = start_counters(world, "counter", 1)[0];
    let source = home(world, child);
    DROPS_CHUNKS.set(true);
    world.request_within(source, Command::Leave, LEAVE_TIMEOUT);
    assert!(world.run_until(LONG, |world| world.runs_of(child).len() == 2));
    assert_eq!(world.count(home(world, child), "0", 10), Ok(10), "seed {}", world.seed());
    DROPS_CHUNKS.set(false);
    world.run_for(LONG);
    child
}

#[test]
fn late_state_is_merged() {
    for seed in seeds(4) {
        let mut world = with_unreliable_chunks(World::builder(seed, 3)).joined();
        let child = move_with_late_state(&mut world);
        assert_eq!((losses(&world), total(&world, child)), (vec![], 11), "seed {seed}");
    }
}

#[test]
fn late_state_does_not_change_a_later_lease_holder() {
    for seed in seeds(4) {
        let builder = with_unreliable_chunks(World::builder(seed, 3).exclusive(3));
        let mut world = run_until_voters_grant(builder);
        let child = move_with_late_state(&mut world);
        assert_eq!((losses(&world), total(&world, child)), (vec![StateLoss::LaterLease], 10));
    }
}

/// A process with a state of a given length. S48 checks the content.
pub(crate) struct Ballast(Vec<u8>);

impl Model for Ballast {
    const KIND: &'static str = "sized";
    type Args = usize;
    type Message = ();
    type Reply = ();

    fn start(bytes: usize, state: Option<&[u8]>) -> Result<Self, String> {
        let fresh = || Vec::from_iter(0..251).repeat(bytes / 251 + 1)[..bytes].to_vec();
        Ok(Self(state.map_or_else(fresh, <[u8]>::to_vec)))
    }

    fn handle(&mut self, (): ()) {}

    fn state(&self) -> Option<Vec<u8>> {
        Some(self.0.clone())
    }
}

#[test]
fn states_move_in_chunks_up_to_the_limit() {
    for seed in seeds(1) {
        let mut world = World::builder(seed, 2).model::<Ballast>().absent(N2).joined();
        world.run_for(LONG);
        let (max, bytes) = (STATE_BYTES_MAX, STATE_BYTES_MAX + 1);
        let lengths = [0, 1, CHUNK_BYTES_MAX, CHUNK_BYTES_MAX + 1, max, bytes];
        let children = lengths.map(|length| {
            let spec = ChildSpec::new(Ballast::KIND, Blob::from(encode(&length)));
            world.start_child(N1, spec).unwrap().child
        });
        world.start(N2);
        assert!(world.run_until(LONG, World::all_know_each_other));
        assert_eq!(leave(&mut world, N1), Err(LeaveError::StateLost { children: 1 }));
        assert_eq!(losses(&world), [StateLoss::TooLarge { bytes, max }]);
        let is_move = |(.., event): &&(_, _, Event)| matches!(event, Event::StateMoved { .. });
        assert_eq!(world.events().iter().filter(is_move).count(), lengths.len() - 1);
        for child in children {
            assert_eq!(world.runs_of(child)[1].reason, Some(StartReason::Moved));
        }
    }
}
