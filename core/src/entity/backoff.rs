//! The pauses between the attempts of a message or a job.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::Random;
use crate::types::time::millis;

/// Pauses that double with each failure. Each is drawn from the upper half of its length, so that
/// work which has failed together does not return together (Brooker, "Exponential Backoff and
/// Jitter", 2015).
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Backoff {
    /// The length of the first pause.
    pub min: Duration,
    /// The length of the longest pause.
    pub max: Duration,
}

impl Backoff {
    /// Returns the pause after so many `failures` in a row.
    pub(super) fn pause(self, failures: u32, random: &mut Random) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let length = millis(self.min.saturating_mul(factor).min(self.max));
        Duration::from_millis(length.saturating_sub(random.below((length / 2).saturating_add(1))))
    }
}
