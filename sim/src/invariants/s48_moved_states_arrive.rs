//! S48. The state of a moving child arrives unchanged, and its source keeps it until then.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{ChildId, Command, Event, Input, Output, ProcessEvent, hash64};

use crate::invariants::{CheckResult, HostIncarnation, Invariant, NodeContext, Promise};
use crate::verdict::Class;

/// Records the hashes of the states that processes have left and received.
#[derive(Default)]
pub(crate) struct MovedStatesArrive {
    /// The child of each process, and the state that the process has left.
    processes: BTreeMap<(HostIncarnation, u64), (ChildId, Option<u64>)>,
    left: BTreeSet<(ChildId, u64)>,
    received: BTreeSet<(ChildId, u64)>,
}

impl Invariant for MovedStatesArrive {
    fn promise(&self) -> Promise {
        Promise {
            id: "S48",
            statement: "a move ends only after another process has received the unchanged state",
            documented_in: "ordu_core::Event::StateMoved",
            class: Class::Safety,
        }
    }

    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { command: Command::SaveCopy { number, state: Some(state) }, .. } =
            input
            && let Some((child, _)) =
                self.processes.get(&((context.host, context.incarnation), *number))
        {
            self.left.insert((*child, hash64(state)));
        } else if let Input::Process { number, event } = input
            && let ProcessEvent::Stopped { state: Some(state), .. } = event
            && let Some((child, left)) =
                self.processes.get_mut(&((context.host, context.incarnation), *number))
        {
            self.left.insert((*child, *left.insert(hash64(state))));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let (host, process) =
            (context.host, |number| ((context.host, context.incarnation), number));
        if let Output::Start(start) = output {
            self.processes.insert(process(start.number), (start.child, None));
            let Some(state) = &start.state else { return Ok(()) };
            let (child, state) = (start.child, hash64(state));
            if !self.left.contains(&(child, state)) {
                return Err(format!("{host} starts {child} from a state that no process has left"));
            }
            self.received.insert((child, state));
        } else if let Output::Merge { number, state } = output
            && let Some((child, _)) = self.processes.get(&process(*number))
        {
            self.received.insert((*child, hash64(state)));
        } else if let Output::Event(Event::StateMoved { child, number, .. }) = output {
            let state = self.processes.get(&process(*number)).and_then(|(_, state)| *state);
            if state.is_none_or(|state| !self.received.contains(&(*child, state))) {
                return Err(format!("{host} deletes a state of {child} that has not arrived"));
            }
        }
        Ok(())
    }
}
