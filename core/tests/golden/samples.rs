//! Compares encodings with their golden files. The tests of other crates include this file.

#![allow(dead_code, reason = "each crate needs only some of the functions")]

#[path = "variants.rs"]
mod generator;

use std::borrow::ToOwned;
use std::path::{Path, PathBuf};
use std::string::String;
use std::vec::Vec;
use std::{env, format, fs};

use serde::de::DeserializeOwned;

pub(crate) use self::generator::{Numbers, variants};

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn golden_path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file)
}

/// Returns the bytes of each line of `file`, and the text that follows them.
pub(crate) fn read_golden(file: &str) -> Vec<(Vec<u8>, String)> {
    let read = |(digits, text): (&str, &str)| {
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        ((0..digits.len()).step_by(2).map(byte).collect(), text.to_owned())
    };
    let lines = fs::read_to_string(golden_path(file)).unwrap();
    lines.lines().map(|line| read(line.split_once(' ').unwrap())).collect()
}

/// Checks that `file` has exactly one line for each sample.
#[track_caller]
pub(crate) fn assert_golden(file: &str, samples: &[Vec<u8>]) {
    let lines = samples.iter().map(|sample| hex(sample)).collect();
    Samples { lines, ..Samples::default() }.assert_golden(file);
}

/// The lines of a golden file. Each has bytes, and a text that says what they mean. The text
/// reveals two fields of one type that have changed places.
#[derive(Default)]
pub(crate) struct Samples {
    lines: Vec<String>,
    numbers: Numbers,
}

impl Samples {
    pub(crate) fn with_numbers(numbers: Numbers) -> Self {
        Self { lines: Vec::new(), numbers }
    }

    pub(crate) fn add(&mut self, meaning: &str, bytes: &[u8]) {
        self.lines.push(format!("{} {meaning}", hex(bytes)));
    }

    /// Adds values that together contain each field and each variant within `T`.
    pub(crate) fn add_variants<T: DeserializeOwned>(
        &mut self,
        name: &str,
        encode: impl Fn(&T) -> Vec<u8>,
    ) {
        for (value, text) in variants(self.numbers) {
            self.add(&format!("{name}: {text}"), &encode(&value));
        }
    }

    /// Checks that `file` has exactly these lines. With `ORDU_BLESS`, rewrites the file first.
    #[track_caller]
    pub(crate) fn assert_golden(&self, file: &str) {
        let path = golden_path(file);
        if env::var_os("ORDU_BLESS").is_some() {
            fs::write(&path, self.lines.join("\n") + "\n").unwrap();
        }
        let golden = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{file}: {error}"));
        let golden = Vec::from_iter(golden.lines());
        for index in 0..golden.len().max(self.lines.len()) {
            let stored = golden.get(index).copied().unwrap_or("no line");
            let found = self.lines.get(index).map_or("no line", String::as_str);
            assert!(
                stored == found,
                "{file}:{} differs. If you meant to change this format and it is not yet \
                 published, run the test with ORDU_BLESS=1; see docs/src/versions.md\n\
                 stored: {stored}\n found: {found}",
                index + 1
            );
        }
    }
}
