//! The human-readable report of a failed run.

use std::fmt;

use crate::base::seeds::replay_command;
use crate::base::verdict::Violation;
use crate::kit::diagram::Diagram;
use crate::kit::history::{History, after_ms, line};
use crate::kit::story::{self, Event};
use crate::plan::Plan;
use crate::plan::shrink::FailedRun;

/// A report shows this many events from the start of a run, and as many from the end.
const EVENTS_SHOWN: usize = 30;

/// The shortest run found that fails a simulation. `Display` and `Debug` print the whole report.
#[derive(Clone)]
pub struct Counterexample {
    seed: u64,
    steps_before: usize,
    violation: Violation,
    plan: Plan,
    story: Vec<String>,
    replay: String,
    /// `None` for a shell, which has only a log.
    events: Option<Vec<Event>>,
}

impl Counterexample {
    /// `drawn` is the original plan, and `failure` is the run to report, which may have been
    /// shrunk.
    pub(crate) fn of_log(drawn: &Plan, failure: FailedRun<Vec<String>>) -> Self {
        Self {
            seed: drawn.seed,
            steps_before: drawn.steps.len(),
            violation: failure.violation,
            plan: failure.plan,
            story: failure.record,
            replay: replay_command(drawn.seed),
            events: None,
        }
    }

    pub(super) fn of_history(drawn: &Plan, failure: FailedRun<History>) -> Self {
        let FailedRun { plan, violation, record } = failure;
        let events = story::events(&record);
        let record = events.iter().map(Event::to_string).collect();
        Self { events: Some(events), ..Self::of_log(drawn, FailedRun { plan, violation, record }) }
    }

    /// Returns the seed that has failed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the violation in the shortest run. Its `promise` is the failed expectation's label.
    pub fn violation(&self) -> &Violation {
        &self.violation
    }

    /// Returns the faults and the starts of clients in the shortest run.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns a self-contained HTML page with a sequence diagram of the shortest run, or `None`
    /// for the simulation of a [shell](crate::embedding).
    pub fn diagram(&self) -> Option<String> {
        let title = format!("{} fails on seed {}", self.violation.promise, self.seed);
        let explanation = format!("{}\n\nreplay with: {}", self.violation.reason, self.replay);
        Some(Diagram::new(&title, &explanation, self.events.as_ref()?).to_string())
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, steps_before, violation, plan, story, replay, .. } = self;
        writeln!(f, "{} fails on seed {seed}: {}\n", violation.promise, violation.reason)?;
        let steps = plan.steps.len();
        let hosts = Vec::from_iter(plan.hosts().map(String::from)).join(", ");
        if steps == *steps_before {
            writeln!(f, "The schedule has {steps} steps, on {hosts}:")?;
        } else {
            writeln!(
                f,
                "The shortest schedule found has {steps} of {steps_before} steps, on {hosts}:"
            )?;
        }
        let skipped = plan.steps.len().saturating_sub(EVENTS_SHOWN);
        for step in &plan.steps[..steps - skipped] {
            writeln!(f, "{}", line(after_ms(step.at_ms), &step.action))?;
        }
        if 0 < skipped {
            writeln!(f, "{:13}and {skipped} more", "")?;
        }
        writeln!(f, "\nThe events of that run:")?;
        let (first, skipped, last) = story::ends(story, EVENTS_SHOWN);
        first.iter().try_for_each(|event| writeln!(f, "{event}"))?;
        if 0 < skipped {
            writeln!(f, "{:13}{skipped} more events", "")?;
        }
        last.iter().try_for_each(|event| writeln!(f, "{event}"))?;
        write!(f, "\nreplay with: {replay}")
    }
}

impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Counterexample {}
