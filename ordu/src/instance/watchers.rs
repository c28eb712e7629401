//! The monitors of a process.

use std::sync::Arc;

use ordu_core::internal::RemoteCall;
use ordu_core::messages::EndReason;
use tokio::sync::oneshot;

use crate::instance::{Instance, ProcessPhase};
use crate::links::Link;
use crate::util::locks::lock;

/// A task that waits for the end of a process.
pub(crate) enum Watcher {
    Local(oneshot::Sender<EndReason>),
    Remote { link: Arc<Link>, monitor: RemoteCall },
}

impl Watcher {
    pub(crate) fn report(self, reason: &EndReason) {
        match self {
            // The send fails if the task no longer waits.
            Self::Local(owner) => drop(owner.send(reason.clone())),
            Self::Remote { link, monitor } => link.report_end(monitor, reason),
        }
    }

    fn is_waiting(&self) -> bool {
        match self {
            Self::Local(owner) => !owner.is_closed(),
            Self::Remote { link, monitor } => link.is_open(*monitor),
        }
    }
}

/// Watchers that no longer wait are removed in batches, so that each one costs O(1) time.
#[derive(Default)]
pub(crate) struct Watchers {
    list: Vec<Watcher>,
    /// How many monitors the peers have dropped since the last removal.
    dropped: usize,
}

impl Watchers {
    fn push(&mut self, watcher: Watcher) {
        if self.list.len() == self.list.capacity() {
            self.remove_finished();
            self.list.reserve(self.list.len());
        }
        self.list.push(watcher);
    }

    fn count_dropped(&mut self) {
        self.dropped += 1;
        if self.list.len() <= 2 * self.dropped {
            self.remove_finished();
        }
    }

    fn remove_finished(&mut self) {
        self.list.retain(Watcher::is_waiting);
        self.dropped = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn report(self, reason: &EndReason) {
        self.list.into_iter().for_each(|watcher| watcher.report(reason));
    }
}

impl Instance {
    /// Reports the end of the process to `watcher`, at once if the process has ended.
    pub(crate) fn watch(&self, watcher: Watcher) {
        let mut state = lock(&self.state);
        if state.phase == ProcessPhase::Ended {
            drop(state);
            return watcher.report(&EndReason::Unknown);
        }
        state.watchers.push(watcher);
    }

    /// Records that a peer has dropped one of its monitors of the process.
    pub(crate) fn unwatch(&self) {
        lock(&self.state).watchers.count_dropped();
    }
}
