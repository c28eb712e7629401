//! Creates or overwrites an entity with its rows, in as many turns as that takes.

use std::{fmt, mem};

use ordu_core::internal::{Set, Sort as _};
use ordu_core::{Blob, Name};
use ordu_shards::{EntityGeneration, STORED_BYTES_MAX, Timer};

use crate::encoding::decode_own;
use crate::encoding::parts::check;
use crate::entity::admin::error::EntityAdminError;
use crate::entity::admin::stored::StoredTimer;
use crate::entity::admin::{EntityAdmin, Result};
use crate::entity::collections::entry_number;
use crate::entity::collections::relocation::Relocation;
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::execution::decoded::Decoded;
use crate::entity::execution::edit::{Edit, ImportStep, ImportedEntry, Verdict, pack};

/// A step leaves from this size on. With the largest entry beyond it, it fits into a message.
const STEP_BYTES: usize = 256 << 10;

/// An overwrite holds back this many steps, about 64 MiB, until it has checked all entries. Its
/// first step drops the old data, which a truncated or invalid backup should not cost.
const HELD_STEPS_MAX: usize = 256;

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

/// The creation of one entity, from [`EntityAdmin::import`], or the replacement of its data, from
/// [`EntityAdmin::overwrite`].
///
/// No call ever sees a part of the new data, or a mix of old and new. Up to 256 KiB take a single
/// turn. A larger entity takes several, and refuses its calls from the first to the last. If that
/// is interrupted, the entity keeps refusing until you retry the operation, or delete the entity.
/// An overwrite of up to 64 MiB writes nothing before [`finish`](Self::finish) has checked it all.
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
    /// The steps that are complete, but not sent yet.
    held: Vec<ImportStep>,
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
            held: Vec::new(),
            has_begun: false,
            exists: false,
        })
    }

    pub(super) fn overwriting(
        admin: &EntityAdmin,
        key: Name,
        version: Option<u32>,
        state: &[u8],
    ) -> Result<Self> {
        check(state).map_err(|reason| EntityAdminError::invalid("state", reason))?;
        let checked = Self::new(admin, key, version, state.into(), Vec::new())?;
        // The owner checks this too, but only in the last step, when the old data is gone.
        let lossless = checked.decoded.check_lossless(&*admin.code()?);
        lossless.map_err(|reason| EntityAdminError::invalid("state", reason))?;
        let state = Relocation::new(checked.step.token).apply(state);
        let relocated = Self::new(admin, checked.key, version, state.into(), Vec::new())?;
        Ok(Self { step: ImportStep { overwrites: true, ..checked.step }, ..relocated })
    }

    /// Returns whether the entity refuses its calls already, because it has a part of its rows.
    pub fn has_begun(&self) -> bool {
        self.has_begun && !self.exists
    }

    /// Adds an entry to the map or the log at [`path`](StoredCollection::path). The keys of each
    /// must rise.
    ///
    /// # Errors
    ///
    /// Fails if the entry does not fit its collection, or if a turn fails. That ends the import.
    pub async fn add(mut self, path: &str, key: EntryKey, value: Blob) -> Result<Self> {
        let invalid = |reason| EntityAdminError::invalid("entry", format!("{path}: {reason}"));
        let filling = self.collections.iter_mut().find(|found| found.collection.path() == path);
        let filling =
            filling.ok_or_else(|| invalid("the state has no entries there".to_owned()))?;
        let entry = filling.add(&self.decoded, key, value).map_err(invalid)?;
        self.step_bytes += ENTRY_BYTES + entry.key.len() + entry.value.len();
        self.step.entries.push(entry);
        if STEP_BYTES <= self.step_bytes {
            self.end_step().await?;
        }
        Ok(self)
    }

    /// Lets the entity serve. Returns `false` if it was to be created but exists already, in which
    /// case it stays as it was.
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
        let ImportStep { token, overwrites, end, .. } = self.step;
        let next = ImportStep { token, overwrites, ..ImportStep::default() };
        self.held.push(mem::replace(&mut self.step, next));
        self.step_bytes = 0;
        if overwrites && end.is_none() && self.held.len() < HELD_STEPS_MAX {
            return Ok(());
        }
        for step in mem::take(&mut self.held) {
            match self.send(step).await {
                // `Stale` means that someone else has taken the entity over.
                Err(error) if overwrites && self.has_begun && error != EntityAdminError::Stale => {
                    return Err(EntityAdminError::Unfinished(error.to_string()));
                }
                result => result?,
            }
        }
        Ok(())
    }

    async fn send(&mut self, mut step: ImportStep) -> Result<()> {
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
