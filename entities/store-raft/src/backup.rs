//! Backups: directories with the rows of a store, and without a log.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures_util::future::try_join_all;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use ordu::NodeId;
use ordu::store::{StoreError, StoreErrorKind};

use crate::client::Client;
use crate::disk::{Directory, Disk, DiskLocation, LABEL, Label, Worker, copy_closed, publish};
use crate::log::{RaftLog, Segments};
use crate::machine::StateMachine;
use crate::protocol::{
    Head, LogId, Membership, Operation, ReplicaIdentity, Response, wrong_response,
};
use crate::rows::cursor;
use crate::runtime::random;

/// A directory that holds a consistent snapshot of all rows of a store.
///
/// It is a [`Store`](ordu::store::Store) itself, so [`ordu::admin::copy_store`] can read or fill
/// it. The functions that take paths block while they copy a directory. They never overwrite an
/// existing one.
pub struct Backup {
    disk: Disk,
    machine: StateMachine,
}

/// What [`Backup::recover`] has found.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Recovery {
    /// The backup contains every write up to this log position.
    pub position: u64,
    /// The nodes whose replicas may have acknowledged writes that the backup lacks. Empty if the
    /// given directories form a majority, because a majority has every acknowledged write.
    pub unheard: Vec<NodeId>,
}

/// The directory of a stopped replica.
struct StoppedReplica {
    path: PathBuf,
    identity: ReplicaIdentity,
    /// The last entry in its log or its state.
    last: Option<LogId>,
}

impl Backup {
    /// Opens a backup. Each later read verifies the checksums of its rows.
    ///
    /// # Errors
    ///
    /// Fails if the directory is missing, damaged, in use, or belongs to a replica.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = path.as_ref();
        let backup = Self::load(existing(path.to_owned())?).await?;
        backup.refuse_replica(path).await.map(|()| backup)
    }

    async fn refuse_replica(&self, path: &Path) -> Result<(), StoreError> {
        if self.identity().await?.is_some() {
            let advice = "holds a replica, which can be behind; recover a backup from it";
            return Err(StoreError::new(format!("{} {advice}", path.display())));
        }
        Ok(())
    }

    /// Opens a backup, or creates an empty one as the target of a copy.
    ///
    /// # Errors
    ///
    /// Fails like [`Backup::open`], or if the directory cannot be created.
    pub async fn create(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = path.as_ref();
        if path.exists() { Self::open(path).await } else { Self::load(path.to_owned()).await }
    }

    /// Closes the backup, so that it can be opened again at once.
    pub async fn close(self) {
        self.disk.close().await;
    }

    /// Restores the backup at `path` into the empty `directory` of one node. Once the other nodes
    /// have started with empty directories, they form a new store with these rows. All rows are
    /// verified first.
    ///
    /// # Errors
    ///
    /// Fails like [`Backup::open`], or if the directory has a store.
    pub async fn restore(
        path: impl AsRef<Path>,
        directory: impl AsRef<Path>,
    ) -> Result<(), StoreError> {
        // Only the temporary copy is opened, so the backup itself can be read-only.
        let path = existing(path.as_ref().into())?;
        let target = DiskLocation::store_in(directory.as_ref());
        Self::build(Some(&path), &target, async |draft| {
            draft.refuse_replica(&path).await?;
            if draft.machine.with_head(|head| head.manifest.is_none()) {
                let reason = "the backup is empty; take one of a store that has entities";
                return Err(StoreError::new(reason));
            }
            Ok(())
        })
        .await
    }

    /// Writes a backup from the `directories` of stopped replicas, and leaves their data as it is.
    /// Check [`Recovery::unheard`]: without a majority, the backup can lack acknowledged writes.
    ///
    /// # Errors
    ///
    /// Fails if a directory has no replica of the same store, or `path` exists.
    pub async fn recover(
        directories: &[impl AsRef<Path>],
        path: impl AsRef<Path>,
    ) -> Result<Recovery, StoreError> {
        let paths = directories.iter().map(|directory| DiskLocation::store_in(directory.as_ref()));
        let found = try_join_all(paths.map(Self::examine)).await?;
        // As in an election, the most up-to-date log among a majority has all committed entries.
        let latest = found.iter().max_by_key(|stopped| stopped.last);
        let StoppedReplica { path: source, identity: own, last } =
            latest.ok_or(StoreError::new("name at least one directory"))?;
        if found.iter().any(|stopped| stopped.identity.group_id != own.group_id) {
            return Err(StoreError::new("the directories belong to different stores"));
        }
        let replay = async |draft: &Self| {
            let before = draft.replay(*last).await?;
            if draft.machine.with_head(|head| head.wanted.is_empty()) {
                let reason = "these replicas have no data yet; name other directories";
                return Err(StoreError::new(reason));
            }
            Ok([before, draft.machine.with_head(|head| head.membership.clone())])
        };
        let memberships = Self::build(Some(source), path.as_ref(), replay).await?;
        let heard: BTreeSet<_> = found.iter().map(|stopped| stopped.identity.replica).collect();
        let mut unheard = BTreeSet::new();
        for voters in memberships.iter().map(Membership::membership) {
            for set in voters.get_joint_config() {
                if set.len() < 2 * set.intersection(&heard).count() {
                    continue;
                }
                let nodes = set.difference(&heard).filter_map(|id| voters.get_node(id));
                unheard.extend(nodes.flat_map(|node| NodeId::new(&*node.addr)));
            }
        }
        let position = last.map_or(0, |last| last.index);
        Ok(Recovery { position, unheard: unheard.into_iter().collect() })
    }

    /// Streams the rows from the leader. Returns their number.
    pub(crate) async fn download(client: &Client, path: &Path) -> Result<u64, StoreError> {
        Self::build(None, path, async |draft| draft.fetch(client).await).await
    }

    async fn fetch(&self, client: &Client) -> Result<u64, StoreError> {
        let number = random(client.runtime());
        let Response::Head(head) = client.call(Operation::BeginBackup(number)).await? else {
            return Err(wrong_response());
        };
        let mut after = None;
        let mut count = 0;
        loop {
            let Response::Rows(rows) = client.call(Operation::BackupPage(number, after)).await?
            else {
                return Err(wrong_response());
            };
            let is_first = count == 0;
            after = cursor(&rows);
            count += rows.len() as u64;
            self.machine.stage(is_first, head.shard_count(), rows).await?;
            if after.is_none() {
                return self.machine.install(*head).await.map(|()| count);
            }
        }
    }

    pub(crate) async fn call(&self, operation: Operation) -> Result<Response, StoreError> {
        match operation {
            Operation::Write(command) => self.machine.execute(command).await,
            Operation::Read(query) => self.machine.query(query).await,
            Operation::Status | Operation::BeginBackup(_) | Operation::BackupPage(..) => {
                Err(wrong_response())
            }
        }
    }

    async fn load(path: PathBuf) -> Result<Self, StoreError> {
        let disk = Disk::open(DiskLocation::Directory(path), None).await?;
        Ok(Self { machine: StateMachine::open(disk.clone()).await?, disk })
    }

    async fn identity(&self) -> Result<Option<ReplicaIdentity>, StoreError> {
        self.disk.run(Worker::Log, |directory| Ok(directory.label().identity)).await
    }

    async fn examine(path: PathBuf) -> Result<StoppedReplica, StoreError> {
        let replica = Self::load(existing(path.clone())?).await?;
        let no_replica = || StoreError::new(format!("{} has no replica", path.display()));
        let identity = replica.identity().await?.ok_or_else(no_replica)?;
        let log =
            RaftLog::open(replica.disk.clone()).await?.get_log_state().await.map_err(cause)?;
        let last = log.last_log_id.max(replica.machine.with_head(|head| head.applied));
        replica.close().await;
        Ok(StoppedReplica { path, identity, last })
    }

    /// Applies the log up to `last`. Applying an uncommitted entry is safe, because no caller was
    /// told that it had no effect. Returns the membership before the last entry, because that entry
    /// may not have been committed.
    async fn replay(&self, last: Option<LogId>) -> Result<Membership, StoreError> {
        let mut log = RaftLog::open(self.disk.clone()).await?;
        let voters = || self.machine.with_head(|head| head.membership.clone());
        let end = last.map_or(0, |last| last.index + 1);
        let mut before = voters();
        loop {
            let next =
                self.machine.with_head(|head| head.applied).map_or(0, |entry| entry.index + 1);
            if end <= next {
                return Ok(before);
            }
            let entries = log.limited_get_log_entries(next, end).await.map_err(cause)?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                return Err(StoreError::new("the log has a gap; name other directories"));
            }
            for entry in entries {
                before = voters();
                self.machine.apply_entry(entry).await?;
            }
        }
    }

    /// Builds a backup in a temporary directory, and renames it to `path` on success. The backup
    /// starts as a copy of `source`, if there is one, and `fill` completes it.
    async fn build<T>(
        source: Option<&Path>,
        path: &Path,
        fill: impl AsyncFnOnce(&Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if path.exists() {
            return Err(StoreError::new(format!("{} exists; move it away", path.display())));
        }
        // `components` drops a slash at the end.
        let mut partial = path.components().as_path().as_os_str().to_owned();
        partial.push(".partial");
        let partial = PathBuf::from(partial);
        drop(fs::remove_dir_all(&partial));
        let build = async {
            if let Some(source) = source {
                let explain = |error| DiskLocation::Directory(source.to_owned()).explain(error);
                copy_closed(source, &partial).map_err(explain)?;
            }
            let draft = Self::load(partial.clone()).await?;
            let filled = async {
                let result = Box::pin(fill(&draft)).await?;
                draft.seal(source.is_some()).await.map(|()| result)
            };
            let result = filled.await;
            draft.close().await;
            result.and_then(|result| publish(&partial, path).map(|()| result).map_err(failure))
        };
        Box::pin(build).await.inspect_err(|_| drop(fs::remove_dir_all(&partial)))
    }

    /// Removes all replica-specific state. The manifest gets a new id, which keeps nodes of the old
    /// store from running the shards of the new one.
    async fn seal(&self, is_copy: bool) -> Result<(), StoreError> {
        let Head { mut manifest, shards, .. } = self.machine.with_head(Head::clone);
        if let Some(manifest) = &mut manifest {
            let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()));
            manifest.id = id.map_err(failure)?;
        }
        self.machine.replace_head(Head { manifest, shards, ..Head::default() }).await?;
        // The compaction verifies the copied files, and replaces them by synced ones.
        if is_copy && !self.machine.compact_fully().await? {
            let reason = "the disk has no room to verify the copy; free some space";
            return Err(StoreError::with_kind(StoreErrorKind::Full, reason));
        }
        let strip = |directory: &Directory| {
            Segments::remove(directory.volume())?;
            directory.relabel(|label| *label = Label { tree: label.tree, ..Label::default() })
        };
        self.disk.run(Worker::Log, strip).await
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").finish_non_exhaustive()
    }
}

fn existing(path: PathBuf) -> Result<PathBuf, StoreError> {
    if path.join(LABEL).exists() {
        return Ok(path);
    }
    let problem = if path.exists() { "has no store" } else { "does not exist" };
    Err(StoreError::new(format!("{} {problem}; check the path", path.display())))
}

/// Returns the error that the log has wrapped for openraft.
fn cause(error: io::Error) -> StoreError {
    error.downcast().unwrap_or_else(failure)
}

fn failure(error: io::Error) -> StoreError {
    StoreError::new(format!("cannot write the backup: {error}")).with_source(error)
}
