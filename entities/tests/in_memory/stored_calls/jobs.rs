use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use ordu::admin::CallState;
use ordu::error::RollbackCause;
use ordu::store::Fault;
use ordu::{
    EntityConfig, EntityError, FinishedSteps, Job, JobEnd, JobError, JobId, JobOutcome, JobResult,
    Node, NodeBuilder, NodeId, Turn,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{HOUR, SECOND, USUAL_DELAY, owner_first, usual_rig};
use crate::harness::{Rig, codes, pass, problems, started, wait_until};
use ordu_tests::harness::telemetry::check;

/// The id and the node of each attempt that has begun.
#[derive(Clone, Default)]
struct Attempts(Arc<Mutex<Vec<(JobId, NodeId)>>>);

#[derive(Clone, Serialize, Deserialize)]
enum Task {
    /// Takes this time, whatever it is told.
    Wait(Duration),
    /// Ends when it is told to.
    WaitUntilTold,
    /// Takes 5 s, and then fails for good if it is cancelled.
    HeedCancellation,
    /// Fails until this attempt.
    FailBefore(u32),
    PanicBefore(u32),
    Decline,
    /// Appends the numbers up to this one, one each second, and continues where the entity is.
    Count(usize),
    ReturnBytes(usize),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Policy {
    max_attempts: Option<u32>,
    timeout: Option<Duration>,
}

type Outcome = JobOutcome<String>;

#[derive(Default, Serialize, Deserialize)]
struct Agent {
    outcomes: Vec<Outcome>,
    numbers: Vec<usize>,
}

#[ordu::entity(kind = "agent", env = Attempts)]
impl Agent {
    fn begin(&mut self, task: Task, cx: &mut Turn<Self>) {
        self.begin_with(task, Policy::default(), cx);
    }

    fn begin_with(&mut self, task: Task, policy: Policy, cx: &mut Turn<Self>) {
        let mut job = cx.handle().work(task);
        if let Some(attempts) = policy.max_attempts {
            job = job.max_attempts(attempts);
        }
        if let Some(timeout) = policy.timeout {
            job = job.timeout(timeout);
        }
        cx.start_job("work", job, cx.handle().ended());
    }

    fn cancel(&mut self, cx: &mut Turn<Self>) {
        cx.cancel_job("work");
    }

    #[ordu(job)]
    async fn work(task: Task, job: &Job<Self>) -> JobResult<String> {
        job.env().0.lock().unwrap().push((job.id(), job.node().id().clone()));
        match task {
            Task::Wait(time) => job.delay(time).await,
            Task::WaitUntilTold => {
                tokio::select! {
                    () = job.cancelled() => (),
                    () = job.node_leaving() => (),
                }
                return Err("it was told to stop".into());
            }
            Task::HeedCancellation => {
                job.delay(5 * SECOND).await;
                if job.is_cancelled() {
                    return Err(JobError::Final("cancelled".into()));
                }
            }
            Task::FailBefore(attempt) if job.attempt() < attempt => {
                Err(std::io::Error::other("the service is down"))?;
            }
            Task::FailBefore(_) => (),
            Task::PanicBefore(attempt) => assert!(attempt <= job.attempt(), "on demand"),
            Task::Decline => return Err(JobError::Final("declined".into())),
            Task::Count(end) => {
                for number in job.handle().numbers().await?.len()..end {
                    job.delay(SECOND).await;
                    job.handle().append(number).every_attempt().await?;
                }
            }
            Task::ReturnBytes(bytes) => return Ok("x".repeat(bytes)),
        }
        Ok("done".into())
    }

    #[ordu(reply)]
    fn ended(&mut self, outcome: Outcome) {
        self.outcomes.push(outcome);
    }

    fn append(&mut self, number: usize) {
        self.numbers.push(number);
    }

    fn numbers(&self) -> Vec<usize> {
        self.numbers.clone()
    }

    fn outcomes(&self) -> Vec<Outcome> {
        self.outcomes.clone()
    }
}

/// An agent of an earlier release, which has no job.
#[derive(Default, Serialize, Deserialize)]
struct OldAgent {}

#[ordu::entity(kind = "agent")]
impl OldAgent {}

impl Attempts {
    fn add_to(&self, builder: NodeBuilder) -> NodeBuilder {
        builder.entity::<Agent>(self.clone())
    }

    fn all(&self) -> Vec<(JobId, NodeId)> {
        self.0.lock().unwrap().clone()
    }

    fn count(&self) -> usize {
        self.all().len()
    }

    fn in_doubt(&self, cause: JobEnd) -> Outcome {
        let id = self.all().last().unwrap().0;
        JobOutcome::InDoubt { id, cause, steps: FinishedSteps::default() }
    }
}

async fn lone_node() -> (Rig, Attempts, Node) {
    let rig = usual_rig();
    let attempts = Attempts::default();
    let node = started(attempts.add_to(rig.store_node("a"))).await;
    (rig, attempts, node)
}

fn agent(node: &Node, key: impl ToString) -> AgentHandle {
    node.entity::<Agent>(key.to_string())
}

fn done() -> Outcome {
    JobOutcome::Done("done".into())
}

#[tokio::test(start_paused = true)]
async fn long_job_outlasts_the_sleep_of_its_entity_and_writes_nothing_meanwhile() {
    let (rig, attempts, node) = lone_node().await;
    agent(&node, 1).begin(Task::Wait(70 * SECOND)).await.unwrap();
    assert_eq!(agent(&node, 1).outcomes().await, Ok(vec![]));
    let view = node.admin().entities("agent").read("1").await.unwrap();
    assert_matches!(
        (&*view.calls[0].name, view.calls[0].state),
        ("work", CallState::Running { .. })
    );
    let records = node.stats().entities.committed_records as u32;
    pass(65).await;
    check(
        &node,
        &[("entities_awake", 0), ("jobs_running", 1), ("committed_records_total", records)],
    )
    .await;
    pass(10).await;
    assert_eq!(agent(&node, 1).outcomes().await, Ok(vec![done()]));
    assert_eq!((attempts.count(), rig.rows_besides_records().await), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn job_runs_again_under_one_id_until_it_has_a_result_or_a_final_error() {
    let (_rig, attempts, node) = lone_node().await;
    agent(&node, 1).begin(Task::FailBefore(7)).await.unwrap();
    pass(15).await;
    let problem = problems(&node).await.remove(0).to_string();
    assert!(problem.contains("job \"work\"") && problem.contains("service is down"), "{problem}");
    pass(60).await;
    assert_eq!(attempts.all(), vec![attempts.all()[0].clone(); 7]);
    for task in [Task::PanicBefore(2), Task::Decline] {
        agent(&node, 1).begin(task).await.unwrap();
        pass(2).await;
    }
    let expected = vec![done(), done(), JobOutcome::Failed("declined".into())];
    assert_eq!((agent(&node, 1).outcomes().await, codes(&node).await), (Ok(expected), vec![]));
    assert_ne!(attempts.all()[0].0, attempts.all()[7].0);
}

#[tokio::test(start_paused = true)]
async fn job_without_a_result_ends_in_doubt_with_its_cause() {
    let (_rig, attempts, node) = lone_node().await;
    let agent = agent(&node, 1);
    let outcome = async |task, policy| {
        agent.begin_with(task, policy).await.unwrap();
        pass(20).await;
        agent.outcomes().await.unwrap().pop().unwrap()
    };
    let twice = Policy { max_attempts: Some(2), timeout: None };
    let end = JobEnd::OutOfAttempts { error: "the service is down".into() };
    assert_eq!(outcome(Task::FailBefore(3), twice).await, attempts.in_doubt(end));
    assert_eq!(attempts.count(), 2);
    let hurried = Policy { max_attempts: None, timeout: Some(5 * SECOND) };
    assert_eq!(outcome(Task::Wait(HOUR), hurried).await, attempts.in_doubt(JobEnd::Deadline));
    let large = outcome(Task::ReturnBytes(3 << 20), Policy::default()).await;
    assert_matches!(large, JobOutcome::InDoubt { cause: JobEnd::Broken { .. }, .. });
    // The entity keeps each outcome in its state.
    let largest = outcome(Task::ReturnBytes(2_040 << 10), Policy::default()).await;
    assert_matches!(largest, JobOutcome::Done(_));
}

#[tokio::test(start_paused = true)]
async fn cancellation_says_whether_the_job_never_began_has_finished_or_is_in_doubt() {
    let attempts = Attempts::default();
    let config = EntityConfig::new().max_concurrent_jobs(1);
    let node =
        started(usual_rig().store_node("a").entity_with::<Agent>(attempts.clone(), config)).await;
    let cancelled = async |key, task, wait| {
        agent(&node, key).begin(task).await.unwrap();
        pass(1).await;
        agent(&node, key).cancel().await.unwrap();
        pass(wait).await;
        agent(&node, key).outcomes().await.unwrap()
    };
    assert_eq!(cancelled(1, Task::Wait(5 * SECOND), 5).await, [done()]);
    assert_eq!(cancelled(2, Task::WaitUntilTold, 1).await, [attempts.in_doubt(JobEnd::Cancelled)]);
    assert_eq!(cancelled(3, Task::FailBefore(9), 1).await, [attempts.in_doubt(JobEnd::Cancelled)]);
    assert_eq!(cancelled(4, Task::Wait(HOUR), 11).await, [attempts.in_doubt(JobEnd::Cancelled)]);

    agent(&node, 5).begin(Task::WaitUntilTold).await.unwrap();
    let before = attempts.count();
    assert_eq!(cancelled(6, Task::Decline, 1).await, [JobOutcome::NeverBegan(JobEnd::Cancelled)]);
    let job = node.admin().entities("agent").read("5").await.unwrap().calls.remove(0);
    assert_eq!(node.admin().entities("agent").discard_call("5", &job.id).await, Ok(true));
    pass(5).await;
    assert_eq!(node.admin().entities("agent").discard_call("5", &job.id).await, Ok(false));
    assert_eq!(attempts.count(), before);
}

#[tokio::test(start_paused = true)]
async fn second_job_of_one_name_discards_its_turn() {
    let (_rig, attempts, node) = lone_node().await;
    agent(&node, 1).begin(Task::Wait(SECOND)).await.unwrap();
    let error = agent(&node, 1).begin(Task::Decline).await.unwrap_err();
    let expected = RollbackCause::JobExists { name: "work".into() };
    assert_matches!(error, EntityError::RolledBack { cause, .. } if cause == expected);
    pass(2).await;
    assert_eq!((agent(&node, 1).outcomes().await, attempts.count()), (Ok(vec![done()]), 1));
}

#[tokio::test(start_paused = true)]
async fn job_waits_for_the_end_of_a_cancelled_one_of_its_name() {
    let (_rig, attempts, node) = lone_node().await;
    agent(&node, 1).begin(Task::Wait(5 * SECOND)).await.unwrap();
    agent(&node, 1).cancel().await.unwrap();
    agent(&node, 1).begin(Task::Decline).await.unwrap();
    pass(4).await;
    assert_eq!(attempts.count(), 1);
    pass(2).await;
    let expected = vec![done(), JobOutcome::Failed("declined".into())];
    assert_eq!(agent(&node, 1).outcomes().await, Ok(expected));
}

#[tokio::test(start_paused = true)]
async fn last_node_keeps_its_shards_until_its_jobs_have_ended() {
    let (rig, attempts, node) = lone_node().await;
    agent(&node, 1).begin(Task::Count(5)).await.unwrap();
    // The leave goes on without its future.
    tokio::time::timeout(SECOND, node.leave()).await.unwrap_err();
    node.wait_stopped().await;
    let next = started(attempts.add_to(rig.store_node("b"))).await;
    pass(2).await;
    assert_eq!((agent(&next, 1).outcomes().await, attempts.count()), (Ok(vec![done()]), 1));
}

#[tokio::test(start_paused = true)]
async fn evicted_node_lets_its_jobs_end() {
    let attempts = Attempts::default();
    let nodes = usual_rig().store_pair(|node| attempts.add_to(node)).await;
    agent(&nodes[0], 1).begin(Task::Count(5)).await.unwrap();
    let [evicted, staying] = owner_first(nodes, "agent", "1").await;
    staying.admin().evict(evicted.id()).await.unwrap();
    evicted.wait_stopped().await;
    pass(2).await;
    assert_eq!((agent(&staying, 1).outcomes().await, attempts.count()), (Ok(vec![done()]), 1));
}

#[tokio::test(start_paused = true)]
async fn node_limits_its_jobs_and_the_others_wait_in_the_store() {
    let attempts = Attempts::default();
    let config = EntityConfig::new().max_concurrent_jobs(500);
    let node =
        started(usual_rig().store_node("a").entity_with::<Agent>(attempts.clone(), config)).await;
    let begin = |key| agent(&node, key).begin(Task::Wait(10 * SECOND)).into_future();
    try_join_all((0..2_000).map(begin)).await.unwrap();
    pass(5).await;
    for begun in [500, 1_000, 1_500, 2_000] {
        assert_eq!(attempts.count(), begun);
        pass(10).await;
    }
    assert_eq!(node.stats().entities.handled_messages, 2_000);
}

#[tokio::test(start_paused = true)]
async fn job_continues_after_a_crash_without_any_caller() {
    let attempts = Attempts::default();
    let nodes = usual_rig().store_pair(|node| attempts.add_to(node)).await;
    agent(&nodes[0], 1).begin(Task::Count(20)).await.unwrap();
    let [dying, staying] = owner_first(nodes, "agent", "1").await;
    pass(5).await;
    dying.abort().await;
    wait_until("the shards", async || staying.stats().entities.shards == 4).await;
    sleep(SECOND / 10).await;
    assert_eq!(attempts.count(), 2);
    pass(20).await;
    assert_eq!(agent(&staying, 1).numbers().await, Ok(Vec::from_iter(0..20)));
    assert_eq!(agent(&staying, 1).outcomes().await, Ok(vec![done()]));
}

#[tokio::test(start_paused = true)]
async fn job_runs_on_while_its_shard_moves_and_still_hears_of_a_cancellation_and_a_crash() {
    let (rig, attempts, a) = lone_node().await;
    for key in 0..12 {
        agent(&a, key).begin(Task::Count(60)).await.unwrap();
        agent(&a, 100 + key).begin(Task::WaitUntilTold).await.unwrap();
        agent(&a, 200 + key).begin(Task::Wait(100 * SECOND)).await.unwrap();
    }
    let b = started(attempts.add_to(rig.store_node("b")).seeds(["a"])).await;
    b.admin().drain(a.id()).await.unwrap();
    assert_eq!((a.stats().entities.shards, a.stats().entities.running_jobs), (0, 36));
    try_join_all((100..112).map(|key| agent(&b, key).cancel().into_future())).await.unwrap();
    pass(2).await;
    assert_eq!(a.stats().entities.running_jobs, 24);
    pass(65).await;
    for key in 0..12 {
        assert_eq!(agent(&b, key).numbers().await, Ok(Vec::from_iter(0..60)));
    }
    assert_eq!(attempts.count(), 36);
    a.abort().await;
    pass(10).await;
    assert_eq!(attempts.count(), 48);
}

#[tokio::test(start_paused = true)]
async fn old_attempt_is_fenced_in_a_split() {
    let rig = usual_rig();
    let attempts = Attempts::default();
    let [a, b] = rig.store_pair(|node| attempts.add_to(node)).await;
    // The job runs on the node that loses the split.
    a.admin().drain(a.id()).await.unwrap();
    agent(&a, 1).begin(Task::Count(100)).await.unwrap();
    a.admin().uncordon(a.id()).await.unwrap();
    pass(5).await;
    rig.hub().cut(a.id(), b.id());
    pass(30).await;
    rig.hub().heal();
    pass(200).await;
    assert!(1 < attempts.count());
    assert_eq!(agent(&b, 1).numbers().await, Ok(Vec::from_iter(0..100)));
    assert_eq!(agent(&b, 1).outcomes().await, Ok(vec![done()]));
}

#[tokio::test(start_paused = true)]
async fn leave_lets_jobs_end_begins_none_and_answers_meanwhile() {
    let attempts = Attempts::default();
    let [a, b] = usual_rig().store_pair(|node| attempts.add_to(node)).await;
    let begin = |key| agent(&a, key).begin(Task::Wait(4 * SECOND)).into_future();
    try_join_all((0..100).map(begin)).await.unwrap();
    pass(1).await;
    let leave = tokio::spawn(b.leave().into_future());
    sleep(SECOND / 100).await;
    try_join_all((100..200).map(begin)).await.unwrap();
    pass(1).await;
    assert_eq!((attempts.count(), leave.is_finished()), (200, false));
    assert_eq!(leave.await.unwrap(), Ok(()));
    pass(10).await;
    assert_eq!(attempts.count(), 200);
    assert!(attempts.all()[100..].iter().all(|(_, node)| node == a.id()));
    for key in 0..200 {
        assert_eq!(agent(&a, key).outcomes().await, Ok(vec![done()]));
    }
}

#[tokio::test(start_paused = true)]
async fn leave_tells_a_job_and_drops_it_after_its_grace_and_it_goes_on_elsewhere() {
    for (task, seconds) in [(Task::WaitUntilTold, 0), (Task::Wait(HOUR), 15)] {
        let attempts = Attempts::default();
        let nodes = usual_rig().store_pair(|node| attempts.add_to(node)).await;
        agent(&nodes[0], 1).begin(task).await.unwrap();
        let [leaving, staying] = owner_first(nodes, "agent", "1").await;
        let began = Instant::now();
        assert_eq!(leaving.leave().await, Ok(()));
        assert_eq!(began.elapsed().as_secs(), seconds);
        sleep(SECOND / 2).await;
        assert_eq!(attempts.all()[1..], [(attempts.all()[0].0, staying.id().clone())]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_does_not_take_a_leave_for_a_cancellation() {
    let attempts = Attempts::default();
    let nodes = usual_rig().store_pair(|node| attempts.add_to(node)).await;
    agent(&nodes[0], 1).begin(Task::HeedCancellation).await.unwrap();
    let [leaving, staying] = owner_first(nodes, "agent", "1").await;
    leaving.leave().await.unwrap();
    pass(20).await;
    assert_eq!(agent(&staying, 1).outcomes().await, Ok(vec![done()]));
}

#[tokio::test(start_paused = true)]
async fn job_that_keeps_killing_its_node_is_paused() {
    let (rig, attempts, mut node) = lone_node().await;
    agent(&node, 1).begin(Task::Wait(HOUR)).await.unwrap();
    for crash in 1..=8 {
        pass(70).await;
        assert_eq!(attempts.count(), crash);
        if crash == 4 {
            assert_eq!(codes(&node).await, [""; 0], "the attempt has run for a minute");
        }
        node.abort().await;
        node = started(attempts.add_to(rig.store_node(&format!("n{crash}")))).await;
    }
    pass(70).await;
    let job = node.admin().stuck_calls().remove(0);
    assert_eq!((&*job.state, attempts.count()), ("paused", 8));
    assert_eq!(node.admin().entities("agent").discard_call("1", &job.id).await, Ok(true));
    pass(1).await;
    assert_eq!(agent(&node, 1).outcomes().await, Ok(vec![attempts.in_doubt(JobEnd::Cancelled)]));
}

#[tokio::test(start_paused = true)]
async fn result_waits_through_an_outage_of_the_store() {
    let (rig, attempts, node) = lone_node().await;
    agent(&node, 1).begin(Task::Wait(SECOND)).await.unwrap();
    rig.set_fault(Fault::Refuse);
    pass(300).await;
    rig.set_fault(USUAL_DELAY);
    pass(5).await;
    assert_eq!((agent(&node, 1).outcomes().await, attempts.count()), (Ok(vec![done()]), 1));
}

#[tokio::test(start_paused = true)]
async fn job_of_a_deleted_entity_runs_on_and_revives_nothing() {
    let (rig, attempts, node) = lone_node().await;
    for (key, task) in [(1, Task::FailBefore(4)), (2, Task::Count(100))] {
        agent(&node, key).begin(task).await.unwrap();
        agent(&node, key).as_handle().delete().await.unwrap();
    }
    pass(20).await;
    assert_eq!((attempts.count(), rig.rows_besides_records().await), (5, 0));
    assert_eq!(node.entity_keys::<Agent>(None, 9).await, Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn job_waits_for_a_release_that_has_it() {
    let (rig, attempts, first) = lone_node().await;
    let twice = Policy { max_attempts: Some(2), timeout: None };
    agent(&first, 1).begin_with(Task::Wait(5 * SECOND), twice).await.unwrap();
    pass(1).await;
    first.abort().await;
    let old = started(rig.store_node("b").entity::<OldAgent>(())).await;
    pass(30).await;
    assert!(problems(&old).await[0].to_string().contains("this release has no job \"work\""));
    old.leave().await.unwrap();
    let new = started(attempts.add_to(rig.store_node("c"))).await;
    pass(70).await;
    assert_eq!(agent(&new, 1).outcomes().await, Ok(vec![done()]));
}
