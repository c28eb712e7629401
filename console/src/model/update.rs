//! The difference between two snapshots.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::events::{Event, EventSummary};
use crate::model::kinds::Entities;
use crate::model::snapshot::{Child, Health, Link, Member, Snapshot, Supervisor};

/// What has changed between two snapshots. JSON omits the unchanged fields.
///
/// `children` and `events` list single entries. Each other field replaces the field with the same
/// name in the [`Snapshot`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Update {
    /// The time of the later snapshot.
    pub time_ms: u64,
    /// The new health.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// All members, if one has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<Member>>,
    /// All links, if one has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub links: Option<Vec<Link>>,
    /// All supervisors, if one has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub supervisors: Option<Vec<Supervisor>>,
    /// The names of all registries, if the list has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registries: Option<Vec<String>>,
    /// The names of all namespaces of groups, if the list has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_namespaces: Option<Vec<String>>,
    /// The new or changed children, and the ids of the removed ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub children: Option<Changes<Child, String>>,
    /// The new summary of the entities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entities: Option<Entities>,
    /// The new or changed entries of the timeline, and the ids of the removed ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<Changes<Event, u64>>,
    /// The new totals of the events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_summary: Option<EventSummary>,
}

/// The changes of a list of entries `T`, which have ids of type `I`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Changes<T, I> {
    /// The new and the changed entries.
    pub set: Vec<T>,
    /// The ids of the entries that no longer exist.
    pub removed: Vec<I>,
}

impl Update {
    /// Compares two snapshots of one node. Takes time proportional to the number of children,
    /// unless the snapshots share them.
    pub fn between(old: &Snapshot, new: &Snapshot) -> Self {
        fn changed<T: Clone + PartialEq>(old: &T, new: &T) -> Option<T> {
            (old != new).then(|| new.clone())
        }
        Self {
            time_ms: new.time_ms,
            health: changed(&old.health, &new.health),
            members: changed(&old.members, &new.members),
            links: changed(&old.links, &new.links),
            supervisors: changed(&old.supervisors, &new.supervisors),
            registries: changed(&old.registries, &new.registries),
            group_namespaces: changed(&old.group_namespaces, &new.group_namespaces),
            children: Changes::between(&old.children, &new.children, |child| (0, &child.id)),
            entities: changed(&old.entities, &new.entities),
            events: Changes::between(&old.events, &new.events, |event| (event.time_ms, &event.id)),
            event_summary: changed(&old.event_summary, &new.event_summary),
        }
    }
}

impl<T: Clone + PartialEq, I: Clone + Ord> Changes<T, I> {
    /// Compares two lists that are sorted by `place`, which ends with the id. Returns `None` if
    /// they are equal.
    fn between(old: &Arc<Vec<T>>, new: &Arc<Vec<T>>, place: fn(&T) -> (u64, &I)) -> Option<Self> {
        if Arc::ptr_eq(old, new) {
            return None;
        }
        let mut set = Vec::new();
        let mut removed = Vec::new();
        let mut old = old.iter().peekable();
        for entry in new.iter() {
            while let Some(earlier) = old.next_if(|old| place(old) < place(entry)) {
                removed.push(place(earlier).1.clone());
            }
            if old.next_if(|old| place(old) == place(entry)) != Some(entry) {
                set.push(entry.clone());
            }
        }
        removed.extend(old.map(|entry| place(entry).1.clone()));
        (!set.is_empty() || !removed.is_empty()).then_some(Self { set, removed })
    }
}
