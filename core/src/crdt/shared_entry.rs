//! A shared entry: a key that several nodes write, each in its own journal.

use alloc::vec::Vec;
use core::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::types::{Blob, Map, MemberId, MemberKey, Set, Sort as _, Stamp};

/// Maximum length of the version vector [`Write::seen`] in a new write. A new write inherits the
/// vectors of the writes that it supersedes, and a faulty member can make its vectors arbitrarily
/// long. Without this limit, the new write might not fit into a frame.
const SEEN_MAX: usize = 16 << 10;

/// Identifies one write to a shared entry (a key that several members can write). Another member
/// can adopt the write by copying it into its own journal. The copy has the same `Dot`.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Dot {
    /// The time of the write. Each later write of the same writer has a higher stamp.
    pub stamp: Stamp,
    /// The incarnation that made the write.
    pub writer: MemberKey,
}

/// The value of a write, and the writes that it supersedes.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The value, or `None` for a delete.
    pub value: Option<Blob>,
    /// A version vector with one stamp for each other writer. For each pair `(writer, stamp)`, this
    /// write supersedes all writes of `writer` up to and including `stamp`. A write also supersedes
    /// the earlier writes of its own writer, so the vector omits that writer.
    pub seen: Vec<(MemberKey, Stamp)>,
}

/// A write, and the journal that contains it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct HeldWrite {
    /// The member that has the write in its own journal. This member either made the write or
    /// copied it from another journal.
    pub holder: MemberId,
    /// The id of the write, which is the same in each journal.
    pub dot: Dot,
    /// The value, and the writes that it supersedes.
    pub write: Write,
}

/// All writes of one key, from all journals that a node holds.
///
/// A new write supersedes all writes of the key that the writer has already received. Among
/// concurrent writes, values take precedence over deletes, and readers see the latest value. The
/// visible value depends only on the content of the journals, not on the order in which they
/// arrive.
///
/// Cleanup has two steps. First, a superseded write can be removed once every member has the
/// superseding write. The second step waits until the superseded writes are gone from all journals.
/// If the superseding write is a delete, this step removes the delete itself. Otherwise, this step
/// removes only the write's version vector ([`Write::seen`]), which identifies the superseded
/// writes.
///
/// Methods take at most O(w log w) time, where w is the number of writes plus the total length of
/// their version vectors. Usually, a key has one write per concurrent writer.
///
/// Source: the observed-remove and multi-value registers of Shapiro et al., "A comprehensive study
/// of Convergent and Commutative Replicated Data Types", INRIA 2011. Unlike in the paper, a version
/// vector is dropped once the writes that it covers are gone from all journals. Also, readers see
/// only one of several concurrent values.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct SharedEntry {
    writes: Map<(MemberId, Dot), HeldWrite>,
}

impl Write {
    /// Returns whether this write needs a later cleanup. That is the case if the write is a delete,
    /// or if its list of superseded writes (`seen`) is not empty.
    pub(crate) fn needs_cleanup(&self) -> bool {
        self.value.is_none() || !self.seen.is_empty()
    }
}

impl SharedEntry {
    /// Adds a write of any replica, including this one. It replaces a write with the same holder
    /// and dot. Superseded writes stay until [`remove`](Self::remove). Takes O(log w) time.
    pub fn merge(&mut self, held: HeldWrite) {
        self.writes.insert((held.holder.clone(), held.dot), held);
    }

    /// Forgets a write that `holder` has dropped, such as an [outdated](Self::outdated) one. Takes
    /// O(log w) time.
    pub fn remove(&mut self, holder: &MemberId, dot: Dot) {
        self.writes.remove(&(holder.clone(), dot));
    }

    /// Returns the write with the id `dot` from the journal of `holder`. Takes O(log w) time for w
    /// writes.
    pub(crate) fn get(&self, holder: &MemberId, dot: Dot) -> Option<&Write> {
        self.writes.get(&(holder.clone(), dot)).map(|held| &held.write)
    }

    /// Returns whether any journal has the write `dot`. Takes O(h log w) time for h holders.
    pub(crate) fn contains(&self, dot: Dot) -> bool {
        let last = Dot { stamp: Stamp::from_u64(u64::MAX), writer: MemberKey(u64::MAX) };
        let mut next = self.writes().next();
        while let Some(HeldWrite { holder, .. }) = next {
            if self.get(holder, dot).is_some() {
                return true;
            }
            let later = (Bound::Excluded((holder.clone(), last)), Bound::Unbounded);
            next = self.writes.range(later).next().map(|(_, held)| held);
        }
        false
    }

    /// Iterates over the writes, sorted by `holder` and then by `dot`. `holder` is the owner of the
    /// journal that contains the write, and `dot` is the id of the write.
    pub fn writes(&self) -> impl Iterator<Item = &HeldWrite> + Clone {
        self.writes.values()
    }

    /// Iterates over the writes in the journal of `holder`.
    pub(crate) fn of<'a>(&'a self, holder: &'a MemberId) -> impl Iterator<Item = &'a HeldWrite> {
        let first = Dot { stamp: Stamp::default(), writer: MemberKey(0) };
        let later = self.writes.range((holder.clone(), first)..).map(|(_, held)| held);
        later.take_while(move |held| held.holder == *holder)
    }

    /// Iterates over the writes that no other write supersedes.
    pub fn latest(&self) -> impl Iterator<Item = &HeldWrite> {
        let superseded = Superseded::by(self.writes());
        self.writes().filter(move |held| !superseded.contains(held.dot))
    }

    /// Returns the current value of the entry. The value comes from the newest write that is
    /// neither superseded nor a deletion.
    pub fn value(&self) -> Option<&Blob> {
        let values = self.latest().filter_map(|held| Some((held.dot, held.write.value.as_ref()?)));
        values.max_by_key(|(dot, _)| *dot).map(|(_, value)| value)
    }

    /// Creates a write by `member` that supersedes all writes in this replica. If `value` is
    /// `None`, the write is a delete.
    ///
    /// The write has no effect on any replica, including this one, until it is
    /// [merged](Self::merge) there.
    ///
    /// `stamp` must be higher than the stamps of all earlier writes by `member`. The clocks of
    /// different members need not agree. One write can supersede writes from at most 16,384
    /// writers.
    #[must_use]
    pub fn prepare(&self, member: &MemberId, stamp: Stamp, value: Option<Blob>) -> HeldWrite {
        let writer = member.key();
        let mut seen: Vec<(MemberKey, Stamp)> = Vec::new();
        for held in self.writes() {
            seen.push((held.dot.writer, held.dot.stamp));
            seen.extend_from_slice(&held.write.seen);
        }
        seen.retain(|(other, _)| *other != writer);
        seen.order_by(|a, b| (a.0, b.1).cmp(&(b.0, a.1)));
        seen.dedup_by_key(|(other, _)| *other);
        if SEEN_MAX < seen.len() {
            let writers: Set<MemberKey> = self.writes().map(|held| held.dot.writer).collect();
            seen.retain(|(other, _)| writers.contains(other));
            seen.truncate(SEEN_MAX);
        }
        HeldWrite {
            holder: member.clone(),
            dot: Dot { stamp, writer },
            write: Write { value, seen },
        }
    }

    /// Iterates over the superseded writes that can be removed from this node's journal. `me`
    /// identifies this node.
    ///
    /// A write is superseded if a later write of the same key replaces it. A superseded write can
    /// be removed at once in two cases:
    ///
    /// * The superseding write is in the same journal.
    /// * A delete supersedes a write that has a value and an empty [`Write::seen`] (it replaces no
    ///   writes of other writers).
    ///
    /// In all other cases, the removal waits until every member has the superseding write
    /// (`is_everywhere`). An earlier removal would briefly leave some members with no value or an
    /// older value.
    pub fn outdated<'a>(
        &'a self,
        me: &'a MemberId,
        is_everywhere: impl Fn(&HeldWrite) -> bool,
    ) -> impl Iterator<Item = Dot> + 'a {
        let is_safe = |by: &&HeldWrite| by.holder == *me || is_everywhere(by);
        let safely = Superseded::by(self.writes().filter(is_safe));
        let deleted = Superseded::by(self.writes().filter(|by| by.write.value.is_none()));
        let is_outdated = move |held: &&HeldWrite| {
            safely.contains(held.dot) || !held.write.needs_cleanup() && deleted.contains(held.dot)
        };
        self.of(me).filter(is_outdated).map(|held| held.dot)
    }

    /// Iterates over the writes in the journal of `me`. Skips a write if any journal still holds an
    /// older write that it supersedes.
    pub(crate) fn outlived<'a>(&'a self, me: &'a MemberId) -> impl Iterator<Item = &'a HeldWrite> {
        let mut oldest: Map<MemberKey, Stamp> = Map::new();
        for &HeldWrite { dot, .. } in self.writes() {
            let stamp = oldest.get_or_insert_with(dot.writer, || dot.stamp);
            *stamp = dot.stamp.min(*stamp);
        }
        let remains = move |(writer, last): (MemberKey, Stamp)| {
            oldest.get(&writer).is_some_and(|oldest| *oldest <= last)
        };
        self.of(me).filter(move |held| !held.supersedes().any(&remains))
    }
}

impl HeldWrite {
    /// Returns whether this is the write `dot`, or supersedes it.
    pub(crate) fn continues(&self, dot: Dot) -> bool {
        self.dot == dot || self.supersedes().any(|(of, last)| of == dot.writer && dot.stamp <= last)
    }

    /// Iterates over `(writer, stamp)` pairs. For each pair, `self` supersedes all writes of
    /// `writer` up to and including `stamp`.
    fn supersedes(&self) -> impl Iterator<Item = (MemberKey, Stamp)> {
        let Dot { stamp, writer } = self.dot;
        let own = stamp.as_u64().checked_sub(1).map(|before| (writer, Stamp::from_u64(before)));
        self.write.seen.iter().copied().filter(move |(other, _)| *other != writer).chain(own)
    }
}

/// A version vector of the superseded writes. An entry `(writer, stamp)` covers all writes of
/// `writer` up to and including `stamp`.
struct Superseded(Map<MemberKey, Stamp>);

impl Superseded {
    fn by<'a>(writes: impl Iterator<Item = &'a HeldWrite>) -> Self {
        let mut highest: Map<MemberKey, Stamp> = Map::new();
        for (writer, last) in writes.flat_map(HeldWrite::supersedes) {
            let stamp = highest.get_or_default(writer);
            *stamp = last.max(*stamp);
        }
        Self(highest)
    }

    fn contains(&self, dot: Dot) -> bool {
        self.0.get(&dot.writer).is_some_and(|last| dot.stamp <= *last)
    }
}
