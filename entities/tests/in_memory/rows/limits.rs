//! The cost of a write, and what happens just beyond each limit.

use std::assert_matches;
use std::time::Duration;

use futures_util::FutureExt;
use ordu::error::RollbackCause;
use ordu::internal::inspect::Problem;
use ordu::{EntityError, Log, Map, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, codes, problems, started};
use crate::rows::{Room, lone_room};

fn cause<T: std::fmt::Debug>(result: Result<T, EntityError>) -> RollbackCause {
    match result {
        Err(EntityError::RolledBack { cause, .. }) => cause,
        other => panic!("the turn was not discarded: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn wake_and_append_cost_the_same_at_any_size() {
    let (rig, node, room) = lone_room().await;
    room.fill(10_000, 100).await.unwrap();
    node.leave().await.unwrap();
    let before = rig.rows().await;

    let node = started(rig.store_node("b").entity::<Room>(())).await;
    // The shard polls for messages at each full second, and the node beats at each half.
    tokio::time::sleep(Duration::from_millis(1_250)).await;
    let operations = rig.operations();
    node.entity::<Room>("7").post("one more".into()).await.unwrap();
    assert_eq!(rig.operations() - operations, 2, "one read and one commit");
    let after = rig.rows().await;
    assert!(after[1..=10_000] == before[1..] && after.len() == 10_002);
    assert!(after[0].1.bytes.len() < 350);
}

#[tokio::test(start_paused = true)]
async fn turn_beyond_a_limit_is_discarded_with_the_remedy() {
    let (_rig, _node, room) = lone_room().await;
    let limit = 2 << 20;
    // The encoding of a long text adds five bytes.
    room.fill(3, limit - 5).await.unwrap();
    let too_large = cause(room.fill(1, limit - 4).await);
    assert_eq!(too_large, RollbackCause::EntryTooLarge { bytes: limit + 1, limit });

    let too_much = cause(room.fill(4, limit - 5).await);
    assert_matches!(too_much, RollbackCause::WritesTooLarge { limit: 8_388_608, .. });
    assert!(too_much.to_string().ends_with("spread the work over several turns"));

    room.join("x".repeat(888), String::new()).await.unwrap();
    let too_long = cause(room.join("x".repeat(889), String::new()).await);
    assert_eq!(too_long, RollbackCause::KeyTooLong { bytes: 1_009, limit: 1_000 });
    assert_eq!(room.sizes().await, Ok((3, 1)));

    let mut subscriber = room.messages();
    for _ in 0..3 {
        assert_eq!(subscriber.next().await.unwrap().unwrap().1.len(), limit - 5);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    text: String,
    nested: Map<u8, Log<u8>>,
    log: Log<u8>,
    twin: Option<Log<u8>>,
    #[serde(skip)]
    aside: Log<u8>,
}

#[ordu::entity(kind = "page")]
impl Page {
    fn resize(&mut self, bytes: usize) {
        self.text = "x".repeat(bytes);
    }

    fn append(&mut self) -> u64 {
        self.log.append(1).number()
    }

    async fn nest(&mut self) {
        self.nested.insert(1, Log::from_iter([1])).await;
    }

    fn give_away(&mut self) -> Log<u8> {
        std::mem::take(&mut self.log)
    }

    fn send_away(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>("other").adopt(std::mem::take(&mut self.log)));
    }

    fn adopt(&mut self, log: Log<u8>) {
        self.log = log;
    }

    fn double(&mut self) {
        self.twin = Some(self.log.for_downgrade());
    }

    fn swap(&mut self) {
        std::mem::swap(&mut self.log, &mut self.aside);
    }
}

#[tokio::test(start_paused = true)]
async fn health_names_an_entity_that_nears_its_limit() {
    let node = started(Rig::new().store_node("a").entity::<Page>(())).await;
    let page = node.entity::<Page>("7");
    page.resize(1_500_000).await.unwrap();
    assert_eq!(codes(&node).await, [""; 0]);
    page.resize(1_600_000).await.unwrap();
    let problems = problems(&node).await;
    assert_matches!(&problems[..], [Problem::EntityNearLimit { kind, .. }] if kind == "page");
    assert!(problems[0].to_string().starts_with("entity 7 of kind \"page\" has 1600"));
    assert!(cause(page.resize(2 << 20).await).to_string().ends_with("into a `Map` or a `Log`"));
    page.resize(0).await.unwrap();
    assert_eq!(codes(&node).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn collection_cannot_leave_its_state_or_be_there_twice() {
    let page = ordu::test::entity_with::<Page>((), ordu::EntityConfig::new()).await;
    page.append().await.unwrap();
    assert!(cause(page.nest().await).to_string().contains("cannot be passed out"));
    assert!(cause(page.give_away().await).to_string().contains("cannot be passed out"));
    assert!(cause(page.send_away().await).to_string().contains("cannot be passed out"));
    assert!(cause(page.double().await).to_string().contains("twice"));
    assert_eq!(page.append().await, Ok(2));

    // The first swap drops the rows.
    page.swap().await.unwrap();
    assert!(cause(page.swap().await).to_string().contains("stored state does not have"));
}

#[test]
fn new_collections_work_without_a_node_but_only_an_entity_stores_them() {
    let mut room = Room::default();
    room.fill(3, 0);
    room.join("ann".into(), "hello".into()).now_or_never().unwrap();
    assert_eq!(room.messages.latest(1).now_or_never().unwrap()[0].1, "3");
    assert_eq!(room.members.get("ann").now_or_never().unwrap().as_deref(), Some("hello"));
    assert!(serde_json::to_string(&room).unwrap_err().to_string().contains("only an entity"));
}
