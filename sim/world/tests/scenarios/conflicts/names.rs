//! Names and groups follow the state.

use ordu_core::quorum::Quorum;
use ordu_core::{ConflictOutcome, Mode, Target};

use crate::*;

fn group(world: &World, host: Host, text: &str) -> Vec<ProcessId> {
    let members = world.view(host).groups.get(&(scope(), name(text)));
    members.into_iter().flat_map(|members| members.keys().cloned()).collect()
}

/// Returns the outcomes that `host` has reported.
fn outcomes(world: &World, host: Host) -> Vec<ConflictOutcome> {
    let outcome = |event: &Event| {
        if let Event::ConflictResolved { outcome, .. } = event { Some(*outcome) } else { None }
    };
    events_of(world, host).filter_map(outcome).collect()
}

#[test]
fn winner_gets_the_names_and_groups_of_its_duplicate() {
    for (kind, outcome) in [("counter", ConflictOutcome::Merged), ("ok", ConflictOutcome::NoState)]
    {
        for mut world in clusters(20, 3) {
            let (child, home) = place(&mut world, named(kind, "cart"));
            let other = isolate(&mut world, home)[0];
            wait(&mut world, LONG, |world| world.running_child(child).len() == 2);
            world.run_for(secs(1));
            let loser = world.find(other, "cart").unwrap();
            assert_eq!(world.register(other, "user/ann", &loser), Ok(()));
            assert_eq!(world.join_group(other, "carts", &loser, "ann"), Ok(()));
            world.run_for(secs(1));

            world.heal();
            assert!(!world.run_until(secs(20), |world| world.lookup(other, "user/ann").is_none()));
            let winner = world.find(other, "cart").unwrap();
            assert_holder(&world, "user/ann", Some(&winner));
            assert_eq!(group(&world, other, "carts"), [winner]);
            for host in [home, Host::of(loser.node()).unwrap()] {
                assert_eq!(outcomes(&world, host), [outcome]);
            }
        }
    }
}

/// A process that cannot merge the state is something else, and must not get the loser's calls.
#[test]
fn winner_of_a_name_gets_the_other_names_only_with_the_state() {
    for (kind, outcome) in
        [("counter", ConflictOutcome::Merged), ("ok", ConflictOutcome::Discarded)]
    {
        for mut world in clusters(20, 3) {
            let (child, home) = place(&mut world, spec(kind));
            let winner = world.children(home)[&child].process.clone().unwrap();
            let other = others(&world, home)[0];
            let loser = world.spawn(other);
            assert_eq!(world.register(other, "alias", &loser), Ok(()));
            world.partition(&[home], &others(&world, home));
            assert_eq!(world.register(home, "shared", &winner), Ok(()));
            assert_eq!(world.register(other, "shared", &loser), Ok(()));

            heal(&mut world);
            assert_holder(&world, "shared", Some(&winner));
            assert_holder(&world, "alias", (outcome == ConflictOutcome::Merged).then_some(&winner));
            assert_eq!([home, other].map(|host| outcomes(&world, host)), [[outcome], [outcome]]);
        }
    }
}

#[test]
fn states_of_many_rivals_reach_the_one_that_keeps_the_name() {
    for mut world in clusters_with(40, 5, |builder| builder.network(Network::wan())) {
        for round in 0..5 {
            let text = format!("game/{round}");
            for host in world.up() {
                let process = world.spawn(host);
                assert_eq!(world.register(host, &text, &process), Ok(()));
                world.begin_call(host, Target::Process(process), "1".into());
            }
            settle(&mut world);
            assert_eq!(world.count(N1, &text, 0), Ok(5));
        }
    }
}

/// The third node hears from the source long before it hears from the target.
#[test]
fn name_is_never_free_during_a_move() {
    for mut world in clusters(20, 3) {
        let (child, source) = place(&mut world, named("counter", "cart"));
        let process = world.find(source, "cart").unwrap();
        assert_eq!(world.register(source, "user/ann", &process), Ok(()));
        let rest = others(&world, source);
        world.set_link(rest[0], rest[1], &delayed(millis(100)));
        world.run_for(secs(1));

        let leave = world.request(source, Command::Leave);
        let is_free = |world: &World| rest.iter().any(|it| world.lookup(*it, "user/ann").is_none());
        assert!(!world.run_until(secs(5), is_free));
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())));
        assert_run_once(&world, &[child]);
    }
}

#[test]
fn replacement_gets_the_names_that_a_minority_has_kept() {
    let uniform = |builder: WorldBuilder| {
        builder
            .configure(|_, config| _ = config.modes.insert(scope(), Mode::Quorum(Quorum::Uniform)))
    };
    for mut world in clusters_with(20, 3, uniform) {
        let (child, home) = place(&mut world, named("counter", "cart"));
        let original = world.find(home, "cart").unwrap();
        assert_eq!(world.register(home, "user/ann", &original), Ok(()));
        assert_eq!(world.join_group(home, "carts", &original, ""), Ok(()));
        assert_eq!(world.count(home, "cart", 7), Ok(7));
        let other = isolate(&mut world, home)[0];
        wait(&mut world, LONG, |world| world.running_child(child).iter().any(|it| *it != home));

        heal(&mut world);
        assert_eq!(world.count(other, "user/ann", 0), Ok(7));
        assert_eq!(group(&world, other, "carts"), [world.find(other, "cart").unwrap()]);
    }
}
