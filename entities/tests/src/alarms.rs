//! An entity with all that follows the wall clock, and with a counter.

use std::time::Duration;

use ordu::{Job, JobOutcome, JobResult, Node, Schedule, Turn};
use serde::{Deserialize, Serialize};

pub const ALARMS: usize = 12;
pub const HOUR_MS: i64 = 3_600_000;

const SECOND: Duration = Duration::from_secs(1);
const HALF_AN_HOUR: Duration = Duration::from_secs(1_800);

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Alarm {
    /// The firings of a periodic timer, of a schedule, and of a timer that sets itself again.
    pub ticks: [u64; 3],
    /// What has happened, of all that takes half an hour.
    pub rung: Vec<String>,
    count: u64,
}

#[ordu::entity(kind = "alarm")]
impl Alarm {
    pub fn arm(&mut self, cx: &mut Turn<Self>) {
        let each_second = Schedule::cron("* * * * * *", "UTC").expect("the expression is valid");
        cx.set_periodic_timer("period", SECOND, cx.handle().tick(0));
        cx.set_schedule("schedule", &each_second, cx.handle().tick(1));
        cx.set_timer("chain", SECOND, cx.handle().tick(2));
        cx.set_timer("expiry", HALF_AN_HOUR, cx.handle().ring());
        let paused = || cx.handle().fail_once().backoff(HALF_AN_HOUR, HALF_AN_HOUR);
        let jobs = [("pause", paused()), ("deadline", paused().timeout(HALF_AN_HOUR))];
        for (name, job) in jobs {
            cx.start_job(name, job, cx.handle().ended());
        }
    }

    fn tick(&mut self, index: usize, cx: &mut Turn<Self>) {
        self.ticks[index] += 1;
        if index == 2 {
            cx.set_timer("chain", SECOND, cx.handle().tick(2));
            // A clock that is behind would set this one into the past.
            cx.set_timer(
                &format!("renewed {}", self.ticks[2] % 8),
                HALF_AN_HOUR,
                cx.handle().ring(),
            );
        }
    }

    fn ring(&mut self) {
        self.rung.push("timer".into());
    }

    #[ordu(job)]
    async fn fail_once(job: &Job<Self>) -> JobResult<()> {
        if job.attempt() == 1 { Err("on demand".into()) } else { Ok(()) }
    }

    #[ordu(reply)]
    fn ended(&mut self, _outcome: JobOutcome<()>) {
        self.rung.push("job".into());
    }

    pub fn add(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn state(&self) -> Self {
        self.clone()
    }
}

pub fn alarm(node: &Node, key: usize) -> AlarmHandle {
    node.entity::<Alarm>(key.to_string())
}

pub async fn arm_all(node: &Node) {
    for key in 0..ALARMS {
        alarm(node, key).arm().await.expect("the alarm answers");
    }
}

pub async fn read_all(node: &Node) -> Vec<Alarm> {
    let mut states = Vec::new();
    for key in 0..ALARMS {
        states.push(alarm(node, key).state().await.expect("the alarm answers"));
    }
    states
}

/// Checks two readings that lie at least 3 s apart.
#[track_caller]
pub fn assert_punctual(before: &[Alarm], after: &[Alarm]) {
    for (before, after) in before.iter().zip(after) {
        assert!(after.rung.is_empty(), "something has fired early: {after:?}");
        let all_tick = before.ticks.iter().zip(after.ticks).all(|(old, new)| *old < new);
        assert!(all_tick, "a timer is silent: {before:?}, {after:?}");
    }
}
