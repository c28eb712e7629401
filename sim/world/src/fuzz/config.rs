//! Checks configurations, and runs nodes with those that are valid.

use std::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::limits::{DELTA_BYTES_MAX, DELTA_ENTRIES_MAX};
use ordu_core::wire::{decode_frame, encode_frame};
use ordu_core::{Address, Config, ConfigError, Event, Input, Node, NodeId, Output, Time, WallTime};

use crate::fuzz::bytes::Bytes;

/// The outcome for one configuration.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ConfigRun {
    /// The configuration is invalid.
    Refused,
    /// The configuration is valid, and no node ran with it.
    Accepted,
    /// Two nodes ran with the configuration; contains how often a node joined the cluster.
    Ran(u32),
}

/// Checks a configuration read from `bytes`, and runs two nodes with it if it is valid.
///
/// An invalid configuration is refused with the first rule that it breaks, and the error contains
/// the name of the setting. The two nodes have a session, exchange messages, and wake at their
/// timeouts and after a duration read from `bytes`. Nodes are expensive: one in `run_one_in` valid
/// configurations runs, selected by the hash of the bytes.
///
/// # Panics
///
/// Panics if any of that does not hold, if a check or a node panics, if a node requests a timeout
/// in the past, or if `run_one_in` is 0.
pub fn config(bytes: &[u8], run_one_in: u64) -> ConfigRun {
    assert!(run_one_in > 0, "the second argument must not be 0");
    let is_selected = hash64(bytes).is_multiple_of(run_one_in);
    let (config, pause) = read_case(bytes);
    let verdict = config.check();
    assert_eq!(verdict, expected(&config), "unexpected result of the check for {config:?}");
    if let Err(error) = verdict {
        let (ConfigError::Zero { what }
        | ConfigError::TooLarge { what, .. }
        | ConfigError::TooShort { what, .. }) = &error
        else {
            unreachable!("no other error is expected")
        };
        assert!(error.to_string().contains(what), "the error does not contain {what}: {error}");
        return ConfigRun::Refused;
    }
    if !is_selected {
        return ConfigRun::Accepted;
    }
    let mut pair = Pair::new(&config);
    pair.connect();
    for _ in 0..ROUNDS {
        pair.advance_to_timeout();
    }
    pair.advance(pause);
    ConfigRun::Ran(pair.joined)
}

/// The number of timeouts that the nodes run through.
const ROUNDS: usize = 4;
/// Most outputs of one input between two nodes without children.
const OUTPUTS_MAX: usize = 64;

/// Reads a configuration, and the time that passes at the end of its run.
fn read_case(bytes: &[u8]) -> (Config, Duration) {
    let mut bytes = Bytes::new(bytes);
    let mut config = Config::new(id(0), address(0));
    for duration in [
        &mut config.failure_timeout,
        &mut config.heartbeat_interval,
        &mut config.tuning.digest_interval,
        &mut config.forget_after,
        &mut config.clock_tolerance,
        &mut config.start_timeout,
        &mut config.tuning.conflict_grace,
        &mut config.min_backoff,
        &mut config.max_backoff,
    ] {
        *duration = bytes.duration(*duration);
    }
    if 128 <= bytes.byte() {
        config.tuning.starts_at_once =
            usize::try_from(bytes.boundary_number()).unwrap_or(usize::MAX);
    }
    config.tuning.delta_entries_max = bytes.limit(config.tuning.delta_entries_max);
    config.max_delta_bytes = bytes.limit(config.max_delta_bytes);
    (config, bytes.duration(Duration::from_secs(1)))
}

/// Repeats the rules of [`Config::check`], in whole nanoseconds.
fn expected(config: &Config) -> Result<(), ConfigError> {
    let ns = |duration: Duration| duration.as_nanos();
    let min = |duration: Duration, times: u32| duration.saturating_mul(times);
    let times = [
        ("heartbeat_interval", config.heartbeat_interval),
        ("digest_interval", config.tuning.digest_interval),
        ("min_backoff", config.min_backoff),
    ];
    if let Some((what, _)) = times.into_iter().find(|(_, time)| ns(*time) < 1_000_000) {
        return Err(ConfigError::Zero { what });
    }
    if config.tuning.starts_at_once == 0 {
        return Err(ConfigError::Zero { what: "starts_at_once" });
    }
    for (what, value, max) in [
        ("delta_entries_max", config.tuning.delta_entries_max, DELTA_ENTRIES_MAX),
        ("max_delta_bytes", config.max_delta_bytes, DELTA_BYTES_MAX),
    ] {
        match value {
            0 => return Err(ConfigError::Zero { what }),
            _ if value > max => return Err(ConfigError::TooLarge { what, value, max }),
            _ => {}
        }
    }
    let Config { failure_timeout, forget_after, heartbeat_interval, .. } = *config;
    if ns(failure_timeout) < 3 * ns(heartbeat_interval) {
        let value = failure_timeout;
        let min = min(heartbeat_interval, 3);
        return Err(ConfigError::TooShort { what: "failure_timeout", value, min });
    }
    if ns(forget_after) < 4 * ns(failure_timeout) {
        let value = forget_after;
        let min = min(failure_timeout, 4);
        return Err(ConfigError::TooShort { what: "forget_after", value, min });
    }
    Ok(())
}

/// Two nodes on a network without losses and delays.
struct Pair {
    now: Time,
    nodes: [Node; 2],
    has_session: bool,
    joined: u32,
}

impl Pair {
    fn new(config: &Config) -> Self {
        let now = Time::from_millis(1);
        let nodes = [0, 1].map(|index| {
            let mut config = config.clone();
            config.id = id(index);
            config.address = address(index);
            config.seeds = vec![address(1 - index)];
            Node::new(config, index as u64, now)
        });
        Self { now, nodes, has_session: false, joined: 0 }
    }

    fn connect(&mut self) {
        let wall = WallTime::from_millis(1_700_000_000_000);
        for index in [0, 1] {
            self.feed(index, Input::WallTime(wall));
        }
        self.has_session = true;
        for index in [0, 1] {
            self.feed(index, Input::Connected { peer: id(1 - index) });
        }
    }

    fn advance_to_timeout(&mut self) {
        let timeouts = self.nodes.iter().filter_map(|node| node.poll_timeout());
        // A timer at the end of time never fires.
        if let Some(at) = timeouts.map(|(at, _)| at).min().filter(|&at| at < TIME_MAX) {
            self.advance(at.since(self.now));
        }
    }

    fn advance(&mut self, duration: Duration) {
        let rest = TIME_MAX.since(self.now).saturating_sub(Duration::from_micros(1));
        self.now = self.now + duration.min(rest);
        for index in [0, 1] {
            self.feed(index, Input::Tick);
            self.feed(index, Input::Flush);
        }
    }

    /// Handles one input, and delivers the messages that result from it.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the other outputs need no answer here")]
    fn feed(&mut self, index: usize, input: Input) {
        let mut inputs = std::collections::VecDeque::from([(index, input)]);
        let mut outputs = 0;
        while let Some((index, input)) = inputs.pop_front() {
            self.nodes[index].handle(self.now, input);
            while let Some(output) = self.nodes[index].poll_output() {
                outputs += 1;
                assert!(outputs < OUTPUTS_MAX, "too many outputs, the last is {output:?}");
                match output {
                    Output::Send { ref to, ref envelope }
                        if self.has_session && *to == id(1 - index) =>
                    {
                        let envelope = decode_frame(&encode_frame(envelope));
                        let envelope = envelope.expect("an encoded message can be decoded");
                        let envelope = envelope.expect("the kind of the message is known");
                        let from = id(index);
                        inputs.push_back((1 - index, Input::Message { from, envelope }));
                    }
                    Output::Disconnect { .. } if self.has_session => {
                        self.has_session = false;
                        for index in [0, 1] {
                            inputs.push_back((index, Input::Disconnected { peer: id(1 - index) }));
                        }
                    }
                    Output::Event(Event::Joined { .. }) => self.joined += 1,
                    Output::Start(_)
                    | Output::Stop { .. }
                    | Output::Merge { .. }
                    | Output::Keep { .. }
                    | Output::Revise { .. }
                    | Output::Reply { .. } => panic!("unexpected output {output:?}"),
                    _ => {}
                }
            }
            let next = self.nodes[index].poll_timeout();
            let is_later = next.is_none_or(|(at, _)| self.now < at);
            assert!(is_later, "node {index} requests a timeout in the past: {next:?}");
        }
    }
}

const TIME_MAX: Time = Time::from_micros(u64::MAX);

fn id(index: usize) -> NodeId {
    NodeId::new(["a", "b"][index]).expect("a letter is a valid id")
}

fn address(index: usize) -> Address {
    Address::new(["a:1", "b:1"][index]).expect("the address is valid")
}
