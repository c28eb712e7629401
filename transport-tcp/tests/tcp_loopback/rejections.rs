//! Connections that the transport must reject.

use std::assert_matches;
use std::time::Duration;

use ordu_core::Address;
use ordu_core::transport::{Transport, TransportEvent};
use ordu_transport_tcp::{Config, Limits};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::{TIMEOUT, config, event, rejection, start};

#[tokio::test]
async fn both_sides_report_that_their_secrets_differ() {
    let other = "another secret, which is as long as the first one".parse().ok();
    let own = config("a").secret;
    for (dialer, acceptor, expected) in [
        (own.clone(), other, ["secret", "secret"]),
        // A transport without a secret has that of its user.
        (None, own.clone(), ["another secret", "another secret"]),
        (own, None, ["another secret", "another secret"]),
    ] {
        let a = start(Config { secret: dialer, ..config("a") }).await;
        let b = start(Config { secret: acceptor, ..config("b") }).await;
        a.dial(&b.local_address());
        let outgoing = event(&a).await;
        let incoming = event(&b).await;
        let loopback = Some([127, 0, 0, 1].into());
        assert_matches!(incoming, TransportEvent::Rejected { from, .. } if from == loopback);
        let reasons = [rejection(outgoing, Some(b.local_address())), rejection(incoming, None)];
        for (reason, words) in reasons.iter().zip(expected) {
            assert!(reason.contains(words) && !reason.contains("drawn for"), "{reason}");
        }
    }
}

/// The transport dials again, because the peer may be replaced.
#[tokio::test]
async fn foreign_or_silent_listener_is_reported_and_dialled_again() {
    for (answer, handshake, words) in [
        ("SSH-2.0-OpenSSH_9.9\r\n", TIMEOUT, "check the address"),
        ("", Duration::from_millis(100), "in time"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::new(listener.local_addr().unwrap().to_string()).unwrap();
        let limits = Limits { handshake, ..Limits::default() };
        let a = start(Config { limits, ..config("a") }).await;
        a.dial(&address);
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(answer.as_bytes()).await.unwrap();
            let reason = rejection(event(&a).await, Some(address.clone()));
            assert!(reason.contains(words), "{reason}");
        }
    }
}
