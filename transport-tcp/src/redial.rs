//! Exponential back-off with jitter, for both connections of a session.

use std::time::Duration;

use ordu_core::Backoff;
use ordu_core::internal::Random;

use crate::net::Net;

const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(2) };

/// The pauses between the attempts to dial.
pub(crate) struct Redial {
    random: Random,
    failures: u32,
}

impl Redial {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), failures: 0 }
    }

    pub(crate) async fn wait(&mut self, net: &impl Net) {
        self.failures = self.failures.saturating_add(1);
        net.sleep_until(net.now() + BACKOFF.pause(self.failures, &mut self.random)).await;
    }
}
