//! Runs one plan with real nodes, from the formation of the cluster to the verdict.
//!
//! A run has the phases of a step-driven run: the cluster forms, the steps of the plan execute, and
//! the healed core must converge. Steps that the runtime does not support are skipped and counted.

mod convergence;
mod ending;
mod user;

use std::collections::BTreeSet;
use std::time::Duration;

use ordu::{ChildId, Time};

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::promises::Breach;
use crate::base::verdict::{Class, Violation};
use crate::plan::interpreter::{Interpreter, Status, Tier};
use crate::plan::{ClientRequest, Fault, Plan, zone_label};
use crate::run::Tally;
use crate::shell::actor::add_kinds;
use crate::shell::cluster::{Cluster, Medium};
use crate::shell::ledger::Ledger;
use crate::shell::run::user::Users;
use crate::shell::simulation::Log;

/// How long the nodes may take to find each other.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `plan` with real nodes on `medium`, within a simulation.
///
/// Returns its statistics, and the number of steps that real nodes never execute: faults that the
/// runtime or the medium lacks, and changes of the voters.
///
/// # Errors
///
/// Returns the first promise that breaks.
pub async fn run(log: &Log, plan: &Plan, medium: Medium) -> Result<(Tally, u64), Violation> {
    let mut run = ShellRun::new(plan, medium, log);
    run.execute(plan).await.inspect_err(|violation| log.note(violation))?;
    let virtual_ms = run.now().as_micros() / 1_000;
    Ok((Tally { runs: 1, virtual_ms, ..run.ledger.records().tally }, run.skipped))
}

/// A cluster of complete nodes, and the record of what its users and processes observe.
struct ShellRun {
    medium: Medium,
    cluster: Cluster,
    ledger: Ledger,
    users: Users,
    skipped: u64,
}

impl ShellRun {
    fn new(plan: &Plan, medium: Medium, log: &Log) -> Self {
        let hosts = plan.setup.hosts;
        let ledger = Ledger::new(log, hosts);
        ledger.records().tally.incarnations = hosts.into();
        let (tuning, env, recorder) = (plan.setup.tuning, ledger.clone(), ledger.clone());
        let describe = move |host, builder| {
            let (key, zone) = zone_label(host);
            add_kinds(builder, &env).label(key, zone).configure(|config| tuning.configure(config))
        };
        let handle_report = move |host, report: &_| recorder.handle_report(host, report);
        let mut cluster = Cluster::boot_with_listener(log, medium, hosts, describe, handle_report);
        cluster.inject(&Fault::SetNetwork(Network::lan()));
        Self { medium, cluster, users: Users::new(ledger.clone()), ledger, skipped: 0 }
    }

    async fn execute(&mut self, plan: &Plan) -> Result<(), Violation> {
        while !self.cluster.know_each_other() {
            if Time::ZERO + FORMATION_TIMEOUT <= self.now() {
                return Err(self.violation(("L9", "the nodes have not found each other".into())));
            }
            self.pass(CHECK_INTERVAL).await?;
        }
        let core = Interpreter::run(plan, self).await?;
        self.end(&core).await
    }

    async fn pass(&mut self, duration: Duration) -> Result<(), Violation> {
        self.pass_until(self.now() + duration).await
    }

    fn handle_death(&self, host: Host) {
        let known = self.children_known_to(self.cluster.up());
        self.ledger.records().handle_death(host, &known);
    }

    /// Returns the children that at least one of the nodes on `hosts` knows.
    fn children_known_to(&self, hosts: impl IntoIterator<Item = Host>) -> BTreeSet<ChildId> {
        let nodes = hosts.into_iter().filter_map(|host| self.cluster.started(host));
        let children = nodes.flat_map(|node| node.supervisor("default").children());
        children.map(|child| child.id).collect()
    }

    fn end_child(&self, number: u32, failure: Option<&str>) {
        let Some(&child) = self.ledger.records().children.get(&number) else { return };
        let host = self.ledger.records().oldest_host_of(child);
        let host = host.filter(|&host| self.status(host) == Status::Up);
        if let Some(node) = host.and_then(|host| self.cluster.started(host)) {
            self.users.end_child(&node, child, failure.map(str::to_owned));
        }
    }

    fn violation(&self, (promise, reason): Breach) -> Violation {
        Violation::new(Class::Liveness, promise, reason, self.now())
    }
}

impl Tier for ShellRun {
    fn now(&self) -> Time {
        self.cluster.now()
    }

    fn status(&self, host: Host) -> Status {
        self.cluster.status(host)
    }

    async fn pass_until(&mut self, at: Time) -> Result<(), Violation> {
        self.cluster.pass(at.since(self.now())).await;
        for host in self.cluster.take_stopped() {
            self.handle_death(host);
        }
        self.ledger.records().violation.clone().map_or(Ok(()), Err)
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "the ledger ignores the other faults")]
    fn inject(&mut self, fault: &Fault) {
        match fault {
            Fault::CrashChild(child) => {
                return self.end_child(*child, Some("it was told to crash"));
            }
            Fault::FinishChild(child) => return self.end_child(*child, None),
            // Messages that wait for a machine without power fail only at its boot.
            Fault::Boot(host) | Fault::Pause(host) | Fault::Thaw(host) => {
                let mut records = self.ledger.records();
                records.disturb(*host);
                records.tally.incarnations += u64::from(matches!(fault, Fault::Boot(_)));
            }
            _ => {}
        }
        self.skipped += u64::from(!self.cluster.inject(fault));
        if let Fault::Kill(host) | Fault::CrashSilently(host) = fault {
            self.handle_death(*host);
        }
    }

    fn request(&mut self, host: Host, request: &ClientRequest) {
        if let Some(node) = self.cluster.started(host) {
            self.skipped += u64::from(!self.users.request(host, node, request));
        }
    }

    fn repair_links(&mut self) {
        self.cluster.heal();
    }

    fn repair_host(&mut self, host: Host) {
        self.cluster.inject(&Fault::WallOffset(host, 0));
    }

    fn isolate(&mut self, core: &[Host], others: &[Host]) {
        self.cluster.partition(core, others);
        let known = self.children_known_to(core.iter().copied());
        for &host in others {
            self.ledger.records().handle_isolation(host, &known);
        }
    }
}
