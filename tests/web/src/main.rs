//! A web service that shuts down as the guide shows. Its arguments are its name, its address in the
//! cluster, its address for clients, and its seeds.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::routing::get;
use axum::serve::ListenerExt as _;
use ordu::operations::Leaving;
use ordu::{Context, Node, Secret, StopReason};
use ordu_web_tests::{Report, Request, Response};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const RING_DELAY: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize, Serialize)]
struct Room {
    report: Report,
    /// The number of the last post from each socket.
    last_posts: BTreeMap<String, u64>,
}

#[ordu::child(kind = "room")]
impl Room {
    /// Each timer sets the next one, so a lost timer ends the chain.
    fn new(cx: &mut Context<Self>) -> Self {
        cx.send_after(RING_DELAY, cx.handle().ring(1));
        Self::default()
    }

    fn ring(&mut self, number: u64, cx: &mut Context<Self>) {
        self.report.rings += 1;
        if number != self.report.rings {
            self.report.mistakes.push(format!("timer {number}"));
        }
        cx.send_after(RING_DELAY, cx.handle().ring(number + 1));
    }

    fn post(&mut self, socket: String, number: u64) {
        self.report.posts += 1;
        if self.last_posts.insert(socket.clone(), number).is_some_and(|last| number <= last) {
            self.report.mistakes.push(format!("post {number} of {socket}"));
        }
    }

    fn report(&self) -> Report {
        self.report.clone()
    }

    #[ordu(stop)]
    fn stop(&mut self, _reason: StopReason) {
        self.report.moves += 1;
    }
}

#[tokio::main]
#[expect(clippy::print_stdout, reason = "the test reads the process id")]
async fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [name, cluster_address, address, seeds @ ..] = &arguments[..] else {
        return Err("pass a name, two addresses, and the seeds".into());
    };
    let node = Node::builder(name)
        .secret(Secret::from_bytes("known to everyone who reads this")?)
        .listen(cluster_address.parse::<SocketAddr>()?)
        .seeds(seeds)
        .may_create_cluster(seeds.is_empty())
        .child::<Room>(())
        .start()
        .await?;
    println!("started as {}", std::process::id());
    node.wait_ready().await?;

    let app = Router::new().route("/", get(connect)).with_state(node.clone());
    let listener = TcpListener::bind(address).await?.tap_io(|it| drop(it.set_nodelay(true)));
    let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    Ok(node.serve_until_signal(server).await?)
}

async fn connect(State(node): State<Node>, upgrade: WebSocketUpgrade) -> axum::response::Response {
    // The server stops waiting for a connection at its upgrade, so take the future before that.
    let leaving = node.leaving();
    upgrade.on_upgrade(async move |socket| drop(serve(node, socket, leaving).await))
}

async fn serve(node: Node, mut socket: WebSocket, mut leaving: Leaving) -> Result<()> {
    let mut poster = (format!("{}/{}", node.id(), fastrand::u64(..)), 0);
    let mut is_closing = false;
    loop {
        let response = tokio::select! {
            () = &mut leaving, if !is_closing => {
                is_closing = true;
                Response::GoAway
            }
            message = socket.recv() => {
                let Some(Message::Text(text)) = message.transpose()? else { return Ok(()) };
                let answer = answer(&node, serde_json::from_str(&text)?, &mut poster).await;
                answer.unwrap_or_else(|error| Response::Failed(error.to_string()))
            }
        };
        socket.send(Message::text(serde_json::to_string(&response)?)).await?;
    }
}

async fn answer(node: &Node, request: Request, poster: &mut (String, u64)) -> Result<Response> {
    let room = |number: u32| node.supervisor().get::<Room>(number.to_string());
    match request {
        Request::Open(number) => {
            drop(node.supervisor().ensure::<Room>(number.to_string(), ()).await?)
        }
        Request::Post(number) => {
            poster.1 += 1;
            room(number).post(poster.0.clone(), poster.1).send_at_most_once().await?;
        }
        Request::Report(number) => return Ok(Response::Report(room(number).report().await?)),
    }
    Ok(Response::Done)
}
