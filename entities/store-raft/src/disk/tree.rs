//! A [`Tree`] on lsm-tree, the engine inside fjall. It needs no journal, because Raft has a log.
//!
//! This module uses only the documented API. lsm-tree verifies each block that it reads, but trusts
//! two parts of its files: their list, and the length of each table of contents. This module checks
//! those first. The checks depend on the disk format, which is stable within a major version.

use std::fs;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Leveled, Verdict};
use lsm_tree::config::PartitioningPolicy;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, Guard, SeqNo, SequenceNumberCounter};
use xxhash_rust::xxh3::xxh3_128;

use crate::engine::{Batch, Cursor, ScanOrder, Tree, damage};
use crate::locks::lock;

const FILE_BYTES: u64 = 32 << 20;

/// How many checkpoints accumulate before they are compacted. Fewer would rewrite the older files
/// more often.
const UNMERGED_WRITES: u8 = 12;

/// At this many uncompacted checkpoints, writes stall until compaction catches up. The format
/// allows 255.
const UNMERGED_WRITES_MAX: usize = 128;

/// lsm-tree panics at a longer key. No stored key is nearly as long.
const BOUND_BYTES_MAX: usize = u16::MAX as usize;

/// A cursor holds its own files, and all other reads use the latest ones. So a compaction need not
/// keep any older value.
const KEEP_NOTHING: SeqNo = SeqNo::MAX;
const LATEST: SeqNo = SeqNo::MAX;

/// What the trees of a directory share.
pub(super) struct Shared {
    cache: Arc<Cache>,
    /// The locked file; `None` once another program may use the directory.
    lock: Mutex<Option<fs::File>>,
    interruption: Interruption,
}

impl Shared {
    pub(super) fn new(lock: fs::File) -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self {
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes(cores))),
            lock: Mutex::new(Some(lock)),
            interruption: Interruption::default(),
        }
    }

    pub(super) fn interrupt(&self) {
        self.interruption.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn release(&self) {
        *lock(&self.lock) = None;
    }
}

/// Returns the size of the block cache. It is small because the operating system caches the files
/// too. A miss costs only copying and checksumming 4 KiB.
///
/// lsm-tree splits its cache into four parts for each core, rounded up to a power of two, but into
/// no more than 256. It logs a warning if a part has less than 1 MB.
fn cache_bytes(cores: usize) -> u64 {
    let parts = (4 * cores as u64).next_power_of_two();
    parts.clamp(16, 256) << 20
}

/// A flag that aborts compactions once it is set.
#[derive(Clone, Default)]
struct Interruption(Arc<AtomicBool>);

impl Interruption {
    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Factory for Interruption {
    fn name(&self) -> &str {
        "interruption"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Interruption {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if self.is_set() { Err(io::Error::other("it closes").into()) } else { Ok(Verdict::Keep) }
    }
}

/// The directory of a tree, which outlives its open files.
struct TreeDirectory {
    path: PathBuf,
    shared: Arc<Shared>,
    is_discarded: AtomicBool,
}

impl Drop for TreeDirectory {
    /// If the removal fails or is skipped, the next start cleans up.
    fn drop(&mut self) {
        if *self.is_discarded.get_mut()
            && let Some(_locked) = &*lock(&self.shared.lock)
        {
            drop(fs::remove_dir_all(&self.path));
        }
    }
}

pub(super) struct LsmTree {
    tree: AnyTree,
    opened_at: Instant,
    /// Held during a compaction.
    merging: Mutex<()>,
    home: TreeDirectory,
}

impl LsmTree {
    pub(super) fn open(path: PathBuf, shared: &Arc<Shared>) -> io::Result<Self> {
        check_list_of_files(&path)?;
        for file in fs::read_dir(path.join("tables"))? {
            check_table_of_contents(&file?.path())?;
        }
        Self::create(path, shared)
    }

    /// Opens the tree if it exists.
    pub(super) fn create(path: PathBuf, shared: &Arc<Shared>) -> io::Result<Self> {
        let sequence = SequenceNumberCounter::default();
        // The cache refuses large blocks.
        let partitioning = PartitioningPolicy::all(true);
        let config = Config::new(&path, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&shared.cache))
            .index_block_partitioning_policy(partitioning.clone())
            .filter_block_partitioning_policy(partitioning)
            .with_compaction_filter_factory(Some(Arc::new(shared.interruption.clone())));
        let tree = config.open().map_err(convert)?;
        sequence.set(tree.get_highest_persisted_seqno().map_or(1, |last| last + 1));
        let home = TreeDirectory { path, shared: Arc::clone(shared), is_discarded: false.into() };
        let opened_at = Instant::now();
        Ok(Self { tree, opened_at, merging: Mutex::default(), home })
    }

    fn files_by_level(&self) -> Vec<usize> {
        (0..).map_while(|level| self.tree.level_table_count(level)).collect()
    }

    fn merge(&self, work: impl FnOnce() -> lsm_tree::Result<()>) -> io::Result<()> {
        let _merging = lock(&self.merging);
        match work() {
            Err(_) if self.home.shared.interruption.is_set() => Ok(()),
            result => result.map_err(convert),
        }
    }
}

impl Tree for LsmTree {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.tree.get(key, LATEST).map_err(convert)?.map(|value| value.to_vec()))
    }

    fn range(&self, mut keys: Range<Vec<u8>>, order: ScanOrder) -> Cursor {
        keys.start.truncate(BOUND_BYTES_MAX);
        keys.end.truncate(BOUND_BYTES_MAX);
        let interruption = self.home.shared.interruption.clone();
        let pairs = self.tree.range(keys, LATEST, None).map(move |item| {
            // A scan of all rows must not keep the directory locked.
            if interruption.is_set() {
                return Err(io::Error::other("it closes"));
            }
            let (key, value) = item.into_inner().map_err(convert)?;
            Ok((key.to_vec(), value.to_vec()))
        });
        match order {
            ScanOrder::Ascending => Box::new(pairs),
            ScanOrder::Descending => Box::new(pairs.rev()),
        }
    }

    fn bytes(&self) -> u64 {
        self.tree.disk_space()
    }

    fn clock(&self) -> Duration {
        self.opened_at.elapsed()
    }

    fn write(&self, batch: Batch<'_>) -> io::Result<()> {
        if UNMERGED_WRITES_MAX <= self.tree.l0_run_count() {
            self.compact()?;
        }
        let mut ingestion = self.tree.ingestion().map_err(convert)?;
        for pair in batch {
            match pair? {
                (key, Some(value)) => ingestion.write(key, value).map_err(convert)?,
                (key, None) => ingestion.write_tombstone(key).map_err(convert)?,
            }
        }
        ingestion.finish().map_err(convert)
    }

    fn compact(&self) -> io::Result<()> {
        let strategy = Leveled::default().with_l0_threshold(UNMERGED_WRITES);
        let strategy = Arc::new(strategy.with_table_target_size(FILE_BYTES));
        self.merge(|| {
            loop {
                let before = self.files_by_level();
                self.tree.compact(Arc::clone(&strategy) as _, KEEP_NOTHING)?;
                if self.files_by_level() == before {
                    return Ok(());
                }
            }
        })
    }

    fn compact_fully(&self) -> io::Result<()> {
        self.merge(|| self.tree.major_compact(FILE_BYTES, KEEP_NOTHING))
    }

    fn has_leftovers(&self) -> io::Result<bool> {
        let mut files = fs::read_dir(self.home.path.join("tables"))?;
        let count = files.try_fold(0, |count, file| {
            // Other programs can add their own files, such as `.DS_Store`.
            let is_table = file?.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit);
            io::Result::Ok(count + usize::from(is_table))
        })?;
        Ok(self.tree.table_count() < count)
    }

    fn discard(&self) {
        self.home.is_discarded.store(true, Ordering::Relaxed);
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "lsm-tree can add errors")]
fn convert(error: lsm_tree::Error) -> io::Error {
    match error {
        // A damaged position leads to an invalid seek.
        lsm_tree::Error::Io(error) if !is_invalid_seek(&error) => error,
        other => damage(format!("a file of the rows is invalid ({other})")),
    }
}

fn is_invalid_seek(error: &io::Error) -> bool {
    /// The standard library has no kind for this error of Windows.
    const ERROR_NEGATIVE_SEEK: i32 = 131;
    error.kind() == ErrorKind::InvalidInput
        || (cfg!(windows) && error.raw_os_error() == Some(ERROR_NEGATIVE_SEEK))
}

/// Verifies lsm-tree's list of table files against the checksum in the file `current`. lsm-tree
/// ignores that checksum, although a corrupt list can hide a file. If `current` were missing,
/// lsm-tree would create an empty tree.
fn check_list_of_files(path: &Path) -> io::Result<()> {
    let invalid = || damage("the list of the files of the rows has a wrong checksum");
    let current = fs::read(path.join("current"))?;
    let (number, rest) = current.split_first_chunk().ok_or_else(invalid)?;
    let checksum = rest.first_chunk().ok_or_else(invalid)?;
    let list = fs::read(path.join(format!("v{}", u64::from_le_bytes(*number))))?;
    if xxh3_128(&list) == u128::from_le_bytes(*checksum) { Ok(()) } else { Err(invalid()) }
}

/// Rejects a file with an implausible section count. lsm-tree allocates memory for the sections
/// before it verifies the count, so a huge one aborts the process. A file without a table of
/// contents is accepted, because a crash can leave one behind.
fn check_table_of_contents(path: &Path) -> io::Result<()> {
    const SECTIONS_MAX: u32 = 1_000;
    let read_header = || {
        let mut file = fs::File::open(path)?;
        let mut bytes = [0; 8];
        file.seek(SeekFrom::End(-16))?;
        file.read_exact(&mut bytes)?;
        file.seek(SeekFrom::Start(u64::from_le_bytes(bytes)))?;
        file.read_exact(&mut bytes)?;
        io::Result::Ok(bytes)
    };
    match read_header() {
        Ok([b'T', b'O', b'C', b'!', count @ ..]) if SECTIONS_MAX < u32::from_le_bytes(count) => {
            Err(damage("a file of the rows has an invalid table of contents"))
        }
        Err(error) if error.kind() != ErrorKind::UnexpectedEof && !is_invalid_seek(&error) => {
            Err(error)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use log::{Level, LevelFilter, Log, Metadata, Record};

    use super::*;

    /// Keeps the warnings about the cache, from all tests of this program.
    struct CacheWarnings(Mutex<Vec<String>>);

    impl Log for CacheWarnings {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            metadata.level() <= Level::Warn
        }

        fn log(&self, record: &Record<'_>) {
            let text = record.args().to_string();
            if text.to_lowercase().contains("cache") {
                lock(&self.0).push(text);
            }
        }

        fn flush(&self) {}
    }

    #[test]
    fn cache_grows_with_the_parts_that_it_is_split_into() {
        let mebibytes = [1, 4, 5, 8, 9, 32, 33, 1_000].map(|cores| cache_bytes(cores) >> 20);
        assert_eq!(mebibytes, [16, 16, 32, 32, 64, 128, 256, 256]);
    }

    /// Only a machine with more than four cores needs more than the smallest cache.
    #[test]
    fn reopened_tree_does_not_warn_of_its_cache() {
        static WARNINGS: CacheWarnings = CacheWarnings(Mutex::new(Vec::new()));
        log::set_logger(&WARNINGS).unwrap();
        log::set_max_level(LevelFilter::Warn);
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::new(tempfile::tempfile().unwrap()));
        drop(LsmTree::create(folder.path().to_owned(), &shared).unwrap());
        drop(LsmTree::open(folder.path().to_owned(), &shared).unwrap());
        assert_eq!(*lock(&WARNINGS.0), Vec::<String>::new());
    }
}
