//! Sessions that end on one side only, and bytes that are altered in transit.

use std::time::Duration;

use ordu_core::Blob;
use ordu_core::transport::{Lane, Transport, TransportEvent};

use crate::proxy::{Fault, Proxy};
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

/// Alters or cuts the connection at many offsets, in the handshake and in the frames.
#[tokio::test(flavor = "multi_thread")]
async fn altered_bytes_are_never_delivered() {
    const FRAMES: usize = 6;
    // The preamble and the first message have 57 bytes, the statement about 70 and each frame
    // about 40.
    let faults = (0..360).step_by(9).flat_map(|at| {
        let bit = (at % 8) as u8;
        [Fault::FlipBit(at, bit), Fault::CloseAfter(at)]
    });
    for fault in faults {
        let (a, b) = (start(config("a")).await, start(config("b")).await);
        let proxy = Proxy::start(&b.local_address(), fault).await;
        a.dial(&proxy.address);
        // The fault was in the handshake, so there is no session.
        let Ok(first) = tokio::time::timeout(Duration::from_millis(60), a.next()).await else {
            continue;
        };
        if !matches!(first, Some(TransportEvent::Connected { .. })) {
            continue;
        }
        a.hang_up(&proxy.address);
        assert_eq!(event(&b).await, connected("a"));
        for number in 0..FRAMES {
            let _ =
                a.send(&node("b"), Lane::Control, Blob::from(format!("frame {number}").as_str()));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut heard = 0;
        loop {
            match tokio::time::timeout(Duration::from_millis(60), b.next()).await {
                Ok(Some(TransportEvent::Frame { frame, .. })) => {
                    assert_eq!(frame, Blob::from(format!("frame {heard}").as_str()), "{fault:?}");
                    heard += 1;
                }
                Ok(Some(TransportEvent::Disconnected { .. })) => {
                    assert!(heard < FRAMES, "{fault:?} after all frames have arrived");
                    break;
                }
                Ok(Some(TransportEvent::Rejected { .. })) => (),
                Ok(other) => panic!("{fault:?} causes {other:?}"),
                Err(_) => {
                    // Either the altered byte belongs to a length, so the receiver waits for more
                    // bytes, or it comes after all frames.
                    assert!(heard == FRAMES || matches!(fault, Fault::FlipBit(..)), "{fault:?}");
                    break;
                }
            }
        }
    }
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
