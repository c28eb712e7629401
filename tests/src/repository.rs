//! Finds the repository's files, and runs cargo on it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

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
    let arguments = ["build", "--workspace", "--locked", "--profile=test", "--example", name];
    let output = cargo().args(arguments).current_dir(root()).output().expect("cargo runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cannot build the example {name}: {errors}");
    let test = env::current_exe().expect("the test has a path");
    let profile = test.ancestors().find(|folder| folder.ends_with("debug"));
    profile.expect("a test is below the folder `debug`").join("examples").join(name)
}

/// Returns the text of each file with one of `extensions` below `folder` of the repository, by its
/// path within `folder`. Skips hidden directories, build output and the packages of npm.
///
/// # Panics
///
/// Panics if a directory or a file cannot be read.
pub fn sources(folder: &str, extensions: &[&str]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(root().join(folder)).expect("the directory can be read") {
        let path = entry.expect("the directory can be read").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if !name.starts_with('.') && name != "target" && name != "node_modules" {
                let inner = sources(&path.to_string_lossy(), extensions).into_iter();
                found.extend(inner.map(|(file, text)| (format!("{name}/{file}"), text)));
            }
        } else if name.rsplit_once('.').is_some_and(|(_, end)| extensions.contains(&end)) {
            found.insert(name, fs::read_to_string(path).expect("the file can be read"));
        }
    }
    found
}
