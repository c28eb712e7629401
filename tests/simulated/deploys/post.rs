//! Which one-way messages and timers were sent and set in a run, and which have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::harness::now;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Letter {
    /// The number of the sender, and the name of the receiver.
    way: (usize, String),
    /// Counts the letters on that way, from 1.
    number: u64,
}

#[derive(Default)]
struct Counts {
    sent: u64,
    read: u64,
}

#[derive(Default)]
pub(super) struct Post {
    senders: usize,
    ways: BTreeMap<(usize, String), Counts>,
    timers: usize,
    pending_timers: BTreeSet<usize>,
    last_ticks: BTreeMap<usize, Duration>,
}

impl Post {
    pub(super) fn add_sender(&mut self) -> usize {
        self.senders += 1;
        self.senders
    }

    pub(super) fn next_letter(&mut self, sender: usize, to: &str) -> Letter {
        let way = (sender, to.to_owned());
        Letter { number: self.ways.entry(way.clone()).or_default().sent + 1, way }
    }

    /// Records that the send of `letter` has returned `Ok`.
    pub(super) fn confirm(&mut self, letter: &Letter) {
        self.ways.entry(letter.way.clone()).or_default().sent = letter.number;
    }

    /// Returns whether `letter` directly follows the last one on its way.
    pub(super) fn read(&mut self, letter: &Letter) -> bool {
        let counts = self.ways.entry(letter.way.clone()).or_default();
        std::mem::replace(&mut counts.read, letter.number) + 1 == letter.number
    }

    pub(super) fn set_timer(&mut self) -> usize {
        self.timers += 1;
        self.pending_timers.insert(self.timers);
        self.timers
    }

    /// Returns whether the timer fires for the first time.
    pub(super) fn fire_timer(&mut self, timer: usize) -> bool {
        self.pending_timers.remove(&timer)
    }

    /// Returns whether `period` has passed since the last tick of `sender`.
    pub(super) fn tick(&mut self, sender: usize, period: Duration) -> bool {
        self.last_ticks.insert(sender, now()).is_none_or(|last| last + period <= now())
    }

    /// Describes a letter that has not arrived, or a timer that has not fired.
    pub(super) fn missing(&self) -> Option<String> {
        let letter = self.ways.iter().find(|(_, counts)| counts.read < counts.sent);
        let letter = letter.map(|(way, counts)| format!("letter {} on {way:?}", counts.sent));
        letter.or_else(|| self.pending_timers.first().map(|timer| format!("timer {timer}")))
    }
}
