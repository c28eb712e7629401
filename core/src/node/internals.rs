//! What simulations, tests and metrics can see of a node's internal state.

use alloc::string::String;

use crate::api::{ChildView, Config, StartedChild};
use crate::crdt::{Journal, Version};
use crate::leases::Voter;
use crate::node::Node;
use crate::node::answers::Answers;
use crate::node::audit::Audit;
use crate::placement::Cordon;
use crate::spec::{ChildOutcome, ChildSpec};
use crate::supervisor::{Census, PartialPlan};
use crate::types::{Blob, ChildId, Generation, MemberId, Name, NodeId, Scope, Stamp};
use crate::wire::entry::{DeletionReason, Key, MemberPhase, SharedKey};

/// How much work is in progress on a node, by kind.
///
/// All fields are normally 0 or `false` once the cluster has converged. A field can stay above 0
/// while a child cannot run or fails repeatedly.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Tables {
    /// The number of unanswered user requests.
    pub requests: usize,
    /// The number of processes on this node that have lost a conflict and wait for the winning
    /// process to merge their state.
    pub unmerged_losers: usize,
    /// Buffered conflict notices. A notice tells this node that one of its processes has lost a
    /// conflict. The node buffers the notice until the winner's journal entry arrives.
    pub notices: usize,
    /// The number of merge records. Each record says that a local process has won a conflict and
    /// merged the loser's state. A record normally remains until the loser's claim is removed.
    pub merged_losers: usize,
    /// Names and children with conflicting claims.
    pub contested: usize,
    /// Journal entries that a live member must still copy from members that have stopped or have
    /// long been down.
    pub orphans: usize,
    /// The number of local children that are starting, stopping or waiting for a restart.
    pub not_running: usize,
    /// Unfinished transfers of a child's state between nodes. Counts each state that this node is
    /// fetching, and each state that it still keeps for a child that has already restarted.
    pub handovers: usize,
    /// Whether this node has regained room for children or the ability to get leases, but has not
    /// yet told the other members.
    pub is_announcement_due: bool,
    /// The number of journals for which this node has received only part of an update.
    pub staged: usize,
    /// The number of this node's unanswered requests for journal entries.
    pub journal_requests: usize,
    /// The number of queued outputs and internal actions. The number is 0 once the caller has taken
    /// all of the node's outputs.
    pub queued: usize,
}

/// Access to the internals of a [`Node`], for simulations and metrics.
pub trait NodeInternals {
    /// Returns the configuration, with all that a builder has added to it.
    fn config(&self) -> &Config;

    /// Returns the specification of a running child, and the reply to a start that asks for it.
    ///
    /// Both stay valid until a [`ViewChange`](crate::ViewChange) concerns that child or a member.
    /// Returns `None` if such a start would wait or fail, or if the child can end with a parent.
    fn found(&self, scope: Scope, child: ChildId) -> Option<(ChildSpec, StartedChild)>;

    /// Returns a child that has not ended, and whether it is [stranded](Node::stranded).
    fn child(&self, scope: Scope, child: ChildId) -> Option<(ChildView, bool)>;

    /// Returns the other node that ran the child of the local process `number` before, and why it
    /// no longer does.
    fn predecessor(&self, number: u64) -> Option<(&NodeId, DeletionReason)>;

    /// Returns the node that `child` prefers, because a request has moved it there.
    fn requested_node(&self, scope: Scope, child: ChildId) -> Option<&NodeId>;

    /// Returns whether an operator has asked to empty `node`.
    fn is_drained(&self, node: &NodeId) -> bool;

    /// Returns how many states `member_id` has lost in its drains and its leave.
    fn lost_states(&self, member_id: &MemberId) -> usize;

    /// Takes one bulk step of `census`. Returns whether it is complete.
    fn continue_census(&self, census: &mut Census) -> bool;

    /// Takes one bulk step of what [`Node::moves`] does, for the next of `children`.
    fn continue_plan(
        &self,
        plan: &mut PartialPlan,
        children: &mut dyn Iterator<Item = (Scope, ChildId)>,
        without: Option<&NodeId>,
    );

    /// Iterates over the moving or moved children for which this node still keeps a state to hand
    /// over.
    fn kept_states(&self) -> impl Iterator<Item = (Scope, ChildId)>;

    /// Iterates over the moving children for which this node keeps names or groups, each with the
    /// ended process that still holds them.
    fn kept_names(&self) -> impl Iterator<Item = ((Scope, ChildId), u64)>;

    /// Returns whether this node still has the final state of its process `number`, or another
    /// state of the same `child`.
    fn holds_state(&self, child: Option<(Scope, ChildId)>, number: u64) -> bool;

    /// Returns the recorded end of `generation`, even if a duplicate may still outlive it.
    fn recorded_end(
        &self,
        child: (Scope, ChildId),
        generation: Generation,
    ) -> Option<&ChildOutcome>;

    /// Returns the node to which an operator had moved `child` before this node's own claim.
    fn moved_to(&self, scope: Scope, child: ChildId) -> Option<&NodeId>;

    /// Returns whether a process of this node claims `name`, even if another node's claim wins.
    fn claims_name(&self, scope: Scope, name: &Name) -> bool;

    /// Returns whether the local process `number` is in `group`.
    fn is_in_group(&self, scope: Scope, group: &Name, number: u64) -> bool;

    /// Returns whether a member that is up offers a state of `child` that no process has received.
    fn awaits_state(&self, scope: Scope, child: ChildId) -> bool;

    /// Returns whether a journal records that a name or a group was taken away from `child`.
    fn has_removed_gift(&self, scope: Scope, child: ChildId) -> bool;

    /// Returns the number of metadata writes in the journals, including deletes and superseded
    /// writes. Takes O(n) time for n metadata keys.
    fn metadata_writes(&self) -> usize;

    /// Iterates over the children that have outlived a finish, or would.
    fn renewed_children(&self) -> impl Iterator<Item = ChildId>;

    /// Counts the ranges of ended generations.
    fn ended_ranges(&self) -> usize;

    /// Returns whether this node has accepted a change of the voters that can still take effect.
    fn has_undecided_voter_change(&self) -> bool;

    /// Returns whether an operator has set a rollout of `kind`.
    fn has_rollout(&self, kind: &Name) -> bool;

    /// Returns this node's copy of the journal of `member_id`. If an update spans several deltas,
    /// the copy shows it only after the last delta has arrived.
    fn journal(&self, member_id: &MemberId) -> Option<&Journal>;

    /// Iterates over all journals on this node, including its own, each with its writer.
    fn journals(&self) -> impl Iterator<Item = (&MemberId, &Journal)>;

    /// Iterates over the children that this node has stopped claiming after version `version` of
    /// its journal. Withdrawing the claim on a child also releases the lease on that child.
    fn withdrawn_after(&self, version: Version) -> impl Iterator<Item = (Scope, ChildId)>;

    /// Returns the highest timestamp that this node has issued or received.
    fn last_stamp(&self) -> Stamp;

    /// Returns how much work is in progress. Takes O(n) time for n journals.
    fn tables(&self) -> Tables;
}

impl NodeInternals for Node {
    fn config(&self) -> &Config {
        &self.config
    }

    fn found(&self, scope: Scope, child: ChildId) -> Option<(ChildSpec, StartedChild)> {
        let cluster = self.cluster();
        let mut creations = cluster.active_child((scope, child))?.generations.active();
        let is_nested = creations.any(|creation| creation.parent().is_some());
        if is_nested || !cluster.is_ready || cluster.presence != MemberPhase::Active {
            return None;
        }
        let spec = self.spec(scope, child)?;
        let started = Answers(&cluster).found_reply((scope, child), &spec)?.ok()?;
        Some((spec, started))
    }

    fn child(&self, scope: Scope, id: ChildId) -> Option<(ChildView, bool)> {
        let child = self.children.child(&(scope, id))?;
        let view = child.view(id, child.process(&self.config.rule))?;
        Some((view, self.cluster().reports().is_stranded((scope, id), child)))
    }

    fn predecessor(&self, number: u64) -> Option<(&NodeId, DeletionReason)> {
        let instance = self.supervisor.runs().instances().get(number)?;
        self.earlier_node(self.me.as_ref()?, &instance.claim)
    }

    fn requested_node(&self, scope: Scope, child: ChildId) -> Option<&NodeId> {
        Some(&self.children.child(&(scope, child))?.generations.current()?.preference()?.node)
    }

    fn is_drained(&self, node: &NodeId) -> bool {
        self.placement_view.candidates().restrictions.cordons.get(node) == Some(&Cordon::Drained)
    }

    fn lost_states(&self, member_id: &MemberId) -> usize {
        self.cluster().lost_states(member_id)
    }

    fn continue_census(&self, census: &mut Census) -> bool {
        self.cluster().reports().continue_census(census, self.steps_max())
    }

    fn continue_plan(
        &self,
        plan: &mut PartialPlan,
        children: &mut dyn Iterator<Item = (Scope, ChildId)>,
        without: Option<&NodeId>,
    ) {
        self.cluster().reports().continue_plan(plan, children.take(self.steps_max()), without);
    }

    fn kept_states(&self) -> impl Iterator<Item = (Scope, ChildId)> {
        self.supervisor.runs().kept().iter().map(|(key, _)| key)
    }

    fn kept_names(&self) -> impl Iterator<Item = ((Scope, ChildId), u64)> {
        let children = self.registry.moving_children();
        children.filter_map(|key| Some((*key, self.registry.kept_for(key)?.0)))
    }

    fn holds_state(&self, child: Option<(Scope, ChildId)>, number: u64) -> bool {
        self.conflicts.is_frozen(number)
            || child.is_some_and(|key| self.supervisor.runs().holds_state(key))
    }

    fn recorded_end(
        &self,
        child: (Scope, ChildId),
        generation: Generation,
    ) -> Option<&ChildOutcome> {
        let generations = &self.children.child(&child)?.generations;
        let end = generations.end_of(generation);
        end.or_else(|| generations.recorded_ends(generation).next()).map(|end| &end.entry().outcome)
    }

    fn moved_to(&self, scope: Scope, child: ChildId) -> Option<&NodeId> {
        Some(&self.children.child(&(scope, child))?.preference_without(self.cluster().me)?.node)
    }

    fn claims_name(&self, scope: Scope, name: &Name) -> bool {
        self.cluster().has_own_entry(&Key::Name(scope, name.clone()))
    }

    fn is_in_group(&self, scope: Scope, group: &Name, number: u64) -> bool {
        self.cluster().has_own_entry(&Key::Group(scope, group.clone(), number))
    }

    fn awaits_state(&self, scope: Scope, child: ChildId) -> bool {
        self.children.child(&(scope, child)).is_some_and(|child| 0 < child.open_states().count())
    }

    fn has_removed_gift(&self, scope: Scope, child: ChildId) -> bool {
        let key = |listing: &Blob| SharedKey::Given(scope, child, listing.clone());
        let mut listings = self.shared_entries.given_to((scope, child));
        listings.any(|listing| !self.shared_entries.has_value(&key(listing)))
    }

    fn metadata_writes(&self) -> usize {
        self.shared_entries.writes()
    }

    fn renewed_children(&self) -> impl Iterator<Item = ChildId> {
        let active = self.children.active().map(|(key, _)| key);
        active.filter(|key| self.children.has_outlived(key)).map(|key| key.1)
    }

    fn ended_ranges(&self) -> usize {
        self.children.ended().ranges.len()
    }

    fn has_undecided_voter_change(&self) -> bool {
        self.leasing.has_undecided_change()
    }

    fn has_rollout(&self, kind: &Name) -> bool {
        self.shared_entries.has_value(&SharedKey::Rollout(kind.clone()))
    }

    fn journal(&self, member_id: &MemberId) -> Option<&Journal> {
        self.replication.journal(member_id)
    }

    fn journals(&self) -> impl Iterator<Item = (&MemberId, &Journal)> {
        let replicas = self.replication.writers();
        replicas.filter_map(|member_id| Some((member_id, self.replication.journal(member_id)?)))
    }

    fn withdrawn_after(&self, version: Version) -> impl Iterator<Item = (Scope, ChildId)> {
        let own = self.me.as_ref().and_then(|me| self.replication.journal(me));
        let written = own.into_iter().flat_map(move |own| own.entries_after(version));
        written.filter(|(.., written)| written.value().is_none()).filter_map(|(_, key, _)| {
            let Some(Key::Claim(scope, child)) = Key::decode(key) else { return None };
            Some((scope, child))
        })
    }

    fn last_stamp(&self) -> Stamp {
        self.clock.last()
    }

    fn tables(&self) -> Tables {
        let (staged, journal_requests) = self.replication.pending();
        Tables {
            requests: self.requests.ids(|_| true).len(),
            unmerged_losers: self.conflicts.unmerged_losers(),
            notices: self.conflicts.notices(),
            merged_losers: self.conflicts.merged_losers(),
            contested: self.view.claims().contested().len(),
            orphans: self.adoption.pending(self.config.role),
            not_running: self.supervisor.runs().instances().not_running().len(),
            handovers: self.supervisor.runs().pending_handovers(&self.children),
            is_announcement_due: self.is_announcement_due(),
            staged,
            journal_requests,
            queued: self.outputs.len() + self.queued_effects(),
        }
    }
}

/// For tests and tools.
impl Node {
    /// Checks that this node's indexes and other derived state match the journals from which they
    /// were built. Intended for tests, because the check reads the whole state. The check can fail
    /// without a bug while the node has queued work
    /// ([`TimerKind::Backlog`](crate::TimerKind::Backlog)). It also fails while the node ignores
    /// entries of a faulty member, for example specifications beyond
    /// [`GENERATIONS_MAX`](crate::limits::GENERATIONS_MAX).
    ///
    /// # Errors
    ///
    /// Returns a description of the first difference.
    ///
    /// # Panics
    ///
    /// Panics if a journal violates its own invariants.
    pub fn audit(&self) -> Result<(), String> {
        for (_, journal) in self.journals() {
            journal.check_deeply();
        }
        Audit(&self.cluster()).run(&self.registry)?;
        self.me.iter().try_for_each(|me| self.conflicts.audit(me, self.view.claims()))?;
        self.requests.audit()?;
        self.leasing.voter().map_or(Ok(()), Voter::audit)?;
        Ok(())
    }
}
