//! Checks of how sessions start and end.

use std::time::Duration;

use ordu_core::transport::{Lane, TransportEvent};
use ordu_core::{Address, Blob};

use crate::conformance::Factory;
use crate::conformance::test_node::{TestNode, TimedOut};

/// How long a transport must report no event to count as idle. The first redials happen within this
/// time.
const QUIET: Duration = Duration::from_millis(250);

pub(super) async fn check(factory: &dyn Factory) {
    simultaneous_dials_make_one_session(factory).await;
    repeated_dials_are_ignored(factory).await;
    hang_up_stops_dialling(factory).await;
    disconnected_peers_reconnect(factory).await;
    disconnect_spares_an_unreported_session(factory).await;
    other_clusters_are_rejected(factory).await;
    duplicate_node_names_are_rejected(factory).await;
    dialling_itself_is_reported_once(factory).await;
    closing_sends_queued_frames(factory).await;
}

async fn exchange_frames(a: &mut TestNode, b: &mut TestNode) {
    a.send(b, Lane::Control, Blob::from("ping"));
    assert_eq!(b.frame_from(a).await, Blob::from("ping"), "the first frame arrived altered");
    b.send(a, Lane::Control, Blob::from("pong"));
    assert_eq!(a.frame_from(b).await, Blob::from("pong"), "the reply arrived altered");
}

async fn simultaneous_dials_make_one_session(factory: &dyn Factory) {
    for _ in 0..6 {
        let [mut a, mut b] = TestNode::apart(factory).await;
        a.dial(&b);
        b.dial(&a);
        a.wait_connected(&mut b).await;

        // The session of the second dial may replace the session of the first dial, but only once.
        a.skip_events(QUIET).await;
        b.skip_events(QUIET).await;
        assert!(a.is_connected_to(&b) && b.is_connected_to(&a), "both nodes must stay connected");
        exchange_frames(&mut a, &mut b).await;
    }
}

async fn repeated_dials_are_ignored(factory: &dyn Factory) {
    let [mut a, mut b] = TestNode::apart(factory).await;
    a.dial(&b);
    a.dial(&b);
    a.wait_connected(&mut b).await;

    a.dial(&b);
    b.dial(&a);
    a.expect_silence(QUIET, "a repeated dial").await;
    b.expect_silence(QUIET, "a repeated dial").await;
    exchange_frames(&mut a, &mut b).await;
}

/// Checks that each refused attempt is reported until
/// [`hang_up`](ordu_core::transport::Transport::hang_up), which keeps an existing session.
async fn hang_up_stops_dialling(factory: &dyn Factory) {
    let [mut a, gone] = TestNode::apart(factory).await;
    gone.transport.close().await;
    a.dial(&gone);
    for _ in 0..3 {
        expect_refusal(&mut a, gone.address()).await;
    }
    a.transport.hang_up(&gone.address());
    // An attempt that was in progress during the hang-up may still be reported.
    let _ = a.event_within(QUIET).await;
    a.expect_silence(Duration::from_secs(3), "the hang-up").await;

    let mut b = TestNode::start(factory, "shop", "b").await;
    a.connect(&mut b).await;
    a.transport.hang_up(&b.address());
    exchange_frames(&mut a, &mut b).await;
}

/// A node can ask to end a session that has already been replaced, because it reads events late.
async fn disconnect_spares_an_unreported_session(factory: &dyn Factory) {
    let [mut a, mut b] = TestNode::pair(factory).await;
    b.transport.disconnect(&a.node);
    b.wait_disconnected(&a).await;
    b.dial(&a);
    b.skip_events(QUIET).await;

    a.transport.disconnect(&b.node);
    a.wait_disconnected(&b).await;
    a.wait_connected(&mut b).await;
    exchange_frames(&mut a, &mut b).await;
}

/// Checks that both sides report the end of a session, and that either side can dial a new one.
async fn disconnected_peers_reconnect(factory: &dyn Factory) {
    let [mut a, mut b] = TestNode::pair(factory).await;
    for round in 0..8 {
        let [ender, other] = if round % 2 == 0 { [&a, &b] } else { [&b, &a] };
        ender.transport.disconnect(&other.node);
        // The first two rounds dial before the end of the session is reported, and later rounds
        // afterwards.
        if round < 2 {
            ender.dial(other);
        }
        a.wait_disconnected(&b).await;
        b.wait_disconnected(&a).await;
        match round {
            0 | 1 => (),
            2..5 => a.dial(&b),
            _ => b.dial(&a),
        }
        a.wait_connected(&mut b).await;
        exchange_frames(&mut a, &mut b).await;
    }
}

/// Checks that a node of another cluster gets no session, and that the dialer reports the reason.
async fn other_clusters_are_rejected(factory: &dyn Factory) {
    let mut a = TestNode::start(factory, "shop", "a").await;
    let mut b = TestNode::start(factory, "shed", "b").await;
    a.dial(&b);
    expect_rejection(&mut a, &b).await;
    match b.event_within(QUIET).await {
        Err(TimedOut) | Ok(Some(TransportEvent::Rejected { address: None, .. })) => (),
        Ok(event) => panic!("unexpected event from another cluster: {event:?}"),
    }
    assert!(!a.is_connected_to(&b) && !b.is_connected_to(&a), "two clusters must not connect");
}

async fn duplicate_node_names_are_rejected(factory: &dyn Factory) {
    let mut a = TestNode::start(factory, "shop", "a").await;
    let twin = TestNode::start(factory, "shop", "a").await;
    a.dial(&twin);
    expect_rejection(&mut a, &twin).await;
    a.transport.hang_up(&twin.address());
    a.skip_events(QUIET).await;
}

/// A node dials itself if it discovers its peers, for example by DNS, and the result contains its
/// own address.
async fn dialling_itself_is_reported_once(factory: &dyn Factory) {
    let mut a = TestNode::start(factory, "shop", "a").await;
    let itself = a.address();
    for _ in 0..2 {
        a.transport.dial(&itself);
        let expected = TransportEvent::OwnAddress { address: itself.clone() };
        assert_eq!(a.event("its own address").await, Some(expected));
        a.expect_silence(QUIET, "the report of the own address").await;
    }
}

async fn expect_refusal(dialer: &mut TestNode, address: Address) {
    let event = dialer.event("a refusal").await;
    assert_eq!(event, Some(TransportEvent::Refused { address }), "a closed transport must refuse");
}

async fn expect_rejection(dialer: &mut TestNode, listener: &TestNode) {
    match dialer.event("a rejection").await {
        Some(TransportEvent::Rejected { address, reason, .. }) => {
            assert_eq!(address, Some(listener.address()), "the rejection names the wrong address");
            assert!(!reason.is_empty(), "the rejection has no reason");
        }
        other => panic!("expected a rejection, got {other:?}"),
    }
}

/// Checks that closing sends the queued frames, disconnects the peer, stops listening and ends the
/// events.
async fn closing_sends_queued_frames(factory: &dyn Factory) {
    const FRAMES: usize = 40;

    let [mut a, mut b] = TestNode::pair(factory).await;
    for _ in 0..FRAMES {
        a.send(&b, Lane::Bulk, vec![7; 32 << 10]);
    }
    a.transport.close().await;
    for at in 0..FRAMES {
        let frame = b.frame_from(&a).await;
        assert_eq!(frame.len(), 32 << 10, "frame {at} of {FRAMES} arrived with a wrong length");
    }
    b.wait_disconnected(&a).await;

    a.expect_no_session(&b);
    while let Some(event) = a.event("the end of the events").await {
        let ends = matches!(event, TransportEvent::Disconnected { .. });
        assert!(ends, "unexpected event after the close: {event:?}");
    }
    assert_eq!(a.event("the end of the events").await, None, "an event follows the end");
    a.transport.close().await;

    b.dial(&a);
    expect_refusal(&mut b, a.address()).await;
}
