//! What the next process of a child continues from.
//!
//! A node that releases a claim under which a process has run writes a *handover*. That entry has
//! the reason for the release and the rank of the process, and may offer its state. It is *open*
//! until the claim of a later process includes it, and only then does its writer delete it.
//!
//! A member that is down has released nothing, so its claim counts as a handover without a state.
//! Before the journal of a stopped member is deleted, another member adopts such a record if the
//! child has not started since.
//!
//! So some journal always has a record of the child's last run, and the functions here read it from
//! the current entries. But journals replicate independently, so the deletion of one record can
//! overtake the next one. The deleted record then counts until that arrives.

use alloc::boxed::Box;
use core::time::Duration;

use crate::api::StartReason;
use crate::resolution::{Side, Standing};
use crate::supervisor::child::{Child, ChildClaim};
use crate::supervisor::generations::Creation;
use crate::supervisor::handover::Handover;
use crate::types::{Generation, Map, MemberId, MemberKey, NodeId, Set, WallTime};
use crate::wire::entry::{DeletionReason, HandoverId};

/// How the next process of a child follows the last one.
#[derive(Clone, Debug)]
pub(crate) struct Succession {
    pub(crate) reason: StartReason,
    /// The record of the last run, if the child has had one.
    pub(super) last: Option<Handover>,
}

impl Succession {
    /// Returns the number of failovers, and the number of moves since the last one. Both include
    /// the next start.
    pub(super) fn takeovers_and_moves(&self) -> (u32, u64) {
        let Some(last) = self.last.as_ref().map(|last| &last.entry.rank_inputs) else {
            return (0, 0);
        };
        if self.reason == StartReason::FailedOver {
            (last.takeovers.saturating_add(1), 0)
        } else {
            (last.takeovers, last.moves.saturating_add(1))
        }
    }

    /// Returns the standing of the next process, which starts on `side`.
    pub(super) fn standing(&self, side: Side) -> Standing {
        match self.last.as_ref().map(|last| last.entry.rank_inputs.standing) {
            None => Standing::created(side),
            Some(last) if self.reason == StartReason::FailedOver => last.replaced(side),
            Some(last) => last,
        }
    }

    /// Returns how many consecutive nodes have died while running the child. The count resets if
    /// the last claim is older than `window`.
    pub(super) fn crashes(&self, now: WallTime, window: Duration) -> u32 {
        let last = self.last.as_ref().map(|last| &last.entry);
        let lost = last.filter(|last| last.reason == DeletionReason::NodeLost);
        let recent = lost.filter(|last| now.since(last.rank_inputs.stamp.wall()) < window);
        recent.map_or(0, |last| last.crashes.saturating_add(1))
    }

    /// Returns the member that ran the child last, and why it no longer does.
    pub(super) fn predecessor(&self) -> Option<(MemberKey, DeletionReason)> {
        self.last.as_ref().map(|last| (last.entry.runner, last.entry.reason))
    }
}

impl Child {
    pub(crate) fn succession(&self) -> Succession {
        let last = self.last_run().or_else(|| self.overtaken.as_deref().cloned());
        let reason = match &last {
            None => StartReason::Fresh,
            Some(last) if self.has_failed_over(last) => StartReason::FailedOver,
            Some(_) => StartReason::Moved,
        };
        Succession { reason, last }
    }

    /// Returns the generation of the next process, which starts from the specification `current`.
    ///
    /// A child that several nodes have created at once has several generations, and its last run
    /// may not have been of the current one. The next process continues that of the last run.
    /// Otherwise it would have the better origin, and beat its original in a conflict.
    pub(super) fn generation_after(
        &self,
        succession: &Succession,
        current: &Creation,
    ) -> Generation {
        let is_alike = |other: &&Creation| {
            other.settings().kind == current.settings().kind
                && other.mode() == current.mode()
                && other.parent() == current.parent()
        };
        let last =
            succession.last.as_ref().and_then(|it| self.generations.get(it.entry.generation));
        last.filter(is_alike).unwrap_or(current).generation()
    }

    /// Returns whether the child's most recent process was lost to a node failure or an expired
    /// lease.
    pub(crate) fn is_lost(&self) -> bool {
        self.succession().reason == StartReason::FailedOver
    }

    /// Returns whether `generation` is active, and no process is known to have started.
    pub(crate) fn is_new(&self, generation: Generation) -> bool {
        self.generations.is_active(generation)
            && self.succession().last.is_none()
            && !self.active_claims().any(|claim| claim.entry.has_started)
    }

    /// Keeps the record that was just `deleted` if no other one tells that the child has run. The
    /// run that has replaced it is out of reach, and so counts as lost.
    pub(super) fn bridge_records(&mut self, deleted: Option<Handover>) {
        if deleted.is_none() && self.overtaken.is_none() {
            return;
        }
        let is_active = |generation| self.generations.is_active(generation);
        let mut started = self.claims.iter().filter(|claim| claim.entry.has_started);
        if started.any(|claim| is_active(claim.entry.generation()))
            || self.handovers.iter().any(|handover| is_active(handover.entry.generation))
        {
            self.overtaken = None;
        } else if let Some(mut last) = deleted.filter(|last| is_active(last.entry.generation)) {
            last.entry.reason = DeletionReason::NodeLost;
            self.overtaken = Some(Box::new(last));
        }
    }

    /// Returns whether the run of `last` has ended without a plan, or its state is out of reach.
    fn has_failed_over(&self, last: &Handover) -> bool {
        let lacks_state = || self.open_states().next().is_none();
        let needs_state =
            last.entry.bytes.is_some() || last.entry.reason == DeletionReason::LeaseExpired;
        last.entry.reason == DeletionReason::NodeLost || needs_state && lacks_state()
    }

    /// Returns the record of the latest run of an active generation that no member which is up
    /// still claims.
    pub(super) fn last_run(&self) -> Option<Handover> {
        let is_active = |generation| self.generations.is_active(generation);
        let released = self.handovers.iter().filter(|it| is_active(it.entry.generation));
        let released = released.max_by_key(|Handover { entry, visible, .. }| {
            (entry.epoch, entry.rank_inputs.fencing_token, entry.stamp, *visible)
        });
        // The claim of a dead member stays in its journal long after the failover. It must not make
        // each later move look like another failover.
        let is_later =
            |claim: &ChildClaim| released.is_none_or(|it| it.entry.epoch < claim.entry.epoch);
        let lost = self.claims.iter().filter(|claim| {
            !claim.visible && is_active(claim.entry.generation()) && is_later(claim)
        });
        let lost = lost.max_by_key(|claim| (claim.entry.epoch, claim.member_id.key()));
        lost.map(ChildClaim::as_lost).or_else(|| released.cloned())
    }

    /// Returns the record of the last run if only the journal of `writer` has it, and no process
    /// has started since.
    pub(crate) fn last_run_in(&self, writer: &MemberId) -> Option<Handover> {
        let has_successor = self.active_claims().any(|claim| claim.entry.has_started);
        let last = if has_successor { None } else { self.last_run() };
        last.filter(|last| last.member_id == *writer)
    }

    /// Returns the node on which the child ran before its current planned move.
    pub(super) fn source_of_move(&self) -> Option<&NodeId> {
        let mut open = self.open_handovers().filter(|it| it.visible);
        let source = open.find(|it| it.offers_state() || it.entry.reason == DeletionReason::Moved);
        source.map(|handover| handover.member_id.node())
    }

    /// Returns the highest run number (`epoch`) of all known runs of the child, or 0.
    pub(crate) fn epoch(&self) -> u64 {
        let overtaken = self.overtaken.as_deref().map(|last| &last.entry);
        let overtaken = overtaken.filter(|last| self.generations.end_of(last.generation).is_none());
        self.recorded_epoch(None).max(overtaken.map_or(0, |last| last.epoch))
    }

    /// Returns the highest run number in the journals, apart from a claim of `except`.
    pub(super) fn recorded_epoch(&self, except: Option<&MemberId>) -> u64 {
        let claims = self.claims.iter().filter(|claim| Some(&claim.member_id) != except);
        let claims = claims.map(|claim| (claim.entry.generation(), claim.entry.epoch));
        let handovers = self.handovers.iter().map(|it| (it.entry.generation, it.entry.epoch));
        let runs = claims.chain(handovers).filter(|run| self.generations.end_of(run.0).is_none());
        runs.map(|(_, epoch)| epoch).max().unwrap_or(0)
    }

    /// Iterates over the handovers that no process has received, even on members that are down.
    pub(super) fn open_handovers(&self) -> impl Iterator<Item = &Handover> {
        let claims = self.visible_claims().map(|claim| &claim.entry.includes);
        let handovers = self.handovers.iter().filter(|handover| handover.visible);
        // While a state passes from one holder to the next, both offer it. The later one counts.
        let mut latest = Map::new();
        for handover in handovers.clone().filter(|handover| handover.entry.held.is_some()) {
            let known = latest.get_or_insert_with(handover.id(), || handover.custody());
            *known = handover.custody().max(*known);
        }
        // The recipient of a handover lists it in its claim, and later in its own handover.
        let lists = claims.chain(handovers.map(|handover| &handover.entry.includes));
        let received: Set<HandoverId> = lists.flat_map(|ids| ids.iter()).copied().collect();
        let active = self
            .handovers
            .iter()
            .filter(|handover| self.generations.is_active(handover.entry.generation));
        active.filter(move |handover| {
            !received.contains(&handover.id())
                && latest.get(&handover.id()).is_none_or(|latest| *latest <= handover.custody())
        })
    }

    /// Iterates over the open handovers whose states a process can fetch.
    pub(crate) fn open_states(&self) -> impl Iterator<Item = &Handover> {
        self.open_handovers().filter(|it| it.offers_state() && !self.is_outdated(it))
    }

    /// Returns whether the lease of `handover` has expired, and the child may have run under a
    /// later one. A member that is down may have got the lease that its claim asks for.
    pub(super) fn is_outdated(&self, handover: &Handover) -> bool {
        let claims = self.claims.iter().filter(|claim| claim.entry.has_started || !claim.visible);
        let claims = claims.map(|claim| &claim.entry.rank_inputs);
        let mut runs = claims.chain(self.handovers.iter().map(|other| &other.entry.rank_inputs));
        handover.entry.reason == DeletionReason::LeaseExpired
            && runs.any(|run| handover.entry.rank_inputs.fencing_token < run.fencing_token)
    }

    /// Returns the member on which a process has received `handover`, or else the member that has
    /// taken its state over.
    pub(super) fn recipient_of(&self, handover: &Handover) -> Option<&MemberId> {
        let id = handover.id();
        let claims = self.visible_claims().map(|claim| (&claim.member_id, &claim.entry.includes));
        let handovers = self.handovers.iter().filter(|handover| handover.visible);
        let replaces = |other: &&Handover| other.id() == id && handover.custody() < other.custody();
        let holder = handovers.clone().find(replaces).map(|other| &other.member_id);
        let mut lists =
            claims.chain(handovers.map(|other| (&other.member_id, &other.entry.includes)));
        lists.find(|(_, includes)| includes.contains(&id)).map(|(by, _)| by).or(holder)
    }

    pub(super) fn handover_at(&self, location: (MemberKey, u64)) -> Option<&Handover> {
        self.handovers.iter().find(|handover| handover.location() == location)
    }

    /// Returns whether the handover `id` exists, or may still be written, because its process
    /// claims the child.
    pub(super) fn may_hand_over(&self, id: HandoverId) -> bool {
        let is_source =
            |claim: &ChildClaim| (claim.member_id.key(), claim.entry.rank_inputs.number) == id;
        self.handovers.iter().any(|handover| handover.id() == id)
            || self.claims.iter().any(is_source)
    }
}
