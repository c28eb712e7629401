//! A store on several servers: messages arrive after their commits, and a sick server holds up only
//! its own shards.

use std::future::ready;
use std::time::Duration;

use futures_util::future::join_all;
use ordu::admin::copy_store;
use ordu::internal::store::Key;
use ordu::store::{Fault, MemoryStore, conformance};
use ordu::{EntityConfig, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::harness::{Rig, codes, pass, started};

const SERVERS: u32 = 4;
const SHARDS: u32 = 16;

#[derive(Default, Serialize, Deserialize)]
struct Tray {
    numbers: Vec<u32>,
}

#[ordu::entity(kind = "tray")]
impl Tray {
    fn put(&mut self, number: u32) {
        self.numbers.push(number);
    }

    fn forward(&mut self, to: String, number: u32, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>(to).put(number));
    }

    fn put_later(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("put", Duration::from_millis(500), cx.handle().put(7));
    }

    fn numbers(&self) -> Vec<u32> {
        self.numbers.clone()
    }
}

fn server_of(key: &str) -> u32 {
    Key::new(key).shard(SHARDS) % SERVERS
}

fn key_on(server: u32) -> String {
    (0..100).map(|key| format!("on {key}")).find(|key| server_of(key) == server).unwrap()
}

async fn cluster() -> (Rig, [Node; 2]) {
    let mut rig = Rig::with_shards(SHARDS);
    rig.store = MemoryStore::with_servers(SERVERS);
    rig.set_fault(Fault::Delay(Duration::from_millis(2)));
    let config = EntityConfig::new().max_concurrent_timers(20);
    let nodes = rig.store_pair(|builder| builder.entity_with::<Tray>((), config)).await;
    (rig, nodes)
}

#[tokio::test(start_paused = true)]
async fn memory_store_with_servers_conforms() {
    let store = MemoryStore::with_servers(SERVERS);
    conformance::check(&store, &store).await.unwrap();
    conformance::check_expected_rows(&store).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn late_message_needs_no_poll() {
    let (_rig, [a, _b]) = cluster().await;
    for server in 1..SERVERS {
        a.entity::<Tray>(key_on(0)).forward(key_on(server), 7).await.unwrap();
        sleep(Duration::from_millis(50)).await;
        assert_eq!(a.entity::<Tray>(key_on(server)).numbers().await, Ok(vec![7]));
    }
}

/// The calls that hang are more than the node admits when it is idle.
#[tokio::test(start_paused = true)]
async fn frozen_server_holds_up_only_its_own_shards() {
    let (rig, [a, b]) = cluster().await;
    assert_eq!([&a, &b].map(|node| node.stats().entities.shards), [8, 8]);
    let shards = a.supervisor_named("shards").unwrap().children();
    rig.store.freeze_servers([1]);
    let call = async |number: u32| {
        sleep(number * Duration::from_millis(2)).await;
        let key = (number % 200).to_string();
        let began = Instant::now();
        let result = a.entity::<Tray>(&key).put(number).await;
        assert_eq!(result.is_ok(), server_of(&key) != 1, "{result:?}");
        assert!(result.is_err() || began.elapsed() < Duration::from_secs(1), "call {number}");
    };
    join_all((0..4_000).map(&call)).await;
    for number in 0..3 {
        a.entity::<Tray>(key_on(0)).forward(key_on(1), number).await.unwrap();
    }
    assert_eq!(a.supervisor_named("shards").unwrap().children(), shards);
    for node in [&a, &b] {
        assert!(node.health().await.is_ready && codes(node).await.contains(&"store-degraded"));
    }

    rig.store.freeze_servers([]);
    pass(30).await;
    assert_eq!(b.entity::<Tray>(key_on(1)).numbers().await, Ok(vec![0, 1, 2]));
}

#[tokio::test(start_paused = true)]
async fn copy_has_the_messages_that_were_on_their_way() {
    let (rig, [a, b]) = cluster().await;
    rig.store.freeze_servers([1]);
    a.entity::<Tray>(key_on(0)).forward(key_on(1), 7).await.unwrap();
    a.abort().await;
    b.abort().await;
    pass(1).await;
    rig.store.freeze_servers([]);

    let target = Rig::with_shards(3);
    copy_store(&rig.store, &target.store, Some(3), |_| ready(())).await.unwrap();
    let node = started(target.store_node("a").entity::<Tray>(())).await;
    pass(5).await;
    assert_eq!(node.entity::<Tray>(key_on(1)).numbers().await, Ok(vec![7]));
}

#[tokio::test(start_paused = true)]
async fn frozen_server_stops_neither_the_timers_of_others_nor_a_start() {
    let (rig, [a, _b]) = cluster().await;
    let keys = Vec::from_iter((0..400).map(|key| key.to_string()));
    let armed =
        join_all(keys.iter().map(|key| a.entity::<Tray>(key).put_later().into_future())).await;
    assert!(armed.iter().all(Result::is_ok));
    rig.store.freeze_servers([0]);
    pass(5).await;
    for key in keys.iter().filter(|key| server_of(key) != 0) {
        assert_eq!(a.entity::<Tray>(key).numbers().await, Ok(vec![7]));
    }
    started(rig.store_node("c").entity::<Tray>(()).seeds(["a"])).await;
}

/// Placement prefers shards that share a server, so the state machine must learn where they are.
#[tokio::test]
async fn state_machine_learns_the_servers_of_the_shards() {
    let mut rig = Rig::with_shards(SHARDS);
    rig.store = MemoryStore::with_servers(SERVERS);
    let node = started(rig.store_node("a").entity::<Tray>(())).await;
    node.entity::<Tray>("any").put(1).await.unwrap();
    let state = ordu::internal::with_machine(&node.admin(), |machine| format!("{machine:?}")).await;
    let state = state.unwrap();
    let (_, affinities) = state.split_once("affinities: ").expect("the configuration is shown");
    assert!(!affinities.starts_with("[]"), "{state}");
}
