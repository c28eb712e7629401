//! Reads entities from the store.

use std::cmp::Reverse;

use ordu_core::internal::{Map, Sort as _};
use ordu_core::{Blob, Name, NameError};
use ordu_shards::{CallRole, CallView, EntityName, JobId, Queue, Rows, Step};

use crate::encoding::{decode_own, encode};
use crate::entity::admin::error::EntityAdminError;
use crate::entity::admin::stored::{
    StoredCall, StoredEntity, StoredEntry, StoredState, StoredStep,
};
use crate::entity::admin::{EntityAdmin, Result};
use crate::entity::collections::entry_number;
use crate::entity::collections::stored::StoredCollection;
use crate::entity::execution::decoded::Decoded;
use crate::entity::history::entry::Entry;
use crate::entity::store::{Key, ROW_KEY_BYTES_MAX, Read, RowRange, Selection};

pub(super) const PAGE_MAX: usize = 1_000;
const CALLS_SHOWN: usize = 100;

/// How many records one store operation reads. It is low because each can be megabytes in size.
pub(super) const RECORDS_AT_ONCE: usize = 32;

/// The maximum number of rows that a backlog query counts, across all shards.
const BACKLOG_MAX: usize = 16_384;

/// Which entries [`EntityAdmin::entries`] reads.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum EntrySelection {
    /// The entries with the lowest keys.
    First,
    /// The entries after this [raw key](StoredEntry::raw_key).
    After(Blob),
    /// The entries with the highest keys.
    Last,
}

/// What [`EntityAdmin::backlog`] counts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BacklogQueue {
    /// The messages that have not taken effect.
    Messages,
    /// The jobs that have no outcome.
    Jobs,
}

/// The entities with messages or with jobs, from [`EntityAdmin::backlog`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Backlog {
    /// Each entity with the number of its rows. The highest is first.
    pub entities: Vec<(Name, usize)>,
    /// Whether there are no others. Each shard counts only its share of 16,384 rows.
    pub is_complete: bool,
}

impl EntityAdmin {
    /// Returns the keys of up to `limit` entities with a state, and at most 1,000. They follow
    /// `after` in the order of their hashes. An empty page is the end.
    #[doc(hidden)]
    pub async fn keys(&self, after: Option<&Name>, limit: usize) -> Result<Vec<Name>> {
        let store = self.store()?;
        let after = after.map(|after| Key::new(after.as_bytes()));
        let keys =
            self.limited(store.scan(&self.kind, after.as_ref(), limit.min(PAGE_MAX))).await?;
        Ok(keys.iter().flat_map(|key| Name::new(key.bytes().clone())).collect())
    }

    /// Returns the latest entries of the entity's [history](crate::admin::history) whose numbers
    /// are below `before`, oldest first: up to `limit`, 1,000 and about 256 KiB. To go further
    /// back, pass the number of the first entry. An empty page is the end.
    ///
    /// The history is empty if the entity does not exist, or if its kind has never kept one.
    ///
    /// An upgrade of the state shows up among the changes of the first turn that stores it, unless
    /// the entity has ever had a redacted field.
    pub async fn history(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Vec<Entry>> {
        let key = Name::new(key)?;
        let record = [self.read_of(&key, Selection::One(Blob::default()))];
        let page = self.limited(self.store()?.read(&record)).await?.pop();
        let entity = StoredEntity::new(key, page.and_then(|page| page.into_bytes()));
        if let Some(defect) = entity.defect {
            return Err(EntityAdminError::invalid("entity", defect));
        }
        let Some(state) = entity.state else { return Ok(Vec::new()) };
        let mut numbers = state.history().numbers().expect("a history is a log");
        numbers.end = numbers.end.min(before.unwrap_or(u64::MAX)).max(numbers.start);
        let history = StoredCollection::history(&numbers);
        let rows = self.entries(&entity.key, &state, &history, EntrySelection::Last, limit).await?;
        let decode = |row: StoredEntry| {
            let number = entry_number(&row.raw_key).unwrap_or_default();
            let entry = decode_own(&row.value).map_err(|error| {
                let reason = format!("this release cannot read its entry {number}: {error}");
                EntityAdminError::invalid("history", reason)
            });
            Ok(Entry { number, ..entry? })
        };
        rows.into_iter().map(decode).collect()
    }

    /// Reads the state and the first stored calls of an entity.
    pub async fn read(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
    ) -> Result<StoredEntity> {
        Ok(self.read_many(&[Name::new(key)?]).await?.pop().expect("a store answers each read"))
    }

    /// Like [`read`](Self::read), with one round trip for 32 entities.
    #[doc(hidden)]
    pub async fn read_many(&self, keys: &[Name]) -> Result<Vec<StoredEntity>> {
        let store = self.store()?;
        let range = RowRange { end: CallRole::Ask.rows().end, ..CallRole::Message.rows() };
        let calls = Selection::Range { range, is_reversed: false, limit: CALLS_SHOWN };
        let mut entities = Vec::new();
        for keys in keys.chunks(RECORDS_AT_ONCE) {
            let record = Selection::One(Blob::default());
            let both = |key| [&record, &calls].map(|rows| self.read_of(key, rows.clone()));
            let reads = Vec::from_iter(keys.iter().flat_map(both));
            let mut pages = self.limited(store.read(&reads)).await?.into_iter();
            for key in keys {
                let mut next = || pages.next().expect("a store answers each read");
                let record = next().into_bytes();
                let mut entity = self.shown_entity(key.clone(), record);
                let mut page = Rows::from_page(&calls, next().rows);
                if let Some(rest) = page.rest {
                    entity.has_more_calls = true;
                    // A long inbox must not hide the timers and the jobs.
                    for range in CallRole::ALL
                        .map(CallRole::rows)
                        .into_iter()
                        .filter(|range| rest.start < range.start)
                    {
                        page.found.extend(self.read_range(key, range, CALLS_SHOWN).await?.found);
                    }
                }
                entity.calls = self.live_calls(&entity, page.found);
                entities.push(entity);
            }
        }
        Ok(entities)
    }

    /// Returns the stored calls of `entity` with one `role` that follow the id `after`: up to
    /// 1,000, and about 256 KiB. An empty page is the end.
    #[doc(hidden)]
    pub async fn stored_calls(
        &self,
        entity: &StoredEntity,
        role: CallRole,
        after: Option<&str>,
    ) -> Result<Vec<StoredCall>> {
        let mut range = role.rows();
        if let Some(after) = after {
            let row = CallView::row_of(&CallView::parse_id(after));
            range.start = range.start.max([&row, &[0][..]].concat().into());
        }
        let mut rest = Some(range).filter(|range| !range.is_empty());
        let mut calls = Vec::new();
        while let Some(range) = rest.filter(|_| calls.is_empty()) {
            let page = self.read_range(&entity.key, range, PAGE_MAX).await?;
            calls = self.live_calls(entity, page.found);
            rest = page.rest;
        }
        Ok(calls)
    }

    /// Returns the steps of a [job](StoredCall::job_id) of the entity `key`, in the order in which
    /// they were first stored. A job that has ended has none. Their results can total 16 MiB.
    #[doc(hidden)]
    pub async fn steps(&self, key: &Name, job: JobId) -> Result<Vec<StoredStep>> {
        let mut steps = Vec::new();
        let mut rest = Some(Step::rows(job));
        while let Some(range) = rest {
            let page = self.read_range(key, range, PAGE_MAX).await?;
            steps.extend(page.found.iter().map(|(_, bytes)| StoredStep::decode(bytes)));
            rest = page.rest;
        }
        for step in &mut steps {
            step.result = step.result.take().map(|result| self.shown_value(result));
        }
        Ok(steps)
    }

    pub(super) async fn stored_call(&self, key: &Name, id: &str) -> Result<Option<StoredCall>> {
        let id = CallView::parse_id(id);
        let row = CallView::row_of(&id);
        if CallRole::of(&row).is_none() || ROW_KEY_BYTES_MAX < row.len() {
            return Ok(None);
        }
        let pages =
            self.limited(self.store()?.read(&[self.read_of(key, Selection::One(row))])).await?;
        let mut rows = pages.into_iter().flat_map(|page| page.rows);
        let found = rows.find(|(_, bytes)| CallView::is_named_by(&id, bytes));
        Ok(found.map(|row| StoredCall::new(self.view(key, row))))
    }

    async fn read_range(&self, key: &Name, range: RowRange, limit: usize) -> Result<Rows> {
        let selection = Selection::Range { range, is_reversed: false, limit };
        let pages =
            self.limited(self.store()?.read(&[self.read_of(key, selection.clone())])).await?;
        Ok(Rows::from_page(&selection, pages.into_iter().flat_map(|page| page.rows).collect()))
    }

    fn live_calls(&self, entity: &StoredEntity, rows: Vec<(Blob, Blob)>) -> Vec<StoredCall> {
        let views = rows.into_iter().map(|row| self.view(&entity.key, row));
        views.filter(|view| entity.has_live(view)).map(|view| self.shown_call(view)).collect()
    }

    fn view(&self, key: &Name, (row, bytes): (Blob, Blob)) -> CallView {
        CallView::decode(
            EntityName { kind: self.kind.as_str().into(), key: Key::new(key.as_bytes()) },
            row,
            &bytes,
        )
    }

    /// Returns why the release of this node cannot decode `state`; `None` if it can.
    #[doc(hidden)]
    pub fn check(&self, state: &StoredState) -> Option<String> {
        self.decode(state).err()
    }

    /// Returns entries of a map or a log in the `state` of the entity `key`, in their order: up to
    /// `limit`, 1,000 and about 256 KiB. An empty page is the end. A later turn can have changed
    /// them.
    #[doc(hidden)]
    pub async fn entries(
        &self,
        key: &Name,
        state: &StoredState,
        collection: &StoredCollection,
        which: EntrySelection,
        limit: usize,
    ) -> Result<Vec<StoredEntry>> {
        let rows = state.generation().collection(collection.id());
        let mut range = collection.rows(state.generation());
        if let EntrySelection::After(raw_key) = &which {
            range.start = range.start.max(rows.row(&[raw_key, &[0][..]].concat()));
        }
        if range.is_empty() || collection.entries() == 0 {
            return Ok(Vec::new());
        }
        let is_reversed = which == EntrySelection::Last;
        let selection = Selection::Range { range, is_reversed, limit: limit.clamp(1, PAGE_MAX) };
        let pages = self.limited(self.store()?.read(&[self.read_of(key, selection)])).await?;

        let is_log = collection.numbers().is_some();
        let decoded = if is_log { None } else { self.decode(state).ok() };
        let key_of = |raw_key: &[u8]| {
            if is_log {
                return encode(&entry_number(raw_key)?).ok().map(Blob::from);
            }
            let decoded = decoded.as_ref()?;
            let keys = decoded.codec_of(collection)?.keys?;
            decoded.run(|| keys.to_value(raw_key)).ok()
        };
        let entry = |(row, value)| {
            let raw_key = rows.key(&row);
            StoredEntry {
                key: key_of(raw_key),
                raw_key: raw_key.into(),
                value: self.shown_value(value),
            }
        };
        let mut entries = Vec::from_iter(pages.into_iter().flat_map(|page| page.rows).map(entry));
        if is_reversed {
            entries.reverse();
        }
        Ok(entries)
    }

    /// Finds the entities that have messages or jobs, in one round trip. It reads no other entity.
    #[doc(hidden)]
    pub async fn backlog(&self, pending: BacklogQueue) -> Result<Backlog> {
        let shards = self.shards();
        let limit = BACKLOG_MAX / shards.len();
        let (role, queues) = match pending {
            BacklogQueue::Messages => (CallRole::Message, &[Queue::Messages][..]),
            BacklogQueue::Jobs => (CallRole::Job, &[Queue::Jobs, Queue::Watched][..]),
        };
        let queries = Vec::from_iter(
            shards.iter().flat_map(|shard| queues.iter().map(|queue| queue.query(shard, limit))),
        );
        let pages = self.limited(self.store()?.due(&queries)).await?;
        let is_complete = pages.iter().all(|page| page.len() < limit);
        let mut counts = Map::<Name, usize>::new();
        let rows = pages.iter().flatten().filter(|found| CallRole::of(&found.row) == Some(role));
        for key in rows.flat_map(|row| Name::new(row.key.bytes().clone())) {
            *counts.get_or_default(key) += 1;
        }
        let mut entities = Vec::from_iter(counts);
        entities.order_by_key(|(_, count)| Reverse(*count));
        Ok(Backlog { entities, is_complete })
    }

    pub(super) fn decode(&self, state: &StoredState) -> std::result::Result<Decoded, String> {
        let kind = self.code().map_err(|error| error.to_string())?;
        Decoded::new(&self.node, &kind, state.generation(), Some(state.packed()))
    }

    pub(super) fn read_of(&self, name: &Name, rows: Selection) -> Read {
        let key = Key::new(name.as_bytes());
        Read { shard: self.shard_of(&key), key, rows }
    }
}
