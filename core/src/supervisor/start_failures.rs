//! Decides whether a child that cannot start on this node should try another one.
//!
//! A start fails for one of three causes, which look alike from here:
//!
//! | cause | example | the right response |
//! |---|---|---|
//! | this node | a full disk | all children move on |
//! | the child | a wrong argument | its caller gets the error quickly |
//! | the cluster | an outage of a shared database | nothing moves |
//!
//! So the node sends one child away as a *probe*. If that starts elsewhere, the node is *broken*
//! for its kind, and passes on each child at its first failure, until a start succeeds here again.
//! Otherwise the next probe follows only after the longest backoff.
//!
//! A new child is always worth one more node, because its caller waits. A child with a restart
//! budget moves on when that is spent, and not before.
//!
//! A node that has passed a child on is closed to it. But if the child fails elsewhere too, the
//! node reopens after the longest backoff (`node/obsolete.rs`), because it may have been repaired.

use alloc::string::String;

use crate::spec::Exclusion;
use crate::supervisor::Context;
use crate::supervisor::child::Child;
use crate::supervisor::instances::{FAILING_MIN, Instance};
use crate::supervisor::planner::MovePlanner;
use crate::types::{ChildKey, Generation, Map, ProcessId, Time};

/// How many times the longest backoff passes without a failure before a kind is forgotten.
const FORGET_AFTER_BACKOFFS: u32 = 10;

/// The kinds whose last start on this node has failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartFailures(Map<String, FailingKind>);

#[derive(Clone, Debug, Default)]
struct FailingKind {
    failed_at: Time,
    reason: String,
    /// When this node has last passed a child on.
    probed_at: Option<Time>,
    /// That child, until it runs.
    probe: Option<Probe>,
    /// Whether the last probe has started on another node at once.
    is_broken: bool,
}

#[derive(Clone, Debug)]
struct Probe {
    key: ChildKey,
    /// A later child of that name, perhaps with other arguments, proves nothing.
    generation: Generation,
    /// Its first process on the node where it was last seen.
    attempt: Option<ProcessId>,
}

impl FailingKind {
    fn send_probe(&mut self, instance: &Instance, now: Time) {
        let generation = instance.claim.generation();
        self.probed_at = Some(now);
        self.probe = Some(Probe { key: instance.key, generation, attempt: None });
    }
}

impl StartFailures {
    /// Records that the start of `instance` has failed. Returns whether its child moves on.
    pub(super) fn record(
        &mut self,
        context: &Context<'_>,
        instance: &Instance,
        reason: &str,
    ) -> bool {
        let kind = self.0.get_or_default(instance.spec.kind.clone());
        kind.failed_at = context.now;
        kind.reason = reason.into();
        let Some(child) = context.children.child(&instance.key) else { return false };
        let tried = child.given_up().count();
        let is_due = if !instance.has_run {
            kind.is_broken || tried == 0
        } else if instance.spec.budget.is_some() {
            // The budget says when the child moves on, and it then serves as a probe.
            kind.send_probe(instance, context.now);
            false
        } else {
            let pause = context.config.max_backoff;
            let may_probe = kind.probed_at.is_none_or(|at| pause <= context.now.since(at));
            let may_return = !instance.claim.has_started && can_return(context, child);
            let is_failing = FAILING_MIN <= instance.failures.saturating_add(1);
            kind.is_broken || is_failing && (may_probe || may_return)
        };
        let moves_on = is_due && has_untried_node(context, instance.key, child);
        if moves_on {
            kind.send_probe(instance, context.now);
        }
        moves_on
    }

    pub(super) fn handle_started(&mut self, kind: &str) {
        self.0.remove(kind);
    }

    /// Draws the conclusion if the child `key` is a probe. A success after a retry on the same node
    /// shows an outage that has ended, and not a fault of this node.
    pub(super) fn check_probe(&mut self, context: &Context<'_>, key: ChildKey, child: &Child) {
        for kind in self.0.values_mut() {
            let Some(probe) = kind.probe.as_mut().filter(|probe| probe.key == key) else {
                continue;
            };
            let mut others = child.active_claims().filter(|claim| claim.member_id != *context.me);
            let Some(claim) = others.find(|it| it.entry.generation() == probe.generation) else {
                continue;
            };
            let process = claim.rank().process;
            probe.attempt.take_if(|first| first.member_id != process.member_id);
            if *probe.attempt.get_or_insert_with(|| process.clone()) != process {
                kind.is_broken = false;
            } else {
                kind.is_broken |= claim.entry.running;
            }
            kind.probe.take_if(|_| claim.entry.running);
        }
    }

    pub(super) fn expire(&mut self, context: &Context<'_>) {
        let period = context.config.max_backoff.saturating_mul(FORGET_AFTER_BACKOFFS);
        self.0.retain(|_, kind| context.now.since(kind.failed_at) < period);
        for kind in self.0.values_mut() {
            kind.probe.take_if(|probe| context.children.child(&probe.key).is_none());
        }
    }

    pub(crate) fn broken_kinds(&self) -> impl Iterator<Item = (&str, &str)> {
        let broken = self.0.iter().filter(|(_, kind)| kind.is_broken);
        broken.map(|(name, kind)| (name.as_str(), kind.reason.as_str()))
    }
}

/// Returns whether the child has just moved here, and can go back. That needs no probe: if a node
/// with a bad release joins, rebalancing must not take healthy children out of service.
fn can_return(context: &Context<'_>, child: &Child) -> bool {
    child.source_of_move().is_some_and(|source| {
        let exclusion = child.exclusion(source, context.candidate_set);
        // A rollout stops applying once no member with the new version can run the child.
        source != context.me.node()
            && !child.is_given_up_by(source)
            && matches!(exclusion, None | Some(Exclusion::Version))
    })
}

fn has_untried_node(context: &Context<'_>, key: ChildKey, child: &Child) -> bool {
    let me = context.me.node();
    let planner =
        MovePlanner::new(context.children, context.candidate_set, context.config, Some(me));
    let next = planner.preferred_node(key, me);
    next.is_some_and(|node| !child.is_given_up_by(&node)) || can_return(context, child)
}
