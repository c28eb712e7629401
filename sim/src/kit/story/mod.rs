//! The events of a run in their order, and the choice of those that explain a failure.

mod events;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::Time;
use ordu_core::internal::Sort as _;

use crate::base::verdict::Violation;
use crate::kit::history::{History, seconds};
pub(super) use crate::kit::story::events::{Event, Role};

/// The most events in a report.
const EVENTS_MAX: usize = 50;
/// A story of at most this many events is told whole.
const SHORT_STORY: usize = 25;
/// The most events after the failure. They show how it ends, for example that a duplicate merges.
const AFTERMATH_MAX: usize = 10;
const AFTERMATH: Duration = Duration::from_secs(30);

/// What the reason of a violation is about.
///
/// Each check names its evidence in its reason, and so can a user's own check. So the text is the
/// one source, and no check needs to report its culprits a second time.
pub(super) struct Focus<'a> {
    reason: &'a str,
    pub(super) failed_at: Time,
}

impl<'a> Focus<'a> {
    pub(super) fn of(violation: &'a Violation) -> Self {
        Self { reason: &violation.reason, failed_at: Time::from_micros(violation.at_us) }
    }

    /// Returns whether the reason names the child or the entity `subject`.
    pub(super) fn names(&self, subject: &str) -> bool {
        let quoted = subject.split_once(' ').map(|(_, name)| format!("{name:?}"));
        self.mentions(subject) || quoted.is_some_and(|quoted| self.reason.contains(&quoted))
    }

    /// Returns whether the reason refers to an event at `time`.
    pub(super) fn cites(&self, time: Time) -> bool {
        self.mentions(&seconds(time))
    }

    /// Finds `words` as a whole, so that `cart/1` is not found in `cart/12`.
    fn mentions(&self, words: &str) -> bool {
        let is_boundary = |next: Option<char>| {
            next.is_none_or(|next| !next.is_alphanumeric() && !"/-_".contains(next))
        };
        self.reason.match_indices(words).any(|(at, _)| {
            is_boundary(self.reason[..at].chars().next_back())
                && is_boundary(self.reason[at + words.len()..].chars().next())
        })
    }
}

/// How closely the children and entities of a run are involved in its failure.
pub(super) struct Cast<'a> {
    /// Those that the reason names. If it names none, all are suspect.
    pub(super) culprits: BTreeSet<&'a str>,
    /// Those that have called a culprit, or that a culprit has called.
    pub(super) partners: BTreeSet<&'a str>,
}

impl<'a> Cast<'a> {
    pub(super) fn of(events: &'a [Event], focus: Option<&Focus<'_>>) -> Self {
        let mut culprits = BTreeSet::from_iter(events.iter().flat_map(Event::subjects));
        culprits.retain(|subject| focus.is_some_and(|focus| focus.names(subject)));
        let shared = events.iter().filter(|it| it.subjects().any(|one| culprits.contains(one)));
        // Nothing tells which subscription feeds the connection of a user.
        let has_user = culprits.iter().any(|one| one.starts_with("user "));
        let subjects = events.iter().flat_map(Event::subjects);
        let groups = subjects.filter(|one| has_user && one.starts_with("group "));
        let partners = shared.flat_map(Event::subjects).chain(groups);
        let partners = partners.filter(|one| !culprits.contains(one));
        Self { partners: partners.collect(), culprits }
    }

    /// Returns 0 for an event of a culprit, 1 for one of a partner, and `None` for a bystander's.
    fn distance(&self, event: &Event) -> Option<u8> {
        let involves = |group: &BTreeSet<&str>| event.subjects().any(|one| group.contains(one));
        if self.culprits.is_empty() || event.subjects().next().is_none() || involves(&self.culprits)
        {
            return Some(0);
        }
        involves(&self.partners).then_some(1)
    }
}

/// An event, and the later ones that only repeat it.
struct Entry<'a> {
    event: &'a Event,
    is_cited: bool,
    repeats: usize,
    last: Time,
}

/// Returns all events of a run, in their order.
pub(super) fn events(history: &History) -> Vec<Event> {
    let mut events = events::events(history);
    events.extend(traffic::events(history));
    events.order_by_key(|event| event.at);
    events
}

/// Returns the lines of a report: the events that have led to the failure.
pub(super) fn tell(history: &History, violation: &Violation) -> Vec<String> {
    let (events, focus) = (events(history), Focus::of(violation));
    let cast = Cast::of(&events, Some(&focus));
    let entries = without_repeats(&events, &focus);
    let chosen = choose(&entries, &cast, focus.failed_at);
    let mut lines = Vec::new();
    let mut skipped = 0;
    for (place, Entry { event, repeats, last, .. }) in entries.iter().enumerate() {
        if !chosen.contains(&place) {
            skipped += 1 + repeats;
            continue;
        }
        lines.push(match repeats {
            0 => event.to_string(),
            1 => format!("{event} (again at {})", seconds(*last)),
            _ => format!("{event} ({repeats} more times until {})", seconds(*last)),
        });
    }
    if 0 < skipped {
        lines.push(format!("{:13}({skipped} less relevant events are left out)", ""));
    }
    lines
}

/// Folds each event into an earlier one that says the same, unless something has changed since. An
/// idle poll would otherwise fill the report.
fn without_repeats<'a>(events: &'a [Event], focus: &Focus<'_>) -> Vec<Entry<'a>> {
    let mut entries = Vec::<Entry<'_>>::new();
    let mut since_change = BTreeMap::<&str, usize>::new();
    for event in events {
        let (time, is_fault) = (event.time(), event.role() == Role::Fault);
        let is_cited = !is_fault && focus.cites(event.cited_as());
        match since_change.get(event.gist()) {
            Some(&first) if !is_cited && !is_fault => {
                entries[first].repeats += 1;
                entries[first].last = time;
            }
            Some(_) | None => {
                if event.role() <= Role::Life {
                    since_change
                        .retain(|_, first| !is_fault && entries[*first].event.role() == Role::Life);
                }
                since_change.insert(event.gist(), entries.len());
                entries.push(Entry { event, is_cited, repeats: 0, last: time });
            }
        }
    }
    entries
}

/// Returns the places of the entries to show: the evidence first, then by their importance, and
/// among equals those nearest to the evidence.
fn choose(entries: &[Entry<'_>], cast: &Cast<'_>, failed_at: Time) -> BTreeSet<usize> {
    let cited = entries.iter().filter(|entry| entry.is_cited).map(|entry| entry.event.time());
    let anchors = Vec::from_iter(cited.chain([failed_at]));
    let end = anchors.iter().copied().max().unwrap_or(failed_at);
    let mut ranked = Vec::new();
    for (place, Entry { event, is_cited, .. }) in entries.iter().enumerate() {
        let is_short = entries.len() <= SHORT_STORY;
        let Some(distance) = cast.distance(event).or(is_short.then_some(2)) else { continue };
        let time = event.time();
        if end + AFTERMATH < time || end < time && event.is_noise() {
            continue;
        }
        let gap = anchors.iter().map(|anchor| anchor.since(time).max(time.since(*anchor))).min();
        ranked.push(((!is_cited, distance, event.role(), gap), end < time, place));
    }
    ranked.order();
    let (after, before): (Vec<_>, Vec<_>) =
        ranked.into_iter().partition(|(_, is_after, _)| *is_after);
    let after = &after[..after.len().min(AFTERMATH_MAX)];
    before.iter().take(EVENTS_MAX - after.len()).chain(after).map(|(.., place)| *place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_a_subject_only_as_a_whole() {
        let reason = "   15.000 s  child cart/12 fails, and \"eu\" is empty";
        let focus = Focus { reason, failed_at: Time::ZERO };
        let named = ["child cart/12", "child cart/1", "child cart", "child eu"];
        assert_eq!(named.map(|subject| focus.names(subject)), [true, false, false, true]);
        let cited = [15, 5].map(|seconds| focus.cites(Time::from_micros(seconds * 1_000_000)));
        assert_eq!(cited, [true, false]);
    }
}
