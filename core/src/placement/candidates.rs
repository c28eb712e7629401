//! The members that children may be placed on, and what each of them can run.

use alloc::vec::Vec;
use core::time::Duration;

use crate::placement::moves::Cordon;
use crate::quorum::Mode;
use crate::ring::Ring;
use crate::ring::Weight;
use crate::spec::{ChildSpec, Exclusion, Fitness, Placement};
use crate::types::{Blob, Generation, Labels, Map, Name, NodeId, Scope, Time, hash64};
use crate::wire::entry::MemberEntry;

/// The members that children may be placed on.
///
/// Invariant: the ring contains exactly the nodes in `members`, with their weights.
#[derive(Clone, Debug, Default)]
pub(crate) struct CandidateSet {
    /// The entries that the members have published about themselves.
    members: Map<NodeId, MemberEntry>,
    /// The time at which each member last ran out of room for children, or got room again. For a
    /// while after that time, rebalancing moves no children to the member. A
    /// [`CandidateChange::Members`] clears the map, because that change delays rebalancing for all
    /// members.
    capacity_changed: Map<NodeId, Time>,
    cluster_health: ClusterHealth,
    /// When this node last gained a majority of the voters.
    majority_since: Time,
    pub(crate) restrictions: Restrictions,
    pub(crate) ring: Ring,
}

/// The restrictions that operators have put on the placement of children.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restrictions {
    pub(crate) cordons: Map<NodeId, Cordon>,
    /// The nodes whose cordon has just changed, each with the time until which other members may
    /// not know that.
    pub(crate) unsettled: Map<NodeId, Time>,
    /// The rollouts of new code, by kind of child. Each value is the percentage of that kind's
    /// children that must run the new version of the code.
    pub(crate) rollouts: Map<Blob, u8>,
}

/// What this node knows about the state of the cluster.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct ClusterHealth {
    /// Whether this node may place children. Before it places any child, the node waits until
    /// enough members are up and their `MemberEntry` records have arrived. This wait has a time
    /// limit.
    pub(crate) is_informed: bool,
    /// Whether this node may take over the children of members that are down.
    pub(crate) may_take_over: bool,
    /// Whether this node is sure that no member runs on the other side of a network partition. If
    /// so, this node knows of every running child.
    pub(crate) is_complete: bool,
    /// Whether a majority of the voters is up.
    pub(crate) has_majority: bool,
    /// Whether this node has sessions with a majority of the voters.
    pub(crate) reaches_majority: bool,
}

/// What an update of a [`CandidateSet`] has changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum CandidateChange {
    /// Some members have run out of room for more children, have room again, or have another
    /// fitness. Nothing else has changed.
    Capacity,
    /// Something other than capacity has changed: the set of members, a field of a `MemberEntry`,
    /// or the cluster health.
    Members,
}

impl CandidateSet {
    /// Replaces the members and the cluster health. Returns `None` if nothing changed.
    ///
    /// Takes O(m) comparisons for m members. Rebuilds the ring only if a member has joined, has
    /// left, or has changed its weight.
    pub(crate) fn update(
        &mut self,
        now: Time,
        members: &Map<&NodeId, &MemberEntry>,
        cluster_health: ClusterHealth,
    ) -> Option<CandidateChange> {
        // Update room and fitness first, so that the comparison of whole entries below finds only
        // changes in other fields.
        let mut change = None;
        for ((node, known), entry) in self.members.iter_mut().zip(members.values()) {
            if known.is_full != entry.is_full || known.fitness != entry.fitness {
                known.is_full = entry.is_full;
                known.fitness.clone_from(&entry.fitness);
                self.capacity_changed.insert(node.clone(), now);
                change = Some(CandidateChange::Capacity);
            }
        }
        let entries = members.iter().map(|(node, entry)| (*node, *entry));
        if self.cluster_health == cluster_health && entries.clone().eq(&self.members) {
            return change;
        }
        if cluster_health.has_majority && !self.cluster_health.has_majority {
            self.majority_since = now;
        }
        self.cluster_health = cluster_health;
        self.capacity_changed.clear();
        let before = self.members.iter().map(|(node, entry)| (node, entry.weight));
        if !entries.clone().map(|(node, entry)| (node, entry.weight)).eq(before) {
            self.ring = self.ring.with_members(weights(entries.clone()));
        }
        self.members = entries.map(|(node, entry)| (node.clone(), entry.clone())).collect();
        Some(CandidateChange::Members)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.members.keys()
    }

    /// Returns whether any member that is up has registered the child kind `kind`. Takes O(m) time
    /// for m members.
    pub(crate) fn has_code_for(&self, kind: &str) -> bool {
        self.members.values().any(|able| able.kinds.iter().any(|known| known == kind))
    }

    /// Returns why no member can run a child with the specification `spec`. If members have
    /// different reasons, returns the reason that comes last in the enum `Exclusion`. Returns
    /// `None` if some member can run the child.
    pub(crate) fn obstacle(
        &self,
        spec: &ChildSpec,
        supervisor: (Scope, Mode),
    ) -> Option<Exclusion> {
        let exclusions = self.members.keys().map(|node| self.exclusion(node, spec, supervisor));
        exclusions.collect::<Option<Vec<Exclusion>>>()?.into_iter().max()
    }

    /// Returns whether `node` is up and reaches a majority of the voters, so that it can get a
    /// lease.
    pub(crate) fn can_lease(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|able| able.can_lease)
    }

    /// Returns whether the member `node` has switched between full and not full during the last
    /// `period`. A full member has no room for more children.
    pub(crate) fn has_changed_capacity(&self, node: &NodeId, now: Time, period: Duration) -> bool {
        self.capacity_changed.get(node).is_some_and(|since| now.since(*since) < period)
    }

    /// Returns the labels and the weight of `node`, which must be one of the members.
    pub(crate) fn labels_and_weight(&self, node: &NodeId) -> (&Labels, Weight) {
        let entry = &self.members[node];
        (&entry.labels, entry.weight)
    }

    /// Returns why `node` cannot run a child with the specification `spec`, or `None` if the node
    /// can run the child. Returns [`Exclusion::Kind`] if `node` is not a member. `scope` is the
    /// child's supervisor, and `mode` is the mode in which the child was created.
    pub(crate) fn exclusion(
        &self,
        node: &NodeId,
        spec: &ChildSpec,
        (scope, mode): (Scope, Mode),
    ) -> Option<Exclusion> {
        let Some(able) = self.members.get(node) else { return Some(Exclusion::Kind) };
        if !able.kinds.contains(&spec.kind) {
            return Some(Exclusion::Kind);
        }
        if able.settings.declared_mode(scope).unwrap_or_default() != mode {
            return Some(Exclusion::Mode);
        }
        if let Placement::User(name) = &spec.placement
            && !able.strategies.contains(name)
        {
            return Some(Exclusion::Strategy);
        }
        let unmet = spec.needs.iter().find(|need| !need.is_met_by(node, &able.labels));
        if let Some(need) = unmet {
            return Some(Exclusion::Requirement(need.clone()));
        }
        match self.restrictions.cordons.get(node) {
            Some(Cordon::Drained) => Some(Exclusion::Drained),
            Some(Cordon::Closed) => Some(Exclusion::Cordoned),
            None => able.is_full.then_some(Exclusion::Full),
        }
    }

    /// Returns whether another member may still see itself as the owner of a child that belongs on
    /// `owner`, because of a cordon that has just changed. `key` is the child's place on the ring.
    pub(crate) fn is_owner_unsettled(&self, now: Time, key: &[u8], owner: &NodeId) -> bool {
        let unsettled = &self.restrictions.unsettled;
        if unsettled.values().all(|until| *until <= now) {
            return false;
        }
        let mut rivals = self.ring.candidates(key).take_while(|node| *node != owner).chain([owner]);
        rivals.any(|node| unsettled.get(node).is_some_and(|until| now < *until))
    }

    /// Returns whether children may have to move off `node`, because it is drained or unfit, or
    /// because a rollout is in progress.
    pub(crate) fn may_end_runs_on(&self, node: &NodeId) -> bool {
        !self.restrictions.rollouts.is_empty() || self.is_drained(node) || self.is_unfit(node)
    }

    /// Returns whether `node` is unfit for any kind.
    pub(crate) fn is_unfit(&self, node: &NodeId) -> bool {
        let mut kinds = self.members.get(node).into_iter().flat_map(|member| &member.fitness);
        kinds.any(|(_, fitness)| fitness.is_unfit())
    }

    /// Returns an exclusion if `node` is doubtful or unfit for `kind`, and a fit member can run the
    /// child instead. `is_able` tells whether a member can run the child.
    pub(crate) fn lack_of_fitness(
        &self,
        node: &NodeId,
        kind: &str,
        is_able: impl Fn(&NodeId) -> bool,
    ) -> Option<Exclusion> {
        let exclusion = match self.members.get(node)?.fitness_for(kind) {
            Fitness::Fit => return None,
            Fitness::Doubtful | Fitness::Blocked => Exclusion::Doubtful,
            Fitness::Unfit | Fitness::Stopping | Fitness::Hung => Exclusion::Unfit,
        };
        let is_alternative = |(other, member): (&NodeId, &MemberEntry)| {
            member.fitness_for(kind) == Fitness::Fit && is_able(other)
        };
        self.members.iter().any(is_alternative).then_some(exclusion)
    }

    /// Returns whether `node` has the wrong version of the code for a child of `kind`.
    ///
    /// During a gradual rollout, each child is assigned either the old or the new version. Returns
    /// `false` if no member with the assigned version can run the child. `is_able` tells whether a
    /// member can run the child, and `bucket` returns its [`percentile`].
    pub(crate) fn has_wrong_version(
        &self,
        node: &NodeId,
        kind: &str,
        bucket: impl FnOnce() -> u64,
        is_able: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let Some(&percent) = self.restrictions.rollouts.get(kind.as_bytes()) else { return false };
        // Each child hashes to a fixed number below 100. The child must run the new code if that
        // number is below `percent`. Raising `percent` therefore never moves a child back to the
        // old code.
        let needs_new = bucket() < u64::from(percent);
        let newest = self.newest_version(kind);
        let is_right = |member: &MemberEntry| (member.version_of(kind) == newest) == needs_new;
        let is_alternative =
            |(other, member): (&NodeId, &MemberEntry)| is_right(member) && is_able(other);
        !self.members.get(node).is_some_and(is_right) && self.members.iter().any(is_alternative)
    }

    pub(crate) fn newest_version(&self, kind: &str) -> Option<u32> {
        self.members.values().filter_map(|member| member.version_of(kind)).max()
    }

    pub(crate) fn max_children(&self, node: &NodeId) -> Option<u64> {
        self.members.get(node)?.max_children
    }

    pub(crate) fn is_witness(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| !member.role.runs_children())
    }

    pub(crate) fn is_drained(&self, node: &NodeId) -> bool {
        self.restrictions.cordons.get(node) == Some(&Cordon::Drained)
    }

    pub(crate) fn majority_since(&self) -> Time {
        self.majority_since
    }

    pub(crate) fn cluster_health(&self) -> ClusterHealth {
        self.cluster_health
    }
}

fn weights<'a>(
    members: impl Iterator<Item = (&'a NodeId, &'a MemberEntry)>,
) -> Vec<(NodeId, Weight)> {
    members.map(|(node, entry)| (node.clone(), entry.weight)).collect()
}

/// Returns the child's rollout bucket, from 0 to 99. The result must be stable across releases.
///
/// A name takes precedence, because nodes that create a named child at once each know another
/// generation at first. They must still agree on the node that starts it.
pub(crate) fn percentile(name: Option<&Name>, generation: Generation) -> u64 {
    let stamp = generation.stamp().as_u64().to_le_bytes();
    hash64(name.map_or(&stamp, |name| name.as_bytes())) % 100
}

#[cfg(test)]
mod tests {
    use ordu_fixtures::golden::Samples;

    use super::*;
    use crate::codec::encode;
    use crate::spec::{Budget, Requirement};
    use crate::supervisor::{Child, Creation, RecentSettings};
    use crate::types::{Address, ChildId, Incarnation, MemberId};
    use crate::wire::entry::{Entry as _, GivenUpEntry, SpecEntry};

    const ALL: ClusterHealth = ClusterHealth {
        is_informed: true,
        may_take_over: true,
        is_complete: true,
        has_majority: true,
        reaches_majority: true,
    };

    /// A member: its id, the child kind that it can run, its zone, and whether it is full.
    type Row = (&'static str, &'static str, &'static str, bool);

    const A: Row = ("a", "cart", "x", false);
    const B: Row = ("b", "cart", "y", false);
    const ID: ChildId = ChildId::from_bytes([0; 16]);

    fn node(id: &str) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn update(set: &mut CandidateSet, rows: &[Row], to: ClusterHealth) -> Option<CandidateChange> {
        let row = |&(id, kind, zone, is_full): &Row| {
            let mut entry = MemberEntry::of_worker(Address::new(id).unwrap());
            entry.labels.insert("zone", zone).unwrap();
            (node(id), MemberEntry { kinds: [kind.into()].into(), is_full, ..entry })
        };
        let members: Map<NodeId, MemberEntry> = rows.iter().map(row).collect();
        set.update(Time::ZERO, &members.iter().collect(), to)
    }

    fn set_of(rows: &[Row]) -> CandidateSet {
        let mut set = CandidateSet::default();
        update(&mut set, rows, ALL);
        set
    }

    fn child(key: &[u8], need: Requirement) -> Child {
        let placement_key = Some(Blob::from(key));
        let needs = [need].into();
        let spec = ChildSpec {
            placement_key,
            needs,
            budget: Some(Budget::default()),
            ..ChildSpec::new("cart", "")
        };
        let entry = SpecEntry::new(spec).encode();
        let generation = Generation::default();
        let journal = MemberId::new(node("a"), Incarnation::NONE);
        let creation = Creation::new(
            Scope::named("default"),
            generation,
            &journal,
            &entry,
            &mut RecentSettings::default(),
        );
        let mut child = Child::default();
        child.generations.set_creation(generation, &journal, creation);
        child
    }

    #[test]
    fn update_detects_any_change() {
        assert_eq!(update(&mut CandidateSet::default(), &[], ClusterHealth::default()), None);
        let mut set = set_of(&[A, B]);
        let c = ("c", "cart", "y", false);
        let others: [(&[Row], ClusterHealth); 9] = [
            (&[A, B], ClusterHealth { is_complete: false, ..ALL }),
            (&[], ALL),
            (&[A], ALL),
            (&[B], ALL),
            (&[A, c], ALL),
            (&[A, B, c], ALL),
            (&[("a", "till", "x", false), B], ALL),
            (&[("a", "cart", "y", false), B], ALL),
            (&[("a", "cart", "y", true), B], ALL),
        ];
        for (rows, health) in others {
            let change = update(&mut set.clone(), rows, health);
            assert_eq!(change, Some(CandidateChange::Members), "{rows:?}");
        }
        let full = [("a", "cart", "x", true), B];
        let changes = [[A, B], full, full].map(|rows| update(&mut set, &rows, ALL));
        assert_eq!(changes, [None, Some(CandidateChange::Capacity), None]);
    }

    #[test]
    fn ring_follows_the_members() {
        let mut set = set_of(&[A]);
        assert_eq!(set.ring.owner(b"key"), Some(&node("a")));
        update(&mut set, &[B], ALL);
        assert!(set.ring.candidates(b"key").eq([&node("b")]));
        update(&mut set, &[], ALL);
        assert_eq!(set.ring.owner(b"key"), None);
    }

    #[test]
    fn child_belongs_to_first_able_member() {
        let set = set_of(&[A, B, ("c", "cart", "y", true), ("d", "user", "y", false)]);
        let zone = Requirement::Label { key: "zone".into(), value: "y".into() };
        let unmet = Some(Exclusion::Requirement(zone.clone()));
        let expected = [unmet, None, Some(Exclusion::Full), Some(Exclusion::Kind)];
        for key in 0..100_u8 {
            let mut child = child(&[key], zone.clone());
            let checked: Map<_, _> = child.checked_candidates(ID, &set).collect();
            assert_eq!(Vec::from_iter(checked.values().cloned()), expected);
            assert_eq!(child.owner(ID, &set), Some(&node("b")));
            let given_up = GivenUpEntry {
                generation: Generation::default(),
                incarnation: Incarnation::default(),
                failures: 1,
                reason: alloc::string::String::new(),
            };
            child.set_given_up(&node("b"), Some(given_up));
            assert_eq!(child.owner(ID, &set), None);
        }
    }

    #[test]
    fn placement_respects_node_and_label_requirements() {
        let owner = |need| child(b"key", need).owner(ID, &set_of(&[A, B])).cloned();
        assert_eq!(owner(Requirement::Node(node("b"))), Some(node("b")));
        assert_eq!(owner(Requirement::Node(node("z"))), None);
        let not_y = Requirement::NoLabel { key: "zone".into(), value: "y".into() };
        assert_eq!(owner(not_y), Some(node("a")));
    }

    #[test]
    fn golden_children_keep_their_percentiles() {
        let mut samples = Samples::default();
        samples.add_variants("percentiles", |generations: &[Generation; 3]| {
            encode(&generations.map(|generation| percentile(None, generation)))
        });
        samples.add_variants("names", |children: &[(Name, Generation); 3]| {
            encode(&children.each_ref().map(|(name, first)| percentile(Some(name), *first)))
        });
        samples.assert_golden("protocol-4/rollout.txt");
    }
}
