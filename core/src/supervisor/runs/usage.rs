//! Tracks how the local processes are used, so that the copy of a child that is in use continues.
//! `resolution/standing.rs` has the order of the copies.

use crate::api::{ProcessNote, StopReason};
use crate::effect::Effect;
use crate::resolution::Side;
use crate::spec::Restart;
use crate::supervisor::Context;
use crate::supervisor::handover::Handover;
use crate::supervisor::instances::{AfterStop, Instance, RunPhase};
use crate::supervisor::runs::Runs;
use crate::types::Time;
use crate::wire::entry::DeletionReason;

impl Runs {
    pub(crate) fn apart_since(&self) -> Option<Time> {
        self.apart_since
    }

    /// Notices when this node loses its majority. The split counts as over only once its conflicts
    /// are, or a process on a flapping link could rise by one round after another.
    pub(in crate::supervisor) fn check_split(&mut self, context: &Context<'_>) {
        let members = context.membership.table();
        if self.apart_since.is_none() {
            self.apart_since = members.apart_since();
        } else if members.side() == Side::Majority
            && members.has_had_majority(context.now, context.config.failure_timeout)
            && context.claim_index.contested().is_empty()
        {
            self.apart_since = None;
        }
    }

    pub(crate) fn handle_note(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        note: ProcessNote,
    ) {
        if !self.instances.get(number).is_some_and(|instance| instance.phase.has_process()) {
            return;
        }
        match note {
            ProcessNote::Served => self.handle_served(context, number),
            ProcessNote::WroteThrough => self.instances.edit(number).has_written_through = true,
            ProcessNote::Stays => self.cancel_move(context, number),
        }
    }

    pub(super) fn handle_served(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = self.instances.edit(number);
        // A lease leaves only one copy, and a loser has already lost.
        if context.config.is_exclusive(instance.key.0) || instance.phase.is_frozen() {
            return;
        }
        let is_incumbent = self.apart_since.is_some_and(|since| instance.round_began < since)
            && context.membership.side() != Side::Majority;
        if is_incumbent {
            instance.standing = instance.standing.defended();
            instance.round_began = context.now;
        } else {
            instance.standing = instance.standing.served();
        }
        // Most children never have a rival, and are spared this write.
        if !instance.standing.is_undisputed() || !context.candidate_set.cluster_health().is_complete
        {
            self.publish_standing(context, number);
        } else {
            self.publish_standing_to_rivals(context, number);
        }
    }

    /// Publishes the standing of the process `number` if another member claims its child.
    pub(in crate::supervisor) fn publish_standing_to_rivals(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
    ) {
        let child = context.children.child(&self.instances[number].key);
        if child.is_some_and(|child| 1 < child.visible_claims().count()) {
            self.publish_standing(context, number);
        }
    }

    fn publish_standing(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = self.instances.edit(number);
        let standing = instance.standing;
        if instance.claim.rank_inputs.standing != standing && !instance.phase.is_frozen() {
            instance.claim.rank_inputs.standing = standing;
            self.write_claim(context, number);
            context.effects.push_back(Effect::Standing { number, standing });
        }
    }

    /// Restarts the process `number`, because another copy has changed the data that it caches.
    pub(crate) fn reload(&mut self, context: &mut Context<'_>, number: u64) {
        let may_restart = |instance: &Instance| {
            instance.phase == RunPhase::Running
                && instance.spec.restart != Restart::Temporary
                && !context.config.is_exclusive(instance.key.0)
        };
        if self.instances.get(number).is_some_and(may_restart) {
            self.stop(context, number, StopReason::Restarting, AfterStop::Restarted);
        }
    }
}

/// Returns whether the child must continue from the state of `handover`, which has arrived after
/// the start of `instance` and cannot be merged.
pub(super) fn displaces(context: &Context<'_>, handover: &Handover, instance: &Instance) -> bool {
    let own = instance.rank_inputs();
    let members = (&handover.member_id, context.me);
    // A process that has chosen among the states stands by its choice, even under a cyclic rule.
    !instance.predecessors.contains(&handover.id())
        && handover.entry.reason != DeletionReason::NoQuorum
        && handover.entry.rank_inputs.compare_copy(&context.config.rule, members, &own).is_lt()
}
