//! What a shell must do for its node.
//!
//! A new obligation needs a variant of `Obligation`, a check in `core/conformance/src/checks.rs`, a
//! mistake in `examples/embedding/tests/planted`, and a row in the guide.

use core::fmt;

use serde::{Deserialize, Serialize};

/// An obligation of a shell, which is the code that runs a [`Driver`](crate::driver::Driver).
///
/// [`Event::ContractViolated`](crate::Event::ContractViolated) and the crate `ordu-conformance`
/// name an obligation that a shell has missed. `Display` prints the name, and what the shell must
/// do.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Obligation {
    /// Pass the wall time with each input.
    WallTime,
    /// Pass a tick when the timeout of the driver has expired, and no other input waits.
    Tick,
    /// Make each attempt to connect, and report its result.
    Dial,
    /// Deliver all bytes of a connection once, unaltered and in order.
    Send,
    /// Close a connection on request, and report the end of each connection.
    Disconnect,
    /// Start a process, and report the result.
    Start,
    /// Start a process from the state that it inherits.
    StartState,
    /// Bring a message to its process, and report the answer to a call.
    Deliver,
    /// Bring each publication to its subscriber, and tell the subscriber of each gap.
    Publication,
    /// Report a process that ends by itself.
    Exited,
    /// Stop a process on request.
    Stop,
    /// Report a stop, with the final state.
    Stopped,
    /// Let a process merge the state of another one, and report that.
    Merge,
    /// Run a process with a lease only until that lease expires.
    Lease,
    /// Extend the lease of a process.
    Renew,
    /// Store the record of a voter, and report the result.
    Persist,
    /// Bring a request to the driver, and its response to the caller.
    Response,
    /// Show events to the application or its operator.
    Event,
}

impl fmt::Display for Obligation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let instruction = match self {
            Self::WallTime => "pass the current time since 1970 with each input",
            Self::Tick => "pass `Tick` once `poll_timeout` has expired and no other input waits",
            Self::Dial => "connect for each `Dial`, and answer with `Connected` or `DialFailed`",
            Self::Send => "deliver all bytes of a connection once and in order, or close it",
            Self::Disconnect => {
                "close a connection on request, and report each end as `Disconnected`"
            }
            Self::Start => "start the process, and report `Started` or `StartFailed`",
            Self::StartState => "start the process from `Start::state` if there is one",
            Self::Deliver => {
                "pass each message to its process in order, and `Answer` a call or an `AwaitCapacity`"
            }
            Self::Publication => "pass each published message and each `Gap` to its process",
            Self::Exited => "report `Exited` when a process fails or ends by itself",
            Self::Stop => "stop the process within its grace period, and report `Stopped`",
            Self::Stopped => "answer `Stop` with `Stopped` and the final state, not with `Exited`",
            Self::Merge => "pass the state to the process, and answer with `Merged`",
            Self::Lease => "keep `Start::lease`, and check it before each step of the process",
            Self::Renew => "give the lease of the process its new end",
            Self::Persist => "store the record durably, and answer with `Persisted` and the result",
            Self::Response => "pass each request to the driver, and each `Response` to its caller",
            Self::Event => "pass each `Event` to the application or to a log",
        };
        write!(f, "{self:?} ({instruction})")
    }
}
