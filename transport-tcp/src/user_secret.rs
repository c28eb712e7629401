//! The secret of the nodes that have no credentials of their own.
//!
//! Each user of a machine can connect to a port on loopback, and a member is fully trusted. So like
//! Erlang's cookie, a file that only its owner can read holds a secret for all nodes of one user.
//! The first node creates that file.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::LazyLock;
use std::{env, fmt};

use ordu_core::Secret;
use tempfile::NamedTempFile;

/// Limits what is read of a file that Ordu has not written.
const FILE_BYTES_MAX: u64 = 1_024;

/// Returns the secret of the user who runs this program.
///
/// A container may have no home folder, and no writable folder at all. The secret then lies in the
/// folder for temporary files, or is known only to the nodes of this process.
pub(crate) fn load() -> Secret {
    static OF_PROCESS: LazyLock<Secret> =
        LazyLock::new(|| random_text().parse().expect("32 random bytes are a valid secret"));

    let folders = env::home_dir().into_iter().chain([env::temp_dir()]);
    for folder in folders.filter(|folder| folder.is_absolute()) {
        match load_from(&folder) {
            Ok(secret) => return secret,
            Err(error) => {
                let error = error.to_string();
                tracing::debug!(?folder, error, "cannot keep the user's secret in this folder");
            }
        }
    }
    tracing::info!("no folder can hold the user's secret, so only nodes of this process can join");
    OF_PROCESS.clone()
}

fn load_from(folder: &Path) -> io::Result<Secret> {
    let path = folder.join(file_name());
    if !path.try_exists()? {
        create(folder, &path)?;
    }
    let mut text = String::new();
    open_private(&path)?.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    text.parse().map_err(io::Error::other)
}

/// Nodes that start together must get one secret, so the file appears whole, and only once.
fn create(folder: &Path, path: &Path) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(folder)?;
    writeln!(file, "{}", random_text())?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(path) {
        Err(failure) if failure.error.kind() != io::ErrorKind::AlreadyExists => Err(failure.error),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn random_text() -> String {
    let mut bytes = [0; Secret::BYTES_MIN];
    getrandom::fill(&mut bytes).expect("the system provides random bytes");
    fmt::from_fn(|f| bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))).to_string()
}

/// The name has the id of the user, because users can share a folder, as after `sudo -E`.
#[cfg(unix)]
fn file_name() -> String {
    format!(".ordu-secret-{}", rustix::process::geteuid().as_raw())
}

/// Refuses a file that another user can read, or may have planted.
#[cfg(unix)]
fn open_private(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

    use rustix::fs::OFlags;

    // A link could lead to a file with known content, and a named pipe would block.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    let is_own = metadata.is_file() && metadata.uid() == rustix::process::geteuid().as_raw();
    if !is_own || metadata.mode() & 0o077 != 0 {
        return Err(io::Error::other("other users have access to the file"));
    }
    Ok(file)
}

#[cfg(not(unix))]
fn file_name() -> String {
    ".ordu-secret".to_owned()
}

/// On Windows, both folders belong to one user, and a new file inherits their permissions.
#[cfg(not(unix))]
fn open_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).open(path)
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::thread;

    use super::*;

    #[test]
    fn nodes_that_start_together_leave_one_private_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(file_name());
        let load = || load_from(folder.path()).map(|_| fs::read(&path).unwrap()).unwrap();
        let seen = thread::scope(|scope| [(); 8].map(|()| scope.spawn(load)).map(|run| run.join()));
        assert!(seen.into_iter().all(|content| content.unwrap() == fs::read(&path).unwrap()));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn file_that_others_can_read_or_may_have_planted_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(file_name());
        load_from(folder.path()).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        load_from(folder.path()).unwrap_err();

        let known = folder.path().join("known");
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        fs::rename(&path, &known).unwrap();
        symlink(&known, &path).unwrap();
        load_from(folder.path()).unwrap_err();
    }
}
