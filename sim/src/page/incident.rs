//! The dumps of one cluster, aligned by wall time.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use ordu_console::Timeline;
use ordu_console::model::{ApiError, ErrorCode, Problem, Severity, Snapshot, SourceKind};
use ordu_core::flight::Dump;
use ordu_core::{Node, NodeId};

use crate::base::silent_panics::catch;
use crate::page::tape::{Cursor, ScopeUse, Tape};

const FILE_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of inputs in all dumps together. The replay keeps them in memory.
const INPUTS_MAX: u64 = 5_000_000;

/// The replay of dumps, as one of their nodes saw it. Times are milliseconds.
pub(super) struct Incident {
    /// The tapes, sorted by node and start. There is at least one.
    tapes: Vec<Tape>,
    observer: NodeId,
    now: u64,
    /// The tape of the observer that is nearest to `now`, and its node at that time.
    shown: Option<(usize, Cursor)>,
    /// The calls and faults of a run of the kit, and why it has failed.
    story: Vec<(u64, String)>,
    failure: Option<String>,
}

impl Incident {
    pub(super) fn load(files: &[PathBuf]) -> Result<Self, String> {
        let mut dumps: Vec<(&Path, Dump)> = Vec::new();
        for path in files {
            let dump = read(path)?;
            if !dumps.iter().any(|(_, other)| contains(other, &dump)) {
                dumps.retain(|(_, other)| !contains(&dump, other));
                dumps.push((path, dump));
            }
            if INPUTS_MAX < dumps.iter().map(|(_, dump)| dump.count).sum() {
                let reason = format!("the dumps have over {INPUTS_MAX} inputs; open fewer of them");
                return Err(unusable(path, reason));
            }
        }
        let tapes = dumps.into_iter().map(|(path, dump)| {
            // The state in a forged dump can cause a panic anywhere.
            catch(|| Tape::new(dump, None)).and_then(|tape| tape).map_err(|why| unusable(path, why))
        });
        Self::new(tapes.collect::<Result<_, _>>()?)
    }

    /// Replays a failed run of the kit, which begins at the true time `zero`. Its story joins the
    /// timeline.
    #[cfg(feature = "madsim")]
    pub(super) fn of_run(
        dumps: Vec<Dump>,
        zero: ordu_core::Time,
        story: Vec<(ordu_core::Time, String)>,
        violation: &crate::base::verdict::Violation,
    ) -> Result<Self, String> {
        let tapes =
            dumps.into_iter().filter(|dump| 0 < dump.count).map(|dump| Tape::new(dump, Some(zero)));
        let mut incident = Self::new(tapes.collect::<Result<_, _>>()?)?;
        let untimed =
            |line: &str| line.split_once(" s  ").map_or(line, |(_, text)| text).to_owned();
        incident.story =
            story.iter().map(|(at, line)| (at.as_micros() / 1_000, untimed(line))).collect();
        let failure = format!("{} fails: {}", violation.promise, violation.reason);
        incident.failure = Some(failure);
        incident.go_to(violation.at_us.div_ceil(1_000)).map_err(|error| error.message)?;
        Ok(incident)
    }

    fn new(mut tapes: Vec<Tape>) -> Result<Self, String> {
        tapes.sort_by_key(|tape| (tape.node().clone(), tape.range()));
        let first = tapes.first().ok_or("there is no dump")?;
        let observer = first.node().clone();
        let (_, now) = first.range();
        let mut incident = Self { tapes, observer, now, shown: None, story: vec![], failure: None };
        incident.go_to(now).map_err(|error| error.message)?;
        Ok(incident)
    }

    /// Returns whether a dump shows a mode, a child or a name of `scope`.
    pub(super) fn mentions(&self, scope: ScopeUse) -> bool {
        self.tapes.iter().any(|tape| tape.scopes.contains(&scope))
    }

    /// Returns the last tape of the observer that has begun by `time`, or else its first one.
    fn tape_at(&self, time: u64) -> usize {
        let is_own = |tape: &Tape| *tape.node() == self.observer;
        let begun = self.tapes.iter().rposition(|tape| is_own(tape) && tape.range().0 <= time);
        begun.or_else(|| self.tapes.iter().position(is_own)).expect("the observer has a tape")
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Returns the earliest and the latest time in any dump.
    pub(super) fn range(&self) -> (u64, u64) {
        let ranges = self.tapes.iter().map(Tape::range);
        ranges.fold((u64::MAX, 0), |all, one| (all.0.min(one.0), all.1.max(one.1)))
    }

    /// Goes to `time`, or to the end of the range if that is earlier.
    pub(super) fn go_to(&mut self, time: u64) -> Result<(), ApiError> {
        self.now = time.min(self.range().1);
        let index = self.tape_at(self.now);
        let cursor = self.shown.take().filter(|(tape, _)| *tape == index).map(|(_, cursor)| cursor);
        let cursor = self.tapes[index].seek(cursor, self.now);
        let cursor = cursor.map_err(|error| ApiError::new(ErrorCode::Unavailable, error))?;
        self.shown = Some((index, cursor));
        Ok(())
    }

    /// Describes the current moment for people.
    pub(super) fn position(&self) -> String {
        format!("at {}, as {} saw it", seconds(self.now - self.range().0), self.observer)
    }

    /// Returns the state machine of the observer, unless the last seek has failed.
    pub(super) fn machine(&self) -> Option<&Node> {
        self.shown.as_ref().map(|(_, cursor)| &cursor.node)
    }

    pub(super) fn timeline(&self) -> Option<&Timeline> {
        self.shown.as_ref().map(|(_, cursor)| &cursor.timeline)
    }

    /// Sets the source, the cluster and the observers, and adds the problems of the replay.
    pub(super) fn complete(&self, snapshot: &mut Snapshot) {
        snapshot.source = SourceKind::Recorded;
        snapshot.cluster = "recording".to_owned();
        snapshot.observer = self.observer.to_string();
        let observers = &mut snapshot.controls.get_or_insert_default().observers;
        observers.extend(self.tapes.iter().map(|tape| tape.node().to_string()));
        observers.dedup();

        if let Some(failure) = &self.failure {
            snapshot.source = SourceKind::Simulated;
            snapshot.cluster = "simulation".to_owned();
            add_problem(snapshot, Severity::Error, "broken-promise", failure.clone());
            let mut story = Timeline::new();
            for (time, text) in self.story.iter().filter(|(time, _)| *time <= self.now) {
                story.note(*time, Severity::Info, "action", text.clone());
            }
            let mut events = [&snapshot.events[..], &story.events()].concat();
            events.sort_by_key(|event| event.time_ms);
            (1..).zip(&mut events).for_each(|(id, event)| event.id = id);
            snapshot.events = events.into();
        }

        let node = &self.observer;
        let now = self.now;
        let tape = &self.tapes[self.tape_at(self.now)];
        let (start, end) = tape.range();
        if let Some(panic) = tape.panic.as_ref().filter(|_| end <= now) {
            add_problem(snapshot, Severity::Error, "panic", format!("{node} panicked: {panic}"));
        } else if now < start {
            let text = format!("the dump of {node} begins {} later", seconds(start - now));
            add_problem(snapshot, Severity::Warning, "not-recorded", text);
        } else if end < now {
            let text = format!("the dump of {node} ended {} earlier", seconds(now - end));
            add_problem(snapshot, Severity::Warning, "not-recorded", text);
        }
    }

    pub(super) fn observe(&mut self, node: &str) -> Result<(), ApiError> {
        let tape = self.tapes.iter().find(|tape| tape.node().as_str() == node);
        let unknown = || ApiError::new(ErrorCode::NotFound, format!("{node:?} has no dump"));
        self.observer = tape.ok_or_else(unknown)?.node().clone();
        self.go_to(self.now)
    }
}

fn read(path: &Path) -> Result<Dump, String> {
    let mut bytes = Vec::new();
    let read = |file: fs::File| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let length =
        fs::File::open(path).and_then(read).map_err(|error| unusable(path, error.to_string()))?;
    if FILE_BYTES_MAX < length as u64 {
        return Err(unusable(path, format!("the file exceeds {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Dump::decode(&bytes).map_err(|error| unusable(path, error.to_string()))
}

fn unusable(path: &Path, reason: String) -> String {
    format!("cannot replay {}: {reason}", path.display())
}

/// Returns whether `outer` has all inputs of `inner`, as a later dump of the same process can.
fn contains(outer: &Dump, inner: &Dump) -> bool {
    let end = |dump: &Dump| dump.dropped.saturating_add(dump.count);
    (&outer.config.id, outer.seed, outer.created_at)
        == (&inner.config.id, inner.seed, inner.created_at)
        && outer.dropped <= inner.dropped
        && end(inner) <= end(outer)
}

fn add_problem(snapshot: &mut Snapshot, severity: Severity, code: &str, text: String) {
    let title = code.replace('-', " ");

    snapshot
        .health
        .problems
        .insert(0, Problem { code: code.to_owned(), severity, title, text, subject: None });
}

/// Returns milliseconds as seconds, such as `1.500 s`.
fn seconds(time: u64) -> String {
    format!("{}.{:03} s", time / 1_000, time % 1_000)
}
