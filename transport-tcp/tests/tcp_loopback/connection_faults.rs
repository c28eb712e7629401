//! Sessions that end on one side only, and connections that a proxy damages.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ordu_core::Blob;
use ordu_core::transport::{Lane, Transport, TransportEvent};
use ordu_fixtures::authority::Authority;
use ordu_transport_tcp::{Config, Tcp, TokioNet};
use tokio::task::JoinSet;

use crate::proxy::Direction::{self, ToAcceptor, ToDialer};
use crate::proxy::{Fault, Proxy};
use crate::{
    TIMEOUT, certified, config, connected, disconnected, event, expect_no_event, node, start,
};

/// A node loses a session that its peer still holds, and connects again.
#[tokio::test]
async fn peer_replaces_its_old_session_with_or_without_a_restart() {
    // The result must not depend on which node has the smaller name.
    for (leaving, staying, restarts) in
        [("a", "b", true), ("b", "a", true), ("a", "b", false), ("b", "a", false)]
    {
        let stays = start(config(staying)).await;
        let mut leaves = start(config(leaving)).await;
        let proxy = Proxy::start(stays.local_address(), (Fault::HideEnd, ToAcceptor, 0)).await;
        leaves.dial(&proxy.address);
        assert_eq!(event(&leaves).await, connected(staying));
        assert_eq!(event(&stays).await, connected(leaving));

        if restarts {
            leaves = start(config(leaving)).await;
            expect_no_event(&stays).await;
        } else {
            leaves.disconnect(&node(staying));
        }
        leaves.dial(&stays.local_address());
        if !restarts {
            assert_eq!(event(&leaves).await, disconnected(staying));
        }
        assert_eq!(event(&leaves).await, connected(staying));
        assert_eq!(event(&stays).await, disconnected(leaving));
        assert_eq!(event(&stays).await, connected(leaving));

        stays.send(&node(leaving), Lane::Control, Blob::from("welcome")).unwrap();
        let frame = TransportEvent::Frame { peer: node(staying), frame: Blob::from("welcome") };
        assert_eq!(event(&leaves).await, frame);
        expect_no_event(&stays).await;
    }
}

/// The lengths of the frames that each side sends in each session. The last one is longer than a
/// record, so a reader that waits because of a corrupted length receives enough bytes.
const FRAME_LENGTHS: [usize; 6] = [1, 20, 0, 300, 9_000, 70_000];

fn numbered(number: usize) -> Blob {
    Blob::from((0..FRAME_LENGTHS[number]).map(|at| (at + number) as u8).collect::<Vec<u8>>())
}

/// One end of a connection. Like a node, it sends its frames again in each new session.
struct End {
    transport: Tcp<TokioNet>,
    sessions: usize,
    /// The number of frames that have arrived in the current session.
    received: usize,
}

impl End {
    async fn start(config: Config) -> Self {
        Self { transport: start(config).await, sessions: 0, received: 0 }
    }

    fn handle(&mut self, event: Option<TransportEvent>, case: &str) {
        match event.expect("the transport is open") {
            TransportEvent::Connected { peer } => {
                self.sessions += 1;
                for number in 0..FRAME_LENGTHS.len() {
                    // The session may have ended already.
                    let _ = self.transport.send(&peer, Lane::Control, numbered(number));
                }
            }
            TransportEvent::Frame { frame, .. } => {
                let number = self.received;
                assert!(frame == numbered(number), "{case}: frame {number} is altered");
                self.received += 1;
            }
            TransportEvent::Disconnected { .. } => self.received = 0,
            TransportEvent::Rejected { .. } => (),
            event @ (TransportEvent::Refused { .. } | TransportEvent::OwnAddress { .. }) => {
                panic!("{case}: unexpected event {event:?}")
            }
        }
    }
}

/// Checks that only unaltered frames arrive, in order, until one session has carried all of them.
async fn survive(mut configs: [Config; 2], fault: (Fault, Direction, u64)) {
    let case = format!("{fault:?}");
    for config in &mut configs {
        // After a corrupted length, a handshake waits for bytes that never arrive.
        let can_stall = fault.0 == Fault::Corrupt;
        config.limits.handshake = if can_stall { Duration::from_secs(1) } else { TIMEOUT };
    }
    let [a, b] = configs;
    let mut a = End::start(a).await;
    let mut b = End::start(b).await;
    let proxy = Proxy::start(b.transport.local_address(), fault).await;
    a.transport.dial(&proxy.address);
    let deadline = tokio::time::Instant::now() + 3 * TIMEOUT;
    while a.received.min(b.received) < FRAME_LENGTHS.len() {
        tokio::select! {
            event = a.transport.next() => {
                if matches!(event, Some(TransportEvent::Disconnected { .. })) {
                    a.transport.dial(&proxy.address);
                }
                a.handle(event, &case);
            }
            event = b.transport.next() => b.handle(event, &case),
            () = tokio::time::sleep_until(deadline) => panic!("{case}: no session comes back"),
        }
    }
    assert!(proxy.has_injected.load(Ordering::SeqCst), "{case}: the stream ends too early");
    if fault.0 == Fault::Drip {
        assert_eq!((a.sessions, b.sessions), (1, 1), "{case}: slow bytes must not end a session");
    }
}

/// Returns the number of bytes that a handshake sends in `direction`.
async fn handshake_bytes([a, b]: [Config; 2], direction: Direction) -> u64 {
    let a = start(a).await;
    let b = start(b).await;
    let proxy = Proxy::start(b.local_address(), (Fault::Stall, direction, u64::MAX)).await;
    a.dial(&proxy.address);
    assert_eq!((event(&a).await, event(&b).await), (connected("b"), connected("a")));
    // The sender ends the stream, and sends no last record.
    let (sender, peer) = if direction == ToAcceptor { (&a, "b") } else { (&b, "a") };
    sender.disconnect(&node(peer));
    *proxy.bytes.wait().await
}

/// Injects each fault in each direction, at offsets in the handshake and in the session.
async fn survive_all_faults(configs: [Config; 2]) {
    for direction in [ToAcceptor, ToDialer] {
        let handshake = handshake_bytes(configs.clone(), direction).await;
        let in_handshake = [0, 5, 6, 7, handshake / 3, handshake * 2 / 3, handshake - 1];
        let in_session = [0, 1, 30, 5_000, 75_000].map(|at| handshake + at);
        for fault in [Fault::Reset, Fault::Drip, Fault::Truncate, Fault::Corrupt] {
            // More handshakes at once could exceed their timeout on a slow machine.
            for offsets in in_handshake.chunks(4).chain(in_session.chunks(4)) {
                let case = |at: &u64| survive(configs.clone(), (fault, direction, *at));
                offsets.iter().map(case).collect::<JoinSet<()>>().join_all().await;
            }
        }
    }
}

#[tokio::test]
async fn sessions_with_a_secret_survive_all_faults() {
    survive_all_faults([config("a"), config("b")]).await;
}

#[tokio::test]
async fn sessions_with_certificates_survive_all_faults() {
    let authority = Authority::new("shop");
    survive_all_faults([certified("a", &authority), certified("b", &authority)]).await;
}

/// Closing takes about a second, even if the peer does not read.
#[tokio::test(flavor = "multi_thread")]
async fn close_does_not_wait_for_stalled_peer() {
    let a = start(config("a")).await;
    let b = start(config("b")).await;
    let proxy = Proxy::start(b.local_address(), (Fault::Stall, ToAcceptor, 400)).await;
    a.dial(&proxy.address);
    assert_eq!(event(&a).await, connected("b"));
    while a.send(&node("b"), Lane::Bulk, Blob::from(vec![7; 256 << 10])).is_ok() {}

    tokio::time::timeout(TIMEOUT, a.close()).await.expect("the transport closes in time");
    assert_eq!(event(&a).await, disconnected("b"));
    assert_eq!(a.next().await, None);
}
