//! Ordinary shortages: descriptors, disk space, a drained backlog, and a wrong MTU.
//!
//! `ORDU_STORE_MB` sets the size of the store for the backlog and for the light load.

use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{env, fs, thread};

use ordu_entity_tests::RECOVERY;
use ordu_launcher::wait_for;

use crate::depot_node::{DATABASE_PORT, Method, Reply, Request};
use crate::harness::{TIMEOUT, now};
use crate::volume::Volume;
use crate::{Fault, Run, assert_passed, run_all};
use ordu_tests::harness::namespaces;

const MEGABYTE: usize = 1_000_000;

/// The cluster must serve again so long after a fault has ended.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(10);

/// The entity that receives all messages. Its senders have the following keys.
const RECEIVER: u32 = 100_000;

/// Runs `test` on three hosts, whose nodes have not started yet.
fn with_hosts(has_server: bool, test: impl Fn(&Run<'_>) + Sync) {
    if has_server {
        return assert_passed(run_all("run_depot", 1, true, &[Fault::Split], |run, _, _| {
            test(run)
        }));
    }
    let Some(prefix) = namespaces::Network::prefix() else { return };
    let run = Run::new("run_depot", namespaces::Network::new(&prefix, 3), None, 0);
    test(&run);
    stop(&run);
    fs::remove_dir_all(&run.folder).unwrap();
}

fn start(run: &Run<'_>) {
    let mut nodes = run.nodes.lock().unwrap();
    nodes.extend((0..3).map(|host| run.start_node(host)));
    for node in nodes.iter() {
        node.call::<()>(&Request::Ready);
    }
}

fn stop(run: &Run<'_>) {
    run.nodes.lock().unwrap().clear();
}

fn call(run: &Run<'_>, keys: Range<u32>, method: Method, concurrency: usize) -> Vec<Reply> {
    run.nodes.lock().unwrap()[0].call(&Request::Call { keys, method, concurrency })
}

/// Calls four entities at a time. Returns their replies, or the first error.
fn try_all(run: &Run<'_>, keys: Range<u32>, method: Method) -> Result<Vec<u64>, String> {
    call(run, keys, method, 4).into_iter().map(|reply| reply.result).collect()
}

fn problems(run: &Run<'_>) -> String {
    let all = (0..3).flat_map(|host| run.health(host).problems);
    all.filter(|(code, _)| code.starts_with("store")).map(|(_, text)| text + "\n").collect()
}

fn has_replica_stopped(run: &Run<'_>) -> bool {
    fs::read_to_string(run.folder.join("log")).unwrap().contains("replica of this node has stopped")
}

/// Starts six timers, which each send one message a second.
fn begin_light_load(run: &Run<'_>) {
    let method = Method::RequestScanEachSecond { receiver: RECEIVER };
    try_all(run, RECEIVER + 1..RECEIVER + 7, method).unwrap();
}

fn store_megabytes() -> u32 {
    env::var("ORDU_STORE_MB").map_or(60, |size| size.parse().unwrap())
}

#[test]
fn replicas_return_after_a_lack_of_descriptors() {
    with_hosts(false, |run| {
        start(run);
        begin_light_load(run);
        let mut clients = Vec::new();
        for pid in (0..3).map(|host| run.pid(host)) {
            namespaces::run(&format!("prlimit --pid {pid} --nofile=1024"));
            let socket = run.folder.join(format!("service-{pid}"));
            clients.extend((0..1_100).map(|_| UnixStream::connect(&socket).unwrap()));
        }
        // The log needs a new file for these.
        let loaded =
            (0..40).find(|key| try_all(run, *key..key + 1, Method::Load(MEGABYTE)).is_err());
        let loaded = loaded.expect("the replicas run out of descriptors");
        let health = problems(run);
        println!("{health}");

        drop(clients);
        let ended = now();
        wait_for("a write", RECOVERY_MAX, || try_all(run, 50..54, Method::Scan).ok());
        println!("serves {:.1?} after the connections have closed", now() - ended);
        assert!(health.contains("ulimit -n"));
        wait_for("good health", RECOVERY_MAX, || problems(run).is_empty().then_some(()));
        assert!(!try_all(run, 0..loaded, Method::Weight).unwrap().contains(&0));
    });
}

#[test]
fn filling_disk_refuses_growth_until_entities_are_deleted() {
    with_hosts(false, |run| {
        let _volumes = [0, 1, 2].map(|host| Volume::new(&run.disk(host), 420));
        start(run);
        let mut loaded = 0;
        let mut warned_at = None;
        let refusal = loop {
            match try_all(run, loaded..loaded + 4, Method::Load(MEGABYTE)) {
                Ok(_) => loaded += 4,
                Err(error) => break error,
            }
            if warned_at.is_none() && problems(run).contains("disk space") {
                warned_at = Some(loaded);
            }
        };
        println!("warned at {warned_at:?} MB, refused at {loaded} MB: {refusal}");
        assert!(refusal.contains("the store is full") && warned_at.is_some());

        // Each of these rewrites a whole state, so together they exceed the size of the disk.
        for _ in 0..4 {
            try_all(run, 0..loaded, Method::Scan).unwrap();
        }
        println!("{}", problems(run));
        stop(run);
        start(run);
        assert_eq!(try_all(run, 0..loaded, Method::Scans), Ok(vec![4; loaded as usize]));
        let refusal = try_all(run, 500..520, Method::Load(MEGABYTE)).unwrap_err();
        assert!(refusal.contains("the store is full"), "{refusal}");

        try_all(run, 0..loaded * 2 / 3, Method::Delete).unwrap();
        let deleted = now();
        wait_for("room", RECOVERY_MAX, || try_all(run, 0..4, Method::Load(MEGABYTE)).ok());
        println!("grows again {:.1?} after the deletions", now() - deleted);
        wait_for("good health", TIMEOUT, || problems(run).is_empty().then_some(()));
        assert!(!try_all(run, loaded * 2 / 3..loaded, Method::Weight).unwrap().contains(&0));
        assert!(!has_replica_stopped(run));
        stop(run);
    });
}

/// Returns the mean time to wake an entity, from 100 calls that are spread over some seconds.
fn wake_latency(run: &Run<'_>, first_key: u32) -> Duration {
    let wake = |key| {
        run.pass(20..60);
        call(run, key..key + 1, Method::Weight, 1)[0].latency
    };
    (first_key..first_key + 100).map(wake).sum::<Duration>() / 100
}

#[test]
fn drained_backlog_does_not_slow_later_reads() {
    with_hosts(false, |run| {
        start(run);
        try_all(run, 0..store_megabytes(), Method::Load(MEGABYTE)).unwrap();
        begin_light_load(run);
        thread::sleep(Duration::from_secs(5));
        let before = wake_latency(run, 10_000);

        let method = Method::RequestScans { receiver: RECEIVER, count: 1_000 };
        for _ in 0..store_megabytes() {
            wait_for("a send", RECOVERY, || try_all(run, RECEIVER + 1..RECEIVER + 2, method).ok());
        }
        let messages = u64::from(store_megabytes()) * 1_000;
        wait_for("the end of the backlog", 10 * TIMEOUT, || {
            thread::sleep(Duration::from_secs(1));
            try_all(run, RECEIVER..RECEIVER + 1, Method::Scans)
                .ok()
                .filter(|scans| messages <= scans[0])
        });
        thread::sleep(Duration::from_secs(10));
        let after = wake_latency(run, 20_000);
        println!(
            "a wake takes {before:.1?} before {messages} messages, and {after:.1?} afterwards"
        );
        assert!(after < 3 * before);
    });
}

#[test]
fn light_load_writes_as_much_in_a_large_store_as_in_an_empty_one() {
    with_hosts(false, |run| {
        start(run);
        begin_light_load(run);
        let written = || {
            let counters = fs::read_to_string(format!("/proc/{}/io", run.pid(0))).unwrap();
            let bytes = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
            bytes.unwrap().parse::<u64>().unwrap()
        };
        let megabytes_a_day = |seconds| {
            let before = written();
            thread::sleep(Duration::from_secs(seconds));
            (written() - before) * 86_400 / seconds / 1_000_000
        };
        let empty = megabytes_a_day(15);
        let size = store_megabytes();
        try_all(run, 0..size, Method::Load(MEGABYTE)).unwrap();
        thread::sleep(Duration::from_secs(10));
        let large = megabytes_a_day(u64::from(size) + 20);
        println!("a replica writes {empty} MB a day when empty, and {large} with {size} MB");
        assert!(large < 2 * empty);
    });
}

#[test]
fn node_with_a_wrong_mtu_gives_its_shards_away() {
    with_hosts(true, |run| {
        let _listener = run.proxy.listen(&run.folder, run.server.unwrap().port());
        start(run);
        // The last node gets its shards.
        thread::sleep(Duration::from_secs(12));
        try_all(run, 0..60, Method::Load(2_000)).unwrap();
        begin_light_load(run);

        run.network.drop_large(2, DATABASE_PORT, 1_400);
        let began = now();
        let failures = || {
            call(run, 0..60, Method::Scan, 60).iter().filter(|reply| reply.result.is_err()).count()
        };
        println!("{} of the first 60 calls fail, within {:.1?}", failures(), now() - began);
        while now() < began + Duration::from_secs(30) {
            assert_eq!(failures(), 0);
            assert!(!run.health(2).is_ready);
            run.pass(200..400);
        }
        println!("{}", problems(run));

        run.network.heal();
        let healed = now();
        wait_for("readiness", RECOVERY, || run.health(2).is_ready.then_some(()));
        println!("the node is ready {:.1?} after the repair", now() - healed);
        stop(run);
    });
}
