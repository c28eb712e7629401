//! Real processes with a child that blocks a thread, or does not, when its lease expires.
//!
//! Two of three voters run in the test process. The third voter and the child run in a second
//! process, which is this test binary again. Its setup selects the behaviour of the child.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

use ordu::config::{OnLeaseExpiry, Voters};
use ordu::{Context, Node, NodeBuilder, SupervisorConfig};
use ordu_launcher::{NodeProcess, Process, report, requests, this_test};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use crate::harness::{NAMES, TIMEOUT, runtime};

const LEASE: Duration = Duration::from_millis(600);

/// How long a child blocks, which is longer than any test waits.
const BLOCKED: Duration = Duration::from_secs(300);

const SUPERVISOR: &str = "payments";

#[derive(Clone, Copy, Deserialize, PartialEq, Serialize)]
enum Behaviour {
    BlocksOneOfTwoThreads,
    BlocksTheOnlyThread,
    Yields,
}

fn describe(node: &str) -> NodeBuilder {
    let voters = Voters::try_from(NAMES).unwrap();
    Node::builder(node)
        .voters(Voters { lease: LEASE, ..voters })
        .supervisor(SupervisorConfig::exclusive(SUPERVISOR))
        .failure_timeout(LEASE)
        .configure(|config| config.heartbeat_interval = LEASE / 6)
}

#[ordu::child]
async fn work(blocks: bool, context: Context) {
    report(&());
    if blocks {
        std::thread::sleep(BLOCKED);
    }
    loop {
        context.sleep(Duration::from_millis(20)).await;
    }
}

/// The entry point of the second process. It does nothing when it runs as an ordinary test.
#[test]
fn run_second_process() {
    let Some((behaviour, seed)) = ordu_launcher::setup::<(Behaviour, String)>() else { return };
    let runtime = match behaviour {
        Behaviour::BlocksTheOnlyThread => {
            Builder::new_current_thread().enable_all().build().unwrap()
        }
        Behaviour::BlocksOneOfTwoThreads | Behaviour::Yields => runtime(2),
    };
    // The process runs until its input is closed.
    let input = runtime.spawn_blocking(|| requests::<()>("").count());
    runtime.block_on(async {
        let blocks = behaviour != Behaviour::Yields;
        let node = describe("a").child::<work>(());
        let aborting =
            SupervisorConfig::exclusive(SUPERVISOR).on_lease_expiry(OnLeaseExpiry::Abort);
        let node = node.supervisor(aborting).seeds([seed]);
        let node = node.start().await.unwrap();
        node.wait_ready().timeout(TIMEOUT).await.unwrap();
        let supervisor = node.supervisor_named(SUPERVISOR).unwrap();
        while supervisor.start::<work>(blocks).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        input.await.unwrap();
    });
    std::process::exit(0);
}

/// Starts two voters that run no children, and a second process. Once its child has worked for
/// `works_for`, aborts the two voters.
fn lose_voters(behaviour: Behaviour, works_for: Duration) -> Process {
    let runtime = runtime(2);
    let b = runtime.block_on(describe("b").start()).unwrap();
    let c = runtime.block_on(describe("c").seeds([b.local_addr()]).start()).unwrap();

    let mut command = this_test("leases::expiry::run_second_process");
    let setup = (behaviour, b.local_addr().to_string());
    let (tell, works) = mpsc::channel();
    let on_report = move |()| _ = tell.send(());
    let node = NodeProcess::with_reports(command.stderr(Stdio::piped()), &setup, on_report);
    let mut process = node.unwrap().process;
    works.recv_timeout(TIMEOUT).unwrap();
    assert_runs_for(&mut process, works_for);
    runtime.block_on(async { (b.abort().await, c.abort().await) });
    process
}

fn assert_runs_for(process: &mut Process, duration: Duration) {
    std::thread::sleep(duration);
    assert_eq!(process.exit_status(), None, "{}", process.errors().unwrap());
}

fn assert_aborts(mut process: Process) {
    let status = process.wait(LEASE + Duration::from_secs(10));
    let said = process.errors().unwrap();
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}: {said}");
    assert!(said.contains("ordu: aborting: the lease of process a"), "{said}");
    assert!(said.contains("on_lease_expiry"), "{said}");
}

/// The lease expires because no voter renews it, and the watchdog aborts the program soon after.
#[test]
fn child_blocking_past_lease_aborts_program() {
    assert_aborts(lose_voters(Behaviour::BlocksOneOfTwoThreads, Duration::ZERO));
}

/// The node renews the lease while the child blocks the only thread of the runtime. When the voters
/// are gone, only the watchdog can act.
#[test]
fn child_blocking_only_thread_keeps_its_lease() {
    assert_aborts(lose_voters(Behaviour::BlocksTheOnlyThread, 6 * LEASE));
}

/// A child that yields between short polls is dropped when its lease expires, and the program
/// continues.
#[test]
fn program_survives_lease_of_nonblocking_child() {
    let mut process = lose_voters(Behaviour::Yields, Duration::ZERO);
    assert_runs_for(&mut process, 6 * LEASE);
    assert!(process.finish(TIMEOUT).success(), "{}", process.errors().unwrap());
}
