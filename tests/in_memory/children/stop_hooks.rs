//! The stop hook runs at each orderly end, and in an order in which it can still save.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::error::{ChildError, LeaveError};
use ordu::test::Network;
use ordu::{ChildId, Context, Node, NodeBuilder, Restart, StopReason};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::harness::{pass, started};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    fn add(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Wish {
    Stop,
    /// The method goes on for longer than the grace period.
    TerminateSlowly,
    Fail,
    AwaitEnd(ChildId),
    AwaitRestart,
    AwaitLeave,
    AwaitDrain,
    AwaitEviction,
    Hang,
    Dawdle,
    StopSlowly,
}

#[derive(Default, Deserialize, Serialize)]
struct Session {
    wishes: u32,
}

#[ordu::child(kind = "session", env = Log)]
impl Session {
    async fn wish(&mut self, wish: Wish, cx: &mut Context<Self>) -> u32 {
        let (node, own) = (cx.node(), cx.handle());
        match wish {
            Wish::Stop => cx.stop(),
            Wish::TerminateSlowly => {
                cx.terminate();
                sleep(20 * SECOND).await;
            }
            Wish::Fail => cx.fail("on demand"),
            Wish::AwaitEnd(id) => drop(node.supervisor().child(id).terminate().await.unwrap()),
            Wish::AwaitRestart => {
                let result = own.as_handle().restart().await;
                assert!(matches!(result, Err(ChildError::Deferred { .. })), "{result:?}");
            }
            Wish::AwaitLeave => node.leave().await.unwrap(),
            Wish::AwaitDrain => node.admin().drain(node.id()).await.unwrap(),
            Wish::AwaitEviction => node.admin().evict(node.id()).await.unwrap(),
            Wish::Hang => pending().await,
            Wish::Dawdle => sleep(SECOND).await,
            Wish::StopSlowly => {
                sleep(SECOND).await;
                cx.stop();
            }
        }
        self.wishes += 1;
        self.wishes
    }

    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) {
        if cx.name().is_some_and(|name| name.as_bytes() == b"homesick") {
            cx.handle().as_handle().move_to(&ordu::NodeId::new("b").unwrap()).await.unwrap();
        }
    }

    async fn ask(&mut self, other: SessionHandle, wish: Wish) -> u32 {
        other.wish(wish).await.unwrap()
    }

    fn wishes(&self) -> u32 {
        self.wishes
    }

    #[ordu(stop)]
    async fn stop(&mut self, reason: StopReason, cx: &mut Context<Self>) {
        let name = cx.name().map(ToString::to_string).unwrap_or_default();
        match &*name {
            "stuck" => pending().await,
            "nested" => sleep(SECOND).await,
            _ => (),
        }
        cx.env().add(format!("{name} {reason:?} {}", self.wishes));
    }
}

async fn session(node: &Node, name: &str, parent: Option<&SessionHandle>) -> SessionHandle {
    let start = node.supervisor().ensure::<Session>(name, ()).restart(Restart::Transient);
    parent.map(id_of).into_iter().fold(start, |start, id| start.parent(id)).await.unwrap()
}

fn id_of(session: &SessionHandle) -> ChildId {
    session.as_handle().child_id().unwrap()
}

async fn one_node() -> (Node, Log) {
    let log = Log::default();
    (started(ordu::test::node().child::<Session>(log.clone())).await, log)
}

#[tokio::test(start_paused = true)]
async fn hook_runs_after_the_own_end_unless_that_is_a_failure() {
    let (node, log) = one_node().await;
    for (wish, expected) in [
        (Wish::Stop, &["ann Finished 1"][..]),
        (Wish::TerminateSlowly, &["ann Terminated 1"]),
        (Wish::Fail, &[]),
    ] {
        assert_eq!(session(&node, "ann", None).await.wish(wish).timeout(60 * SECOND).await, Ok(1));
        pass(1).await;
        assert_eq!(log.take(), expected);
        assert_eq!(node.supervisor().count(), usize::from(expected.is_empty()), "{wish:?}");
    }
    let spawned = node.spawn::<Session>(log.clone(), ()).await.unwrap();
    spawned.wish(Wish::Stop).await.unwrap();
    pass(1).await;
    assert_eq!(log.take(), [" Finished 1"]);
}

#[tokio::test(start_paused = true)]
async fn stuck_hook_does_not_undo_the_end() {
    let (node, _) = one_node().await;
    session(&node, "stuck", None).await.wish(Wish::Stop).await.unwrap();
    pass(6).await;
    assert_eq!(node.supervisor().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn nested_children_stop_before_a_parent_that_terminates_itself() {
    let (node, log) = one_node().await;
    let game = session(&node, "game", None).await;
    session(&node, "nested", Some(&game)).await;
    game.wish(Wish::TerminateSlowly).timeout(60 * SECOND).await.unwrap();
    pass(2).await;
    assert_eq!(log.take(), ["nested Terminated 0", "game Terminated 1"]);
}

#[tokio::test(start_paused = true)]
async fn method_does_not_wait_for_an_end_that_waits_for_it() {
    let (node, log) = one_node().await;
    let began = Instant::now();
    let ann = session(&node, "ann", None).await;
    assert_eq!(ann.wish(Wish::AwaitRestart).await, Ok(1));
    assert_eq!(ann.wish(Wish::AwaitEnd(id_of(&ann))).await, Ok(1));

    let game = session(&node, "game", None).await;
    let team = session(&node, "team", Some(&game)).await;
    let bob = session(&node, "bob", Some(&team)).await;
    assert_eq!(bob.wish(Wish::AwaitEnd(id_of(&game))).await, Ok(1));

    let (caller, judge) =
        (session(&node, "caller", None).await, session(&node, "judge", None).await);
    assert_eq!(caller.ask(judge, Wish::AwaitEnd(id_of(&caller))).await, Ok(1));
    assert!(began.elapsed() < SECOND);
    pass(1).await;
    let ends = ["ann Restarting 1", "ann Terminated 1", "bob Terminated 1", "team Terminated 0"];
    assert_eq!(log.take(), [&ends[..], &["game Terminated 0", "caller Terminated 0"]].concat());
}

#[tokio::test(start_paused = true)]
async fn method_waits_for_the_end_of_an_unrelated_child() {
    let (node, log) = one_node().await;
    let (ann, other) = (session(&node, "ann", None).await, session(&node, "nested", None).await);
    ann.wish(Wish::AwaitEnd(id_of(&other))).await.unwrap();
    assert_eq!(log.take(), ["nested Terminated 0"]);
}

#[tokio::test(start_paused = true)]
async fn method_that_empties_its_own_node_keeps_its_state() {
    for wish in [Wish::AwaitLeave, Wish::AwaitDrain, Wish::AwaitEviction] {
        let network = Network::new();
        let [a, b] = network.cluster(["a", "b"], |it| it.child::<Session>(Log::default())).await;
        let ann = session(&b, "ann", None).await;
        ann.as_handle().move_to(a.id()).await.unwrap();
        assert_eq!(ann.wish(wish).timeout(SECOND).await, Ok(1), "{wish:?}");
        pass(2).await;
        assert_eq!(ann.wishes().await, Ok(1));
        assert_eq!(ann.as_handle().process_id().unwrap().node(), b.id(), "{wish:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stuck_nested_child_does_not_extend_a_leave() {
    for names in [&["a"][..], &["a", "b"]] {
        let (network, log) = (Network::new(), Log::default());
        let node = |name| network.node(name).seeds(["a"]).child::<Session>(log.clone());
        let a = started(node("a")).await;
        let game = session(&a, "game", None).await;
        session(&a, "ann", Some(&game)).await.wish(Wish::Hang).send_at_most_once().await.unwrap();
        pass(1).await;
        for name in &names[1..] {
            started(node(name)).await;
        }
        let began = Instant::now();
        assert!(matches!(a.leave().await, Err(LeaveError::StateLost { .. })));
        assert!(began.elapsed() <= 30 * SECOND, "{:?}", began.elapsed());
        assert_eq!(log.take(), ["game Leaving 0"]);
    }
}

/// Returns a permanent child on `a` that is busy with `wish`.
async fn busy_session(network: &Network, wish: Wish) -> (SessionHandle, [Node; 2], Log) {
    let log = Log::default();
    let nodes = network.cluster(["a", "b"], |it| it.child::<Session>(log.clone())).await;
    let ann = nodes[1].supervisor().ensure::<Session>("ann", ()).await.unwrap();
    ann.as_handle().move_to(nodes[0].id()).await.unwrap();
    ann.wish(wish).deliver_at_most_once().await.unwrap();
    sleep(SECOND / 10).await;
    log.take();
    (ann, nodes, log)
}

#[tokio::test(start_paused = true)]
async fn hook_learns_of_a_termination_that_overtakes_a_move() {
    let network = Network::new();
    let (ann, [_a, b], log) = busy_session(&network, Wish::Dawdle).await;
    drop(tokio::join!(ann.as_handle().move_to(b.id()), async {
        sleep(SECOND / 2).await;
        ann.as_handle().terminate().await.unwrap();
    }));
    assert_eq!(log.take(), ["ann Terminated 1"]);
}

#[tokio::test(start_paused = true)]
async fn child_that_finishes_during_a_move_starts_from_its_arguments() {
    let network = Network::new();
    let (ann, [a, _b], log) = busy_session(&network, Wish::StopSlowly).await;
    assert_eq!(a.leave().await, Ok(()));
    assert_eq!((ann.wishes().await, log.take()), (Ok(0), vec!["ann Finished 1".into()]));
}

#[tokio::test(start_paused = true)]
async fn move_fails_as_soon_as_its_target_leaves() {
    let network = Network::new();
    let (ann, [_a, b], _) = busy_session(&network, Wish::Dawdle).await;
    let (moved, _) = tokio::join!(ann.as_handle().move_to(b.id()).timeout(2 * SECOND), async {
        sleep(SECOND / 2).await;
        b.leave().await
    });
    assert!(matches!(moved, Err(ChildError::UnknownNode { .. })), "{moved:?}");
}

#[tokio::test(start_paused = true)]
async fn start_does_not_wait_for_its_own_move() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |it| it.child::<Session>(Log::default())).await;
    let start = a.supervisor().ensure::<Session>("homesick", ()).timeout(SECOND);
    let child = start.await.unwrap();
    pass(2).await;
    assert_eq!(child.as_handle().process_id().unwrap().node(), b.id());
}

#[tokio::test(start_paused = true)]
async fn child_on_the_last_node_reads_its_mailbox_for_a_grace_period() {
    for (sent, read) in [(3, 3), (20, 6)] {
        let (node, log) = one_node().await;
        let ann = session(&node, "ann", None).await;
        for _ in 0..sent {
            ann.wish(Wish::Dawdle).send_at_most_once().await.unwrap();
        }
        sleep(SECOND / 2).await;
        drop(node.leave().await);
        assert_eq!(log.take(), [format!("ann Leaving {read}")]);
    }
}

#[derive(Default)]
struct Writer;

#[ordu::child(kind = "writer", env = Log, stateless)]
impl Writer {
    fn save(&self, line: String, cx: &mut Context<Self>) {
        cx.env().add(line);
    }
}

#[derive(Default)]
struct Player;

#[ordu::child(kind = "player", stateless)]
impl Player {
    #[ordu(stop)]
    async fn flush(&mut self, _reason: StopReason, cx: &mut Context<Self>) {
        sleep(SECOND).await;
        let writer = cx.node().supervisor().get::<Writer>("writer");
        writer.save(cx.name().unwrap().to_string()).await.ok();
    }
}

#[tokio::test(start_paused = true)]
async fn hooks_save_through_an_older_kind_when_all_nodes_leave() {
    let (network, log) = (Network::new(), Log::default());
    let kinds = |node: NodeBuilder| node.child::<Player>(()).child::<Writer>(log.clone());
    let nodes = network.cluster(["a", "b", "c"], kinds).await;
    nodes[0].supervisor().ensure::<Writer>("writer", ()).await.unwrap();
    for number in 0..60 {
        nodes[0].supervisor().ensure::<Player>(format!("player/{number}"), ()).await.unwrap();
    }
    for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to))) {
        network.hub().delay(from.id(), to.id(), SECOND / 100);
    }
    let began = Instant::now();
    let left = tokio::join!(nodes[0].leave(), nodes[1].leave(), nodes[2].leave());
    assert_eq!((left, log.take().len()), ((Ok(()), Ok(()), Ok(())), 60));
    assert!(began.elapsed() < 2 * SECOND, "the players stop at once: {:?}", began.elapsed());
}

/// The kind of the nested child is the older one, which would have its turn after the parent's.
#[tokio::test(start_paused = true)]
async fn nested_child_on_another_node_stops_before_its_parent_when_all_leave() {
    let (network, log) = (Network::new(), Log::default());
    let kinds = |node: NodeBuilder| node.child::<Session>(log.clone()).child::<Player>(());
    let [a, b] = network.cluster(["a", "b"], |node| kinds(node).child::<Writer>(log.clone())).await;
    a.supervisor().ensure::<Writer>("writer", ()).await.unwrap();
    a.supervisor().ensure::<Player>("first", ()).await.unwrap();
    let game = a.supervisor().ensure::<Session>("game", ()).needs_node(a.id().clone()).await;
    let bot = a.supervisor().ensure::<Player>("bot", ()).parent(id_of(&game.unwrap()));
    bot.needs_node(b.id().clone()).await.unwrap();
    drop(tokio::join!(a.leave(), b.leave()));
    assert_eq!(log.take(), ["bot", "game Leaving 0", "first"]);
}

#[tokio::test(start_paused = true)]
async fn deep_chain_of_nested_children_ends_from_the_bottom() {
    let (network, log) = (Network::new(), Log::default());
    let [a, ..] = network.cluster(["a", "b", "c"], |node| node.child::<Session>(log.clone())).await;
    let root = session(&a, "0", None).await;
    let mut parent = root.clone();
    for depth in 1..1_000 {
        parent = session(&a, &depth.to_string(), Some(&parent)).await;
    }
    a.wait_converged().await.unwrap();
    log.take();
    root.as_handle().terminate().timeout(60 * SECOND).await.unwrap();
    assert!(
        log.take().into_iter().eq((0..1_000).rev().map(|depth| format!("{depth} Terminated 0")))
    );
}
