//! What callers and shards send each other. Between nodes, both directions use bincode.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::internal::RemoteCall;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, CallFailure, Name, NodeId, wire};
use ordu_shards::{Control, EntityStatus, Request, Response};
use serde::{Deserialize, Serialize};

use crate::entity::store::{CommitId, Key};
use crate::entity::telemetry::kind_meter::MeteredCall;
use crate::links::Link;
use crate::util::locks::lock;

/// Asks for a page of the keys of a kind.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeysQuery {
    pub(crate) after: Option<Name>,
    pub(crate) limit: usize,
}

/// The answer to a [`KeysQuery`].
pub(crate) type KeysPage = Vec<Name>;

#[derive(Serialize, Deserialize)]
pub(crate) enum ShardRequest {
    Entity(Request),
    Keys {
        store_id: Option<u64>,
        query: KeysQuery,
    },
    /// These entities have new messages.
    Hint(Vec<Key>),
    /// Asks for which entities the turn of this one waits.
    AwaitedReads(Name),
    /// The sender has seen this commit of the shard.
    Seen {
        store_id: u64,
        commit: CommitId,
    },
    Control(Control),
    /// Asks for the [`EntityLocation`] of this key.
    Locate(Name),
}

/// Where an entity is, from [`EntityAdmin::locate`](crate::admin::EntityAdmin::locate).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityLocation {
    /// The node that owns its shard.
    pub node: NodeId,
    /// The number of its shard.
    pub shard: u32,
    /// What it does there.
    pub presence: EntityStatus,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ShardReply {
    pub(crate) response: Response,
    /// The response reveals no later commit.
    pub(crate) seen: CommitId,
    /// How long the request has waited for its own entity, including the method. Admission control
    /// subtracts this from the round trip, because a slow entity is no sign of overload.
    pub(crate) entity_time: Duration,
}

/// The highest commit of one shard that this node has seen, as its owner or as a caller. A store
/// that lacks this commit has lost it. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct SeenCommit(Arc<Mutex<CommitId>>);

impl SeenCommit {
    pub(crate) fn get(&self) -> CommitId {
        *lock(&self.0)
    }

    pub(crate) fn raise(&self, commit: CommitId) {
        let mut seen = lock(&self.0);
        *seen = commit.max(*seen);
    }
}

/// Answers one [`ShardRequest`]. If it is dropped instead, the outcome of the call is unknown.
pub(crate) struct ShardCaller {
    /// `None` once the request is answered.
    to: Option<ReplyTo>,
    /// `None` unless the caller uses the store of the shard.
    seen: Option<SeenCommit>,
    metered: Option<MeteredCall>,
    /// The kind and the message of a request with an idempotency key.
    keyed: Option<(&'static str, Blob)>,
}

enum ReplyTo {
    Local(oneshot::Sender<ShardReply>),
    Remote(Arc<Link>, RemoteCall),
}

impl ShardCaller {
    pub(crate) fn local() -> (Self, oneshot::AsyncReceiver<ShardReply>) {
        let (sender, receiver) = oneshot::async_channel();
        (
            Self { to: Some(ReplyTo::Local(sender)), seen: None, metered: None, keyed: None },
            receiver,
        )
    }

    pub(crate) fn remote(link: Arc<Link>, call: RemoteCall) -> Self {
        Self { to: Some(ReplyTo::Remote(link, call)), seen: None, metered: None, keyed: None }
    }

    /// Adds what the reply to a request for an entity needs.
    pub(crate) fn for_entity(
        mut self,
        seen: Option<SeenCommit>,
        metered: Option<MeteredCall>,
        keyed: Option<(&'static str, Blob)>,
    ) -> Self {
        self.seen = seen;
        self.metered = metered;
        self.keyed = keyed;
        self
    }

    pub(crate) fn keyed_message(&self) -> Option<&(&'static str, Blob)> {
        self.keyed.as_ref()
    }

    /// Answers a request that has passed no queue.
    pub(crate) fn respond(self, response: Response) {
        self.respond_after(Duration::ZERO, response);
    }

    /// `shared_delay` is how long a request currently waits in the queues that all entities share.
    pub(crate) fn respond_after(mut self, shared_delay: Duration, response: Response) {
        let latency = self.metered.take().map(|call| call.end(&response)).unwrap_or_default();
        // A refusal must not replace the caller's evidence of a lost commit by a later one.
        let is_answer = matches!(response, Response::Reply(_) | Response::Exists(_));
        let seen =
            self.seen.take().filter(|_| is_answer).map(|seen| seen.get()).unwrap_or_default();
        let reply =
            ShardReply { response, seen, entity_time: latency.saturating_sub(shared_delay) };
        match self.to.take().expect("a request is answered once") {
            // The send fails if the caller no longer waits.
            ReplyTo::Local(caller) => drop(caller.send(reply)),
            ReplyTo::Remote(link, call) => match wire::encode(&reply) {
                bytes if bytes.len() <= PAYLOAD_BYTES_MAX => link.reply(call, Ok(&bytes)),
                bytes => link.reply(call, Err(CallFailure::ReplyTooLarge { bytes: bytes.len() })),
            },
        }
    }
}

impl Drop for ShardCaller {
    fn drop(&mut self) {
        if let Some(ReplyTo::Remote(link, call)) = self.to.take() {
            link.reply(call, Err(CallFailure::Ended));
        }
    }
}
