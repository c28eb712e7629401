//! S64. An idle original does not beat a replacement that has served on the side of the majority.
//!
//! Only processes that cannot merge report that they have served, so the loser's state would be
//! lost, and its users would see the child jump back in time.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{
    ChildId, ClaimKey, Event, Input, MemberStatus, Output, ProcessId, ProcessNote, StartReason,
    StopReason,
};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct CopyInUseContinues {
    /// All machines that have run a node.
    hosts: BTreeSet<Host>,
    /// The processes that a node has started in a failover, while it heard most members.
    replacements: BTreeSet<ProcessId>,
    served: BTreeSet<ProcessId>,
    /// The children of which a copy was used in a split, on a side without a majority.
    used_apart: BTreeSet<ChildId>,
    children: BTreeMap<ProcessId, ChildId>,
}

impl CopyInUseContinues {
    fn hears_majority(&self, context: &NodeContext<'_>) -> bool {
        let members = context.node.members().filter(|(_, member)| member.role.counts());
        let alive = members.filter(|(_, member)| member.status == MemberStatus::Alive).count();
        self.hosts.len() < 2 * alive && !context.node.is_alone()
    }

    fn record_use(&mut self, context: &NodeContext<'_>, number: u64) {
        let Some(process) = context.process(number) else { return };
        if context.node.apart_since().is_some() {
            self.used_apart.extend(self.children.get(&process));
        }
        self.served.insert(process);
    }
}

impl Invariant for CopyInUseContinues {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        self.hosts.insert(context.host);
        if let Input::Note { number, note: ProcessNote::Served } = input {
            self.record_use(context, *number);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Start(start) = output
            && let Some(process) = context.process(start.number)
        {
            self.children.insert(process.clone(), start.child);
            let is_replacement = start.reason == StartReason::FailedOver && start.state.is_none();
            if is_replacement && self.hears_majority(context) {
                self.replacements.insert(process);
            }
        } else if let Output::Stop { number, reason: StopReason::Restarting, .. } = output {
            self.record_use(context, *number);
        } else if let Output::Event(Event::Conflict(conflict)) = output
            && let ClaimKey::Child(_, child) = conflict.claim_key
        {
            let is_in_use = |process: &ProcessId| {
                self.replacements.contains(process) && self.served.contains(process)
            };
            let (winner, loser) = (&conflict.winner, &conflict.loser);
            context.count_if(is_in_use(&winner.process), Precondition::ReplacementInUse);
            let is_idle_original = winner.takeovers == 0 && !self.used_apart.contains(&child);
            let is_decided_here = *loser.process.node() == context.config.id;
            let is_built_in = ["oldest/1", "newest/1"].contains(&conflict.rule.as_str());
            if is_decided_here && is_built_in && is_idle_original && is_in_use(&loser.process) {
                return Err(format!("the idle {} beats {}", winner.process, loser.process));
            }
        }
        Ok(())
    }
}
