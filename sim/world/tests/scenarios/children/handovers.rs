//! Children that take their state along when they move.

use std::cell::Cell;

use ordu_core::internal::NodeInternals;
use ordu_core::internal::message::Message;
use ordu_core::limits::CHUNK_BYTES_MAX;
use ordu_core::placement::Cordon;
use ordu_core::quorum::Quorum;
use ordu_core::{Budget, LeaveError, Mode, Restart, StartDelay, StateLoss, Voters};
use ordu_world::{Replies, Starting};

use crate::leases::drift::run_until_voters_grant;
use crate::simulator::altered::dropping_nodes;
use crate::*;

/// The default timeout of a leave.
const LEAVE_TIMEOUT: Duration = secs(30);

/// Starts `count` counters of `kind`. The counter with the name `n` has the total `n + 1`.
pub(crate) fn start_counters(world: &mut World, kind: &str, count: u64) -> Vec<ChildId> {
    let start = |number: u64| {
        world.start_child(N1, named(kind, &number.to_string())).expect("the name is free").child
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
fn total(world: &World, child: ChildId) -> u64 {
    let process = world.children(home(world, child))[&child].process.as_ref();
    world.total(process.expect("the child runs")).expect("the process is a counter")
}

/// Asserts that the counters have their totals, and have never run twice at the same time.
#[track_caller]
pub(crate) fn assert_intact(world: &World, children: &[ChildId]) {
    for (&child, expected) in children.iter().zip(1..) {
        assert_eq!(total(world, child), expected, "{child}");
        let runs = world.runs_of(child);
        assert!(runs.windows(2).all(|pair| !pair[0].overlaps(pair[1])), "{runs:?}");
    }
}

fn begin_leave(world: &mut World, host: Host) -> RequestHandle {
    world.request_within(host, Command::Leave, LEAVE_TIMEOUT)
}

pub(crate) fn leave(world: &mut World, host: Host) -> Result<(), LeaveError> {
    let request = begin_leave(world, host);
    let Reply::Leave(result) = world.answer(request) else { panic!("expected a leave") };
    result
}

/// Starts the leave of the machine that runs `child`. Returns the source and the target.
fn begin_move(world: &mut World, child: ChildId) -> (Host, Host) {
    let source = home(world, child);
    let target =
        Host::of(&world.plan_moves(source, Some(source))[0].to).expect("the node has a machine");
    begin_leave(world, source);
    (source, target)
}

pub(crate) fn losses(world: &World) -> Vec<StateLoss> {
    let loss = |(.., event): &(_, _, Event)| {
        if let Event::StateLost { reason, .. } = event { Some(*reason) } else { None }
    };
    world.events().iter().filter_map(loss).collect()
}

fn with_rebalancing(builder: WorldBuilder) -> WorldBuilder {
    builder.configure(|_, config| rebalance(config, 4, secs(1)))
}

/// Returns a world that has run for a while without n2.
fn before_n2_starts(builder: WorldBuilder) -> World {
    let mut world = builder.absent(N2).joined();
    world.run_for(LONG);
    world
}

fn is_chunk(message: &Message) -> bool {
    matches!(message, Message::StateChunk(_))
}

/// Each node leaves and returns in turn, with and without leases, and no state is lost.
///
/// Covers B145 in `tests/BEHAVIOURS.md`.
#[test]
fn rolling_restart_keeps_all_states() {
    for seed in seeds(4) {
        let leased = run_until_voters_grant(World::builder(seed, 3).exclusive(3));
        for mut world in [World::new(seed, 3), leased] {
            let children = start_counters(&mut world, "counter", 20);
            for host in [N1, N2, N3] {
                assert_eq!(in_less_than(&mut world, SHORT, |world| leave(world, host)), Ok(()));
                assert_intact(&world, &children);
                world.start(host);
                // A restarted voter grants nothing until its earlier promises have expired.
                world.run_for(secs(7));
            }
            world.run_until_converged(CONVERGENCE);
            assert_intact(&world, &children);
        }
    }
}

/// A child can move on before its first source has seen the end of the first move.
#[test]
fn concurrent_leaves_apply_each_state_once() {
    for mut world in clusters(16, 3) {
        let children = start_counters(&mut world, "counter", 12);
        begin_leave(&mut world, N1);
        world.run_for(Duration::from_micros(world.seed() % 16 * 300));
        assert_eq!(leave(&mut world, N2), Ok(()));
        world.run_for(LONG);
        assert_intact(&world, &children);
    }
}

#[test]
fn next_target_receives_the_state_after_a_target_fails() {
    let slow = Behaviour::counter().starting_in(secs(1));
    for mut world in clusters_with(4, 4, |builder| builder.kind("slow", slow.clone())) {
        let children = start_counters(&mut world, "slow", 1);
        let (source, target) = begin_move(&mut world, children[0]);
        world.run_for(millis(200));
        assert_eq!(
            world.explain(source, children[0]).unwrap().delay,
            Some(StartDelay::AwaitsState)
        );
        lose(&mut world, target);
        assert_intact(&world, &children);
    }
}

/// Starts the counter `0` with the total 1. Its starts from the second to `last_failure` fail.
fn failing_counter(seed: u64, last_failure: u64, budget: Option<Budget>) -> (World, ChildId) {
    let start = Starting::FailsOn((2..=last_failure).collect());
    let flaky = Behaviour { start, ..Behaviour::counter() };
    let mut world = World::builder(seed, 3).kind("flaky", flaky).joined();
    let spec = ChildSpec { budget, ..named("flaky", "0") };
    let child = world.start_child(N1, spec).expect("the name is free").child;
    assert_eq!(world.count(N1, "0", 1), Ok(1));
    world.run_until_converged(CONVERGENCE);
    (world, child)
}

fn holders(world: &World) -> Vec<Host> {
    let keeps = |host: &Host| world.node(*host).is_some_and(|of| 0 < of.kept_states().count());
    world.up().into_iter().filter(keeps).collect()
}

#[test]
fn unread_state_of_a_failing_child_moves_with_a_leave_and_a_drain() {
    for seed in seeds(4) {
        let (mut world, child) = failing_counter(seed, 14, None);
        let source = home(&world, child);
        assert_eq!(leave(&mut world, source), Ok(()));
        let [holder] = holders(&world)[..] else { panic!("not one holder") };
        let cordon = Some(Cordon::Drained);
        world.request(holder, Command::SetCordon { node: holder.id(), cordon });
        world.run_for(secs(4));
        assert_eq!(world.running_child(child), []);
        assert_eq!(holders(&world), others(&world, holder));
        wait(&mut world, 20 * LONG, |world| !world.running_child(child).is_empty());
        world.run_until_converged(CONVERGENCE);
        assert_eq!((total(&world, child), losses(&world)), (1, vec![]));
    }
}

#[test]
fn unread_state_of_a_quarantined_child_moves_with_each_leave() {
    for seed in seeds(4) {
        let budget = Budget { failures: 0, nodes: 2, ..Budget::default() };
        let (mut world, child) = failing_counter(seed, 3, Some(budget));
        let source = home(&world, child);
        let rest = others(&world, home(&world, child));
        assert_eq!(leave(&mut world, source), Ok(()));
        world.start(source);
        world.run_for(LONG);
        assert_eq!(world.running_child(child), []);
        for host in rest {
            assert_eq!(leave(&mut world, host), Ok(()));
        }
        world.run_until_converged(CONVERGENCE);
        assert_eq!((total(&world, child), losses(&world)), (1, vec![]));
    }
}

/// The winner crashes before the merge, and the loser fails to resume.
#[test]
fn node_that_gives_up_a_child_offers_its_state() {
    let drops = |message: &Message| matches!(message, Message::LoserState(_));
    for seed in seeds(4) {
        let flaky = Behaviour { start: Starting::FailsOn([3].into()), ..Behaviour::counter() };
        let builder = World::builder(seed, 3).kind("flaky", flaky);
        let mut world = builder.machines(dropping_nodes(drops)).joined();
        let budget = Some(Budget { failures: 0, ..Budget::default() });
        let spec = ChildSpec { budget, ..named("flaky", "0") };
        let (child, first) = place(&mut world, spec);
        let rest = others(&world, first);
        split(&mut world, &[first], &rest);
        for host in [first, rest[0]] {
            assert_eq!(world.count(host, "0", 1), Ok(1));
        }
        world.heal();
        world.run_for(LONG);
        world.kill(home(&world, child));
        world.run_for(LONG);
        assert_eq!((total(&world, child), losses(&world)), (1, vec![]));
    }
}

#[test]
fn child_starts_without_state_after_its_source_fails() {
    for mut world in clusters_with(4, 3, |builder| builder.machines(dropping_nodes(is_chunk))) {
        let child = start_counters(&mut world, "counter", 1)[0];
        let source = home(&world, child);
        begin_leave(&mut world, source);
        world.run_for(SHORT);
        assert_eq!(world.running_child(child), [], "the child waits for its state");
        lose(&mut world, source);
        assert_eq!(total(&world, child), 0);
    }
}

#[test]
fn child_returns_if_its_state_does_not_arrive() {
    for seed in seeds(4) {
        let builder = with_rebalancing(World::builder(seed, 2)).machines(dropping_nodes(is_chunk));
        let mut world = before_n2_starts(builder);
        let children = start_counters(&mut world, "counter", 20);
        world.start(N2);
        world.run_for(LONG);
        world.pause_moves(N1, true);
        world.run_for(LONG);
        assert!(children.len() < world.runs().len(), "no child tried to move");
        assert_eq!(world.load(N2), 0);
        assert_intact(&world, &children);
    }
}

#[test]
fn returned_child_moves_again_when_its_state_can_arrive() {
    for seed in seeds(4) {
        let builder = with_rebalancing(with_unreliable_chunks(World::builder(seed, 2)));
        let mut world = before_n2_starts(builder);
        let children = start_counters(&mut world, "counter", 4);
        DROPS_STATES.set(true);
        world.start(N2);
        world.run_for(LONG);
        DROPS_STATES.set(false);
        settle(&mut world);
        assert_intact(&world, &children);
    }
}

#[test]
fn leave_reports_states_that_do_not_arrive() {
    for mut world in clusters_with(4, 2, |builder| builder.machines(dropping_nodes(is_chunk))) {
        let child = start_counters(&mut world, "counter", 1)[0];
        let source = home(&world, child);
        let began = world.now();
        assert_eq!(leave(&mut world, source), Err(LeaveError::StateLost { children: 1 }));
        assert!((27..30).contains(&world.now().since(began).as_secs()));
        world.run_for(LONG);
        assert_eq!((losses(&world), total(&world, child)), (vec![StateLoss::TimedOut], 0));
    }
}

#[test]
fn state_waits_behind_slow_starts_of_other_children() {
    for seed in seeds(8) {
        let slow = Behaviour::ok().starting_in(secs(2));
        let serial = |_, config: &mut Config| config.tuning.starts_at_once = 1;
        let builder = World::builder(seed, 2).kind("slow", slow).configure(serial);
        let mut world = before_n2_starts(builder);
        start_children(&mut world, "slow", 10);
        let children = start_counters(&mut world, "counter", 1);
        world.start(N2);
        wait(&mut world, LONG, World::all_know_each_other);
        assert_eq!(leave(&mut world, N1), Ok(()));
        assert_intact(&world, &children);
    }
}

#[test]
fn last_member_leaves_at_once() {
    for mut world in clusters(1, 1) {
        start_counters(&mut world, "counter", 1);
        let left = in_less_than(&mut world, SHORT, |world| leave(world, N1));
        assert_eq!(left, Err(LeaveError::StateLost { children: 1 }));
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
            assert_ne!(home(&world, children[0]), target);
            assert_intact(&world, &children);
        }
    }
}

thread_local! {
/// Whether the nodes of this test drop the messages that carry states.
static DROPS_STATES: Cell<bool> = const { Cell::new(false) };
}

fn with_unreliable_chunks(builder: WorldBuilder) -> WorldBuilder {
    builder.machines(dropping_nodes(|message| DROPS_STATES.get() && is_chunk(message)))
}

#[test]
fn child_waits_for_a_stalled_state_while_its_source_is_up() {
    for mut world in clusters_with(4, 3, with_unreliable_chunks) {
        let children = start_counters(&mut world, "counter", 1);
        DROPS_STATES.set(true);
        let source = home(&world, children[0]);
        let request = begin_leave(&mut world, source);
        world.run_for(secs(20));
        assert_eq!(world.running_child(children[0]), []);
        DROPS_STATES.set(false);
        assert_eq!(world.answer(request), Reply::Leave(Ok(())));
        assert_intact(&world, &children);
    }
}

#[test]
fn another_member_holds_the_states_until_a_node_can_run_their_children() {
    for mut world in clusters_with(4, 3, |builder| builder.unsupported(N2, "counter").absent(N3)) {
        world.run_for(LONG);
        let children = start_counters(&mut world, "counter", 3);
        assert_eq!(world.leave(N1), Ok(()));
        world.run_for(secs(60));
        world.start(N3);
        settle(&mut world);
        assert_intact(&world, &children);
    }
}

/// The whole leave takes longer than its timeout.
#[test]
fn leave_moves_few_children_at_once_for_as_long_as_it_makes_progress() {
    for seed in seeds(4) {
        let slow = Behaviour::counter().stopping_in(secs(4));
        let builder = World::builder(seed, 2).kind("slow", slow);
        let mut world =
            before_n2_starts(builder.configure(|_, config| config.max_concurrent_moves = 2));
        let children = start_counters(&mut world, "slow", 20);
        world.start(N2);
        wait(&mut world, LONG, World::all_know_each_other);
        let request = begin_leave(&mut world, N1);
        world.run_for(secs(5));
        assert_eq!(world.runs().iter().filter(|run| run.stop.is_some()).count(), 4);
        assert_eq!(world.count(N2, "19", 0), Ok(20), "the last child answers");
        assert_eq!(world.answer(request), Reply::Leave(Ok(())));
        assert_intact(&world, &children);
    }
}

#[test]
fn leave_reports_a_process_that_outlasts_its_deadline() {
    let stuck = Behaviour::counter().stopping_in(LEAVE_TIMEOUT);
    for mut world in clusters_with(2, 2, |builder| builder.kind("stuck", stuck.clone())) {
        let child = start_counters(&mut world, "stuck", 1)[0];
        let source = home(&world, child);
        assert_eq!(leave(&mut world, source), Err(LeaveError::StateLost { children: 1 }));
        assert_eq!(losses(&world), [StateLoss::TimedOut]);
    }
}

/// The node leaves between the stop of its loser and the merge.
#[test]
fn leave_waits_until_its_loser_is_merged() {
    let drops = |message: &Message| DROPS_STATES.get() && matches!(message, Message::LoserState(_));
    for mut world in clusters_with(4, 2, |builder| builder.machines(dropping_nodes(drops))) {
        split(&mut world, &[N1], &[N2]);
        for host in [N1, N2] {
            world.start_child(host, named("counter", "0")).unwrap();
            assert_eq!(world.count(host, "0", 1), Ok(1));
        }
        DROPS_STATES.set(true);
        world.heal();
        world.run_for(LONG);
        let loser = world.runs().iter().find(|run| run.ended.is_some()).unwrap().host;
        let request = begin_leave(&mut world, loser);
        world.run_for(SHORT);
        DROPS_STATES.set(false);
        assert_eq!(world.answer(request), Reply::Leave(Ok(())));
        assert_eq!(world.count(others(&world, loser)[0], "0", 0), Ok(2));
    }
}

#[test]
fn state_outlives_a_lost_quorum() {
    for seed in seeds(4) {
        let builder = World::builder(seed, 2).configure(|_, config| {
            config.modes.insert(scope(), Mode::Quorum(Quorum::Voters));
            config.voters = Some(Voters::new([N1.id(), N2.id()]));
        });
        let mut world = builder.joined();
        let children = start_counters(&mut world, "counter", 4);
        split(&mut world, &[N1], &[N2]);
        assert_eq!(world.running_child(children[0]), []);
        heal(&mut world);
        assert_intact(&world, &children);
    }
}

/// Stops a counter with the total 1 for a move, and cuts its source off until the counter has
/// counted to 10 on its next node.
fn move_with_late_state(world: &mut World) -> ChildId {
    let child = start_counters(world, "counter", 1)[0];
    let source = home(world, child);
    DROPS_STATES.set(true);
    world.request_within(source, Command::Leave, 4 * LEAVE_TIMEOUT);
    world.run_for(SHORT);
    isolate(world, source);
    wait(world, LONG, |world| world.runs_of(child).len() == 2);
    assert_eq!(world.count(home(world, child), "0", 10), Ok(10));
    DROPS_STATES.set(false);
    world.heal();
    world.run_for(LONG);
    child
}

#[test]
fn late_state_is_merged() {
    for mut world in clusters_with(4, 3, with_unreliable_chunks) {
        let child = move_with_late_state(&mut world);
        assert_eq!((losses(&world), total(&world, child)), (vec![], 11));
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

/// The largest state that moves in these tests.
const LIMIT: usize = 20 * CHUNK_BYTES_MAX;

/// Adds the kind of [`ballast`]. The world checks the content of its states.
fn with_ballast(builder: WorldBuilder, behaviour: Behaviour) -> WorldBuilder {
    let builder = builder.configure(|_, config| config.tuning.handover_bytes_max = LIMIT);
    builder.kind("sized", Behaviour { replies: Replies::Ballast, ..behaviour })
}

fn ballast(bytes: usize) -> ChildSpec {
    ChildSpec::new("sized", Blob::from(bytes.to_string().as_str()))
}

/// The world checks the content. The first chunks are lost.
#[test]
fn state_of_a_loser_reaches_the_winner_up_to_the_limit() {
    let max = LIMIT;
    let above = LIMIT + 1;
    let too_large = vec![StateLoss::TooLarge { bytes: above, max }];
    for (bytes, merged, lost) in [(0, 0, vec![]), (max, 2 * max, vec![]), (above, above, too_large)]
    {
        let builder = with_ballast(World::builder(1, 2), Behaviour::ok());
        let mut world = with_unreliable_chunks(builder).joined();
        let spec = ChildSpec { name: Some(name("large")), ..ballast(bytes) };
        let child = world.start_child(N1, spec).unwrap().child;
        split(&mut world, &[N1], &[N2]);
        assert_eq!(world.running_child(child).len(), 2, "{bytes} bytes");
        world.heal();
        for drops in [true, false] {
            DROPS_STATES.set(drops);
            world.run_for(LONG);
        }
        world.run_until_converged(CONVERGENCE);
        assert_eq!((world.count(N1, "large", 0), losses(&world)), (Ok(merged as u64), lost));
    }
}

/// The first start after the undone move fails, and the second one still receives the state.
#[test]
fn oversized_state_tries_to_move_once_for_each_drain() {
    for seed in seeds(1) {
        let builder = || with_ballast(World::builder(seed, 3), Behaviour::fails_on(&[2]));
        for mut world in [builder().joined(), run_until_voters_grant(builder().exclusive(3))] {
            let child = world.start_child(N1, ballast(LIMIT + 1)).unwrap().child;
            world.run_until_converged(LONG);
            let host = home(&world, child);
            for runs in [2, 3] {
                for cordon in [Some(Cordon::Closed), Some(Cordon::Drained)] {
                    world.request(host, Command::SetCordon { node: host.id(), cordon });
                }
                settle(&mut world);
                let reasons = Vec::from_iter(world.runs_of(child).iter().map(|run| run.reason));
                assert_eq!(reasons[1..], vec![Some(StartReason::Resumed); runs - 1]);
                assert_eq!((home(&world, child), losses(&world)), (host, vec![]));
                assert_eq!(world.node(host).unwrap().oversized(scope()).count(), 1);
            }
        }
    }
}

#[test]
fn states_move_in_chunks_up_to_the_limit() {
    for seed in seeds(1) {
        let mut world = before_n2_starts(with_ballast(World::builder(seed, 2), Behaviour::ok()));
        let max = LIMIT;
        let bytes = LIMIT + 1;
        let lengths = [0, 1, CHUNK_BYTES_MAX, CHUNK_BYTES_MAX + 1, max, bytes];
        let children = lengths.map(|bytes| world.start_child(N1, ballast(bytes)).unwrap().child);
        world.start(N2);
        wait(&mut world, LONG, World::all_know_each_other);
        assert_eq!(leave(&mut world, N1), Err(LeaveError::StateLost { children: 1 }));
        assert_eq!(losses(&world), [StateLoss::TooLarge { bytes, max }]);
        let moved = count_events(&world, |event| matches!(event, Event::StateMoved { .. }));
        assert_eq!(moved, lengths.len() - 1);
        for child in children {
            assert_eq!(world.runs_of(child)[1].reason, Some(StartReason::Moved));
        }
    }
}

/// The new node never saw the child's earlier processes, so it counts them from the beginning.
#[test]
fn move_is_no_failover_after_a_new_node_has_started_a_waiting_child() {
    for mut world in clusters(8, 3) {
        let (child, first) = place(&mut world, cart());
        let [old, new] = others(&world, first)[..] else { unreachable!("there are three") };
        let cordon = |world: &mut World, host: Host, cordon| {
            world.request(old, Command::SetCordon { node: host.id(), cordon });
            world.run_for(SHORT);
        };
        // The child gets a second process, and then no node may run it.
        world.restart_child(first, child).unwrap();
        cordon(&mut world, old, Some(Cordon::Closed));
        world.kill(new);
        cordon(&mut world, first, Some(Cordon::Closed));
        world.restart(first);
        world.run_for(LONG);

        world.start(new);
        wait(&mut world, LONG, all_run(&[child]));
        cordon(&mut world, old, None);
        cordon(&mut world, new, Some(Cordon::Drained));
        assert_eq!(home(&world, child), old);
        assert_eq!(world.runs_of(child).last().unwrap().reason, Some(StartReason::Moved));
    }
}

/// Its next process would have no state, so it would be a restart.
#[test]
fn temporary_child_ends_if_its_state_cannot_leave() {
    let without_room = |_, config: &mut Config| config.tuning.handover_bytes_max = 1;
    let build = |builder: WorldBuilder| builder.unsupported(N2, "counter").configure(without_room);
    for mut world in clusters_with(5, 2, build) {
        let (child, _) = place(&mut world, ChildSpec { restart: Restart::Temporary, ..cart() });
        assert_eq!(world.count(N1, "cart", 77), Ok(77));
        assert!(world.leave(N1).is_err());

        world.start(N1);
        settle(&mut world);
        assert_eq!(world.runs_of(child).len(), 1);
        assert!(world.children(N2).is_empty());
    }
}

/// The child has no state, so only its names keep the node.
#[test]
fn leaving_node_waits_until_a_slow_successor_has_the_names() {
    for mut world in clusters(5, 3) {
        let (_, source) = place(&mut world, named("slow-start", "cart"));
        let process = world.find(source, "cart").unwrap();
        assert_eq!(world.register(source, "user/ann", &process), Ok(()));
        assert_eq!(world.leave(source), Ok(()));

        let other = world.up()[0];
        assert!(holder(&world, other, "user/ann").is_some());
        settle(&mut world);
        assert_holder(&world, "user/ann", world.find(other, "cart").as_ref());
    }
}
