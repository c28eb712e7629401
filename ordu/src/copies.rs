//! Saves the state of a process in its copies on other members.

use std::time::Duration;

use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::{Blob, Command, CopyError, RequestError};

use crate::node::instance::Instance;
use crate::request::RequestResult;

/// Default timeout of a save. It covers the time until a crashed holder of a copy is replaced.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

impl Instance {
    /// Saves `state` in the copies of the child. With a `timeout` of zero, the copies are sent but
    /// not awaited.
    pub(crate) async fn save_copy(
        &self,
        state: Option<Blob>,
        timeout: Duration,
    ) -> Result<usize, CopyError> {
        let Some(state) = state else { return Ok(0) };
        if STATE_BYTES_MAX < state.len() {
            let (what, bytes, max) = ("state".to_owned(), state.len(), STATE_BYTES_MAX);
            tracing::error!(process = %self.process, bytes, max, "a state is too large for a copy");
            return Err(RequestError::TooLarge { what, bytes, max }.into());
        }
        // Hold the lock until the node has the state, so that concurrent saves keep their order.
        let mut last = self.last_copy.lock().await;
        self.record_copy(&state);
        let changed = Some(state.clone()).filter(|state| last.take().as_ref() != Some(state));
        let command = Command::SaveCopy { number: self.process.number, state: changed };
        let answer = self.node.submit(command, timeout).await;
        *last = Some(state);
        drop(last);
        if timeout.is_zero() {
            return Ok(0);
        }
        RequestResult::from_reply(answer.await.map_err(|_| RequestError::Interrupted))
    }
}
