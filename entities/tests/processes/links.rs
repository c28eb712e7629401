//! Lasting faults of single links fail no call to an entity, and the health names them.

use std::time::Duration;

use ordu_entity_tests::RECOVERY;
use ordu_entity_tests::history::{Call, History};
use ordu_launcher::wait_for;

use crate::node::Request;
use crate::{Fault, LISTS_AND_BANK, Record, Run, assert_passed, has_failed, print_waits, run_all};
use ordu_tests::harness::namespaces::Network;

/// Breaks the links from `host` to all others but one, and repairs them. The seed chooses the way.
fn break_links(run: &Run<'_>, host: usize, seed: u64) {
    let network = &run.network;
    let size = network.ips.len();
    let peers = Vec::from_iter((2..size).map(|offset| (host + offset) % size));
    for peer in &peers {
        for (from, to) in [(host, *peer), (*peer, host)] {
            match seed % 3 {
                0 => network.cut(from, to),
                1 => network.reset(from, to),
                _ if from == host => network.cut(from, to),
                _ => (),
            }
        }
    }
    run.pass(10_000..11_000);
    println!("the health of {host} says {:?}", run.health(host));
    for (end, other) in peers.iter().flat_map(|peer| [(host, *peer), (*peer, host)]) {
        let health = run.health(end);
        let link = format!("the link to node {other} is broken, and its messages are relayed");
        let is_named = health.problems.iter().any(|(_, text)| text.starts_with(&link));
        assert!(health.is_ready && is_named, "{end}: {health:?}");
    }
    network.heal();
    let is_direct = || (0..size).all(|host| !run.health(host).has("broken-link")).then_some(());
    wait_for("the direct links", Duration::from_secs(15), is_direct);
}

fn check(run: &Run<'_>, seed: u64) {
    let Record { entries, span, .. } = run.record_with(&Request::Ready, |host| {
        let leader = || run.nodes.lock().unwrap()[host].ask(&Request::Leader).wait(RECOVERY);
        break_links(run, run.server.map_or_else(leader, |_| host), seed);
    });
    let history = History::new(entries);
    assert_eq!(history.violations(), [""; 0], "seed {seed}");
    let is_affected = |call: &&Call| call.end.as_ref().is_some_and(|(at, _)| span.start < *at);
    let calls = history.calls().iter().filter(is_affected);
    let way = ["drops", "resets", "drops in one direction"][seed as usize % 3];
    print_waits(&format!("{} nodes, {way}", run.network.ips.len()), calls.clone());
    let failed = Vec::from_iter(calls.filter(|call| has_failed(call)));
    assert!(failed.is_empty(), "seed {seed}: {failed:?}");
}

fn check_own_disks(size: usize) {
    let Some(prefix) = Network::prefix() else { return };
    for seed in ordu_sim::seeds(3) {
        let run = Run::new(LISTS_AND_BANK, Network::new(&prefix, size), None, seed);
        check(&run, seed);
        std::fs::remove_dir_all(&run.folder).unwrap();
    }
}

#[test]
fn sick_link_with_postgres() {
    assert_passed(run_all(LISTS_AND_BANK, 3, true, &[Fault::Split], |run, _, seed| {
        check(run, seed)
    }));
}

#[test]
fn sick_links_of_the_leader() {
    [3, 5].into_iter().for_each(check_own_disks);
}
