//! Placement and moves of children.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use ordu::config::{ConflictRule, Contender};
use ordu::error::StartChildError;
use ordu::inspect::DeletionReason;
use ordu::internal::admin::{Exclusion, MovePlan};
use ordu::placement::{
    Candidate, Choice, Placement, PlacementStrategy, Rebalance, Requirement, Weight,
};
use ordu::{Node, NodeBuilder};
use tokio::time::Instant;

use crate::harness::{Counter, CounterHandle, Rig, codes, node_id, pass, problems, started};

/// Chooses the node with the fewest children.
struct Idlest;

impl PlacementStrategy for Idlest {
    fn name(&self) -> &'static str {
        "idlest/1"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        choice.able().min_by_key(|candidate| candidate.children)
    }
}

/// Starts `count` children at once.
async fn start_all<S>(count: usize, start: impl Fn() -> S) -> Vec<CounterHandle>
where
    S: IntoFuture<Output = Result<CounterHandle, StartChildError>>,
{
    try_join_all((0..count).map(|_| start().into_future())).await.unwrap()
}

async fn children_per_node(children: &[CounterHandle]) -> BTreeMap<String, usize> {
    let mut children_per_node = BTreeMap::new();
    for child in children {
        *children_per_node.entry(child.host().await.unwrap()).or_default() += 1;
    }
    children_per_node
}

#[tokio::test(start_paused = true)]
async fn placement_respects_labels_and_max_children() {
    let configure = |name: &str, node: NodeBuilder| match name {
        "c" => node.label("zone", "south").max_children(2),
        _ => node.label("zone", "north"),
    };
    let [a, b, c] = Rig::new().nodes(configure).await;
    let start = || a.supervisor().start::<Counter>(());
    let south = || start().needs_label("zone", "south");
    let north =
        || start().needs(Requirement::NoLabel { key: "zone".into(), value: "south".into() });
    let (northern, southern) = tokio::join!(start_all(8, north), start_all(2, south));
    assert_eq!(children_per_node(&southern).await["c"], 2);
    assert_eq!(children_per_node(&northern).await.get("c"), None);

    let error = south().timeout(Duration::from_millis(300)).await.unwrap_err();
    let StartChildError::NoEligibleMember { child, members } = error else { panic!("{error}") };
    assert!(members.contains(&(node_id("c"), Exclusion::Full)), "{members:?}");
    assert!(c.members().iter().any(|member| member.node == *c.id() && member.full));
    assert!(a.supervisor().explain(child).await.is_err(), "a child without room is not kept");
    let error = start().needs_label("zone", "east").timeout(Duration::from_millis(300)).await;
    let Err(StartChildError::NoEligibleMember { child, .. }) = error else { panic!("it runs") };
    let explained = b.supervisor().explain(child).await.unwrap();
    assert_eq!((explained.owner, explained.candidates.len()), (None, 3));
    assert_eq!(start().needs_node(node_id("b")).await.unwrap().host().await.unwrap(), "b");
}

/// 200 children with random placement are started at once, and all of them run.
///
/// Covers B34, B39 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn built_in_and_custom_strategies_place_children() {
    let configure = |name: &str, node: NodeBuilder| match name {
        "c" => node.weight(Weight::new(512).unwrap()),
        _ => node.placement_strategy(Idlest),
    };
    let [a, b, c] = Rig::new().nodes(configure).await;
    let start = |placement| c.supervisor().start::<Counter>(()).placement(placement);
    let counts = children_per_node(&start_all(200, || start(Placement::Random)).await).await;
    assert!(counts.values().all(|count| 30 < *count) && counts.len() == 3, "{counts:?}");
    assert!(b.members().iter().any(|member| member.weight.points() == 512));

    let mut spread = Vec::new();
    for _ in 0..3 {
        spread.push(start(Placement::spread()).placement_key("copies").await.unwrap());
    }
    assert_eq!(children_per_node(&spread).await.len(), 3, "each copy runs on another node");

    let idlest = start(Placement::User("idlest/1".into())).await.unwrap();
    assert_ne!(idlest.host().await.unwrap(), "c");
    a.wait_converged().await.unwrap();
    let explained = a.supervisor().explain(idlest.as_handle().child_id().unwrap()).await.unwrap();
    assert_eq!(explained.strategy, "idlest/1");
    let without = explained.candidates.iter().find(|by| by.exclusion.is_some()).unwrap();
    assert_eq!((without.node.as_str(), &without.exclusion), ("c", &Some(Exclusion::Strategy)));
    assert_eq!(explained.candidates.iter().map(|by| by.children).sum::<usize>(), 203);
}

/// Children do not move while moves are paused. Explanations of a child include its earlier moves.
#[tokio::test(start_paused = true)]
async fn children_move_to_a_new_node_as_planned() {
    let rig = Rig::new();
    let rebalance = Rebalance::Active { stable_for: Duration::from_millis(200) };
    let node = |name| rig.node(name).child::<Counter>(()).rebalance(rebalance);
    let a = started(node("a")).await;
    let supervisor = a.supervisor();
    let staying = start_all(10, || supervisor.start::<Counter>(()).pinned()).await;
    let children = start_all(20, || supervisor.start::<Counter>(())).await;
    supervisor.pause_moves().await.unwrap();
    let b = started(node("b").seeds(["a"])).await;
    let plan = b.supervisor().plan_moves().await.unwrap();
    assert!(plan.paused && !plan.moves.is_empty(), "{plan:?}");
    pass(2).await;
    assert_eq!(children_per_node(&children).await["a"], 20);

    b.supervisor().resume_moves().await.unwrap();
    pass(2).await;
    assert_eq!(supervisor.plan_moves().await.unwrap(), MovePlan::default());
    assert_eq!(children_per_node(&staying).await["a"], 10);
    assert_eq!(children_per_node(&children).await["b"], plan.moves.len());
    assert_eq!(
        supervisor.plan_moves().without(node_id("b")).await.unwrap().moves.len(),
        plan.moves.len()
    );
    let explained = supervisor.explain(plan.moves[0].child).await.unwrap();
    let [passage] = explained.moves.as_slice() else { panic!("{explained:?}") };
    assert_eq!((passage.from.as_str(), passage.to.as_str()), ("a", "b"));
    assert_eq!((passage.cause, explained.preferred_node), (DeletionReason::Moved, None));
}

/// Panics while its flag is set.
struct Fragile(Arc<AtomicBool>);

impl PlacementStrategy for Fragile {
    fn name(&self) -> &'static str {
        "fragile/1"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        assert!(!self.0.load(Ordering::Relaxed), "no zone");
        choice.able().next()
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_strategy_fails_the_start_at_once_and_shows_in_health() {
    let panics = Arc::new(AtomicBool::new(true));
    let configure = |_: &str, node: NodeBuilder| node.placement_strategy(Fragile(panics.clone()));
    let [a, b] = Rig::new().nodes(configure).await;
    // Only `b` calls the strategy. The last request finds the child of the first one.
    for (node, name) in [(&a, "remote"), (&b, "local"), (&a, "remote")] {
        let began = Instant::now();
        let start = node.supervisor().ensure::<Counter>(name, ()).needs_node(node_id("b"));
        let error = start.placement(Placement::User("fragile/1".into())).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains("fragile/1") && text.contains("no zone"), "{text}");
        assert!(began.elapsed() < Duration::from_millis(100));
    }
    pass(90).await;
    assert_eq!(codes(&a).await, ["delayed"]);
    assert_eq!(codes(&b).await, ["panicked", "delayed"]);
    let text = problems(&b).await[0].to_string();
    assert!(text.contains("fragile/1") && text.contains("no zone"), "{text}");

    panics.store(false, Ordering::Relaxed);
    pass(61).await;
    assert_eq!(a.supervisor().get::<Counter>("remote").add(1).await, Ok(1));
    assert_eq!([problems(&a).await, problems(&b).await], [[], []]);
}

/// Panics as a conflict rule, and when a child may have to move.
struct Undecided;

impl PlacementStrategy for Undecided {
    fn name(&self) -> &'static str {
        "undecided/1"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        choice.able().next()
    }

    fn keeps(&self, _: &Choice<'_>, _: &Candidate<'_>) -> bool {
        panic!("no idea")
    }
}

impl ConflictRule for Undecided {
    fn name(&self) -> &'static str {
        "undecided/1"
    }

    fn compare(&self, _: &Contender<'_>, _: &Contender<'_>) -> std::cmp::Ordering {
        panic!("no idea")
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_strategy_moves_no_child_and_shows_in_health() {
    let [a, _b] = Rig::new().nodes(|_, node| node.placement_strategy(Undecided)).await;
    let supervisor = a.supervisor();
    supervisor.start::<Counter>(()).placement(Placement::User("undecided/1".into())).await.unwrap();
    assert_eq!(supervisor.plan_moves().await.unwrap().moves, []);
    assert_eq!(codes(&a).await, ["panicked"]);
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_conflict_rule_leaves_one_process_and_shows_in_health() {
    let [a, b] = Rig::new().nodes(|_, node| node.conflict_rule(Undecided)).await;
    let ensure = |node: &Node, precedence: &str| {
        let start = node.supervisor().ensure::<Counter>("cart", ());
        start.needs_node(node.id().clone()).precedence(precedence).into_future()
    };
    let handles = try_join_all([ensure(&a, "a"), ensure(&b, "b")]).await.unwrap();
    a.wait_converged().await.unwrap();
    assert_eq!(handles[0].as_handle().process_id(), handles[1].as_handle().process_id());
    assert_eq!(codes(&a).await, ["panicked"]);
    assert!(problems(&a).await[0].to_string().contains("conflict rule \"undecided/1\""));
}
