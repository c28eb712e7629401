//! Handles user requests. Only the node that hosts a process can restart the process, or change its
//! names and groups. Other nodes forward these operations to the hosting node.

use core::time::Duration;

use crate::api::RequestError::NotReady;
use crate::api::{ChildError, Command, Replicas, Reply, RequestError, WriteError};
use crate::node::Node;
use crate::node::requests::Wait;
use crate::spec::Outcome;
use crate::types::limits::VALUE_BYTES_MAX;
use crate::types::{Blob, ChildKey, MemberId, Name, ProcessId, Scope};
use crate::wire::entry::{Key, Presence, RankInputs, SharedKey};
use crate::wire::message::{ClaimKey, Forward, Forwarded, Message, Operation, Refusal};

/// Converts `wait` to the result type of `begin_request`. If `wait` is an error, returns `Ok` with
/// a reply that reports the error. Otherwise, returns `Err` with the condition that the request
/// must wait for.
fn begun<T, E>(wait: Result<Wait, E>, reply: fn(Result<T, E>) -> Reply) -> Result<Reply, Wait> {
    wait.map_or_else(|error| Ok(reply(Err(error))), Err)
}

/// Converts a refusal from the node that hosts `process` into an error for the user. `name` is the
/// affected name or group.
fn write_error(refusal: Refusal, name: Name, process: ProcessId) -> WriteError {
    match refusal {
        Refusal::NoProcess => WriteError::NoProcess { process },
        Refusal::NameTaken { holder } => WriteError::NameTaken { name, holder },
        Refusal::NotHolder => WriteError::NotHolder { name, process },
        Refusal::Changed { value } => WriteError::Changed { value },
    }
}

/// Returns whether `operation` makes the journal larger.
fn is_addition(operation: &Operation) -> bool {
    match operation {
        Operation::Register { .. } | Operation::JoinGroup { .. } => true,
        Operation::Update { expected, value, .. } => expected.len() < value.len(),
        Operation::Unregister { .. }
        | Operation::LeaveGroup { .. }
        | Operation::RestartChild { .. } => false,
    }
}

impl Node {
    pub(super) fn handle_request(&mut self, request_id: u64, timeout: Duration, command: Command) {
        if let Some(refusal) = self.refusal(&command) {
            return self.reply(request_id, refusal);
        }
        if matches!(command, Command::Leave) {
            self.supervisor.limit_leave(self.now, timeout);
        }
        match self.begin_request(request_id, command) {
            Ok(reply) => self.reply(request_id, reply),
            Err(wait) => {
                if let Wait::Written { journal, version, replicas } = &wait
                    && let Some(reply) = self.written_reply(journal, *version, *replicas)
                {
                    return self.reply(request_id, reply);
                }
                self.wait(request_id, timeout, wait);
                self.check_requests([request_id]);
            }
        }
    }

    /// Begins a request. Returns `Ok` if the reply is ready, or `Err` with the condition to wait
    /// for.
    fn begin_request(&mut self, request_id: u64, command: Command) -> Result<Reply, Wait> {
        match command {
            Command::Start { scope, spec } => begun(self.start(scope, spec), Reply::Start),
            Command::Restart { scope, child } => {
                begun(self.restart(request_id, (scope, child)), Reply::Restart)
            }
            Command::Release { scope, child } => Ok(Reply::Release(self.release((scope, child)))),
            Command::ChangeVoters { change } => {
                begun(self.change_voters(request_id, change), Reply::ChangeVoters)
            }
            Command::PauseMoves { scope, is_paused } => {
                let key = SharedKey::MovesPaused(scope);
                if self.view.shared_entries.has_value(&key) != is_paused {
                    self.write_shared_entry(&key, is_paused.then(Blob::default));
                }
                Ok(Reply::PauseMoves(Ok(self.token_here())))
            }
            Command::Terminate { scope, child } => {
                begun(self.terminate((scope, child)), Reply::Terminate)
            }
            Command::Spawn { precedence } => {
                self.own.last_process = self.own.last_process.wrapping_add(1);
                let (number, stamp) = (self.own.last_process, self.clock.stamp());
                let rank_inputs = RankInputs::unsupervised(number, stamp, precedence);
                self.registry.insert(number, rank_inputs);
                Ok(Reply::Spawn(Ok(self.own_process(number))))
            }
            Command::Register { scope, name, process, value, replicas } => {
                let claimed = (scope, name);
                begun(self.register(request_id, claimed, process, value, replicas), Reply::Write)
            }
            Command::Unregister { scope, name, process } => {
                begun(self.unregister(request_id, (scope, name), process), Reply::Write)
            }
            Command::Update { scope, name, process, expected, value } => {
                let held = (scope, name);
                begun(self.update(request_id, held, process, expected, value), Reply::Write)
            }
            Command::JoinGroup { scope, group, process, metadata, replicas } => {
                let joined =
                    self.join_group(request_id, (scope, group), process, metadata, replicas);
                begun(joined, Reply::Write)
            }
            Command::LeaveGroup { scope, group, process } => {
                begun(self.leave_group(request_id, (scope, group), process), Reply::Write)
            }
            Command::WriteMeta { scope, key, value, replicas } => {
                begun(self.write_meta((scope, key), value, replicas), Reply::Write)
            }
            Command::CatchUp { token } => match self.missing_version(&token) {
                Some(behind) => Err(Wait::CatchUp { token, behind }),
                None => Ok(Reply::CatchUp(Ok(()))),
            },
            Command::SetMembers { members, replicas } => {
                begun(self.set_members(members, replicas), Reply::Write)
            }
            Command::Evict { node, at_once } => begun(self.evict(node, at_once), Reply::Evict),
            Command::SetCordon { node, cordon } => {
                begun(self.set_cordon(node, cordon), Reply::Write)
            }
            Command::SetRollout { kind, percent } => {
                begun(self.set_rollout(kind, percent), Reply::Write)
            }
            Command::Leave => {
                self.begin_leave();
                Err(Wait::Leave)
            }
            Command::AwaitMajority => Err(Wait::Majority),
            Command::Converged => {
                let is_first = self.converging(|_| true).is_empty();
                let check = &mut self.requests.convergence;
                if is_first {
                    check.start_again(self.now, "no member has answered yet".into());
                }
                Err(Wait::Converged { since: check.round })
            }
        }
    }

    /// Returns an error reply if the node cannot handle `command` in its current state.
    fn refusal(&self, command: &Command) -> Option<Reply> {
        let is_ready = self.is_ready();
        // A leaving node accepts no writes, because it could exit before other members copy them.
        let takes_on = is_ready && self.own.presence == Presence::Active;
        // The processes of a leaving node can hold names and join groups until they stop.
        let runs_processes = is_ready && self.own.presence != Presence::Left;
        let (is_possible, refusal) = match command {
            Command::Start { .. } => (takes_on, Reply::Start(Err(NotReady.into()))),
            Command::Restart { .. } => (takes_on, Reply::Restart(Err(NotReady.into()))),
            Command::Release { .. } => (takes_on, Reply::Release(Err(NotReady.into()))),
            Command::PauseMoves { .. } => (takes_on, Reply::PauseMoves(Err(NotReady))),
            Command::ChangeVoters { .. } => (takes_on, Reply::ChangeVoters(Err(NotReady.into()))),
            Command::Terminate { .. } => (takes_on, Reply::Terminate(Err(NotReady.into()))),
            Command::WriteMeta { .. } => (takes_on, Reply::Write(Err(NotReady.into()))),
            Command::SetMembers { .. } | Command::SetCordon { .. } | Command::SetRollout { .. } => {
                (takes_on, Reply::Write(Err(NotReady.into())))
            }
            Command::Evict { .. } => (takes_on, Reply::Evict(Err(NotReady.into()))),
            Command::Register { .. } => (runs_processes, Reply::Write(Err(NotReady.into()))),
            Command::JoinGroup { .. } => (runs_processes, Reply::Write(Err(NotReady.into()))),
            Command::Unregister { .. } => (is_ready, Reply::Write(Err(NotReady.into()))),
            Command::Update { .. } => (is_ready, Reply::Write(Err(NotReady.into()))),
            Command::LeaveGroup { .. } => (is_ready, Reply::Write(Err(NotReady.into()))),
            Command::Spawn { .. } => (is_ready, Reply::Spawn(Err(NotReady))),
            Command::CatchUp { .. } => (is_ready, Reply::CatchUp(Err(NotReady.into()))),
            Command::Converged => (is_ready, Reply::Converged(Err(NotReady.into()))),
            Command::Leave | Command::AwaitMajority => return None,
        };
        (!is_possible).then_some(refusal)
    }

    fn terminate(&mut self, key: ChildKey) -> Result<Wait, ChildError> {
        let child = self.supervisor.child(&key).ok_or(ChildError::Unknown { child: key.1 })?;
        if child.settings().is_none() && !child.is_stopping() {
            return Err(ChildError::Unknown { child: key.1 });
        }
        self.with_supervisor(|supervisor, context| {
            supervisor.end(context, key, &Outcome::Terminated);
        });
        let (journal, _) = self.last_write();
        let version = self.end_keys(key).filter_map(|end| self.version_of(&journal, &end)).max();
        Ok(Wait::Terminate { key, entry: version.map(|version| (journal, version)) })
    }

    fn register(
        &mut self,
        request_id: u64,
        (scope, name): (Scope, Name),
        process: ProcessId,
        value: Blob,
        replicas: Replicas,
    ) -> Result<Wait, WriteError> {
        RequestError::check_size("value", value.len(), VALUE_BYTES_MAX)?;
        self.check_room(&process.member_id)?;
        let number = process.number;
        if !self.is_own(&process) {
            if let Some(holder) = self.occupant(scope, &name) {
                return Err(WriteError::NameTaken { name, holder });
            }
            if !self.view.visible.contains(&process.member_id) {
                return Err(WriteError::NoProcess { process });
            }
        }
        let operation = Operation::Register { scope, name: name.clone(), number, value };
        self.change(request_id, name, process, replicas, operation)
    }

    fn unregister(
        &mut self,
        request_id: u64,
        (scope, name): (Scope, Name),
        process: ProcessId,
    ) -> Result<Wait, WriteError> {
        let claim = self.view.claims.claim(&ClaimKey::Name(scope, name.clone()), &process);
        if claim.is_none() {
            return Err(WriteError::NotHolder { name, process });
        }
        let operation = Operation::Unregister { scope, name: name.clone(), number: process.number };
        self.change(request_id, name, process, Replicas::One, operation)
    }

    /// Replaces the value that is stored with a registered name. `process` must hold the name, and
    /// the node of `process` writes the new value.
    fn update(
        &mut self,
        request_id: u64,
        (scope, name): (Scope, Name),
        process: ProcessId,
        expected: Blob,
        value: Blob,
    ) -> Result<Wait, WriteError> {
        RequestError::check_size("value", value.len(), VALUE_BYTES_MAX)?;
        let holder = self.view.claims.visible_holder(&ClaimKey::Name(scope, name.clone()));
        if holder.is_none_or(|holder| holder.process != process) {
            return Err(WriteError::NotHolder { name, process });
        }
        if expected.len() < value.len() {
            self.check_room(&process.member_id)?;
        }
        let (number, of) = (process.number, name.clone());
        let operation = Operation::Update { scope, name: of, number, expected, value };
        self.change(request_id, name, process, Replicas::One, operation)
    }

    fn join_group(
        &mut self,
        request_id: u64,
        (scope, name): (Scope, Name),
        process: ProcessId,
        metadata: Blob,
        replicas: Replicas,
    ) -> Result<Wait, WriteError> {
        RequestError::check_size("metadata", metadata.len(), VALUE_BYTES_MAX)?;
        self.check_room(&process.member_id)?;
        if !self.view.visible.contains(&process.member_id) {
            return Err(WriteError::NoProcess { process });
        }
        let number = process.number;
        let operation = Operation::JoinGroup { scope, group: name.clone(), number, metadata };
        self.change(request_id, name, process, replicas, operation)
    }

    fn leave_group(
        &mut self,
        request_id: u64,
        (scope, name): (Scope, Name),
        process: ProcessId,
    ) -> Result<Wait, WriteError> {
        let number = process.number;
        let entry = self.version_of(&process.member_id, &Key::Group(scope, name.clone(), number));
        if entry.is_none() || !self.view.visible.contains(&process.member_id) {
            return Err(WriteError::NotHolder { name, process });
        }
        let operation = Operation::LeaveGroup { scope, group: name.clone(), number };
        self.change(request_id, name, process, Replicas::One, operation)
    }

    /// Applies `operation` if `process` runs on this node, or forwards `operation` to the node of
    /// `process`. `name` is the affected name or group. Returns the condition that must hold before
    /// the node replies to the request `request_id`.
    fn change(
        &mut self,
        request_id: u64,
        name: Name,
        process: ProcessId,
        replicas: Replicas,
        operation: Operation,
    ) -> Result<Wait, WriteError> {
        if self.is_own(&process) {
            let changed = self.apply_operation(operation);
            changed.map_err(|refusal| write_error(refusal, name, process))?;
            return Ok(self.written(replicas));
        }
        self.forward(request_id, &process.member_id, operation);
        Ok(Wait::Forwarded { name, process, replicas })
    }

    /// Applies an operation to a process or child on this node.
    pub(super) fn apply_operation(&mut self, operation: Operation) -> Result<(), Refusal> {
        let done = |is_done, refusal| if is_done { Ok(()) } else { Err(refusal) };
        match operation {
            Operation::Register { value: bytes, .. }
            | Operation::Update { value: bytes, .. }
            | Operation::JoinGroup { metadata: bytes, .. }
                if VALUE_BYTES_MAX < bytes.len() =>
            {
                Err(Refusal::NoProcess)
            }
            Operation::Register { scope, name, number, value } => {
                let holder = self.occupant(scope, &name);
                self.registry.register(holder, (scope, name), number, value)
            }
            Operation::Unregister { scope, name, number } => {
                done(self.registry.unregister(scope, &name, number), Refusal::NotHolder)
            }
            Operation::Update { scope, name, number, expected, value } => {
                // Refuse the update unless a lookup of `name` returns the process with local id
                // `number` and the value `expected`.
                let process = self.own_process(number);
                let holder = self.view.claims.visible_holder(&ClaimKey::Name(scope, name.clone()));
                let holder = holder.filter(|holder| holder.process == process);
                let Some(holder) = holder.filter(|_| self.registry.is_reachable(number)) else {
                    return Err(Refusal::NotHolder);
                };
                if holder.value != expected {
                    return Err(Refusal::Changed { value: holder.value });
                }
                let is_done = self.registry.update((scope, name), number, value);
                assert!(is_done, "the visible holder holds the name");
                Ok(())
            }
            Operation::JoinGroup { scope, group, number, metadata } => {
                let joined = self.registry.join_group((scope, group), number, metadata);
                done(joined, Refusal::NoProcess)
            }
            Operation::RestartChild { scope, child } => {
                done(self.supervisor.restart_child((scope, child)), Refusal::NoProcess)
            }
            Operation::LeaveGroup { scope, group, number } => {
                done(self.registry.leave_group(&(scope, group), number), Refusal::NotHolder)
            }
        }
    }

    /// Forwards an operation of the request `request_id` to another member.
    pub(super) fn forward(&mut self, request_id: u64, to: &MemberId, operation: Operation) {
        let message = Message::Forward(Forward { id: request_id, operation });
        self.send_to_incarnation(to, message);
    }

    /// Applies an operation that a peer has forwarded. Ignores duplicates, because a late duplicate
    /// could undo a newer operation.
    pub(super) fn handle_forward(&mut self, from: &MemberId, forward: Forward) {
        if !self.requests.forwards_seen.is_new(from, forward.id) {
            return;
        }
        // Refuse to add entries once this node's journal has reached 1.5 times its size limit. A
        // correct peer already stops forwarding such requests when the journal reaches its limit.
        let is_too_much = self.reserve_bytes() == 0 && is_addition(&forward.operation);
        let result = if self.me.is_none() || is_too_much {
            Err(Refusal::NoProcess)
        } else {
            self.apply_operation(forward.operation)
        };
        self.carry_out_effects();
        let result = result.map(|()| self.replication.head());
        let forwarded = Forwarded { id: forward.id, result };
        self.send_to_incarnation(from, Message::Forwarded(forwarded));
    }

    /// Handles the result of an operation that this node has forwarded to a peer.
    pub(super) fn handle_forwarded(&mut self, from: &MemberId, forwarded: Forwarded) {
        let Forwarded { id: request_id, result } = forwarded;
        let wait = match (self.requests.open.wait(request_id).cloned(), result) {
            // A peer refuses the restart if it no longer runs the child, or if it is leaving. The
            // request then waits until another node runs the child.
            (Some(Wait::Restarted { key, at: Some(at), after: None }), result) if at == *from => {
                Wait::Restarted { key, at: Some(at), after: result.ok() }
            }
            // The operation was forwarded to the node of `process`, so ignore answers from other
            // nodes.
            (Some(Wait::Forwarded { process, .. }), _) if process.node() != from.node() => return,
            (Some(Wait::Forwarded { replicas, .. }), Ok(version)) => {
                Wait::Written { journal: from.clone(), version, replicas }
            }
            (Some(Wait::Forwarded { name, process, .. }), Err(refusal)) => {
                let error = write_error(refusal, name, process);
                return self.reply(request_id, Reply::Write(Err(error)));
            }
            (_, _) => return,
        };
        self.requests.open.wait_for(request_id, wait);
        self.check_requests([request_id]);
    }

    /// Returns the process that holds `name`.
    fn occupant(&self, scope: Scope, name: &Name) -> Option<ProcessId> {
        self.view.claims.processes(&ClaimKey::Name(scope, name.clone())).next().cloned()
    }

    pub(super) fn is_own(&self, process: &ProcessId) -> bool {
        self.me.as_ref() == Some(&process.member_id)
    }

    pub(super) fn own_process(&self, number: u64) -> ProcessId {
        let member_id = self.me.clone().expect("only a node that has joined runs processes");
        ProcessId { member_id, number }
    }
}
