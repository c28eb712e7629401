//! A seekable replay of one dump.

use std::collections::BTreeSet;
use std::error::Error;
use std::iter;

use ordu_console::Timeline;
use ordu_core::flight::{Dump, ReplayError};
use ordu_core::{ConfigError, Input, Node, NodeId, Output, Scope, Time, ViewChange};

use crate::base::silent_panics::catch;

/// The number of parts between checkpoints. A seek replays at most one part.
const PARTS: usize = 16;

/// The inputs of a dump on wall time, with checkpoints. Times are milliseconds since 1970.
pub(super) struct Tape {
    dump: Dump,
    /// Each input with its wall time and its time on the clock of the node. There is at least one.
    inputs: Vec<(u64, Time, Input)>,
    checkpoints: Vec<Checkpoint>,
    /// The supervisors and registries that have a mode, a child or a name at any time.
    pub(super) scopes: BTreeSet<ScopeUse>,
    /// The message of the panic at which the dump ends. Its input is not in `inputs`.
    pub(super) panic: Option<String>,
}

/// A supervisor or a registry. Both can have the same name.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum ScopeUse {
    Supervisor(Scope),
    Registry(Scope),
}

struct Checkpoint {
    node: Vec<u8>,
    timeline: Timeline,
    done: usize,
}

pub(super) struct Cursor {
    pub(super) node: Node,
    pub(super) timeline: Timeline,
    /// The number of inputs that the node has handled.
    done: usize,
}

impl Tape {
    /// Replays `dump` once. Returns the reason if it does not end as recorded. With `zero`, times
    /// count from that time of the node instead.
    pub(super) fn new(dump: Dump, zero: Option<Time>) -> Result<Self, String> {
        let mut inputs = on_wall_time(&dump).ok_or("the dump has no reading of the wall clock")?;
        for (time, at, _) in &mut inputs {
            *time = zero.map_or(*time, |zero| at.since(zero).as_millis() as u64);
        }
        let node = dump.initial_node().map_err(|error| reason(&error))?;
        let mut scopes: BTreeSet<ScopeUse> =
            dump.config.modes.keys().copied().map(ScopeUse::Supervisor).collect();
        scopes.extend(node.children().map(|(scope, ..)| ScopeUse::Supervisor(scope)));
        scopes.extend(node.names().map(|(scope, ..)| ScopeUse::Registry(scope)));
        let mut cursor = Cursor { timeline: Timeline::starting_at(&node), node, done: 0 };
        let mut checkpoints = Vec::new();
        let replayed = catch(|| {
            for part in inputs.chunks(inputs.len().div_ceil(PARTS)) {
                let node = Dump::save_node(&cursor.node);
                let timeline = cursor.timeline.clone();
                checkpoints.push(Checkpoint { node, timeline, done: cursor.done });
                for entry in part {
                    let outputs = cursor.handle(entry);
                    scopes.extend(outputs.iter().filter_map(changed_scope));
                }
            }
        });
        let is_last = 0 < cursor.done && cursor.done + 1 == inputs.len();
        let panic = match (dump.state_hash, replayed) {
            (Some(expected), Ok(())) if expected != cursor.node.state_hash() => {
                let actual = cursor.node.state_hash();
                let mismatch = ReplayError::StateMismatch { expected, actual };
                return Err(format!("{mismatch}; the dump is damaged, or of another build"));
            }
            (_, Ok(())) => None,
            (None, Err(panic)) if is_last => Some(panic),
            (_, Err(panic)) => {
                return Err(format!("the node did not panic, but now does: {panic}"));
            }
        };
        inputs.truncate(cursor.done);
        Ok(Self { dump, inputs, checkpoints, scopes, panic })
    }

    pub(super) fn node(&self) -> &NodeId {
        &self.dump.config.id
    }

    /// Returns the times of the first and the last input.
    pub(super) fn range(&self) -> (u64, u64) {
        (self.inputs[0].0, self.inputs[self.inputs.len() - 1].0)
    }

    /// Returns the node after all inputs up to `time`. Continues `cursor` if that is quicker.
    pub(super) fn seek(&self, cursor: Option<Cursor>, time: u64) -> Result<Cursor, ReplayError> {
        let target = self.inputs.partition_point(|(at, ..)| *at <= time);
        let checkpoint = self.checkpoints.iter().rfind(|checkpoint| checkpoint.done <= target);
        let Checkpoint { node, timeline, done } = checkpoint.expect("the start has a checkpoint");
        let mut cursor = match cursor.filter(|cursor| (*done..=target).contains(&cursor.done)) {
            Some(cursor) => cursor,
            None => {
                let node = self.dump.restore_node(node)?;
                Cursor { node, timeline: timeline.clone(), done: *done }
            }
        };
        for entry in &self.inputs[cursor.done..target] {
            cursor.handle(entry);
        }
        Ok(cursor)
    }
}

impl Cursor {
    fn handle(&mut self, (time, at, input): &(u64, Time, Input)) -> Vec<Output> {
        self.node.handle(*at, input.clone());
        let outputs: Vec<Output> = iter::from_fn(|| self.node.poll_output()).collect();
        outputs.iter().for_each(|output| self.timeline.record(*time, output));
        self.done += 1;
        outputs
    }
}

fn changed_scope(output: &Output) -> Option<ScopeUse> {
    if let Output::View(ViewChange::Child { scope, .. }) = output {
        Some(ScopeUse::Supervisor(*scope))
    } else if let Output::View(ViewChange::Name { scope, .. }) = output {
        Some(ScopeUse::Registry(*scope))
    } else {
        None
    }
}

/// Dates each input by the latest reading of the wall clock. The times never decrease.
fn on_wall_time(dump: &Dump) -> Option<Vec<(u64, Time, Input)>> {
    // JavaScript holds integers up to this one.
    const TIME_MAX: u64 = 1 << 53;
    let reading = |at: Time, input: &Input| {
        let Input::WallTime(wall) = input else { return None };
        Some((at.as_micros() / 1_000, wall.as_millis()))
    };
    let mut last = dump.inputs().find_map(|(at, input)| reading(at, &input))?;
    let mut time = 0;
    let date = |(at, input): (Time, Input)| {
        last = reading(at, &input).unwrap_or(last);
        let wall = last.1.saturating_add(at.as_micros() / 1_000).saturating_sub(last.0);
        time = wall.clamp(time, TIME_MAX);
        (time, at, input)
    };
    Some(dump.inputs().map(date).collect())
}

fn reason(error: &ReplayError) -> String {
    if let ReplayError::Config { source: ConfigError::CodeMissing { what, name } } = error {
        return format!(
            "the node used the {what} {name:?}, and only your program has its code; set it in \
             `Dump::config` there, and call `Dump::replay_with`"
        );
    }
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
