//! Steps that start, find, change and end children.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::limits::CHUNK_BYTES_MAX;
use ordu_core::messages::EndReason;
use ordu_core::placement::{Exclusion, Placement, Requirement};
use ordu_core::{
    Blob, CallError, ChildError, ChildId, ChildSpec, ClaimView, Command, Name, ProcessId, Reply,
    Restart, StartChildError, StartReason, Target,
};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;

use crate::base::shorthands::{name, scope, spec};
use crate::model::events::Report;
use crate::model::state::{Child, Counter, Place};
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{
    Answer, COUNTER, IGNORES, NEVER_STARTS, Request, Started, Subject, host_of,
};
use crate::model::trial::{PROMPT, Trial, require};

/// The most children that the model keeps at a time.
const CHILDREN_MAX: usize = 6;
/// The number of names for children. It is small, so that names are used again after their end.
const CHILD_NAMES: u64 = 4;

/// What the steps of all topics do with children.
impl<S: Subject> Trial<'_, S> {
    /// Returns whether `more` children can start without making any node full, even if all children
    /// come to run on that node. Where a full node sends its children is not predictable.
    pub(super) fn has_room_for(&self, more: usize) -> bool {
        let count = self.state.children().count() + more;
        count <= CHILDREN_MAX && self.layout.settings().max_children.is_none_or(|most| count < most)
    }

    /// Returns an unnamed, permanent counter with new arguments.
    pub(super) fn plain_spec(&mut self) -> ChildSpec {
        ChildSpec::new(COUNTER, self.any_number().to_string().as_str())
    }

    /// Creates a child through a random node, and returns it with its process.
    pub(super) async fn create(&mut self, spec: ChildSpec) -> Result<(ChildId, ProcessId), String> {
        let host = self.any_host();
        let started = self.start_through(host, spec.clone()).await?;
        let started = require!(started, Ok(started) => started.clone());
        require!(&started, Started { was_replicated: Some(true), has_other_args: false, .. });
        let Started { child, process, token, .. } = started;
        let process = require!(process, Some(process) => process.clone());

        // The token lets another node see the process at once.
        let other = self.other_host(host);
        require!(self.command(other, Command::CatchUp { token }).await?, Reply::CatchUp(Ok(())));
        let shown = self.subject.view(other).process(&Target::Child(scope(), child));
        require!(shown, Some(shown) if *shown == process);

        self.expect_child(Child::new(child, spec));
        self.settle(PROMPT).await?;
        require!(self.state.child_mut(child).process(), Some(runs) if **runs == process);
        Ok((child, process))
    }

    /// Terminates a child through a random node.
    pub(super) async fn remove(&mut self, child: ChildId) -> CheckResult {
        let host = self.any_host();
        let process = self.state.child_mut(child).process().cloned();
        self.end_child(child);
        let reply = self.command(host, Command::Terminate { scope: scope(), child }).await?;
        require!(reply, Reply::Terminate(Ok(_)));
        if let Some(process) = process.filter(|process| self.subject.sums().contains_key(process)) {
            return Err(format!("{process} still runs when {host} confirms the termination"));
        }
        self.settle(PROMPT).await?;

        // A retry succeeds if its node does not know yet that a majority has the end.
        let other = self.any_host();
        let reply = self.command(other, Command::Terminate { scope: scope(), child }).await?;
        require!(reply, Reply::Terminate(Ok(_) | Err(ChildError::Unknown { .. })));
        Ok(())
    }

    /// Records that a child ends, and that this stops its process and those of its nested children.
    pub(super) fn end_child(&mut self, child: ChildId) {
        let before = self.state.sums();
        self.state.end_child(child);
        let after = self.state.sums();
        for process in before.keys().filter(|process| !after.contains_key(process)) {
            self.expect_end(process, &[EndReason::Stopped]);
        }
    }

    /// Returns the process of a child that must run.
    pub(super) fn process_of(&mut self, child: ChildId) -> ProcessId {
        self.state.child_mut(child).process().cloned().expect("the child has settled")
    }

    pub(super) async fn start_through(
        &mut self,
        host: Host,
        spec: ChildSpec,
    ) -> Result<Result<Started, StartChildError>, String> {
        let answer = self.ask(host, start_request(spec)).await?;
        Ok(require!(answer, Answer::Start(result) => result.clone()))
    }

    fn expect_child(&mut self, child: Child) {
        let place = Place::Starts { reason: StartReason::Fresh, hosts: self.eligible(&child) };
        self.state.ended.remove(&child.id);
        self.state.counters.push(Counter::new(Some(child), place));
    }

    /// Returns a name that no child has now, if a random one is free.
    fn free_name(&mut self) -> Option<Name> {
        let name = name(&format!("model-child-{}", self.random.below(CHILD_NAMES)));
        self.state.child(ChildId::of_name(&name)).is_none().then_some(name)
    }

    fn any_args(&mut self) -> Blob {
        let sum = self.any_number();
        let chunks = self.pick([0, 0, 0, 0, 1, 2]).unwrap_or_default();
        let text = if chunks == 0 {
            sum.to_string()
        } else {
            format!("{sum} {}", chunks * CHUNK_BYTES_MAX)
        };
        Blob::from(text.as_str())
    }

    /// Returns a counter with up to one unusual option.
    fn any_spec(&mut self) -> ChildSpec {
        let mut spec = ChildSpec::new(COUNTER, self.any_args());
        spec.name = self.free_name().filter(|_| !self.one_in(4));
        match self.random.below(16) {
            0 | 1 => spec.restart = Restart::Transient,
            2 | 3 => spec.restart = Restart::Temporary,
            4 => spec.pinned = true,
            5 => {
                let worker = self.any_of(&self.layout.workers() & &self.present());
                spec.needs = vec![Requirement::Node(worker.id())];
            }
            6 => spec.placement = Placement::Random,
            7 => spec.placement = Placement::bounded(100),
            8 => {
                spec.placement = Placement::spread();
                spec.placement_key = Some(Blob::from("model"));
            }
            9 | 10 => {
                // Any other parent can end with its node, while its nested child fails over.
                let lasts = |child: &&Child| child.spec.restart != Restart::Temporary;
                let parents = self.state.children().filter(lasts).map(|child| child.id);
                spec.parent = self.pick(Vec::from_iter(parents));
            }
            _ => {}
        }
        // These strategies weigh loads, so any start or end could make the child move.
        spec.pinned |= spec.placement != Placement::Random && !spec.placement.is_ring();
        spec
    }
}

fn start_request(spec: ChildSpec) -> Request {
    Request::Command(Command::Start { scope: scope(), spec }, PROMPT)
}

/// The steps.
impl<S: Subject> Trial<'_, S> {
    pub(super) async fn start(&mut self) -> StepResult {
        if !self.has_room_for(1) {
            return Ok(Outcome::Impossible);
        }
        let spec = self.any_spec();
        self.create(spec).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn ensure(&mut self) -> StepResult {
        let named = self.any_child().filter(|(child, _)| child.spec.name.is_some());
        let Some((child, process)) = named else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let has_other_args = self.one_in(2);
        let args = if has_other_args { Blob::from("0") } else { child.spec.args.clone() };
        let found = self.start_through(host, ChildSpec { args, ..child.spec.clone() }).await?;
        require!(found, Ok(found @ Started { was_replicated: None, .. }) if found.child == child.id
            && found.process.as_ref() == Some(&process)
            && found.has_other_args == has_other_args);

        let other_kind = ChildSpec { name: child.spec.name, ..spec(NEVER_STARTS) };
        let refused = self.start_through(host, other_kind).await?;
        require!(refused, Err(StartChildError::OtherKind { kind, .. }) if kind == COUNTER);
        Ok(Outcome::Taken)
    }

    pub(super) async fn ensure_at_once(&mut self) -> StepResult {
        let name = self.free_name().filter(|_| self.has_room_for(1));
        let Some(name) = name else { return Ok(Outcome::Impossible) };
        let child = ChildId::of_name(&name);
        let spec = ChildSpec { name: Some(name), ..self.plain_spec() };
        let begin = |host| self.subject.begin(host, start_request(spec.clone()));
        let tickets = Vec::from_iter(self.layout.hosts().into_iter().map(begin));
        let mut processes = BTreeSet::new();
        for ticket in tickets {
            let answer = self.answer(ticket, 2 * PROMPT).await?;
            processes
                .insert(require!(answer, Answer::Start(Ok(started)) => started.process.clone()));
        }
        self.expect_child(Child { id: child, spec, is_contested: true });
        self.settle(PROMPT).await?;
        let process = self.process_of(child);
        require!(processes, processes if *processes == BTreeSet::from([Some(process.clone())]));
        Ok(Outcome::Taken)
    }

    pub(super) async fn failed_start(&mut self) -> StepResult {
        let name = self.free_name().filter(|_| self.has_room_for(1));
        let Some(child) = name.as_ref().map(ChildId::of_name) else {
            return Ok(Outcome::Impossible);
        };
        let host = self.any_host();
        if self.one_in(2) {
            self.events.expect_anywhere(Report::ChildFailed(child));
            let spec = ChildSpec { name, ..spec(NEVER_STARTS) };
            // The cause may be the node, so the child gets its chance on one more.
            if 1 < self.eligible(&Child::new(child, spec.clone())).len() {
                let passed_on = Report::GivenUp { child, given_up_by: 1, quarantined: false };
                self.events.expect_anywhere(passed_on);
                self.events.expect_anywhere(Report::ChildFailed(child));
            }
            let result = self.start_through(host, spec).await?;
            require!(result, Err(StartChildError::Failed { .. }));
        } else {
            let result = self.start_through(host, ChildSpec { name, ..spec(IGNORES) }).await?;
            require!(result, Err(StartChildError::Ignored));
        }
        Ok(Outcome::Taken)
    }

    pub(super) async fn stranded(&mut self) -> StepResult {
        let need = Requirement::Label { key: "planet".into(), value: "mars".into() };
        let spec = ChildSpec { needs: vec![need.clone()], ..self.plain_spec() };
        let host = self.any_host();
        let result = self.start_through(host, spec.clone()).await?;
        let unmet = Exclusion::Requirement(need);
        let child = require!(result, Err(StartChildError::NoEligibleMember { child, members })
            if members.iter().filter(|(_, exclusion)| *exclusion == unmet).count()
                == self.layout.workers().len() => *child);

        self.state.counters.push(Counter::new(Some(Child::new(child, spec)), Place::Nowhere));
        self.events.expect_anywhere(Report::Stranded(child));
        self.rest(Duration::from_secs(2)).await?;
        let other = self.any_host();
        let stranded = self.subject.inspect(other, |node| node.stranded(scope())).await;
        require!(stranded.as_slice(), [only] if *only == child);
        self.remove(child).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn terminate(&mut self) -> StepResult {
        let Some((child, _)) = self.any_child() else { return Ok(Outcome::Impossible) };
        self.remove(child.id).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn restart(&mut self) -> StepResult {
        let Some((child, old)) = self.any_child() else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let hosts = BTreeSet::from([host_of(&old)]);
        self.state
            .child_mut(child.id)
            .reset(Place::Starts { reason: StartReason::Restarted, hosts });
        self.expect_end(&old, &[EndReason::Stopped]);
        let reply =
            self.command(host, Command::Restart { scope: scope(), child: child.id }).await?;
        self.settle(PROMPT).await?;
        let new = self.process_of(child.id);
        require!(reply, Reply::Restart(Ok(process)) if *process == new);
        Ok(Outcome::Taken)
    }

    pub(super) async fn replace_args(&mut self) -> StepResult {
        // Users of the crate `ordu` can only replace the arguments of a named child.
        let named = self.any_child().filter(|(child, _)| child.spec.name.is_some());
        let Some((Child { id: child, .. }, _)) = named else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let args = self.any_args();
        let kind = COUNTER.to_owned();
        let command = Command::ReplaceArgs { scope: scope(), child, kind, args: args.clone() };
        require!(self.command(host, command).await?, Reply::Write(Ok(_)));
        self.state.child_mut(child).child.as_mut().expect("it is a child").spec.args = args;
        Ok(Outcome::Taken)
    }

    pub(super) async fn unknown_child(&mut self) -> StepResult {
        let scope = scope();
        let child = ChildId::of_name(&name("model-unknown"));
        let host = self.any_host();
        let reply = self.command(host, Command::Terminate { scope, child }).await?;
        require!(reply, Reply::Terminate(Err(ChildError::Unknown { .. })));
        let reply = self.command(host, Command::Restart { scope, child }).await?;
        require!(reply, Reply::Restart(Err(ChildError::Unknown { .. })));
        let reply = self.command(host, Command::Release { scope, child }).await?;
        require!(reply, Reply::Release(Err(ChildError::Unknown { .. })));
        let answer = self.ask(host, Request::Call(Target::Child(scope, child), 1)).await?;
        require!(answer, Answer::Sum(Err(CallError::NotFound)));

        let orphan = ChildSpec { parent: Some(child), ..self.plain_spec() };
        require!(self.start_through(host, orphan).await?, Err(StartChildError::NoParent { .. }));
        Ok(Outcome::Taken)
    }

    pub(super) async fn explain(&mut self) -> StepResult {
        let Some((child, process)) = self.any_child() else { return Ok(Outcome::Impossible) };
        let id = child.id;
        for host in self.present() {
            let result = self.subject.inspect(host, move |node| node.explain(scope(), id)).await;
            let explanation = require!(result, Ok(explanation) => explanation.clone());
            // The claim of a crashed member remains until that member is forgotten.
            let is_valid = |claim: &&ClaimView| claim.visible || self.state.absent.is_empty();
            let claims = Vec::from_iter(explanation.claims.iter().filter(is_valid));
            require!(claims.as_slice(), [claim]
                if claim.rank.process == process && claim.running && claim.visible);
            require!(&explanation, it if !it.quarantined && it.delay.is_none());

            let able = explanation.candidates.iter().filter(|member| member.exclusion.is_none());
            let able = BTreeSet::from_iter(able.filter_map(|member| Host::of(&member.node)));
            require!(able, able if *able == self.eligible(&child));
            // A terminated child counts until its claim is deleted, which no view shows.
            if self.check_loads(host, id).await.is_err() {
                self.subject.pass(PROMPT).await;
                self.check_loads(host, id).await?;
            }
        }
        Ok(Outcome::Taken)
    }

    /// Checks how many children other than `id` the node on `host` counts on each member.
    async fn check_loads(&mut self, host: Host, id: ChildId) -> CheckResult {
        let result = self.subject.inspect(host, move |node| node.explain(scope(), id)).await;
        let explanation = require!(result, Ok(explanation) => explanation.clone());
        for member in &explanation.candidates {
            let is_there = |counter: &&Counter| {
                counter.id().is_some_and(|other| other != id)
                    && counter.host() == Host::of(&member.node)
            };
            let others = self.state.counters.iter().filter(is_there).count();
            require!(member, member if member.children == others);
        }
        Ok(())
    }
}
