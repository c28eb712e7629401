//! Runs entities without a cluster, for unit tests and simulations.

pub(crate) mod rows;
pub(crate) mod sandbox;
pub(crate) mod time;
pub(crate) mod turn;

use std::time::Duration;

use crate::builder::test::node;
use crate::entity::api::Entity;
use crate::entity::api::config::EntityConfig;
use crate::entity::store::MemoryStore;

/// Returns the entity `test`, on a node with a [`MemoryStore`]. Panics like
/// [`child`](crate::test::child).
///
/// **The entity sleeps after each call**, so the next one loads it from the store, and runs its
/// hooks. That way your first test shows if a field doesn't survive, for example because it has
/// `#[serde(skip_serializing)]`. To keep the entity awake, use [`entity_with`].
///
/// # Cancel safety
///
/// If the future is dropped, the node may keep running until the tokio runtime ends.
pub async fn entity<E: Entity>(env: E::Env) -> E::Handle {
    entity_with::<E>(env, EntityConfig::new().sleep_after(Duration::ZERO)).await
}

/// Like [`entity`], with the given settings. With `EntityConfig::new()`, the entity stays awake for
/// a minute, as in production.
///
/// # Cancel safety
///
/// If the future is dropped, the node may keep running until the tokio runtime ends.
pub async fn entity_with<E: Entity>(env: E::Env, config: EntityConfig) -> E::Handle {
    let builder = node().store(MemoryStore::new()).shards(1).entity_with::<E>(env, config);
    builder.start().await.expect("the node of the test starts").entity::<E>("test")
}
