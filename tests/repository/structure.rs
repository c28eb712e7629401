//! Checks the structure of the sources: the order of modules, and what each may contain.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use ordu_tests::{root, sources};

/// For each module of `package`, the modules beside it from which it or its submodules import. A
/// name is a path, such as `call::route`. Tests do not count.
fn imports(package: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut imports = BTreeMap::<String, BTreeSet<String>>::new();
    let reexports = reexports(package);
    // A binary is a crate of its own.
    let is_root = |file: &str| ["lib.rs", "main.rs"].contains(&file) || file.starts_with("bin/");
    for (file, code) in product(package).filter(|(file, _)| !is_root(file)) {
        let own =
            Vec::from_iter(file.trim_end_matches(".rs").split('/').filter(|part| *part != "mod"));
        imports.entry(own[0].to_owned()).or_default();
        for used in used_paths(&code, &own) {
            let is_module = used[0].starts_with(|c: char| c.is_ascii_lowercase());
            // A re-export would hide from which module the item comes.
            if !is_module {
                let is_reexport = reexports.contains(&used[0]);
                assert!(
                    !is_reexport,
                    "{package}/src/{file} must import {} from its module",
                    used[0]
                );
                continue;
            }
            // A module and its submodules are one thing, so they can use each other.
            if let Some(at) = own.iter().zip(&used).position(|(own, used)| own != used) {
                imports.entry(own[..=at].join("::")).or_default().insert(used[..=at].join("::"));
            }
        }
    }
    imports
}

/// Returns the words in the `pub use` statements at the root of `package`.
fn reexports(package: &str) -> BTreeSet<String> {
    let code = fs::read_to_string(root().join(package).join("src/lib.rs")).unwrap_or_default();
    let statements = code.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    statements.flat_map(|statement| statement.split(|c| !is_in_word(c))).map(String::from).collect()
}

/// Returns the paths within the crate that `code`, the text of the module `own`, names.
fn used_paths(code: &str, own: &[&str]) -> Vec<Vec<String>> {
    let begins_tests = |line: &str| line == "#[cfg(test)]" || line.starts_with("#[cfg(all(test");
    let lines = code.lines().take_while(|line| !begins_tests(line));
    let code: String = lines.map(|line| line.split("//").next().unwrap()).collect();
    let parent = own[..own.len() - 1].iter().map(|name| format!("{name}::"));
    let code = code.replace("super::", &format!("crate::{}", parent.collect::<String>()));
    let mut paths = Vec::new();
    for rest in code.split("crate::").skip(1) {
        let (path, rest) = rest.split_at(rest.find(|c| !is_in_word(c) && c != ':').unwrap_or(0));
        let group = rest.strip_prefix('{').and_then(|rest| rest.split('}').next());
        for item in group.unwrap_or_default().trim_end_matches([',', ' ']).split(',') {
            paths.push(format!("{path}{}", item.trim()).split("::").map(String::from).collect());
        }
    }
    paths
}

/// `ARCHITECTURE.md` lists the modules from the bottom up.
#[test]
fn modules_import_only_from_lower_modules() {
    ["core", "entities/shards", "ordu", "sim", "sim/world"].into_iter().for_each(check_order);
}

fn check_order(package: &str) {
    let order = first_column(&format!("Modules of `{package}/src`"));
    let place = |module: &str| {
        let place = order.iter().position(|listed| listed == module);
        place.unwrap_or_else(|| panic!("ARCHITECTURE.md does not list {package}::{module}"))
    };
    let imports = imports(package);
    for (module, used) in imports.iter().filter(|(module, _)| !module.contains("::")) {
        let own = place(module);
        for other in used {
            assert!(place(other) < own, "{module} is below {other}, but imports from it");
        }
    }
    for module in &order {
        assert!(imports.contains_key(module), "ARCHITECTURE.md lists {package}::{module}");
    }
}

#[test]
fn modules_have_no_import_cycle_at_any_depth() {
    let files = sources("", &["rs"]);
    let packages = files.keys().filter_map(|file| Some(file.split_once("/src/")?.0));
    let packages = BTreeSet::from_iter(packages);
    assert!(packages.contains("transport-tcp"), "the search finds the crates");
    for package in packages {
        let mut rest = imports(package);
        // Remove the modules that import from none of the others, until nothing changes.
        loop {
            let names: BTreeSet<String> = rest.keys().cloned().collect();
            rest.retain(|_, used| used.iter().any(|other| names.contains(other)));
            if rest.len() == names.len() {
                break;
            }
        }
        assert!(rest.is_empty(), "modules of {package} import from each other: {:?}", rest.keys());
    }
}

/// The order of modules already keeps the node from importing `entity`. This rule keeps entity code
/// from returning to the node behind `#[cfg]`.
#[test]
fn only_the_entity_layer_and_its_exports_know_the_feature_entities() {
    const ALLOWED: [&str; 4] = ["entity/", "internal.rs", "lib.rs", "samples/"];
    for (file, code) in product("ordu") {
        let knows_entities =
            code.contains("feature = \"entities\"") || code.contains("ordu_shards::");
        assert!(
            !knows_entities || ALLOWED.iter().any(|allowed| file.starts_with(allowed)),
            "ordu/src/{file} must reach entities through the trait `Layer`"
        );
    }
}

/// Users copy the examples, and a hidden item can change in any release.
#[test]
fn examples_use_no_hidden_module() {
    for folder in ["examples", "entities/examples"] {
        for (file, code) in sources(folder, &["rs"]) {
            assert!(!code.contains("internal::"), "{folder}/{file} uses a hidden module");
        }
    }
}

/// A method, a field or an implementation cannot leave its type, so those are hidden in place.
#[test]
fn hidden_items_are_in_the_module_internal() {
    for package in ["console", "core/conformance", "ordu", "sim"] {
        for (file, code) in product(package) {
            for item in code.split("\n#[doc(hidden)]\n").skip(1) {
                let is_internal = item.starts_with("pub mod internal") || item.starts_with("impl");
                assert!(is_internal, "move the hidden item of {package}/src/{file} to `internal`");
            }
        }
    }
}

/// Returns the names in the first column of the table in a section of either `ARCHITECTURE.md`.
fn first_column(heading: &str) -> Vec<String> {
    let read = |page| fs::read_to_string(root().join(page)).unwrap();
    let document = ["ARCHITECTURE.md", "entities/ARCHITECTURE.md"].map(read).join("\n## ");
    let section = document.split(&format!("## {heading}")).nth(1).expect("the section exists");
    let rows = section.split("\n## ").next().unwrap().lines();
    rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).map(String::from).collect()
}

/// Returns the files in `src` of `package` with their code, except for the files of tests.
fn product(package: &str) -> impl Iterator<Item = (String, String)> {
    let files = sources(&format!("{package}/src"), &["rs"]).into_iter();
    files.filter(|(file, _)| !file.split('/').any(|part| part == "tests" || part == "tests.rs"))
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
