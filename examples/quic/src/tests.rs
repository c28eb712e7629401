#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu::Node;
use ordu_core::transport::{RejectionKind, Runtime, Transport, TransportEvent};
use ordu_core::{Credentials, NodeId};
use ordu_fixtures::authority::Authority;
use ordu_transport_mem::conformance::{self, Factory};
use ordu_transport_tcp::TokioNet;
use quinn::Endpoint;
use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quinn::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::time::timeout;

use crate::session::read_frame;
use crate::tls::{SERVER_NAME, endpoint};
use crate::{Config, Quic};

/// The limit of every wait, sized for slow machines.
const TIMEOUT: Duration = Duration::from_secs(60);

fn certify(authority: &Authority, node: &str) -> Credentials {
    certify_trusting(authority, node, authority)
}

/// Returns credentials that also trust `other`.
fn certify_trusting(authority: &Authority, node: &str, other: &Authority) -> Credentials {
    let [chain, key] = authority.issue(node);
    Credentials::tls(chain, key, authority.pem() + &other.pem()).unwrap()
}

fn bind(cluster: &str, node: &str, credentials: Credentials) -> Quic {
    let cluster = cluster.to_owned();
    let node = NodeId::new(node).unwrap();
    let listen = (Ipv4Addr::LOCALHOST, 0).into();
    Quic::bind(Config { cluster, node, listen, credentials, drain_timeout: TIMEOUT }).unwrap()
}

async fn event(transport: &Quic) -> TransportEvent {
    timeout(TIMEOUT, transport.next()).await.expect("an event arrives in time").unwrap()
}

struct QuicFactory(Authority);

#[async_trait]
impl Factory for QuicFactory {
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioNet::current())
    }

    async fn start(&self, cluster: &str, node: NodeId) -> Box<dyn Transport> {
        Box::new(bind(cluster, node.as_str(), certify(&self.0, node.as_str())))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transport_conforms() {
    conformance::all(&QuicFactory(Authority::new("shop"))).await;
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

#[ordu::child(kind = "counter")]
impl Counter {
    fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }
}

#[tokio::test]
async fn two_nodes_call_and_hand_over_a_child() {
    let authority = Authority::new("shop");
    let builder = |name: &str| {
        let quic = bind("shop", name, certify(&authority, name));
        Node::builder(name).child::<Counter>(()).failure_timeout(TIMEOUT).transport(Arc::new(quic))
    };
    let a = builder("a").start().await.unwrap();
    a.supervisor().ensure::<Counter>("counter", ()).timeout(TIMEOUT).await.unwrap();
    let b = builder("b").seeds([a.local_addr()]).start().await.unwrap();
    b.wait_ready().timeout(TIMEOUT).await.unwrap();

    let counter = b.supervisor().get::<Counter>("counter");
    assert_eq!(counter.add(40).timeout(TIMEOUT).await.unwrap(), 40);
    a.leave().timeout(TIMEOUT).await.unwrap();
    assert_eq!(counter.add(2).timeout(TIMEOUT).await.unwrap(), 42);
    b.abort().await;
}

#[tokio::test]
async fn wrong_certificates_are_rejected_on_both_sides() {
    let ours = Authority::new("shop");
    let other = Authority::new("shop");
    for is_dialer in [false, true] {
        for (name, credentials, expected) in [
            ("b", certify_trusting(&other, "b", &ours), "handshake failed"),
            ("b", certify(&ours, "c"), "not for node b"),
            ("B", certify(&ours, "b"), "not for node B"),
            ("b", certify(&ours, "B"), "not for node b"),
            ("b.shop.example", certify(&ours, "*.shop.example"), "not for node b."),
            ("b.", certify(&ours, "b"), "not for node b."),
        ] {
            let a = bind("shop", "a", certify(&ours, "a"));
            let wrong = bind("shop", name, credentials);
            let (dialer, acceptor) = if is_dialer { (&wrong, &a) } else { (&a, &wrong) };
            dialer.dial(&acceptor.local_address());
            let event = event(dialer).await;
            let TransportEvent::Rejected { kind, reason, .. } = event else {
                panic!("{name}: expected a rejection, not {event:?}");
            };
            assert_eq!(kind, RejectionKind::WrongCertificate, "{name}: {reason}");
            assert!(reason.contains(expected), "{name}: {reason}");
        }
    }
}

/// Returns whether both sides complete the handshake of QUIC.
async fn connects(dialer: &Endpoint, acceptor: &Endpoint) -> bool {
    let dial = dialer.connect(acceptor.local_addr().unwrap(), SERVER_NAME).unwrap();
    let accept = async { acceptor.accept().await.unwrap().await };
    let both = timeout(TIMEOUT, async { tokio::try_join!(dial, accept) }).await;
    both.expect("the handshake ends in time").is_ok()
}

#[tokio::test]
async fn long_chain_is_refused_on_both_sides() {
    let authority = Authority::new("shop");
    let open = |unused| {
        let [own, key] = authority.issue("a");
        let parse = |pem: String| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut chain = vec![parse(own)];
        chain.extend((0..unused).map(|_| parse(Authority::new("shop").pem())));
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        // `Credentials::tls` would refuse a long chain.
        let (mut client, mut server) = certify(&authority, "a").to_rustls().unwrap();
        let pair = CertifiedKey::from_der(chain, key, client.crypto_provider()).unwrap();
        let resolver = Arc::new(SingleCertAndKey::from(pair));
        client.client_auth_cert_resolver = resolver.clone();
        server.cert_resolver = resolver;
        endpoint((Ipv4Addr::LOCALHOST, 0).into(), (client, server)).unwrap()
    };
    for (dialer, acceptor, expected) in [(3, 3, true), (4, 0, false), (0, 4, false)] {
        let connected = connects(&open(dialer), &open(acceptor)).await;
        assert_eq!(connected, expected, "{dialer} and {acceptor} unused certificates");
    }
}

/// The first transport stays open, as the connection of a crashed machine does.
#[tokio::test]
async fn restarted_peer_replaces_its_session() {
    let authority = Authority::new("shop");
    let start = |name| bind("shop", name, certify(&authority, name));
    for (restarting, staying) in [("a", "b"), ("b", "a")] {
        let stays = start(staying);
        let first = start(restarting);
        let second = start(restarting);
        let peer = NodeId::new(restarting).unwrap();
        first.dial(&stays.local_address());
        assert_eq!(event(&stays).await, TransportEvent::Connected { peer: peer.clone() });
        assert!(matches!(event(&first).await, TransportEvent::Connected { .. }));
        // Otherwise the first transport could dial again when its session is replaced.
        first.hang_up(&stays.local_address());

        second.dial(&stays.local_address());
        assert_eq!(event(&stays).await, TransportEvent::Disconnected { peer: peer.clone() });
        assert_eq!(event(&stays).await, TransportEvent::Connected { peer });
        assert!(matches!(event(&second).await, TransportEvent::Connected { .. }));
    }
}

#[tokio::test]
async fn length_above_the_limit_is_refused() {
    assert_eq!(read_frame(&mut &[0, 0, 0, 2, 7, 7][..], 2).await.unwrap(), [7, 7]);
    assert!(read_frame(&mut &[0, 0, 0, 3, 7, 7, 7][..], 2).await.is_err());
}

#[tokio::test]
async fn member_connects_while_other_connections_stall() {
    let authority = Authority::new("shop");
    let [seed, member] = ["a", "b"].map(|name| bind("shop", name, certify(&authority, name)));
    let settings = certify(&authority, "x").to_rustls().unwrap();
    let silent = endpoint((Ipv4Addr::LOCALHOST, 0).into(), settings).unwrap();
    let address = seed.local_address().as_str().parse().unwrap();
    let mut stalled = Vec::new();
    for _ in 0..65 {
        stalled.push(silent.connect(address, SERVER_NAME).unwrap().await.unwrap());
    }
    member.dial(&seed.local_address());
    assert!(matches!(event(&member).await, TransportEvent::Connected { .. }));
}
