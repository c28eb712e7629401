//! An `ensure` that finds a known child skips the state machine, and still keeps all its promises.

use ordu::error::{RequestError, StartChildError};
use ordu::test::Network;
use ordu::{Context, Node, NodeBuilder, Restart};
use serde::{Deserialize, Serialize};

use crate::harness::{codes, node_id, pass};

#[derive(Deserialize, Serialize)]
struct Room(u32);

#[ordu::child(kind = "room")]
impl Room {
    fn new(seats: u32) -> Self {
        Self(seats)
    }

    fn seats(&self) -> u32 {
        self.0
    }

    fn close(&self, cx: &Context<Self>) {
        cx.stop();
    }
}

#[derive(Deserialize, Serialize)]
struct Hall(u32);

#[ordu::child(kind = "hall")]
impl Hall {
    fn new(seats: u32) -> Self {
        Self(seats)
    }
}

fn kinds(node: NodeBuilder) -> NodeBuilder {
    node.child::<Room>(()).child::<Hall>(())
}

async fn ensure(node: &Node, seats: u32) -> Result<RoomHandle, StartChildError> {
    node.supervisor().ensure::<Room>("room", seats).await
}

/// Returns a cluster whose room runs on `host`, and is well known to the first node.
async fn with_known_room(network: &Network, host: &str) -> [Node; 3] {
    let nodes = network.cluster(["a", "b", "c"], kinds).await;
    let room = nodes[0].supervisor().ensure::<Room>("room", 4).restart(Restart::Transient);
    room.await.unwrap().as_handle().move_to(&node_id(host)).await.unwrap();
    pass(2).await;
    for _ in 0..3 {
        let room = ensure(&nodes[0], 4).await.unwrap();
        assert_eq!((room.as_handle().was_replicated(), room.seats().await), (None, Ok(4)));
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn other_arguments_and_kinds_are_still_noticed() {
    for host in ["a", "b"] {
        let [a, _, c] = with_known_room(&Network::new(), host).await;
        let hall = a.supervisor().ensure::<Hall>("room", 4).await;
        assert!(matches!(hall, Err(StartChildError::OtherKind { .. })), "{hall:?}");
        let pinned = a.supervisor().ensure::<Room>("room", 4).pinned().await.unwrap();
        assert!(pinned.as_handle().has_other_args());

        c.supervisor().ensure::<Room>("room", 9).replace_args().await.unwrap();
        assert!(codes(&a).await.is_empty());
        assert!(ensure(&a, 4).await.unwrap().as_handle().has_other_args());
        assert_eq!(codes(&a).await, ["other-arguments"]);
        assert!(!ensure(&a, 9).await.unwrap().as_handle().has_other_args());
    }
}

#[tokio::test(start_paused = true)]
async fn ended_child_is_created_again() {
    for host in ["a", "b"] {
        let [a, ..] = with_known_room(&Network::new(), host).await;
        ensure(&a, 4).await.unwrap().as_handle().terminate().await.unwrap();
        let room = ensure(&a, 4).await.unwrap();
        assert_eq!((room.as_handle().was_replicated(), a.supervisor().count()), (Some(true), 1));
    }
    let [a, ..] = with_known_room(&Network::new(), "a").await;
    ensure(&a, 4).await.unwrap().close().await.unwrap();
    ensure(&a, 4).await.unwrap();
    pass(1).await;
    assert_eq!(a.supervisor().count(), 1, "the call after the finish has created a new room");
}

#[tokio::test(start_paused = true)]
async fn child_of_a_lost_node_is_awaited_and_has_a_new_token() {
    let network = Network::new();
    let [a, b, c] = with_known_room(&network, "b").await;
    let before = ensure(&a, 4).await.unwrap().as_handle().causal_token();
    b.abort().await;
    pass(10).await;
    let room = ensure(&a, 4).await.unwrap();
    assert_ne!(room.as_handle().causal_token(), before);
    c.wait_for(&room.as_handle().causal_token()).await.unwrap();
    assert_eq!(c.supervisor().lookup("room").unwrap().process, room.as_handle().process_id());
}

#[tokio::test(start_paused = true)]
async fn node_that_has_left_refuses() {
    let [a, ..] = with_known_room(&Network::new(), "b").await;
    a.leave().await.unwrap();
    assert_eq!(ensure(&a, 4).await.err(), Some(RequestError::NotReady.into()));
}
