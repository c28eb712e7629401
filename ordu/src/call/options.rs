//! How a sender waits.

use std::time::Duration;

use ordu_core::messages::{AnswerWhen, TraceContext};
use ordu_core::{CallError, RequestError, Time};

use crate::instance::current::current_gate;
use crate::node::Node;

pub(crate) struct CallOptions {
    /// `None` if the sender waits for no answer.
    pub(super) until: Option<AnswerWhen>,
    pub(super) began: Time,
    pub(super) timeout: Duration,
    pub(super) deadline: Time,
    pub(super) trace: Option<TraceContext>,
    pub(super) fails_fast: bool,
    /// Whether a leave already waits for this message, so that it must not refuse it.
    pub(super) is_admitted: bool,
}

impl CallOptions {
    /// Returns the options of a call that fails fast.
    #[inline]
    pub(crate) fn new(began: Time, timeout: Duration) -> Self {
        let (until, deadline) = (Some(AnswerWhen::Handled), began + timeout);
        Self { until, began, timeout, deadline, trace: None, fails_fast: true, is_admitted: false }
    }

    /// A call of an entity must not reveal an earlier turn that can still be lost.
    pub(super) async fn wait_for_earlier_turns(&self, node: &Node) -> Result<(), CallError> {
        let Some(gate) = current_gate() else { return Ok(()) };
        let durable = node.scheduler().limit(self.deadline, gate.begin_call()).await;
        durable.ok_or(CallError::TimedOut { timeout: self.timeout })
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
