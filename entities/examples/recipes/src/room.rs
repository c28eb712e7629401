//! A chat room that keeps its history, and pushes new messages as server-sent events (SSE).
//!
//! The room is an entity with a log, which any node can subscribe to. A message's position in the
//! log is its event id. The history and the new messages come from the same log, so a browser that
//! loses its connection resumes on any node, without a gap or a duplicate. It sees a message only
//! after the commit, and a slow browser delays no other.
//!
//! Start the server with `cargo run -p entity-recipes -- room`. In a second terminal, post two
//! messages, sending the first one twice. Then subscribe to the room:
//!
//! ```sh
//! curl 127.0.0.1:8080/rooms/lobby -H 'Idempotency-Key: 1' -d 'hello'
//! curl 127.0.0.1:8080/rooms/lobby -H 'Idempotency-Key: 1' -d 'hello'
//! curl 127.0.0.1:8080/rooms/lobby -H 'Idempotency-Key: 2' -d 'anyone here?'
//! curl -N 127.0.0.1:8080/rooms/lobby
//! ```
//!
//! ```text
//! id: 949025e4e50742f6-00000000000000000001-9c41e2
//! data: "hello"
//!
//! id: 949025e4e50742f6-00000000000000000002-9c41e2
//! data: "anyone here?"
//! ```
//!
//! Press Ctrl-C, and resume with the first id from your own output. A browser's `EventSource` sends
//! this header automatically.
//!
//! ```sh
//! curl -N 127.0.0.1:8080/rooms/lobby -H 'Last-Event-ID: <the first id>'
//! ```
//!
//! ```text
//! id: 949025e4e50742f6-00000000000000000002-9c41e2
//! data: "anyone here?"
//! ```

use std::error::Error;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::get;
use axum::{BoxError, Router};
use futures_util::StreamExt;
use ordu::store::MemoryStore;
use ordu::{EntityError, Log, LogSubscriber, Name, Node, Position, SubscribeError};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

#[derive(Default, Serialize, Deserialize)]
struct Room {
    messages: Log<String>,
}

#[ordu::entity(kind = "room")]
impl Room {
    fn post(&mut self, text: String) {
        self.messages.append(text);
    }

    fn messages(&self) -> &Log<String> {
        &self.messages
    }
}

/// After the status 503 or no response, the client retries with the same idempotency key, and the
/// room stores the post once. Use random keys, so that those of different authors don't collide.
async fn post(
    State(node): State<Node>,
    Path(room): Path<String>,
    headers: HeaderMap,
    text: String,
) -> Result<(), (StatusCode, String)> {
    let Some(key) = headers.get("idempotency-key") else {
        return Err((StatusCode::BAD_REQUEST, "send an Idempotency-Key".into()));
    };
    let parse =
        |name: &[u8]| Name::new(name).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()));
    let room = node.entity::<Room>(parse(room.as_bytes())?);
    room.post(text).idempotency_key(parse(key.as_bytes())?).await.map_err(failure)
}

fn failure(error: EntityError) -> (StatusCode, String) {
    let is_invalid = error.is_permanent();
    let status = if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, error.to_string())
}

async fn watch(
    State(node): State<Node>,
    Path(room): Path<String>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let events = follow(&node, &room, &headers).map(to_event);
    Sse::new(events.take_until(node.leaving())).keep_alive(KeepAlive::default())
}

fn follow(node: &Node, room: &str, headers: &HeaderMap) -> LogSubscriber<String> {
    let last: Option<Position> =
        headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    node.entity::<Room>(room).messages().after(last)
}

/// The browser's last id is invalid once the room is deleted, or `keep_last` has removed the next
/// message. The browser then gets a `reset` event, and its script should clear the messages.
fn to_event(entry: Result<(Position, String), SubscribeError>) -> Result<Event, BoxError> {
    match entry {
        Ok((position, text)) => Ok(Event::default().id(position.to_string()).json_data(text)?),
        // The stream ends here. The empty id makes the browser start over when it reconnects.
        Err(error @ (SubscribeError::Position(_) | SubscribeError::Deleted)) => {
            Ok(Event::default().id("").event("reset").data(error.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let node = Node::builder("a").store(MemoryStore::new()).entity::<Room>(()).start().await?;
    let app = Router::new()
        .route("/rooms/{room}", get(watch).post(post))
        .layer(DefaultBodyLimit::max(64 * 1_024))
        .with_state(node.clone());
    let address = std::env::var("ADDRESS").unwrap_or("127.0.0.1:8080".into());
    let listener = TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    Ok(node.serve_until_signal(server).await?)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::Duration;

    use ordu_sim::{Client, Simulation};
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The messages that the room has confirmed.
    type Posted = Mutex<Vec<String>>;

    #[derive(Default)]
    struct Browser {
        connections: u64,
        headers: HeaderMap,
        shown: Vec<String>,
    }

    async fn write(client: Client) -> Result<(), Box<dyn Error>> {
        let mut headers = HeaderMap::new();
        headers.insert("idempotency-key", client.id().parse()?);
        let node = State(client.node().clone());
        while post(node.clone(), Path("lobby".into()), headers.clone(), client.id()).await.is_err()
        {
            sleep(5 * SECOND).await;
        }
        client.shared::<Posted>().lock().unwrap().push(client.id());
        Ok(())
    }

    /// Reconnects the shared browser to this client's node, and reads until the room is `quiet`.
    async fn reconnect(client: &Client, quiet: Duration) -> Result<(), Box<dyn Error>> {
        let browser = client.shared::<Mutex<Browser>>();
        browser.lock().unwrap().connections += 1;
        let connection = browser.lock().unwrap().connections;
        let mut messages = follow(client.node(), "lobby", &browser.lock().unwrap().headers);
        while let Ok(Some(entry)) = timeout(quiet, messages.next()).await {
            let mut browser = browser.lock().unwrap();
            if browser.connections != connection {
                break;
            }
            let (position, text) = match entry {
                // The subscription retries by itself, and misses nothing.
                Err(SubscribeError::Call(_)) => continue,
                entry => entry?,
            };
            assert!(!browser.shown.contains(&text), "the browser shows {text} twice");
            browser.shown.push(text);
            browser.headers.insert("last-event-id", position.to_string().parse()?);
        }
        Ok(())
    }

    /// To see this test catch a bug, remove `.idempotency_key(..)` from `post`. A client retries a
    /// post that has already committed, and the browser shows it twice.
    #[test]
    fn browser_shows_each_message_once() {
        Simulation::new(3)
            .entity::<Room>(|_| ())
            .client(SECOND, write)
            .client(5 * SECOND, async |client| reconnect(&client, 10 * SECOND).await)
            .finally(async |clients| {
                // If a fault has dropped its request, a subscription asks again after 30 s.
                reconnect(&clients[0], 35 * SECOND).await?;
                let shown = clients[0].shared::<Mutex<Browser>>().lock().unwrap().shown.clone();
                for text in clients[0].shared::<Posted>().lock().unwrap().iter() {
                    assert!(shown.contains(text), "the browser has missed {text}");
                }
                Ok(())
            })
            .duration(35 * SECOND)
            .seeds(16)
            .run();
    }
}
