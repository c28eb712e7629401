//! Passes journal writes from member to member in large clusters. The node that makes a write (the
//! writer) sends it directly to only a few members.
//!
//! ```text
//!  first tree, by places     0 ──┬─▶ 4 ──┬─▶ 6 ──▶ 7        0 is the writer; it sends to a
//!  from the writer on            │       └─▶ 5              logarithmic number of members,
//!                                ├─▶ 2 ──▶ 3                and so does each relay
//!                                └─▶ 1
//! ```
//!
//! Each write is relayed along two trees, so that a single failed relay delays no other member.
//! Every member computes both trees from the sorted ids of the live members, without exchanging
//! messages. A member can miss a write if nodes temporarily disagree about which members are live,
//! or if several relays have failed. The member then learns of the write from the writer's next
//! heartbeat, and requests the write. A missed write is delayed by at most one heartbeat interval
//! plus 200 ms.
//!
//! Cost of one write of 100 bytes, compared with sending it to all members directly:
//!
//! | members | deltas from the writer | from any other member | in total | hops |
//! |---|---|---|---|---|
//! | 17 | 8 (960 bytes) instead of 16 (1,920 bytes) | up to 3 | 30 instead of 16 | 3 |
//! | 32 | 9 (1,080 bytes) instead of 31 (3,720 bytes) | up to 4 | 61 instead of 31 | 4 |
//! | 64 | 11 (1,320 bytes) instead of 63 (7,560 bytes) | up to 5 | 125 instead of 63 | 5 |
//!
//! Every member sends its acknowledgements directly to the writer, once per `Input::Flush`.
//! Heartbeats could carry the acknowledgements at no cost. However, callers that wait for
//! replication, and nodes that are leaving, would then wait for the next heartbeat.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::replication::Replication;
use crate::replication::send::Stream;
use crate::types::{MemberId, NodeId, Time};

/// Number of broadcast trees along which the members relay each write.
const TREES: usize = 2;

/// Two trees for relaying the writes of one member (the writer) to all other members.
///
/// Both trees are binomial. The position of a member in a tree is its *place*. Place 0 belongs to
/// the writer. In the first tree, the other members have the places 1, 2, 3, and so on, in the
/// order of their ids. This order starts after the writer's id and wraps around. The writer relays
/// to the places 1, 2, 4, and so on. Any other place `p` relays to `p + k`, for each power of two
/// `k` below the lowest set bit of `p`. For example, place 4 relays only to places 5 and 6. With n
/// members, no member is more than ⌈log₂ n⌉ hops from the writer. No member relays to more than
/// ⌈log₂ n⌉ others.
///
/// In the second tree, all members except the writer move to the next place, wrapping around to
/// place 1. Odd places are leaves, so each of these members relays in at most one tree.
///
/// Source: binomial trees are used in the collective operations of message passing, as in Johnsson
/// and Ho, "Optimum Broadcasting and Personalized Communication in Hypercubes", IEEE Transactions
/// on Computers 38(9), 1989. Two trees with disjoint inner nodes are used in Castro et al.,
/// "SplitStream", SOSP 2003.
#[derive(Clone, Copy, Debug)]
pub(super) struct RelayTrees<'a> {
    /// The live members, sorted by id. The list need not contain `writer`.
    live: &'a [NodeId],
    writer: &'a NodeId,
    /// The index in `live` of the first id that is greater than `writer`. `writer` is the node that
    /// writes the relayed journal.
    first: usize,
    /// The number of live members, not counting the member that writes the journal.
    others: usize,
}

impl<'a> RelayTrees<'a> {
    /// Returns the trees along which the deltas of `writer` are relayed to all members in `live`.
    /// `live` must be sorted.
    pub(super) fn new(live: &'a [NodeId], writer: &'a NodeId) -> Self {
        debug_assert!(live.is_sorted(), "the live members are sorted");
        let (first, others) = match live.binary_search(writer) {
            Ok(at) => (at + 1, live.len() - 1),
            Err(at) => (at, live.len()),
        };
        Self { live, writer, first, others }
    }

    /// Returns the members to which `node` relays a write. If one of them is unreachable, `node`
    /// instead relays to the members directly below that member in the tree.
    pub(super) fn next(
        self,
        node: &NodeId,
        can_reach: impl Fn(&NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let mut next = BTreeSet::new();
        for tree in 0..TREES {
            let Some(place) = self.place(tree, node) else { return next };
            let mut to_reach: Vec<usize> = self.below(place).collect();
            while let Some(place) = to_reach.pop() {
                let other = self.node(tree, place);
                if can_reach(other) {
                    next.insert(other.clone());
                } else {
                    to_reach.extend(self.below(place));
                }
            }
        }
        next
    }

    /// Returns whether the sender `from` is an ancestor of the receiver `to` in either of the two
    /// relay trees. Any ancestor may send writes directly to the receiver, because relaying skips
    /// unreachable members.
    pub(super) fn is_upstream(self, from: &NodeId, to: &NodeId) -> bool {
        let above = |place: &usize| (*place > 0).then(|| place - lowest_bit(*place));
        (0..TREES).any(|tree| {
            let places = (self.place(tree, from), self.place(tree, to));
            let (Some(from), Some(to)) = places else { return false };
            from < to && core::iter::successors(Some(to), above).any(|place| place == from)
        })
    }

    /// Returns the position of `node` in tree number `tree`, or `None` if `node` is neither the
    /// journal's writer nor a live member.
    fn place(self, tree: usize, node: &NodeId) -> Option<usize> {
        if node == self.writer {
            return Some(0);
        }
        let at = self.live.binary_search(node).ok()?;
        let after_writer = (at + self.live.len() - self.first) % self.live.len();
        Some((after_writer + tree) % self.others + 1)
    }

    /// Returns the member at position `place` in tree number `tree`. `place` must not be 0.
    /// Position 0 is the root of the tree, the member that writes the journal.
    fn node(self, tree: usize, place: usize) -> &'a NodeId {
        let after_writer = (place - 1 + self.others - tree) % self.others;
        &self.live[(self.first + after_writer) % self.live.len()]
    }

    /// Returns the tree positions directly below the position `place`.
    fn below(self, place: usize) -> impl Iterator<Item = usize> {
        let count = self.others + 1;
        let end = if place == 0 { count } else { lowest_bit(place).min(count - place) };
        let steps = (0..usize::BITS).map(|bit| 1 << bit).take_while(move |step| *step < end);
        steps.map(move |step| place + step)
    }
}

const fn lowest_bit(place: usize) -> usize {
    place & place.wrapping_neg()
}

impl Replication {
    /// Sets the live members, including this node. These members form the trees along which writes
    /// are relayed. `live` must be sorted.
    pub fn set_live(&mut self, live: Vec<NodeId>) {
        assert!(live.is_sorted(), "the live members are sorted");
        self.live = live;
    }

    pub(super) fn is_relaying(&self) -> bool {
        self.settings.push_to_all_max < self.live.len()
    }

    /// Returns the members to which this node sends the writes of `writer`. If this node is the
    /// writer, the result also includes connected peers that are not up, because no member relays
    /// writes to them.
    pub(super) fn relay_targets(&self, writer: &MemberId) -> BTreeSet<NodeId> {
        let me = self.me.as_ref().expect("only a node with an incarnation relays").node();
        let has_session = |node: &NodeId| self.peers.contains_key(node);
        let mut next = RelayTrees::new(&self.live, writer.node()).next(me, has_session);
        if writer.node() == me {
            let is_outside = |peer: &&NodeId| self.live.binary_search(peer).is_err();
            next.extend(self.peers.keys().filter(is_outside).cloned());
        }
        next
    }

    /// Returns whether the peer `from` may relay the writes of `owner` to this node.
    pub(super) fn is_relay(&self, from: &MemberId, owner: &MemberId) -> bool {
        let Some(me) = &self.me else { return false };
        self.is_relaying()
            && RelayTrees::new(&self.live, owner.node()).is_upstream(from.node(), me.node())
    }

    /// Marks `member_id`'s journal, so that the next call of `relay` forwards its new entries to
    /// peers. Call it after the local copy of the journal gains entries, or after an
    /// acknowledgement frees room in a peer's send window.
    pub(super) fn mark_for_relay(&mut self, member_id: &MemberId) {
        if self.is_relaying() && self.me.is_some() {
            self.unrelayed.insert(member_id.clone());
        }
    }

    /// Relays the new entries of each journal that `mark_for_relay` has marked since the last call.
    ///
    /// A peer gets only the entries that are newer than its last reported version. A peer that has
    /// reported no version gets nothing.
    pub(super) fn relay(&mut self, now: Time) {
        for member_id in core::mem::take(&mut self.unrelayed) {
            let head = self.closed_head(&member_id);
            for to in self.relay_targets(&member_id) {
                let Some(peer) = self.peers.get_mut(&to) else { continue };
                let heads = self.acks.get(&peer.member_id);
                let held = heads.and_then(|heads| heads.get(&member_id)).copied();
                let Some(held) = held.filter(|held| *held < head) else { continue };
                peer.streams.get_or_insert_with(member_id.clone(), || Stream::new(now, held));
                self.send_more(now, &to, &member_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::{BTreeMap, VecDeque};
    use alloc::format;

    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    fn node(index: usize) -> NodeId {
        NodeId::new(format!("n{index:04}")).unwrap()
    }

    fn nodes(count: usize) -> Vec<NodeId> {
        (0..count).map(node).collect()
    }

    /// Returns the number of hops from the writer to each member that receives its writes. Members
    /// in `mute` receive writes but do not relay them. Members in `dead` have no sessions.
    fn spread(
        trees: RelayTrees<'_>,
        mute: &BTreeSet<NodeId>,
        dead: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, u32> {
        let mut hops = BTreeMap::from([(trees.writer.clone(), 0)]);
        let mut to_go = VecDeque::from([trees.writer.clone()]);
        while let Some(from) = to_go.pop_front() {
            if mute.contains(&from) {
                continue;
            }
            for to in trees.next(&from, |other| !dead.contains(other)) {
                assert!(trees.is_upstream(&from, &to), "{from} relays to {to}");
                assert!(!trees.is_upstream(&to, &from), "{to} does not relay to {from}");
                if !hops.contains_key(&to) {
                    hops.insert(to.clone(), hops[&from] + 1);
                    to_go.push_back(to);
                }
            }
        }
        hops
    }

    fn hops_max(count: usize) -> u32 {
        count.next_power_of_two().ilog2()
    }

    fn members() -> impl Strategy<Value = (usize, usize)> {
        (1..200usize).prop_flat_map(|count| (Just(count), 0..count))
    }

    #[test]
    fn each_tree_reaches_all_members_in_few_hops() {
        for count in 1..300 {
            let (live, most) = (nodes(count), hops_max(count) as usize);
            let trees = RelayTrees::new(&live, &live[count / 2]);
            let mut hops = BTreeMap::from([(0, 0)]);
            let mut to_go = VecDeque::from([0]);
            while let Some(place) = to_go.pop_front() {
                assert!(trees.below(place).count() <= most, "{place} of {count} relays to few");
                for next in trees.below(place) {
                    assert_eq!(hops.insert(next, hops[&place] + 1), None, "{next} of {count}");
                    to_go.push_back(next);
                }
            }
            assert_eq!(hops.len(), count, "all members are reached");
            assert!(hops.values().all(|&hops| hops <= most), "few hops to all {count}");
            let relays = |tree: usize, member: &NodeId| {
                let place = trees.place(tree, member).unwrap();
                place > 0 && trees.below(place).next().is_some()
            };
            let twice = live.iter().filter(|&member| (0..TREES).all(|tree| relays(tree, member)));
            assert!(twice.count() <= 1, "{count}: relays in one tree are leaves in the other");
        }
    }

    proptest! {
        #[test]
        fn places_and_members_correspond((count, writer) in members(), is_live in any::<bool>()) {
            let all = nodes(count);
            let live: Vec<NodeId> =
                all.iter().filter(|other| is_live || **other != all[writer]).cloned().collect();
            let trees = RelayTrees::new(&live, &all[writer]);
            for (index, other) in all.iter().enumerate() {
                let place = (index + count - writer) % count;
                let first = trees.place(0, other);
                prop_assert_eq!(first, Some(place), "the writer has place 0, live or not");
                for tree in 0..TREES {
                    let place = trees.place(tree, other).unwrap();
                    prop_assert!(place == 0 || trees.node(tree, place) == other);
                }
            }
            prop_assert_eq!(trees.place(0, &node(count)), None);
        }

        #[test]
        fn writes_spread_despite_one_silent_relay(
            (count, writer) in members(),
            mute in any::<prop::sample::Index>(),
        ) {
            let live = nodes(count);
            let mute = BTreeSet::from([mute.get(&live).clone()]);
            let trees = RelayTrees::new(&live, &live[writer]);
            let hops = spread(trees, &mute, &BTreeSet::new());
            prop_assert!(hops.len() == count || mute.contains(&live[writer]));
        }

        #[test]
        fn writes_bypass_unreachable_members(
            (count, writer) in members(),
            dead in btree_set(0..200usize, 0..50),
        ) {
            let live = nodes(count);
            let dead = dead.into_iter().filter(|&index| index != writer).map(node).collect();
            let hops = spread(RelayTrees::new(&live, &live[writer]), &BTreeSet::new(), &dead);
            let up = live.iter().filter(|other| !dead.contains(*other));
            prop_assert_eq!(hops.len(), up.count());
            prop_assert!(hops.values().all(|&hops| hops <= hops_max(count)));
        }
    }
}
