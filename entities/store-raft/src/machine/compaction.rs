//! Compacts the row files, as far as the disk has [space](crate::space) for it.

use std::io;
use std::sync::Arc;

use ordu::store::StoreError;

use crate::disk::{Directory, Worker};
use crate::engine::Tree;
use crate::locks::lock;
use crate::machine::StateMachine;
use crate::rows::RowsSnapshot;
use crate::space::{COMPACTION_MARGIN, DiskUsage, Pressure};

/// How many checkpoints may add files during one long compaction. Further writes stall.
const CHECKPOINTS_AHEAD_MAX: u64 = 100;

/// Cached sizes, so that async tasks can read them without waiting for the disk.
pub(super) struct Sizes {
    tree: u64,
    /// The size of the tree when it was opened, or after its last full compaction.
    compacted: u64,
    /// The latest measurements. The highest one counts, because a file system can free the space
    /// of a removed file a little later.
    capacities: [Option<u64>; 3],
}

impl Sizes {
    pub(super) fn measure(directory: &Directory, tree: &dyn Tree) -> Self {
        let bytes = tree.bytes();
        Self { tree: bytes, compacted: bytes, capacities: [directory.volume().capacity(); 3] }
    }
}

impl StateMachine {
    pub(crate) fn disk_usage(&self) -> DiskUsage {
        let state = lock(&self.shared.state);
        let sizes = lock(&self.shared.sizes);
        DiskUsage {
            data_bytes: sizes.tree + state.rows().recent.bytes() + state.rows().saving.bytes(),
            capacity_bytes: sizes.capacities.into_iter().flatten().max(),
        }
    }

    /// Measures the disk's capacity again, because other programs may have used or freed space.
    pub(crate) async fn measure_disk(&self) -> Result<(), StoreError> {
        self.write(|machine, _, directory| {
            if let capacity @ Some(_) = directory.volume().capacity() {
                machine.measure_tree();
                let capacities = &mut lock(&machine.shared.sizes).capacities;
                capacities.rotate_right(1);
                capacities[0] = capacity;
            }
            Ok(())
        })
        .await
    }

    pub(super) fn measure_tree(&self) -> u64 {
        let bytes = self.tree().bytes();
        lock(&self.shared.sizes).tree = bytes;
        bytes
    }

    fn tree(&self) -> Arc<dyn Tree> {
        Arc::clone(&lock(&self.shared.state).rows().saved)
    }

    /// Holds a checkpoint back while the compactions cannot keep up with the writes.
    pub(super) async fn wait_for_compactions(&self) -> Result<(), StoreError> {
        let is_exhausted = Pressure::Exhausted <= self.disk_usage().pressure();
        if is_exhausted || CHECKPOINTS_AHEAD_MAX <= self.disk.backlog(Worker::Compact) {
            self.disk.run(Worker::Compact, |_| Ok(())).await?;
        }
        Ok(())
    }

    pub(crate) fn has_outgrown_last_compaction(&self) -> bool {
        let usage = self.disk_usage();
        let sizes = lock(&self.shared.sizes);
        usage.has_outgrown(sizes.compacted, sizes.tree)
    }

    /// Schedules a compaction after a write to `tree`, which is the current or the staged tree.
    pub(super) fn compact_in_background(&self, tree: &Arc<dyn Tree>) {
        let tree = Arc::clone(tree);
        let machine = self.clone();
        self.disk.submit(Worker::Compact, move |directory| {
            if !has_capacity(directory, tree.bytes()) {
                return Ok(());
            }
            if machine.has_outgrown_last_compaction() && Arc::ptr_eq(&tree, &machine.tree()) {
                return machine.rewrite(&*tree);
            }
            tree.compact()?;
            machine.measure_tree();
            Ok(())
        });
    }

    /// Scans all rows to estimate their size without obsolete values. Concurrent writes may or may
    /// not be counted.
    pub(crate) async fn live_bytes(&self) -> Result<u64, StoreError> {
        let shared = Arc::clone(&self.shared);
        let measure = move |_: &Directory| {
            let rows = lock(&shared.state).rows().clone();
            rows.live_bytes()
        };
        self.disk.run(Worker::Compact, measure).await
    }

    /// Verifies and rewrites all rows, without the deleted and the replaced ones. Returns `false`
    /// if the disk has no space for that.
    pub(crate) async fn compact_fully(&self) -> Result<bool, StoreError> {
        let fits = async |bytes| {
            self.disk
                .run(Worker::Compact, move |directory| Ok(has_capacity(directory, bytes)))
                .await
        };
        // Without this check, each attempt would add the file of a checkpoint.
        if !fits(self.disk_usage().data_bytes).await? && !fits(self.live_bytes().await?).await? {
            return Ok(false);
        }
        self.checkpoint().await?;
        let machine = self.clone();
        let compact = move |directory: &Directory| {
            // An earlier job may have used the space, while a backup keeps the files that it has
            // replaced.
            let tree = machine.tree();
            let fits = has_capacity(directory, tree.bytes())
                || has_capacity(directory, RowsSnapshot::new(Arc::clone(&tree)).live_bytes()?);
            if fits {
                machine.rewrite(&*tree)?;
            }
            Ok(fits)
        };
        self.disk.run(Worker::Compact, compact).await
    }

    /// Fails if a replaced file has stayed on the disk, because lsm-tree only logs a failed
    /// removal. The replica then reopens, which removes that file. Returns `false` if it cannot
    /// tell yet, because a backup or a snapshot may still read such files.
    pub(crate) async fn check_removals(&self) -> Result<bool, StoreError> {
        let machine = self.clone();
        let check = move |directory: &Directory| {
            // This thread runs the compactions, and this lock keeps checkpoints and exports out.
            let trees = lock(&machine.shared.trees);
            if machine.has_exports() {
                return Ok(false);
            }
            let earlier_readers = lock(&machine.shared.state).take_readers();
            drop(earlier_readers.write());
            if trees.has_leftovers(directory)? {
                return Err(io::Error::other("an old file of the rows could not be removed"));
            }
            Ok(true)
        };
        self.disk.run(Worker::Compact, check).await
    }

    fn rewrite(&self, tree: &dyn Tree) -> io::Result<()> {
        tree.compact_fully()?;
        let bytes = self.measure_tree();
        lock(&self.shared.sizes).compacted = bytes;
        Ok(())
    }
}

fn has_capacity(directory: &Directory, bytes: u64) -> bool {
    directory.volume().free_bytes().is_none_or(|free| bytes + COMPACTION_MARGIN <= free)
}
