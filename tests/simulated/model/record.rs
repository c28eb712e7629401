//! What the processes say about themselves, so that no check relies on what a node says about them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use ordu_core::ProcessId;
use ordu_world::model::ProcessStart;

thread_local! {
    /// Each simulation has its own thread, so this belongs to one simulation.
    static RECORD: RefCell<Record> = RefCell::default();
}

#[derive(Default)]
pub(super) struct Record {
    /// The sum of each counter in memory, including those of frozen machines.
    pub(super) sums: BTreeMap<ProcessId, u64>,
    /// The starts that the model has not taken yet.
    pub(super) starts: Vec<ProcessStart>,
    /// The processes that were told of a gap, and that the model has not taken yet.
    pub(super) gaps: Vec<ProcessId>,
    /// Each number that some counter has added.
    pub(super) added: BTreeSet<u64>,
}

pub(super) fn with_record<T>(change: impl FnOnce(&mut Record) -> T) -> T {
    RECORD.with_borrow_mut(change)
}

/// The entry of one counter in the record. It ends with the counter, also if its machine is killed.
pub(super) struct Entry(ProcessId);

impl Entry {
    pub(super) fn new(process: ProcessId, sum: u64) -> Self {
        let entry = Self(process);
        entry.set_sum(sum);
        entry
    }

    pub(super) fn set_sum(&self, sum: u64) {
        with_record(|record| record.sums.insert(self.0.clone(), sum));
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // At the end of a simulation the thread-local variable may already be destroyed.
        let _ = RECORD.try_with(|record| record.borrow_mut().sums.remove(&self.0));
    }
}

/// Returns the first sum and the padding of a [counter](ordu_world::model::COUNTER) with `args`.
pub(super) fn parse_args(args: &str) -> (u64, usize) {
    let (sum, padding) = args.split_once(' ').unwrap_or((args, "0"));
    (sum.parse().unwrap(), padding.parse().unwrap())
}
