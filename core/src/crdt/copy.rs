//! Copies of other nodes' journals.

use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use crate::crdt::delta::{Change, Delta, DeltaError, Version, Written};
use crate::crdt::journal::Journal;
use crate::types::limits::JOURNAL_BYTES_MAX;
use crate::types::{Blob, Map, Set};

/// A copy of a journal that another node writes.
///
/// A journal is sent in parts, called deltas. If an entry was overwritten, a delta omits the old
/// value. The new value may be in a later delta. Between the two deltas, a copy can therefore be in
/// a state that the original journal never had. To hide this state, a copy first *stages* received
/// entries in a buffer that readers do not see. Each delta contains its sender's *head*: the latest
/// version of the journal that the sender has. The copy waits until it has all entries up to the
/// highest head received so far. Then the copy *closes*: it shows the staged entries to readers.
/// The node neither acknowledges nor relays staged entries.
///
/// A sender may have dropped tombstones before the copy received them. The sender then sends the
/// whole journal as a *replacement*. The replacement is staged too, and replaces the earlier
/// content when the copy closes.
///
/// Old, repeated and overlapping deltas are harmless, because a copy ignores entries that it
/// already has.
//
// Invariants: `staged.to` (the last received version) is below `staged.until` (the version at
// which the copy closes). If the staged entries are not a replacement, `staged.to` is above the
// latest version that readers see.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JournalCopy {
    closed: Journal,
    staged: Option<Staged>,
    /// Set while the whole journal must be fetched again, because this copy may be incorrect. The
    /// new copy must reach at least this version.
    refetch: Option<Version>,
}

/// Received entries that readers do not see yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Staged {
    /// Whether `entries` replace the whole content of the `JournalCopy` instead of extending it.
    replaces: bool,
    /// The copy has received all entries up to this version.
    to: Version,
    /// The highest journal version that a sender has announced so far (`Delta::until`). Readers see
    /// `entries` once all entries up to this version have arrived.
    until: Version,
    /// The lowest [`Delta::until`] received so far.
    until_min: Version,
    floor: Version,
    /// The received entries that readers do not see yet, sorted by version.
    entries: Vec<(Version, Blob, Written)>,
    /// The size of `entries`, counted like [`Journal::size`].
    size: usize,
}

/// The result of applying a delta to a copy of a journal.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub enum Applied {
    /// The copy already had all entries of the delta.
    Known,
    /// The entries of the delta are stored but hidden from readers, because the copy has not
    /// reached the sender's latest version yet. The next delta must start at or below the version
    /// in this variant.
    Staged(Version),
    /// The delta was not applied, because the copy lacks earlier entries. The sender's next delta
    /// must start at or below the version in this variant.
    Missing(Version),
    /// The received entries are now visible to readers of the journal copy. The variant lists the
    /// resulting changes. If the whole journal was replaced, the list starts with the keys that no
    /// longer exist. The other changes follow in the order of their versions.
    Closed(Vec<Change>),
}

impl JournalCopy {
    /// Creates an empty copy, at version 0.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the content that readers see. The original journal had exactly this content at some
    /// time.
    pub const fn journal(&self) -> &Journal {
        &self.closed
    }

    /// Returns the latest version that is visible in this copy. Entries of an unfinished transfer
    /// are not visible yet.
    pub const fn head(&self) -> Version {
        self.closed.head()
    }

    /// Returns the version that the copy must reach before readers see its buffered entries, or
    /// `None` if none are buffered.
    pub fn staged_until(&self) -> Option<Version> {
        self.staged.as_ref().map(|staged| staged.until)
    }

    /// Returns the version up to which entries have arrived, whether readers see them or not.
    pub(crate) fn received(&self) -> Version {
        self.reach().0
    }

    /// Returns the journal version that a pending [`refetch`](Self::refetch) must reach, or `None`
    /// if no refetch is pending.
    pub const fn refetching(&self) -> Option<Version> {
        self.refetch
    }

    /// Returns the highest [`Delta::from`] that the copy accepts in the next delta. `floor` is the
    /// version up to which the sender has dropped its tombstones.
    pub fn need(&self, floor: Version) -> Version {
        let (reach, floor_max) = self.reach();
        if floor <= floor_max { reach } else { 0 }
    }

    /// Applies the entries of `delta` that the copy lacks.
    ///
    /// Takes O(e log n) time for a delta of e entries and a journal of n entries. If a series of
    /// deltas replaces the whole journal, the last delta takes O(n log n) time.
    ///
    /// # Errors
    ///
    /// Fails if the delta is invalid, or if the copy would exceed four times [`JOURNAL_BYTES_MAX`].
    /// An error does not change what readers see. If the size limit is exceeded, the copy discards
    /// the entries buffered from earlier deltas.
    pub fn apply(&mut self, delta: Delta) -> Result<Applied, DeltaError> {
        self.apply_within(delta, JOURNAL_BYTES_MAX.saturating_mul(4))
    }

    /// Returns the size of all entries, including those that have arrived but are not yet visible
    /// to readers. The size is computed as in [`Journal::size`].
    pub(crate) fn size(&self) -> usize {
        self.closed.size() + self.staged.as_ref().map_or(0, |staged| staged.size)
    }

    /// Like [`apply`](Self::apply), but the entries that are visible to readers may take at most
    /// `size_max` bytes. Entries that are buffered and not yet visible may take another `size_max`
    /// bytes. A copy at its size limit can thus still receive deletions, or a replacement of the
    /// whole journal.
    pub(crate) fn apply_within(
        &mut self,
        delta: Delta,
        size_max: usize,
    ) -> Result<Applied, DeltaError> {
        delta.check()?;
        let (reach, floor_max) = self.reach();
        let head_min = if self.refetch.is_some() { 0 } else { self.head() };
        let fits = delta.from <= reach
            && delta.floor <= floor_max
            && (self.refetch.is_none() || self.staged.is_some());

        let applied = if fits && delta.to <= reach {
            self.collect_tombstones(delta.floor);
            Applied::Known
        } else if fits {
            self.extend(delta, size_max)?
        } else if delta.from == 0 {
            // The delta starts a replacement of the whole journal. The sender may have an older
            // version than this copy. Readers must not go back to an older version, so the
            // replacement stays hidden until it reaches the copy's current version. If this copy
            // may be incorrect, the replacement must reach the version in `refetch` instead.
            self.staged = Some(Staged::new(true, self.refetch.unwrap_or(self.head())));
            self.extend(delta, size_max)?
        } else {
            Applied::Missing(self.need(delta.floor))
        };

        assert!(head_min <= self.head(), "the copy never goes back");
        self.check();
        Ok(applied)
    }

    /// Removes the tombstones up to version `floor`. Call this method when another member has
    /// dropped them.
    pub fn collect_tombstones(&mut self, floor: Version) {
        self.closed.collect_tombstones(floor);
    }

    /// Drops the buffered entries of a journal update that has only partly arrived. Call this
    /// method if no peer can send the remaining deltas.
    pub fn drop_staged(&mut self) {
        self.staged = None;
    }

    /// Marks the content of the copy as possibly incorrect, so that the whole journal is fetched
    /// again.
    ///
    /// Readers see the old content until the whole journal has arrived again. The fetched journal
    /// must reach at least version `least`.
    pub fn refetch(&mut self, least: Version) {
        self.staged = None;
        self.refetch = Some(least);
    }

    /// Returns two versions. The copy has all entries up to the first version. The second version
    /// is the highest [`Delta::floor`] that the copy accepts in the next delta.
    ///
    /// A delta omits the tombstones up to its `floor`. With a `floor` above the first returned
    /// version, the copy could miss a deletion and keep the deleted entry. The copy accepts such a
    /// `floor` only during a replacement of the whole journal. Each delta of the replacement
    /// reports its sender's latest journal version. The lowest of these versions, `until_min`, is
    /// then the limit for `floor`. Deletions up to `until_min` need no tombstones, because every
    /// sender had applied them before it sent its delta.
    fn reach(&self) -> (Version, Version) {
        match &self.staged {
            Some(staged) if staged.replaces => (staged.to, staged.to.max(staged.until_min)),
            Some(staged) => (staged.to, staged.to),
            None if self.refetch.is_some() => (0, 0),
            None => (self.head(), self.head()),
        }
    }

    /// Buffers the entries of `delta` that the copy lacks. Each delta carries its sender's latest
    /// version, `Delta::until`. Readers see the entries once the copy reaches the highest of these
    /// versions.
    fn extend(&mut self, delta: Delta, size_max: usize) -> Result<Applied, DeltaError> {
        let (reach, _) = self.reach();
        assert!(delta.from <= reach, "there is no gap before the delta");
        assert!(reach < delta.to, "the delta contains new versions");
        let Delta { from, to, until, floor, entries, .. } = delta;
        let entries = entries.into_iter().scan(from, |version, entry| {
            *version = version.saturating_add(entry.step);
            Some((*version, entry.key, entry.written))
        });
        let mut staged = self.staged.take().unwrap_or_else(|| Staged::new(false, 0));
        for (version, key, written) in entries.filter(|&(version, ..)| reach < version) {
            staged.size += written.size(&key);
            staged.entries.push((version, key, written));
        }
        staged.to = to;
        staged.until = staged.until.max(until);
        staged.until_min = staged.until_min.min(until);
        staged.floor = staged.floor.max(floor);
        let is_complete = staged.until <= to;
        if size_max < staged.size || is_complete && !self.has_capacity_for(&staged, size_max) {
            // Discard the entries in `staged`. Keeping them would block later deltas, even those
            // that shrink the journal.
            return Err(DeltaError::JournalFull);
        }
        if !is_complete {
            self.staged = Some(staged);
            return Ok(Applied::Staged(to));
        }
        Ok(Applied::Closed(self.close(staged)))
    }

    /// Returns whether the journal would still fit in `size_max` bytes after applying the entries
    /// that are buffered in `staged`.
    fn has_capacity_for(&self, staged: &Staged, size_max: usize) -> bool {
        if staged.replaces || self.closed.size().saturating_add(staged.size) <= size_max {
            return true;
        }
        let mut keys = Set::new();
        let mut size = self.closed.size();
        // Count only the last write of each key in `staged`. That write replaces the key's current
        // entry in the journal `self.closed`.
        for (_, key, written) in staged.entries.iter().rev() {
            if keys.insert(key.clone()) {
                let replaced = self.closed.last_write(key).map_or(0, |(_, old)| old.size(key));
                size = size.saturating_sub(replaced).saturating_add(written.size(key));
            }
        }
        size <= size_max
    }

    /// Makes the buffered entries in `staged` visible to readers, and returns the changes.
    fn close(&mut self, staged: Staged) -> Vec<Change> {
        assert!(staged.until <= staged.to, "staged data is complete before it closes");
        let mut head_before = self.head();
        // For each changed key, the version and the value that readers saw before the change.
        let mut seen = Map::new();
        if staged.replaces {
            let empty = Journal::with_secret(self.closed.secret());
            for (key, version, value) in mem::replace(&mut self.closed, empty).iter() {
                seen.insert(key.clone(), (version, value.clone()));
            }
            self.refetch = None;
            head_before = 0;
        }
        for (version, key, written) in staged.entries {
            // Record the overwritten value only if readers could see it. A value with a version
            // above `head_before` was written by this loop, and was never visible.
            if let Some((before, Some(value))) = self.closed.write(version, key.clone(), written)
                && before <= head_before
            {
                seen.insert(key, (before, value));
            }
        }
        self.closed.advance(staged.to);

        let written = self.closed.entries_after(head_before).filter_map(|(version, key, after)| {
            let before = seen.remove(key);
            if before == after.value().map(|value| (version, value.clone())) {
                return None;
            }
            let before = before.map(|(_, value)| value);
            let after = after.clone();
            Some(Change { version, key: key.clone(), before, after })
        });
        let written: Vec<Change> = written.collect();
        let vanished = seen.iter().map(|(key, (_, value))| Change::vanished(staged.to, key, value));
        let changes = vanished.chain(written).collect();
        self.closed.collect_tombstones(staged.floor);
        changes
    }

    fn check(&self) {
        let Some(staged) = &self.staged else { return };
        assert!(staged.to < staged.until, "complete data is not staged");
        assert!(staged.replaces || self.head() < staged.to, "staged data extends the copy");
        assert!(staged.replaces || self.refetch.is_none(), "untrusted content is only replaced");
    }
}

impl From<Journal> for JournalCopy {
    fn from(closed: Journal) -> Self {
        Self { closed, ..Self::default() }
    }
}

impl Staged {
    fn new(replaces: bool, until: Version) -> Self {
        let entries = Vec::new();
        Self { replaces, to: 0, until, until_min: Version::MAX, floor: 0, entries, size: 0 }
    }
}
