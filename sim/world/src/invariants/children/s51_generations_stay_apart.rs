//! S51. A recreated child inherits nothing from earlier generations. When a node ends a child, that
//! affects only the generations that the node knew about.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::hash64;
use ordu_core::{
    ChildId, Command, Event, Generation, Input, Output, ProcessEvent, ProcessId, Reply, Restart,
    Scope, Start, StartChildError, StopReason, ViewChange,
};

use crate::base::coverage::Precondition;
use crate::base::shorthands::scope;
use crate::invariants::children::continued_children;
use crate::invariants::{CheckResult, HostIncarnation, Invariant, NodeContext};

/// Records the generations that each node has known, and the final states of their processes.
#[derive(Default)]
pub(crate) struct GenerationsStayApart {
    known: BTreeMap<(HostIncarnation, ChildId), BTreeSet<Generation>>,
    /// For each generation, the generations that had ended on the node that created it.
    earlier: BTreeMap<Generation, BTreeSet<Generation>>,
    /// The generations that have not ended after all, because a duplicate has outlived their end.
    continued: BTreeSet<Generation>,
    /// The generations that a node knew while it had a reason to end their child.
    may_end: BTreeSet<Generation>,
    /// The kind of each named child. `None` if a start had another kind, had a parent, or was
    /// temporary: such a child can end without a request or an exit.
    plain_kinds: BTreeMap<ChildId, Option<String>>,
    processes: BTreeMap<ProcessId, (Scope, ChildId, Generation)>,
    /// For each child and hash of a final state, the generations that produced that state.
    states: BTreeMap<(ChildId, u64), BTreeSet<Generation>>,
}

impl GenerationsStayApart {
    fn process(
        &self,
        context: &NodeContext<'_>,
        number: u64,
    ) -> Option<(Scope, ChildId, Generation)> {
        self.processes.get(&context.process(number)?).copied()
    }

    fn is_before(&self, generation: Generation, later: Generation) -> bool {
        self.earlier.get(&later).is_some_and(|earlier| earlier.contains(&generation))
            && !self.continued.contains(&generation)
    }

    fn record_generations(&mut self, context: &NodeContext<'_>, scope: Scope, child: ChildId) {
        let active: BTreeSet<Generation> = generations(context, scope, child).collect();
        let known = self.known.entry(((context.host, context.incarnation), child)).or_default();
        let me = context.node.member_id().map(|me| me.key());
        for generation in active.iter().filter(|generation| Some(generation.creator()) == me) {
            self.earlier.entry(*generation).or_insert_with(|| &*known - &active);
        }
        known.extend(active);
    }

    /// A new child ends if the request that has created it finds no room. A node that learns of
    /// the child late, and has room by then, starts it before it learns of the end.
    fn record_lack_of_room(&mut self, context: &NodeContext<'_>, child: ChildId) {
        let active = BTreeSet::from_iter(generations(context, scope(), child));
        let known = self.known.get(&((context.host, context.incarnation), child));
        let ended = known.into_iter().flat_map(|known| known.difference(&active));
        let me = context.node.member_id().map(|me| me.key());
        let own = ended.filter(|generation| Some(generation.creator()) == me);
        self.may_end.extend(own.max_by_key(|generation| generation.stamp()));
    }

    fn check_start(&self, start: &Start) -> CheckResult {
        let state = start.state.as_ref().map(|state| (start.child, hash64(state)));
        let sources = state.and_then(|state| self.states.get(&state));
        if sources.is_some_and(|generations| {
            generations.iter().all(|of| self.is_before(*of, start.generation))
        }) {
            return Err(format!("{} starts from the state of an earlier generation", start.child));
        }
        Ok(())
    }

    fn check_conflict(&self, winner: &ProcessId, loser: &ProcessId) -> CheckResult {
        let generations = self.processes.get(winner).zip(self.processes.get(loser));
        if generations.is_some_and(|(a, b)| self.is_before(a.2, b.2) || self.is_before(b.2, a.2)) {
            return Err(format!("{loser} is merged into {winner}, across the end of their child"));
        }
        Ok(())
    }
}

fn generations(
    context: &NodeContext<'_>,
    scope: Scope,
    child: ChildId,
) -> impl Iterator<Item = Generation> {
    context.node.generations(scope, child).into_iter().map(|(generation, _)| generation)
}

impl Invariant for GenerationsStayApart {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Request { command: Command::Start { spec, .. }, .. } = input
            && let Some(name) = &spec.name
        {
            let is_plain = spec.restart != Restart::Temporary && spec.parent.is_none();
            let kind = self.plain_kinds.entry(ChildId::of_name(name));
            kind.or_insert_with(|| Some(spec.kind.clone()))
                .take_if(|kind| !is_plain || *kind != spec.kind);
        } else if let Input::Request { command: Command::Terminate { scope, child }, .. } = input {
            self.may_end.extend(generations(context, *scope, *child));
        } else if let Input::Process { number, event: ProcessEvent::Stopped { state, .. } } = input
        {
            if let Some(((_, child, generation), state)) =
                self.process(context, *number).zip(state.as_ref())
            {
                self.states.entry((child, hash64(state))).or_default().insert(generation);
            }
        } else if let Input::Process { number, event } = input
            && *event != ProcessEvent::Started
            && let Some((scope, child, generation)) = self.process(context, *number)
            && generations(context, scope, child).any(|active| active == generation)
        {
            self.may_end.extend(generations(context, scope, child));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        for child in continued_children(context, output) {
            self.continued.extend(generations(context, scope(), child));
        }
        if let Output::View(ViewChange::Child { scope, child, .. }) = output {
            self.record_generations(context, *scope, *child);
        } else if let Output::Reply { reply: Reply::Start(Err(error)), .. } = output
            && let StartChildError::NoEligibleMember { child, .. } = error
            && error.is_lack_of_room()
        {
            self.record_lack_of_room(context, *child);
        } else if let Output::Start(start) = output
            && let Some(process) = context.process(start.number)
        {
            self.processes.insert(process, (start.scope, start.child, start.generation));
            let is_later = self.earlier.get(&start.generation).is_some_and(|it| !it.is_empty());
            context.count_if(is_later && start.state.is_some(), Precondition::LaterGeneration);
            self.check_start(start)?;
        } else if let Output::Event(Event::Conflict(conflict)) = output
            && context.node.member_id() == Some(&conflict.winner.process.member_id)
        {
            self.check_conflict(&conflict.winner.process, &conflict.loser.process)?;
        } else if let Output::Stop { number, reason: StopReason::Terminated, .. } = output
            && let Some((_, child, generation)) = self.process(context, *number)
            && self.plain_kinds.get(&child).is_some_and(Option::is_some)
        {
            context.count(Precondition::EndedGeneration);
            if !self.may_end.contains(&generation) {
                let host = context.host;
                return Err(format!("{host} ends a generation of {child} that no node had to end"));
            }
        }
        Ok(())
    }
}
