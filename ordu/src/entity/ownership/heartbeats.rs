//! Drives the node's [`StoreWatch`], and passes its decisions on to the local shards and the other
//! members.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::placement::Fitness;
use ordu_core::{Input, Time};
use ordu_shards::{StoreProbe, StoreWatch, UnavailableReason};
use tokio::select;

use crate::engine::mail::Mail;
use crate::entity::cluster::placement::{has_fit_heir, members_up, runs_shards};
use crate::entity::driver::ShardDriver;
use crate::entity::node_state::LocalShards;
use crate::entity::store::HeartbeatUpdate;
use crate::entity::store_calls;
use crate::node::Node;
use crate::node::shard_kind::ShardKind;

/// Runs until the node leaves.
pub(crate) async fn run(node: &Node, driver: &Arc<ShardDriver>) {
    let runtime = node.runtime();
    let store = node.entity_store();
    let service_status = store.service_status();
    node.lifecycle().joined().await;
    while !service_status.has_left() {
        let overdue = driver.overdue_operations(runtime.now());
        service_status.with_watch(|watch| {
            for (server, count) in overdue {
                watch.set_overdue(server, count);
            }
            watch.tick(runtime.now());
        });
        let has_store = store.id().is_some();
        if has_store {
            begin_probe(node, driver);
        }
        announce_fitness(node);
        if must_hurry(node) {
            Arc::clone(driver).shorten_releases(Duration::ZERO);
        }
        select! {
            biased;
            _ = store.wait_for_id(), if !has_store => (),
            () = runtime.sleep_until(runtime.now() + StoreWatch::PERIOD) => (),
        }
    }
}

/// Tells the cluster for which kinds this node is not fit, if that has changed.
pub(crate) fn announce_fitness(node: &Node) {
    let store = node.entity_store();
    let service_status = store.service_status();
    // The lock keeps the announcements of several threads in order.
    let mut announced = service_status.announced();
    let own = node.view().read().members.get(node.id()).map(|own| own.kinds.clone());
    let mut fitness = Vec::new();
    for kind in own.unwrap_or_default() {
        let Some(shards) = ShardKind::decode(&kind) else { continue };
        let turn_timeout = || store.local_shards()?.turn_timeout(shards.entity_kind());
        let own = match node.lifecycle().blocked_for() {
            Some(blocked) if turn_timeout().is_none_or(|limit| limit <= blocked) => Fitness::Hung,
            Some(_) => Fitness::Blocked,
            None => service_status.fitness(shards.entity_kind()),
        };
        fitness.extend((own != Fitness::Fit).then_some((kind, own)));
    }
    // Nodes that recover together would each still see the others as doubtful, so each would start
    // all shards that wait for their first owner.
    let is_early = fitness.is_empty() && !store.has_created_shards();
    if fitness != *announced && !is_early {
        announced.clone_from(&fitness);
        node.engine().post(Mail::Input(Input::Fitness(fitness.clone())));
        drop(announced);
        tracing::info!(?fitness, "this node's ability to run shards has changed");
    }
}

/// Returns whether a moving shard should not wait for its turns, which cannot commit here. If the
/// node stays and no other one is better off, they can wait for the store instead.
pub(crate) fn must_hurry(node: &Node) -> bool {
    let store = node.entity_store();
    let cannot_commit = matches!(
        store.service_status().unavailable_reason(),
        Some(UnavailableReason::OutOfReach | UnavailableReason::FailsAlone)
    );
    cannot_commit && (store.gauges().leave_grace().is_some() || has_fit_heir(node))
}

fn begin_probe(node: &Node, driver: &Arc<ShardDriver>) {
    let own = node.identity().key().0;
    let up = members_up(node);
    let service_status = node.entity_store().service_status();
    let is_able = runs_shards(node) && !service_status.has_unreadable_kind();
    let probe = service_status.with_watch(|watch| watch.poll_probe(own, &up, is_able));
    if let Some(probe) = probe {
        node.runtime().spawn(Box::pin(send(node.clone(), Arc::clone(driver), probe)));
    }
}

async fn send(node: Node, driver: Arc<ShardDriver>, probe: StoreProbe) {
    let store = node.entity_store();
    let began = node.runtime().now();
    let deadline = began + probe.timeout();
    let heartbeat = ShardDriver::store(&driver).heartbeat(probe.heartbeat());
    let records = store_calls::limited(&node, deadline, heartbeat).await;
    if records.is_ok() {
        let latency = node.runtime().now().since(began);
        store.service_status().with_watch(|watch| watch.handle_success(latency));
        driver.follow_store_capacity();
    }
    store.gauges().set_check_failure(records.as_ref().err().map(ToString::to_string));
    store.service_status().with_watch(|watch| watch.handle_probe(probe, records.ok()));
    if !store.service_status().may_own() {
        driver.release_all();
    }
}

/// Removes the heartbeat record of a leaving node, so that the next start need not wait until it is
/// stale.
pub(crate) async fn end(node: &Node, deadline: Time) {
    node.entity_store().service_status().leave();
    let Some(store) = node.entity_store().store() else { return };
    let heartbeat = HeartbeatUpdate { record: None, removed: vec![node.identity().key().0] };
    let deadline = deadline.min(node.runtime().now() + StoreWatch::PERIOD);
    store_calls::limited(node, deadline, store.heartbeat(&heartbeat)).await.ok();
}
