//! Saves the state of a process in its copies on other members.

use std::time::Duration;

use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::{Blob, Command, CopyError, RequestError};

use crate::context::Context;
use crate::node::instance::Instance;
use crate::operation::Operation;
use crate::request::RequestResult;
use crate::state::State;

/// Default timeout of a save. It covers the time until a crashed holder of a copy is replaced.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

impl<P> Context<P> {
    /// Saves `state` in the [copies](crate::Copies) of the child, and waits until they are stored.
    /// Returns the number of other members that have the copy. Default timeout: 10 s.
    ///
    /// A [`Process`](crate::Process) passes `self.state()`, and an `async fn` passes
    /// [`State::new`]. An unchanged state is not sent again. A call in
    /// [`Process::start`](crate::Process::start) saves `state` only if the child has no earlier
    /// state.
    ///
    /// # Panics
    ///
    /// Panics if the state cannot be encoded.
    pub fn save_copy(&self, state: State<'_>) -> Operation<Result<usize, CopyError>> {
        let (instance, state) = (self.instance.clone(), self.instance.pack(state));
        Operation::new((), SAVE_TIMEOUT, |(), timeout| async move {
            instance.save_copy(state, timeout).await
        })
    }

    /// Returns the age of the copy from which this process has started, by the wall clocks. Returns
    /// `None` if there was no copy, or if the previous process has passed on its final state.
    /// [`Context::start_reason`] distinguishes these cases.
    pub fn copy_age(&self) -> Option<Duration> {
        self.instance.start.as_ref()?.copy_age
    }
}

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
        let state = self.record_copy(&state).then_some(state);
        let changed = state.clone().filter(|state| last.take().as_ref() != Some(state));
        let command = Command::SaveCopy { number: self.process.number, state: changed };
        let answer = self.node.submit(command, timeout).await;
        *last = state;
        drop(last);
        if timeout.is_zero() {
            return Ok(0);
        }
        RequestResult::from_reply(answer.await.map_err(|_| RequestError::Interrupted))
    }
}
