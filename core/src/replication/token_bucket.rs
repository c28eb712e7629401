//! Limits the rate at which a node answers the requests of a peer.

use core::time::Duration;

use crate::types::{Time, quotient};

/// A token bucket, which limits the work that a faulty or malicious peer can cause.
#[derive(Clone, Debug, Default)]
pub(crate) struct TokenBucket {
    used: u32,
    /// The time of the last refill. The next refill interval starts at this time.
    counted: Time,
}

impl TokenBucket {
    /// Takes a token from the bucket. Returns `false` if the bucket is empty. `most` is the
    /// capacity of the bucket, and `every` is the time to refill one token.
    pub(crate) fn take(&mut self, now: Time, most: u32, every: Duration) -> bool {
        assert!(!every.is_zero(), "the refill interval is not zero");
        let back = quotient(now.since(self.counted), every);
        let back = u32::try_from(back).unwrap_or(u32::MAX);
        self.counted =
            if back < self.used { self.counted + every.saturating_mul(back) } else { now };
        self.used = self.used.saturating_sub(back);
        if most <= self.used {
            return false;
        }
        self.used = self.used.saturating_add(1);
        assert!(self.used <= most, "the capacity is not exceeded");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_refilled_one_by_one() {
        let every = Duration::from_millis(100);
        let mut now = Time::ZERO;
        let mut token_bucket = TokenBucket::default();
        let taken = (0..10).filter(|_| token_bucket.take(now, 4, every)).count();
        assert_eq!(taken, 4);

        for _ in 0..5 {
            now = now + Duration::from_millis(50);
            assert!(!token_bucket.take(now, 4, every));
            now = now + Duration::from_millis(50);
            assert!(token_bucket.take(now, 4, every), "a partial interval still counts");
            assert!(!token_bucket.take(now, 4, every));
        }
        now = now + Duration::from_secs(60);
        let taken = (0..10).filter(|_| token_bucket.take(now, 4, every)).count();
        assert_eq!(taken, 4, "the capacity is not exceeded after a long pause");
    }
}
