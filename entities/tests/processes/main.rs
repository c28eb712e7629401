//! The promise of entities on both stores, with the callers and the checker of the simulation.
//!
//! The nodes run in network namespaces, so these tests need `tests/check-networks`.

#![allow(clippy::print_stdout, reason = "the test prints sums")]
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real processes and sockets take real time")]

mod alarm_node;
mod bank;
mod citus;
mod clocks;
mod deadly;
mod depot_node;
mod disk_faults;
mod lagging_standby;
mod links;
mod node;
mod proxy;
mod replicas;
mod shortages;
mod standing;
mod sync_order;
mod synchronous_standby;
mod volume;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{env, fs, iter, process, thread};

use ordu_core::internal::Random;
use ordu_entity_tests::history::{Action, Call, History, KEYS, Outcome};
use ordu_entity_tests::{Entry, RECOVERY, books};
use ordu_launcher::{NodeProcess, Signal};
use ordu_store_postgres::TestServer;
use ordu_tests::harness::processes as harness;
use serde::de::DeserializeOwned;

use crate::harness::now;
use crate::node::{Condition, Request, Setup};
use crate::proxy::Proxy;
use ordu_tests::harness::namespaces::Network;

/// How many runs happen at a time, each with its own server. `ORDU_LANES` sets another number.
const LANES: usize = 4;

const SHARDS: u32 = 6;

/// The program of the nodes under partial faults. Each of its records audits the bank.
const LISTS_AND_BANK: &str = "run_lists_and_bank";

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Fault {
    KillOne,
    KillMajority,
    KillAll,
    Freeze,
    RollingRestart,
    Split,
    OneWayCut,
    ServerRestart,
    CutCommits,
    /// No task runs on one node, but its heartbeats continue.
    BlockedRuntime,
    /// One connection between two nodes silently drops its packets.
    LostConnection,
    /// All nodes leave one after another, and the last one returns late.
    Staggered,
    /// A node loses its disk, while a minority is cut off.
    EmptyDisk,
    /// A node leaves during a split, which then moves.
    MovingSplit,
    /// The connections of a majority break after a few kilobytes.
    BrittleLinks,
    /// All nodes but one leave and return. Half of the runs also remove and add their replicas.
    Scaling,
    /// One fault of the nodes, one of the links, and one of the database if there is one.
    Mix,
    /// The store goes back to a backup that was taken while the nodes ran.
    Restore,
    /// All nodes are killed, and start on a copy of the store with fewer shards.
    Copy,
}

const FAULTS: [Fault; 12] = [
    Fault::KillOne,
    Fault::KillMajority,
    Fault::KillAll,
    Fault::Freeze,
    Fault::RollingRestart,
    Fault::Split,
    Fault::OneWayCut,
    Fault::ServerRestart,
    Fault::CutCommits,
    Fault::BlockedRuntime,
    Fault::LostConnection,
    Fault::Mix,
];

/// The number is odd, so that each meets three and five nodes.
const OWN_DISK_FAULTS: [Fault; 15] = [
    Fault::KillOne,
    Fault::KillMajority,
    Fault::KillAll,
    Fault::Freeze,
    Fault::RollingRestart,
    Fault::Split,
    Fault::OneWayCut,
    Fault::Staggered,
    Fault::EmptyDisk,
    Fault::MovingSplit,
    Fault::BrittleLinks,
    Fault::Scaling,
    Fault::BlockedRuntime,
    Fault::LostConnection,
    Fault::Mix,
];

/// Sends `request` to all of `nodes` at once, and waits for their answers.
fn tell<'a>(nodes: impl IntoIterator<Item = &'a NodeProcess>, request: &Request) {
    let answers = Vec::from_iter(nodes.into_iter().map(|node| node.ask(request)));
    answers.into_iter().for_each(|answer| answer.wait(4 * RECOVERY));
}

fn leave(node: &mut NodeProcess) {
    tell([&*node], &Request::Leave);
    node.process.finish(RECOVERY);
}

struct Run<'a> {
    nodes: Mutex<Vec<NodeProcess>>,
    network: Network,
    /// `None` if the nodes keep the store on their own disks.
    server: Option<&'a TestServer>,
    proxy: Arc<Proxy>,
    /// Has the history and the log of the nodes. It stays after a failure.
    folder: PathBuf,
    random: Mutex<Random>,
    /// The test that is the program of each node.
    program: &'static str,
    shards: Mutex<u32>,
    /// If set, replaces the default of the nodes.
    turn_timeout: OnceLock<Duration>,
    /// A restore has undone the writes of this period.
    undone: Mutex<Range<Duration>>,
}

impl Run<'_> {
    fn draw(&self, range: Range<usize>) -> usize {
        range.start + self.random.lock().unwrap().below(range.len() as u64) as usize
    }

    fn pass(&self, ms: Range<usize>) {
        thread::sleep(Duration::from_millis(self.draw(ms) as u64));
    }

    fn disk(&self, host: usize) -> PathBuf {
        self.folder.join(host.to_string())
    }

    fn health(&self, host: usize) -> Condition {
        self.nodes.lock().unwrap()[host].ask(&Request::Health).wait(RECOVERY)
    }

    /// Cuts the links from `group` to the other hosts, and those back.
    fn cut(&self, group: &[usize], outwards: bool, inwards: bool) {
        for other in (0..self.network.ips.len()).filter(|other| !group.contains(other)) {
            group.iter().filter(|_| outwards).for_each(|host| self.network.cut(*host, other));
            group.iter().filter(|_| inwards).for_each(|host| self.network.cut(other, *host));
        }
    }

    fn url(&self, host: usize) -> String {
        match self.server {
            Some(server) => server.url_at(&self.folder.to_str().unwrap().replace('/', "%2F")),
            None => self.disk(host).display().to_string(),
        }
    }

    fn start_node(&self, host: usize) -> NodeProcess {
        let url = self.url(host);
        let ips = self.network.ips.clone();
        let shards = *self.shards.lock().unwrap();
        let history = self.folder.join("history");
        let turn_timeout = self.turn_timeout.get().copied();
        let setup = Setup { host, ips, url, shards, history, turn_timeout };
        let log = fs::File::options().create(true).append(true).open(self.folder.join("log"));
        let test = format!("node::{}", self.program);
        let mut command = self.network.test_on(host, &test);
        NodeProcess::start(command.stderr(log.unwrap()), &setup).unwrap()
    }

    fn pid(&self, host: usize) -> u32 {
        self.nodes.lock().unwrap()[host].process.id()
    }

    fn stagger(&self, hosts: &[usize]) {
        let mut nodes = self.nodes.lock().unwrap();
        for host in hosts {
            leave(&mut nodes[*host]);
            self.pass(0..2_000);
        }
        for host in hosts {
            nodes[*host] = self.start_node(*host);
            self.pass(0..5_000);
        }
        tell(nodes.iter(), &Request::Ready);
    }

    /// The first host restarts, and can then reach only those that have missed the last writes.
    fn restart_in_a_split(&self, hosts: &[usize], loses_disk: bool) {
        let host = hosts[0];
        let (behind, ahead) = hosts[1..].split_at(hosts.len() / 2);
        let node = &mut self.nodes.lock().unwrap()[host];
        self.cut(behind, true, true);
        self.pass(4_000..6_000);
        if loses_disk {
            node.process.kill();
            fs::remove_dir_all(self.disk(host)).unwrap();
        } else {
            leave(node);
        }
        self.network.heal();
        self.cut(ahead, true, true);
        *node = self.start_node(host);
        self.pass(6_000..8_000);
        self.network.heal();
        tell([&*node], &Request::Ready);
    }

    fn scale(&self, survivor: usize, others: &[usize]) {
        let (mut nodes, is_announced) = (self.nodes.lock().unwrap(), self.draw(0..2) == 0);
        for host in others {
            is_announced
                .then(|| tell([&nodes[survivor]], &Request::RemoveReplica(host.to_string())));
            leave(&mut nodes[*host]);
            if is_announced && self.draw(0..2) == 0 {
                fs::remove_dir_all(self.disk(*host)).unwrap();
            }
        }
        self.pass(2_000..5_000);
        others.iter().for_each(|host| nodes[*host] = self.start_node(*host));
        for host in others {
            tell([&nodes[*host]], &Request::Ready);
            is_announced.then(|| tell([&nodes[*host]], &Request::AddReplica(host.to_string())));
        }
    }

    fn kill(&self, hosts: &[usize]) {
        self.kill_during(hosts, || self.pass(0..4_000));
    }

    fn kill_during(&self, hosts: &[usize], work: impl FnOnce()) {
        let mut nodes = self.nodes.lock().unwrap();
        hosts.iter().for_each(|host| nodes[*host].process.signal(Signal::Kill).unwrap());
        hosts.iter().for_each(|host| nodes[*host].process.kill());
        work();
        hosts.iter().for_each(|host| nodes[*host] = self.start_node(*host));
        tell(hosts.iter().map(|host| &nodes[*host]), &Request::Ready);
    }

    /// Injects `fault` at `host` and those that follow it, and ends it.
    fn inject(&self, fault: Fault, host: usize) {
        let size = self.network.ips.len();
        let hosts = Vec::from_iter((host..host + size).map(|host| host % size));
        let minority = &hosts[..size / 2];
        let majority = &hosts[..=size / 2];
        let last = |ms| {
            self.pass(ms);
            assert!(0 < self.network.dropped());
            self.network.heal();
        };
        match fault {
            Fault::KillOne => self.kill(&[host]),
            Fault::KillMajority => self.kill(majority),
            Fault::KillAll => self.kill(&hosts),
            Fault::Freeze => {
                let node = &self.nodes.lock().unwrap()[host];
                node.process.signal(Signal::Freeze).unwrap();
                self.pass(2_500..7_000);
                node.process.signal(Signal::Thaw).unwrap();
            }
            Fault::BlockedRuntime => {
                let time = Duration::from_millis(self.draw(2_000..9_000) as u64);
                tell([&self.nodes.lock().unwrap()[host]], &Request::Block(time));
            }
            Fault::LostConnection => {
                self.network.forget_busiest_connection(host, hosts[1]);
                last(7_000..9_000);
            }
            Fault::RollingRestart => hosts.iter().for_each(|host| {
                let node = &mut self.nodes.lock().unwrap()[*host];
                leave(node);
                *node = self.start_node(*host);
                tell([&*node], &Request::Ready);
                self.pass(0..1_000);
            }),
            Fault::Split | Fault::OneWayCut => {
                match if fault == Fault::Split { 3 } else { self.draw(0..3) } {
                    0 => self.network.cut(host, hosts[1]),
                    ways => self.cut(minority, ways != 1, ways != 2),
                }
                last(10_000..11_000);
            }
            Fault::BrittleLinks => {
                let break_links =
                    |host: &_| self.network.break_after(*host, self.draw(3_000..9_000));
                majority.iter().for_each(break_links);
                last(6_000..8_000);
            }
            Fault::ServerRestart => {
                let server = self.server.unwrap();
                let server = server.workers().get(host).unwrap_or(server);
                [TestServer::crash, TestServer::stop][self.draw(0..3) / 2](server);
                self.pass(0..2_000);
                server.resume();
            }
            Fault::CutCommits => {
                let cut = || self.proxy.cut_commits(|| self.pass(4_000..6_000));
                assert!((0..10).any(|_| 0 < cut()), "the proxy sees no commit");
            }
            Fault::Restore => self.restore(&hosts),
            Fault::Copy => self.copy(&hosts),
            Fault::Staggered => self.stagger(&hosts),
            Fault::Scaling => self.scale(host, &hosts[1..]),
            Fault::EmptyDisk | Fault::MovingSplit => {
                self.restart_in_a_split(&hosts, fault == Fault::EmptyDisk);
            }
            Fault::Mix => thread::scope(|scope| {
                let of_server = if citus_workers().is_some() { 7..8 } else { 7..9 };
                for part in [0..5, 5..7].into_iter().chain(self.server.map(|_| of_server)) {
                    scope.spawn(|| {
                        self.pass(0..5_000);
                        self.inject(FAULTS[self.draw(part)], self.draw(0..size));
                    });
                }
            }),
        }
    }
}

/// What remains of a run.
struct Record<E> {
    entries: Vec<Entry<E>>,
    /// The first host that the fault has hit.
    host: usize,
    /// The time of the fault.
    span: Range<Duration>,
}

impl<'a> Run<'a> {
    fn new(
        program: &'static str,
        network: Network,
        server: Option<&'a TestServer>,
        seed: u64,
    ) -> Self {
        // A failed run keeps its folder, and later tests have the same seeds.
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        let folder = env::temp_dir().join(format!("ordu-{program}-{}-{run}-{seed}", process::id()));
        fs::create_dir(&folder).and_then(|()| fs::write(folder.join("history"), "")).unwrap();
        server.inspect(|server| clear(server));
        Self {
            nodes: Mutex::default(),
            network,
            server,
            proxy: Arc::default(),
            folder,
            random: Random::new(seed).into(),
            program,
            shards: SHARDS.into(),
            undone: Mutex::default(),
            turn_timeout: OnceLock::new(),
        }
    }

    /// Runs the nodes through `fault`. The first node gets the request `prelude` just before it.
    fn record<E: DeserializeOwned>(&self, fault: Fault, prelude: &Request) -> Record<E> {
        println!("{fault:?} runs in {}", self.folder.display());
        if fault == Fault::BlockedRuntime {
            // The node keeps its shards for this long, which is less than the timeout of a call.
            self.turn_timeout.set(Duration::from_secs(3)).unwrap();
        }
        self.record_with(prelude, |host| self.inject(fault, host))
    }

    /// Like [`record`](Self::record), for a fault that `inject` begins at a random host, and ends.
    fn record_with<E: DeserializeOwned>(
        &self,
        prelude: &Request,
        inject: impl FnOnce(usize),
    ) -> Record<E> {
        let size = self.network.ips.len();
        let _listener = self.server.map(|server| self.proxy.listen(&self.folder, server.port()));
        let nodes = || self.nodes.lock().unwrap();
        nodes().extend((0..size).map(|host| self.start_node(host)));
        tell(nodes().iter(), &Request::Ready);
        self.pass(2_000..3_000);
        tell(nodes().first(), prelude);
        let began = now();
        let host = self.draw(0..size);
        inject(host);
        let span = began..now();
        self.pass(2_000..3_000);
        tell(nodes().iter(), &Request::Check);
        nodes().clear();

        if self.program == LISTS_AND_BANK {
            assert_eq!(books::violations(&self.read("books")), [""; 0]);
        }
        Record { entries: self.read("history"), host, span }
    }

    fn read<E: DeserializeOwned>(&self, file: &str) -> Vec<Entry<E>> {
        let lines = fs::read_to_string(self.folder.join(file)).unwrap();
        let entries = lines.lines().map(serde_json::from_str::<Entry<E>>);
        let entries = entries.filter(|entry| !entry.as_ref().is_err_and(serde_json::Error::is_eof));
        let undone = self.undone.lock().unwrap().clone();
        entries.map(Result::unwrap).filter(|(at, ..)| !undone.contains(at)).collect()
    }
}

/// With `ORDU_CITUS_WORKERS`, the tests on PostgreSQL use Citus with so many workers. The nodes
/// reach half of those directly, and the others through the coordinator.
fn citus_workers() -> Option<usize> {
    env::var("ORDU_CITUS_WORKERS").ok().map(|text| text.parse().unwrap())
}

fn start_server() -> Option<TestServer> {
    citus_workers()
        .map_or_else(|| TestServer::start(&[]), |workers| TestServer::start_citus(workers, &[]))
}

fn clear(server: &TestServer) {
    server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
}

/// Checks one run, and returns the calls that have ended since the fault began.
fn check_lists(run: &Run<'_>, fault: Fault, seed: u64) -> Vec<Call> {
    let Record { entries, host, span } = run.record(fault, &Request::Ready);
    let history = History::new(entries);
    assert_eq!(history.violations(), [""; 0], "{fault:?}, seed {seed}");
    let is_affected = |call: &&Call| call.end.as_ref().is_some_and(|(at, _)| span.start < *at);
    let calls: Vec<_> = history.calls().iter().filter(is_affected).cloned().collect();
    if fault == Fault::Split && run.server.is_some() {
        // The last second has the commands that heal.
        let settled = span.start + Duration::from_secs(5)..span.end - Duration::from_secs(1);
        check_majority_keeps_the_shards(&calls, host, settled);
    }
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults may fail any call")]
    let must_succeed = |call: &&Call| match fault {
        Fault::KillOne | Fault::RollingRestart | Fault::CutCommits | Fault::LostConnection => true,
        Fault::BlockedRuntime => call.host != host,
        _ => false,
    };
    let failed = Vec::from_iter(calls.iter().filter(must_succeed).filter(|call| has_failed(call)));
    assert!(failed.is_empty(), "{fault:?}, seed {seed}: {failed:?}");
    calls
}

fn check_majority_keeps_the_shards(calls: &[Call], alone: usize, split: Range<Duration>) {
    let mut answers = [[0; KEYS as usize]; 2];
    for call in calls.iter().filter(|call| call.is_answered()) {
        let is_within = split.contains(&(call.began + wait_of(call)));
        answers[usize::from(call.host == alone)][call.request.key as usize] += u32::from(is_within);
    }
    println!("answers of each entity to the majority and to the minority: {answers:?}");
    assert!(!answers[0].contains(&0), "the majority starves");
    assert_eq!(answers[1], [0; KEYS as usize], "the minority takes shards");
}

/// A turn that panics on demand does not count, even if the call was repeated.
fn has_failed(call: &Call) -> bool {
    let Some((_, Outcome::Refused(error) | Outcome::Unknown(error))) = &call.end else {
        return false;
    };
    call.request.action != Action::Panic || !error.contains("on demand")
}

fn wait_of(call: &Call) -> Duration {
    call.end.as_ref().unwrap().0 - call.began
}

#[test]
fn entities_keep_their_promise() {
    check(100, true);
}

#[test]
fn entities_keep_their_promise_on_their_own_disks() {
    check(150, false);
}

/// The result of each run, or the seed of one that has failed, by its fault and its size.
type Runs<T> = BTreeMap<(Fault, usize), Vec<Result<T, u64>>>;

fn faults(has_server: bool) -> &'static [Fault] {
    if has_server { &FAULTS } else { &OWN_DISK_FAULTS }
}

/// Gives each of `count` seeds one of `faults`, and nodes that run `program`.
fn run_all<T: Send>(
    program: &'static str,
    count: u64,
    has_server: bool,
    faults: &[Fault],
    check: impl Fn(&Run<'_>, Fault, u64) -> T + Sync,
) -> Runs<T> {
    let Some(prefix) = Network::prefix() else { return Runs::new() };
    // The proxy does not see the commits of workers, and `pg_dump` is no backup of them.
    let applies = |fault: &Fault| {
        citus_workers().is_none() || !matches!(fault, Fault::CutCommits | Fault::Restore)
    };
    let faults = Vec::from_iter(faults.iter().copied().filter(applies));
    let seeds = Mutex::new(ordu_sim::seeds(count));
    let runs = Mutex::new(BTreeMap::<_, Vec<_>>::new());
    let lane = || {
        let server = has_server.then(start_server).flatten();
        if let Some(server) = &server {
            // In a debug build, the hash of a password would dominate the waits.
            server.write("data/pg_hba.conf", "host all all all trust");
            server.run("pg_ctl", &["reload"]);
        } else if has_server {
            return;
        }
        for seed in iter::from_fn(|| seeds.lock().unwrap().next()) {
            let fault = faults[seed as usize % faults.len()];
            let size = if has_server || seed % 2 == 0 { 3 } else { 5 };
            let run = || {
                let run = Run::new(program, Network::new(&prefix, size), server.as_ref(), seed);
                let result = check(&run, fault, seed);
                fs::remove_dir_all(&run.folder).unwrap();
                result
            };
            let result = thread::scope(|scope| scope.spawn(run).join().map_err(|_| seed));
            runs.lock().unwrap().entry((fault, size)).or_default().push(result);
        }
    };
    let lanes = env::var("ORDU_LANES").map_or(LANES, |text| text.parse().unwrap());
    thread::scope(|scope| (0..lanes).for_each(|_| drop(scope.spawn(lane))));
    runs.into_inner().unwrap()
}

fn check(count: u64, has_server: bool) {
    let runs = run_all("run_lists", count, has_server, faults(has_server), check_lists);
    for ((fault, size), runs) in &runs {
        let title = format!("{fault:?}, {size} nodes, {} runs", runs.iter().flatten().count());
        print_waits(&title, runs.iter().flatten().flatten());
    }
    assert_passed(runs);
}

/// Prints the share of the `calls` that have failed, and their waits. Each must have ended.
fn print_waits<'a>(title: &str, calls: impl IntoIterator<Item = &'a Call>) {
    let mut calls = Vec::from_iter(calls);
    calls.sort_by_key(|call| wait_of(call));
    let Some(longest) = calls.last().copied().map(wait_of) else { return };
    let count = calls.len();
    let failed = calls.iter().filter(|call| has_failed(call)).count();
    let p99 = wait_of(calls[count * 99 / 100]);
    let waits = format!("99 % wait up to {p99:.2?}, all up to {longest:.2?}");
    println!("{title}: {failed} of {count} calls fail, {waits}");
}

fn assert_passed<T>(runs: Runs<T>) {
    let failed: Vec<_> = runs.into_values().flatten().filter_map(Result::err).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
