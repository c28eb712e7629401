//! A bug, and the edit that plants it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Range, RangeInclusive};

/// The bugs of one build, by the numbers that switch them on.
pub(crate) type Bugs = BTreeMap<usize, Bug>;

/// A deliberate mistake at one place in the sources.
#[derive(Clone, Debug)]
pub(crate) struct Bug {
    /// Identifies the bug even after other code has moved it to another line.
    pub(crate) id: u64,
    /// The path within the repository.
    pub(crate) file: String,
    pub(crate) line: usize,
    pub(crate) function: String,
    pub(crate) function_lines: RangeInclusive<usize>,
    /// The kind of mistake, such as `drop-left`.
    pub(crate) operator: &'static str,
    /// The original code, on one line.
    pub(crate) code: String,
    pub(crate) edit: Edit,
}

impl Bug {
    /// Returns the folder `src` of the crate that contains the bug.
    pub(crate) fn sources(&self) -> &str {
        self.file.find("/src/").map_or("src", |start| &self.file[..start + "/src".len()])
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, function, operator, code, .. } = self;
        write!(formatter, "{file}:{line} in {function}, {operator}: {code:.120}")
    }
}

/// Text to put around a range of a file. The original code stays in place, so it can contain
/// further bugs.
///
/// The new text calls the switch by three placeholders: `BUG` is true if the bug is on,
/// `PICK(right, wrong)` selects one of two conditions, and `NEGATE(right)` inverts one.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    /// The bytes to enclose.
    pub(crate) range: Range<usize>,
    pub(crate) before: String,
    pub(crate) after: String,
    /// Bytes within `range`, such as an operator, and the text that replaces them.
    pub(crate) replacement: Option<(Range<usize>, String)>,
}

impl Edit {
    pub(crate) fn around(range: Range<usize>, before: &str, after: &str) -> Self {
        Self { range, before: before.to_owned(), after: after.to_owned(), replacement: None }
    }

    pub(crate) fn replacing(self, range: Range<usize>, text: &str) -> Self {
        Self { replacement: Some((range, text.to_owned())), ..self }
    }

    /// Returns whether the edits overlap without one containing the other, like those of both
    /// operators in `a && b && c`. Their brackets would not match, so only one can be planted.
    pub(crate) fn crosses(&self, other: &Self) -> bool {
        let leads = |first: &Range<usize>, second: &Range<usize>| {
            first.start < second.start && second.start < first.end && first.end < second.end
        };
        leads(&self.range, &other.range) || leads(&other.range, &self.range)
    }
}
