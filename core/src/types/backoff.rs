//! Exponential backoff with jitter, for everything that Ordu retries.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::Random;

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
    /// Returns the backoff after the given number of consecutive `failures`, counted from 1.
    pub fn delay(self, failures: u32, random: &mut Random) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let length = self.min.saturating_mul(factor).min(self.max);
        // Whole milliseconds, because neither timers nor stored times are any finer.
        let half_ms = u64::try_from(length.as_millis() / 2).unwrap_or(u64::MAX);
        length.saturating_sub(Duration::from_millis(random.below(half_ms.saturating_add(1))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Set;

    #[test]
    fn delays_double_up_to_the_maximum_and_spread_over_their_upper_half() {
        let backoff = Backoff { min: Duration::from_millis(4), max: Duration::from_millis(20) };
        let mut random = Random::new(0);
        for (failures, longest) in [(1, 4), (2, 8), (3, 16), (4, 20), (u32::MAX, 20)] {
            let pauses = (0..300).map(|_| backoff.delay(failures, &mut random).as_millis());
            assert_eq!(Set::from_iter(pauses), Set::from_iter(longest / 2..=longest));
        }
    }
}
