//! L17. Without a fault every write reaches enough members long before its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::{Command, Input, Output, Reply, Time, WaitError, WriteError};

use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};
use crate::state::WorldState;

/// Requests with a shorter timeout may expire without a fault.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct WritesFinishInTime {
    pending: PerIncarnation<BTreeMap<u64, (Time, Command)>>,
    first_timeout: Option<String>,
}

impl Invariant for WritesFinishInTime {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { request_id, timeout, command } = input
            && TIMEOUT_MIN <= *timeout
        {
            self.pending.of(context).insert(*request_id, (context.now, command.clone()));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let Output::Reply { request_id, reply } = output else { return Ok(()) };
        let pending = self.pending.of(context).remove(request_id);
        if let Some((at, command)) = pending.filter(|_| has_timed_out(reply)) {
            let host = context.host;
            self.first_timeout.get_or_insert(format!("{command:?} to {host} at {at} timed out"));
        }
        Ok(())
    }

    fn audit(&mut self, world: &WorldState) -> CheckResult {
        let all_are_up = world.hosts.values().all(|state| state.is_up());
        self.first_timeout.take().filter(|_| all_are_up && world.is_faultless()).map_or(Ok(()), Err)
    }
}

/// Returns whether a write, or a request that waits only for writes, timed out.
fn has_timed_out(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Write(Err(WriteError::TimedOut { .. }))
            | Reply::CatchUp(Err(WaitError::NotCaughtUp { .. }))
    )
}
