//! S63. A node does not give up a state that it can hand over.
//!
//! S61 accepts any loss that is reported, so a node could meet it by reporting every state as lost.
//! A report is no excuse in these cases:
//!
//! * A process has returned its state, even at the end of its lease, and its node goes on.
//! * A leaving node has no fault, and another member can hold a state that nobody can run.
//! * A member that takes a new incarnation first asks its children for their states.
//! * If the winner of a name loses to a third process, its own losers offer their states to that
//!   one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use ordu_core::limits::HANDOVER_BYTES_MAX;
use ordu_core::{
    ClaimKey, Command, Event, Input, MemberId, MemberStatus, MemberView, NameConflict, NodeId,
    Output, ProcessEvent, ProcessId, StateLoss, StopReason,
};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct StatesAreNotGivenUp {
    nodes: PerIncarnation<NodeRecord>,
    /// The conflict in which each process was stopped.
    losers: BTreeMap<ProcessId, NameConflict>,
    /// The processes that somebody has asked to give up a name. They have no heir.
    unregistered: BTreeSet<ProcessId>,
}

#[derive(Default)]
struct NodeRecord {
    /// The processes of children that are starting.
    starting: BTreeSet<u64>,
    /// The processes of children that have started, and were not told to stop.
    running: BTreeSet<u64>,
    /// A process among these that the current input has killed.
    killed: Option<u64>,
    /// The process of which the current input reports.
    reporter: Option<u64>,
    /// The process that has returned its state in the current input, if the node has dropped it.
    interrupted: Option<u64>,
    /// Whether the process of which the current input reports has returned its state.
    has_returned_state: bool,
    has_exited: bool,
    /// The member that the node was after the previous input.
    member_id: Option<MemberId>,
}

impl StatesAreNotGivenUp {
    /// Returns the third process that holds the name which `loser` has lost to its winner.
    fn heir_of<'a>(&self, context: &NodeContext<'a>, loser: &ProcessId) -> Option<&'a ProcessId> {
        let first = self.losers.get(loser).filter(|_| !self.unregistered.contains(loser))?;
        let second = self.losers.get(&first.winner).filter(|it| it.claim_key == first.claim_key)?;
        let ClaimKey::Name(scope, name) = &first.claim_key else { return None };
        let holder = &context.view.names.get(&(*scope, name.clone()))?.process;
        (*holder == second.winner && holder.node() != loser.node()).then_some(holder)
    }
}

/// Returns whether the world has no fault, and a member has been able to take over a state.
fn has_holder(context: &NodeContext<'_>) -> bool {
    let stays = |(node, member): (&NodeId, MemberView)| {
        *node != context.config.id && member.status == MemberStatus::Alive && member.role.counts()
    };
    context.world.is_undisturbed()
        && context.config.tuning.handover_bytes_max == HANDOVER_BYTES_MAX
        && context.node.members().any(stays)
}

impl Invariant for StatesAreNotGivenUp {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let node = self.nodes.of(context);
        node.reporter = None;
        node.has_returned_state = matches!(
            input,
            Input::Process { event: ProcessEvent::Stopped { state: Some(_), .. }, .. }
        );
        if let Input::Process { number, event } = input {
            node.reporter = Some(*number);
            if *event == ProcessEvent::Started && node.starting.remove(number) {
                node.running.insert(*number);
            } else {
                node.running.remove(number);
            }
        } else if let Input::Merged { number, .. } = input {
            node.reporter = Some(*number);
        } else if let Input::Request { command: Command::Unregister { process, .. }, .. } = input {
            self.unregistered.insert(process.clone());
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let node = self.nodes.of(context);
        if let Output::Start(start) = output {
            node.starting.insert(start.number);
        } else if let Output::Exit(_) = output {
            node.has_exited = true;
        } else if let Output::Stop { number, reason, .. } = output {
            node.starting.remove(number);
            if node.running.remove(number) && *reason == StopReason::NodeDown {
                node.killed = Some(*number);
            }
            if let (StopReason::Conflict(conflict), Some(loser)) =
                (reason, context.process(*number))
            {
                let has_won = self.losers.values().any(|earlier| earlier.winner == loser);
                context.count_if(has_won, Precondition::BeatenWinner);
                self.losers.insert(loser, conflict.clone());
            }
        } else if let Output::Event(Event::StateLost { child: Some(child), number, reason }) =
            *output
        {
            let is_returned = node.has_returned_state && node.reporter == Some(number);
            if reason == StateLoss::Interrupted && is_returned {
                node.interrupted = Some(number);
            }
            if reason == StateLoss::NoEligibleMember && has_holder(context) {
                return Err(format!("{} drops the state of {child} beside a member", context.host));
            }
        } else if let Output::Event(Event::StateLost { child: None, number, reason }) = *output
            // A process that has refused to merge a state is the subject of such a report too.
            && reason == StateLoss::NotMerged
            && node.reporter != Some(number)
            && let Some(loser) = context.process(number)
            && let Some(heir) = self.heir_of(context, &loser)
        {
            return Err(format!("{loser} loses its state, although {heir} has its name"));
        }
        Ok(())
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, _: &Input) -> CheckResult {
        let node = self.nodes.of(context);
        // A node takes its new incarnation as soon as the last of its children has stopped.
        let before = mem::replace(&mut node.member_id, context.node.member_id().cloned());
        let is_carried = node.has_returned_state && before != node.member_id;
        context.count_if(is_carried, Precondition::CarriedState);

        if let Some(number) = node.interrupted.take().filter(|_| !node.has_exited) {
            return Err(format!("{} drops the state that process {number} returns", context.host));
        }
        let Some(number) = node.killed.take().filter(|_| !node.has_exited) else { return Ok(()) };
        Err(format!("{} goes on, but kills process {number} without its state", context.host))
    }
}
