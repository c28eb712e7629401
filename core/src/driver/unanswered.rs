//! Detects outputs that the shell fails to answer in time.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Event, Obligation};
use crate::types::{Address, Map, Time};

/// After this many consecutive late scans, the driver reports that the shell's loop is too slow.
/// Fewer could be explained by a pause of the whole machine.
const LATE_SCANS_MAX: usize = 4;

/// An output that needs an answer. The `u64` identifies its connection, process or record.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Awaited {
    Dial(Address),
    Disconnect(u64),
    Start(u64),
    Merge(u64),
    Stop(u64),
    Persist(u64),
    /// The timeouts of the driver, which an input answers.
    Tick,
}

impl Awaited {
    pub(super) fn report(&self) -> Event {
        let (obligation, subject) = match self {
            Self::Dial(address) => (Obligation::Dial, format!("address {address}")),
            Self::Disconnect(number) => (Obligation::Disconnect, format!("connection {number}")),
            Self::Start(number) => (Obligation::Start, format!("process {number}")),
            Self::Merge(number) => (Obligation::Merge, format!("process {number}")),
            Self::Stop(number) => (Obligation::Stop, format!("process {number}")),
            Self::Persist(number) => (Obligation::Persist, format!("record {number}")),
            Self::Tick => {
                let detail = "inputs keep coming more than a heartbeat interval late, so the node \
                              detects failures slowly; the loop is blocked, or waits too long";
                return Event::ContractViolated {
                    obligation: Obligation::Tick,
                    detail: detail.into(),
                };
            }
        };
        let detail = format!("the output `{obligation:?}` for {subject} got no answer in time");
        Event::ContractViolated { obligation, detail }
    }
}

/// The outputs that wait for an answer.
///
/// If the whole machine pauses, the shell cannot answer, and should not be blamed. So each scan
/// subtracts exactly one interval from an output's remaining time, however much time has really
/// passed. A pause of a minute, for example, counts as a single interval.
#[derive(Debug)]
pub(super) struct Unanswered {
    time_left: Map<Awaited, Duration>,
    interval: Duration,
    next_scan: Time,
    /// How many scans in a row were more than an interval late.
    late_scans: usize,
}

impl Unanswered {
    pub(super) fn new(now: Time, interval: Duration) -> Self {
        Self { time_left: Map::new(), interval, next_scan: now + interval, late_scans: 0 }
    }

    /// Expects an answer `within` this time. If the same output is already awaited, its remaining
    /// time is unchanged.
    pub(super) fn expect(&mut self, output: Awaited, within: Duration) {
        self.time_left.get_or_insert_with(output, || within);
    }

    pub(super) fn handle_answer(&mut self, output: &Awaited) {
        self.time_left.remove(output);
    }

    pub(super) const fn next_scan(&self) -> Time {
        self.next_scan
    }

    /// Removes and returns the outputs that have run out of time. Takes O(n) time for n outputs.
    pub(super) fn scan(&mut self, now: Time) -> Vec<Awaited> {
        assert!(self.next_scan <= now, "a scan stands for a whole interval");
        let is_late = self.interval < now.since(self.next_scan);
        self.late_scans = if is_late { self.late_scans + 1 } else { 0 };
        self.next_scan = now + self.interval;
        let mut overdue = Vec::new();
        if self.late_scans == LATE_SCANS_MAX {
            overdue.push(Awaited::Tick);
        }
        self.time_left.retain(|output, time_left| {
            if time_left.is_zero() {
                overdue.push(output.clone());
                return false;
            }
            *time_left = time_left.saturating_sub(self.interval);
            true
        });
        overdue
    }
}
