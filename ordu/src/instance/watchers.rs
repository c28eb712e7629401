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

#[derive(Default)]
pub(crate) struct Watchers(Vec<Watcher>);

impl Watchers {
    pub(super) fn push(&mut self, watcher: Watcher) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(Watcher::is_waiting);
        }
        self.0.push(watcher);
    }

    pub(super) fn remove(&mut self, peer: &Arc<Link>, dropped: RemoteCall) {
        self.0.retain(|watcher| match watcher {
            Watcher::Local(_) => true,
            Watcher::Remote { link, monitor } => !Arc::ptr_eq(link, peer) || *monitor != dropped,
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn report(self, reason: &EndReason) {
        self.0.into_iter().for_each(|watcher| watcher.report(reason));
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

    pub(crate) fn unwatch(&self, peer: &Arc<Link>, dropped: RemoteCall) {
        lock(&self.state).watchers.remove(peer, dropped);
    }
}
