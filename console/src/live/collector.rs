//! Asks the members for their events, and knows whose are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ordu::internal::history::{EventList, EventPage, NoEvents, events_of};
use ordu::{Node, NodeId};
use ordu_core::{Incarnation, MemberStatus};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::convert::text::list;
use crate::model::{EventSummary, Events, Gap, GapCause};
use crate::timeline::{EventQuery, RECENT_LOSS_MS, Timeline};

/// How long a member may take for one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits for a member. A frozen one must not hold it up.
const LATE: Duration = Duration::from_millis(500);

/// The maximum number of nodes that the text of a gap names.
const NAMED_MAX: usize = 5;

pub(super) const ALL_LISTS: &[EventList] = &[EventList::Notable, EventList::Routine];

/// One list of one member.
type SourceId = (NodeId, Incarnation, EventList);

pub(super) struct Collector {
    node: Node,
    state: Mutex<Collected>,
    /// Counts the changes of the timeline, and wakes those who wait for a source.
    changes: watch::Sender<u64>,
}

#[derive(Default)]
pub(super) struct Collected {
    pub(super) timeline: Timeline,
    sources: BTreeMap<SourceId, Source>,
    /// The members that were down at the last look.
    down: BTreeSet<NodeId>,
}

#[derive(Default)]
struct Source {
    /// The number of the last event that has arrived.
    last: u64,
    asked: Option<Instant>,
    is_asked: bool,
    /// The result of the last time that it was asked; `None` before the first one.
    result: Option<Result<(), NoEvents>>,
    has_skipped: bool,
}

impl Collector {
    pub(super) fn new(node: Node) -> Arc<Self> {
        Arc::new(Self { node, state: Mutex::default(), changes: watch::Sender::default() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Collected> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    /// Asks for `lists` each member that has not been asked for `age_max`. Returns the sources
    /// that have answered in time so far.
    pub(super) fn ask_members(
        self: &Arc<Self>,
        lists: &[EventList],
        age_max: Duration,
    ) -> Vec<SourceId> {
        let (due, punctual) = self.lock().begin_asking(&self.node, lists, age_max);
        for source in due {
            tokio::spawn(Arc::clone(self).ask(source));
        }
        punctual
    }

    /// Like [`ask_members`](Self::ask_members), and waits for the answers until they are [`LATE`].
    pub(super) async fn catch_up(self: &Arc<Self>, lists: &[EventList], age_max: Duration) {
        let mut changes = self.changes.subscribe();
        let awaited = self.ask_members(lists, age_max);
        let wait = async {
            while awaited.iter().any(|id| self.lock().sources.get(id).is_some_and(|it| it.is_asked))
            {
                drop(changes.changed().await);
            }
        };
        // The members that are late show as gaps.
        let _ = timeout(LATE, wait).await;
    }

    /// Reads the pages of a source. A member that records faster than this reads cannot keep the
    /// task going, because it ends after as many events as a list holds.
    async fn ask(self: Arc<Self>, (id, mut after): (SourceId, u64)) {
        let (member, _, list) = &id;
        let admin = self.node.admin();
        let mut received = 0;
        let result = loop {
            let page = match events_of(&admin, member, (*list, after), PAGE_TIMEOUT).await {
                Ok(page) => page,
                Err(error) => break Err(error),
            };
            let count: usize = page.events.iter().map(|(_, events)| events.len()).sum();
            let has_more = page.has_more && 0 < count;
            after = page.last;
            received += count;
            self.lock().add_page(&id, page);
            if !has_more || list.capacity() <= received {
                break Ok(());
            }
            tokio::task::yield_now().await;
        };
        if let Some(source) = self.lock().sources.get_mut(&id) {
            source.is_asked = false;
            source.result = Some(result);
        }
        self.changes.send_modify(|changes| *changes += received as u64);
    }
}

impl Collected {
    /// Returns the sources to ask, each with its last known event, and the sources to wait for.
    fn begin_asking(
        &mut self,
        node: &Node,
        lists: &[EventList],
        age_max: Duration,
    ) -> (Vec<(SourceId, u64)>, Vec<SourceId>) {
        let members = node.members();
        let down = members.iter().filter(|member| member.status == MemberStatus::Down);
        self.down = down.map(|member| member.node.clone()).collect();
        // A node has its own events before it is a member, and keeps them in a new incarnation.
        let others = members.into_iter().filter(|member| member.node != *node.id());
        let mut current = BTreeMap::from_iter(others.map(|it| (it.node, it.incarnation)));
        current.insert(node.id().clone(), Incarnation::NONE);
        self.sources.retain(|(member, incarnation, _), _| current.get(member) == Some(incarnation));

        let mut due = Vec::new();
        let mut awaited = Vec::new();
        for (member, incarnation) in current.into_iter().filter(|(it, _)| !self.down.contains(it)) {
            let age_max = if member == *node.id() { Duration::ZERO } else { age_max };
            for list in lists {
                let id = (member.clone(), incarnation, *list);
                let source = self.sources.entry(id.clone()).or_default();
                if !source.is_asked && source.asked.is_none_or(|at| age_max <= at.elapsed()) {
                    source.is_asked = true;
                    source.asked = Some(Instant::now());
                    due.push((id.clone(), source.last));
                }
                let is_silent = source.result == Some(Err(NoEvents::Silent)) || source.is_late();
                awaited.extend((!is_silent).then_some(id));
            }
        }
        (due, awaited)
    }

    fn add_page(&mut self, id: &SourceId, page: EventPage) {
        if let Some(source) = self.sources.get_mut(id) {
            source.last = page.last;
            source.has_skipped |= page.has_skipped;
        }
        let (member, _, list) = id;
        for (wording, occurrences) in page.events {
            self.timeline.add((member, *list), wording, occurrences);
        }
    }

    pub(super) fn summary(&self) -> EventSummary {
        let duplicates = self.timeline.duplicates();
        EventSummary { duplicates, losses: self.timeline.losses(), gaps: self.gaps(0) }
    }

    pub(super) fn select(&self, query: &EventQuery) -> Events {
        let mut gaps = self.gaps(0);
        gaps.retain(|gap| gap.cause != GapCause::StartsDropped || query.includes_routine());
        Events { gaps, ..self.timeline.select(query) }
    }

    /// Returns the gaps that can hide a recent loss.
    pub(super) fn recent_gaps(&self, now_ms: u64) -> Vec<Gap> {
        let mut gaps = self.gaps(now_ms.saturating_sub(RECENT_LOSS_MS));
        gaps.retain(|gap| !matches!(gap.cause, GapCause::StartsDropped | GapCause::FaultsDropped));
        gaps
    }

    /// Leaves out the members that have stopped before `since_ms`.
    fn gaps(&self, since_ms: u64) -> Vec<Gap> {
        let mut gaps = BTreeMap::<GapCause, BTreeSet<&NodeId>>::new();
        let mut add = |cause, node| gaps.entry(cause).or_default().insert(node);
        for node in &self.down {
            add(GapCause::Unreachable, node);
        }
        for node in self.timeline.stopped_members(since_ms) {
            add(GapCause::Stopped, node);
        }
        for ((node, _, list), source) in &self.sources {
            match source.result {
                _ if self.down.contains(node) => false,
                Some(Err(NoEvents::Silent)) => add(GapCause::Unreachable, node),
                Some(Err(NoEvents::Unsupported)) => add(GapCause::Unsupported, node),
                None => add(GapCause::Loading, node),
                Some(Ok(())) if source.is_late() => add(GapCause::Loading, node),
                Some(Ok(())) => false,
            };
            if source.has_skipped || self.timeline.has_dropped(*list) {
                let is_routine = *list == EventList::Routine;
                add(
                    if is_routine { GapCause::StartsDropped } else { GapCause::FaultsDropped },
                    node,
                );
            }
        }
        gaps.into_iter().map(|(cause, nodes)| gap(cause, &nodes)).collect()
    }
}

impl Source {
    fn is_late(&self) -> bool {
        self.is_asked && self.asked.is_some_and(|at| LATE <= at.elapsed())
    }
}

fn gap(cause: GapCause, nodes: &BTreeSet<&NodeId>) -> Gap {
    let mut names = list(nodes.iter().take(NAMED_MAX));
    if NAMED_MAX < nodes.len() {
        names = format!("{names} and {} more", nodes.len() - NAMED_MAX);
    }
    let text = match cause {
        GapCause::Unreachable => format!("Out of reach, so events may be missing: {names}."),
        GapCause::Loading => format!("The events of {names} have not arrived yet."),
        GapCause::Unsupported => format!("There is no record of the events of {names}."),
        GapCause::Stopped => format!("Events of {names} from before a stop may be missing."),
        GapCause::FaultsDropped => format!("The oldest faults of {names} have been dropped."),
        GapCause::StartsDropped => {
            format!("The oldest starts, moves and ends on {names} have been dropped.")
        }
    };
    Gap { cause, nodes: nodes.iter().map(ToString::to_string).collect(), text }
}
