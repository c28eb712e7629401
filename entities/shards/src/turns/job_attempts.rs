//! The job attempts that run on this node. An attempt can outlive the epoch that started it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, WallTime};

use crate::commits::store_client::EpochId;
use crate::interface::{EntityId, JobCommand};
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::id::Mark;
use crate::stored_calls::job::{AttemptId, JobRun};
use crate::stored_calls::stuck::LATE;
use crate::stored_calls::view::{CallState, CallView};

#[derive(Default)]
pub(crate) struct Attempts {
    /// This node's member id; `None` until the shell has provided it.
    own: Option<u64>,
    /// An attempt counts as running while its member is among these.
    members: Set<u64>,
    is_leaving: bool,
    local: Map<AttemptId, LocalAttempt>,
    /// The last attempt that polled its entity. The next round of checks continues after it.
    checked: Option<AttemptId>,
}

struct LocalAttempt {
    /// The index of its kind.
    kind: usize,
    epoch: EpochId,
    is_running: bool,
    label: AttemptLabel,
}

/// What a report says about an attempt.
pub(crate) struct AttemptLabel {
    pub(crate) entity: EntityName,
    pub(crate) row: Blob,
    pub(crate) mark: Mark,
    pub(crate) attempts: u32,
    pub(crate) since: WallTime,
}

impl Attempts {
    /// Updates the member list. Returns whether a node that ran attempts may have disappeared.
    pub(crate) fn set_members(&mut self, own: u64, members: Vec<u64>) -> bool {
        let members = Set::from_iter(members.into_iter().chain([own]));
        let has_lost =
            !self.knows_members() || self.members.iter().any(|member| !members.contains(member));
        self.own = Some(own);
        self.members = members;
        has_lost
    }

    pub(crate) fn knows_members(&self) -> bool {
        self.own.is_some()
    }

    pub(crate) fn is_gone(&self, runner: u64) -> bool {
        self.knows_members() && !self.is_up(runner)
    }

    pub(crate) fn is_up(&self, runner: u64) -> bool {
        self.members.contains(&runner)
    }

    /// Returns this node's member id; 0 until the shell has provided it.
    pub(crate) fn own(&self) -> u64 {
        self.own.unwrap_or_default()
    }

    pub(crate) fn may_begin(&self) -> bool {
        self.knows_members() && !self.is_leaving
    }

    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Registers a new attempt, and returns its id for the next commit of `epoch` to record.
    pub(crate) fn claim(
        &mut self,
        number: u64,
        kind: usize,
        epoch: EpochId,
        label: AttemptLabel,
    ) -> AttemptId {
        let id = AttemptId { runner: self.own.expect("the node may begin attempts"), number };
        self.local.insert(id, LocalAttempt { kind, epoch, is_running: false, label });
        id
    }

    /// Starts the attempt `id` now that it is committed, or withdraws it if the node is leaving.
    pub(crate) fn begin(
        &mut self,
        id: AttemptId,
        entity: EntityId,
        job: Blob,
        run: Box<JobRun>,
    ) -> JobCommand {
        if self.is_leaving {
            return JobCommand::Withdraw(entity, job);
        }
        self.local.get_mut(&id).expect("the attempt is claimed").is_running = true;
        JobCommand::Run(entity, job, run)
    }

    pub(crate) fn is_running(&self, id: AttemptId) -> bool {
        self.local.get(&id).is_some_and(|attempt| attempt.is_running)
    }

    /// Removes an attempt, and returns the index of its kind.
    pub(crate) fn end(&mut self, id: AttemptId) -> Option<usize> {
        Some(self.local.remove(&id)?.kind)
    }

    /// Returns the jobs whose attempts have been running for long, each with the index of its kind.
    pub(crate) fn long_jobs(
        &self,
        now: WallTime,
    ) -> impl Iterator<Item = (usize, AttemptId, CallView)> {
        let long =
            self.local.iter().filter(move |(_, attempt)| LATE < now.since(attempt.label.since));
        long.map(|(id, LocalAttempt { kind, label, .. })| {
            let view = CallView {
                state: CallState::Running { since: label.since },
                attempts: label.attempts,
                ..CallView::unread(label.entity.clone(), label.row.clone(), label.mark, label.since)
            };
            (*kind, *id, view)
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.local.len()
    }

    /// Returns up to `limit` attempts that must poll their entities now.
    ///
    /// Only the epoch that started an attempt notifies it of changes to its job, such as a
    /// cancellation. Attempts that have outlived their epoch therefore poll, in round-robin order.
    pub(crate) fn take_checks(
        &mut self,
        limit: usize,
        is_current: impl Fn(EpochId) -> bool,
    ) -> Vec<AttemptId> {
        let start = self.checked.map_or(Unbounded, Excluded);
        let later = self.local.range((start, Unbounded));
        let must_ask = |attempt: &LocalAttempt| attempt.is_running && !is_current(attempt.epoch);
        let asking = later.filter(|(_, attempt)| must_ask(attempt)).map(|(id, _)| *id);
        let checks = Vec::from_iter(asking.take(limit));
        self.checked = checks.get(limit - 1).copied();
        checks
    }
}
