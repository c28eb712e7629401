//! Backups: files with the records of a store, and without a log.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use futures_util::future::try_join_all;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use ordu::NodeId;
use ordu::store::{StoreError, StoreErrorKind};
use redb::{DatabaseError, ReadOnlyDatabase, WriteTransaction};

use crate::client::Client;
use crate::disk::{Disk, Place, VALUES, create_private, partial, publish, read, write};
use crate::log::{ENTRIES, Log};
use crate::machine::Machine;
use crate::protocol::{Answer, Head, Identity, LogId, Membership, Operation, wrong_answer};
use crate::runtime::random;
use crate::tables::cursor;

/// A file with all records of a store at one moment.
///
/// It is a [`Store`](ordu::store::Store) itself, so [`ordu::admin::copy_store`] can read or fill
/// it. The functions that take paths block while they copy a file. They never replace one.
pub struct Backup {
    disk: Disk,
    machine: Machine,
}

/// What [`Backup::recover`] has found.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Recovery {
    /// The position in the log up to which the backup has all writes.
    pub position: u64,
    /// Empty if the directories are a majority, which has all answered writes. Otherwise the
    /// replicas on these nodes may have answered later writes, which the backup lacks.
    pub unheard: Vec<NodeId>,
}

/// The file of a replica that does not run.
struct StoppedReplica {
    file: PathBuf,
    identity: Identity,
    /// The last entry in its log or its state.
    last: Option<LogId>,
}

impl Backup {
    /// Opens a backup, and verifies its checksums.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing, damaged, in use, or that of a replica.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = path.as_ref();
        Self::load(existing(path.to_owned())?).await?.unless_replica(path).await
    }

    async fn unless_replica(self, path: &Path) -> Result<Self, StoreError> {
        if self.identity().await?.is_some() {
            let advice = "is the file of a replica, which can be behind; recover a backup from it";
            return Err(StoreError::new(format!("{} {advice}", path.display())));
        }
        Ok(self)
    }

    /// Opens a backup, or creates an empty one as the target of a copy.
    ///
    /// # Errors
    ///
    /// Fails like [`Backup::open`], or if the file cannot be created.
    pub async fn create(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        Self::load(path.as_ref().to_owned()).await?.close().await;
        Self::open(path).await
    }

    /// Closes the file, so that it can be opened again at once.
    pub async fn close(self) {
        self.disk.close().await;
    }

    /// Puts the backup at `path` into the empty `directory` of one node. The new store forms with
    /// these records, once its other nodes are present and empty.
    ///
    /// # Errors
    ///
    /// Fails like [`Backup::open`], or if the directory has a store.
    pub async fn restore(
        path: impl AsRef<Path>,
        directory: impl AsRef<Path>,
    ) -> Result<(), StoreError> {
        // Only the draft is opened, so the backup can be read-only.
        let path = existing(path.as_ref().into())?;
        let target = Place::file_in(directory.as_ref());
        let restore = async {
            let draft = Self::draft(Some(&path), &target).await?.unless_replica(&path).await?;
            if draft.machine.with_head(|head| head.manifest.is_none()) {
                let reason = "the backup is empty; take one of a store that has entities";
                return Err(StoreError::new(reason));
            }
            draft.seal(&target).await
        };
        restore.await.inspect_err(|_| drop(fs::remove_file(partial(&target))))
    }

    /// Writes a backup from the `directories` of stopped replicas, and leaves their data as it is.
    /// Check [`Recovery::unheard`]: without a majority, the backup can lack answered writes.
    ///
    /// # Errors
    ///
    /// Fails if a directory has no replica of the same store, or `path` exists.
    pub async fn recover(
        directories: &[impl AsRef<Path>],
        path: impl AsRef<Path>,
    ) -> Result<Recovery, StoreError> {
        let files = directories.iter().map(|directory| Place::file_in(directory.as_ref()));
        let found = try_join_all(files.map(Self::examine)).await?;
        // As in an election, the latest log of a majority has all committed entries.
        let latest = found.iter().max_by_key(|stopped| stopped.last);
        let StoppedReplica { file, identity: own, last } =
            latest.ok_or(StoreError::new("name at least one directory"))?;
        if found.iter().any(|stopped| stopped.identity.group_id != own.group_id) {
            return Err(StoreError::new("the directories belong to different stores"));
        }
        let backup = Self::draft(Some(file), path.as_ref()).await?;
        let before = backup.replay(*last).await?;
        let after = backup.machine.with_head(|head| head.membership.clone());
        if backup.machine.with_head(|head| head.wanted.is_empty()) {
            return Err(StoreError::new("these replicas have no data yet; name other directories"));
        }
        let heard: BTreeSet<_> = found.iter().map(|stopped| stopped.identity.replica).collect();
        let mut unheard = BTreeSet::new();
        for voters in [before, after].iter().map(Membership::membership) {
            for set in voters.get_joint_config() {
                if set.len() < 2 * set.intersection(&heard).count() {
                    continue;
                }
                let nodes = set.difference(&heard).filter_map(|id| voters.get_node(id));
                unheard.extend(nodes.flat_map(|node| NodeId::new(&*node.addr)));
            }
        }
        backup.seal(path.as_ref()).await?;
        let position = last.map_or(0, |last| last.index);
        Ok(Recovery { position, unheard: unheard.into_iter().collect() })
    }

    /// Streams the records from the leader. Returns their number.
    pub(crate) async fn download(client: &Client, path: &Path) -> Result<u64, StoreError> {
        let backup = Self::draft(None, path).await?;
        let number = random(client.runtime());
        let Answer::Head(head) = client.call(Operation::BeginBackup(number)).await? else {
            return Err(wrong_answer());
        };
        let mut after = None;
        let mut count = 0;
        loop {
            let Answer::Rows(rows) = client.call(Operation::BackupPage(number, after)).await?
            else {
                return Err(wrong_answer());
            };
            let is_first = count == 0;
            after = cursor(&rows);
            count += rows.len() as u64;
            backup.machine.stage(is_first, head.shard_count(), rows).await?;
            if after.is_none() {
                backup.machine.install(*head).await?;
                return backup.seal(path).await.map(|()| count);
            }
        }
    }

    pub(crate) async fn call(&self, operation: Operation) -> Result<Answer, StoreError> {
        match operation {
            Operation::Write(command) => self.machine.execute(command).await,
            Operation::Read(query) => self.machine.query(query).await,
            Operation::Status | Operation::BeginBackup(_) | Operation::BackupPage(..) => {
                Err(wrong_answer())
            }
        }
    }

    async fn load(path: PathBuf) -> Result<Self, StoreError> {
        let disk = Disk::open(Place::File(path), None).await?;
        Ok(Self { machine: Machine::open(disk.clone()).await?, disk })
    }

    async fn identity(&self) -> Result<Option<Identity>, StoreError> {
        self.disk.run(|database| read(database, "identity")).await
    }

    async fn examine(file: PathBuf) -> Result<StoppedReplica, StoreError> {
        let replica = Self::load(existing(file.clone())?).await?;
        let no_replica = || StoreError::new(format!("{} has no replica", file.display()));
        let identity = replica.identity().await?.ok_or_else(no_replica)?;
        let log = Log::open(replica.disk.clone()).await?.get_log_state().await.map_err(failure)?;
        let last = log.last_log_id.max(replica.machine.with_head(|head| head.applied));
        replica.close().await;
        Ok(StoppedReplica { file, identity, last })
    }

    /// Applies the log up to `last`. No caller was told that such an entry has had no effect.
    /// Returns the voters before the last entry, because that entry may not have been committed.
    async fn replay(&self, last: Option<LogId>) -> Result<Membership, StoreError> {
        let mut log = Log::open(self.disk.clone()).await?;
        let voters = || self.machine.with_head(|head| head.membership.clone());
        let end = last.map_or(0, |last| last.index + 1);
        let mut before = voters();
        loop {
            let next =
                self.machine.with_head(|head| head.applied).map_or(0, |entry| entry.index + 1);
            if end <= next {
                return Ok(before);
            }
            let entries = log.limited_get_log_entries(next, end).await.map_err(failure)?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                return Err(StoreError::new("the log has a gap; name other directories"));
            }
            for entry in entries {
                before = voters();
                self.machine.apply_entry(entry).await?;
            }
        }
    }

    /// Begins the file `path` under another name, as a copy of `source`.
    async fn draft(source: Option<&Path>, path: &Path) -> Result<Self, StoreError> {
        if path.exists() {
            return Err(StoreError::new(format!("{} exists; move it away", path.display())));
        }
        let draft = partial(path);
        drop(fs::remove_file(&draft));
        if let Some(source) = source {
            copy_closed(source, &draft)?;
        }
        Self::load(draft).await
    }

    /// Removes all that belongs to a replica, and gives the file its name. The new id of the
    /// manifest keeps nodes of the old store from running the shards of the new one.
    async fn seal(self, path: &Path) -> Result<(), StoreError> {
        let Head { mut manifest, shards, .. } = self.machine.snapshot().await?.head().clone();
        if let Some(manifest) = &mut manifest {
            let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()));
            manifest.id = id.map_err(failure)?;
        }
        let strip = move |to: &WriteTransaction| {
            to.delete_table(ENTRIES)?;
            to.open_table(VALUES)?.retain(|name, _| name == "format")?;
            write(to, "head", &Head { manifest, shards, ..Head::default() })
        };
        self.disk.transact(strip).await?;
        self.close().await;
        publish(&partial(path), path).map_err(failure)
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").finish_non_exhaustive()
    }
}

/// Refuses a file that another program writes. `fs::copy` would also copy the permissions.
fn copy_closed(source: &Path, target: &Path) -> Result<u64, StoreError> {
    if let Err(DatabaseError::DatabaseAlreadyOpen) = ReadOnlyDatabase::open(source) {
        let reason = format!("{} is in use; stop the program that has it open", source.display());
        return Err(StoreError::with_kind(StoreErrorKind::InUse, reason));
    }
    let copy = || io::copy(&mut File::open(source)?, &mut create_private(target)?);
    copy().map_err(failure)
}

fn existing(path: PathBuf) -> Result<PathBuf, StoreError> {
    let missing = StoreError::new(format!("{} does not exist; check the path", path.display()));
    if path.exists() { Ok(path) } else { Err(missing) }
}

fn failure(error: io::Error) -> StoreError {
    StoreError::new(format!("cannot write the backup: {error}")).with_source(error)
}
