//! The way from a handle to an entity, through its shard. [`Retries`] makes the decisions.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::entity::{Action, CallId, Correction, Next, Request, Response, Retries};
use ordu_core::messages::AnswerWhen;
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, CallError, Name, NameError, RequestError};
use serde::{Deserialize, Serialize};

use crate::call::options::CallOptions;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::message::Message;
use crate::encoding::{Data, EncodingError, decode_own, encode};
use crate::instance::current::is_entity_waiting;
use crate::node::Node;
use crate::node::call_ids::OpenId;
use crate::node::decoder::{decode_on, take_with};
use crate::node::operation::{Operation, TIMEOUT};
use crate::store::{Key, Shard};
use crate::telemetry::observer::Fact;

/// The supervisor of all shards.
pub(crate) const SHARDS: &str = "shards";

/// The only method of a shard. It takes a [`ShardRequest`], and replies with a [`Response`].
pub(crate) const SHARD_METHOD: &str = "entity";

/// What a caller wants from a shard.
#[derive(Clone)]
pub(crate) enum Query {
    Entity(Action),
    /// The message of the follower of a log.
    Feed(Blob),
    /// The key of the call only selects the node that reads the page.
    Keys(KeysQuery),
}

/// Asks for a page of the keys of a kind.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeysQuery {
    pub(crate) after: Option<Name>,
    pub(crate) limit: usize,
}

/// One attempt at a [`Query`].
#[derive(Serialize, Deserialize)]
pub(crate) enum ShardRequest {
    Entity(Request),
    Keys { store_id: Option<u64>, query: KeysQuery },
}

impl Query {
    fn into_request(self, node: &Node, key: &Name, id: CallId, is_from_turn: bool) -> ShardRequest {
        let store_id = node.entity_store().id();
        let action = match self {
            Self::Entity(action) => action,
            Self::Feed(message) => Action::Call { message, idempotency_key: None },
            Self::Keys(query) => return ShardRequest::Keys { store_id, query },
        };
        ShardRequest::Entity(Request { store_id, key: key.clone(), id, action, is_from_turn })
    }
}

pub(crate) fn operation<T: Data>(
    node: &Node,
    kind: &str,
    key: Result<Name, NameError>,
    query: Query,
) -> Operation<Result<T, CallError>> {
    let node = node.clone();
    let kind = kind.to_owned();
    Operation::new((), TIMEOUT, |(), timeout| async move {
        let key = key.map_err(RequestError::from)?;
        decode_on(&node, &perform(&node, kind, key, query, timeout).await?).map_err(malformed)
    })
}

fn perform(
    node: &Node,
    kind: String,
    key: Name,
    query: Query,
    timeout: Duration,
) -> BoxFuture<Result<Blob, CallError>> {
    let scheduler = node.scheduler();
    let node = node.clone();
    Box::pin(scheduler.on_machine(async move {
        let options = CallOptions::new(node.runtime().now(), timeout);
        options.wait_for_earlier_turns(&node).await?;
        request(&node, kind.into(), &key, query, &options).await
    }))
}

/// Repeats `query` under one id until the entity has answered, or the deadline has passed.
pub(super) async fn request(
    node: &Node,
    kind: Cow<'static, str>,
    name: &Name,
    query: Query,
    options: &CallOptions,
) -> Result<Blob, CallError> {
    if !matches!(query, Query::Keys(_)) && is_entity_waiting(&kind, name, options.began) {
        return Err(CallError::EntityWouldDeadlock { kind: kind.into_owned(), key: name.clone() });
    }
    let open = node.open_calls().open();
    let is_admitted = open.is_some() || options.is_admitted;
    let _open = open.filter(|_| options.delays_leave);
    let once =
        CallOptions { until: Some(AnswerWhen::Handled), fails_fast: true, is_admitted, ..*options };
    node.lifecycle().ready_by(options.deadline).await.ok_or(RequestError::NotReady)?;

    let runtime = node.runtime();
    let store = node.entity_store();
    let key = Key::new(name.as_bytes());
    let origin = node.identity().key().0;
    let open_id = |min| OpenId::new(node.call_ids(), origin, &key, runtime.wall(), min);
    let mut call = (!matches!(query, Query::Feed(_))).then(|| open_id(0));
    let id_of = |call: &Option<OpenId<'_>>| call.as_ref().map_or(CallId::FOLLOWER, OpenId::id);
    let seed = origin ^ id_of(&call).number ^ options.began.as_micros();
    let mut retries =
        Retries::new(kind.clone(), name.clone(), options.began, options.deadline, seed);
    if options.is_admitted {
        retries = retries.insistent();
    }
    loop {
        node.note(|| Fact::Request(Some((origin, id_of(&call).number))));
        let request = query.clone().into_request(node, name, id_of(&call), options.is_admitted);
        let response = attempt(&shard_route(node, &kind, &key), request, &once).await;
        match retries.handle(runtime.now(), response) {
            Next::Reply(reply) => {
                node.note(|| Fact::Reply(reply.clone()));
                return Ok(reply);
            }
            Next::Exists(exists) => return encode(&exists).map(Blob::from).map_err(malformed),
            Next::Fail(error) => return Err(explain(node, error)),
            Next::Repeat { at, correction } => {
                match correction {
                    Some(Correction::Renumber(min)) => call = Some(open_id(min)),
                    Some(Correction::Shards(count)) => store.set_shards(count),
                    Some(Correction::Store(id)) => {
                        store.meet(id).map_err(|reason| CallError::StoreUnavailable { reason })?;
                    }
                    None => (),
                }
                runtime.sleep_until(at).await;
            }
        }
    }
}

async fn attempt(
    route: &Route,
    request: ShardRequest,
    options: &CallOptions,
) -> Result<Response, CallError> {
    let mut message = Some(Message::Moved(&("", SHARD_METHOD), Box::new(request)));
    let response = route.transmit(&mut message, options).await.map_err(|error| *error)?;
    take_with(route.node(), response, decode_own).map_err(malformed)
}

/// Names the store as the cause of a vague error, if this node has trouble with it too.
fn explain(node: &Node, error: CallError) -> CallError {
    let store = node.entity_store();
    let now = node.runtime().now();
    let trouble = if matches!(error, CallError::TimedOut { .. }) {
        store.store_trouble(now)
    } else if matches!(error, CallError::NoShard { .. }) {
        store.delay(now).or_else(|| store.gauges().store_mismatch())
    } else {
        None
    };
    trouble.map_or(error, |reason| CallError::StoreUnavailable { reason })
}

fn shard_route(node: &Node, kind: &str, key: &Key) -> Arc<Route> {
    let count = node.entity_store().shards();
    let name = Name::new(Shard::new(kind, key.shard(count), count).to_string());
    let scope = node.domains().supervisor(SHARDS);
    let to = name.map_or_else(To::invalid, |name| To::NamedChild(scope, name));
    Route::new(node.clone(), to, None)
}

fn malformed(error: EncodingError) -> CallError {
    CallError::MalformedReply { reason: format!("a reply of a shard: {error}") }
}
