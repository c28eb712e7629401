//! Connects the shard machine with a store on several servers.

use std::sync::Arc;

use futures_util::future::join;
use ordu_shards::{Input, StoreWatch};

use crate::entity::driver::ShardDriver;

/// Runs the relay of the store, and follows the moves of its partitions. Returns at once for any
/// other store.
pub(in crate::entity) async fn run(driver: &Arc<ShardDriver>) {
    let Some(store) = driver.store.partitioned() else { return };
    let runtime = driver.node.runtime();
    let shards = driver.node.entity_store().shards();
    let follow_servers = async {
        loop {
            driver.handle(Input::Servers(store.servers()));
            runtime.sleep_until(runtime.now() + StoreWatch::PERIOD).await;
        }
    };
    let arrived = |rows| driver.handle_request(Input::Delivered { rows, shards });
    join(follow_servers, store.relay(&arrived)).await;
}
