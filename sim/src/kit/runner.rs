//! Runs one plan with the code of a user, and judges the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use ordu_core::Time;

use crate::base::locks::locked;
use crate::base::verdict::{Class, Violation};
use crate::kit::code::ClientCode;
use crate::kit::departure::{self, Departure};
use crate::kit::expectation::children_recover;
use crate::kit::fake::Gateway;
use crate::kit::history::{ChildRecord, History, after_ms};
use crate::kit::logs::Logging;
use crate::kit::oracle::{Case, Exceptions};
use crate::kit::outsiders::{SessionSeeds, Sessions};
use crate::kit::phases::{Doubt, PERIODIC_WITHIN, Phases, Suspect};
use crate::kit::program::Program;
use crate::kit::rhythm;
use crate::kit::script::Cluster;
use crate::kit::silence::Audience;
use crate::kit::stage::{Fixtures, panicked};
use crate::plan::shrink::FailedRun;
use crate::plan::{Action, ClientRequest, Fault, Plan};
use crate::shell::Log;
use crate::shell::simulation::simulate_program;

/// A program, and the script that controls its machines if it has one.
#[derive(Clone, Copy)]
pub(super) struct Runner<'a> {
    pub(super) program: &'a Program,
    pub(super) script: Option<&'a ClientCode<Cluster>>,
}

/// The outcome of one run.
pub(super) struct Trial {
    pub(super) violation: Option<Violation>,
    pub(super) history: History,
    pub(super) has_store_failed: bool,
    pub(super) unjudged_merges: usize,
    pub(super) unjudged_entities: usize,
    pub(super) log: Log,
    /// The clients with a failure among their last runs.
    failing_clients: BTreeSet<usize>,
    served: BTreeSet<Audience>,
}

/// The run has ended early, because the program has a fake that its plan was not drawn for.
pub(super) struct Unplanned {
    /// The names of all fakes so far.
    pub(super) fakes: BTreeSet<String>,
    /// Whether they have appeared before the plan has begun, and so do in each run.
    pub(super) is_at_boot: bool,
}

impl Trial {
    pub(super) fn into_failure(self, plan: Plan) -> Option<FailedRun<History>> {
        Some(FailedRun { plan, violation: self.violation?, record: self.history })
    }
}

impl Runner<'_> {
    pub(super) fn run(&self, plan: &Plan, logging: Logging) -> Trial {
        self.run_with(&Fixtures::default(), plan, logging)
    }

    /// Runs a plan that has faults only for `fakes`.
    pub(super) fn run_for(
        &self,
        fakes: &BTreeSet<String>,
        plan: &Plan,
        logging: Logging,
    ) -> Result<Trial, Unplanned> {
        let fixtures = Fixtures::default();
        *locked(&fixtures.planned_fakes) = Some(fakes.clone());
        let trial = self.run_with(&fixtures, plan, logging);
        if !fixtures.has_unplanned_fake() {
            return Ok(trial);
        }
        let is_at_boot = trial.violation.is_some_and(|violation| violation.at_us == 0);
        Err(Unplanned { fakes: fixtures.values.get::<Gateway>().fakes(), is_at_boot })
    }

    fn run_with(&self, fixtures: &Fixtures, plan: &Plan, logging: Logging) -> Trial {
        let log = Log::default();
        let witness = &fixtures.witness;
        fixtures.values.get::<Gateway>().connect(witness);
        let culprit = witness.clone();
        let culprit = Arc::new(move || culprit.take_culprit());
        let ended = simulate_program(plan.seed, &log, culprit, async || {
            let _logging = logging.begin(witness);
            let mut phases = Phases::boot(self.program, self.script, plan, &log, fixtures).await;
            let ended = phases.execute().await;
            (ended, witness.finish(&fixtures.store))
        });
        let (verdict, history) = ended.unwrap_or_else(|panic| {
            (Err(panicked(&panic, witness.now())), witness.finish(&fixtures.store))
        });
        let unjudged_merges = AtomicUsize::new(0);
        let unjudged_entities = AtomicUsize::new(0);
        let case = Case {
            history: &history,
            releases: &self.program.releases,
            unjudged_merges: &unjudged_merges,
            unjudged_entities: &unjudged_entities,
            exceptions: &Exceptions::default(),
            seed: plan.seed,
            end: witness.now(),
        };
        let verdict = verdict.and_then(|doubts| {
            self.judge(case)?;
            self.settle_doubts(plan, doubts, fixtures.values.get::<Sessions>().unfinished())?;
            self.judge_departure(plan, case)
        });
        let clients = locked(&fixtures.clients);
        let failing =
            clients.iter().filter(|((_, host), record)| host.is_none() && !record.works());
        Trial {
            violation: verdict.err(),
            history,
            has_store_failed: fixtures.store.has_failed(),
            unjudged_merges: unjudged_merges.into_inner(),
            unjudged_entities: unjudged_entities.into_inner(),
            log,
            failing_clients: failing.map(|((client, _), _)| *client).collect(),
            served: locked(&fixtures.served).clone(),
        }
    }

    fn judge(&self, case: Case<'_>) -> Result<(), Violation> {
        for expectation in &self.program.expectations {
            let found = expectation.judge(case);
            found.map_err(|finding| {
                Violation::new(finding.class, expectation.label(), finding.reason, finding.at.at)
            })?;
        }
        Ok(())
    }

    /// Fails if a child has outlasted the users only because of the outage at their departure.
    fn judge_departure(&self, plan: &Plan, case: Case<'_>) -> Result<(), Violation> {
        let Some((excepted, limit)) = self.program.departure_terms() else { return Ok(()) };
        let suspects = departure::suspects(case.history, excepted);
        if suspects.is_empty() || self.program.departure == Departure::WithoutOutage {
            return Ok(());
        }
        let program = Program { departure: Departure::WithoutOutage, ..self.program.clone() };
        let control = Runner { program: &program, ..*self }.run(plan, Logging::Muted).history;
        // The outage may delay an idle timeout that would have ended just within the limit.
        let deadline = Time::ZERO + case.end.since(Time::ZERO).saturating_sub(limit / 2);
        let is_leaked =
            |suspect: &&ChildRecord| departure::finishes_in(&control, suspect, deadline);
        let Some(leaked) = suspects.into_iter().find(is_leaked) else { return Ok(()) };
        let reason = format!(
            "{} still runs, {limit:?} after all users have left during an outage of outside \
             services\nWithout that outage, it ends. Look for a failed request after which nothing \
             retries it or stops the child.",
            leaked.describe_process()
        );
        Err(Violation::new(Class::Liveness, children_recover().label(), reason, case.end))
    }

    /// Fails if one of the suspects works in a run without the faults.
    ///
    /// Whether a user is served can depend on what it has chosen: alone in a room, it hears
    /// nothing. Faults make users reconnect and choose again, so the run without faults repeats the
    /// `last_sessions` of the users instead of their first ones.
    fn settle_doubts(
        &self,
        plan: &Plan,
        mut doubts: Vec<Doubt>,
        last_sessions: SessionSeeds,
    ) -> Result<(), Violation> {
        // Nothing can take the faults out of a script. Users also work without it.
        let is_of_audience = |doubt: &Doubt| matches!(doubt.suspect, Suspect::Audience(_));
        doubts.retain(|doubt| self.script.is_none() || is_of_audience(doubt));
        if doubts.is_empty() {
            return Ok(());
        }
        let mut calm = plan.clone();
        calm.steps.retain_mut(|step| match &mut step.action {
            Action::ClientRequest { client_request, .. } => match client_request {
                ClientRequest::Client { impatience, .. } => {
                    *impatience = None;
                    true
                }
                ClientRequest::Leave => false,
            },
            Action::Fault(fault) => matches!(fault, Fault::Deploy(..)),
        });
        calm.ends_ms = calm.steps.last().map_or(0, |step| step.at_ms + 1);
        if doubts.iter().any(|doubt| matches!(doubt.suspect, Suspect::Rhythm(_))) {
            calm.ends_ms += PERIODIC_WITHIN.as_millis() as u64;
        }
        let is_control = doubts.iter().any(is_of_audience);
        let unchecked = Program {
            expectations: Vec::new(),
            final_check: None,
            is_control,
            repeated_sessions: if is_control { last_sessions } else { SessionSeeds::new() },
            ..self.program.clone()
        };
        let control = Runner { program: &unchecked, script: None }.run(&calm, Logging::Muted);
        let endless = rhythm::endless(&control.history, after_ms(calm.ends_ms).at);
        let is_proven = |doubt: &Doubt| match &doubt.suspect {
            Suspect::Client(client) => !control.failing_clients.contains(client),
            Suspect::Rhythm(rhythm) => endless.contains(rhythm),
            Suspect::Audience(audience) => control.served.contains(audience),
        };
        let proven = doubts.into_iter().find(is_proven).filter(|_| control.violation.is_none());
        proven.map_or(Ok(()), |doubt| Err(doubt.violation))
    }
}
