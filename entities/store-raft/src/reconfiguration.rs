//! The leader enrolls new disks, and makes the changes that its [`ReplicaSet`] asks for.

use std::time::Duration;

use futures_util::future::join_all;
use openraft::{BasicNode, ChangeMembers};
use ordu::NodeId;
use ordu::config::Runtime;

use crate::protocol::{Command, DiskState, NodeReport, Request, Response};
use crate::replica::Replica;
use crate::replica_set::{MembershipChange, ReplicaSet};
use crate::runtime::{sleep, within};
use crate::wire::Wire;

const PERIOD: Duration = Duration::from_millis(100);
const ENROLL_TIMEOUT: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs in the scope of the replica.
pub(crate) async fn reconfigure(replica: &Replica, wire: &Wire, runtime: &dyn Runtime) {
    // The last committed entry in the previous round of this leader.
    let mut recent = None;
    loop {
        sleep(runtime, PERIOD).await;
        let has_snapshot = replica.with_metrics(|metrics| metrics.purged.is_some());
        let Some(replica_set) = replica.replica_set().filter(|_| has_snapshot) else {
            recent = None;
            continue;
        };
        let change = replica_set.next_change(recent);
        recent = Some(replica_set.committed());
        let round = async {
            if let Some(change) = change {
                make(replica, change).await;
            }
            join_all(replica_set.absent().map(|node| enroll(replica, wire, &replica_set, node)))
                .await;
        };
        within(runtime, CHANGE_TIMEOUT, round).await;
    }
}

async fn make(replica: &Replica, change: MembershipChange) {
    let engine = replica.engine();
    let text = format!("{change:?}");
    let result = match change {
        MembershipChange::Voters(ids) => engine.change_membership(ids, false).await,
        MembershipChange::Forget(ids) => {
            engine.change_membership(ChangeMembers::RemoveNodes(ids), false).await
        }
        MembershipChange::Form(names) => engine.client_write(Command::Form(names)).await,
    };
    match result {
        Ok(_) => tracing::info!(change = text, "the replicas of the store have changed"),
        Err(error) => tracing::debug!(
            change = text,
            error = error.to_string(),
            "the replicas cannot change yet"
        ),
    }
}

/// Invites `node` to the store, and adds its replica as a learner if it is a new one.
async fn enroll(replica: &Replica, wire: &Wire, replica_set: &ReplicaSet, node: &NodeId) {
    let group_id = replica.identity().group_id;
    let answer = wire.call(node, &Request::Enroll(group_id), ENROLL_TIMEOUT).await;
    if let Response::Presence(NodeReport { disk: DiskState::Replica(found), .. }) = answer
        && found.group_id == group_id
        && !replica_set.knows(found.replica)
    {
        drop(replica.engine().add_learner(found.replica, BasicNode::new(node), false).await);
    }
}
