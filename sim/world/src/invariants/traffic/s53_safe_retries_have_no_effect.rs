//! S53. No process handles a message that has failed as safe to retry.
//!
//! A plan gives each message its own payload. Scenarios repeat theirs, so the check counts: a
//! payload may be handled as often as it was sent, without the attempts that have failed as safe.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::Blob;
use ordu_core::messages::RouterInput;

use crate::base::coverage::Precondition;
use crate::invariants::CheckResult;
use crate::state::WorldState;
use crate::state::messages::MessageResult;

#[derive(Default)]
pub(crate) struct SafeRetriesHaveNoEffect {
    /// For each payload, the number of its messages that may have been handled.
    attempts: BTreeMap<Blob, u64>,
    /// One publication reaches many processes, so these payloads cannot be counted.
    published: BTreeSet<Blob>,
    /// The payloads of which a message has failed as safe to retry.
    refused: BTreeSet<Blob>,
}

impl SafeRetriesHaveNoEffect {
    pub(crate) fn handle_input(&mut self, input: &RouterInput<u64>) {
        if let Some(payload) = payload_of(input) {
            *self.attempts.entry(payload.clone()).or_default() += 1;
        } else if let RouterInput::Publish { payload, .. } = input {
            self.published.insert(payload.clone());
        }
    }

    pub(crate) fn handle_result(
        &mut self,
        world: &WorldState,
        input: &RouterInput<u64>,
        result: &MessageResult,
    ) {
        let (MessageResult::Reply(Err(error)) | MessageResult::Sent(Err(error))) = result else {
            return;
        };
        if let Some(payload) = payload_of(input).filter(|_| error.is_safe_to_retry()) {
            world.timeline.count(Precondition::SafeToRetry);
            self.attempts.entry(payload.clone()).and_modify(|attempts| *attempts -= 1);
            self.refused.insert(payload.clone());
        }
    }

    pub(crate) fn audit(&self, world: &WorldState) -> CheckResult {
        let is_excess =
            |payload: &&Blob| self.attempts[*payload] < world.processes.handled(payload);
        match self.refused.difference(&self.published).find(is_excess) {
            None => Ok(()),
            Some(payload) => {
                Err(format!("{payload:?} was handled, but has failed as safe to retry"))
            }
        }
    }
}

fn payload_of(input: &RouterInput<u64>) -> Option<&Blob> {
    let (RouterInput::Call { payload, .. } | RouterInput::Send { payload, .. }) = input else {
        return None;
    };
    Some(payload)
}
