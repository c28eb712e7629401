//! The promises of a converged cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use ordu_core::internal::{NodeInternals, Tables};
use ordu_core::placement::Move;
use ordu_core::quorum::Quorum;
use ordu_core::{ChildId, ClaimKey, Event, MemberId, MemberStatus, Node, ProcessId, Time};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::base::shorthands::scope;
use crate::invariants::convergence::Core;
use crate::invariants::{CheckResult, compare};
use crate::state::WorldState;
use crate::state::processes::Run;

type ConvergenceCheck = fn(&WorldState, &Core) -> CheckResult;

/// All checks in execution order; later ones rely on earlier ones.
pub(super) const CHECKS: [(&str, ConvergenceCheck); 12] = [
    ("L9", members_are_live_nodes),
    ("L1", journals_are_equal),
    ("L5", views_are_equal),
    ("L4", names_have_running_holders),
    ("L18", nodes_agree_on_quorum),
    ("L8", visible_children_run),
    ("L6", every_child_runs_once),
    ("L7", leases_are_granted_by_a_majority),
    ("L3", no_name_is_lost),
    ("L2", stopped_journals_are_removed),
    ("L10", no_pending_work),
    ("L5", operators_get_equal_answers),
];

/// L9. Every node of the core sees exactly the nodes of the core as alive, and any other as down.
pub(crate) fn members_are_live_nodes(world: &WorldState, core: &Core) -> CheckResult {
    for &host in &core.hosts {
        for &other in world.hosts.keys() {
            let status = world.status(host, other);
            let alive = status == Some(MemberStatus::Alive);
            // A real node lists itself once it has joined. Other state machines need not.
            let itself = host == other && status.is_none() && world.node(host).is_none();
            // A flapping link delays the heartbeats between its ends. A relayed heartbeat takes two
            // intervals, which may exceed half of the failure timeout. That causes a suspicion, but
            // never a `Down`.
            let flaps = [host, other].iter().any(|end| core.flapping.contains(end));
            let late = flaps && status == Some(MemberStatus::Suspect);
            let is_outsider = status.is_some() && !core.hosts.contains(&other);
            world.timeline.count_if(is_outsider, Precondition::Outsider);
            // An outsider that is suspect, joining or leaving is still up, and may answer.
            let is_undecided = is_outsider && status != Some(MemberStatus::Down);
            if alive == core.hosts.contains(&other) && !is_undecided || itself || late {
                continue;
            }
            return Err(format!("{host} sees {other} as {status:?}"));
        }
    }
    Ok(())
}

/// L1. All nodes of the core hold equal copies of every journal of the core.
///
/// A node with children that keep failing never stops writing. With a flapping link, or with
/// digests alone, copies of its journal always lag. That journal is skipped until these children
/// are terminated.
fn journals_are_equal(world: &WorldState, core: &Core) -> CheckResult {
    let mut owned: BTreeMap<&MemberId, (Host, u64, u64)> = BTreeMap::new();
    let in_core = || world.nodes().filter(|(host, _, _)| core.hosts.contains(host));
    for (host, _, node) in in_core() {
        let Some(me) = node.member_id() else { continue };
        let lags = core.uses_digests_only || !core.flapping.is_empty();
        if lags && has_failing_children(world, host) {
            continue;
        }
        owned.extend(node.journal(me).map(|own| (me, (host, own.head(), own.fingerprint()))));
    }
    for (host, _, node) in in_core() {
        for (member_id, &(owner, head, fingerprint)) in &owned {
            world.timeline.count_if(owner != host, Precondition::JournalCopy);
            let copy = node.journal(member_id);
            let held = copy.map_or((0, 0), |copy| (copy.head(), copy.fingerprint()));
            if held != (head, fingerprint) {
                return Err(format!(
                    "{host} holds {owner}'s journal up to {}, {owner} itself up to {head}, with \
                     fingerprints {:x} and {fingerprint:x}",
                    held.0, held.1
                ));
            }
        }
    }
    Ok(())
}

/// L5. All nodes of the core show the same names, groups, children and metadata.
fn views_are_equal(world: &WorldState, core: &Core) -> CheckResult {
    let Some(first) = core.first() else { return Ok(()) };
    let view = world.view(first);
    for &other in &core.hosts {
        world.timeline.count_if(other != first, Precondition::TwoViews);
        let theirs = world.view(other);
        let differs = |what, wrong| format!("on {first} and {other}, the {what} {wrong}");
        compare(&view.names, &theirs.names).map_err(|wrong| differs("name", wrong))?;
        compare(&view.groups, &theirs.groups).map_err(|wrong| differs("membership", wrong))?;
        compare(&view.children, &theirs.children).map_err(|wrong| differs("child", wrong))?;
        compare(&view.metadata, &theirs.metadata).map_err(|wrong| differs("metadata", wrong))?;
    }
    Ok(())
}

/// L5. Operators get the same answers from each node of the core, whatever it has seen before.
fn operators_get_equal_answers(world: &WorldState, core: &Core) -> CheckResult {
    let Some(first) = core.first() else { return Ok(()) };
    // A failing child can spend its budget at any moment, and the news takes time to spread.
    let since = world.now().saturating_sub(world.host(first).config().failure_timeout);
    let recent = world.events().iter().rev().take_while(|(at, ..)| since <= *at);
    let spreading = BTreeSet::from_iter(recent.filter_map(|(.., event)| {
        if let Event::ChildGivenUp { child, .. } = event { Some(*child) } else { None }
    }));
    let answers = |host| {
        let Some(node) = world.node(host) else { return BTreeMap::new() };
        let mut quarantined = node.quarantined(scope());
        quarantined.retain(|quarantined| !spreading.contains(&quarantined.child));
        let mut answers = BTreeMap::from([
            ("cordons".to_owned(), format!("{:?}", node.cordons())),
            ("paused moves".to_owned(), format!("{:?}", node.are_moves_paused(scope()))),
            ("quarantined children".to_owned(), format!("{quarantined:?}")),
            ("voters".to_owned(), format!("{:?}", node.voter_set())),
        ]);
        // A child that keeps failing moves on between any two questions.
        let steady = node.children().filter(|(.., view)| world.processes.is_steady(&view.kind));
        for (scope, child, _) in steady {
            let Ok(it) = node.explain(scope, child) else { continue };
            let exclusions =
                Vec::from_iter(it.candidates.iter().map(|it| (&it.node, &it.exclusion)));
            let answer =
                format!("{:?}", (node.spec(scope, child), it.owner, exclusions, it.given_up));
            answers.insert(format!("explanation of {child}"), answer);
        }
        answers
    };
    let ours = answers(first);
    for &other in core.hosts.iter().filter(|other| **other != first) {
        compare(&ours, &answers(other))
            .map_err(|wrong| format!("on {first} and {other}, {wrong}"))?;
    }
    Ok(())
}

/// L4. Every visible name has a running holder, or is reserved for a child that has yet to arrive
/// from a planned move.
fn names_have_running_holders(world: &WorldState, core: &Core) -> CheckResult {
    let Some(first) = core.first() else { return Ok(()) };
    for ((_, name), holder) in &world.view(first).names {
        let process = &holder.process;
        if is_between_processes(world, first, process) {
            continue;
        }
        world.timeline.count(Precondition::VisibleName);
        check_process(world, core, process).map_err(|wrong| format!("name {name}: {wrong}"))?;
    }
    Ok(())
}

/// Returns whether `process` used to run a child that `host` still knows, but currently shows
/// without a process. The first condition is a shortcut that avoids the search for most holders.
fn is_between_processes(world: &WorldState, host: Host, process: &ProcessId) -> bool {
    !world.runs_process(process)
        && Host::of(process.node()).and_then(|home| world.node(home)).is_some_and(|node| {
            let child = node.kept_names().find(|(_, number)| *number == process.number);
            let view = child.and_then(|(key, _)| world.view(host).children.get(&key));
            view.is_some_and(|view| view.process.is_none())
        })
}

/// L18. Connected nodes agree on whether they have a quorum. Without one nothing runs.
///
/// L6 checks that all children run where there is a quorum.
fn nodes_agree_on_quorum(world: &WorldState, core: &Core) -> CheckResult {
    let nodes = core.hosts.iter().filter_map(|&host| Some((host, world.node(host)?)));
    let mut first = None;
    for (host, node) in nodes {
        let view = node.quorum_of(scope());
        let Some(quorum) = view.mode.quorum() else { break };
        let judged = (view.may_run, view.up, view.of);
        let (other, alike) = *first.get_or_insert((host, judged));
        if judged != alike {
            return Err(format!("by {quorum:?} {host} reports {judged:?}, but {other} {alike:?}"));
        }
        let expected = expected_quorum(world, core, quorum);
        world.timeline.count_if(expected.is_some(), Precondition::KnownQuorum);
        world.timeline.count_if(!view.may_run, Precondition::NoQuorum);
        if expected.is_some_and(|is_met| is_met != view.may_run) {
            return Err(format!("{host} wrongly reports {judged:?} by {quorum:?}"));
        }
        let mut runs = world.processes.running().filter(|run| run.host == host);
        if !view.may_run
            && let Some(child) = runs.find_map(|run| run.child)
        {
            return Err(format!("{host} has child {child} without a quorum by {quorum:?}"));
        }
    }
    Ok(())
}

/// Returns whether the live nodes of `core` form a quorum, or `None` if the rule depends on
/// remembered members.
fn expected_quorum(world: &WorldState, core: &Core, quorum: Quorum) -> Option<bool> {
    let first = core.first()?;
    if quorum != Quorum::Voters {
        return None;
    }
    let voters = world.host(first).config().voters.as_ref()?;
    let up = core.hosts.iter().filter(|host| voters.nodes.contains(&host.id()));
    Some(voters.majority() <= up.count())
}

/// L8. The visible children are the running children.
fn visible_children_run(world: &WorldState, core: &Core) -> CheckResult {
    let Some(first) = core.first() else { return Ok(()) };
    let children = world.children(first);
    let mut hosts_of = BTreeMap::<Option<ChildId>, Vec<Host>>::new();
    core.runs(world).for_each(|run| hosts_of.entry(run.child).or_default().push(run.host));
    for (child, view) in &children {
        let Some(process) = &view.process else {
            let must_run = world.processes.is_steady(&view.kind) && core.can_run(world, *child);
            if must_run {
                return Err(format!("child {child} of kind {} does not run", view.kind));
            }
            continue;
        };
        world.timeline.count(Precondition::VisibleChild);
        check_process(world, core, process).map_err(|wrong| format!("child {child}: {wrong}"))?;
        let hosts = hosts_of.remove(&Some(*child)).unwrap_or_default();
        if Host::of(process.node()).as_ref().map(slice::from_ref) != Some(&hosts) {
            return Err(format!("child {child} runs on {hosts:?}, not as {process}"));
        }
    }
    let unseen = |run: &&Run| run.child.is_some_and(|child| !children.contains_key(&child));
    match core.runs(world).find(unseen) {
        Some(run) => Err(format!("{:?} runs on {}, but is not visible", run.child, run.host)),
        None => Ok(()),
    }
}

/// L6. Every accepted child runs exactly once.
///
/// A child counts as accepted once a caller has been told about it.
fn every_child_runs_once(world: &WorldState, core: &Core) -> CheckResult {
    let mut children = BTreeMap::new();
    for run in core.runs(world) {
        let Some(child) = run.child else { continue };
        if let Some(twin) = children.insert(child, run.host) {
            return Err(format!("child {child} runs on {twin} and on {}", run.host));
        }
    }
    // The planned moves are complete only if every node has announced that it takes children.
    let is_due = |node: &Node| node.tables().is_announcement_due;
    if let Some(host) = core.hosts.iter().find(|&&host| world.node(host).is_some_and(is_due)) {
        return Err(format!("{host} has not announced that it has room or can get leases"));
    }
    if let Some(node) = core.first().and_then(|host| world.node(host))
        && world.moves_actively()
        && let plan = node.moves(scope(), None)
        && !plan.paused
    {
        world.timeline.count_if(!children.is_empty(), Precondition::Rebalanced);
        let misplaced = plan.moves.iter().find(|odd| {
            is_placed_by_ring(node, odd.child) && !is_failing_duplicate(world, node, odd.child)
        });
        if let Some(Move { child, from, to, .. }) = misplaced {
            return Err(format!("child {child} runs on {from}, but belongs on {to}"));
        }
    }
    for (child, kind) in world.oracle.children.due() {
        let must_run = world.processes.is_steady(kind) && core.can_run(world, child);
        world.timeline.count_if(must_run, Precondition::DueChild);
        if must_run && !children.contains_key(&child) {
            return Err(format!("accepted child {child} of kind {kind} does not run"));
        }
    }
    Ok(())
}

/// Returns whether the ring alone places the child. Other strategies depend on the load of the
/// nodes, and are applied again only when members change.
fn is_placed_by_ring(node: &Node, child: ChildId) -> bool {
    node.spec(scope(), child).is_some_and(|spec| spec.placement.is_ring())
}

/// Returns whether two nodes claim a child that keeps failing. It moves only after its conflict,
/// which lasts until a process of the winner runs for long enough to merge the loser.
fn is_failing_duplicate(world: &WorldState, node: &Node, child: ChildId) -> bool {
    node.spec(scope(), child).is_some_and(|spec| !world.processes.is_steady(&spec.kind))
        && node.contested().any(|(claim_key, _)| *claim_key == ClaimKey::Child(scope(), child))
}

/// L7. With a majority of the voters every child runs under a lease; without one no child runs.
///
/// Checks that no child runs without a majority of the voters. The other case is L6.
fn leases_are_granted_by_a_majority(world: &WorldState, core: &Core) -> CheckResult {
    if core.may_run(world) {
        return Ok(());
    }
    let is_exclusive = |host| world.quorum(host).mode.is_exclusive();
    world.timeline.count_if(core.first().is_some_and(is_exclusive), Precondition::NoMajority);
    let running = core.runs(world).find_map(|run| Some((run.host, run.child?)));
    let Some((host, child)) = running else { return Ok(()) };
    Err(format!("{host} runs {child} without a majority of the voters"))
}

/// L3. Every node shows each registered name of a running process.
///
/// Checks all successful registrations, unless the name was removed or the process has ended.
fn no_name_is_lost(world: &WorldState, core: &Core) -> CheckResult {
    for (scope, name, process) in world.oracle.names.registrations() {
        let owner = Host::of(process.node());
        if owner.is_none_or(|owner| !core.hosts.contains(&owner)) {
            continue;
        }
        world.timeline.count(Precondition::Registration);
        for &host in &core.hosts {
            let holder = world.view(host).names.get(&(*scope, name.clone()));
            if holder.is_none_or(|holder| holder.process != *process) {
                return Err(format!("{process} has the name {name}, which {host} does not show"));
            }
        }
    }
    Ok(())
}

/// L2. No node keeps the journal of a stopped incarnation.
///
/// Nodes keep a journal until all members acknowledge it. The check is skipped while a machine is
/// outside of the core.
fn stopped_journals_are_removed(world: &WorldState, core: &Core) -> CheckResult {
    if core.hosts.len() < world.hosts.len() {
        return Ok(());
    }
    world.timeline.count_if(!world.deaths().is_empty(), Precondition::WholeAfterStop);
    for (host, _, node) in world.nodes() {
        let members = world.members(host);
        for (member_id, journal) in node.journals() {
            let member = members.get(member_id.node());
            if member.is_none_or(|member| member.incarnation != member_id.incarnation()) {
                let entries = journal.len();
                return Err(format!(
                    "{host} keeps {entries} entries of {member_id:?}, which stopped"
                ));
            }
        }
    }
    Ok(())
}

/// L10. A converged node has no pending work.
fn no_pending_work(world: &WorldState, core: &Core) -> CheckResult {
    for (host, _, node) in world.nodes().filter(|(host, ..)| core.hosts.contains(host)) {
        let open = world.requests.open_on(host);
        let mut tables = node.tables();
        if core.hosts.len() < world.hosts.len() {
            // A node remembers a merged conflict loser until the loser's claim is gone, and an
            // unreachable node delays that.
            tables.merged_losers = 0;
            // The timer of the digests also drops a transfer whose source is gone, and one profile
            // switches that timer off.
            if world.now().since(Time::ZERO) < world.host(host).config().tuning.digest_interval {
                tables.staged = 0;
            }
        }
        let is_failing = has_failing_children(world, host);
        world.timeline.count_if(!is_failing, Precondition::Tables);
        let pending = pending_work(&tables, is_failing, open);
        if pending != Tables::default() {
            let contested: Vec<_> = node.contested().collect();
            return Err(format!("{host} still has {pending:?}; contested: {contested:?}"));
        }
    }
    Ok(())
}

/// Returns the pending work, apart from `open` unanswered requests.
fn pending_work(tables: &Tables, has_failing_children: bool, open: usize) -> Tables {
    // If the winner of a conflict keeps failing, it never merges the loser's state.
    let unless_failing = |size: usize| if has_failing_children { 0 } else { size };
    Tables {
        not_running: unless_failing(tables.not_running),
        contested: unless_failing(tables.contested),
        unmerged_losers: unless_failing(tables.unmerged_losers),
        notices: unless_failing(tables.notices),
        merged_losers: unless_failing(tables.merged_losers),
        handovers: unless_failing(tables.handovers),
        is_announcement_due: tables.is_announcement_due && !has_failing_children,
        requests: tables.requests.saturating_sub(open),
        ..*tables
    }
}

/// Checks that `process` runs on a machine of the core, in the incarnation of its id.
fn check_process(world: &WorldState, core: &Core, process: &ProcessId) -> CheckResult {
    let node = process.node();
    let host = Host::of(node).filter(|host| core.hosts.contains(host));
    let Some(host) = host else {
        return Err(format!("{process} is on a node outside of the core"));
    };
    if !world.runs_process(process) {
        return Err(format!("{process} does not run"));
    }
    let incarnation = world.members(host).get(node).map(|member| member.incarnation);
    if incarnation.is_some_and(|incarnation| incarnation != process.member_id.incarnation()) {
        return Err(format!("{process} belongs to a stopped incarnation"));
    }
    Ok(())
}

/// Returns whether `host` shows a child that keeps ending, or that never starts.
fn has_failing_children(world: &WorldState, host: Host) -> bool {
    world.view(host).children.values().any(|child| !world.processes.is_steady(&child.kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_work_is_detected() {
        let none = Tables::default();
        assert_eq!(pending_work(&none, false, 0), none);
        let tables = Tables { not_running: 1, ..Tables::default() };
        assert_eq!(pending_work(&tables, true, 0), none);
        assert_eq!(pending_work(&tables, false, 0), tables);
        let tables = Tables { requests: 2, merged_losers: 3, ..Tables::default() };
        assert_eq!(pending_work(&tables, false, 2), Tables { merged_losers: 3, ..none });
        assert_eq!(pending_work(&tables, false, 1), Tables { requests: 1, ..tables });
    }
}
