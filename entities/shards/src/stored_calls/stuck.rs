//! The stored calls of a shard that fail or are paused, for the health report.

use alloc::format;
use core::mem;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, WallTime};

use crate::store::Key;
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job::BACKOFF;
use crate::stored_calls::message::SenderQueue;
use crate::stored_calls::row::{CallRow, RoleData, Stage};
use crate::stored_calls::view::{CallState, CallView};

/// How many stuck calls a shard describes.
pub(crate) const LISTED_MAX: usize = 64;

/// A call counts as stuck if it has been due for this long. That also reveals a backlog that keeps
/// growing, because its oldest calls keep getting older.
pub(crate) const LATE: Duration = Duration::from_secs(10);

/// Outside services fail now and then, so a job counts as stuck only after this many failures. If
/// it has made no progress for long, for example because an attempt hung, one failure is enough.
const JOB_FAILURES: u32 = 3;

#[derive(Default)]
pub(crate) struct StuckCalls {
    listed: Map<(Key, Blob), CallView>,
    has_overflowed: bool,
}

impl StuckCalls {
    /// Adds a call to the list or removes it, after its row was read or written.
    pub(crate) fn update(&mut self, entity: &EntityName, row: &Blob, call: &CallRow) {
        let was_healthy_lately = matches!(&call.role,
            RoleData::Job(job) if call.ready_at.since(job.healthy_at) < BACKOFF.max);
        let failures = if was_healthy_lately { JOB_FAILURES } else { 1 };
        if call.stage == Stage::Paused || failures <= call.failures || call.crashes.is_suspect() {
            self.insert(CallView::new(entity.clone(), row.clone(), call));
        } else {
            self.remove(&entity.key, row);
        }
    }

    /// Lists a call that cannot run because its node has no room for its probation.
    pub(crate) fn hold_back(&mut self, entity: &EntityName, row: &Blob, call: &CallRow) {
        let last_error = Some(format!(
            "{} nodes have died while it ran, so it waits for a probation, while others show \
             that they did not cause that",
            call.crashes.count()
        ));
        self.insert(CallView { last_error, ..CallView::new(entity.clone(), row.clone(), call) });
    }

    pub(crate) fn insert(&mut self, view: CallView) {
        let id = (view.entity.key.clone(), view.row.clone());
        // A paused call needs an operator, so it displaces one that is still being retried.
        if view.state == CallState::Paused
            && LISTED_MAX <= self.listed.len()
            && !self.listed.contains_key(&id)
        {
            let retried = self
                .listed
                .iter()
                .find(|(_, other)| other.state != CallState::Paused)
                .map(|(id, _)| id.clone());
            if let Some(retried) = retried {
                self.listed.remove(&retried);
            }
        }
        if self.listed.len() < LISTED_MAX || self.listed.contains_key(&id) {
            self.listed.insert(id, view.without_arguments());
        } else {
            // Only paused calls need a rescan. Others are offered again the next time they fail.
            self.has_overflowed |= view.state == CallState::Paused;
        }
    }

    pub(crate) fn remove(&mut self, key: &Key, row: &Blob) {
        if !self.listed.is_empty() {
            self.listed.remove(&(key.clone(), row.clone()));
        }
    }

    /// Forgets the attempts that have run for a while without failing again. Returns whether the
    /// shard should read its paused calls again, because the list now has room for more of them.
    pub(crate) fn keep_house(&mut self, now: WallTime) -> bool {
        self.listed.retain(|_, view| {
            let CallState::Running { since } = view.state else { return true };
            now.since(since) < BACKOFF.max
        });
        self.listed.len() < LISTED_MAX && mem::take(&mut self.has_overflowed)
    }

    pub(crate) fn contains(&self, key: &Key, row: &Blob) -> bool {
        self.listed.contains_key(&(key.clone(), row.clone()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &CallView> {
        self.listed.values()
    }

    /// Returns the stuck message that `message` waits behind, which can be that message itself.
    pub(crate) fn blocker_of(&self, key: &Key, message: &Blob) -> Option<&CallView> {
        self.iter().find(|view| {
            view.entity.key == *key && SenderQueue::of(&view.row) == SenderQueue::of(message)
        })
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::internal::Random;

    use super::*;
    use crate::rows::{EntityGeneration, JOBS, TIMERS};
    use crate::stored_calls::call::{CallIdentity, EncodedCall};
    use crate::stored_calls::id::Mark;
    use crate::stored_calls::job::{JobPolicy, NewJob};

    #[test]
    fn old_job_is_stuck_after_one_failure() {
        let entity = EntityName { kind: "k".into(), key: Key::new("7") };
        let row = EntityGeneration::default().row(JOBS, "j");
        let job = NewJob {
            name: "j".into(),
            call: EncodedCall::default(),
            reply_to: None,
            policy: JobPolicy::default(),
        };
        let new =
            CallRow::new_job(WallTime::default(), CallIdentity::draw(&mut Random::new(0), 1), job);
        for (age_ms, is_stuck) in [(2_000, false), (301_000, true)] {
            let failed =
                CallRow { failures: 1, ready_at: WallTime::from_millis(age_ms), ..new.clone() };
            let mut stuck = StuckCalls::default();
            stuck.update(&entity, &row, &failed);
            assert_eq!(stuck.contains(&entity.key, &row), is_stuck);
        }
    }

    #[test]
    fn paused_call_gets_into_a_full_list() {
        let entity = EntityName { kind: "k".into(), key: Key::new("7") };
        let timer = |name: u8| {
            CallView::unread(
                entity.clone(),
                EntityGeneration::default().row(TIMERS, [name]),
                Mark::Damaged,
                WallTime::default(),
            )
        };
        let mut stuck = StuckCalls::default();
        (0..100).for_each(|name| stuck.insert(timer(name)));
        stuck.insert(CallView { state: CallState::Paused, ..timer(100) });
        assert!(stuck.contains(&entity.key, &timer(100).row));
        assert_eq!(stuck.iter().count(), LISTED_MAX);
    }
}
