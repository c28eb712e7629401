//! The storage traits of a replica, implemented by real files and by the simulated disk.
//!
//! All calls block. An error of the kind `InvalidData`, `UnexpectedEof` or `NotFound` means that
//! the data is corrupt.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A directory with files and trees, which no other program uses.
pub(crate) trait Volume: Send + Sync {
    /// Returns the names of all files and trees.
    fn names(&self) -> io::Result<Vec<String>>;

    fn read(&self, name: &str) -> io::Result<Vec<u8>>;

    /// Writes a whole file, atomically and durably. Earlier directory entries become durable
    /// first, so the content can refer to them.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// Creates the file if it is missing.
    fn open_file(&self, name: &str) -> io::Result<Box<dyn File>>;

    fn create_tree(&self, name: &str) -> io::Result<Arc<dyn Tree>>;

    fn open_tree(&self, name: &str) -> io::Result<Arc<dyn Tree>>;

    /// Removes a file or a tree that is not open.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns `None` if the operating system does not report free space.
    fn free_bytes(&self) -> Option<u64>;

    /// Returns the free space together with the size of this directory. Unlike the free space
    /// alone, this sum stays the same during a compaction. It can be too low for a moment.
    fn capacity(&self) -> Option<u64>;

    /// Returns where the files of an earlier replica were set aside, if they are still there.
    fn find_set_aside(&self) -> Option<String>;

    /// Ends all present and future compactions early, without an error.
    fn interrupt(&self);

    /// Lets other programs use the directory.
    fn release(&self);
}

/// A file without checksums.
pub(crate) trait File: Send {
    /// A power loss can undo any part of the write, until the next sync.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `range` with zeros, in such a way that later writes dirty only the pages they touch.
    fn pad(&mut self, range: Range<u64>) -> io::Result<()>;

    fn sync(&mut self) -> io::Result<()>;
}

/// Ordered keys with values. Each read verifies a checksum, and sees the latest write.
pub(crate) trait Tree: Send + Sync {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Returns a cursor over a snapshot of the range, which must not be empty. The snapshot's files
    /// stay on disk while the cursor exists.
    fn range(&self, keys: Range<Vec<u8>>, order: ScanOrder) -> Cursor;

    /// Returns the size of the files.
    fn bytes(&self) -> u64;

    /// Returns a clock for measuring the cost of reads. The simulated tree counts cursor steps.
    fn clock(&self) -> Duration;

    /// Applies `batch` atomically and durably, keeping only a few pairs in memory at a time.
    fn write(&self, batch: Batch<'_>) -> io::Result<()>;

    /// Merges as many files as fast reads require.
    fn compact(&self) -> io::Result<()>;

    /// Reads and rewrites all files, without the values that were removed or replaced.
    fn compact_fully(&self) -> io::Result<()>;

    /// Returns whether a file that a compaction has replaced is still on the disk. The answer is
    /// only valid while nothing writes or compacts, and while no cursor holds such a file.
    fn has_leftovers(&self) -> io::Result<bool>;

    /// Removes the files once the tree is dropped.
    fn discard(&self);
}

/// [`Pairs`] that borrow nothing.
pub(crate) type Cursor = Box<dyn Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> + Send>;

/// Ascending keys with their new values. `None` removes the key.
pub(crate) type Batch<'a> = Pairs<'a, Option<Vec<u8>>>;

/// Sorted key-value pairs. Items after an error must be ignored.
pub(crate) type Pairs<'a, T> = Box<dyn Iterator<Item = io::Result<(Vec<u8>, T)>> + 'a>;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ScanOrder {
    Ascending,
    Descending,
}

impl ScanOrder {
    pub(crate) fn reversed(self) -> Self {
        match self {
            Self::Ascending => Self::Descending,
            Self::Descending => Self::Ascending,
        }
    }

    /// Shortens `keys` to those that follow `key` in this order.
    pub(crate) fn advance(self, keys: &mut Range<Vec<u8>>, key: &[u8]) {
        match self {
            Self::Ascending => {
                key.clone_into(&mut keys.start);
                keys.start.push(0);
            }
            Self::Descending => key.clone_into(&mut keys.end),
        }
    }

    /// Puts rising `items` into this order.
    pub(crate) fn arrange<'a, T>(
        self,
        items: impl DoubleEndedIterator<Item = T> + 'a,
    ) -> Box<dyn Iterator<Item = T> + 'a> {
        match self {
            Self::Ascending => Box::new(items),
            Self::Descending => Box::new(items.rev()),
        }
    }
}

pub(crate) fn damage(what: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what.into())
}
