//! Groups similar events into the entries of a timeline.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ordu::NodeId;
use ordu::internal::history::Wording;

use crate::convert::text::list;
use crate::model::Event;
use crate::timeline::single::{Key, Single};

/// The maximum number of entries that a timeline shows from one [`Entries`].
const SHOWN_MAX: usize = 500;

/// The longest pause between two events of one entry.
const PAUSE_MS: u64 = 2_000;
/// The same for the calls of a repair run, and for the nodes that notice one event.
const SERIES_PAUSE_MS: u64 = 600_000;
const NOTICE_PAUSE_MS: u64 = 10_000;

/// The maximum number of witnesses that a text names.
const WITNESSES_NAMED_MAX: usize = 3;

/// The latest entries, by the similarity of their events and then by their first event.
#[derive(Debug, Default)]
pub(super) struct Entries<const CAPACITY: usize = SHOWN_MAX>(BTreeMap<(u64, Key), Entry>);

#[derive(Debug)]
struct Entry {
    /// Changes with the first event, so that an id never moves within the timeline.
    id: u64,
    first: Key,
    last: Key,
    latest: Single,
    count: u64,
    has_one_subject: bool,
    /// For an event that each node records, these nodes.
    witnesses: BTreeMap<NodeId, Key>,
}

impl<const CAPACITY: usize> Entries<CAPACITY> {
    /// Adds an event. If another node has recorded the same one, returns the later of the two.
    pub(super) fn add(&mut self, key: Key, single: &Single, last_id: &mut u64) -> Option<Key> {
        let is_shared = single.wording().is_shared;
        let mut near = Vec::from_iter(self.near(key, single));
        if is_shared {
            if near.iter().any(|entry| entry.witnesses.get(single.node()) == Some(&key)) {
                return Some(key);
            }
            // A node that reports the same thing again has seen it happen again.
            near.retain(|entry| !entry.witnesses.contains_key(single.node()));
            near.sort_by_key(|entry| entry.first.wall_ms.abs_diff(key.wall_ms));
            near.truncate(1);
        }
        let near = Vec::from_iter(near.into_iter().map(|entry| entry.first));
        *last_id += 1;
        let mut entry = Entry::new(*last_id, key, single);
        for first in &near {
            entry = entry.join(self.0.remove(&(single.similarity, *first))?);
        }
        self.0.insert((single.similarity, entry.first), entry);
        if CAPACITY < self.0.len()
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, entry)| entry.last)
        {
            self.0.remove(&oldest);
        }
        near.first().filter(|_| is_shared).map(|first| key.max(*first))
    }

    /// Iterates over the entries that `single` can join.
    fn near(&self, key: Key, single: &Single) -> impl Iterator<Item = &Entry> {
        let pause = match single.wording() {
            Wording { is_shared: true, .. } => NOTICE_PAUSE_MS,
            _ if single.is_action() => SERIES_PAUSE_MS,
            _ => PAUSE_MS,
        };
        let earlier = self.begun_before(single.similarity, key.wall_ms.saturating_add(pause));
        earlier.take_while(move |entry| key.wall_ms <= entry.last.wall_ms.saturating_add(pause))
    }

    /// Iterates over the entries with a `similarity` that begin at `wall_ms` or earlier, backwards.
    fn begun_before(&self, similarity: u64, wall_ms: u64) -> impl Iterator<Item = &Entry> {
        let place = |wall_ms| (similarity, Key::first_at(wall_ms));
        self.0.range(place(0)..place(wall_ms.saturating_add(1))).rev().map(|(_, entry)| entry)
    }

    /// Returns the first and the last event of the entry that has an event at `wall_ms`.
    pub(super) fn span(&self, similarity: u64, wall_ms: u64) -> Option<RangeInclusive<Key>> {
        let entry = self.begun_before(similarity, wall_ms).next()?;
        (wall_ms <= entry.last.wall_ms).then_some(entry.first..=entry.last)
    }

    /// Iterates over the wordings of the entries that have an event at `wall_ms` or later.
    pub(super) fn wordings_since(&self, wall_ms: u64) -> impl Iterator<Item = &Wording> {
        let recent = self.0.values().filter(move |entry| wall_ms <= entry.last.wall_ms);
        recent.map(|entry| entry.latest.wording())
    }

    /// Iterates over the latest entries, each with its first event.
    pub(super) fn events(&self) -> impl Iterator<Item = (Key, Event)> {
        let mut entries = Vec::from_iter(self.0.values());
        entries.sort_unstable_by_key(|entry| entry.last);
        entries.into_iter().rev().take(SHOWN_MAX).map(|entry| (entry.first, entry.event()))
    }
}

impl Entry {
    fn new(id: u64, key: Key, single: &Single) -> Self {
        let witness = single.wording().is_shared.then(|| (single.node().clone(), key));
        Self {
            id,
            first: key,
            last: key,
            latest: single.clone(),
            count: 1,
            has_one_subject: true,
            witnesses: witness.into_iter().collect(),
        }
    }

    fn join(self, other: Self) -> Self {
        let (mut earlier, later) =
            if self.first < other.first { (self, other) } else { (other, self) };
        let (one, another) = (&earlier.latest, &later.latest);
        earlier.has_one_subject &=
            later.has_one_subject && (one.child, &one.name) == (another.child, &another.name);
        earlier.count += later.count;
        earlier.witnesses.extend(later.witnesses);
        if earlier.last < later.last {
            earlier.last = later.last;
            earlier.latest = later.latest;
        }
        earlier
    }

    fn event(&self) -> Event {
        let Self { id, first, last, latest, count, .. } = self;
        let event = Event { id: *id, time_ms: first.wall_ms, ..latest.event(*last) };
        if latest.wording().is_shared {
            return Event { text: self.with_witnesses(event.text), ..event };
        } else if *count == 1 {
            return event;
        }
        let entry = Some(format!("{}-{}", latest.similarity, first.wall_ms));
        let event = Event { count: *count, entry, ..event };
        if self.has_one_subject && !latest.is_action() {
            return Event { text: format!("{} ({count} times)", event.text), ..event };
        }
        Event { text: format!("{count} {}", latest.plural()), child: None, name: None, ..event }
    }

    /// In a partition, each side has the other one down.
    fn with_witnesses(&self, text: String) -> String {
        match self.witnesses.len() {
            _ if self.latest.wording().kind != "member_down" => text,
            ..=WITNESSES_NAMED_MAX => format!("{text}, as seen by {}", list(self.witnesses.keys())),
            count => format!("{text}, as seen by {count} members"),
        }
    }
}
