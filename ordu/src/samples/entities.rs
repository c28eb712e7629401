//! The samples that only entities have: their calls, jobs and replies.

use crate::encoding::{Data, encode};
use crate::entity::api::Entity;
use crate::entity::api::job_call::JobCall;
use crate::entity::api::reply::ReplyTo;
use crate::entity::call::entity_call::EntityCall;
use crate::samples::Samples;

impl<P: Entity> Samples<P> {
    /// Adds a call to an entity, and its reply. Old nodes send both, and timers keep calls.
    pub fn entity_call<R: Data>(
        self,
        call: impl FnOnce(&P::Handle) -> EntityCall<P, R>,
        reply: &R,
    ) -> Self {
        let handle = self.node.entity::<P>("sample");
        self.add_call(&call(&handle).into_message(), reply)
    }

    /// Adds the arguments of a job, which the store keeps until the job has an outcome.
    pub fn job<O>(mut self, job: impl FnOnce(&P::Handle) -> JobCall<P, O>) -> Self {
        self.jobs = P::JOBS.iter().map(|job| (job.name, job.read_arguments)).collect();
        let handle = self.node.entity::<P>("sample");
        self.add_arguments("job", &job(&handle).into_message())
    }

    /// Adds a method with `#[ordu(reply)]`, and the reply or the outcome that it gets. Both wait in
    /// the store.
    pub fn reply_to<V: Data>(
        self,
        method: impl FnOnce(&P::Handle) -> ReplyTo<P, V>,
        value: &V,
    ) -> Self {
        let method = method(&self.node.entity::<P>("sample"));
        let encoded = encode(value).map_err(|error| error.to_string());
        match encoded
            .and_then(|value| method.into_message(&value).map_err(|error| error.to_string()))
        {
            Ok(message) => self.add_arguments("call", &message),
            Err(reason) => self.add("call", "", Err(reason)),
        }
    }
}
