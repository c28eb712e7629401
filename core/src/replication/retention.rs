//! Determines which entries of this node's journal are old enough to delete. The age of an entry is
//! measured by the monotonic clock, so steps of the wall clock have no effect.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::crdt::Version;
use crate::types::Time;

/// How long a journal remembers the deletion of a shared entry, which is an entry that any member
/// can write.
///
/// The deleted value stays deleted after this time too. The tombstone only tells a node that starts
/// with a value for that key in its configuration that the key was deleted.
const DELETE_RETENTION: Duration = Duration::from_secs(10 * 60);

/// Minimum time between two samples of the journal's latest version.
const NOTE_INTERVAL: Duration = Duration::from_secs(20);

/// Timestamped samples of the latest version (head) of this node's journal.
///
/// Invariants: times and heads never decrease. Only the first sample may be older than
/// [`DELETE_RETENTION`].
#[derive(Clone, Debug, Default)]
pub(crate) struct RetentionMark {
    notes: VecDeque<(Time, Version)>,
}

impl RetentionMark {
    /// Records `head`, the journal's latest version, as a new sample. Skips the sample if the
    /// previous one is less than `NOTE_INTERVAL` old.
    ///
    /// Returns the version in the newest sample that is at least [`DELETE_RETENTION`] old. Returns
    /// 0 if no sample is that old.
    pub(crate) fn handle_heartbeat(&mut self, now: Time, head: Version) -> Version {
        if self.notes.back().is_none_or(|(at, _)| *at + NOTE_INTERVAL <= now) {
            self.notes.push_back((now, head));
        }
        let is_old = |(at, _): &&(Time, Version)| *at + DELETE_RETENTION <= now;
        while self.notes.get(1).filter(is_old).is_some() {
            self.notes.pop_front();
        }
        self.notes.front().filter(is_old).map_or(0, |(_, head)| *head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_at_most_one_note_too_old() {
        let mut retention_mark = RetentionMark::default();
        for second in 0..10_000 {
            let now = Time::from_millis(1_000 * second);
            let head = retention_mark.handle_heartbeat(now, second);
            let latest = second.saturating_sub(600);
            assert!(head <= latest && latest.saturating_sub(20) <= head, "{head} at {second} s");
        }
        assert!(retention_mark.notes.len() <= 32, "{} notes are kept", retention_mark.notes.len());
    }

    #[test]
    fn head_is_never_too_recent_after_a_pause() {
        let mut retention_mark = RetentionMark::default();
        let late = Time::from_millis(3_600_000);
        assert_eq!(retention_mark.handle_heartbeat(Time::from_millis(0), 1), 0);
        assert_eq!(retention_mark.handle_heartbeat(Time::from_millis(60_000), 2), 0);
        assert_eq!(retention_mark.handle_heartbeat(late, 3), 2);
        assert_eq!(retention_mark.handle_heartbeat(late + DELETE_RETENTION, 4), 3);
    }
}
