//! Subscriptions to the names of a registry, without gaps.

use std::fmt;
use std::time::Duration;

use ordu_core::{DeletionReason, Holder, Name, ProcessId, Scope, Time};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use crate::api::registry::Registry;
use crate::engine::view::{NameChange, RegistryPart};
use crate::node::Node;

/// A subscriber that has missed changes gets up to this many names again at once.
const CHEAP_NAMES_MAX: usize = 1_024;
/// With more names, it waits until none has changed for this long, but at most for `CALM_WAIT_MAX`.
/// Otherwise it would miss the next changes while it copies, and copy again and again.
const CALM: Duration = Duration::from_millis(50);
const CALM_WAIT_MAX: Duration = Duration::from_secs(2);

/// A snapshot of all names in a registry, followed by every change.
///
/// Applying the events to an empty map, in order, always yields the names in the node's view. A
/// snapshot can already contain the changes that directly follow it.
pub struct NameEvents {
    node: Node,
    scope: Scope,
    /// The changes of names. `None` if the node had stopped before the subscription.
    listener: Option<broadcast::Receiver<NameChange>>,
    /// The version of the view in the latest snapshot, which contains all changes up to this
    /// version.
    version: u64,
    /// The snapshot that `next` returns first.
    snapshot: Option<NameEvent>,
    lag: Option<Lag>,
}

/// The wait of a subscriber that has missed changes.
#[derive(Clone, Copy)]
struct Lag {
    missed: u64,
    since: Time,
    /// The version of the view at the last check, and the time of the next one.
    version: Option<u64>,
    next_check: Time,
}

/// An event of [`NameEvents`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum NameEvent {
    /// All names of the registry. The first event is a snapshot. A subscriber that was too slow and
    /// missed changes receives a new snapshot.
    Snapshot {
        /// The complete list of names and their holders, sorted by name.
        names: Vec<(Name, Holder)>,
        /// The number of missed changes, including those of other registries.
        missed: u64,
    },
    /// A free name was registered.
    Registered {
        /// The name, which is unique within the registry.
        name: Name,
        /// What a lookup of the name returns now.
        holder: Holder,
    },
    /// A name moved from one process to another, after a restart, a failover or a conflict.
    Moved {
        /// The name, which is unique within the registry.
        name: Name,
        /// The previous holder.
        from: ProcessId,
        /// What a lookup of the name returns now.
        holder: Holder,
        /// Why the previous holder lost the name.
        reason: DeletionReason,
    },
    /// The value of a name has changed, or the child that holds it, but not the process.
    Updated {
        /// The name, which is unique within the registry.
        name: Name,
        /// What a lookup of the name returns now.
        holder: Holder,
    },
    /// The name of `process` became free, or is hidden because the node of that process is down.
    Freed {
        /// The name, which is unique within the registry.
        name: Name,
        /// The previous holder.
        process: ProcessId,
        /// Why the previous holder lost the name.
        reason: DeletionReason,
    },
}

impl Registry {
    /// Subscribes to the registry: first all current names, then every change, without a gap.
    pub fn subscribe(&self) -> NameEvents {
        let node = self.node.clone();
        let scope = self.scope;
        let listener = node.view().name_changes.listen();
        let mut subscription =
            NameEvents { node, scope, listener, version: 0, snapshot: None, lag: None };
        if subscription.listener.is_some() {
            subscription.snapshot = Some(subscription.take_snapshot(0));
        }
        subscription
    }
}

impl NameEvents {
    /// Waits for the next event. Returns `None` once the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, as in `select!`, no event is lost.
    pub async fn next(&mut self) -> Option<NameEvent> {
        let mut event = self.snapshot.take();
        while event.is_none() {
            if let Some(lag) = self.lag {
                event = self.catch_up(lag).await;
                continue;
            }
            match self.listener.as_mut()?.recv().await {
                Ok(change) => event = self.event_of(change),
                Err(RecvError::Lagged(missed)) => {
                    let now = self.node.runtime().now();
                    self.lag = Some(Lag { missed, since: now, version: None, next_check: now });
                }
                Err(RecvError::Closed) => return None,
            }
        }
        event
    }

    /// Waits for the next check of `lag`, and returns a snapshot if it is time for one.
    async fn catch_up(&mut self, lag: Lag) -> Option<NameEvent> {
        if lag.version.is_some() {
            self.node.scheduler().until(lag.next_check, self.node.lifecycle().stopped()).await;
        }
        let now = self.node.runtime().now();
        let tables = self.node.view().read();
        let version = Some(tables.version);
        let is_cheap = tables.scope(self.scope).names.len() <= CHEAP_NAMES_MAX;
        drop(tables);
        if !is_cheap && version != lag.version && now < lag.since + CALM_WAIT_MAX {
            self.lag = Some(Lag { version, next_check: now + CALM, ..lag });
            return None;
        }
        self.lag = None;
        let listener = self.listener.as_mut()?;
        let missed_since = match listener.try_recv() {
            Err(TryRecvError::Lagged(missed)) => missed,
            Ok(_) | Err(TryRecvError::Empty | TryRecvError::Closed) => 0,
        };
        // The snapshot contains the buffered changes, and the buffer needs room for later ones.
        *listener = listener.resubscribe();
        Some(self.take_snapshot(lag.missed + missed_since))
    }

    fn take_snapshot(&mut self, missed: u64) -> NameEvent {
        let view = self.node.view();
        // Read the version before the names, so that the snapshot contains all changes up to this
        // version. `event_of` skips buffered changes up to this version.
        self.version = view.read().version;
        let names = view.names(self.scope, &RegistryPart::default(), usize::MAX);
        NameEvent::Snapshot { names, missed }
    }

    fn event_of(&self, change: NameChange) -> Option<NameEvent> {
        let NameChange { version, scope, name, before, after, loss } = change;
        if scope != self.scope || version <= self.version {
            return None;
        }
        let reason = loss.unwrap_or(DeletionReason::Ended);
        match (before, after) {
            (None, None) => None,
            (None, Some(holder)) => Some(NameEvent::Registered { name, holder }),
            (Some(holder), None) => {
                Some(NameEvent::Freed { name, process: holder.process, reason })
            }
            (Some(before), Some(holder)) if before == holder => None,
            (Some(before), Some(holder)) if before.process == holder.process => {
                Some(NameEvent::Updated { name, holder })
            }
            (Some(before), Some(holder)) => {
                Some(NameEvent::Moved { name, from: before.process, holder, reason })
            }
        }
    }
}

impl fmt::Debug for NameEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NameEvents").field("node", self.node.id()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use ordu_core::ViewChange;

    use super::*;
    use crate::node::testing::{holder, process, test_node};

    const LOSS: DeletionReason = DeletionReason::NodeLost;

    fn set(node: &Node, scope: &str, name: &str, holder: Option<Holder>) {
        let scope = Scope::named(scope);
        let name = Name::new(name).unwrap();
        node.view().apply(ViewChange::Name { scope, name, holder, loss: Some(LOSS) });
    }

    /// Changes are reported in order. Writes that do not change a name are not reported.
    ///
    /// Covers B121, B123 in `tests/BEHAVIOURS.md`.
    #[tokio::test]
    async fn subscription_reports_a_snapshot_and_then_all_changes() {
        let (node, _) = test_node();
        set(&node, "default", "old", Some(holder(1, "")));
        set(&node, "bank", "other", Some(holder(1, "")));
        let mut names = node.registry().subscribe();

        set(&node, "bank", "other", None);
        for (number, value) in [(2, ""), (2, ""), (2, "v"), (3, "v")] {
            set(&node, "default", "new", Some(holder(number, value)));
        }
        set(&node, "default", "old", None);
        node.view().close();

        let old = Name::new("old").unwrap();
        let new = Name::new("new").unwrap();
        for event in [
            NameEvent::Snapshot { names: vec![(old.clone(), holder(1, ""))], missed: 0 },
            NameEvent::Registered { name: new.clone(), holder: holder(2, "") },
            NameEvent::Updated { name: new.clone(), holder: holder(2, "v") },
            NameEvent::Moved { name: new, from: process(2), holder: holder(3, "v"), reason: LOSS },
            NameEvent::Freed { name: old, process: process(1), reason: LOSS },
        ] {
            assert_eq!(names.next().await, Some(event));
        }
        assert_eq!(names.next().await, None);
        assert_eq!(node.registry().subscribe().next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn subscriber_of_many_names_gets_one_snapshot_for_a_burst() {
        let (node, _) = test_node();
        let mut events = node.registry().subscribe();
        events.next().await;
        for number in 0..20_000 {
            set(&node, "default", &format!("n/{number}"), Some(holder(1, "")));
            if number % 2_000 == 1_999 {
                assert!(tokio::time::timeout(CALM / 2, events.next()).await.is_err());
            }
        }
        let names = node.registry().select().entries();
        assert_eq!(
            events.next().await,
            Some(NameEvent::Snapshot { names, missed: 20_000 - 1_024 })
        );
        set(&node, "default", "n/0", None);
        assert!(matches!(events.next().await, Some(NameEvent::Freed { .. })));
    }

    #[test]
    fn slow_subscriber_receives_a_new_snapshot() {
        let (node, _) = test_node();
        let mut events = node.registry().subscribe();
        for number in 0..5_000 {
            let holder = (number % 3 != 0).then(|| holder(number, "v"));
            set(&node, "default", &format!("n/{}", number % 700), holder);
        }
        let names = node.registry().select().entries();
        // The second snapshot already contains the changes that are still buffered.
        let received = Vec::from_iter(std::iter::from_fn(|| events.next().now_or_never()?));
        assert_eq!(received[1..], [NameEvent::Snapshot { names, missed: 5_000 - 1_024 }]);
    }
}
