//! The order in which children stop when the last nodes that can run them leave.
//!
//! A stop hook often saves through another child. In a deploy, that child runs again soon. But a
//! *stranded* child has nowhere to go, so it must outlast those that need it. As in OTP, what was
//! started first stops last: the kinds take turns, in the reverse order of their oldest children.
//! All leaving members derive the same turn from the same journals, so they need no messages.

use alloc::vec::Vec;

use crate::supervisor::child::Child;
use crate::supervisor::{Children, Context};
use crate::types::{ChildKey, Map, MemberId, NodeId, Set, Stamp};

#[derive(Clone, Debug, Default)]
pub(super) struct ShutdownOrder {
    /// The stranded children that stop now, on all leaving members. `None` until it is needed.
    turn: Option<Set<ChildKey>>,
    /// The members that have not acknowledged this node's leave; `None` until that is known.
    unaware: Option<Vec<NodeId>>,
    /// Whether children of more than one kind exist. `None` until it is needed.
    has_kinds: Option<bool>,
}

impl ShutdownOrder {
    /// Returns whether the child `key` of this leaving node must keep running for now.
    pub(super) fn must_wait(&mut self, context: &Context<'_>, key: ChildKey) -> bool {
        let child = context.children.child(&key).filter(|child| child.settings().is_some());
        let Some(child) = child else { return false };
        // A member may have begun to leave at the same moment. That news would precede its
        // acknowledgement. A single kind has no order to keep.
        let unaware = self.unaware.as_deref();
        if let Some(owner) = child.owner(key.1, context.candidate_set) {
            let has_kinds = || 1 < Ranks::new(context.children).of_kinds.len();
            return unaware.is_none_or(|unaware| unaware.contains(owner))
                && *self.has_kinds.get_or_insert_with(has_kinds);
        }
        if unaware.is_none_or(|unaware| !unaware.is_empty()) {
            return true;
        }
        let turn = self.turn.get_or_insert_with(|| next_turn(context));
        !turn.contains(&key) || context.children.nested(&key).any(|nested| turn.contains(&nested))
    }

    /// Returns whether that changes anything.
    pub(super) fn set_unaware(&mut self, unaware: Vec<NodeId>) -> bool {
        self.unaware.replace(unaware) != self.unaware
    }

    /// Forgets the turn, because other children may be stranded now.
    pub(super) fn reset(&mut self) {
        self.turn = None;
    }

    /// Handles a change of the child `key`. If its turn is over, returns whether it was the last.
    pub(super) fn handle_change(&mut self, children: &Children, key: ChildKey) -> Option<bool> {
        let turn = self.turn.as_mut().filter(|turn| turn.contains(&key))?;
        if children.child(&key).is_some_and(Child::is_claimed) {
            return None;
        }
        turn.remove(&key);
        Some(self.turn.take_if(|turn| turn.is_empty()).is_some())
    }
}

/// Returns the stranded children with the latest rank. Takes O(n log n) time for n children.
fn next_turn(context: &Context<'_>) -> Set<ChildKey> {
    let leaving = context.membership.table().leaving().chain([context.me]);
    let leaving = Set::<&MemberId>::from_iter(leaving);
    let mut ranks = Ranks::new(context.children);
    let stranded = context.children.active().filter(|(key, child)| {
        child.visible_claims().any(|claim| leaving.contains(&&claim.member_id))
            && child.owner(key.1, context.candidate_set).is_none()
    });
    let ranked = Vec::from_iter(stranded.map(|(key, _)| (ranks.of(*key), *key)));
    let latest = ranked.iter().map(|(rank, _)| *rank).max();
    ranked.into_iter().filter(|(rank, _)| Some(*rank) == latest).map(|(_, key)| key).collect()
}

/// The rank of a child is the creation of the oldest child of its kind, or the rank of its parent
/// if that is later. So no parent has its turn before its nested children.
struct Ranks<'a> {
    children: &'a Children,
    of_kinds: Map<&'a str, Stamp>,
    known: Map<ChildKey, Stamp>,
}

impl<'a> Ranks<'a> {
    fn new(children: &'a Children) -> Self {
        let mut of_kinds = Map::new();
        for creation in children.iter().filter_map(|(_, child)| child.generations.current()) {
            let stamp = creation.generation().stamp();
            let oldest = of_kinds.get_or_insert_with(creation.settings().kind.as_str(), || stamp);
            *oldest = stamp.min(*oldest);
        }
        Self { children, of_kinds, known: Map::new() }
    }

    fn of(&mut self, key: ChildKey) -> Stamp {
        let mut path = Vec::new();
        let mut next = Some(key);
        while let Some(key) = next.filter(|key| !self.known.contains_key(key))
            && let Some(spec) = self.children.child(&key).and_then(Child::settings)
        {
            let own = self.of_kinds.get(spec.kind.as_str()).copied().unwrap_or_default();
            // This entry also ends a cycle, which only a faulty member can make.
            self.known.insert(key, own);
            path.push((key, own));
            next = spec.parent.map(|parent| (key.0, parent));
        }
        let mut rank = next.and_then(|key| self.known.get(&key)).copied().unwrap_or_default();
        for (key, own) in path.into_iter().rev() {
            rank = rank.max(own);
            self.known.insert(key, rank);
        }
        rank
    }
}
