//! A flight recorder: records the last inputs of a node, so that they can be replayed.
//!
//! ```text
//!              record                    dump                   replay
//!   inputs ────────────▶ Recorder ────────────────▶ Dump ────────────────▶ the same state hash
//!   state, now and then ─┘  (bounded ring)    │      ▲
//!                                             └ bytes┘  encode, decode
//! ```
//!
//! The state of a node depends only on its configuration, its seed and its inputs. A [`Recorder`]
//! keeps the last inputs in a ring buffer. A replay needs the state that the node had before the
//! oldest input in the buffer. So the recorder also records the whole state from time to time. A
//! [`Dump`] can be replayed on any machine, for example in a debugger. The replay ends in the same
//! state as the live node.
//!
//! # Privacy
//!
//! A dump contains the configuration and all data that the cluster replicates: names, values,
//! addresses, error texts, and the specifications of children with their arguments. The recorder
//! cannot hide this data by hashing it, because a replay needs the original.
//!
//! A dump contains no messages to processes, because they do not enter the state machine. The state
//! that a process hands over does enter the state machine. Such a state is called a
//! *payload*. The recorder stores only the length and hash of a payload, unless [`Payloads::Kept`]
//! is set. A replay replaces each payload by a placeholder of the same length. Equal payloads have
//! equal placeholders. An attacker that guesses a payload can check the guess against the recorded
//! hash.
//!
//! # Cost
//!
//! * Each input is encoded into the ring buffer. Encoding takes 30 to 150 ns, plus the time to hash
//!   the payload.
//! * The recorder records the node's state again once the new inputs are three to four times as
//!   large as the last recorded state. Encoding a state takes about 3 ms per MiB.
//! * In total, recording adds 7 to 40 % to the time that the state machine takes for an input. The
//!   overhead is higher if the input has a payload of many KiB.
//! * Messages to processes are not recorded, and cost nothing.
//! * [`RecorderSettings::max_bytes`] limits the memory of the recorder.

mod dump;
mod payloads;
mod recorder;
mod replay;

pub use crate::flight::dump::{Dump, DumpReason};
pub use crate::flight::payloads::Payloads;
pub use crate::flight::recorder::{DumpError, Recorder, RecorderSettings};
pub use crate::flight::replay::ReplayError;
