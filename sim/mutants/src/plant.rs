//! Rewrites sources so that they contain bugs, each behind its switch.
//!
//! Drawn bugs add no line breaks, so compiler errors and panics name the original lines.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::bug::{Bug, Bugs, Edit};

/// Returns the new text of each file below `root` that must change to contain `bugs`.
pub(crate) fn planted_files(root: &Path, bugs: &Bugs) -> Result<BTreeMap<String, String>> {
    let read = |file: &str| {
        fs::read_to_string(root.join(file)).with_context(|| format!("cannot read {file}"))
    };
    let mut files = BTreeMap::new();
    for file in BTreeSet::from_iter(bugs.values().map(|bug| &bug.file)) {
        let in_file = bugs.iter().filter(|(_, bug)| bug.file == *file);
        let edits = in_file.map(|(number, bug)| (*number, &bug.edit)).collect();
        files.insert(file.clone(), plant(&read(file)?, edits));
    }
    for sources in BTreeSet::from_iter(bugs.values().map(Bug::sources)) {
        let library = format!("{sources}/lib.rs");
        let text = files.remove(&library).map_or_else(|| read(&library), Ok)?;
        // Warnings about planted code would only bury the results.
        files.insert(library, format!("#![allow(warnings)] {text}\nmod mutant_switch;\n"));
        files.insert(format!("{sources}/mutant_switch.rs"), include_str!("switch.rs").to_owned());
    }
    Ok(files)
}

/// Applies `edits`, each with the number of its bug. No two of them may cross.
pub(crate) fn plant(source: &str, mut edits: Vec<(usize, &Edit)>) -> String {
    // Outer edits come first. An edit that takes an expression apart must be the innermost one.
    edits.sort_by_key(|(_, edit)| {
        (edit.range.start, Reverse(edit.range.end), edit.replacement.is_some())
    });
    let mut changes = Vec::new();
    for (number, edit) in edits.iter().rev() {
        changes.push((edit.range.end..edit.range.end, expand(&edit.after, *number)));
    }
    for (number, edit) in &edits {
        changes.push((edit.range.start..edit.range.start, expand(&edit.before, *number)));
        if let Some((range, text)) = &edit.replacement {
            changes.push((range.clone(), expand(text, *number)));
        }
    }
    // The sort is stable. So at one position, inner edits end first, and outer ones begin first.
    changes.sort_by_key(|(range, _)| range.start);

    let mut planted = String::new();
    let mut copied = 0;
    for (range, text) in changes {
        planted += &source[copied..range.start];
        planted += &text;
        copied = range.end;
    }
    planted + &source[copied..]
}

/// Replaces the placeholders of an [`Edit`] with calls of the switch.
fn expand(text: &str, number: usize) -> String {
    text.replace("BUG", &format!("crate::mutant_switch::is_on({number})"))
        .replace("PICK(", &format!("crate::mutant_switch::pick({number}, "))
        .replace("NEGATE(", &format!("crate::mutant_switch::negate({number}, "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_nest_in_any_order() {
        let comparison = Edit::around(0..5, "less(", ")").replacing(2..3, ",");
        let condition = Edit::around(0..5, "PICK(", ", true)");
        let operand = Edit::around(4..5, "[", "]");
        let planted = "crate::mutant_switch::pick(2, less(a , [b]), true);";
        assert_eq!(
            plant("a < b;", vec![(1, &comparison), (2, &condition), (3, &operand)]),
            planted
        );
        assert_eq!(
            plant("a < b;", vec![(3, &operand), (2, &condition), (1, &comparison)]),
            planted
        );
    }

    #[test]
    fn only_partly_overlapping_edits_cross() {
        let crosses =
            |first, second| Edit::around(first, "", "").crosses(&Edit::around(second, "", ""));
        assert!(crosses(0..6, 5..11));
        assert!(crosses(5..11, 0..6));
        assert!(!crosses(0..6, 5..6));
        assert!(!crosses(0..6, 6..9));
    }
}
