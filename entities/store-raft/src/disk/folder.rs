//! The real directory of a replica or a backup.
//!
//! Windows can refuse a rename or a removal while another program, such as a virus scanner, has the
//! file open. There, [`retry_transient_io`] retries the operation for half a second.

use std::fs::{self, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::disk::tree::{LsmTree, Shared};
use crate::engine::{File, Tree, Volume};

const LOCK: &str = "lock";

/// The suffix of a small file that is still being written.
const DRAFT: &str = ".partial";

/// The name prefix of a directory that holds a replica which was set aside.
const SET_ASIDE: &str = "set-aside-";

pub(super) struct Folder {
    path: PathBuf,
    shared: Arc<Shared>,
}

impl Folder {
    /// Creates the directory if it is missing. Fails with `ResourceBusy` if it is in use.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if !path.try_exists()? {
            create_private(path)?;
            sync_name(path)?;
        }
        let lock = private_file(&path.join(LOCK))?;
        lock.try_lock().map_err(lock_error)?;
        // The last run may have failed to sync a rename. The new name must be durable before this
        // run removes the files that only the old one refers to.
        sync_directory(path)?;
        Ok(Self { path: path.to_owned(), shared: Arc::new(Shared::new(lock)) })
    }
}

impl Volume for Folder {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != LOCK && !name.ends_with(DRAFT));
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let name_file = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
        fs::read(self.path.join(name)).map_err(name_file)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let draft = self.path.join(format!("{name}{DRAFT}"));
        let mut file = private_file(&draft)?;
        file.set_len(0)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        // The new content may refer to a file or a tree that was just created. A power loss can
        // keep any of the unsynced changes of a directory, so it could keep only the rename.
        sync_directory(&self.path)?;
        retry_transient_io(|| fs::rename(&draft, self.path.join(name)))?;
        // Windows syncs the new name with the file.
        if cfg!(unix) { sync_directory(&self.path) } else { file.sync_all() }
    }

    fn open_file(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(private_file(&self.path.join(name))?))
    }

    fn create_tree(&self, name: &str) -> io::Result<Arc<dyn Tree>> {
        let path = self.path.join(name);
        create_private(&path)?;
        Ok(Arc::new(LsmTree::create(path, &self.shared)?))
    }

    fn open_tree(&self, name: &str) -> io::Result<Arc<dyn Tree>> {
        // See `Folder::open` for why this is needed.
        sync_directory(&self.path.join(name))?;
        Ok(Arc::new(LsmTree::open(self.path.join(name), &self.shared)?))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        let remove = if path.is_dir() { fs::remove_dir_all } else { fs::remove_file };
        retry_transient_io(|| remove(&path))
    }

    #[cfg(unix)]
    fn free_bytes(&self) -> Option<u64> {
        let space = rustix::fs::statvfs(&self.path).ok()?;
        Some(space.f_bavail.saturating_mul(space.f_frsize))
    }

    #[cfg(not(unix))]
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    fn capacity(&self) -> Option<u64> {
        let free_before = self.free_bytes()?;
        let used = size_of_files(&self.path).ok()?;
        Some(used.saturating_add(free_before.min(self.free_bytes()?)))
    }

    fn find_set_aside(&self) -> Option<String> {
        let mut entries = fs::read_dir(self.path.parent()?).ok()?.flatten();
        let found =
            entries.find(|entry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE));
        Some(found?.path().display().to_string())
    }

    fn interrupt(&self) {
        self.shared.interrupt();
    }

    fn release(&self) {
        self.shared.release();
    }
}

impl File for fs::File {
    #[cfg(unix)]
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    #[cfg(not(unix))]
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        io::Seek::seek(self, io::SeekFrom::Start(offset))?;
        self.write_all(bytes)
    }

    /// Writes one page at a time. Linux would cache a single large write as one large page, and
    /// every later write would dirty all of it.
    fn pad(&mut self, mut range: Range<u64>) -> io::Result<()> {
        const PAGE: &[u8] = &[0; 4_096];
        while !range.is_empty() {
            let end = range.end.min((range.start + 1).next_multiple_of(PAGE.len() as u64));
            self.write_at(range.start, &PAGE[..(end - range.start) as usize])?;
            range.start = end;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

/// Fails if a file is removed during the scan.
fn size_of_files(path: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        sum += if metadata.is_dir() { size_of_files(&entry.path())? } else { metadata.len() };
    }
    Ok(sum)
}

fn retry_transient_io(mut operation: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    if cfg!(windows) {
        for _ in 0..10 {
            if operation().is_ok() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    operation()
}

fn lock_error(error: TryLockError) -> io::Error {
    match error {
        TryLockError::WouldBlock => io::Error::new(ErrorKind::ResourceBusy, "it is in use"),
        TryLockError::Error(error) => error,
    }
}

/// Creates a directory and its missing parents. On Unix, only their owner has access.
fn create_private(path: &Path) -> io::Result<()> {
    let mut directories = fs::DirBuilder::new();
    #[cfg(unix)]
    directories.mode(0o700);
    directories.recursive(true).create(path)
}

fn private_file(path: &Path) -> io::Result<fs::File> {
    let mut options = fs::File::options();
    #[cfg(unix)]
    options.mode(0o600);
    options.write(true).create(true).truncate(false).open(path)
}

/// Windows cannot sync a directory.
fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(unix) { fs::File::open(path)?.sync_all() } else { Ok(()) }
}

/// Makes a directory's entry durable by syncing its ancestors, which may be new too. Errors above
/// the direct parent are ignored, because this user may have no access there.
fn sync_name(path: &Path) -> io::Result<()> {
    let path = path.canonicalize()?;
    let mut parents = path.ancestors().skip(1);
    parents.next().map_or(Ok(()), sync_directory)?;
    for parent in parents {
        drop(sync_directory(parent));
    }
    Ok(())
}

/// Durably renames a complete, closed directory to its final name. A rename can only replace an
/// empty directory. On Windows, it fails while any file in the directory is open.
pub(crate) fn publish(partial: &Path, path: &Path) -> io::Result<()> {
    retry_transient_io(|| fs::rename(partial, path))?;
    sync_name(path)
}

/// Moves a closed store into a new directory beside it, from which a backup can be recovered.
pub(super) fn set_aside(path: &Path, number: u64) -> io::Result<()> {
    let directory = path.with_file_name(format!("{SET_ASIDE}{number:016x}"));
    create_private(&directory)?;
    let target = directory.join(path.file_name().expect("a store has a name"));
    // An earlier attempt can have failed after its rename.
    if target.exists() { sync_name(&target) } else { publish(path, &target) }
}

/// Copies a directory that is not in use. `source` may be read-only. The copy is not synced.
pub(crate) fn copy_closed(source: &Path, target: &Path) -> io::Result<()> {
    let lock = match fs::File::open(source.join(LOCK)) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        opened => Some(opened?),
    };
    if let Some(lock) = &lock {
        lock.try_lock_shared().map_err(lock_error)?;
    }
    copy_directory(source, target)
}

/// `fs::copy` would also copy the permissions.
fn copy_directory(source: &Path, target: &Path) -> io::Result<()> {
    create_private(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let copy = target.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &copy)?;
        } else if entry.file_name() != LOCK {
            io::copy(&mut fs::File::open(entry.path())?, &mut private_file(&copy)?)?;
        }
    }
    Ok(())
}
