//! The hash ring, which determines the owner of a key and the order of failover to other members.
//!
//! Nodes that know the same members compute the same [`Ring`], so they need no coordination.
//!
//! ```
//! use ordu_core::NodeId;
//! use ordu_core::ring::{Ring, Weight};
//!
//! let nodes = [NodeId::new("a")?, NodeId::new("b")?, NodeId::new("c")?];
//! let mut members = Vec::from(nodes.map(|node| (node, Weight::DEFAULT)));
//! let ring = Ring::from_iter(members.clone());
//!
//! let candidates = Vec::from_iter(ring.candidates(b"cart/7"));
//! assert_eq!(ring.owner(b"cart/7"), Some(candidates[0]));
//!
//! // The owner leaves, and the next candidate takes the key.
//! members.retain(|(node, _)| node != candidates[0]);
//! assert_eq!(ring.with_members(members).owner(b"cart/7"), Some(candidates[1]));
//! # Ok::<(), ordu_core::IdError>(())
//! ```
//!
//! # Laws
//!
//! * The candidates for a key are all members, and the first one owns it: [`laws::check_lookup`].
//! * A membership change never moves a key between two unchanged members, and a ring does not
//!   depend on the order of past changes: [`laws::check_change`].
//!
//! # Algorithm
//!
//! Multi-probe consistent hashing: each member has points on a ring, and each key is hashed to
//! 16 positions. A lookup finds the next point after each position. The point that is
//! closest to its position wins. The key belongs to the member that owns the winning point.
//!
//! If each key had only one position, a point would own all keys between the previous point and
//! itself. A member with wide gaps before its points would then own too many keys. For example,
//! with 128 members of 128 points each, the busiest member would have 25 % more keys than its fair
//! share. With 256 points per member, multi-probe hashing spreads keys as evenly as single-probe
//! hashing with 8,000 points.

pub mod laws;
#[cfg(feature = "proptest")]
pub mod strategies;
mod weight;

use alloc::vec;
use alloc::vec::Vec;

pub use crate::ring::weight::Weight;
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Map, NodeId, hash64, hash128};

/// Number of ring positions to which each key is hashed. All nodes must use the same number.
const PROBES: usize = 16;

/// Each point on the hash ring is a `u64`. Its low `RANK_BITS` bits hold the *rank* of the point's
/// owner: its index in the sorted list of members. The other 48 bits hold the point's position.
const RANK_BITS: u32 = 16;

/// Limits how far [`Ring::candidates`] walks along the hash ring, in ring points per member.
/// Without a limit, the walk could pass millions of points before it finds a member with a low
/// weight. At the limit, the method stops walking, and sorts the remaining members by their
/// distance from the key.
const STEPS_PER_MEMBER: usize = 16;

const RANK_MASK: u64 = (1 << RANK_BITS) - 1;

const _: () = assert!(MEMBERS_MAX <= 1 << RANK_BITS, "the rank of every member fits into its bits");

/// A consistent-hash ring over the members of a cluster.
///
/// The owner of a key depends only on the members and their weights, not on the order of joining.
/// If a member leaves, only the keys of that member change owner. If a member joins, it takes over
/// its share of the keys, and no key moves between the other members.
//
// Invariants:
//
// * `members` is sorted by id, without duplicates. The rank of a member is its index in `members`.
// * `points` is sorted, and each member has as many points as its weight.
// * The upper 48 bits of a point are its ring position, and the lower 16 are its member's rank.
// * `starts` divides the ring into sections for fast lookup. The section of a point is
//   `point >> shift`, and `starts[b]` counts the points in the sections below `b`.
#[derive(Clone, Debug, Default)]
pub struct Ring {
    members: Vec<(NodeId, Weight)>,
    points: Vec<u64>,
    starts: Vec<u32>,
    shift: u32,
}

impl Ring {
    /// Version of the algorithm that computes the positions of members and keys on the ring. All
    /// nodes must use the same version.
    pub const VERSION: u16 = 1;

    /// Returns the ring of `members`. Reuses the points of this ring, so a small change takes
    /// linear time. If a node occurs twice, the ring uses its last weight.
    ///
    /// # Panics
    ///
    /// Panics if there are more than [`MEMBERS_MAX`] members. A cluster never admits that many.
    #[must_use]
    pub fn with_members(&self, members: impl IntoIterator<Item = (NodeId, Weight)>) -> Self {
        let members: Map<NodeId, Weight> = members.into_iter().collect();
        assert!(members.len() <= MEMBERS_MAX, "the ring has room for all members");
        let members: Vec<(NodeId, Weight)> = members.into_iter().collect();
        let rank_of = |member| members.binary_search(member).ok().map(|rank| rank as u64);
        let ranks: Vec<Option<u64>> = self.members.iter().map(rank_of).collect();
        let ranked = |point: &u64| Some(point & !RANK_MASK | ranks[(point & RANK_MASK) as usize]?);
        let mut points: Vec<u64> = self.points.iter().filter_map(ranked).collect();
        for (rank, member) in (0_u64..).zip(&members) {
            if self.members.binary_search(member).is_err() {
                points.extend(unranked_points(&member.0, member.1).map(|point| point | rank));
            }
        }
        // The retained points are already in order, which the stable sort detects and exploits.
        points.sort();

        // Divide the ring into equal sections (buckets), about two for each point. `starts` holds
        // the index of the first point in or after each bucket.
        let bits = (2 * points.len()).next_power_of_two().ilog2().max(1);
        let shift = u64::BITS.saturating_sub(bits);
        let mut starts = Vec::with_capacity(1 << bits);
        for (number, point) in (0_u32..).zip(&points) {
            starts.resize((point >> shift) as usize + 1, number);
        }
        let all = u32::try_from(points.len()).expect("members times weight is below 2³²");
        starts.resize(1 << bits, all);
        Self { members, points, starts, shift }
    }

    /// Returns the member that owns `key`, or `None` on an empty ring.
    ///
    /// The key is hashed to several positions on the ring. Each member has many points on the ring,
    /// and the lookup finds the next point after each position. The point that is closest to its
    /// position determines the owner. If two points are equally close, the smaller member id wins.
    /// The lookup takes O(1) time and does not allocate.
    ///
    /// The algorithm adapts "Multi-Probe Consistent Hashing" (Appleton and O'Reilly, 2015) to
    /// several points per member and integer arithmetic.
    pub fn owner(&self, key: &[u8]) -> Option<&NodeId> {
        if self.points.is_empty() {
            return None;
        }
        let distance = |place| self.distance(self.next_at(place), place);
        let nearest = probed_places(key).map(distance).min()?;
        debug_assert_eq!(nearest, self.nearest_by_search(key), "the index agrees with a search");
        let (owner, _) = &self.members[(nearest & RANK_MASK) as usize];
        Some(owner)
    }

    /// Iterates over all members, in the order of preference for `key`. Each member would own the
    /// key if the members before it were not on the ring.
    ///
    /// Takes O(n) time for the first member, and O(n log n) on average for all n members,
    /// whatever their weights.
    pub fn candidates<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a NodeId> + use<'a> {
        // The key hashes to several positions on the ring. Each probe is a pair: a position, and
        // the next index in `self.points` to visit.
        let mut probes = [(0, 0); PROBES];
        for (probe, place) in probes.iter_mut().zip(probed_places(key)) {
            *probe = (place, if self.points.is_empty() { 0 } else { self.next_at(place) });
        }
        let mut seen = vec![false; self.members.len()];
        let mut left = self.members.len();
        let mut steps = self.members.len().saturating_mul(STEPS_PER_MEMBER);
        let mut rest = Vec::new();
        core::iter::from_fn(move || {
            while left > 0 && steps > 0 {
                steps -= 1;
                let (place, next) =
                    probes.iter_mut().min_by_key(|(place, next)| self.distance(*next, *place))?;
                let rank = (self.distance(*next, *place) & RANK_MASK) as usize;
                *next = if *next + 1 == self.points.len() { 0 } else { *next + 1 };
                if !core::mem::replace(&mut seen[rank], true) {
                    left -= 1;
                    return Some(&self.members[rank].0);
                }
            }
            if core::mem::take(&mut left) > 0 {
                rest = self.unseen_by_distance(&seen, probes.map(|(place, _)| place));
            }
            rest.pop().map(|distance: u64| &self.members[(distance & RANK_MASK) as usize].0)
        })
    }

    /// Returns each member's shortest distance on the ring from any position in `places`. Skips the
    /// members marked in `seen`. The distances are in descending order. The lower 16 bits of each
    /// distance hold the member's index in `members`.
    fn unseen_by_distance(&self, seen: &[bool], places: [u64; PROBES]) -> Vec<u64> {
        let unseen = (0_u64..).zip(&self.members).zip(seen).filter(|(_, is_seen)| !**is_seen);
        let nearest = unseen.filter_map(|((rank, (node, weight)), _)| {
            let from = |point: u64| places.map(|at| (point | rank).wrapping_sub(at & !RANK_MASK));
            unranked_points(node, *weight).flat_map(from).min()
        });
        let mut nearest: Vec<u64> = nearest.collect();
        nearest.sort_unstable();
        nearest.reverse();
        nearest
    }

    /// Iterates over the members, in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = (&NodeId, Weight)> {
        self.members.iter().map(|(node, weight)| (node, *weight))
    }

    /// Returns the index of the first point at or after the position `place`. After the last point,
    /// the ring continues with the first.
    fn next_at(&self, place: u64) -> usize {
        let place = place & !RANK_MASK;
        let mut next = self.starts[(place >> self.shift) as usize] as usize;
        // The search begins in the section of the ring that contains `place`. There are at least
        // twice as many sections as points, so a section seldom holds more than two points. Two
        // branch-free steps therefore usually finish the search, and the loop seldom runs.
        next += usize::from(self.points.get(next).is_some_and(|&point| point < place));
        next += usize::from(self.points.get(next).is_some_and(|&point| point < place));
        while self.points.get(next).is_some_and(|&point| point < place) {
            next += 1;
        }
        if next == self.points.len() { 0 } else { next }
    }

    /// Returns the distance from the position `place` to the point at index `next`. The upper 48
    /// bits of the result hold the distance. The lower 16 hold the index of the point's owner in
    /// `members`.
    fn distance(&self, next: usize, place: u64) -> u64 {
        self.points[next].wrapping_sub(place & !RANK_MASK)
    }

    /// Uses a binary search to find the point on the ring that is nearest to `key`. The result
    /// serves as a cross-check for [`Ring::owner`].
    fn nearest_by_search(&self, key: &[u8]) -> u64 {
        let nearest = |place: u64| {
            let place = place & !RANK_MASK;
            let next = self.points.partition_point(|&point| point < place);
            let point = self.points.get(next).or(self.points.first());
            point.expect("the ring is not empty").wrapping_sub(place)
        };
        probed_places(key).map(nearest).min().expect("a key has places")
    }
}

impl FromIterator<(NodeId, Weight)> for Ring {
    /// Creates the ring of these members. If a node occurs twice, the ring uses its last weight.
    ///
    /// Takes O(p log p) time, where p is the total number of points that the members have on the
    /// ring. For 128 members, this is about a millisecond.
    ///
    /// # Panics
    ///
    /// Panics if there are more than [`MEMBERS_MAX`] members. A cluster never admits that many.
    fn from_iter<I: IntoIterator<Item = (NodeId, Weight)>>(members: I) -> Self {
        Self::default().with_members(members)
    }
}

/// Returns the points of `node` on the hash ring. The low bits of each point are 0, and the caller
/// puts the member's index there.
///
/// The hash input for a point is the node's name followed by the number of the point. Do not use
/// the number as the hash seed instead. For a three-byte input, XXH3 combines the seed with the
/// last byte by `xor`. Names that differ only in that byte, such as "n10" to "n19", would then
/// share points.
fn unranked_points(node: &NodeId, weight: Weight) -> impl Iterator<Item = u64> + use<> {
    let mut bytes = Vec::from(node.as_str().as_bytes());
    let end = bytes.len();
    (0..weight.points()).map(move |number| {
        bytes.truncate(end);
        bytes.extend_from_slice(&number.to_le_bytes());
        hash64(&bytes) & !RANK_MASK
    })
}

fn probed_places(key: &[u8]) -> impl Iterator<Item = u64> + use<> {
    let hash = hash128(key);
    // With an odd step, no position occurs twice.
    let first = hash as u64;
    let step = (hash >> 64) as u64 | 1;
    (0..PROBES as u64).map(move |probe| first.wrapping_add(step.wrapping_mul(probe)))
}

#[cfg(test)]
mod tests;
