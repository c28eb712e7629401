//! Three node processes on real Citus. The test itself is their client.
//!
//! These nodes use the loopback interface, so the tests need no network namespaces.

use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;
use std::{env, fs, process, thread};

use futures_util::future::join_all;
use ordu::admin::copy_store;
use ordu::config::Role;
use ordu::internal::store::{Key, Partitioned};
use ordu::store::Store;
use ordu::{EntityError, Node, Turn};
use ordu_launcher::{NodeProcess, this_test, wait_for};
use ordu_store_postgres::{Postgres, TestServer};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::harness::{NAMES, TIMEOUT, builder, free_address, now, runtime};
use crate::node::Condition;

const SECOND: Duration = Duration::from_secs(1);
const SHARDS: u32 = 32;

/// In each round, each office sends a letter to so many others.
const OFFICES: u32 = 500;
const LETTERS: u32 = 2;

#[derive(Clone, Default, Deserialize, Serialize)]
struct Office {
    rounds: u32,
    /// The rounds of the letters from each sender, in the order of their arrival.
    letters: BTreeMap<u32, Vec<u32>>,
    visits: u32,
}

#[ordu::entity(kind = "office")]
impl Office {
    /// Sends nothing when it is repeated.
    fn send_round(&mut self, own: u32, round: u32, cx: &mut Turn<Self>) {
        if self.rounds <= round {
            self.rounds = round + 1;
            for receiver in (1..=LETTERS).map(|distance| (own + distance) % OFFICES) {
                cx.send(cx.entity::<Self>(receiver.to_string()).receive(own, round));
            }
        }
    }

    fn receive(&mut self, sender: u32, round: u32) {
        self.letters.entry(sender).or_default().push(round);
    }

    fn visit(&mut self) {
        self.visits += 1;
    }

    fn letters(&self) -> Vec<Vec<u32>> {
        self.letters.values().cloned().collect()
    }
}

#[derive(Clone, Deserialize, Serialize)]
struct Setup {
    addresses: Vec<SocketAddr>,
    url: String,
}

impl Setup {
    fn seeds(&self) -> Vec<String> {
        self.addresses.iter().map(ToString::to_string).collect()
    }

    fn start(&self, host: usize) -> NodeProcess {
        NodeProcess::start(&mut this_test("citus::run_offices"), &(host, self)).unwrap()
    }
}

/// The entry point of a node, which answers each request with its health.
#[test]
fn run_offices() {
    let Some((host, setup)) = ordu_launcher::setup::<(usize, Setup)>() else { return };
    let runtime = runtime(2);
    let requests = ordu_launcher::requests::<()>(setup.addresses[host]);
    let builder = builder(NAMES[host], &setup.seeds()).may_create_cluster(host == 0);
    let builder = builder.listen(setup.addresses[host]).store(Postgres::new(&setup.url));
    let builder = builder.configure(|config| config.min_members = 3);
    let node = runtime.block_on(builder.shards(SHARDS).entity::<Office>(()).start()).unwrap();
    for ((), caller) in requests {
        caller.answer(runtime.block_on(Condition::read(&node)));
    }
    process::exit(0);
}

struct Client {
    node: Node,
    runtime: Runtime,
    setup: Setup,
}

fn start(server: &TestServer) -> (Client, Vec<NodeProcess>) {
    // An unoptimized node takes long to hash a password.
    server.write("data/pg_hba.conf", "host all all all password");
    server.run("pg_ctl", &["reload"]);
    let setup = Setup { addresses: (0..3).map(free_address).collect(), url: server.url() };
    let nodes = Vec::from_iter((0..3).map(|host| setup.start(host)));
    wait_until_ready(&nodes);
    let runtime = runtime(1);
    let builder = builder("client", &setup.seeds()).role(Role::Client).listen(free_address(3));
    let client = Client { node: runtime.block_on(builder.start()).unwrap(), runtime, setup };
    wait_for("all shards", TIMEOUT, || client.letters().ok());
    (client, nodes)
}

fn wait_until_ready(nodes: &[NodeProcess]) {
    let is_ready = |node: &NodeProcess| node.call::<Condition>(&()).is_ready;
    wait_for("ready nodes", TIMEOUT, || nodes.iter().all(is_ready).then_some(()));
}

/// Returns the texts of all problems whose code begins with `code`.
fn problems(nodes: &[NodeProcess], code: &str) -> String {
    let all = nodes.iter().flat_map(|node| node.call::<Condition>(&()).problems);
    all.filter(|(own, _)| own.starts_with(code)).map(|(_, text)| text + "\n").collect()
}

impl Client {
    fn office(&self, key: u32) -> OfficeHandle {
        self.node.entity::<Office>(key.to_string())
    }

    fn try_round(&self, round: u32) -> Result<(), EntityError> {
        let send = async |key| self.office(key).send_round(key, round).await;
        self.runtime.block_on(join_all((0..OFFICES).map(&send))).into_iter().collect()
    }

    fn send_rounds(&self, rounds: Range<u32>) {
        for round in rounds {
            wait_for("a round", TIMEOUT, || self.try_round(round).ok());
        }
    }

    /// Returns the letters of each pair of offices.
    fn letters(&self) -> Result<Vec<Vec<u32>>, EntityError> {
        let read = async |key| self.office(key).letters().await;
        let all = self.runtime.block_on(join_all((0..OFFICES).map(&read)));
        Ok(all.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Checks that each letter of these last rounds arrives once and in order.
    fn assert_arrival(&self, rounds: Range<u32>) {
        let has_last = |letters: &&Vec<u32>| letters.contains(&(rounds.end - 1));
        let is_whole =
            |all: &Vec<_>| all.iter().filter(has_last).count() as u32 == OFFICES * LETTERS;
        let all = wait_for("the last letters", TIMEOUT, || {
            thread::sleep(SECOND);
            self.letters().ok().filter(is_whole)
        });
        for mut letters in all {
            letters.retain(|round| rounds.contains(round));
            assert_eq!(letters, Vec::from_iter(rounds.clone()));
        }
    }

    /// Begins 100 writes a second. Returns the partition of each, and its latency unless it has
    /// failed.
    fn visit_for(&self, seconds: u32) -> Vec<(u32, Option<Duration>)> {
        let visit = async |number: u32| {
            tokio::time::sleep(number * SECOND / 100).await;
            let began = now();
            let result = self.office(number % OFFICES).visit().await;
            (
                Key::new((number % OFFICES).to_string()).shard(SHARDS),
                result.ok().map(|()| now() - began),
            )
        };
        self.runtime.block_on(join_all((0..100 * seconds).map(&visit)))
    }

    /// Returns the worker of each partition, counted from 1.
    fn servers(&self) -> Vec<u32> {
        let store = Postgres::new(&self.setup.url);
        self.runtime.block_on(store.kinds()).unwrap();
        store.servers()
    }
}

/// Returns the ids of the postmaster and its children.
fn processes(server: &TestServer) -> String {
    server.run(
        "/bin/sh",
        &["-c", "main=$(head -n 1 data/postmaster.pid); echo $main $(pgrep -P $main)"],
    )
}

fn signal(server: &TestServer, name: &str) {
    server.run("/bin/sh", &["-c", &format!("kill -{name} {}; true", processes(server))]);
}

fn replace_worker(server: &TestServer, worker: &TestServer, standby: &TestServer) {
    server.sql(&format!(
        "SELECT citus_update_node(nodeid, nodename, {}) FROM pg_dist_node WHERE nodeport = {}",
        standby.port(),
        worker.port()
    ));
}

/// Includes the children that have ended.
fn processor_time(server: &TestServer) -> Duration {
    let ticks = |id: &str| -> Option<u32> {
        let status = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        status
            .rsplit_once(") ")?
            .1
            .split(' ')
            .skip(11)
            .take(4)
            .map(|ticks| ticks.parse::<u32>().ok())
            .sum()
    };
    processes(server).split(' ').filter_map(ticks).sum::<u32>() * SECOND / 100
}

#[test]
fn no_message_is_lost_doubled_or_reordered_by_kills() {
    let Some(server) = TestServer::start_citus(4, &[]) else { return };
    let (client, mut nodes) = start(&server);
    let kills = env::var("ORDU_KILLS").map_or(30, |text| text.parse().unwrap());
    for kill in 0..kills {
        thread::scope(|scope| {
            scope.spawn(|| client.send_rounds(4 * kill..4 * (kill + 1)));
            thread::sleep(SECOND * (1 + kill % 7) / 10);
            let victim = kill as usize % 8;
            if let Some(host) = victim.checked_sub(5) {
                nodes[host].process.kill();
                nodes[host] = client.setup.start(host);
                wait_until_ready(&nodes);
            } else {
                let victim = server.workers().get(victim).unwrap_or(&server);
                victim.crash();
                victim.resume();
            }
        });
    }
    client.assert_arrival(0..4 * kills);
    assert_eq!(problems(&nodes, "writes-lost"), "");
    println!("{} messages have arrived through {kills} kills", 4 * kills * OFFICES * LETTERS);
}

#[test]
fn dead_or_frozen_server_holds_up_only_its_own_shards() {
    let Some(server) = TestServer::start_citus(4, &[]) else { return };
    let (client, nodes) = start(&server);
    let servers = client.servers();
    for (id, name, victim) in
        [(2, "the worker", &server.workers()[1]), (0, "the coordinator", &server)]
    {
        for is_frozen in [false, true] {
            if is_frozen {
                signal(victim, "STOP")
            } else {
                victim.crash()
            }
            let mut visits = client.visit_for(10);
            let health = problems(&nodes, "store-degraded");
            if is_frozen {
                signal(victim, "CONT")
            } else {
                victim.resume()
            }

            visits.retain(|(partition, _)| servers[*partition as usize] != id);
            let prompt =
                visits.iter().filter(|(_, time)| time.is_some_and(|time| time < SECOND)).count();
            println!(
                "{name}, frozen: {is_frozen}; {prompt} of {} other calls take under 1 s",
                visits.len()
            );
            assert!(99 * visits.len() <= 100 * prompt);
            assert!(health.contains(name), "{health}");
            wait_for("the recovery", TIMEOUT, || {
                problems(&nodes, "store").is_empty().then_some(())
            });
        }
    }
}

#[test]
fn store_moves_to_citus_and_gains_a_worker_under_load() {
    let Some(mut server) = TestServer::start_citus(2, &[]) else { return };
    let plain = TestServer::start(&[]).unwrap();
    let (client, nodes) = start(&plain);
    client.send_rounds(0..3);
    drop((client, nodes));
    let [from, to] = [&plain, &server].map(|server| Postgres::new(server.url()));
    runtime(1).block_on(copy_store(&from, &to, None, |_| ready(()))).unwrap();
    let (client, _nodes) = start(&server);
    client.assert_arrival(0..3);

    let mut rounds = 3;
    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            server.add_worker();
            server.sql("SELECT citus_rebalance_start()");
            server.sql("SELECT citus_rebalance_wait()");
        });
        while !operator.is_finished() {
            client.try_round(rounds).unwrap();
            rounds += 1;
            assert!(client.visit_for(1).iter().all(|(_, latency)| latency.is_some()));
        }
    });
    client.assert_arrival(0..rounds);
    let moved = client.servers().into_iter().filter(|server| *server == 3).count();
    println!("{moved} partitions have moved during {} calls", (rounds - 3) * (OFFICES + 100));
    assert!(8 <= moved);
}

#[test]
fn standby_that_lags_is_noticed_and_no_later_message_is_skipped() {
    let Some(server) = TestServer::start_citus(2, &[]) else { return };
    let (client, nodes) = start(&server);
    client.send_rounds(0..1);
    let worker = &server.workers()[1];
    let standby = worker.start_standby();
    standby.cut_link();
    client.send_rounds(1..3);
    client.assert_arrival(0..3);

    worker.crash();
    standby.promote();
    replace_worker(&server, worker, &standby);
    let loss =
        || Some(problems(&nodes, "writes-lost")).filter(|text| text.contains("to partition"));
    println!("{}", wait_for("the report of the loss", TIMEOUT, loss));
    // All audits have run by then, so one acceptance covers the whole loss.
    thread::sleep(15 * SECOND);
    client.runtime.block_on(async { client.node.admin().accept_lost_writes().await }).unwrap();
    client.send_rounds(3..5);
    client.assert_arrival(3..5);
    wait_for("good health", TIMEOUT, || problems(&nodes, "writes-lost").is_empty().then_some(()));
}

#[test]
fn worker_with_a_synchronous_standby_loses_nothing_in_a_failover() {
    let Some(server) = TestServer::start_citus(2, &[]) else { return };
    let (client, nodes) = start(&server);
    let worker = &server.workers()[1];
    let standby = worker.start_standby();
    worker.make_synchronous();
    client.send_rounds(0..2);

    standby.cut_link();
    thread::scope(|scope| {
        let round = scope.spawn(|| client.try_round(2));
        // A cancelled wait makes its commit visible, although the standby lacks it.
        while !round.is_finished() {
            worker.sql(
                "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
            );
            thread::sleep(SECOND / 10);
        }
        round.join().unwrap().expect_err("no write is acknowledged without the standby");
    });
    worker.crash();
    standby.promote();
    replace_worker(&server, worker, &standby);

    client.send_rounds(2..5);
    client.assert_arrival(0..5);
    assert_eq!(problems(&nodes, "writes-lost"), "");
}

/// Runs the recipe of the guide. Standbys that stop at the restore point stand for the archives.
#[test]
fn restore_point_under_load_is_consistent() {
    let Some(server) = TestServer::start_citus(2, &[]) else { return };
    let (client, nodes) = start(&server);
    let restored = Vec::from_iter(server.workers().iter().map(TestServer::start_standby));
    for standby in &restored {
        standby.sql("ALTER SYSTEM SET recovery_target_name = 'nightly'");
        standby.sql("ALTER SYSTEM SET recovery_target_action = promote");
        standby.stop();
        standby.resume();
    }
    let guide =
        fs::read_to_string(ordu_tests::root().join("entities/docs/src/growing.md")).unwrap();
    let recipe =
        guide.split("```").find(|block| block.contains("pg_create_restore_point")).unwrap();
    client.send_rounds(0..2);
    thread::scope(|scope| {
        scope.spawn(|| client.send_rounds(2..8));
        thread::sleep(SECOND / 2);
        server.sql(recipe.trim_start_matches("sql"));
    });
    drop((client, nodes));

    for (worker, standby) in server.workers().iter().zip(&restored) {
        wait_for("the restore", TIMEOUT, || {
            (standby.sql("SELECT pg_is_in_recovery()") == "f").then_some(())
        });
        worker.crash();
        replace_worker(&server, worker, standby);
    }
    let (client, nodes) = start(&server);
    client.send_rounds(0..9);
    client.assert_arrival(0..9);
    assert_eq!(problems(&nodes, "writes-lost"), "");
}

#[test]
fn workers_share_the_work_evenly() {
    for workers in [1, 2, 4, 8, 0] {
        let server = if workers == 0 {
            TestServer::start(&[])
        } else {
            TestServer::start_citus(workers, &[])
        };
        let Some(server) = server else { return };
        let (client, _nodes) = start(&server);
        client.send_rounds(0..3);
        let all = Vec::from_iter([&server].into_iter().chain(server.workers()));
        let measure = |work: &dyn Fn()| {
            let before = Vec::from_iter(all.iter().map(|server| processor_time(server)));
            work();
            Vec::from_iter(
                all.iter().zip(before).map(|(server, before)| processor_time(server) - before),
            )
        };
        let messages = measure(&|| {
            client.send_rounds(3..13);
            client.assert_arrival(0..13);
        });
        let caller = async |key| {
            for _ in 0..20 {
                client.office(key).visit().timeout(TIMEOUT).await.unwrap();
            }
        };
        let writes =
            measure(&|| drop(client.runtime.block_on(join_all((0..OFFICES).map(&caller)))));
        println!("{workers} workers: 10,000 writes {writes:.2?}, 10,000 messages {messages:.2?}");

        let times =
            Vec::from_iter(messages.into_iter().zip(writes).map(|(one, other)| one + other));
        let of_workers = times[1..].iter().sum::<Duration>();
        for time in &times[1..] {
            assert!(20 * times[0] < times[0] + of_workers, "the coordinator has over 5 %");
            assert!(*time <= of_workers.mul_f64(1.3 / workers as f64), "a worker has too much");
        }
    }
}
