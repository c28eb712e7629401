//! Writes and reads rows without entities, and looks into directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ordu::internal::store::{Commit, Key, Manifest, Row, RowId, Shard};
use ordu::store::{Store, StoreError};

pub(crate) type Writes = Vec<(RowId, Option<Row>)>;

pub(crate) fn shard() -> Shard {
    Shard::new("raw", 0, 4)
}

pub(crate) fn id(entity: u8, row: impl AsRef<[u8]>) -> RowId {
    shard().row_id(Key::from_parts(entity.into(), [entity].into()), row.into())
}

/// Repeats `attempt` as a node would. A busy machine can delay an election.
pub(crate) async fn persist<T>(attempt: impl AsyncFn() -> Result<T, StoreError>) -> T {
    for _ in 0..100 {
        if let Ok(result) = attempt().await {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    attempt().await.unwrap()
}

/// The owner of the [`shard`].
pub(crate) struct Writer<'a> {
    store: &'a dyn Store,
    epoch: u64,
    sequence: u64,
}

impl<'a> Writer<'a> {
    pub(crate) async fn open(store: &'a dyn Store) -> Self {
        let manifest = Manifest { cluster: "ordu".into(), shards: 4, id: 7 };
        persist(async || store.prepare(&manifest).await).await;
        let epoch = persist(async || store.open(&[shard()], 1).await).await[0];
        Self { store, epoch, sequence: 0 }
    }

    pub(crate) async fn commit(&mut self, writes: Writes) {
        self.sequence += 1;
        let commits = [Commit::new(shard(), self.epoch, self.sequence, writes)];
        assert_eq!(persist(async || self.store.commit(&commits).await).await, [true]);
    }
}

/// Returns all rows of the kind of the [`shard`].
pub(crate) async fn export(store: &dyn Store) -> Result<BTreeMap<RowId, Row>, StoreError> {
    let mut rows = BTreeMap::new();
    let mut after = None;
    loop {
        let page = store.export(after.as_ref(), 1_000).await?;
        let Some((last, _)) = page.last() else { return Ok(rows) };
        after = Some(last.clone());
        rows.extend(page.into_iter().filter(|(id, _)| *id.kind == *shard().kind()));
    }
}

/// Returns the files below `path`, sorted. A running replica can remove some at any time.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return Vec::from_iter(path.is_file().then(|| path.to_owned()));
    };
    let mut found = Vec::from_iter(entries.flatten().flat_map(|entry| files(&entry.path())));
    found.sort();
    found
}

pub(crate) fn size(file: &Path) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.len())
}

/// Returns the files with the rows of a replica.
pub(crate) fn tables(directory: &Path) -> Vec<PathBuf> {
    let mut found = files(directory);
    found.retain(|file| file.parent().unwrap().ends_with("tables"));
    found
}

/// Puts each file below `source` at the same place below `target`, by `copy`.
pub(crate) fn copy_with(source: &Path, target: &Path, copy: impl Fn(&Path, &Path)) {
    for file in files(source) {
        let new = target.join(file.strip_prefix(source).unwrap());
        fs::create_dir_all(new.parent().unwrap()).unwrap();
        copy(&file, &new);
    }
}

pub(crate) fn copy(source: &Path, target: &Path) {
    copy_with(source, target, |file, new| fs::write(new, fs::read(file).unwrap()).unwrap());
}

/// Waits until the node that had `directory` has closed it.
pub(crate) async fn closed(directory: &Path) {
    let is_locked = || match fs::File::open(directory.join("store/lock")) {
        Ok(lock) => lock.try_lock().is_err(),
        // A damaged replica has just closed its store and set it aside.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
        Err(error) => panic!("cannot open the lock in {}: {error}", directory.display()),
    };
    while is_locked() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Xorshift, so that a seed repeats a test.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) % end
    }
}

pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}
