//! The results of a run. Each is appended to a file at once, so that an interrupted run can resume.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

use crate::job::Outcome;

/// What is known so far.
#[derive(Debug)]
pub(crate) struct Journal {
    file: File,
    pub(crate) kills: BTreeMap<usize, Kill>,
    pub(crate) reached: BTreeSet<usize>,
    pub(crate) acted: BTreeSet<usize>,
    /// The finished jobs, with the processor seconds that each takes from the budget of its layer.
    pub(crate) finished: BTreeMap<String, f64>,
    /// The jobs that fail without any bug, each with the reason.
    pub(crate) ignored: BTreeMap<String, String>,
}

/// Which job has killed a bug.
#[derive(Debug)]
pub(crate) struct Kill {
    pub(crate) layer: String,
    /// The job, and why it has failed.
    pub(crate) cause: String,
}

impl Journal {
    /// Opens or creates the file at `path`, and reads the results in it.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        let mut journal = Self {
            file,
            kills: BTreeMap::new(),
            reached: BTreeSet::new(),
            acted: BTreeSet::new(),
            finished: BTreeMap::new(),
            ignored: BTreeMap::new(),
        };
        for line in fs::read_to_string(path)?.lines() {
            journal
                .apply(line)
                .with_context(|| format!("{} is damaged; delete it", path.display()))?;
        }
        Ok(journal)
    }

    pub(crate) fn kill(&mut self, bug: usize, layer: &str, cause: &str) -> Result<()> {
        self.append(&format!("killed\t{bug}\t{layer}\t{cause}"))
    }

    pub(crate) fn finish(&mut self, job: &str, seconds: f64) -> Result<()> {
        self.append(&format!("finished\t{job}\t{seconds:.3}"))
    }

    pub(crate) fn ignore(&mut self, job: &str, reason: &str) -> Result<()> {
        self.append(&format!("ignored\t{job}\t{reason}"))
    }

    /// Records the bugs that were reached or have acted for the first time.
    pub(crate) fn observe(&mut self, outcome: &Outcome) -> Result<()> {
        for bug in &outcome.reached {
            if !self.reached.contains(bug) {
                self.append(&format!("reached\t{bug}"))?;
            }
        }
        for bug in &outcome.acted {
            if !self.acted.contains(bug) {
                self.append(&format!("acted\t{bug}"))?;
            }
        }
        Ok(())
    }

    fn append(&mut self, line: &str) -> Result<()> {
        self.apply(line).expect("the journal can read its own lines");
        self.file.write_all(format!("{line}\n").as_bytes()).context("cannot save a result")
    }

    /// Applies one line of the file. Returns `None` if the line is invalid.
    fn apply(&mut self, line: &str) -> Option<()> {
        match Vec::from_iter(line.split('\t'))[..] {
            ["killed", bug, layer, cause, ..] => {
                let kill = Kill { layer: layer.to_owned(), cause: cause.to_owned() };
                self.kills.insert(bug.parse().ok()?, kill);
            }
            ["finished", job, seconds] => {
                self.finished.insert(job.to_owned(), seconds.parse().ok()?);
            }
            ["ignored", job, reason, ..] => {
                self.ignored.insert(job.to_owned(), reason.to_owned());
            }
            ["reached", bug] => {
                self.reached.insert(bug.parse().ok()?);
            }
            ["acted", bug] => {
                self.acted.insert(bug.parse().ok()?);
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_survive_a_restart() {
        let path = std::env::temp_dir().join(format!("ordu-mutants-{}", std::process::id()));
        let mut journal = Journal::open(&path).unwrap();
        journal.kill(3, "gate", "a test (timed out)").unwrap();
        journal
            .observe(&Outcome { reached: vec![1], acted: vec![2], ..Outcome::default() })
            .unwrap();
        journal.ignore("another test", "exit code 1").unwrap();
        journal.finish("a test", 1.5).unwrap();

        let resumed = Journal::open(&path).unwrap();
        fs::remove_file(path).unwrap();
        assert_eq!(resumed.kills[&3].cause, "a test (timed out)");
        assert_eq!(resumed.reached, [1].into());
        assert_eq!(resumed.acted, [2].into());
        assert_eq!(resumed.ignored["another test"], "exit code 1");
        assert_eq!(resumed.finished["a test"], 1.5);
    }
}
