//! A stored call overflows the stack, which kills each process that runs it.
//!
//! These nodes use the loopback interface, so the tests need no network namespaces.

use std::hint::black_box;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{self, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use ordu::{Job, JobOutcome, JobResult, Node, Turn};
use ordu_launcher::{NodeProcess, this_test, wait_for};
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};

use crate::harness::{NAMES, TIMEOUT, builder, free_address, now, runtime};

const SECOND: Duration = Duration::from_secs(1);

/// A deadly job costs 8 crashes, and a deadly message or timer about 10.
const CRASHES_MAX: usize = 12;

/// The good messages are spread evenly over so many entities.
const SHEETS: usize = 100;

/// The sort of stored call that gets the deadly input.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Carrier {
    Message,
    Timer,
    Job,
}

/// Recurses like a parser without a depth limit.
fn descend(depth: u64) -> u64 {
    depth.checked_sub(1).map_or(0, |rest| black_box(descend(rest)) + 1)
}

#[derive(Default, Deserialize, Serialize)]
struct Sheet {
    numbers: Vec<usize>,
}

#[ordu::entity(kind = "sheet")]
impl Sheet {
    /// The delay lets the caller get its reply before the first crash.
    fn submit(&mut self, carrier: Carrier, messages: usize, cx: &mut Turn<Self>) {
        cx.set_timer("scatter", 2 * SECOND, cx.handle().scatter(carrier, messages));
    }

    fn scatter(&mut self, carrier: Carrier, messages: usize, cx: &mut Turn<Self>) {
        for number in 0..messages {
            cx.send(cx.entity::<Self>((number % SHEETS).to_string()).add(number));
        }
        let own = cx.handle();
        match carrier {
            Carrier::Message => cx.send(own.parse(u64::MAX)),
            Carrier::Timer => cx.set_timer("parse", Duration::ZERO, own.parse(u64::MAX)),
            Carrier::Job => cx.start_job("parse", own.parse_aside(u64::MAX), own.parsed()),
        }
    }

    /// The delay keeps good messages running during the crashes, so that they become suspects.
    async fn add(&mut self, number: usize, cx: &mut Turn<Self>) {
        cx.sleep(SECOND / 50).await;
        self.numbers.push(number);
    }

    fn parse(&mut self, depth: u64) -> u64 {
        descend(depth)
    }

    #[ordu(job)]
    async fn parse_aside(depth: u64, _job: &Job<Self>) -> JobResult<u64> {
        Ok(descend(depth))
    }

    #[ordu(reply)]
    fn parsed(&mut self, _outcome: JobOutcome<u64>) {}

    fn numbers(&self) -> Vec<usize> {
        self.numbers.clone()
    }
}

#[derive(Deserialize, Serialize)]
struct Setup {
    host: usize,
    addresses: Vec<SocketAddr>,
    folder: PathBuf,
}

#[derive(Deserialize, Serialize)]
enum Request {
    Ready,
    Submit {
        carrier: Carrier,
        messages: usize,
    },
    /// The answer has the numbers of a sheet, or `None` while its inbox has messages.
    Read(usize),
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_sheets() {
    let Some(Setup { host, addresses, folder }) = ordu_launcher::setup() else { return };
    // The test does not wait for the start, because the node can die before it is ready.
    let requests = ordu_launcher::requests(addresses[host]);
    let seeds = Vec::from_iter(addresses.iter().map(ToString::to_string));
    let store = Raft::new(folder).replicas(NAMES.into_iter().take(addresses.len()));
    let builder = builder(NAMES[host], &seeds).may_create_cluster(true).listen(addresses[host]);
    let runtime = runtime(2);
    let node = runtime.block_on(builder.store(store).entity::<Sheet>(()).start()).unwrap();
    runtime.spawn(report_health(node.clone()));
    for (request, caller) in requests {
        runtime.block_on(async {
            match request {
                Request::Ready => caller.answer(node.wait_ready().timeout(TIMEOUT).await.is_ok()),
                Request::Submit { carrier, messages } => {
                    let call = node.entity::<Sheet>("bad").submit(carrier, messages);
                    call.timeout(TIMEOUT).await.unwrap();
                    caller.answer(());
                }
                Request::Read(sheet) => caller.answer(read(&node, &sheet.to_string()).await),
            }
        });
    }
    process::exit(0);
}

async fn report_health(node: Node) {
    loop {
        for problem in node.health().await.problems {
            ordu_launcher::report(&problem.to_string());
        }
        tokio::time::sleep(SECOND / 2).await;
    }
}

async fn read(node: &Node, key: &str) -> Option<Vec<usize>> {
    if !node.admin().entities("sheet").read(key).await.ok()?.calls.is_empty() {
        return None;
    }
    node.entity::<Sheet>(key).numbers().await.ok()
}

/// Stores one deadly call among good `messages`, and restarts each node that dies. Health must
/// report the call as `name`.
fn outlive(hosts: usize, carrier: Carrier, messages: usize, name: &str) {
    let folder = tempfile::tempdir().unwrap();
    let addresses = Vec::from_iter((0..hosts).map(free_address));
    let (reporter, problems) = mpsc::channel::<String>();
    let start = |host: usize| {
        let folder = folder.path().join(NAMES[host]);
        let setup = Setup { host, addresses: addresses.clone(), folder };
        let reporter = reporter.clone();
        let on_report = move |problem| drop(reporter.send(problem));
        let mut command = this_test("deadly::run_sheets");
        NodeProcess::with_reports(command.stderr(Stdio::piped()), &setup, on_report).unwrap()
    };
    let mut nodes = Vec::from_iter((0..hosts).map(start));
    assert!(nodes.iter().all(|node| node.call(&Request::Ready)));
    nodes[0].call::<()>(&Request::Submit { carrier, messages });

    let began = now();
    let mut crashes = 0;
    let problem = wait_for("the pause of the deadly call", 2 * TIMEOUT, || {
        for (host, node) in nodes.iter_mut().enumerate() {
            if let Some(status) = node.process.exit_status() {
                let errors = node.process.errors().unwrap();
                assert!(errors.contains("stack overflow"), "{status}: {errors}");
                crashes += 1;
                println!("node {host} of {hosts} dies after {:.1?}", now() - began);
                assert!(crashes <= CRASHES_MAX, "the {name} keeps killing nodes");
                *node = start(host);
            }
        }
        problems.try_iter().find(|problem| problem.contains("is paused"))
    });
    println!("{crashes} crashes of {hosts} nodes in {:.1?}: {problem}", now() - began);
    assert!(0 < crashes && problem.contains(&format!("sheet \"bad\": {name}")), "{problem}");

    for sheet in 0..SHEETS {
        let read = || nodes[sheet % hosts].call(&Request::Read(sheet));
        let numbers: Vec<usize> = wait_for("the good messages", TIMEOUT, read);
        assert_eq!(numbers, Vec::from_iter((sheet..messages).step_by(SHEETS)));
    }
    println!("{messages} good messages have taken effect once after {:.1?}", now() - began);
    std::thread::sleep(5 * SECOND);
    assert!(nodes.iter_mut().all(|node| node.process.exit_status().is_none()));
}

#[test]
fn lone_node_outlives_a_deadly_message() {
    outlive(1, Carrier::Message, SHEETS, "message `parse`");
}

#[test]
fn lone_node_outlives_a_deadly_timer() {
    outlive(1, Carrier::Timer, SHEETS, "timer \"parse\"");
}

#[test]
fn lone_node_outlives_a_deadly_job() {
    outlive(1, Carrier::Job, SHEETS, "job \"parse\"");
}

#[test]
fn three_nodes_outlive_a_deadly_message_among_ten_thousand() {
    outlive(3, Carrier::Message, 10_000, "message `parse`");
}
