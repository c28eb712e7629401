//! Runs the fuzz targets on the committed corpus and on random bytes.

use std::fs;
use std::path::Path;

use ordu_core::Random;
use ordu_core::wire::decode_frame;

use super::*;

/// The number of random inputs for the slowest target.
const RUNS: u64 = 200;

#[test]
fn fuzzed_frames_arrive_unaltered() {
    let runs: Vec<FrameRun> = corpus("frame").iter().map(|bytes| frame(bytes, 1)).collect();
    run_on_random_inputs(RUNS * 5, 200, |bytes| {
        frame(bytes, 10);
    });

    assert!(runs.iter().any(|run| run.error.is_some()), "some streams are refused: {runs:?}");
    assert!(
        runs.iter().any(|run| run.finished && run.frames.len() > 3),
        "some streams are complete: {runs:?}"
    );
    let mut frames = runs.iter().flat_map(|run| &run.frames);
    let has_message = frames.any(|frame| matches!(decode_frame(frame), Ok(Some(_))));
    assert!(has_message, "some streams contain messages: {runs:?}");
}

#[test]
fn fuzzed_handshakes_succeed_or_fail_as_expected() {
    let runs: Vec<HandshakeRun> = corpus("handshake").iter().map(|b| handshake(b)).collect();
    run_on_random_inputs(RUNS, 100, |bytes| {
        handshake(bytes);
    });

    assert!(runs.iter().any(|run| run.done == [true, true]), "some handshakes succeed: {runs:?}");
    assert!(
        runs.iter().any(|run| run.failed == [true, true]),
        "some handshakes are rejected: {runs:?}"
    );
    assert!(
        runs.iter().any(|run| run.done[0] != run.done[1]),
        "some handshakes complete on one side only: {runs:?}"
    );
}

/// Tests every value of the first byte, which chooses the configuration of both nodes.
#[test]
fn both_sides_agree_without_an_attacker() {
    for setup in 0..=u8::MAX {
        let run = handshake(&[setup]);
        assert_eq!(run.done[0], run.done[1], "both sides have a session, or neither: {setup:#x}");
    }
}

#[test]
fn regression_inputs_pass() {
    for bytes in inputs("regressions/frame") {
        frame(&bytes, 1);
    }
    for bytes in inputs("regressions/handshake") {
        handshake(&bytes);
    }
}

/// Runs `target` on random inputs of fewer than `length_max` bytes. Prints the seed of a failure.
fn run_on_random_inputs(runs: u64, length_max: u64, target: impl Fn(&[u8])) {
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

fn corpus(target: &str) -> Vec<Vec<u8>> {
    let inputs = inputs(&format!("corpus/{target}"));
    assert!(inputs.len() >= 4, "the corpus of {target} is too small");
    inputs
}

/// Returns the contents of the files in `directory`, sorted by name. Returns an empty list if the
/// directory does not exist.
fn inputs(directory: &str) -> Vec<Vec<u8>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz").join(directory);
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files.iter().map(|file| fs::read(file).unwrap()).collect()
}
