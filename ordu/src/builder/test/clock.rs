//! The runtime of tests. It follows tokio's clock, which a test can pause.

#![allow(clippy::disallowed_methods, reason = "this is a runtime")]

use std::sync::Mutex;

use ordu_core::internal::Random;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Time, WallTime};
use tokio::time::{Instant, sleep};

use crate::util::locks::lock;

/// 2030-01-01 00:00 UTC.
const WALL_ORIGIN_MS: u64 = 1_893_456_000_000;

pub(super) struct TokioClock {
    /// The instant of [`Time::ZERO`].
    origin: Instant,
    /// Has a fixed seed, so each run of a test gets the same ids.
    random: Mutex<Random>,
}

impl TokioClock {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), random: Mutex::new(Random::new(7)) }
    }
}

impl Runtime for TokioClock {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(WALL_ORIGIN_MS + self.now().as_micros() / 1_000)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(sleep(at.since(self.now())))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        let mut random = lock(&self.random);
        bytes.fill_with(|| random.draw().to_le_bytes()[0]);
    }

    fn is_simulated(&self) -> bool {
        true
    }
}
