//! The responses that reveal only confirmed writes, and so need not wait for a commit (rule 3).
//!
//! Such a response still needs proof that this node has owned the shard at some moment after its
//! request arrived. Otherwise a former owner could answer with an outdated state. Each page from
//! the store carries that proof, so a turn that has read a row needs no second round trip. For the
//! other responses, the shard sends a check beside its commits.
//!
//! A caller can accept an earlier proof. Its response can then be outdated by that much, but only
//! if it comes from a former owner. It still reveals no unconfirmed write.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::Time;

use crate::calls::protocol::Response;
use crate::interface::Shell;
use crate::turns::context::Outputs;
use crate::turns::gate::Waiter;

pub(crate) struct ReadGate<S: Shell> {
    /// For every request with a lower sequence number, the store has confirmed the epoch since the
    /// request arrived.
    proven: u64,
    waiting: Vec<(Waiter<S>, Response)>,
    /// Since when a check is in flight.
    checking_since: Option<Time>,
    /// When the last successful check began.
    checked_at: Option<Time>,
}

impl<S: Shell> ReadGate<S> {
    pub(crate) fn new() -> Self {
        Self { proven: 0, waiting: Vec::new(), checking_since: None, checked_at: None }
    }

    pub(crate) fn respond(
        &mut self,
        waiter: Waiter<S>,
        response: Response,
        outputs: &mut Outputs<S>,
    ) {
        if waiter.sequence_number < self.proven {
            outputs.respond(waiter.caller, response);
        } else {
            self.waiting.push((waiter, response));
        }
    }

    /// Returns `true` if the shard must send a check now.
    pub(crate) fn begin_check(&mut self, now: Time) -> bool {
        let is_needed = self.checking_since.is_none() && !self.waiting.is_empty();
        if is_needed {
            self.checking_since = Some(now);
        }
        is_needed
    }

    pub(crate) fn end_check(&mut self) {
        self.checked_at = self.checking_since.take();
    }

    /// Returns whether this node is known to have owned the shard within the last `period`.
    pub(crate) fn was_owner_within(&self, now: Time, period: Duration) -> bool {
        self.checked_at.is_some_and(|at| now.since(at) < period)
    }

    /// Records that the store operation with `sequence_number` has found the epoch unchanged.
    pub(crate) fn prove(&mut self, sequence_number: u64, outputs: &mut Outputs<S>) {
        self.proven = self.proven.max(sequence_number);
        for (waiter, response) in
            self.waiting.extract_if(.., |(held, _)| held.sequence_number < sequence_number)
        {
            outputs.respond(waiter.caller, response);
        }
    }

    /// Returns how long the current check has taken; `None` if no response waits.
    pub(crate) fn waited(&self, now: Time) -> Option<Duration> {
        (!self.waiting.is_empty()).then(|| now.since(self.checking_since.unwrap_or(now)))
    }

    /// Gives the selected callers `failure` in place of their responses.
    pub(crate) fn fail(
        &mut self,
        select: impl Fn(&Waiter<S>) -> bool,
        failure: &Response,
        outputs: &mut Outputs<S>,
    ) {
        for (waiter, _) in self.waiting.extract_if(.., |(held, _)| select(held)) {
            outputs.respond(waiter.caller, failure.clone());
        }
    }
}
