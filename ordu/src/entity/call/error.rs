//! How metrics and simulations see the error of a call to an entity.

use ordu_core::CallFailure;
use ordu_shards::{EntityError, NotRunCause, UnknownCause};

use crate::call::error::{AnyCallError, reason_of};
use crate::telemetry::observer::Blame;

impl AnyCallError for EntityError {
    fn reason(&self) -> &'static str {
        match self {
            Self::NotRun(NotRunCause::NoShard { .. }) => "not_found",
            Self::NotRun(NotRunCause::WouldDeadlock { .. }) => "deadlock",
            Self::NotRun(NotRunCause::Refused { failure, .. }) => reason_of(failure),
            Self::NotRun(NotRunCause::Undelivered(error)) => error.reason(),
            Self::RolledBack { .. } => "rolled_back",
            Self::Unknown(UnknownCause::TimedOut { .. }) => "timed_out",
            Self::Unknown(UnknownCause::StoreUnavailable { .. }) => "store_unavailable",
            Self::Unknown(UnknownCause::ReplyLost { .. }) => "ended",
            Self::Unknown(UnknownCause::MalformedReply { .. }) => "wrong_type",
            Self::NotRun(_) | Self::Unknown(_) => "other",
        }
    }

    fn blame(&self) -> Blame {
        match self {
            Self::NotRun(NotRunCause::Refused {
                failure: CallFailure::UnknownMethod { .. },
                ..
            }) => Blame::Release,
            Self::NotRun(
                NotRunCause::IdempotencyKeyReused
                | NotRunCause::WriteInTurn { .. }
                | NotRunCause::UnmarkedWrite { .. }
                | NotRunCause::Invalid { .. },
            ) => Blame::Caller,
            Self::NotRun(_) | Self::RolledBack { .. } | Self::Unknown(_) => Blame::Fault,
        }
    }

    fn has_no_effect(&self) -> bool {
        self.is_safe_to_retry()
    }
}
