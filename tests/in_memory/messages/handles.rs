//! A handle works wherever it arrives, even before the news of its child.

use std::time::Duration;

use ordu::error::ChildError;
use ordu::test::Network;
use ordu::{CallError, Node, NodeBuilder, Recipient};
use tokio::time::Instant;

use crate::harness::{Counter, CounterHandle, started};

const SLOW: Duration = Duration::from_millis(300);

#[derive(Default)]
struct Player;

#[ordu::child(kind = "player", stateless)]
impl Player {
    async fn play(&self, game: CounterHandle) -> Result<u64, CallError> {
        game.add(1).await
    }

    async fn close(&self, game: CounterHandle) -> Result<(), ChildError> {
        game.as_handle().terminate().await.map(drop)
    }
}

/// Returns the nodes `a`, `b` and `c`. Only `b` runs counters, and its news is slow to reach `c`.
async fn nodes(network: &Network) -> [Node; 3] {
    let a = started(network.node("a")).await;
    let join = |node: NodeBuilder| started(node.seeds(["a"]));
    let b = join(network.node("b").child::<Counter>(())).await;
    let c = join(network.node("c").child::<Player>(())).await;
    c.supervisor().ensure::<Player>("player", ()).await.unwrap();
    a.wait_converged().await.unwrap();
    network.hub().delay(b.id(), c.id(), SLOW);
    [a, b, c]
}

#[tokio::test(start_paused = true)]
async fn handle_waits_for_the_news_of_its_child() {
    let network = Network::new();
    let [a, b, c] = nodes(&network).await;
    let player = a.supervisor().get::<Player>("player");
    let start = async || b.supervisor().start::<Counter>(()).await.unwrap();
    assert_eq!(player.play(start().await).await, Ok(Ok(1)));
    assert_eq!(player.close(start().await).await, Ok(Ok(())));
    assert_eq!(c.handle::<Counter>(&start().await).add(1).await, Ok(1));
    c.registry().register("game", Recipient::from(&start().await)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn handle_of_an_ended_child_catches_up_once() {
    let network = Network::new();
    let [a, b, c] = nodes(&network).await;
    let game = b.supervisor().start::<Counter>(()).await.unwrap();
    game.as_handle().terminate().await.unwrap();
    a.wait_converged().await.unwrap();

    let assert_not_found = async |game: &CounterHandle, took: Duration| {
        let began = Instant::now();
        assert_eq!(game.add(1).await, Err(CallError::NotFound));
        assert!(began.elapsed().abs_diff(took) < SLOW / 2, "{:?}", began.elapsed());
    };
    let arrived = c.handle::<Counter>(&game);
    assert_not_found(&arrived, SLOW).await;
    assert_not_found(&arrived, Duration::ZERO).await;
    assert_not_found(&c.supervisor().get::<Counter>("nobody"), Duration::ZERO).await;
    network.partition(&[&a, &c], &[&b]);
    assert_not_found(&c.handle::<Counter>(&game), Duration::from_secs(3)).await;
}
