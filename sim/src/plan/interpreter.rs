//! Executes plans. It decides what each step means, and which steps are possible.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::Time;

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::network::topology::Topology;
use crate::base::verdict::Violation;
use crate::plan::{Action, ClientRequest, Fate, Fault, Plan};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Status {
    Up,
    Frozen,
    Dead,
}

/// A cluster on which plans run: one of state machines, or one of complete nodes.
pub(crate) trait Tier {
    fn now(&self) -> Time;

    fn status(&self, host: Host) -> Status;

    /// Lets time pass, and returns the promise that breaks meanwhile.
    async fn pass_until(&mut self, at: Time) -> Result<(), Violation>;

    /// Causes a fault that is possible now, and that does not consist of other faults.
    fn inject(&mut self, fault: &Fault);

    /// Sends a request to a node that is up.
    fn request(&mut self, host: Host, request: &ClientRequest);

    /// Ends the faults that all machines share.
    fn repair_links(&mut self);

    /// Ends the faults of a machine that is not frozen.
    fn repair_host(&mut self, host: Host);

    /// Cuts `others` off from `core` for good.
    fn isolate(&mut self, core: &[Host], others: &[Host]);
}

/// The progress of a plan on a [`Tier`].
pub(crate) struct Interpreter {
    /// The time from which the steps count.
    zero: Time,
    /// The number of steps that have had their turn.
    done: usize,
    /// The partitions in force. Only these can be restored.
    cuts: Vec<Topology>,
}

impl Interpreter {
    /// Begins `plan` now, on a cluster that has formed.
    pub(crate) fn begin(plan: &Plan, tier: &mut impl Tier) -> Self {
        tier.inject(&Fault::SetNetwork(plan.setup.network.clone()));
        Self { zero: tier.now(), done: 0, cuts: Vec::new() }
    }

    /// Executes all of `plan` and its ending. Returns the machines that must converge.
    pub(crate) async fn run(
        plan: &Plan,
        tier: &mut impl Tier,
    ) -> Result<BTreeSet<Host>, Violation> {
        let mut interpreter = Self::begin(plan, tier);
        let last_ms = plan.steps.last().map_or(0, |step| step.at_ms);
        interpreter.run_until(plan.ends_ms.max(last_ms), plan, tier).await?;
        Ok(interpreter.end(plan, tier))
    }

    /// Executes the further steps up to the time `ms`, including those at that time.
    pub(crate) async fn run_until(
        &mut self,
        ms: u64,
        plan: &Plan,
        tier: &mut impl Tier,
    ) -> Result<(), Violation> {
        while let Some(step) = plan.steps.get(self.done).filter(|step| step.at_ms <= ms) {
            tier.pass_until(self.zero + Duration::from_millis(step.at_ms)).await?;
            self.done += 1;
            self.apply(&step.action, plan, tier);
        }
        tier.pass_until(self.zero + Duration::from_millis(ms)).await
    }

    fn apply(&mut self, action: &Action, plan: &Plan, tier: &mut impl Tier) {
        match action {
            _ if obstacle(action, tier).is_some() => {}
            Action::ClientRequest { host, client_request } => tier.request(*host, client_request),
            Action::Fault(Fault::Restart(host)) => {
                tier.inject(&Fault::Kill(*host));
                tier.inject(&Fault::Boot(*host));
            }
            Action::Fault(Fault::ResetNetwork) => {
                tier.inject(&Fault::SetNetwork(plan.setup.network.clone()));
            }
            Action::Fault(fault @ (Fault::Cut(shape) | Fault::Disconnect(shape))) => {
                self.cuts.push(shape.clone());
                tier.inject(&Fault::Cut(shape.clone()));
                if matches!(fault, Fault::Disconnect(_)) {
                    for (from, to) in shape.cuts(plan.setup.hosts) {
                        tier.inject(&Fault::BreakSession(from, to));
                    }
                }
            }
            Action::Fault(fault @ Fault::Restore(shape)) => {
                if let Some(cut) = self.cuts.iter().position(|cut| cut == shape) {
                    self.cuts.remove(cut);
                    tier.inject(fault);
                }
            }
            Action::Fault(fault) => tier.inject(fault),
        }
    }

    /// Ends all faults in the core, and applies the plan's final fault to the other machines.
    fn end(&mut self, plan: &Plan, tier: &mut impl Tier) -> BTreeSet<Host> {
        let (core, others): (Vec<Host>, Vec<Host>) =
            plan.hosts().partition(|host| plan.ending.core.contains(host));
        tier.repair_links();
        tier.inject(&Fault::SetNetwork(Network::lan()));
        for host in plan.hosts() {
            self.apply(&Action::Fault(Fault::Thaw(host)), plan, tier);
            tier.repair_host(host);
        }
        for &host in &core {
            self.apply(&Action::Fault(Fault::Boot(host)), plan, tier);
        }
        let converges = match plan.ending.others {
            Fate::Heal | Fate::Flap => plan.hosts().collect(),
            Fate::Crash => {
                for host in others {
                    self.apply(&Action::Fault(Fault::CrashSilently(host)), plan, tier);
                }
                core
            }
            Fate::Cut => {
                tier.isolate(&core, &others);
                core
            }
        };
        converges.into_iter().filter(|host| tier.status(*host) == Status::Up).collect()
    }
}

/// Returns why `action` is impossible now.
pub(crate) fn obstacle(action: &Action, tier: &impl Tier) -> Option<String> {
    let (host, allowed): (_, &[Status]) = match action {
        Action::ClientRequest { host, .. }
        | Action::Fault(Fault::Restart(host) | Fault::Pause(host)) => (host, &[Status::Up]),
        Action::Fault(Fault::Kill(host) | Fault::CrashSilently(host)) => {
            (host, &[Status::Up, Status::Frozen])
        }
        Action::Fault(Fault::Boot(host)) => (host, &[Status::Dead]),
        Action::Fault(Fault::Thaw(host)) => (host, &[Status::Frozen]),
        Action::Fault(_) => return None,
    };
    match tier.status(*host) {
        status if allowed.contains(&status) => None,
        Status::Up => Some(format!("{host} runs")),
        Status::Frozen => Some(format!("{host} is frozen; resume it")),
        Status::Dead => Some(format!("{host} does not run; restart it")),
    }
}
