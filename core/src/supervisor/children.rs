//! The state of all children, collected from all journals that this node holds.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::api::{ChildView, StateLoss};
use crate::placement::candidates::CandidateSet;
use crate::quorum::Mode;
use crate::replication::ended_ranges::EndedRanges;
use crate::resolution::{Origin, Rule};
use crate::spec::ChildOutcome;
use crate::supervisor::child::Child;
use crate::supervisor::ended::EndedGenerations;
use crate::supervisor::generations::{Creation, End, Generations, RecentSettings, ending, span};
use crate::supervisor::loads::{ChildLocation, Loads};
use crate::types::{
    Blob, ChildId, ChildKey, Generation, IdHasher, Map, MemberId, NodeId, ProcessId, Scope, Set,
    Stamp, Table, TableSecret,
};
use crate::wire::entry::{EndedEntry, RankInputs};
use crate::wire::ranges::Ending;

/// All children in the journals that this node holds.
///
/// Invariants:
///
/// * `unclaimed` contains the children that have a specification, have not ended, and have no claim
///   from a member that is up.
/// * `given_up` contains the children that have exceeded their restart budget on at least one node.
/// * `nested` contains a (parent, child) pair for each child that has a parent. The pair is removed
///   once the child has ended and its process has stopped.
/// * `in_transit` contains the children for which [`Child::is_in_transit`] holds.
/// * `loads` counts the children on each node, according to [`Child::location`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Children {
    /// The children are boxed, so that the table is small and cheap to resize.
    table: Table<ChildKey, Box<Child>, IdHasher>,
    unclaimed: Set<ChildKey>,
    ended: EndedGenerations,
    given_up: Set<ChildKey>,
    in_transit: Set<ChildKey>,
    nested: Set<(ChildKey, ChildKey)>,
    /// The parents of the children that have changed, including former parents.
    changed_parents: Set<ChildKey>,
    /// The last [`Generations::fate`] of each parent with an end that its nested children have
    /// seen.
    fates: Map<ChildKey, u64>,
    loads: Loads,
    /// A cache that lets children share identical settings. It only saves memory.
    recent_settings: RecentSettings,
}

impl Children {
    pub(crate) fn new(secret: TableSecret) -> Self {
        Self {
            table: Table::new(secret.into()),
            unclaimed: Set::new(),
            ended: EndedGenerations::default(),
            given_up: Set::new(),
            in_transit: Set::new(),
            nested: Set::new(),
            changed_parents: Set::new(),
            fates: Map::new(),
            loads: Loads::default(),
            recent_settings: RecentSettings::default(),
        }
    }

    pub(crate) fn child(&self, key: &ChildKey) -> Option<&Child> {
        self.table.get(key).map(Box::as_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ChildKey, &Child)> {
        self.table.iter().map(|(key, child)| (key, &**child))
    }

    /// Iterates over the children that have a specification and have not ended.
    pub(crate) fn active(&self) -> impl Iterator<Item = (&ChildKey, &Child)> {
        self.iter().filter(|(_, child)| child.settings().is_some())
    }

    pub(crate) fn audit(&self, rule: &Rule) -> Result<(), &'static str> {
        let mut again = Self::new(TableSecret::NONE);
        again.ended.clone_from(&self.ended);
        again.ended.mentions.clear();
        for (&key, child) in self.iter() {
            if child.shown != child.shown_process(rule) {
                return Err("the visible state of a child is outdated");
            }
            again.change_with(key, true, |known, _| *known = child.clone());
        }
        again.recent_settings.clone_from(&self.recent_settings);
        again.changed_parents.clone_from(&self.changed_parents);
        again.fates.clone_from(&self.fates);
        (again == *self).then_some(()).ok_or("an index of the children is wrong")
    }

    pub(super) fn unclaimed(&self) -> &Set<ChildKey> {
        &self.unclaimed
    }

    pub(crate) fn unclaimed_count(&self) -> usize {
        self.unclaimed.len()
    }

    pub(super) fn loads(&self) -> &Loads {
        &self.loads
    }

    /// Counts the children that [are on](Child::is_on) `node`.
    pub(crate) fn count_on(&self, node: &NodeId) -> usize {
        let mut count = self.loads.on(node, None);
        for key in &self.in_transit {
            let child = self.child(key).expect("indexes contain only known children");
            count -= usize::from(child.location(key.0).is_some_and(|place| place.node == *node));
            count += usize::from(child.is_on(node));
        }
        count
    }

    pub(super) fn unclaimed_child(&self, key: &ChildKey) -> (&Child, &Creation) {
        let child = self.child(key).expect("unclaimed children are known");
        (child, child.generations.current().expect("unclaimed children have a specification"))
    }

    pub(crate) fn ended(&self) -> &EndedGenerations {
        &self.ended
    }

    /// Takes the next child that new ranges of ended generations concern.
    pub(crate) fn pop_affected(&mut self) -> Option<ChildKey> {
        self.ended.pop_affected(|key| {
            let mut creations = self.table.get(&key)?.generations.creations().iter();
            creations.find_map(Creation::parent).map(|(parent, _)| (key.0, parent))
        })
    }

    pub(crate) fn ended_mut(&mut self) -> &mut EndedGenerations {
        &mut self.ended
    }

    pub(crate) fn given_up(&self) -> impl ExactSizeIterator<Item = (&ChildKey, &Child)> {
        let entry = |key| (key, self.child(key).expect("indexes contain only known children"));
        self.given_up.iter().map(entry)
    }

    /// Returns whether any child has a parent.
    pub(crate) fn has_nested(&self) -> bool {
        !self.nested.is_empty()
    }

    /// Iterates over the children of `parent`. Skips ended children that no longer have a process.
    pub(crate) fn nested(&self, parent: &ChildKey) -> impl Iterator<Item = ChildKey> {
        let id = |byte| (parent.0, ChildId::from_bytes([byte; 16]));
        let nested = self.nested.range((*parent, id(0))..=(*parent, id(u8::MAX)));
        nested.map(|(_, key)| *key)
    }

    /// Iterates over the nested children of `parent`. `is_wanted` selects by the parent's
    /// [`Generation`].
    pub(crate) fn nested_in(
        &self,
        parent: &ChildKey,
        is_wanted: impl Fn(Generation) -> bool,
    ) -> impl Iterator<Item = &Child> {
        let nested = self.nested(parent).filter_map(|key| self.child(&key));
        nested.filter(move |child| {
            child.parents().any(|(id, generation)| id == parent.1 && is_wanted(generation))
        })
    }

    /// Returns whether anything but a specification can decide which generations of the child `key`
    /// are active, or which of them is the current one.
    pub(crate) fn has_choice(&self, key: &ChildKey) -> bool {
        self.child(key).is_some_and(|child| {
            !child.generations.ends().is_empty()
                || 1 < child.generations.creations().len()
                || child.has_unspecified_run()
        })
    }

    /// Returns the parents of the children that have changed since the last call.
    pub(crate) fn take_changed_parents(&mut self) -> Set<ChildKey> {
        core::mem::take(&mut self.changed_parents)
    }

    /// Sets the result that a lookup of the child `key` returns.
    pub(crate) fn set_shown(&mut self, key: ChildKey, shown: Option<Option<ProcessId>>) {
        if shown.is_some() {
            // No index depends on `shown`, so bypass `Self::change`, which updates the indexes.
            self.table.get_or_default(&key).shown = shown;
        } else {
            // `Self::change` also removes the child if no journal has an entry for it.
            self.change(key, |child| child.shown = None);
        }
    }

    pub(crate) fn views(&self, rule: &Rule) -> impl Iterator<Item = (Scope, ChildId, ChildView)> {
        self.iter().filter_map(move |(key, child)| {
            let view = child.view(key.1, child.shown_process(rule)?)?;
            Some((key.0, key.1, view))
        })
    }

    /// Returns why no process receives a state of `generation`, or `None` if that generation is
    /// active.
    pub(super) fn loss_by_end(&self, key: &ChildKey, generation: Generation) -> Option<StateLoss> {
        let Some(Child { generations, .. }) = self.child(key) else {
            return Some(StateLoss::ChildEnded);
        };
        if generations
            .recorded_ends(generation)
            .any(|end| end.entry().outcome == ChildOutcome::Superseded)
        {
            return Some(StateLoss::Superseded);
        }
        (!generations.is_active(generation)).then_some(StateLoss::ChildEnded)
    }

    /// Returns the outcome of a generation that must end because the generation of its parent has
    /// ended.
    pub(super) fn end_by_parent(&self, scope: Scope, creation: &Creation) -> Option<ChildOutcome> {
        let (parent, generation) = creation.parent()?;
        self.ending_of(&(scope, parent), generation).map(|_| ChildOutcome::ParentEnded { parent })
    }

    /// Returns how `generation` of the child `key` has ended, if its end is in force. This also
    /// works for a generation that no entry mentions any more.
    pub(crate) fn ending_of(&self, key: &ChildKey, generation: Generation) -> Option<Ending> {
        let remembered = || self.ended.ending_of(generation);
        let Some(child) = self.child(key) else { return remembered() };
        if let Some(end) = child.generations.end_of(generation) {
            return Some(ending(&end.entry().outcome, Stamp::default()));
        }
        let is_in_use = child.generations.is_active(generation) || child.is_claimed_in(generation);
        if is_in_use { None } else { remembered() }
    }

    /// Returns whether the ends of `parent` have changed in a way that can matter to its nested
    /// children, since the last call for it.
    pub(crate) fn take_change_of_ends(&mut self, parent: ChildKey) -> bool {
        let is_relevant = self.nested(&parent).next().is_some()
            && (self.has_ends(&parent) || self.has_outlived(&parent));
        let child = self.child(&parent).filter(|_| is_relevant);
        let fate = child.map(|child| child.generations.fate());
        self.fates.set(parent, fate) != fate && is_relevant
    }

    /// Returns the nested children that escalate a failure to their parent.
    /// Each such child has `escalates` set, and has failed so often that no node starts it.
    pub(crate) fn escalating(&self, parent: &ChildKey, candidates: &CandidateSet) -> Vec<ChildKey> {
        let escalates = |key: &ChildKey| {
            self.child(key).is_some_and(|child| child.escalates(key.1, candidates))
        };
        self.nested(parent).filter(escalates).collect()
    }

    /// Replaces the specification of a generation in the journal of `writer`. `entry` is `None` if
    /// the specification was deleted.
    pub(crate) fn set_spec(
        &mut self,
        rule: &Rule,
        me: &MemberId,
        writer: &MemberId,
        (key, generation): (ChildKey, Generation),
        entry: Option<&Blob>,
    ) {
        self.ended.handle_generation(generation);
        let recent = &mut self.recent_settings;
        let creation =
            entry.and_then(|bytes| Creation::new(key.0, generation, writer, bytes, recent));
        self.change_generations(rule, me, key, |generations| {
            generations.set_creation(generation, writer, creation)
        });
    }

    /// Replaces the end record of a generation in the journal of `writer`. `entry` is `None` if the
    /// record was deleted.
    pub(crate) fn set_end(
        &mut self,
        rule: &Rule,
        me: &MemberId,
        writer: &MemberId,
        (key, generation): (ChildKey, Generation),
        entry: Option<EndedEntry>,
    ) {
        if let Some(EndedEntry { outcome, previous, .. }) = &entry {
            self.ended.handle_generation(generation);
            self.ended.ranges.add(span(generation, *previous), ending(outcome, Stamp::default()));
        }
        self.change_generations(rule, me, key, |generations| {
            generations.set_end(generation, writer, entry)
        });
    }

    /// Changes the generations of the child `key`, and lets the conflict rule choose among them.
    pub(crate) fn change_generations(
        &mut self,
        rule: &Rule,
        me: &MemberId,
        key: ChildKey,
        change: impl FnOnce(&mut Generations),
    ) {
        let rank = |creation: &Creation| {
            let stamp = creation.generation().stamp();
            let precedence = creation.settings().precedence.clone();
            let origin = Some(Origin { stamp, id: key.1 });
            RankInputs { origin, ..RankInputs::unsupervised(0, stamp, precedence) }.rank(me)
        };
        let claimed = self.claimed_generations(key);
        let suspended = |end: &End| {
            let outcome = &end.entry().outcome;
            let is_of_parent = matches!(outcome, ChildOutcome::ParentEnded { .. });
            let suspends = |claim: &&ClaimedGeneration| {
                end.covers(claim.generation)
                    && !outcome.is_final()
                    && (!is_of_parent || claim.has_surviving_parent)
            };
            claimed.iter().filter(suspends).map(|claim| claim.generation).collect()
        };
        self.change_with(key, true, |child, ranges| {
            change(&mut child.generations);
            child.recall_ends(ranges);
            child.generations.suspend(suspended);
            child.tidy();
            // Prefer a stricter mode to `Eventual`. A generation created by a node that did not
            // know the supervisor's declared mode must not weaken the child's guarantees.
            let is_eventual = |creation: &Creation| creation.mode() == Mode::Eventual;
            child.generations.choose(|a, b| {
                is_eventual(a).cmp(&is_eventual(b)).then_with(|| rule.compare(&rank(a), &rank(b)))
            });
        });
    }

    /// Returns the generations of the child `key` that the members which are up claim.
    fn claimed_generations(&self, key: ChildKey) -> Vec<ClaimedGeneration> {
        let Some(child) = self.child(&key) else { return Vec::new() };
        let survives = |(parent, generation)| {
            self.child(&(key.0, parent)).is_some_and(|Child { generations, .. }| {
                generations.is_active(generation)
                    && (generations.recorded_ends(generation).next().is_some()
                        || generations.outlived(generation).is_some())
            })
        };
        let claimed = child.visible_claims().map(|claim| {
            let generation = claim.entry.generation();
            let mut creations = child.generations.creations().iter();
            let creation = creations.find(|creation| creation.generation() == generation);
            let has_surviving_parent = creation.and_then(Creation::parent).is_some_and(survives);
            ClaimedGeneration { generation, has_surviving_parent }
        });
        claimed.collect()
    }

    pub(crate) fn is_active(&self, key: &ChildKey, generation: Generation) -> bool {
        self.child(key).is_some_and(|child| child.generations.is_active(generation))
    }

    /// Returns whether the child `key` has an end, in force or not.
    fn has_ends(&self, key: &ChildKey) -> bool {
        self.child(key).is_some_and(|child| !child.generations.ends().is_empty())
    }

    /// Returns whether a process of the child `key` has outlived an end.
    pub(crate) fn has_outlived(&self, key: &ChildKey) -> bool {
        self.child(key).is_some_and(|Child { generations, .. }| {
            generations.active().any(|it| generations.outlived(it.generation()).is_some())
        })
    }

    /// Changes the state of the child `key`, and updates the indexes.
    pub(crate) fn change<R>(&mut self, key: ChildKey, change: impl FnOnce(&mut Child) -> R) -> R {
        self.change_with(key, false, |child, _| change(child))
    }

    /// `sets_specs` tells whether `change` can add or delete a specification.
    fn change_with<R>(
        &mut self,
        key: ChildKey,
        sets_specs: bool,
        change: impl FnOnce(&mut Child, &mut EndedRanges) -> R,
    ) -> R {
        let child: &mut Child = self.table.get_or_default(&key);
        let before = Indexed::of(key, child);
        // The deletion of a claim can also change the specification, because `tidy` then drops one
        // that only the claim has kept.
        let sets_specs = sets_specs || child.generations.has_deleted_creation();
        let spec = child.generations.current().filter(|_| sets_specs).cloned();
        let mentioned = sets_specs.then(|| Vec::from_iter(child.generations.mentioned()));
        let result = change(child, &mut self.ended.ranges);
        child.tidy();
        if let Some(mentioned) = mentioned {
            self.ended.set_mentions(key, mentioned, child.generations.mentioned());
        }
        let specs = spec.as_ref().zip(child.generations.current());
        if specs.is_some_and(|(before, after)| !before.is_same_entry(after)) {
            // The supervisor then publishes the new specification to lookups.
            child.shown = None;
        }
        let has_no_entries = child.has_no_entries() && child.shown.is_none();
        let after = Indexed::of(key, child);

        for (index, was_in, is_in) in [
            (&mut self.given_up, before.is_given_up, after.is_given_up),
            (&mut self.in_transit, before.is_in_transit, after.is_in_transit),
            (&mut self.unclaimed, before.is_unclaimed, after.is_unclaimed),
        ] {
            if was_in != is_in {
                index.set(key, is_in);
            }
        }
        self.changed_parents.extend(before.parents.iter().copied());
        if before.parents != after.parents {
            before.parents.into_iter().for_each(|parent| self.nested.set((parent, key), false));
            after.parents.into_iter().for_each(|parent| self.nested.set((parent, key), true));
        }
        if before.location != after.location {
            before.location.into_iter().for_each(|place| self.loads.count(place, false));
            after.location.into_iter().for_each(|place| self.loads.count(place, true));
        }
        if has_no_entries {
            self.table.remove(&key);
            self.fates.remove(&key);
        }
        result
    }
}

/// A generation that a member claims, which suspends its ends unless they are final.
struct ClaimedGeneration {
    generation: Generation,
    /// Whether a process of the parent has ended, but a duplicate keeps the parent alive. The end
    /// of the parent then does not apply to this child either.
    has_surviving_parent: bool,
}

/// What the indexes of [`Children`] say about one child.
struct Indexed {
    is_given_up: bool,
    is_in_transit: bool,
    is_unclaimed: bool,
    location: Option<ChildLocation>,
    parents: Vec<ChildKey>,
}

impl Indexed {
    fn of(key: ChildKey, child: &Child) -> Self {
        Self {
            is_given_up: child.given_up().next().is_some(),
            is_in_transit: child.is_in_transit(),
            is_unclaimed: child.is_unclaimed(),
            location: child.location(key.0),
            parents: child.parents().map(|(parent, _)| (key.0, parent)).collect(),
        }
    }
}
