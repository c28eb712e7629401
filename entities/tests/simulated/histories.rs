//! The promise of entities, under random faults of nodes, links, clocks and the store.

use std::time::Duration;

use ordu_entity_tests::history::{Action, Event, History, Outcome, Request, Token};
use ordu_sim::internal::{Log, replay, simulate};
use ordu_sim::plan::Plan;
use ordu_sim::{Host, seeds};

use crate::deployment::{Deployment, Setup};
use crate::plans::{dense_faults, lone_empty_disk};

type DrawPlan = fn(&[Host]) -> Plan;

fn random_faults(hosts: &[Host]) -> Plan {
    dense_faults(hosts, Duration::from_secs(12))
}

async fn run(log: Log, has_disks: bool, draw_plan: DrawPlan) -> (History, Result<(), String>) {
    let setup = Setup { has_disks, has_probes: false, pause: Duration::from_secs(2) };
    let (deployment, mut cluster) = Deployment::<Event>::boot(log, setup).await;
    cluster.run_plan(&draw_plan(&cluster.hosts())).await;
    let recovery = deployment.check_recovery(&cluster).await;
    (History::new(deployment.finish(cluster)), recovery)
}

#[test]
fn entities_keep_their_promise_under_random_faults() {
    check(100, false, random_faults);
}

/// A crash loses what was not synced.
#[test]
fn entities_keep_their_promise_on_their_own_disks() {
    check(20, true, random_faults);
}

#[test]
fn node_with_an_empty_disk_waits_for_the_other_replicas() {
    check(4, true, lone_empty_disk);
}

#[test]
fn seed_decides_a_run_on_own_disks() {
    for seed in seeds(1) {
        replay(seed, async |log: Log| {
            let (history, _) = run(log.clone(), true, random_faults).await;
            history.calls().iter().for_each(|call| log.note(format_args!("{call:?}")));
        });
    }
}

fn check(count: u64, has_disks: bool, draw_plan: DrawPlan) {
    let mut calls = 0;
    let mut answered = 0;
    for seed in seeds(count) {
        // Porcupine needs threads, which a simulation forbids.
        let ((history, recovery), log) =
            simulate(seed, async |log: Log| (run(log.clone(), has_disks, draw_plan).await, log));
        let violations = [history.violations(), Vec::from_iter(recovery.err())].concat();
        if !violations.is_empty() {
            history.calls().iter().for_each(|call| println!("{call:?}"));
            println!("{}", log.written().join("\n"));
            // This prints the command that replays the seed.
            let () = simulate(seed, async |_| panic!("{violations:#?}"));
        }
        calls += history.calls().len();
        answered += history.calls().iter().filter(|call| call.is_answered()).count();
    }
    println!("{answered} of {calls} calls were answered");
}

/// Each history has one call after another. The call `n` appends the token `n`.
#[test]
fn checker_rejects_each_broken_promise() {
    use Action::{Append, Arm, Delete, Panic, Read};
    use Token::{Armed, Fired, Plain};

    let list = |tokens: &[Token]| Outcome::List(tokens.to_vec());
    let read = |tokens| (Read, list(tokens));
    let lost = |of| (of, Outcome::Unknown(String::new()));
    let append = || (Append, list(&[Plain(0)]));
    let delete = || (Delete, Outcome::Deleted(true));
    for (is_legal, calls) in [
        (true, vec![lost(Append), read(&[]), read(&[Plain(0)]), lost(Delete), read(&[])]),
        (true, vec![lost(Append), lost(Append), delete(), read(&[])]),
        (false, vec![lost(Append), delete(), delete()]),
        (false, vec![append(), read(&[])]),
        (false, vec![append(), append()]),
        (false, vec![append(), read(&[Plain(0), Plain(0)])]),
        (false, vec![append(), delete(), read(&[Plain(0)])]),
        (false, vec![(Append, Outcome::Refused(String::new())), read(&[Plain(0)])]),
        (false, vec![lost(Panic), read(&[Plain(0)])]),
        (false, vec![lost(Arm), read(&[Armed(0), Fired(0), Fired(0)])]),
        (false, vec![lost(Arm), delete(), read(&[Fired(0)])]),
    ] {
        let events = (0..).zip(calls.clone()).flat_map(|(number, (action, outcome))| {
            [Event::Begin(number, Request { key: 0, number, action }), Event::End(number, outcome)]
        });
        let entries = (0..).zip(events).map(|(at, event)| (Duration::from_secs(at), 0, event));
        assert_eq!(History::new(entries.collect()).violations().is_empty(), is_legal, "{calls:?}");
    }
}

/// Entity 0 has sent the messages 1 and 5, in this order, to entity 1.
#[test]
fn checker_rejects_a_message_that_is_lost_repeated_or_overtaken() {
    use Token::{Sent, Told};

    let tell = |number, list: &[Token]| {
        (Request { key: 0, number, action: Action::Tell }, Outcome::List(list.to_vec()))
    };
    let delete = (Request { key: 0, number: 0, action: Action::Delete }, Outcome::Deleted(true));
    let senders = [
        vec![tell(1, &[Told(1)]), tell(5, &[Told(1), Told(5)])],
        vec![tell(1, &[Told(1)]), delete, tell(5, &[Told(5)])],
    ];
    for calls in senders {
        for (is_legal, received) in [
            (true, vec![Sent(1)]),
            (true, vec![Sent(1), Sent(5)]),
            (false, vec![Sent(5)]),
            (false, vec![Sent(5), Sent(1)]),
            (false, vec![Sent(1), Sent(1), Sent(5)]),
        ] {
            let events = (0..).zip(calls.clone()).flat_map(|(call, (request, outcome))| {
                [Event::Begin(call, request), Event::End(call, outcome)]
            });
            let events = events.chain([Event::Output(1, received.clone())]);
            let entries = (0..).zip(events).map(|(at, event)| (Duration::from_secs(at), 0, event));
            let violations = History::new(entries.collect()).violations();
            assert_eq!(violations.is_empty(), is_legal, "{received:?}: {violations:?}");
        }
    }
}
