//! Properties of the changes, over arbitrary views of a leader.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::*;

const RECENT: u64 = 2;

fn any_node() -> impl Strategy<Value = NodeId> {
    (0..4).prop_map(|number| NodeId::new(format!("n{number}")).unwrap())
}

fn any_replica() -> impl Strategy<Value = ReplicaProgress> {
    let matched = prop::option::weighted(0.9, RECENT - 1..=RECENT + 1);
    (any_node(), any::<bool>(), prop::bool::weighted(0.7), matched).prop_map(
        |(node, votes, is_present, matched)| ReplicaProgress {
            node,
            votes,
            is_present,
            matched,
            disk: DiskReport::default(),
            has_reverted: false,
        },
    )
}

/// The set is settled. Replica 0 leads, and no node has two votes.
fn any_set() -> impl Strategy<Value = ReplicaSet> {
    let parts = (vec(any_replica(), 1..8), btree_set(any_node(), 1..4), any::<bool>());
    parts.prop_map(|(mut replicas, wanted, is_formed)| {
        replicas[0].votes = true;
        replicas[0].is_present = true;
        let mut voting = NodeNames::new();
        for replica in &mut replicas {
            replica.votes = replica.votes && voting.insert(replica.node.clone());
        }
        let replicas = (0..).zip(replicas).collect();
        ReplicaSet {
            leader: 0,
            committed: RECENT + 1,
            is_formed,
            wanted,
            is_settled: true,
            replicas,
        }
    })
}

fn voters(set: &ReplicaSet) -> BTreeSet<u64> {
    set.ids(|replica| replica.votes)
}

fn nodes(set: &ReplicaSet, ids: &BTreeSet<u64>) -> NodeNames {
    ids.iter().map(|id| set.replicas[id].node.clone()).collect()
}

fn has_majority(set: &ReplicaSet, ids: &BTreeSet<u64>) -> bool {
    ids.len() / 2 < ids.iter().filter(|id| set.replicas[id].is_present).count()
}

fn check_new_voters(set: &ReplicaSet, recent: Option<u64>, new: &BTreeSet<u64>) {
    let old = voters(set);
    let new_nodes = nodes(set, new);
    assert!(has_majority(set, new));
    assert_eq!(new_nodes.len(), new.len(), "a node has one vote");
    for id in new.difference(&old) {
        let replica = &set.replicas[id];
        assert!(replica.is_present && set.wanted.contains(&replica.node));
        assert!(recent.unwrap() <= replica.matched.unwrap(), "a new voter has caught up");
    }
    if !set.is_formed || !nodes(set, &old).is_subset(&new_nodes) {
        assert_eq!(new_nodes, set.wanted, "all wanted nodes vote before another one retires");
    }
    if set.wanted.contains(&set.replicas[&set.leader].node) {
        assert!(new.contains(&set.leader));
    }
}

fn check_change(set: &ReplicaSet, recent: Option<u64>) {
    match set.next_change(recent) {
        Some(MembershipChange::Voters(new)) => check_new_voters(set, recent, &new),
        Some(MembershipChange::Forget(ids)) => {
            for id in ids {
                let replica = &set.replicas[&id];
                assert!(!replica.votes);
                assert!(!replica.is_present || !set.wanted.contains(&replica.node));
            }
        }
        Some(MembershipChange::Form(names)) => {
            assert!(!set.is_formed);
            assert_eq!(names, set.wanted);
            assert_eq!(names, nodes(set, &voters(set)));
        }
        None => (),
    }
}

/// Leaves each wanted node with one replica that answers and has caught up. Returns these replicas.
fn heal(set: &mut ReplicaSet) -> BTreeSet<u64> {
    let mut present = NodeNames::new();
    for replica in set.replicas.values_mut() {
        replica.is_present = replica.is_present && present.insert(replica.node.clone());
        replica.matched = Some(RECENT);
    }
    for (id, node) in (100..).zip(Vec::from_iter(set.absent().cloned())) {
        let new_disk = ReplicaProgress {
            has_reverted: false,
            disk: DiskReport::default(),
            node,
            votes: false,
            is_present: true,
            matched: Some(RECENT),
        };
        set.replicas.insert(id, new_disk);
    }
    set.ids(|replica| replica.is_present && set.wanted.contains(&replica.node))
}

/// Makes a change as openraft does. Another voter succeeds a leader that has retired.
fn apply(set: &mut ReplicaSet, change: MembershipChange) {
    match change {
        MembershipChange::Voters(ids) => {
            set.replicas.retain(|id, replica| ids.contains(id) || !replica.votes);
            for (id, replica) in &mut set.replicas {
                replica.votes = ids.contains(id);
            }
            if !ids.contains(&set.leader) {
                set.leader = set.successor().unwrap();
            }
        }
        MembershipChange::Forget(ids) => set.replicas.retain(|id, _| !ids.contains(id)),
        MembershipChange::Form(_) => set.is_formed = true,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn no_change_endangers_the_majority_or_the_data(set in any_set()) {
        check_change(&set, Some(RECENT));
        check_change(&set, None);
    }

    #[test]
    fn unfinished_change_precedes_all_others(mut set in any_set()) {
        set.is_settled = false;
        let expected = MembershipChange::Voters(voters(&set));
        prop_assert_eq!(set.next_change(Some(RECENT)), Some(expected));
        for replica in set.status().replicas {
            prop_assert_ne!(replica.state, ReplicaState::Voting);
        }
    }

    #[test]
    fn three_changes_leave_exactly_the_wanted_replicas(mut set in any_set()) {
        let healthy = heal(&mut set);
        for _ in 0..3 {
            if let Some(change) = set.next_change(Some(RECENT)) {
                apply(&mut set, change);
            }
        }
        prop_assert_eq!(set.next_change(Some(RECENT)), None);
        prop_assert!(set.is_formed);
        prop_assert!(set.replicas.keys().eq(&healthy));
        for replica in set.status().replicas {
            prop_assert_eq!(replica.state, ReplicaState::Voting);
        }
    }

    /// The state machine refuses the removal of the last replica.
    #[test]
    fn removal_needs_a_majority_of_the_other_voters(set in any_set(), node in any_node()) {
        let rest = set.ids(|replica| replica.votes && replica.node != node);
        let is_safe = rest.is_empty() || has_majority(&set, &rest);
        prop_assert_eq!(set.check_removal(&node).is_ok(), is_safe);
    }
}
