//! The course of one run: faults, clients and the script, then the repair, and then the goals.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, TryStreamExt as _};
use ordu_core::Time;
use ordu_core::internal::Random;

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::base::verdict::{Class, Violation};
use crate::kit::client::Client;
use crate::kit::code::ClientCode;
use crate::kit::departure::{self, Departure};
use crate::kit::expectation::{Expectation, calls_recover, streams_recover};
use crate::kit::history::History;
use crate::kit::outsiders::Sessions;
use crate::kit::program::Program;
use crate::kit::recovery::ClientFailure;
use crate::kit::rhythm::Rhythm;
use crate::kit::script::{self, SCRIPT_LABEL};
use crate::kit::silence::{self, Audience, Listener, Standing};
use crate::kit::stage::{CHECK_INTERVAL, Fixtures, PATIENCE, Stage};
use crate::plan::dice::one_of;
use crate::plan::interpreter::{Interpreter, Tier as _};
use crate::plan::{Action, ClientRequest, Fault, Plan, ServiceCondition};
use crate::shell::Log;

const GOAL_INTERVAL: Duration = Duration::from_millis(250);
const GOAL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// How long the clients may take to end, if a call from before the repair has a long timeout.
const LONG_CALL_PATIENCE: Duration = Duration::from_secs(600);
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a script may go on after the duration of the run.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long a repaired cluster must stay as expected.
const STABLE_FOR: Duration = Duration::from_secs(10);
/// The time between two runs of a client that has failed, and between two looks at a suspect
/// effect.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two runs of each client, while a listener has got nothing.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long outside services stay down after the users have left. That outlasts a usual debounce.
const LAST_OUTAGE: Duration = Duration::from_secs(5);
/// How long a run goes on to show whether some work is periodic.
pub(super) const PERIODIC_WITHIN: Duration = Duration::from_secs(180);

/// Something that is wrong only if it does not happen without the faults.
pub(super) struct Doubt {
    pub(super) suspect: Suspect,
    /// What to report if the faults turn out to be the cause.
    pub(super) violation: Violation,
}

pub(super) enum Suspect {
    /// This client keeps returning an error of its own, which may be the right answer.
    Client(usize),
    /// This periodic work has stopped, perhaps because it is done.
    Rhythm(Rhythm),
    /// One of these listeners is not served, perhaps because there is nothing for it.
    Audience(Audience),
}

pub(super) struct Phases<'a> {
    program: &'a Program,
    script: Option<&'a ClientCode<script::Cluster>>,
    plan: &'a Plan,
    stage: Stage,
}

impl<'a> Phases<'a> {
    pub(super) async fn boot(
        program: &'a Program,
        script: Option<&'a ClientCode<script::Cluster>>,
        plan: &'a Plan,
        log: &Log,
        fixtures: &Fixtures,
    ) -> Self {
        Self { program, script, plan, stage: Stage::boot(program, plan, log, fixtures).await }
    }

    pub(super) async fn execute(&mut self) -> Result<Vec<Doubt>, Violation> {
        self.stage.check_fakes()?;
        let result = self.run_phases().await;
        // The panic of a child explains why a call of the script has failed.
        self.stage.check_panics().and(result)
    }

    async fn run_phases(&mut self) -> Result<Vec<Doubt>, Violation> {
        let program = self.program;
        let core = match self.script {
            Some(script) => self.run_with_script(script).await?,
            None => Interpreter::run(self.plan, &mut self.stage).await?,
        };
        self.stage.check_fakes()?;
        locked(&self.stage.fixtures.planned_fakes).take();
        let core = Vec::from_iter(core);
        // A node may still be leaving.
        self.stage.keep_running(&core);
        if let Some(code) = &program.final_check {
            self.settle(&core, &[]).await?;
            self.run_final_check(Arc::clone(code), &core).await?;
        }
        self.settle(&core, &program.expectations).await?;
        // This comes after the goals, so that they see only what the plan has done.
        let mut doubts = Vec::new();
        for expectation in &program.expectations {
            if let Some(limit) = expectation.client_limit() {
                doubts.extend(self.retry_clients(&core, expectation.label(), limit).await?);
            }
            // Only a run without faults can settle this doubt, and a script has none.
            if self.script.is_none() {
                doubts.extend(self.wait_for_rhythms(expectation).await?);
            }
            doubts.extend(self.wait_for_listeners(&core, expectation).await?);
            self.wait_until_decided(expectation).await?;
        }
        if program.is_control {
            for expectation in [calls_recover(), streams_recover()] {
                self.wait_for_listeners(&core, &expectation).await?;
            }
        }
        // This comes last, because the other checks need the users.
        self.dismiss_users().await?;
        Ok(doubts)
    }

    async fn pass(&mut self, duration: Duration) -> Result<(), Violation> {
        self.stage.pass_until(self.stage.now() + duration).await
    }

    fn violation(&self, label: &str, reason: String) -> Violation {
        Violation::new(Class::Liveness, label, reason, self.stage.fixtures.witness.now())
    }

    /// Runs the script beside the plan, and repairs all faults once both have ended.
    async fn run_with_script(
        &mut self,
        code: &ClientCode<script::Cluster>,
    ) -> Result<BTreeSet<Host>, Violation> {
        let (plan, stage) = (self.plan, self.stage.clone());
        let has_ended = Cell::new(false);
        let script = async {
            script::run(code, stage, plan).await?;
            has_ended.set(true);
            Ok(())
        };
        let rest = async {
            let mut interpreter = Interpreter::run_steps(plan, &mut self.stage).await?;
            // A script could wait forever for a node that a random fault has killed.
            if plan.steps.iter().any(|step| !is_client(&step.action)) {
                interpreter.finish(plan.ends_ms, &plan.ending, &mut self.stage).await?;
            } else if !self.program.clients.is_empty() {
                interpreter.pass_until(plan.ends_ms, &mut self.stage).await?;
            }
            let deadline = self.stage.now() + SCRIPT_TIMEOUT + Duration::from_millis(plan.ends_ms);
            while !has_ended.get() {
                if deadline <= self.stage.now() {
                    let reason = "it has not ended after an hour; for a script that needs longer, \
                                  add the difference with `.duration(..)`";
                    return Err(self.violation(SCRIPT_LABEL, reason.to_owned()));
                }
                self.pass(CHECK_INTERVAL).await?;
            }
            Ok(())
        };
        // Unlike `try_join`, this polls only the future that was woken.
        let both = FuturesUnordered::from_iter([rest.boxed_local(), script.boxed_local()]);
        both.try_collect::<()>().await?;
        let last =
            Interpreter::begin(plan.setup.hosts, plan.setup.network.clone(), &mut self.stage);
        let listed = self.stage.with_moment(|moment| {
            moment.nodes().values().find_map(|node| node.admin().member_list())
        });
        let mut core = last.finish(0, &plan.ending, &mut self.stage).await?;
        // A node that the script has taken off the member list cannot return.
        core.retain(|host| listed.as_ref().is_none_or(|listed| listed.contains(&host.id())));
        Ok(core)
    }

    async fn run_final_check(
        &mut self,
        code: ClientCode<Vec<Client>>,
        core: &[Host],
    ) -> Result<(), Violation> {
        let Some(&first) = core.first() else { return Ok(()) };
        let mut random = Random::new(self.plan.seed);
        let clients =
            Vec::from_iter(core.iter().filter_map(|&host| self.stage.client(host, random.draw())));
        let (sender, result) = mpsc::channel();
        let witness = self.stage.fixtures.witness.clone();
        self.stage.cluster().spawn_on(first, async move || {
            let (_, result) = witness.follow(code(clients)).await;
            _ = sender.send(result.map_err(|error| error.to_string()));
        });
        let deadline = self.stage.now() + FINAL_CHECK_TIMEOUT;
        let reason = loop {
            self.pass(CHECK_INTERVAL).await?;
            match result.try_recv() {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(reason)) => break reason,
                Err(_) if self.stage.now() < deadline => {}
                Err(_) => break format!("the check did not finish within {FINAL_CHECK_TIMEOUT:?}"),
            }
        };
        Err(self.violation("finally()", reason))
    }

    /// Waits until the nodes in `core` see each other, their clients have finished, and all goals
    /// have held for `STABLE_FOR`.
    ///
    /// It also waits for pending messages and jobs to drain, but gives up on that after
    /// [`PATIENCE`], because a correct application may always have some pending.
    async fn settle(
        &mut self,
        core: &[Host],
        expectations: &[Expectation],
    ) -> Result<(), Violation> {
        let repaired = self.stage.now();
        let goals = expectations
            .iter()
            .filter_map(|expectation| Some((expectation.label(), expectation.goal()?)));
        let mut goals = Vec::from_iter(goals);
        let mut since = repaired;
        let mut has_drained = false;
        let mut pause = GOAL_INTERVAL;
        let mut client_limit = PATIENCE;
        let began = self.stage.fixtures.witness.now();
        let has_open_call = |history: &History| {
            history.calls.iter().any(|call| call.began.at <= began && call.is_open)
        };
        while self.stage.now() < since + STABLE_FOR {
            self.pass(pause).await?;
            let (now, stage) = (self.stage.now(), &self.stage);
            let mut failures = Vec::new();
            if !stage.cluster().know_each_other(core) {
                let reason = "some nodes still do not see each other as alive";
                failures.push(("\"the cluster heals\"", reason.to_owned(), PATIENCE));
            }
            let is_busy = core.iter().any(|host| stage.is_busy(*host));
            has_drained = failures.is_empty()
                && !is_busy
                && (has_drained || !stage.with_moment(|moment| moment.has_open_work()));
            if !has_drained && now < repaired + PATIENCE {
                since = now;
            }
            for (label, (check, limit)) in &mut goals {
                failures.extend(stage.evaluate(check).err().map(|why| (*label, why, *limit)));
            }
            // This comes last, because a stuck child explains why its clients don't end.
            if is_busy {
                let reason = "a client or a graceful shutdown is still running";
                // A cut can drop a reply, and the call then lasts until its own timeout.
                if repaired + PATIENCE <= now && stage.fixtures.witness.read(has_open_call) {
                    client_limit = LONG_CALL_PATIENCE;
                }
                failures.push(("\"clients end\"", reason.to_owned(), client_limit));
            }
            for (label, reason, limit) in failures {
                if repaired + limit <= now {
                    return Err(self.violation(label, after_repair(&reason, limit)));
                }
                since = now;
            }
            // Checking a goal can read every entity, so back off as the wait gets longer.
            let waited = if since == now { now.since(repaired) } else { Duration::ZERO };
            pause = (waited / 16).clamp(GOAL_INTERVAL, GOAL_INTERVAL_MAX);
        }
        Ok(())
    }

    /// Runs each client again on the machines where its last run has failed, until it succeeds.
    async fn retry_clients(
        &mut self,
        core: &[Host],
        label: &str,
        limit: Duration,
    ) -> Result<Vec<Doubt>, Violation> {
        let mut random = Random::new(self.plan.seed.rotate_left(32) ^ 1);
        let began = self.stage.now();
        let mut next_round = began;
        let mut failing = self.failing_clients();
        failing.retain(|((_, host), _)| core.contains(host));
        while !failing.is_empty() && self.stage.now() < began + limit {
            if next_round <= self.stage.now() && !core.iter().any(|host| self.stage.is_busy(*host))
            {
                next_round = self.stage.now() + RETRY_INTERVAL;
                // After a rollback, a machine may no longer have the client.
                failing.retain(|(place, _)| self.stage.run_client(*place, random.draw(), None));
            }
            self.pass(CHECK_INTERVAL).await?;
            let places = BTreeSet::from_iter(failing.iter().map(|(place, _)| *place));
            failing = self.failing_clients();
            failing.retain(|(place, _)| places.contains(place));
        }
        let mut doubts = Vec::new();
        for ((client, host), [first, last]) in failing {
            let claim = format!("client {client} on {host} keeps failing");
            let reason = after_repair(&format!("{claim}\n{}\n{}", first.line, last.line), limit);
            if last.is_certain {
                return Err(self.violation(label, reason));
            }
            let reason = format!(
                "{reason}\nIt does not fail in a run without the faults. Look for \
                 state that a failure changes, and that nothing resets."
            );
            doubts.push(Doubt {
                suspect: Suspect::Client(client),
                violation: self.violation(label, reason),
            });
        }
        Ok(doubts)
    }

    fn failing_clients(&self) -> Vec<((usize, Host), [ClientFailure; 2])> {
        let records = locked(&self.stage.fixtures.clients);
        let failing = records.iter().filter_map(|((client, host), record)| {
            Some(((*client, (*host)?), record.failures()?.clone()))
        });
        failing.collect()
    }

    /// Returns the periodic work that has stopped, and does not resume after a long backoff.
    async fn wait_for_rhythms(&mut self, of: &Expectation) -> Result<Vec<Doubt>, Violation> {
        let deadline = self.stage.now() + PERIODIC_WITHIN;
        let witness = self.stage.fixtures.witness.clone();
        loop {
            let now = witness.now();
            let stopped = witness.read(|history| of.stopped_rhythms(history, now));
            if stopped.is_empty() || deadline <= self.stage.now() {
                let doubt = |(rhythm, reason)| Doubt {
                    suspect: Suspect::Rhythm(rhythm),
                    violation: self.violation(of.label(), reason),
                };
                return Ok(stopped.into_iter().map(doubt).collect());
            }
            self.pass(RETRY_INTERVAL).await?;
        }
    }

    /// Keeps the clients running until each listener is served. Returns those that never are.
    async fn wait_for_listeners(
        &mut self,
        core: &[Host],
        of: &Expectation,
    ) -> Result<Vec<Doubt>, Violation> {
        let Some((look, limit)) = of.listeners() else { return Ok(Vec::new()) };
        let witness = self.stage.fixtures.witness.clone();
        let began = witness.now();
        let since = Time::ZERO + began.since(Time::ZERO).saturating_sub(STABLE_FOR / 2);
        let mut random = Random::new(self.plan.seed.rotate_left(32) ^ 2);
        let listeners = loop {
            let now = witness.now();
            let listeners = witness.read(|history| look(history, since, now));
            let waits = |listener: &Listener| match listener.standing {
                Standing::Served => false,
                Standing::Idle => now < began + RETRY_INTERVAL,
                Standing::Neglected(_) => now < began + limit,
            };
            if !listeners.iter().any(waits) {
                break listeners;
            }
            let idle = Vec::from_iter(core.iter().copied().filter(|it| !self.stage.is_busy(*it)));
            for client in (1..=self.program.clients.len()).filter(|_| !idle.is_empty()) {
                self.stage.run_client((client, one_of(&idle, &mut random)), random.draw(), None);
            }
            self.pass(PROBE_INTERVAL).await?;
        };
        locked(&self.stage.fixtures.served).extend(silence::served(&listeners));
        let doubt = |Listener { audience, standing }| {
            let Standing::Neglected(text) = standing else { return None };
            let reason = format!(
                "{}\nWithout the faults, it is served. Look for a loop that ends at an error or a \
                 gap, and for a wait on a dead connection without a timeout or a heartbeat.",
                after_repair(&text, limit)
            );
            let violation = self.violation(of.label(), reason);
            Some(Doubt { suspect: Suspect::Audience(audience), violation })
        };
        Ok(listeners.into_iter().filter_map(doubt).collect())
    }

    /// Ends the sessions of all users, and waits for the children that may end with them.
    async fn dismiss_users(&mut self) -> Result<(), Violation> {
        let Some((excepted, limit)) = self.program.departure_terms() else { return Ok(()) };
        let witness = self.stage.fixtures.witness.clone();
        let has_suspects =
            || witness.read(|history| !departure::suspects(history, excepted).is_empty());
        if !has_suspects() {
            return Ok(());
        }
        if self.program.departure == Departure::DuringOutage {
            self.stage.inject(&Fault::Services(ServiceCondition::Down));
        }
        witness.note("all users leave".to_owned());
        self.stage.fixtures.values.get::<Sessions>().end();
        self.pass(LAST_OUTAGE).await?;
        self.stage.inject(&Fault::Services(ServiceCondition::Fine));
        let deadline = self.stage.now() + limit;
        while self.stage.now() < deadline && has_suspects() {
            self.pass(GOAL_INTERVAL).await?;
        }
        // The outage can have made a child repeat an effect.
        for expectation in &self.program.expectations {
            self.wait_until_decided(expectation).await?;
        }
        Ok(())
    }

    async fn wait_until_decided(&mut self, expectation: &Expectation) -> Result<(), Violation> {
        let deadline = self.stage.now() + PERIODIC_WITHIN;
        while self.stage.now() < deadline
            && self.stage.fixtures.witness.read(|history| expectation.is_undecided(history))
        {
            self.pass(RETRY_INTERVAL).await?;
        }
        Ok(())
    }
}

fn is_client(action: &Action) -> bool {
    matches!(action, Action::ClientRequest { client_request: ClientRequest::Client { .. }, .. })
}

/// Adds the time limit to the first line of `reason`.
fn after_repair(reason: &str, limit: Duration) -> String {
    match reason.split_once('\n') {
        Some((claim, lines)) => {
            format!("{claim}, {limit:?} after all faults were repaired:\n{lines}")
        }
        None => format!("{reason}, {limit:?} after all faults were repaired"),
    }
}
