//! The dumps of one cluster, aligned by wall time.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use ordu_console::Timeline;
use ordu_console::model::{ApiError, ErrorCode, File, Severity, Snapshot, SourceKind};
use ordu_core::flight::Dump;
use ordu_core::{Node, NodeId};

use crate::console::inference::{Evidence, infer};
use crate::console::script::{PlayScript, STEPS_MAX};
use crate::console::stage::{Stage, add_problem, caught, seconds};
use crate::console::tape::{Cursor, Tape};
use crate::console::test_file::{self, Circumstances};
use crate::output::CommandError;

const FILE_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of inputs in all dumps together. The replay keeps them in memory.
const INPUTS_MAX: u64 = 5_000_000;
/// The maximum size of the cluster in a saved test.
const TEST_NODES_MAX: usize = 64;
const TEST_CHILDREN_MAX: usize = 100;

/// The replay of dumps, as one of their nodes saw it.
pub(super) struct Incident {
    /// The tapes, sorted by node and start. There is at least one.
    tapes: Vec<Tape>,
    observer: NodeId,
    now: u64,
    /// The tape of the observer that is nearest to `now`, and its node at that time.
    shown: Option<(usize, Cursor)>,
}

impl Incident {
    /// Reads and replays the dumps in `files`, of which there is at least one.
    pub(super) fn load(files: &[PathBuf]) -> Result<Self, CommandError> {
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
        let mut tapes = Vec::new();
        for (path, dump) in dumps {
            let (mut dump, mut tape) = (Some(dump), None);
            // The state in a forged dump can cause a panic anywhere.
            let replayed = caught(&mut || tape = dump.take().map(Tape::new));
            let tape = replayed.and_then(|()| tape.expect("the replay has not panicked"));
            let tape = tape.map_err(|reason| unusable(path, reason))?;
            let key = |tape: &Tape| (tape.evidence.node.clone(), tape.range());
            tapes.insert(tapes.partition_point(|other| key(other) < key(&tape)), tape);
        }
        let (observer, (_, end)) = (tapes[0].evidence.node.clone(), tapes[0].range());
        let mut incident = Self { tapes, observer, now: end, shown: None };
        incident.go_to(end).map_err(|error| CommandError::Page(error.message))?;
        Ok(incident)
    }

    /// Returns whether a dump shows a mode, a child or a name of `scope`.
    pub(super) fn mentions(&self, scope: super::tape::ScopeUse) -> bool {
        self.tapes.iter().any(|tape| tape.scopes.contains(&scope))
    }

    /// Returns the last tape of the observer that has begun by `time`, or else its first one.
    fn tape_at(&self, time: u64) -> usize {
        let is_own = |tape: &Tape| tape.evidence.node == self.observer;
        let begun = self.tapes.iter().rposition(|tape| is_own(tape) && tape.range().0 <= time);
        begun.or_else(|| self.tapes.iter().position(is_own)).expect("the observer has a tape")
    }
}

fn read(path: &Path) -> Result<Dump, CommandError> {
    let mut bytes = Vec::new();
    let read = |file: fs::File| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let length = fs::File::open(path).and_then(read).map_err(CommandError::file_error(path))?;
    if FILE_BYTES_MAX < length as u64 {
        return Err(unusable(path, format!("the file exceeds {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Dump::decode(&bytes).map_err(|error| unusable(path, error.to_string()))
}

fn unusable(path: &Path, reason: String) -> CommandError {
    CommandError::Dump { path: path.to_owned(), reason }
}

/// Returns whether `outer` has all inputs of `inner`, as a later dump of the same process can.
fn contains(outer: &Dump, inner: &Dump) -> bool {
    let end = |dump: &Dump| dump.dropped.saturating_add(dump.count);
    (&outer.config.id, outer.seed, outer.created_at)
        == (&inner.config.id, inner.seed, inner.created_at)
        && outer.dropped <= inner.dropped
        && end(inner) <= end(outer)
}

impl Stage for Incident {
    fn now(&self) -> u64 {
        self.now
    }

    fn range(&self) -> (u64, u64) {
        let ranges = self.tapes.iter().map(Tape::range);
        ranges.fold((u64::MAX, 0), |all, one| (all.0.min(one.0), all.1.max(one.1)))
    }

    fn go_to(&mut self, time: u64) -> Result<bool, ApiError> {
        self.now = time.min(self.range().1);
        let index = self.tape_at(self.now);
        let cursor = self.shown.take().filter(|(of, _)| *of == index).map(|(_, cursor)| cursor);
        let cursor = self.tapes[index].seek(cursor, self.now);
        let cursor = cursor.map_err(|error| ApiError::new(ErrorCode::Unavailable, error))?;
        self.shown = Some((index, cursor));
        Ok(true)
    }

    fn position(&self) -> String {
        format!("at {}, as {} saw it", seconds(self.now - self.range().0), self.observer)
    }

    fn machine(&self) -> Option<&Node> {
        self.shown.as_ref().map(|(_, cursor)| &cursor.node)
    }

    fn with_timeline(&self, read: &mut dyn FnMut(&Timeline)) {
        if let Some((_, cursor)) = &self.shown {
            read(&cursor.timeline);
        }
    }

    fn complete(&self, snapshot: &mut Snapshot) {
        snapshot.source = SourceKind::Recorded;
        snapshot.cluster = "recording".to_owned();
        snapshot.observer = self.observer.to_string();
        let observers = &mut snapshot.controls.get_or_insert_default().observers;
        observers.extend(self.tapes.iter().map(|tape| tape.evidence.node.to_string()));
        observers.dedup();

        let (node, now, tape) = (&self.observer, self.now, &self.tapes[self.tape_at(self.now)]);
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

    fn observe(&mut self, node: &str) -> Result<(), ApiError> {
        let tape = self.tapes.iter().find(|tape| tape.evidence.node.as_str() == node);
        let unknown = || ApiError::new(ErrorCode::NotFound, format!("{node:?} has no dump"));
        self.observer = tape.ok_or_else(unknown)?.evidence.node.clone();
        self.go_to(self.now).map(drop)
    }

    fn test(&self) -> Result<File, ApiError> {
        let evidence: Vec<&Evidence> = self.tapes.iter().map(|tape| &tape.evidence).collect();
        let (nodes, steps) = infer(&evidence);
        if TEST_NODES_MAX < nodes.len() || STEPS_MAX < steps.len() {
            let text = format!("a test has at most {TEST_NODES_MAX} nodes and {STEPS_MAX} steps");
            return Err(ApiError::new(ErrorCode::TooLarge, text));
        }
        let tape = &self.tapes[self.tape_at(u64::MAX)];
        let last = tape.seek(None, u64::MAX);
        let last = last.map_err(|error| ApiError::new(ErrorCode::Unavailable, error))?.node;
        // The mode is that of a supervisor that had a conflict, or else of any with children.
        let conflict = evidence.iter().find_map(|evidence| evidence.conflict);
        let supervisor = conflict.or_else(|| last.children().next().map(|(scope, ..)| scope));
        let config = &tape.dump.config;
        let mode = supervisor.and_then(|scope| config.modes.get(&scope));
        let script = PlayScript {
            seed: 1,
            nodes: nodes.len() as u16,
            children: last.children().count().clamp(1, TEST_CHILDREN_MAX) as u16,
            mode: mode.copied().unwrap_or_default(),
            steps,
        };
        let incident = Circumstances { nodes: &nodes, config, has_conflict: conflict.is_some() };
        // The nodes need time to notice the last fault.
        let end = script.end() + 2 * tape.evidence.timeout;
        Ok(test_file::of_incident(&script, end, &incident))
    }
}
