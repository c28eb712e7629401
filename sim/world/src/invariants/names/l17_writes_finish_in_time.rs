//! L17. Without a fault every write reaches enough members long before its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::{Command, Input, Output, Reply, Time, WaitError, WriteError};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Requests with a shorter timeout may expire without a fault.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct WritesFinishInTime {
    pending: PerIncarnation<BTreeMap<u64, (Time, Command)>>,
    /// A write that has timed out in the current input.
    late: Option<String>,
}

impl Invariant for WritesFinishInTime {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { request_id, timeout, command } = input
            && TIMEOUT_MIN <= *timeout
            && is_undisturbed(context)
        {
            self.pending.of(context).insert(*request_id, (context.now, command.clone()));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        // A node that exits answers its waiting requests first.
        if matches!(output, Output::Exit(_)) {
            self.late = None;
        }
        let Output::Reply { request_id, reply } = output else { return Ok(()) };
        let pending = self.pending.of(context).remove(request_id);
        let Some((at, command)) = pending.filter(|_| is_undisturbed(context)) else {
            return Ok(());
        };
        context.count_if(matches!(reply, Reply::Write(_)), Precondition::FaultlessWrite);
        if has_timed_out(reply) {
            self.late = Some(format!("{command:?} to {} at {at} timed out", context.host));
        }
        Ok(())
    }

    fn handle_step(&mut self, _: &NodeContext<'_>, _: &Input) -> CheckResult {
        self.late.take().map_or(Ok(()), Err)
    }
}

/// Returns whether there has been no fault, and no node has left.
fn is_undisturbed(context: &NodeContext<'_>) -> bool {
    context.world.is_faultless() && context.world.hosts.values().all(|state| state.is_up())
}

/// Returns whether a write, or a request that waits only for writes, timed out.
fn has_timed_out(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Write(Err(WriteError::TimedOut { .. }))
            | Reply::CatchUp(Err(WaitError::NotCaughtUp { .. }))
    )
}
