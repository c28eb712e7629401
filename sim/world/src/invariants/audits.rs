//! Promises that can be checked without any history, by auditing the current state and view of each
//! node.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use ordu_core::internal::NodeInternals;
use ordu_core::{MemberId, ProcessId};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, compare};
use crate::state::WorldState;

/// S6. Every index of a node matches its entries.
pub(super) fn indices_match_entries(world: &WorldState) -> CheckResult {
    for (host, _, node) in world.nodes() {
        node.audit().map_err(|wrong| format!("{host}: {wrong}"))?;
    }
    Ok(())
}

/// S9. The view changes of a node add up to its state.
pub(super) fn views_match_the_state(world: &WorldState) -> CheckResult {
    for (host, _, node) in world.nodes() {
        let view = world.view(host);
        world.timeline.count_if(!view.children.is_empty(), Precondition::ViewOfChildren);
        let names = node.names().map(|(scope, name, holder)| ((scope, name.clone()), holder));
        check_equal(host, "name", &view.names, names)?;
        let children = node.children().map(|(scope, child, view)| ((scope, child), view));
        check_equal(host, "child", &view.children, children)?;
        let memberships = view.groups.iter().flat_map(|((scope, group), members)| {
            let key = move |process: &ProcessId| (*scope, group.clone(), process.clone());
            members.iter().map(move |(process, metadata)| (key(process), metadata.clone()))
        });
        check_equal(host, "membership", &memberships.collect(), node.groups())?;
        check_equal(host, "metadata", &view.metadata, node.metadata())?;
        let members = node.members().map(|(id, member)| (id.clone(), member));
        check_equal(host, "member", &view.members, members)?;
        for &(scope, child) in view.children.keys() {
            if let Some(down) = node.given_up_by(scope, child).find(|by| view.up(by).is_none()) {
                return Err(format!(
                    "{host} says that {down} has given up {child}, but it is down"
                ));
            }
        }
    }
    Ok(())
}

/// Compares what readers see with what the node knows.
fn check_equal<K: Ord + Debug, V: PartialEq + Debug>(
    host: Host,
    what: &str,
    seen: &BTreeMap<K, V>,
    known: impl Iterator<Item = (K, V)>,
) -> CheckResult {
    let compared = compare(seen, &known.collect());
    compared.map_err(|wrong| format!("in the view and the state of {host}, the {what} {wrong}"))
}

/// S10. At most one process of a node claims a name.
pub(super) fn one_claim_per_name(world: &WorldState) -> CheckResult {
    for (host, _, node) in world.nodes() {
        world.timeline.count_if(1 < node.own_names().count(), Precondition::OwnNames);
        duplicate(node.own_names()).map_err(|duplicate| format!("{host}: {duplicate}"))?;
    }
    Ok(())
}

/// Fails if two processes claim the same name. Claims on the same name must be adjacent in `names`.
fn duplicate<S: PartialEq, N: PartialEq + Display, P: Display>(
    names: impl Iterator<Item = (S, N, P)>,
) -> CheckResult {
    let mut before: Option<(S, N, P)> = None;
    for (scope, name, process) in names {
        if let Some((same, other, twin)) = &before
            && (same, other) == (&scope, &name)
        {
            return Err(format!("{twin} and {process} both claim {name}"));
        }
        before = Some((scope, name, process));
    }
    Ok(())
}

/// S11. The holder of a name and the process of a child depend on the visible journals alone.
pub(super) fn equal_journals_show_equal_names(world: &WorldState) -> CheckResult {
    let mut first_with = BTreeMap::new();
    for (host, _, node) in world.nodes() {
        let row = |member_id: &MemberId| {
            let journal = node.journal(member_id);
            (member_id.key(), journal.map_or((0, 0), |of| (of.head(), of.fingerprint())))
        };
        let twin = *first_with.entry(Vec::from_iter(node.visible().map(row))).or_insert(host);
        if twin != host {
            world.timeline.count(Precondition::EqualJournals);
            compare(&world.view(twin).names, &world.view(host).names)
                .and_then(|()| compare_children(world, twin, host))
                .map_err(|wrong| format!("{twin} and {host} have equal journals, but {wrong}"))?;
        }
    }
    Ok(())
}

/// Compares the processes of the children that have the same generations on both nodes. The journal
/// of a member that is down can add or end a generation.
fn compare_children(world: &WorldState, twin: Host, host: Host) -> CheckResult {
    for (&(scope, child), ours) in &world.view(twin).children {
        let generations = |host| world.node(host).map(|node| node.generations(scope, child));
        if let Some(theirs) = world.view(host).children.get(&(scope, child))
            && ours.process != theirs.process
            && generations(twin) == generations(host)
        {
            return Err(format!("child {child} is {:?} and {:?}", ours.process, theirs.process));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_claim_is_detected() {
        assert_eq!(duplicate([(1, "a", "p"), (1, "b", "p"), (2, "b", "q")].into_iter()), Ok(()));
        assert!(duplicate([(1, "a", "p"), (1, "a", "q")].into_iter()).is_err());
    }

    #[test]
    fn differing_names_are_detected() {
        let ours = BTreeMap::from([("a", 1), ("b", 2)]);
        assert_eq!(compare(&ours, &ours.clone()), Ok(()));
        assert!(compare(&ours, &BTreeMap::from([("a", 1)])).unwrap_err().contains("\"b\""));
        assert!(compare(&ours, &BTreeMap::from([("a", 1), ("b", 3)])).is_err());
    }
}
