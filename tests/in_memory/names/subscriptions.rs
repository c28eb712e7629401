//! Streams of what is published to a group.

use std::time::Duration;

use ordu::Context;
use ordu::groups::{Gap, Subscription};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::harness::{Rig, pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Ticker(u64);

#[ordu::child(kind = "ticker")]
impl Ticker {
    async fn tick(&mut self, cx: &Context<Self>) {
        self.0 += 1;
        cx.node().groups().publish_at_most_once("ticks", &self.0).await.unwrap();
    }
}

async fn read<T: ordu::Data>(ticks: &mut Subscription<T>) -> Vec<Result<T, Gap>> {
    let mut all = Vec::new();
    while let Ok(Some(next)) = timeout(Duration::from_secs(10), ticks.next()).await {
        all.push(next);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn stream_continues_when_the_publisher_moves() {
    let [a, b] = Rig::new().pair(|node| node.child::<Ticker>(())).await;
    let ticker = a.supervisor().ensure::<Ticker>("ticker", ()).await.unwrap();
    let (host, reader) =
        if ticker.as_handle().process_id().unwrap().node() == a.id() { (a, b) } else { (b, a) };
    let ticker = reader.handle::<Ticker>(&ticker);
    let mut ticks = reader.groups().subscribe::<u64>("ticks").await.unwrap();
    ticker.tick().await.unwrap();
    host.leave().await.unwrap();
    ticker.tick().await.unwrap();
    assert_eq!(read(&mut ticks).await, [Ok(1), Ok(2)]);
    drop(ticks);
    pass(1).await;
    assert_eq!(reader.groups().count("ticks"), 0);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_wrong_type_and_crash_are_gaps() {
    let [a, b] = Rig::new().pair(|node| node.mailbox_capacity(2)).await;
    let mut ticks = a.groups().subscribe::<u64>("ticks").await.unwrap();
    for tick in 1..=5 {
        b.groups().publish_at_most_once("ticks", &tick).await.unwrap();
    }
    pass(1).await;
    assert_eq!(read(&mut ticks).await, [Err(Gap), Ok(4), Ok(5)]);
    b.groups().publish_at_most_once("ticks", "six").await.unwrap();
    assert_eq!(read(&mut ticks).await, [Err(Gap)]);
    b.abort().await;
    assert_eq!(read(&mut ticks).await, [Err(Gap)]);

    let mut later = a.groups().subscribe::<u64>("ticks").await.unwrap();
    a.abort().await;
    assert_eq!(later.next().await, None);
}

/// A move waits for the values in flight, but only for the failure timeout.
#[tokio::test(start_paused = true)]
async fn value_that_is_overtaken_in_a_move_follows_a_gap() {
    assert_eq!(ticks_around_a_move(Duration::from_secs(1)).await, [Ok(1), Ok(2)]);
    assert_eq!(ticks_around_a_move(Duration::from_secs(4)).await, [Ok(2), Err(Gap), Ok(1)]);
}

async fn ticks_around_a_move(delay: Duration) -> Vec<Result<u64, Gap>> {
    let rig = Rig::new();
    let [a, b] = rig.pair(|node| node.child::<Ticker>(())).await;
    let reader = started(rig.node("c").seeds(["a"])).await;
    reader.wait_converged().await.unwrap();
    let ticker = a.supervisor().ensure::<Ticker>("ticker", ()).await.unwrap();
    let host = if ticker.as_handle().process_id().unwrap().node() == a.id() { &a } else { &b };
    let mut ticks = reader.groups().subscribe::<u64>("ticks").await.unwrap();
    rig.hub().delay_bulk(host.id(), reader.id(), delay);
    ticker.tick().await.unwrap();
    let (drained, second) = tokio::join!(host.admin().drain(host.id()), async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        ticker.tick().await
    });
    assert!(drained.is_ok() && second.is_ok());
    read(&mut ticks).await
}

/// No later publication reveals this loss.
#[tokio::test(start_paused = true)]
async fn full_send_queue_is_a_gap() {
    let rig = Rig::new();
    let [a, b] = rig.pair(|node| node).await;
    let mut texts = a.groups().subscribe::<String>("texts").await.unwrap();
    rig.hub().delay(b.id(), a.id(), Duration::from_millis(100));
    let groups = b.groups();
    let mut sent = 0;
    while groups.publish_at_most_once("texts", &"x".repeat(100_000)).await.unwrap().unreachable == 0
    {
        sent += 1;
    }
    let all = read(&mut texts).await;
    assert_eq!(all.iter().flatten().count(), sent);
    assert!(all.contains(&Err(Gap)));
}
