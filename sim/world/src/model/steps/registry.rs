//! Steps that change names, groups and metadata.

use ordu_core::messages::{EndReason, ReadView};
use ordu_core::resolution::Precedence;
use ordu_core::{Blob, Command, Name, ProcessId, Replicas, Reply, WriteError};
use ordu_sim::Host;
use ordu_sim::internal::CheckResult;

use crate::base::shorthands::{name, scope};
use crate::model::events::Report;
use crate::model::state::{Counter, Place};
use crate::model::steps::{Outcome, StepResult};
use crate::model::subject::{Answer, Request, Subject, host_of};
use crate::model::trial::{PROMPT, Trial, require};

/// The most unsupervised processes that the model keeps at a time.
const PROCESSES_MAX: usize = 3;
/// The number of names, of groups and of keys. It is small, so that requests collide.
const KEYS: u64 = 3;

const REPLICAS: [Replicas; 5] =
    [Replicas::One, Replicas::Two, Replicas::Majority, Replicas::All, Replicas::Up];

impl<S: Subject> Trial<'_, S> {
    pub(super) fn any_key(&mut self) -> Name {
        name(&format!("model-{}", self.random.below(KEYS)))
    }

    /// Returns how many copies a write waits for. They can all be made now.
    fn any_replicas(&mut self) -> Replicas {
        let is_whole = self.layout.counted().is_subset(&self.present());
        let possible = REPLICAS.into_iter().filter(|it| is_whole || *it != Replicas::All);
        self.pick(possible).expect("one copy is always possible")
    }

    pub(super) async fn spawn(&mut self) -> StepResult {
        if !self.may_spawn(1) {
            return Ok(Outcome::Impossible);
        }
        let host = self.any_host();
        self.spawn_on(host).await?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn register(&mut self) -> StepResult {
        let Some((counter, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let mut host = self.any_host();
        let name = self.any_key();
        let value = self.any_value();
        let replicas = self.any_replicas();
        let mut holder = self.state.holder(&name).map(|(holder, _)| holder);
        if self.state.counter_mut(&process).inherited.remove(&name) {
            // The start function of a moved child registers the child's names again.
            host = host_of(&process);
            holder = None;
        } else if counter.child.is_some() && holder.as_ref() == Some(&process) {
            // A fault may have moved the child, so the model does not know the answer.
            return Ok(Outcome::Impossible);
        }
        let reply = self.command(host, register(&name, &process, &value, replicas)).await?;
        if let Some(taken) = holder {
            require!(reply,
                Reply::Write(Err(WriteError::NameTaken { holder, .. })) if *holder == taken);
            return Ok(Outcome::Taken);
        }
        require!(reply, Reply::Write(Ok(_)));
        let key = (scope(), name.clone());
        self.check_copies(host, replicas, |view| view.names.contains_key(&key))?;
        self.state.counter_mut(&process).names.insert(name, value);
        Ok(Outcome::Taken)
    }

    pub(super) async fn unregister(&mut self) -> StepResult {
        let name = self.any_key();
        let Some(process) = self.holder_or_other(&name) else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        self.state.counter_mut(&process).inherited.remove(&name);
        let was_holder = self.state.counter_mut(&process).names.remove(&name).is_some();
        let key = (scope(), name.clone());
        let reply =
            self.command(host, Command::Unregister { scope: scope(), name, process }).await?;
        if was_holder {
            require!(reply, Reply::Write(Ok(_)));
            self.check_copies(host, Replicas::One, |view| !view.names.contains_key(&key))?;
        } else {
            require!(reply, Reply::Write(Err(WriteError::NotHolder { .. })));
        }
        Ok(Outcome::Taken)
    }

    pub(super) async fn update(&mut self) -> StepResult {
        let name = self.any_key();
        let Some(process) = self.holder_or_other(&name) else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let old = self.state.counter_mut(&process).names.get(&name).cloned();
        let expected = old.clone().filter(|_| !self.one_in(3)).unwrap_or_else(|| "stale".into());
        let value = self.any_value();
        let command = Command::Update {
            scope: scope(),
            name: name.clone(),
            process: process.clone(),
            expected: expected.clone(),
            value: value.clone(),
        };
        let reply = self.command(host, command).await?;
        match old {
            None => require!(reply, Reply::Write(Err(WriteError::NotHolder { .. }))),
            Some(old) if old != expected => {
                require!(reply, Reply::Write(Err(WriteError::Changed { value })) if *value == old);
            }
            Some(_) => {
                require!(reply, Reply::Write(Ok(_)));
                self.state.counter_mut(&process).inherited.remove(&name);
                self.state.counter_mut(&process).names.insert(name, value);
            }
        }
        Ok(Outcome::Taken)
    }

    /// Each node accepts the name for its own process before it hears of the other one. The
    /// conflict rule then stops one process, whose sum must reach the other.
    pub(super) async fn race_for_name(&mut self) -> StepResult {
        let name = self.any_key();
        if self.state.holder(&name).is_some() || !self.may_spawn(2) {
            return Ok(Outcome::Impossible);
        }
        let first = self.any_host();
        let mut rivals = Vec::new();
        for host in [first, self.other_host(first)] {
            let process = self.spawn_on(host).await?;
            self.add(host, &process).await?;
            rivals.push(process);
        }
        let value = self.any_value();
        let mut tickets = Vec::new();
        for process in &rivals {
            let request = Request::Command(register(&name, process, &value, Replicas::One), PROMPT);
            tickets.push(self.subject.begin(host_of(process), request));
        }
        for ticket in tickets {
            require!(self.answer(ticket, PROMPT).await?, Answer::Reply(Reply::Write(Ok(_))));
        }

        // Which process is older depends on the hybrid clocks of the two nodes.
        let deadline = self.subject.now() + self.layout.settings().failure_timeout;
        while self.subject.now() < deadline
            && rivals.iter().all(|it| self.subject.sums().contains_key(it))
        {
            self.subject.pass(PROMPT / 4).await;
        }
        let running = self.subject.sums();
        rivals.sort_by_key(|process| running.contains_key(process));
        let [loser, winner] = rivals.as_slice() else { unreachable!("there are two rivals") };
        self.state.counter_mut(winner).names.insert(name, value);
        self.expect_merge(winner, loser);
        Ok(Outcome::Taken)
    }

    /// Records that `loser` loses a conflict, and that `winner` adds its sum.
    pub(super) fn expect_merge(&mut self, winner: &ProcessId, loser: &ProcessId) {
        let lost = self.state.counter_mut(loser).clone();
        self.state.counter_mut(winner).merge(lost);
        self.state.counters.retain(|counter| counter.process() != Some(loser));
        self.expect_end(loser, &[EndReason::Stopped]);
        let conflict = Report::Conflict { winner: winner.clone(), loser: loser.clone() };
        self.events.expect(host_of(winner), conflict.clone());
        self.events.expect(host_of(loser), conflict);
        let merged = Report::Merged { winner: winner.clone(), loser: loser.clone() };
        self.events.expect(host_of(winner), merged.clone());
        self.events.expect(host_of(loser), merged);
    }

    pub(super) async fn join_group(&mut self) -> StepResult {
        let Some((_, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let group = self.any_key();
        let metadata = self.any_value();
        let replicas = self.any_replicas();
        self.state.counter_mut(&process).groups.insert(group.clone(), metadata.clone());
        let command = Command::JoinGroup {
            scope: scope(),
            group: group.clone(),
            process: process.clone(),
            metadata: metadata.clone(),
            replicas,
        };
        require!(self.command(host, command).await?, Reply::Write(Ok(_)));
        self.check_copies(host, replicas, |view| {
            let members = view.groups.get(&(scope(), group.clone()));
            members.is_some_and(|members| members.get(&process) == Some(&metadata))
        })?;
        Ok(Outcome::Taken)
    }

    pub(super) async fn leave_group(&mut self) -> StepResult {
        let Some((counter, process)) = self.any_counter() else { return Ok(Outcome::Impossible) };
        let host = self.any_host();
        let group = self.pick(counter.groups.into_keys()).unwrap_or_else(|| self.any_key());
        let was_member = self.state.counter_mut(&process).groups.remove(&group).is_some();
        let reply =
            self.command(host, Command::LeaveGroup { scope: scope(), group, process }).await?;
        if was_member {
            require!(reply, Reply::Write(Ok(_)));
        } else {
            require!(reply, Reply::Write(Err(WriteError::NotHolder { .. })));
        }
        Ok(Outcome::Taken)
    }

    pub(super) async fn write_meta(&mut self) -> StepResult {
        let host = self.any_host();
        let key = self.any_key();
        let value = (!self.one_in(3)).then(|| self.any_value());
        let replicas = self.any_replicas();
        match &value {
            Some(value) => self.state.metadata.insert(key.clone(), value.clone()),
            None => self.state.metadata.remove(&key),
        };
        let scope = scope();
        let command =
            Command::WriteMeta { scope, key: key.clone(), value: value.clone(), replicas };
        let reply = self.command(host, command).await?;
        let token = require!(reply, Reply::Write(Ok(token)) => token.clone());
        let shows = |view: &ReadView| view.metadata.get(&(scope, key.clone())) == value.as_ref();
        self.check_copies(host, replicas, shows)?;

        let other = self.other_host(host);
        if self.one_in(2) {
            require!(
                self.command(other, Command::CatchUp { token }).await?,
                Reply::CatchUp(Ok(()))
            );
            self.check_copies(other, Replicas::One, shows)?;
        } else {
            let replicate = Command::Replicate { replicas: Replicas::Up };
            require!(self.command(host, replicate).await?, Reply::Write(Ok(_)));
            self.check_copies(host, Replicas::Up, shows)?;
        }
        Ok(Outcome::Taken)
    }

    fn may_spawn(&self, more: usize) -> bool {
        let unsupervised = self.state.counters.iter().filter(|counter| counter.child.is_none());
        unsupervised.count() + more <= PROCESSES_MAX
    }

    async fn spawn_on(&mut self, host: Host) -> Result<ProcessId, String> {
        let reply =
            self.command(host, Command::Spawn { precedence: Precedence::default() }).await?;
        let process = require!(reply,
            Reply::Spawn(Ok(process)) if host_of(process) == host => process.clone());
        self.state.counters.push(Counter::new(None, Place::Runs(process.clone())));
        Ok(process)
    }

    /// Returns the holder of `name` in most cases, and else any process.
    fn holder_or_other(&mut self, name: &Name) -> Option<ProcessId> {
        let holder = self.state.holder(name).filter(|_| !self.one_in(4)).map(|(holder, _)| holder);
        holder.or_else(|| self.any_counter().map(|(_, process)| process))
    }

    /// Checks, at the moment of a reply from `host`, that it and enough members show the write.
    fn check_copies(
        &self,
        host: Host,
        replicas: Replicas,
        shows: impl Fn(&ReadView) -> bool,
    ) -> CheckResult {
        let counted = self.layout.counted();
        let mut copies = self.present();
        let has_lied = |other: Host| other != host && self.subject.has_lied(other);
        copies.retain(|other| has_lied(*other) || shows(&self.subject.view(*other)));
        #[allow(clippy::wildcard_enum_match_arm, reason = "the enum is not exhaustive")]
        let are_enough = match replicas {
            Replicas::Two => 2 <= copies.len(),
            Replicas::Majority => counted.len() < 2 * (&copies & &counted).len(),
            Replicas::All => counted.is_subset(&copies),
            Replicas::Up => copies == self.present(),
            _ => true,
        };
        if are_enough && copies.contains(&host) {
            return Ok(());
        }
        Err(format!("{host} confirms a write for {replicas:?}, but only {copies:?} show it"))
    }
}

pub(super) fn register(
    name: &Name,
    process: &ProcessId,
    value: &Blob,
    replicas: Replicas,
) -> Command {
    Command::Register {
        scope: scope(),
        name: name.clone(),
        process: process.clone(),
        value: value.clone(),
        replicas,
    }
}
