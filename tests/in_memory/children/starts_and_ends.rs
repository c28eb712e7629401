//! Starts, restarts, ends and quarantines of children.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use ordu::config::Budget;
use ordu::error::{CallFailure, ChildError, StartChildError};
use ordu::inspect::Quarantined;
use ordu::{CallError, Context, Event, Node, NodeBuilder, Restart, StartError, StartReason};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::harness::{Counter, Rig, pass};

/// What a [`Starter`] does in its start function.
#[derive(Serialize, Deserialize)]
enum Plan {
    Ignore,
    Refuse,
    Crash,
    /// Starts this number of nested counters, or finds the existing ones.
    Nest(usize),
}

struct Starter;

#[ordu::child(kind = "starter", stateless)]
impl Starter {
    fn new(plan: Plan, cx: &mut Context<Self>) -> Result<Self, StartError> {
        let own = cx.child_id().unwrap();
        let supervisor = cx.node().supervisor();
        match plan {
            Plan::Ignore => return Err(StartError::ignore()),
            Plan::Refuse => return Err(StartError::new("no room")),
            Plan::Crash => cx.spawn(async { panic!("on purpose") }),
            Plan::Nest(count) => cx.spawn(async move {
                for number in 0..count {
                    let nested = supervisor.ensure::<Counter>(format!("{own}/{number}"), ());
                    nested.parent(own).await.unwrap();
                }
            }),
        }
        Ok(Self)
    }
}

async fn nodes<const N: usize>() -> [Node; N] {
    Rig::new().nodes(|_, node| node.child::<Starter>(()).supervisor("other")).await
}

#[tokio::test(start_paused = true)]
async fn refused_start_leaves_no_child() {
    #[ordu::child]
    async fn gost() {}

    let [a] = nodes().await;
    let supervisor = a.supervisor();
    let began = Instant::now();
    let unknown = StartChildError::UnknownKind { kind: "gost".into() };
    assert_eq!(supervisor.start::<gost>(()).await.unwrap_err(), unknown);
    assert_eq!(supervisor.ensure::<gost>("g", ()).await.unwrap_err(), unknown);
    assert!(began.elapsed() < Duration::from_secs(1));
    let error = async |plan| supervisor.start::<Starter>(plan).await.unwrap_err();
    assert_eq!(error(Plan::Ignore).await, StartChildError::Ignored);
    assert_eq!(supervisor.count(), 0);
    assert_eq!(error(Plan::Refuse).await, StartChildError::Failed { reason: "no room".into() });
}

#[tokio::test(start_paused = true)]
async fn ensure_returns_the_existing_child() {
    let [a, b, c] = nodes().await;
    let cart = a.supervisor().ensure::<Counter>("cart", ()).await.unwrap();
    assert_eq!(cart.as_handle().was_replicated(), Some(true), "this call started the child");
    for (total, node) in (1..).zip([&a, &b, &c]) {
        let found = node.supervisor().ensure::<Counter>("cart", ()).await.unwrap();
        assert_eq!(
            (found.as_handle().child_id(), found.as_handle().process_id()),
            (cart.as_handle().child_id(), cart.as_handle().process_id())
        );
        assert_eq!((found.as_handle().was_replicated(), found.add(1).await), (None, Ok(total)));
    }
    // The name is free in another supervisor.
    let other = c.supervisor_named("other").unwrap().ensure::<Counter>("cart", ()).await.unwrap();
    assert_eq!(other.add(0).await, Ok(0));

    let child = cart.as_handle().child_id().unwrap();
    let kind = "counter".into();
    let expected = "starter".into();
    let found = b.supervisor().ensure::<Starter>("cart", Plan::Nest(0)).await;
    assert_eq!(found.unwrap_err(), StartChildError::OtherKind { child, kind, expected });
}

/// The handle of a child remains valid after a restart, but the id of its old process does not.
///
/// Covers B139 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn panicked_child_restarts_but_finished_child_does_not() {
    let [a] = nodes().await;
    let supervisor = a.supervisor();
    let mut events = a.events();
    let child = supervisor.start::<Counter>(()).restart(Restart::Transient).await.unwrap();
    let first = child.as_handle().process_id().unwrap();
    assert_eq!(child.panic().await, Err(CallFailure::Ended.at(first.clone())));
    pass(2).await;
    assert_eq!(child.start_reason().await, Ok(StartReason::Restarted));
    let failed = events.next().await.unwrap().unwrap();
    let Event::ChildFailed { reason, .. } = &failed else { panic!("{failed:?}") };
    assert_eq!(reason, "it panicked: on demand");
    assert_eq!(a.handle::<Counter>(&first).add(0).await, Err(CallFailure::NoProcess.at(first)));

    child.finish().await.unwrap();
    pass(2).await;
    assert_eq!(supervisor.children(), []);
}

/// A process that does not stop by itself is stopped by force.
///
/// Covers B136 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn handle_follows_its_child_until_it_ends() {
    let [a, b] = nodes().await;
    let start = a.supervisor().start::<Counter>(());
    let child = start.grace(Duration::from_millis(200)).await.unwrap();
    for node in [&a, &b] {
        let before = child.as_handle().process_id().unwrap();
        assert_eq!(child.add(1).await, Ok(1));
        let after = node.handle::<Counter>(&child).as_handle().restart().await.unwrap();
        a.wait_converged().await.unwrap();
        assert_ne!(after, before);
        assert_eq!(child.as_handle().process_id(), Some(after));
    }

    let timeout = Duration::from_millis(300);
    let began = Instant::now();
    assert_eq!(child.hang().timeout(timeout).await, Err(CallError::TimedOut { timeout }));
    assert!(timeout <= began.elapsed());
    child.as_handle().terminate().await.unwrap();
    assert_eq!(
        (child.as_handle().process_id(), child.add(1).await),
        (None, Err(CallError::NotFound))
    );
}

#[tokio::test(start_paused = true)]
async fn repeatedly_crashing_child_is_quarantined_and_released() {
    let [_a, b, _c] = nodes().await;
    let supervisor = b.supervisor();
    let only_quarantined = async || {
        pass(10).await;
        <[Quarantined; 1]>::try_from(supervisor.quarantined().await.unwrap()).unwrap()
    };
    let budget = Budget { failures: 2, within: Duration::from_secs(10), nodes: 2 };
    let poison = supervisor.ensure::<Starter>("poison", Plan::Crash).budget(budget).await.unwrap();
    let id = poison.as_handle().child_id().unwrap();
    let [quarantined] = only_quarantined().await;
    assert_eq!((quarantined.child, quarantined.given_up.len()), (id, 2));
    let reason = "a task of the process panicked: on purpose";
    assert!(quarantined.given_up.iter().all(|by| by.reason == reason), "{quarantined:?}");
    assert_eq!(quarantined.name.unwrap().as_bytes(), b"poison");

    assert_eq!(supervisor.child(id).restart().await, Err(ChildError::Quarantined { child: id }));
    let found = supervisor.ensure::<Starter>("poison", Plan::Nest(0)).await;
    assert_matches!(found, Err(StartChildError::Quarantined { .. }));
    let taken = supervisor.ensure::<Counter>("poison", ()).await.unwrap_err();
    assert_matches!(taken, StartChildError::OtherKind { .. });

    // After its release the child is started again, keeps crashing, and returns to quarantine.
    supervisor.release(id).await.unwrap();
    assert_eq!(supervisor.quarantined().await.unwrap(), []);
    assert_eq!(only_quarantined().await[0].child, id);
    supervisor.child(id).terminate().await.unwrap();
    assert_eq!(supervisor.quarantined().await.unwrap(), []);
    pass(10).await;
    assert_eq!(supervisor.release(id).await.unwrap_err(), ChildError::Unknown { child: id });
}

/// Nested children restart when they end. The next process of their parent finds them again.
///
/// Covers B24 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn nested_children_end_with_their_parent() {
    let [a, b] = nodes().await;
    let supervisor = a.supervisor();
    let team = supervisor.start::<Starter>(Plan::Nest(4)).await.unwrap();
    let id = team.as_handle().child_id().unwrap();
    let running = async || {
        pass(2).await;
        let nested = b.supervisor().children_of(id).into_iter();
        Vec::from_iter(nested.filter(|child| child.process.is_some()).map(|child| child.id))
    };
    let workers = running().await;
    assert_eq!(workers.len(), 4);
    a.handle::<Counter>(&supervisor.child(workers[0])).finish().await.unwrap();
    assert_eq!(running().await, workers);
    team.as_handle().restart().await.unwrap();
    assert_eq!(running().await, workers);

    b.supervisor().child(id).terminate().await.unwrap();
    assert_eq!(running().await, []);
    let late = supervisor.start::<Counter>(()).restart(Restart::Transient).parent(id).await;
    assert_eq!(late.unwrap_err(), StartChildError::NoParent { parent: id });
}

#[ordu::child]
async fn finishes() {}

#[ordu::child]
async fn fails() -> Result<(), &'static str> {
    Err("no luck")
}

/// Waits in its first run, and ends at once in later ones.
#[ordu::child]
async fn second_run(cx: Context) {
    if cx.start_reason() == StartReason::Fresh {
        cx.stopped().await;
    }
}

async fn nodes_with_short_tasks() -> [Node; 2] {
    let configure = |_: &str, node: NodeBuilder| {
        node.child::<finishes>(()).child::<fails>(()).child::<second_run>(())
    };
    Rig::new().nodes(configure).await
}

#[tokio::test(start_paused = true)]
async fn two_hundred_short_tasks_start() {
    let [a, _b] = nodes_with_short_tasks().await;
    let supervisor = a.supervisor();
    let start = |_| supervisor.start::<finishes>(()).restart(Restart::Transient).into_future();
    let results = join_all((0..200).map(start)).await;
    assert_eq!(results.iter().filter(|result| result.is_err()).count(), 0);
    a.wait_converged().await.unwrap();
    assert_eq!(supervisor.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn start_succeeds_however_soon_the_process_ends() {
    let [a, b] = nodes_with_short_tasks().await;
    let supervisor = a.supervisor();
    let mut errors = Vec::new();
    for restart in [Restart::Temporary, Restart::Transient, Restart::Permanent] {
        for kind in ["finishes", "fails"] {
            for host in [a.id(), b.id()] {
                let case = format!("{restart:?}/{kind}/{host}");
                for name in [Some(case.as_str()), None] {
                    let start = ordu::internal::start_kind(&supervisor, name, kind).pinned();
                    if let Err(error) = start.restart(restart).needs_node(host.clone()).await {
                        errors.push(format!("{case}: {error}"));
                    }
                }
            }
        }
    }
    assert!(errors.is_empty(), "{errors:#?}");
}

#[tokio::test(start_paused = true)]
async fn restart_succeeds_however_soon_the_new_process_ends() {
    let [a, b] = nodes_with_short_tasks().await;
    for restart in [Restart::Transient, Restart::Permanent] {
        for host in [a.id(), b.id()] {
            let start = a.supervisor().start::<second_run>(());
            let child = start.restart(restart).needs_node(host.clone()).await.unwrap();
            let first = child.process_id().unwrap();
            assert_ne!(child.restart().await.unwrap(), first);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn workers_return_when_an_outage_has_passed() {
    #[ordu::child(env = tokio::sync::watch::Receiver<bool>)]
    async fn worker(cx: Context<Self>) -> Result<(), &'static str> {
        cx.env().clone().wait_for(|is_down| *is_down).await.ok();
        Err("the database is down")
    }

    let second = Duration::from_secs(1);
    let (set_outage, outage) = tokio::sync::watch::channel(false);
    let network = ordu::test::Network::new();
    let nodes = network.cluster(["a", "b", "c"], |node| node.child::<worker>(outage.clone())).await;
    let workers = nodes[0].supervisor();
    for name in 0..30 {
        workers.ensure::<worker>(name.to_string(), ()).await.unwrap();
    }
    for duration in [20 * second, 200 * second] {
        set_outage.send_replace(true);
        tokio::time::sleep(duration).await;
        assert_eq!(nodes[0].health().await.problems[0].code(), "failing");
        set_outage.send_replace(false);
        // The backoff is capped at 30 s, plus its jitter.
        tokio::time::sleep(40 * second).await;
        assert_eq!(workers.children().iter().filter(|child| child.process.is_some()).count(), 30);
        tokio::time::sleep(30 * second).await;
        assert_eq!(nodes[0].health().await.problems, []);
    }
}

struct Table {
    number: u32,
    title: String,
}

#[ordu::child(kind = "table", stateless)]
impl Table {
    fn new(number: u32, title: String) -> Self {
        Self { number, title }
    }

    fn sign(&self) -> String {
        format!("{}: {}", self.number, self.title)
    }
}

#[tokio::test(start_paused = true)]
async fn several_parameters_of_new_are_passed_as_a_tuple() {
    let node = ordu::test::Network::new().node("a").child::<Table>(()).start().await.unwrap();
    let table = node.supervisor().ensure::<Table>("7", (7, "poker".to_owned())).await.unwrap();
    assert_eq!(table.sign().await.unwrap(), "7: poker");
}
