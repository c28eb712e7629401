//! The lifecycle phase of a node, and notifications when it changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ordu_core::{BootstrapProgress, ExitReason, LeaveError, Time};
use tokio::sync::{Notify, SetOnce};

use crate::engine::leave_notices::LeaveNotices;
use crate::util::locks::{lock, wait_for};
use crate::util::scheduler::Scheduler;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum Phase {
    /// The node is not a member yet, or lacks data that the other members have.
    #[default]
    Joining,
    Ready {
        /// The node created a cluster because no seed answered, and has not connected to a peer
        /// since.
        is_alone: bool,
    },
    /// The node has stopped. Contains the reason, or `None` if the node was aborted.
    Stopped(Option<ExitReason>),
}

/// The current phase of a node, shared by its handles.
///
/// Waiting tasks are woken in the order in which they began to wait. Tokio's watch channel wakes
/// tasks in random order, which would make simulations irreproducible.
pub(crate) struct Lifecycle {
    scheduler: Arc<Scheduler>,
    phase: Mutex<Phase>,
    /// Whether the phase is [`Phase::Ready`], for callers that need nothing else.
    is_ready: AtomicBool,
    /// How long no task has run on the runtime of the processes, once that is the failure timeout.
    blocked_for: Mutex<Option<Duration>>,
    changed: Notify,
    progress: Mutex<Option<BootstrapProgress>>,
    leave_loss: Mutex<Option<LeaveError>>,
    votes_again_at: Mutex<Option<Time>>,
    notices: Arc<LeaveNotices>,
    /// Set once the program has received a signal to stop that nobody was waiting for.
    early_signal: SetOnce<()>,
}

impl Lifecycle {
    pub(crate) fn new(scheduler: Arc<Scheduler>) -> Self {
        Self {
            scheduler,
            phase: Mutex::default(),
            is_ready: AtomicBool::default(),
            blocked_for: Mutex::default(),
            changed: Notify::default(),
            progress: Mutex::default(),
            leave_loss: Mutex::default(),
            votes_again_at: Mutex::default(),
            notices: Arc::default(),
            early_signal: SetOnce::new(),
        }
    }

    pub(crate) fn notices(&self) -> &Arc<LeaveNotices> {
        &self.notices
    }

    pub(crate) fn early_signal(&self) -> &SetOnce<()> {
        &self.early_signal
    }

    pub(crate) fn now(&self) -> Phase {
        lock(&self.phase).clone()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked_for().is_some()
    }

    pub(crate) fn blocked_for(&self) -> Option<Duration> {
        *lock(&self.blocked_for)
    }

    pub(crate) fn set_blocked_for(&self, duration: Option<Duration>) {
        *lock(&self.blocked_for) = duration;
    }

    /// Changes the phase, and wakes all waiting tasks if the phase is different. The phase of a
    /// stopped node does not change.
    pub(crate) fn set(&self, phase: Phase) {
        let mut present = lock(&self.phase);
        if *present != phase && !matches!(*present, Phase::Stopped(_)) {
            self.is_ready.store(matches!(phase, Phase::Ready { .. }), Ordering::Release);
            if let Phase::Stopped(_) = phase {
                self.notices.give();
            }
            *present = phase;
            self.changed.notify_waiters();
        }
    }

    /// Returns the last reading of [`ordu_core::Node::bootstrap_progress`].
    pub(crate) fn progress(&self) -> Option<BootstrapProgress> {
        lock(&self.progress).clone()
    }

    pub(crate) fn set_progress(&self, progress: Option<BootstrapProgress>) {
        *lock(&self.progress) = progress;
    }

    /// Returns whether the node is a restarted voter that grants no leases at `now`.
    pub(crate) fn abstains(&self, now: Time) -> bool {
        lock(&self.votes_again_at).is_some_and(|at| now < at)
    }

    pub(crate) fn abstain_until(&self, at: Time) {
        *lock(&self.votes_again_at) = Some(at);
    }

    /// Fails if the node has stopped after a leave that lost states or messages.
    pub(crate) fn check_leave(&self) -> Result<(), LeaveError> {
        lock(&self.leave_loss).clone().map_or(Ok(()), Err)
    }

    pub(crate) fn set_leave_loss(&self, loss: LeaveError) {
        *lock(&self.leave_loss) = Some(loss);
    }

    pub(crate) async fn joined(&self) -> Phase {
        let joined = |phase: &mut Phase| (*phase != Phase::Joining).then(|| phase.clone());
        wait_for(&self.phase, &self.changed, joined).await
    }

    /// Waits until the node has stopped, and returns the reason; `None` if it was aborted.
    pub(crate) async fn stopped(&self) -> Option<ExitReason> {
        let reason = |phase: &mut Phase| match phase {
            Phase::Stopped(reason) => Some(reason.clone()),
            Phase::Joining | Phase::Ready { .. } => None,
        };
        wait_for(&self.phase, &self.changed, reason).await
    }

    /// Waits until the node is ready. Returns `None` if the node has stopped, or is not ready by
    /// `deadline`.
    pub(crate) async fn ready_by(&self, deadline: Time) -> Option<()> {
        if self.is_ready() {
            return Some(());
        }
        matches!(self.joined_by(deadline).await, Phase::Ready { .. }).then_some(())
    }

    /// Like [`Lifecycle::joined`], but waits only until `deadline`. The future is boxed, because
    /// it is rarely needed but large.
    pub(crate) fn joined_by(&self, deadline: Time) -> BoxFuture<'_, Phase> {
        let joined = self.scheduler.until(deadline, self.joined());
        Box::pin(async { joined.await.unwrap_or(Phase::Joining) })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::node::testing::test_node;

    const READY: Phase = Phase::Ready { is_alone: false };

    #[tokio::test]
    async fn waiting_tasks_are_woken_in_order_and_a_stop_is_final() {
        let (node, _) = test_node();
        let lifecycle = node.lifecycle();
        let waiting = (0..20).map(|number| lifecycle.stopped().map(move |_| number));
        // `FuturesUnordered` polls the woken tasks in the order in which they were woken.
        let mut all = waiting.collect::<FuturesUnordered<_>>();
        lifecycle.set(READY);
        assert_eq!((all.next().now_or_never(), lifecycle.is_ready()), (None, true));

        lifecycle.set(Phase::Stopped(None));
        lifecycle.set(READY);
        assert_eq!((lifecycle.now(), lifecycle.is_ready()), (Phase::Stopped(None), false));
        assert_eq!(all.collect::<Vec<_>>().await, Vec::from_iter(0..20));
    }
}
