//! Measures lookups on the ring, and how long it takes to build one.

use divan::{Bencher, black_box};
use ordu_core::NodeId;
use ordu_core::ring::{Ring, Weight};

const MEMBERS: [u32; 3] = [3, 16, 128];

/// Many keys, so that lookups do not profit from cached results.
const KEYS: usize = 1 << 16;

fn main() {
    divan::main();
}

fn node(number: u32) -> NodeId {
    NodeId::new(format!("node-{number}")).expect("valid node id")
}

fn ring_of(members: u32) -> Ring {
    (0..members).map(|number| (node(number), Weight::DEFAULT)).collect()
}

/// Returns keys like those of supervisors: the 16 bytes of a child's id.
fn keys() -> Vec<[u8; 16]> {
    let number = |n: usize| (n as u128).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    (0..KEYS).map(|n| number(n + 1).to_le_bytes()).collect()
}

#[divan::bench(args = MEMBERS)]
fn owner(bencher: Bencher, members: u32) {
    let ring = ring_of(members);
    let keys = keys();
    let mut turn = 0;
    bencher.bench_local(|| {
        turn = (turn + 1) % KEYS;
        ring.owner(black_box(&keys[turn])).map(NodeId::as_str).map(str::len)
    });
}

#[divan::bench(args = MEMBERS)]
fn three_candidates(bencher: Bencher, members: u32) {
    let ring = ring_of(members);
    let keys = keys();
    let mut turn = 0;
    bencher.bench_local(|| {
        turn = (turn + 1) % KEYS;
        ring.candidates(black_box(&keys[turn])).take(3).count()
    });
}

/// Rendezvous hashing: compares all members for each key, which gives the most even placement.
#[divan::bench(args = MEMBERS)]
fn rendezvous_for_comparison(bencher: Bencher, members: u32) {
    let seeds: Vec<u64> = (0..members)
        .map(|number| ordu_core::internal::hash64(node(number).as_str().as_bytes()))
        .collect();
    let keys = keys();
    let mut turn = 0;
    bencher.bench_local(|| {
        turn = (turn + 1) % KEYS;
        let key = ordu_core::internal::hash64(black_box(&keys[turn]));
        seeds
            .iter()
            .max_by_key(|&&seed| ordu_core::internal::hash64_seeded(&key.to_le_bytes(), seed))
            .copied()
    });
}

#[divan::bench(args = MEMBERS)]
fn build(bencher: Bencher, members: u32) {
    bencher.bench_local(|| ring_of(black_box(members)));
}
