//! Tests the transport over real sockets.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod conformance;
mod connection_faults;
mod limits;
mod proxy;
mod rejections;
#[cfg(unix)]
mod users;

use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::{Transport, TransportEvent};
use ordu_core::{Address, Credentials, NodeId};
use ordu_fixtures::authority::Authority;
use ordu_transport_tcp::{Config, Tcp, TokioNet};

/// The timeout for events that must happen.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a test checks that no event happens.
const NO_EVENT_PERIOD: Duration = Duration::from_millis(300);

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Returns the configuration of a node on a free port of loopback, with the secret of the tests.
fn config(name: &str) -> Config {
    let listen = "127.0.0.1:0".parse().unwrap();
    let secret = "one secret, drawn for these tests and for nothing else".parse().unwrap();
    Config { secret: Some(secret), ..Config::new("shop", node(name), listen) }
}

async fn start(config: Config) -> Tcp<TokioNet> {
    Tcp::bind(Arc::new(TokioNet::current()), config).await.unwrap()
}

/// Like [`config`], with a certificate of `authority`.
fn certified(name: &str, authority: &Authority) -> Config {
    let [chain, key] = authority.issue(name);
    let credentials = Some(Credentials::tls(chain, key, authority.pem()).unwrap());
    Config { credentials, ..config(name) }
}

/// Returns the next event. Panics if there is none in time.
async fn event(transport: &dyn Transport) -> TransportEvent {
    let event = tokio::time::timeout(TIMEOUT, transport.next()).await;
    event.expect("an event arrives in time").expect("the transport is open")
}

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

/// Returns the reason of a rejection, which must name the `dialled` address.
fn rejection(event: TransportEvent, dialled: Option<Address>) -> String {
    let TransportEvent::Rejected { address, reason, .. } = event else {
        panic!("expected a rejection, not {event:?}");
    };
    assert_eq!(address, dialled);
    reason
}
