//! A node without a store, which carries out the requests of the benchmark and times them.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ordu::inspect::MemberStatus;
use ordu::{Actor, Blob, Context, Handle, Node, NodeId, ProcessId};
use ordu_bench::{ROUNDS, Work, median};
use ordu_transport_mem::FaultControl;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{Failure, node_builder};
use crate::protocol::{Census, Condition, NodeSetup, Request, Span, id, wall_nanos};

/// The maximum duration of a request, after which the benchmark fails.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Holds names, and counts its stop.
#[ordu::child(env = Arc<AtomicUsize>)]
async fn name_holder(cx: Context<Self>) {
    cx.stopped().await;
    cx.env().fetch_add(1, Ordering::Relaxed);
}

#[ordu::child]
async fn ends_at_once() {}

async fn spawn_holder(node: &Node, stopped: Arc<AtomicUsize>) -> Result<ProcessId, Failure> {
    let holder = node.spawn::<name_holder>(stopped, ()).await?;
    Ok(holder.process_id().ok_or("a spawned process has an id")?)
}
/// The interval between two checks of an awaited condition.
const POLL_INTERVAL: Duration = Duration::from_micros(20);
/// The same during a failover, which needs all the processors.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A child that returns the sum of all numbers that it has received.
#[derive(Default)]
struct Sum(u64);

#[ordu::child(kind = "sum", stateless)]
impl Sum {
    fn add(&mut self, number: u64) -> u64 {
        self.0 += number;
        self.0
    }

    fn discard(&self, _bytes: Blob) {}
}

/// A child with 1 kB of state, which each message changes.
#[derive(Serialize, Deserialize)]
struct Page(String);

#[ordu::child(kind = "page")]
impl Page {
    fn new() -> Self {
        Self("0".repeat(1_000))
    }

    fn write(&mut self, number: usize) {
        self.0.replace_range(..10, &format!("{number:10}"));
    }
}

pub(super) fn run(setup: NodeSetup) -> ! {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("failed to start the runtime");
    let bench = runtime.block_on(Bench::start(setup)).expect("the node starts");
    for (request, caller) in ordu_launcher::requests(bench.node.local_addr()) {
        caller.answer(runtime.block_on(bench.answer(request)).expect("the request succeeds"));
    }
    // Do not wait for tasks that still run.
    std::process::exit(0);
}

/// The node, the faults of its transport, and its processes that hold names.
struct Bench {
    node: Node,
    faults: FaultControl,
    /// The process that holds all names except those of [`Request::SpawnNamed`].
    holder: ProcessId,
    /// The number of processes of [`Request::SpawnNamed`] that were told to stop.
    stopped: Arc<AtomicUsize>,
    known_when_ready: usize,
}

impl Bench {
    async fn start(setup: NodeSetup) -> Result<Self, Failure> {
        let (builder, faults) = node_builder(setup).await?;
        let node = builder.child::<Sum>(()).child::<Page>(()).start().await?;
        node.wait_ready().timeout(TIMEOUT).await?;
        let known_when_ready = node.supervisor().count();
        let holder = spawn_holder(&node, Arc::default()).await?;
        Ok(Self { node, faults, holder, stopped: Arc::default(), known_when_ready })
    }

    async fn answer(&self, request: Request) -> Result<Value, Failure> {
        let began = wall_nanos();
        let node = self.node.clone();
        let holder = self.holder.clone();
        let registry = node.registry();
        let supervisor = node.supervisor();
        match request {
            Request::Register { prefix, count, concurrency } => {
                let name = move |number| format!("{prefix}{number}");
                let register = move |of| node.registry().register(name(of), holder.clone());
                run_concurrently(count, concurrency, register).await?;
            }
            Request::SpawnNamed { prefix, count } => self.spawn_named(prefix, count).await?,
            Request::Await(condition) => self.wait_until(condition).await?,
            Request::Cut { from } => self.faults.cut(&from),
            Request::Heal => self.faults.heal(),
            Request::Start { count, concurrency } => {
                let start = move |_| node.supervisor().start::<Sum>(()).timeout(TIMEOUT);
                run_concurrently(count, concurrency, start).await?;
            }
            Request::StartStateful { count } => {
                let start =
                    |_| supervisor.start::<Page>(()).pinned().timeout(TIMEOUT).into_future();
                try_join_all((0..count).map(start)).await?;
            }
            Request::StartNamed { count } => {
                let ensure = move |number| supervisor.ensure::<Sum>(format!("sum/{number}"), ());
                let start = move |of| ensure(of).needs_node(node.id().clone()).timeout(TIMEOUT);
                run_concurrently(count, 64, start).await?;
            }
            Request::StartMovable { count } => {
                supervisor.pause_moves().await?;
                let ensure = move |number| supervisor.ensure::<Page>(format!("page/{number}"), ());
                run_concurrently(count, 256, move |of| ensure(of).timeout(TIMEOUT)).await?;
            }
            Request::Rebalance { count } => return Ok(json!(self.rebalance(count).await?)),
            Request::CallFor { to, duration } => {
                return Ok(json!(self.call_for(to, duration).await?));
            }
            Request::Incarnation => {
                let process = node.spawn::<ends_at_once>((), ()).await.ok();
                let process = process.and_then(|handle| handle.process_id());
                return Ok(process.map_or(0, |of| of.member_id.incarnation().counter).into());
            }
            Request::Leave => node.leave().await?,
            Request::Measure(work) => return Ok(self.measure(work).await?.into()),
            Request::Transfer { count, bytes } => {
                let sink = self.sum_on(id(1)).await?;
                let message = Blob::from(vec![7; bytes]);
                run_concurrently(count, 16, move |_| sink.discard(message.clone())).await?;
            }
            Request::AwaitConverged => node.wait_converged().timeout(TIMEOUT).await?,
            Request::Lookup { prefix, count, rounds, writes } => {
                // The set aborts the writer when it is dropped.
                let _writer = JoinSet::from_iter(writes.then(|| write_continuously(node, holder)));
                return Ok(look_up(&prefix, count, rounds, |name| registry.lookup(name)).into());
            }
            Request::LookupInMap { prefix, count, rounds } => {
                let map = papaya::HashMap::new();
                for number in 0..count {
                    map.pin().insert(format!("{prefix}{number}"), holder.clone());
                }
                let find = |name: &str| map.pin().get(name).cloned();
                return Ok(look_up(&prefix, count, rounds, find).into());
            }
            Request::Select { prefix, count, rounds } => {
                return Ok(self.select(&prefix, count, rounds)?.into());
            }
            Request::Traffic => return Ok(self.faults.sent_bytes().into()),
            Request::Census => return Ok(json!(self.census())),
        }
        Ok(json!(Span { began, ended: wall_nanos() }))
    }

    /// Polls on a separate thread, which does not delay the node.
    async fn wait_until(&self, condition: Condition) -> Result<(), Failure> {
        let node = self.node.clone();
        let stopped = Arc::clone(&self.stopped);
        let registry = node.registry();
        let supervisor = node.supervisor();
        let mut awaited = Vec::new();
        let mut interval = POLL_INTERVAL;
        if let Condition::RunningWithout(lost) = &condition {
            let mut children = supervisor.children();
            children.retain(|child| child.process.as_ref().is_none_or(|it| it.node() == lost));
            awaited.extend(children.iter().map(|child| supervisor.child(child.id)));
            interval = FAILOVER_POLL_INTERVAL;
        }
        let mut holds = move || match &condition {
            Condition::Stopped(count) => *count <= stopped.load(Ordering::Relaxed),
            Condition::Members(count) => {
                *count == node.members().iter().filter(|of| of.status != MemberStatus::Down).count()
            }
            Condition::Names(count) => *count <= registry.count(),
            Condition::Name(name) => registry.lookup(name).is_some(),
            Condition::RunningWithout(lost) => {
                let runs = |child: &Handle| child.process_id().is_some_and(|it| it.node() != lost);
                while awaited.pop_if(|child| runs(child)).is_some() {}
                awaited.is_empty()
            }
        };
        let looks = tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            while !holds() {
                assert!(began.elapsed() < TIMEOUT, "timed out while waiting for a condition");
                std::thread::sleep(interval);
            }
        });
        Ok(looks.await?)
    }

    /// See [`Request::Select`].
    fn select(&self, prefix: &str, count: usize, rounds: usize) -> Result<f64, Failure> {
        let registry = self.node.registry();
        let began = Instant::now();
        let mut found = 0;
        for number in (0..count).cycle().take(count * rounds) {
            found += registry.select().prefix(format!("{prefix}{number}")).entries().len();
        }
        Ok(began.elapsed().as_nanos() as f64 / found as f64)
    }

    fn census(&self) -> Census {
        let stats = self.node.stats();
        Census {
            alive: stats.members.get(&MemberStatus::Alive).copied().unwrap_or(0),
            running: stats.children.get(Sum::KIND).map_or(0, |children| children.running),
            processes: stats.processes.get(Sum::KIND).map_or(0, |processes| processes.count),
            failed_over: stats.totals.failovers,
            known_when_ready: self.known_when_ready,
        }
    }

    /// See [`Request::Measure`].
    async fn measure(&self, work: Work) -> Result<f64, Failure> {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push(if matches!(work, Work::Starts | Work::StartsOnThreeNodes) {
                work.round(|times| start_children(self.node.clone(), times)).await
            } else {
                let sum = self.sum_on(id(1)).await?;
                work.round(|times| call(sum.clone(), times)).await
            });
        }
        Ok(median(rounds).ok_or("no round ran")?)
    }

    /// Calls a child on the node `to` at a fixed rate, and counts the calls that fail or take more
    /// than a second.
    async fn call_for(&self, to: NodeId, duration: Duration) -> Result<(usize, usize), Failure> {
        const INTERVAL: Duration = Duration::from_millis(5);
        let sum = self.sum_on(to).await?;
        let mut ticks = tokio::time::interval(INTERVAL);
        let mut calls = JoinSet::new();
        for _ in 0..=duration.as_millis() / INTERVAL.as_millis() {
            ticks.tick().await;
            calls.spawn(sum.add(1).timeout(Duration::from_secs(1)).into_future());
        }
        let results = calls.join_all().await;
        Ok((results.len(), results.iter().filter(|result| result.is_err()).count()))
    }

    /// See [`Request::Rebalance`]. Makes 5,000 calls per second.
    async fn rebalance(&self, count: usize) -> Result<(f64, f64), Failure> {
        let supervisor = self.node.supervisor();
        let moves =
            supervisor.plan_moves().timeout(TIMEOUT).await.expect("the node runs").moves.len();
        let mut ticks = tokio::time::interval(Duration::from_millis(1));
        let mut calls = JoinSet::new();
        let began = Instant::now();
        supervisor.resume_moves().await?;
        let converged = tokio::spawn(self.node.wait_converged().timeout(TIMEOUT).into_future());
        while !converged.is_finished() {
            ticks.tick().await;
            for _ in 0..5 {
                let name = format!("page/{}", calls.len() * 7_919 % count);
                let call = supervisor.get::<Page>(name).write(1).timeout(Duration::from_secs(1));
                calls.spawn(call.into_future());
            }
        }
        converged.await??;
        let value = moves as f64 / began.elapsed().as_secs_f64();
        let results = calls.join_all().await;
        let failed = results.iter().filter(|result| result.is_err()).count();
        Ok((value, failed as f64 / results.len() as f64))
    }

    /// Returns a child on the node `to`. Starts the child if it does not run yet.
    async fn sum_on(&self, to: NodeId) -> Result<SumHandle, Failure> {
        let sum = self.node.supervisor().ensure::<Sum>(format!("sum/{to}"), ());
        Ok(sum.needs_node(to).await?)
    }

    /// Starts a process for each name, which runs until it is told to stop.
    async fn spawn_named(&self, prefix: String, count: usize) -> Result<(), Failure> {
        let node = self.node.clone();
        let stopped = Arc::clone(&self.stopped);
        run_concurrently(count, 64, move |number| {
            let name = format!("{prefix}{number}");
            let node = node.clone();
            let stopped = Arc::clone(&stopped);
            async move {
                let process = spawn_holder(&node, stopped).await?;
                Ok::<_, Failure>(node.registry().register(name, process).await?)
            }
        })
        .await
    }
}

async fn call(sum: SumHandle, times: usize) {
    for _ in 0..times {
        sum.add(0).await.expect("the process replies");
    }
}

/// Starts `times` children, one after the other.
async fn start_children(node: Node, times: usize) {
    for _ in 0..times {
        let start = node.supervisor().start::<Sum>(());
        start.timeout(TIMEOUT).await.expect("the cluster can run the child");
    }
}

/// Looks up each of the names `{prefix}{number}` `rounds` times. Returns the mean time of a lookup
/// in nanoseconds. Consecutive names are far apart.
fn look_up<T>(prefix: &str, count: usize, rounds: usize, find: impl Fn(&str) -> Option<T>) -> f64 {
    // A prime stride that does not divide the count visits every name.
    const STRIDE: usize = 7_919;
    assert!(!count.is_multiple_of(STRIDE), "the count is a multiple of the stride");
    let names = Vec::from_iter((0..count).map(|turn| format!("{prefix}{}", turn * STRIDE % count)));
    let began = Instant::now();
    for _ in 0..rounds {
        names.iter().for_each(|name| drop(black_box(find(name).expect("the name exists"))));
    }
    began.elapsed().as_nanos() as f64 / (count * rounds) as f64
}

/// Registers and unregisters names until it is aborted, with 10,000 writes per second in total.
async fn write_continuously(node: Node, holder: ProcessId) -> Result<(), Failure> {
    let mut ticks = tokio::time::interval(Duration::from_millis(1));
    let registry = node.registry();
    loop {
        ticks.tick().await;
        for number in 0..5 {
            let name = format!("written/{number}");
            registry.register(name.as_str(), holder.clone()).await?;
            registry.unregister(name.as_str(), holder.clone()).await?;
        }
    }
}

/// Calls `work` for each number below `count`, with `concurrency` calls in parallel.
async fn run_concurrently<F, T, E>(
    count: usize,
    concurrency: usize,
    work: impl Fn(usize) -> F + Clone + Send + 'static,
) -> Result<(), Failure>
where
    F: IntoFuture<Output = Result<T, E>, IntoFuture: Send> + Send,
    E: Into<Failure>,
{
    let next = Arc::new(AtomicUsize::new(0));
    let mut workers = JoinSet::new();
    for _ in 0..concurrency {
        let next = Arc::clone(&next);
        let work = work.clone();
        workers.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return Ok::<_, Failure>(());
                }
                work(number).await.map_err(Into::into)?;
            }
        });
    }
    workers.join_all().await.into_iter().collect()
}
