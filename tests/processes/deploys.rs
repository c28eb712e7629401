//! Deploys, scaling and dying pods, on real processes with a single seed and all three modes.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::ops::Range;
use std::process;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use ordu::config::Quorum;
use ordu::error::{RequestError, StartChildError};
use ordu::inspect::MemberStatus;
use ordu::{CallError, Context, Node, Restart, StopReason, Supervisor, SupervisorConfig};
use ordu_launcher::{NodeProcess, this_test, wait_for};
use serde::{Deserialize, Serialize};

use crate::harness::{TIMEOUT, free_address, runtime, secret};

const SUPERVISORS: [&str; 3] = ["eventual", "quorum", "exclusive"];
const ACCOUNTS: u32 = 3_000;
/// The first voter is also the only seed.
const VOTERS: [&str; 3] = ["pod-0", "pod-1", "pod-2"];
/// What the guide recommends for a Kubernetes Deployment.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// How many children run and end after each kill.
const ERRANDS: u32 = 3_000;

#[derive(Default, Deserialize, Serialize)]
struct Account {
    balance: u64,
}

#[ordu::child(kind = "account")]
impl Account {
    fn deposit(&mut self, amount: u64) -> u64 {
        self.balance += amount;
        self.balance
    }

    /// Only the first half of the accounts forwards, and only to the second, so no call waits for
    /// itself.
    async fn forward(&mut self, to: u32, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_millis(20)).await;
        let result = async {
            deposit(cx.node(), to, 1).await.map_err(|error| format!("in a method: {error}"))
        };
        ordu_launcher::report(&result.await.map_or_else(Report::Failure, |_| Report::Deposit));
    }

    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason) {
        if !reason.is_planned_move() {
            ordu_launcher::report(&Report::Failure(format!("a child stops: {reason:?}")));
        }
    }
}

#[ordu::child]
async fn errand() {}

#[derive(Deserialize, Serialize)]
enum Report {
    Deposit,
    Failure(String),
}

/// Each request has a number as its answer.
#[derive(Deserialize, Serialize)]
enum Request {
    /// Answers with 1 if the readiness probe passes.
    Probe,
    /// Creates all accounts that are missing, and answers with the sum of their balances.
    Sum,
    /// Starts or stops the calls of this node, and waits for the open ones.
    Use(bool),
    RunErrands(Range<u32>),
    /// Answers with the number of members if all are alive, and the node reports no problem.
    CountMembers,
    CountEntries,
    Leave,
}

fn supervisor_of(node: &Node, number: u32) -> Supervisor {
    node.supervisor_named(SUPERVISORS[number as usize % SUPERVISORS.len()]).unwrap()
}

async fn account(node: &Node, number: u32) -> Result<AccountHandle, StartChildError> {
    supervisor_of(node, number).ensure::<Account>(number.to_string(), ()).await
}

async fn deposit(
    node: &Node,
    number: u32,
    amount: u64,
) -> Result<u64, Box<dyn Error + Send + Sync>> {
    Ok(account(node, number).await?.deposit(amount).await?)
}

/// Makes calls until the node refuses them at the end of its leave.
async fn use_accounts(node: Node, is_open: Arc<tokio::sync::RwLock<bool>>) {
    loop {
        tokio::time::sleep(Duration::from_millis(40)).await;
        let is_open = is_open.read().await;
        if !*is_open {
            continue;
        }
        let from = fastrand::u32(..ACCOUNTS / 2);
        let result = match account(&node, from).await {
            Ok(account) => account.forward(from + ACCOUNTS / 2).await,
            Err(StartChildError::Request(error)) => Err(error.into()),
            Err(error) => Err(CallError::NotStarted(Box::new(error))),
        };
        match result {
            Ok(()) => (),
            Err(CallError::Request(RequestError::NotReady)) if !node.is_in_service() => return,
            Err(error) => ordu_launcher::report(&Report::Failure(error.to_string())),
        }
    }
}

async fn answer(node: &Node, is_open: &tokio::sync::RwLock<bool>, request: Request) -> u64 {
    match request {
        Request::Probe => node.is_in_service().into(),
        Request::Sum => {
            let balance = async |number| deposit(node, number, 0).await.unwrap();
            let balances = stream::iter(0..ACCOUNTS).map(balance).buffer_unordered(200);
            balances.collect::<Vec<u64>>().await.into_iter().sum()
        }
        Request::Use(is_in_use) => {
            *is_open.write().await = is_in_use;
            0
        }
        Request::RunErrands(errands) => {
            let run = async |number: u32| {
                let errand = node.supervisor().ensure::<errand>(format!("errand/{number}"), ());
                errand.restart(Restart::Transient).await.map(drop).unwrap();
            };
            stream::iter(errands).map(run).buffer_unordered(200).count().await as u64
        }
        Request::CountMembers => {
            let members = node.members();
            let is_whole = members.iter().all(|member| member.status == MemberStatus::Alive)
                && node.health().await.findings().is_empty();
            if is_whole { members.len() as u64 } else { 0 }
        }
        Request::CountEntries => node.fresh_stats().await.machine.journal_entries as u64,
        Request::Leave => {
            node.leave().await.unwrap();
            drop(is_open.write().await);
            0
        }
    }
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_node() {
    let setup = ordu_launcher::setup::<(String, SocketAddr, SocketAddr)>();
    let Some((name, address, seed)) = setup else { return };
    let runtime = runtime(1);
    let builder = Node::builder(&name)
        .secret(secret())
        .listen(address)
        .seeds([seed.to_string()])
        .voters(VOTERS)
        .supervisor(SUPERVISORS[0])
        .supervisor(SupervisorConfig::with_quorum(SUPERVISORS[1], Quorum::Uniform))
        .supervisor(SupervisorConfig::exclusive(SUPERVISORS[2]))
        .configure(|config| config.forget_after = FORGET_AFTER);
    let node = runtime.block_on(builder.child::<Account>(()).child::<errand>(()).start()).unwrap();
    let is_open = Arc::new(tokio::sync::RwLock::new(false));
    for _ in 0..4 {
        runtime.spawn(use_accounts(node.clone(), Arc::clone(&is_open)));
    }
    for (request, caller) in ordu_launcher::requests(node.local_addr()) {
        caller.answer(runtime.block_on(answer(&node, &is_open, request)));
    }
    process::exit(0);
}

#[derive(Debug, Default)]
struct Outcomes {
    deposits: u64,
    failures: Vec<String>,
}

struct Pods {
    /// The running pods, by their numbers.
    pods: BTreeMap<usize, NodeProcess>,
    /// The address of each pod that has ever run.
    addresses: Vec<SocketAddr>,
    outcomes: Arc<Mutex<Outcomes>>,
}

impl Pods {
    /// Starts the pod `number`, which is new or has left.
    fn boot(&mut self, number: usize) {
        if self.addresses.len() == number {
            self.addresses.push(free_address(number));
        }
        let outcomes = Arc::clone(&self.outcomes);
        let on_report = move |report| match report {
            Report::Deposit => outcomes.lock().unwrap().deposits += 1,
            Report::Failure(what) => outcomes.lock().unwrap().failures.push(what),
        };
        let setup = (format!("pod-{number}"), self.addresses[number], self.addresses[0]);
        let node =
            NodeProcess::with_reports(&mut this_test("deploys::run_node"), &setup, on_report);
        self.pods.insert(number, node.unwrap());
    }

    /// Starts `count` pods with new names at once, and waits until they are in service.
    fn add(&mut self, count: usize) -> Range<usize> {
        let numbers = self.addresses.len()..self.addresses.len() + count;
        numbers.clone().for_each(|number| self.boot(number));
        numbers.clone().for_each(|number| self.wait_in_service(number));
        numbers
    }

    fn ask(&self, number: usize, request: &Request) -> u64 {
        self.pods[&number].ask(request).wait(TIMEOUT)
    }

    fn ask_all(&self, request: &Request) -> Vec<u64> {
        self.pods.keys().map(|number| self.ask(*number, request)).collect()
    }

    fn wait_in_service(&self, number: usize) {
        wait_for("readiness", TIMEOUT, || (self.ask(number, &Request::Probe) == 1).then_some(()));
    }

    fn wait_whole(&self) {
        let is_whole = |count: &u64| *count == self.pods.len() as u64;
        let counts = || self.ask_all(&Request::CountMembers);
        wait_for("one healthy cluster", TIMEOUT, || counts().iter().all(is_whole).then_some(()));
    }

    /// Lets these pods leave at the same time.
    fn remove(&mut self, numbers: Range<usize>) {
        let leave = |number| self.pods[&number].ask::<u64>(&Request::Leave);
        for answer in Vec::from_iter(numbers.clone().map(leave)) {
            answer.wait(TIMEOUT);
        }
        self.pods.retain(|number, _| !numbers.contains(number));
    }

    fn deploy(&mut self) {
        for number in 0..VOTERS.len() {
            self.remove(number..number + 1);
            self.boot(number);
            self.wait_in_service(number);
            self.ask(number, &Request::Use(true));
        }
    }

    /// Checks that no call has failed, and that each deposit has arrived once.
    fn check(&self, after: &str) {
        self.ask_all(&Request::Use(false));
        self.wait_whole();
        let sum = self.ask(0, &Request::Sum);
        let outcomes = self.outcomes.lock().unwrap();
        let Outcomes { deposits, failures } = &*outcomes;
        assert_eq!((failures.len(), failures.first(), sum), (0, None, *deposits), "after {after}");
        eprintln!("after {after}: {sum} calls, and no failure");
        drop(outcomes);
        self.ask_all(&Request::Use(true));
    }

    /// Kills pods that are no voters, and replaces each by one with a new name. Returns the memory
    /// of the voters once the cluster has cleaned up.
    fn survive_kills(&mut self, errands: &mut Range<u32>) -> u64 {
        let mut pod = self.add(1).start;
        for _ in 0..10 {
            self.pods.remove(&pod);
            pod = self.add(1).start;
            // The dead pods take the quorum of `Uniform` until they are forgotten, but the errands
            // need none.
            *errands = errands.end..errands.end + ERRANDS;
            self.ask(0, &Request::RunErrands(errands.clone()));
        }
        self.wait_whole();
        self.remove(pod..pod + 1);
        self.ask(0, &Request::Sum);
        // An account needs a specification and a claim.
        let is_clean = |entries: &u64| *entries < u64::from(2 * ACCOUNTS + 200);
        let entries = || self.ask_all(&Request::CountEntries);
        wait_for("the cleanup", TIMEOUT, || entries().iter().all(is_clean).then_some(()));
        self.pods.values().map(|pod| pod.process.memory("VmRSS")).sum()
    }
}

#[test]
fn deploys_and_scaling_fail_no_call_and_dead_pods_need_no_operator() {
    let mut pods = Pods { pods: BTreeMap::new(), addresses: Vec::new(), outcomes: Arc::default() };
    pods.add(VOTERS.len());
    pods.wait_whole();
    pods.check("the start");
    for _ in 0..2 {
        pods.deploy();
        pods.check("a deploy");
    }
    let added = pods.add(4);
    pods.ask_all(&Request::Use(true));
    // The rebalancing begins after ten seconds.
    sleep(Duration::from_secs(15));
    pods.check("scaling up");
    pods.remove(added);
    pods.check("scaling down");

    pods.ask_all(&Request::Use(false));
    // The allocator keeps freed memory, so the first round sets the level.
    let mut errands = 0..0;
    let sizes = [(); 2].map(|()| pods.survive_kills(&mut errands));
    eprintln!("resident memory of the voters after each ten kills: {sizes:?}");
    assert!(sizes[1] < sizes[0] + sizes[0] / 4, "the memory keeps growing: {sizes:?}");
}
