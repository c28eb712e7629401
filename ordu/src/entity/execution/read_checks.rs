//! Chooses the calls of `&self` methods after which an entity checks that its state is unchanged.
//!
//! Such a method can change an atomic or a mutex in the state, and nothing would store that. The
//! check costs two encodings of the state, which is too much for each read in production. But the
//! mistake is in the code, so it usually shows in the first calls of the method.

use std::sync::atomic::{AtomicU8, Ordering};

/// How many calls of each method a node checks at first.
const FIRST_CALLS: u8 = 32;

/// One in so many later calls is checked.
const SAMPLE_INTERVAL: u64 = 1_024;

/// The number of remaining checks of a method that has changed its state.
const ALWAYS: u8 = u8::MAX;

/// For each method of a kind, how many of its next calls are checked in any case.
pub(crate) struct ReadChecks(Vec<AtomicU8>);

impl ReadChecks {
    /// A debug build checks all calls, so that a test also finds a change that is rare.
    pub(crate) fn new(methods: usize) -> Self {
        Self::starting_at(methods, if cfg!(debug_assertions) { ALWAYS } else { FIRST_CALLS })
    }

    fn starting_at(methods: usize, remaining: u8) -> Self {
        Self((0..methods).map(|_| AtomicU8::new(remaining)).collect())
    }

    /// Returns whether to check this call of `method`. `random` must differ between calls.
    #[inline]
    pub(super) fn is_due(&self, method: usize, random: u64) -> bool {
        let count_down = |remaining: u8| remaining.checked_sub(u8::from(remaining != ALWAYS));
        self.0[method].try_update(Ordering::Relaxed, Ordering::Relaxed, count_down).is_ok()
            || random.is_multiple_of(SAMPLE_INTERVAL)
    }

    /// Makes all later calls of `method` fail alike, instead of one in a thousand.
    pub(super) fn check_always(&self, method: usize) {
        self.0[method].store(ALWAYS, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_calls_a_sample_and_all_calls_of_a_faulty_method_are_checked() {
        let checks = ReadChecks::starting_at(2, FIRST_CALLS);
        let checked = |method| (1..=2_048).filter(|random| checks.is_due(method, *random)).count();
        assert_eq!(checked(0), 32 + 2);
        assert_eq!(checked(0), 2);
        checks.check_always(0);
        assert_eq!(checked(0), 2_048);
        assert_eq!(checked(1), 32 + 2);
    }
}
