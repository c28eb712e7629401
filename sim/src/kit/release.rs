//! The code that the nodes of one release run.

use std::collections::BTreeMap;
use std::sync::Arc;

use ordu::simulation::{Sandbox, entity_sandbox, process_sandbox};
use ordu::{Entity, EntityConfig, Name, Node, NodeBuilder, Process, ProcessId};

use crate::kit::client::Testbed;

#[derive(Clone, Default)]
pub(super) struct Release {
    kinds: BTreeMap<&'static str, Arc<dyn KindCode>>,
    settings: Vec<Arc<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>>,
    pub(super) has_entities: bool,
}

/// A kind without its type.
pub(super) trait KindCode: Send + Sync {
    fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder;

    fn sandbox(&self, place: (&Node, &ProcessId), name: Name, on: &Testbed) -> Box<dyn Sandbox>;
}

type MakeEnv<Env> = Box<dyn Fn(&Testbed) -> Env + Send + Sync>;

struct ProcessKind<P: Process> {
    env: MakeEnv<P::Env>,
}

impl<P: Process> KindCode for ProcessKind<P> {
    fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder {
        builder.kind::<P>((self.env)(testbed))
    }

    fn sandbox(&self, place: (&Node, &ProcessId), name: Name, on: &Testbed) -> Box<dyn Sandbox> {
        process_sandbox::<P>(place.0, place.1, name, (self.env)(on))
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

impl Release {
    pub(super) fn add_process<P: Process>(&mut self, env: MakeEnv<P::Env>) {
        self.kinds.insert(P::KIND, Arc::new(ProcessKind::<P> { env }));
    }

    pub(super) fn add_entity<E: Entity>(&mut self, env: MakeEnv<E::Env>, config: EntityConfig) {
        self.kinds.insert(E::KIND, Arc::new(EntityKind::<E> { env, config }));
        self.has_entities = true;
    }

    pub(super) fn add_setting(
        &mut self,
        setting: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) {
        self.settings.push(Arc::new(setting));
    }

    pub(super) fn kind(&self, kind: &str) -> Option<&dyn KindCode> {
        self.kinds.get(kind).map(Arc::as_ref)
    }

    pub(super) fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder {
        let builder = self.settings.iter().fold(builder, |builder, setting| setting(builder));
        self.kinds.values().fold(builder, |builder, kind| kind.install(builder, testbed))
    }
}
