//! Steps in which one node goes, on purpose or by a crash, and then returns.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::messages::EndReason;
use ordu_core::quorum::Quorum;
use ordu_core::{
    CallError, ChildId, Command, ExitReason, LeaveError, MemberStatus, Mode, Node, Replicas, Reply,
    Restart, StartReason, Target,
};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;
use ordu_sim::plan::Fault;

use crate::base::shorthands::scope;
use crate::model::events::{Events, Report};
use crate::model::state::{Counter, Place};
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{Answer, Request, Subject, Ticket, host_of};
use crate::model::trial::{EVENTUALLY, PROMPT, Trial, require};

/// The ways in which a node can go on purpose.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Departure {
    Leave,
    Eviction,
    Delisting,
}

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn depart(&mut self) -> StepResult {
        let Some(node) = self.dispensable_host().await else { return Ok(Outcome::Impossible) };
        let departure = self.pick([Departure::Leave, Departure::Eviction, Departure::Delisting]);
        let departure = departure.expect("there are three");
        let operator = if departure == Departure::Leave { node } else { self.other_host(node) };
        self.expect_handovers(node);
        if departure != Departure::Leave {
            self.events.allow_gaps();
        }
        let command = match departure {
            Departure::Leave => Command::Leave,
            Departure::Eviction => Command::Evict { node: node.id(), at_once: false },
            Departure::Delisting => list_members(Some(self.present())),
        };
        let ticket = self.subject.begin(operator, Request::Command(command, EVENTUALLY));
        self.call_during_moves(node).await?;
        let answer = self.answer(ticket, EVENTUALLY).await?;
        let (reply, exit_reason) = match departure {
            Departure::Leave => (Reply::Leave(Ok(())), ExitReason::Left),
            Departure::Eviction => (Reply::Evict(Ok(())), ExitReason::Evicted),
            Departure::Delisting => {
                let reply = require!(&answer, Answer::Reply(reply @ Reply::Write(Ok(_))) => reply);
                (reply.clone(), ExitReason::NotListed)
            }
        };
        require!(answer, Answer::Reply(actual) if *actual == reply);
        self.converge().await?;
        require!(self.subject.exit_reason(node), Some(reason) if *reason == exit_reason);

        if departure == Departure::Delisting {
            require!(self.command(operator, list_members(None)).await?, Reply::Write(Ok(_)));
        }
        self.boot(node, StartReason::Moved).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn crash(&mut self) -> StepResult {
        let Some(node) = self.dispensable_host().await else { return Ok(Outcome::Impossible) };
        let is_silent = self.one_in(2);
        self.state.has_silent_crash |= is_silent;
        self.subject.inject(&if is_silent {
            Fault::CrashSilently(node)
        } else {
            Fault::Kill(node)
        });
        let calls = self.call_crashed(node);
        self.remove_member(node, Some(MemberStatus::Down));
        for host in self.present() {
            self.events.allow(host, Report::Suspect(node.id()));
            self.events.expect(host, Report::Down(node.id()));
        }
        self.expect_failovers(node);
        self.expect_gaps();
        self.wait_until_down(node).await?;
        for call in calls {
            let answer = self.answer(call, Duration::ZERO).await?;
            let error = require!(answer, Answer::Sum(Err(error)) => error.clone());
            require!(error, error if !matches!(error, CallError::TimedOut { .. }));
        }
        self.moves.may_rebalance = true;
        self.converge().await?;
        self.check_member_counts().await?;
        // A child that has ended with the node can start again only once its lease has expired.
        let voters = self.layout.settings().voters.as_ref();
        self.subject.pass(voters.map_or(Duration::ZERO, |voters| voters.lease * 5 / 4)).await;
        self.take_steps_without_a_machine().await?;

        // The others forget the crashed incarnation when it is evicted, or else when it returns.
        for host in self.present() {
            self.events.allow(host, Report::Retired(node.id()));
        }
        if self.one_in(3) {
            let operator = self.any_host();
            self.state.absent.insert(node, None);
            let evict = Command::Evict { node: node.id(), at_once: self.one_in(2) };
            require!(self.command(operator, evict).await?, Reply::Evict(Ok(())));
            self.settle(PROMPT).await?;
        }
        self.boot(node, StartReason::FailedOver).await?;
        Ok(Outcome::Taken)
    }

    /// Makes all nodes leave, one after the other. The children keep their states until the last
    /// node reports their loss, which it does at once.
    pub(in crate::model) async fn shut_down(&mut self) -> CheckResult {
        self.events = Events::default();
        for _ in 0..2 {
            if self.has_room_for(1) {
                let spec = self.plain_spec();
                self.create(spec).await?;
            }
        }
        let workers = self.layout.workers();
        while 1 < self.present().len() {
            // The last worker would wait for another one as long as any member remains.
            let others = &self.present() - &workers;
            let node = self.any_of(if others.is_empty() { self.present() } else { others });
            self.expect_handovers(node);
            require!(
                self.command_within(node, Command::Leave, EVENTUALLY).await?,
                Reply::Leave(Ok(()))
            );
            self.converge().await?;
        }
        let (last, children) = (self.any_host(), self.state.children().count());
        let loss = (0 < children).then_some(LeaveError::StateLost { children });
        let ticket = self.subject.begin(last, Request::Command(Command::Leave, EVENTUALLY));
        let answer =
            self.answer(ticket, 2 * self.layout.settings().heartbeat_interval + PROMPT).await?;
        let result = require!(answer, Answer::Reply(Reply::Leave(result)) => result.clone());
        require!(result.err(), error if *error == loss);
        Ok(())
    }

    /// Calls each process on `node`, which has just crashed.
    fn call_crashed(&mut self, node: Host) -> Vec<Ticket> {
        let host = self.other_host(node);
        let processes = self.state.sums().into_keys().filter(|process| host_of(process) == node);
        let call = |process| self.subject.begin(host, Request::Call(Target::Process(process), 1));
        processes.map(call).collect()
    }

    /// Checks what each node tells operators about the members that are up and those that are down.
    pub(super) async fn check_member_counts(&mut self) -> CheckResult {
        let mut counted = self.layout.counted();
        if self.layout.mode() == Mode::Quorum(Quorum::Uniform) {
            // This rule breaks a tie by not counting the first member.
            if counted.len().is_multiple_of(2) {
                counted.pop_first();
            }
        } else if self.layout.mode() != Mode::Eventual {
            counted = self.voters().await.iter().flatten().filter_map(Host::of).collect();
        }
        for host in self.present() {
            let mut up = self.present();
            up.retain(|other| self.state.are_connected(host, *other));
            let down = Vec::from_iter((&self.layout.hosts() - &up).into_iter().map(Host::id));
            let missing = self.subject.inspect(host, Node::missing_members).await;
            require!((host, missing), (_, missing) if *missing == down);
            let quorum = self.subject.inspect(host, |node| node.quorum_of(scope())).await;
            let expected = ((&counted & &up).len(), counted.len());
            require!((host, quorum, expected), (_, it, _) if (it.up, it.of) == expected);
        }
        Ok(())
    }

    /// Returns a random machine, unless the children would lose their leases or quorum without it.
    pub(super) async fn dispensable_host(&mut self) -> Option<Host> {
        let host = self.any_host();
        let voters = self.voters().await.unwrap_or_default();
        (!voters.contains(&host.id()) || 3 <= voters.len()).then_some(host)
    }

    /// Records that `node` leaves the cluster. Another member holds the states of the children that
    /// no other node may run.
    fn expect_handovers(&mut self, node: Host) {
        self.remove_member(node, None);
        self.moves.emptied.insert(node);
        self.moves.may_rebalance = true;
        for counter in self.state.counters.clone() {
            let Some(process) = counter.process().filter(|process| host_of(process) == node) else {
                continue;
            };
            let Some(child) = counter.child.as_ref().filter(|child| child.bound_to().is_some())
            else {
                continue;
            };
            self.events.ignore_handovers_of(child.id);
            self.events.expect_anywhere(Report::Stranded(child.id));
            self.expect_end(process, &[EndReason::Stopped]);
            self.state.child_mut(child.id).place = Place::Held;
        }
        for host in self.present() {
            self.events.expect(host, Report::Retired(node.id()));
        }
    }

    /// Records that the children of `node` start again elsewhere, as far as they may.
    fn expect_failovers(&mut self, node: Host) {
        let is_there = |counter: &&Counter| counter.host() == Some(node);
        for counter in Vec::from_iter(self.state.counters.iter().filter(is_there).cloned()) {
            let Some((child, process)) = counter.child.as_ref().zip(counter.process()) else {
                continue;
            };
            let hosts = self.eligible(child);
            self.allow_delay(child.id);
            if child.spec.restart == Restart::Temporary {
                self.end_child(child.id);
            } else if hosts.is_empty() {
                self.events.expect_anywhere(Report::Stranded(child.id));
                self.state.child_mut(child.id).reset(Place::Nowhere);
            } else {
                let place = Place::Starts { reason: StartReason::FailedOver, hosts };
                self.state.child_mut(child.id).reset(place);
            }
            self.expect_end(process, &[EndReason::NodeDown]);
        }
    }

    /// Lets the failover of `child` wait. A node delays a child under which other nodes have died.
    pub(super) fn allow_delay(&mut self, child: ChildId) {
        for host in self.layout.workers() {
            self.events.allow(host, Report::ChildFailed(child));
        }
    }

    /// Records that `node` is gone, with its unsupervised processes and its monitors. The others
    /// show it with `status`.
    fn remove_member(&mut self, node: Host, status: Option<MemberStatus>) {
        self.state.absent.insert(node, status);
        self.monitors.retain(|monitor| monitor.host != node);
        let ends = |counter: &mut Counter| counter.child.is_none() && counter.host() == Some(node);
        for counter in Vec::from_iter(self.state.counters.extract_if(.., ends)) {
            let process = counter.process().expect("an unsupervised process runs");
            // A node that leaves may stop the process before the others hear that it has left.
            self.expect_end(process, &[EndReason::NodeDown, EndReason::Stopped]);
        }
    }

    /// Checks that the other nodes notice the crash of `node` in time, and that operators see it.
    async fn wait_until_down(&mut self, node: Host) -> CheckResult {
        self.subject.pass(self.layout.settings().failure_timeout * 3 / 2).await;
        for host in self.present() {
            let status = self.subject.view(host).members.get(&node.id()).map(|it| it.status);
            require!((host, status), (_, Some(MemberStatus::Down)));
            let links = self.subject.inspect(host, Node::links).await;
            require!(links.iter().find(|link| link.broken), None);
        }
        Ok(())
    }

    /// Starts the node of an absent machine. The children that only it can run start with `reason`.
    async fn boot(&mut self, node: Host, reason: StartReason) -> CheckResult {
        for host in self.present() {
            self.events.expect(host, Report::Up(node.id()));
            self.events.expect(node, Report::Up(host.id()));
        }
        self.events.expect(node, Report::Joined);
        self.events.expect(node, Report::Ready);
        for report in [false, true].map(|met| self.layout.quorum_reports(met)).concat() {
            self.events.allow(node, report);
        }
        if let Some(voters) = self.voters().await {
            self.events.allow(node, Report::VotersChanged(voters));
        }
        let waits = |counter: &&mut Counter| matches!(counter.place, Place::Nowhere | Place::Held);
        for counter in self.state.counters.iter_mut().filter(waits) {
            counter.inherited = counter.names.keys().cloned().collect();
            counter.place = Place::Starts { reason, hosts: BTreeSet::from([node]) };
            // A node delays a child under which other nodes have died.
            if let Some(child) = counter.id().filter(|_| reason == StartReason::FailedOver) {
                self.events.allow(node, Report::ChildFailed(child));
            }
        }
        self.state.absent.clear();
        self.events.allow_gaps();
        self.reopen();
        self.moves.newcomer = Some(node);
        self.subject.inject(&Fault::Boot(node));
        self.recover().await
    }

    /// Waits until the cluster has recovered from a fault that the model has caused.
    pub(super) async fn recover(&mut self) -> CheckResult {
        self.settle(EVENTUALLY).await?;
        self.wait_for_voters().await;
        self.converge().await?;
        self.check_balanced().await?;
        self.check_member_counts().await?;
        self.moves.newcomer = None;
        self.subject.declare_healthy();
        Ok(())
    }
}

fn list_members(hosts: Option<BTreeSet<Host>>) -> Command {
    let members = hosts.map(|hosts| hosts.into_iter().map(Host::id).collect());
    Command::SetMembers { members, in_advance: false, replicas: Replicas::Up }
}
