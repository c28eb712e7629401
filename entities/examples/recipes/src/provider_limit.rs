//! Keeps at most five requests to a provider in flight, however many nodes run.
//!
//! A semaphore in each process cannot enforce that, and a counter in a database leaks a permit
//! whenever its holder crashes. So one entity queues the requests. It takes a permit in the turn
//! that starts a job, and releases it after the job's outcome. Every job has exactly one outcome,
//! so no permit is lost or released twice.
//!
//! Nobody can recall a request after a crash or during a partition, so a retry can overlap the
//! request that it repeats. This provider recognizes the id, and counts both as one. If yours does
//! not, it can briefly see more than five, so turn its status 429 into `JobError::RetryAfter`.
//!
//! ```sh
//! cargo run -p entity-recipes -- provider-limit
//! ```
//!
//! ```text
//! 12 requests, within the limit: true
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use async_trait::async_trait;
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobOutcome, JobResult, Log, Map, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

type BoxError = Box<dyn Error + Send + Sync>;

const PERMITS: usize = 5;
/// The longest time for which a request that we have abandoned can keep the provider busy.
/// Set it above the provider's own timeout.
const COOLDOWN: Duration = Duration::from_secs(40);

#[async_trait]
trait Provider: Send + Sync {
    /// A retry with the same `id` joins the first request, instead of starting more work.
    async fn translate(&self, id: JobId, text: String) -> Result<String, BoxError>;
}

#[derive(Default, Serialize, Deserialize)]
struct Queue {
    last_number: u64,
    waiting: Map<u64, String>,
    /// The numbers of the requests that hold a permit.
    running: BTreeSet<u64>,
    /// Each request's number and translation, which is `None` after a cancellation.
    /// In a real service, trim it with `keep_last`, or send each result to the entity that needs
    /// it.
    results: Log<(u64, Option<String>)>,
}

#[ordu::entity(kind = "queue", env = Arc<dyn Provider>)]
impl Queue {
    /// A caller that retries needs an idempotency key, or the text is queued twice.
    async fn submit(&mut self, text: String, cx: &mut Turn<Self>) -> u64 {
        self.last_number += 1;
        self.waiting.insert(self.last_number, text).await;
        self.fill_permits(cx).await;
        self.last_number
    }

    async fn cancel(&mut self, number: u64, cx: &mut Turn<Self>) {
        if self.waiting.remove(&number).await.is_some() {
            self.results.append((number, None));
        }
        // A job keeps its permit until its outcome arrives.
        cx.cancel_job(&format!("request {number}"));
    }

    /// A request keeps its permit while it is retried. To bound that time, give the job a
    /// `timeout`.
    #[ordu(job)]
    async fn request(text: String, job: &Job<Self>) -> JobResult<String> {
        Ok(job.env().translate(job.id(), text).await?)
    }

    #[ordu(reply)]
    fn ended(&mut self, number: u64, outcome: JobOutcome<String>, cx: &mut Turn<Self>) {
        let (result, delay) = match outcome {
            JobOutcome::Done(translation) => (Some(translation), Duration::ZERO),
            JobOutcome::Failed(_) | JobOutcome::NeverBegan(_) => (None, Duration::ZERO),
            // The provider may still be working on the request.
            JobOutcome::InDoubt { .. } => (None, COOLDOWN),
        };
        self.results.append((number, result));
        cx.set_timer(&format!("release {number}"), delay, cx.handle().release(number));
    }

    async fn release(&mut self, number: u64, cx: &mut Turn<Self>) {
        self.running.remove(&number);
        self.fill_permits(cx).await;
    }

    fn results(&self) -> &Log<(u64, Option<String>)> {
        &self.results
    }
}

impl Queue {
    async fn fill_permits(&mut self, cx: &mut Turn<Self>) {
        for (number, text) in self.waiting.iter().take(PERMITS - self.running.len()).await {
            self.waiting.remove(&number).await;
            self.running.insert(number);
            let name = format!("request {number}");
            cx.start_job(&name, cx.handle().request(text), cx.handle().ended(number));
        }
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let provider = Arc::new(Shouter::default());
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<Queue>(provider.clone()).start().await?;
    let queue = node.entity::<Queue>("translator");
    let mut numbers = Vec::new();
    for _ in 0..12 {
        numbers.push(queue.submit("hello".into()).await?);
    }
    for number in numbers {
        queue.results().wait_for(move |result| result.0 == number).await?;
    }
    println!("12 requests, within the limit: {}", provider.peak.load(SeqCst) <= PERMITS);
    Ok(())
}

/// Stands in for the provider, and counts its concurrent requests.
#[derive(Default)]
struct Shouter {
    busy: AtomicUsize,
    peak: AtomicUsize,
}

#[async_trait]
impl Provider for Shouter {
    async fn translate(&self, _: JobId, text: String) -> Result<String, BoxError> {
        self.peak.fetch_max(self.busy.fetch_add(1, SeqCst) + 1, SeqCst);
        sleep(Duration::from_millis(300)).await;
        self.busy.fetch_sub(1, SeqCst);
        Ok(text.to_uppercase())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::SystemTime;

    use ordu_sim::{Client, Fake, Moment, Simulation, always, equal, eventually};

    use super::*;

    /// The provider works for this long on each request, even if the caller has gone.
    const WORK: Duration = Duration::from_secs(2);

    #[derive(Clone, Default, PartialEq)]
    struct Arrivals(BTreeMap<JobId, SystemTime>);

    #[async_trait]
    impl Provider for Fake<Arrivals> {
        async fn translate(&self, id: JobId, text: String) -> Result<String, BoxError> {
            self.call("translate", move |seen| _ = seen.0.entry(id).or_insert(SystemTime::now()))
                .await?;
            sleep(WORK).await;
            Ok(text)
        }
    }

    async fn user(client: Client) -> Result<(), Box<dyn Error>> {
        let queue = client.node().entity::<Queue>("translator");
        let number = queue.submit("hello".into()).await?;
        if client.below(4) == 0 {
            client.sleep(Duration::from_millis(client.below(3_000))).await;
            queue.cancel(number).await?;
        }
        Ok(())
    }

    fn within_the_limit(moment: &Moment<'_>) -> Result<(), String> {
        let mut times = Vec::from_iter(moment.fake::<Arrivals>().0.into_values());
        times.sort();
        equal(times.windows(PERMITS + 1).find(|six| six[PERMITS] < six[0] + WORK), None)
    }

    /// To see this test catch a bug, release the permit in `cancel`. The next request starts while
    /// the cancelled one is still running, and "at most five at once" fails.
    #[test]
    fn limit_holds_and_no_permit_leaks() {
        Simulation::new(3)
            .entity::<Queue>(|testbed| Arc::new(testbed.fake::<Arrivals>()))
            .client(WORK / 4, user)
            .expect(always("at most five at once", within_the_limit))
            .expect(eventually("each request ends, and returns its permit", |moment| {
                equal(moment.sum(|queue: &Queue| queue.running.len() as u64), 0)?;
                let submitted = moment.sum(|queue: &Queue| queue.last_number);
                equal(moment.sum(|queue: &Queue| queue.results.len()), submitted)
            }))
            .duration(Duration::from_secs(30))
            .seeds(16)
            .run();
    }
}
