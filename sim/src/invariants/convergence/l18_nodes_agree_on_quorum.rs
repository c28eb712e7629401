//! L18. Connected nodes agree on whether they have a quorum. Without one nothing runs.

use ordu_core::{Domain, Node, Quorum};

use crate::World;
use crate::host::Host;
use crate::invariants::convergence::{Core, promise};
use crate::invariants::{CheckResult, Promise};
use crate::requests::{locks, scope};

pub(super) const PROMISE: Promise = promise(
    "L18",
    "nodes that stop in the minority agree on their quorum, as its rule says, and without one no \
     child runs and no name that needs a quorum is held",
    "ordu_core::Mode::Stopping",
);

/// L6 checks that all children run where there is a quorum.
pub(super) fn check(world: &World, core: &Core) -> CheckResult {
    for domain in [Domain::Supervisor(scope()), Domain::Registry(locks())] {
        let nodes = core.hosts.iter().filter_map(|&host| Some((host, world.node(host)?)));
        let mut first = None;
        for (host, node) in nodes {
            let view = node.quorum_of(domain);
            let Some(quorum) = view.mode.quorum() else { break };
            let judged = (view.may_run, view.up, view.of);
            let (other, alike) = *first.get_or_insert((host, judged));
            if judged != alike {
                return Err(format!(
                    "by {quorum:?} {host} reports {judged:?}, but {other} {alike:?}"
                ));
            }
            if expected(world, core, quorum).is_some_and(|is_met| is_met != view.may_run) {
                return Err(format!("{host} wrongly reports {judged:?} by {quorum:?}"));
            }
            if !view.may_run
                && let Some(what) = first_item_of(world, host, node, domain)
            {
                return Err(format!("{host} has {what} without a quorum by {quorum:?}"));
            }
        }
    }
    Ok(())
}

/// Returns whether the live nodes of `core` form a quorum, or `None` if the rule depends on
/// remembered members.
fn expected(world: &World, core: &Core, quorum: Quorum) -> Option<bool> {
    let first = core.first()?;
    if let Quorum::Static { size } = quorum {
        return Some(size <= core.hosts.len());
    }
    if quorum == Quorum::Voters {
        let voters = world.hosts[&first].config.voters.as_ref()?;
        let up = core.hosts.iter().filter(|host| voters.nodes.contains(&host.id()));
        return Some(voters.majority() <= up.count());
    }
    None
}

/// Returns a child or a name of `domain` on `host`, if there is one.
fn first_item_of(world: &World, host: Host, node: &Node, domain: Domain) -> Option<String> {
    match domain {
        Domain::Supervisor(_) => {
            let mut runs = world.processes.running().filter(|run| run.host == host);
            let child = runs.find_map(|run| run.child)?;
            Some(format!("child {child}"))
        }
        Domain::Registry(registry) => {
            let names = &world.view(host).names;
            let own = names.iter().find(|((scope, _), holder)| {
                *scope == registry && Some(&holder.process.member_id) == node.member_id()
            });
            own.map(|((_, name), _)| format!("name {name}"))
        }
        // `Domain` is non-exhaustive: later ones have no items here.
        _ => None,
    }
}
