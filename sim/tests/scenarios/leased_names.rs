//! Names under leases: at most one process holds each name at a time, regardless of the network.
//!
//! Every world checks all grants and renewals against true time (S41 to S43). The tests themselves
//! check which process gets a name, when, and which notices it receives.

use std::time::Duration;

use ordu_core::message::ClaimKey;
use ordu_core::{
    DeletionReason, Event, NameHolder, Node, ProcessId, Reply, StartChildError, StopReason, Time,
    WriteError,
};
use ordu_sim::{
    Host, N1, N2, N3, N4, N5, Topology, World, WorldBuilder, locks, name, named, seeds, spec,
};

use crate::drift::{ABSTENTION, LEASE, TAKEOVER, run_until_voters_grant, with_clock_drift};
use crate::names::stop_reason;
use crate::others;

/// Time in which a name is granted if that is possible at all.
const GRANT_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a cluster in which all machines grant names.
fn builder(seed: u64, hosts: u16) -> WorldBuilder {
    with_clock_drift(seed, hosts).exclusive_names(hosts)
}

fn world(seed: u64, hosts: u16) -> World {
    run_until_voters_grant(builder(seed, hosts))
}

fn name_taken(text: &str, by: &ProcessId) -> WriteError {
    WriteError::NameTaken { name: name(text), holder: NameHolder::Process(by.clone()) }
}

fn holder(world: &World, host: Host, text: &str) -> Option<ProcessId> {
    world.lock_holder(host, text).map(|holder| holder.process.clone())
}

fn count_expired_leases(world: &World) -> usize {
    let expired = |event: &&Event| matches!(event, Event::LeaseExpired(ClaimKey::Name(..)));
    world.events().iter().map(|(_, _, event)| event).filter(expired).count()
}

/// The name is granted within half a second, is visible on all nodes with its token, and is held
/// for as long as its process runs.
#[test]
fn name_is_held_while_its_lease_is_renewed() {
    for seed in seeds(5) {
        let mut world = world(seed, 3);
        let process = world.spawn(N1);
        let at = world.now();
        assert_eq!(world.lock(N1, "ledger", &process, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        assert!(world.now().since(at) < Duration::from_millis(500), "seed {seed}");
        world.run_for(Duration::from_secs(60));
        for host in [N1, N2, N3] {
            let held = world.lock_holder(host, "ledger").expect("the name is visible");
            assert_eq!(held.process, process, "seed {seed}");
            assert!(held.fencing_token.is_some(), "seed {seed}");
        }
        assert_eq!(
            (stop_reason(&world, &process), world.name_leases()),
            (None, (1, 0)),
            "seed {seed}"
        );

        // Neither another process nor the holder itself is granted the name meanwhile.
        for host in [N1, N3] {
            let other = world.spawn(host);
            let refused = world.lock(host, "ledger", &other, GRANT_TIMEOUT);
            assert_eq!(refused, Err(name_taken("ledger", &process)), "seed {seed}");
        }
        let again = world.lock(N1, "ledger", &process, GRANT_TIMEOUT);
        assert_eq!(again, Err(name_taken("ledger", &process)), "seed {seed}");
    }
}

/// The next process gets the name, with a higher token, as soon as the holder releases it or ends.
#[test]
fn released_name_is_granted_at_once() {
    for seed in seeds(5) {
        let mut world = world(seed, 3);
        let mut last = None;
        for turn in 0..6_u64 {
            let host = [N1, N2, N3][turn as usize % 3];
            let process = world.spawn(host);
            let at = world.now();
            assert_eq!(world.lock(host, "ledger", &process, GRANT_TIMEOUT), Ok(()), "seed {seed}");
            assert!(world.now().since(at) < Duration::from_secs(1), "turn {turn}, seed {seed}");
            let token = world.lock_holder(host, "ledger").and_then(|held| held.fencing_token);
            assert!(last < token, "turn {turn}, seed {seed}");
            last = token;
            if turn.is_multiple_of(2) {
                assert_eq!(world.unlock(host, "ledger", &process), Ok(()), "seed {seed}");
                assert_eq!(stop_reason(&world, &process), None, "seed {seed}");
            } else {
                world.end_process(&process, None);
            }
            world.run_for(Duration::from_millis(50));
            assert!(holder(&world, N1, "ledger").is_none(), "turn {turn}, seed {seed}");
        }
        assert_eq!((world.name_leases(), count_expired_leases(&world)), ((6, 0), 0), "seed {seed}");
    }
}

/// A requested name has no holder until it is granted, and cannot be released.
#[test]
fn requested_name_has_no_holder_until_granted() {
    for seed in seeds(5) {
        // These nodes have just started, and do not grant yet.
        let mut world = builder(seed, 3).joined();
        let process = world.spawn(N1);
        let request_id = world.request_lock(N1, "ledger", &process, GRANT_TIMEOUT);
        world.run_for(Duration::from_secs(1));
        for host in [N1, N2, N3] {
            assert!(world.lock_holder(host, "ledger").is_none(), "seed {seed}");
        }
        let not_holder = WriteError::NotHolder { name: name("ledger"), process: process.clone() };
        assert_eq!(world.unlock(N1, "ledger", &process), Err(not_holder), "seed {seed}");
        let Reply::Write(Ok(_)) = world.answer(request_id) else { panic!("seed {seed}") };
        assert!(Duration::from_secs(5) < world.now().since(Time::ZERO), "seed {seed}");
        assert_eq!(holder(&world, N1, "ledger"), Some(process), "seed {seed}");
    }
}

/// A request leaves nothing behind if its deadline passes or its process ends.
#[test]
fn request_not_granted_in_time_is_withdrawn() {
    for seed in seeds(5) {
        let mut world = builder(seed, 3).joined();
        let process = world.spawn(N1);
        let late = world.lock(N1, "ledger", &process, Duration::from_secs(1));
        let not_granted = WriteError::NotGranted { name: name("ledger") };
        assert_eq!(late, Err(not_granted), "seed {seed}");
        let short_lived = world.spawn(N1);
        let request_id = world.request_lock(N1, "other", &short_lived, GRANT_TIMEOUT);
        world.run_for(Duration::from_millis(200));
        world.end_process(&short_lived, None);
        let gone = WriteError::NoProcess { process: short_lived };
        assert_eq!(world.answer(request_id), Reply::Write(Err(gone)), "seed {seed}");

        world.run_for(Duration::from_secs(10));
        assert_eq!(world.name_leases(), (0, 0), "seed {seed}");
        for text in ["ledger", "other"] {
            let next = world.spawn(N2);
            assert_eq!(world.lock(N2, text, &next, GRANT_TIMEOUT), Ok(()), "{text}, seed {seed}");
        }
    }
}

/// The process of a partitioned node is notified of the loss before another process gets the name.
/// Requests on the smaller side fail with the reason.
#[test]
fn partitioned_holder_is_notified_before_next_grant() {
    for seed in seeds(10) {
        let mut world = world(seed, 5);
        let first = world.spawn(N1);
        assert_eq!(world.lock(N1, "ledger", &first, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        let before = world.lock_holder(N1, "ledger").and_then(|held| held.fencing_token);
        let rest = others(&world, N1);
        let at = world.now();
        world.partition(&[N1], &rest);

        // The other side shows the name until the node is down.
        world.run_for(Duration::from_millis(3_900));
        let second = world.spawn(N3);
        let request_id = world.request_lock(N3, "ledger", &second, GRANT_TIMEOUT);
        let granted = world.run_until(GRANT_TIMEOUT, |world| world.reply(request_id).is_some());
        assert!(granted, "seed {seed}: {}", world.tail());
        assert!(matches!(world.reply(request_id), Some(Reply::Write(Ok(_)))), "seed {seed}");
        assert!(world.now().since(at) < TAKEOVER + Duration::from_secs(2), "seed {seed}");
        assert_eq!(stop_reason(&world, &first), Some(&StopReason::NameLeaseExpired), "seed {seed}");
        assert!(world.lock_holder(N1, "ledger").is_none(), "seed {seed}");
        assert!(before < world.lock_holder(N3, "ledger").and_then(|held| held.fencing_token));

        let late = world.spawn(N1);
        let refused = world.lock(N1, "ledger", &late, GRANT_TIMEOUT);
        assert_eq!(refused, Err(WriteError::NoQuorum { up: 1, of: 5 }), "seed {seed}");
        world.heal();
        world.run_for(Duration::from_secs(10));
        for host in world.up() {
            assert_eq!(holder(&world, host, "ledger"), Some(second.clone()), "seed {seed}");
        }
        assert_eq!(
            (stop_reason(&world, &second), count_expired_leases(&world)),
            (None, 1),
            "seed {seed}"
        );
    }
}

/// The registry shows the loss as soon as the lease expires.
#[test]
fn readers_see_expired_leases() {
    for seed in seeds(5) {
        let mut world = world(seed, 3);
        let process = world.spawn(N1);
        assert_eq!(world.lock(N1, "ledger", &process, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        // N1 can exchange messages with N2 alone.
        let cut = Topology::BrokenLink { a: N1, b: N3 };
        world.shape(&cut);
        world.kill(N3);
        world.run_for(LEASE);
        assert_eq!(stop_reason(&world, &process), None, "two of three are a majority; seed {seed}");
        world.cut_link(N1, N2);
        world.run_for(LEASE);
        let loss = world.view(N1).losses.get(&(locks(), name("ledger"))).copied();
        assert_eq!(loss, Some(DeletionReason::LeaseExpired), "seed {seed}");
    }
}

/// A node that stops releases nothing. Its names are granted soon after their leases have expired.
#[test]
fn names_of_dead_node_are_granted_after_expiry() {
    for seed in seeds(10) {
        let mut world = world(seed, 3);
        let first = world.spawn(N1);
        assert_eq!(world.lock(N1, "ledger", &first, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        world.run_for(Duration::from_millis(300));
        world.kill(N1);
        let at = world.now();
        let second = world.spawn(N2);
        let early = world.lock(N2, "ledger", &second, Duration::from_secs(1));
        assert_eq!(
            early,
            Err(name_taken("ledger", &first)),
            "the holder is not down yet; seed {seed}"
        );
        let is_free = |world: &World| world.lock_holder(N2, "ledger").is_none();
        assert!(world.run_until(Duration::from_secs(5), is_free), "seed {seed}");
        assert_eq!(world.lock(N2, "ledger", &second, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        let took = world.now().since(at);
        assert!(Duration::from_millis(3_500) < took && took < TAKEOVER, "{took:?}; seed {seed}");
    }
}

/// A machine is paused until after its lease has expired. When it resumes, its process is notified
/// first, and another process holds the name.
#[test]
fn paused_holder_is_notified_when_it_resumes() {
    for seed in seeds(10) {
        let mut world = world(seed, 3);
        let first = world.spawn(N1);
        assert_eq!(world.lock(N1, "ledger", &first, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        world.pause(N1);
        world.run_for(Duration::from_secs(4));
        let second = world.spawn(N2);
        assert_eq!(world.lock(N2, "ledger", &second, GRANT_TIMEOUT), Ok(()), "seed {seed}");
        world.run_for(Duration::from_secs(5));
        assert_eq!(stop_reason(&world, &first), None, "the machine is paused; seed {seed}");

        world.thaw(N1);
        world.run_for(Duration::from_millis(10));
        assert_eq!(stop_reason(&world, &first), Some(&StopReason::NameLeaseExpired), "seed {seed}");
        world.run_for(Duration::from_secs(5));
        for host in [N1, N2, N3] {
            assert_eq!(holder(&world, host, "ledger"), Some(second.clone()), "seed {seed}");
        }
    }
}

/// All five nodes request the name at once, and no two reach the same majority. One request is
/// granted, and the others are refused.
#[test]
fn split_votes_for_a_name_are_resolved() {
    for seed in seeds(10) {
        let mut world = world(seed, 5);
        world.shape(&Topology::MajoritiesRing);
        for round in 0..3 {
            let text = format!("ledger-{round}");
            let ask = |host: Host, world: &mut World| {
                let process = world.spawn(host);
                world.request_lock(host, &text, &process, GRANT_TIMEOUT)
            };
            let request_ids: Vec<_> =
                [N1, N2, N3, N4, N5].into_iter().map(|host| ask(host, &mut world)).collect();
            let replies: Vec<Reply> = request_ids.into_iter().map(|t| world.answer(t)).collect();
            let granted = replies.iter().filter(|r| matches!(r, Reply::Write(Ok(_)))).count();
            assert_eq!(granted, 1, "seed {seed}: {replies:?}");
        }
    }
}

/// One request per period renews all names that a node holds.
#[test]
fn one_request_renews_all_names() {
    for seed in seeds(3) {
        let mut world = world(seed, 3);
        let process = world.spawn(N1);
        let request_ids: Vec<_> = (0..100)
            .map(|number| world.request_lock(N1, &format!("n{number}"), &process, GRANT_TIMEOUT))
            .collect();
        for request_id in request_ids {
            assert!(matches!(world.answer(request_id), Reply::Write(Ok(_))), "seed {seed}");
        }
        world.run_for(Duration::from_secs(30));
        assert_eq!(
            (world.name_leases(), count_expired_leases(&world)),
            ((100, 0), 0),
            "seed {seed}"
        );
        world.run_until_converged(Duration::from_secs(10));
    }
}

/// Children cannot hold names under leases, and a process can request a name only on its own node.
#[test]
fn invalid_lease_requests_are_refused() {
    for seed in seeds(3) {
        let mut world = world(seed, 3);
        let mut with_name = named("counter", "ledger");
        with_name.name = Some((locks(), name("ledger")));
        let refused = world.start_child(N1, with_name).map(drop);
        assert_eq!(
            refused,
            Err(StartChildError::NameNotAllowed { registry: locks() }),
            "seed {seed}"
        );

        let child = world.start_child(N1, spec("counter")).expect("the child starts").process;
        let host = Host::of(child.node()).expect("the child runs on a host");
        let refused = world.lock(host, "ledger", &child, GRANT_TIMEOUT);
        assert_eq!(refused, Err(WriteError::RunsChild { process: child }), "seed {seed}");

        let process = world.spawn(N2);
        world.run_for(Duration::from_secs(1));
        let refused = world.lock(N1, "ledger", &process, GRANT_TIMEOUT);
        assert_eq!(refused, Err(WriteError::OtherNode { process }), "seed {seed}");
        assert_eq!(world.name_leases(), (0, 0), "seed {seed}");
    }
}

/// The guarantee needs the assumption about clocks. If a clock is slower than assumed, its process
/// holds a name for too long, and the world detects it.
#[test]
#[should_panic(expected = "S41")]
fn slow_clock_breaks_the_name_guarantee() {
    let mut world = World::builder(1, 3).exclusive_names(3).clock_gain_ppm(N1, -400_000).joined();
    world.run_for(2 * ABSTENTION);
    let first = world.spawn(N1);
    world.lock(N1, "ledger", &first, GRANT_TIMEOUT).expect("the voters grant the name");
    world.partition(&[N1], &[N2, N3]);
    world.run_for(Duration::from_secs(4));
    let second = world.spawn(N2);
    world.lock(N2, "ledger", &second, GRANT_TIMEOUT).expect("the name is free");
    world.run_for(Duration::from_secs(10));
}

/// The guarantee needs the assumption about voters. If they grant as soon as they start, they have
/// forgotten earlier promises, and the world detects it.
#[test]
#[should_panic(expected = "S41")]
fn voters_without_abstention_grant_a_name_twice() {
    let mut world = World::builder(1, 5)
        .exclusive_names(3)
        // By its clock, such a node started long ago.
        .machines(Box::new(|config, seed, _| Box::new(Node::new(config, seed, Time::ZERO))))
        .joined();
    let first = world.spawn(N4);
    world.lock(N4, "ledger", &first, GRANT_TIMEOUT).expect("the voters grant the name");
    world.run_for(Duration::from_millis(500));
    let rest = others(&world, N4);
    world.partition(&[N4], &rest);
    for voter in [N1, N2, N3] {
        world.restart(voter);
    }
    // N5 did not restart, and sees the holder as down before its lease has expired.
    let is_free = |world: &World| world.lock_holder(N5, "ledger").is_none();
    assert!(world.run_until(GRANT_TIMEOUT, is_free));
    let second = world.spawn(N5);
    world
        .lock(N5, "ledger", &second, GRANT_TIMEOUT)
        .expect("the voters have forgotten the first grant");
}
