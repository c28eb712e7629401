//! Heuristics for replicas that are unhealthy but not dead. Raft replaces a leader that falls
//! silent, but not one that keeps sending heartbeats while it cannot commit. There are three such
//! cases:
//!
//! * **A slow disk** on the leader slows down every write. A log write of 0.4 s or more is a
//!   **stall**, and a disk is slow if several stalls within 8 s add up to 2 s. The leader then
//!   transfers leadership to a replica without stalls. One long stall is not enough, because
//!   healthy disks have those too.
//! * **A hanging disk** blocks the store. If one job takes over 1.5 s, the replica mutes itself, so
//!   that the others elect a new leader.
//! * **A leader without a majority** may still be heard by followers whose responses are lost, and
//!   they won't vote for anyone else. After 1 s, it alternates between silence, which allows an
//!   election, and heartbeats, which find out whether the network has recovered.
//!
//! If all disks are slow, these rules could cause endless elections. So the last two timeouts grow
//! with the replica's recent stalls, and a stalling replica delays its own candidacy by as much.
//!
//! This module does no I/O. It counts ticks of 100 ms rather than reading a clock, so that a frozen
//! process does not blame its disk for the lost time.

use std::collections::VecDeque;

/// A log job that lasts this many ticks is a stall.
const STALL_TICKS: u64 = 4;

/// How long a stall is remembered after it has ended.
const MEMORY_TICKS: u64 = 80;

/// A disk is slow if several stalls add up to this.
const SLOW_TICKS: u64 = 20;

/// A disk counts as hanging if one job takes longer than this. Checkpoints are large and get more
/// time.
const HANG_TICKS: u64 = 15;
const CHECKPOINT_HANG_TICKS: u64 = 300;

/// An election, or starting a new segment, needs up to this many consecutive writes, each of which
/// can stall.
const STALLS_IN_A_ROW: u64 = 4;

/// The minimum interval between leadership transfers, which keeps leadership from flapping.
const TRANSFER_INTERVAL_TICKS: u64 = 300;

/// How long a leader carries on without a majority, and the length of the silent and active phases
/// that follow. Each phase is longer than a follower's election timeout.
const GRACE_TICKS: u64 = 10;
const QUIET_TICKS: u64 = 15;

/// Classifies a disk by its recent log stalls.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum DiskSpeed {
    /// The disk has had no recent stall. Only such a replica can take over leadership from a slow
    /// one.
    #[default]
    Fast,
    Uneven,
    Slow,
}

/// The number of the job that each worker runs.
#[derive(Clone, Copy)]
pub(crate) struct Jobs {
    pub(crate) log: Option<u64>,
    pub(crate) read: Option<u64>,
    pub(crate) write: Option<u64>,
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum RaftRole {
    Leads,
    LacksMajority,
    /// The replica has heard from a leader or changed its vote since the last tick.
    Follows,
    Waits,
}

/// What a replica does until the next tick.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReplicaPolicy {
    pub(crate) disk_speed: DiskSpeed,
    /// The disk hangs. The replica neither sends nor responds, so the others elect a new leader.
    pub(crate) is_muted: bool,
    /// The replica sends no entries or heartbeats, because followers that hear from it won't vote
    /// for anyone else.
    pub(crate) is_quiet: bool,
    /// The replica starts no elections. This lets a faster replica win, and gives an election among
    /// slow replicas time to finish.
    pub(crate) holds_back: bool,
}

/// Counts how many ticks a worker has spent on its current job.
#[derive(Default)]
struct JobWatch {
    job: Option<u64>,
    ticks: u64,
}

impl JobWatch {
    /// Returns the ticks of a job that has ended.
    fn tick(&mut self, job: Option<u64>) -> Option<u64> {
        let has_changed = std::mem::replace(&mut self.job, job) != job;
        let ended = has_changed.then(|| std::mem::take(&mut self.ticks));
        self.ticks += u64::from(job.is_some());
        ended
    }
}

struct Stall {
    ticks: u64,
    ended_at: u64,
}

#[derive(Default)]
pub(crate) struct ReplicaHealth {
    now: u64,
    log: JobWatch,
    read: JobWatch,
    write: JobWatch,
    /// The oldest comes first.
    stalls: VecDeque<Stall>,
    /// How long the replica has gone without following a leader, while its log was not stalled.
    waiting_ticks: u64,
    /// For how long it has led without a majority.
    lonely_ticks: u64,
    transferred_at: Option<u64>,
}

impl ReplicaHealth {
    pub(crate) fn tick(&mut self, jobs: Jobs, role: RaftRole) -> ReplicaPolicy {
        self.now += 1;
        self.read.tick(jobs.read);
        self.write.tick(jobs.write);
        if let Some(ticks) = self.log.tick(jobs.log).filter(|ticks| STALL_TICKS <= *ticks) {
            self.stalls.push_back(Stall { ticks, ended_at: self.now });
        }
        self.stalls.retain(|stall| self.now < stall.ended_at + MEMORY_TICKS);
        let current = Some(self.log.ticks).filter(|ticks| STALL_TICKS <= *ticks);
        let is_waiting = current.is_none() && role != RaftRole::Follows;
        self.waiting_ticks = if is_waiting { self.waiting_ticks + 1 } else { 0 };
        let is_lonely = role == RaftRole::LacksMajority;
        self.lonely_ticks = if is_lonely { self.lonely_ticks + 1 } else { 0 };

        let mut stalls = Vec::from_iter(self.stalls.iter().map(|stall| stall.ticks).chain(current));
        stalls.sort_unstable();
        let disk_speed = match stalls[..] {
            [] => DiskSpeed::Fast,
            [_, _, ..] if SLOW_TICKS <= stalls.iter().sum::<u64>() => DiskSpeed::Slow,
            [_, ..] => DiskSpeed::Uneven,
        };
        // Use the second-longest stall, because the longest may be a one-off hang.
        let patience = stalls.iter().nth_back(1).map_or(0, |ticks| STALLS_IN_A_ROW * ticks);
        let overtime = self.lonely_ticks.checked_sub(GRACE_TICKS + patience);
        ReplicaPolicy {
            disk_speed,
            is_muted: HANG_TICKS + patience < self.log.ticks.max(self.read.ticks)
                || CHECKPOINT_HANG_TICKS < self.write.ticks,
            is_quiet: overtime.is_some_and(|ticks| (ticks / QUIET_TICKS).is_multiple_of(2)),
            holds_back: self.waiting_ticks < patience,
        }
    }

    /// Records a leadership transfer, or returns `false` if the previous one is too recent.
    pub(crate) fn begin_leadership_transfer(&mut self) -> bool {
        let is_allowed =
            self.transferred_at.is_none_or(|at| at + TRANSFER_INTERVAL_TICKS <= self.now);
        if is_allowed {
            self.transferred_at = Some(self.now);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets `ticks` pass while the log works on `job`, and returns the last policy.
    fn pass(
        health: &mut ReplicaHealth,
        ticks: u64,
        job: Option<u64>,
        role: RaftRole,
    ) -> ReplicaPolicy {
        let jobs = Jobs { log: job, read: None, write: None };
        for _ in 1..ticks {
            health.tick(jobs, role);
        }
        health.tick(jobs, role)
    }

    #[test]
    fn disk_is_slow_only_after_several_stalls_and_then_recovers() {
        let mut health = ReplicaHealth::default();
        let mut speed = |ticks, job| pass(&mut health, ticks, job, RaftRole::Leads).disk_speed;
        assert_eq!(speed(STALL_TICKS - 1, Some(1)), DiskSpeed::Fast);
        assert_eq!(speed(SLOW_TICKS, Some(2)), DiskSpeed::Uneven);
        assert_eq!(speed(STALL_TICKS, Some(3)), DiskSpeed::Slow);
        assert_eq!(speed(MEMORY_TICKS + 1, None), DiskSpeed::Fast);
    }

    #[test]
    fn replica_is_muted_while_its_disk_hangs() {
        let mut health = ReplicaHealth::default();
        assert!(!pass(&mut health, HANG_TICKS, Some(1), RaftRole::Leads).is_muted);
        assert!(pass(&mut health, 1, Some(1), RaftRole::Leads).is_muted);
        assert!(!pass(&mut health, 1, None, RaftRole::Leads).is_muted);
    }

    #[test]
    fn steadily_slow_disk_is_not_muted_but_delays_its_candidacy() {
        let mut health = ReplicaHealth::default();
        pass(&mut health, HANG_TICKS + 1, Some(1), RaftRole::Follows);
        assert!(!pass(&mut health, HANG_TICKS + 1, Some(2), RaftRole::Follows).is_muted);
        assert!(pass(&mut health, 1, None, RaftRole::Waits).holds_back);
        assert!(!pass(&mut health, MEMORY_TICKS, None, RaftRole::Waits).holds_back);
    }

    #[test]
    fn leader_without_a_majority_alternates_between_silence_and_heartbeats() {
        let mut health = ReplicaHealth::default();
        let is_quiet = [GRACE_TICKS - 1, 1, QUIET_TICKS, QUIET_TICKS]
            .map(|ticks| pass(&mut health, ticks, None, RaftRole::LacksMajority).is_quiet);
        assert_eq!(is_quiet, [false, true, false, true]);
        assert!(!pass(&mut health, 1, None, RaftRole::Leads).is_quiet);
    }

    #[test]
    fn leadership_transfers_are_rate_limited() {
        let mut health = ReplicaHealth::default();
        assert!(health.begin_leadership_transfer());
        pass(&mut health, TRANSFER_INTERVAL_TICKS - 1, None, RaftRole::Leads);
        assert!(!health.begin_leadership_transfer());
        pass(&mut health, 1, None, RaftRole::Leads);
        assert!(health.begin_leadership_transfer());
    }
}
