//! Builds the test programs of the planted copy, and lists their tests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::tree::{Tree, elements, json_lines, output};

/// The command line of the world simulator. It is the only program that is not a test.
pub(crate) const WORLD: &str = "ordu-world";

/// Cargo builds [`WORLD`] with the settings of tests only for an integration test of its package.
const WORLD_TEST: &str = "cli";

/// A program that cargo has built.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    /// The name of its cargo target, such as `ordu_core` or `simulated`. The tests of a binary
    /// are called `bin/NAME`, because a library can have the same name.
    pub(crate) name: String,
    pub(crate) executable: PathBuf,
    /// The folder of its package.
    pub(crate) folder: PathBuf,
}

impl Program {
    /// Returns whether the program tests the core or the world, and so has no shard machine.
    pub(crate) fn has_only_the_core(&self) -> bool {
        self.folder.ends_with("core") || self.folder.ends_with("sim/world")
    }

    /// Returns whether the program tests only state machines, so that each run has the same result.
    pub(crate) fn is_deterministic(&self) -> bool {
        self.has_only_the_core() || self.folder.ends_with("entities/shards")
    }

    /// Returns the names of its tests, without those that are ignored.
    pub(crate) fn tests(&self) -> Result<Vec<String>> {
        let list = |options: &[&str]| -> Result<BTreeSet<String>> {
            let text = output(Command::new(&self.executable).arg("--list").args(options))?;
            let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
            Ok(names.map(String::from).collect())
        };
        Ok(list(&[])?.difference(&list(&["--ignored"])?).cloned().collect())
    }
}

/// The programs to build.
pub(crate) enum Selection<'a> {
    All,
    Named(BTreeSet<&'a str>),
}

/// Builds at least the programs of `selection`, with the same settings as `.ci/run`.
pub(crate) fn build(tree: &Tree, selection: &Selection, optimizes: bool) -> Result<Vec<Program>> {
    let mut command = tree.cargo("test");
    command.args(["--no-run", "--message-format=json-render-diagnostics"]);
    if optimizes {
        command.args(["--config", ".cargo/optimized.toml"]);
    }
    match selection {
        Selection::All => command.args(["--workspace", "--tests"]),
        Selection::Named(names) => command.args(target_arguments(tree, names)?),
    };
    Ok(json_lines(&output(&mut command)?).iter().filter_map(built_program).collect())
}

/// Returns the program called `name`.
pub(crate) fn find<'a>(programs: &'a [Program], name: &str) -> Result<&'a Program> {
    let program = programs.iter().find(|program| program.name == name);
    program.with_context(|| format!("cargo has not built the program {name}"))
}

/// Returns the arguments with which `cargo test` builds the programs `names`.
fn target_arguments(tree: &Tree, names: &BTreeSet<&str>) -> Result<BTreeSet<String>> {
    let metadata = output(tree.cargo("metadata").args(["--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let mut missing = names.clone();
    if missing.remove(WORLD) {
        missing.insert(WORLD_TEST);
    }
    let mut packages = BTreeSet::new();
    let mut targets = BTreeSet::new();
    for package in elements(&metadata["packages"]) {
        for target in elements(&package["targets"]).filter(|target| target["test"] == true) {
            if missing.remove(test_program_name(target).as_str()) {
                packages.insert(format!("--package={}", text(&package["name"])));
                targets.insert(match text(&target["kind"][0]) {
                    "lib" | "proc-macro" => "--lib".to_owned(),
                    kind => format!("--{kind}={}", text(&target["name"])),
                });
            }
        }
    }
    ensure!(missing.is_empty(), "the workspace has no test programs called {missing:?}");
    // With `--workspace`, the crates have the same features as in a build of all programs, which
    // can then reuse them. But `--lib` would select the unit tests of every crate.
    if !targets.contains("--lib") {
        packages = BTreeSet::from(["--workspace".to_owned()]);
    }
    Ok(&packages | &targets)
}

fn built_program(artifact: &Value) -> Option<Program> {
    let name = if artifact["profile"]["test"] == true {
        test_program_name(&artifact["target"])
    } else {
        (artifact["target"]["name"] == WORLD).then(|| WORLD.to_owned())?
    };
    let executable = artifact["executable"].as_str()?.into();
    let folder = Path::new(artifact["manifest_path"].as_str()?).parent()?.to_owned();
    Some(Program { name, executable, folder })
}

fn test_program_name(target: &Value) -> String {
    let prefix = if target["kind"][0] == "bin" { "bin/" } else { "" };
    format!("{prefix}{}", text(&target["name"]))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
