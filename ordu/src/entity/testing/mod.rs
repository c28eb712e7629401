//! Runs entities without a cluster, for unit tests and simulations.

pub(crate) mod rows;
pub(crate) mod sandbox;
pub(crate) mod time;
pub(crate) mod turn;

use crate::builder::test::node;
use crate::entity::api::Entity;
use crate::entity::store::MemoryStore;

/// Returns the entity `test`, on a node with a [`MemoryStore`]. Panics like
/// [`start`](crate::test::child).
pub async fn entity<E: Entity>(env: E::Env) -> E::Handle {
    let node = node().store(MemoryStore::new()).shards(1).entity::<E>(env).start().await;
    node.expect("the node of the test starts").entity::<E>("test")
}
