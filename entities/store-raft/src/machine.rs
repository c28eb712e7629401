//! The state machine of Raft: epochs and rows.
//!
//! A command is already durable once it is in the log, so changed rows can stay in the memtable
//! until the next checkpoint. A restart replays the log from that checkpoint.
//!
//! Followers apply each command at once, because deferring that would gain at most 3 % of the write
//! rate. A batch of reads runs on one thread, because splitting it among four is slower, at least
//! while the rows are cached.

mod compaction;
mod state;
mod trees;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{RaftSnapshotBuilder, SnapshotMeta};
use ordu::internal::store::{Commit, Fence, Page, Read, RowId};
use ordu::store::StoreError;

use crate::disk::{Directory, Disk, Worker};
use crate::locks::lock;
use crate::machine::compaction::Sizes;
use crate::machine::state::{Checkpoint, State};
use crate::machine::trees::{CHECKPOINT_BYTES, Trees};
use crate::protocol::{Command, Entry, Head, LogId, Membership, Query, Response, Rows, Types};
use crate::rows::{Pages, RowsSnapshot, cursor};

/// Once a response reaches this size, no more pages are added.
const ANSWER_BYTES: usize = 512 << 10;

#[derive(Clone)]
pub(crate) struct StateMachine {
    disk: Disk,
    shared: Arc<Shared>,
}

struct Shared {
    /// No thread holds this lock while it waits for the disk.
    state: Mutex<State>,
    /// Only the threads of the disk take this lock.
    trees: Mutex<Trees>,
    sizes: Mutex<Sizes>,
    /// Each [`Export`] holds a clone.
    exports: Arc<()>,
}

/// What openraft sends to a replica that is far behind.
///
/// A snapshot holds no rows, because openraft keeps requesting new ones while that replica is
/// unreachable. The transfer starts an [`Export`] only once the replica responds, so it may send a
/// later state.
pub(crate) struct Snapshot {
    head: Head,
    /// `None` if the rows are staged.
    source: Option<StateMachine>,
}

/// A point-in-time view of the store. Its files stay on disk while it exists.
pub(crate) struct Export {
    head: Head,
    disk: Disk,
    pages: Arc<Mutex<Option<Pages>>>,
    token: Arc<()>,
}

impl StateMachine {
    pub(crate) async fn open(disk: Disk) -> Result<Self, StoreError> {
        let open = |directory: &Directory| {
            let (trees, head) = Trees::open(directory)?;
            Ok(Shared {
                state: Mutex::new(State::new(head, Arc::clone(trees.current()))),
                sizes: Mutex::new(Sizes::measure(directory, &**trees.current())),
                trees: Mutex::new(trees),
                exports: Arc::default(),
            })
        };
        let shared = Arc::new(disk.run(Worker::Write, open).await?);
        Ok(Self { disk, shared })
    }

    pub(crate) fn with_head<T>(&self, read: impl FnOnce(&Head) -> T) -> T {
        read(lock(&self.shared.state).head())
    }

    pub(crate) fn needs_checkpoint(&self) -> bool {
        CHECKPOINT_BYTES <= lock(&self.shared.state).unsaved_bytes()
    }

    /// Applies a command directly, bypassing the log. It is durable when this returns.
    pub(crate) async fn execute(&self, command: Command) -> Result<Response, StoreError> {
        let answer = lock(&self.shared.state).execute(command);
        self.checkpoint().await.map(|()| answer)
    }

    /// The head is durable when this returns.
    pub(crate) async fn replace_head(&self, head: Head) -> Result<(), StoreError> {
        lock(&self.shared.state).replace_head(head);
        self.checkpoint().await
    }

    /// Waits for the disk only if the checkpoints have fallen behind.
    pub(crate) async fn apply_entry(&self, entry: Entry) -> Result<Response, StoreError> {
        let is_due;
        let answer = {
            let mut state = lock(&self.shared.state);
            let was_blank = state.head().manifest.is_none();
            let answer = state.apply(entry);
            // Checkpoint a new manifest at once, because a restart checks it before replaying the
            // log.
            let is_prepared = was_blank && state.head().manifest.is_some();
            is_due = is_prepared || 2 * CHECKPOINT_BYTES <= state.unsaved_bytes();
            answer
        };
        if is_due {
            self.checkpoint().await?;
        }
        Ok(answer)
    }

    /// Returns whether each commit passes its shard's fence in the applied state.
    pub(crate) fn check(&self, commits: &[Commit]) -> Vec<bool> {
        self.with_head(|head| {
            let is_current = |commit: &Commit| {
                head.shards.get(&commit.shard).is_some_and(|fence| fence.accepts(commit))
            };
            commits.iter().map(is_current).collect()
        })
    }

    /// Reads what has been applied so far.
    pub(crate) async fn query(&self, query: Query) -> Result<Response, StoreError> {
        match query {
            Query::Check(checks) => Ok(Response::Accepted(self.check(&checks))),
            Query::Pages(reads) => {
                let shared = Arc::clone(&self.shared);
                let find = move |_: &Directory| {
                    let fences = |head: &Head| {
                        let fence =
                            |read: &Read| head.shards.get(&read.shard).copied().unwrap_or_default();
                        Vec::from_iter(reads.iter().map(fence))
                    };
                    shared.read(fences, |fences, rows| read_pages(rows, &reads, fences))
                };
                self.disk.run(Worker::Read, find).await.map(Response::Pages)
            }
            Query::Due(queries) => {
                self.read(move |rows| rows.due(&queries)).await.map(Response::Due)
            }
            Query::Scan { kind, after, limit } => {
                let find = move |rows: &RowsSnapshot| rows.scan(&kind, after.as_ref(), limit);
                self.read(find).await.map(Response::Keys)
            }
            Query::Kinds => {
                let kinds = self.with_head(|head| {
                    BTreeSet::from_iter(head.shards.keys().map(|shard| shard.kind().to_owned()))
                });
                Ok(Response::Kinds(kinds.into_iter().collect()))
            }
            Query::Export { after, limit } => {
                self.read(move |rows| rows.export(after.as_ref(), limit)).await.map(Response::Rows)
            }
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        find: impl FnOnce(&RowsSnapshot) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.shared);
        let run = move |_: &Directory| shared.read(|_| (), |(), rows| find(rows));
        self.disk.run(Worker::Read, run).await
    }

    /// Returns all that has been applied.
    pub(crate) async fn export(&self) -> Result<Export, StoreError> {
        self.checkpoint().await?;
        self.write(|machine, trees, _| {
            let token = Arc::clone(&machine.shared.exports);
            let pages = Arc::new(Mutex::new(Some(Pages::new(Arc::clone(trees.current())))));
            let head = lock(&machine.shared.state).saved_head().clone();
            Ok(Export { head, disk: machine.disk.clone(), pages, token })
        })
        .await
    }

    /// Returns whether a backup or a snapshot may keep old files on the disk.
    fn has_exports(&self) -> bool {
        1 < Arc::strong_count(&self.shared.exports)
    }

    fn last_checkpoint(&self) -> Snapshot {
        Snapshot { head: lock(&self.shared.state).saved_head().clone(), source: Some(self.clone()) }
    }

    /// Runs `job` as the only writer of the trees.
    async fn write<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Self, &mut Trees, &Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let machine = self.clone();
        let run =
            move |directory: &Directory| job(&machine, &mut lock(&machine.shared.trees), directory);
        self.disk.run(Worker::Write, run).await
    }

    /// Makes all that has been applied durable.
    async fn checkpoint(&self) -> Result<(), StoreError> {
        self.wait_for_compactions().await?;
        self.write(|machine, trees, _| {
            let begun = lock(&machine.shared.state).begin_checkpoint();
            if let Some(Checkpoint { head, changes, earlier_readers }) = begun {
                drop(earlier_readers.write());
                trees.save(&head, &changes)?;
                lock(&machine.shared.state).end_checkpoint(head);
                machine.measure_tree();
                machine.compact_in_background(trees.current());
            }
            Ok(())
        })
        .await
    }

    /// Stores a page of a snapshot. The first page discards those of earlier attempts.
    pub(crate) async fn stage(
        &self,
        is_first: bool,
        shards: u32,
        rows: Rows,
    ) -> Result<(), StoreError> {
        self.write(move |machine, trees, directory| {
            if is_first {
                trees.begin_staging(directory)?;
            }
            if let Some(written) = trees.stage(shards, rows)? {
                machine.compact_in_background(written);
            }
            Ok(())
        })
        .await
    }

    pub(crate) async fn discard_staged(&self) -> Result<(), StoreError> {
        self.write(|_, trees, _| {
            trees.discard_staged();
            Ok(())
        })
        .await
    }

    /// Replaces the whole state by `head` and the staged pages.
    pub(crate) async fn install(&self, head: Head) -> Result<(), StoreError> {
        self.write(move |machine, trees, directory| {
            trees.install(directory, &head)?;
            let state = State::new(head, Arc::clone(trees.current()));
            let previous = std::mem::replace(&mut *lock(&machine.shared.state), state);
            drop(previous);
            let sizes = Sizes::measure(directory, &**trees.current());
            *lock(&machine.shared.sizes) = sizes;
            Ok(())
        })
        .await
    }
}

impl Shared {
    /// Reads the head and the rows of one moment. Only `inspect` runs under the lock of the state.
    fn read<H, T>(
        &self,
        inspect: impl FnOnce(&Head) -> H,
        find: impl FnOnce(H, &RowsSnapshot) -> io::Result<T>,
    ) -> io::Result<T> {
        let state = lock(&self.state);
        let readers = Arc::clone(state.readers());
        let _reading = readers.read();
        let inspected = inspect(state.head());
        let rows = state.rows().clone();
        drop(state);

        let found = find(inspected, &rows)?;
        lock(&self.state).end_read(&rows);
        Ok(found)
    }
}

/// Returns one page for each read, but stops early once the pages reach [`ANSWER_BYTES`].
fn read_pages(
    snapshot: &RowsSnapshot,
    reads: &[Read],
    fences: Vec<Fence>,
) -> io::Result<Vec<Page>> {
    let mut pages = Vec::new();
    let mut sum = 0;
    for (read, fence) in reads.iter().zip(fences) {
        let rows = snapshot.select(read)?;
        sum += rows.iter().map(|(row, bytes)| 8 + row.len() + bytes.len()).sum::<usize>();
        pages.push(Page { epoch: fence.epoch(), last: fence.last(), rows });
        if ANSWER_BYTES <= sum {
            break;
        }
    }
    Ok(pages)
}

impl Snapshot {
    pub(crate) fn staged(head: Head) -> Self {
        Self { head, source: None }
    }

    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    pub(crate) async fn export(&self) -> Result<Export, StoreError> {
        self.source.as_ref().expect("only `install` gets a staged snapshot").export().await
    }

    pub(crate) fn with_meta(self) -> SnapshotOf<Types, Self> {
        let meta = SnapshotMeta {
            last_log_id: self.head.applied,
            last_membership: self.head.membership.clone(),
        };
        openraft::Snapshot { meta, snapshot: self }
    }
}

impl Export {
    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    /// Returns the next page, or the last one again.
    pub(crate) async fn page(&self, after: Option<RowId>) -> Result<Rows, StoreError> {
        let pages = Arc::clone(&self.pages);
        let read =
            move |_: &Directory| lock(&pages).as_mut().map_or(Ok(None), |pages| pages.after(after));
        let page = self.disk.run(Worker::Read, read).await?;
        page.ok_or_else(|| StoreError::new("a late request has interrupted the copy; try again"))
    }
}

impl Drop for Export {
    /// Releases the cursor on a disk thread. The last user of a compacted file deletes it, and that
    /// must not block an async task.
    fn drop(&mut self) {
        let pages = Arc::clone(&self.pages);
        let token = Arc::clone(&self.token);
        self.disk.submit(Worker::Write, move |_| {
            *lock(&pages) = None;
            drop(token);
            Ok(())
        });
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok(self.with_head(|head| (head.applied, head.membership.clone())))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let answer = self.apply_entry(entry).await.map_err(io::Error::other)?;
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        snapshot: Snapshot,
    ) -> io::Result<()> {
        if snapshot.source.is_none() {
            return self.install(snapshot.head).await.map_err(io::Error::other);
        }
        let export = snapshot.export().await.map_err(io::Error::other)?;
        let mut after = None;
        loop {
            let is_first = after.is_none();
            let rows = export.page(after).await.map_err(io::Error::other)?;
            after = cursor(&rows);
            self.stage(is_first, export.head.shard_count(), rows)
                .await
                .map_err(io::Error::other)?;
            if after.is_none() {
                return self.install(export.head.clone()).await.map_err(io::Error::other);
            }
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Snapshot>>> {
        let snapshot = self.last_checkpoint().with_meta();
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Snapshot>> {
        self.checkpoint().await.map_err(io::Error::other)?;
        Ok(self.last_checkpoint().with_meta())
    }
}
