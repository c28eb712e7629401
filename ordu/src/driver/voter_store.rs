//! Durable storage of the voter record, in which a node stores its decisions as a voter.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::{Input, VoterRecord, VoterStore};
use tokio::sync::{mpsc, oneshot};

use crate::engine::mail::Mail;
use crate::node::Node;
use crate::telemetry::log_limiter::counted;
use crate::util::blocking::run_blocking;
use crate::util::panics::catch_future;

/// Durable storage for the decisions that a node makes as a voter: one record of a few hundred
/// bytes. Pass the store to [`NodeBuilder::voter_storage`](crate::NodeBuilder::voter_storage).
///
/// Each store belongs to one node id. Two nodes can hold the same lease if a voter starts with the
/// store of another node, with an outdated copy of its own store, or without its store after a
/// change of the voters. If the store is lost, start the node under another name, or with the
/// current voters and their epoch ([`Voters::epoch`](crate::config::Voters::epoch)).
#[async_trait]
pub trait VoterStorage: Send + Sync + 'static {
    /// Returns the last saved record, or `None` if no record was ever saved.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read. This error prevents the start of the node.
    async fn load(&self) -> io::Result<Option<Vec<u8>>>;

    /// Replaces the saved record with `record`, atomically and durably: once this method returns,
    /// the record must survive a power loss. The node makes only one call at a time.
    ///
    /// # Errors
    ///
    /// Fails if the record may not survive a power loss. In this case, the node does not vote for
    /// the change of the voters in this record.
    async fn save(&self, record: &[u8]) -> io::Result<()>;
}

/// A [`VoterStorage`] in a single file. Each save writes a new file with the suffix `.new`, and
/// renames it over the old file.
#[derive(Clone, Debug)]
pub struct VoterFile {
    path: PathBuf,
}

impl VoterFile {
    /// Creates a store in the file at `path`. The directory must exist. The file is created by the
    /// first save.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }
}

#[async_trait]
impl VoterStorage for VoterFile {
    async fn load(&self) -> io::Result<Option<Vec<u8>>> {
        let path = self.path.clone();
        run_blocking(move || match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            // A missing directory is an error and not an empty store, because its file system may
            // not be mounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound && parent(&path).is_dir() => {
                Ok(None)
            }
            Err(error) => Err(error),
        })
        .await
    }

    async fn save(&self, record: &[u8]) -> io::Result<()> {
        let path = self.path.clone();
        let record = record.to_vec();
        run_blocking(move || replace_file(&path, &record)).await
    }
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn replace_file(path: &Path, record: &[u8]) -> io::Result<()> {
    let mut temporary_path = OsString::from(path);
    temporary_path.push(".new");
    let mut options = File::options();
    #[cfg(unix)]
    options.mode(0o600);
    let mut file = options.write(true).create(true).truncate(true).open(&temporary_path)?;
    file.write_all(record)?;
    file.sync_all()?;
    fs::rename(&temporary_path, path)?;
    // The new name must survive a power loss. Unix syncs it with the directory, and Windows with
    // the file.
    if cfg!(unix) { File::open(parent(path))?.sync_all() } else { file.sync_all() }
}

fn panic_error<T>(text: String) -> io::Result<T> {
    Err(io::Error::other(format!("the voter store panicked: {text}")))
}

pub(crate) async fn load(store: Option<&dyn VoterStorage>) -> io::Result<VoterStore> {
    let Some(store) = store else { return Ok(VoterStore::Absent) };
    let loaded = catch_future(store.load()).await.unwrap_or_else(panic_error)?;
    let Some(bytes) = loaded else { return Ok(VoterStore::Empty) };
    let record = VoterRecord::from_bytes(&bytes);
    record.map(VoterStore::Holds).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Saves the voter records that the state machine produces, in a background task.
pub(crate) struct RecordSaver {
    /// The records to save, each with the number by which the state machine identifies it.
    records: mpsc::UnboundedSender<(u64, VoterRecord)>,
    finished: oneshot::Receiver<()>,
}

impl RecordSaver {
    const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

    pub(crate) fn new(store: Arc<dyn VoterStorage>, node: Node) -> Self {
        let (records, mut given) = mpsc::unbounded_channel::<(u64, VoterRecord)>();
        let (ends, finished) = oneshot::channel();
        let runtime = Arc::clone(node.runtime());
        runtime.spawn(Box::pin(async move {
            let _ends = ends;
            let mut waiting = Vec::new();
            // Save only the last record, because it supersedes all earlier ones.
            while 0 < given.recv_many(&mut waiting, usize::MAX).await {
                let Some((_, record)) = waiting.last() else { continue };
                let record = record.to_bytes();
                let saved = catch_future(store.save(&record)).await.unwrap_or_else(panic_error);
                if let Err(error) = &saved {
                    let limiter = node.reporter().log_limiter();
                    counted!(
                        limiter,
                        error,
                        "cannot save the voter record",
                        error = error.to_string()
                    );
                }
                for (number, _) in waiting.drain(..) {
                    let input = Input::Persisted { number, is_stored: saved.is_ok() };
                    // If the node has stopped, continue, because later records must be saved.
                    node.engine().send(Mail::Input(input)).await;
                }
            }
        }));
        Self { records, finished }
    }

    /// Queues `record`, which replaces the saved record.
    pub(crate) fn save(&self, number: u64, record: VoterRecord) {
        if self.records.send((number, record)).is_err() {
            tracing::error!("cannot save the voter record: the saving task has ended");
        }
    }

    /// Waits for pending saves, up to [`FINISH_TIMEOUT`](Self::FINISH_TIMEOUT). The next
    /// incarnation of the node must find the last record, and a late save must not overwrite a
    /// newer record.
    pub(crate) async fn finish(self, node: &Node) {
        let Self { records, finished } = self;
        drop(records);
        let deadline = node.runtime().now() + Self::FINISH_TIMEOUT;
        if node.scheduler().limit(deadline, finished).await.is_none() {
            tracing::warn!("timed out while saving the voter record");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use ordu_core::VoterSet;

    use super::*;
    use crate::node::testing::test_node;

    #[tokio::test]
    async fn voter_file_returns_the_last_saved_record_or_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let store = VoterFile::new(folder.path().join("voters"));
        assert_eq!(store.load().await.unwrap(), None);
        store.save(b"one, and longer").await.unwrap();
        store.save(b"two").await.unwrap();
        assert_eq!(store.load().await.unwrap().as_deref(), Some(&b"two"[..]));
        #[cfg(unix)]
        {
            use std::os::unix::fs::MetadataExt;
            assert_eq!(folder.path().join("voters").metadata().unwrap().mode() & 0o777, 0o600);
        }
        for (path, kind) in [
            ("voters", io::ErrorKind::InvalidData),
            #[cfg(unix)]
            (".", io::ErrorKind::IsADirectory),
            #[cfg(windows)]
            (".", io::ErrorKind::PermissionDenied),
            ("unmounted/voters", io::ErrorKind::NotFound),
        ] {
            let error = load(Some(&VoterFile::new(folder.path().join(path)))).await.unwrap_err();
            assert_eq!(error.kind(), kind, "{error}");
        }
    }

    /// A store in memory, which takes a second to save a record.
    #[derive(Default)]
    struct SlowStore(Mutex<Option<Vec<u8>>>);

    #[async_trait]
    impl VoterStorage for SlowStore {
        async fn load(&self) -> io::Result<Option<Vec<u8>>> {
            Ok(self.0.lock().unwrap().clone())
        }

        async fn save(&self, record: &[u8]) -> io::Result<()> {
            tokio::time::sleep(Duration::from_secs(1)).await;
            *self.0.lock().unwrap() = Some(record.to_vec());
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_node_saves_its_last_record() {
        let (node, _) = test_node();
        let store = Arc::new(SlowStore::default());
        let saver = RecordSaver::new(store.clone(), node.clone());
        let record = |epoch| {
            let nodes = [node.id().clone()].into();
            let voter_set = VoterSet { epoch, nodes, lineage: Vec::new() };
            VoterRecord { voter_set, promised: None, accepted: None }
        };
        saver.save(1, record(1));
        tokio::time::sleep(Duration::from_millis(1)).await;
        // The first record is still being saved when the node stops.
        saver.save(2, record(2));
        node.engine().close();
        saver.finish(&node).await;
        assert_eq!(load(Some(&*store)).await.unwrap(), VoterStore::Holds(record(2)));
    }
}
