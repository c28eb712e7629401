//! Plays the peers of one node, by passing journals and acknowledgements straight to its
//! replication. No time passes, so the node runs no chores of its own.

use super::*;
use crate::crdt::{Delta, DeltaLimits, Dot, Write};
use crate::spec::ChildOutcome;
use crate::types::{Blob, ChildId, Generation, MemberId, Name, Stamp};
use crate::wire::entry::{EndedEntry, Entry as _, Key, SharedKey, SpecEntry, WriteEntry};
use crate::wire::message::Ack;

pub(in crate::node) type Entry = (Key, Blob);

/// The journal entries of one child, which the node under test cannot run.
pub(in crate::node) struct ChildEntries {
    pub(in crate::node) spec: Entry,
    pub(in crate::node) claim: Entry,
    pub(in crate::node) nested_spec: Entry,
    pub(in crate::node) end: Entry,
}

pub(in crate::node) fn child_entries(label: &str) -> ChildEntries {
    let mut creator = bootstrap_node();
    ask(&mut creator, 1, 1_000, start_cart());
    let written = Vec::from_iter(creator.cluster().decoded(creator.me.as_ref().unwrap()));
    let (_, claim) = written.iter().find(|(key, _)| matches!(key, Key::Claim(..))).unwrap();
    let spec = written.iter().find_map(|(key, value)| {
        let Key::Spec(_, _, generation) = key else { return None };
        Some((*generation, SpecEntry::decode(value)?))
    });
    let (generation, mut spec): (Generation, _) = spec.unwrap();
    let [child, nested] = [label, "nested"].map(|text| ChildId::of_name(&Name::new(text).unwrap()));
    spec.spec.kind = "unsupported".into();
    let later = generation.stamp().after([generation.stamp()]);
    let mut nested_spec = spec.clone();
    nested_spec.spec.parent = Some(child);
    nested_spec.parent_generation = Some(generation);
    let end = EndedEntry {
        stamp: Stamp::default(),
        outcome: ChildOutcome::Terminated,
        process: None,
        previous: None,
    };
    ChildEntries {
        spec: (Key::Spec(scope(), child, generation), spec.encode()),
        claim: (Key::Claim(scope(), child), Blob::clone(claim)),
        nested_spec: (
            Key::Spec(scope(), nested, Generation::new(generation.creator(), later)),
            nested_spec.encode(),
        ),
        end: (Key::Ended(scope(), child, generation), end.encode()),
    }
}

/// Returns a write of a metadata value, and a deletion that supersedes it.
pub(in crate::node) fn value_and_deletion() -> [Entry; 2] {
    [(1, Some(Blob::from("red"))), (2, None)].map(|(stamp, value)| {
        let key = SharedKey::Meta(scope(), Name::new("colour").unwrap());
        let dot = Dot { stamp: Stamp::from_u64(stamp), writer: member(9, 1).key() };
        (
            Key::SharedEntry(key, dot),
            WriteEntry { previous: None, write: Write { value, seen: Vec::new() } }.encode(),
        )
    })
}

/// Makes `peer` a member. Any earlier incarnation of it has then stopped.
pub(in crate::node) fn join(node: &mut Node, peer: &MemberId) {
    node.replication.admit(node.now, peer, Duration::ZERO);
    node.replication.handle_peer(node.now, peer);
    node.complete_input();
}

/// Returns the delta with which `writer` would add `entry` to its journal.
pub(in crate::node) fn delta(node: &Node, writer: &MemberId, (key, value): &Entry) -> Delta {
    let mut journal = node.replication.journal(writer).unwrap().clone();
    let head = journal.head();
    journal.put(key.encode(), value.clone());
    journal.delta(writer, head, DeltaLimits::default()).unwrap()
}

/// Adds `entry` to the journal of `writer`, which can be the node itself or a stopped incarnation.
pub(in crate::node) fn put(node: &mut Node, writer: &MemberId, entry: &Entry) {
    if node.me.as_ref() == Some(writer) {
        node.replication.put(entry.0.encode(), entry.1.clone());
    } else {
        let sender = node.membership.table().current(writer.node()).unwrap().clone();
        let delta = delta(node, writer, entry);
        node.replication.handle_delta(node.now, &sender, delta);
    }
    node.complete_input();
}

pub(in crate::node) fn delete(node: &mut Node, writer: &MemberId, key: &Key) {
    let mut journal = node.replication.journal(writer).unwrap().clone();
    let head = journal.head();
    journal.delete(&key.encode(), 0);
    let delta = journal.delta(writer, head, DeltaLimits::default()).unwrap();
    node.replication.handle_delta(node.now, writer, delta);
    node.complete_input();
}

/// Lets `peer` acknowledge all that the node holds.
pub(in crate::node) fn acknowledge(node: &mut Node, peer: &MemberId) {
    let heads = node.journals().map(|(writer, journal)| (writer.key(), journal.head())).collect();
    node.replication.handle_ack(node.now, peer, &Ack { heads, answer: false });
}
