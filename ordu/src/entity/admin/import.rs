//! Creates an entity with its rows, in as many turns as that takes.

use std::{fmt, mem};

use ordu_core::internal::{Set, Sort as _};
use ordu_core::{Blob, Name};
use ordu_shards::{EntityGeneration, STORED_BYTES_MAX, Timer};

use crate::encoding::decode_own;
use crate::entity::admin::error::EntityAdminError;
use crate::entity::admin::stored::StoredTimer;
use crate::entity::admin::{EntityAdmin, Result};
use crate::entity::collections::entry_number;
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::execution::decoded::Decoded;
use crate::entity::execution::edit::{Edit, ImportStep, ImportedEntry, Verdict, pack};
use crate::entity::history::entry::Entry;
use crate::entity::redaction::marker::has_placeholder;

const INCOMPLETE: &str = "its secrets are redacted; export it again with an `Operator` token";

/// A step leaves from this size on. With the largest entry beyond it, it fits into a message.
const STEP_BYTES: usize = 256 << 10;

/// What an entry costs beside its key and its value.
const ENTRY_BYTES: usize = 64;

/// The key of an imported entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum EntryKey {
    /// See [`StoredEntry::key`](super::StoredEntry::key).
    Value(Blob),
    /// See [`StoredEntry::raw_key`](super::StoredEntry::raw_key).
    Raw(Blob),
}

/// The creation of one entity, from [`EntityAdmin::import`].
///
/// No call ever sees a part of its data. Up to 256 KiB take a single turn. A larger entity takes
/// several, and refuses its calls from the first to the last. If that is interrupted, the entity
/// keeps refusing until you retry the import, or delete the entity.
///
/// # Cancel safety
///
/// [`add`](Self::add) and [`finish`](Self::finish) own the import, so dropping their future
/// interrupts it. Begin a new import of the same entity. Its `finish` returns `false` if the
/// earlier one had completed after all.
#[must_use = "the entity does not serve before `finish`"]
pub struct EntityImport {
    admin: EntityAdmin,
    key: Name,
    version: u32,
    state: Blob,
    timers: Vec<Timer>,
    decoded: Decoded,
    collections: Vec<Filling>,
    step: ImportStep,
    step_bytes: usize,
    has_begun: bool,
    exists: bool,
}

/// A collection that gets its entries.
struct Filling {
    collection: StoredCollection,
    entries: u64,
    last_key: Option<Blob>,
}

impl EntityImport {
    pub(super) fn new(
        admin: &EntityAdmin,
        key: Name,
        version: Option<u32>,
        state: Blob,
        timers: Vec<StoredTimer>,
    ) -> Result<Self> {
        let invalid = |reason| EntityAdminError::invalid("state", reason);
        let kind = admin.code()?;
        if STORED_BYTES_MAX < state.len() {
            return Err(invalid(format!("it has more than {STORED_BYTES_MAX} bytes")));
        }
        if has_placeholder(&state) || timers.iter().any(|own| has_placeholder(&own.call.arguments))
        {
            return Err(invalid(INCOMPLETE.into()));
        }
        let version = version.unwrap_or(kind.version());
        let packed = pack(&admin.kind, version, state.clone());
        let decoded = Decoded::new(&admin.node, &kind, EntityGeneration::default(), Some(&packed));
        let decoded = decoded.map_err(invalid)?;
        let mut collections = collections_in(&state);
        collections.retain(|collection| collection.id() != 0 || collection.entries() != 0);
        let mut ids = Set::from_iter([0]);
        if let Some(second) = collections.iter().find(|collection| !ids.insert(collection.id())) {
            return Err(invalid(format!("{} needs an id of its own in `$rows`", second.path())));
        }
        let timers = Vec::from_iter(timers.into_iter().map(|timer| timer.into_timer(&admin.kind)));
        for timer in &timers {
            let invalid =
                |reason| EntityAdminError::invalid("timer", format!("{}: {reason}", timer.name));
            kind.check_timer(&admin.node, timer).map_err(invalid)?;
        }
        let mut step = ImportStep { is_first: true, ..ImportStep::default() };
        admin.node.runtime().fill_random(&mut step.token);
        let filling = |collection| Filling { collection, entries: 0, last_key: None };
        Ok(Self {
            admin: admin.clone(),
            key,
            version,
            state,
            timers,
            decoded,
            collections: collections.into_iter().map(filling).collect(),
            step,
            step_bytes: 0,
            has_begun: false,
            exists: false,
        })
    }

    /// Returns whether the entity refuses its calls already, because it has a part of its rows.
    pub fn has_begun(&self) -> bool {
        self.has_begun && !self.exists
    }

    /// Adds an entry to the map or the log at [`path`](StoredCollection::path). The keys of each
    /// must rise. The entries of the [history](StoredCollection::HISTORY) are numbered anew.
    ///
    /// # Errors
    ///
    /// Fails if the entry does not fit its collection, or if a turn fails. That ends the import.
    pub async fn add(mut self, path: &str, key: EntryKey, value: Blob) -> Result<Self> {
        let invalid = |reason| EntityAdminError::invalid("entry", format!("{path}: {reason}"));
        if path == StoredCollection::HISTORY {
            decode_own::<Entry>(&value).map_err(|error| invalid(error.to_string()))?;
            if STEP_BYTES < value.len() {
                return Err(invalid("no entry of a history is that large".into()));
            }
            self.step_bytes += ENTRY_BYTES + value.len();
            self.step.history.push(value);
        } else if has_placeholder(&value) {
            return Err(invalid(INCOMPLETE.into()));
        } else {
            let filling = self.collections.iter_mut().find(|found| found.collection.path() == path);
            let filling =
                filling.ok_or_else(|| invalid("the state has no entries there".to_owned()))?;
            let entry = filling.add(&self.decoded, key, value).map_err(invalid)?;
            self.step_bytes += ENTRY_BYTES + entry.key.len() + entry.value.len();
            self.step.entries.push(entry);
        }
        if STEP_BYTES <= self.step_bytes {
            self.end_step().await?;
        }
        Ok(self)
    }

    /// Lets the entity serve. Returns `false` if it exists already, and so stays as it was.
    ///
    /// # Errors
    ///
    /// Fails unless each map and log has got as many entries as the state says, or if a turn fails.
    pub async fn finish(mut self) -> Result<bool> {
        for Filling { collection, entries, .. } in &self.collections {
            let expected = collection.entries();
            if *entries != expected {
                let reason = format!("{} has got {entries} of {expected}", collection.path());
                return Err(EntityAdminError::invalid("entries", reason));
            }
        }
        // A timer that falls due before the last step fails, and is retried.
        for timer in mem::take(&mut self.timers) {
            let bytes = 2 * ENTRY_BYTES + timer.name.len() + timer.call.message.len();
            if STEP_BYTES <= self.step_bytes + bytes {
                self.end_step().await?;
            }
            self.step_bytes += bytes;
            self.step.timers.push(timer);
        }
        let state = self.state.clone();
        let mut parts = state.chunks(STEP_BYTES).peekable();
        while let Some(part) = parts.next() {
            self.step.state_part = part.into();
            if parts.peek().is_none() {
                self.step.end = Some(self.version);
            }
            self.end_step().await?;
        }
        Ok(!self.exists)
    }

    async fn end_step(&mut self) -> Result<()> {
        let next = ImportStep { token: self.step.token, ..ImportStep::default() };
        let mut step = mem::replace(&mut self.step, next);
        self.step_bytes = 0;
        if self.exists {
            return Ok(());
        }
        step.entries.order_by_key(|entry| entry.collection);
        let edit = Edit::Import(step);
        let mut verdict = self.admin.edit(self.key.clone(), &edit).await?;
        if verdict == Verdict::Cleared {
            verdict = self.admin.edit(self.key.clone(), &edit).await?;
        }
        self.has_begun = true;
        self.exists = verdict == Verdict::Needless;
        if verdict == Verdict::Cleared { Err(EntityAdminError::Stale) } else { Ok(()) }
    }
}

impl Filling {
    fn add(
        &mut self,
        decoded: &Decoded,
        key: EntryKey,
        value: Blob,
    ) -> std::result::Result<ImportedEntry, String> {
        if STORED_BYTES_MAX < value.len() {
            return Err(format!("its value has more than {STORED_BYTES_MAX} bytes"));
        }
        if let Some(codec) = decoded.codec_of(&self.collection) {
            decoded.run(|| (codec.read)(&value))?;
        }
        let key = self.raw_key(decoded, key)?;
        if self.last_key.replace(key.clone()).is_some_and(|last| key <= last) {
            return Err("the keys must rise".into());
        }
        self.entries += 1;
        Ok(ImportedEntry { collection: self.collection.id(), key, value })
    }

    fn raw_key(&self, decoded: &Decoded, key: EntryKey) -> std::result::Result<Blob, String> {
        if let Some(numbers) = self.collection.numbers() {
            let number = match key {
                EntryKey::Value(number) => decode_own::<u64>(&number).ok(),
                EntryKey::Raw(raw) => entry_number(&raw),
            };
            let number = number.filter(|number| numbers.contains(number));
            let number =
                number.ok_or_else(|| format!("the key must be a number in {numbers:?}"))?;
            return Ok(number.to_be_bytes().into());
        }
        match (key, decoded.codec_of(&self.collection).and_then(|codec| codec.keys)) {
            (EntryKey::Value(key), Some(keys)) => decoded.run(|| keys.to_raw(&key)),
            (EntryKey::Value(_), None) => Err("this release does not know the map".into()),
            (EntryKey::Raw(raw), Some(keys)) => keys.check_raw(&raw).and(Ok(raw)),
            (EntryKey::Raw(raw), None) => Ok(raw),
        }
    }
}

impl fmt::Debug for EntityImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntityImport").field("key", &self.key).finish_non_exhaustive()
    }
}
