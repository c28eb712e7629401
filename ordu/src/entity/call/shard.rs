//! One request to the child that runs a shard.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::{CallError, Name, NodeId, RequestError};
use ordu_shards::{Control, EntityError, Next, Presence, Request, Response, Retries};
use serde::{Deserialize, Serialize};

use crate::call::options::CallOptions;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::message::Message;
use crate::encoding::{EncodingError, decode_own};
use crate::entity::node_state::seen_commits::SeenCommit;
use crate::entity::store::{CommitId, Key, Shard};
use crate::entity::telemetry::kind_meter::MeteredCall;
use crate::instance::delivery::ReplyCell;
use crate::node::Node;
use crate::node::decoder::take_with;
use crate::node::shard_kind::SHARDS;

/// The only method of a shard. It takes a [`ShardRequest`], and replies with a [`ShardReply`].
pub(crate) const SHARD_METHOD: &str = "entity";

/// After this time, the shard has found the messages of a hint by itself.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// Asks for the [`EntityPlace`] of this key.
    Locate(Name),
}

/// Where an entity is, from [`EntityAdmin::locate`](crate::admin::EntityAdmin::locate).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityPlace {
    /// The node that owns its shard.
    pub node: NodeId,
    /// The number of its shard.
    pub shard: u32,
    /// What it does there.
    pub presence: Presence,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ShardReply {
    pub(crate) response: Response,
    /// The response reveals no later commit.
    pub(crate) seen: CommitId,
}

/// The way to answer a [`ShardRequest`].
pub(crate) struct ShardCaller {
    cell: ReplyCell,
    /// `None` unless the caller uses the store of the shard.
    seen: Option<SeenCommit>,
    metered: Option<MeteredCall>,
}

impl ShardCaller {
    pub(crate) fn new(cell: ReplyCell, seen: Option<SeenCommit>) -> Self {
        Self { cell, seen, metered: None }
    }

    pub(crate) fn with_meter(self, metered: Option<MeteredCall>) -> Self {
        Self { metered, ..self }
    }

    pub(crate) fn respond(self, response: Response) {
        if let Some(call) = self.metered {
            call.end(&response);
        }
        // A refusal must not replace the caller's evidence of a lost commit by a later one.
        let is_answer = matches!(response, Response::Reply(_) | Response::Exists(_));
        let seen = self.seen.filter(|_| is_answer).map(|seen| seen.get()).unwrap_or_default();
        self.cell.reply(Box::new(ShardReply { response, seen }));
    }
}

pub(super) async fn attempt(
    node: &Node,
    shard: &Shard,
    request: ShardRequest,
    options: &CallOptions,
) -> Result<Response, CallError> {
    let mut message = Some(Message::Moved(&("", SHARD_METHOD), Box::new(request)));
    let reply = route(node, shard).transmit(&mut message, options).await.map_err(|error| *error)?;
    let ShardReply { response, seen } = take_with(node, reply, decode_own).map_err(malformed)?;
    if seen != CommitId::default() {
        node.entity_store().seen_commits().raise(shard, seen);
    }
    Ok(response)
}

/// Tells the owner of `shard` that these entities have new messages. A failure only delays them.
pub(crate) async fn hint(node: &Node, shard: &Shard, keys: Vec<Key>) {
    notify(node, shard, ShardRequest::Hint(keys)).await;
}

/// Tells the owner of `shard` the highest commit that this node has seen. Returns whether that has
/// arrived.
pub(crate) async fn tell_seen(node: &Node, shard: &Shard, store_id: u64) -> bool {
    let commit = node.entity_store().seen_commits().get(shard);
    notify(node, shard, ShardRequest::Seen { store_id, commit }).await
}

async fn notify(node: &Node, shard: &Shard, request: ShardRequest) -> bool {
    let options = CallOptions::new(node.runtime().now(), HINT_TIMEOUT);
    let options = CallOptions { is_admitted: true, delays_leave: false, ..options };
    attempt(node, shard, request, &options).await.is_ok()
}

/// Changes a whole shard for an operator, and returns whether anything has changed.
pub(crate) async fn control(
    node: &Node,
    shard: &Shard,
    control: Control,
    options: &CallOptions,
) -> Result<bool, EntityError> {
    let runtime = node.runtime();
    let name = Name::new(shard.to_string()).map_err(RequestError::from)?;
    let kind = shard.kind().to_owned().into();
    let mut retries = Retries::new(kind, name, options.began, options.deadline, 0);
    loop {
        let response = attempt(node, shard, ShardRequest::Control(control), options).await;
        match retries.handle(runtime.now(), response) {
            Next::Exists(has_changed) => return Ok(has_changed),
            Next::Reply(_) => {
                return Err(
                    CallError::MalformedReply { reason: "a reply of a shard".into() }.into()
                );
            }
            Next::Fail(error) => return Err(error),
            Next::Repeat { at, .. } => runtime.sleep_until(at).await,
        }
    }
}

pub(super) fn of(node: &Node, kind: &str, key: &Key) -> Shard {
    let count = node.entity_store().shards();
    Shard::new(kind, key.shard(count), count)
}

fn route(node: &Node, shard: &Shard) -> Arc<Route> {
    let name = Name::new(shard.to_string());
    let scope = node.domains().supervisor(SHARDS);
    let to = name.map_or_else(To::invalid, |name| To::NamedChild(scope, name));
    Route::new(node.clone(), to, None)
}

pub(super) fn malformed(error: EncodingError) -> CallError {
    CallError::MalformedReply { reason: format!("a reply of a shard: {error}") }
}
