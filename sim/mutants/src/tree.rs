//! The copy of the repository in which the bugs are planted.
//!
//! The copy and its build always have the same paths, and only files that differ are written. So
//! cargo rebuilds no more than it would in the repository itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xxhash_rust::xxh3::Xxh3;

use crate::bug::Bugs;
use crate::plant::planted_files;

/// The repository, and the folder that holds its copy, the build and the results.
pub(crate) struct Tree {
    root: PathBuf,
    folder: PathBuf,
    files: BTreeSet<String>,
    /// A second run would replace the programs under the first one.
    _lock: fs::File,
}

/// An error of the compiler.
pub(crate) struct CompileError {
    pub(crate) text: String,
    /// The files and lines that the error and its notes point at.
    pub(crate) places: Vec<(String, usize)>,
}

impl Tree {
    /// Lists the files of the repository at `root`, including new ones that git does not ignore.
    pub(crate) fn open(root: PathBuf, folder: PathBuf) -> Result<Self> {
        for name in ["tree", "results", "scratch"] {
            fs::create_dir_all(folder.join(name))?;
        }
        let lock = fs::File::create(folder.join("lock"))?;
        lock.try_lock().with_context(|| format!("another run uses {}", folder.display()))?;
        let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let listing = output(Command::new("git").args(arguments).current_dir(&root))?;
        let present = listing.split('\0').filter(|file| root.join(file).is_file());
        let files = present.map(String::from).collect();
        Ok(Self { root, folder, files, _lock: lock })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn files(&self) -> &BTreeSet<String> {
        &self.files
    }

    /// Returns the folder for draws and journals.
    pub(crate) fn results(&self) -> PathBuf {
        self.folder.join("results")
    }

    /// Returns the folder for the output of running tests.
    pub(crate) fn scratch(&self) -> PathBuf {
        self.folder.join("scratch")
    }

    /// Makes the copy equal to the repository with `bugs`. Returns a hash of all its files except
    /// for documents, which cannot change the result of a test.
    pub(crate) fn plant(&self, bugs: &Bugs) -> Result<u64> {
        let copy = self.folder.join("tree");
        let mut contents = BTreeMap::new();
        for file in &self.files {
            contents.insert(copy.join(file), fs::read(self.root.join(file))?);
        }
        for (file, text) in planted_files(&self.root, bugs)? {
            contents.insert(copy.join(file), text.into_bytes());
        }
        remove_others(&copy, &contents)?;

        let mut hash = Xxh3::new();
        for (path, bytes) in &contents {
            if path.extension().is_none_or(|extension| extension != "md") {
                hash.update(bytes);
            }
            if fs::read(path).ok().as_ref() != Some(bytes) {
                fs::create_dir_all(path.parent().expect("a file is in a folder"))?;
                fs::write(path, bytes)
                    .with_context(|| format!("cannot write {}", path.display()))?;
                if let Ok(original) = fs::metadata(self.root.join(path.strip_prefix(&copy)?)) {
                    fs::set_permissions(path, original.permissions())?;
                }
            }
        }
        Ok(hash.digest())
    }

    /// Plants `bugs`, and type-checks the core and the shard machine. That takes seconds, whereas
    /// the real build would take minutes to meet the same errors.
    pub(crate) fn check(&self, bugs: &Bugs) -> Result<Vec<CompileError>> {
        self.plant(bugs)?;
        let mut command = self.cargo("check");
        command.args(["--quiet", "--message-format=json", "-p", "ordu-core", "-p", "ordu-shards"]);
        let output = command.stderr(Stdio::piped()).output().context("cannot run cargo")?;
        let messages = json_lines(&String::from_utf8_lossy(&output.stdout));
        let errors = Vec::from_iter(messages.iter().filter_map(compile_error));
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() || !errors.is_empty(), "cargo check failed:\n{complaint}");
        Ok(errors)
    }

    /// Returns a command that runs cargo in the copy.
    pub(crate) fn cargo(&self, subcommand: &str) -> Command {
        let mut command = Command::new("cargo");
        command.args([subcommand, "--locked"]).current_dir(self.folder.join("tree"));
        command.env("CARGO_TARGET_DIR", self.folder.join("build"));
        command
    }
}

/// Runs `command`, which must succeed, and returns what it has printed. Its errors stay visible.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} has failed: {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the lines of `text` that are JSON.
pub(crate) fn json_lines(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Returns the elements of a JSON array, or nothing for any other value.
pub(crate) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn compile_error(line: &Value) -> Option<CompileError> {
    let message = &line["message"];
    let parts = elements(&message["children"]).chain([message]);
    let place = |span: &Value| {
        Some((span["file_name"].as_str()?.to_owned(), span["line_start"].as_u64()? as usize))
    };
    let places = Vec::from_iter(parts.flat_map(|part| elements(&part["spans"])).filter_map(place));
    let text = message["rendered"].as_str()?.to_owned();
    (message["level"] == "error" && !places.is_empty()).then_some(CompileError { text, places })
}

/// Removes the files below `folder` that `kept` lacks. Cargo would build a deleted test otherwise.
fn remove_others(folder: &Path, kept: &BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_others(&entry.path(), kept)?;
        } else if !kept.contains_key(&entry.path()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
