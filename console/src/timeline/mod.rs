//! The events of all members, merged into one account.
//!
//! The result depends only on which events are known, and not on the order of their arrival. So
//! consoles that have asked the same members show the same timeline.

mod entries;
mod query;
mod single;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use ordu::NodeId;
use ordu::internal::history::{EventList, Occurrence, Wording};

use crate::model::{Event, Problem, Severity, Subject};
use crate::timeline::entries::Entries;
use crate::timeline::single::{Key, Phrase, Single};

pub(crate) use crate::timeline::query::EventQuery;

/// The maximum number of single events from each [`EventList`], for all members together.
const SINGLES_MAX: usize = 65_536;

/// The maximum number of changes of the members. They outlast the other entries, because they
/// tell which reports are of one event, and whose events are missing.
const SHARED_MAX: usize = 8_192;

/// How long a lost state counts as a problem.
pub(crate) const RECENT_LOSS_MS: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    parts: BTreeMap<EventList, Part>,
    /// The events that each node records when it notices them.
    shared_entries: Entries<SHARED_MAX>,
    /// The last id of an entry.
    last_id: u64,
    duplicates: BTreeSet<Key>,
    losses: BTreeSet<Key>,
    /// The entries as the last snapshot has them.
    cache: OnceLock<Arc<Vec<Event>>>,
}

/// The events from one list of all members.
#[derive(Debug, Default)]
struct Part {
    singles: BTreeMap<Key, Single>,
    entries: Entries,
    has_dropped: bool,
}

impl Timeline {
    /// Adds events with the same `wording` from a `list` of `node`. Known ones change nothing.
    pub(crate) fn add(
        &mut self,
        (node, list): (&NodeId, EventList),
        wording: Wording,
        occurrences: Vec<Occurrence>,
    ) {
        self.cache.take();
        let phrase = Arc::new(Phrase::new(node, wording));
        for occurrence in occurrences {
            self.add_single(list, Single::new(&phrase, occurrence));
        }
    }

    fn add_single(&mut self, list: EventList, (key, single): (Key, Single)) {
        let part = self.parts.entry(list).or_default();
        let oldest = part.singles.keys().next().copied();
        let is_too_old = part.has_dropped && Some(key) < oldest;
        if is_too_old || part.singles.contains_key(&key) {
            return;
        }
        // Of the nodes that have noticed one event, the first stands for all.
        let redundant = match single.wording().is_shared {
            true => self.shared_entries.add(key, &single, &mut self.last_id),
            false => part.entries.add(key, &single, &mut self.last_id),
        };
        self.duplicates.extend(single.is_duplicate().then_some(key));
        self.losses.extend(single.wording().is_loss.then_some(key));
        part.singles.insert(key, single);
        let is_full = redundant.is_none() && SINGLES_MAX < part.singles.len();
        part.has_dropped |= is_full;
        let dropped = if is_full { part.singles.keys().next().copied() } else { redundant };
        if let Some(key) = dropped {
            part.singles.remove(&key);
            self.duplicates.remove(&key);
            self.losses.remove(&key);
        }
    }

    /// Returns the entries for [`Snapshot::events`](crate::model::Snapshot::events). Calls return
    /// the same list until the next event.
    pub(crate) fn events(&self) -> Arc<Vec<Event>> {
        Arc::clone(self.cache.get_or_init(|| {
            let mut events = Vec::from_iter(self.parts.values().flat_map(|it| it.entries.events()));
            events.extend(self.shared_entries.events());
            events.sort_unstable_by_key(|(key, _)| *key);
            Arc::new(events.into_iter().map(|(_, event)| event).collect())
        }))
    }

    pub(crate) fn duplicates(&self) -> usize {
        self.duplicates.len()
    }

    pub(crate) fn losses(&self) -> usize {
        self.losses.len()
    }

    /// Returns whether events from `list` have made room for newer ones.
    pub(crate) fn has_dropped(&self, list: EventList) -> bool {
        self.parts.get(&list).is_some_and(|part| part.has_dropped)
    }

    /// Iterates over the members of which an incarnation has ended at `since_ms` or later.
    pub(crate) fn stopped_members(&self, since_ms: u64) -> impl Iterator<Item = &NodeId> {
        let wordings = self.shared_entries.wordings_since(since_ms);
        wordings.filter(|it| it.kind == "member_retired").filter_map(|it| it.member.as_ref())
    }

    /// Returns a problem if a state was lost within the last hour. It is only a warning, because a
    /// check of the health must not stop the deploy that repairs the cause.
    pub(crate) fn recent_loss(&self, now_ms: u64) -> Option<Problem> {
        let recent = self.losses.range(Key::first_at(now_ms.saturating_sub(RECENT_LOSS_MS))..);
        let count = recent.clone().count();
        let key = recent.max()?;
        let last = self.parts.values().find_map(|part| part.singles.get(key))?.event(*key);
        let text = match count {
            1 => format!("within the last hour, {}", last.text),
            _ => format!("{count} losses within the last hour. The latest: {}", last.text),
        };
        Some(Problem {
            code: "state-lost".to_owned(),
            severity: Severity::Warning,
            title: "States were lost".to_owned(),
            text,
            subject: last.child.map(Subject::Child),
        })
    }
}
