//! Runs the plan of each seed until one fails, and makes a counterexample of that one.

use ordu_core::Time;

use crate::base::seeds::{SEED_VARIABLE, seeds, selected_seed};
use crate::base::verdict::{Class, Violation};
use crate::kit::counterexample::Counterexample;
use crate::kit::expectation::{Expectation, deterministic};
use crate::kit::history::History;
use crate::kit::logs::Logging;
use crate::kit::replay::Shortcut;
use crate::kit::runner::{Runner, Trial};
use crate::kit::summary::Summary;
use crate::kit::{story, timeline};
use crate::plan::Plan;
use crate::plan::shrink::FailedRun;
use crate::shell::simulation::first_difference;

/// The number of seeds that run twice under stress.
const STRESS_REPEATS: usize = 20;

pub(super) struct Search<'a> {
    pub(super) runner: Runner<'a>,
    /// The usual length of a plan.
    pub(super) duration_ms: u64,
    pub(super) shrinks: bool,
    /// Whether to draw the first run even if it passes.
    pub(super) draws_first: bool,
    /// Learns of the seed that fails.
    pub(super) before_shrinking: &'a dyn Fn(u64, &Violation),
}

#[derive(Default)]
pub(super) struct Passed {
    pub(super) summary: Summary,
    /// The first seed, and the picture of its run.
    pub(super) first_timeline: Option<(u64, String)>,
}

impl Search<'_> {
    #[track_caller]
    pub(super) fn run(
        &self,
        count: u64,
        draw: &dyn Fn(u64) -> Plan,
    ) -> Result<Passed, Box<Counterexample>> {
        let mut passed = Passed::default();
        if let Some((seed, shortcut)) = selected_seed() {
            let drawn = draw(seed);
            let trial = self.replay(&drawn, shortcut.as_deref())?;
            self.count(&mut passed, &drawn, &trial);
            return Ok(passed);
        }
        let repeats = if self.runner.program.has_stress { STRESS_REPEATS } else { 1 };
        for seed in seeds(count) {
            let plan = draw(seed);
            let trial = self.runner.run(&plan, Logging::Usual);
            if trial.violation.is_some() || passed.summary.runs() < repeats {
                self.repeat(&plan, &trial)?;
            }
            if let Some(violation) = trial.violation {
                let failure = FailedRun { plan: plan.clone(), violation, record: trial.history };
                let (failure, shortcut) = self.shrink(failure);
                return Err(Box::new(Counterexample::of_history(
                    &plan,
                    failure,
                    shortcut.as_ref(),
                )));
            }
            self.count(&mut passed, &plan, &trial);
            let Passed { summary, .. } = passed;
            let is_idle = summary.answered() == 0 && self.runner.script.is_none();
            if is_idle && summary.runs() == seeds(count).count() {
                let lines = Vec::from_iter(story_lines(&trial).into_iter().take(10)).join("\n");
                panic!("no call was answered, so nothing was tested. The last run began:\n{lines}");
            }
        }
        Ok(passed)
    }

    fn count(&self, passed: &mut Passed, plan: &Plan, trial: &Trial) {
        if self.draws_first && passed.summary.runs() == 0 {
            let title = format!("Seed {} passes", plan.seed);
            passed.first_timeline =
                Some((plan.seed, timeline::draw(&title, plan, &trial.history, None)));
        }
        passed.summary.add(trial);
    }

    /// Runs the shortest schedule of a seed once, with its log. Without the text of a `shortcut`,
    /// it first has to search for that schedule again.
    #[track_caller]
    fn replay(&self, drawn: &Plan, shortcut: Option<&str>) -> Result<Trial, Box<Counterexample>> {
        let shortcut = match shortcut {
            Some(text) => Some(text.parse::<Shortcut>().unwrap_or_else(|()| {
                panic!("{SEED_VARIABLE} ends in {text:?}; copy it from the report, or give only the seed")
            })),
            None if self.can_shrink(drawn) => {
                let failure = self.runner.run(drawn, Logging::Muted).into_failure(drawn.clone());
                failure.and_then(|failure| self.shrink(failure).1)
            }
            None => None,
        };
        let shrunk = shortcut.as_ref().map(|it| it.follow(drawn.clone(), self.duration_ms));
        let plan = shrunk.unwrap_or_else(|| drawn.clone());
        let trial = self.runner.run(&plan, Logging::Timed);
        let Some(violation) = trial.violation else {
            return self.repeat(&plan, &trial).map(|()| trial);
        };
        let failure = FailedRun { plan, violation, record: trial.history };
        Err(Box::new(Counterexample::of_history(drawn, failure, shortcut.as_ref())))
    }

    fn can_shrink(&self, plan: &Plan) -> bool {
        self.shrinks && !plan.steps.is_empty()
    }

    fn shrink(&self, failure: FailedRun<History>) -> (FailedRun<History>, Option<Shortcut>) {
        if !self.can_shrink(&failure.plan) {
            return (failure, None);
        }
        (self.before_shrinking)(failure.plan.seed, &failure.violation);
        let hosts = failure.plan.setup.hosts;
        let attempt = |plan: Plan| {
            // A script counts on its machines.
            let is_possible = self.runner.script.is_none() || plan.setup.hosts == hosts;
            is_possible.then(|| self.runner.run(&plan, Logging::Muted))?.into_failure(plan)
        };
        let (shortest, shortcut) = Shortcut::search(failure, self.duration_ms, &attempt);
        (shortest, Some(shortcut))
    }

    /// Runs `plan` again, and fails if anything differs.
    fn repeat(&self, plan: &Plan, first: &Trial) -> Result<(), Box<Counterexample>> {
        if !self.runner.program.expectations.iter().any(Expectation::needs_second_run) {
            return Ok(());
        }
        let second = self.runner.run(plan, Logging::Muted);
        let views: [fn(&Trial) -> Vec<String>; 3] =
            [story_lines, |trial| trial.history.writes().collect(), |trial| trial.log.written()];
        let found = views.iter().find_map(|view| first_difference(&view(first), &view(&second)));
        let Some((a, b)) = found else { return Ok(()) };
        let reason = format!(
            "two runs of this seed differ, first at:\n  first run:  {a}\n  second run: {b}\n\
             A process or a client depends on something outside the simulation, such as a static, \
             a file or `rand` before 0.9. Or a `select!` lacks `biased;`, or a `watch` channel \
             has several receivers: build the tests with `--cfg tokio_unstable`, which seeds \
             both. To accept runs that a seed cannot reproduce, add `.without(deterministic())`."
        );
        let violation =
            Violation::new(Class::NonDeterminism, deterministic().label(), reason, Time::ZERO);
        let failure = FailedRun { plan: plan.clone(), violation, record: second.history };
        Err(Box::new(Counterexample::of_history(plan, failure, None)))
    }
}

fn story_lines(trial: &Trial) -> Vec<String> {
    story::events(&trial.history).iter().map(ToString::to_string).collect()
}
