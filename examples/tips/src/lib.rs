//! A tip jar for a live stream. Viewers tip over a WebSocket, and all of them see the total.
//!
//! Nothing here knows of the simulation in `tests/simulation.rs`.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::Response;
use axum::routing::get;
use ordu::operations::Leaving;
use ordu::{Context, Node};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The group to which the jar publishes its total.
const TOTALS: &str = "totals";

/// A client of the payment provider.
#[derive(Clone)]
pub struct Payments {
    http: reqwest::Client,
    url: String,
}

impl Payments {
    /// Returns a client of the API at `url`.
    pub fn new(url: &str) -> Self {
        Self { http: reqwest::Client::new(), url: format!("{url}/charges") }
    }

    /// The provider ignores a second request with the same key, so a retry is safe.
    async fn charge(&self, tip: &str) -> reqwest::Result<()> {
        let request = self.http.post(&self.url).timeout(REQUEST_TIMEOUT);
        let request = request.header("idempotency-key", tip).body(tip.to_owned());
        request.send().await?.error_for_status().map(drop)
    }
}

/// The ids of the tips that were paid. Each is worth one coin.
#[derive(Default, Deserialize, Serialize)]
pub struct Jar(BTreeSet<String>);

#[ordu::child(kind = "jar", env = Payments)]
impl Jar {
    async fn tip(&mut self, tip: String, cx: &mut Context<Self>) -> bool {
        let is_paid = cx.env().charge(&tip).await.is_ok() || cx.env().charge(&tip).await.is_ok();
        if is_paid && self.0.insert(tip) {
            // A viewer who misses a total gets the next one.
            _ = cx.node().groups().publish_at_most_once(TOTALS, &self.total()).await;
        }
        is_paid
    }

    fn total(&self) -> usize {
        self.0.len()
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

/// Serves viewers at `address`, until the program is told to stop.
pub async fn serve(node: Node, address: &str) -> Result<(), Box<dyn Error>> {
    let app = Router::new().route("/", get(connect)).with_state(node.clone());
    let listener = TcpListener::bind(address).await?;
    let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    Ok(node.serve_until_signal(server).await?)
}

async fn connect(State(node): State<Node>, upgrade: WebSocketUpgrade) -> Response {
    let leaving = node.leaving();
    // After an error, the socket closes and the viewer connects again.
    upgrade.on_upgrade(async move |socket| drop(talk(node, socket, leaving).await))
}

/// Takes each text of the viewer as the id of a tip, and sends each new total.
async fn talk(
    node: Node,
    mut socket: WebSocket,
    mut leaving: Leaving,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut totals = node.groups().subscribe::<usize>(TOTALS).await?;
    let jar = node.supervisor().ensure::<Jar>("jar", ()).await?;
    let mut text = jar.total().await?.to_string();
    loop {
        socket.send(Message::text(text)).await?;
        text = tokio::select! {
            () = &mut leaving => return Ok(()),
            total = totals.next() => match total {
                Some(Ok(total)) => total.to_string(),
                Some(Err(_gap)) => jar.total().await?.to_string(),
                None => return Ok(()),
            },
            message = socket.recv() => {
                let Some(Message::Text(tip)) = message.transpose()? else { return Ok(()) };
                let is_paid = jar.tip(tip.to_string()).await?;
                if is_paid { "thanks" } else { "try again" }.to_owned()
            }
        };
    }
}
