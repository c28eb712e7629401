//! A retry continues where its job was, and the end of a job accounts for all its steps.

mod endings;
mod limits;
mod order;
mod restarts;
mod sleeps;

use std::pin::Pin;
use std::sync::{Arc, Mutex};

use ordu::store::MemoryStore;
use ordu::{Job, JobOutcome, JobResult, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::SECOND;

type Attempt<'a> = Pin<Box<dyn Future<Output = JobResult<()>> + Send + 'a>>;

/// The code of the job, which each test brings along.
type Code = for<'a> fn(&'a Job<Order>) -> Attempt<'a>;

/// Turns the body of a job into its [`Code`].
macro_rules! code {
    (|$job:ident| $body:expr) => {
        |$job| Box::pin(async move { $body })
    };
}
use code;

/// A release, and what its jobs have asked of outside services.
#[derive(Clone)]
struct Shop {
    code: Code,
    requests: Arc<Mutex<Vec<String>>>,
    store: MemoryStore,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    cents: i64,
    outcome: Option<JobOutcome<()>>,
}

#[ordu::entity(kind = "order", env = Shop, history)]
impl Order {
    fn place(&mut self, max_attempts: u32, cx: &mut Turn<Self>) {
        cx.start_job(
            "fulfil",
            cx.handle().fulfil().max_attempts(max_attempts),
            cx.handle().ended(),
        );
    }

    fn place_without_reply(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("fulfil", cx.handle().fulfil(), None);
    }

    fn cancel(&mut self, cx: &mut Turn<Self>) {
        cx.cancel_job("fulfil");
    }

    #[ordu(job)]
    async fn fulfil(job: &Job<Self>) -> JobResult<()> {
        (job.env().code)(job).await
    }

    #[ordu(reply)]
    fn ended(&mut self, outcome: JobOutcome<()>) {
        self.outcome = Some(outcome);
    }

    /// The order "empty" refuses, and any other takes this many seconds.
    async fn add(&mut self, cents: i64, seconds: u32, cx: &mut Turn<Self>) -> Result<(), String> {
        if cx.key().as_bytes() == b"empty" {
            return Err("too little money".into());
        }
        cx.sleep(seconds * SECOND).await;
        self.cents += cents;
        Ok(())
    }

    fn cents(&self) -> i64 {
        self.cents
    }

    fn outcome(&self) -> Option<JobOutcome<()>> {
        self.outcome.clone()
    }
}

/// A node that runs one release.
struct Release {
    shop: Shop,
    node: Node,
}

impl Release {
    async fn start(code: Code) -> Self {
        Self::of(Shop { code, requests: Arc::default(), store: MemoryStore::new() }).await
    }

    /// Starts the job of the order "1", with a reply method and without a limit.
    async fn place(code: Code) -> Self {
        let release = Self::start(code).await;
        release.order("1").place(u32::MAX).await.unwrap();
        release
    }

    async fn of(shop: Shop) -> Self {
        let builder = ordu::test::node().store(shop.store.clone()).shards(1);
        Self { node: builder.entity::<Order>(shop.clone()).start().await.unwrap(), shop }
    }

    async fn deploy(self, code: Code) -> Self {
        self.node.leave().await.unwrap();
        Self::of(Shop { code, ..self.shop }).await
    }

    fn order(&self, key: &str) -> OrderHandle {
        self.node.entity::<Order>(key)
    }

    async fn outcome(&self) -> Option<JobOutcome<()>> {
        self.order("1").outcome().await.unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.shop.requests.lock().unwrap().clone()
    }
}

/// Notes a request, and returns its name after this many seconds.
async fn send(job: &Job<Order>, name: &str, seconds: u32) -> JobResult<String> {
    job.env().requests.lock().unwrap().push(name.into());
    sleep(seconds * SECOND).await;
    Ok(name.into())
}

/// A step that [sends](send) a request.
async fn request(job: &Job<Order>, name: &str, seconds: u32) -> JobResult<String> {
    job.step(name, |_| send(job, name, seconds)).await
}

/// A step that ends with a final error.
async fn refusal(job: &Job<Order>, name: &str) -> JobResult<()> {
    job.step(name, async |_| Err(ordu::JobError::Final(send(job, name, 0).await?))).await
}

/// A write that takes this many seconds, and returns its name.
async fn write(job: &Job<Order>, key: &str, seconds: u32) -> JobResult<String> {
    job.entity::<Order>(key).add(5, seconds).step(key).await.map(|()| key.into())
}

/// Fails the first `attempts`.
fn fail_until(job: &Job<Order>, attempts: u32) -> JobResult<()> {
    if job.attempt() <= attempts { Err("connection reset".into()) } else { Ok(()) }
}
