//! The plan interpreter, which decides what each step means and skips the impossible ones.

use std::collections::{BTreeMap, BTreeSet};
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

/// A simulated cluster that can run plans, made of either state machines or complete nodes.
pub(crate) trait Tier {
    fn now(&self) -> Time;

    fn status(&self, host: Host) -> Status;

    /// Advances time to `at`. Fails if a promise is broken along the way.
    async fn pass_until(&mut self, at: Time) -> Result<(), Violation>;

    /// Injects a fault. The interpreter has already checked that the fault is possible, and has
    /// expanded composite faults such as `Fault::Restart`.
    fn inject(&mut self, fault: &Fault);

    /// Sends a request to a node that is up.
    fn request(&mut self, host: Host, request: &ClientRequest);

    /// Ends the faults that are not specific to one machine, such as network partitions.
    fn repair_links(&mut self);

    /// Ends the faults of a machine that is not frozen.
    fn repair_host(&mut self, host: Host);

    /// Permanently partitions `others` from `core`.
    fn isolate(&mut self, core: &[Host], others: &[Host]);
}

/// The progress of a plan on a [`Tier`].
pub(crate) struct Interpreter {
    /// The partitions in force. Only these can be restored.
    cuts: Vec<Topology>,
    /// The links whose bulk frames lag, each with its lag in milliseconds.
    bulk_lags: BTreeMap<(Host, Host), u64>,
    /// The time by which all frames delayed by earlier bulk lags have arrived.
    drained_at: Time,
}

impl Interpreter {
    /// Executes all of `plan` and its ending. Returns the machines that must converge.
    pub(crate) async fn run(
        plan: &Plan,
        tier: &mut impl Tier,
    ) -> Result<BTreeSet<Host>, Violation> {
        tier.inject(&Fault::SetNetwork(plan.setup.network.clone()));
        let zero = tier.now();
        let mut interpreter =
            Self { cuts: Vec::new(), bulk_lags: BTreeMap::new(), drained_at: zero };
        for step in &plan.steps {
            tier.pass_until(zero + Duration::from_millis(step.at_ms)).await?;
            interpreter.apply(&step.action, plan, tier);
        }
        let last_ms = plan.steps.last().map_or(0, |step| step.at_ms);
        tier.pass_until(zero + Duration::from_millis(plan.ends_ms.max(last_ms))).await?;
        // End the lags and let the delayed frames drain first. Otherwise their late arrival would
        // be another fault after the repair.
        for (from, to) in Vec::from_iter(interpreter.bulk_lags.keys().copied()) {
            interpreter.set_bulk_lag(from, to, 0, tier);
        }
        if tier.now() < interpreter.drained_at {
            tier.pass_until(interpreter.drained_at).await?;
        }
        Ok(interpreter.end(plan, tier))
    }

    fn set_bulk_lag(&mut self, from: Host, to: Host, lag_ms: u64, tier: &mut impl Tier) {
        let before_ms = self.bulk_lags.insert((from, to), lag_ms).unwrap_or(0);
        if before_ms != lag_ms {
            self.drained_at = self.drained_at.max(tier.now() + Duration::from_millis(before_ms));
            tier.inject(&Fault::BulkLag(from, to, lag_ms));
        }
    }

    fn apply(&mut self, action: &Action, plan: &Plan, tier: &mut impl Tier) {
        match action {
            _ if !is_possible(action, tier) => {}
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
            Action::Fault(Fault::BulkLag(from, to, ms)) => self.set_bulk_lag(*from, *to, *ms, tier),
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

fn is_possible(action: &Action, tier: &impl Tier) -> bool {
    let (host, allowed): (_, &[Status]) = match action {
        Action::ClientRequest { host, .. }
        | Action::Fault(Fault::Restart(host) | Fault::Pause(host)) => (host, &[Status::Up]),
        Action::Fault(Fault::Kill(host) | Fault::CrashSilently(host)) => {
            (host, &[Status::Up, Status::Frozen])
        }
        Action::Fault(Fault::Boot(host) | Fault::EraseDisk(host)) => (host, &[Status::Dead]),
        Action::Fault(Fault::Thaw(host)) => (host, &[Status::Frozen]),
        Action::Fault(_) => return true,
    };
    allowed.contains(&tier.status(*host))
}
