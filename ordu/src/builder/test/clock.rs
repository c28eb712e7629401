//! The runtime of tests. It follows tokio's clock, which a test can pause.

#![allow(clippy::disallowed_methods, reason = "this is a runtime")]

use std::future::pending;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ordu_core::internal::Random;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Time, WallTime};
use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, sleep};

use crate::util::locks::lock;

/// 2030-01-01 00:00 UTC.
const WALL_ORIGIN_MS: u64 = 1_893_456_000_000;

/// Each test has a tokio runtime of its own.
static TIMELINES: Mutex<Vec<(Id, Weak<Timeline>)>> = Mutex::new(Vec::new());

/// What all nodes of one test share, as real nodes share the time. A node that started with the
/// same time and seed as its predecessor would also get its ids, and its calls would count as
/// retries.
struct Timeline {
    /// The instant of [`Time::ZERO`].
    origin: Instant,
    /// Has a fixed seed, so each run of a test gets the same ids.
    random: Mutex<Random>,
    /// How far [`advance`](crate::test::advance) has taken any node.
    skipped: Mutex<Duration>,
}

impl Timeline {
    fn new() -> Arc<Self> {
        let random = Mutex::new(Random::new(7));
        Arc::new(Self { origin: Instant::now(), random, skipped: Mutex::default() })
    }

    fn of_test() -> Arc<Self> {
        let Ok(tokio) = Handle::try_current() else { return Self::new() };
        let mut timelines = lock(&TIMELINES);
        timelines.retain(|(_, timeline)| timeline.strong_count() > 0);
        let own = timelines.iter().find(|(id, _)| *id == tokio.id());
        own.and_then(|(_, timeline)| timeline.upgrade()).unwrap_or_else(|| {
            let timeline = Self::new();
            timelines.push((tokio.id(), Arc::downgrade(&timeline)));
            // This task keeps the timeline between two nodes, and ends with the test.
            let kept = Arc::clone(&timeline);
            tokio.spawn(async move { (pending::<()>().await, kept) });
            timeline
        })
    }
}

/// Lets the later nodes of this test begin at `time`, to which a node has jumped.
pub(crate) fn note_jump(time: WallTime) {
    let clock = TokioClock { timeline: Timeline::of_test(), skipped: Duration::ZERO };
    let mut skipped = lock(&clock.timeline.skipped);
    *skipped = time.since(clock.wall()).max(*skipped);
}

pub(super) struct TokioClock {
    timeline: Arc<Timeline>,
    /// The jumps of earlier nodes.
    skipped: Duration,
}

impl TokioClock {
    pub(super) fn new() -> Self {
        let timeline = Timeline::of_test();
        let skipped = *lock(&timeline.skipped);
        Self { timeline, skipped }
    }
}

impl Runtime for TokioClock {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.timeline.origin.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(WALL_ORIGIN_MS + self.now().as_micros() / 1_000)
            .saturating_add(self.skipped)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(sleep(at.since(self.now())))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        let mut random = lock(&self.timeline.random);
        bytes.fill_with(|| random.draw().to_le_bytes()[0]);
    }

    fn is_simulated(&self) -> bool {
        true
    }
}
