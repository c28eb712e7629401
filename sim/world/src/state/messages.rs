//! Messages of users to processes, which the router of each node carries.

use std::time::Duration;

use ordu_core::messages::{EndReason, RouterInput};
use ordu_core::{Blob, CallError, Published, Time};

use crate::state::requests::Requests;

/// The messages and monitors of all users, each with the true time of its beginning, and their
/// results.
pub(crate) type Messages = Requests<(Time, RouterInput<u64>), MessageResult>;

/// The first id of a message. Smaller numbers are ids of requests to state machines.
pub(crate) const FIRST_ID: u64 = 1 << 32;

/// A timeout longer than any run, because a monitor has no deadline.
pub(crate) const MONITOR_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The result of a message or monitor.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MessageResult {
    /// The reply to a call, or why there is none.
    Reply(Result<Blob, CallError>),
    /// How many processes a message was sent to, or why it was not sent.
    Sent(Result<Published, CallError>),
    /// Why a monitored process has ended.
    Ended(EndReason),
}

pub(crate) fn is_result((_, request): &(Time, RouterInput<u64>), result: &MessageResult) -> bool {
    use ordu_core::messages::RouterInput::{Call, Monitor, Publish, Send};
    match result {
        MessageResult::Reply(_) => matches!(request, Call { .. }),
        MessageResult::Sent(_) => matches!(request, Send { .. } | Publish { .. }),
        MessageResult::Ended(_) => matches!(request, Monitor { .. }),
    }
}
