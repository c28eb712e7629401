//! Failure files: the data to replay a failed run and to read its last events.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ordu_sim::Violation;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::Plan;
use crate::run::Report;

const FORMAT: u32 = 2;

/// A run that failed.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// The version of the file format.
    pub format: u32,
    /// The commit of the code that ran the plan, or `unknown`.
    pub commit: String,
    /// The broken promise.
    pub violation: Violation,
    /// The hash of the trace, in hexadecimal.
    pub trace_hash: String,
    /// The seed that generated the plan before it was shrunk.
    pub seed: u64,
    /// The number of steps before the plan was shrunk.
    pub steps_before: usize,
    /// The plan.
    pub plan: Plan,
    /// The last lines of the trace.
    pub tail: Vec<String>,
}

impl Failure {
    /// Returns the failure of a run of `plan`, or `None` if the run passed.
    pub fn of(plan: &Plan, report: &Report, commit: &str) -> Option<Self> {
        let violation = report.verdict.violation()?.clone();
        Some(Self {
            format: FORMAT,
            commit: commit.to_owned(),
            violation,
            trace_hash: hex(report.trace_hash),
            seed: plan.seed,
            steps_before: plan.steps.len(),
            plan: plan.clone(),
            tail: report.tail.lines().map(str::to_owned).collect(),
        })
    }

    /// Reads a failure from the file at `path`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, has another format version, or contains an invalid plan.
    pub fn read(path: &Path) -> Result<Self, FailureError> {
        let failure: Self = read_json(path)?;
        if failure.format != FORMAT {
            let theirs = failure.format;
            return Err(malformed(path, format!("unsupported format {theirs}, expected {FORMAT}")));
        }
        failure.plan.check().map_err(|wrong| malformed(path, wrong))?;
        Ok(failure)
    }

    /// Writes the failure into `directory`, and returns the path of the file. Creates a missing
    /// directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the file cannot be written.
    pub fn write(&self, directory: &Path) -> Result<PathBuf, FailureError> {
        let promise = self.violation.promise.to_lowercase();
        let path = directory.join(format!("{}-{promise}.json", self.seed));
        let wrong = |source| FailureError::Write { path: path.clone(), source };
        fs::create_dir_all(directory).map_err(wrong)?;
        let text = serde_json::to_string_pretty(self).expect("a failure can be serialized");
        fs::write(&path, text + "\n").map_err(wrong)?;
        Ok(path)
    }
}

impl Plan {
    /// Reads the plan in the file at `path`, which contains a plan or a [`Failure`].
    ///
    /// # Errors
    ///
    /// Fails like [`Failure::read`].
    pub fn read(path: &Path) -> Result<Self, FailureError> {
        let mut value: Value = read_json(path)?;
        if value.get("format").is_some() {
            return Failure::read(path).map(|failure| failure.plan);
        }
        let plan: Self = serde_json::from_value(value.take()).map_err(|of| malformed(path, of))?;
        plan.check().map_err(|wrong| malformed(path, wrong))?;
        Ok(plan)
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, FailureError> {
    let wrong = |source| FailureError::Read { path: path.to_owned(), source };
    serde_json::from_str(&fs::read_to_string(path).map_err(wrong)?)
        .map_err(|of| malformed(path, of))
}

fn malformed(path: &Path, reason: impl ToString) -> FailureError {
    FailureError::Malformed { path: path.to_owned(), reason: reason.to_string() }
}

/// Formats `hash` as 16 hexadecimal digits.
pub fn hex(hash: u64) -> String {
    format!("{hash:016x}")
}

/// An error while reading or writing a failure file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FailureError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}", path = path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file can be read, but contains no valid failure or plan.
    #[error("invalid file {path}: {reason}", path = path.display())]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with its content.
        reason: String,
    },
    /// The file cannot be written.
    #[error("cannot write {path}: {source}", path = path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}
