//! Runs the plan of each seed until one fails, and makes a counterexample of that one.

use std::collections::BTreeSet;

use ordu_core::Time;

use crate::base::seeds::{SEED_VARIABLE, seeds, selected_seed};
use crate::base::verdict::{Class, Violation};
use crate::kit::counterexample::Counterexample;
use crate::kit::expectation::{Expectation, deterministic};
use crate::kit::history::History;
use crate::kit::history::traffic::ConnectionRecord;
use crate::kit::logs::Logging;
use crate::kit::replay::Shortcut;
use crate::kit::runner::{Runner, Trial, Unplanned};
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
    /// Draws the plan of a seed, with faults for the fakes of these names.
    pub(super) draw: &'a dyn Fn(u64, &BTreeSet<String>) -> Plan,
    /// Whether those names make a difference.
    pub(super) has_faults_for_fakes: bool,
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
    pub(super) fn run(&self, count: u64) -> Result<Passed, Box<Counterexample>> {
        let mut passed = Passed::default();
        if let Some((seed, shortcut)) = selected_seed() {
            let (drawn, trial) = self.replay(seed, shortcut.as_deref())?;
            self.count(&mut passed, &drawn, &trial);
            return Ok(passed);
        }
        let repeats = if self.runner.program.has_stress { STRESS_REPEATS } else { 1 };
        let mut boot_fakes = BTreeSet::new();
        let mut has_traffic = false;
        for seed in seeds(count) {
            let (plan, mut trial) = self.first_run((seed, None), &mut boot_fakes, Logging::Usual);
            if trial.violation.is_some() || passed.summary.runs() < repeats {
                trial = self.repeat(&plan, trial)?;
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
            let is_served = |it: &ConnectionRecord| it.last_bytes.is_some();
            has_traffic |= trial.history.traffic.connections.iter().any(is_served);
            let is_idle = summary.answered() == 0 && !has_traffic && self.runner.script.is_none();
            if is_idle && summary.runs() == seeds(count).count() {
                let lines = Vec::from_iter(story_lines(&trial).into_iter().take(10)).join("\n");
                panic!("no call was answered, so nothing was tested. The last run began:\n{lines}");
            }
        }
        Ok(passed)
    }

    /// Draws the plan of `seed`, and runs it, or what `shortcut` makes of it. Returns the drawn
    /// one.
    ///
    /// Only a run shows which fakes a program has, so a new one starts the seed over. Later seeds
    /// remember only the `boot_fakes`, because each seed must replay alone.
    fn first_run(
        &self,
        (seed, shortcut): (u64, Option<&Shortcut>),
        boot_fakes: &mut BTreeSet<String>,
        logging: Logging,
    ) -> (Plan, Trial) {
        let mut fakes = boot_fakes.clone();
        loop {
            let drawn = (self.draw)(seed, &fakes);
            let plan = self.follow(shortcut, &drawn);
            let result = match self.has_faults_for_fakes {
                true => self.runner.run_for(&fakes, &plan, logging),
                false => Ok(self.runner.run(&plan, logging)),
            };
            match result {
                Ok(trial) => return (drawn, trial),
                Err(Unplanned { fakes: found, is_at_boot }) => {
                    boot_fakes.extend(found.iter().filter(|_| is_at_boot).cloned());
                    fakes.extend(found);
                }
            }
        }
    }

    fn count(&self, passed: &mut Passed, plan: &Plan, trial: &Trial) {
        if self.draws_first && passed.summary.runs() == 0 {
            let title = format!("Seed {} passes", plan.seed);
            passed.first_timeline =
                Some((plan.seed, timeline::draw(&title, plan, &trial.history, None)));
        }
        passed.summary.add(trial);
    }

    /// Runs the shortest schedule of a seed with its log. Without the text of a `shortcut`, it
    /// first has to search for that schedule again. Returns the drawn plan, and the run if it
    /// passes.
    #[track_caller]
    fn replay(
        &self,
        seed: u64,
        shortcut: Option<&str>,
    ) -> Result<(Plan, Trial), Box<Counterexample>> {
        let given = shortcut.map(|text| {
            text.parse::<Shortcut>().unwrap_or_else(|()| {
                panic!("{SEED_VARIABLE} ends in {text:?}; copy it from the report, or give only the seed")
            })
        });
        let mut boot_fakes = BTreeSet::new();
        let needs_search = given.is_none() && self.can_shrink(&(self.draw)(seed, &boot_fakes));
        if !needs_search {
            let (drawn, trial) =
                self.first_run((seed, given.as_ref()), &mut boot_fakes, Logging::Timed);
            self.report(&drawn, given.as_ref(), trial)?;
        }
        // The search had run the whole plan before. That can show further fakes, and sets statics.
        let (drawn, _) = self.first_run((seed, None), &mut boot_fakes, Logging::Muted);
        let mut shortcut = given;
        if needs_search {
            let failure = self.runner.run(&drawn, Logging::Muted).into_failure(drawn.clone());
            shortcut = failure.and_then(|failure| self.shrink(failure).1);
        }
        let plan = self.follow(shortcut.as_ref(), &drawn);
        let mut trial = self.runner.run(&plan, Logging::Muted);
        if needs_search || trial.violation.is_some() {
            trial =
                self.report(&drawn, shortcut.as_ref(), self.runner.run(&plan, Logging::Timed))?;
        }
        Ok((drawn, self.repeat(&plan, trial)?))
    }

    /// Fails if `trial`, the run to which `shortcut` leads, has failed.
    fn report(
        &self,
        drawn: &Plan,
        shortcut: Option<&Shortcut>,
        trial: Trial,
    ) -> Result<Trial, Box<Counterexample>> {
        let Some(violation) = trial.violation else { return Ok(trial) };
        let plan = self.follow(shortcut, drawn);
        let failure = FailedRun { plan, violation, record: trial.history };
        Err(Box::new(Counterexample::of_history(drawn, failure, shortcut)))
    }

    fn follow(&self, shortcut: Option<&Shortcut>, drawn: &Plan) -> Plan {
        shortcut.map_or_else(|| drawn.clone(), |it| it.follow(drawn.clone(), self.duration_ms))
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

    /// Runs `plan` again, and returns a run that repeats.
    ///
    /// The first use of a constant static can shift the random numbers of the rest of its run. So a
    /// third run decides if the first two differ.
    fn repeat(&self, plan: &Plan, first: Trial) -> Result<Trial, Box<Counterexample>> {
        if !self.runner.program.expectations.iter().any(Expectation::needs_second_run) {
            return Ok(first);
        }
        let second = self.runner.run(plan, Logging::Muted);
        let Some((a, b)) = difference(&first, &second) else { return Ok(first) };
        if difference(&second, &self.runner.run(plan, Logging::Muted)).is_none() {
            return Ok(second);
        }
        let unseeded = if cfg!(tokio_unstable) {
            ""
        } else {
            " Or a `select!` lacks `biased;`, or a `watch` channel has several receivers: build the \
             tests with `--cfg tokio_unstable`, which seeds both."
        };
        let reason = format!(
            "two runs of this seed differ, first at:\n  first run:  {a}\n  second run: {b}\n\
             A process or a client depends on something outside the simulation, such as a static, \
             a file or `rand` before 0.9.{unseeded} To accept runs that a seed cannot reproduce, \
             add `.without(deterministic())`."
        );
        let violation =
            Violation::new(Class::NonDeterminism, deterministic().label(), reason, Time::ZERO);
        let failure = FailedRun { plan: plan.clone(), violation, record: second.history };
        Err(Box::new(Counterexample::of_history(plan, failure, None)))
    }
}

fn difference(first: &Trial, second: &Trial) -> Option<(String, String)> {
    let views: [fn(&Trial) -> Vec<String>; 3] =
        [story_lines, |trial| trial.history.writes().collect(), |trial| trial.log.written()];
    views.iter().find_map(|view| first_difference(&view(first), &view(second)))
}

fn story_lines(trial: &Trial) -> Vec<String> {
    story::events(&trial.history).iter().map(ToString::to_string).collect()
}
