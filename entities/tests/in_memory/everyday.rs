//! Waiting for a log entry, testing one method, and skipping time.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join;
use ordu::store::{Fault, MemoryStore};
use ordu::test::{advance, turn};
use ordu::{Job, JobOutcome, JobResult, Log, Node, Turn, WallTime};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Rig, pass, started};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);

#[derive(Default, Serialize, Deserialize)]
struct Diary {
    /// Each event with its time.
    events: Log<(u64, WallTime)>,
}

#[ordu::entity(kind = "diary")]
impl Diary {
    fn write(&mut self, event: u64, cx: &mut Turn<Self>) {
        self.events.append((event, cx.wall_time()));
    }

    fn plan(&mut self, event: u64, delay: Duration, cx: &mut Turn<Self>) -> WallTime {
        cx.set_timer(&event.to_string(), delay, cx.handle().report(event));
        cx.wall_time().saturating_add(delay)
    }

    fn report(&mut self, event: u64, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>("main").write(event));
    }

    fn daily(&mut self, cx: &mut Turn<Self>) {
        cx.set_periodic_timer("daily", DAY, cx.handle().daily());
        cx.start_job("work", cx.handle().work(), cx.handle().worked());
    }

    #[ordu(job)]
    async fn work(_job: &Job<Self>) -> JobResult<()> {
        sleep(Duration::from_millis(300)).await;
        Ok(())
    }

    #[ordu(reply)]
    fn worked(&mut self, _outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        self.write(0, cx);
    }

    fn write_from(&mut self, time: WallTime, cx: &mut Turn<Self>) -> Result<(), String> {
        self.write(0, cx);
        if cx.wall_time() < time { Err("too early".into()) } else { Ok(()) }
    }

    fn tag(&mut self, _set: HashSet<u32>, _list: Vec<u32>) {}

    fn events(&self) -> &Log<(u64, WallTime)> {
        &self.events
    }

    async fn all(&self) -> Vec<(u64, WallTime)> {
        self.events.read(None, 1_000).await.unwrap().into_iter().map(|(_, entry)| entry).collect()
    }

    fn time(&self, cx: &Turn<Self>) -> WallTime {
        cx.wall_time()
    }
}

async fn single_node() -> (Node, DiaryHandle) {
    let node =
        started(ordu::test::node().store(MemoryStore::new()).shards(4).entity::<Diary>(())).await;
    let diary = node.entity::<Diary>("main");
    (node, diary)
}

#[tokio::test(start_paused = true)]
async fn wait_outlasts_a_failover_and_a_long_outage() {
    for dead in 0..2 {
        let rig = Rig::new();
        let nodes = rig.store_pair(|builder| builder.entity::<Diary>(())).await;
        let diary = nodes[1 - dead].entity::<Diary>("main");
        let faults = async {
            diary.write(1).await.unwrap();
            nodes[dead].abort().await;
            rig.set_fault(Fault::Refuse);
            pass(100).await;
            rig.set_fault(None);
            diary.write(2).timeout(MINUTE).await.unwrap();
        };
        let (entry, ()) = join(diary.events().wait_for(|(event, _)| *event == 2), faults).await;
        assert_eq!(entry.unwrap().0, 2);
        assert_eq!(diary.events().wait_for(|(event, _)| *event == 1).await.unwrap().0, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn wait_fails_when_no_entry_can_come() {
    let (node, diary) = single_node().await;
    let wait = async |diary: &DiaryHandle| {
        timeout(MINUTE, diary.events().wait_for(|_| false)).await.unwrap().unwrap_err()
    };
    wait(&node.entity::<Diary>("")).await;
    diary.write(1).await.unwrap();
    let delete = async {
        pass(1).await;
        diary.as_handle().delete().await.unwrap();
    };
    join(wait(&diary), delete).await;
    join(wait(&diary), node.abort()).await;
}

#[tokio::test(start_paused = true)]
async fn timers_of_many_entities_fire_in_order_and_on_time() {
    let (node, diary) = single_node().await;
    let mut random = fastrand::Rng::with_seed(1);
    let mut expected = Vec::new();
    for event in 0..60 {
        let magnitude = random.u32(4..10);
        let delay = Duration::from_millis(1_000 + random.u64(..2 * 10_u64.pow(magnitude)));
        let planner = node.entity::<Diary>(random.u8(..8).to_string());
        expected.push((event, planner.plan(event, delay).await.unwrap()));
    }
    diary.plan(99, 30 * DAY + Duration::from_secs(1)).await.unwrap();
    advance(&node, 30 * DAY).await;
    expected.sort_by_key(|(_, due)| *due);
    assert_eq!(diary.all().await.unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn month_runs_each_daily_job_and_skips_the_idle_time() {
    let (node, diary) = single_node().await;
    diary.daily().await.unwrap();
    let began = Instant::now();
    advance(&node, 30 * DAY + MINUTE).await;
    assert_eq!(diary.all().await.unwrap().len(), 31);
    assert!(began.elapsed() < MINUTE, "{:?} of virtual time", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn failed_message_is_retried_during_the_skipped_time() {
    let (node, diary) = single_node().await;
    // The cleanup after the send is long over by then, so only the retry can stop a jump.
    let from = diary.time().await.unwrap().saturating_add(100 * MINUTE);
    diary.write_from(from).send().await.unwrap();
    advance(&node, DAY).await;
    let (_, written) = diary.all().await.unwrap()[0];
    assert!(written.since(from) <= MINUTE, "{:?} late", written.since(from));
}

#[tokio::test(start_paused = true)]
async fn idempotency_keys_expire_during_the_skipped_time() {
    let (node, diary) = single_node().await;
    for (count, time) in [(1, DAY / 2), (1, DAY), (2, Duration::ZERO)] {
        diary.write(1).idempotency_key("once").await.unwrap();
        assert_eq!(diary.all().await.unwrap().len(), count);
        advance(&node, time).await;
    }
}

#[tokio::test(start_paused = true)]
async fn test_turn_records_timers_jobs_and_messages() {
    let mut cx = turn::<Diary>("7", ()).await;
    let mut diary = Diary::default();
    diary.write(3, &mut cx);
    assert_eq!(diary.all().await, [(3, cx.wall_time())]);

    let due = diary.plan(1, DAY, &mut cx);
    assert_eq!(cx.timer("1"), Some((due, cx.handle().report(1).into())));
    cx.cancel_timer("1");
    assert_eq!((cx.timer("1"), cx.is_timer_cancelled("1")), (None, true));
    diary.daily(&mut cx);
    assert_eq!((cx.job("work"), cx.job("rest")), (Some(cx.handle().work().into()), None));

    diary.report(5, &mut cx);
    let main = cx.entity::<Diary>("main");
    assert_eq!(cx.messages(), [main.write(5).into()]);
    for other in [main.write(6), main.report(5), cx.handle().write(5)] {
        assert_ne!(cx.messages(), [other.into()]);
    }
    cx.send(main.tag((0..50).collect(), vec![1, 2]));
    assert_eq!(cx.messages()[1], main.tag((0..50).collect(), vec![1, 2]).into());
    assert_ne!(cx.messages()[1], main.tag((0..50).collect(), vec![2, 1]).into());
}

#[tokio::test(start_paused = true)]
#[should_panic = "remove its timeout"]
async fn test_turn_does_not_hide_a_rollback() {
    let mut cx = turn::<Diary>("7", ()).await;
    let call = cx.handle().write(1).timeout(DAY);
    cx.send(call);
    cx.messages();
}
