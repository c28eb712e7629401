//! The methods that the feature `entities` adds to the kit.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::sync::Arc;

use ordu::internal::store::Key;
use ordu::internal::{Sandbox, entity_sandbox, stored_entities};
use ordu::{Entity, EntityConfig, Name, Node, NodeBuilder, ProcessId};

use crate::kit::client::Testbed;
use crate::kit::moment::Moment;
use crate::kit::release::{KindCode, MakeEnv};
use crate::kit::simulation::Simulation;
use crate::kit::store::RunStore;
use crate::shell::Storage;

impl Simulation {
    /// Adds a kind of entity, like [`NodeBuilder::entity`]. `env` creates the environment, at each
    /// start of a node.
    pub fn entity<E: Entity>(
        self,
        env: impl Fn(&Testbed) -> E::Env + Send + Sync + 'static,
    ) -> Self {
        self.entity_with::<E>(env, EntityConfig::new())
    }

    /// Like [`entity`](Self::entity), with other settings than the default ones.
    pub fn entity_with<E: Entity>(
        mut self,
        env: impl Fn(&Testbed) -> E::Env + Send + Sync + 'static,
        config: EntityConfig,
    ) -> Self {
        let release = self.release();
        release.kinds.insert(E::KIND, Arc::new(EntityKind::<E> { env: Box::new(env), config }));
        release.has_entities = true;
        self
    }

    /// Keeps the entities in another store than the one in memory, for example in the Raft store on
    /// simulated disks. `create` returns an empty [`Storage`] for each run.
    ///
    /// All expectations still apply. A [`Moment`] then shows the commits that
    /// the store has confirmed, so a commit whose answer was lost appears a little later.
    pub fn store<S: Storage>(mut self, create: impl Fn() -> S + Send + Sync + 'static) -> Self {
        self.program.make_store =
            Some(Arc::new(move |mirror| RunStore::mirrored(create(), mirror)));
        self
    }
}

impl Moment<'_> {
    /// Returns the committed state of each entity of the kind `P`, by key. Its maps and logs have
    /// all their entries in memory, so the futures of their reads are ready at once.
    pub fn entities<P: Entity>(&self) -> BTreeMap<String, P> {
        let entities = stored_entities(self.reader, &self.store.content());
        let entities = entities.unwrap_or_else(|error| panic!("cannot decode {error}"));
        let text = |key: Key| String::from_utf8_lossy(key.bytes()).into_owned();
        entities.into_iter().map(|(key, entity)| (text(key), entity)).collect()
    }

    /// Returns the sum of `value` over all [entities](Self::entities) of the kind `P`.
    pub fn sum<P: Entity, N: Sum>(&self, value: impl FnMut(&P) -> N) -> N {
        self.entities().values().map(value).sum()
    }
}

struct EntityKind<E: Entity> {
    env: MakeEnv<E::Env>,
    config: EntityConfig,
}

impl<E: Entity> KindCode for EntityKind<E> {
    fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder {
        builder.entity_with::<E>((self.env)(testbed), self.config)
    }

    fn sandbox(&self, place: (&Node, &ProcessId), name: Name, on: &Testbed) -> Box<dyn Sandbox> {
        entity_sandbox::<E>(place.0, name, (self.env)(on))
    }
}
