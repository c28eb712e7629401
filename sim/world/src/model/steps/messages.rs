//! Steps that send messages to processes, and monitor them.

use std::collections::BTreeSet;

use ordu_core::messages::EndReason;
use ordu_core::{CallError, ProcessId, Replicas, Reply, Target, WriteError};
use ordu_sim::Host;
use ordu_sim::internal::{CheckResult, log_uniform};

use crate::base::shorthands::{name, scope};
use crate::model::events::Report;
use crate::model::state::Counter;
use crate::model::steps::registry::register;
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{Answer, Request, Subject, host_of};
use crate::model::trial::{Monitor, PROMPT, Trial, require};

/// The one-way messages that a step sends before it waits for their arrival. A sender has credits
/// for several such bursts, so a longer series needs the credits to return.
const BURST: u64 = 200;

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn call(&mut self) -> StepResult {
        let Some((counter, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let target = self.any_target(&counter, &process);
        self.add_through(host, target, &process).await?;

        let unknown = Target::Name(scope(), name("model-unknown"));
        let answer = self.ask(host, Request::Call(unknown, 1)).await?;
        require!(answer, Answer::Sum(Err(CallError::NotFound)));
        Ok(Outcome::Taken)
    }

    pub(super) async fn send(&mut self) -> StepResult {
        let Some((counter, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let target = self.any_target(&counter, &process);
        // Only a shell has credits.
        let most = if self.layout.retries_calls { 8 * BURST } else { 4 };
        for sent in 1..=log_uniform((1, most), self.random) {
            let more = self.any_number();
            self.state.counter_mut(&process).sum += more;
            require!(
                self.ask(host, Request::Send(target.clone(), more)).await?,
                Answer::Sent(Ok(()))
            );
            if sent.is_multiple_of(BURST) {
                self.rest(PROMPT).await?;
            }
        }
        Ok(Outcome::Taken)
    }

    pub(super) async fn publish(&mut self) -> StepResult {
        let host = self.any_host();
        let group = self.any_key();
        let more = self.any_number();
        let mut members = 0;
        let mut nodes = BTreeSet::new();
        for counter in self.state.counters.iter_mut().filter(|it| it.groups.contains_key(&group)) {
            counter.sum += more;
            members += 1;
            nodes.extend(counter.host());
        }
        let answer = self.ask(host, Request::Publish(group, more)).await?;
        require!(answer, Answer::Published(Ok(sent))
            if (sent.members, sent.nodes, sent.unreachable) == (members, nodes.len(), 0));
        Ok(Outcome::Taken)
    }

    pub(super) async fn monitor(&mut self) -> StepResult {
        let Some((_, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let ticket = self.subject.begin(host, Request::Monitor(process.clone()));
        self.monitors.push(Monitor { host, ticket, process: process.clone(), reasons: Vec::new() });
        // The call follows the monitor, so its reply shows that the monitor has arrived.
        self.add(host, &process).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn dead_process(&mut self) -> StepResult {
        let Some(process) = self.pick(self.dead.clone()) else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let target = Target::Process(process.clone());
        let more = self.any_number();
        let answer = self.ask(host, Request::Call(target.clone(), more)).await?;
        require!(answer, Answer::Sum(Err(error)) if error.is_safe_to_retry());

        // Either the sender or the receiving node must say that the message is dropped.
        let more = self.any_number();
        let answer = self.ask(host, Request::Send(target, more)).await?;
        if require!(answer, Answer::Sent(result) => result.is_ok()) {
            self.events
                .expect(host_of(&process), Report::MessageDropped { number: process.number });
        }

        let command = register(&name("model-unknown"), &process, &"".into(), Replicas::One);
        require!(
            self.command(host, command).await?,
            Reply::Write(Err(WriteError::NoProcess { .. }))
        );

        let is_same_node =
            self.subject.view(host).up(process.node()) == Some(process.member_id.key());
        let reason = if is_same_node { EndReason::Unknown } else { EndReason::NodeDown };
        let answer = self.ask(host, Request::Monitor(process)).await?;
        require!(answer, Answer::Ended(ended) if *ended == reason);
        Ok(Outcome::Taken)
    }

    /// Adds a random number to `process` by a call from `host`, and checks the reply.
    pub(super) async fn add(&mut self, host: Host, process: &ProcessId) -> CheckResult {
        self.add_through(host, Target::Process(process.clone()), process).await
    }

    /// Like [`add`](Self::add), with a call to `target`, which must lead to `process`.
    pub(super) async fn add_through(
        &mut self,
        host: Host,
        target: Target,
        process: &ProcessId,
    ) -> CheckResult {
        let more = self.any_number();
        let counter = self.state.counter_mut(process);
        counter.sum += more;
        let expected = counter.sum;
        let answer = self.ask(host, Request::Call(target, more)).await?;
        require!(answer, Answer::Sum(Ok(sum)) if *sum == expected);
        Ok(())
    }

    /// Returns one of the addresses of a counter.
    fn any_target(&mut self, counter: &Counter, process: &ProcessId) -> Target {
        let names = counter.names.keys().map(|name| Target::Name(scope(), name.clone()));
        let child = counter.id().map(|child| Target::Child(scope(), child));
        let targets = names.chain(child).chain([Target::Process(process.clone())]);
        self.pick(targets).expect("each counter has the id of its process")
    }
}
