//! Checks the structure of the sources: the order of modules, the size of `Node`, the names of
//! types, and the language of comments.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use ordu_tests::{root, sources};

/// The maximum number of fields of the struct that connects the inner state machines.
const NODE_FIELDS_MAX: usize = 20;

/// Words for persons, which comments and names must not use for machines.
const PERSONS: &[&str] =
    &["who", "whom", "whose", "whoever", "nobody", "somebody", "anybody", "everybody"];

/// Phrases that stand for a standard term.
const PHRASES: &[&str] = &["told otherwise", "takes in that", "taken for", "befall", "of late"];

/// The modules that each module of `package` imports from. Tests do not count.
fn imports(package: &str) -> BTreeMap<String, BTreeSet<String>> {
    let directory = root().join(package).join("src");
    let mut imports = BTreeMap::<String, BTreeSet<String>>::new();
    for path in sources(&directory, &["rs"]) {
        let file = path.strip_prefix(&directory).unwrap();
        if is_test(file) || file == Path::new("lib.rs") {
            continue;
        }
        let first = file.iter().next().unwrap().to_str().unwrap();
        let module = first.strip_suffix(".rs").unwrap_or(first).to_owned();
        let used = imports.entry(module.clone()).or_default();
        let code = fs::read_to_string(&path).unwrap();
        for line in code.lines().take_while(|line| *line != "#[cfg(test)]") {
            let line = line.split("//").next().unwrap();
            for rest in line.split("crate::").skip(1) {
                let name: String = rest.chars().take_while(|c| is_in_word(*c)).collect();
                let is_module = name.starts_with(|c: char| c.is_ascii_lowercase());
                let place = path.display();
                assert!(is_module, "{place} must import from a module, not the root: {line}");
                if name != module {
                    used.insert(name);
                }
            }
        }
    }
    imports
}

/// `ARCHITECTURE.md` lists the modules of the core from the bottom up.
#[test]
fn core_modules_import_only_from_lower_modules() {
    let order = first_column("Modules of `core/src`");
    let place = |module: &str| {
        let place = order.iter().position(|listed| listed == module);
        place.unwrap_or_else(|| panic!("ARCHITECTURE.md does not list the core module {module}"))
    };
    let imports = imports("core");
    for (module, used) in &imports {
        let own = place(module);
        for other in used {
            assert!(place(other) < own, "{module} is below {other}, but imports from it");
        }
    }
    for module in &order {
        assert!(imports.contains_key(module), "ARCHITECTURE.md lists the core module {module}");
    }
}

#[test]
fn ordu_modules_have_no_import_cycle() {
    let mut rest = imports("ordu");
    // Remove the modules that import from none of the others, until nothing changes.
    loop {
        let names: BTreeSet<String> = rest.keys().cloned().collect();
        let before = rest.len();
        rest.retain(|_, used| used.iter().any(|other| names.contains(other)));
        if rest.len() == before {
            break;
        }
    }
    assert!(rest.is_empty(), "these modules import from each other: {:?}", rest.keys());
}

/// The top level has four documents, and the folders that `ARCHITECTURE.md` lists.
#[test]
fn files_are_in_documented_places() {
    let documents = ["ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "README.md"];
    let folders = first_column("Folders");
    for path in sources(&root(), &["rs", "md"]) {
        let file = path.strip_prefix(root()).unwrap();
        let is_known = documents.iter().any(|document| file == Path::new(document))
            || folders.iter().any(|folder| file.starts_with(folder));
        assert!(is_known, "move {} into a folder that ARCHITECTURE.md lists", file.display());
    }
}

/// Returns the names in the first column of the table in a section of `ARCHITECTURE.md`.
fn first_column(heading: &str) -> Vec<String> {
    let document = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let section = document.split(&format!("## {heading}")).nth(1).expect("the section exists");
    let rows = section.split("\n## ").next().unwrap().lines();
    rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).map(String::from).collect()
}

#[test]
fn node_has_few_fields() {
    let code = fs::read_to_string(root().join("core/src/node/mod.rs")).unwrap();
    let body = code.split("pub struct Node {\n").nth(1).expect("the struct is here");
    let lines = body.lines().take_while(|line| *line != "}");
    let fields = lines.filter(|line| !line.trim_start().starts_with("//")).count();
    assert!(fields <= NODE_FIELDS_MAX, "Node has {fields} fields; group them by subject");
}

/// A search for the name of a type must find one definition. Tests can define their own types.
#[test]
fn types_of_a_crate_have_distinct_names() {
    for package in ["console", "core", "ordu", "sim", "transport-mem", "transport-tcp"] {
        let (directory, mut types) = (root().join(package).join("src"), BTreeMap::new());
        for path in sources(&directory, &["rs"]) {
            let file = path.strip_prefix(&directory).unwrap().to_owned();
            // Without the feature `flight`, `no_flight.rs` replaces `flight.rs`.
            if is_test(&file) || file == Path::new("no_flight.rs") {
                continue;
            }
            let code = fs::read_to_string(&path).unwrap();
            for name in code.lines().filter_map(defined_type) {
                let other = types.insert(name.to_owned(), file.clone());
                assert_eq!(other, None, "{} also defines {name}", path.display());
            }
        }
    }
}

/// Returns the name of the type that `line` defines at the top level of a file.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub"));
    let is_type = ["struct", "enum", "trait", "type"].contains(&words.next()?);
    words.next().filter(|_| is_type)?.split(|c| !is_in_word(c)).next()
}

fn is_test(file: &Path) -> bool {
    file.iter().any(|part| part == "tests" || part == "tests.rs")
}

#[test]
fn comments_and_documents_use_standard_terms() {
    let mut found = Vec::new();
    for path in sources(&root(), &["rs", "md"]) {
        let is_document = path.extension().is_some_and(|extension| extension == "md");
        for (number, line) in (1..).zip(fs::read_to_string(&path).unwrap().lines()) {
            let is_prose = is_document || line.trim_start().starts_with("//");
            // Code in documents and in doc examples is not prose.
            let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join(" ");
            let text = prose.to_lowercase();
            let is_person = |word: &str| PERSONS.contains(&word);
            let has_person = text.split(|c: char| !c.is_alphanumeric()).any(is_person);
            let has_phrase = PHRASES.iter().any(|phrase| text.contains(phrase));
            if is_prose && (has_person || has_phrase) && !line.contains('"') {
                found.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "reword these lines:\n{}", found.join("\n"));
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
