//! The end of a run with real nodes: the core is healed and must converge.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::Command;

use crate::base::host::Host;
use crate::base::shorthands::scope;
use crate::base::verdict::Violation;
use crate::plan::Fault;
use crate::plan::interpreter::{Status, Tier};
use crate::shell::actor::is_steady;
use crate::shell::run::{CHECK_INTERVAL, ShellRun};

/// How long the core may take to converge. A cut connection may take ten seconds of it to recover.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(130);
/// How long the children that never converge may take to end after a request.
const TERMINATION_TIME: Duration = Duration::from_secs(10);
/// How long the core must stay converged.
const STABLE_FOR: Duration = Duration::from_secs(15);

impl ShellRun {
    pub(super) async fn end(&mut self, core: &BTreeSet<Host>) -> Result<(), Violation> {
        if core.is_empty() {
            return Ok(());
        }
        let since = self.cluster.now();
        self.wait_for_convergence(core).await?;
        let took = self.cluster.now().since(since).as_millis();
        self.ledger.records().tally.convergence_ms_max = u64::try_from(took).unwrap_or(u64::MAX);
        self.terminate_unsteady(core).await?;
        self.wait_for_convergence(core).await?;
        for &host in core {
            // Rebalancing waits between its moves, so it can take longer than the default timeout.
            let converged = self.cluster.node(host).wait_converged().timeout(CONVERGENCE_TIMEOUT);
            if let Err(error) = converged.await {
                let reason = format!("{host} reports that the cluster has not converged: {error}");
                return Err(self.violation(("L10", reason)));
            }
        }
        self.pass(STABLE_FOR).await?;
        self.check_converged(core).await.map_err(|wrong| self.violation(wrong))
    }

    async fn wait_for_convergence(&mut self, core: &BTreeSet<Host>) -> Result<(), Violation> {
        let end = self.cluster.now() + CONVERGENCE_TIMEOUT;
        while let Err(wrong) = self.check_converged(core).await {
            if end <= self.cluster.now() {
                return Err(self.violation(wrong));
            }
            self.pass(CHECK_INTERVAL).await?;
            // A node may still have been leaving when the core was repaired.
            for &host in core {
                if self.status(host) == Status::Dead {
                    self.inject(&Fault::Boot(host));
                }
            }
        }
        Ok(())
    }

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
            self.users.perform(first, &self.cluster.node(first), command, 0);
        }
        self.pass(TERMINATION_TIME).await
    }
}
