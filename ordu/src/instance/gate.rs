//! Buffers what an entity sends during a turn. The shard's state machine releases these effects
//! after the turn has committed.

use std::sync::{Arc, Mutex, OnceLock};

use ordu_core::internal::publications::Author;
use ordu_core::transport::BoxFuture;

use crate::util::locks::lock;

/// Identifies the target of an effect. Effects with the same receiver keep their order.
#[derive(Clone, Copy)]
pub(crate) struct Receiver(pub(crate) u64);

/// A message to a child, or a publication.
pub(crate) struct Effect {
    receiver: Receiver,
    delivery: BoxFuture<Result<(), String>>,
}

impl Effect {
    /// The receiver shared by all publications. They never wait, so they can all stay in order.
    pub(crate) const GROUPS: Receiver = Receiver(0);

    pub(crate) fn receiver(&self) -> Receiver {
        self.receiver
    }

    /// The error says why the effect is lost.
    pub(crate) fn deliver(self) -> BoxFuture<Result<(), String>> {
        self.delivery
    }
}

/// The shard in which a turn runs.
pub(crate) trait Barrier: Send + Sync {
    /// Completes once all earlier turns are durable, and never if the shard has another owner.
    fn passed(self: Arc<Self>) -> BoxFuture<()>;

    fn author(&self) -> Author;
}

pub(crate) struct Gate {
    barrier: Arc<dyn Barrier>,
    held: Mutex<Vec<Effect>>,
    /// Why the turn must not commit.
    failure: OnceLock<String>,
}

impl Gate {
    pub(crate) fn new(barrier: Arc<dyn Barrier>) -> Arc<Self> {
        Arc::new(Self { barrier, held: Mutex::default(), failure: OnceLock::new() })
    }

    /// Runs `delivery` after the commit, and after the entity's earlier ones to `receiver`.
    pub(crate) fn hold(
        &self,
        receiver: Receiver,
        delivery: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        lock(&self.held).push(Effect { receiver, delivery: Box::pin(delivery) });
    }

    pub(crate) fn take(&self) -> Vec<Effect> {
        std::mem::take(&mut lock(&self.held))
    }

    pub(crate) fn fail(&self, reason: String) {
        self.failure.get_or_init(|| reason);
    }

    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Completes when the turn may make a call.
    pub(crate) fn begin_call(&self) -> BoxFuture<()> {
        Arc::clone(&self.barrier).passed()
    }

    pub(crate) fn author(&self) -> Author {
        self.barrier.author()
    }
}
