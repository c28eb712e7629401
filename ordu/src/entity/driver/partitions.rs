//! Connects the shard machine with a store on several servers.

use std::sync::Arc;

use futures_util::future::join;
use ordu_shards::{Input, StoreWatch};

use crate::engine::mail::Mail;
use crate::entity::driver::ShardDriver;

/// Runs the store's deliveries between partitions, and follows the moves of its partitions. Returns
/// at once for any other store.
pub(in crate::entity) async fn run(driver: &Arc<ShardDriver>) {
    let Some(store) = driver.store.partitioned() else { return };
    let runtime = driver.node.runtime();
    let shards = driver.node.entity_store().shards();
    let follow_servers = async {
        let mut known = Vec::new();
        loop {
            let servers = store.servers();
            driver.handle(Input::Servers(servers.clone()));
            if servers != known {
                known.clone_from(&servers);
                // A batch of commits costs one flush on each server that it touches, so the shards
                // of a node should share their servers.
                driver.node.engine().send(Mail::Input(ordu_core::Input::Affinities(servers))).await;
            }
            runtime.sleep_until(runtime.now() + StoreWatch::PERIOD).await;
        }
    };
    let arrived = |rows| driver.handle_request(Input::Delivered { rows, shards });
    join(follow_servers, store.deliver(&arrived)).await;
}
