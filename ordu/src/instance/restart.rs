//! Keeps the unread one-way messages of a process for the next process of its child on this node.
//!
//! Peers learn of a restart only later, so messages to the old process are still on their way. The
//! ended process therefore stays reachable for a moment. It adds these messages to the kept ones,
//! or hands them to its successor. The order holds, because a peer's messages to the successor
//! follow in the same session.

use std::sync::{Arc, Weak};

use ordu_core::{CallFailure, ProcessEvent, Restart};

use crate::instance::delivery::{Delivery, Rejected, Sender};
use crate::instance::queue::Queue;
use crate::instance::{Instance, InstanceState};
use crate::util::locks::lock;

/// After this many failures in a row, the messages are dropped. They may all be bad, and each would
/// cost a restart, with a backoff that grows to half a minute.
const FAILURES_MAX: u8 = 3;

/// Senders get new credits for each process, so each restart or move can add to the backlog of a
/// slow child. This limits that backlog, as a multiple of the capacity of a mailbox.
pub(super) const INHERITED_MAILBOXES_MAX: usize = 16;

/// What an ended process does with one-way messages.
pub(super) enum Legacy {
    Kept { messages: Queue, failures: u8 },
    PassedOn(Weak<Instance>),
}

impl Default for Legacy {
    fn default() -> Self {
        Self::Kept { messages: Queue::default(), failures: 0 }
    }
}

impl Instance {
    /// Returns whether this node is going to start the child again after `event`.
    pub(super) fn restarts_after(&self, last: &InstanceState, event: &ProcessEvent) -> bool {
        match event {
            ProcessEvent::Exited { failure: Some(_) } => self.restart() != Restart::Temporary,
            ProcessEvent::Exited { failure: None } => self.restart() == Restart::Permanent,
            ProcessEvent::Stopped { .. } => last.is_restarting,
            ProcessEvent::Started | ProcessEvent::StartFailed { .. } | ProcessEvent::Ignored => {
                false
            }
        }
    }

    /// Keeps those of the `unread` messages that others have sent, ahead of any that have arrived
    /// since the end. The process's own belong to the state that it has lost.
    pub(super) fn keep_for_restart(&self, unread: Vec<Delivery>, earlier_failures: u8) {
        let mut state = lock(&self.state);
        let Some(Legacy::Kept { messages, failures }) = state.legacy.as_deref_mut() else { return };
        let of_others = unread.into_iter().filter(|it| it.sender == Sender::Other);
        *messages = of_others.chain(messages.take()).collect();
        *failures = earlier_failures;
    }

    /// Counts a failure of this ended process, or of a start after it. Returns how many of its kept
    /// messages that drops.
    pub(crate) fn count_failure(&self) -> usize {
        let mut state = lock(&self.state);
        let Some(Legacy::Kept { failures, .. }) = state.legacy.as_deref_mut() else { return 0 };
        *failures += 1;
        let is_last = FAILURES_MAX <= *failures;
        drop(state);
        if is_last { self.drop_legacy() } else { 0 }
    }

    /// Refuses all later messages to this ended process. Returns how many kept ones are dropped.
    pub(crate) fn drop_legacy(&self) -> usize {
        let legacy = lock(&self.state).legacy.take();
        match legacy.as_deref() {
            Some(Legacy::Kept { messages, .. }) => messages.len(),
            Some(Legacy::PassedOn(_)) | None => 0,
        }
    }

    pub(crate) fn has_kept_messages(&self) -> bool {
        let state = lock(&self.state);
        let legacy = state.legacy.as_deref();
        matches!(legacy, Some(Legacy::Kept { messages, .. }) if !messages.is_empty())
    }

    /// Makes `heir` the receiver of all later messages. Returns the number of failures in a row,
    /// and the kept messages.
    pub(super) fn bequeath(&self, heir: &Arc<Self>) -> (u8, Queue) {
        let mut state = lock(&self.state);
        let Some(legacy) = state.legacy.as_deref_mut() else { return (0, Queue::default()) };
        let Legacy::Kept { messages, failures } = legacy else { return (0, Queue::default()) };
        // The count limits only what the present messages can cost.
        let failures = if messages.is_empty() { 0 } else { *failures };
        let kept = (failures, std::mem::take(messages));
        *legacy = Legacy::PassedOn(Arc::downgrade(heir));
        kept
    }

    /// Takes a one-way message that the mailbox has rejected, if a successor can read it.
    #[cold]
    pub(super) fn pass_on(
        &self,
        rejected: Rejected,
        credits: &impl Fn() -> usize,
    ) -> Result<(), Rejected> {
        if rejected.0 != CallFailure::NoProcess {
            return Err(rejected);
        }
        let slots_max = credits() + (1 + INHERITED_MAILBOXES_MAX) * self.mailbox_capacity;
        let mut state = lock(&self.state);
        let heir = match state.legacy.as_deref_mut() {
            Some(Legacy::Kept { messages, .. }) if messages.slots() < slots_max => {
                messages.push(rejected.1);
                return Ok(());
            }
            Some(Legacy::PassedOn(heir)) => heir.upgrade(),
            Some(Legacy::Kept { .. }) | None => None,
        };
        drop(state);
        match heir {
            Some(heir) => heir.deliver_one_way(rejected.1, credits),
            None => Err(rejected),
        }
    }
}
