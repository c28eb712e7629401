//! Runs three processes of the shop under load and faults, and checks the carts after each fault.

#![cfg(unix)]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test of real processes")]

mod orders;
mod ordinary_days;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};
use std::{env, fs};

use minreq::Method::{Get, Post};
use minreq::{Method, Request};
use ordu_launcher::Signal::{Freeze, Kill, Terminate, Thaw};
use ordu_launcher::{Process, Signal};
use ordu_store_postgres::TestServer;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_shop");
const ALL: [usize; 3] = [0, 1, 2];
/// The number of the address of the payment service. Each process has two before it.
const PAYMENTS: usize = 2 * ALL.len();
const CARTS: usize = 300;
const CUSTOMERS: usize = 8;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const TIMEOUT_S: u64 = 60;
const TIMEOUT: Duration = Duration::from_secs(TIMEOUT_S);

#[test]
fn carts_survive_restarts_kills_and_a_crash_of_the_database() {
    let Some(database) = TestServer::start(&[]) else { return };
    let shop = Shop::new(PROGRAM.into(), Some(database.url()));
    shop.watch_through_kills();
    shop.roll("rolling restart");
    let restarts = env::var("ORDU_DRILL_RESTARTS").map_or(50, |text| text.parse().unwrap());
    shop.act("unannounced restart", restarts, |node| shop.restart(Terminate, &[node]));
    shop.act("kill", 3, |node| shop.restart(Kill, &[node]));
    shop.act("freeze", 1, |node| shop.freeze(node));
    shop.act("kill all", 1, |_| shop.restart(Kill, &ALL));
    shop.act("database crash", 1, |_| {
        database.crash();
        sleep(6 * SECOND);
        database.resume();
    });
}

#[test]
fn carts_survive_on_citus() {
    for workers in [2, 4] {
        let Some(database) = TestServer::start_citus(workers, &[]) else { return };
        let shop = Shop::new(PROGRAM.into(), Some(database.url()));
        shop.roll("rolling restart");
        shop.act("kill", 1, |node| shop.restart(Kill, &[node]));
        shop.act("server crash", 2, |turn| {
            let server = [&database.workers()[0], &database][turn];
            server.crash();
            sleep(2 * SECOND);
            server.resume();
        });
    }
}

/// `.ci/long upgrade` builds the earlier program. Without it, this one stands in.
#[test]
fn carts_survive_upgrade_from_previous_release() {
    let previous = env::var_os("ORDU_PREVIOUS").map(|folder| Path::new(&folder).join("shop"));
    let previous = previous.unwrap_or(PROGRAM.into());
    let database = TestServer::start(&[]);
    for url in database.iter().map(|database| Some(database.url())).chain([None]) {
        eprintln!("== on {}", if url.is_some() { "PostgreSQL" } else { "the nodes' own disks" });
        let mut shop = Shop::new(previous.clone(), url);
        for (name, program) in [("upgrade", Path::new(PROGRAM)), ("rollback", &previous)] {
            shop.program = program.into();
            shop.roll(name);
        }
        // A roll hands the lead over. These faults need an election by both releases.
        shop.program = PROGRAM.into();
        shop.restart(Terminate, &[0]);
        shop.act("mixed releases", ALL.len(), |node| {
            shop.signal(Freeze, node);
            until(|| shop.get((node + 1) % ALL.len(), "carts/0"));
            shop.signal(Thaw, node);
        });
    }
}

/// The first third of the time fills the carts. The last third may then use only a little more than
/// the second one. A steady leak would need half as much again.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it reads /proc")]
fn resources_level_off_with_a_fault_each_minute() {
    let minutes: usize = env::var("ORDU_DRILL_MINUTES").map_or(15, |text| text.parse().unwrap());
    let mut shop = Shop::new(PROGRAM.into(), None);
    let third = minutes / 3;
    assert!(0 < third, "the drill needs at least three minutes");
    shop.articles = 10 * CARTS;
    let random = RandomState::new();
    let mut usages = Vec::new();
    for minute in 0..minutes {
        let drawn = random.hash_one(minute) as usize;
        // A restart hides a leak, so the first process runs through the last two thirds.
        let node = 1 + drawn % 2;
        let faults: [(&str, &(dyn Fn() + Sync)); 5] = [
            ("kill all", &|| shop.restart(Kill, &ALL)),
            ("kill two", &|| shop.restart(Kill, &ALL[1..])),
            ("kill", &|| shop.restart(Kill, &[node])),
            ("restart", &|| shop.restart(Terminate, &[node])),
            ("freeze", &|| shop.freeze(drawn % ALL.len())),
        ];
        let faults = &faults[usize::from(third <= minute)..];
        let (name, fault) = faults[drawn / 6 % faults.len()];
        usages.push(shop.spend_minute(&format!("minute {}, {name}", minute + 1), fault).0);
    }
    assert_level(&usages);
}

/// Compares the peaks of the last third of the `usages` with those of the second one.
fn assert_level(usages: &[[u64; 3]]) {
    let third = usages.len() / 3;
    for (index, resource) in ["memory", "open files", "the disk"].into_iter().enumerate() {
        let peak = |part: &[[u64; 3]]| part.iter().map(|usage| usage[index]).max().unwrap();
        let middle = peak(&usages[third..2 * third]);
        let last = peak(&usages[2 * third..]);
        assert!(last <= middle * 5 / 4, "the use of {resource} grows from {middle} to {last}");
    }
}

struct Shop {
    processes: Mutex<BTreeMap<usize, Process>>,
    /// The program that the next start runs.
    program: PathBuf,
    /// The URL of PostgreSQL. Without one, the processes keep the carts in `disks`.
    database: Option<String>,
    disks: TempDir,
    /// Whether the processes keep their defaults. Orders then have no idempotency keys, which would
    /// pile up for a day.
    has_default_settings: bool,
    first_port: usize,
    /// The load balancer. Each request holds the read lock of its process.
    in_service: [RwLock<()>; 3],
    /// After so many orders, the articles repeat.
    articles: usize,
    next: AtomicUsize,
    /// The least and the highest quantity of each article that fit the responses.
    orders: Mutex<BTreeMap<usize, (u64, u64)>>,
    /// A second shop would compete for the processor.
    _only_shop: MutexGuard<'static, ()>,
}

impl Shop {
    /// Starts all processes.
    fn new(program: PathBuf, database: Option<String>) -> Self {
        Self::with_settings(program, database, false)
    }

    fn with_settings(
        program: PathBuf,
        database: Option<String>,
        has_default_settings: bool,
    ) -> Self {
        static SHOPS: AtomicUsize = AtomicUsize::new(0);
        static ONLY_SHOP: Mutex<()> = Mutex::new(());
        let shop = Self {
            processes: Mutex::default(),
            program,
            database,
            disks: TempDir::new().unwrap(),
            has_default_settings,
            // A restarted process needs its ports, so they are below those that the system assigns.
            first_port: 10_000
                + std::process::id() as usize % 500 * 40
                + 10 * SHOPS.fetch_add(1, Ordering::Relaxed),
            in_service: Default::default(),
            articles: usize::MAX,
            next: AtomicUsize::new(0),
            orders: Mutex::default(),
            _only_shop: ONLY_SHOP.lock().unwrap_or_else(PoisonError::into_inner),
        };
        shop.start(&ALL);
        shop
    }

    /// Restarts one process after another, behind the load balancer.
    fn roll(&self, name: &str) {
        let failed = self.act(name, ALL.len(), |node| {
            let _closed = self.in_service[node].write();
            self.restart(Terminate, &[node]);
        });
        assert_eq!(failed, 0, "requests have failed in the {name}");
    }

    /// Runs `fault`, and keeps up the load for a minute. Returns the peaks of [`Self::usage`], and
    /// the number of failed requests.
    fn spend_minute(&self, name: &str, fault: impl Fn() + Sync) -> ([u64; 3], usize) {
        let began = Instant::now();
        let peaks = Mutex::new([0; 3]);
        let failed = self.act(name, 1, |_| {
            fault();
            // The log is cut now and then, so a single reading of the disk would depend on luck.
            while began.elapsed() < MINUTE {
                sleep(Duration::from_secs(1));
                for (peak, used) in peaks.lock().unwrap().iter_mut().zip(self.usage()) {
                    *peak = used.max(*peak);
                }
            }
        });
        let usage @ [memory, files, disk] = peaks.into_inner().unwrap();
        eprintln!(
            "   at most {} kB resident, {files} open files, {} kB on disk",
            memory / 1_000,
            disk / 1_000
        );
        (usage, failed)
    }

    /// Runs `fault` on one process after another under load. Returns the number of failed requests.
    fn act(&self, name: &str, times: usize, fault: impl Fn(usize) + Sync) -> usize {
        let results = Mutex::new(Vec::new());
        scope(|threads| {
            let operator = threads.spawn(|| {
                sleep(SECOND);
                for node in ALL.into_iter().cycle().take(times) {
                    fault(node);
                    sleep(SECOND);
                }
            });
            let customer = || {
                while !operator.is_finished() {
                    let result = self.order();
                    results.lock().unwrap().push(result);
                    sleep(SECOND / 100);
                }
            };
            scope(|threads| (0..CUSTOMERS).for_each(|_| drop(threads.spawn(customer))));
        });
        self.audit();
        let mut results = results.into_inner().unwrap();
        results.sort_unstable();
        let count = results.len();
        let failed = results.iter().filter(|result| result.1 != Some(200)).count();
        let [p99, max] = [count * 99 / 100, count - 1].map(|rank| results[rank].0.as_millis());
        eprintln!("== {name}: {count} requests, {failed} failed, p99 {p99} ms, max {max} ms");
        assert!(failed < count, "no request has succeeded");
        failed
    }

    /// Adds an article, and returns the duration and the status of the first request. Every
    /// second order has an idempotency key, and is repeated even after a success.
    fn order(&self) -> (Duration, Option<u16>) {
        let order = self.next.fetch_add(1, Ordering::Relaxed);
        let article = order % self.articles;
        let path = format!("carts/{}/items/{article}", article % CARTS);
        let has_key = order.is_multiple_of(2) && !self.has_default_settings;
        let key = has_key.then(|| ("Idempotency-Key", order.to_string()));
        let mut nodes = ALL.into_iter().cycle().skip((order + order / CARTS) % ALL.len());
        let mut send = || {
            let (node, _open) =
                nodes.find_map(|node| Some((node, self.in_service[node].try_read().ok()?)))?;
            let response = self.request(Post, node, &path).with_headers(key.clone()).send().ok()?;
            // minreq reports a closed connection as a 503 without headers.
            (!response.headers.is_empty()).then_some(response.status_code)
        };
        let began = Instant::now();
        let first = send();
        let duration = began.elapsed();
        let repeated = key.is_some().then(|| until(|| send().filter(|status| *status == 200)));
        let (least, most) = match repeated.or(first) {
            Some(200) => (1, 1),
            Some(503) => (0, 0),
            Some(504) | None => (0, 1),
            Some(status) => panic!("order {order} has the status {status}"),
        };
        let mut orders = self.orders.lock().unwrap();
        let range = orders.entry(article).or_default();
        *range = (range.0 + least, range.1 + most);
        (duration, first)
    }

    fn audit(&self) {
        let mut found = BTreeMap::<usize, u64>::new();
        for cart in 0..CARTS {
            let items = until(|| self.get(cart % ALL.len(), &format!("carts/{cart}")));
            found.append(&mut serde_json::from_str(&items).unwrap());
        }
        for (article, &(least, most)) in &*self.orders.lock().unwrap() {
            let quantity = found.get(article).unwrap_or(&0);
            let fits = (least..=most).contains(quantity);
            assert!(fits, "article {article} has the quantity {quantity}, not {least} to {most}");
        }
    }

    /// Continues a stream of the process 1 on the process 2.
    fn resume_stream(&self) {
        let lines = |request: Request| {
            BufReader::new(request.send_lazy().unwrap()).lines().map(Result::unwrap)
        };
        let events = |node| self.request(Get, node, "carts/live0/events");
        let id = lines(events(1)).find_map(|line| Some(line.strip_prefix("id: ")?.to_owned()));
        for article in ["milk", "rice"] {
            self.request(Post, 0, &format!("carts/live0/items/{article}")).send().unwrap();
        }
        let resumed = lines(events(2).with_header("Last-Event-ID", id.unwrap()));
        let data = Vec::from_iter(resumed.filter(|line| line.starts_with("data: ")).take(2));
        assert_eq!(data, [r#"data: {"milk":1}"#, r#"data: {"rice":1}"#]);
    }

    /// Follows carts on one process, while the others change them and die.
    fn watch_through_kills(&self) {
        let mut streams = Vec::from_iter((0..12).map(|cart| {
            let request = self.request(Get, 0, &format!("carts/live{cart}/events"));
            BufReader::new(request.send_lazy().unwrap()).lines()
        }));
        for (quantity, node) in [(1, 1), (2, 2), (3, 1)] {
            for (cart, lines) in streams.iter_mut().enumerate() {
                self.request(Post, node, &format!("carts/live{cart}/items/tea")).send().unwrap();
                assert!(
                    lines.any(|line| line.unwrap() == format!(r#"data: {{"tea":{quantity}}}"#))
                );
            }
            self.restart(Kill, &[node]);
        }
        self.resume_stream();
        // Open streams must not keep a process from ending.
        let _page = self.request(Get, 0, "ordu/api/stream").send_lazy().unwrap();
        self.restart(Terminate, &[0]);
    }

    fn start(&self, nodes: &[usize]) {
        let peers = ALL.map(|node| self.address(ALL.len() + node));
        for &node in nodes {
            let mut shop = Command::new(&self.program);
            if !self.has_default_settings {
                // Otherwise the idempotency keys would pile up for a day, and the log and the
                // changes in memory would need half an hour to reach their bounds.
                shop.env("SHOP_KEY_SECONDS", (2 * TIMEOUT_S).to_string());
                shop.env("SHOP_ERASE_SECONDS", "20");
            }
            let log = fs::File::options().create(true).append(true).open(self.log_file());
            shop.stdout(log.unwrap())
                .env_remove("DATABASE_URL")
                .envs(self.database.iter().map(|url| ("DATABASE_URL", url)))
                .env("SHOP_DATA", self.disk(node))
                .env("SHOP_REPLICAS", "n0,n1,n2")
                .env("SHOP_NODE", format!("n{node}"))
                .env("SHOP_SECRET", "known to everyone who reads this drill")
                .env("SHOP_HTTP", self.address(node))
                .env("SHOP_PAYMENTS", format!("http://{}", self.address(PAYMENTS)))
                .env("SHOP_LISTEN", &peers[node])
                .env("SHOP_SEEDS", peers.join(","));
            self.processes.lock().unwrap().insert(node, Process::spawn(&mut shop).unwrap());
        }
        for node in ALL {
            let sees_all = |view: &String| view.matches(r#""status":"alive""#).count() == ALL.len();
            let get = |path| self.get(node, path);
            until(|| get("ordu/readyz").and(get("ordu/api/overview")).filter(sees_all));
        }
    }

    fn restart(&self, signal: Signal, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.signal(signal, *node));
        for node in nodes {
            let mut process = self.processes.lock().unwrap().remove(node).unwrap();
            let status = process.wait(TIMEOUT);
            assert!(status.success() || signal == Kill, "n{node} has ended with {status}");
        }
        self.start(nodes);
    }

    fn freeze(&self, node: usize) {
        self.signal(Freeze, node);
        sleep(9 * SECOND);
        self.signal(Thaw, node);
    }

    fn signal(&self, signal: Signal, node: usize) {
        self.processes.lock().unwrap()[&node].signal(signal).unwrap();
    }

    /// Returns the most resident bytes, open files and bytes on disk that a process has.
    fn usage(&self) -> [u64; 3] {
        let processes = self.processes.lock().unwrap();
        let usages = ALL.map(|node| {
            let files = fs::read_dir(format!("/proc/{}/fd", processes[&node].id())).unwrap();
            [processes[&node].memory("VmRSS"), files.count() as u64, bytes_in(&self.disk(node))]
        });
        [0, 1, 2].map(|index| usages.iter().map(|usage| usage[index]).max().unwrap())
    }

    fn disk(&self, node: usize) -> PathBuf {
        self.disks.path().join(node.to_string())
    }

    /// Has the log lines of all processes.
    fn log_file(&self) -> PathBuf {
        self.disks.path().join("log")
    }

    fn address(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.first_port + number)
    }

    fn request(&self, method: Method, node: usize, path: &str) -> Request {
        Request::new(method, format!("http://{}/{path}", self.address(node)))
            .with_timeout(TIMEOUT_S)
    }

    fn get(&self, node: usize, path: &str) -> Option<String> {
        let response = self.request(Get, node, path).send().ok()?;
        (response.status_code == 200).then(|| response.as_str().unwrap().to_owned())
    }
}

/// Returns the size of a file, or of all files in a folder. A file can vanish meanwhile.
fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[track_caller]
fn until<T>(attempt: impl FnMut() -> Option<T>) -> T {
    ordu_launcher::wait_for("the shop", TIMEOUT, attempt)
}
