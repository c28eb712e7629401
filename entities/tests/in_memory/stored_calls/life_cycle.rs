//! Stored calls wait, run, back off or are paused. Health reports them, and operators repair them.

use std::assert_matches;
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use ordu::admin::{CallRole, CallState, EntityAdmin, EntityAdminError, StoredCall};
use ordu::{
    Blob, EntityConfig, Job, JobId, JobOutcome, JobResult, Node, NodeBuilder, OrFail as _,
    Schedule, Turn, WallTime,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::harness::{Rig, codes, pass, started};
use crate::stored_calls::{HOUR, SECOND, usual_rig};

/// The id that each attempt of `fetch` has seen.
type Attempts = Arc<Mutex<Vec<JobId>>>;

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("the page is gone")]
struct Gone;

/// What each attempt of `fetch` does.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Plan {
    Succeed,
    Hang,
    ReportProgress,
    CallEntity,
    Sleep,
    RetryAnyhow,
    RetryOwnError,
    Fail,
}

fn connect() -> anyhow::Result<()> {
    Err(io::Error::other("no route")).context("cannot connect")
}

#[derive(Default, Serialize, Deserialize)]
struct Site {
    events: Vec<String>,
}

#[ordu::entity(kind = "site", env = Attempts)]
impl Site {
    fn check(&mut self, plan: Plan, cx: &mut Turn<Self>) {
        cx.start_job("fetch", cx.handle().fetch(plan), cx.handle().fetched());
    }

    fn check_within(&mut self, plan: Plan, seconds: u32, cx: &mut Turn<Self>) {
        let job = cx.handle().fetch(plan).attempt_timeout(seconds * SECOND).max_attempts(1);
        cx.start_job("fetch", job, cx.handle().fetched());
    }

    #[ordu(job)]
    async fn fetch(plan: Plan, job: &Job<Self>) -> JobResult<(), Gone> {
        job.env().lock().unwrap().push(job.id());
        match plan {
            Plan::Succeed => (),
            Plan::Hang => pending().await,
            Plan::ReportProgress => {
                for _ in 0..5 {
                    pass(8).await;
                    job.progress();
                }
            }
            Plan::CallEntity => {
                for _ in 0..5 {
                    pass(8).await;
                    job.handle().events().await?;
                }
            }
            Plan::Sleep => job.delay(40 * SECOND).await,
            Plan::RetryAnyhow => connect()?,
            Plan::RetryOwnError => Err(Gone)?,
            Plan::Fail => Err(Gone).or_fail()?,
        }
        Ok(())
    }

    #[ordu(reply)]
    fn fetched(&mut self, outcome: JobOutcome<(), Gone>) {
        self.events.push(format!("{outcome:?}"));
    }

    fn start_ping(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("ping", cx.handle().ping(), cx.handle().pinged());
    }

    #[ordu(job)]
    async fn ping(_job: &Job<Self>) -> JobResult<()> {
        connect().or_fail_with_text()
    }

    #[ordu(reply)]
    fn pinged(&mut self, outcome: JobOutcome<()>) {
        self.events.push(format!("{outcome:?}"));
    }

    fn note(&mut self, text: String) -> Result<(), String> {
        if text.is_empty() {
            return Err("the text is empty".into());
        }
        self.events.push(text);
        Ok(())
    }

    fn note_soon(&mut self, text: String, cx: &mut Turn<Self>) {
        cx.set_timer("note", SECOND, cx.handle().note(text));
    }

    fn note_in_an_hour(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("note", HOUR, cx.handle().note("late".into()));
    }

    /// Stores a message, a timer and a job, each of which adds one event.
    fn store_work(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.handle().note("message".into()));
        self.note_soon("timer".into(), cx);
        self.check(Plan::Succeed, cx);
    }

    fn ask_mirror(&mut self, cx: &mut Turn<Self>) {
        cx.ask(cx.entity::<Mirror>("x").update(), cx.handle().updated());
    }

    #[ordu(reply)]
    fn updated(&mut self, version: u64) {
        self.events.push(format!("version {version}"));
    }

    fn events(&self) -> Vec<String> {
        self.events.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Mirror(u64);

#[ordu::entity(kind = "mirror")]
impl Mirror {
    fn update(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    /// Answers each message with two, because it also passes on old news.
    async fn gossip(&mut self, cx: &mut Turn<Self>) {
        cx.sleep(SECOND / 10).await;
        let own = cx.key().to_text();
        for key in ["x", "y", "z"].into_iter().filter(|key| *key != own) {
            cx.send(cx.entity::<Self>(key).gossip());
        }
    }

    fn version(&self) -> u64 {
        self.0
    }
}

struct Crawler {
    rig: Rig,
    node: Node,
    admin: EntityAdmin,
    attempts: Attempts,
    site: SiteHandle,
}

fn add_kinds(builder: NodeBuilder, attempts: &Attempts) -> NodeBuilder {
    let config = EntityConfig::new().max_concurrent_jobs(4);
    builder.entity_with::<Site>(attempts.clone(), config).entity::<Mirror>(())
}

/// Starts one node. Its `site` has the key `1`.
async fn crawler() -> Crawler {
    let rig = usual_rig();
    let attempts = Attempts::default();
    let node = started(add_kinds(rig.store_node("a"), &attempts)).await;
    let admin = node.admin().entities("site");
    let site = node.entity::<Site>("1");
    Crawler { rig, node, admin, attempts, site }
}

async fn only_call(admin: &EntityAdmin, key: &str) -> StoredCall {
    let [call] = admin.read(key).await.unwrap().calls.try_into().unwrap();
    call
}

async fn count_events(node: &Node, key: &str) -> usize {
    node.entity::<Site>(key).events().await.unwrap().len()
}

fn pack(arguments: &Value) -> Blob {
    rmp_serde::to_vec(arguments).unwrap().into()
}

#[tokio::test(start_paused = true)]
async fn question_mark_retries_a_job_and_shows_the_causes() {
    let Crawler { node, admin, attempts, site, .. } = &crawler().await;
    site.check(Plan::RetryAnyhow).await.unwrap();
    pass(20).await;
    let job = only_call(admin, "1").await;
    assert!(matches!(job.state, CallState::BackingOff { .. }), "{job:?}");
    assert_eq!(job.last_error.unwrap(), "cannot connect: no route");
    assert_eq!(job.attempts as usize, attempts.lock().unwrap().len());
    assert_eq!(codes(node).await, ["calls-stuck"]);
    let stuck = node.admin().stuck_calls().remove(0);
    assert_eq!((stuck.id, stuck.age.as_secs()), (job.id, 20));
}

#[tokio::test(start_paused = true)]
async fn question_mark_on_the_final_error_of_a_job_gives_a_hint() {
    let Crawler { admin, site, .. } = &crawler().await;
    site.check(Plan::RetryOwnError).await.unwrap();
    pass(5).await;
    let error = only_call(admin, "1").await.last_error.unwrap();
    assert!(error.starts_with("the page is gone") && error.contains(".or_fail()?"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn or_fail_ends_a_job_after_one_attempt() {
    let Crawler { attempts, site, .. } = &crawler().await;
    site.check(Plan::Fail).await.unwrap();
    pass(5).await;
    site.start_ping().await.unwrap();
    pass(5).await;
    let expected = ["Failed(Gone)", "Failed(\"cannot connect: no route\")"];
    assert_eq!(site.events().await.unwrap(), expected);
    assert_eq!(attempts.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn hung_attempt_is_retried_after_five_minutes() {
    let Crawler { admin, attempts, site, .. } = &crawler().await;
    site.check(Plan::Hang).await.unwrap();
    pass(295).await;
    assert_eq!(only_call(admin, "1").await.attempts, 1);
    pass(10).await;
    let job = only_call(admin, "1").await;
    assert_eq!(*attempts.lock().unwrap(), [job.job_id.unwrap(); 2]);
    assert!(job.last_error.unwrap().contains("progress"));
}

#[tokio::test(start_paused = true)]
async fn progress_extends_the_timeout_of_an_attempt() {
    for (plan, outcome) in [
        (Plan::ReportProgress, "Done"),
        (Plan::CallEntity, "Done"),
        (Plan::Sleep, "Done"),
        (Plan::Hang, "InDoubt"),
    ] {
        let Crawler { site, .. } = &crawler().await;
        site.check_within(plan, 10).await.unwrap();
        pass(45).await;
        let events = site.events().await.unwrap().concat();
        assert!(events.starts_with(outcome), "{plan:?}: {events}");
    }
}

#[tokio::test(start_paused = true)]
async fn attempt_timeout_of_zero_is_refused() {
    let Crawler { site, .. } = &crawler().await;
    let error = site.check_within(Plan::Succeed, 0).await.unwrap_err();
    assert!(error.to_string().contains("`attempt_timeout` above zero"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn job_behind_hung_jobs_is_reported_and_runs_after_their_timeout() {
    let Crawler { node, site, .. } = &crawler().await;
    for key in ["2", "3", "4", "5"] {
        node.entity::<Site>(key).check(Plan::Hang).await.unwrap();
    }
    pass(1).await;
    site.check(Plan::Succeed).await.unwrap();
    pass(75).await;
    assert_eq!(codes(node).await, ["calls-stuck"]);
    let stuck = node.admin().stuck_calls().remove(0);
    assert!(stuck.key == "1" && stuck.cause.contains("max_concurrent_jobs"), "{stuck}");
    pass(240).await;
    assert_eq!(site.events().await.unwrap(), ["Done(())"]);
}

#[tokio::test(start_paused = true)]
async fn growing_loop_of_messages_is_reported_and_a_pause_stops_it() {
    let Crawler { rig, node, .. } = &crawler().await;
    node.entity::<Mirror>("x").gossip().await.unwrap();
    pass(75).await;
    assert!(codes(node).await.contains(&"calls-stuck"));
    assert_eq!(node.admin().entities("mirror").pause_kind().await, Ok(true));
    pass(1).await;
    let backlog = rig.rows_besides_records().await;
    pass(30).await;
    assert_eq!(rig.rows_besides_records().await, backlog);
}

#[tokio::test(start_paused = true)]
async fn job_keeps_its_id_through_a_restart_and_a_correction() {
    let Crawler { admin, attempts, site, .. } = &crawler().await;
    site.check(Plan::Hang).await.unwrap();
    pass(2).await;
    let job = only_call(admin, "1").await;
    assert!(matches!(job.state, CallState::Running { .. }), "{job:?}");
    assert_eq!(admin.restart_call("1", &job.id).await, Ok(true));
    pass(2).await;

    let refused = admin.correct_call("1", &job.id, pack(&json!({ "plan": "Typo" }))).await;
    assert_matches!(refused, Err(EntityAdminError::Invalid { .. }));
    let arguments = pack(&json!({ "plan": "Succeed" }));
    assert_eq!(admin.correct_call("1", &job.id, arguments).await, Ok(true));
    pass(2).await;
    assert_eq!(site.events().await.unwrap(), ["Done(())"]);
    assert_eq!(*attempts.lock().unwrap(), [job.job_id.unwrap(); 3]);
    assert_eq!(admin.restart_call("1", &job.id).await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn corrected_calls_run_at_once_and_keep_their_order() {
    let Crawler { node, admin, site, .. } = &crawler().await;
    site.note(String::new()).send().await.unwrap();
    site.note("second".into()).send().await.unwrap();
    node.entity::<Site>("2").note_soon(String::new()).await.unwrap();
    pass(200).await;
    for stuck in node.admin().stuck_calls() {
        let arguments = pack(&json!({ "text": "first" }));
        assert_eq!(admin.correct_call(stuck.key, &stuck.id, arguments).await, Ok(true));
    }
    pass(2).await;
    assert_eq!(site.events().await.unwrap(), ["first", "second"]);
    assert_eq!(node.entity::<Site>("2").events().await.unwrap(), ["first"]);
    assert_eq!(node.admin().stuck_calls(), []);
}

#[tokio::test(start_paused = true)]
async fn repair_ignores_invalid_ids_and_fires_no_timer_early() {
    let Crawler { node, admin, site, .. } = &crawler().await;
    site.note_in_an_hour().await.unwrap();
    let timer = only_call(admin, "1").await;
    let prefixes = CallRole::ALL.map(|role| format!("{:02x}", role as u8));
    for id in ["", "note", "0", "00", "ü"].into_iter().chain(prefixes.iter().map(String::as_str)) {
        assert_eq!(admin.restart_call("1", id).await, Ok(false), "{id}");
        assert_eq!(admin.correct_call("1", id, Blob::default()).await, Ok(false), "{id}");
        assert_eq!(admin.discard_call("1", id).await, Ok(false), "{id}");
    }
    assert_eq!(admin.restart_call("1", &timer.id).await, Ok(true));
    pass(30).await;
    assert_eq!(count_events(node, "1").await, 0);
    assert_eq!(only_call(admin, "1").await.timer, timer.timer);
}

#[tokio::test(start_paused = true)]
async fn ask_whose_message_is_discarded_is_reported_until_it_is_repaired() {
    for supplies_reply in [true, false] {
        let Crawler { node, admin, site, .. } = &crawler().await;
        let mirrors = node.admin().entities("mirror");
        mirrors.pause("x").await.unwrap();
        site.ask_mirror().await.unwrap();
        let ask = only_call(admin, "1").await;
        assert_eq!((ask.role, ask.state), (CallRole::Ask, CallState::Waiting));
        admin.discard_call("1", &ask.id).await.unwrap_err();

        assert_eq!(mirrors.discard_call("x", &only_call(&mirrors, "x").await.id).await, Ok(true));
        mirrors.resume("x").await.unwrap();
        pass(5).await;
        assert_eq!(codes(node).await, ["calls-stuck"]);
        let ask = only_call(admin, "1").await;
        assert_eq!((ask.role, ask.state), (CallRole::Ask, CallState::Paused));

        let repaired = if supplies_reply {
            admin.correct_call("1", &ask.id, pack(&json!([{}, 7]))).await
        } else {
            admin.discard_call("1", &ask.id).await
        };
        assert_eq!(repaired, Ok(true));
        pass(5).await;
        assert_eq!(site.events().await.unwrap(), supplies_reply.then_some("version 7").as_slice());
        assert_eq!(admin.read("1").await.unwrap().calls, []);
        assert_eq!(node.health().await.problems, []);
        assert_eq!(node.entity::<Mirror>("x").version().await, Ok(0));
    }
}

#[tokio::test(start_paused = true)]
async fn pause_of_an_entity_spares_the_others_and_survives_a_crash() {
    let Crawler { rig, node, admin, attempts, .. } = crawler().await;
    assert_eq!([admin.pause("1").await, admin.pause("1").await], [Ok(true), Ok(false)]);
    for key in 1..=9 {
        node.entity::<Site>(key.to_string()).store_work().await.unwrap();
    }
    pass(5).await;
    for key in 2..=9 {
        assert_eq!(count_events(&node, &key.to_string()).await, 3);
    }
    node.abort().await;
    let node = started(add_kinds(rig.store_node("b"), &attempts)).await;
    node.admin().resume_calls().await.unwrap();
    pass(30).await;
    assert_eq!(count_events(&node, "1").await, 0);
    assert_eq!(attempts.lock().unwrap().len(), 8);
    assert_eq!(codes(&node).await, ["calls-paused"]);

    assert_eq!(node.admin().entities("site").resume("1").await, Ok(true));
    pass(5).await;
    assert_eq!(count_events(&node, "1").await, 3);
    assert_eq!(node.health().await.problems, []);
}

#[tokio::test(start_paused = true)]
async fn pause_of_a_kind_spares_other_kinds() {
    let Crawler { node, admin, site, .. } = &crawler().await;
    node.admin().entities("typo").pause_kind().await.unwrap_err();
    assert_eq!(admin.pause_kind().await, Ok(true));
    site.store_work().await.unwrap();
    site.ask_mirror().await.unwrap();
    admin.resume("1").await.unwrap_err();
    pass(30).await;
    assert_eq!(count_events(node, "1").await, 0);
    assert_eq!(node.entity::<Mirror>("x").version().await, Ok(1));
    assert_eq!([admin.resume_kind().await, admin.resume_kind().await], [Ok(true), Ok(false)]);
    pass(5).await;
    assert_eq!(count_events(node, "1").await, 4);
}

#[tokio::test(start_paused = true)]
async fn pause_of_all_work_moves_with_the_shards() {
    let rig = usual_rig();
    let attempts = Attempts::default();
    let [a, b] = rig.store_pair(|builder| add_kinds(builder, &attempts)).await;
    assert_eq!(a.admin().pause_calls().await.unwrap().len(), 8);
    let keys = ["1", "2", "3", "4", "5", "6"];
    for key in keys {
        a.entity::<Site>(key).store_work().await.unwrap();
        a.entity::<Site>(key).ask_mirror().await.unwrap();
    }
    a.leave().await.unwrap();
    pass(30).await;
    assert_eq!(*attempts.lock().unwrap(), []);
    assert_eq!(b.entity::<Mirror>("x").version().await, Ok(0));
    assert_eq!(b.admin().resume_calls().await.unwrap().len(), 8);
    pass(5).await;
    for key in keys {
        assert_eq!(count_events(&b, key).await, 4);
    }
}

#[test]
fn list_of_fixed_times_fires_once_each_when_clocks_change() {
    let schedule = Schedule::cron("30 2,14 * * *", "Europe/Berlin").unwrap();
    let march_28_2027 = 1_806_188_400_000;
    let october_31_2027 = 1_824_933_600_000;
    for midnight in [march_28_2027, october_31_2027].map(WallTime::from_millis) {
        let end = midnight.saturating_add(23 * HOUR);
        let first = schedule.next_after(midnight);
        let moments = std::iter::successors(first, |last| schedule.next_after(*last));
        assert_eq!(moments.take_while(|moment| *moment < end).count(), 2, "{midnight:?}");
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Subscription(Vec<String>);

#[ordu::entity(kind = "subscription")]
impl Subscription {
    fn choose(&mut self, plan: String, cx: &mut Turn<Self>) {
        cx.set_timer("renewal", 60 * SECOND, cx.handle().renew(plan));
    }

    fn renew(&mut self, plan: String) {
        self.0.push(plan);
    }

    fn renewals(&self) -> Vec<String> {
        self.0.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn repair_misses_a_newer_call_of_the_same_name() {
    let node = started(Rig::new().store_node("a").entity::<Subscription>(())).await;
    let subscription = node.entity::<Subscription>("ann");
    subscription.choose("wrong".into()).await.unwrap();
    let admin = node.admin().entities("subscription");
    let seen = admin.read("ann").await.unwrap().calls.remove(0);

    subscription.choose("gold".into()).await.unwrap();
    assert_eq!(admin.restart_call("ann", &seen.id).await, Ok(false));
    assert_eq!(admin.correct_call("ann", &seen.id, seen.call.arguments).await, Ok(false));
    assert_eq!(admin.discard_call("ann", &seen.id).await, Ok(false));
    pass(120).await;
    assert_eq!(subscription.renewals().await.unwrap(), ["gold"]);
}
