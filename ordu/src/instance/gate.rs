//! Collects what a turn of an entity sends. The machine of its shard lets it pass after the commit.

use std::sync::{Arc, Mutex};

use ordu_core::transport::BoxFuture;

use crate::links::publications::Author;
use crate::util::locks::lock;

/// A send, a publication, or the start of a task. Its error says why it is lost.
pub(crate) type Effect = BoxFuture<Result<(), String>>;

/// The shard in which a turn runs.
pub(crate) trait Barrier: Send + Sync {
    /// Completes once all earlier turns are durable, and never if the shard has another owner.
    fn passed(self: Arc<Self>) -> BoxFuture<()>;

    fn author(&self) -> Author;
}

pub(crate) struct Gate {
    barrier: Arc<dyn Barrier>,
    held: Mutex<Vec<Effect>>,
}

impl Gate {
    pub(crate) fn new(barrier: Arc<dyn Barrier>) -> Arc<Self> {
        Arc::new(Self { barrier, held: Mutex::default() })
    }

    /// Runs `effect` after the commit of the turn, and after the entity's earlier effects.
    pub(crate) fn hold(&self, effect: impl Future<Output = Result<(), String>> + Send + 'static) {
        lock(&self.held).push(Box::pin(effect));
    }

    pub(crate) fn take(&self) -> Vec<Effect> {
        std::mem::take(&mut lock(&self.held))
    }

    /// Completes when the turn may make a call.
    pub(crate) fn begin_call(&self) -> BoxFuture<()> {
        Arc::clone(&self.barrier).passed()
    }

    pub(crate) fn author(&self) -> Author {
        self.barrier.author()
    }
}
