//! Idempotency keys, and what leaves the store after a deletion.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{join_all, try_join_all};
use ordu::admin::copy_store;
use ordu::error::{NotRunCause, UnknownCause};
use ordu::store::{Fault, MemoryStore};
use ordu::{EntityConfig, EntityError, NodeBuilder, Position};

use crate::harness::{Rig, codes, pass, started};
use crate::rows::{Room, RoomHandle, SECOND, lone_room};

const RETENTION_S: u64 = 200;
const YEAR_MS: u64 = 365 * 86_400_000;

fn with_short_keys(builder: NodeBuilder) -> NodeBuilder {
    let config = EntityConfig::new().idempotency_retention(RETENTION_S as u32 * SECOND);
    builder.entity_with::<Room>((), config)
}

async fn post(room: &RoomHandle, key: usize) -> Result<Position, EntityError> {
    room.post("hello".into()).idempotency_key(format!("order-{key}")).await
}

#[tokio::test(start_paused = true)]
async fn keys_are_remembered_at_any_rate_and_add_nothing_to_the_record() {
    let (rig, node, room) = lone_room().await;
    rig.set_fault(Fault::Delay(SECOND / 1_000));
    let mut firsts = Vec::new();
    for batch in 0..6 {
        // Each key queues up twice.
        let keys = (0..500).map(|key| batch * 250 + key / 2);
        let replies = try_join_all(keys.map(|key| post(&room, key))).await.unwrap();
        assert!(replies.chunks(2).all(|pair| pair[0] == pair[1]));
        firsts.extend(replies.into_iter().step_by(2));
    }
    post(&room, 9_999).await.unwrap();
    assert!(rig.rows().await[0].1.bytes.len() < 300);

    node.abort().await;
    let room = started(rig.store_node("b").entity::<Room>(())).await.entity::<Room>("7");
    let again = try_join_all((0..1_000).map(|key| post(&room, key))).await.unwrap();
    assert!(again == firsts[..1_000]);
    assert_eq!(room.sizes().await, Ok((1_501, 0)));
    let reused = room.post("other".into()).idempotency_key("order-0").await;
    assert_eq!(reused, Err(EntityError::NotRun(NotRunCause::IdempotencyKeyReused)));
}

#[tokio::test(start_paused = true)]
async fn large_replies_of_many_keys_are_all_kept() {
    let (_rig, _node, room) = lone_room().await;
    let join = |key: usize| {
        let secret = key.to_string().repeat(400_000);
        room.join(key.to_string(), secret).idempotency_key(key.to_string()).into_future()
    };
    let firsts = try_join_all((0..5).map(join)).await.unwrap();
    assert!(try_join_all((0..5).map(join)).await.unwrap() == firsts);
}

#[tokio::test(start_paused = true)]
async fn key_lasts_its_time_through_restarts_whatever_the_clocks_show() {
    // The wrong clock is there as the key is written, or later, or all the time.
    for offsets in [[0, YEAR_MS, 0], [YEAR_MS, 0, YEAR_MS], [0, 0, YEAR_MS], [0, 0, 0]] {
        let rig = Rig::new();
        let mut first = None;
        for (name, offset) in ["a", "b", "c"].into_iter().zip(offsets) {
            let ahead = Arc::new(AtomicU64::new(0));
            let builder = rig.add_store(name, rig.node_at(name, name, Arc::clone(&ahead)));
            let node = started(with_short_keys(builder)).await;
            ahead.store(offset, Ordering::Relaxed);
            let room = node.entity::<Room>("7");
            let position = post(&room, 0).await.unwrap();
            assert_eq!(*first.get_or_insert(position), position, "{offsets:?}");
            pass(RETENTION_S / 3 - 1).await;
            assert_eq!(post(&room, 0).await, Ok(position), "{offsets:?}");
            // A clock that was ahead has set the time of the cleanup too late.
            if name == "c" && offsets.iter().all(|earlier| *earlier <= offset) {
                pass(RETENTION_S / 2).await;
                assert_ne!(post(&room, 0).await, Ok(position), "{offsets:?}: the key stays");
            }
            node.abort().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn steady_stream_of_keys_takes_bounded_room() {
    let rig = Rig::new();
    let node = started(with_short_keys(rig.store_node("a"))).await;
    let room = node.entity::<Room>("7");
    let keep = |key: u64| room.keep_last(0).idempotency_key(format!("key-{key}-")).into_future();
    for round in 0..20 {
        try_join_all((100 * round..100 * (round + 1)).map(keep)).await.unwrap();
        pass(RETENTION_S / 10 - 1).await;
        assert!(rig.stores_text(&format!("key-{}-", 100 * round.saturating_sub(9))).await);
        assert!(rig.rows().await.len() <= 1_601);
    }
    room.as_handle().delete().await.unwrap();
    pass(2 * RETENTION_S + 600).await;
    assert_eq!(rig.rows().await, []);
}

#[tokio::test(start_paused = true)]
async fn deletion_leaves_nothing_but_the_keys_and_a_repetition_has_no_effect() {
    let (rig, node, room) = lone_room().await;
    let join = || room.join("ann".into(), "secret".into()).idempotency_key("join");
    join().await.unwrap();
    room.post("secret".into()).await.unwrap();
    room.fill(3_500, 10).await.unwrap();
    let close = || room.close("secret".into()).idempotency_key("close");
    assert_eq!((close().await, close().await), (Ok("secret".into()), Ok("secret".into())));

    // A new life begins while the old rows go, and the node fails meanwhile.
    room.fill(2, 0).await.unwrap();
    node.abort().await;
    let node = started(rig.store_node("b").entity::<Room>(())).await;
    pass(1).await;
    assert_eq!(rig.rows().await.len(), 5);
    pass(61).await;
    assert!(!rig.stores_text("secret").await && !rig.stores_text("ann").await);

    let room = node.entity::<Room>("7");
    for repeated in [
        room.join("ann".into(), "secret".into()).idempotency_key("join").await,
        room.close("secret".into()).idempotency_key("close").await,
    ] {
        assert_matches!(repeated, Err(EntityError::Unknown(UnknownCause::ReplyLost { .. })));
    }
    assert_eq!((room.sizes().await, codes(&node).await), (Ok((2, 0)), vec![]));
}

#[tokio::test(start_paused = true)]
async fn replies_go_even_if_the_entity_is_deleted_again_and_again() {
    let (rig, _node, room) = lone_room().await;
    for round in 0..10 {
        room.close(format!("secret-{round}")).idempotency_key(format!("{round}")).await.unwrap();
        pass(30).await;
    }
    assert!(!rig.stores_text("secret-5").await);
    pass(120).await;
    assert!(!rig.stores_text("secret").await);
}

#[tokio::test(start_paused = true)]
async fn cleanup_of_a_large_entity_delays_no_call() {
    let (rig, node, room) = lone_room().await;
    room.fill(20_000, 0).await.unwrap();
    rig.set_fault(Fault::Delay(SECOND / 20));
    room.keep_last(1).await.unwrap();
    let rooms = [room, node.entity::<Room>("8")];
    while 100 < rig.rows().await.len() {
        let calls = rooms.iter().map(|room| room.fill(1, 0).timeout(SECOND / 2).into_future());
        assert!(join_all(calls).await.iter().all(Result::is_ok));
    }
}

#[tokio::test(start_paused = true)]
async fn copy_to_other_shards_keeps_entries_positions_and_keys() {
    let rig = Rig::new();
    let node = started(with_short_keys(rig.store_node("a"))).await;
    let first = post(&node.entity::<Room>("7"), 0).await.unwrap();
    node.entity::<Room>("7").fill(1_500, 0).await.unwrap();
    node.leave().await.unwrap();

    let target = MemoryStore::new();
    let copied = copy_store(&rig.store, &target, Some(3), tokio::time::sleep).await.unwrap();
    assert_eq!(copied.entities, 1);
    let node = started(with_short_keys(rig.node("b").store(target).shards(3))).await;
    let room = node.entity::<Room>("7");
    assert_eq!(room.read(first).await.unwrap().unwrap()[0].1, "2");
    pass(RETENTION_S - 5).await;
    assert_eq!(post(&room, 0).await, Ok(first));
    pass(RETENTION_S).await;
    assert_eq!(post(&room, 0).await.map(Position::number), Ok(1_502));
}
