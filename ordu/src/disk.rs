//! The store of a node: a file with its copies of states, and the shared entries of the cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ordu_core::{Blob, Input, StoredValue};
use tokio::sync::{mpsc, oneshot};

use crate::blocking::run_blocking;
use crate::node::Node;
use crate::node::mail::Mail;

#[cfg(feature = "store")]
mod file;

/// The maximum number of changes in one transaction.
const CHANGES_MAX: usize = 4_096;

/// How long a stopping node waits until the store is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A key with its new value; `None` deletes the record.
type Change = (Blob, Option<StoredValue>);

/// Applies changes in one durable transaction.
type FileCommit = dyn Fn(&[Change]) -> io::Result<()> + Send + Sync;

/// Opens the store at a path, for a node with this cluster name and node name.
pub(crate) type OpenStore = fn(&Path, &str, &str) -> Result<CopiesFile, CopiesFileError>;

#[cfg(feature = "store")]
pub(crate) const OPEN: OpenStore = file::open;

/// An open store.
pub(crate) struct CopiesFile {
    /// The records that the store had when it was opened.
    pub(crate) records: Vec<(Blob, StoredValue)>,
    commit: Arc<FileCommit>,
}

/// Why the store of a node cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopiesFileError {
    /// Another running node has opened the file.
    #[error("{path:?} is in use; give each node its own file")]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// The file was written by another node, or for another cluster.
    #[error(
        "{path:?} belongs to node {node:?} of cluster {cluster:?}; give each node its own file"
    )]
    OtherNode {
        /// The file.
        path: PathBuf,
        /// The name of the cluster in the file.
        cluster: String,
        /// The name of the node in the file.
        node: String,
    },
    /// The file was written by a version of Ordu with another format.
    #[error("{path:?} has format {format}, not {ours}; use the version of Ordu that wrote it")]
    OtherFormat {
        /// The file.
        path: PathBuf,
        /// The format of the file.
        format: u32,
        /// The format of this program.
        ours: u32,
    },
    /// The file is not a store of Ordu, or is damaged. The node can start with a new file. Only
    /// the states without a copy on another member are then lost.
    #[error("{path:?} is damaged, or is not a store of Ordu: {reason}; move it away")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The file cannot be created, read or written.
    #[error("cannot access {path:?}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// Writes the changes that the state machine produces, in a background task.
pub(crate) struct StoreWriter {
    /// The queue is bounded in time, because the state machine stops if the store hangs.
    changes: mpsc::UnboundedSender<(u64, Change)>,
    /// Completes when the store is closed.
    closed: oneshot::Receiver<()>,
}

impl StoreWriter {
    /// Starts the background task. All changes that arrive during one transaction share the next.
    pub(crate) fn new(CopiesFile { commit, .. }: CopiesFile, node: Node) -> Self {
        let (changes, mut queue) = mpsc::unbounded_channel::<(u64, Change)>();
        let (closes, closed) = oneshot::channel();
        Arc::clone(&node.shared.runtime).spawn(Box::pin(async move {
            let mut batch = Vec::new();
            while 0 < queue.recv_many(&mut batch, CHANGES_MAX).await {
                let (numbers, changes): (Vec<u64>, Vec<Change>) = batch.drain(..).unzip();
                let (number, commit) = (numbers[numbers.len() - 1], Arc::clone(&commit));
                let result = run_blocking(move || commit(&changes)).await;
                let result = result.map_err(|error| error.to_string());
                let has_failed = result.is_err();
                if let Err(reason) = &result {
                    tracing::error!(reason, "cannot write to the store, so the node stops");
                }
                node.shared.engine.send(Mail::Input(Input::Stored { number, result })).await;
                if has_failed {
                    // Write nothing after a gap, because a later change can depend on a lost one.
                    break;
                }
            }
            // Closing writes to the file.
            let close = move || {
                drop(commit);
                Ok(())
            };
            drop(run_blocking(close).await);
            drop(closes);
        }));
        Self { changes, closed }
    }

    pub(crate) fn write(&self, number: u64, key: Blob, value: Option<StoredValue>) {
        // The send fails only after an error of the store, which stops the node.
        drop(self.changes.send((number, (key, value))));
    }

    /// Waits until the store is closed, so that the next run of the node can open it.
    pub(crate) async fn finish(self, node: &Node) {
        drop(self.changes);
        let deadline = node.shared.runtime.now() + CLOSE_TIMEOUT;
        if node.shared.timeouts.limit(deadline, self.closed).await.is_none() {
            tracing::warn!("timed out while closing the store");
        }
    }
}
