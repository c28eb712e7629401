//! The requests with which an attempt stores its steps, and gets the replies to its writes.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::{Blob, Name};
use ordu_shards::{Action, JobReport, NewStep, StepState};

use crate::call::options::CallOptions;
use crate::entity::call::fence::JobFence;
use crate::entity::call::route::{self, Query};
use crate::node::Node;
use crate::node::operation::TIMEOUT;

/// The bounds on the time after which an attempt asks again for the reply to a write. That only
/// matters if its shard has moved, since the shard notifies an attempt on its own node.
const POLL_MIN: Duration = Duration::from_millis(200);
const POLL_MAX: Duration = Duration::from_secs(10);

pub(super) struct Requests {
    pub(super) node: Node,
    pub(super) kind: &'static str,
    pub(super) key: Name,
    /// How long a request may take. The work is done by then, so giving up early gains nothing.
    pub(super) timeout: Duration,
    pub(super) fence: Arc<JobFence>,
}

impl Requests {
    /// Stores `step`, unless it exists, and returns its state.
    pub(super) async fn store(&self, step: NewStep) -> Result<StepState, String> {
        let name = step.name.clone();
        let failed =
            |error: &dyn std::fmt::Display| format!("cannot store the step {name:?}: {error}");
        let options = CallOptions::for_job(&self.node, self.timeout);
        let query = Query::Fenced(Action::Step(Box::new(step)), Arc::clone(&self.fence));
        // A transport may lose a frame and keep its session. Without a retry, the job would then
        // wait for its whole timeout. The interval doubles, so that a slow store can still reply.
        let mut interval = TIMEOUT;
        let reply = loop {
            let request =
                route::request(&self.node, self.kind.into(), &self.key, query.clone(), &options);
            let retry_at = self.node.runtime().now() + interval;
            // Most jobs wait for long, and the future of a call is large.
            match self.node.scheduler().until(retry_at, Box::pin(request)).await {
                Some(reply) => break reply.map_err(|error| failed(&error))?,
                None => interval *= 2,
            }
        };
        ordu_core::internal::decode_state(&reply).map_err(|error| failed(&error))
    }

    /// Stores a write, unless it exists, and waits for its reply.
    pub(super) async fn write(&self, step: &NewStep) -> Result<Blob, JobReport> {
        let mut notice = self.fence.expect_write(step.number);
        let mut state = self.store(step.clone()).await.map_err(JobReport::Failed)?;
        let _waiting = self.fence.wait_on_purpose();
        let mut delay = POLL_MIN;
        loop {
            match state {
                StepState::Finished(reply) => return Ok(reply),
                StepState::Dropped => {
                    let reason = format!("its write {:?} was discarded", step.name);
                    return Err(JobReport::Broken(reason));
                }
                StepState::Waiting => (),
            }
            let until = self.node.runtime().now() + delay;
            delay = POLL_MAX.min(2 * delay);
            state = match self.node.scheduler().until(until, &mut notice).await {
                Some(state) => state.expect("the fence keeps the sender"),
                None => self.store(step.clone()).await.map_err(JobReport::Failed)?,
            };
        }
    }
}
