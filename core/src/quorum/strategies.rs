//! `proptest` strategies for quorums. All of them draw from the nodes `n0` to `n6`.

use alloc::format;
use alloc::vec::Vec;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::subsequence;

use crate::quorum::{Observation, Quorum};
use crate::spec::Voters;
use crate::types::NodeId;

const NODES: usize = 7;

/// Generates each quorum rule.
pub fn quorums() -> impl Strategy<Value = Quorum> {
    prop_oneof![Just(Quorum::Uniform), Just(Quorum::Voters)]
}

/// Generates observations. Most are [`Observation::ALIVE`].
pub fn observations() -> impl Strategy<Value = Observation> {
    let plain = prop_oneof![
        7 => Just(Observation::ALIVE),
        2 => Just(Observation::SUSPECT),
        1 => Just(Observation::DOWN),
    ];
    prop_oneof![
        12 => plain.clone(),
        1 => plain.clone().prop_map(Observation::joining),
        1 => plain.clone().prop_map(Observation::leaving),
        1 => plain.prop_map(Observation::uncounted),
    ]
}

/// Generates one to seven different members, in any order.
pub fn members() -> impl Strategy<Value = Vec<(NodeId, Observation)>> {
    vec(observations(), 1..=NODES)
        .prop_map(|observations| Vec::from_iter(nodes().into_iter().zip(observations)))
        .prop_shuffle()
}

/// Generates one to seven voters.
pub fn voters() -> impl Strategy<Value = Voters> {
    subsequence(nodes(), 1..=NODES).prop_map(Voters::new)
}

/// Generates the nodes on one side of a network partition.
pub fn sides() -> impl Strategy<Value = Vec<NodeId>> {
    subsequence(nodes(), 1..NODES)
}

fn nodes() -> Vec<NodeId> {
    let node = |number| NodeId::new(format!("n{number}")).expect("the node id is valid");
    (0..NODES).map(node).collect()
}
