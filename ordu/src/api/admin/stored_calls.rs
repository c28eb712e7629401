//! What operators do about messages and jobs that keep failing.

use ordu_core::entity::Action;
use ordu_core::{CallError, Name, NameError, RequestError};

use crate::api::admin::Admin;
use crate::call::entity::{self, Query};
use crate::entity::placement::has_kind;
use crate::entity::stranded;
use crate::node::operation::{Operation, TIMEOUT};
use crate::store::Key;
use crate::telemetry::failed_message::{FailedMessage, parse_id};

impl Admin {
    /// Returns the failed messages to the entities of this node, the oldest first: up to 64 for
    /// each shard. It also has the first message to each kind that no member runs, if an entity of
    /// this node has sent to that kind.
    pub fn failed_messages(&self) -> Vec<FailedMessage> {
        self.node.entity_store().failed_messages(self.node.runtime().wall())
    }

    /// Ends the pause of the [failed message](FailedMessage) `id` to the entity `key` of `kind`,
    /// from any node. Returns whether that message still waits. Default timeout: 5 s.
    pub fn retry_message(
        &self,
        kind: &str,
        key: impl TryInto<Name, Error: Into<NameError>>,
        id: &str,
    ) -> Operation<Result<bool, CallError>> {
        let action = Action::Repair { message: parse_id(id), discards: false };
        entity::operation(&self.node, kind, Name::new(key), Query::Entity(action))
    }

    /// Like [`retry_message`](Self::retry_message), but removes the message. **It never takes
    /// effect, and its sender gets no reply.** The later messages of that sender then run.
    ///
    /// If no member has the kind, this needs a node with the store.
    /// After a failover, the result can be `false` although this operation has removed the message.
    pub fn discard_message(
        &self,
        kind: &str,
        key: impl TryInto<Name, Error: Into<NameError>>,
        id: &str,
    ) -> Operation<Result<bool, CallError>> {
        let node = self.node.clone();
        let key = Name::new(key);
        let message = parse_id(id);
        let Some(store) = node.entity_store().store().filter(|_| !has_kind(&node, kind)) else {
            let action = Action::Repair { message, discards: true };
            return entity::operation(&node, kind, key, Query::Entity(action));
        };
        let kind = kind.to_owned();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let key = Key::new(key.map_err(RequestError::from)?.as_bytes());
            let deadline = node.runtime().now() + timeout;
            stranded::discard(&node, &*store, (&kind, key, message), deadline).await
        })
    }

    /// Cancels the job `name` of the entity `key` of `kind`, as
    /// [`Turn::cancel_job`](crate::Turn::cancel_job) does. It also reaches the jobs of a deleted
    /// entity. Returns whether there is such a job. Default timeout: 5 s.
    pub fn cancel_job(
        &self,
        kind: &str,
        key: impl TryInto<Name, Error: Into<NameError>>,
        name: &str,
    ) -> Operation<Result<bool, CallError>> {
        let action = Action::CancelJob(name.to_owned());
        entity::operation(&self.node, kind, Name::new(key), Query::Entity(action))
    }
}
