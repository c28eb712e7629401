//! Keeps `BEHAVIOURS.md` in step with the tests.
//!
//! The comment above a test lists the behaviours that it covers (`B61`, `B43 to B48`). The last
//! column of the table is generated from these comments: `ORDU_BLESS=1 cargo test -p ordu-tests
//! --test repository behaviours` writes it.

use std::collections::{BTreeMap, BTreeSet};
use std::{env, fs};

use ordu_tests::{root, sources};

const BEHAVIOURS: u16 = 155;

const TESTS: [&str; 6] =
    ["core/src", "core/tests", "entities/tests", "ordu/", "sim/world/tests", "tests"];

#[test]
fn behaviour_table_matches_tests() {
    let path = root().join("tests/BEHAVIOURS.md");
    let text = fs::read_to_string(&path).unwrap();
    let tests_by_behaviour = tests_by_behaviour();
    let rows: Vec<Row<'_>> = text.lines().filter_map(Row::read).collect();
    let numbers: Vec<u16> = rows.iter().map(|row| row.number).collect();
    assert_eq!(numbers, Vec::from_iter(1..=BEHAVIOURS), "each behaviour has one row, in order");

    let line = |line: &str| match Row::read(line) {
        Some(row) => row.with_tests(tests_by_behaviour.get(&row.number)),
        None => line.to_owned(),
    };
    let made = text.lines().map(|text| line(text) + "\n").collect::<String>();
    if env::var_os("ORDU_BLESS").is_some() {
        fs::write(&path, &made).unwrap();
        return;
    }
    for (is, shall) in text.lines().zip(made.lines()) {
        assert_eq!(is, shall, "the table is outdated; run this test with ORDU_BLESS=1");
    }
    for row in rows {
        let owed = row.state.starts_with("owed: ");
        let is_shown = tests_by_behaviour.contains_key(&row.number);
        assert!(
            owed || is_shown || row.state.starts_with("otherwise: "),
            "B{} has no test; add one, or `owed: …` or `otherwise: …` to its row",
            row.number
        );
        assert!(!(owed && is_shown), "B{} has a test; remove `owed`", row.number);
    }
}

struct Row<'a> {
    number: u16,
    behaviour: &'a str,
    /// `owed: …` if a test is missing, `otherwise: …` if Ordu differs on purpose, or empty.
    state: &'a str,
}

impl<'a> Row<'a> {
    fn read(line: &'a str) -> Option<Self> {
        let mut cells = line.strip_prefix("| B")?.split(" | ");
        let number = cells.next()?.trim().parse().ok()?;
        let behaviour = cells.next()?.trim();
        let state = cells.next()?.trim();
        Some(Self { number, behaviour, state })
    }

    fn with_tests(&self, tests: Option<&BTreeSet<String>>) -> String {
        let Self { number, behaviour, state } = self;
        let tests: Vec<&str> = tests.into_iter().flatten().map(String::as_str).collect();
        format!("| B{number} | {behaviour} | {state} | {} |", tests.join("<br>"))
    }
}

fn tests_by_behaviour() -> BTreeMap<u16, BTreeSet<String>> {
    let mut tests_by_behaviour = BTreeMap::<u16, BTreeSet<String>>::new();
    let is_searched = |path: &str| TESTS.iter().any(|folder| path.starts_with(folder));
    for (path, code) in sources("", &["rs"]).into_iter().filter(|(path, _)| is_searched(path)) {
        let mut comment = String::new();
        let mut is_test = false;
        for line in code.lines().map(str::trim) {
            if let Some(text) = line.strip_prefix("///") {
                comment += text;
            } else if line.starts_with("#[") {
                is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
            } else {
                if let Some(name) = function(line).filter(|_| is_test) {
                    for number in numbers(&comment) {
                        let test = format!("`{path}` {name}");
                        tests_by_behaviour.entry(number).or_default().insert(test);
                    }
                }
                comment = String::new();
                is_test = false;
            }
        }
    }
    tests_by_behaviour
}

fn function(line: &str) -> Option<&str> {
    let line = line.strip_prefix("async ").unwrap_or(line);
    Some(line.strip_prefix("fn ")?.split('(').next().unwrap_or_default())
}

/// Returns the numbers of the behaviours that a comment lists.
fn numbers(comment: &str) -> BTreeSet<u16> {
    let words: Vec<&str> = comment.split_whitespace().collect();
    let number = |word: &str| -> Option<u16> {
        word.trim_start_matches('(')
            .strip_prefix('B')?
            .trim_end_matches(|c: char| !c.is_ascii_digit())
            .parse()
            .ok()
    };
    let mut numbers = BTreeSet::new();
    for (index, word) in words.iter().enumerate() {
        let Some(first) = number(word) else { continue };
        let last = match words[index + 1..] {
            ["to", last, ..] => number(last).unwrap_or(first),
            _ => first,
        };
        numbers.extend(first..=last);
    }
    numbers
}
