//! The ways that could change an entity twice, or wait for ever.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use ordu::error::NotRunCause;
use ordu::{EntityError, Job, JobOutcome, JobResult, Later, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{SECOND, usual_rig};
use crate::harness::{pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Till {
    coins: i64,
    outcome: Option<JobOutcome<()>>,
}

#[ordu::entity(kind = "till")]
impl Till {
    fn add(&mut self) {
        self.coins += 1;
    }

    fn coins(&self) -> i64 {
        self.coins
    }

    /// Ignores the error, as careless code does.
    async fn pay_unsafely(&mut self, way: String, cx: &mut Turn<Self>) {
        self.coins -= 1;
        let other = cx.entity::<Self>("other");
        match &*way {
            "await" => drop(other.add().await),
            "key" => drop(other.add().idempotency_key("once").await),
            "send" => drop(other.add().send().await),
            "delete" => drop(other.as_handle().delete().await),
            _ => cx.send(other.add().idempotency_key("once")),
        }
    }

    fn pay_later(&self, cx: &Turn<Self>) -> Later<Result<(), EntityError>> {
        let other = cx.entity::<Self>("other");
        Later::new(async move { other.add().await })
    }

    #[ordu(start)]
    fn wake(&mut self, cx: &mut Turn<Self>) {
        if cx.key().to_text() == "eager" {
            self.begin("step".into(), cx);
        }
    }

    async fn read(&self, other: u32, after: Duration, cx: &Turn<Self>) -> Result<i64, EntityError> {
        cx.sleep(after).await;
        cx.entity::<Self>(other.to_string()).coins().await
    }

    async fn hang(&self, time: Duration, cx: &Turn<Self>) {
        cx.sleep(time).await;
    }

    fn begin(&mut self, way: String, cx: &mut Turn<Self>) {
        cx.start_job("pay", cx.handle().pay(way).max_attempts(3), cx.handle().paid());
    }

    /// Ignores the error, as careless code does.
    #[ordu(job)]
    async fn pay(way: String, job: &Job<Self>) -> JobResult<()> {
        let other = job.entity::<Self>("other");
        match &*way {
            "await" => drop(other.add().await),
            "send" => drop(other.add().send().await),
            "key" => drop(other.add().idempotency_key(job.id()).await),
            "own" => drop(job.handle().add().await),
            "own send" => drop(job.handle().add().send().await),
            "delete" => drop(other.as_handle().delete().await),
            "read" => drop(other.coins().await),
            _ => drop(other.add().step("add").await),
        }
        if job.attempt() < 3 { Err("on demand".into()) } else { Ok(()) }
    }

    #[ordu(reply)]
    fn paid(&mut self, outcome: JobOutcome<()>) {
        self.outcome = Some(outcome);
    }

    fn outcome(&self) -> Option<JobOutcome<()>> {
        self.outcome.clone()
    }
}

fn till(node: &Node, key: impl ToString) -> TillHandle {
    node.entity::<Till>(key.to_string())
}

#[tokio::test(start_paused = true)]
async fn turn_that_awaits_a_write_is_discarded_before_any_effect() {
    let node = started(usual_rig().store_node("a").entity::<Till>(())).await;
    till(&node, "other").add().await.unwrap();
    for (way, advice) in [
        ("await", "cannot await `add`, which can change a \"till\"; use `cx.send` or `cx.ask`"),
        ("key", "use `cx.send`"),
        ("send", "use `cx.send`"),
        ("delete", "cannot await `delete`"),
        ("keyed message", "remove its idempotency key"),
    ] {
        let error = till(&node, 0).pay_unsafely(way.into()).await.unwrap_err();
        assert!(error.is_safe_to_retry() && error.to_string().contains(advice), "{error}");
    }
    let later = till(&node, 0).pay_later().await;
    assert_matches!(later, Ok(Err(EntityError::NotRun(NotRunCause::WriteInTurn { .. }))));
    pass(2).await;
    assert_eq!((till(&node, 0).coins().await, till(&node, "other").coins().await), (Ok(0), Ok(1)));
}

#[tokio::test(start_paused = true)]
async fn job_writes_only_with_a_mark_and_a_step_only_once() {
    let node = started(usual_rig().store_node("a").entity::<Till>(())).await;
    for way in ["read", "step", "await", "send", "key", "own", "own send", "delete"] {
        till(&node, 0).begin(way.into()).await.unwrap();
        pass(5).await;
        let outcome = format!("{:?}", till(&node, 0).outcome().await);
        let expected = if ["read", "step"].contains(&way) { "Done" } else { "needs `.step(name)`" };
        assert!(outcome.contains(expected), "{way}: {outcome}");
    }
    assert_eq!((till(&node, 0).coins().await, till(&node, "other").coins().await), (Ok(0), Ok(1)));
}

#[tokio::test(start_paused = true)]
async fn start_hook_cannot_start_a_job() {
    let node = started(usual_rig().store_node("a").entity::<Till>(())).await;
    let error = till(&node, "eager").coins().await.unwrap_err();
    assert!(error.to_string().contains("start the job in a method"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn one_read_of_a_circle_fails_soon_and_the_others_succeed() {
    let [a, _b] = usual_rig().store_pair(|node| node.entity::<Till>(())).await;
    for size in [2_u32, 3, 7] {
        let began = Instant::now();
        let read = |key: u32| till(&a, key).read((key + 1) % size, SECOND / 10).into_future();
        let replies = join_all((0..size).map(read)).await;
        let errors = Vec::from_iter(replies.into_iter().filter_map(|reply| reply.unwrap().err()));
        assert!(
            matches!(errors[..], [EntityError::NotRun(NotRunCause::WouldDeadlock { .. })]),
            "{errors:?}"
        );
        assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn reads_that_wait_in_a_line_are_no_circle() {
    let [a, _b] = usual_rig().store_pair(|node| node.entity::<Till>(())).await;
    let reads = (0..5).map(|key: u32| till(&a, key).read(key + 1, SECOND / 10).into_future());
    let (_, replies) = tokio::join!(till(&a, 5).hang(3 * SECOND), join_all(reads));
    assert_eq!(replies, vec![Ok(Ok(0)); 5]);
}
