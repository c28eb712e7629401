//! Expectations of a simulation.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::Time;

use crate::host::Host;
use crate::invariants::CheckResult;
use crate::kit::Moment;
use crate::model::Model;

/// How soon after the last repair an eventual expectation must hold, by default.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks one run. It may keep state between calls.
pub(super) type Check = Box<dyn FnMut(&Moment<'_>) -> CheckResult>;

/// A condition that every run of a simulation must meet.
#[derive(Clone)]
pub struct Expectation {
    label: String,
    when: When,
    new_check: Arc<dyn Fn() -> Check>,
}

/// When an expectation is checked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum When {
    /// At every step, once all children have started.
    Always,
    /// At every step, once all faults are repaired and all eventual expectations hold.
    OnceConverged,
    /// From this long after the last repair.
    Eventually(Duration),
}

impl Expectation {
    fn new(label: String, when: When, new_check: impl Fn() -> Check + 'static) -> Self {
        Self { label, when, new_check: Arc::new(new_check) }
    }

    /// Checks the expectation only once all faults are repaired and all eventual expectations hold.
    /// An eventual expectation is returned unchanged.
    #[must_use]
    pub fn once_converged(self) -> Self {
        let when = match self.when {
            When::Always | When::OnceConverged => When::OnceConverged,
            When::Eventually(within) => When::Eventually(within),
        };
        Self { when, ..self }
    }

    /// Sets how soon after the last repair an eventual expectation must hold. Default: one minute.
    ///
    /// # Panics
    ///
    /// Panics if the expectation is checked at every step.
    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        match self.when {
            When::Eventually(_) => Self { when: When::Eventually(within), ..self },
            When::Always | When::OnceConverged => {
                panic!("{self} is checked at every step and cannot have a deadline")
            }
        }
    }

    pub(super) fn when(&self) -> When {
        self.when
    }

    pub(super) fn new_check(&self) -> Check {
        (self.new_check)()
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl fmt::Debug for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.label, self.when)
    }
}

/// Expects that at most one process runs under `name` in the whole cluster, at every step.
///
/// In the eventual mode a partition or a long freeze breaks this expectation. Use it in simulations
/// without such faults, or [once the cluster has converged](Expectation::once_converged).
pub fn at_most_one(name: &str) -> Expectation {
    let (label, name) = (format!("at_most_one({name:?})"), name.to_owned());
    Expectation::new(label, When::Always, move || {
        let name = name.clone();
        Box::new(move |moment| match &moment.running(&name)[..] {
            [] | [_] => Ok(()),
            hosts => Err(format!("{hosts:?} run {name:?} at the same time")),
        })
    })
}

/// Expects that no two connected machines both run `name` for longer than `grace`.
///
/// Two machines count as connected while neither is frozen and the links between them work in both
/// directions. Conflicts are resolved within seconds of a heal, if the links stay reliable: set
/// `grace` to at least the failure timeout plus the stop grace, about ten seconds. After long
/// packet loss or clock jumps, nodes can be separated although their links work.
pub fn at_most_one_per_side(name: &str, grace: Duration) -> Expectation {
    let (label, name) = (format!("at_most_one_per_side({name:?})"), name.to_owned());
    Expectation::new(label, When::Always, move || {
        let (name, mut since) = (name.clone(), BTreeMap::new());
        Box::new(move |moment| {
            since = duplicates_since(moment, &name, &since);
            let late = since.iter().find(|&(_, &since)| since + grace < moment.now());
            late.map_or(Ok(()), |((a, b), since)| {
                Err(format!("{a} and {b} reach each other, but both run {name:?} since {since}"))
            })
        })
    })
}

/// Returns the connected pairs of machines that both run `name`, each with the start of the
/// overlap.
fn duplicates_since(
    moment: &Moment<'_>,
    name: &str,
    before: &BTreeMap<(Host, Host), Time>,
) -> BTreeMap<(Host, Host), Time> {
    let world = moment.world();
    let mut hosts = moment.running(name);
    hosts.retain(|&host| world.is_up(host));
    hosts.sort_unstable();
    let mut since = BTreeMap::new();
    for (place, &a) in hosts.iter().enumerate() {
        for &b in &hosts[place + 1..] {
            if world.reaches(a, b) && world.reaches(b, a) {
                let began = before.get(&(a, b)).copied().unwrap_or(moment.now());
                since.insert((a, b), began);
            }
        }
    }
    since
}

/// Expects that a process runs under `name` some time after the last fault, and continues to run.
///
/// The expectation is void if [every machine that knew of the child](Moment::is_gone) was dead at
/// the same time.
pub fn eventually_running(name: &str) -> Expectation {
    let (label, name) = (format!("eventually_running({name:?})"), name.to_owned());
    eventually(&label, move |moment| match moment.running(&name)[..] {
        [] if !moment.is_gone(&name) => Err(format!("no process runs as {name:?}")),
        [..] => Ok(()),
    })
}

/// Expects that some time after the last fault exactly one process runs under `name`, and that
/// every node finds it by that name.
///
/// The condition must then stay true. No process is required if [every machine that knew of the
/// child](Moment::is_gone) was dead at the same time.
pub fn eventually_one(name: &str) -> Expectation {
    let (label, name) = (format!("eventually_one({name:?})"), name.to_owned());
    eventually(&label, move |moment| {
        let hosts = moment.running(&name);
        if hosts.is_empty() && moment.is_gone(&name) {
            return Ok(());
        }
        let [runs_on] = hosts[..] else { return Err(format!("{hosts:?} run {name:?}")) };
        let world = moment.world();
        for host in world.up() {
            let holder = world.find(host, &name);
            let found = holder.and_then(|process| Host::of(process.node()));
            if found != Some(runs_on) {
                return Err(format!("{host} finds {name:?} on {found:?}; it runs on {runs_on}"));
            }
        }
        Ok(())
    })
}

/// Expects that some time after the last fault, the `M` under `name` has the effect of each message
/// that it has answered. `contains` returns whether the model has the effect of one message.
///
/// A crash breaks the expectation, because the child then starts from its arguments.
pub fn no_answered_message_is_lost<M: Model>(
    name: &str,
    contains: impl Fn(&M, &M::Message) -> bool + 'static,
) -> Expectation
where
    M::Message: fmt::Debug,
{
    let (label, name) = (format!("no_answered_message_is_lost({name:?})"), name.to_owned());
    eventually(&label, move |moment| {
        let model = moment.model::<M>(&name)?;
        let mut answered = moment.answered::<M>(&name).into_iter();
        let lost = answered.find(|(message, _)| !contains(model, message));
        lost.map_or(Ok(()), |(message, _)| Err(format!("the answered message {message:?} is lost")))
    })
}

/// Expects `holds` to return `Ok` at every step, once all children have started.
///
/// Failures are reported under `label`. A panic in `holds` counts as an error.
pub fn always(
    label: &str,
    holds: impl Fn(&Moment<'_>) -> Result<(), String> + 'static,
) -> Expectation {
    Expectation::new(label.to_owned(), When::Always, shared(holds))
}

/// Expects `holds` to return `Ok` some time after all faults are repaired, and from then on.
///
/// Failures are reported under `label`. A panic in `holds` counts as an error.
pub fn eventually(
    label: &str,
    holds: impl Fn(&Moment<'_>) -> Result<(), String> + 'static,
) -> Expectation {
    Expectation::new(label.to_owned(), When::Eventually(DEFAULT_TIMEOUT), shared(holds))
}

fn shared(holds: impl Fn(&Moment<'_>) -> CheckResult + 'static) -> impl Fn() -> Check {
    let holds = Arc::new(holds);
    move || {
        let holds = Arc::clone(&holds);
        Box::new(move |moment| holds(moment))
    }
}
