//! What metrics and simulations need to know about the error of a call.

use std::fmt::Display;
use std::sync::Arc;

use ordu_core::{CallError, CallFailure, RequestError};

use crate::telemetry::observer::{Blame, FailedCall};

/// The error of a call to a process or to an entity.
pub(crate) trait AnyCallError:
    Clone + Display + From<CallError> + From<RequestError> + Send + Sync + 'static
{
    /// Returns the label under which the metrics count it.
    fn reason(&self) -> &'static str;

    fn blame(&self) -> Blame;

    fn has_no_effect(&self) -> bool;

    fn observed(&self) -> FailedCall {
        FailedCall {
            text: self.to_string(),
            is_safe_to_retry: self.has_no_effect(),
            blame: self.blame(),
            error: Arc::new(self.clone()),
        }
    }
}

impl AnyCallError for CallError {
    fn reason(&self) -> &'static str {
        match self {
            Self::NotFound | Self::NotStarted(_) => "not_found",
            Self::Unreachable { .. } => "unreachable",
            Self::TimedOut { .. } => "timed_out",
            Self::WouldDeadlock { .. } => "deadlock",
            Self::MalformedReply { .. } => "wrong_type",
            Self::Failed { failure, .. } => reason_of(failure),
            Self::Request(_) => "other",
            _ => "other",
        }
    }

    fn blame(&self) -> Blame {
        let lacks_method =
            matches!(self, Self::Failed { failure: CallFailure::UnknownMethod { .. }, .. });
        if lacks_method { Blame::Release } else { Blame::Fault }
    }

    fn has_no_effect(&self) -> bool {
        self.is_safe_to_retry()
    }
}

impl From<CallError> for FailedCall {
    fn from(error: CallError) -> Self {
        error.observed()
    }
}

pub(crate) fn reason_of(failure: &CallFailure) -> &'static str {
    match failure {
        CallFailure::NoProcess => "not_found",
        CallFailure::Overloaded => "overloaded",
        CallFailure::Ended => "ended",
        CallFailure::Malformed { .. }
        | CallFailure::UnknownMethod { .. }
        | CallFailure::OtherKind { .. } => "wrong_type",
        CallFailure::UnencodableReply { .. }
        | CallFailure::ReplyTooLarge { .. }
        | CallFailure::ReplyDropped => "other",
        _ => "other",
    }
}
