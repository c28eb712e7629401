//! L19. A cluster that has been emptied keeps nothing of its past content.
//!
//! These checks read the debug format of a node. It covers every table, also one that is added
//! later and that no accessor shows.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use ordu_core::internal::NodeInternals as _;
use ordu_core::{ChildId, Event, Node};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;

use crate::base::coverage::Precondition;
use crate::base::shorthands::scope;
use crate::plan::Plan;
use crate::run::tier::PlanRun;
use crate::world::World;

/// How long a node may remember an ended child. The cleanup waits for all members.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Voters remember the token of an ended child for ten minutes, and all nodes keep the tombstone of
/// an exceeded restart budget, or of a name that was taken from a child, that long.
const RETENTION: Duration = Duration::from_secs(11 * 60);
/// Ten idle minutes cost more than the rest of a run, so only one run in this many waits for them.
const PATIENT_ONE_IN: u64 = 16;
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// How long a new cluster takes to fill its tables, for example with round-trip times.
const WARM_UP: Duration = Duration::from_secs(3);

/// The fields that may have more items than in a new cluster, as parts of their paths.
const MAY_GROW: [&str; 20] = [
    // Caches of a fixed size, or with one item for each member or kind.
    "children.recent_settings",
    "convergence.before",
    "forwards_seen",
    "link_reports",
    "capacity_changed",
    "replication.acks.listed",
    "replication.copies.forgotten",
    "replication.peers.streams",
    "leasing.holder.attempts",
    "conflicts.won",
    "runs.start_failures",
    // What has ended, as ranges. A scenario checks that they merge.
    "children.ended.ranges.all",
    "children.ended.ranges.recent",
    "cleanup.absences",
    // The decisions of operators, and the records of their deletion, which last ten minutes.
    "voter",
    "policy.evicted",
    "shared_entries",
    "replication.own",
    "held.copy",
    "cleanup.retention",
];

/// Returns whether the run waits until all tombstones have expired.
pub(super) fn is_patient(plan: &Plan) -> bool {
    plan.seed.is_multiple_of(PATIENT_ONE_IN)
}

/// Waits until no node has a trace of an ended child, or a table that is larger than in a new
/// cluster.
pub(super) fn check_memory(plan: &Plan, world: &mut World) {
    let is_patient = is_patient(plan);
    let mut children = ended_children(world);
    if !is_patient {
        let has_tombstone = |child| was_given_up(world, child) || has_lost_name(world, child);
        children.retain(|child| plan.setup.leases.is_none() && !has_tombstone(*child));
    }
    let new_sizes = sizes_of_new_cluster(plan);
    world.run_for(if is_patient { RETENTION } else { MEMORY_CHECK_INTERVAL });
    let deadline = world.now() + CLEANUP_TIMEOUT;
    let check = |(host, _, node): (Host, u64, &Node)| {
        check_node(node, &children, &new_sizes[&host])
            .map_err(|kept| format!("{host} keeps {kept}"))
    };
    loop {
        let Err(reason) = world.nodes().try_for_each(check) else { break };
        if deadline <= world.now() {
            world.violate("L19", reason);
        }
        world.run_for(MEMORY_CHECK_INTERVAL);
    }
    world.timeline.count_if(!children.is_empty(), Precondition::Memory);
}

fn ended_children(world: &World) -> BTreeSet<ChildId> {
    let mut children = BTreeSet::from_iter(world.runs().iter().filter_map(|run| run.child));
    // A child that no node could run has no process, but its end must be cleaned up too.
    for (_, _, event) in world.events() {
        if let Event::ChildStranded { child, .. } = event {
            children.insert(*child);
        }
    }
    children
}

fn was_given_up(world: &World, id: ChildId) -> bool {
    let mut events = world.events().iter();
    events.any(|(.., event)| matches!(event, Event::ChildGivenUp { child, .. } if *child == id))
}

fn has_lost_name(world: &World, child: ChildId) -> bool {
    world.nodes().any(|(.., node)| node.has_removed_gift(scope(), child))
}

fn sizes_of_new_cluster(plan: &Plan) -> BTreeMap<Host, Sizes> {
    let mut run = PlanRun::new(plan, None);
    run.form_cluster(plan);
    run.world.run_for(WARM_UP);
    run.world.nodes().map(|(host, _, node)| (host, sizes_of(node))).collect()
}

fn check_node(node: &Node, children: &BTreeSet<ChildId>, new_sizes: &Sizes) -> CheckResult {
    if let Some(trace) = find_trace(node, children) {
        return Err(format!("an ended child: {trace}"));
    }
    if let Some((writer, _)) = node.journals().find(|(_, journal)| 0 < journal.tombstone_count()) {
        return Err(format!("tombstones in the journal of {writer}"));
    }
    let has_grown = |(path, size): &(String, usize)| {
        new_sizes.get(path).is_some_and(|new| new < size)
            && !MAY_GROW.iter().any(|part| path.contains(part))
    };
    let grown = sizes_of(node).into_iter().find(has_grown);
    grown.map_or(Ok(()), |(path, _)| Err(format!("more in `{path}` than a new node")))
}

/// Returns the surroundings of the first of `children` in the state of `node`.
fn find_trace(node: &Node, children: &BTreeSet<ChildId>) -> Option<String> {
    // A node shares equal settings between children, through a cache of a fixed size. A parent that
    // only occurs there is no leak, and a nested child that remains is found by its own id.
    let mut memory = format!("{node:?}");
    // The answers to the last lease requests are bounded too, and stay until the next request.
    if let Some(from) = memory.find(" attempts: {")
        && let Some(length) = memory[from..].find(" claims: ")
    {
        memory.replace_range(from..from + length, "");
    }
    let is_digit = |at: usize| memory.as_bytes()[at].is_ascii_digit();
    let find = |child: &ChildId| {
        let id = format!("{child:?}");
        memory
            .match_indices(&id)
            .map(|(at, _)| at)
            // An id without letters can be a part of any number.
            .filter(|at| !is_digit(at - 1) && !is_digit(at + id.len()))
            .find(|at| !memory[..*at].ends_with("parent: Some("))
    };
    let at = children.iter().find_map(find)?;
    let around = &memory.as_bytes()[at.saturating_sub(160)..memory.len().min(at + 80)];
    Some(String::from_utf8_lossy(around).into_owned())
}

/// The number of items in the lists, sets and maps of each field. The key is a path such as
/// `membership.peers.nodes`.
type Sizes = BTreeMap<String, usize>;

fn sizes_of(value: &impl Debug) -> Sizes {
    /// A line that has opened a bracket.
    struct Level {
        path: String,
        is_collection: bool,
    }
    let mut sizes = Sizes::new();
    let mut levels = vec![Level { path: String::new(), is_collection: false }];
    for line in format!("{value:#?}").lines().map(str::trim_start) {
        if line.starts_with([')', ']', '}']) {
            // Only the key of a map closes one bracket and opens another.
            let closed = levels.pop().expect("the brackets match");
            let is_collection = opens_collection(line);
            levels.extend(
                line.ends_with(['(', '[', '{']).then_some(Level { is_collection, ..closed }),
            );
            continue;
        }
        let outer = levels.last().expect("the brackets match");
        let mut path = outer.path.clone();
        if outer.is_collection {
            *sizes.entry(path.clone()).or_default() += 1;
        } else if let Some((field, _)) = line.split_once(": ").filter(|_| !line.starts_with('"')) {
            path = if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") };
            sizes.entry(path.clone()).or_default();
        }
        if line.ends_with(['(', '[', '{']) {
            levels.push(Level { path, is_collection: opens_collection(line) });
        }
    }
    sizes
}

/// The brace of a struct follows its name.
fn opens_collection(line: &str) -> bool {
    line.ends_with('[') || line == "{" || line.ends_with(": {")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    #[allow(dead_code, reason = "only the debug format reads the fields")]
    struct Part {
        table: BTreeMap<u8, u8>,
        inner: Option<Box<Self>>,
    }

    #[test]
    fn each_item_counts_for_the_field_that_holds_it() {
        let sizes = |items: u8| {
            let inner = Part { table: (0..items).map(|key| (key, 0)).collect(), inner: None };
            sizes_of(&Part { inner: Some(Box::new(inner)), ..Part::default() })
        };
        let (few, more) = (sizes(0), sizes(2));
        let grown = more.iter().filter(|(path, size)| few[*path] < **size);
        assert_eq!(Vec::from_iter(grown.map(|(path, _)| path)), ["inner.table"]);
    }
}
