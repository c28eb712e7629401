//! Tells the owners of shards which commits this node has seen, and that a loss is accepted.

use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::entity::{Next, Retries};
use ordu_core::{CallError, Map, Name, ProcessId, RequestError};

use crate::call::options::CallOptions;
use crate::call::shard::{self, SHARDS, ShardRequest};
use crate::entity::placement::all_shards;
use crate::node::Node;
use crate::process::supervisor::Supervisor;
use crate::store::Shard;

/// How often a node looks for new owners, and how long it waits for their answers.
const PERIOD: Duration = Duration::from_secs(1);

/// Starts the task that tells each new owner of a shard the highest commit that this node has seen.
/// A call does that too, but timers and other nodes would use the shard until then.
pub(crate) fn start_witness(node: &Node) {
    let own = node.clone();
    node.runtime().spawn(Box::pin(async move { own.until_stopped(tell_new_owners(&own)).await }));
}

async fn tell_new_owners(node: &Node) {
    let runtime = node.runtime();
    let mut told = Map::<Shard, ProcessId>::new();
    // The version of the view whose owners have all been told.
    let mut settled = None;
    let store_id = node.entity_store().wait_for_id().await;
    loop {
        runtime.sleep_until(runtime.now() + PERIOD).await;
        let version = node.view().changes();
        if settled.replace(version) == Some(version) {
            continue;
        }
        let supervisor = Supervisor::new(node, SHARDS);
        let new_owner = |shard: Shard| {
            let owner = supervisor.lookup(shard.to_string())?.process?;
            (told.get(&shard) != Some(&owner)).then_some((shard, owner))
        };
        let shards = node.entity_store().seen_commits().shards();
        let owners = Vec::from_iter(shards.into_iter().filter_map(new_owner));
        let results = join_all(owners.iter().map(|(shard, _)| tell(node, shard, store_id))).await;
        for ((shard, owner), has_arrived) in owners.into_iter().zip(results) {
            if has_arrived {
                told.insert(shard, owner);
            } else {
                settled = None;
            }
        }
    }
}

async fn tell(node: &Node, shard: &Shard, store_id: u64) -> bool {
    let options = CallOptions::new(node.runtime().now(), PERIOD);
    let options = CallOptions { is_admitted: true, delays_leave: false, ..options };
    let commit = node.entity_store().seen_commits().get(shard);
    shard::attempt(node, shard, ShardRequest::Seen { store_id, commit }, &options).await.is_ok()
}

/// Lets all halted shards of the cluster serve again, and returns their names.
pub(crate) async fn accept(node: &Node, timeout: Duration) -> Result<Vec<String>, CallError> {
    let options = CallOptions::new(node.runtime().now(), timeout);
    node.lifecycle().ready_by(options.deadline).await.ok_or(RequestError::NotReady)?;
    let shards = all_shards(node);
    let results = join_all(shards.iter().map(|shard| accept_in(node, shard, &options))).await;
    let mut halted = Vec::new();
    for (shard, was_halted) in shards.iter().zip(results) {
        if was_halted? {
            halted.push(shard.to_string());
        }
    }
    Ok(halted)
}

async fn accept_in(node: &Node, shard: &Shard, options: &CallOptions) -> Result<bool, CallError> {
    let runtime = node.runtime();
    let name = Name::new(shard.to_string()).map_err(RequestError::from)?;
    let kind = shard.kind().to_owned().into();
    let mut retries = Retries::new(kind, name, options.began, options.deadline, 0);
    let once = CallOptions { fails_fast: true, ..*options };
    loop {
        let response = shard::attempt(node, shard, ShardRequest::AcceptLoss, &once).await;
        match retries.handle(runtime.now(), response) {
            Next::Exists(was_halted) => return Ok(was_halted),
            Next::Reply(_) => {
                return Err(CallError::MalformedReply { reason: "a reply of a shard".into() });
            }
            Next::Fail(error) => return Err(error),
            Next::Repeat { at, .. } => runtime.sleep_until(at).await,
        }
    }
}
