//! Checks that no standard tool makes: dependencies between crates, the width of comments, access
//! to clocks, and the examples that the guide quotes.

use std::collections::BTreeSet;
use std::fs;

use ordu_tests::{cargo, root, sources};

const COLUMNS_MAX: usize = 100;

/// The workspace crates that each crate may depend on. Tests and examples may use more.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("transport-tcp", &["ordu-core"]),
    ("transport-mem", &["ordu-core"]),
    ("entities/shards", &["ordu-core"]),
    ("entities/store-postgres", &["ordu"]),
    ("entities/store-raft", &["ordu", "ordu-store-postgres"]),
    ("core/conformance", &["ordu-core"]),
    ("ordu/macros", &[]),
    ("tests/fixtures", &["ordu-core"]),
    ("tests/launcher", &[]),
    (
        "ordu",
        &["ordu-core", "ordu-macros", "ordu-shards", "ordu-transport-mem", "ordu-transport-tcp"],
    ),
    ("console", &["ordu", "ordu-core"]),
    (
        "sim",
        &[
            "ordu",
            "ordu-conformance",
            "ordu-core",
            "ordu-shards",
            "ordu-sim-sys",
            "ordu-transport-mem",
            "ordu-transport-tcp",
        ],
    ),
    ("sim/sys", &[]),
    ("sim/world", &["ordu-core", "ordu-sim"]),
];

/// The files that may read clocks and spawn tasks directly: the runtimes, and the soak, which
/// reports its speed. Simulation results do not depend on the speed of the machine.
const RUNTIME_FILES: &[&str] = &[
    "transport-tcp/src/runtime.rs",
    "ordu/src/builder/test/clock.rs",
    "sim/world/src/search/soak.rs",
];

/// Clocks that only a runtime may read. Other code asks the runtime for the time.
const CLOCKS: &[&str] = &["std::time::Instant", "Instant::now", "SystemTime"];

/// Functions that start tasks. The simulator may call them, because it runs worlds in threads.
const SPAWNS: &[&str] = &["tokio::spawn", "thread::spawn"];

/// Functions that wait for real time to pass.
const TIMERS: &[&str] = &["tokio::time", "thread::sleep"];

#[test]
fn crates_use_only_allowed_dependencies() {
    let manifests = sources("", &["toml"]);
    for (directory, allowed) in ALLOWED_DEPENDENCIES {
        let manifest = &manifests[&format!("{directory}/Cargo.toml")];
        for name in dependencies(manifest).filter(|name| name.starts_with("ordu")) {
            assert!(allowed.contains(&name), "{directory} must not depend on {name}");
        }
    }
}

#[test]
fn only_runtimes_use_clocks_and_tasks() {
    for package in
        ["core", "entities/shards", "ordu", "transport-tcp", "transport-mem", "sim", "sim/world"]
    {
        let forbidden = match package {
            // `ordu/clippy.toml` forbids the clocks and spawns, but only some of the timers.
            "ordu" => TIMERS.to_vec(),
            "sim" | "sim/world" => CLOCKS.to_vec(),
            _ => [CLOCKS, SPAWNS, TIMERS].concat(),
        };
        for (file, code) in sources(&format!("{package}/src"), &["rs"]) {
            let file = format!("{package}/src/{file}");
            let is_test =
                file.split('/').any(|of| ["tests", "tests.rs", "testing.rs"].contains(&of));
            if is_test || RUNTIME_FILES.contains(&&*file) {
                continue;
            }
            for (number, line) in code_before_tests(&code) {
                for word in &forbidden {
                    assert!(!line.contains(word), "{file}:{number} uses {word}; use the runtime");
                }
            }
        }
    }
}

/// The log writes a field with `%` as it is, so a line break in a user's text would begin a forged
/// line. It escapes a field that is a string.
#[test]
fn log_displays_only_values_without_control_characters() {
    // These are numbers, ids that refuse control characters, and names that escape them.
    let safe = "address child event.shard from key loser member_id next node node.id() obligation \
        ours own.session.peer peer process process.node() self.node source start.child theirs to \
        voter_set winner";
    for package in
        ["ordu", "console", "transport-tcp", "entities/store-raft", "entities/store-postgres"]
    {
        for (file, code) in sources(&format!("{package}/src"), &["rs"]) {
            for (number, line) in code_before_tests(&code) {
                let fields =
                    line.split(" %").skip(1).filter(|rest| rest.starts_with(char::is_lowercase));
                for field in fields.filter_map(|rest| rest.split([',', ';']).next()) {
                    let is_safe =
                        |name: &str| field.trim_end_matches(')') == name.trim_end_matches(')');
                    assert!(
                        field.contains(".escape_debug()") || safe.split_whitespace().any(is_safe),
                        "{package}/src/{file}:{number} logs `%{field}`; log a string instead"
                    );
                }
            }
        }
    }
}

/// A file that several crates compile has no clear owner, and no manifest shows who uses it.
#[test]
fn no_path_attribute_leaves_its_folder() {
    // This test compiles the shell of its own package again, against a driver with planted bugs.
    let exception = "examples/embedding/tests/planted/mod.rs";
    for (file, text) in sources("", &["rs"]) {
        let leaves = |line: &str| line.trim_start().starts_with("#[path") && line.contains("..");
        assert!(
            file == exception || !text.lines().any(leaves),
            "{file} includes a file of another folder; move that to tests/fixtures or tests/src"
        );
    }
}

/// `cargo test --workspace --test NAME` would build and run every binary with that name.
#[test]
fn test_binaries_have_unique_names() {
    let arguments = ["metadata", "--no-deps", "--format-version=1"];
    let output = cargo().args(arguments).current_dir(root()).output().unwrap();
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    let mut names = BTreeSet::new();
    for target in targets.filter(|target| target["kind"][0] == "test") {
        assert!(names.insert(target["name"].as_str()), "rename {}", target["src_path"]);
    }
}

#[test]
fn no_line_is_too_wide() {
    // Long string literals cannot be broken.
    let is_wide = |line: &str| COLUMNS_MAX < line.chars().count() && !line.contains('"');
    let mut found = Vec::new();
    for (file, text) in sources("", &["rs", "toml"]) {
        let wide = (1..).zip(text.lines()).filter(|(_, line)| is_wide(line));
        found.extend(wide.map(|(number, line)| format!("{file}:{number}: {}", line.trim())));
    }
    assert!(found.is_empty(), "shorten these lines:\n{}", found.join("\n"));
}

/// Each `lib.rs` re-exports only items of its own crate, and by name. `ordu` also re-exports types
/// of `ordu-core`.
#[test]
fn crates_reexport_only_their_own_items() {
    for package in ["console", "core", "ordu", "transport-tcp", "transport-mem", "sim", "sim/world"]
    {
        let face = fs::read_to_string(root().join(package).join("src/lib.rs")).unwrap();
        for line in face.lines().filter(|line| line.starts_with("pub use ")) {
            assert!(!line.contains("::*"), "{package} must re-export items by name: {line}");
            let own = line.starts_with("pub use crate::") || line.starts_with("pub use self::");
            let core_in_ordu = package == "ordu" && line.starts_with("pub use ordu_");
            assert!(own || core_in_ordu, "{package} must re-export only its own items: {line}");
        }
    }
}

/// These pages show code that other tests run.
#[test]
fn pages_quote_the_tested_code() {
    let words = |text: &str| String::from_iter(text.split_whitespace());
    let files = ["tests/simulated", "examples", "entities", "ordu/macros/tests", "console/tests"]
        .map(|folder| sources(folder, &["rs"]));
    let code = words(&String::from_iter(files.into_iter().flat_map(|files| files.into_values())));
    for page in [
        "README.md",
        "docs/src/production.md",
        "docs/src/simulation.md",
        "docs/src/failing-simulations.md",
        "docs/src/embedding.md",
        "docs/src/other-runtimes.md",
        "docs/src/testing-a-shell.md",
        "entities/docs/src/bad-deploy.md",
    ] {
        let text = fs::read_to_string(root().join(page)).unwrap();
        for rest in text.split("```rust,ignore").skip(1) {
            let quote = rest.split("```").next().unwrap();
            assert!(code.contains(&words(quote)), "no test has this code of {page}: {quote}");
        }
    }
}

/// Returns the numbered lines of `code` without comments, up to the tests at its end.
fn code_before_tests(code: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(code.lines()).take_while(|(_, line)| *line != "#[cfg(test)]");
    lines.map(|(number, line)| (number, line.split("//").next().unwrap_or(line)))
}

/// Returns the names of all dependencies in `manifest`, including target-specific ones.
fn dependencies(manifest: &str) -> impl Iterator<Item = &str> {
    let mut inside = false;
    manifest.lines().filter_map(move |line| {
        if line.starts_with('[') {
            inside = line.ends_with("dependencies]") && !line.contains("dev-dependencies");
            inside &= line != "[workspace.dependencies]";
            return None;
        }
        let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
        (inside && !name.is_empty() && !name.starts_with('#')).then_some(name)
    })
}
