//! The state machine of Raft: epochs and records.
//!
//! The log makes a command durable. So changed records wait in memory for a checkpoint, and a
//! restart applies the rest of the log again.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, SnapshotMeta};
use ordu::store::{Commit, Page, Read, Row, RowId, Selection, Shard, StoreError};
use redb::{Database, Durability, ReadTransaction, ReadableDatabase, WriteTransaction};

use crate::disk::{Disk, DiskResult, read, write};
use crate::locks::lock;
use crate::protocol::{
    Answer, Command, Entry, Fence, Head, LogId, Membership, Query, Rows, Types, weight,
};
use crate::tables::{self, CURRENT, STAGED};

/// A larger checkpoint would delay the writes of the log behind it.
const CHECKPOINT_BYTES: u64 = 2 << 20;

/// A load takes no further record above this size.
const LOAD_BYTES: usize = 512 << 10;

#[derive(Clone)]
pub(crate) struct Machine {
    disk: Disk,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    head: Head,
    /// What the tables lack. Only a job of the disk removes from it.
    changes: BTreeMap<RowId, Option<Row>>,
    /// The size of the entries that this run has applied.
    applied_bytes: u64,
    /// The value of `applied_bytes` at the last checkpoint.
    saved_bytes: u64,
}

/// The store at one moment.
pub(crate) struct Snapshot {
    head: Head,
    /// `None` if the records are in the staged tables.
    records: Option<(Disk, Arc<ReadTransaction>)>,
}

impl Machine {
    pub(crate) async fn open(disk: Disk) -> Result<Self, StoreError> {
        let create_tables = |to: &WriteTransaction| {
            STAGED.delete(to)?;
            CURRENT.write(to, 1, [])
        };
        disk.transact(create_tables).await?;
        let head = disk.run(|database| read(database, "head")).await?.unwrap_or_default();
        Ok(Self { disk, state: Arc::new(Mutex::new(State { head, ..State::default() })) })
    }

    pub(crate) fn with_head<T>(&self, read: impl FnOnce(&Head) -> T) -> T {
        read(&lock(&self.state).head)
    }

    pub(crate) fn applied_bytes(&self) -> u64 {
        lock(&self.state).applied_bytes
    }

    /// Applies a command that no log contains. It is durable when this returns.
    pub(crate) async fn execute(&self, command: Command) -> Result<Answer, StoreError> {
        let answer = lock(&self.state).execute(command);
        self.snapshot().await?;
        self.disk.transact(|_| Ok(answer)).await
    }

    pub(crate) async fn apply_entry(&self, entry: Entry) -> Result<Answer, StoreError> {
        let is_due;
        let answer = {
            let state = &mut *lock(&self.state);
            let was_blank = state.head.manifest.is_none();
            let answer = state.apply(entry);
            // The next start checks the manifest before it applies the log.
            let is_prepared = was_blank && state.head.manifest.is_some();
            is_due = is_prepared || state.saved_bytes + CHECKPOINT_BYTES <= state.applied_bytes;
            answer
        };
        if is_due {
            self.snapshot().await?;
        }
        Ok(answer)
    }

    /// Returns for each commit whether its epoch is the current one, by what has been applied.
    pub(crate) fn check(&self, commits: &[Commit]) -> Vec<bool> {
        let shards = &lock(&self.state).head.shards;
        let is_current = |commit: &Commit| {
            shards.get(&commit.shard).is_some_and(|fence| fence.epoch == commit.epoch)
        };
        commits.iter().map(is_current).collect()
    }

    /// Reads what has been applied so far.
    pub(crate) async fn query(&self, query: Query) -> Result<Answer, StoreError> {
        let shared = Arc::clone(&self.state);
        match query {
            Query::Check(checks) => Ok(Answer::Accepted(self.check(&checks))),
            Query::Pages(reads) => self.disk.run(move |from| load(from, &shared, &reads)).await,
            Query::Due(queries) => {
                self.read(move |from| tables::due(from, &queries)).await.map(Answer::Due)
            }
            Query::Scan { kind, after, limit } => {
                let find = move |from: &_| tables::scan(from, &kind, after.as_ref(), limit);
                self.read(find).await.map(Answer::Keys)
            }
            Query::Export { after, limit } => {
                let find = move |from: &_| tables::page(from, after.as_ref(), limit);
                self.read(find).await.map(Answer::Rows)
            }
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        find: impl FnOnce(&ReadTransaction) -> DiskResult<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let state = Arc::clone(&self.state);
        let run = move |database: &Database| {
            if !lock(&state).changes.is_empty() {
                checkpoint(database, &state)?;
            }
            find(&database.begin_read()?)
        };
        self.disk.run(run).await
    }

    /// Makes a checkpoint. The file reuses no page while the snapshot exists.
    pub(crate) async fn snapshot(&self) -> Result<Snapshot, StoreError> {
        let state = Arc::clone(&self.state);
        let run = move |from: &Database| Ok((checkpoint(from, &state)?, from.begin_read()?));
        let (head, records) = self.disk.run(run).await?;
        Ok(Snapshot { head, records: Some((self.disk.clone(), Arc::new(records))) })
    }

    /// Stores a page of a snapshot. The first page discards those of earlier attempts.
    pub(crate) async fn stage(
        &self,
        is_first: bool,
        shards: u32,
        rows: Rows,
    ) -> Result<(), StoreError> {
        let stage = move |to: &WriteTransaction| {
            if is_first {
                STAGED.delete(to)?;
            }
            STAGED.write(to, shards, rows.iter().map(|(id, row)| (id, Some(row))))
        };
        self.disk.transact(stage).await
    }

    /// Replaces the whole state by `head` and the staged pages.
    pub(crate) async fn install(&self, head: Head) -> Result<(), StoreError> {
        let state = Arc::clone(&self.state);
        let replace = move |database: &Database| {
            let transaction = database.begin_write()?;
            CURRENT.replace_by(STAGED, &transaction)?;
            write(&transaction, "head", &head)?;
            transaction.commit()?;
            let state = &mut *lock(&state);
            state.head = head;
            state.changes.clear();
            Ok(())
        };
        self.disk.run(replace).await
    }
}

/// Moves the changes into the tables. The next durable transaction, such as the one that shortens
/// the log, makes them durable too.
fn checkpoint(database: &Database, state: &Mutex<State>) -> DiskResult<Head> {
    let mut state = lock(state);
    state.saved_bytes = state.applied_bytes;
    let head = state.head.clone();
    let changes = std::mem::take(&mut state.changes);
    drop(state);

    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::None)?;
    let writes = changes.iter().map(|(id, row)| (id, row.as_ref()));
    CURRENT.write(&transaction, head.shard_count(), writes)?;
    write(&transaction, "head", &head)?;
    transaction.commit()?;
    Ok(head)
}

/// The tables change only between jobs, so the epoch and the record are of one moment.
fn load(database: &Database, state: &Mutex<State>, reads: &[Read]) -> DiskResult<Answer> {
    let has_range = reads.iter().any(|read| matches!(read.rows, Selection::Range { .. }));
    let head = if has_range { Some(checkpoint(database, state)?) } else { None };
    let transaction = database.begin_read()?;
    let mut pages = Vec::new();
    let mut sum = 0;
    for read in reads {
        let state = lock(state);
        let shards = &head.as_ref().unwrap_or(&state.head).shards;
        let epoch = shards.get(&read.shard).map_or(0, |fence| fence.epoch);
        let change = match &read.rows {
            Selection::One(row) if !has_range => {
                let change = state.changes.get(&read.shard.row_id(read.key.clone(), row.clone()));
                change.map(|new| Vec::from_iter(new.clone().map(|new| (row.clone(), new.bytes))))
            }
            Selection::One(_) | Selection::Range { .. } => None,
        };
        drop(state);
        let rows = change.map_or_else(|| tables::select(&transaction, read), Ok)?;
        sum += rows.iter().map(|(row, bytes)| 8 + row.len() + bytes.len()).sum::<usize>();
        pages.push(Page { epoch, rows });
        if LOAD_BYTES <= sum {
            break;
        }
    }
    Ok(Answer::Pages(pages))
}

impl State {
    fn apply(&mut self, entry: Entry) -> Answer {
        let is_new = self.head.applied.is_none_or(|last| last.index < entry.log_id.index);
        assert!(is_new, "the machine applies each entry once, in order");
        self.head.applied = Some(entry.log_id);
        self.applied_bytes += weight(&entry) as u64;
        match entry.payload {
            EntryPayload::Normal(command) => return self.execute(command),
            EntryPayload::Membership(voters) => {
                self.head.membership = Membership::new(Some(entry.log_id), voters);
            }
            EntryPayload::Blank => (),
        }
        Answer::Done
    }

    fn execute(&mut self, command: Command) -> Answer {
        let head = &mut self.head;
        match command {
            Command::Form(names) if head.wanted.is_empty() => head.wanted = names,
            Command::Form(_) => (),
            Command::Add(node) => {
                head.wanted.insert(node);
            }
            Command::Remove(node) if head.wanted.iter().eq([&node]) => {
                return Answer::Refused(format!("{node} is its last replica; add another first"));
            }
            Command::Remove(node) => {
                head.wanted.remove(&node);
            }
            Command::Prepare(proposed) => {
                return Answer::Manifest(head.manifest.get_or_insert(proposed).clone());
            }
            Command::Open(shards) => {
                return Answer::Epochs(shards.into_iter().map(|shard| self.open(shard)).collect());
            }
            Command::Commit(commits) => {
                let accepted = commits.into_iter().map(|commit| self.commit(commit));
                return Answer::Accepted(accepted.collect());
            }
        }
        Answer::Done
    }

    fn open(&mut self, shard: Shard) -> u64 {
        let fence = self.head.shards.entry(shard).or_default();
        *fence = Fence { epoch: fence.epoch + 1, sequence: 0 };
        fence.epoch
    }

    fn commit(&mut self, Commit { shard, epoch, sequence, writes }: Commit) -> bool {
        let Some(fence) = self.head.shards.get_mut(&shard) else { return false };
        assert!(0 < fence.epoch, "an opened shard has an epoch");
        if fence.epoch != epoch {
            return false;
        }
        if fence.sequence < sequence && !writes.is_empty() {
            fence.sequence = sequence;
            self.changes.extend(writes);
        }
        true
    }
}

impl Snapshot {
    pub(crate) fn staged(head: Head) -> Self {
        Self { head, records: None }
    }

    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    pub(crate) async fn page(&self, after: Option<RowId>) -> Result<Rows, StoreError> {
        let (disk, records) = self.records.clone().expect("only `install` gets a staged snapshot");
        disk.run(move |_| tables::page(&records, after.as_ref(), usize::MAX)).await
    }

    pub(crate) fn with_meta(self) -> SnapshotOf<Types, Self> {
        let meta = SnapshotMeta {
            last_log_id: self.head.applied,
            last_membership: self.head.membership.clone(),
        };
        openraft::Snapshot { meta, snapshot: self }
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
        let mut is_whole = snapshot.records.is_none();
        while !is_whole {
            let is_first = after.is_none();
            let shards = snapshot.head.shard_count();
            let rows = snapshot.page(after).await.map_err(io::Error::other)?;
            after = tables::cursor(&rows);
            is_whole = rows.is_empty();
            self.stage(is_first, shards, rows).await.map_err(io::Error::other)?;
        }
        self.install(snapshot.head).await.map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Snapshot>>> {
        let snapshot = self.build_snapshot().await?;
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Snapshot>> {
        self.snapshot().await.map(Snapshot::with_meta).map_err(io::Error::other)
    }
}
