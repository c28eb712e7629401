//! Exponential back-off with jitter, for both connections of a session.

use std::time::Duration;

use ordu_core::Random;

use crate::net::Net;

/// Pause after the first failed attempt to dial. Each further failure doubles the pause.
const REDIAL_MIN: Duration = Duration::from_millis(50);

/// Longest pause between attempts to dial.
const REDIAL_MAX: Duration = Duration::from_secs(2);

/// The pauses between the attempts to dial.
pub(crate) struct Backoff {
    random: Random,
    pause: Duration,
}

impl Backoff {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), pause: REDIAL_MIN }
    }

    pub(crate) async fn wait(&mut self, net: &impl Net) {
        net.sleep_until(net.now() + self.random.jittered(self.pause)).await;
        self.pause = (2 * self.pause).min(REDIAL_MAX);
    }
}
