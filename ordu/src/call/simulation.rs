//! What a simulation adds to a call: it observes the call, and can substitute its outcome.

use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, CallError};

use crate::call::error::AnyCallError;
use crate::call::{Call, deployment};
use crate::encoding::{Data, EncodingError, encode};
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::telemetry::observer::{Activity, Fact, FailedCall, Watch};

impl Call<()> {
    /// Shows this call to the observer, which can shorten its timeout.
    pub(super) fn begin_watch(&mut self, is_send: bool) -> Watch {
        let node = self.route.node();
        let watch = node.watch(|| {
            let to = self.route.to().describe();
            let message = self.message.observed()?;
            Some(Activity::Call { to, entity: None, message, id: None, is_send })
        });
        if node.observer().is_some() {
            let ((kind, _), _) = self.message.header().unwrap_or_default();
            deployment::check_call(node, &watch, kind, &self.message);
        }
        self.timeout = watch.timeout(self.timeout);
        watch
    }
}

/// Runs `call` on the simulated machine of `node`, unless the observer has an outcome for it.
pub(crate) async fn simulate<T: Data, E: AnyCallError>(
    node: Node,
    watch: Watch,
    call: BoxFuture<Result<T, E>>,
) -> Result<T, E> {
    if let Some(outcome) = watch.substitute() {
        let malformed =
            |error: EncodingError| CallError::MalformedReply { reason: error.to_string() };
        // A replay that has taken another path can get the error of another sort of call.
        let typed = |failed: FailedCall| {
            failed.error.downcast_ref::<E>().cloned().unwrap_or(E::from(CallError::NotFound))
        };
        let reply = outcome.await.map_err(typed)?;
        return decode_on(&node, &reply).map_err(|error| E::from(malformed(error)));
    }
    let outcome = node.scheduler().on_machine(watch.around(call)).await;
    let encoded = |reply: &T| Blob::from(encode(reply).unwrap_or_default());
    watch.note(|| Fact::Outcome(outcome.as_ref().map(encoded).map_err(E::observed)));
    outcome
}
