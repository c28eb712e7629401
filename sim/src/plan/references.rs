//! Checks the machines that a plan refers to, and removes a machine from a plan.

use ordu_core::Config;

use crate::base::host::Host;
use crate::base::network::topology::Topology;
use crate::plan::{Action, Fault, Plan};

const HOSTS_MAX: u16 = 64;

impl Plan {
    /// Checks that the plan can be run.
    pub(crate) fn check(&self) -> Result<(), PlanError> {
        check_plan(
            self.setup.hosts,
            |visit| self.clone().retain_hosts(visit),
            self.steps.iter().map(|step| step.at_ms),
            |config| self.setup.tuning.configure(config),
        )
    }

    /// Removes the machine `gone`. Machines with higher numbers move down by one.
    pub(crate) fn remove_host(&mut self, gone: Host) {
        self.retain_hosts(&mut |host| renumber(host, gone));
        self.setup.hosts -= 1;
    }

    fn retain_hosts(&mut self, visit: HostVisitor<'_>) {
        self.steps.retain_mut(|step| match &mut step.action {
            Action::ClientRequest { host, .. } => visit(host),
            Action::Fault(fault) => retain_hosts_of(fault, visit),
        });
        self.ending.core.retain_mut(visit);
    }
}

/// Sees, and may change, each machine that a plan refers to. Returns whether the machine stays.
pub type HostVisitor<'a> = &'a mut dyn FnMut(&mut Host) -> bool;

/// Checks a plan for `hosts` machines. `visit_hosts` shows the machines that it refers to,
/// `times_ms` are the times of its steps, and `configure` applies its settings.
///
/// # Errors
///
/// Returns the first problem found: the number of machines, a reference to a missing machine, the
/// order of the steps, or the settings.
pub fn check_plan(
    hosts: u16,
    visit_hosts: impl FnOnce(HostVisitor<'_>),
    times_ms: impl Iterator<Item = u64>,
    configure: impl FnOnce(&mut Config),
) -> Result<(), PlanError> {
    if !(1..=HOSTS_MAX).contains(&hosts) {
        return Err(PlanError::Hosts { hosts });
    }
    let mut unknown = None;
    visit_hosts(&mut |host| {
        unknown = unknown.or(Some(*host).filter(|host| hosts < host.number()));
        true
    });
    if let Some(host) = unknown {
        return Err(PlanError::UnknownHost { host, hosts });
    }
    if !times_ms.is_sorted() {
        return Err(PlanError::Order);
    }
    let any = Host::new(1);
    let mut config = Config::new(any.id(), any.address());
    configure(&mut config);
    config.check().map_err(PlanError::Tuning)
}

/// Gives `host` its number in a cluster without the machine `gone`. Returns `false` if it is that
/// machine.
pub fn renumber(host: &mut Host, gone: Host) -> bool {
    let number = host.number();
    *host = Host::new(number - u16::from(gone.number() < number));
    number != gone.number()
}

/// Calls `visit` with each machine that `fault` refers to, and removes the machines that `visit`
/// rejects from the fault's lists. Returns `false` if the whole fault must be dropped because it
/// needs a rejected machine.
pub fn retain_hosts_of(fault: &mut Fault, visit: HostVisitor<'_>) -> bool {
    match fault {
        Fault::Kill(host)
        | Fault::CrashSilently(host)
        | Fault::Boot(host)
        | Fault::Restart(host)
        | Fault::Pause(host)
        | Fault::Thaw(host)
        | Fault::WallOffset(host, _)
        | Fault::Store(Some(host), _)
        | Fault::EraseDisk(host)
        | Fault::CutOutside(host, _)
        | Fault::HealOutside(host, _)
        | Fault::Deploy(host, _) => visit(host),
        Fault::BreakSession(a, b) | Fault::BulkLag(a, b, _) | Fault::Heal(a, b) => {
            visit(a) && visit(b)
        }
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
        Fault::SetNetwork(_) | Fault::ResetNetwork | Fault::Services(_) | Fault::Store(None, _) => {
            true
        }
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
