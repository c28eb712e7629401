//! Decides which carried timers give way to a timer that the next process sets.
//!
//! A start runs again after each move. If it sets a timer, and that of the previous start arrives
//! with the state, the child must not end up with both.

use std::time::Duration;

use ordu_core::Time;
use ordu_core::internal::{Map, hash64_seeded};

use crate::encoding::message::Message;
use crate::instance::delivery::TimerId;
use crate::instance::timers::Timer;

/// What a carried timer can have in common with one that replaces it.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Likeness {
    /// The same target, method and arguments, and neither repeats. So a poller does not replace a
    /// retry of its method, nor does a first poll replace the poller.
    Call(u64),
    /// The same call, and both repeat. Nobody wants that twice, whoever has set it.
    RepeatedCall(u64),
    /// The same target and method, and a start has set both. The arguments may be a deadline or a
    /// counter. A timer for another method stays, because only the first start may have set it.
    MethodOfStart(u64),
    /// A start has set both, and both repeat. Otherwise a release could never replace a poller by
    /// one with another method.
    RepeatedOfStart,
}

/// An index of the timers that a process has got from its predecessor.
#[derive(Default)]
pub(super) struct Carried {
    by_likeness: Map<Likeness, Vec<TimerId>>,
    /// When each repeated call is due next, by its hash and its period.
    rhythms: Map<(u64, Duration), Time>,
}

impl Carried {
    pub(super) fn insert(&mut self, id: TimerId, timer: &Timer) {
        let call = timer.call_hash();
        for likeness in timer.likenesses(call) {
            self.by_likeness.get_or_default(likeness).push(id);
        }
        if let Some(period) = timer.period {
            self.rhythms.insert((call, period), timer.due);
        }
    }

    /// Returns the timers that `new` replaces, some of which may have ended. If it repeats one of
    /// them, it takes over its rhythm. Otherwise daily deploys would keep a weekly timer from
    /// firing.
    pub(super) fn replace_by(&mut self, new: &mut Timer, is_starting: bool) -> Vec<TimerId> {
        if self.by_likeness.is_empty() || !is_starting && new.period.is_none() {
            return Vec::new();
        }
        let call = new.call_hash();
        if let Some(due) = new.period.and_then(|period| self.rhythms.remove(&(call, period))) {
            new.due = due;
        }
        let likenesses = match is_starting {
            true => Vec::from_iter(new.likenesses(call)),
            false => vec![Likeness::RepeatedCall(call)],
        };
        likenesses
            .iter()
            .filter_map(|likeness| self.by_likeness.remove(likeness))
            .flatten()
            .collect()
    }
}

impl Timer {
    fn likenesses(&self, call: u64) -> impl Iterator<Item = Likeness> {
        let repeats = self.period.is_some();
        let likenesses = [
            Some(if repeats { Likeness::RepeatedCall(call) } else { Likeness::Call(call) }),
            self.is_of_start.then(|| Likeness::MethodOfStart(self.method_hash())),
            (self.is_of_start && repeats).then_some(Likeness::RepeatedOfStart),
        ];
        likenesses.into_iter().flatten()
    }

    fn call_hash(&self) -> u64 {
        hash64_seeded(&self.message, self.receiver())
    }

    /// Identifies the target and the method.
    pub(super) fn method_hash(&self) -> u64 {
        hash64_seeded(Message::Encoded(self.message.clone()).method().as_bytes(), self.receiver())
    }

    fn receiver(&self) -> u64 {
        self.target.as_ref().map_or(0, |target| target.receiver.0)
    }
}
