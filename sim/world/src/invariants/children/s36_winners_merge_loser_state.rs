//! S36. The winner of a conflict receives the state that the loser had when it stopped.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::StopReason::{Escalated, Restarting};
use ordu_core::{Blob, Event, Input, Output, ProcessEvent, ProcessId, StateLoss};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Records the states of stopped processes, and the states that winners merged.
#[derive(Default)]
pub(crate) struct WinnersMergeLoserState {
    /// The final state of each stopped process, by process id.
    states: PerIncarnation<BTreeMap<u64, Blob>>,
    /// Processes that were stopped for a fresh start. Their state is discarded.
    discarded: PerIncarnation<BTreeSet<u64>>,
    merged: BTreeSet<(ProcessId, Blob)>,
}

impl Invariant for WinnersMergeLoserState {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Process { number, event: ProcessEvent::Stopped { state, .. } } = input
            && !self.discarded.of(context).remove(number)
        {
            match state {
                Some(state) => self.states.of(context).insert(*number, state.clone()),
                None => self.states.of(context).remove(number),
            };
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Merge { number, state } = output {
            self.merged.extend(context.process(*number).map(|process| (process, state.clone())));
        } else if let Output::Stop { number, reason: Restarting | Escalated, .. } = output {
            self.discarded.of(context).insert(*number);
        } else if let Output::Stop { number, .. } = output {
            self.discarded.of(context).remove(number);
        } else if let Output::Event(Event::StateLost { number, reason, .. }) = output
            && let StateLoss::TooLarge { .. } = reason
        {
            self.states.of(context).remove(number);
        } else if let Output::Event(Event::ConflictResolved {
            winner, loser, has_won: false, ..
        }) = output
            && let Some(state) = self.states.of(context).get(&loser.number)
        {
            context.count(Precondition::ReleasedLoser);
            if !self.merged.contains(&(winner.clone(), state.clone())) {
                let host = context.host;
                return Err(format!(
                    "{host} releases process {loser}, but {winner} lacks its state"
                ));
            }
        }
        Ok(())
    }
}
