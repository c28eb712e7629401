//! The label file, which records the directory's owner and which tree holds the current rows.

use std::io;
use std::sync::{Arc, Mutex};

use ordu::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::engine::{Volume, damage};
use crate::frame::{read_small_file, small_file};
use crate::locks::lock;
use crate::protocol::ReplicaIdentity;

/// The first file of a directory. It is never removed.
pub(crate) const LABEL: &str = "label";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Label {
    /// The cluster and the node that have used the directory; `None` in a backup.
    pub(crate) owner: Option<(String, NodeId)>,
    /// `None` until the directory becomes a replica. Its log is created before this is set.
    pub(crate) identity: Option<ReplicaIdentity>,
    /// The number of the tree with the rows; `None` until one exists.
    pub(crate) tree: Option<u64>,
    /// Whether the replica has committed entries that contradict a leader.
    pub(crate) has_diverged: bool,
    /// The files hold no data that was deleted up to this position of the log.
    pub(crate) erased: u64,
    /// When the current period of erasure began; `None` until the replica has run.
    pub(crate) erased_at: Option<WallTime>,
}

/// What the jobs of a disk work on.
pub(crate) struct Directory {
    volume: Arc<dyn Volume>,
    label: Mutex<Label>,
}

impl Directory {
    pub(crate) fn open(volume: Arc<dyn Volume>) -> io::Result<Self> {
        let names = volume.names()?;
        if names.is_empty() {
            volume.replace(LABEL, &small_file(&Label::default()))?;
        } else if !names.iter().any(|name| name == LABEL) {
            return Err(damage(format!("it has no file {LABEL}")));
        }
        let label = Mutex::new(read_small_file(&*volume, LABEL)?);
        Ok(Self { volume, label })
    }

    pub(crate) fn volume(&self) -> &dyn Volume {
        &*self.volume
    }

    pub(crate) fn label(&self) -> Label {
        lock(&self.label).clone()
    }

    /// Changes the label durably.
    pub(crate) fn relabel(&self, change: impl FnOnce(&mut Label)) -> io::Result<()> {
        let mut label = lock(&self.label);
        change(&mut label);
        self.volume.replace(LABEL, &small_file(&*label))
    }
}
