//! The servers of a program learn of a leave while their requests still work.

use std::time::Duration;

use futures_util::FutureExt as _;
use ordu::error::{RequestError, WaitError};
use ordu::test::Network;
use tokio::time::Instant;

use crate::harness::{Counter, Puppet, pass};

#[tokio::test(start_paused = true)]
async fn requests_work_until_the_last_server_is_done() {
    let node = ordu::test::node().child::<Counter>(()).start().await.unwrap();
    let mut leaving = node.leaving();
    assert_eq!((&mut leaving).now_or_never(), None);
    let leave = tokio::spawn(node.leave().into_future());
    (&mut leaving).await;
    pass(3).await;
    let counter = node.supervisor().ensure::<Counter>("counter", ()).await.unwrap();
    assert_eq!((counter.add(1).await, node.is_in_service()), (Ok(1), false));
    counter.as_handle().terminate().await.unwrap();

    let began = Instant::now();
    leaving.await;
    assert_eq!(leave.await.unwrap(), Ok(()));
    assert!(began.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn endless_stream_cannot_hold_up_a_leave() {
    let node = ordu::test::node().start().await.unwrap();
    let _stream = node.leaving();
    let began = Instant::now();
    assert_eq!((node.leave().await, began.elapsed().as_secs()), (Ok(()), 5));
}

#[tokio::test(start_paused = true)]
async fn servers_learn_of_an_eviction_and_of_an_abort() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Puppet>(())).await;
    let start = a.supervisor().ensure::<Puppet>("slow", ()).needs_node(b.id().clone());
    start.await.unwrap().sleep(3).deliver_at_most_once().await.unwrap();
    tokio::spawn(a.admin().evict(b.id()).into_future());
    b.leaving().await;
    assert!(b.is_ready(), "its child is still busy");

    let leaving = a.leaving();
    a.abort().await;
    assert_eq!(leaving.now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn node_that_refuses_requests_is_not_ready() {
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Puppet>(())).await;
    let start = a.supervisor().ensure::<Puppet>("slow", ()).needs_node(b.id().clone());
    // This open call keeps the leave going.
    tokio::spawn(start.await.unwrap().sleep(3).into_future());
    pass(1).await;
    tokio::spawn(a.leave().into_future());
    pass(1).await;
    assert_eq!(a.groups().publish_at_most_once("room", &7).await, Err(RequestError::NotReady));
    assert_eq!(a.wait_ready().await, Err(WaitError::Request(RequestError::NotReady)));
}
