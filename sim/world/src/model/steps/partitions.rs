//! Steps that cut links or freeze a machine, and then repair that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::internal::services::CREDITS;
use ordu_core::messages::EndReason;
use ordu_core::{
    ChildId, Command, LinkView, Mode, Node, ProcessId, Replicas, Reply, Restart, StartChildError,
    StartReason, StateLoss, Target,
};
use ordu_sim::internal::CheckResult;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Topology};

use crate::base::shorthands::scope;
use crate::model::events::Report;
use crate::model::state::{Child, Counter, Place};
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{Answer, Request, Subject, Ticket, host_of};
use crate::model::trial::{EVENTUALLY, PROMPT, Trial, require};

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn freeze(&mut self) -> StepResult {
        let Some(node) = self.dispensable_host().await else { return Ok(Outcome::Impossible) };
        self.allow_suspicions();
        let settings = self.layout.settings();
        let lease = settings.voters.as_ref().map(|voters| voters.lease);
        let limit = lease.unwrap_or(settings.failure_timeout).min(settings.failure_timeout);
        let host = self.other_host(node);
        self.subject.inject(&Fault::Pause(node));
        let writes = self.write_without(host, node);
        let frozen = self.pick(self.state.sums().into_keys().filter(|it| host_of(it) == node));
        let floods = self.layout.retries_calls && self.one_in(2);
        let count = frozen.as_ref().map_or(0, |_| if floods { CREDITS + 100 } else { 3 });
        let mut messages = Vec::new();
        for process in frozen.iter().cycle().take(count) {
            let (target, more) = (Target::Process(process.clone()), self.any_number());
            let request =
                if floods { Request::Send(target, more) } else { Request::Call(target, more) };
            messages.push((self.subject.begin(host, request), process, more));
        }

        self.subject.pass(limit / 4).await;
        let has_lied = self.subject.has_lied(node);
        for ticket in writes.iter().filter(|_| !has_lied) {
            require!(self.subject.wait(*ticket, Duration::ZERO).await, None);
        }
        let mut accepted = 0;
        for (ticket, ..) in &messages {
            let answer = self.subject.wait(*ticket, Duration::ZERO).await;
            accepted += usize::from(matches!(answer, Some(Answer::Sent(Ok(())) | Answer::Sum(_))));
        }
        // No call returns yet, and a sender runs out of credits.
        let expected = if floods && 0 < count { 1..=CREDITS } else { 0..=0 };
        require!((accepted, expected), (accepted, expected) if expected.contains(accepted));

        self.subject.inject(&Fault::Thaw(node));
        // Under madsim, each segment that has waited in a socket takes a millisecond.
        let within = PROMPT + Duration::from_millis(count as u64);
        for ticket in writes {
            require!(self.answer(ticket, within).await?, Answer::Reply(Reply::Write(Ok(_))));
        }
        let mut replies = BTreeSet::new();
        for (ticket, process, more) in &messages {
            let answer = self.answer(*ticket, within).await?;
            if !matches!(&answer, Answer::Sent(Err(error)) if error.is_overloaded()) {
                require!(&answer, Answer::Sent(Ok(())) | Answer::Sum(Ok(_)));
                self.state.counter_mut(process).sum += more;
            }
            // Concurrent calls can run in any order, but each sees another sum.
            if let Answer::Sum(Ok(sum)) = answer {
                require!(replies.insert(sum), true);
            }
        }
        // A node that has been frozen takes no children until it has heard of the others.
        self.subject.pass(settings.failure_timeout).await;
        self.recover().await?;
        Ok(Outcome::Taken)
    }

    /// Begins writes through `host` that must wait for a copy on `frozen`.
    fn write_without(&mut self, host: Host, frozen: Host) -> Vec<Ticket> {
        let (scope, replicas) = (scope(), Replicas::Up);
        let (key, value) = (self.any_key(), self.any_value());
        self.state.metadata.insert(key.clone(), value.clone());
        let mut writes = vec![Command::WriteMeta {
            scope,
            key: key.clone(),
            value: Some(value.clone()),
            replicas,
        }];
        // The node of a process makes such a write, so `host` has to ask for the acknowledgements.
        if let Some(process) =
            self.pick(self.state.sums().into_keys().filter(|it| host_of(it) != frozen))
        {
            self.state.counter_mut(&process).groups.insert(key.clone(), value.clone());
            writes.push(Command::JoinGroup {
                scope,
                group: key,
                process,
                metadata: value,
                replicas,
            });
        }
        let begin = |write| self.subject.begin(host, Request::Command(write, EVENTUALLY));
        writes.into_iter().map(begin).collect()
    }

    pub(super) async fn break_link(&mut self) -> StepResult {
        let Some(a) = self.dispensable_host().await else { return Ok(Outcome::Impossible) };
        let b = self.other_host(a);
        let settings = self.layout.settings();
        let voters = self.voters().await.unwrap_or_default();
        let is_needed = voters.contains(&b.id()) && voters.len() < 3;
        // With few heartbeats per timeout, those that other nodes pass on can come too late.
        if is_needed || settings.failure_timeout < 5 * settings.heartbeat_interval {
            return Ok(Outcome::Impossible);
        }
        self.allow_suspicions();
        self.events.allow_gaps();
        let link = Topology::BrokenLink { a, b };
        self.subject.inject(&Fault::Cut(link.clone()));
        self.subject.pass(3 * settings.failure_timeout).await;
        for host in self.present() {
            let links = self.subject.inspect(host, Node::links).await;
            // Each end of the link keeps the last report of the other end, however old it is. Only
            // what that report says about this link is still true.
            let counts =
                |link: &&LinkView| link.age < settings.failure_timeout || link.subject == host.id();
            let broken = Vec::from_iter(links.iter().filter(counts).filter(|link| link.broken));
            let ends = broken.iter().flat_map(|link| [&link.observer, &link.subject]);
            let ends = BTreeSet::from_iter(ends.filter_map(Host::of));
            require!((host, broken), (_, _) if ends == BTreeSet::from([a, b]));
        }
        self.subject.inject(&Fault::Restore(link));
        // Nodes that have no session dial again with a backoff.
        self.subject.pass(3 * settings.failure_timeout).await;
        self.recover().await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn partition(&mut self) -> StepResult {
        let node = self.dispensable_host().await;
        let Some(node) = node.filter(|node| self.layout.workers().contains(node)) else {
            return Ok(Outcome::Impossible);
        };
        // A temporary child ends on the other side, and a bound child is stranded there. The step
        // `crash` covers both.
        let is_special =
            |child: &&Child| child.spec.restart == Restart::Temporary || child.bound_to().is_some();
        for child in Vec::from_iter(self.state.children().filter(is_special).map(|child| child.id))
        {
            self.remove(child).await?;
        }
        let others = &self.present() - &BTreeSet::from([node]);
        let split = Topology::Split { left: vec![node], right: others.iter().copied().collect() };
        let before = self.state.counters.clone();
        self.subject.inject(&Fault::Cut(split.clone()));
        self.moves.may_rebalance = true;
        self.expect_isolation(node, &others);
        self.expect_gaps();
        self.expect_replacements(node, &before);
        self.settle(EVENTUALLY).await?;
        if self.layout.rebalances() && !self.layout.retries_calls {
            // The majority can still move a child, and a call would then find no process.
            let host = self.other_host(node);
            let reply = self.command_within(host, Command::Converged, EVENTUALLY).await?;
            require!(reply, Reply::Converged(Ok(())));
            self.settle(EVENTUALLY).await?;
        }
        self.check_member_counts().await?;
        self.use_both_sides(node).await?;

        self.subject.inject(&Fault::Restore(split));
        self.expect_heal(node, &others, &before);
        // A late rival, as in `expect_late_rival`, can lose before it has started.
        self.events.allow_claims_in_vain();
        self.recover().await?;
        self.moves.is_healing = false;
        self.moves.reunited.clear();
        Ok(Outcome::Taken)
    }

    /// Records a third process of `child`. A node starts one if it sees the loser of a conflict
    /// stop before it sees the winner's node again. That process must be merged too.
    pub(in crate::model) fn expect_late_rival(
        &mut self,
        child: ChildId,
        process: ProcessId,
    ) -> CheckResult {
        let counter = self.state.child(child).cloned();
        let (child, winner) = require!(counter,
            Some(Counter { child, place: Place::Runs(winner), .. })
                => (child.clone(), winner.clone()));
        self.state.counters.push(Counter::new(child, Place::Runs(process.clone())));
        self.expect_merge(&winner, &process);
        Ok(())
    }

    /// Lets members be suspected and trusted again, as they are while sessions open and close.
    fn allow_suspicions(&mut self) {
        for host in self.present() {
            for other in self.present() {
                self.events.allow(host, Report::Suspect(other.id()));
                self.events.allow(host, Report::Up(other.id()));
            }
        }
    }

    fn expect_isolation(&mut self, node: Host, others: &BTreeSet<Host>) {
        self.state.isolated = Some(node);
        for (host, other) in others.iter().flat_map(|other| [(node, *other), (*other, node)]) {
            // A third node can still pass on a heartbeat from before the cut.
            self.events.allow(host, Report::Suspect(other.id()));
            self.events.allow(host, Report::Up(other.id()));
            self.events.expect(host, Report::Down(other.id()));
        }
        for report in self.layout.quorum_reports(false) {
            self.events.expect(node, report);
        }
        for monitor in &mut self.monitors {
            if !self.state.are_connected(monitor.host, host_of(&monitor.process)) {
                monitor.reasons = vec![EndReason::NodeDown];
            }
        }
    }

    /// Records what becomes of the children when `node` is cut off. In the eventual mode, each side
    /// starts the children of the other. In the other modes, `node` stops its own instead.
    fn expect_replacements(&mut self, node: Host, counters: &[Counter]) {
        let mode = self.layout.mode();
        for counter in counters {
            let Some((child, process)) = counter.child.as_ref().zip(counter.process()) else {
                continue;
            };
            self.allow_delay(child.id);
            let mut hosts = self.eligible(child);
            hosts.retain(|host| !self.state.are_connected(*host, host_of(process)));
            let place = Place::Starts { reason: StartReason::FailedOver, hosts };
            if mode == Mode::Eventual {
                self.state.counters.push(Counter::new(Some(child.clone()), place));
            } else if host_of(process) == node {
                self.state.child_mut(child.id).reset(place);
                self.expect_stop_in_minority(child.id, process);
                self.state.kept.push(counter.clone());
            }
        }
    }

    fn expect_stop_in_minority(&mut self, child: ChildId, process: &ProcessId) {
        let node = host_of(process);
        for monitor in self.monitors.iter_mut().filter(|it| it.host == node) {
            if monitor.process == *process {
                // The shell of a whole node ends a process by itself when its lease expires.
                monitor.reasons =
                    vec![EndReason::Stopped, EndReason::Failed("its lease ended".into())];
            }
        }
        if self.layout.mode().is_exclusive() {
            self.events.expect(node, Report::LeaseExpired(child));
        }
    }

    /// Calls each child from each side on which it runs, and checks the quorum of both sides.
    async fn use_both_sides(&mut self, node: Host) -> CheckResult {
        for counter in self.state.counters.clone() {
            let Some((child, process)) = counter.id().zip(counter.process()) else { continue };
            let host = if host_of(process) == node { node } else { self.other_host(node) };
            self.add_through(host, Target::Child(scope(), child), process).await?;
        }
        let is_eventual = self.layout.mode() == Mode::Eventual;
        for host in self.present() {
            let quorum = self.subject.inspect(host, |node| node.quorum_of(scope())).await;
            let may_run = is_eventual || host != node;
            require!((host, quorum), (_, quorum) if quorum.may_run == may_run);
        }
        if !is_eventual {
            let spec = self.plain_spec();
            let result = self.start_through(node, spec).await?;
            require!(result, Err(StartChildError::NoQuorum { child: None, .. }));
        }
        Ok(())
    }

    /// Records the outcome of the heal. `before` has the counters as they were before the cut.
    fn expect_heal(&mut self, node: Host, others: &BTreeSet<Host>, before: &[Counter]) {
        self.state.isolated = None;
        self.moves.reunited = std::mem::take(&mut self.state.kept);
        self.moves.reunited.retain(|_| !self.layout.mode().is_exclusive());
        self.moves.is_healing = self.layout.mode() == Mode::Eventual;
        self.allow_suspicions();
        for other in others {
            self.events.expect(node, Report::Up(other.id()));
            self.events.expect(*other, Report::Up(node.id()));
        }
        let mode = self.layout.mode();
        for report in self.layout.quorum_reports(true) {
            self.events.expect(node, report);
        }
        let with_id = |counter: &Counter| Some((counter.id()?, counter.process()?.clone()));
        // The replacement of a child comes after the original in the list.
        let latest = BTreeMap::from_iter(self.state.counters.iter().filter_map(with_id));
        for counter in before {
            let Some((child, original)) = with_id(counter) else { continue };
            let replacement = &latest[&child];
            if mode == Mode::Eventual {
                self.expect_merge(&original, replacement);
            } else if *replacement != original && !mode.is_exclusive() {
                // The node has kept the state that it could not hand over.
                self.state.counter_mut(replacement).merge(counter.clone());
                self.events.ignore_handovers_of(child);
            } else if host_of(&original) == node && mode.is_exclusive() {
                // The state is outdated, but the names and groups still belong to the child.
                self.state.counter_mut(replacement).merge(Counter { sum: 0, ..counter.clone() });
                let (number, reason) = (original.number, StateLoss::LaterLease);
                self.events.expect(node, Report::StateLost { child: Some(child), number, reason });
            }
        }
    }

    /// Takes the process of each reunited child from the cluster.
    ///
    /// The isolated node hands the state to the replacement. But if it regains its quorum before it
    /// sees the replacement, it resumes the child, and the two are merged. Either process then has
    /// the sum, the names and the groups.
    pub(in crate::model) fn follow_reunited(&mut self) {
        for kept in self.moves.reunited.clone() {
            let Some((child, host)) = kept.id().zip(kept.host()) else { continue };
            let view = self.subject.view(host);
            let Some(process) = view.process(&Target::Child(scope(), child)) else { continue };
            self.state.child_mut(child).place = Place::Runs(process);
        }
    }
}
