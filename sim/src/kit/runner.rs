use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ordu_core::{Blob, ChildSpec, Command, Event, Input, Output, Random, Reply, Time};

use crate::host::Host;
use crate::kit::expectation::{Check, Expectation, When};
use crate::kit::{Moment, Simulation};
use crate::model::{Panicked, catch_panic};
use crate::plan::Plan;
use crate::requests::{named, scope};
use crate::run::{PlanRun, Report, execute};
use crate::trace::{TraceEntry, TraceEvent};
use crate::verdict::Class;

/// How often pending eventual expectations are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How many of the last trace lines a counterexample keeps.
const LINES_MAX: usize = 40;
/// How long all expectations must hold at the end of a run.
const STABLE_FOR: Duration = Duration::from_secs(20);

/// Runs `plan` with the processes and expectations of `simulation`.
pub(super) fn run_simulation(simulation: &Simulation, plan: &Plan) -> Report {
    let mut run = PlanRun::new(plan, None, |builder| simulation.configure(builder));
    let kept = Arc::new(Mutex::new(VecDeque::new()));
    let keeps = Arc::clone(&kept);
    run.world.trace.listen(Box::new(move |line| {
        if explains_failures(&line.traced) {
            let mut lines = keeps.lock().unwrap_or_else(PoisonError::into_inner);
            lines.push_back(line.clone());
            if LINES_MAX < lines.len() {
                lines.pop_front();
            }
        }
    }));
    let (report, _) = execute(run, |run| run_steps(simulation, plan, run));
    let lines = kept.lock().unwrap_or_else(PoisonError::into_inner);
    let tail = lines.iter().map(|line: &TraceEntry| format!("{line}\n")).collect();
    Report { tail, ..report }
}

/// Returns whether an event explains what happened to the user's processes.
fn explains_failures(traced: &TraceEvent) -> bool {
    match traced {
        TraceEvent::Note(_) => true,
        TraceEvent::Message(_) => false,
        TraceEvent::Input(input) => matches!(input, Input::Process { .. }),
        TraceEvent::Output(output) => match output {
            Output::Start(_) | Output::Stop { .. } | Output::Merge { .. } | Output::Exit(_) => true,
            Output::Event(event) => matches!(
                event,
                Event::MemberDown { .. } | Event::Conflict(_) | Event::Merged { .. }
            ),
            Output::Send { .. }
            | Output::Dial { .. }
            | Output::HangUp { .. }
            | Output::Renew { .. }
            | Output::Persist { .. }
            | Output::Keep { .. }
            | Output::Disconnect { .. }
            | Output::Reply { .. }
            | Output::View(_) => false,
        },
    }
}

fn run_steps(simulation: &Simulation, plan: &Plan, run: &mut PlanRun<'_>) {
    run.form_cluster();
    start_children(simulation, plan, run);
    run.world.set_network(plan.setup.network.clone());
    let began = run.world.now();
    let mut checker =
        ExpectationChecker::new(&simulation.expectations, |when| when == When::Always);
    for step in &plan.steps {
        checker.pass(run, began + Duration::from_millis(step.at_ms));
        run.record_starts();
        run.apply(&step.action);
    }
    checker.pass(run, began + Duration::from_millis(plan.ends_ms));

    run.repair_core();
    wait_for_eventual(simulation, run, &mut checker);
    checker.add(&simulation.expectations, |when| when == When::OnceConverged);
    let end = run.world.now() + STABLE_FOR;
    checker.pass(run, end);
    let mut last = ExpectationChecker::new(&simulation.expectations, |when| {
        matches!(when, When::Eventually(_))
    });
    last.check(&Moment { world: &run.world, sent: &run.sent });
}

/// Starts the children on randomly chosen machines, before the first fault.
fn start_children(simulation: &Simulation, plan: &Plan, run: &mut PlanRun<'_>) {
    let mut random = Random::new(plan.seed ^ 0x000c_411d);
    for child in &simulation.children {
        let host = 1 + random.below(u64::from(plan.setup.hosts));
        let host = Host::new(u16::try_from(host).expect("machine numbers fit into u16"));
        let args = Blob::from(&child.args[..]);
        let precedence = child.precedence.clone();
        let spec = ChildSpec { args, precedence, ..named(&child.kind, &child.name) };
        let request_id = run.world.request(host, Command::Start { scope: scope(), spec });
        let Reply::Start(Ok(_)) = run.world.answer(request_id) else {
            let reply = run.world.reply(request_id);
            let reason = format!("{host} failed to start {:?}: {reply:?}", child.name);
            run.world.violate(Class::Liveness, "start", reason);
        };
    }
}

/// Runs the world until all eventual expectations hold. Each has its own deadline.
fn wait_for_eventual(
    simulation: &Simulation,
    run: &mut PlanRun<'_>,
    checker: &mut ExpectationChecker,
) {
    let mended = run.world.now();
    let mut waiting: Vec<(&Expectation, Duration, Check)> = Vec::new();
    for expectation in &simulation.expectations {
        if let When::Eventually(within) = expectation.when() {
            waiting.push((expectation, within, expectation.new_check()));
        }
    }
    loop {
        // All must hold at the same moment: one may fail again while another is pending.
        let moment = Moment { world: &run.world, sent: &run.sent };
        let mut holds = true;
        for (expectation, within, check) in &mut waiting {
            let Err(reason) = run_check(check, &moment) else { continue };
            if mended + *within <= run.world.now() {
                let reason = format!("{reason}, {within:?} after all faults were repaired");
                run.world.violate(Class::Liveness, &expectation.to_string(), reason);
            }
            holds = false;
        }
        if holds {
            return;
        }
        let next = run.world.now() + CHECK_INTERVAL;
        checker.pass(run, next);
    }
}

/// The expectations that are checked at every step.
struct ExpectationChecker {
    checks: Vec<(String, Class, Check)>,
}

impl ExpectationChecker {
    fn new(expectations: &[Expectation], wanted: impl Fn(When) -> bool) -> Self {
        let mut checker = Self { checks: Vec::new() };
        checker.add(expectations, wanted);
        checker
    }

    fn add(&mut self, expectations: &[Expectation], wanted: impl Fn(When) -> bool) {
        for expectation in expectations.iter().filter(|expected| wanted(expected.when())) {
            let class = match expectation.when() {
                When::Always | When::OnceConverged => Class::Safety,
                When::Eventually(_) => Class::Liveness,
            };
            self.checks.push((expectation.to_string(), class, expectation.new_check()));
        }
    }

    /// Runs the world until `until` and checks the expectations at every step.
    fn pass(&mut self, run: &mut PlanRun<'_>, until: Time) {
        let PlanRun { world, sent, .. } = run;
        let length = until.since(world.now());
        world.run_until(length, |world| {
            self.check(&Moment { world, sent });
            false
        });
    }

    fn check(&mut self, moment: &Moment<'_>) {
        for (label, class, check) in &mut self.checks {
            if let Err(reason) = run_check(check, moment) {
                moment.world.violate(*class, label, reason);
            }
        }
    }
}

/// Runs one check. A panic counts as an error, because users' closures may assert.
fn run_check(check: &mut Check, moment: &Moment<'_>) -> Result<(), String> {
    match catch_panic(|| check(moment)) {
        Ok(finding) => finding,
        Err(Panicked(text)) => Err(text),
    }
}
