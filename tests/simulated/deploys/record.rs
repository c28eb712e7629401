//! What really happens in a run, whatever the nodes report.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use ordu::{ChildId, StartReason, StopReason};
use ordu_sim::Host;

use super::post::Post;

thread_local! {
    /// Each simulation has its own thread, so this belongs to one simulation.
    static RECORD: RefCell<Record> = RefCell::default();
}

pub(super) fn with_record<T>(use_it: impl FnOnce(&mut Record) -> T) -> T {
    RECORD.with_borrow_mut(use_it)
}

#[derive(Default)]
pub(super) struct Record {
    has_begun: bool,
    /// Whether the run has faults. Calls can then fail, and children can stop for any reason.
    pub(super) has_faults: bool,
    pub(super) is_paused: bool,
    pub(super) open_calls: usize,
    /// The sum that each account has confirmed.
    pub(super) balances: BTreeMap<String, u64>,
    pub(super) post: Post,
    /// Each child that has ever started, with the machine that runs it now.
    children: BTreeMap<ChildId, Option<Host>>,
    leaving: BTreeSet<Host>,
    /// For each value, whether its publication has succeeded.
    published: Vec<bool>,
    listeners: BTreeMap<String, Heard>,
    /// The first violation. Methods cannot panic, because their supervisor would hide that.
    violation: Option<String>,
}

#[derive(Default)]
struct Heard {
    values: BTreeSet<usize>,
    /// How many values had been published when the gap hook last ran.
    caught_up: usize,
}

impl Record {
    /// Lets the users begin, because the cluster has formed.
    pub(super) fn begin(&mut self) {
        self.has_begun = true;
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.has_begun && !self.is_paused
    }

    /// Records a violation unless `is_so`, or a cold start or a fault excuses it.
    pub(super) fn require(&mut self, is_so: bool, describe: impl FnOnce() -> String) {
        if !is_so && self.has_begun && !self.has_faults {
            self.violate(describe());
        }
    }

    fn violate(&mut self, what: String) {
        self.violation.get_or_insert_with(|| format!("at {:?}, {what}", crate::harness::now()));
    }

    pub(super) fn set_leaving(&mut self, host: Host, is_leaving: bool) {
        if is_leaving {
            self.leaving.insert(host);
        } else {
            self.leaving.remove(&host);
        }
    }

    /// Returns whether the node on `host` leaves, and has stopped all its processes.
    pub(super) fn has_emptied(&self, host: Host) -> bool {
        self.leaving.contains(&host) && self.children.values().all(|at| *at != Some(host))
    }

    pub(super) fn handle_start(&mut self, child: ChildId, host: Host, reason: StartReason) {
        let is_right = match self.children.insert(child, Some(host)) {
            None => reason == StartReason::Fresh,
            Some(None) => reason == StartReason::Moved,
            Some(Some(_)) => false,
        };
        self.require(is_right, || format!("{child} starts on {host} again, as {reason:?}"));
    }

    pub(super) fn handle_stop(&mut self, child: ChildId, reason: &StopReason) {
        self.children.insert(child, None);
        let is_planned = reason.is_planned_move() || *reason == StopReason::Terminated;
        self.require(is_planned, || format!("{child} stops because of {reason:?}"));
    }

    pub(super) fn next_value(&mut self) -> usize {
        self.published.push(false);
        self.published.len() - 1
    }

    pub(super) fn confirm_value(&mut self, value: usize) {
        self.published[value] = true;
    }

    pub(super) fn handle_value(&mut self, listener: String, value: usize) {
        if !self.listeners.entry(listener.clone()).or_default().values.insert(value) {
            // The copies on two sides of a partition can both hear a value.
            self.require(false, || format!("{listener} gets the value {value} twice"));
        }
    }

    pub(super) fn handle_gap(&mut self, listener: String) {
        self.listeners.entry(listener).or_default().caught_up = self.published.len();
    }

    /// Checks that a gap hook has followed each missed value, and that nothing else went wrong.
    pub(super) fn check_listeners(&mut self) {
        let missed = self.listeners.iter().find_map(|(listener, heard)| {
            let mut values = heard.caught_up..self.published.len();
            let value = values.find(|it| self.published[*it] && !heard.values.contains(it))?;
            Some(format!("{listener} has missed the value {value} after its last gap hook"))
        });
        missed.into_iter().for_each(|what| self.violate(what));
        if let Some(violation) = &self.violation {
            panic!("{violation}");
        }
    }
}
