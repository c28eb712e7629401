//! Describes an epoch for health, metrics and the console. Nothing here changes its state.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::{Blob, Time, WallTime};

use crate::epoch::{OwnRecord, ShardEpoch};
use crate::interface::Shell;
use crate::interface::event::{EntityStatus, KindReport, LargeEntity, MailboxView, Report};
use crate::rows::STORED_BYTES_MAX;
use crate::store::Key;
use crate::stored_calls::id::Mark;
use crate::stored_calls::stuck::{LATE, LISTED_MAX};
use crate::stored_calls::view::{CallRole, CallView};
use crate::turns::kind::KindState;

/// Entities of at least this size are reported as close to the limit.
const LARGE_BYTES: usize = STORED_BYTES_MAX / 4 * 3;

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn mailboxes(&self, now: Time) -> impl Iterator<Item = MailboxView> {
        self.mailboxes.lengths().map(move |(key, length, since)| MailboxView {
            shard: self.shard.clone(),
            key: key.bytes().clone(),
            length,
            waited: now.since(since),
        })
    }

    pub(crate) fn add_to(&self, report: &mut Report, wall: WallTime) {
        report.halted.extend(self.is_halted().then(|| self.shard.clone()));
        report.awake += self.activations.len();
        report.pinned_rows += self.pinned.len() + self.step_reads.rows();
        report.stuck.extend(self.stuck_calls(wall));
        report.message_delay = report.message_delay.max(self.message_delay(wall));
        if let OwnRecord::Known(own) = &self.own {
            report.receivers.extend_from_slice(own.receivers());
            let entities = own.pauses().entities.iter().map(|key| Some(key.bytes().clone()));
            let paused = entities.chain(own.pauses().all.then_some(None));
            report.paused.extend(paused.map(|key| (self.shard.shared_kind(), key)));
        }
        for (key, bytes) in self.largest.iter().filter(|(_, bytes)| LARGE_BYTES < *bytes) {
            if report.largest.as_ref().is_none_or(|largest| largest.bytes < bytes) {
                let shard = self.shard.clone();
                report.largest = Some(LargeEntity { shard, key: key.bytes().clone(), bytes });
            }
        }
    }

    pub(crate) fn add_to_kind(&self, report: &mut KindReport, wall: WallTime) {
        report.shards += 1;
        report.awake += self.activations.len();
        report.waiting += self.mailboxes.lengths().map(|(_, length, _)| length).sum::<usize>();
        report.waiting += self.inboxes.loaded();
        report.message_delay = report.message_delay.max(self.message_delay(wall));
        report.largest.extend(self.largest.iter().map(|(key, bytes)| (key.bytes().clone(), bytes)));
        let stuck = Vec::from_iter(self.stuck_calls(wall));
        report.has_unlisted_calls |= stuck.len() == LISTED_MAX;
        report.stuck.extend(stuck);
        if let OwnRecord::Known(own) = &self.own {
            report.paused.extend(own.pauses().entities.iter().map(|key| key.bytes().clone()));
            report.paused_shards += usize::from(own.pauses().all);
        }
    }

    /// Returns the calls that have failed or are paused, and then those that are late.
    fn stuck_calls(&self, wall: WallTime) -> impl Iterator<Item = CallView> {
        let is_late = move |key: &Key, row: &Blob, due: WallTime| {
            LATE < wall.since(due) && !self.own.is_paused(key) && !self.stuck.contains(key, row)
        };
        let listed = self.due_timers.firsts().chain(self.jobs.entries());
        let listed = listed
            .filter(move |found| {
                is_late(&found.key, &found.row, found.due.at) && CallRole::of(&found.row).is_some()
            })
            .map(|found| {
                let due = found.due.at;
                CallView::unread(self.name_of(&found.key), found.row.clone(), Mark::Due(due), due)
            });
        let messages = self
            .inboxes
            .firsts()
            .filter(move |(key, (row, message))| is_late(key, row, message.created))
            .map(|(key, (row, message))| {
                CallView::new(self.name_of(key), row.clone(), message).without_arguments()
            });
        self.stuck.iter().cloned().chain(messages).chain(listed).take(LISTED_MAX)
    }

    fn message_delay(&self, wall: WallTime) -> Duration {
        let sound = self.inboxes.firsts().filter(|(_, (_, message))| message.last_error.is_none());
        sound.map(|(_, (_, message))| wall.since(message.created)).max().unwrap_or_default()
    }

    pub(crate) fn presence(&self, now: Time, kind: &KindState, key: &Key) -> EntityStatus {
        let turn = self.running.values().find(|turn| turn.key == *key).map(|turn| {
            let routine = turn.purpose.routine();
            let method = kind.method_name(routine).map(|name| format!("the method {name:?}"));
            (method.unwrap_or_else(|| routine.to_string()), now.since(turn.began))
        });
        let mailbox = self.mailboxes.lengths().find(|(other, ..)| *other == key);
        EntityStatus {
            is_awake: turn.is_some() || self.activations.get(key).is_some_and(|own| own.is_awake()),
            turn,
            waiting: mailbox.map_or(0, |(_, length, _)| length),
            running_call: self.running_row(key).cloned(),
            is_paused: self.own.is_paused(key),
        }
    }
}
