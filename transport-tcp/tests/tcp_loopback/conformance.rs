//! Runs the conformance tests of transports over TCP.

use std::sync::Arc;

use async_trait::async_trait;
use ordu_core::NodeId;
use ordu_core::transport::{Runtime, Transport};
use ordu_fixtures::authority::Authority;
use ordu_transport_mem::conformance::{self, Factory};
use ordu_transport_tcp::{Config, TokioNet};

use crate::{certified, config, start};

/// Returns the configuration of a node for its name.
struct TcpFactory<F>(F);

#[async_trait]
impl<F: Fn(&str) -> Config + Send + Sync> Factory for TcpFactory<F> {
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioNet::current())
    }

    async fn start(&self, cluster: &str, node: NodeId) -> Box<dyn Transport> {
        Box::new(start(Config { cluster: cluster.to_owned(), ..self.0(node.as_str()) }).await)
    }
}

#[tokio::test]
async fn encrypted_on_one_thread() {
    conformance::all(&TcpFactory(config)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_on_many_threads() {
    conformance::all(&TcpFactory(config)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_plain_text_on_loopback() {
    conformance::all(&TcpFactory(|name: &str| Config { secret: None, ..config(name) })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_certificates() {
    let authority = Authority::new("shop");
    conformance::all(&TcpFactory(|name: &str| certified(name, &authority))).await;
}
