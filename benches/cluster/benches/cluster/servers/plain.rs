//! axum without Ordu.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::sse::{Event, Sse};
use axum::routing::{get, post};
use futures_util::stream;
use tokio::sync::broadcast::{self, Receiver, Sender};
use tokio_postgres::{Client, NoTls, Statement};

use super::{STATE_BYTES, text};

pub(super) const POOL_SIZE: usize = 16;

/// One connection, with its prepared statements.
struct Database {
    client: Client,
    insert: Statement,
    update: Statement,
    select: Statement,
}

impl Database {
    async fn connect(url: &str) -> Self {
        let (client, socket) = tokio_postgres::connect(url, NoTls).await.unwrap();
        tokio::spawn(socket);
        let create = "CREATE TABLE IF NOT EXISTS counters
            (key text PRIMARY KEY, count bigint, text text) WITH (fillfactor = 80)";
        client.batch_execute(create).await.unwrap();
        let update = "UPDATE counters SET count = count + 1 WHERE key = $1 RETURNING count";
        Self {
            insert: client.prepare("INSERT INTO counters VALUES ($1, 1, $2)").await.unwrap(),
            update: client.prepare(update).await.unwrap(),
            select: client.prepare("SELECT count FROM counters WHERE key = $1").await.unwrap(),
            client,
        }
    }
}

/// Connections that each take several calls at once.
struct Pool(Vec<Arc<Database>>);

impl Pool {
    /// Returns the connection with the fewest calls. So a lone caller always gets the same one.
    fn take(&self) -> Arc<Database> {
        Arc::clone(self.0.iter().min_by_key(|database| Arc::strong_count(database)).unwrap())
    }
}

/// Each call is one statement, except the first write to a key.
pub(super) async fn sql(url: &str) -> Router {
    let mut connections = Vec::new();
    for _ in 0..POOL_SIZE {
        connections.push(Arc::new(Database::connect(url).await));
    }
    let pool = Arc::new(Pool(connections));
    Router::new().route("/counters/{key}", post(add).get(count)).with_state(pool)
}

async fn add(State(pool): State<Arc<Pool>>, Path(key): Path<String>) -> String {
    let database = pool.take();
    if let Some(row) = database.client.query_opt(&database.update, &[&key]).await.unwrap() {
        return row.get::<_, i64>(0).to_string();
    }
    database.client.execute(&database.insert, &[&key, &text(STATE_BYTES)]).await.unwrap();
    1.to_string()
}

async fn count(State(pool): State<Arc<Pool>>, Path(key): Path<String>) -> String {
    let database = pool.take();
    let row = database.client.query_one(&database.select, &[&key]).await.unwrap();
    row.get::<_, i64>(0).to_string()
}

/// One room that stores nothing. It shows what the sockets of the followers cost.
pub(super) fn broadcast() -> Router {
    let publish = async |State(room): State<Sender<String>>, path: Path<(String, usize, usize)>| {
        let Path((_, count, bytes)) = path;
        for _ in 0..count {
            room.send(text(bytes)).unwrap();
        }
    };
    let follow = async |State(room): State<Sender<String>>| {
        let next = async |mut messages: Receiver<String>| {
            let event = messages.recv().await.map(|message| Event::default().data(message));
            Some((event, messages))
        };
        Sse::new(stream::unfold(room.subscribe(), next))
    };
    Router::new()
        .route("/rooms/{name}/{count}/{bytes}", post(publish))
        .route("/rooms/{name}", get(follow))
        .with_state(broadcast::channel(1_024).0)
}
