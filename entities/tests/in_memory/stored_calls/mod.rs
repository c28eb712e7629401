//! Messages between entities, jobs and schedules.

mod deletions;
mod jobs;
mod life_cycle;
mod messages;
mod operators;
mod order;
mod refusals;
mod restores;
mod retries;
mod rollbacks;
mod schedules;
mod steps;

use std::time::Duration;

use ordu::Node;
use ordu::store::Fault;

use crate::harness::Rig;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

const USUAL_DELAY: Fault = Fault::Delay(Duration::from_millis(2));

/// Returns a rig with four shards, whose store takes 4 ms for each operation.
fn usual_rig() -> Rig {
    let rig = Rig::with_shards(4);
    rig.set_fault(USUAL_DELAY);
    rig
}

/// Returns the node that runs the entity `key` of `kind` first.
async fn owner_first(mut nodes: [Node; 2], kind: &str, key: &str) -> [Node; 2] {
    let owner = nodes[0].admin().entities(kind).locate(key).await.unwrap().node;
    nodes.sort_by_key(|node| *node.id() != owner);
    nodes
}
