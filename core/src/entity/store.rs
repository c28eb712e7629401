//! What the machine asks of a store.
//!
//! Each operation must be linearizable. It can fail or hang at any point, and can still take effect
//! afterwards. The machine repeats it.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::types::{Blob, Time, WallTime, hash64};

/// One attempt at an [`Operation`].
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Identifies the attempt in [`Input::Stored`](super::Input::Stored).
    pub id: u64,
    /// What the store must do.
    pub operation: Operation,
    /// When the first attempt began.
    pub since: Time,
    /// When the shell must give up, and report [`Failure::TimedOut`].
    pub deadline: Time,
}

/// A batch of requests to the store. Its [`Answer`] has one result for each, in their order.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Raise the epoch of each shard durably. The first epoch is 1. Each commit of an older epoch
    /// takes effect before this operation ends, or never.
    Open(Vec<Shard>),
    /// Read each record and the epoch of its shard, both of one moment.
    Load(Vec<(Shard, Key)>),
    /// Apply each commit of the current epoch of its shard, durably and all at once. Skip its
    /// writes if a commit with writes, that epoch and the same or a higher sequence was applied.
    Commit(Vec<Commit>),
    /// Find the records with timers that are due soon.
    Due(Vec<DueQuery>),
}

/// The result of the [`Operation`] with the same name.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The new epochs.
    Open(Vec<u64>),
    /// The epoch of each shard, and the bytes of each record that exists.
    Load(Vec<(u64, Option<Blob>)>),
    /// Whether each commit has the current epoch.
    Commit(Vec<bool>),
    /// A page for each query, in the order of its pairs.
    Due(Vec<Vec<(WallTime, Key)>>),
}

/// Why an [`Attempt`] has no answer. It may still take effect.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Failure {
    /// The store has returned this error.
    #[error("{0}")]
    Error(String),
    /// The deadline has passed.
    #[error("it does not answer")]
    TimedOut,
}

/// Asks for the first records of a shard by their [due time](Record::due), and then by their key.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct DueQuery {
    /// The shard of the records.
    pub shard: Shard,
    /// Only records that follow this pair count.
    pub after: Option<(WallTime, Key)>,
    /// Only records that are due before this time count.
    pub until: WallTime,
    /// The most records in the page. A shorter page is the last one.
    pub limit: usize,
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

/// Identifies a record within its kind. Keys are ordered by their hash, and then by their bytes.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Key {
    hash: u32,
    bytes: Blob,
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

/// What a store keeps of one entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The state, the timers and the recent calls: up to 5 MiB.
    pub bytes: Blob,
    /// When the entity must wake.
    pub due: Option<WallTime>,
    /// `false` for the remains of a deleted entity.
    pub is_listed: bool,
}

/// The changes of some turns in one shard. Without writes, it only checks the epoch.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    /// The shard of all keys.
    pub shard: Shard,
    /// The result of the open of the shard.
    pub epoch: u64,
    /// Rises with each commit of the epoch, from 1.
    pub sequence: u64,
    /// Each key occurs once. `None` removes its record.
    pub writes: Vec<(Key, Option<Record>)>,
}
