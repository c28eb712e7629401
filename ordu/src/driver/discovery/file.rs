//! Discovery from a file.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::Address;

use crate::driver::discovery::{DiscoverError, Discovery};
use crate::util::blocking::run_blocking;

/// Reads the addresses of members from a file: one address per line, and comments after `#`.
///
/// The file is read every few seconds, so it can be changed while nodes run. To change the file,
/// write a new file and rename it over the old one, so that no node reads a partly written file.
#[derive(Clone, Debug)]
#[must_use = "it takes effect only in a `NodeBuilder`"]
pub struct SeedFile {
    path: PathBuf,
    interval: Duration,
}

impl SeedFile {
    const BYTES_MAX: u64 = 1 << 20;

    /// Creates a discovery that reads the file at `path` every 5 s.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), interval: Duration::from_secs(5) }
    }

    /// Sets how often the file is read. The interval varies randomly by up to a quarter.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }
}

#[async_trait]
impl Discovery for SeedFile {
    async fn discover(&self) -> Result<Vec<Address>, DiscoverError> {
        let path = self.path.clone();
        // Reading a file blocks the thread, for a long time if the file system is remote.
        let text = run_blocking(move || read(&path)).await;
        let path = &self.path;
        let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        if Self::BYTES_MAX < text.len() as u64 {
            let path = path.display();
            let max = Self::BYTES_MAX;
            return Err(format!("{path} exceeds the limit of {max} bytes for a seed file").into());
        }
        parse(path, &text)
    }

    fn interval(&self) -> Duration {
        self.interval
    }
}

/// Reads at most one byte more than the size limit, so that the caller can detect a larger file.
fn read(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?.take(SeedFile::BYTES_MAX + 1))
}

fn parse(path: &Path, text: &str) -> Result<Vec<Address>, DiscoverError> {
    let address = |(index, line): (usize, &str)| {
        let address = line.split_once('#').map_or(line, |(address, _)| address).trim();
        let bad = |error| {
            format!("invalid address in line {} of {}: {error}", index + 1, path.display()).into()
        };
        (!address.is_empty()).then(|| Address::new(address).map_err(bad))
    };
    // Some editors begin a file with a byte order mark.
    text.trim_start_matches('\u{feff}').lines().enumerate().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_may_contain_addresses_comments_and_blank_lines() {
        let parse = |text: &str| parse(Path::new("seeds"), text).map_err(|error| error.to_string());
        assert_eq!(parse(""), Ok(Vec::new()));
        assert_eq!(parse("\u{feff}a:1\r\n"), parse("a:1"));
        let found = parse("# all of them\n\n a:1 \r\nb:2 # the second\n[::1]:3").unwrap();
        assert!(found.iter().map(Address::as_str).eq(["a:1", "b:2", "[::1]:3"]), "{found:?}");
        let cause = Address::new("x".repeat(256)).unwrap_err();
        let error = format!("invalid address in line 2 of seeds: {cause}");
        assert_eq!(parse(&format!("a:1\n{}", "x".repeat(256))), Err(error));
    }
}
