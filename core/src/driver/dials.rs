//! Repeats each dial of a node until it has led to a session.

use alloc::vec::Vec;
use core::time::Duration;

use crate::types::{Address, Map, NodeId, Random, Time};

/// The pause after the first attempt. Each further attempt doubles it.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The addresses at which the node wants a session.
#[derive(Debug)]
pub(super) struct Dials {
    dials: Map<Address, Dial>,
    pause_max: Duration,
    random: Random,
}

#[derive(Debug)]
struct Dial {
    /// The time of the next attempt; `None` during an attempt and its handshake.
    next: Option<Time>,
    pause: Duration,
    /// The node that has last answered at this address.
    peer: Option<NodeId>,
}

impl Dials {
    pub(super) const fn new(pause_max: Duration, random: Random) -> Self {
        Self { dials: Map::new(), pause_max, random }
    }

    pub(super) fn begin(&mut self, now: Time, address: Address) {
        let dial = || Dial { next: Some(now), pause: PAUSE_MIN, peer: None };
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
            dial.next = Some(now + self.random.jittered(dial.pause));
            dial.pause = dial.pause.saturating_mul(2).min(self.pause_max);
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
