//! Dumps of a flight recorder, and their binary encoding.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::iter;

use serde::{Deserialize, Serialize};

use crate::api::{Config, Input};
use crate::codec::file_header::{self, DecodeError};
use crate::codec::{decode_first, encode};
use crate::flight::payloads::Token;
use crate::types::{Blob, Time};

/// The last inputs of a node, the node's state before these inputs, and a hash of its final state.
/// [`Recorder::dump`](crate::flight::Recorder::dump) creates a dump.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Dump {
    /// Why the dump was taken.
    pub reason: DumpReason,
    /// The configuration of the node.
    ///
    /// The dump contains only the names of custom conflict rules and placement strategies. Before a
    /// replay, supply their code in [`Config::rule`] and [`Config::strategies`].
    pub config: Config,
    /// The seed that the node was created with.
    pub seed: u64,
    /// The time at which the node was created, on its monotonic clock.
    pub created_at: Time,
    /// The number of inputs that the node handled before the first input of the dump. If this
    /// number is 0, the dump starts with the creation of the node.
    pub dropped: u64,
    /// The encoded state of the node before the first input of the dump. The state excludes pending
    /// outputs. `None` stands for the state of a new node.
    pub(super) state: Option<Blob>,
    /// The encoded inputs: `count` values of type [`RecordedInput`].
    pub(super) inputs: Blob,
    /// The number of inputs in the dump.
    pub count: u64,
    /// The hash of the state after the last input; `None` if the node panicked.
    ///
    /// The hash can differ from [`Node::state_hash`](crate::Node::state_hash) of the live node for
    /// two reasons. A dump omits pending outputs. By default, it also replaces the application
    /// states that processes hand over with placeholders.
    pub state_hash: Option<u64>,
    /// Lines of text that the shell has added for the reader, each with its time. `ordu` adds the
    /// last turns and commits of its entities. They take no part in a replay.
    pub notes: Vec<(Time, String)>,
}

/// A recorded input: an optional [`Token`], the arrival time, and the input itself. If the input
/// was recorded without its payload, the `Token` holds the payload's length and hash.
type RecordedInput = (Option<Token>, Time, Input);

/// Why a dump was taken.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DumpReason {
    /// A local process competed with another process for a child or name.
    Conflict,
    /// The node's state machine panicked while it handled the last input.
    Panic,
    /// A user requested the dump.
    Demand,
}

impl fmt::Display for DumpReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Conflict => "conflict",
            Self::Panic => "panic",
            Self::Demand => "demand",
        })
    }
}

impl Dump {
    /// The version of this crate. The encoding of the node states and inputs in a dump depends on
    /// this version.
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    /// Iterates over the inputs in order, each with its time. Decodes the inputs one by one. If the
    /// dump stores a process's state only as a hash, the input contains a placeholder with the
    /// state's length.
    pub fn inputs(&self) -> impl Iterator<Item = (Time, Input)> {
        let mut rest = self.inputs.as_bytes();
        iter::from_fn(move || {
            let (token, at, mut input) = read_input(&mut rest)?;
            if let Some(token) = token {
                *input.payload_mut()? = token.stand_in();
            }
            Some((at, input))
        })
    }

    /// Returns whether the encoded inputs are valid and complete.
    fn is_complete(&self) -> bool {
        let mut rest = self.inputs.as_bytes();
        let count = iter::from_fn(|| read_input(&mut rest)).count();
        rest.is_empty() && count as u64 == self.count
    }

    /// Encodes the dump.
    pub fn encode(&self) -> Vec<u8> {
        file_header::prepend_to(&encode(&(Self::VERSION, self)))
    }

    /// Decodes a dump.
    ///
    /// This function never panics. It allocates at most 2 GiB, even if a length prefix is forged.
    /// If `bytes` is shorter than 1 MiB, it allocates at most 16 MiB. The decoder does not verify
    /// the node state in the dump, so a later replay of a forged dump may panic.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` are not a complete, valid dump that this version of the crate wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let rest = file_header::verify(bytes)?;
        let (version, used) = decode_first::<String>(rest).or(Err(DecodeError::Malformed))?;
        if version != Self::VERSION {
            return Err(DecodeError::OtherVersion { version, ours: Self::VERSION });
        }
        let body = rest.get(used..).unwrap_or_default();
        let (dump, used) = decode_first::<Self>(body).or(Err(DecodeError::Malformed))?;
        let is_valid = used == body.len() && dump.is_complete();
        is_valid.then_some(dump).ok_or(DecodeError::Malformed)
    }
}

/// Removes the first input from `rest`. Returns `None` if `rest` does not start with a valid input.
/// `rest` may come from an untrusted source.
fn read_input(rest: &mut &[u8]) -> Option<RecordedInput> {
    let ((token, at, mut input), used) = decode_first::<RecordedInput>(rest).ok()?;
    if token.is_some() {
        input.payload_mut()?;
    }
    *rest = rest.get(used..)?;
    Some((token, at, input))
}
