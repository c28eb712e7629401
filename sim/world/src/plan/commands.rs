//! Turns the requests of a plan into commands for a node.

use ordu_core::placement::Requirement;
use ordu_core::resolution::Precedence;
use ordu_core::{Blob, Budget, ChildId, ChildSpec, Command, ProcessId, Replicas, VoterChange};
use ordu_sim::Host;
use ordu_sim::internal::ZONE;

use crate::base::shorthands::{name, named, register, scope, spec};
use crate::plan::{ChildAdmin, ClientRequest, ProcessRef, RegistryWrite};

/// What a run has learned about the children, processes and names of its plan.
pub(crate) trait Directory {
    fn child(&self, number: u32) -> Option<ChildId>;

    /// Returns the process, if `host` knows it.
    fn process(&self, host: Host, process: ProcessRef) -> Option<ProcessId>;

    /// Returns the holder of a name and its value, as `host` sees them.
    fn holder(&self, host: Host, name: &str) -> Option<(ProcessId, Blob)>;
}

impl ClientRequest {
    /// Converts the request into a command for the node on `host`.
    ///
    /// Also returns the plan's number for the child or process that the command starts, or 0 if it
    /// starts none. Returns `None` if the request is a message rather than a command, or if `host`
    /// does not know what the request refers to.
    pub(crate) fn command(&self, host: Host, known: &impl Directory) -> Option<(Command, u32)> {
        let scope = scope();
        let command = match self {
            Self::Start { child, kind, restart, name } => {
                let spec = name.as_ref().map_or_else(|| spec(kind), |name| named(kind, name));
                let spec = ChildSpec { restart: *restart, budget: budget_of(*child), ..spec };
                return Some((Command::Start { scope, spec }, *child));
            }
            Self::ChildAdmin(request) => return request.command(known),
            Self::Spawn { process } => {
                return Some((Command::Spawn { precedence: Precedence::default() }, *process));
            }
            Self::Terminate { child } => Command::Terminate { scope, child: known.child(*child)? },
            Self::Register { name, holder, replicas } => {
                register(name, &known.process(host, *holder)?, *replicas)
            }
            Self::Unregister { name: text } => Command::Unregister {
                scope,
                name: name(text),
                process: known.holder(host, text)?.0,
            },
            Self::Write(write) => write.command(host, known)?,
            Self::Leave => Command::Leave,
            Self::ChangeVoters { voter, adds } => {
                let change = if *adds { VoterChange::Add } else { VoterChange::Remove };
                Command::ChangeVoters { change: change(voter.id()) }
            }
            Self::Publish { .. } | Self::CallName { .. } | Self::CallChild { .. } => return None,
        };
        Some((command, 0))
    }
}

impl ChildAdmin {
    fn command(&self, known: &impl Directory) -> Option<(Command, u32)> {
        let scope = scope();
        let (child, spec) = match self {
            Self::Once { child, kind } => (child, named(kind, &format!("child-{child}"))),
            Self::InZone { child, kind, zone } => {
                let need = Requirement::Label { key: ZONE.to_owned(), value: zone.to_string() };
                (child, ChildSpec { needs: vec![need], ..spec(kind) })
            }
            Self::Placed { child, kind, placement } => {
                let placement = placement.clone();
                let placement_key = Some(Blob::from("kin"));
                (child, ChildSpec { placement, placement_key, ..spec(kind) })
            }
            Self::Nested { child, kind, parent, escalates } => {
                let parent = Some(known.child(*parent)?);
                let escalates = *escalates;
                (child, ChildSpec { parent, escalates, ..spec(kind) })
            }
            Self::Restart { child } => {
                return Some((Command::Restart { scope, child: known.child(*child)? }, 0));
            }
            Self::ReplaceArgs { child, kind, zeros } => {
                let child = known.child(*child)?;
                let args = Blob::from("0".repeat(*zeros).as_str());
                return Some((Command::ReplaceArgs { scope, child, kind: kind.clone(), args }, 0));
            }
            Self::Release { child } => {
                return Some((Command::Release { scope, child: known.child(*child)? }, 0));
            }
        };
        let budget = if spec.escalates { Some(Budget::default()) } else { budget_of(*child) };
        let spec = ChildSpec { budget, ..spec };
        Some((Command::Start { scope, spec }, *child))
    }
}

/// Gives every second child a restart budget. The others are retried forever, as by default.
fn budget_of(child: u32) -> Option<Budget> {
    child.is_multiple_of(2).then(Budget::default)
}

impl RegistryWrite {
    fn command(&self, host: Host, known: &impl Directory) -> Option<Command> {
        let scope = scope();
        Some(match self {
            Self::Value { name: text, value } => {
                let (process, expected) = known.holder(host, text)?;
                let name = name(text);
                let value = Blob::from(value.as_str());
                Command::Update { scope, name, process, expected, value }
            }
            Self::Meta { key, value, replicas } => {
                let key = name(key);
                let value = value.as_deref().map(Blob::from);
                Command::WriteMeta { scope, key, value, replicas: *replicas }
            }
            Self::JoinGroup { group, holder, metadata } => {
                let group = name(group);
                let metadata = Blob::from(metadata.as_str());
                let process = known.process(host, *holder)?;
                Command::JoinGroup { scope, group, process, metadata, replicas: Replicas::One }
            }
            Self::LeaveGroup { group, holder } => {
                let process = known.process(host, *holder)?;
                Command::LeaveGroup { scope, group: name(group), process }
            }
        })
    }
}
