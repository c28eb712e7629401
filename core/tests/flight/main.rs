//! Tests of the flight recorder: a replay of the recorded inputs ends in the state of the live
//! node.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod cluster;

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use cluster::{Cluster, SECRET, id};
use ordu_core::flight::{
    Dump, DumpError, DumpReason, Payloads, Recorder, RecorderSettings, ReplayError,
};
use ordu_core::placement::{Candidate, Choice, Placement, PlacementStrategy, UserStrategies};
use ordu_core::{
    Address, ChildSpec, Command, Config, ConfigError, ConflictRule, Contender, DecodeError, Input,
    Name, Node, Output, ProcessEvent, Random, Replicas, Rule, Scope, Time, hash64, wire,
};

/// The size of a ring buffer that holds the whole scenario.
const LARGE: usize = 32 << 20;

/// The size of a ring buffer that wraps around several times during the scenario, and holds a few
/// snapshots of the node.
const SMALL: usize = 112 << 10;

const NODES: [&str; 3] = ["a", "b", "c"];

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

fn settings(bytes_max: usize, payloads: Payloads) -> RecorderSettings {
    RecorderSettings { bytes_max, payloads }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn replay_ends_in_the_recorded_state() {
    for payloads in [Payloads::Hashed, Payloads::Kept] {
        for bytes_max in [SMALL, LARGE] {
            let cluster = Cluster::after_scenario(settings(bytes_max, payloads));
            for node in NODES {
                let dump = cluster.dump(node);
                let place = format!("{node}, {payloads:?}, {bytes_max} bytes");
                assert_eq!(dump.dropped == 0, bytes_max == LARGE, "{place}");
                assert_eq!(dump.dropped + dump.count, cluster.input_count(node), "{place}");

                let again = Dump::decode(&dump.encode()).unwrap();
                assert_eq!(again, dump, "{place}");
                let replay = || {
                    let mut outputs = Vec::new();
                    let replayed = again.replay_with(|_, _, new| outputs.extend(new.to_vec()));
                    (replayed.unwrap(), outputs)
                };
                let ((first, first_outputs), (second, second_outputs)) = (replay(), replay());
                assert_eq!(Some(first.state_hash()), dump.state_hash, "{place}");
                assert_eq!(first.state_hash(), second.state_hash(), "{place}");
                assert_eq!(first_outputs, second_outputs, "{place}");
            }
        }
    }
}

/// A dump contains the name of a custom conflict rule, but not its code.
#[test]
fn replay_requires_the_same_conflict_rule() {
    let user = || Rule::from(Named("ours/1"));
    let cluster = Cluster::after_scenario_with_rule(&user(), settings(SMALL, Payloads::Hashed));
    for node in NODES {
        let taken = cluster.dump(node);
        let mut dump = Dump::decode(&taken.encode()).unwrap();
        let (what, name) = ("conflict rule", "ours/1".into());
        let missing = ReplayError::Config { source: ConfigError::CodeMissing { what, name } };
        assert_eq!(dump.replay().unwrap_err(), missing);
        for other in [Rule::oldest(), Rule::from(Named("ours/2"))] {
            dump.config.rule = other;
            assert_eq!(dump.replay().unwrap_err(), ReplayError::MalformedState);
        }
        dump.config.rule = user();
        assert_eq!(Some(dump.replay().unwrap().state_hash()), taken.state_hash, "{node}");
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
    let own = || strategies(&["first/1", "first/2"]);
    let mut config = Config::new(id("a"), Address::new("a:1").unwrap());
    config.kinds.push("cart".into());
    config.strategies = own();
    let now = Time::from_millis(1);
    let mut recorder = Recorder::new(config.clone(), 7, now, settings(LARGE, Payloads::Kept));
    let mut node = Node::new(config, 7, now);
    let mut feed = |input: Input| {
        recorder.record(now, &input, &node);
        node.handle(now, input);
        let mut outputs = Vec::new();
        outputs.extend(std::iter::from_fn(|| node.poll_output()));
        outputs
    };
    feed(Input::Flush);
    let placement = Placement::User("first/2".into());
    let spec = ChildSpec { placement, ..ChildSpec::new("cart", "") };
    let command = Command::Start { scope: Scope::named("default"), spec };
    let timeout = Duration::from_secs(1);
    let outputs = feed(Input::Request { request_id: 1, timeout, command });
    assert!(outputs.iter().any(|output| matches!(output, Output::Start(_))), "{outputs:?}");

    let taken = recorder.dump(DumpReason::Demand, Some(&node)).unwrap();
    let mut dump = Dump::decode(&taken.encode()).unwrap();
    let (what, name) = ("placement strategy", "first/1".into());
    let missing = ReplayError::Config { source: ConfigError::CodeMissing { what, name } };
    assert_eq!(dump.replay().unwrap_err(), missing, "names alone are not enough");
    dump.config.strategies = strategies(&["first/1"]);
    assert!(matches!(dump.replay().unwrap_err(), ReplayError::StateMismatch { .. }));
    dump.config.strategies = own();
    assert_eq!(Some(dump.replay().unwrap().state_hash()), taken.state_hash);
}

/// If payloads are kept, the replay has exactly the inputs, outputs and state of the live node.
#[test]
fn replay_with_payloads_repeats_inputs_and_outputs() {
    let cluster = Cluster::after_scenario(settings(LARGE, Payloads::Kept));
    for node in NODES {
        let dump = cluster.dump(node);
        let mut steps = Vec::new();
        let replayed = dump.replay_with(|at, input, outputs| {
            steps.push((at, input.clone(), outputs.to_vec()));
        });
        assert_eq!(replayed.unwrap().state_hash(), cluster.node(node).state_hash());
        assert_eq!(steps, *cluster.input_log(node), "{node}");
    }
}

/// Replays a dump without inputs, and dumps that are taken at many later points.
#[test]
fn dump_can_be_taken_after_any_input() {
    let cluster = Cluster::after_scenario(settings(LARGE, Payloads::Kept));
    let recorded = cluster.dump("b");
    let mut node = Node::new(recorded.config.clone(), recorded.seed, recorded.created_at);
    let small = settings(SMALL, Payloads::Hashed);
    let mut recorder =
        Recorder::new(recorded.config.clone(), recorded.seed, recorded.created_at, small);
    let empty = recorder.dump(DumpReason::Demand, Some(&node)).unwrap();
    assert_eq!((empty.count, empty.replay().err()), (0, None));
    for (number, (at, input)) in recorded.inputs().enumerate() {
        recorder.record(at, &input, &node);
        node.handle(at, input);
        // Poll the outputs late, like an event loop that handles inputs in batches.
        if number % 7 == 0 {
            while node.poll_output().is_some() {}
        }
        if number % 97 == 0 {
            let dump = recorder.dump(DumpReason::Conflict, Some(&node)).unwrap();
            assert_eq!(dump.replay().err(), None, "{number}");
        }
    }
}

/// Encodes and decodes a node every 50 inputs. The decoded node behaves exactly like the original.
#[test]
fn decoded_node_continues_like_the_original() {
    let cluster = Cluster::after_scenario(settings(LARGE, Payloads::Kept));
    for node in NODES {
        let dump = cluster.dump(node);
        let mut twin = Node::new(dump.config.clone(), dump.seed, dump.created_at);
        for (number, (at, input, outputs)) in cluster.input_log(node).iter().enumerate() {
            if number % 50 == 0 {
                twin = wire::decode(&wire::encode(&twin)).unwrap();
            }
            twin.handle(*at, input.clone());
            let again: Vec<Output> = std::iter::from_fn(|| twin.poll_output()).collect();
            assert_eq!(again, *outputs, "{node}, input {number}");
        }
        assert_eq!(twin.state_hash(), cluster.node(node).state_hash(), "{node}");
    }
}

#[test]
fn hashed_dump_contains_no_payloads() {
    let hashed = Cluster::after_scenario(settings(LARGE, Payloads::Hashed));
    let kept = Cluster::after_scenario(settings(LARGE, Payloads::Kept));
    let bytes = |cluster: &Cluster| NODES.map(|node| cluster.dump(node).encode()).concat();
    let (hashed, kept) = (bytes(&hashed), bytes(&kept));
    assert!(contains(&kept, SECRET), "the state is part of the scenario");
    assert!(!contains(&hashed, SECRET), "the dump contains the state");
    // Replicated data is part of the dump, because a replay needs it.
    for replicated in ["cart/7", "arguments of a child", "value beside a name"] {
        assert!(contains(&hashed, replicated), "{replicated}");
    }
}

/// The node of a loser stores the loser's state until the winner has merged it.
#[test]
fn hashed_dump_contains_no_loser_state() {
    for payloads in [Payloads::Hashed, Payloads::Kept] {
        for bytes_max in [SMALL, LARGE] {
            let mut cluster = Cluster::after_scenario(settings(bytes_max, payloads));
            let loser = cluster.create_unmerged_loser();
            assert!(contains(&wire::encode(cluster.node(loser)), SECRET), "the state is stored");
            cluster.run_for(Duration::from_secs(60));
            assert!(
                contains(&wire::encode(cluster.node(loser)), SECRET),
                "the state is still stored"
            );

            let dump = cluster.dump(loser);
            assert_eq!(dump.dropped == 0, bytes_max == LARGE);
            let is_kept = payloads == Payloads::Kept;
            assert_eq!(contains(&dump.encode(), SECRET), is_kept, "{payloads:?}");
            let replayed = dump.replay().unwrap();
            assert_eq!(contains(&wire::encode(&replayed), SECRET), is_kept);
        }
    }
}

#[test]
fn changed_input_changes_the_final_state() {
    let cluster = Cluster::after_scenario(settings(LARGE, Payloads::Hashed));
    let dump = cluster.dump("a");
    let inputs: Vec<(Time, Input)> = dump.inputs().collect();
    let hash_of = |inputs: &[(Time, Input)]| {
        let mut node = Node::new(dump.config.clone(), dump.seed, dump.created_at);
        for (at, input) in inputs {
            node.handle(*at, input.clone());
            while node.poll_output().is_some() {}
        }
        node.state_hash()
    };
    assert_eq!(Some(hash_of(&inputs)), dump.state_hash);

    // Without one of the starts, or with the last input a microsecond later, the state differs.
    let is_start = |(_, input): &(Time, Input)| {
        matches!(input, Input::Request { command: Command::Start { .. }, .. })
    };
    let starts: Vec<usize> = (0..inputs.len()).filter(|&at| is_start(&inputs[at])).collect();
    assert!(starts.len() > 10, "the scenario contains starts");
    for place in starts {
        let mut other = inputs.clone();
        other[place].1 = Input::Tick;
        assert_ne!(Some(hash_of(&other)), dump.state_hash, "without input {place}");
    }
    let mut other = inputs.clone();
    other.last_mut().unwrap().0 = inputs.last().unwrap().0 + Duration::from_micros(1);
    assert_ne!(Some(hash_of(&other)), dump.state_hash, "with the last input a microsecond later");
}

/// A replay fails if its final state does not have the hash that the dump contains.
#[test]
fn replay_fails_if_the_state_hash_differs() {
    let cluster = Cluster::after_scenario(settings(LARGE, Payloads::Hashed));
    let (dump, hash) = (cluster.dump("a"), cluster.dump("a").state_hash.unwrap());
    let mut bytes = dump.encode();
    let place = bytes.windows(8).rposition(|window| window == hash.to_le_bytes()).unwrap();
    bytes[place] ^= 1;
    let forged = Dump::decode(&sealed(bytes)).unwrap();
    let expected = hash ^ 1;
    assert_eq!(forged.replay().err(), Some(ReplayError::StateMismatch { expected, actual: hash }));
}

#[test]
fn replay_reproduces_a_panic() {
    let mut config = Config::new(id("a"), Address::new("a").unwrap());
    config.kinds.push("cart".into());
    let mut recorder = Recorder::new(config.clone(), 1, Time::ZERO, RecorderSettings::default());
    let mut node = Node::new(config, 1, Time::ZERO);
    let mut feed = |input: Input| {
        recorder.record(Time::ZERO, &input, &node);
        catch_unwind(AssertUnwindSafe(|| node.handle(Time::ZERO, input)))
    };
    let timeout = Duration::from_secs(1);
    // The process never reports that it has started, so the request stays open.
    let spec = ChildSpec { name: None, ..cluster::spec("cart") };
    let command = Command::Start { scope: Scope::named("default"), spec };
    let twice = Input::Request { request_id: 7, timeout, command };
    feed(Input::Flush).unwrap();
    feed(twice.clone()).unwrap();
    // A request id must not be used twice, so the node panics.
    feed(twice.clone()).unwrap_err();

    let dump = recorder.dump(DumpReason::Panic, None).unwrap();
    assert_eq!((dump.state_hash, dump.count), (None, 3));
    let dump = Dump::decode(&dump.encode()).unwrap();
    let mut seen = Vec::new();
    let replay = || dump.replay_with(|_, input, _| seen.push(input.clone()));
    catch_unwind(AssertUnwindSafe(replay)).unwrap_err();
    assert_eq!(seen, [Input::Flush, twice]);

    // A replay without the last input does not panic. The replay returns an error, because the dump
    // reports a panic.
    let (config, settings) = (dump.config.clone(), RecorderSettings::default());
    let mut recorder = Recorder::new(config.clone(), dump.seed, dump.created_at, settings);
    let node = Node::new(config, dump.seed, dump.created_at);
    dump.inputs().take(2).for_each(|(at, input)| recorder.record(at, &input, &node));
    let shorter = recorder.dump(DumpReason::Panic, None).unwrap();
    assert_eq!(shorter.replay().err(), Some(ReplayError::PanicNotReproduced));
}

/// Returns `bytes` with the correct length and hash in the header, so that changes stay undetected.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    const HEADER: usize = 26;
    let (length, hash) = ((bytes.len() - HEADER) as u64, hash64(&bytes[HEADER..]));
    bytes[10..18].copy_from_slice(&length.to_le_bytes());
    bytes[18..26].copy_from_slice(&hash.to_le_bytes());
    bytes
}

#[test]
fn invalid_dumps_are_rejected() {
    let cluster = Cluster::after_scenario(settings(SMALL, Payloads::Hashed));
    let bytes = cluster.dump("a").encode();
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
    assert_eq!(
        changed(0, b'x'),
        Err(DecodeError::OtherKind { expected: "dump of a flight recorder" })
    );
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
    let cluster = Cluster::after_scenario(settings(SMALL, Payloads::Hashed));
    let bytes = cluster.dump("a").encode();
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
    let recorded = Cluster::after_scenario(settings(LARGE, Payloads::Kept)).dump("a");
    let record = |bytes_max: usize, inputs: usize| {
        let settings = settings(bytes_max, Payloads::Kept);
        let mut recorder = Recorder::new(recorded.config.clone(), 1, recorded.created_at, settings);
        // The recording is not replayed. Only the size of this node's state matters.
        let node = Node::new(recorded.config.clone(), 1, recorded.created_at);
        for (at, input) in recorded.inputs().take(inputs) {
            recorder.record(at, &input, &node);
            assert!(recorder.bytes() <= bytes_max, "{} of {bytes_max}", recorder.bytes());
        }
        recorder
    };
    let few = 40;
    let needed = record(LARGE, few).bytes();
    let node = Node::new(recorded.config.clone(), 1, recorded.created_at);
    assert!(
        needed / 8 < wire::encode(&node).len(),
        "the state is larger than an eighth of the ring"
    );

    for bytes_max in [needed, needed + 1] {
        let recorder = record(bytes_max, few);
        assert_eq!((recorder.kept(), recorder.dropped()), (few as u64, 0));
        assert_eq!(recorder.bytes(), needed);
    }
    for bytes_max in [0, 1, needed - 1] {
        let recorder = record(bytes_max, few);
        assert_eq!((recorder.kept(), recorder.dropped()), (0, few as u64), "{bytes_max}");
        let error = DumpError::NothingRecorded { bytes_max };
        assert_eq!(recorder.dump(DumpReason::Demand, Some(&node)), Err(error));
    }
    for bytes_max in [SMALL - 1, SMALL, SMALL + 1] {
        let recorder = record(bytes_max, usize::MAX);
        assert!(recorder.bytes() > bytes_max / 4, "less than a quarter of the ring is used");
        assert_eq!(recorder.kept() + recorder.dropped(), recorded.count);
    }
}

/// The recorder empties the ring if an input does not fit into the ring. Later inputs are recorded
/// again.
#[test]
fn recorder_recovers_after_an_oversized_input() {
    let config = Config::new(id("a"), Address::new("a").unwrap());
    let settings = settings(SMALL, Payloads::Kept);
    let mut recorder = Recorder::new(config.clone(), 1, Time::ZERO, settings);
    let mut node = Node::new(config, 1, Time::ZERO);
    let mut feed = |at: u64, input: Input| {
        recorder.record(Time::from_millis(at), &input, &node);
        node.handle(Time::from_millis(at), input);
        recorder.dump(DumpReason::Demand, Some(&node)).map(|dump| {
            assert_eq!(dump.replay().err(), None);
            dump.count
        })
    };
    assert_eq!(feed(0, Input::Flush), Ok(1));

    let (scope, key) = (Scope::named("default"), Name::new("key").unwrap());
    let (value, replicas) = (Some(vec![7; SMALL].into()), Replicas::One);
    let command = Command::WriteMeta { scope, key, value, replicas };
    let timeout = Duration::from_secs(1);
    let long = Input::Request { request_id: 1, timeout, command };
    assert_eq!(feed(1, long), Err(DumpError::NothingRecorded { bytes_max: SMALL }));

    let kept_again = (2..2_000).find(|&at| feed(at, Input::Tick).is_ok()).unwrap();
    assert!(kept_again < 1_000, "{kept_again}");
    assert_eq!(feed(kept_again + 1, Input::Tick), Ok(2));
}

/// A hashed payload takes a few bytes of the ring, whatever its length. The replay contains a
/// placeholder with the length of the payload.
#[test]
fn placeholder_has_the_length_of_its_payload() {
    let config = Config::new(id("a"), Address::new("a").unwrap());
    let mut recorder = Recorder::new(config.clone(), 1, Time::ZERO, RecorderSettings::default());
    let node = Node::new(config, 1, Time::ZERO);
    let input_with_payload = |byte: u8, length: usize| {
        let event =
            ProcessEvent::Stopped { state: Some(vec![byte; length].into()), is_state_lost: false };
        Input::Process { number: 1, event }
    };
    let lengths = [0, 1, 7, 8, 9, 4_096, 1 << 20];
    for length in lengths {
        for byte in [1, 1, 2] {
            recorder.record(Time::ZERO, &input_with_payload(byte, length), &node);
        }
    }
    assert!(recorder.bytes() < 100 * 3 * lengths.len(), "{}", recorder.bytes());
    let dump = recorder.dump(DumpReason::Demand, None).unwrap();
    let recorded_payloads: Vec<Vec<u8>> =
        dump.inputs().map(|(_, input)| payload_of(&input)).collect();
    for (three, length) in recorded_payloads.chunks(3).zip(lengths) {
        assert!(three.iter().all(|payload| payload.len() == length), "{length}");
        assert_eq!(three[0], three[1], "equal payloads have equal placeholders");
        assert!(
            length < 8 || three[1] != three[2],
            "different payloads have equal placeholders: {length}"
        );
        assert!(length == 0 || three[0] != vec![1; length], "{length}");
    }
}

fn payload_of(input: &Input) -> Vec<u8> {
    let Input::Process { event: ProcessEvent::Stopped { state: Some(state), .. }, .. } = input
    else {
        panic!("expected a stopped process, not {input:?}")
    };
    state.to_vec()
}
