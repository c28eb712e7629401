//! Checks the machines that a plan refers to, and simplifies a plan for the shrinker.

use std::ops::Range;

use ordu_sim::internal::{
    Ending, HostVisitor, PlanError, Shrinkable, Simplification, Tuning, check_plan, renumber,
    retain_hosts_of,
};
use ordu_sim::{Host, Network};

use crate::plan::{Action, ClientRequest, OperatorRequest, Plan, Profile, WorldFault};

impl Plan {
    /// Checks that the plan can be run.
    ///
    /// # Errors
    ///
    /// Returns the first problem found: the number of machines, a reference to a missing machine,
    /// the order of the steps, or the tuning.
    pub fn check(&self) -> Result<(), PlanError> {
        check_plan(
            self.setup.hosts,
            |visit| self.clone().retain_hosts(visit),
            self.steps.iter().map(|step| step.at_ms),
            |config| self.setup.configure(config),
        )
    }

    /// Removes the machine `gone`. Machines with higher numbers move down by one.
    fn remove_host(&mut self, gone: Host) {
        self.retain_hosts(&mut |host| renumber(host, gone));
        self.setup.hosts -= 1;
        let place = usize::from(gone.number() - 1);
        if place < self.setup.gains_ppm.len() {
            self.setup.gains_ppm.remove(place);
        }
    }

    fn retain_hosts(&mut self, visit: HostVisitor<'_>) {
        self.steps.retain_mut(|step| match &mut step.action {
            Action::ClientRequest { host, client_request } => {
                visit(host) && client_request.retain_hosts(visit)
            }
            Action::Fault(fault) => retain_hosts_of(fault, visit),
            Action::WorldFault(fault) => match fault {
                WorldFault::ClockGain(host, _) | WorldFault::SetPace(host, _) => visit(host),
                WorldFault::HalfOpen(a, b) | WorldFault::Byzantine(a, b, _) => visit(a) && visit(b),
                WorldFault::CrashChild(_) | WorldFault::FinishChild(_) => true,
            },
        });
        self.ending.core.retain_mut(&mut *visit);
        self.setup.unsupported.retain_mut(|(host, _)| visit(host));
        self.setup.roles.retain_mut(|(host, _)| visit(host));
        self.setup.upgraded.retain_mut(visit);
    }
}

impl ClientRequest {
    /// Visits the machines that the request names. Returns whether the request remains.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the other requests name no machine")]
    fn retain_hosts(&mut self, visit: HostVisitor<'_>) -> bool {
        match self {
            Self::ChangeVoters { voter: host, .. }
            | Self::Operator(
                OperatorRequest::Evict { node: host, .. }
                | OperatorRequest::Cordon(host, _)
                | OperatorRequest::Join(host),
            ) => visit(host),
            Self::Operator(OperatorRequest::SetMembers(Some(hosts))) => {
                hosts.retain_mut(visit);
                true
            }
            _ => true,
        }
    }
}

impl Shrinkable for Plan {
    fn is_valid(&self) -> bool {
        self.check().is_ok()
    }

    fn seed_mut(&mut self) -> &mut u64 {
        &mut self.seed
    }

    fn step_count(&self) -> usize {
        self.steps.len()
    }

    fn times_mut(&mut self) -> (Vec<&mut u64>, &mut u64) {
        (self.steps.iter_mut().map(|step| &mut step.at_ms).collect(), &mut self.ends_ms)
    }

    fn remove_steps(&mut self, places: Range<usize>) {
        self.steps.drain(places);
    }

    fn simplifications(&self) -> Vec<Simplification<Self>> {
        let mut changes: Vec<Simplification<Self>> = vec![
            Box::new(|plan| plan.model.before = 0),
            Box::new(|plan| plan.model.after /= 2),
            Box::new(|plan| plan.setup.roles.clear()),
            Box::new(|plan| plan.setup.upgraded.clear()),
        ];
        for host in (1..=self.setup.hosts).rev().map(Host::new) {
            changes.push(Box::new(move |plan| plan.remove_host(host)));
        }
        changes.push(Box::new(|plan| plan.setup.network = Network::lan()));
        changes.push(Box::new(|plan| plan.setup.gains_ppm.clear()));
        changes.push(Box::new(|plan| {
            plan.setup.tuning = Tuning::usual();
            plan.setup.leases = None;
            plan.setup.quorum = None;
        }));
        changes.push(Box::new(|plan| plan.ending = Ending::heal_all(plan.setup.hosts)));
        if self.profile == Profile::EdgeTiming {
            changes.push(Box::new(|plan| plan.profile = Profile::Full));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use ordu_sim::{N1, N2, N3};

    use super::*;
    use crate::plan::Step;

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
