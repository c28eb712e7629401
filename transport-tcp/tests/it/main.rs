//! Tests the transport over real sockets.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod authority;
mod conformance;
mod connection_faults;
mod limits;
mod proxy;
mod rejections;
mod second;

use std::sync::Arc;
use std::time::Duration;

use ordu_core::NodeId;
use ordu_core::transport::{Transport, TransportEvent};
use ordu_transport_tcp::{Config, Secret, Tcp, TokioNet};

/// The timeout for events that must happen.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a test checks that no event happens.
const NO_EVENT_PERIOD: Duration = Duration::from_millis(300);

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn secret() -> Secret {
    "one secret, drawn for these tests and for nothing else".parse().unwrap()
}

/// Returns the configuration of a node on a free port of loopback, with the secret of the tests.
fn config(name: &str) -> Config {
    let listen = "127.0.0.1:0".parse().unwrap();
    Config { secret: Some(secret()), ..Config::new("shop", node(name), listen) }
}

async fn start(config: Config) -> Tcp<TokioNet> {
    Tcp::bind(Arc::new(TokioNet::current()), config).await.unwrap()
}

/// Returns the next event. Panics if there is none in time.
async fn event(transport: &dyn Transport) -> TransportEvent {
    let event = tokio::time::timeout(TIMEOUT, transport.next()).await;
    event.expect("an event arrives in time").expect("the transport is open")
}

/// Checks that no event happens for a while.
async fn expect_no_event(transport: &dyn Transport) {
    if let Ok(event) = tokio::time::timeout(NO_EVENT_PERIOD, transport.next()).await {
        panic!("unexpected event {event:?}");
    }
}

fn connected(name: &str) -> TransportEvent {
    TransportEvent::Connected { peer: node(name) }
}

fn disconnected(name: &str) -> TransportEvent {
    TransportEvent::Disconnected { peer: node(name) }
}

/// Returns the address and the reason of a rejection.
fn rejection(event: TransportEvent) -> (Option<String>, String) {
    let TransportEvent::Rejected { address, reason, .. } = event else {
        panic!("expected a rejection, not {event:?}");
    };
    (address.map(String::from), reason)
}
