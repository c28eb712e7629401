//! Nodes without entities, alone and in a cluster whose other members have some.

use std::any::Any;

use ordu_core::internal::services::{CLOCK_NUMBER, STORE_NUMBER};
use ordu_core::{CallFailure, wire};
use ordu_shards::ClockReading;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::entity::node_state::EntityStore;
use crate::entity::store::MemoryStore;
use crate::node::Node;
use crate::node::testing::SECOND;
use crate::test::Network;

#[derive(Default, Serialize, Deserialize)]
struct Meter(u64);

#[ordu::entity(kind = "meter")]
impl Meter {
    fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Every task of the layer works on its state, so a node without that state runs none of them.
fn has_layer(node: &Node) -> bool {
    (node.layer() as &dyn Any).is::<EntityStore>()
}

/// Returns a node without entities, and a member that runs some.
async fn mixed_cluster() -> (Node, Node) {
    let network = Network::new();
    let plain = network.node("a").start().await.unwrap();
    let host = network.node("b").seeds(["a"]).store(MemoryStore::new()).shards(2);
    let host = host.entity::<Meter>(()).start().await.unwrap();
    host.wait_ready().await.unwrap();
    sleep(5 * SECOND).await;
    (plain, host)
}

#[tokio::test(start_paused = true)]
async fn node_without_entities_starts_no_entity_task() {
    #[ordu::child]
    async fn idle() {
        std::future::pending().await
    }

    let builder = crate::test::node().child::<idle>(());
    let node = builder.start().await.unwrap();
    node.wait_ready().await.unwrap();
    node.supervisor().ensure::<idle>("child", ()).await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(node.health().await.problems, []);
    assert_eq!(node.stats().entities.shards, 0);
    node.leave().await.ok();

    assert!(!has_layer(&node));
    assert!(!node.retirement().is_completed());
}

#[tokio::test(start_paused = true)]
async fn node_without_entities_tells_its_time_and_refuses_requests_for_a_store() {
    let (plain, host) = mixed_cluster().await;
    let link = host.links().get(plain.id()).unwrap();
    let ask = async |number| {
        let mut call = link.call_node(number, &[], SECOND).unwrap().unwrap();
        (&mut call.result).await.unwrap()
    };

    let reading = plain.layer().answer_clock(&**plain.runtime());
    assert_eq!(reading, wire::encode(&ClockReading::new(plain.runtime().wall())));
    assert!(wire::decode::<ClockReading>(&ask(CLOCK_NUMBER).await.unwrap()).is_ok());
    assert_eq!(ask(STORE_NUMBER).await.err(), Some(CallFailure::NoProcess));
    assert_eq!(host.health().await.problems, []);
    assert!(!has_layer(&plain));
    assert!(plain.retirement().is_completed(), "it may outlive the last node with entities");
}

#[tokio::test(start_paused = true)]
async fn first_call_starts_the_tasks_of_a_node_without_a_store() {
    let (plain, _host) = mixed_cluster().await;
    assert_eq!(plain.entity::<Meter>("7").count().await, Ok(1));
    sleep(5 * SECOND).await;
    assert!(plain.entity_store().clock().is_settled());
    assert!(plain.is_in_service());
}
