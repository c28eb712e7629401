//! Repeats each dial of a node until it has led to a session.

use alloc::vec::Vec;
use core::time::Duration;

use crate::types::{Address, Backoff, Map, NodeId, Random, Time};

/// The pause after the first attempt. Each further attempt doubles it.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The addresses at which the node wants a session.
#[derive(Debug)]
pub(super) struct Dials {
    dials: Map<Address, Dial>,
    backoff: Backoff,
    random: Random,
}

#[derive(Debug)]
struct Dial {
    /// The time of the next attempt; `None` during an attempt and its handshake.
    next: Option<Time>,
    failures: u32,
    /// The node that has last answered at this address.
    peer: Option<NodeId>,
}

impl Dials {
    pub(super) const fn new(pause_max: Duration, random: Random) -> Self {
        Self { dials: Map::new(), backoff: Backoff { min: PAUSE_MIN, max: pause_max }, random }
    }

    pub(super) fn begin(&mut self, now: Time, address: Address) {
        let dial = || Dial { next: Some(now), failures: 0, peer: None };
        self.dials.get_or_insert_with(address, dial);
    }

    pub(super) fn end(&mut self, address: &Address) {
        self.dials.remove(address);
    }

    pub(super) fn set_peer(&mut self, address: &Address, peer: &NodeId) {
        if let Some(dial) = self.dials.get_mut(address) {
            dial.peer = Some(peer.clone());
        }
    }

    /// Ends the dials that lead to `peer`, which now has a session.
    pub(super) fn end_all_of(&mut self, peer: &NodeId) {
        self.dials.retain(|_, dial| dial.peer.as_ref() != Some(peer));
    }

    /// Schedules the next attempt, because the last one has led to no session.
    pub(super) fn retry(&mut self, now: Time, address: &Address) {
        if let Some(dial) = self.dials.get_mut(address).filter(|dial| dial.next.is_none()) {
            dial.failures = dial.failures.saturating_add(1);
            dial.next = Some(now + self.backoff.pause(dial.failures, &mut self.random));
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
