//! Tracks the life cycle of the shell's processes.
//!
//! A report that does not fit a process's phase is translated, so that no child or state is lost
//! silently. For example, a process that reports `Stopped` without being asked counts as failed.

use alloc::vec::Vec;
use core::mem;

use crate::api::{ProcessEvent, Start, StartReason};
use crate::spec::Restart;
use crate::types::{Map, Set, Time};

/// The processes from their start until the shell reports their end.
#[derive(Debug, Default)]
pub(super) struct Processes {
    processes: Map<u64, Process>,
    /// The end of each lease.
    leases: Map<u64, Time>,
    /// The last value of `Node::apart_since`.
    apart_since: Option<Time>,
}

#[derive(Debug)]
struct Process {
    phase: Phase,
    /// An unsupervised process counts as permanent, because it has no child that could finish.
    restart: Restart,
    /// Whether an earlier process has run the same child.
    is_successor: bool,
    /// Whether the process has got a state to merge, and has not answered yet.
    is_merging: bool,
    /// When the process last got a message that can change its state, other than a publication.
    served_at: Option<Time>,
    /// Whether the node knows that, so that further messages need no note.
    is_noted: bool,
    /// Whether the process has got any message that can change its state.
    has_written: bool,
}

impl Process {
    fn new(phase: Phase, restart: Restart, is_successor: bool) -> Self {
        Self {
            phase,
            restart,
            is_successor,
            is_merging: false,
            served_at: None,
            is_noted: false,
            has_written: false,
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    Starting,
    /// The driver has told the process to stop, because its start took too long.
    TimedOut,
    Running,
    Stopping,
}

impl Processes {
    pub(super) fn start(&mut self, start: &Start) {
        let process =
            Process::new(Phase::Starting, start.restart, start.reason != StartReason::Fresh);
        self.processes.insert(start.number, process);
        self.leases.set(start.number, start.lease.map(|lease| lease.until));
    }

    pub(super) fn spawn(&mut self, number: u64) {
        self.processes.insert(number, Process::new(Phase::Running, Restart::Permanent, false));
    }

    /// Records that a process gets a message that can change its state. Returns whether the node
    /// must learn that it has served.
    pub(super) fn record_write(&mut self, now: Time, number: u64, is_published: bool) -> bool {
        let Some(process) = self.processes.get_mut(&number) else { return false };
        process.has_written = true;
        if is_published {
            return false;
        }
        process.served_at = Some(now);
        !mem::replace(&mut process.is_noted, true)
    }

    pub(super) fn has_written(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|process| process.has_written)
    }

    /// Handles the current value of `Node::apart_since`. If a split has begun, returns the
    /// processes that have served in it. The others are noted when they do.
    pub(super) fn handle_split(&mut self, apart_since: Option<Time>) -> Vec<u64> {
        let is_new = mem::replace(&mut self.apart_since, apart_since) != apart_since;
        let mut served = Vec::new();
        for (number, process) in
            self.processes.iter_mut().take_while(|_| is_new && apart_since.is_some())
        {
            process.is_noted = apart_since <= process.served_at;
            served.extend(process.is_noted.then_some(*number));
        }
        served
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.processes.keys().copied().collect()
    }

    /// Returns whether a process has started, and was not told to stop.
    pub(super) fn is_running(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|process| process.phase == Phase::Running)
    }

    pub(super) fn is_successor(&self, number: u64) -> bool {
        self.processes.get(&number).is_some_and(|process| process.is_successor)
    }

    pub(super) fn restart(&self, number: u64) -> Restart {
        self.processes.get(&number).map_or(Restart::Permanent, |process| process.restart)
    }

    pub(super) fn revise(&mut self, number: u64, restart: Restart) {
        if let Some(process) = self.processes.get_mut(&number) {
            process.restart = restart;
        }
    }

    /// Records that a process must stop. Returns `false` if it has already ended.
    pub(super) fn stop(&mut self, number: u64) -> bool {
        let Some(process) = self.processes.get_mut(&number) else { return false };
        if process.phase != Phase::TimedOut {
            process.phase = Phase::Stopping;
        }
        true
    }

    pub(super) fn time_out(&mut self, number: u64) {
        if let Some(process) = self.processes.get_mut(&number) {
            process.phase = Phase::TimedOut;
        }
    }

    /// Extends the leases that have not expired, and returns their processes.
    pub(super) fn renew(&mut self, now: Time, until: Time, except: Vec<u64>) -> Vec<u64> {
        let except = Set::from_iter(except);
        let mut renewed = Vec::new();
        for (number, end) in self.leases.iter_mut() {
            if now < *end && *end < until && !except.contains(number) {
                *end = until;
                renewed.push(*number);
            }
        }
        renewed
    }

    /// Records a merge. Returns `false` if the process can no longer take it.
    pub(super) fn begin_merge(&mut self, number: u64) -> bool {
        let Some(process) = self.processes.get_mut(&number) else { return false };
        process.is_merging = matches!(process.phase, Phase::Starting | Phase::Running);
        process.is_merging
    }

    /// Ends the merge of a process. Returns `false` if it had none.
    pub(super) fn end_merge(&mut self, number: u64) -> bool {
        self.processes.get_mut(&number).is_some_and(|process| mem::take(&mut process.is_merging))
    }

    /// Handles a report of the shell. Returns what the node must learn, if anything.
    pub(super) fn handle(&mut self, number: u64, event: ProcessEvent) -> Option<ProcessEvent> {
        let process = self.processes.get_mut(&number)?;
        let phase = process.phase;
        let can_finish = process.restart != Restart::Permanent;
        if event == ProcessEvent::Started {
            if phase != Phase::Starting {
                return None;
            }
            process.phase = Phase::Running;
            return Some(event);
        }
        self.processes.remove(&number);
        self.leases.remove(&number);
        Some(match (phase, event) {
            (Phase::TimedOut, _) => {
                ProcessEvent::StartFailed { reason: "the start has timed out".into() }
            }
            // Another process may be waiting for the state. `Exited` carries none, so report the
            // state as lost.
            (Phase::Stopping, ProcessEvent::Exited { .. }) if !can_finish => {
                ProcessEvent::Stopped { state: None, is_state_lost: true }
            }
            // The node would ignore this report, and the child would never run again.
            (Phase::Starting | Phase::Running, ProcessEvent::Stopped { .. }) => {
                ProcessEvent::Exited { failure: Some("it stopped without a request".into()) }
            }
            (Phase::Starting | Phase::Running | Phase::Stopping, event) => event,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_omits_expired_and_refused_leases() {
        let at = Time::from_millis;
        let leases = Map::from_iter([(1, at(10)), (2, at(11)), (3, at(11))]);
        let mut processes = Processes { leases, ..Processes::default() };
        assert_eq!(processes.renew(at(10), at(20), [2].into()), [3]);
    }
}
