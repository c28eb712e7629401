//! An agent that streams the answer of a language model to browsers.
//!
//! The answer can take minutes. It must survive a closed tab, a crash or a deploy, and no word may
//! appear twice. So each answer is an entity. Its job reads from the model, and appends each chunk
//! to a log, which browsers receive as server-sent events. The user sees only stored chunks, so
//! text that is already on screen never changes.
//!
//! A node runs up to 1,024 of these jobs, and the others wait in the store. Set
//! `EntityConfig::max_concurrent_jobs` to suit the limits of your model.
//!
//! Start the server with `cargo run -p entity-recipes -- agent`. In a second terminal, ask a
//! question and watch the answer. The client chooses the key, here `1`.
//!
//! ```sh
//! curl -X PUT 127.0.0.1:8080/answers/1 -d 'good morning'
//! curl -N 127.0.0.1:8080/answers/1
//! ```
//!
//! ```text
//! id: 19e720efb446cddf-00000000000000000001-9c41e2
//! data: {"text":"good "}
//!
//! id: 19e720efb446cddf-00000000000000000002-9c41e2
//! data: {"text":"morning"}
//!
//! id: 19e720efb446cddf-00000000000000000003-9c41e2
//! data: "done"
//! ```
//!
//! The client has to close the stream after `"done"` or `"failed"`, so press Ctrl-C. Then resume
//! with the first id from your own output:
//!
//! ```sh
//! curl -N 127.0.0.1:8080/answers/1 -H 'Last-Event-ID: <the first id>'
//! ```
//!
//! ```text
//! id: 19e720efb446cddf-00000000000000000002-9c41e2
//! data: {"text":"morning"}
//!
//! id: 19e720efb446cddf-00000000000000000003-9c41e2
//! data: "done"
//! ```

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::get;
use axum::{BoxError, Router};
use futures_util::stream::{self, BoxStream, StreamExt};
use ordu::store::MemoryStore;
use ordu::{Job, JobOutcome, JobResult, Log, Name, Node, Position, SubscribeError, Turn};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

type Chunks = BoxStream<'static, Result<String, BoxError>>;

const SECOND: Duration = Duration::from_secs(1);

#[async_trait]
trait Model: Send + Sync {
    /// Streams the rest of an answer that begins with `written`.
    async fn complete(&self, prompt: &str, written: &str) -> Result<Chunks, BoxError>;
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    Text(String),
    Done,
    Failed,
}

#[derive(Default, Serialize, Deserialize)]
struct Answer {
    is_asked: bool,
    parts: Log<Part>,
}

#[ordu::entity(kind = "answer", env = Box<dyn Model>)]
impl Answer {
    /// Only the first prompt counts, so this call is safe to retry.
    fn ask(&mut self, prompt: String, cx: &mut Turn<Self>) {
        if !self.is_asked {
            self.is_asked = true;
            let job = cx.handle().write(prompt).max_attempts(100);
            cx.start_job("write", job, cx.handle().finish());
        }
    }

    /// If the model's stream breaks or the node crashes, the next attempt reads the stored text,
    /// and lets the model continue from there. Its chunks are new ones, so the writes are marked
    /// with `every_attempt` instead of being steps.
    ///
    /// During a network partition, two attempts can overlap, and the model may charge for both. The
    /// entity accepts calls only from the current attempt, so their words do not mix.
    #[ordu(job)]
    async fn write(prompt: String, job: &Job<Self>) -> JobResult<()> {
        let written = job.handle().text().await?;
        let mut chunks = timeout(20 * SECOND, job.env().complete(&prompt, &written)).await??;
        while let Some(chunk) = timeout(20 * SECOND, chunks.next()).await? {
            // This waits for a commit. If your model is faster than your store, batch the chunks
            // with `StreamExt::ready_chunks`.
            job.handle().append(chunk?).every_attempt().await?;
        }
        Ok(())
    }

    fn append(&mut self, chunk: String) {
        self.parts.append(Part::Text(chunk));
    }

    #[ordu(reply)]
    fn finish(&mut self, outcome: JobOutcome<()>) {
        self.parts.append(if outcome == JobOutcome::Done(()) { Part::Done } else { Part::Failed });
    }

    async fn text(&self) -> String {
        let mut text = String::new();
        for (_, part) in self.parts.latest(usize::MAX).await {
            if let Part::Text(chunk) = part {
                text += &chunk;
            }
        }
        text
    }

    fn parts(&self) -> &Log<Part> {
        &self.parts
    }
}

async fn ask(
    State(node): State<Node>,
    Path(key): Path<String>,
    prompt: String,
) -> Result<(), (StatusCode, String)> {
    let key = Name::new(key).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let result = node.entity::<Answer>(key).ask(prompt).await;
    result.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn watch(
    State(node): State<Node>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let last: Option<Position> =
        headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let parts = node.entity::<Answer>(key).parts().after(last);
    Sse::new(parts.map(to_event).take_until(node.leaving())).keep_alive(KeepAlive::default())
}

fn to_event(entry: Result<(Position, Part), SubscribeError>) -> Result<Event, BoxError> {
    match entry {
        Ok((position, part)) => Ok(Event::default().id(position.to_string()).json_data(part)?),
        // The stream ends here. The empty id makes the browser start over when it reconnects.
        Err(error @ (SubscribeError::Position(_) | SubscribeError::Deleted)) => {
            Ok(Event::default().id("").event("reset").data(error.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<Answer>(Box::new(Parrot)).start().await?;
    let app = Router::new()
        .route("/answers/{key}", get(watch).put(ask))
        .layer(DefaultBodyLimit::max(64 * 1_024))
        .with_state(node.clone());
    let address = std::env::var("ADDRESS").unwrap_or("127.0.0.1:8080".into());
    let listener = TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    let server = axum::serve(listener, app).with_graceful_shutdown(node.leaving());
    Ok(node.serve_until_signal(server).await?)
}

/// Stands in for a language model. It repeats the prompt, word by word.
#[derive(Clone, Default, PartialEq)]
struct Parrot;

#[async_trait]
impl Model for Parrot {
    async fn complete(&self, prompt: &str, written: &str) -> Result<Chunks, BoxError> {
        let rest = prompt.strip_prefix(written).ok_or("the answer has another beginning")?;
        let words = Vec::from_iter(rest.split_inclusive(' ').map(String::from));
        let chunks = stream::iter(words).then(|word| async {
            sleep(SECOND / 2).await;
            Ok(word)
        });
        Ok(chunks.boxed())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use ordu_sim::{Client, Fake, Simulation, equal, eventually};

    use super::*;

    const PROMPT: &str = "one two three";

    /// Each chunk passes through the fake, so the stream can stall or break at any word.
    #[async_trait]
    impl Model for Fake<Parrot> {
        async fn complete(&self, prompt: &str, written: &str) -> Result<Chunks, BoxError> {
            let fake = self.clone();
            let chunks = Parrot.complete(prompt, written).await?.then(move |chunk| {
                let fake = fake.clone();
                async move { fake.call("next chunk", |_| ()).await.map(|()| chunk)? }
            });
            Ok(chunks.boxed())
        }
    }

    async fn user(client: Client) -> Result<(), Box<dyn Error>> {
        let answer = client.node().entity::<Answer>(client.id());
        while answer.ask(PROMPT.into()).await.is_err() {
            sleep(5 * SECOND).await;
        }
        let mut parts = answer.parts();
        let mut shown = String::new();
        while let Some((_, Part::Text(chunk))) = parts.next().await.transpose()? {
            shown += &chunk;
            assert!(PROMPT.starts_with(&shown), "the user sees {shown:?}");
        }
        Ok(())
    }

    /// To see this test catch a bug, replace `job.handle().text().await?` with `String::new()`. The
    /// second attempt repeats a word, and the user sees "one one ".
    #[test]
    fn each_answer_ends_and_has_each_word_once() {
        Simulation::new(3)
            .entity::<Answer>(|testbed| Box::new(testbed.fake::<Parrot>()))
            .client(4 * SECOND, user)
            .expect(eventually("each answer is whole", |moment| {
                moment.entities::<Answer>().values().try_for_each(|answer| {
                    equal(answer.text().now_or_never().unwrap().as_str(), PROMPT)?;
                    let last = answer.parts.latest(1).now_or_never().unwrap();
                    equal(&last[0].1, &Part::Done)
                })
            }))
            .seeds(16)
            .run();
    }
}
