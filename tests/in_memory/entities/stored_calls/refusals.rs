//! The ways that could change an entity twice, or wait for ever.

use std::time::Duration;

use futures_util::future::join_all;
use ordu::{EntityError, Job, JobOutcome, JobResult, Later, Node, NotRunCause, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{SECOND, usual_rig};
use crate::harness::{pass, started};

#[derive(Default, Serialize, Deserialize)]
struct Till {
    coins: i64,
    errors: Vec<Option<EntityError>>,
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
            self.begin(cx);
        }
    }

    async fn read(&self, other: u32, after: Duration, cx: &Turn<Self>) -> Result<i64, EntityError> {
        cx.sleep(after).await;
        cx.entity::<Self>(other.to_string()).coins().await
    }

    async fn hang(&self, time: Duration, cx: &Turn<Self>) {
        cx.sleep(time).await;
    }

    fn begin(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("pay", cx.handle().pay(), cx.handle().paid());
    }

    #[ordu(job)]
    async fn pay(job: &Job<Self>) -> JobResult<Vec<Option<EntityError>>> {
        let other = job.entity::<Self>("other");
        let errors = vec![
            other.add().await.err(),
            other.add().send().await.err(),
            job.handle().add().send().await.err(),
            other.as_handle().delete().await.err(),
            other.coins().await.err(),
            other.add().idempotency_key(job.id()).await.err(),
        ];
        if job.attempt() < 3 { Err("on demand".into()) } else { Ok(errors) }
    }

    #[ordu(reply)]
    fn paid(&mut self, outcome: JobOutcome<Vec<Option<EntityError>>>) {
        let JobOutcome::Done(errors) = outcome else { panic!("{outcome:?}") };
        self.errors = errors;
    }

    fn errors(&self) -> Vec<Option<EntityError>> {
        self.errors.clone()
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
    assert!(
        matches!(later, Ok(Err(EntityError::NotRun(NotRunCause::WriteInTurn { .. })))),
        "{later:?}"
    );
    pass(2).await;
    assert_eq!((till(&node, 0).coins().await, till(&node, "other").coins().await), (Ok(0), Ok(1)));
}

#[tokio::test(start_paused = true)]
async fn job_writes_to_another_entity_only_with_a_key_and_then_once() {
    let node = started(usual_rig().store_node("a").entity::<Till>(())).await;
    till(&node, 0).begin().await.unwrap();
    pass(10).await;
    let refused = |method: &str| {
        Some(EntityError::NotRun(NotRunCause::WriteWithoutKey {
            kind: "till".into(),
            method: method.into(),
        }))
    };
    let expected =
        vec![refused("add"), refused("add"), refused("add"), refused("delete"), None, None];
    assert_eq!(till(&node, 0).errors().await, Ok(expected));
    assert_eq!(till(&node, "other").coins().await, Ok(1));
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
