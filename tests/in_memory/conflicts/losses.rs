//! Each loss of a state that a node can observe is reported.
//!
//! The page on the guarantees has tables of these losses. Each test causes one of them, and the
//! last one checks that the tables and the tests name the same reports.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt as _;
use ordu::config::{Mode, Quorum};
use ordu::inspect::{Events, StateLoss};
use ordu::test::Network;
use ordu::{Blob, Context, Event, Node, NodeBuilder, Restart, Supervisor, SupervisorConfig};
use serde::{Deserialize, Serialize};

use crate::harness::{Counter, pass};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Has no merge hook.
#[derive(Default, Serialize, Deserialize)]
struct Note {
    text: Blob,
    is_slow_to_stop: bool,
}

#[ordu::child(kind = "note")]
impl Note {
    fn grow(&mut self, bytes: usize) {
        self.text = vec![1; bytes].into();
    }

    async fn work(&mut self, seconds: u64, panics: bool) {
        pass(seconds).await;
        assert!(!panics, "the work fails on purpose");
    }

    fn slow_down(&mut self) {
        self.is_slow_to_stop = true;
    }

    fn finish(&self, cx: &mut Context<Self>) {
        cx.stop();
    }

    #[ordu(stop)]
    async fn stop(&self) {
        if self.is_slow_to_stop {
            pass(3_600).await;
        }
    }
}

/// Three nodes and one note, which runs on the first node.
struct Scene {
    network: Network,
    nodes: [Node; 3],
    note: NoteHandle,
    events: Vec<Events>,
}

impl Scene {
    async fn new(mode: Mode) -> Self {
        Self::with(mode, |node| node).await
    }

    async fn with(mode: Mode, configure: fn(NodeBuilder) -> NodeBuilder) -> Self {
        let network = Network::new();
        let describe = |node: NodeBuilder| {
            let node = node.child::<Note>(()).child::<Counter>(());
            let supervisor = match mode {
                Mode::Exclusive => SupervisorConfig::exclusive("notes"),
                Mode::Quorum(quorum) => SupervisorConfig::with_quorum("notes", quorum),
                Mode::Eventual | _ => return configure(node),
            };
            configure(node.supervisor(supervisor).voters(NAMES))
        };
        let mut nodes = network.cluster(NAMES, describe).await;
        let notes = Self::notes(&nodes[0]);
        let note = notes.ensure::<Note>("note", ()).restart(Restart::Transient).await.unwrap();
        let process = note.as_handle().process_id().unwrap();
        nodes.sort_by_key(|node| node.id() != process.node());
        pass(1).await;
        let note = Self::note_on(&nodes[0]);
        let events = nodes.iter().map(Node::events).collect();
        Self { network, nodes, note, events }
    }

    fn notes(node: &Node) -> Supervisor {
        node.supervisor_named("notes").unwrap_or_else(|_| node.supervisor())
    }

    fn note_on(node: &Node) -> NoteHandle {
        Self::notes(node).get::<Note>("note")
    }

    async fn isolate(&self) {
        let [home, near, far] = &self.nodes;
        self.network.partition(&[home], &[near, far]);
        pass(20).await;
    }

    async fn heal(&self) {
        self.network.heal();
        pass(20).await;
    }

    fn take_events(&mut self) -> Vec<Event> {
        let all = self.events.iter_mut();
        all.flat_map(|events| std::iter::from_fn(|| events.next().now_or_never()??.ok())).collect()
    }

    fn losses(&mut self) -> Vec<StateLoss> {
        let loss =
            |event| if let Event::StateLost { reason, .. } = event { Some(reason) } else { None };
        self.take_events().into_iter().filter_map(loss).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn failure_of_the_process() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.note.work(0, true).await.unwrap_err();
    pass(1).await;
    assert!(scene.take_events().iter().any(|event| matches!(event, Event::ChildFailed { .. })));
}

#[tokio::test(start_paused = true)]
async fn crash_of_the_node() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.nodes[0].abort().await;
    pass(10).await;
    assert!(scene.take_events().iter().any(|event| matches!(event, Event::MemberDown { .. })));
}

#[tokio::test(start_paused = true)]
async fn loser_that_is_busy_beyond_its_grace_period() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.isolate().await;
    Scene::note_on(&scene.nodes[1]).work(3_600, false).send_at_most_once().await.unwrap();
    scene.heal().await;
    assert_eq!(scene.losses(), [StateLoss::Failed]);
}

#[tokio::test(start_paused = true)]
async fn slow_stop_hook_in_a_move_loses_nothing() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.note.slow_down().await.unwrap();
    scene.nodes[0].leave().await.unwrap();
    assert_eq!(scene.losses(), []);
}

#[tokio::test(start_paused = true)]
async fn leave_with_an_oversized_state() {
    let limited = |node: NodeBuilder| node.configure(|it| it.tuning.handover_bytes_max = 1 << 20);
    let mut scene = Scene::with(Mode::Eventual, limited).await;
    scene.note.grow(1 << 20).await.unwrap();
    scene.nodes[0].leave().await.unwrap_err();
    assert_matches!(scene.losses()[..], [StateLoss::TooLarge { .. }]);
}

#[tokio::test(start_paused = true)]
async fn leave_with_a_busy_process() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.note.work(3_600, false).send_at_most_once().await.unwrap();
    pass(1).await;
    scene.nodes[0].leave().await.unwrap_err();
    assert_eq!(scene.losses(), [StateLoss::TimedOut]);
}

#[tokio::test(start_paused = true)]
async fn leave_of_the_last_node() {
    let mut scene = Scene::new(Mode::Eventual).await;
    for node in scene.nodes.iter().rev() {
        _ = node.leave().await;
    }
    assert_eq!(scene.losses(), [StateLoss::NoEligibleMember]);
}

#[tokio::test(start_paused = true)]
async fn conflict_without_a_merge_hook() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.isolate().await;
    scene.heal().await;
    assert_eq!(scene.losses(), [StateLoss::NotMerged]);
}

#[tokio::test(start_paused = true)]
async fn other_kind_under_the_same_name() {
    let mut scene = Scene::new(Mode::Eventual).await;
    scene.note.as_handle().terminate().await.unwrap();
    scene.isolate().await;
    let [home, near, _] = scene.nodes.each_ref().map(Node::supervisor);
    home.ensure::<Note>("both", ()).await.unwrap();
    near.ensure::<Counter>("both", ()).await.unwrap();
    scene.heal().await;
    assert_eq!(scene.losses(), [StateLoss::Superseded]);
}

#[tokio::test(start_paused = true)]
async fn lease_that_expires_during_a_writing_method() {
    let mut scene = Scene::new(Mode::Exclusive).await;
    scene.note.work(3_600, false).send_at_most_once().await.unwrap();
    scene.isolate().await;
    assert_eq!(scene.losses(), [StateLoss::Interrupted]);
}

#[tokio::test(start_paused = true)]
async fn eviction_without_a_handover() {
    let mut scene = Scene::new(Mode::Eventual).await;
    let [home, near, _] = &scene.nodes;
    near.admin().evict(home.id()).at_once().await.unwrap();
    pass(5).await;
    assert_eq!(scene.losses(), [StateLoss::Interrupted]);
}

#[tokio::test(start_paused = true)]
async fn spawned_process_of_a_forgotten_node() {
    let forgetful =
        |node: NodeBuilder| node.configure(|config| config.forget_after = Duration::from_secs(60));
    let mut scene = Scene::with(Mode::Eventual, forgetful).await;
    scene.note.as_handle().terminate().await.unwrap();
    let _spawned = scene.nodes[0].spawn::<Note>((), ()).await.unwrap();
    let _stateless = scene.nodes[0].groups().subscribe::<u64>("news").await.unwrap();
    scene.isolate().await;
    pass(120).await;
    scene.heal().await;
    assert_eq!(scene.losses(), [StateLoss::Interrupted]);
}

#[tokio::test(start_paused = true)]
async fn end_of_the_child_while_its_state_waits_in_a_minority() {
    let mut scene = Scene::new(Mode::Quorum(Quorum::Voters)).await;
    scene.isolate().await;
    Scene::note_on(&scene.nodes[1]).finish().await.unwrap();
    scene.heal().await;
    assert_eq!(scene.losses(), [StateLoss::ChildEnded]);
}

/// The node stops the note for a move, and is cut off before anybody has fetched the state.
#[tokio::test(start_paused = true)]
async fn move_that_a_later_lease_overtakes() {
    let mut scene = Scene::new(Mode::Exclusive).await;
    let home = scene.nodes[0].clone();
    scene.note.work(1, false).send_at_most_once().await.unwrap();
    let leave = tokio::spawn(home.leave().timeout(Duration::from_secs(120)).into_future());
    tokio::time::sleep(Duration::from_millis(500)).await;
    scene.isolate().await;
    scene.heal().await;
    leave.await.unwrap().unwrap_err();
    assert_eq!(scene.losses(), [StateLoss::LaterLease]);
}

#[test]
fn guide_and_tests_cover_each_reason() {
    // Serde lists all variants in its error for an unknown one.
    let error = serde_json::from_str::<StateLoss>("\"?\"").unwrap_err().to_string();
    let reasons = BTreeSet::from_iter(error.split('`').skip(3).step_by(2));
    assert!(reasons.contains("NotMerged"), "{error}");
    for reason in reasons {
        let guide = include_str!("../../../docs/src/guarantees.md");
        assert!(guide.contains(&format!("`{reason}`")), "guarantees.md lacks {reason}");
        let tests = include_str!("losses.rs");
        assert!(tests.contains(&format!("[StateLoss::{reason}")), "no test causes {reason}");
    }
}
