//! Real processes with a child that blocks a thread, or does not, when its lease expires.
//!
//! Two of three voters run in the test process. The third voter and the child run in a second
//! process, which is this test binary again. An environment variable selects the behaviour of the
//! child.

use std::env;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use ordu::config::{OnLeaseExpiry, Quorum, Voters};
use ordu::{Context, Node, NodeBuilder, StartNodeError, SupervisorConfig};
use rustix::process::Signal;
use tokio::runtime::{Builder, Runtime};

/// The limit of every wait, sized for slow machines.
const TIMEOUT: Duration = Duration::from_secs(60);

const LEASE: Duration = Duration::from_millis(600);

/// How long a child blocks, which is longer than any test waits.
const BLOCKED: Duration = Duration::from_secs(300);

/// The supervisor that runs its children under leases.
const SUPERVISOR: &str = "payments";

/// The environment variables of the second process: the behaviour of its child, and a seed address.
const CHILD_BEHAVIOUR: &str = "ORDU_TEST_LAPSE";
const SEED_ADDRESS: &str = "ORDU_TEST_LAPSE_SEED";

/// The child blocks one of two threads.
const BLOCKS_A_THREAD: &str = "blocks a thread";
/// The child blocks the only thread of the runtime.
const BLOCKS_THE_THREAD: &str = "blocks the only thread";
/// The child sleeps asynchronously.
const WAITS: &str = "yields";

fn describe(node: &str) -> NodeBuilder {
    let voters = Voters::try_from(["a", "b", "c"]).unwrap();
    Node::builder(node)
        .voters(Voters { lease: LEASE, ..voters })
        .supervisor(SupervisorConfig::exclusive(SUPERVISOR))
        .failure_timeout(LEASE)
        .configure(|config| config.heartbeat_interval = LEASE / 6)
}

async fn work(context: Context, blocks: bool) {
    let mut output = io::stdout();
    writeln!(output, "\n@works").unwrap();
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
    let Ok(behaviour) = env::var(CHILD_BEHAVIOUR) else { return };
    let mut runtime = match behaviour.as_str() {
        BLOCKS_THE_THREAD => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let blocks = behaviour != WAITS;
        let node = describe("a").kind_fn("ledger", move |context| work(context, blocks));
        let aborting =
            SupervisorConfig::exclusive(SUPERVISOR).on_lease_expiry(OnLeaseExpiry::Abort);
        let node = node.supervisor(aborting).seeds([env::var(SEED_ADDRESS).unwrap()]);
        let node = node.start().await.unwrap();
        node.wait_ready().timeout(TIMEOUT).await.unwrap();
        let supervisor = node.supervisor(SUPERVISOR);
        while supervisor.start_fn("ledger", ()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // Runs until standard input is closed.
        let (ended, end) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || ended.send(io::stdin().read_to_end(&mut Vec::new()).is_ok()));
        assert!(end.await.unwrap());
    });
    std::process::exit(0);
}

/// The second process, which is killed on drop.
struct Process {
    child: Child,
    works: Receiver<()>,
}

impl Process {
    fn start(behaviour: &str, seed: &Node) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["leases::expiry::run_second_process", "--exact", "--nocapture"]);
        command.env(CHILD_BEHAVIOUR, behaviour).env(SEED_ADDRESS, seed.local_addr().to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (tell, works) = mpsc::channel();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if line == "@works" && tell.send(()).is_err() {
                    return;
                }
            }
        });
        Self { child, works }
    }

    fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Waits until the process exits, and returns its exit status and its standard error.
    fn ended(&mut self, patience: Duration) -> (ExitStatus, String) {
        let begin = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            assert!(begin.elapsed() < patience, "the process still runs after {patience:?}");
            std::thread::sleep(Duration::from_millis(10));
        };
        let mut said = String::new();
        let errors: Option<ChildStderr> = self.child.stderr.take();
        errors.unwrap().read_to_string(&mut said).unwrap();
        (status, said)
    }

    /// Waits until the process exits, and checks that it aborted itself.
    fn assert_aborted(&mut self, patience: Duration) {
        let (status, said) = self.ended(patience);
        assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}: {said}");
        assert!(said.contains("ordu: aborting: the lease of process a"), "{said}");
        assert!(said.contains("on_lease_expiry"), "{said}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts two voters that run no children.
fn voters() -> (Runtime, [Node; 2]) {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let voters = runtime.block_on(async {
        let b = describe("b").start().await.unwrap();
        let c = describe("c").seeds([b.local_addr()]).start().await.unwrap();
        [b, c]
    });
    (runtime, voters)
}

/// The lease expires because no voter renews it, and the watchdog aborts the program soon after.
#[test]
fn child_blocking_past_lease_aborts_program() {
    let (runtime, voters) = voters();
    let mut process = Process::start(BLOCKS_A_THREAD, &voters[0]);
    process.works.recv_timeout(TIMEOUT).unwrap();

    runtime.block_on(async {
        for voter in &voters {
            voter.abort().await;
        }
    });
    process.assert_aborted(LEASE + Duration::from_secs(10));
}

/// The node renews the lease while the child blocks the only thread of the runtime. When the voters
/// are gone, only the watchdog can act.
#[test]
fn child_blocking_only_thread_keeps_its_lease() {
    let (runtime, voters) = voters();
    let mut process = Process::start(BLOCKS_THE_THREAD, &voters[0]);
    process.works.recv_timeout(TIMEOUT).unwrap();
    std::thread::sleep(6 * LEASE);
    assert!(process.is_running(), "{:?}", process.ended(TIMEOUT));
    runtime.block_on(async {
        for voter in &voters {
            voter.abort().await;
        }
    });
    process.assert_aborted(LEASE + Duration::from_secs(10));
}

/// A child that yields between short polls is dropped when its lease expires, and the program
/// continues.
#[test]
fn program_survives_lease_of_nonblocking_child() {
    let (runtime, voters) = voters();
    let mut process = Process::start(WAITS, &voters[0]);
    process.works.recv_timeout(TIMEOUT).unwrap();
    runtime.block_on(async {
        for voter in &voters {
            voter.abort().await;
        }
    });
    std::thread::sleep(6 * LEASE);
    assert!(process.is_running(), "{:?}", process.ended(TIMEOUT));
    drop(process.child.stdin.take());
    let (status, said) = process.ended(TIMEOUT);
    assert!(status.success(), "{status}: {said}");
}

#[tokio::test]
async fn lease_expiry_action_requires_exclusive_supervisor() {
    let carts = SupervisorConfig::stopping("carts", Quorum::Voters);
    let carts = carts.on_lease_expiry(OnLeaseExpiry::Abort);
    let node = describe("a").supervisor(carts).start().await;
    let Err(StartNodeError::NotExclusive { supervisor }) = node else {
        panic!("the node must not start: {node:?}")
    };
    assert_eq!(supervisor, "carts");
}
