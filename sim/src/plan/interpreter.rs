//! The plan interpreter, which decides what each step means and skips the impossible ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::Time;

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::network::topology::Topology;
use crate::base::verdict::Violation;
use crate::plan::setup::{Ending, Fate};
use crate::plan::{Action, ClientRequest, Fault, Plan};

/// The state of a machine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Status {
    /// Its node runs.
    Up,
    /// It is paused.
    Frozen,
    /// It has no node.
    Dead,
}

/// A simulated cluster that can run plans, made of either state machines or complete nodes.
#[allow(async_fn_in_trait, reason = "a simulation runs in one thread")]
pub trait Tier {
    /// What a caller can ask of a node.
    type Request;

    /// Returns the true time.
    fn now(&self) -> Time;

    /// Returns the state of the machine `host`.
    fn status(&self, host: Host) -> Status;

    /// Advances time to `at`. Fails if a promise is broken along the way.
    async fn pass_until(&mut self, at: Time) -> Result<(), Violation>;

    /// Injects a fault. The interpreter has already checked that the fault is possible, and has
    /// expanded composite faults such as `Fault::Restart`.
    fn inject(&mut self, fault: &Fault);

    /// Sends a request to a node that is up.
    fn request(&mut self, host: Host, request: &Self::Request);

    /// Ends the faults that are not specific to one machine, such as network partitions.
    fn repair_links(&mut self);

    /// Ends the faults of a machine that is not frozen.
    fn repair_host(&mut self, host: Host);

    /// Permanently partitions `others` from `core`.
    fn isolate(&mut self, core: &[Host], others: &[Host]);
}

/// The progress of a plan on a [`Tier`].
pub struct Interpreter {
    hosts: u16,
    /// The behaviour of all links between faults.
    network: Network,
    /// The time from which the steps count.
    zero: Time,
    /// The time of the last step, in milliseconds.
    last_ms: u64,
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
        tier: &mut impl Tier<Request = ClientRequest>,
    ) -> Result<BTreeSet<Host>, Violation> {
        Self::run_steps(plan, tier).await?.finish(plan.ends_ms, &plan.ending, tier).await
    }

    /// Executes the steps of `plan`, but not its ending.
    pub(crate) async fn run_steps(
        plan: &Plan,
        tier: &mut impl Tier<Request = ClientRequest>,
    ) -> Result<Self, Violation> {
        let mut interpreter = Self::begin(plan.setup.hosts, plan.setup.network.clone(), tier);
        for step in &plan.steps {
            interpreter.pass_until(step.at_ms, tier).await?;
            match &step.action {
                Action::ClientRequest { host, client_request } => {
                    Self::request(*host, client_request, tier);
                }
                Action::Fault(fault) => interpreter.inject(fault, tier),
            }
        }
        Ok(interpreter)
    }

    /// Begins a plan for `hosts` machines, whose links behave like `network`.
    pub fn begin(hosts: u16, network: Network, tier: &mut impl Tier) -> Self {
        tier.inject(&Fault::SetNetwork(network.clone()));
        let zero = tier.now();
        Self {
            hosts,
            network,
            zero,
            last_ms: 0,
            cuts: Vec::new(),
            bulk_lags: BTreeMap::new(),
            drained_at: zero,
        }
    }

    /// Advances time to the step at `at_ms`. Fails if a promise is broken along the way.
    pub async fn pass_until(&mut self, at_ms: u64, tier: &mut impl Tier) -> Result<(), Violation> {
        self.last_ms = at_ms;
        tier.pass_until(self.zero + Duration::from_millis(at_ms)).await
    }

    /// Sends `request` to the node on `host`, if it is up.
    pub fn request<T: Tier>(host: Host, request: &T::Request, tier: &mut T) {
        if tier.status(host) == Status::Up {
            tier.request(host, request);
        }
    }

    /// Injects `fault`, if it is possible.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the tier knows the other faults")]
    pub fn inject(&mut self, fault: &Fault, tier: &mut impl Tier) {
        match fault {
            _ if !is_possible(fault, tier) => {}
            Fault::Restart(host) => {
                tier.inject(&Fault::Kill(*host));
                tier.inject(&Fault::Boot(*host));
            }
            Fault::ResetNetwork => tier.inject(&Fault::SetNetwork(self.network.clone())),
            Fault::Cut(shape) | Fault::Disconnect(shape) => {
                self.cuts.push(shape.clone());
                tier.inject(&Fault::Cut(shape.clone()));
                if matches!(fault, Fault::Disconnect(_)) {
                    for (from, to) in shape.cuts(self.hosts) {
                        tier.inject(&Fault::BreakSession(from, to));
                    }
                }
            }
            Fault::Restore(shape) => {
                if let Some(cut) = self.cuts.iter().position(|cut| cut == shape) {
                    self.cuts.remove(cut);
                    tier.inject(fault);
                }
            }
            Fault::BulkLag(from, to, ms) => self.set_bulk_lag(*from, *to, *ms, tier),
            _ => tier.inject(fault),
        }
    }

    /// Runs until the faults end at `ends_ms`, and carries out `ending`. Returns the machines that
    /// must converge.
    pub async fn finish(
        mut self,
        ends_ms: u64,
        ending: &Ending,
        tier: &mut impl Tier,
    ) -> Result<BTreeSet<Host>, Violation> {
        self.pass_until(ends_ms.max(self.last_ms), tier).await?;
        // End the lags and let the delayed frames drain first. Otherwise their late arrival would
        // be another fault after the repair.
        self.end_bulk_lags(tier);
        if tier.now() < self.drained_at {
            tier.pass_until(self.drained_at).await?;
        }
        Ok(self.end(ending, tier))
    }

    pub(crate) fn end_bulk_lags(&mut self, tier: &mut impl Tier) {
        for (from, to) in Vec::from_iter(self.bulk_lags.keys().copied()) {
            self.set_bulk_lag(from, to, 0, tier);
        }
    }

    fn set_bulk_lag(&mut self, from: Host, to: Host, lag_ms: u64, tier: &mut impl Tier) {
        let before_ms = self.bulk_lags.insert((from, to), lag_ms).unwrap_or(0);
        if before_ms != lag_ms {
            self.drained_at = self.drained_at.max(tier.now() + Duration::from_millis(before_ms));
            tier.inject(&Fault::BulkLag(from, to, lag_ms));
        }
    }

    /// Ends all faults in the core, and applies the plan's final fault to the other machines.
    fn end(&mut self, ending: &Ending, tier: &mut impl Tier) -> BTreeSet<Host> {
        let all = (1..=self.hosts).map(Host::new);
        let (core, others): (Vec<Host>, Vec<Host>) =
            all.clone().partition(|host| ending.core.contains(host));
        tier.repair_links();
        tier.inject(&Fault::SetNetwork(Network::lan()));
        for host in all.clone() {
            self.inject(&Fault::Thaw(host), tier);
            tier.repair_host(host);
        }
        for &host in &core {
            self.inject(&Fault::Boot(host), tier);
        }
        let converges = match ending.others {
            Fate::Heal | Fate::Flap => all.collect(),
            Fate::Crash => {
                for host in others {
                    self.inject(&Fault::CrashSilently(host), tier);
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

#[allow(clippy::wildcard_enum_match_arm, reason = "the other faults are always possible")]
fn is_possible(fault: &Fault, tier: &impl Tier) -> bool {
    let (host, allowed): (_, &[Status]) = match fault {
        Fault::Restart(host) | Fault::Pause(host) => (host, &[Status::Up]),
        Fault::Kill(host) | Fault::CrashSilently(host) => (host, &[Status::Up, Status::Frozen]),
        Fault::Boot(host) | Fault::EraseDisk(host) => (host, &[Status::Dead]),
        Fault::Thaw(host) => (host, &[Status::Frozen]),
        _ => return true,
    };
    allowed.contains(&tier.status(*host))
}
