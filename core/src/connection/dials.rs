//! Retries each dial, with exponential backoff and jitter, until it has led to a session.

use alloc::vec::Vec;
use core::time::Duration;

use crate::types::{Address, Backoff, Map, Random, Time};

const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(2) };

/// The backoff of one dial.
pub struct Redial {
    random: Random,
    failures: u32,
}

impl Redial {
    pub fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), failures: 0 }
    }

    /// Records a failed attempt, and returns the time of the next one.
    pub fn retry_at(&mut self, now: Time) -> Time {
        self.failures = self.failures.saturating_add(1);
        now + BACKOFF.delay(self.failures, &mut self.random)
    }
}

/// The addresses at which the node wants a session.
#[derive(Default)]
pub(super) struct Dials {
    dials: Map<Address, Dial>,
}

struct Dial {
    /// The time of the next attempt; `None` during an attempt and its handshake.
    next: Option<Time>,
    redial: Redial,
}

impl Dials {
    pub(super) fn begin(&mut self, now: Time, address: Address, seed: u64) {
        let dial = || Dial { next: Some(now), redial: Redial::new(seed) };
        self.dials.get_or_insert_with(address, dial);
    }

    pub(super) fn end(&mut self, address: &Address) {
        self.dials.remove(address);
    }

    /// Schedules the next attempt, because the last one has led to no session.
    pub(super) fn retry(&mut self, now: Time, address: &Address) {
        if let Some(dial) = self.dials.get_mut(address).filter(|dial| dial.next.is_none()) {
            dial.next = Some(dial.redial.retry_at(now));
        }
    }

    /// Begins the attempts that are due, and returns their addresses.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<Address> {
        let due = self.dials.iter_mut().filter_map(|(address, dial)| {
            dial.next.take_if(|next| *next <= now).map(|_| address.clone())
        });
        due.collect()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.dials.values().filter_map(|dial| dial.next).min()
    }
}
