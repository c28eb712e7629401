//! Tells a simulation what a turn does with timers and jobs.

use std::time::Duration;

use ordu_core::WallTime;
use ordu_shards::{JobOrder, Outcome, Turn, Work};

use crate::entity::turn::NodeShell;
use crate::telemetry::observer::{Fact, Watch};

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
