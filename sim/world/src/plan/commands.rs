//! Turns the requests of a plan into commands for a node.

use ordu_core::placement::Requirement;
use ordu_core::resolution::Precedence;
use ordu_core::{
    Blob, Budget, CausalToken, ChildId, ChildSpec, Command, ProcessId, Replicas, VoterChange,
};
use ordu_sim::Host;
use ordu_sim::internal::ZONE;

use crate::base::shorthands::{name, named, register, scope, spec};
use crate::model::COUNTER;
use crate::plan::{ChildAdmin, ClientRequest, OperatorRequest, ProcessRef, RegistryWrite};

/// What a run has learned about the children, processes and names of its plan.
pub(crate) trait Directory {
    fn child(&self, number: u32) -> Option<ChildId>;

    /// Returns the process, if `host` knows it.
    fn process(&self, host: Host, process: ProcessRef) -> Option<ProcessId>;

    /// Returns the holder of a name and its value, as `host` sees them.
    fn holder(&self, host: Host, name: &str) -> Option<(ProcessId, Blob)>;

    /// Returns the token of the last write that a node has confirmed.
    fn last_token(&self) -> Option<CausalToken>;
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
            Self::Register { name: text, holder, replicas } if is_given(*holder) => {
                let (name, process) = (name(text), known.process(host, *holder)?);
                Command::GiveName {
                    scope,
                    name,
                    process,
                    value: Blob::default(),
                    replicas: *replicas,
                }
            }
            Self::Register { name, holder, replicas } => {
                register(name, &known.process(host, *holder)?, *replicas)
            }
            Self::Unregister { name: text } => Command::Unregister {
                scope,
                name: name(text),
                process: known.holder(host, text)?.0,
            },
            Self::Write(write) => write.command(host, known)?,
            Self::Operator(request) => request.command(known)?,
            Self::Leave => Command::Leave,
            Self::ChangeVoters { voter, adds } => {
                let change = if *adds { VoterChange::Add } else { VoterChange::Remove };
                Command::ChangeVoters { change: change(voter.id()) }
            }
            Self::Publish { .. }
            | Self::CallName { .. }
            | Self::CallChild { .. }
            | Self::SendChild { .. } => return None,
        };
        Some((command, 0))
    }
}

impl ChildAdmin {
    fn command(&self, known: &impl Directory) -> Option<(Command, u32)> {
        let scope = scope();
        let (child, spec) = match self {
            Self::Once { child, kind } => (child, named(kind, &format!("child-{child}"))),
            Self::InZone { child, kind, zone } => (child, in_zone(kind, *zone)),
            Self::Placed { child, kind, placement } => {
                let placement = placement.clone();
                let placement_key = Some(Blob::from("kin"));
                (child, ChildSpec { placement, placement_key, ..spec(kind) })
            }
            Self::Large { child, bytes, name: text } => {
                let name = text.as_deref().map(name);
                (
                    child,
                    ChildSpec { name, ..ChildSpec::new(COUNTER, format!("0 {bytes}").as_str()) },
                )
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
            Self::RequireZone { child, kind, zone } => {
                let spec = ChildSpec { budget: budget_of(*child), ..in_zone(kind, *zone) };
                return Some((
                    Command::ReplaceSpec { scope, child: known.child(*child)?, spec },
                    0,
                ));
            }
            Self::Move { child, to } => {
                let to = to.map(Host::id);
                return Some((Command::MoveChild { scope, child: known.child(*child)?, to }, 0));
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

fn in_zone(kind: &str, zone: u16) -> ChildSpec {
    let need = Requirement::Label { key: ZONE.to_owned(), value: zone.to_string() };
    ChildSpec { needs: vec![need], ..spec(kind) }
}

/// Returns whether `holder` is one of the children that get their names and groups from outside.
fn is_given(holder: ProcessRef) -> bool {
    matches!(holder, ProcessRef::Child(child) if child % 4 < 2)
}

/// Gives every second child a restart budget. The others are retried forever, as by default.
fn budget_of(child: u32) -> Option<Budget> {
    child.is_multiple_of(2).then(Budget::default)
}

impl OperatorRequest {
    fn command(&self, known: &impl Directory) -> Option<Command> {
        Some(match self {
            Self::Evict { node, at_once } => Command::Evict { node: node.id(), at_once: *at_once },
            Self::SetMembers(hosts) => {
                let members = hosts.as_ref().map(|hosts| hosts.iter().map(|it| it.id()).collect());
                Command::SetMembers { members, in_advance: true, replicas: Replicas::One }
            }
            Self::Cordon(node, cordon) => Command::SetCordon { node: node.id(), cordon: *cordon },
            Self::PauseMoves(is_paused) => {
                Command::PauseMoves { scope: scope(), is_paused: *is_paused }
            }
            Self::Rollout(percent) => {
                Command::SetRollout { kind: name(COUNTER), percent: *percent }
            }
            Self::Join(node) => Command::Join { nodes: vec![(node.id(), node.address())] },
            Self::Replicate(replicas) => Command::Replicate { replicas: *replicas },
            Self::CatchUp => Command::CatchUp { token: known.last_token()? },
            Self::CatchUpWithPeers => Command::CatchUpWithPeers,
            Self::AwaitMajority => Command::AwaitMajority,
            Self::Converged => Command::Converged,
        })
    }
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
                let replicas = Replicas::One;
                if is_given(*holder) {
                    Command::GiveGroup { scope, group, process, metadata, replicas }
                } else {
                    Command::JoinGroup { scope, group, process, metadata, replicas }
                }
            }
            Self::LeaveGroup { group, holder } => {
                let process = known.process(host, *holder)?;
                Command::LeaveGroup { scope, group: name(group), process }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ordu_core::{Incarnation, MemberId};
    use ordu_sim::N1;

    use super::*;
    use crate::plan::{Action, Plan, ProfileChoice};

    /// Knows all that a request can refer to.
    struct Omniscient;

    impl Directory for Omniscient {
        fn child(&self, _: u32) -> Option<ChildId> {
            Some(ChildId::of_name(&name("child")))
        }

        fn process(&self, _: Host, _: ProcessRef) -> Option<ProcessId> {
            let member_id = MemberId::new(N1.id(), Incarnation { counter: 1, nonce: 1 });
            Some(ProcessId { member_id, number: 1 })
        }

        fn holder(&self, host: Host, _: &str) -> Option<(ProcessId, Blob)> {
            Some((self.process(host, ProcessRef::Process(1))?, Blob::default()))
        }

        fn last_token(&self) -> Option<CausalToken> {
            Some(CausalToken::default())
        }
    }

    /// Returns the names of all variants of `Command`, which serde lists in one of its errors.
    fn all_commands() -> BTreeSet<String> {
        let error = serde_json::from_str::<Command>("\"?\"").unwrap_err().to_string();
        error.split('`').skip(3).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn small_plans_send_every_command() {
        let mut sent = BTreeSet::new();
        for seed in 0..100 {
            for step in Plan::draw(seed, ProfileChoice::Small).steps {
                let Action::ClientRequest { host, client_request } = step.action else { continue };
                let Some((command, _)) = client_request.command(host, &Omniscient) else {
                    continue;
                };
                sent.extend(format!("{command:?}").split(' ').next().map(str::to_owned));
            }
        }
        assert_eq!(sent, all_commands());
    }
}
