//! The untyped storage behind a map or a log: the stored rows, overlaid with the current turn's
//! writes.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound::{Excluded, Included};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use ordu_core::Blob;
use ordu_shards::store::{RowRange, Selection};
use ordu_shards::{Collection, ENTRY_KEY_BYTES_MAX, RollbackCause, RowChanges, Rows};
use serde::de;

use crate::entity::collections::id::CollectionId;
use crate::entity::collections::listing::{EntryCodec, Listing};
use crate::entity::collections::turn_rows::{Purpose, TurnRows};
use crate::util::locks::lock;

/// All keys here are those of entries, without the prefix of their collection.
#[derive(Default)]
pub(super) struct EntryTable(Mutex<TableState>);

#[derive(Default)]
struct TableState {
    id: CollectionId,
    /// Whether a read must ask the store.
    has_rows: bool,
    /// `None` removes an entry.
    writes: BTreeMap<Blob, Option<Blob>>,
    garbage: Vec<RowRange>,
}

impl EntryTable {
    /// Returns the table of a collection that is being decoded.
    pub(super) fn stored<E: de::Error>(id: CollectionId, has_rows: bool) -> Result<Self, E> {
        let table = Self(Mutex::new(TableState { id, has_rows, ..TableState::default() }));
        match TurnRows::current().map(|rows| rows.purpose()) {
            None | Some(Purpose::State) => Ok(table),
            Some(Purpose::Copy) => table.into_memory().map_err(E::custom),
            Some(Purpose::Code | Purpose::Collect | Purpose::List) => {
                Err(E::custom("only the state of an entity can hold a map or a log"))
            }
        }
    }

    /// Reads all entries from a source that answers at once.
    fn into_memory(self) -> Result<Self, RollbackCause> {
        let mut writes = BTreeMap::new();
        let mut rest = Some(RowRange { start: Blob::default(), end: end_of_keys() });
        while let Some(keys) = rest {
            let page = self.page(keys, false, usize::MAX).now_or_never();
            let page = page.expect("the rows of a copy are in memory")?;
            writes.extend(page.found.into_iter().map(|(key, value)| (key, Some(value))));
            rest = page.rest;
        }
        Ok(Self(Mutex::new(TableState { id: self.id(), writes, ..TableState::default() })))
    }

    /// Returns a table with the same id and stored rows.
    pub(super) fn alias(&self) -> Self {
        let TableState { id, has_rows, .. } = *lock(&self.0);
        Self(Mutex::new(TableState { id, has_rows, ..TableState::default() }))
    }

    pub(super) fn id(&self) -> CollectionId {
        lock(&self.0).id
    }

    /// Returns the id for the encoding of the collection. At the end of a turn, it also hands its
    /// changes over. `keys` returns a range with all its entries, and with no garbage.
    pub(super) fn id_to_encode(
        &self,
        keys: &dyn Fn() -> RowRange,
        codec: &dyn Fn() -> EntryCodec,
    ) -> Result<CollectionId, String> {
        let mut state = lock(&self.0);
        let has_changes = !state.writes.is_empty() || !state.garbage.is_empty();
        let Some(rows) = TurnRows::current() else {
            let advice =
                "only an entity stores the entries of a map or a log, and only in its turns";
            return if has_changes || state.has_rows { Err(advice.into()) } else { Ok(state.id) };
        };
        match rows.purpose() {
            Purpose::Copy => (),
            Purpose::State => rows.meet(has_changes),
            Purpose::Collect if !has_changes && state.id == CollectionId::NONE => (),
            Purpose::Collect => state.hand_over(&rows)?,
            Purpose::List if !state.has_rows => (),
            Purpose::List => {
                let collection = rows.collection(state.id).map_err(|cause| cause.to_string())?;
                rows.add_listing(Listing { rows: rows_of(&collection, &keys()), codec: codec() });
            }
            Purpose::Code => {
                return Err(
                    "a map or a log cannot be passed out of its entity; pass its entries instead"
                        .into(),
                );
            }
        }
        Ok(state.id)
    }

    /// Writes an entry, or removes it with `None`.
    pub(super) fn set(&self, key: Blob, value: Option<Blob>) {
        let mut state = lock(&self.0);
        if state.id == CollectionId::NONE
            && let Some(rows) = TurnRows::current()
        {
            state.id = rows.new_id();
        }
        if value.is_none() && !state.has_rows {
            state.writes.remove(&key);
        } else {
            state.writes.insert(key, value);
        }
    }

    /// Gives entries up that the collection never reads or writes again.
    pub(super) fn drop_range(&self, keys: RowRange) {
        let mut state = lock(&self.0);
        state.writes.retain(|key, _| !keys.contains(key));
        if state.has_rows {
            state.garbage.push(keys);
        }
    }

    pub(super) async fn get(&self, key: &Blob) -> Result<Option<Blob>, RollbackCause> {
        if let Some(written) = lock(&self.0).writes.get(key) {
            return Ok(written.clone());
        }
        let Some((rows, collection)) = self.source()? else { return Ok(None) };
        Ok(rows.read_one(collection.row(key)).await)
    }

    /// Returns the first entries in `keys`: up to `limit`, which is at least 1.
    pub(super) async fn page(
        &self,
        keys: RowRange,
        is_reversed: bool,
        limit: usize,
    ) -> Result<Rows, RollbackCause> {
        if keys.is_empty() {
            return Ok(Rows::default());
        }
        let mut stored = Rows::default();
        if let Some((rows, collection)) = self.source()? {
            let range = rows_of(&collection, &keys);
            let Rows { found, rest } =
                rows.read(Selection::Range { range, is_reversed, limit }).await;
            let key = |row: &Blob| Blob::from(collection.key(row));
            stored.found = found.into_iter().map(|(row, value)| (key(&row), value)).collect();
            stored.rest =
                rest.map(|rest| RowRange { start: key(&rest.start), end: key(&rest.end) });
        }
        let writes = lock(&self.0).first_writes(&keys, is_reversed, limit);
        Ok(stored.after(&Selection::Range { range: keys, is_reversed, limit }, writes))
    }

    /// Returns the source of the stored rows, or `None` if there are none.
    fn source(&self) -> Result<Option<(Arc<TurnRows>, Collection)>, RollbackCause> {
        let TableState { id, has_rows, .. } = *lock(&self.0);
        if !has_rows {
            return Ok(None);
        }
        let reason = || "only a turn of its entity can read the stored entries".into();
        let rows = TurnRows::current().ok_or_else(|| RollbackCause::Failed { reason: reason() })?;
        let collection = rows.collection(id)?;
        Ok(Some((rows, collection)))
    }
}

impl TableState {
    fn hand_over(&mut self, rows: &TurnRows) -> Result<(), String> {
        if self.id == CollectionId::NONE {
            self.id = rows.new_id();
        }
        let collection = rows.collection(self.id).map_err(|cause| cause.to_string())?;
        self.has_rows |= !self.writes.is_empty();
        let writes = mem::take(&mut self.writes).into_iter();
        let changes = RowChanges {
            writes: writes.map(|(key, value)| (collection.row(&key), value)).collect(),
            garbage: self.garbage.drain(..).map(|keys| rows_of(&collection, &keys)).collect(),
        };
        let advice = "it has one map or log twice; use `for_downgrade` only in a downgrade";
        if rows.collect(self.id, changes) { Ok(()) } else { Err(advice.into()) }
    }

    /// Returns the writes that can matter to a page of `limit` entries.
    fn first_writes(
        &self,
        keys: &RowRange,
        is_reversed: bool,
        limit: usize,
    ) -> Vec<(Blob, Option<Blob>)> {
        let mut writes = self.writes.range::<Blob, _>((Included(&keys.start), Excluded(&keys.end)));
        let mut first = Vec::new();
        let mut entries = 0;
        while entries < limit
            && let Some((key, value)) = if is_reversed { writes.next_back() } else { writes.next() }
        {
            entries += usize::from(value.is_some());
            first.push((key.clone(), value.clone()));
        }
        first
    }
}

pub(super) fn rows_of(collection: &Collection, keys: &RowRange) -> RowRange {
    RowRange { start: collection.row(&keys.start), end: collection.row(&keys.end) }
}

/// Returns a key above those of all entries.
pub(super) fn end_of_keys() -> Blob {
    [u8::MAX; ENTRY_KEY_BYTES_MAX + 1].into()
}
