//! Reads the repository's files and its dependency tree.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::Value;

/// Returns the root of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package has a parent").to_owned()
}

/// Returns a command that runs cargo without the variables that describe this package.
///
/// The build script of `ring` watches these variables. With them, cargo would build it again, and
/// all crates that depend on it.
pub fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let is_inherited =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)) {
        command.env_remove(name);
    }
    command
}

/// Builds the example `name` of the workspace, and returns the path of its program. Only a test
/// may call it.
///
/// # Panics
///
/// Panics if the example cannot be built.
pub fn example(name: &str) -> PathBuf {
    let arguments = ["build", "--workspace", "--locked", "--example", name];
    let output = cargo().args(arguments).current_dir(root()).output().expect("cargo runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cannot build the example {name}: {errors}");
    let test = env::current_exe().expect("the test has a path");
    test.ancestors().nth(2).expect("a test is in `debug/deps`").join("examples").join(name)
}

/// Returns the files below `directory` with one of `extensions`, sorted. Skips hidden directories,
/// build output and the packages of npm.
///
/// # Panics
///
/// Panics if a directory cannot be read.
pub fn sources(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let entries = fs::read_dir(directory).expect("the directory can be read");
    for entry in entries {
        let path = entry.expect("the directory can be read").path();
        let hidden = path.file_name().and_then(OsStr::to_str).is_some_and(|n| n.starts_with('.'));
        if path.is_dir() {
            if !hidden && !path.ends_with("target") && !path.ends_with("node_modules") {
                found.extend(sources(&path, extensions));
            }
        } else if path.extension().and_then(OsStr::to_str).is_some_and(|e| extensions.contains(&e))
        {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// The packages that the workspace builds on this machine, and their dependencies.
#[derive(Debug)]
pub struct Metadata {
    packages: BTreeMap<String, Value>,
    normal: BTreeMap<String, BTreeSet<String>>,
    any: BTreeMap<String, BTreeSet<String>>,
}

/// Reads the dependency tree of the workspace from cargo, with all features enabled.
///
/// # Panics
///
/// Panics if `cargo metadata` fails. It succeeds wherever cargo has just built the workspace.
pub fn metadata() -> Metadata {
    let arguments = ["metadata", "--format-version=1", "--locked", "--all-features"];
    let output = cargo()
        .args(arguments)
        .args(["--filter-platform", &host()])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo metadata failed: {errors}");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo writes JSON");

    let mut packages = BTreeMap::new();
    for package in array(&metadata["packages"]) {
        packages.insert(text(&package["id"]).to_owned(), package.clone());
    }
    let (mut normal, mut any) = (BTreeMap::new(), BTreeMap::new());
    for node in array(&metadata["resolve"]["nodes"]) {
        let id = text(&node["id"]).to_owned();
        let used = |kinds: fn(&Value) -> bool| {
            let deps = array(&node["deps"]).iter();
            let of_kind = deps.filter(|dep| array(&dep["dep_kinds"]).iter().any(kinds));
            of_kind.map(|dep| text(&dep["pkg"]).to_owned()).collect::<BTreeSet<_>>()
        };
        normal.insert(id.clone(), used(|kind| kind["kind"].is_null()));
        any.insert(id, used(|_| true));
    }
    Metadata { packages, normal, any }
}

impl Metadata {
    /// Iterates over all packages as (name, version, licence expression).
    pub fn packages(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.packages.values().map(|package| {
            let licence = package["license"].as_str().unwrap_or("none");
            (text(&package["name"]), text(&package["version"]), licence)
        })
    }

    /// Returns the names of the transitive normal dependencies of `package`, without build and
    /// dev dependencies.
    pub fn tree(&self, package: &str) -> BTreeSet<&str> {
        let mut reached = BTreeSet::new();
        let mut ahead: Vec<&str> = self.ids(package).collect();
        while let Some(id) = ahead.pop() {
            for next in &self.normal[id] {
                if reached.insert(next.as_str()) {
                    ahead.push(next);
                }
            }
        }
        reached.into_iter().map(|id| self.name(id)).collect()
    }

    /// Returns the names of all packages with a direct dependency on `package`, of any kind.
    pub fn dependents(&self, package: &str) -> BTreeSet<&str> {
        let wanted: BTreeSet<&str> = self.ids(package).collect();
        let depends = |(_, deps): &(&String, &BTreeSet<String>)| {
            deps.iter().any(|dep| wanted.contains(dep.as_str()))
        };
        self.any.iter().filter(depends).map(|(id, _)| self.name(id)).collect()
    }

    fn ids(&self, name: &str) -> impl Iterator<Item = &str> {
        self.packages.iter().filter(move |(_, p)| p["name"] == name).map(|(id, _)| id.as_str())
    }

    fn name(&self, id: &str) -> &str {
        text(&self.packages[id]["name"])
    }
}

/// Returns the host's target triple.
fn host() -> String {
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).arg("-vV").current_dir(root()).output().expect("rustc runs");
    let version = String::from_utf8(output.stdout).expect("rustc writes UTF-8");
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    host.expect("rustc prints its host").to_owned()
}

fn array(value: &Value) -> &[Value] {
    value.as_array().expect("the format is documented by cargo").as_slice()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("the format is documented by cargo")
}
