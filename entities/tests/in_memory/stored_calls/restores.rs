//! All nodes stop, and the cluster starts again from an older backup.

use std::sync::{Arc, Mutex};

use ordu::collections::PositionError;
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobOutcome, JobResult, Log, Node, NodeBuilder, Position, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, codes, pass, started};
use crate::stored_calls::{SECOND, usual_rig};

/// The requests to a payment service, which charges once for each id.
type Charges = Arc<Mutex<Vec<JobId>>>;

#[derive(Default, Serialize, Deserialize)]
struct Member {
    news: Log<String>,
}

#[ordu::entity(kind = "member", env = Charges)]
impl Member {
    fn post(&mut self, text: String) -> Position {
        self.news.append(text)
    }

    fn news(&self) -> &Log<String> {
        &self.news
    }

    fn subscribe(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("renewal", 5 * SECOND, cx.handle().renew());
    }

    fn subscribe_for_ever(&mut self, cx: &mut Turn<Self>) {
        cx.set_periodic_timer("renewal", 100 * SECOND, cx.handle().renew());
    }

    fn plan_gift(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("gift", 5 * SECOND, cx.handle().give());
    }

    fn give(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>("bob").renew());
    }

    fn plan_billing(&mut self, cx: &mut Turn<Self>) {
        cx.send(cx.handle().bill_news());
    }

    fn bill_news(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("bill", cx.handle().bill(self.news.len()), cx.handle().charged());
    }

    #[ordu(job)]
    async fn bill(_entries: u64, job: &Job<Self>) -> JobResult<()> {
        Self::charge(job).await
    }

    fn renew(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("charge", cx.handle().charge(), cx.handle().charged());
    }

    #[ordu(job)]
    async fn charge(job: &Job<Self>) -> JobResult<()> {
        job.env().lock().unwrap().push(job.id());
        Ok(())
    }

    #[ordu(reply)]
    fn charged(&mut self, _outcome: JobOutcome<()>) {}
}

struct Club {
    rig: Rig,
    node: Node,
    charges: Charges,
}

impl Club {
    async fn start() -> Self {
        let rig = usual_rig();
        let charges = Charges::default();
        let node = started(rig.store_node("a").entity::<Member>(charges.clone())).await;
        Self { rig, node, charges }
    }

    fn builder(&self, name: &str) -> NodeBuilder {
        self.rig.store_node(name).entity::<Member>(self.charges.clone())
    }

    async fn restore(&mut self, backup: &MemoryStore) {
        self.restore_with(backup, self.builder("b")).await;
    }

    async fn restore_with(&mut self, backup: &MemoryStore, builder: NodeBuilder) {
        self.node.leave().await.unwrap();
        self.rig.store.restore(backup);
        self.node = started(builder).await;
    }

    fn ann(&self) -> MemberHandle {
        self.node.entity::<Member>("ann")
    }

    /// Waits for `seconds`, and returns the new charges. Panics unless there are `N`.
    async fn charges_within<const N: usize>(&self, seconds: u64) -> [JobId; N] {
        pass(seconds).await;
        std::mem::take(&mut *self.charges.lock().unwrap()).try_into().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn position_of_a_lost_entry_is_unknown_although_its_number_is_reused() {
    let mut club = Club::start().await;
    let saved = club.ann().post("saved".into()).await.unwrap();
    let backup = club.rig.store.backup();
    let lost = club.ann().post("lost".into()).await.unwrap();
    club.restore(&backup).await;
    for number in 1..=5 {
        club.ann().post(format!("new {number}")).await.unwrap();
    }
    // A browser keeps its position as text.
    for lost in [lost, lost.to_string().parse().unwrap()] {
        let next = club.ann().news().after(lost).next().await;
        assert_eq!(next, Some(Err(PositionError::Unknown.into())));
    }
    let (_, text) = club.ann().news().after(saved).next().await.unwrap().unwrap();
    assert_eq!(text, "new 1");
}

#[tokio::test(start_paused = true)]
async fn second_restore_of_one_backup_reuses_no_position_and_no_job_id() {
    let mut club = Club::start().await;
    club.ann().post("saved".into()).await.unwrap();
    let backup = club.rig.store.backup();
    club.restore(&backup).await;
    let lost = club.ann().post("lost".into()).await.unwrap();
    club.ann().renew().await.unwrap();
    club.ann().subscribe().await.unwrap();
    let before = club.charges_within::<2>(8).await;

    club.restore_with(&backup, club.builder("c")).await;
    club.ann().post("new".into()).await.unwrap();
    club.ann().renew().await.unwrap();
    club.ann().subscribe().await.unwrap();
    assert!(club.charges_within::<2>(8).await.iter().all(|id| !before.contains(id)));
    club.ann().post("newer".into()).await.unwrap();
    let next = club.ann().news().after(lost).next().await;
    assert_eq!(next, Some(Err(PositionError::Unknown.into())));
}

#[tokio::test(start_paused = true)]
async fn timer_that_fires_again_starts_its_job_under_the_same_id() {
    let mut club = Club::start().await;
    club.ann().subscribe().await.unwrap();
    let backup = club.rig.store.backup();
    let [id] = club.charges_within(8).await;
    club.restore(&backup).await;
    assert_eq!(club.charges_within(8).await, [id]);
    club.ann().subscribe().await.unwrap();
    assert_ne!(club.charges_within(8).await, [id]);
}

#[tokio::test(start_paused = true)]
async fn job_keeps_its_id_at_the_end_of_a_chain_of_stored_calls() {
    let mut club = Club::start().await;
    club.ann().plan_gift().await.unwrap();
    let backup = club.rig.store.backup();
    let [id] = club.charges_within(8).await;
    club.restore(&backup).await;
    assert_eq!(club.charges_within(8).await, [id]);
}

#[tokio::test(start_paused = true)]
async fn periodic_timer_reuses_an_id_only_for_a_period_that_has_run() {
    let mut club = Club::start().await;
    club.ann().subscribe_for_ever().await.unwrap();
    let backup = club.rig.store.backup();
    let before = club.charges_within::<2>(210).await;
    assert_ne!(before[0], before[1]);
    club.restore(&backup).await;
    let [repeated, next] = club.charges_within(120).await;
    assert!(before.contains(&repeated));
    assert!(!before.contains(&next), "the third period would be free");
}

#[tokio::test(start_paused = true)]
async fn cluster_that_starts_paused_runs_nothing_until_it_is_resumed() {
    let mut club = Club::start().await;
    club.ann().subscribe().await.unwrap();
    let backup = club.rig.store.backup();
    let [id] = club.charges_within(8).await;
    club.restore_with(&backup, club.builder("b").start_paused(true)).await;
    let other = started(club.builder("c").start_paused(true).seeds(["b"])).await;
    club.ann().post("calls still work".into()).await.unwrap();
    assert_eq!(club.charges_within(60).await, []);
    assert_eq!(codes(&club.node).await, ["calls-paused"]);
    club.node.admin().resume_calls().await.unwrap();
    assert_eq!(club.charges_within(5).await, [id]);

    // The setting must not pause a shard again when it moves.
    other.leave().await.unwrap();
    pass(30).await;
    assert_eq!(club.node.health().await.problems, []);
}

#[tokio::test(start_paused = true)]
async fn own_message_reuses_an_id_only_for_the_same_item() {
    for has_new_item in [false, true] {
        let mut club = Club::start().await;
        club.node.admin().pause_calls().await.unwrap();
        club.ann().plan_billing().await.unwrap();
        let backup = club.rig.store.backup();
        club.node.admin().resume_calls().await.unwrap();
        let [id] = club.charges_within(5).await;

        club.restore(&backup).await;
        if has_new_item {
            club.ann().post("new".into()).await.unwrap();
        }
        club.node.admin().resume_calls().await.unwrap();
        assert_eq!(club.charges_within(5).await != [id], has_new_item);
    }
}
