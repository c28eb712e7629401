//! Judges a history by running the same code again, outside the cluster.

pub(super) mod backoff;
pub(super) mod effects;
pub(super) mod linearizable;
pub(super) mod merges;
pub(super) mod once;
mod replica;

use std::sync::atomic::AtomicUsize;

use madsim::time::TimeHandle;
use ordu_core::Time;

use crate::base::verdict::Class;
use crate::kit::history::{EntityId, History, Tick, TurnRecord};
use crate::kit::logs;
use crate::kit::release::Release;
use crate::shell::Log;
use crate::shell::simulation::simulate_quietly;
use crate::shell::tokio_bridge::idle_tokio;

/// A history, and the code that has made it.
#[derive(Clone, Copy)]
pub(super) struct Case<'a> {
    pub(super) history: &'a History,
    pub(super) releases: &'a [Release],
    /// Counts the merges that cannot be replayed, which can also happen with correct code.
    pub(super) unjudged_merges: &'a AtomicUsize,
    /// Counts the entities with a turn that cannot be replayed.
    pub(super) unjudged_entities: &'a AtomicUsize,
    pub(super) exceptions: &'a Exceptions,
    pub(super) seed: u64,
    /// The time of the plan at which the run has ended.
    pub(super) end: Time,
}

/// What a user has told a check to leave out.
#[derive(Clone, Default)]
pub(super) struct Exceptions {
    pub(super) kinds: Vec<&'static str>,
    /// The beginnings of the descriptions of effects that may repeat.
    pub(super) effects: Vec<String>,
}

impl Exceptions {
    fn allows(&self, effect: &str) -> bool {
        self.effects.iter().any(|allowed| effect.starts_with(allowed))
    }
}

impl<'a> Case<'a> {
    /// Returns the turns of each entity that the check covers.
    fn entities(self) -> impl Iterator<Item = (&'a EntityId, Vec<&'a TurnRecord>)> {
        let entities = self.history.entities().into_iter();
        entities.filter(move |((kind, _), _)| !self.exceptions.kinds.contains(&kind.as_str()))
    }

    /// Runs `work` in a *rehearsal*: a separate simulation in which no task runs and no timer
    /// fires. `variant` is added to the seed, so variant 0 starts at the original run's date.
    fn rehearse<T: Send>(
        self,
        variant: u64,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, Finding> {
        let body = async || {
            let _muted = logs::mute();
            let tokio = idle_tokio();
            let _entered = tokio.enter();
            work()
        };
        simulate_quietly(self.seed.wrapping_add(variant), &Log::default(), body).map_err(|reason| {
            Finding { class: Class::Panic, at: Tick { order: 0, at: self.end }, reason }
        })
    }

    /// Advances the clocks of a rehearsal to a time of the plan.
    fn advance_to(self, at: Time) {
        let elapsed = self.history.zero.since(Time::ZERO) + at.since(Time::ZERO);
        madsim::time::advance(elapsed.saturating_sub(TimeHandle::current().elapsed()));
    }
}

/// What is wrong in a history.
pub(super) struct Finding {
    pub(super) class: Class,
    pub(super) at: Tick,
    pub(super) reason: String,
}

impl Finding {
    /// Builds a finding from a headline, the events that prove it, and advice for the user.
    fn new(at: Tick, claim: &str, lines: impl IntoIterator<Item = String>, advice: &str) -> Self {
        let lines = String::from_iter(lines.into_iter().map(|line| line + "\n"));
        Self { class: Class::Safety, at, reason: format!("{claim}\n{lines}{advice}") }
    }
}
