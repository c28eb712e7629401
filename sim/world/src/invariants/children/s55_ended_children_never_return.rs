//! S55. A child never returns to a node that knew of its end. Neither does a value of metadata that
//! the node has replaced.
//!
//! A node drops the record of an end after a few seconds, and keeps only a range of stamps. This
//! check keeps that record for as long as the node runs.
//!
//! The end of one process is not the end of a duplicate. So unless the child was terminated, it can
//! return while a member still claims it, and for good once a node has reported that it continues.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::NodeInternals;
use ordu_core::internal::message::Message;
use ordu_core::{
    Blob, ChildId, ChildOutcome, Command, Generation, Input, Name, Output, Reply, Scope, ViewChange,
};

use crate::base::coverage::Precondition;
use crate::invariants::children::continued_children;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct EndedChildrenNeverReturn {
    /// The generations of each child that any node has shown.
    generations: BTreeMap<ChildId, BTreeSet<Generation>>,
    /// The children of which a process has outlived an end.
    continued: BTreeSet<ChildId>,
    nodes: PerIncarnation<KnownEnds>,
}

/// The ends that one node has known.
#[derive(Default)]
struct KnownEnds {
    /// Each generation that has ended, and whether it was terminated.
    all: BTreeMap<Generation, bool>,
    first: Option<(Scope, ChildId, Generation)>,
}

impl Invariant for EndedChildrenNeverReturn {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Message { envelope, .. } = input
            && let Message::Delta(_) = envelope.message
            && let Some((scope, child, generation)) = self.nodes.of(context).first
        {
            let is_dropped = !context.node.has_ended(scope, child, generation);
            context.count_if(is_dropped, Precondition::ForgottenEnd);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        self.continued.extend(continued_children(context, output));
        let Output::View(ViewChange::Child { scope, child, .. }) = *output else { return Ok(()) };
        let end_of = |generation| context.node.recorded_end((scope, child), generation);
        let ends = self.nodes.of(context);
        let known = self.generations.entry(child).or_default();
        for (generation, _) in context.node.generations(scope, child) {
            let may_continue = end_of(generation).is_some() || self.continued.contains(&child);
            let is_back =
                ends.all.get(&generation).is_some_and(|is_final| *is_final || !may_continue);
            if is_back {
                return Err(format!("{} shows {child} again after its end", context.host));
            }
            known.insert(generation);
        }
        for &generation in known.iter().filter(|it| context.node.has_ended(scope, child, **it)) {
            *ends.all.entry(generation).or_default() |=
                end_of(generation) == Some(&ChildOutcome::Terminated);
            ends.first.get_or_insert((scope, child, generation));
        }
        Ok(())
    }
}

/// A key of the metadata, and one of its values.
type Entry = ((Scope, Name), Blob);

#[derive(Default)]
pub(crate) struct ReplacedMetadataNeverReturns {
    /// How often each value was written. Only one that was written once cannot return.
    writes: BTreeMap<Entry, u32>,
    /// The value that each open request replaces.
    requests: PerIncarnation<BTreeMap<u64, Entry>>,
    replaced: PerIncarnation<BTreeSet<Entry>>,
}

impl Invariant for ReplacedMetadataNeverReturns {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Request { request_id, command, .. } = input else { return Ok(()) };
        let Command::WriteMeta { scope, key, value, .. } = command else { return Ok(()) };
        let key = (*scope, key.clone());
        if let Some(value) = value {
            *self.writes.entry((key.clone(), value.clone())).or_default() += 1;
        }
        if let Some(old) = context.view.metadata.get(&key) {
            self.requests.of(context).insert(*request_id, (key, old.clone()));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Reply { request_id, reply } = output
            && let Some(old) = self.requests.of(context).remove(request_id)
            && let Reply::Write(Ok(_)) = reply
        {
            self.replaced.of(context).insert(old);
        }
        let Output::View(ViewChange::Meta { scope, key, value: Some(value) }) = output else {
            return Ok(());
        };
        let entry = ((*scope, key.clone()), value.clone());
        let replaced = self.replaced.of(context);
        let is_known = replaced.iter().any(|(other, _)| *other == entry.0);
        context.count_if(is_known, Precondition::ReplacedMetadata);
        if replaced.contains(&entry) && self.writes.get(&entry) == Some(&1) {
            return Err(format!("{} shows a value of {key} that it has replaced", context.host));
        }
        Ok(())
    }
}
