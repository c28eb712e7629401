//! Thousands of sessions that stop when they are idle, through freezes, partitions and restarts.
//!
//! A node that is frozen or cut off sees no visits, so its copies stop. That must end no session in
//! use. A session that was closed on purpose must not come back with such a node either.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::process;
use std::thread::sleep;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use ordu::inspect::MemberStatus;
use ordu::{CallError, Context, Node, Restart, Time};
use ordu_launcher::{NodeProcess, Signal, wait_for};
use serde::{Deserialize, Serialize};

use crate::harness::{NAMES, TIMEOUT, runtime, secret};
use crate::networks::HOSTS;
use ordu_tests::harness::namespaces::Network;
use ordu_tests::harness::namespaces::PORT;

const IDLE: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(150);
const VISIT_INTERVAL: Duration = Duration::from_secs(2);

/// The sessions in use. In a partition, the users of the second half stay with the isolated node.
const HALVES: [Range<u32>; 2] = [0..1_500, 1_500..3_000];
/// How many further sessions each fault leaves idle, and how many it closes.
const EXTRA: u32 = 300;
/// The node that each fault hits.
const VICTIM: usize = 2;

#[derive(Default, Deserialize, Serialize)]
struct Session {
    pages: BTreeSet<u32>,
    #[serde(skip)]
    visited_at: Time,
}

#[ordu::child(kind = "session")]
impl Session {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        self.visited_at = cx.now();
        cx.send_every(IDLE / 10, cx.handle().stop_if_idle());
    }

    /// Returns whether the session has all pages from `first` to `page`.
    fn visit(&mut self, first: u32, page: u32, cx: &mut Context<Self>) -> bool {
        self.visited_at = cx.now();
        self.pages.insert(page);
        (first..page).all(|earlier| self.pages.contains(&earlier))
    }

    fn stop_if_idle(&self, cx: &mut Context<Self>) {
        if IDLE <= cx.now().since(self.visited_at) {
            cx.stop();
        }
    }

    fn close(&self, cx: &mut Context<Self>) {
        cx.terminate();
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.pages.extend(other.pages);
    }
}

#[ordu::child]
async fn errand() {}

/// The answer to each request lists numbers: the sessions for which something is wrong, unless the
/// request says otherwise.
#[derive(Debug, Deserialize, Serialize)]
enum Request {
    Open(Range<u32>),
    Visit {
        sessions: Range<u32>,
        first: u32,
        page: u32,
    },
    Close(Range<u32>),
    /// Runs children that finish at once.
    RunErrands(Range<u32>),
    /// Lists the sessions that exist.
    List,
    /// Gives the members that are up, the lost states, and the entries of all journals.
    Count,
    /// Gives a number unless the node is ready.
    CheckReady,
    Converge,
}

/// Repeats a call until it has an answer. Returns `None` if the session does not exist.
async fn persist<T>(
    node: &Node,
    name: &str,
    call: impl AsyncFn() -> Result<T, CallError>,
) -> Option<T> {
    loop {
        match call().await {
            Ok(reply) => return Some(reply),
            // A call also gets this error if it times out during a failover.
            Err(CallError::NotFound) if node.supervisor().lookup(name).is_none() => return None,
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Returns the `sessions` for which `check` fails.
async fn failures(sessions: Range<u32>, check: impl AsyncFn(String) -> bool) -> Vec<u32> {
    let check = &check;
    let results = stream::iter(sessions).map(|id| async move { (id, check(id.to_string()).await) });
    let results: Vec<(u32, bool)> = results.buffer_unordered(500).collect().await;
    results.into_iter().filter(|(_, is_right)| !is_right).map(|(id, _)| id).collect()
}

async fn answer(node: &Node, request: Request) -> Vec<u32> {
    let supervisor = node.supervisor();
    // Unlike a handle from `ensure`, this one does not hide the end of a session.
    let session = |name: &str| supervisor.get::<Session>(name);
    match request {
        Request::Open(sessions) => {
            let open = |name: String| supervisor.ensure::<Session>(&*name, ());
            failures(sessions, async |name| open(name).restart(Restart::Transient).await.is_ok())
                .await
        }
        Request::Visit { sessions, first, page } => {
            let visit = async |name: &str| session(name).visit(first, page).await;
            failures(sessions, async |name| {
                persist(node, &name, async || visit(&name).await).await == Some(true)
            })
            .await
        }
        Request::Close(sessions) => {
            let close = async |name: &str| session(name).close().await;
            failures(sessions, async |name| {
                persist(node, &name, async || close(&name).await).await.is_some()
            })
            .await
        }
        Request::RunErrands(errands) => {
            let run = |name: String| supervisor.ensure::<errand>(&*name, ());
            failures(errands, async |name| run(name).restart(Restart::Transient).await.is_ok())
                .await
        }
        Request::List => {
            let names = supervisor.children().into_iter().filter_map(|child| child.name);
            names.map(|name| name.to_string().parse().unwrap()).collect()
        }
        Request::Count => {
            let stats = node.fresh_stats().await;
            let members = node.members().into_iter().filter(|it| it.status != MemberStatus::Down);
            vec![
                members.count() as u32,
                stats.totals.lost_states as u32,
                stats.machine.journal_entries as u32,
            ]
        }
        Request::CheckReady => Vec::from_iter((!node.is_ready()).then_some(0)),
        Request::Converge => Vec::from_iter(node.wait_converged().await.is_err().then_some(0)),
    }
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_node() {
    let setup = ordu_launcher::setup::<(String, String, Vec<String>)>();
    let Some((name, ip, seeds)) = setup else { return };
    let runtime = runtime(1);
    let builder = Node::builder(&name).secret(secret()).seeds(seeds);
    let builder = builder.listen((Ipv4Addr::UNSPECIFIED, PORT)).advertise(ip);
    let node = runtime.block_on(builder.child::<Session>(()).child::<errand>(()).start()).unwrap();
    for (request, caller) in ordu_launcher::requests(node.local_addr()) {
        caller.answer(runtime.block_on(answer(&node, request)));
    }
    process::exit(0);
}

struct Cluster {
    nodes: Vec<NodeProcess>,
    network: Network,
    /// The latest page that each session in use has confirmed.
    page: u32,
    /// The first session that no fault has used yet.
    next_extra: u32,
}

impl Cluster {
    fn start() -> Option<Self> {
        let network = Network::new(&Network::prefix()?, HOSTS);
        let mut cluster = Self { nodes: Vec::new(), network, page: 0, next_extra: HALVES[1].end };
        cluster.nodes = (0..HOSTS).map(|host| cluster.start_node(host)).collect();
        wait_for("all members", TIMEOUT, || cluster.is_whole().then_some(()));
        Some(cluster)
    }

    fn start_node(&self, host: usize) -> NodeProcess {
        let seeds = Vec::from_iter(self.network.ips.iter().map(|ip| format!("{ip}:{PORT}")));
        let mut command = self.network.test_on(host, "networks::sessions::run_node");
        NodeProcess::start(&mut command, &(NAMES[host], &self.network.ips[host], seeds)).unwrap()
    }

    fn ask(&self, host: usize, request: &Request) -> Vec<u32> {
        self.nodes[host].ask(request).wait(TIMEOUT)
    }

    fn require(&self, host: usize, request: &Request) {
        let wrong = self.ask(host, request);
        assert!(wrong.is_empty(), "{request:?} fails for {}, such as {}", wrong.len(), wrong[0]);
    }

    fn is_whole(&self) -> bool {
        (0..HOSTS).all(|host| self.ask(host, &Request::Count)[0] == HOSTS as u32)
    }

    fn open_extra(&mut self, host: usize) -> Range<u32> {
        let sessions = self.next_extra..self.next_extra + EXTRA;
        self.next_extra = sessions.end;
        self.require(host, &Request::Open(sessions.clone()));
        sessions
    }

    /// Visits a new page of each session through the `hosts` of its half. The sessions must have
    /// all pages from `first` on.
    fn visit(&mut self, hosts: [usize; 2], first: u32) {
        self.page += 1;
        for (host, sessions) in hosts.into_iter().zip(HALVES) {
            self.require(host, &Request::Visit { sessions, first, page: self.page });
        }
    }

    fn visit_for(&mut self, duration: Duration, hosts: [usize; 2], first: u32) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.visit(hosts, first);
            sleep(VISIT_INTERVAL.min(end.saturating_duration_since(Instant::now())));
        }
    }

    fn cut_off_victim(&self) {
        for other in (0..HOSTS).filter(|other| *other != VICTIM) {
            self.network.cut(VICTIM, other);
            self.network.cut(other, VICTIM);
        }
    }

    /// Keeps the sessions in use until the cluster is whole and has converged. Until then, a caller
    /// can reach the winner of a conflict before it has merged the loser's pages.
    fn settle(&mut self, hosts: [usize; 2]) {
        wait_for("one cluster", TIMEOUT, || {
            self.visit(hosts, u32::MAX);
            (self.is_whole() && self.ask(0, &Request::Converge).is_empty()).then_some(())
        });
    }

    /// Freezes or cuts off the victim for `duration`, and checks all sessions afterwards.
    fn survive(&mut self, is_freeze: bool, duration: Duration) {
        let hosts = [0, if is_freeze { 1 } else { VICTIM }];
        let before = self.page + 1;
        self.open_extra(0);
        let closed = self.open_extra(0);
        self.visit(hosts, before);
        self.require(0, &Request::Converge);

        let began = Instant::now();
        if is_freeze {
            self.nodes[VICTIM].process.signal(Signal::Freeze).unwrap();
        } else {
            self.cut_off_victim();
        }
        self.require(0, &Request::Close(closed.clone()));
        let during = self.page + 1;
        self.visit(hosts, during);
        self.visit_for(duration.saturating_sub(began.elapsed()), hosts, during);
        self.nodes[VICTIM].process.signal(Signal::Thaw).unwrap();
        self.network.heal();
        self.settle(hosts);

        // A copy that stops by itself takes its own pages with it.
        self.visit([VICTIM, 0], if duration < IDLE { before } else { during });
        for host in 0..HOSTS {
            let existing = self.ask(host, &Request::List);
            assert!(!existing.iter().any(|id| closed.contains(id)), "a closed session is back");
            assert_eq!(self.ask(host, &Request::Count)[1], 0, "host {host} has lost states");
        }
    }

    /// Restarts the victim, and lets its network come up a few seconds after it has stopped waiting
    /// for its silent seeds, and has created a second cluster.
    fn survive_late_network(&mut self) {
        self.nodes[VICTIM].process.kill();
        self.nodes[VICTIM] = self.start_node(VICTIM);
        self.settle([0, 1]);
        self.cut_off_victim();
        self.nodes[VICTIM].process.kill();
        self.nodes[VICTIM] = self.start_node(VICTIM);
        let is_ready = |cluster: &Self| cluster.ask(VICTIM, &Request::CheckReady).is_empty();
        self.visit_for(SHORT, [0, 1], u32::MAX);
        assert!(!is_ready(self), "silence is no evidence that there is no cluster");
        wait_for("a second cluster", TIMEOUT, || {
            self.visit_for(VISIT_INTERVAL, [0, 1], u32::MAX);
            is_ready(self).then_some(())
        });
        self.require(VICTIM, &Request::Open(HALVES[1].clone()));
        let first = self.page + 1;
        self.visit_for(SHORT, [0, VICTIM], first);

        self.network.heal();
        self.settle([0, VICTIM]);
        self.visit([VICTIM, 0], first);
    }

    fn wait_until_empty(&self) {
        let is_empty = |host| self.ask(host, &Request::List).is_empty();
        wait_for("the end of all children", TIMEOUT, || (0..HOSTS).all(is_empty).then_some(()));
    }
}

#[test]
fn sessions_in_use_survive_freezes_partitions_and_a_late_network() {
    let Some(mut cluster) = Cluster::start() else { return };
    cluster.require(0, &Request::Open(0..HALVES[1].end));
    for (is_freeze, duration) in [(true, SHORT), (false, SHORT), (true, LONG), (false, LONG)] {
        cluster.survive(is_freeze, duration);
    }
    cluster.survive_late_network();

    cluster.visit_for(IDLE + SHORT, [0, 1], cluster.page);
    assert_eq!(cluster.ask(0, &Request::List).len(), HALVES[1].end as usize, "idle ones remain");
    cluster.wait_until_empty();
}

/// The allocator keeps freed memory, so the first round sets the level.
#[test]
fn memory_returns_after_many_children_have_finished() {
    const ROUND: u32 = 20_000;
    let Some(cluster) = Cluster::start() else { return };
    let mut sizes = Vec::new();
    for round in 0..5 {
        cluster.require(
            round as usize % HOSTS,
            &Request::RunErrands(round * ROUND..(round + 1) * ROUND),
        );
        cluster.wait_until_empty();
        let is_clean = |host| cluster.ask(host, &Request::Count)[2] < 100;
        wait_for("the cleanup", TIMEOUT, || (0..HOSTS).all(is_clean).then_some(()));
        sizes.push(cluster.nodes.iter().map(|node| node.process.memory("VmRSS")).sum::<u64>());
    }
    eprintln!("resident memory of all nodes after each round: {sizes:?}");
    assert!(sizes[4] < sizes[2] + sizes[2] / 4, "the memory keeps growing: {sizes:?}");
}
