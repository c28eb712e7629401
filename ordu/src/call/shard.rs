//! One request to the child that runs a shard.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::entity::{Request, Response};
use ordu_core::{CallError, Name};
use serde::{Deserialize, Serialize};

use crate::call::options::CallOptions;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::message::Message;
use crate::encoding::{EncodingError, decode_own};
use crate::node::Node;
use crate::node::decoder::take_with;
use crate::store::{Key, Shard};

/// The supervisor of all shards.
pub(crate) const SHARDS: &str = "shards";

/// The only method of a shard. It takes a [`ShardRequest`], and replies with a [`Response`].
pub(crate) const SHARD_METHOD: &str = "entity";

/// After this time, the shard has found the messages of a hint by itself.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks for a page of the keys of a kind.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeysQuery {
    pub(crate) after: Option<Name>,
    pub(crate) limit: usize,
}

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
}

pub(super) async fn attempt(
    route: &Route,
    request: ShardRequest,
    options: &CallOptions,
) -> Result<Response, CallError> {
    let mut message = Some(Message::Moved(&("", SHARD_METHOD), Box::new(request)));
    let response = route.transmit(&mut message, options).await.map_err(|error| *error)?;
    take_with(route.node(), response, decode_own).map_err(malformed)
}

/// Tells the owner of `shard` that these entities have new messages. A failure only delays them.
pub(crate) async fn hint(node: &Node, shard: &Shard, keys: Vec<Key>) {
    let options = CallOptions::new(node.runtime().now(), HINT_TIMEOUT);
    let options = CallOptions { is_admitted: true, delays_leave: false, ..options };
    attempt(&route(node, shard), ShardRequest::Hint(keys), &options).await.ok();
}

pub(super) fn route_of(node: &Node, kind: &str, key: &Key) -> Arc<Route> {
    let count = node.entity_store().shards();
    route(node, &Shard::new(kind, key.shard(count), count))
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
