//! The recent events of one node, for which any console can ask.
//!
//! Each event is recorded by the node on which it happens, so the records of all members add up to
//! the history of the cluster. Nothing is replicated, and a record ends with its node. Events
//! travel as text, which a console of another release can show too.

pub(crate) mod wording;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use ordu_core::{CallFailure, ChildId, Name, WallTime};
use serde::{Deserialize, Serialize};

use crate::encoding::message::encode_reply;
use crate::encoding::{EncodingError, decode_own};
use crate::telemetry::history::wording::Wording;
use crate::util::locks::lock;

/// The maximum number of events on a page. With the longest names and texts, it has 1 MB.
const PAGE_EVENTS_MAX: usize = 512;

/// The maximum number of wordings that new events can share with earlier ones.
const WORDINGS_MAX: usize = 256;

/// A node has two lists of events, so that the starts on a busy node displace no fault.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum EventList {
    /// Starts, moves and ends of children, and other events that come in large numbers.
    Routine,
    /// Failures, duplicates, lost states, changes of the members, and actions of operators.
    Notable,
}

impl EventList {
    /// Returns how many events a node keeps in this list.
    pub const fn capacity(self) -> usize {
        match self {
            Self::Routine => 16_384,
            Self::Notable => 32_768,
        }
    }
}

/// When an event has happened, and to which child or name.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Occurrence {
    /// Counts the events of both lists, from 1.
    pub number: u64,
    /// The time on the node's wall clock, in milliseconds.
    pub wall_ms: u64,
    /// The child that the event concerns.
    pub child: Option<ChildId>,
    /// The name of that child, or else a registered name.
    pub name: Option<Name>,
}

/// The next events of one list.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events, grouped by their wording.
    pub events: Vec<(Wording, Vec<Occurrence>)>,
    /// The number after which the next page begins.
    pub last: u64,
    /// Whether the list has further events.
    pub has_more: bool,
    /// Whether the node has dropped events between the previous page and this one.
    pub has_skipped: bool,
}

/// The child or the name that an event concerns.
#[derive(Default)]
pub(crate) struct Subject {
    pub(crate) child: Option<ChildId>,
    pub(crate) name: Option<Name>,
}

#[derive(Default)]
pub(crate) struct History(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    lists: BTreeMap<EventList, List>,
    recorded: u64,
    wordings: BTreeSet<Arc<Wording>>,
}

#[derive(Default)]
struct List {
    events: VecDeque<(Occurrence, Arc<Wording>)>,
    /// The number of the last event that had to make room.
    dropped: u64,
}

impl History {
    pub(crate) fn add(&self, list: EventList, at: WallTime, subject: Subject, wording: Wording) {
        let lists = &mut *lock(&self.0);
        let wording = lists.share(wording);
        lists.recorded += 1;
        let Subject { child, name } = subject;
        let occurrence =
            Occurrence { number: lists.recorded, wall_ms: at.as_millis(), child, name };
        let List { events, dropped } = lists.lists.entry(list).or_default();
        if events.len() == list.capacity()
            && let Some((oldest, _)) = events.pop_front()
        {
            *dropped = oldest.number;
        }
        events.push_back((occurrence, wording));
    }

    /// Returns the reply to a peer's `request`, which has the arguments of [`page`](Self::page).
    pub(crate) fn answer(&self, request: &[u8]) -> Result<Vec<u8>, CallFailure> {
        let malformed = |error: EncodingError| CallFailure::Malformed { reason: error.to_string() };
        let (list, after) = decode_own(request).map_err(malformed)?;
        encode_reply(&self.page(list, after))
    }

    /// Returns the first events of `list` whose numbers are above `after`.
    pub(crate) fn page(&self, list: EventList, after: u64) -> EventPage {
        let mut lists = lock(&self.0);
        let List { events, dropped } = lists.lists.entry(list).or_default();
        let first = events.partition_point(|(occurrence, _)| occurrence.number <= after);
        let has_more = first + PAGE_EVENTS_MAX < events.len();
        let has_skipped = after < *dropped;
        let events = Vec::from_iter(events.range(first..).take(PAGE_EVENTS_MAX).cloned());
        drop(lists);

        let last = events.last().map_or(after, |(occurrence, _)| occurrence.number);
        let mut grouped = BTreeMap::<Arc<Wording>, Vec<Occurrence>>::new();
        for (occurrence, wording) in events {
            grouped.entry(wording).or_default().push(occurrence);
        }
        let events = grouped.into_iter().map(|(wording, all)| (Arc::unwrap_or_clone(wording), all));
        EventPage { events: events.collect(), last, has_more, has_skipped }
    }
}

impl Lists {
    fn share(&mut self, wording: Wording) -> Arc<Wording> {
        if let Some(known) = self.wordings.get(&wording) {
            return Arc::clone(known);
        }
        if self.wordings.len() == WORDINGS_MAX {
            self.wordings.clear();
        }
        let wording = Arc::new(wording);
        self.wordings.insert(Arc::clone(&wording));
        wording
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::history::wording::Severity;

    fn add(history: &History, list: EventList, text: String) {
        let wording = Wording::new("test", Severity::Info, text);
        history.add(list, WallTime::from_millis(1), Subject::default(), wording);
    }

    /// Returns the numbers of all events after `after`, and whether some were skipped.
    fn read(history: &History, list: EventList, after: u64) -> (BTreeSet<u64>, bool) {
        let mut page = EventPage { last: after, has_more: true, ..EventPage::default() };
        let mut numbers = BTreeSet::new();
        let mut has_skipped = false;
        while page.has_more {
            page = history.page(list, page.last);
            has_skipped |= page.has_skipped;
            for occurrence in page.events.iter().flat_map(|(_, all)| all) {
                assert!(numbers.insert(occurrence.number), "{occurrence:?} is on two pages");
            }
        }
        (numbers, has_skipped)
    }

    #[test]
    fn routine_events_displace_only_each_other() {
        let history = History::default();
        add(&history, EventList::Notable, "a loss".into());
        let kept = EventList::Routine.capacity() as u64;
        for count in 0..kept + 10 {
            add(&history, EventList::Routine, format!("start {count}"));
        }

        assert_eq!(read(&history, EventList::Notable, 0), ([1].into(), false));
        let latest = BTreeSet::from_iter(12..=kept + 11);
        assert_eq!(read(&history, EventList::Routine, 10), (latest.clone(), true));
        assert_eq!(read(&history, EventList::Routine, 11), (latest, false));
        assert_eq!(read(&history, EventList::Routine, u64::MAX), ([].into(), false));
        assert!(lock(&history.0).wordings.len() <= WORDINGS_MAX);
    }
}
