//! How a sender waits.

use std::time::Duration;

use ordu_core::messages::{AnswerWhen, TraceContext};
use ordu_core::{CallError, RequestError, Time};

use crate::call::error::AnyCallError;
use crate::instance::current::{current_call, current_gate};
use crate::node::Node;
use crate::node::operation::TIMEOUT;
use crate::telemetry::spans::current_trace;

/// How long the node tries to deliver what a committed turn has sent.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct CallOptions {
    /// `None` if the sender waits for no answer.
    pub(crate) until: Option<AnswerWhen>,
    pub(crate) began: Time,
    pub(crate) timeout: Duration,
    pub(crate) deadline: Time,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) fails_fast: bool,
    /// Whether a leave already waits for this message, so that it must not refuse it.
    pub(crate) is_admitted: bool,
    /// Whether a leave waits for its answer. A follower can stop to poll its call.
    pub(crate) delays_leave: bool,
}

impl CallOptions {
    /// Returns the options of a call that fails fast.
    #[inline]
    pub(crate) fn new(began: Time, timeout: Duration) -> Self {
        let until = Some(AnswerWhen::Handled);
        let deadline = began + timeout;
        Self {
            until,
            began,
            timeout,
            deadline,
            trace: None,
            fails_fast: true,
            is_admitted: false,
            delays_leave: true,
        }
    }

    /// Returns the options of a message that begins now. By default, a call ends no later than the
    /// call that the current task handles.
    #[inline]
    pub(crate) fn for_message(
        node: &Node,
        until: Option<AnswerWhen>,
        mut timeout: Option<Duration>,
    ) -> Self {
        let began = node.runtime().now();
        let mut trace = None;
        if until == Some(AnswerWhen::Handled) {
            current_call(|outer| *timeout.get_or_insert(TIMEOUT.min(outer.until.since(began))));
            trace = current_trace();
        }
        Self { until, trace, fails_fast: false, ..Self::new(began, timeout.unwrap_or(TIMEOUT)) }
    }

    /// Returns the options of a message that a committed turn has sent.
    pub(crate) fn for_output(node: &Node, timeout: Option<Duration>) -> Self {
        let timeout = timeout.or(Some(OUTPUT_TIMEOUT));
        let options = Self::for_message(node, Some(AnswerWhen::Delivered), timeout);
        Self { is_admitted: true, ..options }
    }

    /// Returns the options of a request that the attempt of a job makes for itself. It ends work
    /// that has already run, so a leave must not refuse it, and waits for the attempt anyway.
    pub(crate) fn for_job(node: &Node, timeout: Duration) -> Self {
        Self { is_admitted: true, delays_leave: false, ..Self::new(node.runtime().now(), timeout) }
    }

    /// Adds a call that ends now to the metrics.
    #[inline]
    pub(crate) fn count_call(&self, node: &Node, error: Option<&impl AnyCallError>) {
        let latency = || node.runtime().now().since(self.began);
        node.reporter().counters().count_call(error.map(AnyCallError::reason), latency);
    }

    /// A call of an entity must not reveal an earlier turn that can still be lost.
    pub(crate) async fn wait_for_earlier_turns(&self, node: &Node) -> Result<(), CallError> {
        let Some(gate) = current_gate() else { return Ok(()) };
        let durable = node.scheduler().limit(self.deadline, gate.begin_call()).await;
        durable.ok_or(CallError::TimedOut { timeout: self.timeout })
    }

    /// `answer` is `None` if the timeout has passed, and an error if this node has stopped.
    pub(crate) fn in_time<T, E>(&self, answer: Option<Result<T, E>>) -> Result<T, CallError> {
        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(_)) => Err(RequestError::Interrupted.into()),
            None => Err(CallError::TimedOut { timeout: self.timeout }),
        }
    }
}
