//! Repeats a message while the child that it is for moves, fails over or restarts.

use std::time::Duration;

use ordu_core::CallFailure;
use ordu_core::{CallError, Target, Time};

use crate::current::current_process;
use crate::node::Node;
use crate::recipient::Recipient;

/// The pause between two attempts is an eighth of the time waited so far, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Returns whether `error` proves that no process has received the message, and another process
/// could receive it.
pub(super) fn is_undelivered(error: &CallError) -> bool {
    matches!(
        error,
        CallError::NotFound
            | CallError::Unreachable { .. }
            | CallError::Failed { failure: CallFailure::NoProcess, .. }
    )
}

impl Node {
    /// Waits before the next attempt to reach `to`. The first attempt was at `began`.
    ///
    /// # Errors
    ///
    /// Returns `error`, the result of the last attempt, if the message may have been delivered, if
    /// no child will receive it, or if the next attempt would be after `deadline`.
    pub(super) async fn pause_before_retry(
        &self,
        to: &Recipient,
        error: CallError,
        began: Time,
        deadline: Time,
    ) -> Result<(), CallError> {
        let now = self.shared.runtime.now();
        let next = now + (now.since(began) / 8).clamp(PAUSE_MIN, PAUSE_MAX);
        let is_in_time = is_undelivered(&error) && next < deadline;
        if !is_in_time || self.until(deadline, self.is_expected(to)).await != Some(true) {
            return Err(error);
        }
        self.shared.runtime.sleep_until(next).await;
        Ok(())
    }

    /// Returns whether `to` refers to a child that runs or can start again. Returns `false` for the
    /// child of the calling process, which cannot start or move while the process waits.
    async fn is_expected(&self, to: &Recipient) -> bool {
        let target = match to {
            Recipient::Process(_) => return false,
            Recipient::Child { scope, child } => Target::Child(*scope, *child),
            Recipient::Name { registry, name } => {
                let Ok(scope) = self.shared.registries.scope(registry) else { return false };
                Target::Name(scope, name.clone())
            }
        };
        let caller = current_process().filter(|(key, _)| self.is_own_key(*key));
        let own = caller.and_then(|(_, number)| self.shared.processes.get(number)?.child());
        let expected = self.inspect(move |machine| machine.expected_child(&target)).await.flatten();
        expected.is_some_and(|child| own.is_none_or(|(_, own)| own != child))
    }
}
