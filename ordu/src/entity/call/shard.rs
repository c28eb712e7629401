//! One request to a shard. It goes straight to the machine of the owner, and passes no mailbox.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::encode_onto;
use ordu_core::messages::{AnswerWhen, Payload};
use ordu_core::{CallError, CallFailure, Name, ProcessId, RequestError, Scope, Time, wire};
use ordu_shards::{Control, EntityError, Next, Response, Retries};

use crate::call::options::CallOptions;
use crate::call::recipient::To;
use crate::call::remote::Remote;
use crate::encoding::buffers;
use crate::encoding::message::check_length;
use crate::engine::view::is_blocked;
use crate::entity::node_state::shard_table::{LocalShard, ShardEntry};
use crate::entity::protocol::{ShardCaller, ShardReply, ShardRequest};
use crate::entity::store::{CommitId, Key, Shard};
use crate::instance::current::{Waiting, path_to};
use crate::node::Node;
use crate::node::shard_kind::SHARDS;

/// A hint is useless after this time, because the shard's own polling will have found the messages.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a call that waits looks whether its owner is blocked.
const OWNER_CHECK_PERIOD: Duration = Duration::from_millis(250);

enum Owner {
    Local(Arc<dyn LocalShard>),
    Remote(ProcessId),
}

/// Sends `request` once, at the time `now`. The caller must have counted the call as open.
pub(super) async fn exchange(
    node: &Node,
    entry: &ShardEntry,
    request: ShardRequest,
    now: Time,
    options: &CallOptions,
) -> Result<ShardReply, CallError> {
    node.lifecycle().ready_by(options.deadline).await.ok_or(RequestError::NotReady)?;
    let reply = match find_owner(node, entry) {
        Ok(Owner::Local(shard)) => {
            if node.always_encodes() {
                let mut bytes = buffers::take();
                encode_onto(&request, &mut bytes);
                check_length(&bytes)?;
                buffers::recycle(bytes);
            }
            let process = shard.instance().id();
            let waiting = Waiting::new(path_to(process, now)?, options.deadline, options.trace);
            let (caller, reply) = ShardCaller::local();
            shard.receive(now, request, waiting, caller);
            let reply = node.scheduler().limit(options.deadline, reply).await;
            let reply = reply.ok_or(CallError::TimedOut { timeout: options.timeout })?;
            reply.map_err(|_| CallFailure::Ended.at(process.clone()))?
        }
        // A leaving node admits new calls only to its own shards.
        _ if !options.is_admitted => return Err(RequestError::NotReady.into()),
        Ok(Owner::Remote(process)) => {
            let message = wire::encode(&request);
            check_length(&message)?;
            // The box keeps the future of a local call small.
            let reply = Box::pin(call_owner(node, entry, process, &message, options)).await?;
            wire::decode(&reply).map_err(malformed)?
        }
        Err(error) => return Err(error),
    };
    if reply.seen != CommitId::default() {
        node.entity_store().shard_table().raise_seen(entry, reply.seen);
    }
    Ok(reply)
}

/// Waits for the reply of a remote `owner`, unless that has lost the shard while its runtime is
/// blocked. Its session stays open, so nothing else would end the call in time for a retry.
async fn call_owner(
    node: &Node,
    entry: &ShardEntry,
    owner: ProcessId,
    message: &[u8],
    options: &CallOptions,
) -> Result<Payload, CallError> {
    let remote = Remote::new(node, owner.clone())?;
    let mut call = pin!(remote.call(node, message, AnswerWhen::Handled, options));
    // The scheduler of a stopped node doesn't wait.
    while node.is_ready() {
        let check_at = node.runtime().now() + OWNER_CHECK_PERIOD;
        if let Some(reply) = node.scheduler().limit(check_at, &mut call).await {
            return reply;
        }
        let is_blocked = node.view().read().members.get(owner.node()).is_some_and(is_blocked);
        if is_blocked && process_of(node, entry).as_ref() != Some(&owner) {
            return Err(CallFailure::Ended.at(owner));
        }
    }
    call.await
}

/// Returns the process that runs the shard, as far as this node knows.
fn process_of(node: &Node, entry: &ShardEntry) -> Option<ProcessId> {
    let child = entry.child().get_or_init(|| {
        let name = Name::new(entry.shard().to_string()).ok()?;
        To::NamedChild(Scope::named(SHARDS), name).child()
    });
    node.view().process((*child)?)
}

fn find_owner(node: &Node, entry: &ShardEntry) -> Result<Owner, CallError> {
    if let Some(shard) = entry.local().filter(|shard| !shard.instance().is_stopping()) {
        return Ok(Owner::Local(shard));
    }
    let process = process_of(node, entry).ok_or(CallError::NotFound)?;
    if !node.identity().is_local(&process)? {
        return Ok(Owner::Remote(process));
    }
    let shard = node.entity_store().shard_table().local(process.number);
    shard.map(Owner::Local).ok_or(CallError::NotFound)
}

/// Like [`exchange`], for a request that is a call of its own.
pub(super) async fn attempt(
    node: &Node,
    shard: &Shard,
    request: ShardRequest,
    options: &CallOptions,
) -> Result<Response, CallError> {
    let open = node.open_calls().open();
    let options = CallOptions { is_admitted: open.is_some() || options.is_admitted, ..*options };
    let _open = open.filter(|_| options.delays_leave);
    let entry = node.entity_store().shard_table().find(shard.kind(), shard.number(), shard.count());
    Ok(exchange(node, &entry, request, node.runtime().now(), &options).await?.response)
}

/// Tells the owner of `shard` that these entities have new messages. A failure only delays them.
pub(crate) async fn hint(node: &Node, shard: &Shard, keys: Vec<Key>) {
    notify(node, shard, ShardRequest::Hint(keys)).await;
}

/// Tells the owner of `shard` the highest commit that this node has seen. Returns whether that has
/// arrived.
pub(crate) async fn tell_seen(node: &Node, shard: &Shard, store_id: u64) -> bool {
    let commit = node.entity_store().shard_table().seen(shard);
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
            Next::Retry { at, .. } => runtime.sleep_until(at).await,
        }
    }
}

pub(super) fn of(node: &Node, kind: &str, key: &Key) -> Arc<ShardEntry> {
    let count = node.entity_store().shards();
    node.entity_store().shard_table().find(kind, key.shard(count), count)
}

pub(super) fn malformed(error: impl Display) -> CallError {
    CallError::MalformedReply { reason: format!("a reply of a shard: {error}") }
}
