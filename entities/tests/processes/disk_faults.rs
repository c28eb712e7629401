//! Failing system calls and power losses under the replicas, with the checkers of both workloads.

use std::io::{BufRead, BufReader, pipe};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use ordu_entity_tests::RECOVERY;
use ordu_entity_tests::history::{Action, Call, History};
use ordu_launcher::{Process, Signal, wait_for};

use crate::harness::now;
use crate::node::Request;
use crate::shortages::RECOVERY_MAX;
use crate::volume::Volume;
use crate::{LISTS_AND_BANK, Record, Run, wait_of};
use ordu_tests::harness::namespaces::Network;

/// The kinds of system calls that the store makes, each with a plausible error.
const SYSTEM_CALLS: [(&str, &str); 15] = [
    ("fdatasync", "EIO"),
    ("openat", "EMFILE"),
    ("fsync", "EIO"),
    ("pwrite64", "ENOSPC"),
    ("write", "ENOSPC"),
    ("read", "EIO"),
    ("pread64", "EIO"),
    ("/^rename", "EROFS"),
    ("/^unlink", "EIO"),
    ("ftruncate", "EDQUOT"),
    ("lseek", "EIO"),
    ("statx", "EIO"),
    ("statfs", "EIO"),
    ("getdents64", "ENOMEM"),
    ("flock", "ENOLCK"),
];

/// A running replica may never make these calls, so the test first makes it reopen its files.
const CALLS_OF_AN_OPEN: [&str; 2] = ["getdents64", "flock"];

/// strace, attached to one node.
struct Injector {
    process: Process,
    /// Gets an item for each call that has failed.
    failures: mpsc::Receiver<()>,
}

impl Injector {
    /// `when` selects the calls of each thread that fail, in the syntax of strace.
    fn attach(run: &Run<'_>, host: usize, (call, error): (&str, &str), when: &str) -> Self {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-p", &run.pid(host).to_string()]);
        strace
            .arg(format!("--trace={call}"))
            .arg(format!("--inject={call}:error={error}:when={when}"));
        // The runtime and the test's history use these two calls too, so name the store's files.
        if matches!(call, "read" | "write") {
            let small = ["label", "label.partial", "log", "log.partial"].map(String::from);
            let of_trees = (0..6).flat_map(|tree| {
                (0..200).flat_map(move |file| {
                    [format!("rows-{tree}/v{file}"), format!("rows-{tree}/tables/{file}")]
                })
            });
            for name in of_trees.chain(small) {
                strace.arg("-P").arg(run.disk(host).join("store").join(name));
            }
        }
        let (output, input) = pipe().unwrap();
        let process = Process::spawn(strace.stderr(input)).unwrap();
        let (failed, failures) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if line.contains("(INJECTED)") {
                    failed.send(()).ok();
                }
            }
        });
        Self { process, failures }
    }

    /// Waits for the first failure, and detaches so much later. Returns whether a call has failed.
    fn finish_after(mut self, duration: Duration) -> bool {
        let has_failed = self.failures.recv_timeout(RECOVERY_MAX).is_ok();
        if has_failed {
            thread::sleep(duration);
        }
        self.process.signal(Signal::Terminate).unwrap();
        self.process.wait(RECOVERY);
        has_failed
    }
}

/// Fails a call on all `hosts` at the same time: for `duration`, or once if that is zero.
fn inject(run: &Run<'_>, hosts: &[usize], call: (&str, &str), duration: Duration) {
    let on_host = |host| {
        let needs_open = CALLS_OF_AN_OPEN.contains(&call.0);
        if needs_open {
            Injector::attach(run, host, SYSTEM_CALLS[0], "1").finish_after(Duration::ZERO);
        }
        let first = if needs_open { 1 } else { run.draw(1..4) };
        let when = if duration.is_zero() { format!("{first}") } else { format!("{first}+") };
        Injector::attach(run, host, call, &when).finish_after(duration)
    };
    let hits = thread::scope(|scope| {
        let threads = Vec::from_iter(hosts.iter().map(|host| scope.spawn(|| on_host(*host))));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    // Once a majority has stopped, the last replica has nothing to write.
    assert!(hits.contains(&true), "no replica makes the call {call:?}");
}

/// Runs `faults`, which returns when each of them has ended. Returns how long the cluster has taken
/// afterwards to answer a write.
fn check(run: &Run<'_>, faults: impl FnOnce() -> Vec<Duration>) -> Vec<Duration> {
    let mut ends = Vec::new();
    let Record { entries, .. } = run.record_with(&Request::Ready, |_| ends = faults());
    let history = History::new(entries);
    assert_eq!(history.violations(), [""; 0]);
    let is_write = |call: &&Call| call.is_answered() && call.request.action != Action::Read;
    let answers = history.calls().iter().filter(is_write).map(|call| call.began + wait_of(call));
    // A reply from before the fault can still be on its way.
    let outage = |end: Duration| {
        answers.clone().filter(|at| end + Duration::from_millis(200) < *at).min().unwrap() - end
    };
    let outages = Vec::from_iter(ends.into_iter().map(outage));
    assert!(outages.iter().all(|outage| *outage < RECOVERY_MAX), "{outages:?}");
    outages
}

fn wait_for_all_replicas(run: &Run<'_>) {
    // A fault that has just hit a replica takes a moment to show.
    thread::sleep(Duration::from_millis(500));
    for host in 0..3 {
        let began = now();
        wait_for("a healthy store", RECOVERY, || {
            let health = run.health(host);
            let is_healthy = health.is_ready && !health.has("store-degraded");
            assert!(is_healthy || now() < began + 2 * RECOVERY_MAX, "{health:?}");
            is_healthy.then_some(())
        });
    }
    run.pass(1_500..3_000);
}

/// Fifteen seeds in a row cover all kinds of calls.
#[test]
fn replicas_recover_from_each_failing_system_call() {
    let Some(prefix) = Network::prefix() else { return };
    for seed in ordu_sim::seeds(SYSTEM_CALLS.len() as u64) {
        let run = Run::new(LISTS_AND_BANK, Network::new(&prefix, 3), None, seed);
        let call = SYSTEM_CALLS[seed as usize % SYSTEM_CALLS.len()];
        let outages = check(&run, || {
            let mut ends = Vec::new();
            for duration in [Duration::ZERO, Duration::from_secs(10)] {
                for hosts in [&[run.draw(0..3)][..], &[0, 1, 2]] {
                    inject(&run, hosts, call, duration);
                    ends.push(now());
                    wait_for_all_replicas(&run);
                }
            }
            ends
        });
        println!("{call:?}, once and for 10 s, on one and on all: serves after {outages:.1?}");
        fs::remove_dir_all(&run.folder).unwrap();
    }
}

#[test]
fn power_losses_of_the_whole_cluster_lose_nothing() {
    let Some(prefix) = Network::prefix() else { return };
    for seed in ordu_sim::seeds(4) {
        let run = Run::new(LISTS_AND_BANK, Network::new(&prefix, 3), None, seed);
        let volumes = [0, 1, 2].map(|host| Volume::new(&run.disk(host), 420));
        let lose_power = |_| {
            run.pass(0..4_000);
            thread::scope(|scope| {
                for volume in &volumes {
                    scope.spawn(|| volume.cut_power());
                }
            });
            let mut end = Duration::ZERO;
            run.kill_during(&[0, 1, 2], || {
                volumes.iter().for_each(Volume::restore_power);
                end = now();
            });
            wait_for_all_replicas(&run);
            end
        };
        let outages = check(&run, || (0..5).map(lose_power).collect());
        println!("after five power losses, the cluster serves within {outages:.1?}");
        drop(volumes);
        fs::remove_dir_all(&run.folder).unwrap();
    }
}
