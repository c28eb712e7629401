//! Tests of the flight recorder: a replay of the recorded inputs ends in the state of the live
//! node.

mod cluster;

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use cluster::{config, create_unmerged_loser, dump_of, scenario, scenario_with_rule};
use ordu_core::flight::{
    Dump, DumpError, DumpReason, Payloads, Recorder, RecorderSettings, ReplayError,
};
use ordu_core::internal::hosts::FINAL_STATE as SECRET;
use ordu_core::internal::{Random, hash64};
use ordu_core::placement::{Candidate, Choice, Placement, PlacementStrategy, UserStrategies};
use ordu_core::resolution::{ConflictRule, Contender, Rule};
use ordu_core::{
    Address, ChildSpec, Command, Config, ConfigError, DecodeError, Input, Name, Node, Output,
    ProcessEvent, Replicas, Scope, Time, wire,
};

/// The size of a ring buffer that holds the whole scenario.
const LARGE: usize = 32 << 20;

/// The size of a ring buffer that wraps around several times during the scenario, and holds a few
/// snapshots of the node.
const SMALL: usize = 112 << 10;

const SECOND: Duration = Duration::from_secs(1);

/// A strategy that chooses the first eligible node.
struct First(&'static str);

impl PlacementStrategy for First {
    fn name(&self) -> &str {
        self.0
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        choice.able().next()
    }
}

struct Panics;

impl PlacementStrategy for Panics {
    fn name(&self) -> &str {
        "panics/1"
    }

    fn choose<'a>(&self, _: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        panic!("planned")
    }
}

/// A rule that leaves every decision to the default order.
struct Named(&'static str);

impl ConflictRule for Named {
    fn name(&self) -> &str {
        self.0
    }

    fn compare(&self, _: &Contender<'_>, _: &Contender<'_>) -> Ordering {
        Ordering::Equal
    }
}

/// A node without peers, and its recorder.
struct Recorded {
    node: Node,
    recorder: Recorder,
}

impl Recorded {
    fn new(config: Config, seed: u64, max_bytes: usize, payloads: Payloads) -> Self {
        let settings = RecorderSettings { max_bytes, payloads };
        let recorder = Recorder::new(config.clone(), seed, Time::ZERO, settings);
        Self { node: Node::new(config, seed, Time::ZERO), recorder }
    }

    /// Records an input that the node does not get.
    fn record(&mut self, now: Time, input: &Input) {
        self.recorder.record(now, input, &self.node);
    }

    fn handle(&mut self, now: Time, input: Input) {
        self.record(now, &input);
        self.node.handle(now, input);
    }

    fn dump(&self) -> Result<Dump, DumpError> {
        self.recorder.dump(DumpReason::Demand, Some(&self.node))
    }
}

fn step(node: &mut Node, now: Time, input: &Input) -> Vec<Output> {
    node.handle(now, input.clone());
    std::iter::from_fn(|| node.poll_output()).collect()
}

fn scope() -> Scope {
    Scope::named("default")
}

fn request(command: Command) -> Input {
    Input::Request { request_id: 1, timeout: SECOND, command }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

fn reread(dump: &Dump) -> Dump {
    Dump::decode(&dump.encode()).unwrap()
}

fn code_missing(what: &'static str, name: &str) -> Option<ReplayError> {
    Some(ReplayError::Config { source: ConfigError::CodeMissing { what, name: name.into() } })
}

/// Replays `dump`. Returns the hash of the final state, and each input with its outputs.
fn replay(dump: &Dump) -> (u64, Vec<(Time, Input, Vec<Output>)>) {
    let mut steps = Vec::new();
    let node = dump.replay_with(|at, input, new| steps.push((at, input.clone(), new.to_vec())));
    (node.unwrap().state_hash(), steps)
}

const SETTINGS: [(usize, Payloads); 4] = [
    (SMALL, Payloads::Hashed),
    (SMALL, Payloads::Kept),
    (LARGE, Payloads::Hashed),
    (LARGE, Payloads::Kept),
];

#[test]
fn replay_ends_in_the_recorded_state() {
    for (max_bytes, payloads) in SETTINGS {
        for (node, host) in scenario(max_bytes, payloads).machines() {
            let dump = dump_of(host);
            let place = format!("{node}, {payloads:?}, {max_bytes} bytes");
            assert_eq!(dump.dropped == 0, max_bytes == LARGE, "{place}");
            assert_eq!(dump.dropped + dump.count, host.tap.steps.len() as u64, "{place}");
            assert_eq!(reread(&dump), dump, "{place}");

            let (hash, steps) = replay(&dump);
            assert_eq!(Some(hash), dump.state_hash, "{place}");
            assert_eq!(steps, replay(&reread(&dump)).1, "{place}");
            if (max_bytes, payloads) == (LARGE, Payloads::Kept) {
                assert_eq!((hash, &steps), (host.node.state_hash(), &host.tap.steps), "{place}");
            }
        }
    }
}

/// A dump contains the name of a custom conflict rule, but not its code.
#[test]
fn replay_requires_the_same_conflict_rule() {
    let rule = Rule::from(Named("ours/1"));
    let settings = RecorderSettings { max_bytes: SMALL, payloads: Payloads::Hashed };
    for (_, host) in scenario_with_rule(&rule, settings).machines() {
        let mut dump = reread(&dump_of(host));
        assert_eq!(dump.replay().err(), code_missing("conflict rule", "ours/1"));
        for other in [Rule::oldest(), Rule::from(Named("ours/2"))] {
            dump.config.rule = other;
            assert_eq!(dump.replay().err(), Some(ReplayError::MalformedState));
        }
        dump.config.rule = rule.clone();
        assert_eq!(Some(replay(&dump).0), dump_of(host).state_hash);
    }
}

/// A dump does not contain the code of custom placement strategies either.
#[test]
fn replay_requires_the_same_placement_strategies() {
    let strategies = |names: &[&'static str]| {
        let mut strategies = UserStrategies::default();
        names.iter().for_each(|name| strategies.insert(First(name)));
        strategies
    };
    let mut config = config("a");
    config.strategies = strategies(&["first/1", "first/2"]);
    let mut live = Recorded::new(config.clone(), 7, LARGE, Payloads::Kept);
    let placement = Placement::User("first/2".into());
    let spec = ChildSpec { placement, ..ChildSpec::new("cart", "") };
    live.handle(Time::ZERO, Input::Flush);
    live.handle(Time::ZERO, request(Command::Start { scope: scope(), spec }));
    let mut outputs = std::iter::from_fn(|| live.node.poll_output());
    assert!(outputs.any(|output| matches!(output, Output::Start(_))));

    let mut dump = reread(&live.dump().unwrap());
    assert_eq!(dump.replay().err(), code_missing("placement strategy", "first/1"));
    dump.config.strategies = strategies(&["first/1"]);
    assert!(matches!(dump.replay(), Err(ReplayError::StateMismatch { .. })));
    dump.config.strategies = config.strategies;
    assert_eq!(Some(replay(&dump).0), live.dump().unwrap().state_hash);
}

/// Replays a dump without inputs, and dumps that are taken at many later points.
#[test]
fn dump_can_be_taken_after_any_input() {
    let whole = dump_of(&scenario(LARGE, Payloads::Kept)[1]);
    let mut live = Recorded::new(whole.config.clone(), whole.seed, SMALL, Payloads::Hashed);
    assert_eq!(replay(&live.dump().unwrap()).1, []);
    for (number, (at, input)) in whole.inputs().enumerate() {
        live.handle(at, input);
        // Poll the outputs late, like an event loop that handles inputs in batches.
        if number % 7 == 0 {
            while live.node.poll_output().is_some() {}
        }
        if number % 97 == 0 {
            assert_eq!(live.dump().unwrap().replay().err(), None, "{number}");
        }
    }
}

/// Encodes and decodes a node every 50 inputs.
#[test]
fn decoded_node_continues_like_the_original() {
    for (node, host) in scenario(LARGE, Payloads::Kept).machines() {
        let mut twin = dump_of(host).initial_node().unwrap();
        for (number, (at, input, outputs)) in host.tap.steps.iter().enumerate() {
            if number % 50 == 0 {
                twin = wire::decode(&wire::encode(&twin)).unwrap();
            }
            assert_eq!(step(&mut twin, *at, input), *outputs, "{node}, input {number}");
        }
        assert_eq!(twin.state_hash(), host.node.state_hash(), "{node}");
    }
}

#[test]
fn hashed_dump_contains_no_payloads() {
    let [hashed, kept] = [Payloads::Hashed, Payloads::Kept].map(|payloads| {
        let cluster = scenario(LARGE, payloads);
        [0, 1, 2].map(|node| dump_of(&cluster[node]).encode()).concat()
    });
    assert!(contains(&kept, SECRET), "a process has lost a conflict, and has left its state");
    assert!(!contains(&hashed, SECRET), "the dump contains the state");
    // Replicated data is part of the dump, because a replay needs it.
    for replicated in ["cart/7", "arguments of a child", "value beside a name"] {
        assert!(contains(&hashed, replicated), "{replicated}");
    }
}

/// The node of a loser stores the loser's state until the winner has merged it.
#[test]
fn hashed_dump_contains_no_loser_state() {
    for (max_bytes, payloads) in SETTINGS {
        let mut cluster = scenario(max_bytes, payloads);
        let loser = create_unmerged_loser(&mut cluster);
        cluster.run_for(60 * SECOND);
        assert!(contains(&wire::encode(&cluster[loser].node), SECRET), "the state is still stored");

        let dump = dump_of(&cluster[loser]);
        assert_eq!(dump.dropped == 0, max_bytes == LARGE);
        for bytes in [dump.encode(), wire::encode(&dump.replay().unwrap())] {
            assert_eq!(contains(&bytes, SECRET), payloads == Payloads::Kept);
        }
    }
}

#[test]
fn changed_input_or_hash_does_not_match() {
    let mut dump = dump_of(&scenario(LARGE, Payloads::Hashed)[0]);
    let hash = dump.state_hash.unwrap();
    let inputs = Vec::from_iter(dump.inputs());
    let hash_with = |place: usize, other: (Time, Input)| {
        let mut node = dump.initial_node().unwrap();
        let mut inputs = inputs.clone();
        inputs[place] = other;
        inputs.iter().for_each(|(at, input)| drop(step(&mut node, *at, input)));
        node.state_hash()
    };
    let last = inputs.len() - 1;
    let (at, input) = inputs.last().unwrap();
    assert_eq!(hash_with(last, (*at, input.clone())), hash);
    assert_ne!(hash_with(last, (*at + Duration::from_micros(1), input.clone())), hash);

    let starts = Vec::from_iter((0..last).filter(|&place| {
        matches!(inputs[place].1, Input::Request { command: Command::Start { .. }, .. })
    }));
    assert!(starts.len() > 10, "the scenario contains starts");
    for place in starts {
        assert_ne!(hash_with(place, (inputs[place].0, Input::Tick)), hash, "without {place}");
    }

    dump.state_hash = Some(hash ^ 1);
    let mismatch = ReplayError::StateMismatch { expected: hash ^ 1, actual: hash };
    assert_eq!(dump.replay().err(), Some(mismatch));
}

#[test]
fn replay_reproduces_a_panic() {
    let mut config = config("a");
    config.strategies.insert(Panics);
    let mut live = Recorded::new(config.clone(), 1, LARGE, Payloads::Hashed);
    live.handle(Time::ZERO, Input::Flush);
    live.handle(Time::ZERO, Input::Tick);
    let early = live.recorder.dump(DumpReason::Panic, None).unwrap();
    assert_eq!(early.replay().err(), Some(ReplayError::PanicNotReproduced));

    let placement = Placement::User("panics/1".into());
    let spec = ChildSpec { placement, ..ChildSpec::new("cart", "") };
    let start = request(Command::Start { scope: scope(), spec });
    catch_unwind(AssertUnwindSafe(|| live.handle(Time::ZERO, start))).unwrap_err();
    let mut dump = reread(&live.recorder.dump(DumpReason::Panic, None).unwrap());
    dump.config.strategies = config.strategies;
    assert_eq!((dump.state_hash, dump.count), (None, 3));
    let mut seen = Vec::new();
    let replay = || dump.replay_with(|_, input, _| seen.push(input.clone()));
    catch_unwind(AssertUnwindSafe(replay)).unwrap_err();
    assert_eq!(seen, [Input::Flush, Input::Tick]);
}

/// Returns `bytes` with the correct length and hash in the header, so that changes stay undetected.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    const HEADER: usize = 26;
    let length = (bytes.len() - HEADER) as u64;
    let hash = hash64(&bytes[HEADER..]);
    bytes[10..18].copy_from_slice(&length.to_le_bytes());
    bytes[18..26].copy_from_slice(&hash.to_le_bytes());
    bytes
}

#[test]
fn invalid_dumps_are_rejected() {
    let bytes = dump_of(&scenario(SMALL, Payloads::Hashed)[0]).encode();
    for end in (0..100).chain((100..bytes.len()).step_by(997)) {
        let error = DecodeError::Truncated { bytes: end };
        assert_eq!(Dump::decode(&bytes[..end]), Err(error));
    }
    let longer = [bytes.as_slice(), &[0]].concat();
    assert_eq!(Dump::decode(&longer), Err(DecodeError::Damaged));

    let changed = |place: usize, to: u8| {
        let mut changed = bytes.clone();
        changed[place] = to;
        Dump::decode(&changed)
    };
    let expected = "dump of a flight recorder";
    assert_eq!(changed(0, b'x'), Err(DecodeError::OtherKind { expected }));
    assert_eq!(changed(8, 9), Err(DecodeError::OtherFormat { format: 9, ours: 1 }));
    let length = u64::from(bytes[17]) + 255;
    assert!(matches!(changed(17, length as u8), Err(DecodeError::TooLong { .. })));
    assert_eq!(changed(bytes.len() / 2, !bytes[bytes.len() / 2]), Err(DecodeError::Damaged));

    // The header is followed by the length and the text of the crate version.
    let mut other = bytes;
    assert_eq!(other[26] as usize, env!("CARGO_PKG_VERSION").len());
    other[27] = b'9';
    let error = Dump::decode(&sealed(other)).unwrap_err();
    assert!(matches!(error, DecodeError::OtherVersion { .. }), "{error}");
}

/// Changed dumps with a correct hash are rejected or decoded, without a panic.
#[test]
fn decoding_forged_dumps_never_panics() {
    let bytes = dump_of(&scenario(SMALL, Payloads::Hashed)[0]).encode();
    let mut random = Random::new(1);
    let mut refused = 0;
    for _ in 0..2_000 {
        let mut forged = bytes.clone();
        for _ in 0..=random.draw() % 3 {
            let place = 26 + (random.draw() as usize) % (forged.len() - 26);
            // The byte 253 introduces a length or number that is encoded in eight bytes.
            forged[place] = if random.draw().is_multiple_of(2) { 253 } else { random.draw() as u8 };
        }
        forged.truncate(forged.len() - (random.draw() % 3) as usize);
        refused += u32::from(Dump::decode(&sealed(forged)).is_err());
    }
    assert!(refused > 1_000, "only {refused} of 2000 dumps were rejected");
}

/// The limit is exact: if the ring is one byte too small, the recorder keeps nothing.
#[test]
fn ring_never_exceeds_its_size_limit() {
    let whole = dump_of(&scenario(LARGE, Payloads::Kept)[0]);
    let record = |max_bytes: usize, inputs: u64| {
        let mut live = Recorded::new(whole.config.clone(), 1, max_bytes, Payloads::Kept);
        for (at, input) in whole.inputs().take(inputs as usize) {
            live.record(at, &input);
            assert!(live.recorder.bytes() <= max_bytes);
        }
        assert_eq!(live.recorder.kept() + live.recorder.dropped(), inputs);
        live
    };
    let Recorded { node, recorder } = record(LARGE, 40);
    let needed = recorder.bytes();
    assert!(needed / 8 < wire::encode(&node).len(), "the state is too large for a snapshot");

    for max_bytes in [needed, needed + 1] {
        let recorder = record(max_bytes, 40).recorder;
        assert_eq!((recorder.kept(), recorder.bytes()), (40, needed));
    }
    for max_bytes in [0, 1, needed - 1] {
        assert_eq!(record(max_bytes, 40).dump(), Err(DumpError::NothingRecorded { max_bytes }));
    }
    for max_bytes in [SMALL - 1, SMALL, SMALL + 1] {
        assert!(max_bytes / 4 < record(max_bytes, whole.count).recorder.bytes());
    }
}

/// The recorder empties the ring if an input does not fit into it. Later inputs are recorded again.
#[test]
fn recorder_recovers_after_an_oversized_input() {
    let mut live = Recorded::new(config("a"), 1, SMALL, Payloads::Kept);
    let mut feed = |at: u64, input: Input| {
        live.handle(Time::from_millis(at), input);
        live.dump().map(|dump| replay(&dump).1.len())
    };
    assert_eq!(feed(0, Input::Flush), Ok(1));

    let key = Name::new("key").unwrap();
    let value = Some(vec![7; SMALL].into());
    let long = request(Command::WriteMeta { scope: scope(), key, value, replicas: Replicas::One });
    assert_eq!(feed(1, long), Err(DumpError::NothingRecorded { max_bytes: SMALL }));

    let kept_again = (2..1_000).find(|&at| feed(at, Input::Tick).is_ok()).unwrap();
    assert_eq!(feed(kept_again + 1, Input::Tick), Ok(2));
}

/// A hashed payload takes a few bytes of the ring, whatever its length.
#[test]
fn placeholder_has_the_length_of_its_payload() {
    let placeholder = |payload: Vec<u8>| {
        let mut live = Recorded::new(config("a"), 1, LARGE, Payloads::Hashed);
        let event = ProcessEvent::Stopped { state: Some(payload.into()), is_state_lost: false };
        live.record(Time::ZERO, &Input::Process { number: 1, event });
        assert!(live.recorder.bytes() < 100, "{}", live.recorder.bytes());
        match live.dump().unwrap().inputs().next() {
            Some((_, Input::Process { event: ProcessEvent::Stopped { state, .. }, .. })) => state,
            other => panic!("expected a stopped process, not {other:?}"),
        }
    };
    for length in [0, 1, 7, 8, 9, 4_096, 1 << 20] {
        let [one, again, other] = [1, 1, 2].map(|byte| placeholder(vec![byte; length]).unwrap());
        assert_eq!((one.len(), other.len(), &one), (length, length, &again));
        assert!(length < 8 || one != other, "different payloads have equal placeholders");
        assert!(length == 0 || *one != *vec![1; length], "the placeholder is the payload");
    }
}
