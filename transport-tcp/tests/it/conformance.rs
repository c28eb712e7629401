//! Runs the conformance tests of transports over TCP.

use std::sync::Arc;

use async_trait::async_trait;
use ordu_core::NodeId;
use ordu_core::transport::{Runtime, Transport};
use ordu_transport_mem::conformance::{self, Factory};
use ordu_transport_tcp::{Config, Credentials, TokioNet};

use crate::authority::Authority;

enum TcpFactory {
    Plain,
    Noise,
    Tls(Box<Authority>),
}

#[async_trait]
impl Factory for TcpFactory {
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioNet::current())
    }

    async fn start(&self, cluster: &str, node: NodeId) -> Box<dyn Transport> {
        let listen = "127.0.0.1:0".parse().unwrap();
        let credentials = match self {
            Self::Plain => None,
            Self::Noise => Some(super::secret().into()),
            Self::Tls(authority) => {
                let [chain, key] = authority.issue(node.as_str());
                Some(Credentials::tls(chain, key, authority.pem()).unwrap())
            }
        };
        let config = Config { credentials, ..Config::new(cluster, node, listen) };
        Box::new(super::start(config).await)
    }
}

#[tokio::test]
async fn encrypted_on_one_thread() {
    conformance::all(&TcpFactory::Noise).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_on_many_threads() {
    conformance::all(&TcpFactory::Noise).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_plain_text_on_loopback() {
    conformance::all(&TcpFactory::Plain).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_certificates() {
    conformance::all(&TcpFactory::Tls(Box::new(Authority::new("shop")))).await;
}
