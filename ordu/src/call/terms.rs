//! How a sender waits.

use std::time::Duration;

use ordu_core::messages::{AnswerWhen, TraceContext};
use ordu_core::{CallError, RequestError, Time};

pub(crate) struct Terms {
    /// `None` if the sender waits for no answer.
    pub(super) until: Option<AnswerWhen>,
    pub(super) began: Time,
    pub(super) timeout: Duration,
    pub(super) deadline: Time,
    pub(super) trace: Option<TraceContext>,
    pub(super) fails_fast: bool,
}

impl Terms {
    /// Returns the terms of a call that fails fast.
    #[inline]
    pub(crate) fn new(began: Time, timeout: Duration) -> Self {
        let (until, deadline) = (Some(AnswerWhen::Handled), began + timeout);
        Self { until, began, timeout, deadline, trace: None, fails_fast: true }
    }

    /// `answer` is `None` if the timeout has passed, and an error if this node has stopped.
    pub(super) fn in_time<T, E>(&self, answer: Option<Result<T, E>>) -> Result<T, CallError> {
        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(_)) => Err(RequestError::Interrupted.into()),
            None => Err(CallError::TimedOut { timeout: self.timeout }),
        }
    }
}
