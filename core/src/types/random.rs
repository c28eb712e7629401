//! The seeded random number generator of a node. The generator is not cryptographically secure.

use core::time::Duration;

/// A deterministic generator of random numbers: xoshiro256++, seeded through SplitMix64.
///
/// Invariant: the state is never all zero, because an all-zero state produces only zeros.
///
/// Source: Blackman and Vigna, "Scrambled Linear Pseudorandom Number Generators", 2021. The
/// generator is implemented here because it is short, and because a seed must give the same
/// numbers in every release.
#[derive(Clone, Debug)]
pub struct Random([u64; 4]);

impl Random {
    /// Creates a generator. Generators with equal seeds return equal numbers.
    pub fn new(seed: u64) -> Self {
        let mut mixed = seed;
        let random = Self([(); 4].map(|()| split_mix(&mut mixed)));
        assert!(random.0 != [0; 4], "four steps of SplitMix64 give at most one zero");
        random
    }

    /// Returns the next number.
    pub fn draw(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.0;
        let result = a.wrapping_add(*d).rotate_left(23).wrapping_add(*a);

        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        result
    }

    /// Returns a number below `end`. The distribution is nearly uniform for `end` far below 2⁶⁴.
    ///
    /// # Panics
    ///
    /// Panics if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        assert!(end > 0, "the upper bound is not zero");
        (u128::from(self.draw()).wrapping_mul(end.into()) >> 64) as u64
    }

    /// Returns `duration` with random jitter of up to a quarter in either direction. Durations
    /// above 292,000 years are treated as 292,000 years.
    pub fn jittered(&mut self, duration: Duration) -> Duration {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).min(US_MAX);
        let more = self.below((us / 4).saturating_mul(2).saturating_add(1));
        Duration::from_micros(us.saturating_sub(us / 4).saturating_add(more))
    }
}

/// The longest duration to which jitter is added, in microseconds. Jitter adds at most 25 %, so the
/// result still fits into 64 bits.
const US_MAX: u64 = u64::MAX / 2;

/// Performs one step of SplitMix64. Different states give different results, so consecutive results
/// differ.
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected numbers come from the reference implementations.
    #[test]
    fn generators_match_the_reference_implementations() {
        let mut random = Random([1, 2, 3, 4]);
        let numbers = [(); 4].map(|()| random.draw());
        assert_eq!(numbers, [41_943_041, 58_720_359, 3_588_806_011_781_223, 3_591_011_842_654_386]);

        let mut state = 1_234_567;
        assert_eq!(split_mix(&mut state), 6_457_827_717_110_365_317);
        assert_eq!(split_mix(&mut state), 3_203_168_211_198_807_973);
    }

    #[test]
    fn jitter_applies_to_the_longest_durations() {
        let mut random = Random::new(7);
        for duration in [Duration::MAX, Duration::from_micros(u64::MAX)] {
            let us = random.jittered(duration).as_micros();
            assert!(u128::from(US_MAX / 2) < us, "{us}");
        }
    }

    #[test]
    fn jitter_stays_within_a_quarter() {
        let mut random = Random::new(7);
        for _ in 0..1_000 {
            let us = random.jittered(Duration::from_micros(1_000)).as_micros();
            assert!((750..=1_250).contains(&us), "{us}");
        }
    }
}
