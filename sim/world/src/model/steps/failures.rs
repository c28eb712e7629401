//! Steps in which processes end by themselves: restart policies, backoff and quarantine.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::messages::EndReason;
use ordu_core::{
    Blob, Budget, ChildError, ChildId, ChildSpec, Command, Event, ProcessId, Replicas, Reply,
    Restart, StartReason,
};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;

use crate::base::shorthands::{name, scope};
use crate::model::events::Report;
use crate::model::state::Place;
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{Subject, host_of};
use crate::model::trial::{EVENTUALLY, PROMPT, Trial, require};

const FAILURE: &str = "the model has told it to fail";

impl<S: Subject> Trial<'_, S> {
    pub(super) async fn exit(&mut self) -> StepResult {
        let Some((counter, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let failure = self.one_in(2).then_some(FAILURE);
        let Some(child) = counter.child else {
            self.end_process(&process, failure);
            self.state.counters.retain(|counter| counter.process() != Some(&process));
            return Ok(Outcome::Taken);
        };
        let is_restarted = match child.spec.restart {
            Restart::Permanent => true,
            Restart::Transient => failure.is_some(),
            Restart::Temporary => false,
        };
        if is_restarted {
            self.fail_and_restart(child.id, failure).await?;
        } else {
            self.end_child(child.id);
            self.end_process(&process, failure);
        }
        Ok(Outcome::Taken)
    }

    pub(super) async fn backoff(&mut self) -> StepResult {
        if !self.has_room_for(1) {
            return Ok(Outcome::Impossible);
        }
        let settings = self.layout.settings();
        let spec = self.plain_spec();
        let (child, process) = self.create(spec).await?;
        self.give_name(child).await?;
        for failures in 1..=3 + self.random.below(3) as u32 {
            let longest =
                (settings.min_backoff * 2_u32.pow(failures - 1)).min(settings.max_backoff);
            let backoff = self.fail_and_restart(child, Some(FAILURE)).await?;
            require!(backoff, backoff if (longest / 2..=longest).contains(backoff));

            let failing =
                self.subject.inspect(host_of(&process), |node| node.failing(scope())).await;
            let is_listed = failing.iter().any(|kind| kind.children.contains(&child));
            require!((failures, is_listed), (1 | 2, false) | (3.., true));
        }
        self.rest(settings.max_backoff + settings.max_backoff / 20).await?;
        let backoff = self.fail_and_restart(child, Some(FAILURE)).await?;
        require!(backoff, backoff if *backoff <= settings.min_backoff);
        self.remove(child).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn quarantine(&mut self) -> StepResult {
        if !self.has_room_for(1) {
            return Ok(Outcome::Impossible);
        }
        let failures = self.random.below(3) as u16;
        let nodes = 1 + self.random.below(4) as u16;
        let budget = Some(Budget { failures, nodes, ..Budget::default() });
        let spec = ChildSpec { budget, ..self.plain_spec() };
        let (child, _) = self.create(spec).await?;

        let mut untried = self.layout.workers();
        let nodes = untried.len().min(nodes.into());
        for given_up_by in 1..=nodes {
            for _ in 0..failures {
                self.fail_and_restart(child, Some(FAILURE)).await?;
            }
            untried.remove(&host_of(&self.process_of(child)));
            let next = Place::Starts { reason: StartReason::Moved, hosts: untried.clone() };
            self.give_up(
                child,
                given_up_by,
                if given_up_by < nodes { next } else { Place::Nowhere },
            );
            self.settle(EVENTUALLY).await?;
        }
        self.check_quarantine(child, &self.layout.workers() - &untried).await?;

        let host = self.any_host();
        let place = Place::Starts { reason: StartReason::Moved, hosts: self.layout.workers() };
        self.state.child_mut(child).reset(place);
        let reply = self.command(host, Command::Release { scope: scope(), child }).await?;
        require!(reply, Reply::Release(Ok(_)));
        self.settle(PROMPT).await?;
        self.remove(child).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn escalate(&mut self) -> StepResult {
        if !self.has_room_for(2) {
            return Ok(Outcome::Impossible);
        }
        let spec = self.plain_spec();
        let (parent, old) = self.create(spec).await?;
        let budget = Some(Budget { failures: 0, nodes: 1, ..Budget::default() });
        let spec = ChildSpec { budget, parent: Some(parent), escalates: true, ..self.plain_spec() };
        let (nested, _) = self.create(spec).await?;

        // The restart of the parent ends the quarantine.
        let next = Place::Starts { reason: StartReason::Moved, hosts: self.layout.workers() };
        let process = self.process_of(nested);
        self.end_process(&process, Some(FAILURE));
        self.state.child_mut(nested).reset(next);
        let report = Report::GivenUp { child: nested, given_up_by: 1, quarantined: true };
        self.events.expect(host_of(&process), report);
        self.events.expect(host_of(&process), Report::ChildFailed(nested));
        self.expect_end(&old, &[EndReason::Stopped]);
        self.expect_restart(parent, &old);
        self.settle(EVENTUALLY).await?;
        self.remove(parent).await?;
        Ok(Outcome::Taken)
    }

    /// Gives `child` a name that each of its later processes must have.
    async fn give_name(&mut self, child: ChildId) -> CheckResult {
        let (name, value) = (name("model-given"), Blob::from("given"));
        let process = self.process_of(child);
        let host = host_of(&process);
        let counter = self.state.child_mut(child);
        counter.names.insert(name.clone(), value.clone());
        counter.given.insert(name.clone());
        let command =
            Command::GiveName { scope: scope(), name, process, value, replicas: Replicas::One };
        require!(self.command(host, command).await?, Reply::Write(Ok(_)));
        Ok(())
    }

    fn end_process(&mut self, process: &ProcessId, failure: Option<&str>) {
        let reason = failure.map_or(EndReason::Finished, |text| EndReason::Failed(text.into()));
        self.expect_end(process, &[reason]);
        self.subject.end_process(process, failure);
    }

    /// Records that the node of `old` reports a failure of `child`, and restarts it.
    fn expect_restart(&mut self, child: ChildId, old: &ProcessId) {
        let hosts = BTreeSet::from([host_of(old)]);
        self.state.child_mut(child).reset(Place::Starts { reason: StartReason::Restarted, hosts });
        self.events.expect(host_of(old), Report::ChildFailed(child));
    }

    /// Ends the process of a child, and checks that its node restarts the child after exactly the
    /// backoff that it reports. Returns that backoff.
    async fn fail_and_restart(
        &mut self,
        child: ChildId,
        failure: Option<&str>,
    ) -> Result<Duration, String> {
        let old = self.process_of(child);
        let failed_at = self.subject.now();
        self.end_process(&old, failure);
        self.state.child_mut(child).reset(Place::Nowhere);
        self.events.expect(host_of(&old), Report::ChildFailed(child));
        // No backoff is as short as this.
        self.subject.pass(self.layout.settings().min_backoff / 3).await;
        self.observe()?;
        let backoff = require!(self.events.seen().next_back(),
            Some(Event::ChildFailed { backoff, reason, .. })
                if failure.is_none_or(|failure| reason.contains(failure)) => *backoff);

        // The margin covers a fast clock, and a slow one.
        let margin = backoff / 50;
        self.subject.pass((failed_at + (backoff - margin)).since(self.subject.now())).await;
        self.observe()?;
        let hosts = BTreeSet::from([host_of(&old)]);
        self.state.child_mut(child).place = Place::Starts { reason: StartReason::Restarted, hosts };
        self.settle(2 * margin + PROMPT).await?;
        Ok(backoff)
    }

    /// Makes a child exceed its budget on its node, which is the `given_up_by`th to see that.
    fn give_up(&mut self, child: ChildId, given_up_by: usize, next: Place) {
        let process = self.process_of(child);
        let quarantined = next == Place::Nowhere;
        self.end_process(&process, Some(FAILURE));
        self.state.child_mut(child).reset(next);
        self.events.expect(host_of(&process), Report::ChildFailed(child));
        self.events.expect(host_of(&process), Report::GivenUp { child, given_up_by, quarantined });
    }

    async fn check_quarantine(&mut self, child: ChildId, tried: BTreeSet<Host>) -> CheckResult {
        self.rest(Duration::from_secs(2)).await?;
        let host = self.any_host();
        let listed = self.subject.inspect(host, |node| node.quarantined(scope())).await;
        let given_up = require!(listed.as_slice(), [only] if only.child == child => &only.given_up);
        let nodes = BTreeSet::from_iter(given_up.iter().filter_map(|by| Host::of(&by.node)));
        require!(nodes, nodes if *nodes == tried);
        let reply = self.command(host, Command::Restart { scope: scope(), child }).await?;
        require!(reply, Reply::Restart(Err(ChildError::Quarantined { .. })));
        Ok(())
    }
}
