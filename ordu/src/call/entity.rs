//! The way from a handle to an entity, through its shard.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::messages::AnswerWhen;
use ordu_core::messages::routing::Resend;
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, CallError, CallFailure, Name, NameError, RequestError};
use serde::{Deserialize, Deserializer, Serialize};

use crate::call::options::CallOptions;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::message::Message;
use crate::encoding::{Data, EncodingError, decode_own};
use crate::instance::current::is_entity_waiting;
use crate::node::Node;
use crate::node::call_ids::CallId;
use crate::node::decoder::{decode_on, take_with};
use crate::node::operation::{Operation, TIMEOUT};
use crate::store::{Key, Shard};
use crate::telemetry::observer::Fact;

/// The supervisor of all shards.
pub(crate) const SHARDS: &str = "shards";

/// The only method of a shard. It takes a [`ShardRequest`], and replies with a [`Verdict`].
pub(crate) const SHARD_METHOD: &str = "entity";

#[derive(Serialize, Deserialize)]
pub(crate) struct ShardRequest {
    /// A shard of another store lacks what this node was told before, so it does not answer.
    pub(crate) store_id: Option<u64>,
    pub(crate) key: Name,
    pub(crate) id: CallId,
    pub(crate) action: Action,
    /// Whether a committed turn of an entity sends the request.
    pub(crate) is_output: bool,
    /// Whether the caller accepts [`Verdict::Stalled`]. It does once, so that a slow store answers.
    pub(crate) may_stall: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Action {
    /// An encoded message, and the id that its caller has given it.
    Call(Blob, Option<Name>),
    Delete,
    Exists,
    Inspect,
    /// Lists keys of all shards. The key of the request only selects the node that does it.
    List {
        after: Option<Name>,
        limit: usize,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Verdict {
    Reply(Blob),
    Failed(#[serde(deserialize_with = "buffered")] Box<CallError>),
    /// The store has this problem. The request may still take effect.
    Stalled(String),
    /// The entity may have forgotten each call below this number.
    BelowFloor(u64),
    /// The key belongs to another shard, because there are so many.
    Shards(u32),
    /// The request does not name the store of the shard, which has this id.
    Store(u64),
}

/// Serde reads an untagged enum from its own buffer. To read the many variants of the error
/// directly would take a third of the compile time of this crate.
fn buffered<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<CallError>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "an error that this release knows")]
    enum Buffered {
        Error(Box<CallError>),
    }
    Buffered::deserialize(deserializer).map(|Buffered::Error(error)| error)
}

impl From<CallError> for Verdict {
    fn from(error: CallError) -> Self {
        Self::Failed(Box::new(error))
    }
}

pub(crate) fn operation<T: Data>(
    node: &Node,
    kind: &str,
    key: Result<Name, NameError>,
    action: Action,
) -> Operation<Result<T, CallError>> {
    let node = node.clone();
    let kind = kind.to_owned();
    Operation::new((), TIMEOUT, |(), timeout| async move {
        let key = key.map_err(RequestError::from)?;
        decode_on(&node, &perform(&node, kind, key, action, timeout).await?).map_err(malformed)
    })
}

fn perform(
    node: &Node,
    kind: String,
    key: Name,
    action: Action,
    timeout: Duration,
) -> BoxFuture<Result<Blob, CallError>> {
    let (scheduler, node) = (node.scheduler(), node.clone());
    Box::pin(scheduler.on_machine(async move {
        let options =
            CallOptions { fails_fast: false, ..CallOptions::new(node.runtime().now(), timeout) };
        options.wait_for_earlier_turns(&node).await?;
        request(&node, &kind, &key, action, &options).await
    }))
}

/// Repeats `action` under one id until the entity has answered, or the deadline has passed.
pub(super) async fn request(
    node: &Node,
    kind: &str,
    name: &Name,
    action: Action,
    options: &CallOptions,
) -> Result<Blob, CallError> {
    let (runtime, store, key) = (node.runtime(), node.entity_store(), Key::new(name.as_bytes()));
    if !matches!(action, Action::List { .. }) && is_entity_waiting(kind, name, options.began) {
        return Err(CallError::EntityWouldDeadlock { kind: kind.to_owned(), key: name.clone() });
    }
    let open = node.open_calls().open();
    let is_admitted = open.is_some() || options.is_admitted;
    let attempt =
        CallOptions { until: Some(AnswerWhen::Handled), fails_fast: true, is_admitted, ..*options };
    node.lifecycle().ready_by(options.deadline).await.ok_or(RequestError::NotReady)?;
    let origin = node.identity().key().0;
    let number = |floor| node.call_ids().open(origin, key.hash(), runtime.wall(), floor);
    let (mut numbered, mut is_in_doubt, mut cause) = (number(0), false, None);
    let error = loop {
        let request = ShardRequest {
            store_id: store.id(),
            key: name.clone(),
            id: numbered.id,
            action: action.clone(),
            is_output: options.is_admitted,
            may_stall: cause.is_none(),
        };
        node.note(|| Fact::Request(Some((request.id.origin, request.id.number))));
        let mut message = Some(Message::Moved(&("", SHARD_METHOD), Box::new(request)));
        let verdict = match shard_route(node, kind, &key).transmit(&mut message, &attempt).await {
            Ok(verdict) => take_with(node, verdict, decode_own).map_err(malformed)?,
            Err(error) => Verdict::Failed(error),
        };
        let error = match verdict {
            Verdict::Reply(reply) => {
                node.note(|| Fact::Reply(reply.clone()));
                return Ok(reply);
            }
            Verdict::Failed(error) if options.fails_fast || !is_transient(&error) => break *error,
            Verdict::Failed(error) => *error,
            Verdict::Stalled(reason) => {
                cause.insert(CallError::StoreUnavailable { reason }).clone()
            }
            Verdict::BelowFloor(_) if is_in_doubt => {
                return Err(CallError::InDoubt { reason: "the entity has forgotten it".into() });
            }
            Verdict::BelowFloor(floor) => {
                numbered = number(floor);
                CallError::NotFound
            }
            Verdict::Shards(count) => {
                store.set_shards(count);
                CallError::NotFound
            }
            Verdict::Store(id) => {
                store.meet(id).map_err(|reason| CallError::StoreUnavailable { reason })?;
                CallError::NotFound
            }
        };
        is_in_doubt |= !error.is_safe_to_retry();
        let next = Resend::next_attempt(options.began, runtime.now());
        if options.deadline <= next {
            break error;
        }
        runtime.sleep_until(next).await;
    };
    Err(final_error(node, kind, error, cause, is_in_doubt))
}

/// `error` is that of the last attempt, and `cause` what the shard has said about its store.
fn final_error(
    node: &Node,
    kind: &str,
    error: CallError,
    cause: Option<CallError>,
    is_in_doubt: bool,
) -> CallError {
    let (store, now) = (node.entity_store(), node.runtime().now());
    if matches!(error, CallError::TimedOut { .. }) || cause.is_some() && is_transient(&error) {
        let own = store.gauges().store_trouble(now);
        own.map(|reason| CallError::StoreUnavailable { reason }).or(cause).unwrap_or(error)
    } else if is_in_doubt && error.is_safe_to_retry() {
        CallError::InDoubt { reason: format!("its repetition has failed: {error}") }
    } else if error == CallError::NotFound {
        let no_shard = CallError::NoShard { kind: kind.to_owned() };
        let trouble = store.delay(now).or_else(|| store.gauges().store_mismatch());
        trouble.map_or(no_shard, |reason| CallError::StoreUnavailable { reason })
    } else {
        error
    }
}

fn shard_route(node: &Node, kind: &str, key: &Key) -> Arc<Route> {
    let count = node.entity_store().shards();
    let name = Name::new(Shard::new(kind, key.shard(count), count).to_string());
    let scope = node.domains().supervisor(SHARDS);
    let to = name.map_or_else(To::invalid, |name| To::NamedChild(scope, name));
    Route::new(node.clone(), to, None)
}

/// Returns whether the next owner of the shard, or a less busy one, can answer.
fn is_transient(error: &CallError) -> bool {
    use CallFailure::{Ended, NoProcess, Overloaded};
    matches!(
        error,
        CallError::NotFound
            | CallError::Unreachable { .. }
            | CallError::Failed { failure: Ended | NoProcess | Overloaded, .. }
    )
}

fn malformed(error: EncodingError) -> CallError {
    CallError::MalformedReply { reason: format!("a reply of a shard: {error}") }
}
