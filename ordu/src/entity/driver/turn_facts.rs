//! Tells a simulation what a turn does with its state, its timers and its jobs.

use std::time::Duration;

use ordu_core::{Blob, WallTime};
use ordu_shards::{JobOrder, Outcome, Turn, Work};

use crate::entity::execution::turn::NodeShell;
use crate::entity::store::Shard;
use crate::telemetry::observer::{Fact, StagedCommit, Watch};

pub(super) fn note(
    watch: &Watch,
    turn: &Turn<NodeShell>,
    outcome: &Outcome<NodeShell>,
    now: WallTime,
) {
    if let Work::Timer(timer) = &turn.work {
        watch.note(|| Fact::Fired(timer.name.clone()));
    }
    if let Outcome::Refused(failure) = outcome {
        watch.note(|| Fact::Discarded(format!("it refuses the message: {failure:?}")));
    }
    let Outcome::Finished(finished) = outcome else { return };
    let order = |clause| watch.note(|| Fact::Ordered(clause));
    for (due, name) in finished.timers.iter() {
        if !turn.timers.iter().any(|earlier| earlier == (due, name)) {
            let delay = Duration::from_millis(due.as_millis().saturating_sub(now.as_millis()));
            order(format!("sets the timer {name:?} to fire in {delay:?}"));
        }
    }
    for (_, name) in turn.timers.iter() {
        if !finished.timers.iter().any(|(_, kept)| kept == name) {
            order(format!("cancels the timer {name:?}"));
        }
    }
    for job in &finished.jobs {
        order(match job {
            JobOrder::Start { name, .. } => format!("starts the job {name:?}"),
            JobOrder::Cancel(name) => format!("cancels the job {name:?}"),
        });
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
