//! S16. A forwarded operation takes effect at most once.

use std::collections::BTreeSet;

use ordu_core::internal::hash64;
use ordu_core::internal::message::{Forward, Message, Mutation};
use ordu_core::{Input, Name, Output, Scope, ViewChange};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Records the forwarded operations that took effect on each node.
#[derive(Default)]
pub(crate) struct OperationsRunOnce {
    done: PerIncarnation<BTreeSet<u64>>,
    /// The operation in the current input, and a hash of its sender, its incarnation and its id.
    current: Option<(Mutation, u64)>,
}

fn took_effect(mutation: &Mutation, change: &ViewChange, context: &NodeContext<'_>) -> bool {
    // Both closures return the process's new value, or `None` if the change is unrelated.
    let value_of = |of: &Scope, asked: &Name, number: &u64| {
        let ViewChange::Name { scope, name, holder, .. } = change else { return None };
        let holder = holder.as_ref().filter(|holder| context.is_local(*number, &holder.process));
        ((of, asked) == (scope, name)).then_some(holder.map(|holder| &holder.value))
    };
    let metadata_of = |of: &Scope, asked: &Name, number: &u64| {
        let ViewChange::Group { scope, group, process, metadata } = change else { return None };
        let is_asked = (of, asked) == (scope, group) && context.is_local(*number, process);
        is_asked.then_some(metadata.as_ref())
    };
    match mutation {
        Mutation::Register { scope, name, number, .. } => {
            value_of(scope, name, number).flatten().is_some()
        }
        Mutation::Unregister { scope, name, number } => value_of(scope, name, number) == Some(None),
        Mutation::Update { scope, name, number, value, .. } => {
            value_of(scope, name, number) == Some(Some(value))
        }
        Mutation::JoinGroup { scope, group, number, metadata, .. } => {
            metadata_of(scope, group, number) == Some(Some(metadata))
        }
        Mutation::LeaveGroup { scope, group, number } => {
            metadata_of(scope, group, number) == Some(None)
        }
        Mutation::RestartChild { .. } | Mutation::Nothing => false,
    }
}

impl Invariant for OperationsRunOnce {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        self.current = None;
        if let Input::Message { from, envelope } = input
            && let Message::Forward(Forward { id, mutation }) = &envelope.message
        {
            let id = hash64(&ordu_core::wire::encode(&(from, envelope.incarnation, id)));
            context.count_if(self.done.of(context).contains(&id), Precondition::RepeatedOperation);
            self.current = Some((mutation.clone(), id));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let (Some((mutation, id)), Output::View(change)) = (&self.current, output)
            && took_effect(mutation, change, context)
            && !self.done.of(context).insert(*id)
        {
            return Err(format!("{} runs a forwarded mutation twice: {mutation:?}", context.host));
        }
        Ok(())
    }
}
