//! Followers of logs.

use std::assert_matches;

use futures_util::FutureExt;
use futures_util::future::join_all;
use ordu::collections::PositionError;
use ordu::config::Role;
use ordu::error::{NotRunCause, RequestError, UnknownCause};
use ordu::internal::store::{Commit, Shard};
use ordu::store::{Fault, Store};
use ordu::{EntityError, LogSubscriber, Node, Position, SubscribeError};
use tokio::time::{Instant, timeout};

use crate::harness::{Rig, cluster, codes, pass, started};
use crate::rows::{Room, SECOND, lone_room, numbered};

/// Takes the messages of [`Room::fill`] with these numbers.
async fn expect(subscriber: &mut LogSubscriber<String>, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        let next = timeout(20 * SECOND, subscriber.next()).await.expect("the entry comes");
        let (position, message) = next.unwrap().unwrap();
        assert_eq!((position.number(), message.parse()), (number, Ok(number)));
    }
}

async fn expect_silence(subscriber: &mut LogSubscriber<String>, seconds: u32) {
    assert_eq!(timeout(seconds * SECOND, subscriber.next()).await.ok(), None);
}

async fn expect_end(subscriber: &mut LogSubscriber<String>, error: impl Into<SubscribeError>) {
    assert_eq!(timeout(SECOND, subscriber.next()).await, Ok(Some(Err(error.into()))));
    assert_eq!(subscriber.next().await, None);
}

async fn client(rig: &Rig) -> Node {
    started(rig.node("client").role(Role::Client).seeds(["a"])).await
}

#[tokio::test(start_paused = true)]
async fn stored_entries_come_first_and_then_live_ones_without_a_delay() {
    let (rig, _node, room) = lone_room().await;
    let client = client(&rig).await;
    let mut early = client.entity::<Room>("7").messages();
    expect_silence(&mut early, 100).await;
    assert_eq!(room.as_handle().exists().await, Ok(false));

    let middle = room.fill(2_500, 300).await.unwrap();
    let mut late = client.entity::<Room>("7").messages().after(middle.to_string().parse().ok());
    expect(&mut early, 1..=2_500).await;
    expect_silence(&mut late, 7).await;
    for number in 2_501..2_510 {
        room.post_and_fail("never".into()).await.unwrap_err();
        let began = Instant::now();
        room.post(numbered(number, 0)).await.unwrap();
        expect(&mut early, [number]).await;
        expect(&mut late, [number]).await;
        assert!(began.elapsed() < SECOND / 10);
    }
}

#[tokio::test(start_paused = true)]
async fn subscriber_sees_no_entry_before_its_commit_and_reports_an_outage() {
    let (rig, _node, room) = lone_room().await;
    room.fill(1, 0).await.unwrap();
    let mut subscriber = room.messages();
    expect(&mut subscriber, [1]).await;
    rig.set_fault(Fault::Refuse);
    room.fill(1, 0).await.unwrap_err();
    let error = subscriber.next().await.unwrap().unwrap_err();
    assert!(
        matches!(
            error,
            SubscribeError::Call(EntityError::Unknown(UnknownCause::StoreUnavailable { .. }))
        ),
        "{error}"
    );

    rig.set_fault(None);
    room.fill(1, 0).timeout(30 * SECOND).await.unwrap();
    expect(&mut subscriber, [2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn lost_reply_fails_only_the_subscribers_that_have_waited_for_it() {
    let (rig, node, room) = lone_room().await;
    let client = client(&rig).await;
    room.fill(1, 0).await.unwrap();
    let mut early = client.entity::<Room>("7").messages();
    expect(&mut early, [1]).await;
    expect_silence(&mut early, 1).await;
    rig.hub().cut_one_way(node.id(), client.id());
    room.fill(1, 0).await.unwrap();
    tokio::time::sleep(SECOND / 10).await;
    rig.hub().heal();
    pass(20).await;

    let mut late = client.entity::<Room>("7").messages();
    expect(&mut late, [1, 2]).await;
    let (failed, ()) = tokio::join!(early.next(), expect_silence(&mut late, 15));
    assert_matches!(
        failed,
        Some(Err(SubscribeError::Call(EntityError::Unknown(UnknownCause::TimedOut { .. }))))
    );
    room.fill(1, 0).await.unwrap();
    expect(&mut early, [2, 3]).await;
    expect(&mut late, [3]).await;
}

#[tokio::test(start_paused = true)]
async fn subscribers_continue_through_leaves_and_crashes_and_delay_no_leave() {
    let rig = Rig::new();
    let nodes: [Node; 3] =
        cluster(|name| rig.store_node(name).entity::<Room>(()).max_awake_bytes(0)).await;
    let client = client(&rig).await;
    let room = client.entity::<Room>("7");
    let mut subscriber = room.messages();
    let mut nodes = Vec::from(nodes);
    for (number, crashes) in [(1, false), (2, true)] {
        room.fill(1, 0).timeout(30 * SECOND).await.unwrap();
        expect(&mut subscriber, [number]).await;
        let owner = client.admin().entities("room").locate("7").await.unwrap().node;
        let owner = nodes.remove(nodes.iter().position(|node| *node.id() == owner).unwrap());
        let mut local = owner.entity::<Room>("7").messages();
        expect(&mut local, 1..=number).await;
        expect_silence(&mut local, 1).await;
        expect_silence(&mut subscriber, 1).await;
        if crashes {
            owner.abort().await;
        } else {
            timeout(2 * SECOND, owner.leave()).await.unwrap().unwrap();
        }
        expect_end(&mut local, EntityError::from(RequestError::Interrupted)).await;
    }
    room.fill(1, 0).timeout(30 * SECOND).await.unwrap();
    expect(&mut subscriber, [3]).await;
    expect_silence(&mut subscriber, 1).await;
    timeout(2 * SECOND, client.leave()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn subscriber_that_is_no_longer_polled_delays_no_leave() {
    let (_rig, node, room) = lone_room().await;
    room.fill(1, 0).await.unwrap();
    let mut subscriber = room.messages();
    assert_eq!(subscriber.next().now_or_never(), None);
    timeout(SECOND, node.leave()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn gap_is_an_error_and_never_a_skip() {
    let (_rig, node, room) = lone_room().await;
    let first = room.fill(1, 0).await.unwrap();
    let mut slow = room.messages();
    expect(&mut slow, [1]).await;
    // These are more than the tail of the node keeps for long.
    let through = room.fill(199, 2_000).await.unwrap();
    pass(30).await;
    let last = room.fill(2, 0).await.unwrap();
    room.keep_last(2).await.unwrap();

    let truncated = PositionError::Truncated { through };
    expect_end(&mut slow, truncated).await;
    expect_end(&mut room.messages().after(first), truncated).await;
    expect_end(&mut room.messages().after(Position::START), truncated).await;
    assert_eq!(room.read(first).await, Ok(Err(truncated)));
    expect(&mut room.messages().after(through), [201, 202]).await;
    expect(&mut room.messages(), [201, 202]).await;

    let other = node.entity::<Room>("8");
    other.fill(300, 0).await.unwrap();
    expect_end(&mut other.messages().after(last), PositionError::Unknown).await;
    let ahead: Position = last.to_string().replace("0202-", "0203-").parse().unwrap();
    expect_end(&mut room.messages().after(ahead), PositionError::Unknown).await;
}

#[tokio::test(start_paused = true)]
async fn deletion_ends_a_subscriber_even_if_the_entity_returns() {
    let (_rig, _node, room) = lone_room().await;
    let old = room.fill(1, 0).await.unwrap();
    let mut waiting = room.messages().after(old);
    expect_silence(&mut waiting, 1).await;
    assert_eq!(room.as_handle().delete().await, Ok(true));
    expect_end(&mut waiting, SubscribeError::Deleted).await;

    // The record is gone too by then.
    pass(700).await;
    room.fill(5, 0).await.unwrap();
    expect_end(&mut room.messages().after(old), PositionError::Unknown).await;
    expect(&mut room.messages(), 1..=5).await;
}

#[tokio::test(start_paused = true)]
async fn thousand_subscribers_cost_as_much_as_one_and_a_slow_one_misses_nothing() {
    let (rig, _node, room) = lone_room().await;
    let end = room.fill(1, 0).await.unwrap();
    let mut subscribers = Vec::from_iter((0..1_000).map(|_| room.messages().after(end)));
    join_all(subscribers.iter_mut().map(|subscriber| expect_silence(subscriber, 1))).await;
    subscribers.truncate(999);
    let mut slow = subscribers.pop().unwrap();

    let before = rig.operations();
    room.fill(1, 0).await.unwrap();
    join_all(subscribers.iter_mut().map(|subscriber| expect(subscriber, [2]))).await;
    assert!(rig.operations() - before <= 4);

    // These exceed the tail of the node.
    subscribers.truncate(1);
    for number in 3..20 {
        room.fill(1, 100_000).await.unwrap();
        expect(&mut subscribers[0], [number]).await;
    }
    pass(30).await;
    expect(&mut slow, 2..20).await;
    assert_eq!(slow.next().now_or_never(), None);
}

#[tokio::test(start_paused = true)]
async fn entity_sleeps_while_its_subscriber_waits() {
    let (_rig, node, room) = lone_room().await;
    room.fill(1, 0).await.unwrap();
    let mut subscriber = room.messages();
    expect(&mut subscriber, [1]).await;
    expect_silence(&mut subscriber, 100).await;
    assert_eq!(node.stats().entities.awake, 0);
    room.fill(1, 0).await.unwrap();
    expect(&mut subscriber, [2]).await;
}

#[tokio::test(start_paused = true)]
async fn entry_that_the_store_has_lost_is_an_error() {
    let (rig, node, room) = lone_room().await;
    room.fill(3, 0).await.unwrap();
    let shard = Shard::new("room", 0, 1);
    let epoch = rig.store.open(std::slice::from_ref(&shard), 1).await.unwrap()[0];
    let writes = vec![(rig.rows().await.remove(2).0, None)];
    rig.store.commit(&[Commit::new(shard, epoch, 1, writes)]).await.unwrap();

    let mut subscriber = room.messages();
    expect(&mut subscriber, [1]).await;
    assert_matches!(subscriber.next().await, Some(Err(SubscribeError::Undecodable { .. })));
    assert_matches!(room.read(Position::START).await, Err(EntityError::RolledBack { .. }));
    assert_eq!(codes(&node).await, ["undecodable"]);
}

#[tokio::test(start_paused = true)]
async fn invalid_key_ends_a_subscriber() {
    let (_rig, node, _) = lone_room().await;
    let mut subscriber = node.entity::<Room>("").messages().after(None);
    assert_matches!(
        subscriber.next().await,
        Some(Err(SubscribeError::Call(EntityError::NotRun(NotRunCause::Undelivered(_)))))
    );
    assert_eq!(subscriber.next().await, None);
}
