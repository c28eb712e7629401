//! Runs one plan with real nodes, from the formation of the cluster to the verdict.
//!
//! A run has the phases of a step-driven run: the cluster forms, the steps of the plan execute, and
//! the healed core must converge. Steps that the runtime does not support are skipped and counted.

mod apply;
mod convergence;
mod ending;
mod messages;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ordu::{ChildId, Time};
use tokio::sync::Mutex as AsyncMutex;

use crate::plan::{Plan, zone_label};
use crate::run::{Tally, silent_panics};
use crate::shell::actor::add_kinds;
use crate::shell::ledger::Ledger;
use crate::shell::simulation::run_on_this_thread;
use crate::shell::{Cluster, Log, Medium};
use crate::topology::Topology;
use crate::verdict::{Class, Verdict, Violation};
use crate::{Host, Network};

/// How long the nodes may take to find each other.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two checks of a condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of log lines in a report.
const TAIL_LINES: usize = 200;

/// The result of a run with real nodes.
#[derive(Clone, Debug)]
pub struct ShellReport {
    /// The transport between the nodes.
    pub medium: Medium,
    /// Whether every promise held.
    pub verdict: Verdict,
    /// A hash of everything that users could observe, of all randomness and of all time. It is
    /// equal whenever the same code runs the same plan.
    pub trace_hash: u64,
    /// The statistics of the run.
    pub tally: Tally,
    /// The number of steps that real nodes never execute: faults that the runtime or the medium
    /// lacks, and changes of the voters.
    pub skipped: u64,
    /// The last lines of the log.
    pub tail: Vec<String>,
}

/// The part of a run that survives a panic.
#[derive(Default)]
struct RunRecord {
    violation: Option<Violation>,
    tally: Tally,
    skipped: u64,
}

/// Runs `plan` with real nodes on `medium`.
pub fn run(plan: &Plan, medium: Medium) -> ShellReport {
    run_logged(plan, medium).0
}

/// Runs `plan` twice and compares the runs.
///
/// If the runs differ, the verdict is a failure of the class
/// [`NonDeterminism`](Class::NonDeterminism) that contains the first difference.
pub fn run_twice(plan: &Plan, medium: Medium) -> ShellReport {
    compare(run_logged(plan, medium), run_logged(plan, medium))
}

/// Returns the first report, with a failure if the second run differs.
fn compare(
    (first, lines): (ShellReport, Vec<String>),
    (second, others): (ShellReport, Vec<String>),
) -> ShellReport {
    if first.trace_hash == second.trace_hash {
        return first;
    }
    let same = lines.iter().zip(&others).take_while(|(a, b)| a == b).count();
    let next = |lines: &[String]| lines.get(same).cloned().unwrap_or_else(|| "the end".to_owned());
    let (a, b) = (next(&lines), next(&others));
    let reason = format!("two runs of one plan differ after {same} lines: {a:?} and {b:?}");
    let class = Class::NonDeterminism;
    let violation = Violation { class, promise: "S31".to_owned(), reason, at_us: 0 };
    ShellReport { verdict: Verdict::Failed(violation), ..first }
}

fn run_logged(plan: &Plan, medium: Medium) -> (ShellReport, Vec<String>) {
    let outcome = Arc::new(Mutex::new(RunRecord::default()));
    let log = Log::new(plan.seed);
    let (plan, ours, kept) = (plan.clone(), log.clone(), Arc::clone(&outcome));
    // The hash maps of the standard library differ in the second simulation of one thread.
    let simulation = std::thread::spawn(move || {
        let body = || {
            run_on_this_thread(plan.seed, ours, async |log| {
                execute(&plan, medium, &log, &kept).await
            })
        };
        silent_panics::run_silently(|| catch_unwind(AssertUnwindSafe(body)))
            .map_err(|panic| (panic_text(panic.as_ref()), silent_panics::last_location()))
    });
    let ended = simulation.join().expect("the simulation thread catches its panics");
    let outcome = std::mem::take(&mut *outcome.lock().unwrap_or_else(PoisonError::into_inner));
    let (trace_hash, violation) = match ended {
        Ok(hash) => (hash, outcome.violation),
        Err((text, place)) => {
            let reason = format!("{text} {}", place.unwrap_or_default()).trim_end().to_owned();
            let broken =
                Violation { class: Class::Panic, promise: "S29".to_owned(), reason, at_us: 0 };
            (log.hash(), Some(broken))
        }
    };
    let lines = log.written();
    let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].to_vec();
    let verdict = violation.map_or(Verdict::Passed, Verdict::Failed);
    let RunRecord { tally, skipped, .. } = outcome;
    (ShellReport { medium, verdict, trace_hash, tally, skipped, tail }, lines)
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
}

async fn execute(plan: &Plan, medium: Medium, log: &Log, outcome: &Mutex<RunRecord>) {
    let mut run = ShellRun::new(plan, medium, log);
    let broken = run.execute().await.err();
    if let Some(violation) = &broken {
        log.note(violation);
    }
    let mut tally = run.ledger.records().tally;
    tally.runs = 1;
    tally.virtual_ms = run.cluster.now().as_micros() / 1_000;
    tally.incarnations = run.incarnations;
    tally.convergence_ms_max = run.convergence_ms;
    let mut outcome = outcome.lock().unwrap_or_else(PoisonError::into_inner);
    *outcome = RunRecord { violation: broken, tally, skipped: run.skipped };
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum HostStatus {
    Up,
    Frozen,
    /// Frozen permanently. Other nodes see a dead machine that does not even refuse connections.
    Dark,
    Dead,
    /// The node stopped by itself.
    Stopped,
}

struct ShellRun<'p> {
    plan: &'p Plan,
    medium: Medium,
    cluster: Cluster,
    ledger: Ledger,
    /// Locked while the user on a machine sends a message, because messages sent at the same time
    /// have no order.
    users: BTreeMap<Host, Arc<AsyncMutex<()>>>,
    host_states: BTreeMap<Host, HostStatus>,
    /// The cuts in force. Healing one of them leaves the others.
    cuts: Vec<Topology>,
    /// The number of incarnations that nodes have started.
    incarnations: u64,
    skipped: u64,
    convergence_ms: u64,
}

impl<'p> ShellRun<'p> {
    fn new(plan: &'p Plan, medium: Medium, log: &Log) -> Self {
        let hosts = plan.setup.hosts;
        let ledger = Ledger::new(log, hosts);
        let (tuning, env, recorder) = (plan.setup.tuning, ledger.clone(), ledger.clone());
        let describe = move |host, builder| {
            let (key, zone) = zone_label(host);
            add_kinds(builder, &env).label(key, zone).configure(|config| tuning.configure(config))
        };
        let handle_report = move |host, report: &_| recorder.handle_report(host, report);
        let mut cluster = Cluster::boot_with_listener(log, medium, hosts, describe, handle_report);
        cluster.set_network(&Network::lan());
        let host_states = (1..=hosts).map(|number| (Host::new(number), HostStatus::Up)).collect();
        Self {
            plan,
            medium,
            cluster,
            ledger,
            users: (1..=hosts).map(|number| (Host::new(number), Arc::default())).collect(),
            host_states,
            cuts: Vec::new(),
            incarnations: u64::from(hosts),
            skipped: 0,
            convergence_ms: 0,
        }
    }

    async fn execute(&mut self) -> Result<(), Violation> {
        let begun = self.cluster.now();
        while !self.cluster.know_each_other() {
            if begun + FORMATION_TIMEOUT <= self.cluster.now() {
                return Err(
                    self.liveness_violation("L9", "the nodes have not found each other".to_owned())
                );
            }
            self.pass(CHECK_INTERVAL).await?;
        }
        let plan = self.plan;
        let formed = self.cluster.now();
        self.cluster.set_network(&plan.setup.network);
        for step in &plan.steps {
            self.pass_until(formed + Duration::from_millis(step.at_ms)).await?;
            self.apply(&step.action);
        }
        self.pass_until(formed + Duration::from_millis(plan.ends_ms)).await?;
        self.end().await
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        self.pass(at.since(self.cluster.now())).await
    }

    /// Waits for `duration`, then returns the violation if a promise was broken.
    async fn pass(&mut self, duration: Duration) -> Result<(), Violation> {
        if !duration.is_zero() {
            self.cluster.pass(duration).await;
        }
        self.record_stopped_nodes();
        match &self.ledger.records().violation {
            None => Ok(()),
            Some(violation) => Err(violation.clone()),
        }
    }

    /// Records the nodes that stopped by themselves.
    fn record_stopped_nodes(&mut self) {
        let stopped_nodes = std::mem::take(&mut self.ledger.records().stopped_nodes);
        for host in stopped_nodes {
            if matches!(self.host_state(host), HostStatus::Up | HostStatus::Frozen) {
                self.mark_stopped(host, HostStatus::Stopped);
            }
        }
    }

    fn mark_stopped(&mut self, host: Host, host_state: HostStatus) {
        self.host_states.insert(host, host_state);
        let known = self.children_known_to(self.running());
        self.ledger.records().handle_death(host, &known);
    }

    /// Returns the children that at least one of the nodes on `hosts` knows.
    fn children_known_to(&self, hosts: impl IntoIterator<Item = Host>) -> BTreeSet<ChildId> {
        let nodes = hosts.into_iter().filter_map(|host| self.cluster.started(host));
        let children = nodes.flat_map(|node| node.supervisor("default").children());
        children.map(|child| child.id).collect()
    }

    fn host_state(&self, host: Host) -> HostStatus {
        *self.host_states.get(&host).expect("the plan names only existing machines")
    }

    /// Returns the machines with a running or frozen node.
    fn running(&self) -> BTreeSet<Host> {
        let runs = |host_state| matches!(host_state, HostStatus::Up | HostStatus::Frozen);
        let running = self.host_states.iter().filter(|&(_, &host_state)| runs(host_state));
        running.map(|(&host, _)| host).collect()
    }

    fn is_up(&self, host: Host) -> bool {
        self.host_state(host) == HostStatus::Up
    }

    fn is_dead(&self, host: Host) -> bool {
        !self.running().contains(&host)
    }

    fn liveness_violation(&self, promise: &str, reason: String) -> Violation {
        let (promise, at_us) = (promise.to_owned(), self.cluster.now().as_micros());
        Violation { class: Class::Liveness, promise, reason, at_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logged(trace_hash: u64, lines: &[&str]) -> (ShellReport, Vec<String>) {
        let lines: Vec<String> = lines.iter().map(|&line| line.to_owned()).collect();
        let tail = lines.clone();
        let (tally, verdict) = (Tally::default(), Verdict::Passed);
        let report =
            ShellReport { medium: Medium::Mem, verdict, trace_hash, tally, skipped: 0, tail };
        (report, lines)
    }

    #[test]
    fn differing_runs_fail_with_the_first_difference() {
        let same = compare(logged(1, &["begin", "a"]), logged(1, &["begin", "a"]));
        assert_eq!(same.verdict, Verdict::Passed);
        let differ = compare(logged(1, &["begin", "a"]), logged(2, &["begin"]));
        let violation = differ.verdict.violation().expect("the runs differ");
        assert_eq!((violation.class, violation.promise.as_str()), (Class::NonDeterminism, "S31"));
        let reason = "two runs of one plan differ after 1 lines: \"a\" and \"the end\"";
        assert_eq!(violation.reason, reason);
    }
}
