//! The store on the nodes' own disks, with slow disks, slow links, and files that lose writes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use ordu_entity_tests::history::{Call, Event, History};
use ordu_entity_tests::{Entry, RECOVERY};
use ordu_launcher::{Process, Signal, wait_for};
use ordu_store_raft::{ReplicaState, Status};

use crate::harness::now;
use crate::node::Request;
use crate::{LISTS_AND_BANK, Record, Run, has_failed, print_waits, tell};
use ordu_tests::harness::namespaces::Network;

/// Calls succeed again so long after a fault has begun.
const OUTAGE_MAX: Duration = Duration::from_secs(5);

fn pass(seconds: u64) {
    thread::sleep(Duration::from_secs(seconds));
}

fn each_run(size: usize, test: impl Fn(&mut Run<'_>)) {
    let Some(prefix) = Network::prefix() else { return };
    // The folder of a run has the seed in its name, and tests run at the same time.
    let name = thread::current().name().unwrap().bytes().map(u64::from).sum::<u64>();
    for seed in ordu_sim::seeds(3) {
        let mut run =
            Run::new(LISTS_AND_BANK, Network::new(&prefix, size), None, seed ^ (name << 32));
        test(&mut run);
        fs::remove_dir_all(&run.folder).unwrap();
    }
}

fn status(run: &Run<'_>, host: usize) -> Option<Status> {
    run.nodes.lock().unwrap()[host].ask(&Request::Status).wait(RECOVERY)
}

/// Returns the first hosts from the leader on, as `host` sees it.
fn roles<const COUNT: usize>(run: &Run<'_>, host: usize) -> [usize; COUNT] {
    let leader = wait_for("a leader", RECOVERY, || status(run, host)).leader;
    let leader: usize = leader.as_str().parse().unwrap();
    std::array::from_fn(|offset| (leader + offset) % run.network.ips.len())
}

fn kill(run: &Run<'_>, host: usize) {
    run.nodes.lock().unwrap()[host].process.kill();
}

fn start(run: &Run<'_>, host: usize) {
    run.nodes.lock().unwrap()[host] = run.start_node(host);
}

fn wait_ready(run: &Run<'_>, host: usize) {
    tell([&run.nodes.lock().unwrap()[host]], &Request::Ready);
}

fn reports(run: &Run<'_>, host: usize, text: &str) -> bool {
    run.health(host).problems.iter().any(|(_, problem)| problem.contains(text))
}

fn print_health(run: &Run<'_>, host: usize) {
    println!("health of {host}: {:?}", run.health(host));
}

fn wait_for_refill(run: &Run<'_>, host: usize) {
    wait_for("the report", RECOVERY, || reports(run, host, "has set aside").then_some(()));
    let all_vote = |status: &Status| {
        status.replicas.iter().all(|replica| replica.state == ReplicaState::Voting)
    };
    wait_for("all replicas", RECOVERY, || status(run, host).filter(all_vote));
    print_health(run, host);
}

fn ended_calls(history: &History, since: Duration) -> impl Iterator<Item = &Call> {
    history.calls().iter().filter(move |call| since <= call.began && call.end.is_some())
}

/// `fault` returns the time from which no call may fail.
fn check(run: &Run<'_>, title: &str, fault: impl FnOnce() -> Duration) {
    let mut sound_from = Duration::ZERO;
    let Record { entries, span, .. } = run.record_with(&Request::Ready, |_| sound_from = fault());
    let history = History::new(entries);
    print_waits(title, ended_calls(&history, span.start));
    assert_eq!(history.violations(), [""; 0]);
    assert!(ended_calls(&history, sound_from).any(Call::is_answered));
    let failed = Vec::from_iter(ended_calls(&history, sound_from).filter(|call| has_failed(call)));
    assert!(failed.is_empty(), "{failed:?}");
}

/// Each sync of the log takes 1.2 s, until the result is dropped.
fn slow_down(run: &Run<'_>, host: usize) -> Process {
    let id = run.nodes.lock().unwrap()[host].process.id();
    let mut threads = fs::read_dir(format!("/proc/{id}/task")).unwrap().flatten();
    let is_log = |thread: &fs::DirEntry| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "ordu-log\n")
    };
    let mut strace = Command::new("strace");
    strace.args(["-e", "inject=fdatasync,fsync:delay_enter=1200000", "-p"]);
    strace.arg(threads.find(is_log).unwrap().file_name());
    Process::spawn(strace.stderr(Stdio::null())).unwrap()
}

#[test]
fn sick_disk_of_the_leader_makes_it_hand_over() {
    each_run(3, |run| {
        check(run, "a slow leader", || {
            let [slow, follower] = roles(run, 0);
            let _strace = slow_down(run, slow);
            thread::sleep(OUTAGE_MAX);
            let sound_from = now();
            for _ in 0..10 {
                assert_ne!(roles(run, follower), [slow]);
                pass(1);
            }
            print_health(run, slow);
            assert!(reports(run, slow, "the disk of this node is slow"));
            sound_from
        });
    });
}

#[test]
fn sick_round_trip_of_200_ms_fails_no_call() {
    each_run(3, |run| {
        for host in 0..3 {
            run.network.delay(host, Duration::from_millis(50));
        }
        check(run, "round trips of 200 ms", || {
            let began = now();
            pass(20);
            print_health(run, 0);
            began
        });
    });
}

#[test]
fn sick_first_node_is_not_needed_after_a_crash_of_all() {
    let guide = include_str!("../../../entities/docs/src/tutorial.md");
    assert!(!guide.contains(".may_create_cluster("), "these nodes join like those of the guide");
    each_run(3, |run| {
        check(run, "all but the first node return", || {
            kill(run, 0);
            run.kill_during(&[1, 2], || ());
            let ready_at = now();
            pass(7);
            print_health(run, 1);
            start(run, 0);
            wait_ready(run, 0);
            ready_at
        });
    });
}

/// The majority needs the vote of the follower that still hears the leader.
#[test]
fn sick_leader_with_one_link_blocks_no_majority() {
    each_run(5, |run| {
        check(run, "a dead node, and a leader with one link", || {
            let [leader, dead, far, other] = roles(run, 0);
            kill(run, dead);
            for host in [far, other] {
                run.network.cut(leader, host);
                run.network.cut(host, leader);
            }
            thread::sleep(OUTAGE_MAX);
            assert!(status(run, far).is_some());
            print_health(run, leader);
            run.network.heal();
            start(run, dead);
            wait_ready(run, dead);
            thread::sleep(OUTAGE_MAX);
            now()
        });
    });
}

/// Flips a bit in the last entry that the replica can have confirmed, as its mark says. Returns
/// `false` if an erasure has just emptied the log.
fn flip_bit(store: &Path) -> bool {
    const HEADER_BYTES: usize = 12;
    let mark = fs::read(store.join("log-mark")).unwrap();
    let both: u128 = rmp_serde::from_slice(&mark[HEADER_BYTES + 1..]).unwrap();
    let (segment, entries) = (both >> u64::BITS, both as u64);
    let path = store.join(format!("segment-{segment}"));
    if entries == 0 || !path.exists() {
        return false;
    }
    let mut bytes = fs::read(&path).unwrap();
    let mut end = 0;
    for _ in 0..entries {
        end += HEADER_BYTES + u32::from_le_bytes(*bytes[end..].first_chunk().unwrap()) as usize;
    }
    bytes[end - 1] ^= 1;
    fs::write(path, bytes).unwrap();
    true
}

#[test]
fn sick_replica_with_a_flipped_bit_is_refilled() {
    each_run(3, |run| {
        check(run, "a flipped bit", || {
            let [leader, damaged, behind] = roles(run, 0);
            kill(run, behind);
            pass(2);
            kill(run, damaged);
            let deadline = now() + RECOVERY;
            while !flip_bit(&run.disk(damaged).join("store")) {
                assert!(now() < deadline, "the log stays empty");
                start(run, damaged);
                pass(4);
                kill(run, damaged);
            }
            run.cut(&[leader], true, true);
            start(run, damaged);
            start(run, behind);
            pass(7);
            run.network.heal();
            wait_for_refill(run, damaged);

            for entry in fs::read_dir(run.disk(damaged)).unwrap().flatten() {
                if entry.file_name() != "store" {
                    fs::remove_dir_all(entry.path()).unwrap();
                }
            }
            let is_over = || (!reports(run, damaged, "has set aside")).then_some(());
            wait_for("the end of the report", RECOVERY, is_over);
            now()
        });
    });
}

/// This destroys answered writes, so the history is not checked.
#[test]
fn sick_majority_with_an_old_copy_is_noticed() {
    each_run(3, |run| {
        run.nodes.lock().unwrap().extend((0..3).map(|host| run.start_node(host)));
        tell(run.nodes.lock().unwrap().iter(), &Request::Ready);
        let began = now();
        let [leader, reverted, behind] = roles(run, 0);
        run.cut(&[behind], true, true);
        let copy = run.folder.join("copy");
        let signal = |signal| run.nodes.lock().unwrap()[reverted].process.signal(signal).unwrap();
        signal(Signal::Freeze);
        let copied = Command::new("cp").arg("-a").arg(run.disk(reverted)).arg(&copy).status();
        assert!(copied.unwrap().success());
        signal(Signal::Thaw);
        pass(10);

        kill(run, reverted);
        fs::remove_dir_all(run.disk(reverted)).unwrap();
        fs::rename(copy, run.disk(reverted)).unwrap();
        // The leader must not reach the other follower between the two cuts.
        let signal = |signal| run.nodes.lock().unwrap()[leader].process.signal(signal).unwrap();
        signal(Signal::Freeze);
        run.network.heal();
        run.cut(&[leader], true, true);
        signal(Signal::Thaw);
        start(run, reverted);
        assert_ne!(roles(run, behind), [leader]);
        pass(3);
        run.network.heal();
        wait_for_refill(run, leader);
        print_health(run, behind);

        run.nodes.lock().unwrap().clear();
        let lines = fs::read_to_string(run.folder.join("history")).unwrap();
        let history =
            History::new(lines.lines().flat_map(serde_json::from_str::<Entry<Event>>).collect());
        print_waits("an old copy", ended_calls(&history, began));
    });
}
