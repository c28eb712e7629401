//! The limits on connections, and addresses in use.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::Transport;
use ordu_transport_tcp::{BindError, Config, Tcp, TokioNet};

use crate::{TIMEOUT, config, connected, disconnected, event, rejection, start};

#[tokio::test]
async fn sessions_are_limited_but_can_be_replaced() {
    let mut narrow = config("hub");
    narrow.limits.sessions = 1;
    let hub = start(narrow).await;
    let first = start(config("a")).await;
    first.dial(&hub.local_address());
    assert_eq!(event(&hub).await, connected("a"));

    let restarted = start(config("a")).await;
    restarted.dial(&hub.local_address());
    assert_eq!(event(&hub).await, disconnected("a"));
    assert_eq!(event(&hub).await, connected("a"));

    let other = start(config("b")).await;
    other.dial(&hub.local_address());
    let reason = rejection(event(&hub).await, None);
    assert!(reason.contains("node b exceeds the limit of 1 sessions"), "{reason}");
}

#[tokio::test]
async fn error_contains_the_address_in_use() {
    let a = start(config("a")).await;
    let listen = a.local_address().as_str().parse().unwrap();
    let again = || Config { listen, ..config("b") };
    let net = Arc::new(TokioNet::current());
    let error = Tcp::bind(Arc::clone(&net), again()).await.map(|_| ()).unwrap_err();
    assert_matches!(error, BindError::AddrInUse { .. });
    assert!(error.to_string().contains(a.local_address().as_str()), "{error}");

    // After `close`, the address is free at once.
    a.close().await;
    Tcp::bind(Arc::clone(&net), again()).await.unwrap().close().await;

    // After a drop, it is free soon.
    drop(Tcp::bind(Arc::clone(&net), again()).await.unwrap());
    let free = async {
        while Tcp::bind(Arc::clone(&net), again()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, free).await.expect("a dropped transport stops listening");
}
