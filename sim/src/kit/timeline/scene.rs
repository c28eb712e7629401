//! Picks the processes, arrows and marks that a timeline shows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ordu::internal::Work;
use ordu_core::internal::Sort as _;
use ordu_core::{StartReason, Time};

use crate::base::host::Host;
use crate::kit::history::{History, TurnRecord, line, show_entity, show_message};
use crate::kit::outage::{Outage, Sort};
use crate::kit::story::{self, Cast, Focus, Role};

/// The most children and entities in one picture.
pub(super) const SUBJECTS_MAX: usize = 4;
/// How long after a failure the picture follows a duplicate, to show how it ends.
const AFTERMATH_US: u64 = 60_000_000;

pub(super) struct Scene<'a> {
    pub(super) hosts: Vec<Host>,
    /// The children and entities that are shown, the most important first.
    pub(super) subjects: Vec<String>,
    /// How many others the run had.
    pub(super) hidden: usize,
    pub(super) outages: &'a [Outage],
    pub(super) bars: Vec<Bar>,
    pub(super) arrows: Vec<Arrow>,
    pub(super) marks: Vec<Mark>,
    pub(super) overlaps: Vec<Overlap>,
    pub(super) failed_at: Option<Time>,
}

/// A process of a child, a connection, a subscription, or the time in which an entity was awake on
/// one machine.
pub(super) struct Bar {
    pub(super) subject: usize,
    pub(super) host: Host,
    pub(super) label: String,
    pub(super) tooltip: String,
    pub(super) from: Time,
    pub(super) to: Option<Time>,
    /// Whether it has ended with an error or a crash.
    pub(super) has_failed: bool,
}

/// A child continues in another process.
pub(super) struct Arrow {
    pub(super) sort: ArrowSort,
    /// The bar and the time at which the arrow begins.
    pub(super) from: (usize, Time),
    pub(super) to: (usize, Time),
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum ArrowSort {
    Move,
    Merge,
    Failover,
}

pub(super) struct Mark {
    pub(super) sort: MarkSort,
    pub(super) place: Place,
    pub(super) at: Time,
    pub(super) tooltip: String,
    /// Set if the failure refers to this mark.
    pub(super) label: Option<String>,
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum MarkSort {
    Turn,
    FailedCall,
    Gap,
    Effect,
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Place {
    Bar(usize),
    Machine(Host),
}

/// A time in which two bars belong to one child.
pub(super) struct Overlap {
    pub(super) bars: [usize; 2],
    pub(super) from: Time,
    pub(super) to: Option<Time>,
}

impl<'a> Scene<'a> {
    pub(super) fn of(
        hosts: impl Iterator<Item = Host>,
        history: &'a History,
        focus: Option<&Focus<'_>>,
    ) -> Self {
        let (subjects, hidden) = pick_subjects(history, focus);
        let mut scene = Self {
            hosts: hosts.collect(),
            subjects,
            hidden,
            outages: &history.outages,
            bars: Vec::new(),
            arrows: Vec::new(),
            marks: Vec::new(),
            overlaps: Vec::new(),
            failed_at: focus.map(|focus| focus.failed_at),
        };
        let of_processes = scene.add_processes(history);
        scene.add_handovers(history, &of_processes);
        scene.add_turns(history, &of_processes, focus);
        scene.add_effects(history, &of_processes, focus);
        scene.add_failures(history);
        scene
    }

    /// Returns the moments that the picture must show.
    pub(super) fn key_times(&self) -> Vec<Time> {
        let outages = self.outages.iter().flat_map(|outage| [Some(outage.from), outage.to]);
        // A child that keeps failing to start would leave no quiet stretch to shorten.
        let lasting = self.bars.iter().filter(|bar| {
            !bar.has_failed || bar.to.is_none_or(|to| 1 <= to.since(bar.from).as_secs())
        });
        let bars = lasting.flat_map(|bar| [Some(bar.from), bar.to]);
        let arrows = self.arrows.iter().map(|arrow| arrow.to.1);
        let cited = self.marks.iter().filter(|mark| mark.label.is_some()).map(|mark| mark.at);
        let mut times = Vec::from_iter(outages.chain(bars).flatten().chain(arrows).chain(cited));
        match self.failed_at {
            Some(failed_at) => {
                let ends =
                    self.overlaps.iter().filter(|it| it.from <= failed_at).flat_map(|it| it.to);
                let is_soon = |end: &Time| end.as_micros() < failed_at.as_micros() + AFTERMATH_US;
                let end = ends.filter(is_soon).fold(failed_at, Time::max);
                times.retain(|time| *time <= end);
                times.push(failed_at);
            }
            None => {
                let marks = || self.marks.iter().map(|mark| mark.at);
                let first = marks().min().unwrap_or_default();
                let is_eventful = 1 < times.len();
                times.extend(marks().max().filter(|_| !is_eventful).into_iter().chain([first]));
            }
        }
        times
    }

    pub(super) fn subject(&self, name: &str) -> Option<usize> {
        self.subjects.iter().position(|subject| subject == name)
    }

    /// Returns the bar of each process that is shown.
    fn add_processes(&mut self, history: &History) -> BTreeMap<usize, usize> {
        let mut bars = BTreeMap::new();
        for (place, process) in history.processes.iter().enumerate() {
            let child = process.describe();
            let Some(subject) = self.subject(&child) else { continue };
            let begin = line(process.began, process.start_text());
            let end = process.ended.map(|at| line(at, process.end_text())).unwrap_or_default();
            bars.insert(place, self.bars.len());
            self.bars.push(Bar {
                subject,
                host: process.host,
                label: format!("{} #{}", child.trim_start_matches("child "), process.number),
                tooltip: format!("{}\n{begin}\n{end}", process.describe_process()),
                from: process.began.at,
                to: process.ended.map(|ended| ended.at),
                has_failed: process.has_failed() || process.has_crashed,
            });
        }
        for duplicate in history.duplicates() {
            let [Some(a), Some(b)] = duplicate.processes.map(|it| bars.get(&it)) else { continue };
            let (from, to) = (duplicate.from.at, duplicate.to.map(|to| to.at));
            self.overlaps.push(Overlap { bars: [*a, *b], from, to });
        }
        bars
    }

    fn add_handovers(&mut self, history: &History, bars: &BTreeMap<usize, usize>) {
        let mut add = |sort, from: Option<usize>, to: usize, at: Time| {
            let Some((from, to)) = from.and_then(|from| bars.get(&from)).zip(bars.get(&to)) else {
                return;
            };
            let left_at = self.bars[*from].to.map_or(at, |end| end.min(at));
            if self.bars[*from].host != self.bars[*to].host {
                self.arrows.push(Arrow { sort, from: (*from, left_at), to: (*to, at) });
            }
        };
        for (place, process) in history.processes.iter().enumerate() {
            let earlier = history.processes[..place].iter();
            let mut earlier = earlier.enumerate().filter(|(_, other)| other.child == process.child);
            let previous = earlier.rfind(|(_, other)| other.has_started).map(|(place, _)| place);
            if process.reason == StartReason::Moved {
                let from = process.inherits_from.flatten().or(previous);
                add(ArrowSort::Move, from, place, process.began.at);
            } else if process.reason == StartReason::FailedOver {
                add(ArrowSort::Failover, previous, place, process.began.at);
            }
        }
        for merge in &history.merges {
            add(ArrowSort::Merge, merge.loser, merge.winner, merge.at.at);
        }
    }

    /// Marks the turns on their bars. An entity gets its bars here, because only its turns tell
    /// where it is awake.
    fn add_turns(
        &mut self,
        history: &History,
        of_processes: &BTreeMap<usize, usize>,
        focus: Option<&Focus<'_>>,
    ) {
        let mut awake = BTreeMap::new();
        for turn in &history.turns {
            let bar = match &turn.of_child {
                Some(of_child) => of_processes.get(&of_child.process).copied(),
                None => self.entity_bar(turn, &mut awake),
            };
            let (Some(bar), Some(message)) = (bar, turn.message()) else { continue };
            let at = turn.began.at;
            let is_cited = focus.is_some_and(|focus| focus.cites(at));
            let label = is_cited.then(|| show_message(message));
            let tooltip = turn.describe();
            self.marks.push(Mark {
                sort: MarkSort::Turn,
                place: Place::Bar(bar),
                at,
                tooltip,
                label,
            });
        }
    }

    /// Returns the bar of the entity of `turn`. `awake` has the latest bar of each entity.
    fn entity_bar(
        &mut self,
        turn: &TurnRecord,
        awake: &mut BTreeMap<usize, usize>,
    ) -> Option<usize> {
        let name = show_entity(turn.entity.as_ref()?);
        let (subject, host, now) = (self.subject(&name)?, turn.host, turn.began.at);
        let is_current = |bar: &Bar| bar.host == host && bar.to.is_none_or(|to| now < to);
        let current = awake.get(&subject).copied();
        let bar = current.filter(|bar| is_current(&self.bars[*bar])).unwrap_or_else(|| {
            // The store has given the entity to this machine, so the earlier one cannot commit.
            if let Some(earlier) = current.map(|bar| &mut self.bars[bar]) {
                earlier.to = Some(earlier.to.map_or(now, |to| to.min(now)));
            }
            let is_death = |it: &&Outage| (it.host, it.sort) == (Some(host), Sort::Down);
            let to = self.outages.iter().filter(is_death).map(|it| it.from).find(|at| now < *at);
            let tooltip = format!("{name} on {host}");
            let label = name;
            self.bars.push(Bar { subject, host, label, tooltip, from: now, to, has_failed: false });
            self.bars.len() - 1
        });
        awake.insert(subject, bar);
        if matches!(turn.work, Work::Stop | Work::Delete) {
            self.bars[bar].to = Some(now);
        }
        Some(bar)
    }

    fn add_effects(
        &mut self,
        history: &History,
        of_processes: &BTreeMap<usize, usize>,
        focus: Option<&Focus<'_>>,
    ) {
        for request in history.requests.iter().filter(|request| request.has_effect()) {
            let at = request.began.at;
            let is_cited = focus.is_some_and(|focus| focus.cites(at));
            let name = history.subject_of(request.caller, request.source);
            let subject = name.and_then(|name| self.subject(&name));
            let of_entity = || {
                let is_there =
                    |bar: &Bar| Some((bar.subject, bar.host)) == subject.zip(request.host);
                self.bars.iter().rposition(|bar| is_there(bar) && bar.from <= at)
            };
            let bar = match request.source {
                Some(source) => of_processes.get(&source.process).copied(),
                None => of_entity(),
            };
            let machine =
                request.host.filter(|_| is_cited || subject.is_some()).map(Place::Machine);
            let Some(place) = bar.map(Place::Bar).or(machine) else { continue };
            let unanswered = if request.reply.is_none() { " (no answer)" } else { "" };
            let label = is_cited.then(|| format!("{}{unanswered}", request.what));
            if is_cited {
                // The effect says more than the turn that has caused it.
                let same = self.marks.iter_mut().filter(|it| (it.place, it.at) == (place, at));
                same.for_each(|turn| turn.label = None);
            }
            let tooltip = history.describe_request(request);
            self.marks.push(Mark { sort: MarkSort::Effect, place, at, tooltip, label });
        }
    }

    fn add_failures(&mut self, history: &History) {
        for request in history.requests.iter().filter(|request| request.reply.is_none()) {
            let name = history.subject_of(request.caller, request.source);
            let (Some(host), Some(ended)) = (request.host, request.ended) else { continue };
            if name.is_some_and(|name| self.subject(&name).is_some()) {
                let (place, tooltip) = (Place::Machine(host), history.describe_request(request));
                let sort = MarkSort::FailedCall;
                self.marks.push(Mark { sort, place, at: ended.at, tooltip, label: None });
            }
        }
        for call in &history.calls {
            let Some((at, Err(_))) = &call.outcome else { continue };
            if self.subject(&history.recipient(&call.to)).is_some() {
                let (place, tooltip) = (Place::Machine(call.host), call.describe());
                let sort = MarkSort::FailedCall;
                self.marks.push(Mark { sort, place, at: at.at, tooltip, label: None });
            }
        }
    }
}

/// Returns the children and entities to show, and the number of the others: the culprits and their
/// partners, or else those to which most has happened.
fn pick_subjects(history: &History, focus: Option<&Focus<'_>>) -> (Vec<String>, usize) {
    let events = story::events(history);
    let cast = Cast::of(&events, focus);
    // For each subject: its duplicates, and its events of each role.
    let mut counts = BTreeMap::<String, [usize; 4]>::new();
    counts.extend(history.processes.iter().map(|process| (process.describe(), [0; 4])));
    counts.extend(history.entities().into_keys().map(|entity| (show_entity(entity), [0; 4])));
    // Users and groups are shown only if a failure concerns them.
    let involved = cast.culprits.iter().chain(&cast.partners);
    let listeners = involved.filter(|name| name.starts_with("user ") || name.starts_with("group "));
    counts.extend(listeners.map(|name| ((*name).to_owned(), [0; 4])));
    let mut count = |subject: &str, column: usize| {
        if let Some(counts) = counts.get_mut(subject) {
            counts[column] += 1;
        }
    };
    for duplicate in history.duplicates() {
        count(&history.processes[duplicate.processes[0]].describe(), 0);
    }
    for event in &events {
        let column = match event.role() {
            Role::Fault | Role::Life => 1,
            Role::Failure => 2,
            Role::Change | Role::Routine => 3,
        };
        event.subjects().for_each(|subject| count(subject, column));
    }
    let total = counts.len();
    let is_culprit = |name: &str| cast.culprits.contains(name);
    let has_culprit = counts.keys().any(|name| is_culprit(name));
    let mut ranked = Vec::from_iter(counts);
    ranked.retain(|(name, _)| !has_culprit || is_culprit(name) || cast.partners.contains(&**name));
    ranked.order_by_key(|(name, counts)| Reverse((is_culprit(name), *counts)));
    ranked.truncate(SUBJECTS_MAX);
    let hidden = total - ranked.len();
    (ranked.into_iter().map(|(name, _)| name).collect(), hidden)
}
