//! A name or a group that was given to a child lasts as long as the child.

use std::assert_matches;

use ordu::error::WriteError;
use ordu::test::Network;
use ordu::{Context, Node};
use serde::{Deserialize, Serialize};

use crate::harness::{idle, pass};

#[derive(Default, Serialize, Deserialize)]
struct Lobby;

#[ordu::child(kind = "lobby")]
impl Lobby {
    fn enter(&mut self, player: String) {
        assert!(!player.is_empty(), "the method fails on purpose");
    }

    async fn lock(&self, cx: &mut Context<Self>) {
        cx.node().registry().register("lock", &cx.handle()).await.unwrap();
    }

    fn lock_in_task(&self, cx: &mut Context<Self>) {
        let (node, own) = (cx.node().clone(), cx.handle());
        cx.spawn(async move { drop(node.registry().register("task-lock", &own).await.unwrap()) });
    }
}

const NAME: &str = "city/berlin";

fn lobby(node: &Node) -> LobbyHandle {
    node.supervisor().get::<Lobby>("eu")
}

/// Returns three nodes. The first one runs the lobby, which has a name and a group.
async fn cluster() -> (Network, [Node; 3]) {
    let network = Network::new();
    let mut nodes = network.cluster(["a", "b", "c"], |node| node.child::<Lobby>(())).await;
    let lobby = nodes[0].supervisor().ensure::<Lobby>("eu", ()).await.unwrap();
    nodes[0].registry().register(NAME, &lobby).await.unwrap();
    nodes[1].wait_converged().await.unwrap();
    nodes[1].groups().join("cities", &lobby).await.unwrap();
    nodes[0].wait_converged().await.unwrap();
    let process = lobby.as_handle().process_id().unwrap();
    nodes.sort_by_key(|node| node.id() != process.node());
    (network, nodes)
}

/// Returns whether `node` sees the name and the group with the current process of the lobby.
fn has_both(node: &Node) -> [bool; 2] {
    let process = lobby(node).as_handle().process_id().unwrap();
    let holder = node.registry().lookup(NAME);
    let members = node.groups().members("cities");
    [holder.is_some_and(|it| it.process == process), members.iter().any(|it| it.process == process)]
}

#[tokio::test(start_paused = true)]
async fn name_and_group_survive_a_panic_and_a_restart() {
    let (_network, [a, b, _c]) = cluster().await;
    lobby(&b).enter(String::new()).await.unwrap_err();
    let taken = b.registry().register(NAME, idle(&b).await).await;
    assert_matches!(taken, Err(WriteError::NameTaken { .. }));
    assert_eq!(b.registry().get::<Lobby>(NAME).enter("ann".into()).await, Ok(()));
    lobby(&a).as_handle().restart().await.unwrap();
    pass(1).await;
    assert_eq!(has_both(&b), [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn name_and_group_survive_one_crash_after_another() {
    let (_network, mut nodes) = cluster().await;
    for survivors in 1..3 {
        let process = lobby(&nodes[2]).as_handle().process_id().unwrap();
        nodes[survivors - 1..].sort_by_key(|node| node.id() != process.node());
        nodes[survivors - 1].abort().await;
        pass(20).await;
        assert_eq!(has_both(&nodes[2]), [true; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn name_that_a_process_takes_for_itself_ends_with_it() {
    let (_network, [a, _b, _c]) = cluster().await;
    lobby(&a).lock().await.unwrap();
    lobby(&a).lock_in_task().await.unwrap();
    pass(1).await;
    let locks = || ["lock", "task-lock"].map(|name| a.registry().lookup(name).is_some());
    assert_eq!(locks(), [true; 2]);
    lobby(&a).enter(String::new()).await.unwrap_err();
    pass(10).await;
    assert_eq!((locks(), has_both(&a)), ([false; 2], [true; 2]));
}

#[tokio::test(start_paused = true)]
async fn name_ends_with_its_child_and_does_not_pass_to_the_next_generation() {
    let (_network, [a, b, _c]) = cluster().await;
    lobby(&a).as_handle().terminate().await.unwrap();
    b.supervisor().ensure::<Lobby>("eu", ()).await.unwrap();
    pass(10).await;
    assert_eq!(has_both(&b), [false; 2]);
}

/// Either copy can be on the side that removes them, and either can win.
#[tokio::test(start_paused = true)]
async fn no_copy_undoes_a_removal() {
    for (cut, remover, writer) in [(2, 0, 2), (2, 2, 0), (1, 2, 2), (1, 2, 0), (1, 0, 2)] {
        let (network, nodes) = cluster().await;
        let all = Vec::from_iter(&nodes);
        network.partition(&all[..cut], &all[cut..]);
        pass(20).await;
        let node = &nodes[remover];
        node.registry().unregister(NAME, &lobby(node)).await.unwrap();
        node.groups().leave("cities", &lobby(node)).await.unwrap();
        lobby(&nodes[writer]).enter("ann".into()).await.unwrap();
        network.heal();
        pass(30).await;
        lobby(node).as_handle().restart().await.unwrap();
        pass(1).await;
        assert_eq!(nodes.each_ref().map(has_both), [[false; 2]; 3], "{cut}, {remover}, {writer}");
    }
}

/// The lobby is older than the new holder, so the rule would prefer its replacement.
#[tokio::test(start_paused = true)]
async fn inherited_name_wins_no_conflict() {
    let (network, [a, b, c]) = cluster().await;
    network.partition(&[&a, &b], &[&c]);
    pass(20).await;
    assert_eq!(has_both(&c), [true; 2]);
    a.registry().unregister(NAME, &lobby(&a)).await.unwrap();
    let next = idle(&a).await;
    a.registry().register(NAME, &next).await.unwrap();
    network.heal();
    for _ in 0..3_000 {
        assert_eq!(a.registry().lookup(NAME).unwrap().process, next);
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(c.registry().lookup(NAME).unwrap().process, next);
}

#[tokio::test(start_paused = true)]
async fn name_that_was_given_to_the_loser_stays_with_the_child() {
    let (network, [a, b, c]) = cluster().await;
    network.partition(&[&a, &b], &[&c]);
    pass(20).await;
    c.registry().register("city/paris", &lobby(&c)).await.unwrap();
    network.heal();
    pass(30).await;
    let process = lobby(&c).as_handle().process_id().unwrap();
    assert_eq!(c.registry().lookup("city/paris").unwrap().process, process);
    assert_eq!(has_both(&c), [true; 2]);
}

/// That is how a program keeps a name that would otherwise end with the process.
#[tokio::test(start_paused = true)]
async fn name_can_be_registered_again_after_a_restart() {
    let (_network, [a, _b, _c]) = cluster().await;
    lobby(&a).as_handle().restart().await.unwrap();
    a.registry().register(NAME, &lobby(&a)).await.unwrap();
    assert_eq!(has_both(&a), [true; 2]);
}
