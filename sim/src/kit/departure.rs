//! Finds the children that stay behind if all users leave while outside services are down.
//!
//! A child that ends with its last user often saves its state first, and the path on which that
//! request fails is rarely tested. While users keep coming, the next one hides the leak. So a run
//! ends with the departure of all users, during a short outage.
//!
//! A child may also be meant to stay. So it is only a suspect, until it ends in a second run that
//! is the same up to the departure, and has no outage then.

use std::collections::BTreeSet;

use ordu_core::{ProcessEvent, StopReason, Time};

use crate::kit::history::{ChildRecord, History};

/// Whether and how the users leave at the end of a run.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub(super) enum Departure {
    #[default]
    Never,
    DuringOutage,
    WithoutOutage,
}

/// Returns the running processes of the kinds that have been seen to finish.
///
/// Ignoring the other kinds spares each program with a singleton a long wait and a second run.
pub(super) fn suspects<'a>(history: &'a History, excepted: &[&str]) -> Vec<&'a ChildRecord> {
    let finished = history.processes.iter().filter(|process| has_finished(process));
    let mut kinds = BTreeSet::from_iter(finished.map(|process| process.kind.as_str()));
    kinds.retain(|kind| !excepted.contains(kind));
    let running = history.processes.iter().filter(|process| process.ended.is_none());
    running.filter(|process| kinds.contains(process.kind.as_str())).collect()
}

/// Returns whether the `control` run has the process `suspect` too, and whether its child has
/// finished there before `deadline`.
pub(super) fn finishes_in(control: &History, suspect: &ChildRecord, deadline: Time) -> bool {
    let own = || control.processes.iter().filter(|process| process.child == suspect.child);
    let last = own().next_back().filter(|process| has_finished(process));
    own().any(|process| process.began == suspect.began)
        && last.and_then(|process| process.ended).is_some_and(|ended| ended.at < deadline)
}

/// Returns whether the program has ended `process` on purpose.
fn has_finished(process: &ChildRecord) -> bool {
    match &process.stop_reason {
        Some(reason) => matches!(reason, StopReason::Terminated),
        None => matches!(process.last_event, Some(ProcessEvent::Exited { failure: None })),
    }
}
