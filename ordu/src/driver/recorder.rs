//! Chooses the events that a node records, so that the cluster has each of them once.

use std::collections::BTreeMap;
use std::sync::Arc;

use ordu_core::internal::NodeInternals as _;
use ordu_core::{
    ChildId, ClaimKey, ConflictOutcome, DeletionReason, Event, MemberId, MemberStatus,
    NameConflict, NodeId, Output, Start, StateLoss, StopReason, ViewChange,
};

use crate::instance::Instance;
use crate::node::Node;
use crate::node::shard_kind::ShardKind;
use crate::telemetry::history::wording::{self, MemberChange, Wording};
use crate::telemetry::history::{EventList, Subject};
use crate::telemetry::log::ChildLabels as _;

pub(crate) struct Recorder {
    node: Node,
    /// The members that are down or leaving.
    absent: BTreeMap<MemberId, MemberStatus>,
    /// A state that a winner has not merged. If the end of its conflict follows at once, the
    /// loser's node tells of the loss.
    unmerged: Option<Event>,
    /// The local processes that have lost a conflict which is not over yet.
    losers: BTreeMap<ChildId, Arc<Instance>>,
}

impl Recorder {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, absent: BTreeMap::new(), unmerged: None, losers: BTreeMap::new() }
    }

    fn handle_start(&mut self, core: &ordu_core::Node, start: &Start) {
        self.losers.remove(&start.child);
        let wording = wording::of_start(self.node.id(), start.reason, self.origin(core, start));
        let is_of_shard = ShardKind::decode(&start.kind).is_some();
        let name = self.node.view().read().scope(start.scope).children.name(start.child).cloned();
        let subject = Subject { child: Some(start.child), name };
        self.add(EventList::Routine, subject, Wording { is_of_shard, ..wording });
    }

    fn handle_stop(&mut self, number: u64, reason: &StopReason) {
        let Some(instance) = self.node.processes().get(number) else { return };
        let Some((_, child)) = instance.child() else { return };
        if let Some(event) = wording::of_stop(self.node.id(), reason) {
            self.node.record_in_history(&instance, event);
        } else if let StopReason::Conflict(NameConflict {
            claim_key: ClaimKey::Child(..), ..
        }) = reason
        {
            self.losers.insert(child, instance);
        }
    }

    /// Returns the other node that has run a child before `start`, and why the child has left it.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the other reasons name their cause")]
    fn origin<'a>(&self, core: &'a ordu_core::Node, start: &Start) -> Option<(&'a NodeId, String)> {
        let (from, reason) = core.predecessor(start.number)?;
        let is_requested = || core.requested_node(start.scope, start.child) == Some(self.node.id());
        let cause = match reason {
            DeletionReason::Moved if is_requested() => "of a request to move".to_owned(),
            DeletionReason::Moved if core.is_drained(from) => format!("{from} was drained"),
            DeletionReason::Moved => "of a rebalance or a rollout".to_owned(),
            _ => wording::cause_of_move(reason, from),
        };
        Some((from, cause))
    }

    /// Records an output of `core`, before the shell carries it out.
    #[allow(clippy::wildcard_enum_match_arm, reason = "most outputs are no events")]
    pub(crate) fn handle_output(&mut self, core: &ordu_core::Node, output: &Output) {
        match output {
            Output::Event(event) => self.handle_event(core, event),
            Output::Start(start) => self.handle_start(core, start),
            Output::Stop { number, reason, .. } => self.handle_stop(*number, reason),
            Output::View(ViewChange::Child { child, view: None, .. }) => {
                self.losers.remove(child);
            }
            Output::View(ViewChange::Member { node, view: Some(view) })
                if view.status == MemberStatus::Leaving =>
            {
                self.absent.insert(MemberId::new(node.clone(), view.incarnation), view.status);
            }
            _ => (),
        }
    }

    /// Records what has waited for the next output, because none follows.
    pub(crate) fn flush(&mut self) {
        if let Some(event) = self.unmerged.take() {
            self.add_event(&event);
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "the other events need no choice")]
    fn handle_event(&mut self, core: &ordu_core::Node, event: &Event) {
        if let Event::ConflictResolved {
            outcome: ConflictOutcome::Discarded, has_won: true, ..
        } = event
        {
            self.unmerged = None;
        }
        self.flush();
        match event {
            Event::Joined { member_id } => self.add_change(member_id, MemberChange::Joined),
            Event::MemberUp { member_id } => {
                if self.absent.remove(member_id).is_some() {
                    self.add_change(member_id, MemberChange::Returned);
                } else if self.node.is_ready() {
                    // The members that a node finds when it joins have not just joined.
                    self.add_change(member_id, MemberChange::Joined);
                }
            }
            Event::MemberDown { member_id, .. } => {
                self.absent.insert(member_id.clone(), MemberStatus::Down);
                self.add_change(member_id, MemberChange::Down);
            }
            Event::MemberRetired { member_id } => {
                let change = match self.absent.remove(member_id) {
                    Some(MemberStatus::Leaving) => {
                        MemberChange::Left { lost_states: core.lost_states(member_id) }
                    }
                    _ => MemberChange::Removed,
                };
                if self.node.is_ready() {
                    self.add_change(member_id, change);
                }
            }
            Event::StateLost { reason: StateLoss::NotMerged, .. } => {
                self.unmerged = Some(event.clone());
            }
            Event::ConflictResolved { claim_key, winner, loser, outcome, has_won: false } => {
                let subject = self.subject_of(event);
                let lost = subject.child.and_then(|child| self.losers.remove(&child));
                let is_unused =
                    lost.is_some_and(|it| it.id() == loser && it.is_unused_replacement());
                let nodes = (winner.node(), loser.node());
                let wording = wording::of_duplicate(claim_key, nodes, *outcome, is_unused);
                self.add_unless_shard(EventList::Notable, subject, wording);
            }
            // The loser's node tells of a conflict, because only it knows what was lost. A process
            // records its own failure, and its next start tells of a move.
            Event::Conflict(_)
            | Event::ConflictResolved { .. }
            | Event::ChildFailed { .. }
            | Event::StateMoved { .. }
            | Event::MemberSuspect { .. }
            | Event::Ready { .. } => (),
            _ => self.add_event(event),
        }
    }

    fn add_event(&self, event: &Event) {
        let (list, wording) = wording::of_event(self.node.id(), event);
        if let Event::StateLost { .. } = event {
            self.add_unless_shard(list, self.subject_of(event), wording);
        } else {
            self.add(list, self.subject_of(event), wording);
        }
    }

    /// The store lets only one owner of a shard commit, and has all its data. So neither a second
    /// process nor a lost state does any harm.
    fn add_unless_shard(&self, list: EventList, subject: Subject, wording: Wording) {
        if !subject.child.is_some_and(|child| self.node.is_shard(child)) {
            self.add(list, subject, wording);
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "the other events concern no child")]
    fn subject_of(&self, event: &Event) -> Subject {
        match event {
            Event::ConflictResolved { claim_key: ClaimKey::Name(_, name), .. } => {
                Subject { child: None, name: Some(name.clone()) }
            }
            Event::ConflictResolved { claim_key: ClaimKey::Child(_, child), .. }
            | Event::StateLost { child: Some(child), .. }
            | Event::MoveAborted { child, .. }
            | Event::ChildContinued { child, .. }
            | Event::ChildGivenUp { child, .. }
            | Event::ChildStranded { child, .. }
            | Event::LeaseExpired(child) => self.child(*child),
            _ => Subject::default(),
        }
    }

    fn child(&self, child: ChildId) -> Subject {
        let name = self.node.view().any_child(child).and_then(|view| view.name);
        Subject { child: Some(child), name }
    }

    fn add_change(&self, member: &MemberId, change: MemberChange) {
        self.add(EventList::Notable, Subject::default(), wording::of_member(member.node(), change));
    }

    fn add(&self, list: EventList, subject: Subject, wording: Wording) {
        self.node.history().add(list, self.node.runtime().wall(), subject, wording);
    }
}
