//! The recent events of a cluster, as one node has seen them.

mod describe;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::{Arc, OnceLock};

use ordu::internal::ShardKind;
use ordu_core::{ChildId, ChildView, MemberStatus, MemberView, Name, NodeId, ProcessId};

use crate::convert::text::{name_text, variant};
use crate::model::{Event, Severity};
use crate::timeline::describe::{Label, Occurrence, describe};

const ENTRIES_MAX: usize = 500;
/// The maximum number of events in the histories of all children together.
const CHILD_EVENTS_MAX: usize = 32_768;
/// The maximum number of events that are listed for one child.
const LISTED_EVENTS_MAX: usize = 100;
/// How long an entry accepts similar events.
const GROUP_MS: u64 = 2_000;
/// The kind of the events that operators cause.
const ACTION: &str = "action";
/// The maximum length of a text. Failures and refusals can contain text of any length.
const TEXT_BYTES_MAX: usize = 512;

/// The recent events of a cluster, as one node has seen them.
///
/// A node reports events only for its own processes. The timeline also derives the starts, moves
/// and failovers of all children from the changes of the read view.
///
/// It keeps 500 entries, in which similar events are counted together. It also keeps the last
/// 32,768 single events of children, and the last two processes of each child.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// The entries, each with the text that similar events have in common.
    entries: VecDeque<(Event, Option<String>)>,
    /// The entries as snapshots share them.
    shared: OnceLock<Arc<Vec<Event>>>,
    child_events: VecDeque<(ChildId, Event)>,
    recorded: u64,
    members: BTreeMap<NodeId, MemberView>,
    children: BTreeMap<ChildId, Track>,
}

/// What an operator has done through the console.
pub(crate) struct OperatorAction {
    /// The name of the token.
    pub(crate) by: String,
    /// A predicate, such as "restarted the child".
    pub(crate) text: String,
    /// Actions with the same series share one entry, in which this text follows their number.
    pub(crate) series: Option<String>,
}

/// What the timeline remembers of a child.
#[derive(Debug, Default)]
struct Track {
    name: Option<Name>,
    is_shard: bool,
    last_process: Option<ProcessId>,
    /// The process before the last one. It can reappear when its member is up again.
    earlier_process: Option<ProcessId>,
    /// Whether the member of the last process was lost while the child did not run.
    has_lost_member: bool,
}

impl Track {
    fn identify(&mut self, view: &ChildView) {
        if self.name != view.name {
            self.name.clone_from(&view.name);
        }
        self.is_shard = ShardKind::decode(&view.kind).is_some();
    }
}

impl Timeline {
    pub(crate) fn record_action(&mut self, time_ms: u64, action: OperatorAction) {
        let occurrence = Occurrence::new(Severity::Info, format!("{} {}", action.by, action.text));
        self.add(time_ms, ACTION, Occurrence { plural: action.series, ..occurrence });
    }

    /// Records an event that no node reports.
    pub(crate) fn note(&mut self, time_ms: u64, severity: Severity, kind: &str, text: String) {
        self.add(time_ms, kind, Occurrence::new(severity, text));
    }

    /// Returns the entries for [`Snapshot::events`](crate::model::Snapshot::events). Calls return
    /// the same list until the next event.
    pub(crate) fn events(&self) -> Arc<Vec<Event>> {
        let copy = || Arc::new(self.entries.iter().map(|(event, _)| event.clone()).collect());
        Arc::clone(self.shared.get_or_init(copy))
    }

    /// Returns the last 100 events of `child`, oldest first.
    pub(crate) fn events_of(&self, child: ChildId) -> Vec<Event> {
        let own = self.child_events.iter().rev().filter(|(id, _)| *id == child);
        let mut events: Vec<_> =
            own.take(LISTED_EVENTS_MAX).map(|(_, event)| event.clone()).collect();
        events.reverse();
        events
    }

    pub(crate) fn record_event(&mut self, time_ms: u64, event: &ordu_core::Event) {
        let occurrence = describe(event, &|child| self.label(child));
        self.add(time_ms, &variant(event), occurrence);
    }

    /// Remembers the names of `children`, for the texts of the next events.
    pub(crate) fn learn_names<'a>(&mut self, children: impl Iterator<Item = &'a ChildView>) {
        children.for_each(|view| self.children.entry(view.id).or_default().identify(view));
    }

    /// Replaces the members, by which the timeline tells a failover from a move.
    pub(crate) fn set_members(&mut self, members: Vec<MemberView>) {
        self.members = members.into_iter().map(|view| (view.node.clone(), view)).collect();
    }

    /// Records a change of a child, or its end if it has no `view`. Without a time, it creates no
    /// event.
    pub(crate) fn record_child(
        &mut self,
        time_ms: Option<u64>,
        child: ChildId,
        view: Option<&ChildView>,
    ) {
        let change = match view {
            Some(view) => self.track(view),
            None if !self.children.contains_key(&child) => None,
            None => Some(("child_ended", Severity::Info, "ended".to_owned())),
        };
        if let (Some(time_ms), Some((kind, severity, what))) = (time_ms, change) {
            let mut occurrence = Occurrence::of_child(severity, child, &self.label(child), &what);
            occurrence.member = view.and_then(|view| Some(view.process.as_ref()?.node().clone()));
            self.add(time_ms, kind, occurrence);
        }
        if view.is_none() {
            self.children.remove(&child);
        }
    }

    /// Remembers the process of a child. If it is new, returns the kind, the severity and the
    /// predicate of the event.
    fn track(&mut self, view: &ChildView) -> Option<(&'static str, Severity, String)> {
        let track = self.children.entry(view.id).or_default();
        track.identify(view);
        if track.last_process == view.process {
            track.has_lost_member = false;
            return None;
        }
        // A member that has left is absent. A member that has failed is down, or has restarted.
        // Others can take over its children while the observer still only suspects it.
        track.has_lost_member |= track.last_process.as_ref().is_some_and(|last| {
            self.members.get(last.node()).is_some_and(|member| {
                matches!(member.status, MemberStatus::Suspect | MemberStatus::Down)
                    || member.incarnation != last.member_id.incarnation()
            })
        });
        let process = view.process.as_ref()?;
        let last = track.last_process.replace(process.clone());
        let to = process.node();
        let has_lost_member = mem::take(&mut track.has_lost_member);
        let has_returned = mem::replace(&mut track.earlier_process, last.clone()) == view.process;
        Some(match last.as_ref().map(ProcessId::node) {
            None => ("child_started", Severity::Info, format!("started on {to}")),
            Some(from) if from == to => {
                ("child_restarted", Severity::Info, format!("restarted on {to}"))
            }
            Some(from) if has_returned => {
                ("child_returned", Severity::Info, format!("returned from {from} to {to}"))
            }
            Some(from) if has_lost_member => {
                ("child_failed_over", Severity::Warning, format!("failed over from {from} to {to}"))
            }
            Some(from) => ("child_moved", Severity::Info, format!("moved from {from} to {to}")),
        })
    }

    /// Returns the name of `child`, or else the start of its id.
    fn label(&self, child: ChildId) -> Label {
        let track = self.children.get(&child);
        let name = track.and_then(|track| track.name.as_ref());
        let text = name.map_or_else(|| format!("child {child:?}"), name_text);
        Label { text, is_shard: track.is_some_and(|track| track.is_shard) }
    }

    fn add(&mut self, time_ms: u64, kind: &str, occurrence: Occurrence) {
        let Occurrence { severity, text, plural, child, member } = occurrence;
        self.recorded += 1;
        self.shared.take();
        let event = Event {
            id: self.recorded,
            time_ms,
            severity,
            kind: kind.to_owned(),
            text: shortened(text),
            count: 1,
            child: child.map(|child| child.to_string()),
            member: member.map(String::from),
        };
        if let Some(child) = child {
            push_bounded(&mut self.child_events, (child, event.clone()), CHILD_EVENTS_MAX);
        }
        let plural = plural.map(shortened);
        // A repair run can take hours.
        let group_ms = if kind == ACTION { u64::MAX } else { GROUP_MS };
        let entries = self.entries.iter_mut().rev();
        let mut recent =
            entries.take_while(|(earlier, _)| time_ms.abs_diff(earlier.time_ms) < group_ms);
        match recent.find(|(_, common)| plural.is_some() && *common == plural) {
            Some((entry, Some(common))) => {
                entry.count += 1;
                entry.child.take_if(|child| Some(&*child) != event.child.as_ref());
                entry.member.take_if(|member| Some(&*member) != event.member.as_ref());
                entry.text = match entry.child {
                    Some(_) => format!("{} ({} times)", event.text, entry.count),
                    None => format!("{} {common}", entry.count),
                };
            }
            Some((_, None)) | None => push_bounded(&mut self.entries, (event, plural), ENTRIES_MAX),
        }
    }
}

fn push_bounded<T>(list: &mut VecDeque<T>, entry: T, max: usize) {
    if list.len() == max {
        list.pop_front();
    }
    list.push_back(entry);
}

fn shortened(text: String) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let end = (0..=TEXT_BYTES_MAX).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &text[..end])
}

#[cfg(test)]
mod tests {
    use ordu_core::{Incarnation, MemberId};

    use super::*;

    #[test]
    fn timeline_is_grouped_and_bounded() {
        let id = |number: u64| ChildId::from_bytes(u128::from(number).to_be_bytes());
        let run = |timeline: &mut Timeline, time_ms, number, node: &str| {
            let member_id = MemberId::new(NodeId::new(node).unwrap(), Incarnation::NONE);
            let view =
                ChildView::new(id(number), "cart".into(), Some(ProcessId { member_id, number }));
            timeline.record_child(Some(time_ms), id(number), Some(&view));
        };
        let mut timeline = Timeline::default();
        (0..3).for_each(|number| run(&mut timeline, number, number, "a"));
        run(&mut timeline, 10, 0, "b");
        let node = NodeId::new("a").unwrap();
        let view = MemberView::new(node.clone(), Incarnation::NONE, MemberStatus::Down);
        timeline.members.insert(node, view);
        (1..3).for_each(|number| run(&mut timeline, 30, number, "b"));
        let events = timeline.events();
        let texts: Vec<&str> = events.iter().map(|event| event.text.as_str()).collect();
        let moved = "child 00000000 moved from a to b";
        assert_eq!(texts, ["3 children started on a", moved, "2 children failed over from a to b"]);
        assert_eq!((&events[0].child, &events[1].child), (&None, &Some(id(0).to_string())));
        assert!(Arc::ptr_eq(&events, &timeline.events()));
        run(&mut timeline, 40, 1, "a");
        let kinds = timeline.events_of(id(1)).into_iter().map(|event| event.kind);
        assert!(kinds.eq(["child_started", "child_failed_over", "child_returned"]));

        for step in 1..=33_000 {
            run(&mut timeline, step * 2_000, 0, if step % 2 == 0 { "b" } else { "c" });
        }
        assert_eq!(timeline.events().len(), 500);
        assert_eq!((timeline.events_of(id(0)).len(), timeline.events_of(id(1)).len()), (100, 0));
    }
}
