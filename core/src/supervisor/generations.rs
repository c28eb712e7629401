//! The generations of one child: which starts have created it, and which of them have ended.
//!
//! A named child keeps its id when it is created again, so each creation is identified by a
//! [`Generation`]. Every specification, claim, handed-over state and failure record belongs to one
//! generation, and takes effect only while that generation is *active*: some journal contains its
//! specification, and no end record covers it.
//!
//! Nodes that have not heard from each other can create the same child concurrently. The child then
//! has several active generations, but it is still one child: it has one claim key and one lease,
//! and its processes merge. A node writes end records only for the generations that it knows. It
//! therefore never ends a generation created on the other side of a network partition, regardless
//! of clock skew.
//!
//! A member creates a child again only after its own earlier generations of that child have ended.
//! An end record therefore also covers the earlier generations of the same creator, and a journal
//! needs only one such record per creator.
//!
//! An end record lasts for a few seconds. After that, the [`EndedRanges`] remember the generation.
//! If any entry still mentions it, the end is *recalled* from there, and acts like a record.
//!
//! # A process that finishes ends only itself
//!
//! A node that is cut off gets no calls, so its copy of a session stops for idleness. That must not
//! end the copy in use on the other side. Only a *final* end, such as a termination, stops all
//! processes. Any other end passes through up to three states:
//!
//! * It is *suspended* for a generation while a member that is up still claims that generation.
//!   Without a duplicate, that lasts until the claim of the finished process is deleted.
//! * It is *outlived* once the specification says so. A node writes that if it learns of the end
//!   while it runs another process (`duplicates.rs`). The record is then deleted.
//! * Otherwise it is in force.
//!
//! The generation stays the same, so its nested children, its states in transit and a concurrent
//! termination all still refer to it.
//!
//! Source: Bieniusa et al., "An Optimized Conflict-free Replicated Set", arXiv:1210.3368.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::codec::encode;
use crate::quorum::Mode;
use crate::replication::ended_ranges::{EndedRanges, Span};
use crate::spec::{ChildOutcome, ChildSpec};
use crate::types::limits::{ENDS_MAX, GENERATIONS_MAX};
use crate::types::{
    Blob, ChildId, Generation, MemberId, Name, Scope, ShortList, Sort as _, Stamp, ThinList, hash64,
};
use crate::wire::entry::{EndedEntry, Entry as _, Preference, SpecEntry};
use crate::wire::ranges::Ending;

#[derive(Debug, Eq, PartialEq)]
struct Settings {
    supervisor: Scope,
    /// The entry without the name, the arguments and the previous stamp.
    entry: SpecEntry,
}

/// The settings of recent children. Most children differ only in their names and arguments, so they
/// share one value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RecentSettings(VecDeque<Arc<Settings>>);

impl RecentSettings {
    const MAX: usize = 32;

    fn share(&mut self, settings: Settings) -> Arc<Settings> {
        if let Some(known) = self.0.iter().find(|known| ***known == settings) {
            return Arc::clone(known);
        }
        let settings = Arc::new(settings);
        self.0.push_front(Arc::clone(&settings));
        self.0.truncate(Self::MAX);
        settings
    }
}

/// The specification of one generation, in one journal.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Creation {
    generation: Generation,
    /// `None` once all journals have deleted the specification, although a member still claims the
    /// generation. That member may be about to write it again, and callers must not see a gap.
    journal: Option<MemberId>,
    settings: Arc<Settings>,
    /// The encoded entry. It shares its memory with the journal.
    bytes: Blob,
}

impl Creation {
    /// Decodes the entry `bytes` of `journal`. Returns `None` if the entry is malformed.
    pub(crate) fn new(
        supervisor: Scope,
        generation: Generation,
        journal: &MemberId,
        bytes: &Blob,
        recent: &mut RecentSettings,
    ) -> Option<Self> {
        let mut entry = SpecEntry::decode(bytes)?;
        entry.previous = None;
        entry.spec.name = None;
        entry.spec.args = Blob::default();
        let journal = Some(journal.clone());
        let bytes = bytes.clone();
        Some(Self {
            generation,
            journal,
            settings: recent.share(Settings { supervisor, entry }),
            bytes,
        })
    }

    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    pub(crate) fn journal(&self) -> Option<&MemberId> {
        self.journal.as_ref()
    }

    /// Returns the specification without the name and the arguments.
    pub(crate) fn settings(&self) -> &ChildSpec {
        &self.settings.entry.spec
    }

    pub(super) fn is_same_entry(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }

    pub(crate) fn mode(&self) -> Mode {
        self.settings.entry.mode
    }

    /// Returns the supervisor, and the mode that it had when this generation was created.
    pub(crate) fn supervisor(&self) -> (Scope, Mode) {
        (self.settings.supervisor, self.mode())
    }

    /// Orders the specifications of one generation. The bytes break a tie, so that all nodes agree.
    pub(crate) fn revision(&self) -> (Stamp, Stamp, &Blob) {
        (self.settings.entry.revision, self.settings.entry.outlived, &self.bytes)
    }

    pub(crate) fn is_revised(&self) -> bool {
        self.settings.entry.revision != Stamp::default()
    }

    pub(crate) fn preference(&self) -> Option<&Preference> {
        self.settings.entry.preference.as_ref()
    }

    /// Returns the next revision of this specification. It is always higher than the current one,
    /// even if the clock (`now`) is behind.
    pub(crate) fn revise(&self, now: Stamp, change: impl FnOnce(&mut SpecEntry)) -> SpecEntry {
        let mut entry = self.entry();
        entry.revision = now.after([entry.revision]);
        change(&mut entry);
        entry
    }

    pub(crate) fn entry(&self) -> SpecEntry {
        SpecEntry { previous: self.previous(), spec: self.spec(), ..self.settings.entry.clone() }
    }

    fn previous(&self) -> Option<Stamp> {
        SpecEntry::previous(&self.bytes)
    }

    pub(crate) fn args(&self) -> Blob {
        SpecEntry::name_and_args(&self.bytes).1.into()
    }

    pub(crate) fn name(&self) -> Option<Name> {
        SpecEntry::name_and_args(&self.bytes).0
    }

    pub(crate) fn spec(&self) -> ChildSpec {
        let (name, args) = SpecEntry::name_and_args(&self.bytes);
        ChildSpec { name, args: args.into(), ..self.settings().clone() }
    }

    /// Returns the parent, and the generation of the parent with which this generation ends.
    pub(crate) fn parent(&self) -> Option<(ChildId, Generation)> {
        self.settings.entry.spec.parent.zip(self.settings.entry.parent_generation)
    }
}

/// The end of a generation. A record in a journal also ends the earlier generations of the same
/// creator.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct End {
    generation: Generation,
    entry: EndedEntry,
    /// Empty if the end is recalled.
    journals: Vec<MemberId>,
    /// The generations for which this end is suspended, because a member that is up claims them.
    suspended: Vec<Generation>,
}

impl End {
    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    pub(crate) fn entry(&self) -> &EndedEntry {
        &self.entry
    }

    /// Returns the journals that record this end.
    pub(crate) fn journals(&self) -> &[MemberId] {
        &self.journals
    }

    /// Returns whether only the [`EndedRanges`] tell of this end. They have no details, so its
    /// outcome is `Terminated` or `Finished`.
    pub(crate) fn is_recalled(&self) -> bool {
        self.journals.is_empty()
    }

    pub(crate) fn covers(&self, generation: Generation) -> bool {
        if self.is_recalled() {
            return self.generation == generation;
        }
        self.is_by_creator_of(generation) && generation <= self.generation
    }

    fn is_by_creator_of(&self, generation: Generation) -> bool {
        self.generation.creator() == generation.creator()
    }

    /// Returns whether this end makes the record `entry` of `generation` redundant.
    pub(crate) fn implies(&self, generation: Generation, entry: &EndedEntry) -> bool {
        self.covers(generation) && self.entry.implies(entry)
    }
}

/// The specifications and the ends of one child, from all journals that this node holds.
///
/// Invariants: `ends` is sorted by generation. If a generation is active, the first of `creations`
/// is active.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Generations {
    creations: ShortList<Creation>,
    ends: ThinList<End>,
}

impl Generations {
    /// Returns the specifications of all generations, including ended ones.
    pub(crate) fn creations(&self) -> &[Creation] {
        &self.creations
    }

    pub(crate) fn ends(&self) -> &[End] {
        &self.ends
    }

    /// Iterates over the specifications of the active generations. A generation occurs once for
    /// each journal that has it.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Creation> {
        self.creations.iter().filter(|creation| self.end_of(creation.generation).is_none())
    }

    /// Returns the specification from which the next process starts.
    #[inline]
    pub(crate) fn current(&self) -> Option<&Creation> {
        if self.ends.is_empty() { self.creations.first() } else { self.active().next() }
    }

    /// Returns the active specification of `kind` that a request has changed last.
    ///
    /// A child that several nodes have created at once has several generations. A request changes
    /// the [current](Self::current) one, while the child may run another one.
    pub(crate) fn revised(&self, kind: &str) -> Option<&Creation> {
        let revised = self.active().filter(|it| it.is_revised() && it.settings().kind == kind);
        revised.max_by_key(|creation| creation.revision())
    }

    /// Returns the specification of `generation`, if that generation is active.
    pub(crate) fn get(&self, generation: Generation) -> Option<&Creation> {
        let creation = self.creations.iter().find(|creation| creation.generation == generation);
        creation.filter(|_| self.end_of(generation).is_none())
    }

    pub(crate) fn is_active(&self, generation: Generation) -> bool {
        self.get(generation).is_some()
    }

    /// Returns whether this node has the specification or the end of `generation`.
    pub(crate) fn is_known(&self, generation: Generation) -> bool {
        self.is_active(generation) || self.end_of(generation).is_some()
    }

    /// Returns whether a generation has ended, and none is active.
    pub(crate) fn have_ended(&self) -> bool {
        !self.ends.is_empty() && self.current().is_none()
    }

    /// Returns the end that is in force for `generation`. A final one takes precedence.
    #[inline]
    pub(crate) fn end_of(&self, generation: Generation) -> Option<&End> {
        if self.ends.is_empty() { None } else { self.search_end(generation) }
    }

    fn search_end(&self, generation: Generation) -> Option<&End> {
        let mut ends = self.recorded_ends(generation);
        let final_end = ends.clone().find(|end| end.entry.outcome.is_final());
        final_end.or_else(|| ends.find(|end| !end.suspended.contains(&generation)))
    }

    /// Iterates over the ends that cover `generation`, and that it has not outlived. Each is either
    /// in force or suspended.
    pub(crate) fn recorded_ends(
        &self,
        generation: Generation,
    ) -> impl Iterator<Item = &End> + Clone {
        let place = self.ends.partition_point(|end| end.generation < generation);
        let later = self.ends[place..].iter().take_while(move |it| it.is_by_creator_of(generation));
        later.filter(move |end| end.covers(generation) && !self.has_outlived(generation, end))
    }

    /// Returns whether the specification of `generation` says that `end` does not apply to it.
    pub(crate) fn has_outlived(&self, generation: Generation, end: &End) -> bool {
        !end.entry.outcome.is_final()
            && self.outlived(generation).is_some_and(|outlived| end.entry.stamp <= outlived)
    }

    /// Returns the stamp of the latest end that `generation` has outlived.
    pub(super) fn outlived(&self, generation: Generation) -> Option<Stamp> {
        let copies = self.creations.iter().filter(|creation| creation.generation == generation);
        let latest = copies.map(|creation| creation.settings.entry.outlived).max();
        latest.filter(|stamp| *stamp != Stamp::default())
    }

    /// Returns the stamp of what the creator of `generation` has created before it, if known.
    pub(super) fn previous(&self, generation: Generation) -> Option<Stamp> {
        let creation = self.creations.iter().find(|it| it.generation == generation);
        let mut ends = self.ends.iter().filter(|end| end.generation == generation);
        creation.and_then(Creation::previous).or_else(|| ends.find_map(|end| end.entry.previous))
    }

    /// Iterates over the generations of the specifications, and those of their parents.
    pub(super) fn mentioned(&self) -> impl Iterator<Item = Generation> + Clone {
        let parent = |creation: &Creation| creation.parent().map(|(_, generation)| generation);
        self.creations.iter().flat_map(move |it| [Some(it.generation), parent(it)]).flatten()
    }

    /// Returns a hash of all that decides whether a generation is active, and which ends apply to
    /// it.
    pub(super) fn fate(&self) -> u64 {
        let ends = self.ends.iter().map(|end| (end.generation, &end.entry, &end.suspended));
        let creations = self.creations.iter().map(|it| (it.generation, it.settings.entry.outlived));
        hash64(&encode(&(Vec::from_iter(ends), Vec::from_iter(creations))))
    }

    /// Returns the stamp for a new end. It is later than all that a process has outlived or may be
    /// about to outlive, even if the clock (`now`) is behind.
    pub(super) fn stamp_of_next_end(&self, now: Stamp) -> Stamp {
        let outlived = self.creations.iter().map(|creation| creation.settings.entry.outlived);
        now.after(outlived.chain(self.ends.iter().map(|end| end.entry.stamp)))
    }

    /// Returns the specification with which the active `generation` outlives its suspended ends.
    /// Returns `None` if it has none, and a journal holds its specification.
    pub(super) fn renewal(&self, generation: Generation, now: Stamp) -> Option<SpecEntry> {
        let creation = self.get(generation)?;
        // The record of a recalled end may be on its way, and should need no second renewal.
        let stamp =
            |end: &End| if end.is_recalled() { now.max(end.entry.stamp) } else { end.entry.stamp };
        let suspended = self.recorded_ends(generation).map(stamp).max();
        let outlived = suspended.max(self.outlived(generation)).unwrap_or_default();
        (suspended.is_some() || creation.journal.is_none())
            .then(|| SpecEntry { outlived, ..creation.entry() })
    }

    /// Returns the specification with which the active `generation` outlives all finishes up to
    /// `now`, including those that this node has not heard of.
    pub(crate) fn renewal_in_advance(
        &self,
        generation: Generation,
        now: Stamp,
    ) -> Option<SpecEntry> {
        let outlived = now.after(self.outlived(generation));
        Some(SpecEntry { outlived, ..self.get(generation)?.entry() })
    }

    /// Iterates over the ends that no other end implies. That is usually the latest of each
    /// creator.
    pub(crate) fn latest_ends(&self) -> impl Iterator<Item = &End> {
        let is_latest = |(place, end): &(usize, &End)| {
            let later = self.ends[place + 1..].iter();
            !later
                .take_while(|later| later.is_by_creator_of(end.generation))
                .any(|later| later.implies(end.generation, &end.entry))
        };
        self.ends.iter().enumerate().filter(is_latest).map(|(_, end)| end)
    }

    /// Iterates over the generations whose end records in `journal` are redundant: the generation
    /// has outlived its end, or a later record in the same journal implies it.
    pub(crate) fn redundant_ends(&self, journal: &MemberId) -> impl Iterator<Item = Generation> {
        let held = move || self.ends.iter().filter(move |end| end.journals.contains(journal));
        let is_redundant = move |end: &&End| {
            let mut later = held().filter(|later| end.generation < later.generation);
            self.has_outlived(end.generation, end)
                || later.any(|later| later.implies(end.generation, &end.entry))
        };
        held().filter(is_redundant).map(End::generation)
    }

    /// Returns whether the child has so many entries that this node ignores those of `generation`.
    pub(crate) fn is_full_for(&self, generation: Generation) -> bool {
        (GENERATIONS_MAX <= self.creations.len() || ENDS_MAX <= self.ends.len())
            && self.creations.iter().all(|creation| creation.generation != generation)
    }

    /// Replaces the specification of `generation` in `journal`. Call [`Self::choose`] afterwards.
    pub(crate) fn set_creation(
        &mut self,
        generation: Generation,
        journal: &MemberId,
        new: Option<Creation>,
    ) {
        let is_replaced = |known: &Creation| {
            known.generation == generation && known.journal.as_ref() == Some(journal)
        };
        let old = self.creations.take(is_replaced).map(|(_, old)| old);
        if let Some(new) = new {
            self.creations.take(|known| known.generation == generation && known.journal.is_none());
            self.creations.insert(self.creations.len(), new);
        } else if let Some(old) = old
            && self.creations.iter().all(|known| known.generation != generation)
        {
            // `forget_creations` drops it, unless a member still claims the generation.
            self.creations.insert(self.creations.len(), Creation { journal: None, ..old });
        }
    }

    /// Returns whether a specification is no longer in any journal.
    pub(super) fn has_deleted_creation(&self) -> bool {
        self.creations.iter().any(|creation| creation.journal.is_none())
    }

    /// Drops the specifications that no journal holds any more, unless their generation is active
    /// and `is_claimed`.
    pub(super) fn forget_creations(&mut self, is_claimed: impl Fn(Generation) -> bool) {
        if !self.has_deleted_creation() {
            return;
        }
        let deleted = self.creations.iter().filter(|creation| creation.journal.is_none());
        let unused = deleted
            .map(Creation::generation)
            .filter(|generation| !is_claimed(*generation) || self.end_of(*generation).is_some());
        for generation in unused.collect::<Vec<_>>() {
            self.creations.take(|creation| creation.generation == generation);
        }
    }

    /// Suspends each end for the generations that `claimed` returns for it, and for no others. Call
    /// [`Self::choose`] afterwards.
    pub(super) fn suspend(&mut self, claimed: impl Fn(&End) -> Vec<Generation>) {
        self.ends.edit(|ends| ends.iter_mut().for_each(|end| end.suspended = claimed(end)));
    }

    /// Replaces the end of `generation` in `journal`. Call [`Self::recall`] and [`Self::choose`]
    /// afterwards.
    pub(crate) fn set_end(
        &mut self,
        generation: Generation,
        journal: &MemberId,
        entry: Option<EndedEntry>,
    ) {
        self.ends.edit(|ends| {
            ends.retain(|end| !end.is_recalled());
            match (ends.binary_search_by_key(&generation, End::generation), entry) {
                (Ok(place), entry) => {
                    let end = &mut ends[place];
                    end.journals.retain(|known| known != journal);
                    if let Some(entry) = entry {
                        end.journals.push(journal.clone());
                        // All nodes keep the same entry, so that they report the same outcome.
                        let is_tie = entry.implies(&end.entry) && end.entry.implies(&entry);
                        if !end.entry.implies(&entry) || is_tie && entry < end.entry {
                            end.entry = entry;
                        }
                    }
                }
                (Err(place), Some(entry)) => {
                    let journals = Vec::from([journal.clone()]);
                    ends.insert(place, End { generation, entry, journals, suspended: Vec::new() });
                }
                (Err(_), None) => (),
            }
        });
    }

    /// Makes the least active generation by `compare` the current one. The result does not depend
    /// on the order in which the entries arrived, even if `compare` is cyclic.
    pub(super) fn choose(&mut self, compare: impl Fn(&Creation, &Creation) -> Ordering) {
        self.creations.order_by(|a, b| {
            // Lookups take the first match, so the latest revision of a generation comes first.
            let order =
                a.generation.cmp(&b.generation).then_with(|| b.revision().cmp(&a.revision()));
            order.then_with(|| a.journal.cmp(&b.journal))
        });
        let places = self.creations.iter().enumerate();
        let active = places.filter(|(_, creation)| self.end_of(creation.generation).is_none());
        if let Some((place, _)) = active.min_by(|a, b| compare(a.1, b.1)) {
            self.creations[..=place].rotate_right(1);
        }
    }

    /// Recalls the ends of the specifications, and of the generations `in_use`, unless a record
    /// says as much.
    pub(super) fn recall(
        &mut self,
        ranges: &mut EndedRanges,
        in_use: impl Iterator<Item = Generation>,
    ) {
        if self.ends.iter().any(End::is_recalled) {
            self.ends.edit(|ends| ends.retain(|end| !end.is_recalled()));
        }
        self.remember_implied(ranges);
        let generations = self.creations.iter().map(Creation::generation).chain(in_use);
        let ending_of = |it: Generation| Some((it, ranges.get(it.creator(), it.stamp())?));
        for (generation, ending) in Vec::from_iter(generations.filter_map(ending_of)) {
            let (stamp, outcome) = match ending {
                Ending::Finished(outlived) => (outlived.after([outlived]), ChildOutcome::Finished),
                Ending::Final => (Stamp::default(), ChildOutcome::Terminated),
            };
            let is_enough = |end: &End| end.entry.outcome.is_final() || !outcome.is_final();
            if self.recorded_ends(generation).any(is_enough) {
                continue;
            }
            let previous = self.previous(generation);
            let entry = EndedEntry { stamp, outcome, process: None, previous };
            let end = End { generation, entry, journals: Vec::new(), suspended: Vec::new() };
            if !self.has_outlived(generation, &end) {
                let place = self.ends.partition_point(|end| end.generation <= generation);
                self.ends.edit(|ends| ends.insert(place, end));
            }
        }
    }

    /// Adds to `ranges` what the records say only together with a specification: that an earlier
    /// generation has ended too, or one that had outlived another end.
    fn remember_implied(&self, ranges: &mut EndedRanges) {
        for creation in self.creations.iter().filter(|_| !self.ends.is_empty()) {
            let generation = creation.generation;
            let outlived = self.outlived(generation);
            for end in self.recorded_ends(generation) {
                if end.generation != generation || outlived.is_some() {
                    let ending = ending(&end.entry.outcome, outlived.unwrap_or_default());
                    ranges.add(span(generation, creation.previous()), ending);
                }
            }
        }
    }

    /// Drops the recalled ends that concern neither a specification nor a generation `in_use`.
    pub(super) fn forget_ends(&mut self, in_use: impl Iterator<Item = Generation>) {
        if !self.ends.iter().any(End::is_recalled) {
            return;
        }
        let needed = Vec::from_iter(self.creations.iter().map(Creation::generation).chain(in_use));
        self.ends.edit(|ends| {
            ends.retain(|end| !end.is_recalled() || needed.contains(&end.generation));
        });
    }
}

pub(super) fn span(generation: Generation, previous: Option<Stamp>) -> Span {
    Span { creator: generation.creator(), previous, stamp: generation.stamp() }
}

/// Returns what an end with `outcome` means for a specification with this `outlived`.
pub(super) fn ending(outcome: &ChildOutcome, outlived: Stamp) -> Ending {
    if outcome.is_final() { Ending::Final } else { Ending::Finished(outlived) }
}
