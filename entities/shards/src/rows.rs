//! The rows that an entity has in addition to its record: their key layout, and how a turn reads
//! and writes them.
//!
//! | key of the row | content |
//! |---|---|
//! | empty | the record |
//! | 1, an idempotency key | the call that had this key |
//! | 2, a generation, the id of a collection, a key | an entry of a map, a log or the history |
//! | 3, a sender, a stamp | a message |
//! | 4, a generation, a name | a timer |
//! | 5, a generation, a name | a job |
//! | 6, a generation, a stamp | an `ask` that waits for its reply |
//! | 7, a generation, a name | nothing; it is due at the deadline of that job |
//! | 8 | the ids of the recent messages from outside |
//! | 9, the id of a call | a large reply |
//! | 10, the id of a job, a number | a step of that job |
//!
//! The store keeps the rows in order, and knows nothing of their meaning. `queue.rs` says which
//! rows have a due time.
//!
//! * **A collection** is a random id and a few numbers in the state. Once the state no longer
//!   contains the id, its rows are **garbage**.
//! * **A read** goes through the machine. The machine overlays its unconfirmed writes on the page,
//!   and ends the epoch if the page reports a different epoch.
//! * **An idempotency key** is read while its call waits in the mailbox. It expires by the clock of
//!   its shard (`shard_record.rs`).
//! * **A deletion** raises the generation of the entity, so that its next rows cannot collide with
//!   the old ones.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use ordu_core::internal::{Map, decode_state, encode_blob};
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, Name};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::rollback::RollbackCause;
use crate::store::{PAGE_BYTES, ROW_KEY_BYTES_MAX, RowRange, Selection};

/// The first byte of each row that the machine encodes.
const FORMAT: u8 = 1;

const IDEMPOTENCY_KEYS: u8 = 1;
const COLLECTIONS: u8 = 2;
pub(crate) const MESSAGES: u8 = 3;
pub(crate) const TIMERS: u8 = 4;
pub(crate) const JOBS: u8 = 5;
pub(crate) const ASKS: u8 = 6;
pub(crate) const DEADLINES: u8 = 7;
pub(crate) const SEND_IDS: u8 = 8;
const REPLIES: u8 = 9;
pub(crate) const STEPS: u8 = 10;

/// The longest key within a [`Collection`], and the longest name of a timer or a job.
pub const ENTRY_KEY_BYTES_MAX: usize = 1_000;

/// The maximum size of an entity's state, and of a value in a [`Collection`]. A call, a reply and a
/// turn have room for more, so whatever an entity can store can also come and go in one piece.
pub const STORED_BYTES_MAX: usize = 2 << 20;

const _: () = assert!(2 * PAGE_BYTES + STORED_BYTES_MAX < PAYLOAD_BYTES_MAX, "a page fits a reply");

/// The most that one turn can write to collections and send. Each row also counts its key and 64
/// bytes of overhead.
pub const TURN_BYTES_MAX: usize = 8 << 20;

/// The overhead of a write, in addition to its key and value.
pub(crate) const WRITE_BYTES: usize = 64;

/// One life of an entity, from its creation to its deletion. No later life has the same generation,
/// even after the record was removed. So new rows never collide with those that await removal, and
/// a timer or a reply reaches only the life that it was meant for.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct EntityGeneration(u64);

impl EntityGeneration {
    /// No entity ever has this generation.
    pub(crate) const NEVER: Self = Self(u64::MAX);

    /// Returns the collection `id`. The shell chooses ids, and uses each for one collection.
    pub fn collection(self, id: u64) -> Collection {
        let mut prefix = self.prefix(COLLECTIONS);
        prefix.extend(id.to_be_bytes());
        Collection { prefix: prefix.into() }
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the rows of all its collections.
    pub fn rows(self) -> RowRange {
        self.rows_with(COLLECTIONS)
    }

    /// Returns its rows whose keys begin with `tag`.
    pub(crate) fn rows_with(self, tag: u8) -> RowRange {
        RowRange { start: self.prefix(tag).into(), end: self.next().prefix(tag).into() }
    }

    /// Returns the key of a timer, a job or an `ask`.
    pub(crate) fn row(self, tag: u8, name: impl AsRef<[u8]>) -> Blob {
        let mut row = self.prefix(tag);
        row.extend_from_slice(name.as_ref());
        row.into()
    }

    /// Returns the generation and the name in a key from [`row`](Self::row).
    pub(crate) fn split(row: &[u8]) -> (Self, &[u8]) {
        let [_, length, rest @ ..] = row else { return (Self::NEVER, &[]) };
        let Some((digits, name)) = rest.split_at_checked((*length).into()) else {
            return (Self::NEVER, &[]);
        };
        (Self(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit))), name)
    }

    /// Returns the key prefix for `tag`. The generation is length-prefixed, so keys sort by
    /// generation.
    fn prefix(self, tag: u8) -> Vec<u8> {
        let digits = self.0.to_be_bytes().into_iter().skip_while(|digit| *digit == 0);
        let mut prefix = vec![tag, digits.clone().count() as u8];
        prefix.extend(digits);
        prefix
    }
}

/// The rows of one map or log. They have the order of their keys.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Collection {
    prefix: Blob,
}

impl Collection {
    /// Returns the row of the entry `key`.
    pub fn row(&self, key: &[u8]) -> Blob {
        [&self.prefix, key].concat().into()
    }

    /// Returns the key of the entry in `row`.
    ///
    /// # Panics
    ///
    /// Panics if the row belongs to another collection.
    pub fn key<'a>(&self, row: &'a Blob) -> &'a [u8] {
        row.strip_prefix(&*self.prefix).expect("the row belongs to this collection")
    }

    /// Returns all its rows.
    pub fn rows(&self) -> RowRange {
        let mut end = self.prefix.to_vec();
        while end.pop_if(|digit| *digit == u8::MAX).is_some() {}
        let last = end.last_mut().expect("the first byte is not the highest");
        *last = last.saturating_add(1);
        RowRange { start: self.prefix.clone(), end: end.into() }
    }
}

pub(crate) fn idempotency_row(key: &Name) -> Blob {
    [&[IDEMPOTENCY_KEYS], key.as_bytes()].concat().into()
}

pub(crate) fn reply_row(origin: u64, number: u64) -> Blob {
    [&[REPLIES][..], &origin.to_be_bytes(), &number.to_be_bytes()].concat().into()
}

/// Converts between the keys of a job and of its deadline.
pub(crate) fn with_tag(tag: u8, row: &[u8]) -> Blob {
    [&[tag], &row[1..]].concat().into()
}

pub(crate) fn idempotency_rows() -> RowRange {
    RowRange { start: [IDEMPOTENCY_KEYS].into(), end: [COLLECTIONS].into() }
}

pub(crate) fn encode_row(content: &impl Serialize) -> Blob {
    encode_blob(&(FORMAT, content))
}

pub(crate) fn decode_row<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let rest = bytes.strip_prefix(&[FORMAT]).ok_or("it has an unknown format; upgrade Ordu")?;
    decode_state(rest).map_err(|error| error.to_string())
}

/// What a turn does to the [collections](Collection) of its generation.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RowChanges {
    /// Each row occurs once. `None` removes it.
    pub writes: Vec<(Blob, Option<Blob>)>,
    /// Rows that no later turn reads or writes. They are removed in the background.
    pub garbage: Vec<RowRange>,
}

impl RowChanges {
    /// Returns whether the turn leaves all rows as they are.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.garbage.is_empty()
    }

    /// Returns how many bytes the writes count against [`TURN_BYTES_MAX`]. Fails if a value is too
    /// large for a row.
    pub(crate) fn check(&self, generation: EntityGeneration) -> Result<usize, RollbackCause> {
        let own = generation.rows();
        for range in &self.garbage {
            assert!(own.start <= range.start && range.end <= own.end, "a turn drops its own rows");
        }
        let mut bytes = 0;
        for (row, value) in &self.writes {
            assert!(own.contains(row), "a turn writes rows of its own generation");
            assert!(row.len() <= ROW_KEY_BYTES_MAX, "the shell refuses a longer key");
            let length = value.as_ref().map_or(0, |value| value.len());
            if STORED_BYTES_MAX < length {
                return Err(RollbackCause::EntryTooLarge {
                    bytes: length,
                    limit: STORED_BYTES_MAX,
                });
            }
            bytes += WRITE_BYTES + row.len() + length;
        }
        Ok(bytes)
    }
}

/// The first rows of a [`Selection`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Rows {
    /// The key and the bytes of each row, in the order of the selection.
    pub found: Vec<(Blob, Blob)>,
    /// The part of the range that is still unread. It can be `Some` even if `found` is empty.
    pub rest: Option<RowRange>,
}

impl Rows {
    /// Takes the rows of the [page](crate::store::Page) for `selection`.
    pub fn from_page(selection: &Selection, found: Vec<(Blob, Blob)>) -> Self {
        let bytes = found.iter().map(|(row, value)| row.len() + value.len()).sum();
        let last = found.last().filter(|_| selection.is_full(found.len(), bytes));
        let rest = last.and_then(|(row, _)| beyond(selection, row));
        Self { found, rest }
    }

    /// Returns these rows as they are after `writes`, which lie within `selection`.
    #[must_use]
    pub fn after(
        self,
        selection: &Selection,
        writes: impl IntoIterator<Item = (Blob, Option<Blob>)>,
    ) -> Self {
        let Self { found, rest } = self;
        let is_covered =
            |(row, _): &(Blob, _)| !rest.as_ref().is_some_and(|rest| rest.contains(row));
        let mut writes = writes.into_iter().filter(is_covered).peekable();
        if writes.peek().is_none() {
            return Self { found, rest };
        }
        let mut merged = Map::from_iter(found);
        for (row, value) in writes {
            merged.set(row, value);
        }
        let mut merged = Vec::from_iter(merged);
        if matches!(selection, Selection::Range { is_reversed: true, .. }) {
            merged.reverse();
        }
        let page = Self::from_page(selection, selection.take_page(merged));
        let bytes = page.found.iter().map(|(row, value)| row.len() + value.len()).sum();
        if selection.is_full(page.found.len(), bytes) { page } else { Self { rest, ..page } }
    }
}

/// Returns the part of the range that follows `row` in scan order, or `None` if that is empty.
fn beyond(selection: &Selection, row: &Blob) -> Option<RowRange> {
    let Selection::Range { range, is_reversed, .. } = selection else { return None };
    let rest = if *is_reversed {
        RowRange { start: range.start.clone(), end: row.clone() }
    } else {
        RowRange { start: [row, &[0][..]].concat().into(), end: range.end.clone() }
    };
    (!rest.is_empty()).then_some(rest)
}

/// Whether an entity exists, and in which generation. Later states compare as greater.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct EntityLife {
    /// An entity that does not exist yet gets this generation, or any later one.
    pub(crate) generation: EntityGeneration,
    pub(crate) exists: bool,
}

impl EntityLife {
    /// Returns whether the entity has existed, and has been deleted by the time of `later`.
    pub fn has_ended_by(self, later: Self) -> bool {
        self.exists && self.generation < later.generation
    }

    /// Returns whether `other` is the same life, or if there is none yet, can be the next one.
    pub fn continues_as(self, other: Self) -> bool {
        self == other || !self.exists && (!other.exists || self < other)
    }
}

/// Names a feed, and how many of its entries a node has received.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct FeedCursor {
    pub(crate) feed: u64,
    pub(crate) received: u64,
}

/// The reply to a turn with [`Reply::Feed`](crate::Reply::Feed), and to
/// [`Action::Poll`](crate::Action::Poll).
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct FeedReply {
    /// The life of the entity, as of the turn, or the life to which the feed's entries belong.
    pub life: EntityLife,
    /// What the turn has replied. Empty for a poll.
    pub head: Blob,
    /// For a turn, the key and the bytes of the first selected rows. A later turn may have removed
    /// some. For a poll, the next [entries](crate::FeedUpdate::entries).
    pub rows: Vec<(Blob, Blob)>,
    /// What the next poll must send; `None` if there is no feed, or if it has closed.
    pub next: Option<FeedCursor>,
    /// Whether the feed has closed because that life has ended.
    pub is_deleted: bool,
}

impl FeedReply {
    /// Reads a [`Response::Reply`](crate::Response::Reply).
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are another reply.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_state(bytes).map_err(|error| error.to_string())
    }

    pub(crate) fn encode(&self) -> Blob {
        encode_blob(self)
    }
}
