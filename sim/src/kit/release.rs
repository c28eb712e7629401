//! The code that the nodes of one release run.

use std::collections::BTreeMap;
use std::sync::Arc;

use ordu::simulation::{Sandbox, sandbox};
use ordu::{Name, Node, NodeBuilder, Process, ProcessId};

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

struct TypedKind<P: Process, E> {
    install: fn(NodeBuilder, P::Env) -> NodeBuilder,
    env: E,
}

impl<P: Process, E: Fn(&Testbed) -> P::Env + Send + Sync> KindCode for TypedKind<P, E> {
    fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder {
        (self.install)(builder, (self.env)(testbed))
    }

    fn sandbox(&self, place: (&Node, &ProcessId), name: Name, on: &Testbed) -> Box<dyn Sandbox> {
        sandbox::<P>(place.0, place.1, name, (self.env)(on))
    }
}

impl Release {
    /// `install` is the method of the builder that adds `P`, as a child or as an entity.
    pub(super) fn add_kind<P: Process>(
        &mut self,
        install: fn(NodeBuilder, P::Env) -> NodeBuilder,
        env: impl Fn(&Testbed) -> P::Env + Send + Sync + 'static,
    ) {
        self.kinds.insert(P::KIND, Arc::new(TypedKind::<P, _> { install, env }));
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
