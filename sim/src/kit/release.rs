//! The code that the nodes of one release run.

use std::collections::BTreeMap;
use std::sync::Arc;

use ordu::internal::{Sandbox, process_sandbox};
use ordu::{Child, Name, Node, NodeBuilder, ProcessId};

use crate::base::host::Host;
use crate::kit::client::Testbed;

#[derive(Clone, Default)]
pub(super) struct Release {
    pub(super) kinds: BTreeMap<&'static str, Arc<dyn KindCode>>,
    settings: Vec<Arc<Setting>>,
    pub(super) has_entities: bool,
}

type Setting = dyn Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync;

/// A type-erased kind of process or entity.
pub(super) trait KindCode: Send + Sync {
    fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder;

    fn sandbox(&self, place: (&Node, &ProcessId), name: Name, on: &Testbed) -> Box<dyn Sandbox>;
}

pub(super) type MakeEnv<Env> = Box<dyn Fn(&Testbed) -> Env + Send + Sync>;

struct ProcessKind<P: Child> {
    env: MakeEnv<P::Env>,
}

impl<P: Child> KindCode for ProcessKind<P> {
    fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder {
        builder.child::<P>((self.env)(testbed))
    }

    fn sandbox(&self, place: (&Node, &ProcessId), name: Name, on: &Testbed) -> Box<dyn Sandbox> {
        process_sandbox::<P>(place.0, place.1, name, (self.env)(on))
    }
}

impl Release {
    pub(super) fn add_process<P: Child>(&mut self, env: MakeEnv<P::Env>) {
        self.kinds.insert(P::KIND, Arc::new(ProcessKind::<P> { env }));
    }

    pub(super) fn add_setting(
        &mut self,
        setting: impl Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) {
        self.settings.push(Arc::new(setting));
    }

    pub(super) fn kind(&self, kind: &str) -> Option<&dyn KindCode> {
        self.kinds.get(kind).map(Arc::as_ref)
    }

    pub(super) fn install(&self, builder: NodeBuilder, testbed: &Testbed) -> NodeBuilder {
        let builder =
            self.settings.iter().fold(builder, |builder, setting| setting(testbed.host(), builder));
        self.kinds.values().fold(builder, |builder, kind| kind.install(builder, testbed))
    }
}
