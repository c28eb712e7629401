//! The operations that the shard machine needs from a store.
//!
//! A store keeps ordered **rows**. Each row belongs to one entity, and has a key within it. The row
//! with the empty key is the **record** of the entity. All other keys are opaque to the store.
//!
//! Each operation must be linearizable. It can fail or hang at any point, and can still take effect
//! afterwards. The machine retries it.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::num::NonZeroUsize;
use core::ops::RangeInclusive;

use ordu_core::internal::hash64;
use ordu_core::{Blob, Time, WallTime};
use serde::{Deserialize, Serialize};

/// The longest [key of a row](RowId::row).
pub const ROW_KEY_BYTES_MAX: usize = 1_024;

/// A [`Page`] ends with the first row that brings the total size of its keys and values to this
/// limit.
pub const PAGE_BYTES: usize = 256 << 10;

/// How many operations of one type are in flight by default. With two, a store can receive one
/// batch while it flushes the other.
pub const DEFAULT_CONCURRENCY: NonZeroUsize = NonZeroUsize::new(2).unwrap();

/// One attempt at an [`Operation`].
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Identifies the attempt in [`Input::Stored`](crate::Input::Stored).
    pub id: u64,
    /// The [server](crate::Input::Servers) from whose queue it comes.
    pub server: u32,
    /// What the store must do.
    pub operation: Operation,
    /// When the first attempt began.
    pub since: Time,
    /// When the shell must give up, and report [`Failure::TimedOut`].
    pub deadline: Time,
}

/// A batch of requests to the store. Its [`OperationResult`] has one result for each, in their
/// order.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Durably raise the epoch of each shard by this amount. Epochs start at 0. A commit of an
    /// older epoch must take effect either before this operation ends, or never.
    Open(Vec<Shard>, u64),
    /// Read rows of an entity and the [`Fence`] of its shard, from one consistent snapshot.
    Read(Vec<Read>),
    /// Apply each commit that [advances](Fence::advance) its shard, durably and atomically.
    Commit(Vec<Commit>),
    /// Find the rows that are due soon.
    Due(Vec<DueQuery>),
}

/// The result of the [`Operation`] with the same name.
#[derive(Clone, Debug)]
pub enum OperationResult {
    /// The new epochs.
    Open(Vec<u64>),
    /// A page for each read.
    Read(Vec<Page>),
    /// Whether its shard [accepts](Fence::accepts) each commit.
    Commit(Vec<bool>),
    /// The sorted rows for each query.
    Due(Vec<Vec<DueRow>>),
}

/// Why an [`Attempt`] has no result. It may still take effect.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Failure {
    /// The store has returned this error.
    #[error("{0}")]
    Error(String),
    /// The deadline has passed.
    #[error("it does not answer")]
    TimedOut,
}

/// A change to a store's **heartbeat records**, through which nodes detect each other even across a
/// network partition. These records are separate from rows: they need not be durable, and copies
/// and backups leave them out.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct HeartbeatUpdate {
    /// A member, and up to 16 KiB that replace its heartbeat record.
    pub record: Option<(u64, Blob)>,
    /// Other members whose records should be removed. A store may skip a record that is being
    /// written.
    pub removed: Vec<u64>,
}

/// Asks for rows of one entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// The shard of the entity.
    pub shard: Shard,
    /// The entity.
    pub key: Key,
    /// Which of its rows the page has.
    pub rows: Selection,
}

impl Read {
    /// Asks for the record of the entity `key`.
    pub fn record(shard: Shard, key: Key) -> Self {
        Self { shard, key, rows: Selection::One(Blob::default()) }
    }
}

/// The rows that a [`Read`] asks for.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Selection {
    /// The row with this key.
    One(Blob),
    /// The first rows of a range.
    Range {
        /// The keys of the rows.
        range: RowRange,
        /// Whether the rows come in descending order of their keys.
        is_reversed: bool,
        /// The maximum number of rows in the page, which is at least 1.
        limit: usize,
    },
}

impl Selection {
    /// Takes the rows of a page from all selected `rows`, which have the order of the page.
    pub fn take_page(&self, rows: impl IntoIterator<Item = (Blob, Blob)>) -> Vec<(Blob, Blob)> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for (row, value) in rows {
            bytes += row.len() + value.len();
            page.push((row, value));
            if self.is_full(page.len(), bytes) {
                break;
            }
        }
        page
    }

    /// Returns whether a page is full, given its number of `rows` and their size in `bytes`,
    /// including keys.
    pub fn is_full(&self, rows: usize, bytes: usize) -> bool {
        match self {
            Self::One(_) => 1 <= rows,
            Self::Range { limit, .. } => *limit <= rows || PAGE_BYTES <= bytes,
        }
    }
}

/// The keys of rows from `start` up to `end`, in the order of their bytes. It can be empty.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct RowRange {
    /// The lowest key in the range.
    pub start: Blob,
    /// The lowest key above the range.
    pub end: Blob,
}

impl RowRange {
    /// Returns whether no key lies in the range.
    pub fn is_empty(&self) -> bool {
        self.end <= self.start
    }

    /// Returns whether a key can lie in both ranges.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.start < other.end && other.start < self.end
    }

    /// Returns whether the key `row` lies in the range.
    pub fn contains(&self, row: &Blob) -> bool {
        self.start <= *row && *row < self.end
    }
}

/// The result of a [`Read`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// The epoch of the shard; 0 if it was never opened.
    pub epoch: u64,
    /// The [last commit](Fence::last) of the shard.
    pub last: CommitId,
    /// The key and the bytes of each row. They end exactly when the page
    /// [is full](Selection::is_full), or when no further row is selected.
    pub rows: Vec<(Blob, Blob)>,
}

impl Page {
    /// Returns the bytes of the row that [`Selection::One`] has found.
    pub fn into_bytes(mut self) -> Option<Blob> {
        self.rows.pop().map(|(_, bytes)| bytes)
    }
}

/// Asks for the first rows in one queue of a shard, in the order of [`DueRow`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct DueQuery {
    /// The shard of the entities.
    pub shard: Shard,
    /// Return only rows after this one, which belongs to the same queue.
    pub after: Option<DueRow>,
    /// Return only rows of this queue that are due before this time.
    pub until: Due,
    /// The maximum number of rows to return. Fewer rows mean that there are no more.
    pub limit: usize,
}

/// The position of a row in the due index, which a store keeps sorted for each shard.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Due {
    /// Separates the sorts of work, so that a backlog of one never hides another.
    pub queue: u8,
    /// When the shard must look at the row. It is below 2⁶³ ms.
    pub at: WallTime,
}

impl DueQuery {
    /// Returns whether the query asks for `row`, if that belongs to its shard.
    pub fn matches(&self, row: &DueRow) -> bool {
        row.due.queue == self.until.queue && row.due < self.until && self.after.as_ref() < Some(row)
    }
}

/// A row with a [due time](Row::due). These are ordered by their fields, in the order of
/// declaration.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct DueRow {
    /// Its queue and its due time.
    pub due: Due,
    /// Its entity.
    pub key: Key,
    /// Its key within the entity.
    pub row: Blob,
}

/// The entities of one kind within a range of hashes.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Shard {
    kind: Arc<str>,
    number: u32,
    count: u32,
}

impl Shard {
    /// Returns the shard `number` of `count`.
    ///
    /// # Panics
    ///
    /// Panics unless `number < count`.
    pub fn new(kind: &str, number: u32, count: u32) -> Self {
        assert!(number < count, "there is no shard {number} of {count}");
        Self { kind: kind.into(), number, count }
    }

    /// Returns the kind of the entities.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    pub(crate) fn shared_kind(&self) -> Arc<str> {
        Arc::clone(&self.kind)
    }

    /// Returns the number within the kind, from 0.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns the number of shards of the kind.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the [hashes](Key::hash) of the keys in this shard.
    pub fn hashes(&self) -> RangeInclusive<u32> {
        let first = |number: u32| (u64::from(number) << 32).div_ceil(self.count.into());
        let next = first(self.number.saturating_add(1));
        first(self.number) as u32..=next.saturating_sub(1) as u32
    }

    /// Returns the id of the record of the entity `key`.
    pub fn record_id(&self, key: Key) -> RowId {
        self.row_id(key, Blob::default())
    }

    /// Returns the id of a row of the entity `key`.
    pub fn row_id(&self, key: Key, row: Blob) -> RowId {
        RowId { kind: Arc::clone(&self.kind), key, row }
    }

    /// Returns the key of the record that the shard keeps for itself.
    pub fn own_key(&self) -> Key {
        Key::from_parts(*self.hashes().start(), Blob::default())
    }
}

/// Writes the name of the child that runs the shard.
impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/shard/{}", self.kind, self.number)
    }
}

/// Identifies an entity within its kind. Keys are ordered by their hash, and then by their bytes.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Key {
    hash: u32,
    bytes: Blob,
}

/// Written by hand because the derived comparison is too large to be inlined, and each call makes
/// dozens of lookups by key.
impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        #[inline(never)]
        fn break_tie(own: &Blob, other: &Blob) -> Ordering {
            own.cmp(other)
        }
        self.hash.cmp(&other.hash).then_with(|| break_tie(&self.bytes, &other.bytes))
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Key {
    /// Returns the key of the entity `name`.
    pub fn new(name: impl AsRef<[u8]>) -> Self {
        Self::from_parts((hash64(name.as_ref()) >> 32) as u32, name.into())
    }

    /// Returns a key as it was stored. The hash does not always follow from the bytes.
    pub fn from_parts(hash: u32, bytes: Blob) -> Self {
        Self { hash, bytes }
    }

    /// Returns the number that spreads the keys over the shards.
    pub fn hash(&self) -> u32 {
        self.hash
    }

    /// Returns up to 512 bytes. The record that a shard keeps for itself has none.
    pub fn bytes(&self) -> &Blob {
        &self.bytes
    }

    /// Returns the number of the shard of this key, among `count` shards.
    pub fn shard(&self, count: u32) -> u32 {
        (u64::from(self.hash).saturating_mul(count.into()) >> 32) as u32
    }
}

/// Identifies a row in a store.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct RowId {
    /// The kind of its entity.
    pub kind: Arc<str>,
    /// Its entity.
    pub key: Key,
    /// Its key within the entity: up to [`ROW_KEY_BYTES_MAX`] bytes, and none for the record.
    pub row: Blob,
}

impl RowId {
    /// Returns whether the row is the record of its entity.
    pub fn is_record(&self) -> bool {
        self.row.is_empty()
    }
}

/// What a store keeps under a [`RowId`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The row's value, which can be empty and has at most 8 MiB.
    pub bytes: Blob,
    /// When the shard must look at the row.
    pub due: Option<Due>,
    /// Whether a scan of the kind finds the entity. Only a record is ever listed.
    pub is_listed: bool,
}

impl Row {
    /// Returns a row that is neither due nor listed.
    pub fn plain(bytes: Blob) -> Self {
        Self { bytes, due: None, is_listed: false }
    }
}

/// The changes of some turns in one shard. Without writes, it only checks the [`Fence`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    /// The shard that commits.
    pub shard: Shard,
    /// The epoch that the owner got when it opened the shard.
    pub epoch: u64,
    /// One more than the number of earlier commits with writes in the epoch.
    pub sequence: u64,
    /// `None` removes a row, if it exists. A row can belong to any shard of any kind. It occurs
    /// once among the commits of a batch that take effect.
    pub writes: Vec<(RowId, Option<Row>)>,
    /// The indexes of the writes whose rows must exist. If one of them is missing, and the commit
    /// is not a retry of one that has taken effect, the store refuses it.
    ///
    /// These are the messages that the turns have read. One can only be missing if the store has
    /// lost the commit of its sender, and the credit of a transfer must not survive its debit. A
    /// store that cannot lose commits under running nodes may ignore this list.
    #[serde(skip)]
    pub expected: Vec<usize>,
    /// Whether the commit adds data, by the estimate of its shard. A store that has run out of
    /// space may refuse such a commit as if its epoch had ended. It must still accept the others,
    /// because deletions are among them.
    pub grows: bool,
}

impl Commit {
    /// Returns a commit that [expects](Self::expected) no row, and [grows](Self::grows) unless it
    /// only removes rows.
    pub fn new(shard: Shard, epoch: u64, sequence: u64, writes: Vec<(RowId, Option<Row>)>) -> Self {
        let grows = writes.iter().any(|(_, row)| row.is_some());
        Self { shard, epoch, sequence, writes, expected: Vec::new(), grows }
    }

    /// Returns the commit's position in its shard's lineage.
    pub fn id(&self) -> CommitId {
        CommitId { epoch: self.epoch, sequence: self.sequence }
    }
}

/// A commit with writes, in the lineage of its shard. The default precedes all commits.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct CommitId {
    /// See [`Commit::epoch`].
    pub epoch: u64,
    /// See [`Commit::sequence`].
    pub sequence: u64,
}

/// What a store keeps for each shard, to decide which commits take effect.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Fence {
    epoch: u64,
    last: CommitId,
}

impl Fence {
    /// Returns the current epoch; 0 if the shard was never opened.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the last commit whose writes have taken effect, in any epoch.
    pub fn last(&self) -> CommitId {
        self.last
    }

    /// Raises the epoch by `step`, and returns it.
    pub fn open(&mut self, step: u64) -> u64 {
        self.epoch = self.epoch.saturating_add(step);
        self.epoch
    }

    /// Returns whether `commit` has the current epoch, and leaves no gap in its sequence.
    pub fn accepts(&self, commit: &Commit) -> bool {
        let applied = if self.last.epoch == self.epoch { self.last.sequence } else { 0 };
        0 < self.epoch && commit.epoch == self.epoch && commit.sequence.saturating_sub(1) <= applied
    }

    /// Returns whether `commit` must be refused because an [expected](Commit::expected) row is
    /// missing.
    pub fn lacks_rows_for(&self, commit: &Commit, exists: impl Fn(&RowId) -> bool) -> bool {
        self.last < commit.id()
            && commit.expected.iter().any(|index| !exists(&commit.writes[*index].0))
    }

    /// Records `commit` as the last one if it is accepted, has writes, and is not a retry. The
    /// store must apply the writes if and only if this returns `true`.
    pub fn advance(&mut self, commit: &Commit) -> bool {
        let is_next = self.accepts(commit) && self.last < commit.id() && !commit.writes.is_empty();
        if is_next {
            self.last = commit.id();
        }
        is_next
    }
}
