//! One-way messages arrive once and in order, through moves and restarts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::error::CallFailure;
use ordu::test::Network;
use ordu::{CallError, Context, Node, NodeBuilder, Restart, StartError, StartReason};
use tokio::time::{Instant, sleep};

use crate::harness::pass;

const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Default)]
struct Office {
    filed: Arc<Mutex<Vec<u32>>>,
    /// How many of the next restarts fail.
    bad_starts: Arc<Mutex<u32>>,
}

impl Office {
    fn filed(&self) -> Vec<u32> {
        self.filed.lock().unwrap().clone()
    }
}

#[derive(Default, serde::Deserialize, serde::Serialize)]
struct Clerk;

#[ordu::child(kind = "clerk", env = Office)]
impl Clerk {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) -> Result<(), StartError> {
        let mut bad_starts = cx.env().bad_starts.lock().unwrap();
        if 0 < *bad_starts && cx.start_reason() == StartReason::Restarted {
            *bad_starts -= 1;
            return Err("the door is locked".into());
        }
        Ok(())
    }

    fn file(&mut self, number: u32, cx: &mut Context<Self>) {
        cx.env().filed.lock().unwrap().push(number);
    }

    fn file_large(&mut self, number: u32, _text: String, cx: &mut Context<Self>) {
        self.file(number, cx);
    }

    async fn pass_on(&mut self, number: u32, to: ClerkHandle) {
        to.file(number).send_at_most_once().await.unwrap();
    }

    async fn dawdle(&mut self, duration: Duration) {
        sleep(duration).await;
    }

    fn stumble(&mut self, cx: &mut Context<Self>) {
        cx.fail("a bad message");
    }

    async fn stumble_with_a_note(&mut self, cx: &mut Context<Self>) {
        cx.handle().file(999).send_at_most_once().await.unwrap();
        self.stumble(cx);
    }
}

struct Scene {
    network: Network,
    nodes: [Node; 3],
    office: Office,
    /// Runs on `a`, and is called from `c`.
    clerk: ClerkHandle,
}

async fn scene(delay: Duration) -> Scene {
    let (network, office) = (Network::new(), Office::default());
    let kinds = |node: NodeBuilder| node.child::<Clerk>(office.clone());
    let nodes = network.cluster(["a", "b", "c"], kinds).await;
    let clerk = nodes[2].supervisor().ensure::<Clerk>("clerk", ()).await.unwrap();
    clerk.as_handle().move_to(nodes[0].id()).await.unwrap();
    for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to))) {
        network.hub().delay(from.id(), to.id(), delay);
    }
    Scene { network, nodes, office, clerk }
}

impl Scene {
    async fn send(&self, numbers: impl IntoIterator<Item = u32>) {
        for number in numbers {
            self.clerk.file(number).send_at_most_once().await.unwrap();
            sleep(MS).await;
        }
    }

    async fn assert_filed(&self, count: u32, dropped: u64) {
        pass(60).await;
        assert_eq!(self.office.filed(), Vec::from_iter(0..count));
        let counted: u64 = self.nodes.iter().map(|node| node.stats().dropped_messages).sum();
        assert_eq!(counted, dropped);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_in_flight_survive_moves_and_a_leave() {
    let scene = scene(5 * MS).await;
    let moves = async {
        for to in [1, 2, 0] {
            sleep(100 * MS).await;
            scene.clerk.as_handle().move_to(scene.nodes[to].id()).await.unwrap();
        }
        scene.nodes[0].leave().await.unwrap();
    };
    tokio::join!(scene.send(0..1_000), moves);
    scene.assert_filed(1_000, 0).await;
}

/// The link that the sender's first process uses is much slower than that of its second.
#[tokio::test(start_paused = true)]
async fn messages_of_a_moving_sender_keep_their_order() {
    let scene = scene(MS).await;
    let [a, b, c] = &scene.nodes;
    let sender = c.supervisor().ensure::<Clerk>("sender", ()).await.unwrap();
    sender.as_handle().move_to(b.id()).await.unwrap();
    scene.network.hub().delay(b.id(), a.id(), 500 * MS);
    sender.pass_on(0, scene.clerk.clone()).await.unwrap();
    sender.as_handle().move_to(c.id()).await.unwrap();
    sender.pass_on(1, scene.clerk.clone()).await.unwrap();
    scene.assert_filed(2, 0).await;
}

#[tokio::test(start_paused = true)]
async fn senders_do_not_wait_while_a_move_waits_for_a_method() {
    let scene = scene(MS).await;
    scene.clerk.dawdle(20_000 * MS).deliver_at_most_once().await.unwrap();
    let leave = tokio::spawn(scene.nodes[0].leave().into_future());
    let began = Instant::now();
    for number in 0..15 {
        scene.send([number]).await;
        pass(1).await;
    }
    assert_eq!(began.elapsed().as_secs(), 15);
    leave.await.unwrap().unwrap();
    scene.assert_filed(15, 0).await;
}

/// Each child would wait for the silent peer in its turn, if the node did not remember it.
#[tokio::test(start_paused = true)]
async fn silent_peer_delays_a_leave_once() {
    let Scene { network, nodes: [a, b, c], .. } = scene(Duration::ZERO).await;
    a.admin().cordon(c.id()).await.unwrap();
    for number in 0..500 {
        a.supervisor().ensure::<Clerk>(format!("clerk/{number}"), ()).await.unwrap();
    }
    network.partition(&[&a, &b], &[&c]);
    let began = Instant::now();
    a.admin().drain(a.id()).await.unwrap();
    assert!(began.elapsed() < 4_000 * MS, "{:?}", began.elapsed());
}

/// Some of the messages are in the mailbox at each failure, and others are in flight.
#[tokio::test(start_paused = true)]
async fn restart_keeps_the_messages_of_others() {
    let scene = scene(20 * MS).await;
    scene.clerk.dawdle(100 * MS).send_at_most_once().await.unwrap();
    for round in 0..5 {
        scene.send(100 * round..100 * round + 50).await;
        scene.clerk.stumble_with_a_note().send_at_most_once().await.unwrap();
        scene.send(100 * round + 50..100 * (round + 1)).await;
    }
    scene.assert_filed(500, 5).await;
}

#[tokio::test(start_paused = true)]
async fn requested_restart_keeps_messages_in_flight() {
    let scene = scene(20 * MS).await;
    let clerk = scene.nodes[0].supervisor().get::<Clerk>("clerk");
    let restart = async {
        sleep(100 * MS).await;
        clerk.as_handle().restart().await.unwrap();
    };
    tokio::join!(scene.send(0..300), restart);
    scene.assert_filed(300, 0).await;
}

#[tokio::test(start_paused = true)]
async fn third_failure_in_a_row_drops_the_rest() {
    for (bad_messages, bad_starts, filed) in [(2, 0, 10), (3, 0, 0), (1, 1, 10), (1, 2, 0)] {
        let scene = scene(Duration::ZERO).await;
        *scene.office.bad_starts.lock().unwrap() = bad_starts;
        scene.clerk.dawdle(1_000 * MS).send_at_most_once().await.unwrap();
        for _ in 0..bad_messages {
            scene.clerk.stumble().send_at_most_once().await.unwrap();
        }
        scene.send(0..10).await;
        scene.assert_filed(filed, u64::from(10 - filed)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn messages_do_not_outlive_their_child() {
    for restart in [Restart::Temporary, Restart::Permanent] {
        let scene = scene(Duration::ZERO).await;
        let ensure = || scene.nodes[0].supervisor().ensure::<Clerk>("clerk", ()).restart(restart);
        ensure().replace_args().await.unwrap();
        scene.clerk.dawdle(100 * MS).send_at_most_once().await.unwrap();
        scene.clerk.stumble().send_at_most_once().await.unwrap();
        scene.send(0..10).await;
        // The child waits for its restart now, unless it has ended.
        sleep(100 * MS).await;
        scene.clerk.as_handle().terminate().await.ok();
        ensure().await.unwrap();
        scene.assert_filed(0, 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn mailbox_is_bounded_in_bytes_and_moves_whole() {
    let scene = scene(Duration::ZERO).await;
    let local = scene.nodes[0].supervisor().get::<Clerk>("clerk");
    scene.clerk.dawdle(20_000 * MS).deliver_at_most_once().await.unwrap();
    let mut count = 0;
    // The first sender spends its credits, and the second fills the rest of the mailbox.
    for (clerk, expected) in [(&scene.clerk, 45), (&local, 61)] {
        let error = loop {
            match clerk.file_large(count, "x".repeat(1 << 20)).send_at_most_once().await {
                Ok(()) => count += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(error, CallError::Failed { failure: CallFailure::Overloaded, .. }));
        assert!(error.to_string().starts_with("clerk (process a"), "{error}");
        assert_eq!(count, expected);
    }
    scene.nodes[0].leave().await.unwrap();
    scene.assert_filed(count, 0).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_subscriber_keeps_a_bounded_number_of_bytes() {
    let node = ordu::test::node().start().await.unwrap();
    let mut subscription = node.groups().subscribe::<(u32, String)>("news").await.unwrap();
    for number in 0..100_u32 {
        node.groups().publish_at_most_once("news", &(number, "x".repeat(1 << 20))).await.unwrap();
    }
    assert!(subscription.next().await.unwrap().is_err(), "the subscriber learns of the gap");
    assert_eq!(subscription.next().await.unwrap().unwrap().0, 100 - 61);
}
