//! The human-readable report of a failed run.

use std::fmt;

use crate::base::seeds::replay_command;
use crate::base::verdict::Violation;
use crate::kit::history::{History, after_ms, line};
use crate::kit::replay::Shortcut;
use crate::kit::{story, timeline};
use crate::plan::Plan;
use crate::plan::shrink::FailedRun;

/// A report shows this many steps of a schedule, and as many lines from each end of a shell's log.
const LINES_SHOWN: usize = 30;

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
    timeline: Option<String>,
}

impl Counterexample {
    /// `drawn` is the original plan, and `failure` is the run to report, which may have been
    /// shrunk.
    pub(crate) fn of_log(drawn: &Plan, failure: FailedRun<Vec<String>>) -> Self {
        let FailedRun { plan, violation, record: mut story } = failure;
        if let skipped @ 1.. = story.len().saturating_sub(2 * LINES_SHOWN) {
            let note = format!("{:13}{skipped} more events", "");
            story.splice(LINES_SHOWN..LINES_SHOWN + skipped, [note]);
        }
        Self::new(drawn, plan, violation, story)
    }

    /// Like [`of_log`](Self::of_log). `shortcut` leads from `drawn` to the plan of `failure`.
    pub(super) fn of_history(
        drawn: &Plan,
        failure: FailedRun<History>,
        shortcut: Option<&Shortcut>,
    ) -> Self {
        let FailedRun { plan, violation, record: history } = failure;
        let title = format!("{} fails on seed {}", violation.promise, drawn.seed);
        let timeline = Some(timeline::draw(&title, &plan, &history, Some(&violation)));
        let story = story::tell(&history, &violation);
        let mut report = Self { timeline, ..Self::new(drawn, plan, violation, story) };
        if let Some(shortcut) = shortcut {
            report.replay = replay_command(format_args!("{}/{shortcut}", drawn.seed));
        }
        report
    }

    fn new(drawn: &Plan, plan: Plan, violation: Violation, story: Vec<String>) -> Self {
        let (seed, steps_before) = (drawn.seed, drawn.steps.len());
        let replay = replay_command(seed);
        Self { seed, steps_before, violation, plan, story, replay, timeline: None }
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

    /// Returns the [timeline](crate::Simulation::timeline) of the shortest run as an SVG document,
    /// or `None` for the simulation of a [shell](crate::embedding).
    pub fn timeline(&self) -> Option<&str> {
        self.timeline.as_deref()
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, steps_before, violation, plan, story, replay, .. } = self;
        writeln!(f, "{} fails on seed {seed}: {}\n", violation.promise, violation.reason)?;
        let steps = plan.steps.len();
        let hosts = Vec::from_iter(plan.hosts().map(String::from)).join(", ");
        if steps < *steps_before {
            writeln!(
                f,
                "The shortest schedule found has {steps} of {steps_before} steps, on {hosts}:"
            )?;
        } else if 0 < steps {
            writeln!(f, "The schedule has {steps} steps, on {hosts}:")?;
        }
        for step in plan.steps.iter().take(LINES_SHOWN) {
            writeln!(f, "{}", line(after_ms(step.at_ms), &step.action))?;
        }
        if LINES_SHOWN < steps {
            writeln!(f, "{:13}and {} more", "", steps - LINES_SHOWN)?;
        }
        // A script without clients and random faults has no schedule.
        if 0 < *steps_before {
            writeln!(f)?;
        }
        if !story.is_empty() {
            writeln!(f, "The events that led to the failure:")?;
        }
        story.iter().try_for_each(|event| writeln!(f, "{event}"))?;
        write!(f, "\nreplay with: {replay}")
    }
}

impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Counterexample {}
