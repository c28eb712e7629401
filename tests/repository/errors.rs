//! Compares the guide's page of errors with the public error types in the sources.
//!
//! On that page, each type has a heading of the third level. The first column of the tables below
//! the heading has its variants.

use std::collections::BTreeSet;

use ordu_tests::sources;

/// The page has all public errors in these folders.
const COVERED: &[&str] = &[
    "ordu/src",
    "entities/store-postgres/src",
    "entities/store-raft/src",
    "console/src",
    "sim/src/kit",
];

/// The page has those errors in these folders that `ordu` re-exports.
const DEPENDENCIES: &[&str] = &["core/src", "entities/shards/src", "transport-tcp/src"];

/// Users meet this type as the source of another error, although `ordu` does not export it.
const BOXED_SOURCE: &str = "BindError";

/// The page on monitoring has the variants of this type, by their codes.
const LISTED_BY_CODE: &str = "Problem";

#[test]
fn page_has_each_public_error() {
    let missing = &public_errors() - &documented_errors();
    assert!(missing.is_empty(), "add these to docs/src/errors.md: {missing:?}");
}

#[test]
fn page_has_no_other_error() {
    let gone = &documented_errors() - &public_errors();
    assert!(gone.is_empty(), "remove these from docs/src/errors.md: {gone:?}");
}

#[test]
fn guide_mentions_only_variants_that_exist() {
    let errors = public_errors();
    for (page, text) in sources("docs/src", &["md"]) {
        for path in text.split(|letter: char| !letter.is_alphanumeric() && letter != ':') {
            let Some((name, item)) = path.split_once("::") else { continue };
            if errors.contains(name) && name != LISTED_BY_CODE && is_capitalized(item) {
                assert!(errors.contains(path), "{page} mentions {path}, which does not exist");
            }
        }
    }
}

/// Returns each `Type` and each `Type::Variant` of the page.
fn documented_errors() -> BTreeSet<String> {
    let mut errors = BTreeSet::new();
    for section in sources("docs/src", &["md"])["errors.md"].split("\n### `").skip(1) {
        let name = first_word(section);
        errors.insert(name.to_owned());
        for row in section.lines().filter(|line| line.starts_with("| `")) {
            let first_cell = row.split('|').nth(1).unwrap();
            errors.extend(words(first_cell).map(|variant| format!("{name}::{variant}")));
        }
    }
    errors
}

/// Returns each `Type` and each `Type::Variant` that the page must have.
fn public_errors() -> BTreeSet<String> {
    let ordu = code_in(&["ordu/src"]);
    let mut exported = BTreeSet::from([BOXED_SOURCE]);
    for rest in ordu.split("pub use ordu_").skip(1) {
        exported.extend(words(rest.split(';').next().unwrap()));
    }
    let mut errors = errors_in(&code_in(DEPENDENCIES));
    errors.retain(|path| exported.contains(first_word(path)));
    errors.extend(errors_in(&code_in(COVERED)));
    errors
}

/// Returns the public types that implement `Error` or are named like an error, with their
/// variants. It relies on the layout of rustfmt.
fn errors_in(code: &str) -> BTreeSet<String> {
    let impls = [" Error for ", "::Error for "].map(|start| code.split(start).skip(1));
    let by_hand = BTreeSet::from_iter(impls.into_iter().flatten().map(first_word));
    let mut errors = BTreeSet::new();
    let mut derives_error = false;
    let mut lines = code.lines();
    while let Some(line) = lines.next() {
        // An empty line separates the attributes of two items.
        derives_error &= !line.is_empty();
        derives_error |= line.contains("thiserror::Error");
        let keywords = ["pub enum ", "pub struct ", "pub type "];
        let Some(rest) = keywords.iter().find_map(|keyword| line.strip_prefix(keyword)) else {
            continue;
        };
        let name = first_word(rest);
        let is_error = derives_error
            || name.ends_with("Error")
            || name.ends_with("ErrorKind")
            || by_hand.contains(name);
        if !is_error {
            continue;
        }
        errors.insert(name.to_owned());
        if line.starts_with("pub enum ") && name != LISTED_BY_CODE {
            let body = lines.by_ref().take_while(|line| *line != "}");
            let members = body.filter_map(|line| line.strip_prefix("    "));
            let variants = members.filter(|line| is_capitalized(line)).map(first_word);
            errors.extend(variants.map(|variant| format!("{name}::{variant}")));
        }
    }
    errors
}

fn code_in(folders: &[&str]) -> String {
    let files = folders.iter().flat_map(|folder| sources(folder, &["rs"]).into_values());
    Vec::from_iter(files).join("\n")
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty())
}

fn first_word(text: &str) -> &str {
    words(text).next().unwrap()
}

fn is_capitalized(text: &str) -> bool {
    text.starts_with(char::is_uppercase)
}
