//! Nodes that have lost the store, share it with strangers, have another one, or cannot read it.

use std::net::Ipv4Addr;
use std::time::Duration;
use std::{process, thread};

use ordu::store::MemoryStore;
use ordu_entity_tests::RECOVERY;
use ordu_entity_tests::history::{Call, History};
use ordu_launcher::NodeProcess;
use ordu_store_postgres::Postgres;
use serde::{Deserialize, Serialize};

use crate::harness::{builder, now, runtime};
use crate::node::{Condition, Request};
use crate::{
    Fault, LISTS_AND_BANK, Record, Run, SHARDS, assert_passed, has_failed, print_waits, run_all,
};
use ordu_tests::harness::namespaces::PORT;

/// After this time, calls through ready nodes must succeed.
const RULE: Duration = Duration::from_secs(5);
/// A node counts a fence when it notices it. For an idle shard, that takes up to this time.
const EPOCH_CHECK_PERIOD: Duration = Duration::from_secs(3);
const OBSERVATION: Duration = Duration::from_secs(8);

/// Within this time, the last node to join gets its share of the shards.
const REBALANCING: Duration = Duration::from_secs(12);

/// What is wrong with a fourth node.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
enum Mistake {
    NoSeeds,
    OtherStore,
    BadRelease,
}

#[derive(Deserialize, Serialize)]
struct MisfitSetup {
    mistake: Mistake,
    ip: String,
    url: String,
}

/// Reads each list.
#[derive(Default, Deserialize, Serialize)]
struct AnyList {
    sleeps: u32,
}

#[ordu::entity(kind = "list")]
impl AnyList {}

/// Reads no list.
#[derive(Default, Deserialize, Serialize)]
struct NewList {
    title: String,
}

#[ordu::entity(kind = "list")]
impl NewList {}

#[test]
fn sick_node_without_postgres_gives_its_shards_away() {
    check("one node loses PostgreSQL", true, |run, host| {
        run.proxy.stall(vec![run.pid(host)]);
        let end = run.observe(&[host], "store-unavailable");
        run.proxy.stall(Vec::new());
        (vec![host], end)
    });
}

#[test]
fn sick_store_moves_no_shard() {
    check("all nodes lose PostgreSQL", true, |run, _| {
        thread::sleep(REBALANCING);
        let opens = run.opens();
        run.proxy.stall((0..3).map(|host| run.pid(host)).collect());
        let end = run.observe(&[0, 1, 2], "store-unavailable");
        run.proxy.stall(Vec::new());
        thread::sleep(RULE);
        assert_eq!(run.opens(), opens);
        (vec![0, 1, 2], end)
    });
}

#[test]
fn sick_network_leaves_the_shards_to_the_majority() {
    for (has_server, code) in [(true, "store-shared"), (false, "store-unavailable")] {
        check(&format!("a split, with {code}"), has_server, |run, host| {
            run.cut(&[host], true, true);
            let end = run.observe(&[host], code);
            run.network.heal();
            (vec![host], end)
        });
    }
}

#[test]
fn sick_newcomer_takes_nothing_and_is_not_ready() {
    for (mistake, code) in [
        (Mistake::NoSeeds, "store-shared"),
        (Mistake::OtherStore, "store-unavailable"),
        (Mistake::BadRelease, "kind-unreadable"),
    ] {
        check(&format!("{mistake:?}"), true, |run, host| {
            thread::sleep(REBALANCING);
            let opens = run.opens();
            let ip = run.network.ips[host].clone();
            let setup = MisfitSetup { mistake, ip, url: run.url(host) };
            let mut command = run.network.test_on(host, "standing::run_misfit");
            let misfit = NodeProcess::start(&mut command, &setup).unwrap();
            let health = || misfit.ask::<Condition>(&Request::Health).wait(RECOVERY);
            let end = now() + RULE + OBSERVATION;
            while now() < end {
                assert!(!health().is_ready);
                run.pass(50..100);
            }
            println!("{:?}\n{:?}", health(), run.health(host));
            assert!(health().has(code));
            assert_eq!(run.health(host).has("store-shared"), mistake == Mistake::NoSeeds);
            assert_eq!(run.opens(), opens);
            (Vec::new(), end)
        });
    }
}

/// `inject` returns the hosts that were not ready, and the end of the fault.
fn check(
    title: &str,
    has_server: bool,
    inject: impl Fn(&Run<'_>, usize) -> (Vec<usize>, Duration) + Sync,
) {
    let runs = run_all(LISTS_AND_BANK, 3, has_server, &[Fault::Split], |run, _, seed| {
        let mut observed = None;
        let Record { entries, span, .. } =
            run.record_with(&Request::Ready, |host| observed = Some(inject(run, host)));
        let (sick, end) = observed.unwrap();
        let history = History::new(entries);
        assert_eq!(history.violations(), [""; 0], "seed {seed}");
        let is_affected = |call: &&Call| {
            let ends_in_it = call.end.as_ref().is_some_and(|(at, _)| span.start < *at);
            ends_in_it && call.began < end && !sick.contains(&call.host)
        };
        let calls = Vec::from_iter(history.calls().iter().filter(is_affected).cloned());
        let late = calls.iter().find(|call| span.start + RULE <= call.began && has_failed(call));
        assert!(late.is_none(), "seed {seed}: {late:?}");
        calls
    });
    print_waits(title, runs.values().flatten().flatten().flatten());
    assert_passed(runs);
}

impl Run<'_> {
    /// Returns how often any shard was opened on PostgreSQL.
    fn opens(&self) -> Option<String> {
        self.server.map(|server| server.sql("SELECT sum(epoch) FROM ordu_shards"))
    }

    /// Checks that exactly the `sick` hosts are not ready, for the problem `code`. Returns the time
    /// at its end.
    fn observe(&self, sick: &[usize], code: &str) -> Duration {
        thread::sleep(RULE);
        for host in 0..self.network.ips.len() {
            let health = self.health(host);
            println!("{host}: {health:?}");
            assert_eq!(health.is_ready, !sick.contains(&host));
            assert!(health.is_ready || health.has(code));
        }
        thread::sleep(EPOCH_CHECK_PERIOD);
        let fences =
            || Vec::from_iter((0..self.network.ips.len()).map(|host| self.health(host).fences));
        let before = fences();
        thread::sleep(OBSERVATION);
        assert_eq!(fences(), before);
        now()
    }
}

/// The entry point of the fourth node. It does nothing when it runs as an ordinary test.
#[test]
fn run_misfit() {
    let Some(MisfitSetup { mistake, ip, url }) = ordu_launcher::setup() else { return };
    let seeds = Vec::from_iter((mistake != Mistake::NoSeeds).then(|| format!("{ip}:{PORT}")));
    let builder = builder("misfit", &seeds).listen((Ipv4Addr::UNSPECIFIED, PORT + 1));
    let builder = builder.advertise(&*ip).shards(SHARDS);
    let builder = match mistake {
        Mistake::NoSeeds => builder.store(Postgres::new(&url)).entity::<AnyList>(()),
        Mistake::OtherStore => builder.store(MemoryStore::new()).entity::<AnyList>(()),
        Mistake::BadRelease => builder.store(Postgres::new(&url)).entity::<NewList>(()),
    };
    let runtime = runtime(1);
    let node = runtime.block_on(builder.start()).unwrap();
    for (_, caller) in ordu_launcher::requests::<Request>(node.local_addr()) {
        caller.answer(runtime.block_on(Condition::read(&node)));
    }
    process::exit(0);
}
