//! Runs the fuzz targets on their corpus and on random bytes, without a fuzzer.
//!
//! The targets for handshakes and records are private to `ordu-core`, which tests them
//! itself. So does `ordu` with the target for the encoding.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use ordu_core::internal::message::{ChunkId, Envelope, Message, StateChunk, StateId};
use ordu_core::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ordu_core::wire::encode_frame;
use ordu_core::{Blob, Incarnation, MemberKey};
use ordu_fixtures::fuzz::{corpus, entries, for_random_bytes, inputs};
use ordu_world::fuzz::{self, ConfigRun, DeltaRun, MessageRun, MessagesRun, SpecRun};

/// The number of random inputs for the slowest target.
const RUNS: u64 = 200;

/// Runs `target` on `count` random inputs, and returns its results on the corpus `name`.
fn run_target<R>(name: &str, count: u64, bytes_max: u64, target: fn(&[u8]) -> R) -> Vec<R> {
    for_random_bytes(count, bytes_max, |bytes| drop(target(bytes)));
    corpus(name).iter().map(|bytes| target(bytes)).collect()
}

#[test]
fn messages_are_decoded_or_rejected() {
    let runs = run_target("message", RUNS * 100, 300, fuzz::message);
    for kind in (0..14).chain([15, 16, 18]).chain(21..26) {
        assert!(runs.contains(&MessageRun::Read(kind)), "the corpus has no message of kind {kind}");
    }
    assert!(runs.contains(&MessageRun::Skipped) && runs.contains(&MessageRun::Refused));
}

/// A valid message with one changed byte gets further into the decoder than random bytes.
#[test]
fn altered_messages_are_decoded_or_rejected() {
    for seed in corpus("message") {
        for place in 0..seed.len() {
            for change in [1, 0x80, 0xff] {
                let mut bytes = seed.clone();
                bytes[place] ^= change;
                fuzz::message(&bytes);
            }
            fuzz::message(&seed[..place]);
        }
    }
}

#[test]
fn frame_size_limit_is_enforced() {
    let frame = |payload_bytes| {
        let id = ChunkId { state: StateId::Lost(2, 3), index: 0 };
        let bytes = Blob::from(vec![7; payload_bytes]);
        let message = Message::StateChunk(StateChunk { id, bytes });
        let incarnation = Incarnation { counter: u64::MAX, nonce: u64::MAX };
        let to = Some(MemberKey(u64::MAX));
        encode_frame(&Envelope { incarnation, heartbeat: u64::MAX, to, message })
    };
    for payload_bytes in [PAYLOAD_BYTES_MAX - 1, PAYLOAD_BYTES_MAX] {
        assert_eq!(fuzz::message(&frame(payload_bytes)), MessageRun::Read(25));
    }
    let header_bytes = frame(PAYLOAD_BYTES_MAX).len() - PAYLOAD_BYTES_MAX;
    for frame_bytes in [FRAME_BYTES_MAX - 1, FRAME_BYTES_MAX, FRAME_BYTES_MAX + 1] {
        let frame = frame(frame_bytes - header_bytes);
        assert_eq!(frame.len(), frame_bytes);
        let run = fuzz::message(&frame);
        assert!(frame_bytes <= FRAME_BYTES_MAX || run == MessageRun::Refused, "{run:?}");
    }
}

#[test]
fn copies_match_journal_despite_altered_deltas() {
    let runs = run_target("delta", RUNS * 20, 300, fuzz::delta);
    assert!(runs.iter().any(|run| run.delivered > 8), "too few deltas were delivered: {runs:?}");
    let lies = |of: fn(&DeltaRun) -> u32| runs.iter().map(of).sum::<u32>();
    assert!(lies(|run| run.refused) >= 8, "too few forged deltas were rejected: {runs:?}");
    assert!(lies(|run| run.accepted_forgeries) >= 8, "too few forgeries were accepted: {runs:?}");
}

#[test]
fn requests_are_answered_once_despite_any_frames() {
    let runs = run_target("messages", RUNS * 20, 300, fuzz::messages);
    let sum = |of: fn(&MessagesRun) -> u32| runs.iter().map(of).sum::<u32>();
    let messages = (sum(|run| run.delivered), sum(|run| run.replied));
    assert!(messages.0 >= 4 && messages.1 >= 2, "too few messages were delivered: {runs:?}");
    assert!(sum(|run| run.ended) >= 2, "too few monitors reported an end: {runs:?}");
    assert!(sum(|run| run.refused) >= 1, "no invalid frame was refused: {runs:?}");
}

#[test]
fn child_specs_are_started_kept_or_rejected() {
    let runs = run_target("spec", RUNS * 20, 100, |bytes| fuzz::spec(bytes, 1));
    let all = [
        SpecRun::Malformed,
        SpecRun::TooLarge,
        SpecRun::Orphan,
        SpecRun::UnknownKind,
        SpecRun::Kept,
        SpecRun::Started,
    ];
    for run in all {
        assert!(runs.contains(&run), "the corpus has no input with the result {run:?}");
    }
}

#[test]
fn configurations_are_run_or_rejected() {
    let runs = run_target("config", RUNS * 20, 30, |bytes| fuzz::config(bytes, 1));
    let lived = runs.iter().filter(|run| matches!(run, ConfigRun::Ran(joined) if *joined >= 2));
    assert!(lived.count() >= 8, "too few configurations joined two nodes: {runs:?}");
    assert!(runs.contains(&ConfigRun::Refused));
}

/// The corpus must reach the interesting states, because otherwise the target finds nothing.
#[test]
fn arbitrary_input_breaks_no_node() {
    let runs = run_target("node", RUNS, 600, fuzz::node);
    for (run, bytes) in runs.iter().zip(corpus("node")) {
        assert_eq!(*run, fuzz::node(&bytes), "the same input must give the same run");
        assert!(run.joined >= 3, "all three nodes must join: {run:?}");
        assert!(run.started > 0 && run.answered > 0, "children must start: {run:?}");
    }
    let hashes: BTreeSet<u64> = runs.iter().map(|run| run.hash).collect();
    assert_eq!(hashes.len(), runs.len(), "different inputs must give different runs");
}

/// Runs each input that once exposed a bug. The folder of an input is named after its target.
#[test]
fn fuzzer_regressions_stay_fixed() {
    let run = |target: &str, bytes: &[u8]| match target {
        "config" => drop(fuzz::config(bytes, 1)),
        "delta" => drop(fuzz::delta(bytes)),
        "message" => drop(fuzz::message(bytes)),
        "messages" => drop(fuzz::messages(bytes)),
        "node" => drop(fuzz::node(bytes)),
        "spec" => drop(fuzz::spec(bytes, 1)),
        "encoding" | "frame" | "handshake" => (),
        other => panic!("unknown target {other}"),
    };
    for folder in entries("regressions") {
        let target = folder.file_name().and_then(OsStr::to_str).unwrap();
        for bytes in inputs(&format!("regressions/{target}")) {
            run(target, &bytes);
        }
    }
}
