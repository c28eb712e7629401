//! S8. After a successful reply the caller can read the name or the child at once.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{Command, Input, MemberStatus, Output, ProcessId, Reply, ViewChange};
use ordu_core::{Name, ProcessEvent, Scope, WriteError};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

/// Compares successful replies with the view of the node's readers.
#[derive(Default)]
pub(crate) struct CallersReadTheirWrites {
    names: BTreeMap<(Host, u64), RequestedName>,
    starts: BTreeMap<(Host, u64), Scope>,
    /// Removals without a final reply. A removal that was forwarded may take effect late.
    removals: BTreeMap<(Host, u64), Removal>,
    /// The processes that have ended by themselves.
    exited: BTreeSet<ProcessId>,
}

/// A name, and the process that loses it.
type Removal = ((Scope, Name), ProcessId);

struct RequestedName {
    key: (Scope, Name),
    process: ProcessId,
    /// Whether the name may legitimately be missing at the time of the reply: readers have already
    /// seen the process hold it, or the process may have lost the name or ended.
    may_be_gone: bool,
    /// Whether the node has finished handling the input that carried the request.
    is_from_earlier_step: bool,
}

impl CallersReadTheirWrites {
    fn check_name(&mut self, context: &NodeContext<'_>, request_id: u64) -> CheckResult {
        let Some(registration) = self.names.remove(&(context.host, request_id)) else {
            return Ok(());
        };
        context.count(Precondition::ReadName);
        let holder = context.view.names.get(&registration.key);
        if holder.is_some_and(|holder| holder.process == registration.process)
            || registration.may_be_gone
        {
            return Ok(());
        }
        // Between the write and the reply a better claim may appear, or the owner may stop.
        let member = context.view.members.get(registration.process.node());
        let is_up = member.is_some_and(|member| {
            member.incarnation == registration.process.member_id.incarnation()
                && member.status != MemberStatus::Down
        });
        if registration.is_from_earlier_step && (holder.is_some() || !is_up) {
            return Ok(());
        }
        let name = &registration.key.1;
        let process = &registration.process;
        Err(format!("{} gives {process} the name {name}, but shows {holder:?}", context.host))
    }

    /// Marks the registrations for which `gone` returns true: the name may be gone before the
    /// reply.
    fn mark_removed(&mut self, gone: impl Fn(&RequestedName) -> bool) {
        for registration in self.names.values_mut() {
            registration.may_be_gone |= gone(registration);
        }
    }

    fn requested_on(&mut self, host: Host) -> impl Iterator<Item = &mut RequestedName> {
        self.names.range_mut((host, 0)..=(host, u64::MAX)).map(|(_, requested)| requested)
    }
}

impl Invariant for CallersReadTheirWrites {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Process { number, .. } = input {
            self.mark_removed(|registration| context.is_local(*number, &registration.process));
        }
        if let Input::Process { number, event: ProcessEvent::Exited { .. } } = *input
            && let Some(member_id) = context.node.member_id().cloned()
        {
            self.exited.insert(ProcessId { member_id, number });
        }
        let Input::Request { request_id, command, .. } = input else { return Ok(()) };
        let request = (context.host, *request_id);
        if let Command::Register { scope, name, process, .. }
        | Command::GiveName { scope, name, process, .. } = command
        {
            let key = (*scope, name.clone());
            let process = process.clone();
            let removal = (key.clone(), process.clone());
            let may_be_gone = self.removals.values().any(|other| *other == removal);
            let registration =
                RequestedName { key, process, may_be_gone, is_from_earlier_step: false };
            self.names.insert(request, registration);
        }
        if let Command::Unregister { scope, name, process } = command {
            let removal = ((*scope, name.clone()), process.clone());
            self.mark_removed(|registration| {
                (&registration.key, &registration.process) == (&removal.0, &removal.1)
            });
            self.removals.insert(request, removal);
        }
        if let Command::Start { scope, .. } = command {
            self.starts.insert(request, *scope);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let host = context.host;
        if let Output::View(ViewChange::Name { scope, name, holder: Some(holder), .. }) = output {
            for requested in self.requested_on(host) {
                requested.may_be_gone |= (&requested.key.0, &requested.key.1) == (scope, name)
                    && requested.process == holder.process;
            }
        }
        if let Output::Stop { number, .. } = output {
            self.mark_removed(|registration| context.is_local(*number, &registration.process));
        }
        // A node that exits sends no more replies.
        if let Output::Exit(_) = output {
            self.names.retain(|(of, _), _| *of != host);
            self.starts.retain(|(of, _), _| *of != host);
        }
        let Output::Reply { request_id, reply } = output else { return Ok(()) };
        let request = (host, *request_id);
        if !matches!(reply, Reply::Write(Err(WriteError::TimedOut { .. }))) {
            self.removals.remove(&request);
        }
        if let Reply::Write(Ok(_)) = reply {
            return self.check_name(context, *request_id);
        }
        self.names.remove(&request);
        let scope = self.starts.remove(&request);
        let Reply::Start(Ok(started)) = reply else { return Ok(()) };
        let Some(scope) = scope else { return Ok(()) };
        context.count(Precondition::ReadChild);
        let view = context.view.children.get(&(scope, started.child));
        let process = view.and_then(|view| view.process.as_ref());
        // The input that reported the start may also have ended the child.
        let has_ended = || context.node.has_ended(scope, started.child, started.generation);
        // A short-lived process may have exited already, but its child must still be visible.
        let has_exited = view.is_some() && self.exited.contains(&started.process);
        if process == Some(&started.process) || has_exited || has_ended() {
            return Ok(());
        }
        let child = started.child;
        let by = &started.process;
        Err(format!("{host} reports that {by} runs {child}, but shows {view:?}"))
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, _: &Input) -> CheckResult {
        self.requested_on(context.host).for_each(|name| name.is_from_earlier_step = true);
        Ok(())
    }
}
