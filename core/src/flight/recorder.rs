//! The recorder keeps the most recent inputs of a node, and the state that the node had before
//! those inputs.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use crate::api::{Config, Input};
use crate::codec;
use crate::flight::dump::{Dump, DumpReason};
use crate::flight::payloads::{Payloads, Token};
use crate::node::Node;
use crate::types::{Blob, Time, hash64};

/// The settings of a [`Recorder`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RecorderSettings {
    /// Maximum total size of the recorded inputs and the recorded snapshots of the node's state, in
    /// bytes. Default: 8 MiB. Maximum: 96 MiB. Actual memory use may exceed `max_bytes` by up to 64
    /// KiB per snapshot.
    ///
    /// One snapshot may take up to an eighth of `max_bytes`. A larger snapshot is not recorded. If
    /// the node's state stays too large, the last recorded snapshot is eventually dropped to make
    /// room for new inputs. The recorder then drops all inputs, because a replay must start from a
    /// snapshot. Encoding a snapshot blocks the node for about 3 ms per MiB, so the limit also
    /// bounds this pause.
    pub max_bytes: usize,
    /// How the recorder stores payloads: the states that processes hand over. Default:
    /// [`Payloads::Hashed`]. Hashing runs at about 10 GB/s. With [`Payloads::Kept`], payloads are
    /// copied, and count towards `max_bytes`.
    pub payloads: Payloads,
}

impl Default for RecorderSettings {
    fn default() -> Self {
        Self { max_bytes: 8 << 20, payloads: Payloads::default() }
    }
}

/// Records the last inputs of a [`Node`], so that they can be replayed.
///
/// Call [`record`](Self::record) for every input before [`Node::handle`]. The recorder also records
/// the node's state (a snapshot) from time to time. A recording consists of one state of the node
/// and all later inputs.
///
/// [`RecorderSettings::max_bytes`] limits the memory. At the limit, the recorder drops the oldest
/// recorded state and the inputs up to the next recorded state. If the node's state has grown too
/// large to record, no next state exists, and the recorder becomes empty. An input that is larger
/// than the memory limit also empties the recorder.
///
/// # Example
///
/// ```
/// use ordu_core::flight::{DumpReason, Recorder, RecorderSettings};
/// use ordu_core::{Address, Config, Input, Node, NodeId, Time};
///
/// let config = Config::new(NodeId::new("a")?, Address::new("127.0.0.1:4000")?);
/// let mut recorder = Recorder::new(config.clone(), 7, Time::ZERO, RecorderSettings::default());
/// let mut node = Node::new(config, 7, Time::ZERO);
/// for second in 0..10 {
///     let now = Time::from_millis(second * 1_000);
///     recorder.record(now, &Input::Tick, &node);
///     node.handle(now, Input::Tick);
/// }
///
/// let dump = recorder.dump(DumpReason::Demand, Some(&node))?;
/// let replayed = dump.replay()?;
/// assert_eq!(Some(replayed.state_hash()), dump.state_hash);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Invariant: all recorded states and inputs together take at most `max_bytes` bytes.
#[derive(Clone)]
pub struct Recorder {
    config: Config,
    seed: u64,
    created_at: Time,
    settings: RecorderSettings,
    segments: VecDeque<Segment>,
    bytes: usize,
    /// Number of inputs that the recorder discarded to make room, or never stored.
    dropped: u64,
    /// How many more bytes of input to record before the state of the node is recorded again.
    until_snapshot: usize,
}

/// A recorded state of the node, and the inputs that followed it.
#[derive(Clone)]
struct Segment {
    /// The encoded state of the node at the start of the segment; `None` if the segment starts with
    /// a newly created node.
    state: Option<Vec<u8>>,
    /// The encoded inputs. No input is split between two chunks.
    chunks: Vec<Vec<u8>>,
    count: u64,
}

impl Segment {
    /// A segment starts a new chunk when its last chunk has this many bytes. Separate chunks let
    /// the segment grow without copying the inputs that it has already recorded.
    const CHUNK: usize = 32 << 10;

    /// Extra bytes to allocate for each chunk, in addition to `CHUNK`. The last input in a chunk
    /// can extend past `CHUNK` bytes. With the extra bytes, that input usually fits without a
    /// reallocation.
    const SPARE: usize = 1 << 10;

    /// Appends `input`, which arrived at `now`. Returns its encoded length.
    fn push(&mut self, now: Time, mut input: Input, payloads: Payloads) -> usize {
        if self.chunks.last().is_none_or(|chunk| Self::CHUNK <= chunk.len()) {
            self.chunks.push(Vec::with_capacity(Self::CHUNK + Self::SPARE));
        }
        let chunk = self.chunks.last_mut().expect("a chunk was just added");
        let before = chunk.len();
        let payload = input.payload_mut().filter(|_| payloads == Payloads::Hashed);
        let token = payload.map(|payload| Token::of(&mem::take(payload)));
        codec::encode_onto(&(token, now, input), chunk);
        let bytes = chunk.len() - before;
        if Self::CHUNK + Self::SPARE < chunk.len() {
            chunk.shrink_to_fit();
        }
        self.count = self.count.saturating_add(1);
        bytes
    }

    fn bytes(&self) -> usize {
        self.state.iter().chain(&self.chunks).map(Vec::len).sum()
    }
}

impl Recorder {
    /// The upper limit for [`RecorderSettings::max_bytes`]. Higher values are reduced to this
    /// limit.
    const BYTES_MAX: usize = 96 << 20;

    /// The minimum number of input bytes between two snapshots of the node's state. A low memory
    /// limit overrides this minimum.
    const INTERVAL_MIN: usize = 256 << 10;

    /// The ratio of recorded input to snapshot size that triggers the next snapshot of the node's
    /// state. A tight memory limit triggers the snapshot earlier.
    const INPUTS_PER_STATE: usize = 4;

    /// A snapshot of the node's state may use at most `1 / STATE_DIVISOR` of the recorder's memory
    /// limit.
    const STATE_DIVISOR: usize = 8;

    /// If a snapshot of the node's state is too large to record, the recorder waits this many
    /// snapshot intervals before it tries again.
    const RETRY_INTERVALS: usize = 8;

    /// Each unrecorded input counts as this many bytes towards the next snapshot. Recording pauses
    /// after a snapshot or an input has exceeded the recorder's limits.
    const UNRECORDED_INPUT_BYTES: usize = 64;

    /// Creates the recorder for the node that `Node::new(config, seed, created_at)` creates.
    pub fn new(config: Config, seed: u64, created_at: Time, settings: RecorderSettings) -> Self {
        let max_bytes = settings.max_bytes.min(Self::BYTES_MAX);
        let mut recorder = Self {
            config,
            seed,
            created_at,
            settings: RecorderSettings { max_bytes, ..settings },
            segments: VecDeque::new(),
            bytes: 0,
            dropped: 0,
            until_snapshot: 0,
        };
        recorder.begin(None);
        recorder
    }

    /// Records `input`, which `node` is about to handle.
    ///
    /// Each call encodes the input. Some calls also encode the whole state of the node.
    pub fn record(&mut self, now: Time, input: &Input, node: &Node) {
        if self.until_snapshot == 0 {
            self.take_snapshot(node);
        }
        let Some(segment) = self.segments.back_mut() else {
            self.dropped = self.dropped.saturating_add(1);
            self.until_snapshot = self.until_snapshot.saturating_sub(Self::UNRECORDED_INPUT_BYTES);
            return;
        };
        let bytes = segment.push(now, input.clone(), self.settings.payloads);
        self.bytes += bytes;
        self.until_snapshot = self.until_snapshot.saturating_sub(bytes);
        self.make_room();
        assert!(self.bytes <= self.settings.max_bytes, "the recorder exceeds its memory limit");
    }

    /// Returns the recorded inputs, the node's state before the first of them, and a hash of the
    /// current state of `node`. Pass `None` for `node` if the node panicked while it handled the
    /// last input.
    ///
    /// The call is expensive: it copies all recorded inputs, and encodes the state of the node
    /// twice.
    ///
    /// # Errors
    ///
    /// Fails if the recorder is empty, see [`Recorder`].
    pub fn dump(&self, reason: DumpReason, node: Option<&Node>) -> Result<Dump, DumpError> {
        let Some(first) = self.segments.front() else {
            return Err(DumpError::NothingRecorded { max_bytes: self.settings.max_bytes });
        };
        let inputs = self.segments.iter().flat_map(|segment| &segment.chunks);
        let inputs = inputs.map(Vec::as_slice).collect::<Vec<_>>().concat();
        Ok(Dump {
            reason,
            config: self.config.clone(),
            seed: self.seed,
            created_at: self.created_at,
            dropped: self.dropped,
            state: first.state.as_ref().map(|state| self.redacted(state).into()),
            inputs: Blob::from(inputs),
            count: self.kept(),
            notes: Vec::new(),
            state_hash: node.map(|node| hash64(&self.redacted(&codec::encode(node)))),
        })
    }

    /// Returns the number of inputs in the recorder.
    pub fn kept(&self) -> u64 {
        self.segments.iter().map(|segment| segment.count).sum()
    }

    /// Returns the number of inputs that the recorder has discarded or skipped to stay within its
    /// memory limit.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns the total length of the recorded inputs and states, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes the pending outputs from an encoded `Node`. With [`Payloads::Hashed`], also replaces
    /// the states of processes by placeholders.
    fn redacted(&self, state: &[u8]) -> Vec<u8> {
        let decoded = codec::decode_large::<Node>(state);
        let (mut node, _) = decoded.expect("this recorder has encoded the state");
        node.redact(|payload| {
            if self.settings.payloads == Payloads::Hashed {
                *payload = Token::of(payload).stand_in();
            }
        });
        codec::encode(&node)
    }

    /// Starts a new segment of the recording with a snapshot of `node`, unless the snapshot is too
    /// large.
    fn take_snapshot(&mut self, node: &Node) {
        let state_max = self.settings.max_bytes / Self::STATE_DIVISOR;
        match codec::encode_within(node, state_max) {
            Some(state) => self.begin(Some(state)),
            // The node's state is too large for a snapshot. Wait several snapshot intervals before
            // the next attempt, because encoding takes time and the state seldom shrinks.
            None => self.until_snapshot = Self::RETRY_INTERVALS * self.interval(state_max),
        }
    }

    fn begin(&mut self, state: Option<Vec<u8>>) {
        let bytes = state.as_ref().map_or(0, Vec::len);
        self.until_snapshot = self.interval(bytes);
        self.bytes += bytes;
        self.segments.push_back(Segment { state, chunks: Vec::new(), count: 0 });
        self.make_room();
    }

    /// Returns how many bytes of input to record before the next snapshot of the node's state.
    /// `state` is the size of the last snapshot, in bytes. Fewer snapshots cost less encoding time.
    /// But two snapshots and their inputs must fit into the memory limit. Then one snapshot remains
    /// when the recorder drops the older one.
    fn interval(&self, state: usize) -> usize {
        let cheap = (Self::INPUTS_PER_STATE * state).max(Self::INTERVAL_MIN);
        let room = (self.settings.max_bytes / 2).saturating_sub(state);
        cheap.min(room)
    }

    /// Drops the oldest segments of the recording until the rest fits into the memory limit.
    fn make_room(&mut self) {
        while self.settings.max_bytes < self.bytes {
            let oldest = self.segments.pop_front().expect("bytes without a segment");
            self.bytes -= oldest.bytes();
            self.dropped = self.dropped.saturating_add(oldest.count);
        }
        assert!(!self.segments.is_empty() || self.bytes == 0, "bytes without a segment");
    }
}

/// Why a recorder cannot create a dump.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DumpError {
    /// The recorder is empty. Either the state of the node exceeds an eighth of the recorder's
    /// memory limit, or a single input exceeds the whole limit. Increase
    /// [`RecorderSettings::max_bytes`].
    #[error("the state of the node does not fit into the {max_bytes} bytes of the flight recorder")]
    NothingRecorded {
        /// The memory limit of the recorder.
        max_bytes: usize,
    },
}
