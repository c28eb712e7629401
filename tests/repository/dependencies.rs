//! The rules for dependencies that `deny.toml` does not state.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use ordu_tests::{cargo, root};

/// All dependencies of `ordu-core`. An addition to this list is a design decision.
const CORE_TREE: &str = "async-trait bincode blake2 block-buffer cmov crypto-common ctutils digest \
    hashbrown hybrid-array rangemap serde serde_core siphasher thiserror typenum unty xxhash-rust";

/// Procedural macros and their dependencies. They run in the compiler, not in a node.
const COMPILE_TIME: &str = "proc-macro2 quote serde_derive syn thiserror-impl unicode-ident";

/// Returns the names of the packages that `cargo tree` lists.
fn tree(arguments: &str) -> BTreeSet<String> {
    let mut command = cargo();
    command.args(["tree", "--locked", "--all-features", "--prefix=none"]).current_dir(root());
    let output = command.args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = str::from_utf8(&output.stdout).unwrap().lines();
    lines.filter_map(|line| Some(line.split_once(" v")?.0.to_owned())).collect()
}

/// `ordu-core` must not depend on a runtime, an operating system or another crate of the workspace,
/// at any depth.
#[test]
fn core_dependencies_are_allowed() {
    assert!(!tree("--package ordu-core --edges normal").contains("tokio"));
    // The feature `proptest` is for tests, and `secret` and `tls` add libraries for cryptography.
    let optional = ["proptest", "snow", "zeroize", "der@0.8", "rustls", "rustls-webpki"];
    let mut names =
        tree(&format!("--package ordu-core --edges normal --prune {}", optional.join(" --prune ")));
    names.retain(|name| !CORE_TREE.split(' ').chain(COMPILE_TIME.split(' ')).any(|of| of == name));
    assert_eq!(Vec::from_iter(names), ["ordu-core"]);
    let face = fs::read_to_string(root().join("core/src/lib.rs")).unwrap();
    assert!(face.lines().any(|line| line == "#![no_std]"), "the core must not depend on std");
}

/// `deny.toml` ignores the advisory of bincode for this reason.
#[test]
fn only_core_depends_on_bincode() {
    let users = tree("--workspace --invert bincode --depth 1");
    assert_eq!(Vec::from_iter(users), ["bincode", "ordu-core"]);
}

#[test]
fn every_ignored_advisory_has_a_reason() {
    let deny = fs::read_to_string(root().join("deny.toml")).unwrap();
    for line in deny.lines().filter(|line| line.contains("RUSTSEC-")) {
        assert!(line.contains("reason = \""), "missing reason: {line}");
    }
}

/// The template has the dependencies that the guide gives to users of the kit.
#[test]
fn kit_is_light() {
    let mut command = cargo();
    command.args(["tree", "--locked", "--package=ci-partition-tests", "--prefix=none"]);
    let output = command.arg("--format={lib} {f}").current_dir(root()).output().unwrap();
    let words =
        BTreeSet::from_iter(str::from_utf8(&output.stdout).unwrap().split([' ', ',', '\n']));
    assert!(words.contains("ordu_sim"), "{}", String::from_utf8_lossy(&output.stderr));
    let features = ["embedding", "unstable-store"];
    for heavy in
        features.into_iter().chain(["ordu_console", "ordu_world", "clap", "criterion", "plotters"])
    {
        assert!(!words.contains(heavy), "users of the kit would build {heavy}");
    }
}

/// The two commands of the README run the supervisor and the registry, so they need no entities.
#[test]
fn tour_plain_tests_and_examples_build_no_entity_code() {
    let examples = "--package=tour --package=recipes --package=embedding --package=ordu-quic";
    for selection in ["--edges=normal,dev", examples] {
        let mut command = cargo();
        command.args(["tree", "--locked", "--prefix=none"]).args(selection.split(' '));
        let output = command.current_dir(root()).output().unwrap();
        let packages = String::from_utf8(output.stdout).unwrap();
        assert!(packages.contains("ordu-sim "), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(!packages.contains("ordu-shards "), "`cargo tree {selection}` lists entities");
    }
}

/// Returns the features of each package that `cargo tree` lists, without those of the compiler.
fn features(arguments: &str) -> BTreeMap<String, String> {
    let mut command = cargo();
    command.args(["tree", "--locked", "--prefix=none", "--format={p}|{f}|"]);
    command.arg("--edges=normal,no-proc-macro").args(arguments.split(' '));
    let output = command.current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let split = |line: &str| {
        let mut parts = line.split('|').map(str::to_owned);
        parts.next().zip(parts.next())
    };
    str::from_utf8(&output.stdout).unwrap().lines().filter_map(split).collect()
}

/// One feature more or less in a crate below Ordu would make `cargo test` build all of Ordu again.
#[test]
fn tests_reuse_the_build_of_the_tour() {
    let [tour, tests] = ["--package=tour", "--edges=dev"].map(features);
    assert!(tests.keys().any(|package| package.starts_with("ordu-sim ")), "{tests:?}");
    let not_below_ordu = ["clap ", "clap_builder ", "memchr ", "serde_json ", "smallvec "];
    for (package, features) in tour {
        assert!(
            tests.get(&package).is_none_or(|in_tests| *in_tests == features)
                || not_below_ordu.iter().any(|name| package.starts_with(name)),
            "{package} has the features {features:?} in the tour, but {:?} in the tests; add the \
             missing ones to examples/tour/Cargo.toml or tests/fixtures/Cargo.toml",
            tests[&package]
        );
    }
}

/// Otherwise `.ci/run` would still pass, but optimize the core twice.
#[test]
fn parts_of_ci_share_the_build_of_the_core() {
    let quick = features("--edges=dev --features=ordu-tests/shared-build");
    // The dependencies of a procedural macro have features of their own.
    let others = features("--edges=dev --workspace --exclude=ordu-macros");
    let below = features("--package=ordu-core --package=ordu-transport-mem --all-features");
    assert!(below.keys().any(|package| package.starts_with("tokio ")), "{below:?}");
    for package in below.keys() {
        assert_eq!(
            quick.get(package),
            others.get(package),
            "add the missing features of {package} to tests/shared-build/Cargo.toml"
        );
    }
}

/// The features of `syn` reach the core too, through the procedural macros that it uses.
#[test]
fn builds_that_share_the_core_share_syn() {
    let syn = |selection: &str| {
        let mut command = cargo();
        command.args(["tree", "--locked", "--prefix=none", "--format={p}|{f}|", selection]);
        let output = String::from_utf8(command.current_dir(root()).output().unwrap().stdout);
        let output = output.unwrap().replace(" (*)", "");
        let lines = output.lines().filter(|line| line.starts_with("syn "));
        let versions = BTreeSet::from_iter(lines.map(str::to_owned));
        assert!(!versions.is_empty(), "`cargo tree {selection}` lists no syn");
        versions
    };
    assert_eq!(syn("--package=tour"), syn("--edges=normal,build,dev"));
    assert_eq!(syn("--features=ordu-tests/shared-build"), syn("--workspace"));
}

/// The fuzzers build the world without `--cfg madsim`, and it must also compile for Windows.
#[test]
fn world_needs_neither_madsim_nor_the_shell() {
    let names = tree("--package ordu-world --edges normal");
    assert!(names.contains("ordu-sim"), "{names:?}");
    assert!(!names.contains("madsim") && !names.contains("ordu"), "{names:?}");
}
