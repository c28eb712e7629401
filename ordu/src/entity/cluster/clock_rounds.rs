//! Asks peers for their time, on each node that runs entities or has called one.
//!
//! The responses feed the node's `ClusterClock`, from which entities take their wall time.

use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::Map;
use ordu_core::internal::services::CLOCK_NUMBER;
use ordu_core::{MemberStatus, NodeId, wire};
use tokio::select;

use crate::node::Node;

/// A slower response would say too little about the peer's clock to be useful.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn start_clock(node: &Node) {
    let own = node.clone();
    node.runtime().spawn(Box::pin(async move { own.until_stopped(run(&own)).await }));
}

async fn run(node: &Node) {
    let runtime = &**node.runtime();
    let clock = node.entity_store().clock();
    node.entity_store().wait_for_id().await;
    while node.lifecycle().ready_by(runtime.now() + TIMEOUT).await.is_none() {
        runtime.sleep_until(runtime.now() + Duration::from_millis(1)).await;
    }
    clock.start(runtime, node.id().clone(), node.reporter().symptoms().clock_tolerance());
    let mut was_wrong = false;
    loop {
        let change = clock.next_change();
        join_all(begin_round(node).into_iter().map(|peer| ask(node, peer))).await;

        let own = clock.wrong_clocks(runtime).into_iter().find(|(wrong, _)| wrong == node.id());
        if let Some((_, ahead_ms)) = own.as_ref().filter(|_| !was_wrong) {
            tracing::warn!(
                ahead_ms,
                "this node's wall clock is wrong; entities use the cluster's time instead"
            );
        }
        was_wrong = own.is_some();
        let next = clock.update(runtime, |machine, _| machine.poll_timeout());
        select! {
            biased;
            () = change => (),
            () = runtime.sleep_until(next.expect("the clock has started")) => (),
        }
    }
}

/// Waits until a shard may rely on the clock, for at most 4 s after the last new peer.
pub(crate) async fn wait_until_settled(node: &Node) {
    // If this unsettles the clock, its task asks the peers at once.
    begin_round(node);
    let clock = node.entity_store().clock();
    loop {
        let change = clock.next_change();
        if clock.is_settled() {
            return;
        }
        change.await;
    }
}

fn begin_round(node: &Node) -> Vec<NodeId> {
    // A node that creates a cluster is its only member, while the others still join.
    let linked = node.links().all().into_iter().map(|link| (link.node.clone(), false));
    let mut members = Map::from_iter(linked);
    for member in node.view().read().members.values() {
        members.insert(member.node.clone(), member.status != MemberStatus::Down);
    }
    let members = Vec::from_iter(members);
    let clock = node.entity_store().clock();
    let peers = clock.update(&**node.runtime(), |machine, now| machine.begin_round(now, members));
    peers.unwrap_or_default()
}

/// Returns `None` if the peer does not answer. The next round asks again.
async fn ask(node: &Node, peer: NodeId) -> Option<()> {
    let runtime = &**node.runtime();
    let asked = runtime.now();
    let mut call = node.links().get(&peer)?.call_node(CLOCK_NUMBER, &[], TIMEOUT).ok()??;
    let reply = node.scheduler().limit(asked + TIMEOUT, &mut call.result).await?.ok()?.ok()?;
    let answer = wire::decode(&reply).ok()?;
    let clock = node.entity_store().clock();
    clock.update(runtime, |machine, now| machine.handle_answer(now, peer, asked, answer))
}
