//! The seam between a node and the entity layer above it.
//!
//! The rest of the shell never names the module `entity`, which only the feature `entities` builds.
//! It calls a [`Layer`] instead. A node gets its layer from the builder if it has a store, and
//! otherwise on its first use of an entity. Until then the default methods apply, so a node without
//! entities behaves the same with and without the feature.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::internal::RemoteCall;
use ordu_core::messages::Payload;
use ordu_core::transport::Runtime;
use ordu_core::{CallFailure, LeaveError, NodeId, Time, WallTime, wire};

use crate::instance::current::Waiting;
use crate::links::Link;
use crate::node::Node;
use crate::node::store_error::StoreError;
use crate::telemetry::entity_reports::{EntityStats, KindStats};
use crate::telemetry::problem::Problem;
use crate::telemetry::queues::Queues;

/// The settings of a layer whose node has not started yet.
#[async_trait]
pub(crate) trait LayerSetup: Any + Send {
    /// Checks the store before the node opens any socket. An error stops the start.
    async fn prepare(
        &mut self,
        cluster: &str,
        node: &NodeId,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<(), StoreError>;

    /// Gives `node` its layer. This happens before the node can start a child.
    fn attach(self: Box<Self>, node: &Node);
}

/// What a running node asks of its layer. The defaults describe a node without entities.
#[async_trait]
pub(crate) trait Layer: Any + Send + Sync {
    // Start and readiness.

    /// Starts the tasks that need a running state machine. A second call has no effect.
    fn start(&self, _node: &Node) {}

    /// Returns why the node cannot serve, although it has joined.
    fn readiness_delay(&self, _node: &Node) -> Option<String> {
        None
    }

    /// Gives the shards of a ready node a moment to start, at most until `deadline`.
    async fn warm_up(&self, _node: &Node, _deadline: Time) {}

    /// Tells the cluster if the node's ability to run shards has changed. This must work on the
    /// node's own thread, while the runtime of the processes is blocked.
    fn announce_fitness(&self, _node: &Node) {}

    // Leaving, in the order of the calls.

    /// Stops taking on work. Returns a deadline if the node must stay a full member until the
    /// layer is no longer [busy](Self::is_busy).
    fn prepare_leave(&self, _node: &Node, _began: Time, _timeout: Duration) -> Option<Time> {
        None
    }

    /// The node begins to hand over its children, and has `timeout` for the rest of its leave.
    fn begin_leave(&self, _timeout: Duration) {}

    /// The children have moved, and any remaining work must end by `deadline`.
    fn end_work(&self, _deadline: Time) {}

    /// Returns whether work is still running that may make calls, such as a job.
    fn is_busy(&self) -> bool {
        false
    }

    /// Returns whether the store has been out of reach for a while, so that no work can commit.
    fn has_lost_store(&self) -> bool {
        false
    }

    /// Signs off from the store. The node's calls have ended, but its sessions are still open.
    async fn hand_over(&self, _node: &Node, _deadline: Time) {}

    /// The node stops, for whatever reason. Returns the work that its leave has cut off.
    fn stop(&self) -> Option<LeaveError> {
        None
    }

    // Health and metrics.

    fn problems(&self, _node: &Node, _now: Time) -> Vec<Problem> {
        Vec::new()
    }

    /// Returns the requests that wait for the entities of this node.
    fn queues(&self, _now: Time) -> Queues {
        Queues::default()
    }

    fn stats(&self) -> EntityStats {
        EntityStats::default()
    }

    fn kind_stats(&self) -> BTreeMap<String, KindStats> {
        BTreeMap::new()
    }

    // Time, and the requests of peers.

    /// Returns the date and time that users' code sees.
    fn wall_time(&self, runtime: &dyn Runtime) -> WallTime {
        runtime.wall()
    }

    /// Returns the encoded answer to a peer that asks for the time. A node without entities still
    /// reports its wall clock, because that vote helps its peers to outvote a wrong clock.
    fn answer_clock(&self, runtime: &dyn Runtime) -> Vec<u8> {
        let confirmed_time = None::<WallTime>;
        wire::encode(&(runtime.wall(), confirmed_time))
    }

    fn answer_store(&self, _node: &Node, request: StoreRequest) {
        request.refuse();
    }

    /// Takes a call to the process with this number, whose kind belongs to the layer. On an error,
    /// the node answers the call with it.
    fn answer_shard(
        &self,
        _node: &Node,
        _process: u64,
        _now: Time,
        _call: ShardCall,
    ) -> Result<(), CallFailure> {
        Err(CallFailure::NoProcess)
    }
}

/// Where a frame is being handled.
#[derive(Clone, Copy)]
pub(crate) enum Thread {
    /// The runtime of the processes, which reads the connections for messages.
    OfProcesses,
    /// The node's own runtime, which also sends the heartbeats. No user code may run there.
    OfNode,
}

/// A call from a peer to a shard of this node.
pub(crate) struct ShardCall {
    pub(crate) link: Arc<Link>,
    pub(crate) call: RemoteCall,
    pub(crate) payload: Payload,
    pub(crate) waiting: Waiting,
    pub(crate) thread: Thread,
}

/// A call from the embedded store of a peer to that of this node.
pub(crate) struct StoreRequest {
    pub(crate) link: Arc<Link>,
    pub(crate) call: RemoteCall,
    pub(crate) payload: Payload,
    pub(crate) timeout: Duration,
}

impl StoreRequest {
    /// Tells the peer that this node has no embedded store.
    pub(crate) fn refuse(self) {
        self.link.reply(self.call, Err(CallFailure::NoProcess));
    }
}

struct NoLayer;

impl Layer for NoLayer {}

/// Holds the layer of a node, once it has one. Clones share the layer.
#[derive(Clone, Default)]
pub(crate) struct LayerSlot(Arc<OnceLock<Box<dyn Layer>>>);

impl LayerSlot {
    pub(crate) fn get(&self) -> &dyn Layer {
        self.0.get().map_or(&NoLayer, |layer| &**layer)
    }

    pub(crate) fn get_or_init<L: Layer>(&self, create: impl FnOnce() -> L) -> &L {
        let layer: &dyn Any = &**self.0.get_or_init(|| Box::new(create()));
        layer.downcast_ref().expect("a node has only one type of layer")
    }
}
