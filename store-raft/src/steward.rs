//! The upkeep of a replica: it shortens the log, and as the leader it changes the voters.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::{BasicNode, ChangeMembers};
use ordu::NodeId;
use ordu::config::Runtime;

use crate::log::SEGMENT_BYTES;
use crate::protocol::{Answer, Command, Holding, Presence, Request};
use crate::replica::Replica;
use crate::roster::{Change, Roster};
use crate::runtime::{sleep, within};
use crate::wire::Wire;

const PERIOD: Duration = Duration::from_millis(100);
const ENROLL_TIMEOUT: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// So many segments stay for a replica that restarts, and so many for one that catches up.
const SEGMENTS_MIN: usize = 16;
const SEGMENTS_MAX: usize = 1_024;

/// Runs in the scope of the replica. `ends` are those of the segments that earlier runs have left.
pub(crate) async fn shorten_log(replica: &Replica, mut ends: VecDeque<u64>, runtime: &dyn Runtime) {
    let (trigger, mut bytes) = (replica.engine().trigger(), 0);
    loop {
        sleep(runtime, PERIOD).await;
        let (applied, snapshot, purged) =
            replica.with_metrics(|of| (of.last_applied, of.snapshot, of.purged));
        let Some(applied) = applied else { continue };
        // New replicas must begin with a snapshot, because no entry has the records of a backup.
        if purged.is_none() {
            drop(trigger.snapshot().await);
            drop(trigger.purge_log(snapshot.map_or(0, |last| last.index)).await);
        }
        if bytes + SEGMENT_BYTES <= replica.machine().applied_bytes() {
            bytes = replica.machine().applied_bytes();
            ends.push_back(applied.index);
            drop(trigger.snapshot().await);
        }
        let is_needed = |end| replica.roster().is_some_and(|roster| roster.needs(end));
        if let Some(&end) = ends.front()
            && (SEGMENTS_MAX < ends.len() || SEGMENTS_MIN < ends.len() && !is_needed(end))
        {
            ends.pop_front();
            drop(trigger.purge_log(end).await);
        }
    }
}

/// Runs in the scope of the replica.
pub(crate) async fn tend_voters(replica: &Replica, wire: &Wire, runtime: &dyn Runtime) {
    let mut recent = u64::MAX;
    loop {
        sleep(runtime, PERIOD).await;
        let has_snapshot = replica.with_metrics(|metrics| metrics.purged.is_some());
        let Some(roster) = replica.roster().filter(|_| has_snapshot) else {
            recent = u64::MAX;
            continue;
        };
        let change = roster.next_change(std::mem::replace(&mut recent, roster.committed()));
        let tend = async {
            if let Some(change) = change {
                make(replica, change).await;
            }
            join_all(roster.absent().map(|node| enroll(replica, wire, &roster, node))).await;
        };
        within(runtime, CHANGE_TIMEOUT, tend).await;
    }
}

async fn make(replica: &Replica, change: Change) {
    let (engine, text) = (replica.engine(), format!("{change:?}"));
    let result = match change {
        Change::Voters(ids) => engine.change_membership(ids, false).await,
        Change::Forget(ids) => {
            engine.change_membership(ChangeMembers::RemoveNodes(ids), false).await
        }
        Change::Form(names) => engine.client_write(Command::Form(names)).await,
    };
    match result {
        Ok(_) => tracing::info!(change = text, "the replicas of the store have changed"),
        Err(error) => tracing::debug!(change = text, %error, "the replicas cannot change yet"),
    }
}

/// Lets the disk of `node` catch up, if it is a new one.
async fn enroll(replica: &Replica, wire: &Wire, roster: &Roster, node: &NodeId) {
    let lineage = replica.identity().lineage;
    let answer = wire.call(node, &Request::Enroll(lineage), ENROLL_TIMEOUT).await;
    if let Answer::Presence(Presence { holding: Holding::Replica(found), .. }) = answer
        && found.lineage == lineage
        && !roster.knows(found.replica)
    {
        drop(replica.engine().add_learner(found.replica, BasicNode::new(node), false).await);
    }
}
