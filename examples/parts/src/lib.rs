//! The decisions of a small job scheduler, from four parts of `ordu-core` and without a node.

use std::cmp::Ordering;

use ordu_core::crdt::{HeldWrite, SharedEntry};
use ordu_core::quorum::{Observation, Quorum};
use ordu_core::resolution::{ConflictRule, Contender};
use ordu_core::ring::Ring;
use ordu_core::{Blob, NodeId};

/// Returns the worker that runs `job`, or `None` if the `reachable` workers are a minority.
pub fn worker_for<'a>(workers: &'a Ring, reachable: &[NodeId], job: &[u8]) -> Option<&'a NodeId> {
    let members = workers.members().map(|(node, _)| {
        let is_up = reachable.contains(node);
        (node.clone(), if is_up { Observation::ALIVE } else { Observation::DOWN })
    });
    if !Quorum::Uniform.tally(&Vec::from_iter(members), None).is_met {
        return None;
    }
    workers.candidates(job).find(|node| reachable.contains(node))
}

/// Returns the schedule of a job, from the edits that have reached one worker.
pub fn schedule(edits: impl IntoIterator<Item = HeldWrite>) -> Option<Blob> {
    let mut entry = SharedEntry::default();
    for edit in edits {
        entry.merge(edit);
    }
    entry.value().cloned()
}

/// Of two jobs with one name, the one with the higher [`priority`] continues.
pub struct HighestPriority;

impl ConflictRule for HighestPriority {
    fn name(&self) -> &str {
        "highest-priority/1"
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        priority(b).cmp(&priority(a))
    }
}

/// Returns the first byte of the job's precedence, or 0.
pub fn priority(job: &Contender<'_>) -> u8 {
    job.precedence.first().copied().unwrap_or(0)
}
