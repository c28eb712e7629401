//! A disk for simulations: a model of the files and the trees.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu::config::Runtime;
use rpds::RedBlackTreeMapSync;

use crate::engine::{Batch, Cursor, File, ScanOrder, Tree, Volume};
use crate::locks::lock;
use crate::runtime::sleep;

/// An in-memory disk for [`Raft::simulated`](crate::Raft::simulated), which needs no threads.
/// Clones share the same disk. Whenever a node starts on it, unsynced writes are lost, as after a
/// power failure.
#[derive(Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<Device>>);

type Content = RedBlackTreeMapSync<Vec<u8>, Vec<u8>>;

#[derive(Clone, Default)]
struct Device {
    files: BTreeMap<String, StoredFile>,
    trees: BTreeMap<String, Content>,
    /// The generation of the current attachment. A crash increments it, which cuts off older ones.
    user: u64,
    delay: Duration,
    hangs: bool,
    has_set_aside: bool,
    capacity: Option<u64>,
    /// How many further writes and syncs succeed; `None` for all.
    writes_left: Option<u32>,
}

#[derive(Clone, Default)]
struct StoredFile {
    synced: Vec<u8>,
    /// The offset and the bytes of each write since the last sync, oldest first.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The writes whose sync has failed. Reads still see them, as in the page cache of Linux, but
    /// no later sync saves them.
    dropped: Vec<(usize, Vec<u8>)>,
}

fn overwrite(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let lacking = (offset + bytes.len()).saturating_sub(file.len());
    file.extend_from_slice(&vec![0; lacking]);
    file[offset..][..bytes.len()].copy_from_slice(bytes);
}

impl SimulatedDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long each read or write of the replica takes. Default: no time.
    pub fn set_delay(&self, delay: Duration) {
        lock(&self.0).delay = delay;
    }

    /// Sets whether all operations hang.
    pub fn set_hanging(&self, hangs: bool) {
        lock(&self.0).hangs = hangs;
    }

    /// Sets the size of the disk in bytes, which determines when the store is full. Default: no
    /// limit.
    pub fn set_capacity(&self, bytes: u64) {
        lock(&self.0).capacity = Some(bytes);
    }

    /// Sets whether all writes fail, as if another program had suddenly filled the disk.
    pub fn set_full(&self, is_full: bool) {
        self.fail_after(is_full.then_some(0));
    }

    pub(crate) fn fail_after(&self, writes: Option<u32>) {
        lock(&self.0).writes_left = writes;
    }

    /// Returns the size of the log and the rows in bytes.
    pub fn size(&self) -> usize {
        let device = lock(&self.0);
        let files: usize = device.files.values().map(|file| file.synced.len()).sum();
        files + device.trees.values().map(content_size).sum::<usize>()
    }

    /// Returns a separate disk with the present content and faults.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(lock(&self.0).clone())))
    }

    /// Finds `bytes` in the synced part of the log, and flips one of their bits. Returns whether
    /// they were found.
    ///
    /// # Panics
    ///
    /// Panics if `bytes` is empty.
    pub fn damage(&self, bytes: &[u8]) -> bool {
        for StoredFile { synced, .. } in lock(&self.0).files.values_mut() {
            if let Some(offset) = synced.windows(bytes.len()).position(|part| part == bytes) {
                synced[offset] ^= 1;
                return true;
            }
        }
        false
    }

    /// The model keeps nothing of the old files.
    pub(super) fn set_aside(&self) {
        self.crash();
        let mut device = lock(&self.0);
        device.files.clear();
        device.trees.clear();
        device.has_set_aside = true;
    }

    /// Loses what was not synced, and fails all further operations of the running node.
    pub fn crash(&self) {
        self.tear(|| false);
    }

    /// Like [`SimulatedDisk::crash`], but with torn writes: `keeps` decides whether each unsynced
    /// 512-byte sector survives, and whether each file keeps its new length.
    pub(crate) fn tear(&self, mut keeps: impl FnMut() -> bool) {
        const SECTOR_BYTES: usize = 512;
        let device = &mut *lock(&self.0);
        for StoredFile { synced, unsynced, dropped } in device.files.values_mut() {
            dropped.clear();
            let length = synced.len();
            for (offset, bytes) in unsynced.drain(..) {
                for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                    if keeps() {
                        overwrite(synced, offset + number * SECTOR_BYTES, sector);
                    }
                }
            }
            if !keeps() {
                synced.truncate(length);
            }
        }
        device.user += 1;
    }

    pub(crate) fn attach(&self) -> Arc<dyn Volume> {
        self.crash();
        Arc::new(Attachment { disk: self.clone(), user: lock(&self.0).user })
    }

    pub(super) async fn wait(&self, runtime: &dyn Runtime) {
        let delay = lock(&self.0).delay;
        if !delay.is_zero() {
            sleep(runtime, delay).await;
        }
        while lock(&self.0).hangs {
            sleep(runtime, Duration::from_millis(50)).await;
        }
    }
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedDisk").finish_non_exhaustive()
    }
}

fn content_size(content: &Content) -> usize {
    content.iter().map(|(key, value)| key.len() + value.len()).sum()
}

#[derive(Clone)]
struct Attachment {
    disk: SimulatedDisk,
    /// The value of [`Device::user`] until the next crash.
    user: u64,
}

impl Attachment {
    fn for_reading(&self) -> io::Result<MutexGuard<'_, Device>> {
        let device = lock(&self.disk.0);
        if device.user == self.user { Ok(device) } else { Err(ErrorKind::NotConnected.into()) }
    }

    fn for_writing(&self) -> io::Result<MutexGuard<'_, Device>> {
        let mut device = self.for_reading()?;
        if let Some(left) = &mut device.writes_left {
            *left = left.checked_sub(1).ok_or(ErrorKind::StorageFull)?;
        }
        Ok(device)
    }
}

impl Volume for Attachment {
    fn names(&self) -> io::Result<Vec<String>> {
        let device = self.for_reading()?;
        Ok(device.files.keys().chain(device.trees.keys()).cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let device = self.for_reading()?;
        let file = device.files.get(name).ok_or(ErrorKind::NotFound)?;
        let mut content = file.synced.clone();
        for (offset, bytes) in file.dropped.iter().chain(&file.unsynced) {
            overwrite(&mut content, *offset, bytes);
        }
        Ok(content)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let file = StoredFile { synced: bytes.to_vec(), ..StoredFile::default() };
        self.for_writing()?.files.insert(name.into(), file);
        Ok(())
    }

    fn open_file(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.for_writing()?.files.entry(name.into()).or_default();
        Ok(Box::new(ModelFile { attachment: self.clone(), name: name.into() }))
    }

    fn create_tree(&self, name: &str) -> io::Result<Arc<dyn Tree>> {
        self.for_writing()?.trees.insert(name.into(), Content::default());
        self.open_tree(name)
    }

    fn open_tree(&self, name: &str) -> io::Result<Arc<dyn Tree>> {
        let content = self.for_reading()?.trees.get(name).ok_or(ErrorKind::NotFound)?.clone();
        let content = Mutex::new(content);
        Ok(Arc::new(ModelTree {
            attachment: self.clone(),
            name: name.into(),
            content,
            steps: Arc::default(),
        }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut device = self.for_writing()?;
        device.files.remove(name);
        device.trees.remove(name);
        Ok(())
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.capacity()?.saturating_sub(self.disk.size() as u64))
    }

    fn capacity(&self) -> Option<u64> {
        lock(&self.disk.0).capacity
    }

    fn find_set_aside(&self) -> Option<String> {
        lock(&self.disk.0).has_set_aside.then(|| "the simulated disk".into())
    }

    fn interrupt(&self) {}

    fn release(&self) {}
}

struct ModelFile {
    attachment: Attachment,
    name: String,
}

impl File for ModelFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut device = self.attachment.for_writing()?;
        let file = device.files.get_mut(&self.name).expect("no open file is removed");
        file.unsynced.push((offset as usize, bytes.to_vec()));
        Ok(())
    }

    fn pad(&mut self, range: Range<u64>) -> io::Result<()> {
        self.write_at(range.start, &vec![0; (range.end - range.start) as usize])
    }

    fn sync(&mut self) -> io::Result<()> {
        let result = self.attachment.for_writing().map(drop);
        let mut device = self.attachment.for_reading()?;
        let file = device.files.get_mut(&self.name).expect("no open file is removed");
        if result.is_err() {
            file.dropped.append(&mut file.unsynced);
        }
        for (offset, bytes) in file.unsynced.drain(..) {
            overwrite(&mut file.synced, offset, &bytes);
            if !file.dropped.is_empty() {
                file.dropped.push((offset, bytes));
            }
        }
        result
    }
}

struct ModelTree {
    attachment: Attachment,
    name: String,
    content: Mutex<Content>,
    /// How many pairs its cursors have returned.
    steps: Arc<AtomicU64>,
}

impl Tree for ModelTree {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.attachment.for_reading().map(|_| lock(&self.content).get(key).cloned())
    }

    fn range(&self, mut keys: Range<Vec<u8>>, order: ScanOrder) -> Cursor {
        let content = lock(&self.content).clone();
        let attachment = self.attachment.clone();
        let steps = Arc::clone(&self.steps);
        Box::new(std::iter::from_fn(move || {
            let (key, value) = order.arrange(content.range(keys.clone())).next()?;
            order.advance(&mut keys, key);
            steps.fetch_add(1, Ordering::Relaxed);
            Some(attachment.for_reading().map(|_| (key.clone(), value.clone())))
        }))
    }

    fn bytes(&self) -> u64 {
        content_size(&lock(&self.content)) as u64
    }

    /// Each cursor step counts as so slow that even the small gaps in simulations get cached.
    fn clock(&self) -> Duration {
        Duration::from_micros(300 * self.steps.load(Ordering::Relaxed))
    }

    fn write(&self, batch: Batch<'_>) -> io::Result<()> {
        let mut device = self.attachment.for_writing()?;
        let mut content = lock(&self.content);
        let batch: Vec<_> = batch.collect::<io::Result<_>>()?;
        assert!(batch.is_sorted_by(|left, right| left.0 < right.0), "the keys of a batch rise");
        for (key, value) in batch {
            if let Some(value) = value {
                content.insert_mut(key, value);
            } else {
                content.remove_mut(&key);
            }
        }
        device.trees.insert(self.name.clone(), content.clone());
        Ok(())
    }

    fn compact(&self) -> io::Result<()> {
        Ok(())
    }

    fn compact_fully(&self) -> io::Result<()> {
        self.attachment.for_writing().map(drop)
    }

    fn has_leftovers(&self) -> io::Result<bool> {
        Ok(false)
    }

    fn discard(&self) {
        drop(self.attachment.remove(&self.name));
    }
}
