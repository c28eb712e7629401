//! A failed run, as a person reads it.

use std::fmt;

use crate::base::seeds::replay_command;
use crate::base::verdict::Violation;
use crate::kit::history::{after_ms, line};
use crate::plan::Plan;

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
    /// Whether `--open` shows the run.
    has_page: bool,
}

impl Counterexample {
    /// `plan` is what has remained of `drawn`, and `story` what happens in it.
    pub(crate) fn new(drawn: &Plan, plan: Plan, violation: Violation, story: Vec<String>) -> Self {
        let seed = drawn.seed;
        let steps_before = drawn.steps.len();
        Self {
            seed,
            steps_before,
            violation,
            plan,
            story,
            replay: replay_command(seed),
            has_page: true,
        }
    }

    pub(crate) fn without_page(self) -> Self {
        Self { has_page: false, ..self }
    }

    /// Returns the seed that has failed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns what fails in the shortest run. Its promise is the label of the expectation.
    pub fn violation(&self) -> &Violation {
        &self.violation
    }

    /// Returns the faults and the starts of clients in the shortest run.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, steps_before, violation, plan, story, replay, has_page } = self;
        writeln!(f, "{} fails on seed {seed}: {}\n", violation.promise, violation.reason)?;
        let steps = plan.steps.len();
        let hosts = Vec::from_iter(plan.hosts().map(String::from)).join(", ");
        writeln!(
            f,
            "The shortest schedule found has {steps} of {steps_before} steps, on {hosts}:"
        )?;
        let skipped = plan.steps.len().saturating_sub(EVENTS_SHOWN);
        for step in &plan.steps[..steps - skipped] {
            writeln!(f, "{}", line(after_ms(step.at_ms), &step.action))?;
        }
        if 0 < skipped {
            writeln!(f, "{:13}and {skipped} more", "")?;
        }
        writeln!(f, "\nThe last events of that run:")?;
        for event in &story[story.len().saturating_sub(EVENTS_SHOWN)..] {
            writeln!(f, "{event}")?;
        }
        write!(f, "\nreplay with: {replay}")?;
        if *has_page {
            write!(f, "\nsee it in a browser: {replay} -- -- --open")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Counterexample {}
