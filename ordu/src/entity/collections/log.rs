//! An append-only list that can be truncated at the front.

use std::fmt;
use std::marker::PhantomData;

use ordu_core::Blob;
use ordu_core::internal::hash64;
use ordu_shards::store::{RowRange, Selection};
use ordu_shards::{Feed, FeedUpdate, RollbackCause};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::encoding::Data;
use crate::entity::collections::id::CollectionId;
use crate::entity::collections::limit::Limit;
use crate::entity::collections::place::Place;
use crate::entity::collections::position::{Position, PositionError};
use crate::entity::collections::table::{EntryTable, rows_of};
use crate::entity::collections::turn_rows::{ReplyKind, TurnRows, fail, or_discard};
use crate::entity::collections::value;

/// The most entries in one read of the store.
const PAGE: usize = 1_000;

/// What a position adds to its entry in a reply.
const POSITION_BYTES: usize = 49;

/// A truncation removes up to this many entries in its own turn. Larger ones are cleaned up in the
/// background.
const REMOVALS_MAX: u64 = 64;

/// How many past shard owners a log remembers, in order to recognise the positions of lost entries.
const WRITERS_MAX: usize = 32;

/// An append-only list of any length in an entity's state, such as a chat history or an audit
/// trail.
///
/// Old entries can be truncated. See [the module](super) for rules and limits.
///
/// An append costs the same at any length, and needs no read. A method that returns `&Log<T>` lets
/// callers [subscribe to](crate::LogSubscriber) the log.
///
/// ```
/// use ordu::{Log, Position};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Room {
///     messages: Log<String>,
/// }
///
/// #[ordu::entity(kind = "room")]
/// impl Room {
///     fn post(&mut self, message: String) -> Position {
///         self.messages.append(message)
///     }
///
///     async fn recent(&self) -> Vec<(Position, String)> {
///         self.messages.latest(50).await
///     }
///
///     fn messages(&self) -> &Log<String> {
///         &self.messages
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let room = ordu::test::entity::<Room>(()).await;
/// let first = room.post("hello".into()).await?;
/// let second = room.post("again".into()).await?;
/// assert_eq!(room.recent().await?.len(), 2);
///
/// let mut messages = room.messages().after(first);
/// assert_eq!(messages.next().await, Some(Ok((second, "again".into()))));
/// # Ok(())
/// # }
/// ```
///
/// # Cancel safety
///
/// [`read`](Self::read) and [`latest`](Self::latest) are cancel safe, because they change nothing.
/// The methods that change the log do not wait.
pub struct Log<T> {
    table: EntryTable,
    /// The log has the entries above `truncated`, up to `last`.
    truncated: u64,
    last: u64,
    writers: Vec<Writer>,
    entry: PhantomData<fn() -> T>,
}

/// A log as the state has it, and as a subscriber sees it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Log")]
pub(crate) struct LogHeader {
    #[serde(rename = "$rows")]
    id: CollectionId,
    truncated: u64,
    last: u64,
    #[serde(default)]
    writers: Vec<Writer>,
}

/// The number of the first entry that one owner of the shard has appended, and a hash of its epoch.
///
/// After a restore, new entries get the numbers of lost ones, but never their epoch. Kafka detects
/// the divergence of logs in the same way (KIP-320).
type Writer = (u64, u32);

/// What a subscriber asks of a log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Cursor {
    /// A page of the entries after this position. `None` stands for the last truncated entry.
    After(Option<Position>),
    /// A feed of the entries that later turns append.
    Open,
}

impl<T> Log<T> {
    /// Creates an empty log. It takes no space in the store before its first entry.
    pub fn new() -> Self {
        Self {
            table: EntryTable::default(),
            truncated: 0,
            last: 0,
            writers: Vec::new(),
            entry: PhantomData,
        }
    }

    /// Returns the number of entries that are not truncated, without reading from the store.
    pub fn len(&self) -> u64 {
        self.last - self.truncated
    }

    /// Returns whether the log is empty, without reading from the store.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the position of the last entry, even if it has been truncated, or
    /// [`Position::START`] if there has never been one. Return it along with a snapshot of the
    /// state, so that a subscriber can continue exactly where the snapshot ends.
    pub fn end(&self) -> Position {
        self.header().end()
    }

    /// Removes all entries up to and including `through`, without reading from the store.
    ///
    /// # Errors
    ///
    /// Fails with [`PositionError::Unknown`] if the log has never had the position.
    pub fn truncate_through(&mut self, through: Position) -> Result<(), PositionError> {
        match self.header().continue_after(Some(through)) {
            Ok(through) => self.drop_through(through.number()),
            Err(PositionError::Truncated { .. }) => (),
            Err(PositionError::Unknown) => return Err(PositionError::Unknown),
        }
        Ok(())
    }

    /// Removes all but the last `count` entries, without reading from the store.
    pub fn keep_last(&mut self, count: u64) {
        self.drop_through(self.last.saturating_sub(count).max(self.truncated));
    }

    /// Returns this log for the previous version of the state, in
    /// [`Upgrade::downgrade`](crate::Upgrade::downgrade). The result refers to the same rows
    /// instead of copying them, so a turn that keeps both in its state is rolled back.
    #[must_use]
    pub fn for_downgrade(&self) -> Self {
        Self { table: self.table.alias(), writers: self.writers.clone(), ..*self }
    }

    /// Answers a subscriber. The machine adds the entries after the turn.
    pub(crate) fn feed(&self, cursor: Cursor) -> LogHeader {
        let header = self.header();
        let Some(rows) = TurnRows::current() else { return header };
        match self.reply_for(&rows, cursor) {
            Ok(reply) => rows.set_reply(reply),
            Err(cause) => fail(cause),
        }
        header
    }

    fn reply_for(&self, rows: &TurnRows, cursor: Cursor) -> Result<ReplyKind, RollbackCause> {
        let header = self.header();
        let Cursor::After(after) = cursor else {
            return Ok(ReplyKind::OpenFeed(header.end().to_bytes()));
        };
        let Some(after) = header.continue_after(after).ok().filter(|at| at.number() < self.last)
        else {
            return Ok(ReplyKind::Feed(Feed::Empty));
        };
        let range = rows_of(&rows.collection(header.id)?, &keys(after.number(), self.last));
        Ok(ReplyKind::Feed(Feed::Read(Selection::Range { range, is_reversed: false, limit: PAGE })))
    }

    fn note_writer(&mut self) {
        let Some(rows) = TurnRows::current() else { return };
        let writer = (hash64(&rows.epoch().to_be_bytes()) as u32).max(1);
        if self.writers.last().is_none_or(|(_, last)| *last != writer) {
            self.writers.push((self.last, writer));
        }
        if WRITERS_MAX < self.writers.len() {
            self.writers.remove(0);
        }
    }

    fn drop_through(&mut self, number: u64) {
        if number - self.truncated <= REMOVALS_MAX {
            for removed in self.truncated..number {
                self.table.set(key(removed + 1), None);
            }
        } else {
            self.table.drop_range(keys(self.truncated, number));
        }
        self.truncated = number;
    }

    fn header(&self) -> LogHeader {
        LogHeader {
            id: self.table.id(),
            truncated: self.truncated,
            last: self.last,
            writers: self.writers.clone(),
        }
    }
}

impl<T: Data> Log<T> {
    /// Adds an entry at the end, and returns its position, without reading from the store.
    pub fn append(&mut self, entry: T) -> Position {
        match value::encode(&entry) {
            Ok(bytes) => {
                self.last += 1;
                self.note_writer();
                self.table.set(key(self.last), Some(bytes.clone()));
                if let Some(rows) = TurnRows::current() {
                    rows.note_append(self.table.id(), bytes);
                }
            }
            Err(cause) => fail(cause),
        }
        self.end()
    }

    /// Returns the entries that follow `after`, oldest first, up to a [`Limit`] on their number or
    /// their bytes. With `None`, they begin with the oldest entry that the log has. Takes one round
    /// trip to the store for each 1,000 entries or 256 KiB.
    ///
    /// # Errors
    ///
    /// Fails if the entry after the position is truncated, or if the log has never had it.
    pub async fn read(
        &self,
        after: impl Into<Option<Position>>,
        limit: impl Into<Limit>,
    ) -> Result<Vec<(Position, T)>, PositionError> {
        let after = self.header().continue_after(after.into())?.number();
        let limit = limit.into();
        let last = self.last.min(after.saturating_add(limit.entries as u64));
        Ok(or_discard(self.entries(after, last, false, limit)).await)
    }

    /// Returns the last entries up to a [`Limit`], oldest first. Costs as much as
    /// [`read`](Self::read).
    pub async fn latest(&self, limit: impl Into<Limit>) -> Vec<(Position, T)> {
        let limit = limit.into();
        let after = self.last.saturating_sub(limit.entries as u64).max(self.truncated);
        let mut entries = or_discard(self.entries(after, self.last, true, limit)).await;
        entries.reverse();
        entries
    }

    /// Reads the entries above `after` and up to `last`, until they reach the bytes of `limit`.
    async fn entries(
        &self,
        after: u64,
        last: u64,
        is_reversed: bool,
        mut limit: Limit,
    ) -> Result<Vec<(Position, T)>, RollbackCause> {
        let header = self.header();
        let number_at = |index: usize| match is_reversed {
            true => last - index as u64,
            false => after + 1 + index as u64,
        };
        let mut entries = Vec::new();
        let mut rest = Some(keys(after, last));
        'pages: while let Some(keys) = rest {
            let page = self.table.page(keys, is_reversed, PAGE).await?;
            for (key, bytes) in page.found {
                let position = header.at(number_at(entries.len()));
                if entry_number(&key) != Some(position.number()) {
                    break 'pages;
                }
                if !limit.admits(POSITION_BYTES + bytes.len(), entries.is_empty()) {
                    return Ok(entries);
                }
                let place = || Place::new(format_args!("the entry at {position}"), header.id);
                entries.push((position, value::decode(&bytes, &place)?));
            }
            rest = page.rest;
        }
        if (entries.len() as u64) < last - after {
            let missing = header.at(number_at(entries.len()));
            let cause = format!("the store lacks the entry at {missing}");
            return Err(Place::new("the entries", header.id).undecodable(&cause));
        }
        Ok(entries)
    }
}

impl LogHeader {
    /// Returns what the current turn has added to this log, for the feed with the id `feed`.
    pub(crate) fn update(&self, feed: u64, rows: &TurnRows) -> Option<FeedUpdate> {
        let appended = rows.appended(self.id);
        let after = self.last.checked_sub(appended.len() as u64)?;
        let positions = (after + 1..).map(|number| self.at(number).to_bytes());
        let entries = positions.zip(appended).collect();
        Some(FeedUpdate { feed, after: self.at(after).to_bytes(), entries })
    }

    pub(crate) fn end(&self) -> Position {
        self.at(self.last)
    }

    /// Returns the position of the entry `number`.
    pub(crate) fn at(&self, number: u64) -> Position {
        let writer = self.writers.iter().rfind(|(first, _)| *first <= number);
        Position::new(self.id, number, writer.map_or(0, |(_, writer)| *writer))
    }

    /// Returns `after` as a position of this log, if the log can continue from it.
    pub(crate) fn continue_after(
        &self,
        after: Option<Position>,
    ) -> Result<Position, PositionError> {
        let through = self.at(self.truncated);
        let Some(after) = after else { return Ok(through) };
        if after != Position::START
            && (!self.at(after.number()).is_same_entry(after) || self.last < after.number())
        {
            Err(PositionError::Unknown)
        } else if after.number() < self.truncated {
            Err(PositionError::Truncated { through })
        } else {
            Ok(self.at(after.number()))
        }
    }
}

fn key(number: u64) -> Blob {
    number.to_be_bytes().into()
}

/// Returns the keys of the entries above `after`, up to `last`.
fn keys(after: u64, last: u64) -> RowRange {
    RowRange { start: key(after + 1), end: key(last + 1) }
}

/// Returns the number of the entry with this key, or with this row.
pub(crate) fn entry_number(key: &[u8]) -> Option<u64> {
    key.last_chunk().copied().map(u64::from_be_bytes)
}

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Data> Extend<T> for Log<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, entries: I) {
        for entry in entries {
            self.append(entry);
        }
    }
}

impl<T: Data> FromIterator<T> for Log<T> {
    fn from_iter<I: IntoIterator<Item = T>>(entries: I) -> Self {
        let mut log = Self::new();
        log.extend(entries);
        log
    }
}

impl<T: Data> Serialize for Log<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = || keys(self.truncated, self.last);
        let id = self.table.id_to_encode(&entries, &value::codec::<T>);
        let id = id.map_err(ser::Error::custom)?;
        LogHeader { id, ..self.header() }.serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for Log<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let LogHeader { id, truncated, last, writers } = LogHeader::deserialize(deserializer)?;
        if last < truncated || last == u64::MAX {
            return Err(serde::de::Error::custom("the numbers of the log are invalid"));
        }
        let table = EntryTable::stored(id, truncated < last)?;
        Ok(Self { table, truncated, last, writers, entry: PhantomData })
    }
}

impl<T> fmt::Debug for Log<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("len", &self.len()).field("end", &self.end()).finish()
    }
}
