//! What sets a timer apart from other stored calls: its name, its due time and how it repeats.

use alloc::string::String;
use core::num::NonZeroU64;
use core::time::Duration;

use ordu_core::WallTime;
use ordu_core::internal::millis;
use serde::{Deserialize, Serialize};

use crate::stored_calls::call::EncodedCall;

/// A named timer of an entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Timer {
    /// The name within the entity, of up to [1,000 bytes](crate::ENTRY_KEY_BYTES_MAX).
    pub name: String,
    /// What the entity runs.
    pub call: EncodedCall,
    /// When the timer falls due next.
    pub due: WallTime,
    /// When it falls due after that.
    pub repeat: Repeat,
}

/// When a timer fires again. A late timer fires once, and skips the moments that it has missed.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub enum Repeat {
    /// The timer fires once.
    #[default]
    Never,
    /// The timer fires once per period. The period counts in whole milliseconds, and is at least 1
    /// ms.
    Every(Duration),
    /// The timer follows a rule that [only the shell reads](crate::Shell::next_moment), such as a
    /// cron expression.
    Schedule(String),
}

impl Repeat {
    /// Returns how many whole periods have passed from `due` to `now`; 0 without a period.
    pub fn missed_periods(&self, due: WallTime, now: WallTime) -> u64 {
        let Self::Every(period) = self else { return 0 };
        millis(now.since(due)) / period_ms(*period)
    }

    /// Returns the next due time of a timer that was `due`, and has fired at `now`.
    pub(crate) fn next(
        &self,
        due: WallTime,
        now: WallTime,
        next_moment: fn(&str, WallTime) -> Option<WallTime>,
    ) -> Option<WallTime> {
        match self {
            Self::Never => None,
            Self::Every(period) => {
                let periods = self.missed_periods(due, now).saturating_add(1);
                let step = period_ms(*period).get().saturating_mul(periods);
                Some(due.saturating_add(Duration::from_millis(step)))
            }
            Self::Schedule(rule) => next_moment(rule, now.max(due)),
        }
    }
}

fn period_ms(period: Duration) -> NonZeroU64 {
    NonZeroU64::new(millis(period)).unwrap_or(NonZeroU64::MIN)
}
