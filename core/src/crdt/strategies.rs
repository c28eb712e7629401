//! `proptest` strategies for shared entries and journals. They use only a few writers and keys, so
//! that writes often conflict.

use alloc::format;
use alloc::vec::Vec;

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::crdt::{Delta, DeltaLimits, HeldWrite, Journal, SharedEntry};
use crate::types::{Blob, Incarnation, Map, MemberId, NodeId, Stamp};

/// Generates one of six incarnations, two for each of three nodes.
pub fn incarnations() -> impl Strategy<Value = MemberId> {
    (0..3u8, 1..3u64).prop_map(|(node, counter)| {
        let node = NodeId::new(format!("n{node}")).expect("the node id is valid");
        MemberId::new(node, Incarnation { counter, nonce: 1 })
    })
}

/// Generates up to eight writes to one shared entry, in any order. Each writer has its own clock,
/// and has seen some of the earlier writes.
pub fn writes() -> impl Strategy<Value = Vec<HeldWrite>> {
    let step = (incarnations(), 1..4_u64, values(), any::<[bool; 8]>());
    let writes = vec(step, 0..=8).prop_map(|steps| {
        let mut clocks = Map::<MemberId, u64>::new();
        let mut writes = Vec::<HeldWrite>::new();
        for (writer, ticks, value, arrivals) in steps {
            let mut replica = SharedEntry::default();
            for (write, has_arrived) in writes.iter().zip(arrivals) {
                if has_arrived || write.holder == writer {
                    replica.merge(write.clone());
                }
            }
            let clock = clocks.get_or_default(writer.clone());
            *clock = clock.saturating_add(ticks);
            writes.push(replica.prepare(&writer, Stamp::from_u64(*clock), value));
        }
        writes
    });
    writes.prop_shuffle()
}

/// Generates 1 to 20 successive states of one journal. Its owner writes, deletes, and drops
/// tombstones.
pub fn successive_states() -> impl Strategy<Value = Vec<Journal>> {
    let step = (0..4_u8, values(), prop::bool::weighted(0.15));
    vec(step, 1..=20).prop_map(|steps| {
        let mut journal = Journal::new();
        let mut states = Vec::new();
        for (key, value, collects) in steps {
            if let Some(value) = value {
                journal.put(Blob::from([key]), value);
            } else {
                journal.delete(&[key], 0);
            }
            if collects {
                journal.collect_tombstones(journal.head());
            }
            states.push(journal.clone());
        }
        states
    })
}

/// Generates [successive states](successive_states), and small deltas of them as an unreliable
/// network would deliver them: with gaps, with overlaps, and out of order.
pub fn transfers() -> impl Strategy<Value = (Vec<Journal>, Vec<Delta>)> {
    let from = prop_oneof![1 => Just(0), 3 => 0..12_u64];
    let requests = vec((any::<Index>(), from, 1..5_usize), 1..40);
    (incarnations(), successive_states(), requests).prop_map(|(owner, states, requests)| {
        let answer = |(state, from, entries): (Index, u64, usize)| {
            let limits = DeltaLimits { entries, ..DeltaLimits::default() };
            state.get(&states).delta(&owner, from, limits)
        };
        let deltas = requests.into_iter().filter_map(answer).collect();
        (states, deltas)
    })
}

/// Generates a value of one byte, or `None` for a delete.
fn values() -> impl Strategy<Value = Option<Blob>> {
    weighted(0.7, any::<[u8; 1]>().prop_map(Blob::from))
}
