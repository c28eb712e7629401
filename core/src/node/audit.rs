//! Checks a node's derived state against the journals from which it was computed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::claims::ClaimIndex;
use crate::crdt::{HeldWrite, SharedEntry};
use crate::node::cluster::Cluster;
use crate::node::view::{claim, is_oversized_spec};
use crate::registry::Registry;
use crate::types::{Blob, Map, MemberId, Set, TableSecret};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, EndedEntry, Entry as _, HandoverEntry, Key,
    SharedKey, SpecEntry, WriteEntry,
};
use crate::wire::message::ClaimKey;

pub(super) struct Audit<'a>(pub(super) &'a Cluster<'a>);

impl Audit<'_> {
    pub(super) fn run(&self, registry: &Registry) -> Result<(), String> {
        self.audit_claim_index()?;
        self.audit_shared_entries()?;
        self.audit_children()?;
        self.audit_own_journal(registry)?;
        self.0.children.audit(&self.0.config.rule)?;
        self.0.supervisor.runs().audit(self.0.quorums)
    }

    /// Checks `view.claims` against the journals of the members that are up.
    fn audit_claim_index(&self) -> Result<(), String> {
        let mut claim_index = ClaimIndex::new(TableSecret::NONE);
        let mut children: Map<ClaimKey, Vec<_>> = Map::new();
        for member_id in self.0.view.visible() {
            for (key, value) in self.0.decoded(member_id) {
                match claim(member_id, &key, value) {
                    Some((name @ ClaimKey::Name(..), claimant)) => {
                        let after = Some(claimant);
                        let loss = DeletionReason::Ended;
                        claim_index.replace(self.0.config, &name, None, after, loss);
                    }
                    Some((child, claimant)) => children.get_or_default(child).push(claimant),
                    None => (),
                }
            }
        }
        if let Some(me) = self.0.me {
            for (child, claimants) in children {
                claim_index.set_child(self.0.config, me, &child, claimants);
            }
        }
        let Some(claim_key) = claim_index.difference(self.0.view.claims()) else { return Ok(()) };
        let expected = claim_index.claimants(claim_key);
        let known = self.0.view.claims().claimants(claim_key);
        Err(format!(
            "the claim index has {known:?} for {claim_key:?}, the journals have {expected:?}"
        ))
    }

    /// Checks `view.shared_entries` against all journals on this node.
    fn audit_shared_entries(&self) -> Result<(), String> {
        let mut shared_entries: Map<SharedKey, SharedEntry> = Map::new();
        for member_id in self.0.replication.writers() {
            for (key, value) in self.0.decoded(member_id) {
                if let Key::SharedEntry(key, dot) = key
                    && let Some(WriteEntry { write, .. }) = WriteEntry::decode(value)
                {
                    let held = HeldWrite { holder: member_id.clone(), dot, write };
                    shared_entries.get_or_default(key).merge(held);
                }
            }
        }
        self.0.shared_entries.audit(&shared_entries)
    }

    /// Checks that the supervisor's records of children match the journals stored on this node.
    ///
    /// Before a node has joined, it ignores child specifications, so its set of children must be
    /// empty.
    fn audit_children(&self) -> Result<(), String> {
        if self.0.me.is_none() {
            let known = self.0.children.iter().next();
            return known.map_or(Ok(()), |(key, _)| {
                Err(format!("child {} is known before the node has joined", key.1))
            });
        }
        let mut expected = Set::new();
        for member_id in self.0.replication.writers() {
            let has_stopped = self.0.view.has_stopped(member_id);
            let is_visible = self.0.view.visible().contains(member_id);
            let owned = |entry: Option<Blob>| Some((is_visible, entry?));
            for (key, value) in self.0.decoded(member_id) {
                let state = match &key {
                    Key::Spec(..) if is_oversized_spec(value) => None,
                    Key::Spec(..) => SpecEntry::decode(value).map(|_| (false, Blob::default())),
                    Key::Ended(..) => EndedEntry::decode(value).map(|_| (false, Blob::default())),
                    Key::Claim(..) => owned(ClaimEntry::decode(value).map(|entry| entry.encode())),
                    Key::Assigned(..) if has_stopped => None,
                    Key::Handover(..) if has_stopped && self.is_refused(member_id, &key) => None,
                    Key::Assigned(..) => {
                        owned(AssignedEntry::decode(value).map(|entry| entry.encode()))
                    }
                    Key::Handover(..) => {
                        owned(HandoverEntry::decode(value).map(|entry| entry.encode()))
                    }
                    Key::Member
                    | Key::LostStates
                    | Key::Ranges(_)
                    | Key::KeptName(..)
                    | Key::Name(..)
                    | Key::Merged(..)
                    | Key::Group(..)
                    | Key::SharedEntry(..) => None,
                };
                expected.extend(state.map(|state| (key, member_id, state)));
            }
        }
        let mut known = Set::new();
        for (&(scope, id), child) in self.0.children.iter() {
            let none = (false, Blob::default());
            for of in child.generations.creations() {
                let key = Key::Spec(scope, id, of.generation());
                known.extend(of.journal().map(|journal| (key, journal, none.clone())));
            }
            for end in child.generations.ends() {
                let key = Key::Ended(scope, id, end.generation());
                known.extend(
                    end.journals().iter().map(|journal| (key.clone(), journal, none.clone())),
                );
            }
            for by in child.claims.iter() {
                let state = (by.visible, by.entry.encode());
                known.insert((Key::Claim(scope, id), &by.member_id, state));
            }
            for by in child.assigned.iter() {
                let state = (by.visible, by.entry.encode());
                known.insert((Key::Assigned(scope, id), &by.member_id, state));
            }
            for by in child.handovers.iter() {
                let state = (by.visible, by.entry.encode());
                known.insert((Key::Handover(scope, id, by.number), &by.member_id, state));
            }
        }
        let difference = expected.first_difference(&known);
        difference.map_or(Ok(()), |(key, member_id, _)| {
            Err(format!("entries of children do not match the journal of {member_id}: {key:?}"))
        })
    }

    /// Returns whether `key` is a handover beyond the number that a member may have for one child.
    fn is_refused(&self, member_id: &MemberId, key: &Key) -> bool {
        let Key::Handover(scope, id, number) = *key else { return false };
        let child = self.0.children.child(&(scope, id));
        child.is_some_and(|it| it.is_full_for(member_id) && !it.has_handover(member_id, number))
    }

    /// Checks that this node's journal matches the children, names and groups of its processes.
    fn audit_own_journal(&self, registry: &Registry) -> Result<(), String> {
        let Some(me) = self.0.me else { return Ok(()) };
        let mut listed = Set::new();
        for (key, value) in self.0.decoded(me) {
            let has_state = || HandoverEntry::decode(value).is_some_and(|it| it.bytes.is_some());
            if let Key::Group(.., number) = key {
                listed.insert((key, Some(number)));
            } else if let Key::Handover(.., number) = key
                && has_state()
            {
                listed.insert((key, Some(number)));
            } else if let Key::Claim(..) | Key::Name(..) = key {
                let claimant = claim(me, &key, value);
                listed.insert((key, claimant.map(|(_, claimant)| claimant.rank.process.number)));
            }
        }
        let mut local = Set::new();
        for (number, instance) in self.0.supervisor.runs().instances().iter() {
            let (scope, child) = instance.key;
            local.insert((Key::Claim(scope, child), Some(number)));
        }
        for ((scope, child), number) in self.0.supervisor.runs().kept().iter() {
            local.insert((Key::Handover(scope, child, number), Some(number)));
        }
        local.extend(registry.keys().map(|(key, number)| (key, Some(number))));
        let difference = listed.first_difference(&local);
        difference.map_or(Ok(()), |(key, _)| {
            Err(format!("the own journal does not match the local processes: {key:?}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Command, Input, Replicas};
    use crate::node::tests::{ask, bootstrap_node, scope};
    use crate::node::{Node, STEPS_MAX, TimerKind};
    use crate::resolution::Precedence;
    use crate::spec::ChildSpec;
    use crate::types::{ChildId, Generation, MemberId, Name, ProcessId, Time};
    use crate::wire::message::Mutation;

    /// Returns a consistent node, on which the process 1 holds a name.
    fn node() -> (Node, MemberId) {
        let mut node = bootstrap_node();
        let me = node.me.clone().unwrap();
        ask(&mut node, 1, 1_000, Command::Spawn { precedence: Precedence::default() });
        let scope = scope();
        let name = Name::new("cart").unwrap();
        let value = Blob::default();
        let process = ProcessId { member_id: me.clone(), number: 1 };
        let replicas = Replicas::One;
        ask(&mut node, 2, 1_000, Command::Register { scope, name, process, value, replicas });
        assert_eq!((node.names().count(), node.audit()), (1, Ok(())));
        (node, me)
    }

    /// Adds the process 1 to a group. The journal lacks the entry until the next input.
    fn join_group(node: &mut Node, me: &MemberId, group: &str) {
        let group = Name::new(group).unwrap();
        let metadata = Blob::default();
        let mutation =
            Mutation::JoinGroup { scope: scope(), group, number: 1, metadata, is_given: false };
        node.registry.apply(me, node.view.claims(), mutation, &mut node.effects).unwrap();
    }

    #[test]
    fn audit_passes_after_changes_during_a_backlog() {
        let (mut node, me) = node();
        (0..3 * STEPS_MAX).for_each(|room| join_group(&mut node, &me, &format!("{room}")));
        node.handle(Time::ZERO, Input::Tick);
        let has_backlog =
            |node: &Node| matches!(node.poll_timeout(), Some((_, TimerKind::Backlog)));
        for visible in [false, true] {
            for is_visible in [visible, !visible, visible] {
                node.set_visible(&me, is_visible);
                node.handle(Time::ZERO, Input::Tick);
                assert!(has_backlog(&node));
            }
            while has_backlog(&node) {
                node.handle(Time::ZERO, Input::Tick);
            }
            assert_eq!(node.audit(), Ok(()));
        }
    }

    #[test]
    fn audit_finds_state_that_differs_from_the_journals() {
        let finds = |expected: &str, damage: fn(&mut Node, &MemberId)| {
            let (mut node, me) = node();
            damage(&mut node, &me);
            let found = node.audit().unwrap_err();
            assert!(found.contains(expected), "{found}");
        };
        finds("the claim index", |node, me| node.view.set_visible(me, false));
        finds("the claim index", |node, _| {
            let claims = node.view.claims_mut();
            let name = claims.claim_keys().next().unwrap().clone();
            let mut claimant = claims.claimants(&name)[0].clone();
            claimant.rank.process.number += 1;
            claims.replace(&node.config, &name, None, Some(claimant), DeletionReason::Ended);
        });
        finds("match the local processes: Group", |node, me| join_group(node, me, "lobby"));
        finds("match the local processes: Name", |node, _| node.registry = Registry::default());
        finds("of child", |node, me| {
            let generation = ((scope(), ChildId::from_bytes([1; 16])), Generation::default());
            let entry = SpecEntry::new(ChildSpec::new("ok", "")).encode();
            node.children.set_spec(&node.config.rule, me, me, generation, Some(&entry));
        });
    }
}
