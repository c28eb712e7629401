//! Checks the machines that a plan refers to, and removes a machine from a plan.

use ordu_core::Config;

use crate::base::host::Host;
use crate::base::network::topology::Topology;
use crate::plan::{Action, ClientRequest, Fault, Plan};

const HOSTS_MAX: u16 = 64;

impl Plan {
    /// Checks that the plan can be run.
    ///
    /// # Errors
    ///
    /// Returns the first problem found: the number of machines, a reference to a missing machine,
    /// the order of the steps, or the tuning.
    pub fn check(&self) -> Result<(), PlanError> {
        let hosts = self.setup.hosts;
        if !(1..=HOSTS_MAX).contains(&hosts) {
            return Err(PlanError::Hosts { hosts });
        }
        let mut unknown = None;
        self.clone().retain_hosts(|host| {
            unknown = unknown.or(Some(*host).filter(|host| hosts < host.number()));
            true
        });
        if let Some(host) = unknown {
            return Err(PlanError::UnknownHost { host, hosts });
        }
        if !self.steps.is_sorted_by_key(|step| step.at_ms) {
            return Err(PlanError::Order);
        }
        let any = Host::new(1);
        let mut config = Config::new(any.id(), any.address());
        self.setup.tuning.configure(&mut config);
        config.check().map_err(PlanError::Tuning)
    }

    /// Removes the machine `gone`. Machines with higher numbers move down by one.
    pub(crate) fn remove_host(&mut self, gone: Host) {
        self.retain_hosts(|host| {
            let number = host.number();
            *host = Host::new(number - u16::from(gone.number() < number));
            number != gone.number()
        });
        self.setup.hosts -= 1;
        let place = usize::from(gone.number() - 1);
        if place < self.setup.gains_ppm.len() {
            self.setup.gains_ppm.remove(place);
        }
    }

    fn retain_hosts(&mut self, mut visit: impl FnMut(&mut Host) -> bool) {
        self.steps.retain_mut(|step| retain_hosts(&mut step.action, &mut visit));
        self.ending.core.retain_mut(&mut visit);
        self.setup.unsupported.retain_mut(|(host, _)| visit(host));
    }
}

/// Calls `visit` with each machine that `action` refers to, and removes the machines that `visit`
/// rejects from the action's lists. Returns `false` if the whole action must be dropped because it
/// needs a rejected machine.
fn retain_hosts(action: &mut Action, visit: &mut impl FnMut(&mut Host) -> bool) -> bool {
    let fault = match action {
        Action::ClientRequest {
            host,
            client_request: ClientRequest::ChangeVoters { voter, .. },
        } => {
            return visit(host) && visit(voter);
        }
        Action::ClientRequest { host, .. } => return visit(host),
        Action::Fault(fault) => fault,
    };
    match fault {
        Fault::Kill(host)
        | Fault::CrashSilently(host)
        | Fault::Boot(host)
        | Fault::Restart(host)
        | Fault::Pause(host)
        | Fault::Thaw(host)
        | Fault::WallOffset(host, _)
        | Fault::ClockGain(host, _)
        | Fault::SetPace(host, _)
        | Fault::Store(Some(host), _)
        | Fault::EraseDisk(host)
        | Fault::Deploy(host, _) => visit(host),
        Fault::BreakSession(a, b)
        | Fault::HalfOpen(a, b)
        | Fault::BulkLag(a, b, _)
        | Fault::Byzantine(a, b, _)
        | Fault::Heal(a, b) => visit(a) && visit(b),
        Fault::Cut(shape) | Fault::Restore(shape) | Fault::Disconnect(shape) => match shape {
            Topology::Split { left: a, right: b } | Topology::OneWay { from: a, to: b } => {
                a.retain_mut(&mut *visit);
                b.retain_mut(visit);
                true
            }
            Topology::Bridge { bridge: host } | Topology::Star { centre: host } => visit(host),
            Topology::BrokenLink { a, b } => visit(a) && visit(b),
            Topology::Isolated | Topology::Ring | Topology::Line | Topology::MajoritiesRing => true,
        },
        Fault::SetNetwork(_)
        | Fault::ResetNetwork
        | Fault::CrashChild(_)
        | Fault::FinishChild(_)
        | Fault::Services(_)
        | Fault::Store(None, _) => true,
    }
}

/// An error for a plan that cannot be run.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The number of machines is out of range.
    #[error("invalid number of machines: {hosts}, expected 1 to {HOSTS_MAX}")]
    Hosts {
        /// The number of machines in the plan.
        hosts: u16,
    },
    /// The plan refers to a machine that does not exist.
    #[error("the plan refers to {host}, but has only {hosts} machines")]
    UnknownHost {
        /// The missing machine.
        host: Host,
        /// The number of machines in the plan.
        hosts: u16,
    },
    /// The steps are not sorted by time.
    #[error("the steps of the plan are not sorted by time")]
    Order,
    /// The tuning is not a valid node configuration.
    #[error("invalid tuning in the plan: {0}")]
    Tuning(ordu_core::ConfigError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Step;
    use crate::{N1, N2, N3};

    #[test]
    fn voter_of_a_request_is_checked_and_renumbered() {
        let add = |voter| Step::request(0, N1, ClientRequest::ChangeVoters { voter, adds: true });
        let plan_of = |hosts| Plan { steps: vec![add(N2), add(N3)], ..Plan::new(0, hosts) };
        assert_eq!(plan_of(2).check(), Err(PlanError::UnknownHost { host: N3, hosts: 2 }));

        let mut plan = plan_of(3);
        plan.remove_host(N2);
        assert_eq!(plan.steps, [add(N2)]);
    }
}
