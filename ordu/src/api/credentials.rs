//! Replaces the secrets or certificates of a running node.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ordu_core::{Credentials, CredentialsError, Secret};
use zeroize::Zeroizing;

use crate::node::Node;
use crate::util::blocking::run_blocking;

const FILE_BYTES_MAX: usize = 1 << 20;

pub(crate) fn replace_credentials(
    node: &Node,
    credentials: Credentials,
) -> Result<(), SetCredentialsError> {
    let tcp = node.tcp().ok_or(SetCredentialsError::NoTransport)?;
    tcp.set_credentials(&credentials)?;
    node.reporter().symptoms().set_validity(credentials.validity());
    tracing::info!(node = %node.id(), credentials = credentials.to_string(), "replaced the credentials");
    Ok(())
}

/// The error of [`Admin::set_credentials`](crate::admin::Admin::set_credentials). The node keeps
/// its credentials.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SetCredentialsError {
    /// The credentials do not fit this node.
    #[error(transparent)]
    Invalid(#[from] CredentialsError),
    /// The node has stopped, or has a [custom transport](crate::NodeBuilder::transport). Set the
    /// credentials on that transport.
    #[error("the node has stopped or has a custom transport; set the credentials there")]
    NoTransport,
}

/// Files from which a node reads its credentials, at the start and whenever they change. Pass them
/// to [`NodeBuilder::credential_files`](crate::NodeBuilder::credential_files).
///
/// The node reads the files at an interval, on the blocking threads of tokio. It applies a change
/// like [`Admin::set_credentials`](crate::admin::Admin::set_credentials) once two reads have
/// returned the same content. While a file is missing or invalid, the node keeps its credentials,
/// logs a warning, and reports `invalid-credentials`. The same applies once the certificate in the
/// files has expired. A file can have 1 MiB.
#[derive(Clone, Debug)]
#[must_use = "it takes effect only in a `NodeBuilder`"]
pub struct CredentialFiles {
    paths: Vec<PathBuf>,
    parse: fn(&[FileContent]) -> Result<Credentials, String>,
    interval: Duration,
}

type FileContent = Zeroizing<Vec<u8>>;

impl CredentialFiles {
    const INTERVAL: Duration = Duration::from_secs(2);
    const INTERVAL_MIN: Duration = Duration::from_millis(10);

    /// Reads one or two secrets from the file at `path`, one in each line. The node dials with the
    /// first secret, and accepts both.
    ///
    /// The last line must end with a line break, which shows that the secret is complete. The file
    /// cannot contain comments: a line with `#` at its start or with a space within it is an error.
    pub fn secrets(path: impl Into<PathBuf>) -> Self {
        let parse = |contents: &[FileContent]| parse_secrets(&contents[0]);
        Self { paths: vec![path.into()], parse, interval: Self::INTERVAL }
    }

    /// Reads the arguments of [`Credentials::tls`] from three files in the PEM format.
    #[cfg(feature = "tls")]
    pub fn tls(
        chain: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authorities: impl Into<PathBuf>,
    ) -> Self {
        let parse = |pem: &[FileContent]| {
            Credentials::tls(&*pem[0], &*pem[1], &*pem[2]).map_err(|error| error.to_string())
        };
        let paths = vec![chain.into(), key.into(), authorities.into()];
        Self { paths, parse, interval: Self::INTERVAL }
    }

    /// Sets how often the node reads the files. A change takes effect within two intervals.
    /// Default: 2 s; minimum: 10 ms.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval.max(Self::INTERVAL_MIN);
        self
    }

    async fn read(&self) -> Result<Vec<FileContent>, String> {
        let paths = self.paths.clone();
        let contents = run_blocking(move || paths.iter().map(|path| read_file(path)).collect());
        contents.await.map_err(|error| error.to_string())
    }

    fn credentials(&self, contents: &[FileContent]) -> Result<Credentials, String> {
        (self.parse)(contents).map_err(|error| self.describe(&error))
    }

    /// Returns the secret with which the node dials, unless the files are for TLS.
    fn first_secret(contents: &[FileContent]) -> Option<&[u8]> {
        let [secrets] = contents else { return None };
        secrets.split(u8::is_ascii_whitespace).find(|line| !line.is_empty())
    }

    fn describe(&self, error: &str) -> String {
        let paths: Vec<_> = self.paths.iter().map(|path| path.display().to_string()).collect();
        format!("{}: {error}", paths.join(", "))
    }
}

fn read_file(path: &Path) -> io::Result<FileContent> {
    File::open(path)
        .and_then(read_all)
        .map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))
}

/// Unlike [`Read::read_to_end`], this function zeroes each buffer that it outgrows.
fn read_all(mut file: impl Read) -> io::Result<FileContent> {
    let mut content = FileContent::new(vec![0; 1 << 10]);
    let mut length = 0;
    while length <= FILE_BYTES_MAX {
        if length == content.len() {
            let mut larger = FileContent::new(vec![0; 2 * length]);
            larger[..length].copy_from_slice(&content);
            content = larger;
        }
        match file.read(&mut content[length..]) {
            Ok(0) => {
                content.truncate(length);
                return Ok(content);
            }
            Ok(bytes) => length += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::FileTooLarge.into())
}

fn parse_secrets(content: &[u8]) -> Result<Credentials, String> {
    let text = str::from_utf8(content).map_err(|_| "expected text; use hexadecimal digits")?;
    // Some editors begin a file with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    if !text.is_empty() && !text.ends_with('\n') {
        return Err("the file is incomplete; end its last line with a line break".to_owned());
    }
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    // A long comment would be a valid secret, and easy to guess.
    if lines.iter().any(|line| line.starts_with('#') || line.contains(char::is_whitespace)) {
        return Err("a line starts with `#` or contains a space; remove all comments".to_owned());
    }
    let secret = |line: &str| line.parse::<Secret>().map_err(|error| error.to_string());
    match lines[..] {
        [only] => Ok(secret(only)?.into()),
        [current, other] => Ok(Credentials::secrets(secret(current)?, secret(other)?)),
        _ => Err(format!("found {} secrets; write one or two, one in each line", lines.len())),
    }
}

/// Applies the changes of [`CredentialFiles`] to a node.
pub(crate) struct CredentialWatcher {
    files: CredentialFiles,
    /// The contents from which the node has its credentials.
    applied: Vec<FileContent>,
    credentials: Credentials,
}

impl CredentialWatcher {
    pub(crate) async fn load(files: CredentialFiles) -> Result<(Self, Credentials), String> {
        let applied = files.read().await?;
        let credentials = files.credentials(&applied)?;
        Ok((Self { files, applied, credentials: credentials.clone() }, credentials))
    }

    /// Never completes.
    pub(crate) async fn watch(mut self, node: &Node) {
        let runtime = node.runtime();
        let mut last = Ok(self.applied.clone());
        loop {
            runtime.sleep_until(runtime.now() + self.files.interval).await;
            let read = self.files.read().await;
            // Another program may still be writing, or may have replaced only one of the files.
            if read != last {
                last = read;
                continue;
            }
            let error = read.and_then(|contents| self.apply(node, contents)).err();
            let is_new = node.reporter().symptoms().set_credentials_error(error.clone());
            if let Some(error) = error.filter(|_| is_new) {
                tracing::warn!(node = %node.id(), error, "cannot use the credential files");
            }
        }
    }

    fn apply(&mut self, node: &Node, contents: Vec<FileContent>) -> Result<(), String> {
        if contents == self.applied {
            let checked = self.credentials.check();
            return checked.map_err(|error| self.files.describe(&error.to_string()));
        }
        let credentials = self.files.credentials(&contents)?;
        replace_credentials(node, credentials.clone()).map_err(|error| error.to_string())?;
        if CredentialFiles::first_secret(&contents) != CredentialFiles::first_secret(&self.applied)
        {
            tracing::info!(node = %node.id(), "dialling with another secret");
        }
        self.applied = contents;
        self.credentials = credentials;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comment_or_empty_file_is_no_secret() {
        let secret = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
        parse_secrets(format!(" {secret} \r\n\n").as_bytes()).unwrap();
        let marked = parse_secrets("\u{feff}\r\n".as_bytes());
        assert!(marked.unwrap_err().starts_with("found 0 secrets"));
        assert!(parse_secrets(b"").unwrap_err().starts_with("found 0 secrets"));
        for rest in [
            "\n# rotated on 2026-01-01 by the operator",
            "\n  #rotated-on-2026-01-01-by-the-operator",
            "\n// rotated on 2026-01-01 by the operator",
            " # the new one",
        ] {
            let error = parse_secrets(format!("{secret}{rest}\n").as_bytes()).unwrap_err();
            assert!(error.contains("comments"), "{error}");
        }
    }

    #[test]
    fn file_is_read_up_to_the_limit() {
        let bytes = b"abc".repeat(FILE_BYTES_MAX / 2);
        for length in [0, 1 << 10, 5_000, FILE_BYTES_MAX] {
            assert!(*read_all(&bytes[..length]).unwrap() == bytes[..length], "{length} bytes");
        }
        let error = read_all(&bytes[..=FILE_BYTES_MAX]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
