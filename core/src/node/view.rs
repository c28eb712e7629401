//! The claims that are visible to lookups, and the status of the journals they are derived from.

use crate::claims::{ClaimIndex, Claimant};
use crate::crdt::Version;
use crate::node::backlog::Backlog;
use crate::replication::Replication;
use crate::types::limits::SPEC_BYTES_MAX;
use crate::types::{Blob, Map, MemberId, Set, TableSecret};
use crate::wire::entry::{ClaimEntry, Entry, Key, NameEntry};
use crate::wire::message::ClaimKey;

/// The maximum size of an encoded `SpecEntry`: a specification plus its header.
const SPEC_ENTRY_BYTES_MAX: usize = SPEC_BYTES_MAX + 48;

/// The key of a journal entry, and its value unless it is deleted.
type DecodedEntry = (Key, Option<Blob>);

/// The claims of the incarnations that are up, plus the journal changes still to be applied.
#[derive(Debug)]
pub(super) struct View {
    /// The incarnations that are up. Once `outdated` is empty, `claims` contains no claims of other
    /// incarnations.
    visible: Set<MemberId>,
    /// The incarnations that have stopped, and have a journal that this node still keeps.
    stopped: Set<MemberId>,
    /// The incarnations that this view does not fully reflect yet, because they just came up, went
    /// down or stopped. The node adds their journal entries to the view, or removes them from it,
    /// in batches. Each map value is the version of the last entry processed.
    outdated: Map<MemberId, Version>,
    backlog: Backlog,
    claims: ClaimIndex,
}

impl View {
    pub(super) fn new(secret: TableSecret) -> Self {
        let visible = Set::new();
        let stopped = Set::new();
        let outdated = Map::new();
        let backlog = Backlog::default();
        let claims = ClaimIndex::new(secret);
        Self { visible, stopped, outdated, backlog, claims }
    }

    pub(super) fn visible(&self) -> &Set<MemberId> {
        &self.visible
    }

    pub(super) fn claims(&self) -> &ClaimIndex {
        &self.claims
    }

    pub(super) fn claims_mut(&mut self) -> &mut ClaimIndex {
        &mut self.claims
    }

    pub(super) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    pub(super) fn backlog_mut(&mut self) -> &mut Backlog {
        &mut self.backlog
    }

    pub(super) fn has_stopped(&self, member_id: &MemberId) -> bool {
        self.stopped.contains(member_id)
    }

    pub(super) fn is_outdated(&self, member_id: &MemberId) -> bool {
        self.outdated.contains_key(member_id)
    }

    /// Returns up to which version the view shows the entries of `member_id`, if that member has
    /// just come up and the view has yet to add the rest.
    pub(super) fn added_so_far(&self, member_id: &MemberId) -> Option<Version> {
        self.outdated.get(member_id).copied().filter(|_| self.visible.contains(member_id))
    }

    /// Returns whether the view reflects all entries that this node has received.
    pub(super) fn is_current(&self) -> bool {
        self.backlog.is_empty() && self.outdated.is_empty()
    }

    /// Counts the conflicts, and the unfinished updates of this view.
    pub(super) fn pending(&self) -> usize {
        self.claims.contested().len() + self.outdated.len() + usize::from(!self.backlog.is_empty())
    }

    /// Adds a new incarnation of this node, which has an empty journal.
    pub(super) fn begin(&mut self, me: MemberId) {
        self.visible.insert(me);
    }

    /// Schedules an update that adds the claims, names and groups of
    /// `member_id` if `is_visible` is `true`, and removes them otherwise. Cluster-wide entries,
    /// such as metadata, are unaffected.
    pub(super) fn set_visible(&mut self, member_id: &MemberId, is_visible: bool) {
        let changes = if is_visible {
            self.visible.insert(member_id.clone())
        } else {
            self.visible.remove(member_id)
        };
        if changes {
            self.outdated.insert(member_id.clone(), 0);
        }
    }

    /// Schedules the removal of the entries of `member_id`, which has stopped. `is_kept` tells
    /// whether this node keeps its journal.
    pub(super) fn handle_stopped(&mut self, member_id: &MemberId, is_kept: bool) {
        if is_kept {
            self.stopped.insert(member_id.clone());
        }
        self.outdated.insert(member_id.clone(), 0);
    }

    pub(super) fn handle_deleted_journal(&mut self, member_id: &MemberId) {
        self.stopped.remove(member_id);
    }

    /// Takes one step through the journals of the outdated incarnations. Returns `None` if there
    /// are none, and otherwise the writer and its next entry, if the step has found one.
    pub(super) fn next_outdated(
        &mut self,
        replication: &Replication,
    ) -> Option<(MemberId, Option<DecodedEntry>)> {
        let (member_id, done) = self.outdated.pop_first()?;
        let journal = replication.journal(&member_id);
        let next = journal.and_then(|journal| journal.entries_after(done).next());
        let Some((version, key, written)) = next else { return Some((member_id, None)) };
        self.outdated.insert(member_id.clone(), version);
        Some((member_id, Key::decode(key).map(|key| (key, written.value().cloned()))))
    }
}

/// Returns whether a child's specification is so large that no node may start the child. No correct
/// node accepts such a specification.
pub(super) fn is_oversized_spec(entry: &Blob) -> bool {
    SPEC_ENTRY_BYTES_MAX < entry.len()
}

pub(super) fn decode<E: Entry>(entry: Option<&Blob>) -> Option<E> {
    entry.and_then(|bytes| E::decode(bytes))
}

/// Returns the claim in one entry of `member_id`'s journal: a child or name, with the process that
/// claims it.
pub(super) fn claim(member_id: &MemberId, key: &Key, value: &Blob) -> Option<(ClaimKey, Claimant)> {
    if let Key::Name(scope, name) = key {
        let claimant = name_claimant(member_id, NameEntry::decode(value)?);
        return Some((ClaimKey::Name(*scope, name.clone()), claimant));
    }
    let Key::Claim(scope, child) = *key else { return None };
    Some((ClaimKey::Child(scope, child), child_claimant(member_id, &ClaimEntry::decode(value)?)))
}

pub(super) fn child_claimant(member_id: &MemberId, entry: &ClaimEntry) -> Claimant {
    let rank = entry.rank_inputs.rank(member_id);
    Claimant { running: entry.running, ..Claimant::new(rank, entry.rank_inputs.standing) }
}

pub(super) fn name_claimant(member_id: &MemberId, entry: NameEntry) -> Claimant {
    let NameEntry { rank_inputs, value, is_kept, is_inherited } = entry;
    let rank = rank_inputs.rank(member_id);
    Claimant { rank, standing: rank_inputs.standing, running: true, is_kept, is_inherited, value }
}
