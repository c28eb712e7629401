//! Children that are placed by built-in and by user strategies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ordu_core::StartDelay;
use ordu_core::placement::{Candidate, Choice, Placement, PlacementStrategy};
use ordu_core::ring::Weight;

use crate::children::placements::{with_zones, zone};
use crate::leases::drift::{run_until_voters_grant, with_separate_voters};
use crate::*;

/// Always chooses another member than the one that runs the strategy.
struct AnotherMember;

impl PlacementStrategy for AnotherMember {
    fn name(&self) -> &'static str {
        "elsewhere/1"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        let others: Vec<_> = choice.able().filter(|member| member.node != choice.me).collect();
        let place = usize::try_from(choice.chance).ok()?.checked_rem(others.len())?;
        Some(others[place])
    }
}

/// Chooses machine 2, and no member while machine 2 is absent.
struct SecondMachine;

impl PlacementStrategy for SecondMachine {
    fn name(&self) -> &'static str {
        "second/1"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        choice.able().find(|member| *member.node == N2.id())
    }
}

fn with_strategies(builder: WorldBuilder) -> WorldBuilder {
    builder.configure(|_, config| {
        config.strategies.insert(AnotherMember);
        config.strategies.insert(SecondMachine);
    })
}

fn placed(placement: Placement) -> ChildSpec {
    ChildSpec { placement, ..spec("ok") }
}

fn placed_by(name: &str) -> ChildSpec {
    placed(Placement::User(name.into()))
}

/// Returns how many of `children` run on each machine. Panics unless each child runs exactly once.
fn counts(world: &World, children: &[ChildId]) -> BTreeMap<Host, usize> {
    let mut counts = BTreeMap::new();
    for &child in children {
        *counts.entry(home(world, child)).or_default() += 1;
    }
    counts
}

/// The chosen member runs the child, even if the strategy would choose another one there.
#[test]
fn strategy_is_called_once_for_each_start() {
    // A slow network makes the number of messages measurable.
    let delay = millis(20);
    for mut world in clusters_with(5, 3, |builder| with_strategies(builder).network(delayed(delay)))
    {
        let start = |world: &mut World| world.start_child(N1, placed_by("elsewhere/1")).unwrap();
        // The specification, the choice, the claim and the answer take at most five delays, each
        // with some jitter.
        let started = in_less_than(&mut world, 6 * delay, start);
        world.run_until_converged(CONVERGENCE);
        home(&world, started.child);
        assert_eq!(world.runs_of(started.child).len(), 1);
        let explained = world.explain(N3, started.child).unwrap();
        assert_eq!(explained.strategy, "elsewhere/1");

        let specs = [N1, N2, N3].map(|host| (host, placed_by("second/1")));
        let children = start_at_once(&mut world, specs.into_iter().cycle().take(30));
        assert_eq!(counts(&world, &children), [(N2, 30)].into());
    }
}

/// The child reports the reason for its delay, and the strategy runs again when a member joins.
#[test]
fn child_waits_while_strategy_chooses_no_member() {
    for mut world in clusters_with(5, 3, |builder| with_strategies(builder).absent(N2)) {
        let refused = world.start_child(N1, placed_by("second/1"));
        let Err(StartChildError::TimedOut { child }) = refused else { panic!("{refused:?}") };
        let delays = [N1, N3].map(|host| world.explain(host, child).unwrap().delay);
        assert_eq!(delays.iter().flatten().collect::<Vec<_>>(), [&StartDelay::NoMemberChosen]);
        assert_eq!(count_events(&world, |event| matches!(event, Event::ChildStranded { .. })), 1);
        world.start(N2);
        world.run_until_converged(LONG);
        assert_eq!(home(&world, child), N2);
    }
}

/// A member has no sessions with two of the three voters, so it gets no lease. No strategy chooses
/// it, and the other members do not wait for it to call one.
#[test]
fn member_without_voter_majority_is_not_chosen() {
    for seed in seeds(3) {
        for placement in [Placement::Random, Placement::bounded(100), Placement::spread()] {
            let mut world = with_separate_voters(seed);
            world.cut_link(N4, N1);
            world.cut_link(N4, N2);
            world.run_for(LONG);
            let specs = (0..20).map(|_| (N5, placed(placement.clone())));
            let children = start_at_once(&mut world, specs);
            assert_eq!(counts(&world, &children), [(N5, 20)].into(), "{placement:?}");
        }
    }
}

/// Returns three nodes, of which `heavy` has `times` the default weight.
fn with_heavy_node(seed: u64, heavy: Host, times: u16) -> World {
    let weigh = move |host, config: &mut Config| {
        let points = if host == heavy { times } else { 1 } * Weight::DEFAULT.points();
        config.weight = Weight::new(points).expect("the weight is valid");
    };
    World::builder(seed, 3).configure(weigh).joined()
}

/// No member has much more than its share by weight. The children of one key stay together as far
/// as there is room.
#[test]
fn bounded_loads_respect_weights() {
    for seed in seeds(3) {
        let mut world = with_heavy_node(seed, N1, 2);
        let placement = Placement::bounded(120);
        let spec = ChildSpec { placement, placement_key: Some("one key".into()), ..spec("ok") };
        let start = |host| world.start_child(host, spec.clone()).unwrap().child;
        let children = Vec::from_iter([N1, N2, N3].into_iter().cycle().take(80).map(start));
        let counts = counts(&world, &children);
        // The shares of 80 children are 40, 20 and 20. Sequential starts keep each member within
        // 120 %.
        assert!(counts[&N1] <= 48 && counts[&N2] <= 24 && counts[&N3] <= 24, "{counts:?}");
        let fullest = counts.values().filter(|&&count| [24, 48].contains(&count)).count();
        assert!(1 <= fullest, "one key fills one member first: {counts:?}");
    }
}

#[test]
fn weight_sets_the_share_of_the_ring() {
    for seed in seeds(2) {
        let mut world = with_heavy_node(seed, N2, 3);
        let children = start_at_once(&mut world, (0..500).map(|_| (N1, spec("ok"))));
        let counts = counts(&world, &children);
        assert!((250..350).contains(&counts[&N2]), "expected about 300 of 500: {counts:?}");
    }
}

/// Children of one key run on different members, in different zones first. If a node stops, its
/// child moves to the zone and member with the fewest of them.
#[test]
fn children_of_one_key_spread_over_zones() {
    for mut world in clusters_with(5, 4, with_zones) {
        let placement = Placement::spread_over("zone");
        let spec = ChildSpec { placement, placement_key: Some("copies".into()), ..spec("ok") };
        let mut children = Vec::new();
        for (number, host) in world.up().into_iter().enumerate() {
            children.push(world.start_child(host, spec.clone()).unwrap().child);
            let homes = counts(&world, &children);
            assert_eq!(homes.len(), number + 1, "children share a member: {homes:?}");
            let in_a = homes.keys().filter(|&&host| zone(host) == "a").count();
            assert!(in_a.abs_diff(number + 1 - in_a) <= 1, "{homes:?}");
        }
        let lone = world.explain(N1, children[0]).unwrap();
        let at = home(&world, children[0]);
        assert_eq!(lone.candidates.len(), 4);
        for candidate in lone.candidates {
            let expected = usize::from(candidate.node != at.id());
            assert_eq!(candidate.with_same_key, expected, "the child itself does not count");
        }

        world.kill(at);
        world.run_until_converged(LONG);
        let homes = counts(&world, &children);
        assert_eq!(homes.values().max(), Some(&2), "{homes:?}");
        let doubled = homes.iter().find(|(_, count)| **count == 2).map(|(host, _)| *host);
        assert_eq!(doubled.map(zone), Some(zone(at)), "the child stays in its zone");
    }
}

/// The member that chooses, or the chosen one, crashes during the start. The child still runs once.
#[test]
fn child_starts_though_chosen_member_crashes() {
    for mut world in clusters(20, 4) {
        let start = start_command(placed(Placement::Random));
        let requests = [N4; 12].map(|host| world.request_within(host, start.clone(), LONG));
        // Some choices are in flight, and some have arrived. Any member but the requested one may
        // crash.
        world.run_for(Duration::from_micros(300 + 400 * (world.seed() % 8)));
        let victim = [N1, N2, N3][(world.seed() % 3) as usize];
        world.crash_machine(victim);
        let children = requests.map(|request| await_start(&mut world, request).child);
        world.run_until_converged(LONG);
        assert!(!homes(&world, &children).contains(&victim));
    }
}

/// Randomly placed children start all the time. Their leases arrive after their choices have been
/// deleted. A new member still receives the children that the ring places on it.
#[test]
fn randomly_placed_starts_do_not_delay_rebalancing() {
    for seed in seeds(3) {
        let builder = World::builder(seed, 4).exclusive(1).unsupported(N1, "ok").absent(N4);
        let mut world =
            run_until_voters_grant(builder.configure(|_, config| rebalance(config, 10, secs(5))));
        let distant = delayed(millis(20));
        for host in [N2, N3, N4] {
            world.set_link(N1, host, &distant);
        }
        let children = start_at_once(&mut world, (0..40).map(|_| (N2, spec("ok"))));
        world.start(N4);
        for _ in 0..20 {
            let random = (0..10).map(|_| (N2, placed(Placement::Random)));
            start_at_once(&mut world, random);
            world.run_for(secs(1));
        }
        assert!(counts(&world, &children).contains_key(&N4));
        assert_eq!(world.plan_moves(N2, None), []);
    }
}

/// A new member receives children from members far above their bound, a few at a time. Nothing
/// moves while moves are paused, or only because children are spread unevenly.
#[test]
fn new_member_relieves_overloaded_members() {
    for seed in seeds(3) {
        let builder = World::builder(seed, 3).configure(|_, config| rebalance(config, 2, secs(3)));
        let mut world = builder.absent(N3).joined();
        let specs = (0..60).map(|number| {
            let placement = if number < 40 { Placement::bounded(110) } else { Placement::Random };
            (N1, placed(placement))
        });
        let children = start_at_once(&mut world, specs);
        let (bounded, random) = children.split_at(40);
        let before = random.iter().map(|&child| home(&world, child)).collect::<Vec<_>>();
        world.pause_moves(N2, true);
        world.start(N3);
        world.run_for(LONG);
        assert_eq!(counts(&world, bounded).get(&N3), None, "moves are paused");
        assert!(!world.plan_moves(N1, None).is_empty());
        world.run_until_converged(CONVERGENCE);

        world.pause_moves(N1, false);
        settle_for(&mut world, 2 * LONG);
        let counts = counts(&world, bounded);
        assert!((5..20).contains(&counts[&N3]), "{counts:?}");
        assert_eq!(world.plan_moves(N2, None), []);
        let after = random.iter().map(|&child| home(&world, child)).collect::<Vec<_>>();
        assert_eq!(after, before, "randomly placed children stay");
        let moved = bounded.iter().find(|&&child| home(&world, child) == N3).unwrap();
        assert_eq!(world.runs_of(*moved)[0].stop, Some(StopReason::Moving));
    }
}

/// Chooses machine 1, and counts how often it is asked whether a child may stay.
struct Counting(Arc<AtomicUsize>);

impl PlacementStrategy for Counting {
    fn name(&self) -> &'static str {
        "counting/1"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        choice.able().find(|member| *member.node == N1.id())
    }

    fn keeps(&self, _: &Choice<'_>, _: &Candidate<'_>) -> bool {
        self.0.fetch_add(1, Relaxed);
        true
    }
}

/// A node must look at each of its children to tell whether any has to move. If it did that for
/// every round of a convergence check, waiting for a large cluster would keep it from converging.
#[test]
fn waiting_for_convergence_seldom_scans_the_children() {
    const CHILDREN: usize = 2_000;
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    let mut world = with_strategies(World::builder(0, 2))
        .kind("starts-in-4s", Behaviour::ok().starting_in(secs(4)))
        .configure(move |_, config| {
            config.strategies.insert(Counting(Arc::clone(&counter)));
            config.rebalance = Rebalance::Active { stable_for: secs(600) };
        })
        .joined();
    start_at_once(&mut world, (0..CHILDREN).map(|_| (N1, placed_by("counting/1"))));

    // The slow start on n2 delays convergence, while n1 is idle.
    let slow = ChildSpec { placement: Placement::User("second/1".into()), ..spec("starts-in-4s") };
    world.request(N2, start_command(slow));
    world.run_for(millis(100));
    calls.store(0, Relaxed);
    let began = world.now();
    world.converged(N1).unwrap();

    let waited = world.now().since(began);
    assert!((secs(2)..secs(6)).contains(&waited), "{waited:?}");
    let scans = calls.load(Relaxed) / CHILDREN;
    assert!((1..=30).contains(&scans), "n1 scanned its children {scans} times in {waited:?}");
}
