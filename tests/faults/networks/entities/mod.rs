//! The promise of entities on both stores, with the callers and the checker of the simulation.

#![allow(clippy::print_stdout, reason = "the test prints sums")]

#[path = "../../../shell/entities/history.rs"]
mod history;
#[path = "../../../shell/entities/load.rs"]
mod load;
mod node;
mod proxy;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, iter, process, thread};

use ordu_core::Random;
use ordu_launcher::{NodeProcess, Signal};
use ordu_store_postgres::TestServer;

use crate::common::now;
use crate::networks::entities::history::{Action, Call, History, KEYS, Outcome};
use crate::networks::entities::load::RECOVERY;
use crate::networks::entities::node::Request;
use crate::networks::entities::proxy::Proxy;
use crate::networks::network::Network;

/// How many runs happen at a time, each with its own server.
const LANES: usize = 4;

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
}

const FAULTS: [Fault; 10] = [
    Fault::KillOne,
    Fault::KillMajority,
    Fault::KillAll,
    Fault::Freeze,
    Fault::RollingRestart,
    Fault::Split,
    Fault::OneWayCut,
    Fault::ServerRestart,
    Fault::CutCommits,
    Fault::Mix,
];

/// The number is odd, so that each meets three and five nodes.
const OWN_DISK_FAULTS: [Fault; 13] = [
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

    /// Cuts the links from `group` to the other hosts, and those back.
    fn cut(&self, group: &[usize], outwards: bool, inwards: bool) {
        for other in (0..self.network.ips.len()).filter(|other| !group.contains(other)) {
            group.iter().filter(|_| outwards).for_each(|host| self.network.cut(*host, other));
            group.iter().filter(|_| inwards).for_each(|host| self.network.cut(other, *host));
        }
    }

    fn start_node(&self, host: usize) -> NodeProcess {
        let url = match self.server {
            Some(server) => server.url_at(&self.folder.to_str().unwrap().replace('/', "%2F")),
            None => self.disk(host).display().to_string(),
        };
        let setup = (host, &self.network.ips, url, self.folder.join("history"));
        let log = fs::File::options().create(true).append(true).open(self.folder.join("log"));
        let mut command = self.network.test_on(host, "networks::entities::node::run_node");
        NodeProcess::start(command.stderr(log.unwrap()), &setup).unwrap()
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
        let mut nodes = self.nodes.lock().unwrap();
        hosts.iter().for_each(|host| nodes[*host].process.signal(Signal::Kill).unwrap());
        hosts.iter().for_each(|host| nodes[*host].process.kill());
        self.pass(0..4_000);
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
                [TestServer::crash, TestServer::stop][self.draw(0..3) / 2](server);
                self.pass(0..2_000);
                server.resume();
            }
            Fault::CutCommits => {
                let cut = || self.proxy.cut_commits(|| self.pass(4_000..6_000));
                assert!((0..10).any(|_| 0 < cut()), "the proxy sees no commit");
            }
            Fault::Staggered => self.stagger(&hosts),
            Fault::Scaling => self.scale(host, &hosts[1..]),
            Fault::EmptyDisk | Fault::MovingSplit => {
                self.restart_in_a_split(&hosts, fault == Fault::EmptyDisk);
            }
            Fault::Mix => thread::scope(|scope| {
                for part in [0..5, 5..7].into_iter().chain(self.server.map(|_| 7..9)) {
                    scope.spawn(|| {
                        self.pass(0..5_000);
                        self.inject(FAULTS[self.draw(part)], self.draw(0..size));
                    });
                }
            }),
        }
    }
}

/// Checks one run, and returns the calls that have ended since the fault began.
fn run(network: Network, server: Option<&TestServer>, fault: Fault, seed: u64) -> Vec<Call> {
    let folder = env::temp_dir().join(format!("ordu-entities-{}-{seed}", process::id()));
    println!("{fault:?} runs in {}", folder.display());
    fs::create_dir(&folder).and_then(|()| fs::write(folder.join("history"), "")).unwrap();
    server.inspect(|server| drop(server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public")));
    let size = network.ips.len();
    let (nodes, proxy) = Default::default();
    let run = Run { nodes, network, server, proxy, folder, random: Random::new(seed).into() };
    let _listener = server.map(|server| run.proxy.listen(&run.folder, server.port()));
    let nodes = || run.nodes.lock().unwrap();
    nodes().extend((0..size).map(|host| run.start_node(host)));
    tell(nodes().iter(), &Request::Ready);
    run.pass(2_000..3_000);
    let began = now();
    let host = run.draw(0..size);
    run.inject(fault, host);
    let ended = now();
    run.pass(2_000..3_000);
    tell(nodes().iter(), &Request::Check);
    nodes().clear();

    let lines = fs::read_to_string(run.folder.join("history")).unwrap();
    let entries = lines.lines().map(serde_json::from_str);
    let entries = entries.filter(|entry| !entry.as_ref().is_err_and(serde_json::Error::is_eof));
    let history = History::new(entries.map(Result::unwrap).collect());
    assert_eq!(history.violations(), [""; 0], "{fault:?}, seed {seed}");
    let is_affected = |call: &&Call| call.end.as_ref().is_some_and(|(at, _)| began < *at);
    let calls: Vec<_> = history.calls().iter().filter(is_affected).cloned().collect();
    if fault == Fault::Split && server.is_some() {
        // The margins leave out the commands that cut and heal.
        let margin = Duration::from_secs(1);
        check_both_sides_progress(&calls, host, began + margin..ended - margin);
    }
    if matches!(fault, Fault::KillOne | Fault::RollingRestart | Fault::CutCommits) {
        let failed: Vec<_> = calls.iter().filter(|call| has_failed(call)).collect();
        assert!(failed.is_empty(), "{fault:?}, seed {seed}: {failed:?}");
    }
    fs::remove_dir_all(&run.folder).unwrap();
    calls
}

/// Each answer needs the current epoch, so the sides must take turns in each shard.
fn check_both_sides_progress(calls: &[Call], alone: usize, split: Range<Duration>) {
    let mut answers = [[0; KEYS as usize]; 2];
    for call in calls.iter().filter(|call| call.is_answered()) {
        let is_within = split.contains(&(call.began + wait_of(call)));
        answers[usize::from(call.host == alone)][call.request.key as usize] += u32::from(is_within);
    }
    println!("answers of each entity to the majority and to the minority: {answers:?}");
    assert!(!answers.as_flattened().contains(&0), "one side starves");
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

fn check(count: u64, has_server: bool) {
    let Some(prefix) = Network::prefix() else { return };
    let seeds = Mutex::new(ordu_sim::seeds(count));
    let runs = Mutex::new(BTreeMap::<_, Vec<_>>::new());
    let lane = || {
        let server = has_server.then(|| TestServer::start(&[])).flatten();
        if let Some(server) = &server {
            // In a debug build, the hash of a password would dominate the waits.
            server.write("data/pg_hba.conf", "host all all all trust");
            server.run("pg_ctl", &["reload"]);
        } else if has_server {
            return;
        }
        let faults = if has_server { &FAULTS[..] } else { &OWN_DISK_FAULTS };
        for seed in iter::from_fn(|| seeds.lock().unwrap().next()) {
            let fault = faults[seed as usize % faults.len()];
            let size = if has_server || seed % 2 == 0 { 3 } else { 5 };
            let run = || run(Network::new(&prefix, size), server.as_ref(), fault, seed);
            let calls = thread::scope(|scope| scope.spawn(run).join().map_err(|_| seed));
            runs.lock().unwrap().entry((fault, size)).or_default().push(calls);
        }
    };
    thread::scope(|scope| (0..LANES).for_each(|_| drop(scope.spawn(lane))));
    let runs = runs.into_inner().unwrap();
    for ((fault, size), runs) in &runs {
        let mut calls: Vec<_> = runs.iter().flatten().flatten().collect();
        calls.sort_by_key(|call| wait_of(call));
        let Some(longest) = calls.last().copied().map(wait_of) else { continue };
        let count = calls.len();
        let failed = calls.iter().filter(|call| has_failed(call)).count();
        let runs = runs.iter().flatten().count();
        let p99 = wait_of(calls[count * 99 / 100]);
        let waits = format!("99 % wait up to {p99:.2?}, all up to {longest:.2?}");
        println!("{fault:?}, {size} nodes: {runs} runs, {failed} of {count} calls fail, {waits}");
    }
    let failed: Vec<_> = runs.into_values().flatten().filter_map(Result::err).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
