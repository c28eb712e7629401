//! Sources that contain all mutants, each behind a switch.
//!
//! One build then serves for all mutants. Each changed function gets one copy of its body for every
//! mutant, and runs the copy of the mutant that is switched on.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::mutants::{Mutant, Replacement, is_in_name, tokens};

/// The environment variable that contains the names of the mutants to switch on, separated by
/// commas.
pub const SWITCHED_ON: &str = "ORDU_MUTANTS";

/// The module that is added to each crate with mutants.
const SWITCHES: &str = r#"
#[doc(hidden)]
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod mutants {
    extern crate std;

    use std::string::String;
    use std::sync::LazyLock;
    use std::vec::Vec;

    static SWITCHED_ON: LazyLock<Vec<String>> = LazyLock::new(|| {
        let names = std::env::var("ORDU_MUTANTS").unwrap_or_default();
        names.split(',').map(String::from).collect()
    });

    pub fn is_on(name: &str) -> bool {
        SWITCHED_ON.iter().any(|on| on == name)
    }
}
"#;

/// Returns the files below `root` that have to change, with `mutants` behind switches.
///
/// # Errors
///
/// Fails if a mutant does not apply, changes nothing, or changes anything but the bodies of
/// functions.
pub fn with_switches(root: &Path, mutants: &[Mutant]) -> Result<BTreeMap<PathBuf, String>, String> {
    let read = |file: &Path| {
        let path = root.join(file);
        fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let mut changes: BTreeMap<&Path, Vec<(&str, Vec<&Replacement>)>> = BTreeMap::new();
    for mutant in mutants {
        for change in &mutant.changes {
            let of_file = changes.entry(&change.file).or_default();
            match of_file.last_mut() {
                Some((name, changes)) if *name == mutant.name => changes.push(change),
                Some(_) | None => of_file.push((&mutant.name, vec![change])),
            }
        }
    }
    let mut files = BTreeMap::new();
    for (file, mutants) in changes {
        let source = read(file)?;
        files.insert(file.to_owned(), add_switches(&source, &mutants)?);
        let sources = file.ancestors().find(|folder| folder.ends_with("src"));
        let library = sources.ok_or("a mutant names a file outside `src`")?.join("lib.rs");
        let library_source = files.remove(&library).map_or_else(|| read(&library), Ok)?;
        let end = if library_source.contains(SWITCHES) { "" } else { SWITCHES };
        files.insert(library, library_source + end);
    }
    Ok(files)
}

/// Returns `source` with each of `mutants` behind a switch.
fn add_switches(source: &str, mutants: &[(&str, Vec<&Replacement>)]) -> Result<String, String> {
    let bodies = bodies(source);
    let mut copies = vec![String::new(); bodies.len()];
    for (name, changes) in mutants {
        let about = |wrong: String| format!("{name}: {wrong}");
        let mut mutated = source.to_owned();
        for change in changes {
            mutated = change.apply(&mutated).map_err(about)?;
        }
        if mutated == source {
            return Err(about("it changes nothing".to_owned()));
        }
        let mutated_bodies = self::bodies(&mutated);
        if outside(source, &bodies) != outside(&mutated, &mutated_bodies) {
            return Err(about("it changes more than the bodies of functions".to_owned()));
        }
        for ((copies, body), mutated_body) in copies.iter_mut().zip(&bodies).zip(mutated_bodies) {
            let mutated_body = &mutated[mutated_body];
            if source[body.clone()] != *mutated_body {
                let condition = format!("crate::mutants::is_on({name:?})");
                write!(copies, "if {condition} {mutated_body} else ").map_err(|e| e.to_string())?;
            }
        }
    }
    let mut switched = source.to_owned();
    for (copies, body) in copies.iter().zip(bodies).rev().filter(|(copies, _)| !copies.is_empty()) {
        let original = source[body.clone()].to_owned();
        switched.replace_range(body, &format!("{{ {copies}{original} }}"));
    }
    Ok(switched)
}

/// Returns the parts of `source` before, between and after `bodies`.
fn outside<'a>(source: &'a str, bodies: &[Range<usize>]) -> Vec<&'a str> {
    let starts = [0].into_iter().chain(bodies.iter().map(|body| body.end));
    let ends = bodies.iter().map(|body| body.start).chain([source.len()]);
    starts.zip(ends).map(|(start, end)| &source[start..end]).collect()
}

/// Returns the places of the bodies of all functions in `source`, with their braces. A function
/// inside another one counts as a part of its body.
fn bodies(source: &str) -> Vec<Range<usize>> {
    let mut bodies = Vec::new();
    let mut tokens = tokens(source).into_iter().peekable();
    while let Some(token) = tokens.next() {
        // In the type of a function pointer, a parenthesis follows.
        let is_named = |next: &Range<usize>| source[next.clone()].starts_with(is_in_name);
        if source[token] != *"fn" || !tokens.peek().is_some_and(is_named) {
            continue;
        }
        let mut depth = 0_usize;
        let mut start = None;
        for token in tokens.by_ref() {
            match &source[token.clone()] {
                "(" | "[" | "{" => {
                    if depth == 0 && source[token.clone()] == *"{" {
                        start = Some(token.start);
                    }
                    depth += 1;
                }
                ")" | "]" | "}" => depth = depth.saturating_sub(1),
                ";" if depth == 0 => break,
                _ => {}
            }
            if let Some(start) = start.filter(|_| depth == 0) {
                bodies.push(start..token.end);
                break;
            }
        }
    }
    bodies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_of_one_function_get_one_switch_each() {
        let change = |before: &str, after: &str| Replacement {
            file: "f".into(),
            before: before.to_owned(),
            after: after.to_owned(),
        };
        let a = change("1", "2");
        let b = change("1", "3");
        let c = change("u8 {", "u16 {");
        let source = "const A: fn(u8) = b; fn f(x: [u8; 4]) -> u8 { if x { 1 } } fn g() {}";
        let switched = add_switches(source, &[("a", vec![&a]), ("b", vec![&b])]).unwrap();
        let copies = "if crate::mutants::is_on(\"a\") { if x { 2 } } else \
                      if crate::mutants::is_on(\"b\") { if x { 3 } } else { if x { 1 } }";
        assert_eq!(switched, source.replace("{ if x { 1 } }", &format!("{{ {copies} }}")));
        let wrong = add_switches(source, &[("c", vec![&c])]).unwrap_err();
        assert!(wrong.contains("more than the bodies"), "{wrong}");
    }
}
