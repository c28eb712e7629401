//! Test scenarios of small clusters, each run with several seeds.
//!
//! The comment above a test can end with the rows of `tests/BEHAVIOURS.md` that it covers.
//! `ORDU_SEED=17 cargo test -p ordu-world --test scenarios <name>` repeats one with a single seed.
//! Assertions need not name their seed: a panic drops the world, which then prints its seed, that
//! command and its last events.

mod children;
mod conflicts;
mod kept_seeds;
mod leases;
mod membership;
mod messages;
mod names;
mod releases;
mod security;
mod simulator;
mod soak_regressions;

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use ordu_core::placement::Rebalance;
use ordu_core::{
    Blob, ChildId, ChildSpec, Command, Config, Event, MemberStatus, Node, ProcessId, Replicas,
    Reply, StartChildError, StartReason, StartedChild, StopReason, WriteError,
};
use ordu_sim::{Host, N1, N2, N3, N4, N5, Network, SEED_VARIABLE, seeds};
use ordu_world::{Behaviour, RequestHandle, World, WorldBuilder, name, named, scope, spec};

/// How long a cluster on a good network may take to converge after the last fault.
const CONVERGENCE: Duration = secs(10);

/// Longer than any failure timeout, also if most nodes fall silent at once.
const LONG: Duration = secs(12);

/// Shorter than any failure timeout.
/// How long a node takes to start a cluster of its own if its seeds are silent.
const SILENCE: Duration = secs(65);
const SHORT: Duration = millis(1_200);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Like [`seeds`], but never returns a sample. For tests that count outcomes over all their seeds.
fn all_seeds(count: u64) -> Range<u64> {
    let seeds = seeds(count);
    let is_single = std::env::var_os(SEED_VARIABLE).is_some();
    if is_single { seeds } else { seeds.start..seeds.end.max(seeds.start + count) }
}

/// Returns a cluster of `hosts` nodes for each of `count` seeds.
fn clusters(count: u64, hosts: u16) -> impl Iterator<Item = World> {
    seeds(count).map(move |seed| World::new(seed, hosts))
}

/// Like [`clusters`], but `adapt` changes each builder.
fn clusters_with(
    count: u64,
    hosts: u16,
    adapt: impl Fn(WorldBuilder) -> WorldBuilder,
) -> impl Iterator<Item = World> {
    seeds(count).map(move |seed| adapt(World::builder(seed, hosts)).joined())
}

/// Checks that `scenario` panics with a message that contains `words`.
#[track_caller]
fn assert_panics(words: &str, scenario: impl FnOnce()) {
    let Err(panic) = catch_unwind(AssertUnwindSafe(scenario)) else { panic!("expected {words:?}") };
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or(panic.downcast_ref::<&str>().copied());
    assert!(message.is_some_and(|of| of.contains(words)), "expected {words:?}, found {message:?}");
}

/// Returns a LAN with the one-way `delay`.
fn delayed(delay: Duration) -> Network {
    Network { delay, ..Network::lan() }
}

fn cart() -> ChildSpec {
    named("counter", "cart")
}

/// Makes a node move its children, `at_once` at a time, once the members are `stable_for` a while.
fn rebalance(config: &mut Config, at_once: usize, stable_for: Duration) {
    config.max_concurrent_moves = at_once;
    config.rebalance = Rebalance::Active { stable_for };
}

/// Makes all nodes forget a member that has been down for `after`.
fn forgetting(builder: WorldBuilder, after: Duration) -> WorldBuilder {
    builder.configure(move |_, config| config.forget_after = after)
}

fn start_command(spec: ChildSpec) -> Command {
    Command::Start { scope: scope(), spec }
}

/// Waits for the answer to a start, which must succeed.
#[track_caller]
fn await_start(world: &mut World, request: RequestHandle) -> StartedChild {
    let reply = world.answer(request);
    let Reply::Start(Ok(started)) = reply else { panic!("the start failed: {reply:?}") };
    started
}

/// Runs the world until `condition` holds, which must take at most `within`. Returns that time.
#[track_caller]
fn wait(world: &mut World, within: Duration, condition: impl FnMut(&World) -> bool) -> Duration {
    let began = world.now();
    assert!(world.run_until(within, condition), "the condition is false after {within:?}");
    world.now().since(began)
}

/// Returns the result of `act`, which must take less than `limit`.
#[track_caller]
fn in_less_than<T>(world: &mut World, limit: Duration, act: impl FnOnce(&mut World) -> T) -> T {
    let began = world.now();
    let result = act(world);
    let took = world.now().since(began);
    assert!(took < limit, "it took {took:?}, and the limit is {limit:?}");
    result
}

/// Spawns a counter on `host`, and registers it there as `text`.
#[track_caller]
fn spawn_named(world: &mut World, host: Host, text: &str) -> ProcessId {
    let process = world.spawn(host);
    assert_eq!(world.register(host, text, &process), Ok(()));
    process
}

/// Starts `count` children of `kind`, through each node in turn.
fn start_children(world: &mut World, kind: &str, count: usize) -> Vec<ChildId> {
    let hosts = world.up();
    let start = |number: usize| {
        let spec = ChildSpec { args: Blob::from(number.to_string().as_str()), ..spec(kind) };
        let started = world.start_child(hosts[number % hosts.len()], spec);
        started.expect("the child starts").child
    };
    (0..count).map(start).collect()
}

/// Like [`start_children`], and lets the cluster converge.
#[track_caller]
fn populate(world: &mut World, kind: &str, count: usize) -> Vec<ChildId> {
    let children = start_children(world, kind, count);
    world.run_until_converged(CONVERGENCE);
    children
}

/// Cuts all links of `host`, and returns the other machines.
fn isolate(world: &mut World, host: Host) -> Vec<Host> {
    let rest = others(world, host);
    world.partition(&[host], &rest);
    rest
}

/// Like [`clusters`], but each one has converged with `children` of `kind`.
fn busy_clusters(
    count: u64,
    hosts: u16,
    kind: &str,
    children: usize,
) -> impl Iterator<Item = (World, Vec<ChildId>)> {
    clusters(count, hosts).map(move |mut world| {
        let children = populate(&mut world, kind, children);
        (world, children)
    })
}

/// Cuts the links between two sides, and waits until each side considers the other down.
fn split(world: &mut World, left: &[Host], right: &[Host]) {
    world.partition(left, right);
    world.run_for(LONG);
}

/// Kills `host`, and waits until the others consider it down.
fn lose(world: &mut World, host: Host) {
    world.kill(host);
    world.run_for(LONG);
}

/// Waits until the nodes have noticed all faults and repairs, and then until they have converged.
#[track_caller]
fn settle(world: &mut World) {
    settle_for(world, LONG);
}

/// Runs the world for `duration`, and then until the nodes have converged.
#[track_caller]
fn settle_for(world: &mut World, duration: Duration) {
    world.run_for(duration);
    world.run_until_converged(CONVERGENCE);
}

/// Repairs all links, and lets the cluster [`settle`].
#[track_caller]
fn heal(world: &mut World) {
    world.heal();
    settle(world);
}

/// Repairs all links. The cluster must converge `within` the given time.
#[track_caller]
fn heal_within(world: &mut World, within: Duration) {
    world.heal();
    world.run_until_converged(within);
}

/// Starts a child, and waits until all nodes know it. Until then, only two of them are certain to
/// accept it as a parent.
fn start_known(world: &mut World, host: Host, spec: ChildSpec) -> StartedChild {
    let started = world.start_child(host, spec).expect("the child starts");
    let knows = |world: &World, host: &Host| world.children(*host).contains_key(&started.child);
    wait(world, SHORT, |world| world.up().iter().all(|host| knows(world, host)));
    started
}

/// Starts a child through n1, and lets the cluster converge. Returns the child and its machine.
#[track_caller]
fn place(world: &mut World, spec: ChildSpec) -> (ChildId, Host) {
    let child = world.start_child(N1, spec).expect("the child starts").child;
    world.run_until_converged(CONVERGENCE);
    (child, home(world, child))
}

/// Requests all of `specs` at once, each through its machine, and returns the children.
fn start_at_once(
    world: &mut World,
    specs: impl IntoIterator<Item = (Host, ChildSpec)>,
) -> Vec<ChildId> {
    let start = |(host, spec)| world.request_within(host, start_command(spec), LONG);
    let requests = Vec::from_iter(specs.into_iter().map(start));
    requests.into_iter().map(|request| await_start(world, request).child).collect()
}

/// Returns the machine that runs `child`. Panics unless exactly one does.
#[track_caller]
fn home(world: &World, child: ChildId) -> Host {
    let hosts = world.running_child(child);
    assert_eq!(hosts.len(), 1, "{child} runs on {hosts:?}");
    hosts[0]
}

/// Returns the machines that run `children`. Panics unless each child runs exactly once.
#[track_caller]
fn homes(world: &World, children: &[ChildId]) -> BTreeSet<Host> {
    children.iter().map(|&child| home(world, child)).collect()
}

#[track_caller]
fn assert_run_once(world: &World, children: &[ChildId]) {
    for &child in children {
        home(world, child);
    }
}

/// Returns a check that each of `children` runs exactly once.
fn all_run(children: &[ChildId]) -> impl Fn(&World) -> bool {
    |world| children.iter().all(|&child| world.running_child(child).len() == 1)
}

/// Returns those of `children` that run on `host`. Panics unless each child runs exactly once.
fn children_on(world: &World, host: Host, children: &[ChildId]) -> Vec<ChildId> {
    children.iter().copied().filter(|&child| home(world, child) == host).collect()
}

fn count_processes(world: &World) -> usize {
    world.runs().iter().filter(|run| run.ended.is_none()).count()
}

fn count_failovers(world: &World) -> usize {
    world.runs().iter().filter(|run| run.reason == Some(StartReason::FailedOver)).count()
}

/// Returns the process with the name `text`, as readers on `host` see it.
fn holder(world: &World, host: Host, text: &str) -> Option<ProcessId> {
    world.lookup(host, text).map(|holder| holder.process.clone())
}

/// Checks the holder of the name `text` on all running nodes.
#[track_caller]
fn assert_holder(world: &World, text: &str, expected: Option<&ProcessId>) {
    for host in world.up() {
        assert_eq!(holder(world, host, text).as_ref(), expected, "{text} on {host}");
    }
}

/// Returns whether `host` has joined a cluster, possibly one of its own.
fn has_joined(world: &World, host: Host) -> bool {
    world.node(host).is_some_and(|node| node.member_id().is_some())
}

fn is_ready(world: &World, host: Host) -> bool {
    world.node(host).is_some_and(Node::is_ready)
}

fn events_of(world: &World, host: Host) -> impl DoubleEndedIterator<Item = &Event> {
    world.events().iter().filter(move |(_, of, _)| *of == host).map(|(.., event)| event)
}

fn count_events(world: &World, is_counted: impl Fn(&Event) -> bool) -> usize {
    world.events().iter().filter(|(.., event)| is_counted(event)).count()
}

fn count_expired_leases(world: &World) -> usize {
    count_events(world, |event| matches!(event, Event::LeaseExpired(_)))
}

fn others(world: &World, host: Host) -> Vec<Host> {
    world.up().into_iter().filter(|&other| other != host).collect()
}
