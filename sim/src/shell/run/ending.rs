//! The end of a run with real nodes: the core is healed and must converge.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::Command;

use crate::plan::Fate;
use crate::requests::scope;
use crate::shell::actor::is_steady;
use crate::shell::run::convergence::FailedCheck;
use crate::shell::run::{CHECK_INTERVAL, HostStatus, ShellRun};
use crate::verdict::Violation;
use crate::{Host, Network};

/// How long the core may take to converge. A cut connection may take ten seconds of it to recover.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(130);
/// How long the children that never converge may take to end after a request.
const TERMINATION_TIME: Duration = Duration::from_secs(10);
/// How long the core must stay converged.
const STABLE_FOR: Duration = Duration::from_secs(15);

impl ShellRun<'_> {
    /// Heals the core and checks that it converges.
    pub(super) async fn end(&mut self) -> Result<(), Violation> {
        let core = self.repair_core();
        if core.is_empty() {
            return Ok(());
        }
        let since = self.cluster.now();
        self.wait_for_convergence(&core).await?;
        let took = self.cluster.now().since(since).as_millis();
        self.convergence_ms = u64::try_from(took).expect("the duration fits into 64 bits");
        self.terminate_unsteady(&core).await?;
        self.wait_for_convergence(&core).await?;
        for &host in &core {
            // Rebalancing waits between its moves, so it can take longer than the default timeout.
            let converged = self.cluster.node(host).wait_converged().timeout(CONVERGENCE_TIMEOUT);
            if let Err(error) = converged.await {
                let reason = format!("{host} reports that the cluster has not converged: {error}");
                return Err(self.liveness_violation("L10", reason));
            }
        }
        self.pass(STABLE_FOR).await?;
        self.check_converged(&core).await.map_err(|wrong| self.to_violation(wrong))
    }

    /// Heals the core and applies the plan's [`Fate`] to the other machines. Returns the machines
    /// that must converge.
    fn repair_core(&mut self) -> BTreeSet<Host> {
        let ending = &self.plan.ending;
        let all: Vec<Host> = self.host_states.keys().copied().collect();
        let (core, others): (Vec<Host>, Vec<Host>) =
            all.iter().partition(|host| ending.core.contains(host));
        self.cuts.clear();
        self.cluster.heal();
        self.cluster.set_network(&Network::lan());
        for &host in &all {
            self.thaw(host);
        }
        for &host in core.iter().filter(|&&host| self.is_dead(host)).collect::<Vec<_>>() {
            self.boot(host);
        }
        match ending.others {
            Fate::Heal => {}
            Fate::Crash => {
                for &host in others.iter().filter(|&&host| !self.is_dead(host)).collect::<Vec<_>>()
                {
                    self.go_dark(host);
                }
            }
            Fate::Cut => {
                self.cluster.partition(&core, &others);
                let known = self.children_known_to(core.iter().copied());
                for &host in &others {
                    self.ledger.records().handle_isolation(host, &known);
                }
            }
            // Madsim would silence a flapping connection for longer than each cut lasts.
            Fate::Flap => self.skipped += 1,
        }
        match ending.others {
            Fate::Heal | Fate::Flap => self.running(),
            Fate::Crash | Fate::Cut => core.into_iter().collect(),
        }
    }

    /// Waits until the core has converged.
    async fn wait_for_convergence(&mut self, core: &BTreeSet<Host>) -> Result<(), Violation> {
        let end = self.cluster.now() + CONVERGENCE_TIMEOUT;
        while let Err(wrong) = self.check_converged(core).await {
            if end <= self.cluster.now() {
                return Err(self.to_violation(wrong));
            }
            self.pass(CHECK_INTERVAL).await?;
            self.start_departed_nodes(core);
        }
        Ok(())
    }

    /// Starts the nodes of the core that were still leaving when the core was healed.
    fn start_departed_nodes(&mut self, core: &BTreeSet<Host>) {
        for &host in core {
            if self.host_state(host) == HostStatus::Stopped {
                self.boot(host);
            }
        }
    }

    /// Terminates the children that never converge.
    async fn terminate_unsteady(&mut self, core: &BTreeSet<Host>) -> Result<(), Violation> {
        let first = *core.first().expect("the core has at least one machine");
        let supervisor = self.cluster.node(first).supervisor("default");
        let children = supervisor.children().into_iter();
        let failing: Vec<_> = children.filter(|child| !is_steady(&child.kind)).collect();
        if failing.is_empty() {
            return Ok(());
        }
        for child in failing {
            let command = Command::Terminate { scope: scope(), child: child.id };
            let end = supervisor.child(child.id).terminate();
            self.terminate(first, command, end);
        }
        self.pass(TERMINATION_TIME).await
    }

    fn to_violation(&self, (promise, reason): FailedCheck) -> Violation {
        self.liveness_violation(promise, reason)
    }
}
