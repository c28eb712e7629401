//! Liveness checks: what must hold once a cluster has converged after the last fault.

mod checks;

use std::collections::BTreeSet;

use ordu_core::{ChildId, NodeId};
use ordu_sim::Host;
use ordu_sim::internal::Breach;

use crate::base::shorthands::scope;
use crate::state::WorldState;
use crate::state::processes::Run;

pub(crate) use checks::members_are_live_nodes;

/// The connected machines that must converge at the end of a run.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Core {
    /// Machines with a running node.
    pub(crate) hosts: BTreeSet<Host>,
    /// The machines with a flapping link. Other nodes may suspect them at times.
    pub(crate) flapping: BTreeSet<Host>,
    /// Whether nodes replicate by digests alone. Copies then lag as long as any node writes.
    pub(crate) uses_digests_only: bool,
}

impl Core {
    pub(crate) fn of(hosts: impl IntoIterator<Item = Host>) -> Self {
        Self { hosts: hosts.into_iter().collect(), ..Self::default() }
    }

    pub(crate) fn runs<'w>(&self, world: &'w WorldState) -> impl Iterator<Item = &'w Run> {
        world.processes.running().filter(|run| self.hosts.contains(&run.host))
    }

    /// Returns whether some node of the core can run `child`: it has the code, the required labels
    /// and room, and has not given up the child under its budget.
    pub(crate) fn can_run(&self, world: &WorldState, child: ChildId) -> bool {
        let Some(node) = self.first().and_then(|host| world.node(host)) else { return true };
        let Some(spec) = node.spec(scope(), child) else { return true };
        let gave_up: Vec<&NodeId> = node.given_up_by(scope(), child).collect();
        let nodes = spec.budget.map_or(usize::MAX, |budget| usize::from(budget.nodes.max(1)));
        let can = |host: &Host| {
            let config = world.host(*host).config();
            config.role.runs_children()
                && config.kinds.contains(&spec.kind)
                && spec.needs.iter().all(|need| need.is_met_by(&config.id, &config.labels))
                && config.max_children.is_none_or(|most| occupied_slots(world, *host) < most)
                && (spec.budget.is_none() || !gave_up.contains(&&config.id))
        };
        self.may_run(world) && gave_up.len() < nodes && self.hosts.iter().any(can)
    }

    /// Returns whether the supervisor's mode allows children to run in this core.
    ///
    /// The exclusive mode needs a majority of the voters, and a quorum mode needs a quorum as the
    /// nodes see it. Otherwise children may always run.
    pub(crate) fn may_run(&self, world: &WorldState) -> bool {
        let Some(config) = self.first().map(|host| world.host(host).config()) else { return true };
        let children = scope();
        let mode = config.modes.get(&children).copied().unwrap_or_default();
        if mode.quorum().is_some() {
            let judge = |host| Some(world.node(host)?.quorum_of(children).may_run);
            return self.first().and_then(judge).unwrap_or(true);
        }
        if !mode.is_exclusive() {
            return true;
        }
        // Converged nodes use the latest voter set that any of them knows.
        let known = self.hosts.iter().filter_map(|&host| world.node(host)?.voter_set());
        let Some(voters) = known.max_by_key(|voters| voters.epoch) else { return true };
        let up = self.hosts.iter().filter(|host| voters.nodes.contains(&host.id()));
        voters.nodes.len() < 2 * up.count()
    }

    /// Returns the first machine. The views of the others are compared with its view.
    pub(crate) fn first(&self) -> Option<Host> {
        self.hosts.first().copied()
    }
}

/// Counts the children that use up `Config::max_children` on `host`.
///
/// A child that keeps failing has no process during its backoff, but keeps its slot, because its
/// restart must not exceed the limit. No other child may hold a slot without a process, so a node
/// that leaks slots still fails the checks. Unsupervised processes do not count.
fn occupied_slots(world: &WorldState, host: Host) -> usize {
    let runs = world.processes.running().filter(|run| run.host == host);
    let mut children: BTreeSet<ChildId> = runs.filter_map(|run| run.child).collect();
    let is_claimed_here = |child: ChildId| {
        let explanation = world.node(host).and_then(|node| node.explain(scope(), child).ok());
        let mut claims = explanation.into_iter().flat_map(|explanation| explanation.claims);
        claims.any(|claim| claim.visible && *claim.rank.process.node() == host.id())
    };
    for (child, view) in world.children(host) {
        if !world.processes.is_steady(&view.kind) && is_claimed_here(child) {
            children.insert(child);
        }
    }
    children.len()
}

/// Checks that `core` has converged. Returns the first promise that does not hold yet.
pub(crate) fn check(world: &WorldState, core: &Core) -> Result<(), Breach> {
    for (promise, check) in checks::CHECKS {
        check(world, core).map_err(|reason| (promise, reason))?;
    }
    Ok(())
}
