//! Executes the steps of a plan with real nodes.

use std::collections::BTreeSet;
use std::future::IntoFuture;

use ordu::{
    Blob, CausalToken, ChildError, ChildId, Handle, Node, Operation, ProcessId, StartChild,
};
use ordu_core::{ChildSpec, Command, Life, Reply, StartedChild};

use crate::Host;
use crate::plan::{
    Action, ChildAdmin, ClientRequest, Fault, ProcessRef, RegistryWrite, child_name, placed_spec,
    zone_requirement,
};
use crate::requests::{REQUEST_TIMEOUT, name, named, register, scope, spec};
use crate::shell::actor::{AnyActor, Counter, End};
use crate::shell::run::messages::holder_of;
use crate::shell::run::{HostStatus, ShellRun};
use crate::topology::Topology;

impl ShellRun<'_> {
    /// Executes one step, as far as the present state allows.
    pub(super) fn apply(&mut self, action: &Action) {
        match action {
            Action::ClientRequest { host, client_request } => {
                if self.is_up(*host)
                    && let Some(node) = self.cluster.started(*host)
                {
                    self.client_request(*host, &node, client_request);
                }
            }
            Action::Fault(fault) => {
                self.cluster.note(format_args!("fault: {fault:?}"));
                self.apply_fault(fault);
            }
        }
    }

    fn client_request(&mut self, host: Host, node: &Node, client_request: &ClientRequest) {
        let (supervisor, registry) = (node.supervisor("default"), node.registry("default"));
        match client_request {
            ClientRequest::Start { child, kind, restart, name: text } => {
                let (start, mut core) = match text {
                    Some(text) => {
                        (supervisor.ensure_fn(text.as_str(), kind, ()), named(kind, text))
                    }
                    None => (supervisor.start_fn(kind, ()), spec(kind)),
                };
                core.restart = *restart;
                self.start(host, *child, core, start.restart(*restart));
            }
            ClientRequest::ChildAdmin(child_admin) => self.child_admin(host, node, child_admin),
            ClientRequest::Terminate { child } => {
                let Some(child) = self.child(*child) else { return };
                let command = Command::Terminate { scope: scope(), child };
                self.terminate(host, command, supervisor.child(child).terminate());
            }
            ClientRequest::Spawn { process } => {
                let spawn = node.spawn::<Counter>(self.ledger.clone(), ()).timeout(REQUEST_TIMEOUT);
                let (ledger, number) = (self.ledger.clone(), *process);
                self.request(
                    host,
                    Command::Spawn { precedence: ordu_core::Precedence::default() },
                    async move {
                        let id = spawn.await.ok()?.process_id()?;
                        ledger.records().processes.insert(number, id.clone());
                        Some(Reply::Spawn(Ok(id)))
                    },
                );
            }
            ClientRequest::Register { name: text, holder, replicas } => {
                let Some(process) = self.holder(node, *holder) else { return };
                let command = register(text, &process, *replicas);
                let register = registry.register(text.as_str(), process);
                let register = register.replicated(*replicas).timeout(REQUEST_TIMEOUT);
                self.request(host, command, async { Some(Reply::Write(register.await)) });
            }
            ClientRequest::Unregister { name: text } => {
                let Some(process) = registry.lookup(text).map(|found| found.process) else {
                    return;
                };
                let command = Command::Unregister {
                    scope: scope(),
                    name: name(text),
                    process: process.clone(),
                };
                let unregister =
                    registry.unregister(text.as_str(), process).timeout(REQUEST_TIMEOUT);
                self.request(host, command, async { Some(Reply::Write(unregister.await)) });
            }
            ClientRequest::Write(registry_write) => self.write(host, node, registry_write),
            ClientRequest::Publish { group } => self.publish(host, node, group),
            ClientRequest::CallName { name: text } => self.call(host, node, holder_of(node, text)),
            ClientRequest::CallChild { child } => {
                let Some(child) = self.child(*child) else { return };
                self.call(host, node, node.handle::<AnyActor>(&supervisor.child(child)));
            }
            ClientRequest::Message { name, payload } => self.send(host, node, name, payload),
            // Plans for real nodes have no leases.
            ClientRequest::ChangeVoters { .. } => self.skipped += 1,
            ClientRequest::Leave => {
                let leave = node.leave();
                self.request(host, Command::Leave, async { Some(Reply::Leave(leave.await)) });
            }
        }
    }

    fn child_admin(&self, host: Host, node: &Node, child_admin: &ChildAdmin) {
        let (scope, supervisor) = (scope(), node.supervisor("default"));
        match child_admin {
            ChildAdmin::Once { child, kind } => {
                let text = child_name(*child);
                self.start(host, *child, named(kind, &text), supervisor.ensure_fn(text, kind, ()));
            }
            ChildAdmin::InZone { child, kind, zone } => {
                let start = supervisor.start_fn(kind, ()).needs(zone_requirement(*zone));
                let core = ChildSpec { needs: vec![zone_requirement(*zone)], ..spec(kind) };
                self.start(host, *child, core, start);
            }
            ChildAdmin::Placed { child, kind, placement } => {
                let start = supervisor.start_fn(kind, ()).placement(placement.clone());
                self.start(host, *child, placed_spec(kind, placement), start.placement_key("kin"));
            }
            ChildAdmin::Nested { child, kind, parent, escalates } => {
                let Some(parent) = self.child(*parent) else { return };
                let start = supervisor.start_fn(kind, ()).parent(parent);
                let start = if *escalates { start.escalates() } else { start };
                let (parent, escalates) = (Some(parent), *escalates);
                let core = ChildSpec { parent, escalates, ..spec(kind) };
                self.start(host, *child, core, start);
            }
            ChildAdmin::Restart { child } => {
                let Some(child) = self.child(*child) else { return };
                let restart =
                    supervisor.child(child).restart().timeout(REQUEST_TIMEOUT).into_future();
                let command = Command::Restart { scope, child };
                self.request(host, command, async { Some(Reply::Restart(restart.await)) });
            }
            ChildAdmin::Release { child } => {
                let Some(child) = self.child(*child) else { return };
                let release = supervisor.release(child).timeout(REQUEST_TIMEOUT).into_future();
                let command = Command::Release { scope, child };
                self.request(host, command, async { Some(Reply::Release(release.await)) });
            }
        }
    }

    fn write(&self, host: Host, node: &Node, registry_write: &RegistryWrite) {
        let (scope, registry, groups) = (scope(), node.registry("default"), node.groups("default"));
        match registry_write {
            RegistryWrite::Value { name: text, value } => {
                let Some(found) = registry.lookup(text) else { return };
                let (process, expected) = (found.process, found.value);
                let (name, value) = (name(text), Blob::from(value.as_str()));
                let update = registry.update(text.as_str(), &process, {
                    let value = value.clone();
                    move |_| value.clone()
                });
                let update = update.timeout(REQUEST_TIMEOUT).into_future();
                let command = Command::Update { scope, name, process, expected, value };
                self.request(host, command, async {
                    Some(Reply::Write(update.await.map(|change| change.causal_token)))
                });
            }
            RegistryWrite::Meta { key, value, replicas } => {
                let write = match value {
                    Some(value) => registry.put_meta(key.as_str(), value.as_str()),
                    None => registry.delete_meta(key.as_str()),
                };
                let write = write.replicated(*replicas).timeout(REQUEST_TIMEOUT).into_future();
                let (key, value) = (name(key), value.as_deref().map(Blob::from));
                let command = Command::WriteMeta { scope, key, value, replicas: *replicas };
                self.request(host, command, async { Some(Reply::Write(write.await)) });
            }
            RegistryWrite::JoinGroup { group, holder, metadata } => {
                let Some(process) = self.holder(node, *holder) else { return };
                let join = groups.join(group.as_str(), &process).metadata(metadata.as_str());
                let join = join.timeout(REQUEST_TIMEOUT).into_future();
                let (group, metadata) = (name(group), Blob::from(metadata.as_str()));
                let command = Command::JoinGroup {
                    scope,
                    group,
                    process,
                    metadata,
                    replicas: ordu_core::Replicas::One,
                };
                self.request(host, command, async { Some(Reply::Write(join.await)) });
            }
            RegistryWrite::LeaveGroup { group, holder } => {
                let Some(process) = self.holder(node, *holder) else { return };
                let leave =
                    groups.leave(group.as_str(), &process).timeout(REQUEST_TIMEOUT).into_future();
                let command = Command::LeaveGroup { scope, group: name(group), process };
                self.request(host, command, async { Some(Reply::Write(leave.await)) });
            }
        }
    }

    fn start(&self, host: Host, number: u32, spec: ChildSpec, start: StartChild<Handle>) {
        let ledger = self.ledger.clone();
        self.request(host, Command::Start { scope: scope(), spec }, async move {
            let started = start.timeout(REQUEST_TIMEOUT).await.map(|handle| {
                let child = handle.child_id().expect("a start returns a handle to a child");
                let mut records = ledger.records();
                records.children.insert(number, child);
                StartedChild {
                    child,
                    // A handle does not show the life, and the oracle does not read it.
                    life: Life::default(),
                    process: records.last_processes[&child].clone(),
                    replicated: handle.was_replicated() == Some(true),
                    found: handle.was_replicated().is_none(),
                    token: handle.causal_token(),
                }
            });
            Some(Reply::Start(started))
        });
    }

    /// Records `command`, runs `operation`, and records its reply.
    fn request(
        &self,
        host: Host,
        command: Command,
        operation: impl Future<Output = Option<Reply>> + Send + 'static,
    ) {
        // A node that leaves has work to do after the timeout.
        let timeout = if command == Command::Leave { 4 * REQUEST_TIMEOUT } else { REQUEST_TIMEOUT };
        let request_id = self.ledger.client_request(host, &command, timeout);
        let ledger = self.ledger.clone();
        self.cluster.spawn(async move { ledger.answer(request_id, operation.await) });
    }

    pub(super) fn terminate(
        &self,
        host: Host,
        command: Command,
        end: Operation<Result<CausalToken, ChildError>>,
    ) {
        self.request(host, command, async {
            Some(Reply::Terminate(end.timeout(REQUEST_TIMEOUT).await))
        });
    }

    fn child(&self, number: u32) -> Option<ChildId> {
        self.ledger.records().children.get(&number).copied()
    }

    fn holder(&self, node: &Node, holder: ProcessRef) -> Option<ProcessId> {
        match holder {
            ProcessRef::Process(number) => self.ledger.records().processes.get(&number).cloned(),
            ProcessRef::Child(number) => {
                let child = self.child(number)?;
                let children = node.supervisor("default").children().into_iter();
                children.filter(|info| info.id == child).find_map(|info| info.process)
            }
        }
    }

    fn apply_fault(&mut self, fault: &Fault) {
        match fault {
            Fault::Kill(host) if !self.is_dead(*host) => self.kill(*host),
            Fault::CrashSilently(host) if !self.is_dead(*host) => self.go_dark(*host),
            Fault::Boot(host) if self.is_dead(*host) => self.boot(*host),
            Fault::Restart(host) if self.is_up(*host) => {
                self.kill(*host);
                self.boot(*host);
            }
            Fault::Pause(host) if self.is_up(*host) => {
                self.ledger.records().disturb(*host);
                self.cluster.pause(*host);
                self.host_states.insert(*host, HostStatus::Frozen);
            }
            Fault::Thaw(host) => self.thaw(*host),
            Fault::Kill(_)
            | Fault::CrashSilently(_)
            | Fault::Boot(_)
            | Fault::Restart(_)
            | Fault::Pause(_) => {}
            Fault::Cut(shape) => self.cut(shape),
            Fault::Disconnect(shape) => {
                for (from, to) in shape.cuts(self.plan.setup.hosts) {
                    self.break_session(from, to);
                }
                self.cut(shape);
            }
            Fault::Restore(shape) => {
                if let Some(cut) = self.cuts.iter().position(|cut| cut == shape) {
                    self.cuts.remove(cut);
                    self.apply_cuts();
                }
            }
            Fault::SetNetwork(network) => self.cluster.set_network(network),
            Fault::ResetNetwork => self.cluster.set_network(&self.plan.setup.network),
            Fault::BreakSession(a, b) => self.break_session(*a, *b),
            Fault::HalfOpen(..)
            | Fault::WallOffset(..)
            | Fault::ClockGain(..)
            | Fault::Byzantine(..)
            | Fault::SetPace(..) => self.skipped += 1,
            Fault::CrashChild(number) => {
                self.end_child(*number, Some("it was told to crash".to_owned()));
            }
            Fault::FinishChild(number) => self.end_child(*number, None),
        }
    }

    fn kill(&mut self, host: Host) {
        self.cluster.kill(host);
        self.mark_stopped(host, HostStatus::Dead);
    }

    /// Freezes `host` permanently. Connection attempts to it get no answer.
    pub(super) fn go_dark(&mut self, host: Host) {
        self.cluster.pause(host);
        self.mark_stopped(host, HostStatus::Dark);
    }

    pub(super) fn boot(&mut self, host: Host) {
        // Messages that wait for a machine that went dark fail only now.
        self.ledger.records().disturb(host);
        self.cluster.restart(host);
        self.host_states.insert(host, HostStatus::Up);
        self.incarnations += 1;
    }

    pub(super) fn thaw(&mut self, host: Host) {
        if self.host_state(host) == HostStatus::Frozen {
            self.ledger.records().disturb(host);
            self.cluster.thaw(host);
            self.host_states.insert(host, HostStatus::Up);
        }
    }

    fn cut(&mut self, shape: &Topology) {
        self.cuts.push(shape.clone());
        self.apply_cuts();
    }

    fn apply_cuts(&mut self) {
        let hosts = self.plan.setup.hosts;
        let cuts = self.cuts.iter().flat_map(|shape| shape.cuts(hosts));
        self.cluster.set_cuts(cuts.collect::<BTreeSet<_>>());
    }

    fn break_session(&mut self, a: Host, b: Host) {
        self.skipped += u64::from(!self.cluster.break_session(a, b));
    }

    /// Tells a process of a child to end, with `failure` if there is one.
    fn end_child(&mut self, number: u32, failure: Option<String>) {
        let Some(child) = self.child(number) else { return };
        let place = self
            .ledger
            .records()
            .running()
            .find(|run| run.child == Some(child))
            .map(|run| run.host);
        let Some(host) = place.filter(|&host| self.is_up(host)) else { return };
        let Some(node) = self.cluster.started(host) else { return };
        let handle = node.handle::<AnyActor>(&node.supervisor("default").child(child));
        self.cluster.spawn(async move {
            // The process may have ended by itself.
            let _ = handle.call(End { failure }).send().await;
        });
    }
}
