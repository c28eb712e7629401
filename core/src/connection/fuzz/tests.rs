//! Runs the fuzz targets on the committed corpus and on random bytes.

use alloc::vec::Vec;

use ordu_fixtures::fuzz::{corpus, for_random_bytes, known_inputs};

use super::*;
use crate::wire::decode_frame;

/// The number of random inputs for the slowest target.
const RUNS: u64 = 200;

#[test]
fn fuzzed_frames_arrive_unaltered() {
    let runs: Vec<FrameRun> = corpus("frame").iter().map(|bytes| frame(bytes, 1)).collect();
    for_random_bytes(RUNS * 5, 200, |bytes| {
        frame(bytes, 10);
    });

    assert!(runs.iter().any(|run| run.error.is_some()), "some streams are refused: {runs:?}");
    assert!(runs.iter().any(|run| run.finished && run.frames.len() > 3), "some end: {runs:?}");
    let mut frames = runs.iter().flat_map(|run| &run.frames);
    let has_message = frames.any(|frame| matches!(decode_frame(frame), Ok(Some(_))));
    assert!(has_message, "some streams contain messages: {runs:?}");
}

#[test]
fn fuzzed_handshakes_succeed_or_fail_as_expected() {
    let runs: Vec<HandshakeRun> = corpus("handshake").iter().map(|b| handshake(b)).collect();
    for_random_bytes(RUNS, 100, |bytes| {
        handshake(bytes);
    });

    assert!(runs.iter().any(|run| run.done == [true, true]), "some handshakes succeed: {runs:?}");
    assert!(runs.iter().any(|run| run.failed == [true, true]), "some are rejected: {runs:?}");
    assert!(runs.iter().any(|run| run.done[0] != run.done[1]), "some are one-sided: {runs:?}");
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
fn corpus_and_regression_inputs_pass() {
    for bytes in known_inputs("frame") {
        frame(&bytes, 1);
    }
    for bytes in known_inputs("handshake") {
        handshake(&bytes);
    }
}
