//! The supervisor's access to the rest of the node.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::api::Config;
use crate::claims::ClaimIndex;
use crate::effect::Effect;
use crate::leases::LeaseHolder;
use crate::membership::Membership;
use crate::placement::candidates::CandidateSet;
use crate::quorum::Quorums;
use crate::replication::shared_entries::SharedEntries;
use crate::spec::{ChildOutcome, Restart};
use crate::supervisor::{Children, Creation, End};
use crate::types::{ChildKey, Generation, HybridClock, Map, MemberId, Random, Set, Time};
use crate::wire::entry::{EndedEntry, Key};

/// The state of the node that the supervisor uses while it handles an input. The other parts are
/// read-only.
pub(crate) struct Context<'a> {
    pub(crate) now: Time,
    pub(crate) me: &'a MemberId,
    pub(crate) is_leaving: bool,
    pub(crate) config: &'a Config,
    pub(crate) children: &'a Children,
    pub(crate) claim_index: &'a ClaimIndex,
    /// The members that children may be placed on.
    pub(crate) candidate_set: &'a CandidateSet,
    pub(crate) membership: &'a Membership,
    pub(crate) leases: &'a LeaseHolder,
    pub(crate) quorums: &'a Quorums,
    pub(crate) shared_entries: &'a SharedEntries,
    pub(crate) clock: &'a mut HybridClock,
    pub(crate) random: &'a mut Random,
    /// The last process number that this node assigned.
    pub(crate) numbers: &'a mut u64,
    /// The generations whose ends by a parent are among the effects of this input.
    pub(crate) written_ends: &'a mut Set<(ChildKey, Generation)>,
    pub(crate) effects: &'a mut VecDeque<Effect>,
}

impl Context<'_> {
    pub(super) fn next_number(&mut self) -> u64 {
        *self.numbers = self.numbers.wrapping_add(1);
        *self.numbers
    }

    /// Ends all generations of the child `key` that this node knows. A final `outcome` also
    /// replaces the ends that a duplicate could still outlive.
    pub(crate) fn end(&mut self, key: ChildKey, outcome: &ChildOutcome) {
        let Some(child) = self.children.child(&key) else { return };
        let generations = &child.generations;
        let started = child.last_start(&self.config.rule);
        let kind_of =
            |generation| generations.get(generation).map(|creation| &creation.settings().kind);
        let mut processes = Map::new();
        let open = generations.ends().iter().filter(|end| !end.entry().outcome.is_final());
        for end in open.filter(|_| outcome.is_final()) {
            processes.insert(end.generation(), end.entry().process.clone());
        }
        for generation in generations.active().map(Creation::generation) {
            // Concurrent generations of one kind share their process.
            let started =
                started.clone().filter(|(_, other)| kind_of(*other) == kind_of(generation));
            processes.insert(generation, started.map(|(process, _)| process));
        }
        for (generation, process) in processes {
            let stamp = generations.stamp_of_next_end(self.clock.stamp());
            let previous = generations.previous(generation);
            let entry = EndedEntry { stamp, outcome: outcome.clone(), process, previous };
            self.record_end(key, generation, &entry);
        }
    }

    /// Ends the child `key` if it is temporary, and returns whether it did. Called when the child
    /// leaves this node without a state, because its next process would then be a restart. A
    /// duplicate that runs on another member keeps the child alive.
    pub(super) fn end_if_temporary(&mut self, key: ChildKey) -> bool {
        let Some(child) = self.children.child(&key) else { return false };
        let is_temporary = child.settings().is_some_and(|spec| spec.restart == Restart::Temporary);
        let mut others = child.active_claims().filter(|claim| claim.member_id != *self.me);
        let must_end = is_temporary && !others.any(|claim| claim.entry.running);
        if must_end {
            let reason = "it had to leave its node, and has no state to continue from".into();
            self.end(key, &ChildOutcome::Failed { reason });
        }
        must_end
    }

    /// Ends the generations of the child `key` that have lost their parent. Returns whether there
    /// are any.
    pub(crate) fn end_orphans(&mut self, key: ChildKey) -> bool {
        let children = self.children;
        let active = children.child(&key).into_iter().flat_map(|child| child.generations.active());
        let ends = active.filter_map(|creation| {
            Some((creation.generation(), children.end_by_parent(key.0, creation)?))
        });
        let mut has_orphans = false;
        for (generation, outcome) in ends {
            self.end_generation(key, generation, outcome);
            has_orphans = true;
        }
        has_orphans
    }

    /// Ends one generation of the child `key`, and names no process.
    pub(crate) fn end_generation(
        &mut self,
        key: ChildKey,
        generation: Generation,
        outcome: ChildOutcome,
    ) {
        let now = self.clock.stamp();
        let child = self.children.child(&key);
        let stamp = child.map_or(now, |child| child.generations.stamp_of_next_end(now));
        let previous = child.and_then(|child| child.generations.previous(generation));
        self.record_end(key, generation, &EndedEntry { stamp, outcome, process: None, previous });
    }

    /// Makes sure that this node's journal has `end` before its next writes.
    pub(crate) fn repeat_end(&mut self, key: ChildKey, end: &End) {
        if end.is_recalled() {
            self.effects.push_back(Effect::WriteRanges);
        } else {
            self.record_end(key, end.generation(), end.entry());
        }
    }

    /// Writes the end of a generation into this node's journal.
    ///
    /// If the child has ended because the process of an ancestor has finished, the ends of the
    /// ancestors come first. A duplicate can outlive these, and its node must know that before it
    /// stops its own copy of the nested child.
    fn record_end(&mut self, key: ChildKey, generation: Generation, entry: &EndedEntry) {
        let mut records = Vec::from([(key.1, generation, entry)]);
        let mut outcome = &entry.outcome;
        let mut seen = Set::new();
        let mut is_rooted = false;
        while let ChildOutcome::ParentEnded { parent } = *outcome
            // Only a faulty member can nest children in a cycle.
            && parent != key.1
            && seen.insert(parent)
            && let Some(ancestor) = self.children.child(&(key.0, parent))
            && let Some(end) = ancestor.generations.ends().iter().max_by_key(|it| it.entry().stamp)
        {
            // This node has dealt with the further ancestors when it recorded that end.
            let is_recorded = end.journals().contains(self.me)
                || end.is_recalled()
                || self.written_ends.contains(&((key.0, parent), end.generation()));
            self.effects.extend(end.is_recalled().then_some(Effect::WriteRanges));
            if is_recorded && !end.entry().outcome.is_final() {
                is_rooted = true;
                break;
            }
            records.push((parent, end.generation(), end.entry()));
            outcome = &end.entry().outcome;
        }
        let is_of_parent = matches!(outcome, ChildOutcome::ParentEnded { .. });
        if outcome.is_final() || is_of_parent && !is_rooted {
            records.truncate(1);
        }
        for (child, generation, entry) in records.into_iter().rev() {
            if matches!(entry.outcome, ChildOutcome::ParentEnded { .. }) {
                self.written_ends.insert(((key.0, child), generation));
            }
            self.effects.push_back(Effect::put(&Key::Ended(key.0, child, generation), entry));
        }
    }
}
