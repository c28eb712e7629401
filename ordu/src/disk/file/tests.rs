//! Tests of the store with foreign files, damaged files, power losses and a full disk.

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;

use redb::{BackendError, StorageBackend};

use super::*;

/// A file that is deleted at the end of a test.
struct TemporaryFile(PathBuf);

impl TemporaryFile {
    fn new(test: &str) -> Self {
        Self(std::env::temp_dir().join(format!("ordu-{test}-{}", std::process::id())))
    }

    fn open(&self) -> Result<CopiesFile, CopiesFileError> {
        open(&self.0, "shop", "a")
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}

fn record(number: u8) -> (Blob, StoredValue) {
    let value = StoredValue { entry: "entry".into(), state: [number; 3_000].into() };
    (Blob::from([number]), value)
}

fn put(number: u8) -> Change {
    let (key, value) = record(number);
    (key, Some(value))
}

#[test]
fn store_returns_its_records_only_to_its_own_node() {
    let file = TemporaryFile::new("own-node");
    let store = file.open().unwrap();
    (store.commit)(&[put(1), put(2), (record(1).0, None)]).unwrap();
    assert!(matches!(file.open(), Err(CopiesFileError::InUse { .. })));
    drop(store);
    for (cluster, node) in [("shop", "b"), ("game", "a")] {
        assert!(matches!(open(&file.0, cluster, node), Err(CopiesFileError::OtherNode { .. })));
    }
    assert_eq!(file.open().unwrap().records, [record(2)]);
    assert!(matches!(open(&file.0.join("below"), "shop", "a"), Err(CopiesFileError::Io { .. })));
}

#[test]
fn foreign_file_is_refused_and_not_changed() {
    let file = TemporaryFile::new("foreign");
    fs::write(&file.0, "a letter").unwrap();
    assert!(matches!(file.open(), Err(CopiesFileError::Damaged { .. })));
    assert_eq!(fs::read_to_string(&file.0).unwrap(), "a letter");

    fs::remove_file(&file.0).unwrap();
    let transaction = Database::create(&file.0).unwrap().begin_write().unwrap();
    transaction.open_table(TableDefinition::<u8, u8>::new("other")).unwrap();
    transaction.commit().unwrap();
    assert!(matches!(file.open(), Err(CopiesFileError::Damaged { .. })));

    fs::remove_file(&file.0).unwrap();
    owner(&Database::create(&file.0).unwrap(), (0, "shop", "a")).unwrap();
    assert!(matches!(file.open(), Err(CopiesFileError::OtherFormat { format: 0, ours: 1, .. })));
}

#[test]
fn damaged_file_is_refused() {
    let file = TemporaryFile::new("damaged");
    (file.open().unwrap().commit)(&[put(7)]).unwrap();
    let mut bytes = fs::read(&file.0).unwrap();
    let state = bytes.windows(100).position(|part| part == [7; 100]).unwrap();
    bytes[state + 50] = 8;
    for length in [bytes.len(), bytes.len() / 2, 100] {
        fs::write(&file.0, &bytes[..length]).unwrap();
        assert!(matches!(file.open(), Err(CopiesFileError::Damaged { .. })), "{length} bytes");
    }
}

/// A disk in memory that fails after a number of writes. The failing write is torn.
#[derive(Clone, Debug)]
struct FailingDisk(Arc<Mutex<(Vec<u8>, usize)>>);

fn disk_full() -> BackendError {
    io::Error::from(io::ErrorKind::StorageFull).into()
}

impl StorageBackend for FailingDisk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().expect("not poisoned").0.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(
            &self.0.lock().expect("not poisoned").0[offset as usize..][..out.len()],
        );
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let (bytes, writes_left) = &mut *self.0.lock().expect("not poisoned");
        if *writes_left == 0 {
            return Err(disk_full());
        }
        bytes.resize(length as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let (bytes, writes_left) = &mut *self.0.lock().expect("not poisoned");
        let length = [0, data.len() / 2].get(*writes_left).copied().unwrap_or(data.len());
        bytes[offset as usize..][..length].copy_from_slice(&data[..length]);
        *writes_left = writes_left.saturating_sub(1);
        if *writes_left == 0 { Err(disk_full()) } else { Ok(()) }
    }
}

#[test]
fn torn_write_loses_no_committed_record() {
    let open = |disk: &FailingDisk| {
        let database = Database::builder().create_with_backend(disk.clone()).unwrap();
        load(database, Path::new("disk"), "shop", "a").unwrap()
    };
    for writes in 1..=20 {
        let disk = FailingDisk(Arc::new(Mutex::new((Vec::new(), usize::MAX))));
        let store = open(&disk);
        disk.0.lock().unwrap().1 = writes;
        let committed =
            (0..20).take_while(|&number| (store.commit)(&[put(number)]).is_ok()).count();
        assert!(committed < 20, "the disk must fail");
        drop(store);
        disk.0.lock().unwrap().1 = usize::MAX;
        let records = open(&disk).records;
        assert!((committed..=committed + 1).contains(&records.len()), "after {writes} writes");
        assert!(records.into_iter().zip(0..).all(|(found, number)| found == record(number)));
    }
}
