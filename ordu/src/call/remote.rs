//! The way to a process on a peer.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, select};
use ordu_core::internal::routing::Refund;
use ordu_core::internal::services::{ASK_CAPACITY, CAPACITY_TIMEOUT};
use ordu_core::messages::{AnswerWhen, CallInfo, Payload};
use ordu_core::{CallError, CallFailure, ProcessId};
use tokio::sync::SemaphorePermit;

use crate::call::options::CallOptions;
use crate::encoding::message::Value;
use crate::instance::current::path_to;
use crate::instance::inspection::is_question;
use crate::links::Link;
use crate::links::credit::Credit;
use crate::node::Node;

/// How long a batch of one-way messages stays open.
const BATCH_PERIOD: Duration = Duration::from_secs(1);

/// The pause before a failed question for capacity is repeated.
const CAPACITY_BACKOFF: Duration = Duration::from_millis(50);

pub(crate) struct Remote {
    process: ProcessId,
    link: Arc<Link>,
    credit: OnceLock<Arc<Credit>>,
}

impl Remote {
    pub(crate) fn new(node: &Node, process: ProcessId) -> Result<Arc<Self>, CallError> {
        Ok(Arc::new(Self { link: node.links().to(&process)?, process, credit: OnceLock::new() }))
    }

    pub(super) fn transmit<'a>(
        self: Arc<Self>,
        node: &'a Node,
        message: Payload,
        options: &'a CallOptions,
    ) -> BoxFuture<'a, Result<Value, CallError>> {
        Box::pin(async move {
            match options.until {
                Some(AnswerWhen::Handled) => {
                    Ok(Value::Encoded(self.call_within_limit(node, &message, options).await?, 0))
                }
                Some(when) => {
                    Ok(Value::Encoded(self.call(node, &message, when, options).await?, 0))
                }
                None => self.send(node, &message, options).await.map(|()| Value::nothing()),
            }
        })
    }

    async fn call_within_limit(
        &self,
        node: &Node,
        message: &[u8],
        options: &CallOptions,
    ) -> Result<Payload, CallError> {
        // Operators must be able to inspect an overloaded process.
        let permit = self.credit().calls().try_open(options.began);
        if permit.is_none() && !is_question(message) {
            node.reporter().counters().count_overloaded_call();
            // A caller that retries at once must not keep the replies from the thread.
            tokio::task::coop::consume_budget().await;
            return Err(CallFailure::Overloaded.at(self.process.clone()));
        }
        let result = self.call(node, message, AnswerWhen::Handled, options).await;
        if let (Some(permit), Err(CallError::Failed { failure: CallFailure::Overloaded, .. })) =
            (permit, &result)
        {
            permit.record_refusal(node.runtime().now());
        }
        result
    }

    pub(crate) async fn call(
        &self,
        node: &Node,
        message: &[u8],
        when: AnswerWhen,
        options: &CallOptions,
    ) -> Result<Payload, CallError> {
        let process = &self.process;
        let deadline = options.deadline;
        let is_call = when == AnswerWhen::Handled;
        let path = if is_call { path_to(process, options.began)? } else { Vec::new() };
        let call = || {
            let remaining = deadline.since(node.runtime().now());
            let info = CallInfo { remaining, path: path.clone(), trace: options.trace };
            self.link.call(process, &info, when, message)
        };
        let mut call = node.links().with_capacity(deadline, options.timeout, call).await?;
        let answer = node.scheduler().limit(deadline, &mut call.result).await;
        options.in_time(answer)?.map_err(|failure| failure.at(process.clone()))
    }

    async fn send(
        self: &Arc<Self>,
        node: &Node,
        message: &[u8],
        options: &CallOptions,
    ) -> Result<(), CallError> {
        let taken = self.wait_for_credit(node, message, options).await?;
        let cast = || self.link.cast(&self.process, message);
        let begins_bundle =
            node.links().with_capacity(options.deadline, options.timeout, cast).await?;
        self.record_sent(node, taken, begins_bundle);
        Ok(())
    }

    /// Sends a one-way message if that needs no wait.
    pub(super) fn try_send(self: &Arc<Self>, node: &Node, message: &[u8]) -> Option<()> {
        let taken = self.credit().try_take(message)?;
        self.record_sent(node, taken, self.link.cast(&self.process, message).ok()??);
        Some(())
    }

    fn record_sent(self: &Arc<Self>, node: &Node, taken: SemaphorePermit<'_>, begins_bundle: bool) {
        let runtime = node.runtime();
        if self.credit().spend(taken) {
            runtime.spawn(Box::pin(Arc::clone(self).end_batch(node.clone())));
        }
        if begins_bundle {
            let node = node.clone();
            let link = Arc::clone(&self.link);
            // Under load, other senders are about to add their messages.
            let is_busy = self.credit().is_scarce();
            runtime.spawn(Box::pin(async move {
                if is_busy {
                    tokio::task::yield_now().await;
                }
                drop(node.links().when_capacity(|| link.flush()).await);
            }));
        }
    }

    fn credit(&self) -> &Credit {
        self.credit.get_or_init(|| self.link.credit(&self.process))
    }

    async fn wait_for_credit(
        &self,
        node: &Node,
        message: &[u8],
        options: &CallOptions,
    ) -> Result<SemaphorePermit<'_>, CallError> {
        let until = if options.fails_fast { options.began } else { options.deadline };
        match node.scheduler().limit(until, pin!(self.credit().take(message))).await {
            Some(Some(taken)) => self.link.check_up(&self.process).map(|()| taken),
            Some(None) => Err(CallFailure::NoProcess.at(self.process.clone())),
            None => Err(CallFailure::Overloaded.at(self.process.clone())),
        }
    }

    /// Returns the credits of a batch once the mailbox has capacity, or its node is no longer up.
    async fn end_batch(self: Arc<Self>, node: Node) {
        let credit = self.credit();
        let runtime = node.runtime();
        let filled = pin!(credit.batch_filled());
        let stopped = pin!(node.lifecycle().stopped());
        node.scheduler().until(runtime.now() + BATCH_PERIOD, select(filled, stopped)).await;
        let count = credit.end_batch();
        loop {
            let options = CallOptions::new(runtime.now(), CAPACITY_TIMEOUT);
            let answer = self.call(&node, ASK_CAPACITY, AnswerWhen::Handled, &options).await;
            match Refund::after(&answer, self.link.check_up(&self.process).is_ok()) {
                Refund::Now => return credit.refund(count),
                Refund::Later => runtime.sleep_until(runtime.now() + CAPACITY_BACKOFF).await,
                Refund::Never => break,
            }
        }
        credit.close();
        // New handles must get the refusal too, until the view shows that the process has ended.
        node.scheduler().until(runtime.now() + BATCH_PERIOD, node.lifecycle().stopped()).await;
    }
}
