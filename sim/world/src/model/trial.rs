//! Connects the model to a cluster: sends requests, and waits until the cluster equals the model.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::internal::Random;
use ordu_core::messages::EndReason;
use ordu_core::transport::RejectionKind;
use ordu_core::{Blob, Command, Event, ProcessId, Reply, StartReason};
use ordu_sim::Host;
use ordu_sim::internal::{CheckResult, compare, one_of};

use crate::model::events::{Events, Report};
use crate::model::state::{Child, Counter, Place, State};
use crate::model::subject::{Answer, Layout, ProcessStart, Request, Subject, Ticket, host_of};

/// How long a request may take, and its effects to reach all nodes. That is many round trips on a
/// LAN, but less than any heartbeat or digest interval, so nothing may wait for either.
pub(super) const PROMPT: Duration = Duration::from_millis(240);
/// The limit for all that waits for timers, such as failovers, backoffs and leases.
pub(super) const EVENTUALLY: Duration = Duration::from_secs(120);
/// The shortest and the longest time between two comparisons.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(15), Duration::from_millis(500));

/// Returns the reason for a violation unless `value` matches the pattern. With `=> result`,
/// evaluates to that.
macro_rules! require {
    ($value:expr, $pattern:pat $(if $guard:expr)? $(=> $result:expr)?) => {{
        let value = $value;
        #[allow(clippy::wildcard_enum_match_arm, reason = "all other values are wrong")]
        match &value {
            $pattern $(if $guard)? => { $($result)? }
            _ => {
                let expected = stringify!($pattern $(if $guard)?);
                return Err(format!("expected {expected}, but got {value:?}"));
            }
        }
    }};
}

pub(super) use require;

/// A run of the model beside a cluster.
///
/// A step changes `state`, lists the `events` that it expects, sends its requests, and then calls
/// [`settle`](Self::settle).
pub(super) struct Trial<'a, S> {
    pub(super) subject: &'a mut S,
    pub(super) layout: &'a Layout,
    pub(super) state: &'a mut State,
    pub(super) random: &'a mut Random,
    pub(super) events: Events,
    pub(super) moves: Moves,
    pub(super) monitors: Vec<Monitor>,
    /// Processes that have ended.
    pub(super) dead: Vec<ProcessId>,
}

/// Where children may start, and which of them may move.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The machines that keep their children, and must get no further ones.
    pub(super) closed: BTreeSet<Host>,
    /// The machines whose children must move, if another one can run them. They get no children.
    pub(super) emptied: BTreeSet<Host>,
    /// Whether children may move to balance the load.
    pub(super) may_rebalance: bool,
    /// The machine whose node has just started. It may not know how a waiting child has stopped.
    pub(super) newcomer: Option<Host>,
    /// Whether the duplicates of a partition are being merged.
    pub(super) is_healing: bool,
    /// The children that a node without a quorum has stopped, while that node returns.
    pub(super) reunited: Vec<Counter>,
}

/// A monitor that has not reported the end of its process yet.
#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) host: Host,
    pub(super) ticket: Ticket,
    pub(super) process: ProcessId,
    /// The reasons of which it must report one, once the process has ended.
    pub(super) reasons: Vec<EndReason>,
}

/// Random choices.
impl<S: Subject> Trial<'_, S> {
    pub(super) fn one_in(&mut self, times: u64) -> bool {
        self.random.below(times) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items = Vec::from_iter(items);
        (!items.is_empty()).then(|| one_of(&items, self.random))
    }

    pub(super) fn any_of(&mut self, hosts: BTreeSet<Host>) -> Host {
        self.pick(hosts).expect("a redundant cluster has such a machine")
    }

    /// Returns a machine that runs a node.
    pub(super) fn any_host(&mut self) -> Host {
        self.any_of(self.present())
    }

    pub(super) fn other_host(&mut self, host: Host) -> Host {
        self.any_of(&self.present() - &BTreeSet::from([host]))
    }

    /// Returns a counter that runs, and its process.
    pub(super) fn any_counter(&mut self) -> Option<(Counter, ProcessId)> {
        let with_process = |counter: &Counter| Some((counter.clone(), counter.process()?.clone()));
        self.pick(Vec::from_iter(self.state.counters.iter().filter_map(with_process)))
    }

    /// Returns a child that runs, and its process.
    pub(super) fn any_child(&mut self) -> Option<(Child, ProcessId)> {
        let running =
            |counter: &Counter| Some((counter.child.clone()?, counter.process()?.clone()));
        self.pick(Vec::from_iter(self.state.counters.iter().filter_map(running)))
    }

    /// Returns a number to add to a counter. The range is wide, so that a lost message and a
    /// repeated one do not cancel out.
    pub(super) fn any_number(&mut self) -> u64 {
        1 + self.random.below(1_000_000)
    }

    pub(super) fn any_value(&mut self) -> Blob {
        Blob::from(format!("value-{}", self.any_number()).as_str())
    }
}

/// Requests.
impl<S: Subject> Trial<'_, S> {
    /// Returns the machines that run a node.
    pub(super) fn present(&self) -> BTreeSet<Host> {
        let hosts = self.layout.hosts().into_iter();
        hosts.filter(|host| !self.state.absent.contains_key(host)).collect()
    }

    /// Returns the machines on which `child` may start.
    pub(super) fn eligible(&self, child: &Child) -> BTreeSet<Host> {
        let mut hosts = &self.layout.workers() & &self.present();
        hosts.retain(|host| child.bound_to().is_none_or(|only| only == *host));
        &(&hosts - &self.moves.closed) - &self.moves.emptied
    }

    pub(super) async fn answer(
        &mut self,
        ticket: Ticket,
        within: Duration,
    ) -> Result<Answer, String> {
        let answer = self.subject.wait(ticket, within).await;
        answer.ok_or_else(|| format!("a request has no answer after {within:?}"))
    }

    /// Sends a request that must be answered promptly.
    pub(super) async fn ask(&mut self, host: Host, request: Request) -> Result<Answer, String> {
        let timeout = if let Request::Command(_, timeout) = request { timeout } else { PROMPT };
        let ticket = self.subject.begin(host, request);
        // A node reports its own timeout with a reason, so give it the time to do that.
        self.answer(ticket, timeout + timeout / 20).await
    }

    /// Sends a command other than a start, which must be answered promptly.
    pub(super) async fn command(&mut self, host: Host, command: Command) -> Result<Reply, String> {
        self.command_within(host, command, PROMPT).await
    }

    pub(super) async fn command_within(
        &mut self,
        host: Host,
        command: Command,
        timeout: Duration,
    ) -> Result<Reply, String> {
        let answer = self.ask(host, Request::Command(command, timeout)).await?;
        Ok(require!(answer, Answer::Reply(reply) => reply.clone()))
    }

    /// Records that `process` ends, and the reasons that its monitors may report.
    pub(super) fn expect_end(&mut self, process: &ProcessId, reasons: &[EndReason]) {
        for monitor in self.monitors.iter_mut().filter(|monitor| monitor.process == *process) {
            monitor.reasons = reasons.to_vec();
        }
        self.events.handle_end(process);
        self.dead.push(process.clone());
    }

    /// Records that a member goes down, after which no process knows what it has published last.
    pub(super) fn expect_gaps(&mut self) {
        self.events.allow_gaps();
        let subscribers = self.state.counters.iter().filter(|counter| !counter.groups.is_empty());
        for process in subscribers.filter_map(Counter::process).filter(|_| self.layout.reports_gaps)
        {
            self.events.expect_gap(process);
        }
    }
}

/// Comparisons.
impl<S: Subject> Trial<'_, S> {
    /// Waits until the cluster equals the model, for at most `within`.
    ///
    /// A process or an event that the model does not expect fails at once. If it comes after this
    /// call has returned, it fails the next one.
    pub(super) async fn settle(&mut self, within: Duration) -> CheckResult {
        let deadline = self.subject.now() + within;
        let mut interval = POLL_INTERVAL.0;
        loop {
            self.subject.pass(interval).await;
            self.observe()?;
            let difference = self.check_equal().await;
            let remaining = deadline.since(self.subject.now());
            if difference.is_ok() || remaining.is_zero() {
                return difference.map_err(|difference| format!("after {within:?}, {difference}"));
            }
            interval = (2 * interval).min(POLL_INTERVAL.1).min(remaining);
        }
    }

    /// Checks that nothing unexpected happens for `duration`.
    pub(super) async fn rest(&mut self, duration: Duration) -> CheckResult {
        self.subject.pass(duration).await;
        self.settle(PROMPT).await
    }

    /// Waits until each node reports that the cluster has converged. No move remains then, so the
    /// cluster must equal the model at once.
    pub(super) async fn converge(&mut self) -> CheckResult {
        self.settle(EVENTUALLY).await?;
        for host in self.present() {
            let reply = self.command_within(host, Command::Converged, EVENTUALLY).await?;
            require!(reply, Reply::Converged(Ok(())));
        }
        self.settle(PROMPT).await?;
        self.moves.may_rebalance = false;
        Ok(())
    }

    /// Takes in the starts and the events so far. The starts come first, because a move determines
    /// which event its source must report.
    pub(super) fn observe(&mut self) -> CheckResult {
        for start in self.subject.take_starts() {
            self.handle_start(start)?;
        }
        for process in self.subject.take_gaps() {
            self.events.handle_gap(&process)?;
        }
        // A handshake that such a crash has interrupted times out in a later step.
        let is_late = |event: &Event| {
            self.state.has_silent_crash
                && matches!(event, Event::HandshakeFailed { kind: RejectionKind::TimedOut, .. })
        };
        let mut events = self.subject.take_events().into_iter().filter(|(_, it)| !is_late(it));
        events.try_for_each(|(host, event)| self.events.handle(host, event))
    }

    fn handle_start(&mut self, start: ProcessStart) -> CheckResult {
        let ProcessStart { child, process, reason } = start;
        if self.moves.reunited.iter().any(|counter| counter.id() == Some(child)) {
            return Ok(());
        }
        let host = host_of(&process);
        let is_due = |counter: &&mut Counter| {
            let Place::Starts { reason: due, hosts } = &counter.place else { return false };
            counter.id() == Some(child) && *due == reason && hosts.contains(&host)
        };
        if let Some(counter) = self.state.counters.iter_mut().find(is_due) {
            counter.place = Place::Runs(process);
            return Ok(());
        }
        if self.moves.is_healing && reason == StartReason::FailedOver {
            return self.expect_late_rival(child, process);
        }
        let counter = self.state.child(child);
        let moved =
            counter.filter(|counter| reason == StartReason::Moved && self.may_move(counter, host));
        let Some(old) = moved.and_then(Counter::process).cloned() else {
            return Err(format!("{process} starts as {reason:?}, but the model has {counter:?}"));
        };
        let report = Report::StateMoved { child, number: old.number, to: host.id() };
        self.events.expect(host_of(&old), report);
        self.expect_end(&old, &[EndReason::Stopped]);
        let counter = self.state.child_mut(child);
        if self.layout.reports_gaps && !counter.groups.is_empty() {
            self.events.expect_gap(&process);
        }
        counter.place = Place::Runs(process);
        counter.inherited = counter.names.keys().cloned().collect();
        Ok(())
    }

    fn may_move(&self, counter: &Counter, to: Host) -> bool {
        let Some((child, from)) = counter.child.as_ref().zip(counter.host()) else { return false };
        let may_rebalance = self.moves.may_rebalance && !self.moves.closed.contains(&from);
        let has_reason = self.moves.emptied.contains(&from)
            || may_rebalance && self.layout.rebalances() && child.is_rebalanced();
        // The old node counts too, because a child returns if its target cannot take it after all.
        has_reason && self.eligible(child).contains(&to)
    }

    async fn check_equal(&mut self) -> CheckResult {
        self.follow_reunited();
        self.state.counters.iter().try_for_each(|counter| self.check_place(counter))?;
        compare(&self.state.sums(), &self.subject.sums())
            .map_err(|how| format!("in the model and in the cluster, the sum of {how}"))?;
        let hosts = self.layout.hosts();
        for host in self.present() {
            self.state.check_view(host, &hosts, &self.subject.view(host))?;
        }
        self.events.check_complete()?;
        self.check_monitors().await
    }

    fn check_place(&self, counter: &Counter) -> CheckResult {
        let Some(child) = &counter.child else { return Ok(()) };
        let must_move = |process| {
            self.moves.emptied.contains(&host_of(process)) && !self.eligible(child).is_empty()
        };
        match &counter.place {
            Place::Starts { reason, hosts } => {
                Err(format!("{} does not start as {reason:?} on one of {hosts:?}", child.id))
            }
            Place::Runs(process) if must_move(process) => {
                Err(format!("{} does not move away from {}", child.id, process.node()))
            }
            Place::Runs(_) | Place::Nowhere | Place::Held => Ok(()),
        }
    }

    /// Checks that exactly the monitors of ended processes have reported, and forgets these.
    async fn check_monitors(&mut self) -> CheckResult {
        for Monitor { host, ticket, process, reasons } in &self.monitors {
            let is_right = match &self.subject.wait(*ticket, Duration::ZERO).await {
                None => reasons.is_empty(),
                Some(Answer::Ended(reason)) if reasons.contains(reason) => true,
                Some(answer) => {
                    return Err(format!("{host} says {answer:?} of {process}, not {reasons:?}"));
                }
            };
            if !is_right {
                return Err(format!("{host} does not report the end of {process}"));
            }
        }
        self.monitors.retain(|monitor| monitor.reasons.is_empty());
        Ok(())
    }
}
