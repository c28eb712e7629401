//! Connects the collections in a state with the turn that runs.
//!
//! A collection is a plain field, and serde offers no way to pass it a context, so a thread-local
//! holds the [`TurnRows`] of the turn that is being polled. A collection buffers its writes until
//! the turn ends. The turn then encodes the state once more, and each collection that it meets
//! hands them over.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;

use ordu_core::Blob;
use ordu_core::internal::{Map, Random, Set};
use ordu_core::transport::BoxFuture;
use ordu_shards::store::Selection;
use ordu_shards::{Collection, EntityGeneration, Feed, RollbackCause, RowChanges, Rows};

use crate::entity::collections::id::{CollectionId, ids_in};
use crate::entity::collections::listing::Listing;
use crate::entity::redaction::fields::FieldMarks;
use crate::node::Node;
use crate::telemetry::observer::TurnSeed;
use crate::util::locks::lock;

/// The size of a turn's cache of point reads.
const CACHE_BYTES_MAX: usize = 1 << 20;
const CACHE_ENTRY_BYTES: usize = 64;

thread_local! {
    static CURRENT: RefCell<Option<Arc<TurnRows>>> = const { RefCell::new(None) };
}

/// Has the rows of an entity, as its earlier turns have left them.
pub(crate) trait RowSource: Send + Sync {
    fn node(&self) -> &Node;

    /// Returns the redacted fields of the kind; `None` if errors may quote them, as in a test.
    fn field_marks(&self) -> Option<&FieldMarks>;

    /// Never completes if the turn has ended.
    fn read(self: Arc<Self>, rows: Selection) -> BoxFuture<Rows>;
}

/// The collections of an entity during one turn.
pub(crate) struct TurnRows {
    source: Arc<dyn RowSource>,
    generation: EntityGeneration,
    epoch: u64,
    /// The encoded state before the turn, and the collections in it.
    stored_state: Option<Blob>,
    stored: OnceLock<Set<CollectionId>>,
    /// Why the turn must be rolled back.
    failure: OnceLock<RollbackCause>,
    progress: Mutex<Progress>,
}

struct Progress {
    purpose: Purpose,
    ids: Random,
    created: Set<CollectionId>,
    /// The collections that were found while encoding the state.
    met: Met,
    collected: Set<CollectionId>,
    changes: RowChanges,
    cache: Map<Blob, Option<Blob>>,
    cache_bytes: usize,
    reply: ReplyKind,
    listings: Vec<Listing>,
    /// The entries that the turn has appended to each log; `None` if no feed needs them.
    appended: Option<Map<CollectionId, Vec<Blob>>>,
}

/// Why a value is being encoded or decoded.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Purpose {
    /// User code is serializing the collection, or it is part of an argument, a reply or an entry.
    /// That is refused, because its rows would stay behind.
    Code,
    State,
    /// The turn ends, and takes the writes of each collection.
    Collect,
    /// Each collection tells where its stored entries lie.
    List,
    /// A simulation decodes a state, with all entries of its collections.
    Copy,
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Met {
    Nothing,
    Collection,
    Changes,
}

/// What the caller of the turn gets with the value that its method returns.
#[derive(Default)]
pub(crate) enum ReplyKind {
    #[default]
    Plain,
    Feed(Feed),
    /// The caller opens a feed at this end of the log.
    OpenFeed(Blob),
}

impl TurnRows {
    pub(crate) fn new(
        source: Arc<dyn RowSource>,
        generation: EntityGeneration,
        seed: TurnSeed,
        stored_state: Option<Blob>,
    ) -> Arc<Self> {
        let progress = Progress {
            purpose: Purpose::Code,
            ids: Random::new(seed.ids),
            created: Set::new(),
            met: Met::Nothing,
            collected: Set::new(),
            changes: RowChanges::default(),
            cache: Map::new(),
            cache_bytes: 0,
            reply: ReplyKind::Plain,
            listings: Vec::new(),
            appended: None,
        };
        Arc::new(Self {
            source,
            generation,
            epoch: seed.epoch,
            stored_state,
            stored: OnceLock::new(),
            failure: OnceLock::new(),
            progress: Mutex::new(progress),
        })
    }

    /// Awaits all work of the turn. Stops as soon as a collection has failed.
    pub(crate) fn run<F: Future + ?Sized>(
        self: Arc<Self>,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Result<F::Output, RollbackCause>> {
        poll_fn(move |context| match self.enter(|| work.as_mut().poll(context)) {
            Ok(poll) => poll.map(Ok),
            Err(cause) => Poll::Ready(Err(cause)),
        })
    }

    /// Like [`run`](Self::run), for work that does not wait.
    pub(crate) fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> Result<T, RollbackCause> {
        struct Restore(Option<Arc<TurnRows>>);

        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }

        let _restore = Restore(CURRENT.replace(Some(Arc::clone(self))));
        let output = work();
        self.failure.get().cloned().map_or(Ok(output), Err)
    }

    /// Lets `code` encode or decode for this `purpose`.
    pub(crate) fn with<T>(&self, purpose: Purpose, code: impl FnOnce() -> T) -> T {
        let outer = mem::replace(&mut lock(&self.progress).purpose, purpose);
        let result = code();
        lock(&self.progress).purpose = outer;
        result
    }

    /// Returns whether an error must not quote the content of the top-level `field`.
    pub(crate) fn hides(&self, field: &str) -> bool {
        self.source.field_marks().is_some_and(|marks| marks.hides(field))
    }

    /// Returns whether an encoded state had a collection with changes.
    pub(crate) fn has_met_changes(&self) -> bool {
        let progress = lock(&self.progress);
        progress.met == Met::Changes
            || progress.met == Met::Collection && !progress.created.is_empty()
    }

    /// Ends a turn that can write. `encode` visits the state, and `pack` returns what the store
    /// keeps of it.
    ///
    /// `pack` also encodes and decodes copies for its checks, so it cannot collect the writes. It
    /// shows whether the state has a collection, and only then does `encode` run.
    pub(crate) fn finish(
        &self,
        encode: impl FnOnce() -> Result<(), RollbackCause>,
        mut pack: impl FnMut() -> Result<Blob, RollbackCause>,
    ) -> Result<(Blob, RowChanges), RollbackCause> {
        let mut state = self.with(Purpose::State, &mut pack)?;
        let created = lock(&self.progress).created.len();
        if lock(&self.progress).met != Met::Nothing {
            self.with(Purpose::Collect, encode)?;
        }
        // A collection that was filled outside the turn has got its id only now.
        if created < lock(&self.progress).created.len() {
            state = self.with(Purpose::State, pack)?;
        }
        let collected = mem::take(&mut lock(&self.progress).collected);
        if collected.is_empty() && self.stored().is_empty() {
            return Ok((state, RowChanges::default()));
        }
        // These also include the collections in fields that only another release knows.
        let kept = ids_in(&state);
        if collected.iter().any(|id| !kept.contains(id)) {
            let reason = "the state: it hides a map or a log in an encoding of its own".into();
            return Err(RollbackCause::Unencodable { reason });
        }
        let mut changes = mem::take(&mut lock(&self.progress).changes);
        let dropped = self.stored().iter().filter(|id| !kept.contains(id));
        changes.garbage.extend(dropped.map(|id| self.generation.collection(id.get()).rows()));
        Ok((state, changes))
    }

    /// Returns the stored entries of the collections that `encode` visits.
    pub(crate) fn list(
        &self,
        encode: impl FnOnce() -> Result<(), RollbackCause>,
    ) -> Result<Vec<Listing>, RollbackCause> {
        self.with(Purpose::List, encode)?;
        Ok(mem::take(&mut lock(&self.progress).listings))
    }

    pub(super) fn add_listing(&self, listing: Listing) {
        lock(&self.progress).listings.push(listing);
    }

    /// Replaces the bytes of a stored entry. The code of the user must not run in this turn.
    pub(crate) fn overwrite(&self, row: Blob, value: Blob) {
        lock(&self.progress).changes.writes.push((row, Some(value)));
    }

    pub(crate) fn stored_state(&self) -> Option<&Blob> {
        self.stored_state.as_ref()
    }

    /// Makes the turn remember what it appends. Its writes don't tell that, because a truncation
    /// removes them again.
    pub(crate) fn keep_appends(&self) {
        lock(&self.progress).appended = Some(Map::new());
    }

    pub(super) fn note_append(&self, log: CollectionId, entry: Blob) {
        if let Some(appended) = &mut lock(&self.progress).appended {
            appended.get_or_default(log).push(entry);
        }
    }

    pub(super) fn appended(&self, log: CollectionId) -> Vec<Blob> {
        let appended = &lock(&self.progress).appended;
        appended.as_ref().and_then(|all| all.get(&log)).cloned().unwrap_or_default()
    }

    pub(crate) fn take_reply(&self) -> ReplyKind {
        mem::take(&mut lock(&self.progress).reply)
    }

    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub(crate) fn node(&self) -> &Node {
        self.source.node()
    }

    pub(super) fn purpose(&self) -> Purpose {
        lock(&self.progress).purpose
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(super) fn set_reply(&self, reply: ReplyKind) {
        lock(&self.progress).reply = reply;
    }

    pub(super) fn meet(&self, has_changes: bool) {
        let met = &mut lock(&self.progress).met;
        *met = (*met).max(if has_changes { Met::Changes } else { Met::Collection });
    }

    pub(super) fn new_id(&self) -> CollectionId {
        let mut progress = lock(&self.progress);
        let id = CollectionId::new(progress.ids.draw().max(1));
        progress.created.insert(id);
        id
    }

    /// Returns the rows of `id`. Fails if they belong to another entity, or have been dropped.
    pub(super) fn collection(&self, id: CollectionId) -> Result<Collection, RollbackCause> {
        if self.stored().contains(&id) || lock(&self.progress).created.contains(&id) {
            return Ok(self.generation.collection(id.get()));
        }
        let reason = "it uses a map or a log that its stored state does not have".into();
        Err(RollbackCause::Failed { reason })
    }

    /// Takes the changes of the collection `id`. Returns `false` if it has done that already.
    pub(super) fn collect(&self, id: CollectionId, changes: RowChanges) -> bool {
        let mut progress = lock(&self.progress);
        progress.changes.writes.extend(changes.writes);
        progress.changes.garbage.extend(changes.garbage);
        progress.collected.insert(id)
    }

    pub(crate) async fn read(&self, rows: Selection) -> Rows {
        Arc::clone(&self.source).read(rows).await
    }

    /// A change of an entry often follows its read, and then needs no second one.
    pub(super) async fn read_one(&self, row: Blob) -> Option<Blob> {
        if let Some(known) = lock(&self.progress).cache.get(&row) {
            return known.clone();
        }
        let found = self.read(Selection::One(row.clone())).await.found.pop();
        let bytes = found.map(|(_, bytes)| bytes);
        let size = CACHE_ENTRY_BYTES + row.len() + bytes.as_ref().map_or(0, |bytes| bytes.len());
        let mut progress = lock(&self.progress);
        if CACHE_BYTES_MAX < progress.cache_bytes + size {
            progress.cache.clear();
            progress.cache_bytes = 0;
        }
        progress.cache_bytes += size;
        progress.cache.insert(row, bytes.clone());
        bytes
    }

    fn stored(&self) -> &Set<CollectionId> {
        self.stored.get_or_init(|| self.stored_state.as_deref().map(ids_in).unwrap_or_default())
    }
}

/// Rolls back the turn that this thread is polling, as soon as its code returns or yields.
///
/// # Panics
///
/// Panics outside a turn.
pub(super) fn fail(cause: RollbackCause) {
    match TurnRows::current() {
        Some(rows) => drop(rows.failure.set(cause)),
        None => panic!("a map or a log has failed outside a turn: {cause}"),
    }
}

/// Returns the result of `work`. After an error, the code of the turn does not continue.
pub(crate) async fn or_discard<T>(work: impl Future<Output = Result<T, RollbackCause>>) -> T {
    match work.await {
        Ok(output) => output,
        Err(cause) => {
            fail(cause);
            std::future::pending().await
        }
    }
}
