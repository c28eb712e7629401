//! S40. No node runs more than `Config::max_children` children.

use std::collections::BTreeSet;

use ordu_core::{Input, Output, ProcessEvent};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct MaxChildrenIsRespected {
    /// The processes of children.
    running: PerIncarnation<BTreeSet<u64>>,
}

impl Invariant for MaxChildrenIsRespected {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Process { number, event } = input
            && *event != ProcessEvent::Started
        {
            self.running.of(context).remove(number);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let Output::Start(start) = output else { return Ok(()) };
        let running = self.running.of(context);
        running.insert(start.number);
        let host = context.host;
        let here = running.len();
        context.count_if(context.config.max_children == Some(here), Precondition::FullNode);
        let Some(most) = context.config.max_children.filter(|most| *most < here) else {
            return Ok(());
        };
        Err(format!("{host} runs {here} children, but its limit is {most}"))
    }
}
