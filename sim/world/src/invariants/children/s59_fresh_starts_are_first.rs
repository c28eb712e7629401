//! S59. A node calls a start fresh only if it has never shown a process of that child.
//!
//! A process may act on its reason, for example by creating its tables only in a fresh start. And a
//! node that takes a temporary child for fresh runs it a second time.

use std::collections::BTreeMap;

use ordu_core::{ChildId, Generation, Output, ProcessId, StartReason, ViewChange};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct FreshStartsAreFirst {
    generations: BTreeMap<ProcessId, Generation>,
    /// For each child that a node still shows, the generation of its last process.
    has_run: PerIncarnation<BTreeMap<ChildId, Generation>>,
}

impl Invariant for FreshStartsAreFirst {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::View(ViewChange::Child { child, view, .. }) = output {
            let has_run = self.has_run.of(context);
            if view.is_none() {
                has_run.remove(child);
            } else if let Some(process) = view.as_ref().and_then(|view| view.process.as_ref()) {
                has_run.extend(self.generations.get(process).map(|it| (*child, *it)));
            }
        }
        let Output::Start(start) = output else { return Ok(()) };
        self.generations.extend(context.process(start.number).zip(Some(start.generation)));
        let has_run = self.has_run.of(context).get(&start.child) == Some(&start.generation);
        context.count_if(has_run, Precondition::LaterStart);
        if has_run && start.reason == StartReason::Fresh {
            let child = start.child;
            return Err(format!("{} has seen {child} run, but starts it as fresh", context.host));
        }
        Ok(())
    }
}
