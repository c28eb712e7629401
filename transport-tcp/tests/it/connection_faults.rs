//! Sessions that end on one side only, and connections that a proxy damages.

use std::time::Duration;

use ordu_core::Blob;
use ordu_core::transport::{Lane, Transport, TransportEvent};
use ordu_transport_tcp::{Config, Credentials, Tcp, TokioNet};
use tokio::task::JoinSet;

use crate::authority::Authority;
use crate::proxy::{Direction, Fault, Proxy};
use crate::{TIMEOUT, config, connected, disconnected, event, expect_no_event, node, start};

/// A node stops without closing its connection, restarts and connects again.
#[tokio::test]
async fn restarted_peer_replaces_its_old_session() {
    // The result must not depend on which node has the smaller name.
    for (dying, staying) in [("a", "b"), ("b", "a")] {
        let stays = start(config(staying)).await;
        let dies = start(config(dying)).await;
        let proxy = Proxy::start(&stays.local_address(), Fault::None).await;
        dies.dial(&proxy.address);
        assert_eq!(event(&dies).await, connected(staying));
        assert_eq!(event(&stays).await, connected(dying));

        proxy.freeze();
        drop(dies);
        expect_no_event(&stays).await;

        let restarted = start(config(dying)).await;
        restarted.dial(&stays.local_address());
        assert_eq!(event(&restarted).await, connected(staying));
        assert_eq!(event(&stays).await, disconnected(dying));
        assert_eq!(event(&stays).await, connected(dying));

        stays.send(&node(dying), Lane::Control, Blob::from("welcome")).unwrap();
        let frame = TransportEvent::Frame { peer: node(staying), frame: Blob::from("welcome") };
        assert_eq!(event(&restarted).await, frame);
        expect_no_event(&stays).await;
    }
}

/// A node ends a session that its peer still holds, and connects again without a restart.
#[tokio::test]
async fn disconnected_peer_replaces_its_old_session() {
    for (leaving, staying) in [("a", "b"), ("b", "a")] {
        let stays = start(config(staying)).await;
        let leaves = start(config(leaving)).await;
        let proxy = Proxy::start(&stays.local_address(), Fault::None).await;
        leaves.dial(&proxy.address);
        assert_eq!(event(&leaves).await, connected(staying));
        assert_eq!(event(&stays).await, connected(leaving));

        proxy.freeze();
        leaves.disconnect(&node(staying));
        leaves.dial(&stays.local_address());
        assert_eq!(event(&leaves).await, disconnected(staying));
        assert_eq!(event(&leaves).await, connected(staying));
        assert_eq!(event(&stays).await, disconnected(leaving));
        assert_eq!(event(&stays).await, connected(leaving));
    }
}

#[tokio::test]
async fn second_address_creates_no_second_session() {
    let (a, b) = (start(config("a")).await, start(config("b")).await);
    let proxy = Proxy::start(&b.local_address(), Fault::None).await;
    a.dial(&b.local_address());
    assert_eq!(event(&a).await, connected("b"));
    assert_eq!(event(&b).await, connected("a"));
    a.dial(&proxy.address);
    expect_no_event(&a).await;
    expect_no_event(&b).await;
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
async fn survive(mut configs: [Config; 2], direction: Direction, fault: Fault) {
    let case = format!("{fault:?} {direction:?}");
    for config in &mut configs {
        // After a corrupted length, a handshake waits for bytes that never arrive.
        let can_stall = matches!(fault, Fault::Corrupt(_));
        config.limits.handshake = if can_stall { Duration::from_secs(1) } else { TIMEOUT };
    }
    let [a, b] = configs;
    let (mut a, mut b) = (End::start(a).await, End::start(b).await);
    let proxy = Proxy::start_in(direction, &b.transport.local_address(), fault).await;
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
    assert!(proxy.has_injected(), "{case}: the stream is shorter than the offset");
    if matches!(fault, Fault::Drip(_)) {
        assert_eq!((a.sessions, b.sessions), (1, 1), "{case}: slow bytes must not end a session");
    }
}

/// Returns the number of bytes that a handshake sends in `direction`.
async fn handshake_bytes([a, b]: [Config; 2], direction: Direction) -> usize {
    let (a, b) = (start(a).await, start(b).await);
    let proxy = Proxy::start_in(direction, &b.local_address(), Fault::None).await;
    a.dial(&proxy.address);
    assert_eq!((event(&a).await, event(&b).await), (connected("b"), connected("a")));
    proxy.bytes()
}

/// Injects each fault in each direction, at offsets in the handshake and in the session.
async fn survive_all_faults(configs: [Config; 2]) {
    for direction in [Direction::ToAcceptor, Direction::ToDialer] {
        let handshake = handshake_bytes(configs.clone(), direction).await;
        let in_handshake = [0, 5, 6, 7, handshake / 3, handshake * 2 / 3, handshake - 1];
        let in_session = [0, 1, 30, 5_000, 75_000].map(|at| handshake + at);
        for fault in [Fault::Reset, Fault::Drip, Fault::Truncate, Fault::Corrupt] {
            // More handshakes at once could exceed their timeout on a slow machine.
            for offsets in in_handshake.chunks(4).chain(in_session.chunks(4)) {
                let case = |at: &usize| survive(configs.clone(), direction, fault(*at));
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
    let configs = ["a", "b"].map(|name| {
        let [chain, key] = authority.issue(name);
        let credentials = Some(Credentials::tls(chain, key, authority.pem()).unwrap());
        Config { credentials, ..config(name) }
    });
    survive_all_faults(configs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_write_ends_the_session() {
    let b = start(config("b")).await;
    let mut stalls = config("a");
    stalls.limits.write_stall = Duration::from_millis(300);
    let a = start(stalls).await;
    let proxy = Proxy::start(&b.local_address(), Fault::DropAfter(400)).await;
    a.dial(&proxy.address);
    assert_eq!(event(&a).await, connected("b"));
    // This fills the buffers of the operating system and then the queue.
    let frame = Blob::from(vec![7; 256 << 10]);
    for _ in 0..200 {
        let _ = a.send(&node("b"), Lane::Bulk, frame.clone());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(event(&a).await, disconnected("b"));
}

/// Closing takes about a second, even if the peer does not read.
#[tokio::test(flavor = "multi_thread")]
async fn close_does_not_wait_for_stalled_peer() {
    let (a, b) = (start(config("a")).await, start(config("b")).await);
    let proxy = Proxy::start(&b.local_address(), Fault::DropAfter(400)).await;
    a.dial(&proxy.address);
    assert_eq!(event(&a).await, connected("b"));
    while a.send(&node("b"), Lane::Bulk, Blob::from(vec![7; 256 << 10])).is_ok() {}

    tokio::time::timeout(TIMEOUT, a.close()).await.expect("the transport closes in time");
    assert_eq!(event(&a).await, disconnected("b"));
    assert_eq!(a.next().await, None);
}
