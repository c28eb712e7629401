//! Offers a child and an entity more calls than they can answer.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ordu::Node;
use ordu_store_postgres::{Postgres, TestServer};
use tokio::time::{Instant, sleep, sleep_until};

const SERVICE_TIME: Duration = Duration::from_millis(19);
const START_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// At twice the capacity, the waits reach the timeout after two timeouts. The measurement follows.
const WARM_UP: Duration = Duration::from_secs(11);
const MEASURED: Duration = Duration::from_secs(8);

/// The numbers of the calls that have reached their method, also in a discarded turn.
static BEGUN: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

async fn work(call: u32) {
    BEGUN.lock().unwrap().insert(call);
    sleep(SERVICE_TIME).await;
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Desk(u64);

#[ordu::process(kind = "desk")]
impl Desk {
    async fn serve(&mut self, call: u32) {
        work(call).await;
        self.0 += 1;
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct DurableDesk(u64);

#[ordu::entity(kind = "durable-desk")]
impl DurableDesk {
    async fn serve(&mut self, call: u32) {
        work(call).await;
        self.0 += 1;
    }
}

pub(crate) async fn run(server: &TestServer) {
    let builder = Node::builder("a").store(Postgres::new(server.url()));
    let node = builder.kind::<Desk>(()).entity::<DurableDesk>(()).start().await.unwrap();
    node.wait_ready().await.unwrap();
    // The node opens its connections and its shards before the measurement.
    let warm_up = |key: u32| {
        node.entity::<DurableDesk>(key.to_string()).serve(0).timeout(START_TIMEOUT).into_future()
    };
    try_join_all((0..256).map(warm_up)).await.unwrap();

    let child = node.supervisor("default").ensure::<Desk>("1", ()).await.unwrap();
    measure("child", |call| child.serve(call).timeout(CALL_TIMEOUT).into_future()).await;
    let entity = node.entity::<DurableDesk>("1");
    measure("entity", |call| entity.serve(call).timeout(CALL_TIMEOUT).into_future()).await;
    node.abort().await;
}

async fn measure<F, E: Debug>(row: &str, serve: impl Fn(u32) -> F)
where
    F: Future<Output = Result<(), E>> + Send + 'static,
{
    let capacity = capacity(&serve).await;
    println!("{row}: a capacity of {capacity:.1} calls/s");
    for factor in [2.0, 10.0] {
        BEGUN.lock().unwrap().clear();
        let answers = offer(factor * capacity, &serve).await;
        let begun = begun_calls().await;

        let window = WARM_UP..WARM_UP + MEASURED;
        let answered = answers.iter().flatten().filter(|time| window.contains(time)).count();
        let goodput = 100.0 * answered as f64 / MEASURED.as_secs_f64() / capacity;
        let failed = answers.iter().filter(|answer| answer.is_none()).count();
        let wasted = begun.iter().filter(|call| answers[**call as usize].is_none()).count();
        let share = 100.0 * wasted as f64 / failed as f64;
        println!(
            "  at {factor} ×: answers {goodput:.1} % of the capacity; \
             {wasted} of {failed} failed calls have run ({share:.2} %)"
        );
    }
}

/// Returns the calls a second in a closed loop. Its callers keep the queue short, but never empty.
async fn capacity<F, E: Debug>(serve: impl Fn(u32) -> F) -> f64
where
    F: Future<Output = Result<(), E>>,
{
    const CALLERS: u32 = 8;
    const CALLS: u32 = 25;
    let began = Instant::now();
    let caller = async |_| {
        for call in 0..CALLS {
            serve(call).await.unwrap();
        }
    };
    join_all((0..CALLERS).map(caller)).await;
    f64::from(CALLERS * CALLS) / began.elapsed().as_secs_f64()
}

/// Makes `rate` calls a second in an open loop. Returns for each call the time from the start of
/// the loop to its answer, or `None` if it has failed.
async fn offer<F, E: Debug>(rate: f64, serve: impl Fn(u32) -> F) -> Vec<Option<Duration>>
where
    F: Future<Output = Result<(), E>> + Send + 'static,
{
    let began = Instant::now();
    let count = (rate * (WARM_UP + MEASURED).as_secs_f64()) as u32;
    let mut calls = Vec::new();
    for number in 0..count {
        sleep_until(began + Duration::from_secs_f64(f64::from(number) / rate)).await;
        let call = serve(number);
        calls.push(tokio::spawn(async move { call.await.is_ok().then(|| began.elapsed()) }));
    }
    try_join_all(calls).await.unwrap()
}

/// Waits until no further call begins, because one could run after its caller has given up.
async fn begun_calls() -> BTreeSet<u32> {
    loop {
        let begun = BEGUN.lock().unwrap().clone();
        sleep(25 * SERVICE_TIME).await;
        if begun == *BEGUN.lock().unwrap() {
            return begun;
        }
    }
}
