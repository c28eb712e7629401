//! The calls that a node answers itself. Ordinary and embedded nodes must agree on them.
//!
//! There are two kinds of such calls. A *service* is addressed by a reserved process number, so a
//! node without that service refuses the call with `NoProcess`. A *question* is addressed to a real
//! process, but the node intercepts it. Its payload starts with the byte 255, which never starts a
//! [`MethodCall`](super::MethodCall).

use core::time::Duration;

/// The service that a leaving node calls on each peer just before it leaves. The peer stops sending
/// it new calls and messages, and answers once its open calls to that node have ended.
pub const GO_AWAY_NUMBER: u64 = u64::MAX;

/// The service of the store that runs inside the node.
pub const STORE_NUMBER: u64 = u64::MAX - 1;

/// The service that returns the wall time, and the time of the cluster if the node knows it.
pub const CLOCK_NUMBER: u64 = u64::MAX - 2;

/// The service that returns the health and the statistics of the node.
pub const REPORT_NUMBER: u64 = u64::MAX - 3;

/// The service that a node calls on each peer before it closes the mailboxes of moving processes.
/// The peer sends these no further one-way messages, and answers behind its last one.
pub const HOLD_NUMBER: u64 = u64::MAX - 4;

/// The service that returns a page of the node's own recent events.
pub const HISTORY_NUMBER: u64 = u64::MAX - 5;

/// Asks how many messages wait for the process, and for how long the oldest has waited.
pub const ASK_MAILBOX: &[u8] = b"\xffordu/mailbox";

/// Asks for the state of the process, as text.
pub const ASK_STATE: &[u8] = b"\xffordu/state";

/// Asks the node to answer once the process's mailbox has capacity again.
///
/// The answer returns the [`CREDITS`] spent on all earlier messages. The question fails once the
/// process takes no more messages.
pub const ASK_CAPACITY: &[u8] = b"\xffordu/room";

/// How long a sender waits before it asks for capacity again, in case the question or its answer
/// was lost.
pub const CAPACITY_TIMEOUT: Duration = Duration::from_secs(30);

/// Mailboxes and credits count *slots*, so that they limit both the number and the bytes of
/// messages. A message takes one slot, and one more for each full 64 KiB.
pub const fn slots_of(message: &[u8]) -> usize {
    1 + (message.len() >> 16)
}

/// How many slots of unconfirmed one-way messages a node may send to one remote process.
///
/// Before it sends more, the node must learn that the mailbox has capacity. A mailbox accepts this
/// many slots from each peer beyond its capacity.
pub const CREDITS: usize = 768;

/// After this many slots of one-way messages, the sender asks for capacity.
pub const CREDIT_BATCH: usize = CREDITS / 3;
