//! Tests of discovery on virtual time.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::engine::lifecycle::Phase;
use crate::node::testing::{SECOND, test_node};

/// A discovery that follows one line of its script in each call. Further calls never complete.
struct Script(&'static [&'static str], AtomicUsize);

#[async_trait]
impl Discovery for Script {
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
        match self.0.get(self.1.fetch_add(1, Ordering::SeqCst)).copied() {
            Some("fail") => Err("unknown host".into()),
            Some("panic") => panic!("planned"),
            Some(found) => Ok(Vec::from_iter(Address::new(found))),
            None => std::future::pending().await,
        }
    }

    fn interval(&self) -> Duration {
        4 * SECOND
    }
}

/// Starts a discovery for each script, on a node with the seed `given`.
fn start(scripts: &[&'static [&'static str]], is_alone: bool) -> Node {
    let (node, transport) = test_node();
    let transport: Arc<dyn Transport> = transport;
    node.lifecycle().set(Phase::Ready { is_alone });
    let discoveries = scripts.iter().map(|script| Box::new(Script(script, 0.into())) as _);
    Search::start_all(
        &node,
        &transport,
        vec![Address::new("given").unwrap()],
        discoveries.collect(),
    );
    node
}

/// Checks the next addresses that the node receives, and after how many seconds they come.
async fn expect(node: &Node, expected: &[&str], seconds: RangeInclusive<u64>) {
    let before = Instant::now();
    let mail = timeout(3_600 * SECOND, node.engine().next()).await;
    let Ok(Mail::Input(Input::Seeds(seeds) | Input::SomeSeeds(seeds))) = mail else {
        panic!("no seeds")
    };
    assert_eq!(Vec::from_iter(seeds.iter().map(Address::as_str)), expected);
    assert!(seconds.contains(&before.elapsed().as_secs()), "after {:?}", before.elapsed());
}

/// An interval takes 3 to 5 seconds, and about 1 second on a node without peers.
#[tokio::test(start_paused = true)]
async fn changed_addresses_are_added_to_given_seeds() {
    for (is_alone, seconds) in [(false, 9..=15), (true, 2..=3)] {
        let node = start(&[&["a", "a", "a", "b"]], is_alone);
        expect(&node, &["given", "a"], 0..=0).await;
        expect(&node, &["given", "b"], seconds).await;
    }
}

#[tokio::test(start_paused = true)]
async fn last_good_result_is_kept_after_errors() {
    let node = start(&[Vec::leak([&["a"][..], &["fail"; 20]].concat())], false);
    for seconds in [0..=0, 30..=35, 30..=35] {
        expect(&node, &["given", "a"], seconds).await;
    }
}

#[tokio::test(start_paused = true)]
async fn discovery_is_retried_after_a_panic() {
    let node = start(&[&["panic", "a"]], false);
    expect(&node, &["given"], 0..=0).await;
    expect(&node, &["given", "a"], 3..=5).await;
}

#[tokio::test(start_paused = true)]
async fn hanging_discovery_does_not_block_others() {
    let node = start(&[&[], &["a", ""]], false);
    expect(&node, &["given", "a"], 0..=0).await;
    // An empty result replaces the earlier addresses. Each timeout then sends the same ones again.
    for seconds in [3..=5, 0..=35, 0..=35, 0..=35] {
        expect(&node, &["given"], seconds).await;
    }
}

#[tokio::test(start_paused = true)]
async fn search_ends_when_its_node_stops() {
    let weak = start(&[&[]], false).downgrade();
    weak.upgrade().expect("the search holds the node").engine().close();
    sleep(SECOND / 10).await;
    assert!(weak.upgrade().is_none());
}
