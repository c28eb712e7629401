//! The steps of jobs, their writes to entities, and jobs without a reply method.

use std::assert_matches;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use futures_util::future::{Either, join, join_all, select};
use futures_util::{StreamExt, stream};
use ordu::admin::CallState;
use ordu::store::Fault;
use ordu::{
    FinishedSteps, Job, JobEnd, JobError, JobId, JobOutcome, JobResult, Node, OrFail, Turn,
    WallTime,
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{HOUR, SECOND, USUAL_DELAY, owner_first, usual_rig};
use crate::harness::{Rig, codes, pass, problems, started};
use ordu_tests::harness::telemetry::Log;

/// An outside service, which notes each request with its idempotency key.
#[derive(Clone, Default)]
struct Service(Arc<Mutex<Vec<(String, JobId)>>>);

impl Service {
    /// Takes a second, and fails for the first `failures` requests with this name.
    async fn request(&self, name: &str, key: JobId, failures: usize) -> JobResult<u32> {
        self.0.lock().unwrap().push((name.into(), key));
        sleep(SECOND).await;
        let count = self.names().iter().filter(|other| *other == name).count();
        if count <= failures { Err("the service is down".into()) } else { Ok(count as u32) }
    }

    fn names(&self) -> Vec<String> {
        self.0.lock().unwrap().iter().map(|(name, _)| name.clone()).collect()
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Plan {
    /// Books a flight and a hotel that is down twice, and compensates if the payment is refused.
    Saga {
        is_refused: bool,
    },
    /// A slow step runs beside one that fails once.
    Concurrent,
    Nested,
    /// A step fails once, while another that sleeps is no longer polled.
    Starved,
    /// Credits Ann with the time of the attempt, and fails until a week later.
    CreditAndWait,
    Withdraw(u64),
    /// Finishes a step and a write, begins another write to the account "slow", and hangs.
    Hang,
    CreditSelf,
    ReadSelf,
    DuplicateName,
    /// The second attempt expects another type from the first step.
    ChangeType,
    /// Gives up on a step, and then tries it again.
    TimeOut,
    /// Gives a credit to the account "slow" a second, and otherwise refunds it to Ann.
    ImpatientWrite,
    /// Each attempt finishes one more of this many steps.
    Limp(u32),
    Many(u32),
    Large,
    Throttled,
    Sleep,
    /// Takes the refusal of an unmarked write for a failure, and refunds it or ignores it.
    Unmarked {
        is_in_step: bool,
    },
    Stream,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    bookings: Vec<(u64, WallTime)>,
    outcome: Option<JobOutcome<u32>>,
}

#[ordu::entity(kind = "account", env = Service)]
impl Account {
    fn begin(&mut self, plan: Plan, cx: &mut Turn<Self>) {
        self.outcome = None;
        cx.start_job("work", cx.handle().work(plan), cx.handle().ended());
    }

    fn begin_without_reply(&mut self, plan: Plan, cx: &mut Turn<Self>) {
        cx.start_job("work", cx.handle().work(plan), None);
    }

    fn cancel(&mut self, cx: &mut Turn<Self>) {
        cx.cancel_job("work");
    }

    fn credit(&mut self, cents: u64, at: WallTime) -> usize {
        self.bookings.push((cents, at));
        self.bookings.len()
    }

    fn withdraw(&mut self, cents: u64) -> Result<(), String> {
        let (balance, _) = self.bookings.pop().unwrap_or_default();
        if balance < cents { Err("not enough money".into()) } else { Ok(()) }
    }

    fn bookings(&self) -> usize {
        self.bookings.len()
    }

    fn outcome(&self) -> Option<JobOutcome<u32>> {
        self.outcome.clone()
    }

    #[ordu(reply)]
    fn ended(&mut self, outcome: JobOutcome<u32>) {
        self.outcome = Some(outcome);
    }

    #[ordu(job)]
    async fn work(plan: Plan, job: &Job<Self>) -> JobResult<u32> {
        let now = job.clock().wall_time();
        let request = |name: &'static str, failures| {
            job.step(name, move |key| job.env().request(name, key, failures))
        };
        match plan {
            Plan::Saga { is_refused } => {
                let result = async {
                    request("flight", 0).await?;
                    request("hotel", 2).await?;
                    let payment = if is_refused { Err("refused".to_owned()) } else { Ok(7) };
                    job.step("pay", async |_| payment.or_fail()).await
                }
                .await;
                if result.is_err() {
                    request("undo", 1).await?;
                }
                return result;
            }
            Plan::Concurrent => {
                let slow = job.step("slow", async |key| {
                    sleep(20 * SECOND).await;
                    job.env().request("slow", key, 0).await
                });
                let (slow, failing) = join(slow, request("failing", 1)).await;
                return Ok(slow? + failing?);
            }
            Plan::Nested => return job.step("outer", async |_| request("inner", 1).await).await,
            Plan::Starved => {
                let part = |hours| {
                    job.step(format!("{hours} h"), async move |_| -> JobResult<()> {
                        job.delay(hours * HOUR).await;
                        Ok(())
                    })
                };
                let mut parts = stream::iter([1, 0]).map(part).buffer_unordered(2);
                parts.next().await;
                return request("failing", 1).await;
            }
            Plan::CreditAndWait => {
                job.entity::<Self>("ann").credit(500, now).step("credit").await?;
                if job.attempt() == 1 {
                    return Err(JobError::RetryAfter(7 * 24 * HOUR, "the bank is closed".into()));
                }
            }
            Plan::Withdraw(cents) => job.entity::<Self>("ann").withdraw(cents).step("out").await?,
            Plan::Hang => {
                request("flight", 0).await?;
                job.entity::<Self>("ann").credit(1, now).step("ann").await?;
                job.entity::<Self>("slow").credit(1, now).step("slow").await?;
                job.step("hotel", async |_| pending::<JobResult<()>>().await).await?;
            }
            Plan::CreditSelf => {
                job.delay(5 * SECOND).await;
                request("before", 0).await?;
                job.handle().credit(1, now).step("own").await?;
                request("after", 1).await?;
            }
            Plan::ReadSelf => {
                job.delay(5 * SECOND).await;
                job.handle().bookings().await?;
            }
            Plan::DuplicateName => {
                for _ in 0..2 {
                    request("item", 0).await.ok();
                }
            }
            Plan::ChangeType if job.attempt() == 1 => {
                request("first", 0).await?;
                return Err("a release follows".into());
            }
            Plan::ChangeType => {
                let work = async |key| Ok(job.env().request("first", key, 0).await?.to_string());
                job.step("first", work).await?;
            }
            Plan::TimeOut => {
                assert!(timeout(SECOND / 2, request("slow", 0)).await.is_err());
                return request("slow", 0).await;
            }
            Plan::Limp(count) => {
                for index in 0..count {
                    let is_down = job.attempt() <= index;
                    job.step(format!("part {index}"), async |_| {
                        job.delay(100 * SECOND).await;
                        if is_down { Err("the service is down".into()) } else { Ok(()) }
                    })
                    .await?;
                }
            }
            Plan::Many(count) => {
                let step = |index| job.step(format!("part {index}"), async move |_| Ok(index));
                let sum = join_all((0..count).map(step)).await.into_iter().sum();
                return if job.attempt() == 1 { Err("once more".into()) } else { sum };
            }
            Plan::Large => drop(job.step("text", async |_| Ok("x".repeat(2 << 20))).await?),
            Plan::Throttled if job.attempt() <= 5 => {
                return Err(JobError::RetryAfter(100 * SECOND, "too many requests".into()));
            }
            Plan::Throttled => (),
            Plan::Sleep => {
                if let Either::Right(_) = select(job.delay(HOUR), pin!(job.cancelled())).await {
                    return Err(JobError::Final("cancelled".into()));
                }
                sleep(60 * SECOND).await;
            }
            Plan::ImpatientWrite => {
                job.delay(SECOND).await;
                let credit = job.entity::<Self>("slow").credit(1, now).step("credit");
                if timeout(SECOND, credit).await.is_err() {
                    job.entity::<Self>("ann").credit(1, now).step("refund").await?;
                }
            }
            Plan::Unmarked { is_in_step } => {
                let credit = job.handle().credit(1, now).idempotency_key(job.id());
                let credit = async { JobResult::<_>::Ok(credit.await.is_ok()) };
                let is_done =
                    if is_in_step { job.step("credit", |_| credit).await? } else { credit.await? };
                if !is_done && job.attempt() == 1 {
                    job.entity::<Self>("ann").credit(1, now).step("refund").await?;
                }
            }
            Plan::Stream => {
                job.handle().credit(1, now).every_attempt().await?;
                request("failing", 1).await?;
            }
        }
        Ok(job.attempt())
    }
}

async fn begin(plan: Plan) -> (Rig, Service, Node) {
    let (rig, service) = (usual_rig(), Service::default());
    let node = started(rig.store_node("a").entity::<Account>(service.clone())).await;
    account(&node, "1").begin(plan).await.unwrap();
    (rig, service, node)
}

fn account(node: &Node, key: &str) -> AccountHandle {
    node.entity::<Account>(key)
}

async fn outcome(node: &Node) -> Option<JobOutcome<u32>> {
    account(node, "1").outcome().await.unwrap()
}

async fn in_doubt(node: &Node) -> (JobId, JobEnd, FinishedSteps) {
    match outcome(node).await {
        Some(JobOutcome::InDoubt { id, cause, steps }) => (id, cause, steps),
        other => panic!("{other:?}"),
    }
}

async fn first_problem(node: &Node) -> String {
    problems(node).await.remove(0).to_string()
}

#[tokio::test(start_paused = true)]
async fn saga_repeats_no_recorded_step_and_compensates_only_for_a_final_error() {
    for is_refused in [false, true] {
        let (rig, service, node) = begin(Plan::Saga { is_refused }).await;
        pass(30).await;
        let mut expected = vec!["flight", "hotel", "hotel", "hotel"];
        let mut end = JobOutcome::Done(7);
        if is_refused {
            expected.extend(["undo", "undo"]);
            end = JobOutcome::Failed("refused".into());
        }
        assert_eq!((service.names(), outcome(&node).await), (strings(&expected), Some(end)));
        let keys = Vec::from_iter(service.0.lock().unwrap().iter().map(|(_, key)| *key));
        assert!(keys[0] != keys[1] && keys[1] == keys[3]);
        assert_eq!(rig.rows_besides_records().await, 0);
    }
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

#[tokio::test(start_paused = true)]
async fn failing_step_lets_the_steps_beside_it_finish_but_not_the_one_around_it() {
    let (_rig, service, node) = begin(Plan::Concurrent).await;
    pass(25).await;
    assert_eq!(service.names(), ["failing", "slow", "failing"]);
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(3)));
    account(&node, "1").begin(Plan::Nested).await.unwrap();
    pass(5).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(2)));

    let (_rig, _, node) = begin(Plan::Starved).await;
    pass(305).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(2)));
}

#[tokio::test(start_paused = true)]
async fn one_job_books_once_although_its_retry_is_a_week_late_and_has_other_arguments() {
    let shop = ordu::test::entity::<Account>(Service::default()).await;
    let node = shop.as_handle().node();
    shop.begin(Plan::CreditAndWait).await.unwrap();
    ordu::test::advance(node, 6 * 24 * HOUR).await;
    assert_eq!(shop.outcome().await, Ok(None));
    ordu::test::advance(node, 2 * 24 * HOUR).await;
    assert_eq!(shop.outcome().await, Ok(Some(JobOutcome::Done(2))));
    assert_eq!(account(node, "ann").bookings().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn error_of_a_write_ends_the_job() {
    let (_rig, _, node) = begin(Plan::Withdraw(5)).await;
    sleep(SECOND / 10).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Failed("not enough money".into())));
    let outside = account(&node, "ann").withdraw(0).step("out").await;
    assert_matches!(outside, Err(JobError::Retry(reason)) if reason.contains("only a job"));
}

#[tokio::test(start_paused = true)]
async fn unmarked_write_fails_the_attempt_and_a_marked_one_runs_in_every_attempt() {
    for is_in_step in [false, true] {
        let (_rig, _, node) = begin(Plan::Unmarked { is_in_step }).await;
        pass(15).await;
        assert!(first_problem(&node).await.contains("needs `.step(name)`"));
        assert_eq!(outcome(&node).await, None);
        for key in ["1", "ann"] {
            assert_eq!(account(&node, key).bookings().await, Ok(0));
        }
    }
    let (_rig, _, node) = begin(Plan::Stream).await;
    pass(5).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(2)));
    assert_eq!(account(&node, "1").bookings().await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn timeout_around_a_write_cannot_create_money() {
    let (_rig, _, node) = begin(Plan::ImpatientWrite).await;
    node.admin().entities("account").pause("slow").await.unwrap();
    pass(20).await;
    assert!(first_problem(&node).await.contains("has dropped its write \"credit\""));
    node.admin().entities("account").resume("slow").await.unwrap();
    pass(30).await;
    assert_matches!(outcome(&node).await, Some(JobOutcome::Done(_)));
    assert_eq!(account(&node, "slow").bookings().await, Ok(1));
    assert_eq!(account(&node, "ann").bookings().await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn outcome_of_a_cancelled_job_waits_for_its_writes_and_has_its_steps() {
    let (rig, service, node) = begin(Plan::Hang).await;
    let admin = node.admin().entities("account");
    admin.pause("slow").await.unwrap();
    // The wait is longer than the timeout of an attempt.
    pass(400).await;
    let job = admin.read("1").await.unwrap().calls.remove(0);
    assert_eq!((job.attempts, job.has_steps), (1, true));
    let steps = admin.steps(&"1".try_into().unwrap(), job.job_id.unwrap()).await.unwrap();
    let steps = Vec::from_iter(steps.iter().map(|step| (&*step.name, step.result.is_some())));
    assert_eq!(steps, [("flight", true), ("ann", true), ("slow", false)]);

    account(&node, "1").cancel().await.unwrap();
    pass(60).await;
    assert_eq!(outcome(&node).await, None);
    admin.resume("slow").await.unwrap();
    pass(1).await;
    let (id, cause, steps) = in_doubt(&node).await;
    assert_eq!(
        (cause, Vec::from_iter(steps.names())),
        (JobEnd::Cancelled, vec!["flight", "ann", "slow"])
    );
    assert_eq!((steps.value::<u32>("flight"), steps.value("slow")), (Ok(Some(1)), Ok(Some(1))));
    assert!(steps.value::<String>("flight").is_err() && !steps.succeeded("hotel"));
    assert_eq!(service.0.lock().unwrap()[0].1, id.step_key("flight"));
    assert_eq!(rig.rows_besides_records().await, 0);
}

#[tokio::test(start_paused = true)]
async fn operator_ends_the_wait_for_a_write_by_discarding_it_or_the_job() {
    for (key, times) in [("slow", 1), ("1", 2)] {
        let (rig, _, node) = begin(Plan::Hang).await;
        let admin = node.admin().entities("account");
        admin.pause("slow").await.unwrap();
        pass(5).await;
        for _ in 0..times {
            assert_eq!(outcome(&node).await, None);
            let call = admin.read(key).await.unwrap().calls.remove(0);
            admin.discard_call(key, &call.id).await.unwrap();
            pass(15).await;
        }
        let (_, cause, steps) = in_doubt(&node).await;
        assert_eq!((cause, steps.names().count()), (JobEnd::Cancelled, 2));
        admin.resume("slow").await.unwrap();
        pass(2).await;
        assert_eq!(account(&node, "slow").bookings().await, Ok(usize::from(key == "1")));
        assert_eq!(rig.rows_besides_records().await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn write_to_the_own_entity_runs_once_and_never_revives_it() {
    let (rig, service, node) = begin(Plan::CreditSelf).await;
    pass(15).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(2)));
    assert_eq!(account(&node, "1").bookings().await, Ok(1));

    let deleted = account(&node, "2");
    deleted.begin(Plan::CreditSelf).await.unwrap();
    deleted.as_handle().delete().await.unwrap();
    pass(15).await;
    assert_eq!(service.names(), ["before", "after", "after", "before"]);
    // The job has had an effect, so it waits for an operator.
    let job = node.admin().stuck_calls().remove(0);
    node.admin().entities("account").discard_call("2", &job.id).await.unwrap();
    pass(1).await;
    assert_eq!(
        (deleted.as_handle().exists().await, rig.rows_besides_records().await),
        (Ok(false), 0)
    );
}

#[tokio::test(start_paused = true)]
async fn steps_outlast_a_crash_and_a_write_finds_its_job_after_a_move() {
    let service = Service::default();
    let nodes = usual_rig().store_pair(|node| node.entity::<Account>(service.clone())).await;
    let [dying, staying] = owner_first(nodes, "account", "1").await;
    let admin = staying.admin().entities("account");
    admin.pause("slow").await.unwrap();
    account(&dying, "1").begin(Plan::Hang).await.unwrap();
    pass(5).await;
    staying.admin().drain(dying.id()).await.unwrap();
    admin.resume("slow").await.unwrap();
    pass(30).await;
    assert_eq!(staying.stats().entities.running_jobs, 0);
    dying.abort().await;
    pass(30).await;
    assert_eq!(staying.stats().entities.running_jobs, 1);
    assert_eq!(service.names(), ["flight"]);
    for key in ["ann", "slow"] {
        assert_eq!(account(&staying, key).bookings().await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn step_whose_request_is_lost_is_stored_long_before_the_timeout() {
    let (rig, service) = (usual_rig(), Service::default());
    let nodes = rig.store_pair(|node| node.entity::<Account>(service.clone())).await;
    let [runner, owner] = owner_first(nodes, "account", "1").await;
    account(&runner, "1").begin(Plan::Concurrent).await.unwrap();
    let before_the_step_ends = sleep(20 * SECOND + SECOND / 2);
    owner.admin().drain(runner.id()).await.unwrap();
    before_the_step_ends.await;
    // This is too short to end the session.
    rig.hub().cut(runner.id(), owner.id());
    pass(1).await;
    rig.hub().heal();
    pass(15).await;
    assert_eq!(outcome(&owner).await, Some(JobOutcome::Done(3)));
    assert_eq!(service.names(), ["failing", "slow", "failing"]);
}

#[tokio::test(start_paused = true)]
async fn step_outlasts_an_outage_of_the_store_that_ends_within_the_timeout() {
    let (rig, service, node) = begin(Plan::Saga { is_refused: false }).await;
    sleep(SECOND / 2).await;
    rig.set_fault(Fault::Refuse);
    pass(200).await;
    rig.set_fault(USUAL_DELAY);
    pass(30).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(7)));
    assert_eq!(service.names(), ["flight", "hotel", "hotel", "hotel"]);
}

#[tokio::test(start_paused = true)]
async fn duplicate_name_and_changed_type_stop_the_job_without_repeating_a_step() {
    for (plan, advice) in
        [(Plan::DuplicateName, "two steps named \"item\""), (Plan::ChangeType, "deploy a release")]
    {
        let (_rig, service, node) = begin(plan).await;
        pass(30).await;
        let stuck = node.admin().stuck_calls();
        assert!(stuck[0].cause.contains(advice), "{stuck:?}");
        assert_eq!((service.names().len(), outcome(&node).await), (1, None));
    }
}

#[tokio::test(start_paused = true)]
async fn step_that_was_dropped_can_run_again_under_its_key() {
    let (_rig, service, node) = begin(Plan::TimeOut).await;
    pass(2).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done(2)));
    let requests = service.0.lock().unwrap();
    assert_eq!(requests[0], requests[1]);
}

#[tokio::test(start_paused = true)]
async fn job_ends_beyond_the_limits_of_steps_and_not_at_them() {
    let (rig, _, node) = begin(Plan::Many(4_096)).await;
    pass(10).await;
    assert_eq!(outcome(&node).await, Some(JobOutcome::Done((0..4_096).sum())));
    for (plan, finished, advice) in
        [(Plan::Many(4_097), 4_096, "several jobs"), (Plan::Large, 0, "elsewhere")]
    {
        account(&node, "1").begin(plan).await.unwrap();
        pass(10).await;
        let (_, cause, steps) = in_doubt(&node).await;
        assert!(cause.to_string().contains(advice), "{cause}");
        assert_eq!((steps.names().count(), rig.rows_besides_records().await), (finished, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_makes_progress_or_waits_on_purpose_is_not_stuck() {
    for (plan, seconds, attempts) in [(Plan::Limp(5), 910, 5), (Plan::Throttled, 505, 6)] {
        let (_rig, _, node) = begin(plan).await;
        for second in (0..seconds).step_by(5) {
            assert_eq!(
                (outcome(&node).await, listed_jobs(&node).await),
                (None, 0),
                "after {second} s"
            );
            pass(5).await;
            if outcome(&node).await.is_some() {
                assert!(seconds - 15 <= second, "it has ended after {second} s");
                break;
            }
        }
        assert_eq!(outcome(&node).await, Some(JobOutcome::Done(attempts)));
    }
    let (_rig, _, node) = begin(Plan::Sleep).await;
    pass(3_605).await;
    assert_eq!(listed_jobs(&node).await, 0);
    pass(10).await;
    assert_eq!(listed_jobs(&node).await, 1, "it may hang, for all that Ordu knows");
}

/// Counts the calls that the console lists as stuck.
async fn listed_jobs(node: &Node) -> usize {
    let reports = node.admin().survey().await;
    reports.into_values().map(|report| report.unwrap().kinds["account"].stuck_count).sum()
}

#[tokio::test(start_paused = true)]
async fn job_without_a_reply_method_leaves_only_its_failure_and_frees_its_name() {
    let log = Log::capture();
    let (rig, _, node) = begin(Plan::Withdraw(0)).await;
    let (admin, own) = (node.admin().entities("account"), account(&node, "1"));
    for plan in [Plan::Withdraw(0), Plan::Sleep] {
        pass(1).await;
        own.begin_without_reply(plan).await.unwrap();
    }
    own.cancel().await.unwrap();
    let deleted = account(&node, "2");
    deleted.begin_without_reply(Plan::ReadSelf).await.unwrap();
    deleted.as_handle().delete().await.unwrap();
    pass(15).await;
    assert_eq!((codes(&node).await, rig.rows_besides_records().await), (vec![], 0));

    for _ in 0..2 {
        own.begin_without_reply(Plan::Withdraw(5)).await.unwrap();
        pass(5).await;
    }
    let problem = first_problem(&node).await;
    assert!(problem.contains("work (failed ") && problem.contains("not enough money"), "{problem}");
    assert!(!log.counts("a stored call is paused").is_empty());
    let failed = admin.read("1").await.unwrap().calls;
    assert_eq!(Vec::from_iter(failed.iter().map(|job| job.state)), [CallState::Paused; 2]);

    // The write runs again, and is refused again.
    admin.restart_call("1", &failed[0].id).await.unwrap();
    pass(1).await;
    assert_eq!(admin.read("1").await.unwrap().calls[0].id, failed[0].id);
    for job in failed {
        admin.discard_call("1", &job.id).await.unwrap();
    }
    pass(5).await;
    assert_eq!((codes(&node).await, rig.rows_besides_records().await), (vec![], 0));
}
