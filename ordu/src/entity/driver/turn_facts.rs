//! Tells a simulation what a turn does with its state, its timers and its jobs.

use std::sync::Mutex;

use ordu_core::internal::Map;
use ordu_core::{Blob, WallTime};
use ordu_shards::{CallCommand, Event, EventKind, Timer, Turn, TurnOutcome, Work};

use crate::entity::execution::turn::NodeShell;
use crate::entity::store::Shard;
use crate::telemetry::observer::{Fact, StagedCommit, Watch};
use crate::util::locks::lock;

pub(super) fn note(
    watch: &Watch,
    turn: &Turn<NodeShell>,
    outcome: &TurnOutcome<NodeShell>,
    now: WallTime,
) {
    if let Work::Timer(timer, _) = &turn.work {
        watch.note(|| Fact::Fired(timer.name.clone()));
    }
    if let TurnOutcome::Refused(failure) = outcome {
        watch.note(|| Fact::RolledBack(format!("it refuses the message: {failure:?}")));
    }
    if let TurnOutcome::Erred { error, only_reads: false, .. } = outcome {
        watch.note(|| Fact::Ordered(format!("is rolled back for the error {error:?}")));
    }
    let TurnOutcome::Finished(finished) = outcome else { return };
    for command in &finished.commands {
        let clause = match command {
            CallCommand::Send(_) => continue,
            CallCommand::SetTimer(Timer { name, due, .. }) => {
                format!("sets the timer {name:?} to fire in {:?}", due.since(now))
            }
            CallCommand::CancelTimer(name) => format!("cancels the timer {name:?}"),
            CallCommand::StartJob(job) => format!("starts the job {:?}", job.name),
            CallCommand::CancelJob(name) => format!("cancels the job {name:?}"),
        };
        watch.note(|| Fact::Ordered(clause));
    }
}

/// The turns whose code has returned, by their entities. The machine may have to read a row before
/// it tells what has become of them.
#[derive(Default)]
pub(super) struct EndingTurns(Mutex<Map<(Shard, Blob), EndingTurn>>);

struct EndingTurn {
    watch: Watch,
    state: Option<Blob>,
}

impl EndingTurns {
    pub(super) fn add(&self, turn: &Turn<NodeShell>, watch: Watch) {
        let entity = (turn.entity.shard.clone(), turn.entity.key.bytes().clone());
        lock(&self.0).insert(entity, EndingTurn { watch, state: turn.state.clone() });
    }

    /// The next event of an entity ends its turn, unless it concerns an earlier epoch.
    pub(super) fn handle(&self, event: &Event) {
        if matches!(event.kind, EventKind::TurnLost(_) | EventKind::EffectLost(_)) {
            return;
        }
        if matches!(event.kind, EventKind::Fenced | EventKind::Released) {
            return lock(&self.0).retain(|(shard, _), _| *shard != event.shard);
        }
        let entity = (event.shard.clone(), event.key.clone().unwrap_or_default());
        let Some(EndingTurn { watch, state }) = lock(&self.0).remove(&entity) else { return };
        if let EventKind::TurnStaged { epoch, sequence, exists, .. } = event.kind {
            watch.note(|| staged(state.filter(|_| exists), &event.shard, epoch, sequence));
        } else if let EventKind::TurnRolledBack(cause) = &event.kind {
            watch.note(|| Fact::RolledBack(cause.to_string()));
        }
    }
}

/// Returns the fact that a turn has added `state` to a commit of `shard`.
pub(super) fn staged(state: Option<Blob>, shard: &Shard, epoch: u64, sequence: u64) -> Fact {
    let commit = StagedCommit {
        kind: shard.kind().to_owned(),
        shard_number: shard.number(),
        shard_count: shard.count(),
        epoch,
        sequence,
    };
    Fact::Staged { state, commit }
}
