//! Subscriptions that tell who is in a group.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ordu::Node;
use ordu::groups::{Gap, GroupEvent, Presence};
use tokio::time::{Instant, timeout};

use crate::harness::{Rig, codes, pass};

type Room = Presence<u32, String>;

async fn enter(node: &Node, user: &str) -> Room {
    node.groups().subscribe("room").with_presence(user.to_owned()).await.unwrap()
}

/// Describes the events until the room is quiet, without the gaps.
async fn news(room: &mut Room) -> String {
    let mut all = Vec::new();
    while let Ok(Some(event)) = timeout(Duration::from_secs(20), room.next()).await {
        all.extend(event.map(|event| match event {
            GroupEvent::Present(members) => {
                let mut users = Vec::from_iter(members.into_iter().map(|(_, user)| user));
                users.sort();
                format!("{users:?}").replace('"', "")
            }
            GroupEvent::Joined(_, user) => format!("+{user}"),
            GroupEvent::Updated(_, user) => format!("={user}"),
            GroupEvent::Left(_, user) => format!("-{user}"),
            GroupEvent::Published(value) => value.to_string(),
        }));
    }
    all.join(" ")
}

#[tokio::test(start_paused = true)]
async fn members_come_and_go_with_their_subscriptions_and_their_nodes() {
    let rig = Rig::new();
    let [a, b, c] = rig.nodes(|_, node| node).await;
    let bob = enter(&b, "bob").await;
    let _listener = b.groups().subscribe::<u32>("room").await.unwrap();
    let mut ann = enter(&a, "ann").await;
    let mut cem = enter(&c, "cem").await;
    b.groups().publish_at_most_once("room", &7).await.unwrap();
    assert_eq!(news(&mut ann).await, "[ann, bob] +cem 7");
    assert_eq!(news(&mut cem).await, "[ann, bob, cem] 7");
    bob.update("robert".into()).await.unwrap();
    assert_eq!([news(&mut ann).await, news(&mut cem).await], ["=robert", "=robert"]);

    rig.hub().cut(a.id(), c.id());
    rig.hub().cut(b.id(), c.id());
    assert_eq!(news(&mut ann).await, "-cem");
    assert_matches!(&*news(&mut cem).await, "-ann -robert" | "-robert -ann");
    drop(bob);
    assert_eq!(news(&mut ann).await, "-robert");
    rig.hub().heal();
    pass(30).await;
    assert_eq!(news(&mut ann).await, "+cem");
    assert_eq!(news(&mut cem).await, "+ann");

    c.abort().await;
    assert_eq!(news(&mut ann).await, "-cem");
    assert_eq!(cem.next().await, None);
    assert_eq!(codes(&b).await.into_iter().find(|code| *code == "undecodable"), None);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_still_ends_with_the_right_members() {
    let [a, b] = Rig::new().pair(|node| node).await;
    let mut slow = enter(&a, "slow").await;
    let mut shown = BTreeMap::new();
    let mut rooms = Vec::new();
    for round in 0..3 {
        let users = Vec::from_iter((0..100).map(|number| format!("{round}/{number}")));
        rooms.drain(..rooms.len() / 2);
        rooms.extend(join_all(users.iter().map(|user| enter(&b, user))).await);
        pass(1).await;
        while let Ok(event) = timeout(Duration::from_secs(1), slow.next()).await {
            match event.unwrap().unwrap() {
                GroupEvent::Present(members) => shown.extend(members),
                GroupEvent::Joined(member, user) => assert_eq!(shown.insert(member, user), None),
                GroupEvent::Left(member, user) => assert_eq!(shown.remove(&member), Some(user)),
                event @ (GroupEvent::Updated(..) | GroupEvent::Published(_)) => panic!("{event:?}"),
            }
        }
        assert!(
            shown.keys().eq([slow.id()]
                .into_iter()
                .chain(rooms.iter().map(Room::id))
                .collect::<std::collections::BTreeSet<_>>())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_of_another_type_hides_its_member_and_shows_in_health() {
    let [a, b] = Rig::new().pair(|node| node).await;
    let _other = b.groups().subscribe::<u32>("room").with_presence(7).await.unwrap();
    assert_eq!(news(&mut enter(&a, "ann").await).await, "[ann]");
    assert_eq!(codes(&a).await, ["undecodable"]);
    assert!(a.groups().subscribe::<u32>("room").with_presence("x".repeat(70_000)).await.is_err());
    pass(1).await;
    assert_eq!(a.groups().count("room"), 1);
}

#[tokio::test(start_paused = true)]
async fn silent_node_hardly_delays_a_subscription_and_leaves_a_gap() {
    let rig = Rig::new();
    let [a, b, c] = rig.nodes(|_, node| node).await;
    for peer in [&a, &b] {
        rig.hub().delay(peer.id(), c.id(), Duration::from_millis(1_500));
    }
    let began = Instant::now();
    let mut values = a.groups().subscribe::<u32>("room").await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1));
    c.groups().publish_at_most_once("room", &1).await.unwrap();
    b.groups().publish_at_most_once("room", &2).await.unwrap();
    assert_eq!([values.next().await, values.next().await], [Some(Ok(2)), Some(Err(Gap))]);
    assert!(began.elapsed() < Duration::from_secs(2));

    // A node that is merely far away causes no gap.
    for peer in [&a, &b] {
        rig.hub().delay(peer.id(), c.id(), Duration::from_millis(300));
    }
    pass(5).await;
    let mut values = a.groups().subscribe::<u32>("room").await.unwrap();
    c.groups().publish_at_most_once("room", &3).await.unwrap();
    assert_eq!(values.next().await, Some(Ok(3)));
    assert!(timeout(Duration::from_secs(20), values.next()).await.is_err());
}
