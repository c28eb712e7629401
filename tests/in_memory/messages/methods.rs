//! Processes that are written with the attribute, and their handles.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu::{CallError, Context, Restart};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass};

#[derive(Serialize, Deserialize)]
struct Room {
    seats: Vec<u64>,
}

#[ordu::child(kind = "room", env = u64)]
impl Room {
    fn new(seats: Vec<u64>) -> Self {
        Self { seats }
    }

    fn swap(&mut self, seats: Vec<u64>) -> Vec<u64> {
        std::mem::replace(&mut self.seats, seats)
    }

    fn about(&self, cx: &Context<Self>) -> (String, u64) {
        (cx.name().unwrap().to_string(), *cx.env())
    }

    async fn ask(&self, other: RoomHandle) -> String {
        other.about().await.unwrap().0
    }

    fn date(&self, cx: &Context<Self>) -> u64 {
        cx.wall_time().as_millis()
    }

    async fn close(&self, cx: &Context<Self>) {
        cx.sleep(Duration::from_millis(10)).await;
        cx.stop();
    }
}

#[tokio::test(start_paused = true)]
async fn unit_test_has_an_environment_and_a_virtual_wall_clock() {
    let room = ordu::test::child::<Room>(7, Vec::new()).await;
    assert_eq!(room.about().await, Ok(("test".into(), 7)));
    let before = room.date().await.unwrap();
    pass(60).await;
    assert_eq!(room.date().await, Ok(before + 60_000));
}

#[tokio::test(start_paused = true)]
async fn many_small_integers_travel() {
    let room = ordu::test::child::<Room>(0, vec![1; 140_000]).await;
    assert_eq!(room.swap(vec![2; 140_000]).await, Ok(vec![1; 140_000]));
}

#[tokio::test(start_paused = true)]
async fn handle_travels_to_another_node() {
    let [a, b] = Rig::new().pair(|node| node.child::<Room>(0)).await;
    let ensure = |name: &str| a.supervisor().ensure::<Room>(name, vec![300]);
    let near = ensure("near").needs_node(a.id().clone()).await.unwrap();
    let far = ensure("far").needs_node(b.id().clone()).await.unwrap();
    assert_eq!(far.ask(near).await.unwrap(), "near");
}

#[tokio::test(start_paused = true)]
async fn call_after_ensure_reaches_a_child_that_has_ended_in_between() {
    for node in Rig::new().pair(|node| node.child::<Room>(0)).await {
        let supervisor = node.supervisor();
        let room = supervisor.ensure::<Room>("room", vec![1]).restart(Restart::Transient);
        let room = room.await.unwrap();
        for pause in 0..30 {
            room.close().deliver_at_most_once().await.unwrap();
            tokio::time::sleep(Duration::from_millis(pause)).await;
            assert_eq!(room.swap(vec![2]).await, Ok(vec![1]), "after {pause} ms");
        }
        room.close().await.unwrap();
        pass(1).await;
        assert_eq!(supervisor.get::<Room>("room").date().await, Err(CallError::NotFound));
    }
}

/// Ends at once in its first life.
#[derive(Default)]
struct Brief;

#[ordu::child(kind = "brief", env = AtomicBool, stateless)]
impl Brief {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        if cx.env().swap(false, Ordering::Relaxed) {
            cx.stop();
        }
    }

    fn ping(&self) {}
}

#[tokio::test(start_paused = true)]
async fn ensure_succeeds_if_the_child_ends_at_once() {
    let rig = Rig::new();
    let [a, b] = rig.pair(|node| node.child::<Brief>(true.into())).await;
    rig.hub().delay(b.id(), a.id(), Duration::from_millis(10));
    for host in [a.id(), b.id()] {
        let brief = a.supervisor().ensure::<Brief>(host.as_str(), ());
        let brief = brief.restart(Restart::Transient).needs_node(host.clone()).await.unwrap();
        assert_eq!(brief.ping().await, Ok(()));
    }
}
