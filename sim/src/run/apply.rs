//! Executes the steps of a plan.

use std::time::Duration;

use ordu_core::{Blob, ChildSpec, Command, Holder, ProcessId, Reply, Target, VoterChange};

use crate::host::Host;
use crate::plan::{
    Action, ChildAdmin, ClientRequest, Fault, ProcessRef, RegistryWrite, child_name, placed_spec,
    zone_requirement,
};
use crate::requests::{RequestHandle, name, named, register, scope, spec};
use crate::run::{PlanRun, SentMessage};

impl PlanRun<'_> {
    /// Executes a step. Steps that the current state does not allow are skipped.
    pub(crate) fn apply(&mut self, action: &Action) {
        match action {
            Action::ClientRequest { host, client_request } => {
                if self.world.is_up(*host) {
                    self.client_request(*host, client_request);
                }
            }
            Action::Fault(fault) => self.apply_fault(fault),
        }
    }

    /// Records the ids of the children that have started.
    pub(crate) fn record_starts(&mut self) {
        let starts = std::mem::take(&mut self.starts);
        for (child, request_id) in starts {
            match self.world.reply(request_id) {
                Some(Reply::Start(Ok(started))) => {
                    self.children.insert(child, started.child);
                }
                Some(_) => (),
                None => self.starts.push((child, request_id)),
            }
        }
    }

    fn client_request(&mut self, host: Host, client_request: &ClientRequest) {
        let command = match client_request {
            ClientRequest::Start { child, kind, restart, name } => {
                let mut spec = match name {
                    Some(name) => named(kind, name),
                    None => spec(kind),
                };
                spec.restart = *restart;
                return self.start(host, *child, Command::Start { scope: scope(), spec });
            }
            ClientRequest::ChildAdmin(child_admin) => {
                let Some(command) = self.child_admin(host, child_admin) else { return };
                command
            }
            ClientRequest::Spawn { process } => return self.spawn(host, *process),
            ClientRequest::Leave => Command::Leave,
            ClientRequest::ChangeVoters { voter, adds } => {
                let change = if *adds { VoterChange::Add } else { VoterChange::Remove };
                let command = Command::ChangeVoters { change: change(voter.id()) };
                self.world.request_within(host, command, Duration::from_secs(30));
                return;
            }
            ClientRequest::Terminate { child } => {
                let Some(&child) = self.children.get(child) else { return };
                Command::Terminate { scope: scope(), child }
            }
            ClientRequest::Register { name, holder, replicas } => {
                let Some(process) = self.process(host, *holder) else { return };
                register(name, &process, *replicas)
            }
            ClientRequest::Unregister { name: text } => {
                let (scope, name) = (scope(), name(text));
                let holder = self.world.view(host).names.get(&(scope, name.clone()));
                let Some(process) = holder.map(|holder| holder.process.clone()) else { return };
                Command::Unregister { scope, name, process }
            }
            ClientRequest::Write(registry_write) => {
                let Some(command) = self.registry_write(host, registry_write) else { return };
                command
            }
            ClientRequest::Publish { group } => {
                return drop(self.world.publish(host, group, "1"));
            }
            ClientRequest::CallName { name: text } => {
                self.call(host, self.world.target(host, text), b"1");
                return;
            }
            ClientRequest::Message { name: text, payload } => {
                let call = self.call(host, self.world.target(host, text), payload);
                let (name, payload) = (text.clone(), payload.clone());
                self.sent.push(SentMessage { name, payload, call });
                return;
            }
            ClientRequest::CallChild { child } => {
                let Some(&child) = self.children.get(child) else { return };
                self.call(host, Target::Child(scope(), child), b"1");
                return;
            }
        };
        self.world.request(host, command);
    }

    /// Calls a process, and monitors it from then on.
    fn call(&mut self, host: Host, target: Target, payload: &[u8]) -> RequestHandle {
        if let Some(process) = self.world.view(host).process(&target) {
            self.world.monitor(host, &process);
        }
        self.world.begin_call(host, target, Blob::from(payload))
    }

    /// Returns the command for a child. Returns `None` if the command was already sent, or if the
    /// child is unknown.
    fn child_admin(&mut self, host: Host, child_admin: &ChildAdmin) -> Option<Command> {
        let scope = scope();
        let (child, command) = match child_admin {
            ChildAdmin::Once { child, kind } => {
                (*child, Command::Start { scope, spec: named(kind, &child_name(*child)) })
            }
            ChildAdmin::InZone { child, kind, zone } => {
                let spec = ChildSpec { needs: vec![zone_requirement(*zone)], ..spec(kind) };
                (*child, Command::Start { scope, spec })
            }
            ChildAdmin::Placed { child, kind, placement } => {
                (*child, Command::Start { scope, spec: placed_spec(kind, placement) })
            }
            ChildAdmin::Nested { child, kind, parent, escalates } => {
                let (parent, escalates) = (Some(*self.children.get(parent)?), *escalates);
                let spec = ChildSpec { parent, escalates, ..spec(kind) };
                (*child, Command::Start { scope, spec })
            }
            ChildAdmin::Restart { child } => {
                return Some(Command::Restart { scope, child: *self.children.get(child)? });
            }
            ChildAdmin::Release { child } => {
                return Some(Command::Release { scope, child: *self.children.get(child)? });
            }
        };
        self.start(host, child, command);
        None
    }

    fn start(&mut self, host: Host, child: u32, command: Command) {
        let request_id = self.world.request(host, command);
        self.starts.push((child, request_id));
    }

    /// Returns the command for a write, or `None` if `host` lacks the process or name in it.
    fn registry_write(&self, host: Host, registry_write: &RegistryWrite) -> Option<Command> {
        let scope = scope();
        Some(match registry_write {
            RegistryWrite::Value { name: text, value } => {
                let Holder { process, value: expected, .. } =
                    self.world.lookup(host, text)?.clone();
                let (name, value) = (name(text), Blob::from(value.as_str()));
                Command::Update { scope, name, process, expected, value }
            }
            RegistryWrite::Meta { key, value, replicas } => {
                let (key, value) = (name(key), value.as_deref().map(Blob::from));
                Command::WriteMeta { scope, key, value, replicas: *replicas }
            }
            RegistryWrite::JoinGroup { group, holder, metadata } => {
                let (group, metadata) = (name(group), Blob::from(metadata.as_str()));
                let process = self.process(host, *holder)?;
                Command::JoinGroup {
                    scope,
                    group,
                    process,
                    metadata,
                    replicas: ordu_core::Replicas::One,
                }
            }
            RegistryWrite::LeaveGroup { group, holder } => {
                let process = self.process(host, *holder)?;
                Command::LeaveGroup { scope, group: name(group), process }
            }
        })
    }

    /// Returns the process that a plan refers to, if `host` knows it.
    fn process(&self, host: Host, holder: ProcessRef) -> Option<ProcessId> {
        match holder {
            ProcessRef::Process(process) => self.processes.get(&process).cloned(),
            ProcessRef::Child(child) => {
                let child = self.children.get(&child)?;
                self.world.children(host).get(child)?.process.clone()
            }
        }
    }

    fn spawn(&mut self, host: Host, process: u32) {
        // Before it joins, a node has no incarnation that could own a process.
        if !self.world.members(host).contains_key(&host.id()) {
            return;
        }
        let request_id = self
            .world
            .request(host, Command::Spawn { precedence: ordu_core::Precedence::default() });
        if let Some(Reply::Spawn(Ok(id))) = self.world.reply(request_id) {
            self.processes.insert(process, id.clone());
        }
    }

    fn apply_fault(&mut self, fault: &Fault) {
        let world = &mut self.world;
        match fault {
            Fault::Kill(host) if world.has_node(*host) => world.kill(*host),
            Fault::CrashSilently(host) if world.has_node(*host) => world.crash_machine(*host),
            Fault::Boot(host) if world.is_dead(*host) => world.start(*host),
            Fault::Restart(host) if world.is_up(*host) => world.restart(*host),
            Fault::Pause(host) if world.is_up(*host) => world.pause(*host),
            Fault::Thaw(host) if world.is_paused(*host) => world.thaw(*host),
            Fault::Kill(_)
            | Fault::CrashSilently(_)
            | Fault::Boot(_)
            | Fault::Restart(_)
            | Fault::Pause(_)
            | Fault::Thaw(_) => {}
            Fault::Cut(shape) => {
                world.shape(shape);
                self.cuts.push(shape.clone());
            }
            Fault::Disconnect(shape) => {
                world.shape(shape);
                for (from, to) in shape.cuts(self.plan.setup.hosts) {
                    world.break_session(from, to);
                }
                self.cuts.push(shape.clone());
            }
            Fault::Restore(shape) => {
                if let Some(cut) = self.cuts.iter().position(|cut| cut == shape) {
                    self.cuts.remove(cut);
                    world.unshape(shape);
                }
            }
            Fault::SetNetwork(network) => world.set_network(network.clone()),
            Fault::ResetNetwork => world.set_network(self.base_network.clone()),
            Fault::BreakSession(a, b) => world.break_session(*a, *b),
            Fault::HalfOpen(a, b) => world.half_open(*a, *b),
            Fault::Byzantine(host, to, byzantine) => world.byzantine(*host, *to, *byzantine),
            Fault::WallOffset(host, offset_ms) => world.set_wall_offset_ms(*host, *offset_ms),
            Fault::ClockGain(host, gain_ppm) => world.set_clock_gain_ppm(*host, *gain_ppm),
            Fault::SetPace(host, pace) => world.set_pace(*host, *pace),
            Fault::CrashChild(child) => self.end_child(*child, Some("it was told to crash")),
            Fault::FinishChild(child) => self.end_child(*child, None),
        }
    }

    fn end_child(&mut self, child: u32, failure: Option<&str>) {
        let Some(&child) = self.children.get(&child) else { return };
        if let Some(process) = self.world.process_of(child) {
            self.world.end_process(&process, failure);
        }
    }
}
