//! Inputs for the tests that run fuzz targets without a fuzzer. Those tests include this file.

use std::fs;
use std::path::{Path, PathBuf};

use ordu_core::internal::Random;

/// Runs `target` on random inputs of fewer than `length_max` bytes. Prints the seed of a failure.
pub(super) fn for_random_bytes(runs: u64, length_max: u64, target: impl Fn(&[u8])) {
    for seed in 0..runs {
        let mut random = Random::new(seed);
        let length = random.below(length_max);
        let bytes: Vec<u8> = (0..length).map(|_| random.below(256) as u8).collect();
        let run = std::panic::AssertUnwindSafe(|| target(&bytes));
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("seed {seed}, bytes {bytes:?}");
            std::panic::resume_unwind(panic);
        }
    }
}

pub(super) fn corpus(target: &str) -> Vec<Vec<u8>> {
    let inputs = inputs(&format!("corpus/{target}"));
    assert!(inputs.len() >= 4, "the corpus of {target} is too small");
    inputs
}

/// Returns the contents of the files in `directory`, ordered by name.
pub(super) fn inputs(directory: &str) -> Vec<Vec<u8>> {
    entries(directory).iter().map(|file| fs::read(file).unwrap()).collect()
}

/// Returns the paths in `directory` of the fuzzer, in order. A missing directory has none.
pub(super) fn entries(directory: &str) -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz").join(directory);
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut entries: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    entries
}
