use std::collections::{BTreeMap, BTreeSet};
use std::format;
use std::string::{String, ToString as _};
use std::vec::Vec;

use proptest::prelude::*;

use super::*;

fn node(number: u16) -> NodeId {
    NodeId::new(format!("node-{number}")).unwrap()
}

fn ring_of(numbers: impl IntoIterator<Item = u16>) -> Ring {
    numbers.into_iter().map(|number| (node(number), Weight::DEFAULT)).collect()
}

fn key(number: u64) -> [u8; 8] {
    number.to_le_bytes()
}

/// Generates a few members of low weight, so that the hash ring has few points (virtual nodes). The
/// lookup of a key then often wraps around the end of the ring.
fn members() -> impl Strategy<Value = BTreeMap<u16, u16>> {
    prop::collection::btree_map(0..40u16, 1..20u16, 1..8)
}

fn ring_with(members: &BTreeMap<u16, u16>) -> Ring {
    members.iter().map(|(&n, &weight)| (node(n), Weight::new(weight).unwrap())).collect()
}

#[test]
fn ring_owners_never_change_between_versions() {
    let ring = ring_of(0..5);
    let owners = (0..12).map(|number| ring.owner(&key(number)).unwrap().clone());
    assert_eq!(Vec::from_iter(owners), [3, 3, 2, 3, 4, 4, 0, 3, 2, 0, 0, 2].map(node));
    for (key, candidates) in [
        ("", [1, 0, 4, 3, 2]),
        ("cart/7", [2, 3, 1, 4, 0]),
        ("a longer key, over the sixteen bytes of the short path", [3, 1, 4, 2, 0]),
    ] {
        assert_eq!(Vec::from_iter(ring.candidates(key.as_bytes()).cloned()), candidates.map(node));
    }
}

/// Counts how many of the first `keys` keys each member owns.
fn shares(ring: &Ring, keys: u64) -> BTreeMap<&NodeId, u32> {
    let mut shares = BTreeMap::new();
    (0..keys).for_each(|number| *shares.entry(ring.owner(&key(number)).unwrap()).or_default() += 1);
    shares
}

/// A ring without members has no owner and no candidates.
///
/// Covers B33 in `tests/BEHAVIOURS.md`.
#[test]
fn empty_ring_has_no_owner() {
    for ring in [Ring::default(), ring_of([])] {
        assert_eq!(ring.owner(b"cart/7"), None);
        assert_eq!(ring.candidates(b"cart/7").next(), None);
    }
    assert_eq!(ring_of([1]).owner(b"cart/7"), Some(&node(1)));
}

#[test]
fn repeated_member_has_its_last_weight() {
    let heavy = Weight::new(7).unwrap();
    let members = [(node(1), Weight::DEFAULT), (node(2), heavy), (node(1), heavy)];
    let ring: Ring = members.into_iter().collect();
    assert!(ring.members().eq([(&node(1), heavy), (&node(2), heavy)]));
    assert_eq!(ring.points.len(), 14);
}

/// The ring gives the busiest member at most 3 % more keys than a random assignment would. In the
/// tested cases, random assignment gives the busiest member 1.006, 1.019 and 1.10 times its fair
/// share.
///
/// Covers B131 in `tests/BEHAVIOURS.md`.
#[test]
fn members_share_keys_evenly() {
    for (members, most) in [(3, 1.036), (16, 1.049), (128, 1.133)] {
        let ring = ring_of(0..members);
        let keys = if cfg!(debug_assertions) { 100_000 } else { 1_000_000 };
        let busiest = f64::from(shares(&ring, keys).into_values().max().unwrap());
        let share = keys as f64 / f64::from(members);
        assert!(busiest / share <= most, "{} of {members} members", busiest / share);
    }
}

/// Members with short names that differ in one character must get even shares of the keys, and
/// distinct points on the ring.
#[test]
fn members_with_similar_names_share_keys_evenly() {
    let numbers = || (0..10).map(|number: u16| number.to_string());
    let schemes: [Vec<String>; 6] = [
        numbers().collect(),
        numbers().map(|number| format!("n{number}")).collect(),
        numbers().map(|number| format!("n1{number}")).collect(),
        numbers().map(|number| format!("db{number}")).collect(),
        numbers().map(|number| format!("shop-{number}.example.org:4000")).collect(),
        ('a'..='j').map(String::from).collect(),
    ];
    for names in schemes {
        let members = names.iter().map(|name| NodeId::new(name.as_str()).unwrap());
        let ring: Ring = members.map(|member| (member, Weight::DEFAULT)).collect();
        let unranked_points: BTreeSet<u64> =
            ring.points.iter().map(|point| point & !RANK_MASK).collect();
        assert_eq!(unranked_points.len(), ring.points.len(), "points coincide: {names:?}");
        let counts = shares(&ring, 20_000);
        assert_eq!(counts.len(), names.len(), "a member owns no keys: {counts:?}");
        assert!(counts.values().all(|count| (1_700..2_300).contains(count)), "{counts:?}");
    }
}

#[test]
fn key_at_a_point_belongs_to_it() {
    // Test the exact position of each point on the hash ring, and the two adjacent positions.
    // Random keys rarely hit these positions.
    let ring = ring_of(0..4);
    for &point in &ring.points {
        let place = point & !0xffff;
        let found = ring.points[ring.next_at(place)];
        assert_eq!(found & !0xffff, place);
        assert_eq!(ring.next_at(place.wrapping_sub(1 << 16)), ring.next_at(place));
        assert_ne!(ring.next_at(place.wrapping_add(1 << 16)), ring.next_at(place));
    }
    let last = *ring.points.last().unwrap();
    assert_eq!(ring.next_at(last | 0xffff), ring.points.len() - 1);
    assert_eq!(ring.next_at(u64::MAX), 0, "the top wraps to the bottom");
}

/// Reference implementation of [`Ring::candidates`]: hashes `key` to 16 positions on the ring, and
/// compares them with all points of all members.
fn candidates_by_scan(ring: &Ring, key: &[u8]) -> Vec<NodeId> {
    let hash = hash128(key);
    let first = hash as u64;
    let step = (hash >> 64) as u64 | 1;
    let mut nearest: Vec<(u64, NodeId)> = Vec::new();
    for (member, weight) in ring.members() {
        let mut least = u64::MAX;
        for number in 0..weight.points() {
            let point = hash64(&[member.as_str().as_bytes(), &number.to_le_bytes()].concat()) >> 16;
            for probe in 0..16u64 {
                let place = first.wrapping_add(step.wrapping_mul(probe)) >> 16;
                least = least.min(point.wrapping_sub(place) & (u64::MAX >> 16));
            }
        }
        nearest.push((least, member.clone()));
    }
    nearest.sort();
    nearest.into_iter().map(|(_, member)| member).collect()
}

#[test]
fn members_of_very_different_weights_are_ordered_by_distance() {
    let ring = ring_with(&[(0, 4_096), (1, 1), (2, 1), (3, 2), (4, 30)].into());
    for key in (0..10).map(key) {
        let candidates: Vec<NodeId> = ring.candidates(&key).cloned().collect();
        assert_eq!(candidates, candidates_by_scan(&ring, &key));
    }
}

proptest! {
    /// The owner of a key is its first candidate, and the candidates match a plain scan.
    ///
    /// Covers B32 in `tests/BEHAVIOURS.md`.
    #[test]
    fn owner_has_the_nearest_point(members in members(), key in any::<[u8; 8]>()) {
        let ring = ring_with(&members);
        let owner = ring.owner(&key).expect("the ring is not empty");
        let candidates: Vec<NodeId> = ring.candidates(&key).cloned().collect();
        prop_assert_eq!(owner, &candidates[0]);
        prop_assert_eq!(candidates, candidates_by_scan(&ring, &key));
    }

    #[test]
    fn ring_ignores_its_history(members in members(), before in members(), turn in 0..8_usize) {
        let ring = ring_with(&members);
        let (mut shuffled, turn) = (ring.members.clone(), turn % members.len());
        shuffled.rotate_left(turn);
        shuffled.swap(0, turn);
        let changed = ring_with(&before).with_members(shuffled);
        let Ring { members, points, starts, .. } = changed;
        prop_assert_eq!((members, points, starts), (ring.members, ring.points, ring.starts));
    }
}
