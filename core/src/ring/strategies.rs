//! `proptest` strategies for rings and keys.

use alloc::format;
use alloc::vec::Vec;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::ring::{Ring, Weight};
use crate::types::NodeId;

/// Generates weights. Most are equal and low, so that lookups often wrap around the ring.
pub fn weights() -> impl Strategy<Value = Weight> {
    let points = prop_oneof![6 => Just(4), 2 => 1..20_u16, 1 => Just(Weight::DEFAULT.points())];
    points.prop_map(|points| Weight::new(points).expect("the points are in range"))
}

/// Generates rings of some of the nodes `n0` to `n7`, or of none. Two rings often share members.
pub fn rings() -> impl Strategy<Value = Ring> {
    let node = |number| NodeId::new(format!("n{number}")).expect("the node id is valid");
    vec(((0..8_u8).prop_map(node), weights()), 0..16).prop_map(Ring::from_iter)
}

/// Generates keys of up to 32 bytes.
pub fn keys() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..=32)
}
