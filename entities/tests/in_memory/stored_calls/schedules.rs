use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ordu::{Node, Schedule, Turn, WallTime};
use serde::{Deserialize, Serialize};

use super::{HOUR, usual_rig};
use crate::harness::{Rig, pass, started};

/// 2026-03-28 and 2026-10-24 at 00:00 UTC. Summer time begins and ends in Berlin 25 hours later.
const BEFORE_SPRING: u64 = 1_774_656_000;
const BEFORE_AUTUMN: u64 = 1_792_800_000;

#[derive(Default, Serialize, Deserialize)]
struct Report {
    /// When each run has begun, and how many it has missed.
    runs: Vec<(WallTime, u64)>,
}

#[ordu::entity(kind = "report")]
impl Report {
    fn plan(&mut self, schedule: Schedule, cx: &mut Turn<Self>) {
        cx.set_schedule("daily", &schedule, cx.handle().run());
    }

    fn plan_once(&mut self, at: WallTime, cx: &mut Turn<Self>) {
        cx.set_timer_at("once", at, cx.handle().run());
    }

    fn run(&mut self, cx: &Turn<Self>) {
        self.runs.push((cx.wall_time(), cx.missed_periods()));
    }

    fn runs(&self) -> Vec<(WallTime, u64)> {
        self.runs.clone()
    }
}

fn at(seconds: u64) -> WallTime {
    WallTime::from_millis(seconds * 1_000)
}

/// Nodes whose wall clocks a test can advance.
struct Calendar {
    rig: Rig,
    ahead_ms: Arc<AtomicU64>,
    start: u64,
}

impl Calendar {
    fn new(start: u64) -> Self {
        let calendar = Self { rig: usual_rig(), ahead_ms: Arc::default(), start };
        calendar.go_to(0);
        calendar
    }

    async fn node(&self, name: &str) -> Node {
        let builder = self.rig.node_at(name, name, Arc::clone(&self.ahead_ms));
        started(self.rig.add_store(name, builder).entity::<Report>(())).await
    }

    fn go_to(&self, minutes: u64) {
        let now = self.rig.runtime().wall().as_millis();
        self.ahead_ms.store((self.start + 60 * minutes) * 1_000 - now, Relaxed);
    }

    /// Returns the minute of each run since the start, with the runs that it has missed.
    async fn runs(&self, node: &Node) -> Vec<(u64, u64)> {
        let runs = node.entity::<Report>("sales").runs().await.unwrap().into_iter();
        runs.map(|(time, missed)| (time.since(at(self.start)).as_secs() / 60, missed)).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn daily_run_happens_once_a_day_through_both_changes_of_summer_time() {
    // 02:30 does not exist on the second day of spring, and occurs twice on that of autumn.
    let spring = [90, 25 * 60, 48 * 60 + 30];
    let autumn = [30, 24 * 60 + 30, 48 * 60 + 90];
    for (start, minutes) in [(BEFORE_SPRING, spring), (BEFORE_AUTUMN, autumn)] {
        let calendar = Calendar::new(start);
        let node = calendar.node("a").await;
        let schedule = Schedule::cron("30 2 * * *", "Europe/Berlin").unwrap();
        node.entity::<Report>("sales").plan(schedule).await.unwrap();
        for half_hour in 1..3 * 48 {
            calendar.go_to(30 * half_hour);
            pass(2).await;
        }
        assert_eq!(calendar.runs(&node).await, minutes.map(|minute| (minute, 0)));
    }
}

#[test]
fn hourly_schedule_follows_the_real_time_through_both_changes() {
    let schedule = Schedule::cron("15 * * * *", "Europe/Berlin").unwrap();
    for start in [BEFORE_SPRING, BEFORE_AUTUMN] {
        let mut time = at(start + 15 * 60);
        for _ in 0..48 {
            let next = schedule.next_after(time).unwrap();
            assert_eq!(next.since(time), HOUR, "after {time}");
            time = next;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_that_is_set_at_each_start_keeps_its_overdue_run() {
    let calendar = Calendar::new(BEFORE_SPRING);
    let plan = async |node: &Node, expression| {
        let schedule = Schedule::cron(expression, "UTC").unwrap();
        node.entity::<Report>("sales").plan(schedule).await.unwrap();
        pass(2).await;
    };
    let first = calendar.node("a").await;
    plan(&first, "0 6 * * *").await;
    first.abort().await;
    calendar.go_to(55 * 60);
    let second = calendar.node("b").await;
    plan(&second, "0  6 * * *").await;
    assert_eq!(calendar.runs(&second).await, [(55 * 60, 2)]);

    plan(&second, "0 8 * * *").await;
    calendar.go_to(56 * 60);
    pass(2).await;
    assert_eq!(calendar.runs(&second).await[1..], [(56 * 60, 0)]);
}

#[tokio::test(start_paused = true)]
async fn timer_fires_at_its_moment() {
    let calendar = Calendar::new(BEFORE_SPRING);
    let node = calendar.node("a").await;
    node.entity::<Report>("sales").plan_once(at(BEFORE_SPRING + 120)).await.unwrap();
    pass(300).await;
    assert_eq!(calendar.runs(&node).await, [(2, 0)]);
}

#[test]
fn error_quotes_a_bad_expression_or_zone() {
    for expression in ["", "daily", "61 * * * *", "0 6 * *", "0 0 30 2 *", "0 0 0 1 1 * 2020"] {
        let error = Schedule::cron(expression, "UTC").unwrap_err().to_string();
        assert!(error.starts_with(&format!("invalid cron expression {expression:?}: ")), "{error}");
    }
    let error = Schedule::cron("0 6 * * *", "Europe/Bonn").unwrap_err().to_string();
    assert!(error.starts_with("unknown time zone \"Europe/Bonn\""), "{error}");
}
