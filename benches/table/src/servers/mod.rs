//! The programs behind HTTP. Each has those of these routes that its rows need:
//!
//! * `POST /counters/{key}` raises a counter, and `GET` reads it.
//! * `POST /rooms/{name}/{count}/{bytes}` appends messages, and `GET /rooms/{name}` follows them.

mod bank;
mod etcd;
mod load;
mod node;
mod plain;

use std::iter::repeat_with;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::serve::ListenerExt;
use ordu::EntityError;
use tokio::net::TcpListener;

use crate::service::Setup;

const STATE_BYTES: usize = 1_000;

const TIMEOUT: Duration = Duration::from_secs(300);

type Answer = Result<String, (StatusCode, String)>;

fn failure(error: EntityError) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

pub(crate) async fn run(setup: Setup) {
    let router = match setup {
        Setup::Node { name, location, seed } => return node::run(&name, location, seed).await,
        Setup::Sql { url } => plain::sql(&url).await,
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
