//! The programs that the benchmark launches. All but [`children`] serve HTTP, each with those of
//! these routes that its rows need:
//!
//! * `POST /counters/{key}` raises a counter, and `GET` reads it. `GET /stale/{key}` may be a
//!   second behind.
//! * The routes of [`orders`].
//! * `POST /rooms/{name}/{count}/{bytes}` appends messages, and `GET /rooms/{name}` follows them.

mod bank;
mod children;
mod entities;
mod etcd;
mod load;
mod orders;
mod plain;

use std::iter::repeat_with;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::serve::ListenerExt;
use ordu::config::Credentials;
use ordu::placement::Rebalance;
use ordu::{EntityError, Node, NodeBuilder, Secret};
use ordu_transport_mem::{FaultControl, Faulty};
use ordu_transport_tcp::{Config, Tcp, TokioNet};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::protocol::{NodeSetup, Setup};

/// The size of the text in a counter.
pub(crate) const STATE_BYTES: usize = 1_000;

const TIMEOUT: Duration = Duration::from_secs(300);

type Failure = Box<dyn std::error::Error + Send + Sync>;

type Answer = Result<String, (StatusCode, String)>;

fn failure(error: EntityError) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

/// Runs a launched process until the benchmark closes its standard input.
pub(crate) fn main(setup: Setup) -> ! {
    ordu_launcher::die_with_launcher();
    match setup {
        Setup::Node(setup) if setup.options.store.is_none() => children::run(setup),
        Setup::Node(_) | Setup::Sql { .. } | Setup::Etcd { .. } | Setup::Broadcast => {
            Runtime::new().unwrap().block_on(run_http(setup));
        }
    }
    std::process::exit(0);
}

/// Returns a builder with the settings that all nodes share, and the control of its transport. The
/// control has no effect unless the node is observed.
async fn node_builder(setup: NodeSetup) -> Result<(NodeBuilder, FaultControl), Failure> {
    let options = setup.options;
    let credentials = match (setup.secret, setup.pem) {
        (Some(secret), _) => Some(Secret::from_bytes(secret)?.into()),
        (None, Some([chain, key, authority])) => Some(Credentials::tls(chain, key, authority)?),
        (None, None) => None,
    };
    let mut builder = Node::builder(setup.node.as_str());
    builder = builder.may_create_cluster(setup.seeds.is_empty());
    builder = builder.cluster("bench").seeds(setup.seeds);
    // Rebalancing would add its work to whatever another row measures.
    let at_once = Rebalance::Active { stable_for: Duration::ZERO };
    builder = builder.rebalance(if options.rebalances { at_once } else { Rebalance::Passive });
    if let Some(max) = options.max_journal_bytes {
        builder = builder.configure(|config| {
            config.max_journal_bytes = max;
            config.max_all_journals_bytes = 8 * max;
        });
    }
    let mut faults = FaultControl::default();
    if options.is_observed {
        let net = Arc::new(TokioNet::current());
        let loopback = (std::net::Ipv4Addr::LOCALHOST, 0);
        let mut config = Config::new("bench", setup.node, loopback.into());
        config.credentials = credentials;
        let transport = Faulty::new(Tcp::bind(Arc::clone(&net), config).await?);
        faults = transport.control();
        builder = builder.transport(Arc::new(transport)).runtime(net);
    } else if let Some(credentials) = credentials {
        builder = builder.credentials(credentials);
    }
    Ok((builder, faults))
}

async fn run_http(setup: Setup) {
    let router = match setup {
        Setup::Node(setup) => return entities::run(setup).await,
        Setup::Sql { url } => plain::sql(&url).await.merge(orders::by_hand(&url).await),
        Setup::Etcd { members } => etcd::router(&members).await,
        Setup::Broadcast => plain::broadcast(),
    };
    ordu_launcher::requests::<()>(serve(router).await).for_each(drop);
}

/// Returns the address.
async fn serve(router: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let listener = listener.tap_io(|socket| socket.set_nodelay(true).unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    address
}

/// Returns a random text, which the stores do not compress.
fn text(bytes: usize) -> String {
    let mut random = fastrand::Rng::new();
    repeat_with(|| random.alphanumeric()).take(bytes).collect()
}
