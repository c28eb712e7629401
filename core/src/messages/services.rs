//! The calls that a node answers itself. Ordinary and embedded nodes must agree on them.
//!
//! A *service* has the number of a process that never exists, so a node without that service
//! refuses the call with `NoProcess`. A *question* concerns a real process, which does not see it.
//! It begins with the byte 255, with which no [`MethodCall`](super::MethodCall) begins.

use core::time::Duration;

/// The service that a leaving node calls last. The peer then begins no more calls or sends to it,
/// and answers once its open calls have ended.
pub const GO_AWAY_NUMBER: u64 = u64::MAX;

/// The service of the store that runs inside the node.
pub const STORE_NUMBER: u64 = u64::MAX - 1;

/// The service that returns the wall time, and the time of the cluster if the node knows it.
pub const CLOCK_NUMBER: u64 = u64::MAX - 2;

/// The service that returns the health and the statistics of the node.
pub const REPORT_NUMBER: u64 = u64::MAX - 3;

/// Asks how many messages wait for the process, and for how long the oldest has waited.
pub const ASK_MAILBOX: &[u8] = b"\xffordu/mailbox";

/// Asks for the state of the process, as text.
pub const ASK_STATE: &[u8] = b"\xffordu/state";

/// Asks for an answer once the mailbox has capacity again, which returns the [`CREDITS`] of all
/// earlier messages. A process that stops refuses the question.
pub const ASK_CAPACITY: &[u8] = b"\xffordu/room";

/// When a question for capacity is repeated, because it or its answer may be lost.
pub const CAPACITY_TIMEOUT: Duration = Duration::from_secs(30);

/// How many one-way messages a node may send to one process of a peer before it must know that the
/// mailbox has capacity. A mailbox accepts this many from each peer beyond its capacity.
pub const CREDITS: usize = 768;

/// After this many one-way messages, the sender asks for capacity.
pub const CREDIT_BATCH: usize = CREDITS / 3;
