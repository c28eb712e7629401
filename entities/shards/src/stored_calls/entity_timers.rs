//! The timers in the record of one entity.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroU64;
use core::time::Duration;

use ordu_core::internal::{Map, Random, millis};
use ordu_core::{Backoff, Blob, WallTime};
use serde::{Deserialize, Serialize};

/// The pause before a failed timer fires again. It doubles with each failure.
const BACKOFF: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(300) };

/// What a timer counts towards the size of its entity, beside its name and its message.
const TIMER_BYTES: usize = 32;

/// The named timers of an entity. They commit with its state. A clone is cheap, and a change takes
/// time in proportion to their number.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Timers(Arc<Vec<Timer>>);

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
struct Timer {
    name: String,
    due: WallTime,
    repeat: Repeat,
    message: Blob,
    /// Set while its turns fail. It is stored, so that failed timers take no memory.
    retry: Option<Retry>,
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
enum Repeat {
    Never,
    Every {
        millis: NonZeroU64,
    },
    /// Only the shell reads this rule.
    By(String),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
struct Retry {
    at: WallTime,
    failures: u32,
}

/// A timer that has fallen due.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Firing {
    /// The name of the timer.
    pub name: String,
    /// When it fell due.
    pub due: WallTime,
    /// The method and its arguments.
    pub message: Blob,
    /// How many periods it has skipped.
    pub missed_periods: u64,
    /// Its [rule](Timers::set_scheduled), by which the turn must set the timer again.
    pub schedule: Option<String>,
}

/// A timer as operators see it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct TimerView {
    /// Its name within the entity.
    pub name: String,
    /// When it falls due next.
    pub due: WallTime,
    /// The method and its arguments, which only the shell reads.
    pub message: Blob,
    /// Its period, if it has one.
    pub period: Option<Duration>,
    /// Its [rule](Timers::set_scheduled), if it has one.
    pub schedule: Option<String>,
    /// When it fires again, if its last turn has failed.
    pub retry_at: Option<WallTime>,
}

impl Timers {
    /// Runs `message` once at `due`. Replaces an earlier timer called `name`.
    pub fn set(&mut self, name: &str, due: WallTime, message: Blob) {
        self.insert(Timer { name: name.into(), due, repeat: Repeat::Never, message, retry: None });
    }

    /// Runs `message` once in every `period` from `now`. A period is at least 1 ms. If the timer
    /// exists with this period, it keeps its schedule.
    pub fn set_periodic(&mut self, name: &str, now: WallTime, period: Duration, message: Blob) {
        let millis = NonZeroU64::new(millis(period)).unwrap_or(NonZeroU64::MIN);
        let due = now.saturating_add(Duration::from_millis(millis.get()));
        self.set_repeating(name, due, Repeat::Every { millis }, message);
    }

    /// Runs `message` at `due`, and hands `schedule` to that turn. If the timer exists with this
    /// schedule, it keeps its time.
    pub fn set_scheduled(&mut self, name: &str, due: WallTime, schedule: String, message: Blob) {
        self.set_repeating(name, due, Repeat::By(schedule), message);
    }

    fn set_repeating(&mut self, name: &str, due: WallTime, repeat: Repeat, message: Blob) {
        match self.get_mut(name).filter(|timer| timer.repeat == repeat) {
            Some(timer) => timer.message = message,
            None => self.insert(Timer { name: name.into(), due, repeat, message, retry: None }),
        }
    }

    /// Removes the timer `name`, if it exists.
    pub fn cancel(&mut self, name: &str) {
        Arc::make_mut(&mut self.0).retain(|timer| timer.name != name);
    }

    /// Returns the due time and the name of each timer.
    pub fn iter(&self) -> impl Iterator<Item = (WallTime, &str)> {
        self.0.iter().map(|timer| (timer.due, timer.name.as_str()))
    }

    /// Returns all that is known about each timer.
    pub fn views(&self) -> Vec<TimerView> {
        let view = |timer: &Timer| TimerView {
            name: timer.name.clone(),
            due: timer.due,
            message: timer.message.clone(),
            period: match timer.repeat {
                Repeat::Every { millis } => Some(Duration::from_millis(millis.get())),
                Repeat::Never | Repeat::By(_) => None,
            },
            schedule: timer.schedule(),
            retry_at: timer.retry.map(|retry| retry.at),
        };
        self.0.iter().map(view).collect()
    }

    /// Sets a timer as [`views`](Self::views) has shown it, but without the pause of a failure.
    pub fn restore(&mut self, TimerView { name, due, message, period, schedule, .. }: TimerView) {
        let period =
            period.map(|period| NonZeroU64::new(millis(period)).unwrap_or(NonZeroU64::MIN));
        let repeat = schedule.map(Repeat::By).or(period.map(|millis| Repeat::Every { millis }));
        let repeat = repeat.unwrap_or(Repeat::Never);
        self.insert(Timer { name, due, repeat, message, retry: None });
    }

    /// Lets the timer `name` fire again at once if it has failed. Returns whether it has.
    pub fn end_pause(&mut self, name: &str) -> bool {
        self.get_mut(name).is_some_and(|timer| timer.retry.take().is_some())
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.0.iter().any(|timer| timer.retry.is_some())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|timer| TIMER_BYTES + timer.name.len() + timer.message.len()).sum()
    }

    /// Returns when the first timer fires.
    pub(crate) fn next_attempt(&self) -> Option<WallTime> {
        self.0.iter().map(Timer::next_attempt).min()
    }

    /// Removes the first timer, which must be due, or moves it to its next period.
    pub(crate) fn fire_first(&mut self, now: WallTime) -> Firing {
        let timer = self.first_mut().expect("a timer is due");
        assert!(timer.due <= now, "no timer fires early");
        let mut firing = Firing {
            name: timer.name.clone(),
            due: timer.due,
            message: timer.message.clone(),
            missed_periods: 0,
            schedule: timer.schedule(),
        };
        let Repeat::Every { millis: period } = timer.repeat else {
            self.cancel(&firing.name);
            return firing;
        };
        firing.missed_periods = now.as_millis().saturating_sub(timer.due.as_millis()) / period;
        let step = period.get().saturating_mul(firing.missed_periods.saturating_add(1));
        timer.due = timer.due.saturating_add(Duration::from_millis(step));
        timer.retry = None;
        firing
    }

    /// Lets the first timer fire again after a pause, and returns its name.
    pub(crate) fn postpone_first(&mut self, now: WallTime, random: &mut Random) -> String {
        let timer = self.first_mut().expect("a timer has failed");
        let failures = timer.retry.map_or(1, |last| last.failures.saturating_add(1));
        let at = now.saturating_add(BACKOFF.pause(failures, random));
        timer.retry = Some(Retry { at, failures });
        timer.name.clone()
    }

    /// Gives the timers that were due in `before` their times back.
    pub(crate) fn keep_due(&mut self, before: &Self, now: WallTime) {
        if self == before {
            return;
        }
        let due = before.0.iter().filter(|old| old.due <= now);
        let due: Map<&str, &Timer> = due.map(|old| (old.name.as_str(), old)).collect();
        for timer in Arc::make_mut(&mut self.0) {
            if let Some(old) = due.get(timer.name.as_str()) {
                timer.due = old.due;
                timer.retry = old.retry;
            }
        }
    }

    fn insert(&mut self, timer: Timer) {
        match self.get_mut(&timer.name) {
            Some(old) => *old = timer,
            None => Arc::make_mut(&mut self.0).push(timer),
        }
    }

    fn get_mut(&mut self, name: &str) -> Option<&mut Timer> {
        Arc::make_mut(&mut self.0).iter_mut().find(|timer| timer.name == name)
    }

    fn first_mut(&mut self) -> Option<&mut Timer> {
        Arc::make_mut(&mut self.0).iter_mut().min_by_key(|timer| timer.next_attempt())
    }
}

impl Timer {
    fn schedule(&self) -> Option<String> {
        if let Repeat::By(rule) = &self.repeat { Some(rule.clone()) } else { None }
    }

    fn next_attempt(&self) -> WallTime {
        self.retry.map_or(self.due, |retry| retry.at.max(self.due))
    }
}
