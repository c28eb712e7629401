//! Mutants: deliberate bugs that the simulator or a test must detect.
//!
//! A mutant is a small text file:
//!
//! ```text
//! BUG: A description of the bug,
//!      on several lines if needed.
//! PROMISE: S12 L5
//! PROFILE: three-way-conflict
//! SEEDS: 20
//! FILE: core/src/conflicts.rs
//! <<<<
//! the original lines
//! ====
//! the lines that replace them
//! >>>>
//! ```
//!
//! A test can detect the mutant instead. One line then names the test or its module, in place of
//! the promise, the profile and the seeds:
//!
//! * `TEST: replication` names a test of `ordu-core`: the bug shows in one node, and the rest of
//!   the cluster compensates for it.
//! * `SHARDS: tests::timers` names a test of the shard machine, `ordu-shards`.
//! * `SCENARIO: bootstrap` names a test scenario of the simulator: random schedules do not reach
//!   the bug.
//! * `SHELL: engine` names a test of `ordu`: the bug is outside of the core.
//! * `CLUSTER: entities` names a test in `tests/simulated`: the bug needs several real nodes.
//! * `POSTGRES: tests` names a unit test of `ordu-store-postgres`, which needs PostgreSQL.
//!
//! A mutant may have several blocks and change several files. The original lines of a block must
//! occur exactly once in their file, and only the bodies of functions may change. A mutant survives
//! renames and reformatting: if the lines do not occur as they are, [`Replacement::apply`] looks
//! for the same code with other names.
//!
//! A *checker mutant* disables a check of the simulator. Its `HIDES` line names the mutant that the
//! simulator must then miss.

mod switches;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub use crate::mutants::switches::{SWITCHED_ON, with_switches};

/// A mutant: a deliberate bug that must be detected.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Mutant {
    /// The file name without its extension.
    pub name: String,
    /// What must detect the mutant.
    pub detector: Detector,
    /// The mutant that this one hides, if it is a checker mutant.
    pub hides: Option<String>,
    /// The changes to the source files.
    pub changes: Vec<Replacement>,
}

/// What must detect a mutant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Detector {
    /// A soak of the simulator.
    Simulator {
        /// The promises that the mutant should violate.
        promises: Vec<String>,
        /// The profile that detects the mutant in the fewest seeds.
        profile: String,
        /// The number of seeds within which the simulator must detect the mutant.
        seeds: u64,
    },
    /// The tests of a suite with this in their names.
    Tests(Suite, String),
}

/// A test program.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Suite {
    /// The word by which a mutant names it.
    pub keyword: &'static str,
    /// The name of its cargo target.
    pub target: &'static str,
    /// The folder of its sources.
    pub sources: &'static str,
}

const SUITES: [Suite; 6] = [
    Suite { keyword: "TEST", target: "ordu_core", sources: "core/src" },
    Suite { keyword: "SHARDS", target: "ordu_shards", sources: "entities/shards/src" },
    Suite { keyword: "SCENARIO", target: "scenarios", sources: "sim/world/tests/scenarios" },
    Suite { keyword: "SHELL", target: "ordu", sources: "ordu/src" },
    Suite { keyword: "CLUSTER", target: "simulated", sources: "tests/simulated" },
    Suite {
        keyword: "POSTGRES",
        target: "ordu_store_postgres",
        sources: "entities/store-postgres/src",
    },
];

/// A replacement of one text in a file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Replacement {
    /// The file, relative to the root of the repository.
    pub file: PathBuf,
    /// The original text, which must occur exactly once.
    pub before: String,
    /// The new text.
    pub after: String,
}

impl Mutant {
    /// Reads all mutants in `directory`, sorted by name.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or is not a valid mutant; the message names the file.
    pub fn read_all(directory: &Path) -> Result<Vec<Self>, String> {
        let about = |error| format!("{}: {error}", directory.display());
        let entries = fs::read_dir(directory).map_err(about)?;
        let mut mutants = Vec::new();
        for entry in entries {
            let path = entry.map_err(about)?.path();
            if path.extension().is_none_or(|extension| extension != "patch") {
                return Err(format!("{} is not a .patch file", path.display()));
            }
            let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
            let text = fs::read_to_string(&path).map_err(about)?;
            let mutant = Self::parse(name, &text);
            mutants.push(mutant.map_err(|wrong| format!("{}: {wrong}", path.display()))?);
        }
        mutants.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(mutants)
    }

    /// Parses the mutant `name` from `text`.
    ///
    /// # Errors
    ///
    /// Fails if a part is missing or a line is misplaced.
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let mut promises = Vec::new();
        let mut profile = String::new();
        let mut seeds = 0;
        let mut is_described = false;
        let mut hides = None;
        let mut changes = Vec::new();
        let mut tests = None;
        let mut file = None;
        let mut lines = (1..).zip(text.lines()).peekable();
        while let Some((number, line)) = lines.next() {
            if line == "<<<<" {
                let file = file.clone().ok_or("a block precedes its FILE line")?;
                let before = block(&mut lines, "====")?;
                let after = block(&mut lines, ">>>>")?;
                changes.push(Replacement { file, before, after });
                continue;
            }
            match line.split_once(": ").ok_or(format!("line {number} is misplaced"))? {
                ("BUG", what) => {
                    is_described = !what.is_empty();
                    while lines.next_if(|(_, line)| line.starts_with("  ")).is_some() {}
                }
                ("PROMISE", ids) => promises = ids.split(' ').map(str::to_owned).collect(),
                ("PROFILE", name) => profile.push_str(name),
                ("SEEDS", count) => {
                    seeds = count.parse().map_err(|_| format!("invalid number {count:?}"))?;
                }
                ("HIDES", hidden) => hides = Some(hidden.to_owned()),
                ("FILE", path) => file = Some(PathBuf::from(path)),
                (word, name) => {
                    let suite = SUITES.into_iter().find(|suite| suite.keyword == word);
                    let suite =
                        suite.ok_or(format!("unknown keyword {word:?} in line {number}"))?;
                    tests = Some(Detector::Tests(suite, name.to_owned()));
                }
            }
        }
        let is_aimed = hides.is_some() || !promises.is_empty() && !profile.is_empty();
        let is_seen = tests.is_some() != (is_aimed && seeds > 0);
        if !is_described || changes.is_empty() || !is_seen {
            return Err("a part is missing, or two detectors are given".to_owned());
        }
        let detector = tests.unwrap_or(Detector::Simulator { promises, profile, seeds });
        Ok(Self { name: name.to_owned(), detector, hides, changes })
    }
}

impl Replacement {
    /// Returns `text` with the original text replaced.
    ///
    /// If the original text does not occur, this replaces the only place with the same code but for
    /// whitespace, comments and at most half of the names. The new text gets the names found there.
    ///
    /// # Errors
    ///
    /// Fails if there is no such place, or more than one.
    pub fn apply(&self, text: &str) -> Result<String, String> {
        let exact = text.match_indices(&self.before).map(|(at, _)| at..at + self.before.len());
        let mut places: Vec<_> = exact.map(|place| (place, BTreeMap::new())).collect();
        if places.is_empty() {
            places = renamed(&self.before, text);
        }
        let [(place, names)] = places.as_slice() else {
            let file = self.file.display();
            let before = &self.before;
            let count = places.len();
            return Err(format!("{file} contains this {count} times, not once:\n{before}"));
        };
        let mut after = String::new();
        let mut end = 0;
        for token in tokens(&self.after) {
            let word = &self.after[token.clone()];
            after.push_str(&self.after[end..token.start]);
            after.push_str(names.get(word).copied().unwrap_or(word));
            end = token.end;
        }
        after.push_str(&self.after[end..]);
        Ok(format!("{}{after}{}", &text[..place.start], &text[place.end..]))
    }
}

/// Returns the places of `text` with the code of `before` but for some names, and for each place
/// the present name for each old one. Only the places with the fewest new names count.
fn renamed<'a>(before: &'a str, text: &'a str) -> Vec<(Range<usize>, BTreeMap<&'a str, &'a str>)> {
    let wanted = tokens(before);
    let found = tokens(text);
    let mut best = (usize::MAX, Vec::new());
    for window in found.windows(wanted.len().max(1)) {
        let mut names = BTreeMap::new();
        let pairs = wanted.iter().zip(window).map(|(a, b)| (&before[a.clone()], &text[b.clone()]));
        let is_equal = |(old, new): (&'a str, &'a str)| {
            let are_names = [old, new].iter().all(|word| word.starts_with(is_in_name));
            *names.entry(old).or_insert(new) == new && (old == new || are_names)
        };
        if !pairs.into_iter().all(is_equal) {
            continue;
        }
        names.retain(|old, _| old.starts_with(is_in_name));
        let renamed = names.iter().filter(|(old, new)| old != new).count();
        if names.len() < 2 * renamed || best.0 < renamed {
            continue;
        }
        if renamed < best.0 {
            best = (renamed, Vec::new());
        }
        best.1.push((window[0].start..window[window.len() - 1].end, names));
    }
    best.1
}

/// Returns the places of all words, texts and signs in Rust code, without comments.
fn tokens(code: &str) -> Vec<Range<usize>> {
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(first) = code[at..].chars().next() {
        let rest = &code[at..];
        let length = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if is_in_name(first) {
            rest.find(|c| !is_in_name(c)).unwrap_or(rest.len())
        } else if first == '"' {
            let mut is_escaped = false;
            let ends = |c| {
                let was_escaped = is_escaped;
                is_escaped = c == '\\' && !was_escaped;
                c == '"' && !was_escaped
            };
            rest[1..].find(ends).map_or(rest.len(), |end| end + 2)
        } else {
            first.len_utf8()
        };
        if !first.is_whitespace() && !rest.starts_with("//") {
            tokens.push(at..at + length);
        }
        at += length;
    }
    tokens
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn block<'a>(
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
    end: &str,
) -> Result<String, String> {
    let mut block = Vec::new();
    for (_, line) in lines {
        if line == end {
            return Ok(block.join("\n"));
        }
        block.push(line);
    }
    Err(format!("a block has no closing {end}"))
}
