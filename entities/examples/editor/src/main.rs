//! A collaborative text editor. Without arguments, this program starts three nodes. With the name
//! of a node, it runs that node: a member of the cluster, and an HTTP server.

mod document;
mod socket;
mod untrusted;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::extract::{self, State, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::get;
use axum::serve::ListenerExt as _;
use ordu::Node;
use ordu_console::{AccessLevel, Console};
use ordu_store_raft::Raft;
use tokio::net::TcpListener;
use tokio::process::Command;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::document::{DOCUMENT_BYTES_MAX, Document};

const NODES: [&str; 3] = ["a", "b", "c"];
const WEB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/web");
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/web/dist/editor.js");

#[tokio::main]
async fn main() -> Result<()> {
    match env::args().nth(1) {
        Some(name) => run_node(&name).await,
        None => run_cluster().await,
    }
}

async fn run_cluster() -> Result<()> {
    if !Path::new(SCRIPT).exists() {
        for step in [&["ci", "--omit=dev", "--ignore-scripts"][..], &["run", "build"]] {
            let status = Command::new("npm").args(step).current_dir(WEB).status().await;
            ensure!(status.context("the page needs Node.js and npm")?.success(), "npm has failed");
        }
    }
    let mut nodes = Vec::new();
    for name in NODES {
        nodes.push(Command::new(env::current_exe()?).arg(name).spawn()?);
    }
    // A terminal sends Ctrl-C to the nodes too. This process stays until they have stopped.
    tokio::spawn(tokio::signal::ctrl_c());
    for mut node in nodes {
        node.wait().await?;
    }
    Ok(())
}

async fn run_node(name: &str) -> Result<()> {
    // The filter quiets the libraries of the Raft store.
    let filter: Targets = "warn,editor=info,openraft=off".parse()?;
    tracing_subscriber::fmt().with_ansi(false).finish().with(filter).init();
    let index = NODES.iter().position(|node| *node == name).context("name the node a, b or c")?;
    let first_port: u16 = env::var("EDITOR_PORT").map_or(Ok(8081), |port| port.parse())?;
    let address = |offset| SocketAddr::from((Ipv4Addr::LOCALHOST, first_port + offset as u16));
    let data = env::var("EDITOR_DATA").unwrap_or("editor-data".into());
    let listener = TcpListener::bind(address(index)).await?;

    let node = Node::builder(name)
        .cluster("editor")
        .listen(address(10 + index))
        .seeds([10, 11, 12].map(|offset| address(offset).to_string()))
        .store(Raft::new(format!("{data}/{name}")).replicas(NODES))
        .entity::<Document>(())
        .start()
        .await?;
    tracing::info!(
        "open http://{} for node {name}, process {}",
        address(index),
        std::process::id()
    );

    let script = fs::read_to_string(SCRIPT).context("start the program without arguments first")?;
    let app = Router::new()
        .route("/", get(Html(include_str!("../web/index.html"))))
        .route("/editor.js", get(([("content-type", "text/javascript")], script)))
        .route("/documents/{name}", get(connect))
        .with_state(node.clone())
        .nest_service(
            "/ordu",
            Console::new(node.clone()).without_token(AccessLevel::Operator).router()?,
        );
    // Each keystroke is a small message, which must not wait for the next one.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    Ok(node.serve_until_signal(server).await?)
}

async fn connect(
    State(node): State<Node>,
    extract::Path(name): extract::Path<String>,
    upgrade: WebSocketUpgrade,
) -> Response {
    // A socket that opened now would soon be closed again. The client retries with backoff.
    if !node.is_in_service() {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    // This leaves room for an edit that is too large, so that its author gets the reason.
    let upgrade = upgrade.max_message_size(8 * DOCUMENT_BYTES_MAX).read_buffer_size(4_096);
    upgrade.on_upgrade(|socket| socket::serve(node, name, socket))
}
