//! The state machine of Raft: epochs and rows.
//!
//! The log makes a command durable. So changed rows wait in memory for a checkpoint, and a restart
//! applies the rest of the log again.

mod state;
mod trees;

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{RaftSnapshotBuilder, SnapshotMeta};
use ordu::store::{Commit, Page, Read, RowId, StoreError};

use crate::disk::{Directory, Disk, Worker};
use crate::engine::Tree;
use crate::locks::lock;
use crate::machine::state::State;
use crate::machine::trees::{CHECKPOINT_BYTES, Trees};
use crate::protocol::{Answer, Command, Entry, Head, LogId, Membership, Query, Rows, Types};
use crate::rows::{Layers, cursor};

/// An answer takes no further page above this size.
const ANSWER_BYTES: usize = 512 << 10;

/// A sweep leaves this much room for the log and the checkpoints.
const SWEEP_MARGIN_BYTES: u64 = 128 << 20;

#[derive(Clone)]
pub(crate) struct Machine {
    disk: Disk,
    shared: Arc<Shared>,
}

struct Shared {
    /// No thread holds this lock while it waits for the disk.
    state: Mutex<State>,
    /// Only [`Worker::Write`] takes this lock.
    trees: Mutex<Trees>,
    /// A copy of [`Trees::deleted_bytes`], for tasks.
    deleted_bytes: Mutex<u64>,
    /// Whether the last sweep has found too little room.
    lacks_room: AtomicBool,
}

/// The store at one moment. Its files stay on the disk while it exists.
pub(crate) struct Snapshot {
    head: Head,
    /// `None` if the rows are staged.
    rows: Option<(Disk, Layers)>,
}

impl Machine {
    pub(crate) async fn open(disk: Disk) -> Result<Self, StoreError> {
        let open = |directory: &Directory| {
            let (trees, head) = Trees::open(directory)?;
            Ok(Shared {
                state: Mutex::new(State::new(head, trees.current().view())),
                deleted_bytes: Mutex::new(trees.deleted_bytes()),
                trees: Mutex::new(trees),
                lacks_room: AtomicBool::new(false),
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

    /// Returns whether the log may have got a deletion since the last call.
    pub(crate) fn take_deletion(&self) -> bool {
        lock(&self.shared.state).take_deletion()
    }

    /// Returns the size of the files of the rows.
    pub(crate) fn saved_bytes(&self) -> u64 {
        lock(&self.shared.state).rows().saved.bytes()
    }

    /// Returns how many of those bytes a sweep must erase.
    pub(crate) fn deleted_bytes(&self) -> u64 {
        *lock(&self.shared.deleted_bytes)
    }

    /// Returns whether deleted rows stay on the disk, because it has no room for a sweep.
    pub(crate) fn lacks_room(&self) -> bool {
        self.shared.lacks_room.load(Ordering::Relaxed)
    }

    /// Applies a command that no log contains. It is durable when this returns.
    pub(crate) async fn execute(&self, command: Command) -> Result<Answer, StoreError> {
        let answer = lock(&self.shared.state).execute(command);
        self.checkpoint().await.map(|()| answer)
    }

    /// The head is durable when this returns.
    pub(crate) async fn replace_head(&self, head: Head) -> Result<(), StoreError> {
        lock(&self.shared.state).replace_head(head);
        self.checkpoint().await
    }

    /// Waits for the disk only if the checkpoints have fallen behind.
    pub(crate) async fn apply_entry(&self, entry: Entry) -> Result<Answer, StoreError> {
        let is_due;
        let answer = {
            let mut state = lock(&self.shared.state);
            let was_blank = state.head().manifest.is_none();
            let answer = state.apply(entry);
            // The next start checks the manifest before it applies the log.
            let is_prepared = was_blank && state.head().manifest.is_some();
            is_due = is_prepared || 2 * CHECKPOINT_BYTES <= state.unsaved_bytes();
            answer
        };
        if is_due {
            self.checkpoint().await?;
        }
        Ok(answer)
    }

    /// Returns for each commit whether its shard accepts it, by what has been applied.
    pub(crate) fn check(&self, commits: &[Commit]) -> Vec<bool> {
        self.with_head(|head| {
            let is_current = |commit: &Commit| {
                head.shards.get(&commit.shard).is_some_and(|fence| fence.accepts(commit))
            };
            commits.iter().map(is_current).collect()
        })
    }

    /// Reads what has been applied so far.
    pub(crate) async fn query(&self, query: Query) -> Result<Answer, StoreError> {
        match query {
            Query::Check(checks) => Ok(Answer::Accepted(self.check(&checks))),
            Query::Pages(reads) => {
                let shared = Arc::clone(&self.shared);
                let find = move |_: &Directory| read_pages(&shared.state, &reads);
                self.disk.run(Worker::Read, find).await.map(Answer::Pages)
            }
            Query::Due(queries) => self.read(move |rows| rows.due(&queries)).await.map(Answer::Due),
            Query::Scan { kind, after, limit } => {
                let find = move |rows: &Layers| rows.scan(&kind, after.as_ref(), limit);
                self.read(find).await.map(Answer::Keys)
            }
            Query::Kinds => {
                let kinds = self.with_head(|head| {
                    BTreeSet::from_iter(head.shards.keys().map(|shard| shard.kind().to_owned()))
                });
                Ok(Answer::Kinds(kinds.into_iter().collect()))
            }
            Query::Export { after, limit } => {
                self.read(move |rows| rows.export(after.as_ref(), limit)).await.map(Answer::Rows)
            }
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        find: impl FnOnce(&Layers) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.shared);
        let run = move |_: &Directory| {
            let rows = lock(&shared.state).rows().clone();
            find(&rows)
        };
        self.disk.run(Worker::Read, run).await
    }

    /// Returns all that has been applied.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let state = lock(&self.shared.state);
        Snapshot {
            head: state.head().clone(),
            rows: Some((self.disk.clone(), state.rows().clone())),
        }
    }

    fn last_checkpoint(&self) -> Snapshot {
        let state = lock(&self.shared.state);
        let rows = Layers::new(Arc::clone(&state.rows().saved));
        Snapshot { head: state.saved_head().clone(), rows: Some((self.disk.clone(), rows)) }
    }

    /// Runs `job` as the only writer of the trees.
    async fn write<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Self, &mut Trees, &Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let machine = self.clone();
        let run = move |directory: &Directory| {
            let mut trees = lock(&machine.shared.trees);
            let result = job(&machine, &mut trees, directory)?;
            *lock(&machine.shared.deleted_bytes) = trees.deleted_bytes();
            Ok(result)
        };
        self.disk.run(Worker::Write, run).await
    }

    /// Makes all that has been applied durable.
    async fn checkpoint(&self) -> Result<(), StoreError> {
        self.write(|machine, trees, _| {
            let begun = lock(&machine.shared.state).begin_checkpoint();
            if let Some((head, changes)) = begun {
                trees.save(&head, &changes)?;
                machine.show(trees, head);
                machine.compact(trees.current());
            }
            Ok(())
        })
        .await
    }

    /// Lets the reads use the newest files, which belong to `head`.
    fn show(&self, trees: &Trees, head: Head) {
        let view = trees.current().view();
        let previous = lock(&self.shared.state).end_checkpoint(head, view);
        drop(previous);
    }

    fn saved_head(&self) -> Head {
        lock(&self.shared.state).saved_head().clone()
    }

    /// Merges files in the background.
    fn compact(&self, tree: &Arc<dyn Tree>) {
        let tree = Arc::clone(tree);
        let machine = self.clone();
        self.disk.submit(Worker::Merge, move |_| {
            tree.compact()?;
            machine.disk.clone().submit(Worker::Write, move |_| {
                machine.show(&lock(&machine.shared.trees), machine.saved_head());
                Ok(())
            });
            Ok(())
        });
    }

    /// Verifies and rewrites the saved rows, without the deleted ones. Returns `false` if the disk
    /// has no room for that.
    pub(crate) async fn sweep(&self) -> Result<bool, StoreError> {
        let begin = |_: &Self, trees: &mut Trees, _: &Directory| {
            Ok((Arc::clone(trees.current()), trees.deleted_bytes()))
        };
        let (tree, deleted) = self.write(begin).await?;
        let needed = self.saved_bytes().saturating_sub(deleted) + SWEEP_MARGIN_BYTES;
        let sweep = move |directory: &Directory| {
            if directory.volume().free_bytes().is_some_and(|free| free < needed) {
                return Ok(None);
            }
            tree.sweep().map(|()| Some(tree))
        };
        let swept = self.disk.run(Worker::Merge, sweep).await?;
        self.shared.lacks_room.store(swept.is_none(), Ordering::Relaxed);
        let Some(tree) = swept else { return Ok(false) };
        self.write(move |machine, trees, _| {
            let head = machine.saved_head();
            trees.end_sweep(&tree, deleted, &head)?;
            machine.show(trees, head);
            Ok(true)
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
                machine.compact(written);
            }
            Ok(())
        })
        .await
    }

    /// Replaces the whole state by `head` and the staged pages.
    pub(crate) async fn install(&self, head: Head) -> Result<(), StoreError> {
        self.write(move |machine, trees, directory| {
            trees.install(directory, &head)?;
            let state = State::new(head, trees.current().view());
            let previous = std::mem::replace(&mut *lock(&machine.shared.state), state);
            drop(previous);
            Ok(())
        })
        .await
    }
}

/// Returns the pages of the first reads: of all, unless they exceed [`ANSWER_BYTES`].
fn read_pages(state: &Mutex<State>, reads: &[Read]) -> io::Result<Vec<Page>> {
    let state = lock(state);
    let fence = |read: &Read| state.head().shards.get(&read.shard).copied().unwrap_or_default();
    let fences = Vec::from_iter(reads.iter().map(fence));
    let layers = state.rows().clone();
    drop(state);

    let mut pages = Vec::new();
    let mut sum = 0;
    for (read, fence) in reads.iter().zip(fences) {
        let rows = layers.select(read)?;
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
        Self { head, rows: None }
    }

    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    pub(crate) async fn page(&self, after: Option<RowId>) -> Result<Rows, StoreError> {
        let (disk, rows) = self.rows.clone().expect("only `install` gets a staged snapshot");
        disk.run(Worker::Read, move |_| rows.export(after.as_ref(), usize::MAX)).await
    }

    pub(crate) fn with_meta(self) -> SnapshotOf<Types, Self> {
        let meta = SnapshotMeta {
            last_log_id: self.head.applied,
            last_membership: self.head.membership.clone(),
        };
        openraft::Snapshot { meta, snapshot: self }
    }
}

impl Drop for Snapshot {
    /// The last user of a merged file removes it, and no task may wait for that.
    fn drop(&mut self) {
        if let Some((disk, rows)) = self.rows.take() {
            disk.submit(Worker::Merge, move |_| {
                drop(rows);
                Ok(())
            });
        }
    }
}

impl RaftStateMachine<Types> for Machine {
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
        let mut after = None;
        let mut is_whole = snapshot.rows.is_none();
        while !is_whole {
            let is_first = after.is_none();
            let shards = snapshot.head.shard_count();
            let rows = snapshot.page(after).await.map_err(io::Error::other)?;
            after = cursor(&rows);
            is_whole = rows.is_empty();
            self.stage(is_first, shards, rows).await.map_err(io::Error::other)?;
        }
        self.install(snapshot.head.clone()).await.map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Snapshot>>> {
        let snapshot = self.last_checkpoint().with_meta();
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Snapshot>> {
        self.checkpoint().await.map_err(io::Error::other)?;
        Ok(self.last_checkpoint().with_meta())
    }
}
