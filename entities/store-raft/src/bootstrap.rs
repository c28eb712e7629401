//! Decides which node founds a new store. It does no I/O.
//!
//! A second store would answer calls without the data of the first. So a node founds one only after
//! all named nodes have said that they have no replica, and that they know the same names. They all
//! choose the same founder: the node with the backup, or else the first name.

use std::collections::BTreeMap;

use ordu::NodeId;

use crate::protocol::{DiskState, NodeNames, NodeReport, list};

/// What a node without a replica does next.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum BootstrapStep {
    /// This node founds the store.
    Found,
    /// Another node has founded the store, or will do so.
    Wait,
    /// An operator must act, as this text says.
    Blocked(String),
}

/// Decides for the node `own`, which is one of `named`, by the answers of all nodes to a probe.
pub(crate) fn check_bootstrap_node(
    own: &NodeId,
    named: &NodeNames,
    answers: &BTreeMap<NodeId, NodeReport>,
) -> BootstrapStep {
    assert!(named.contains(own), "only a named node can found a store");
    let mut replicas = NodeNames::new();
    let mut backups = NodeNames::new();
    let mut dissenters = NodeNames::new();
    let mut missing = named.clone();
    for (node, presence) in answers {
        match presence.disk {
            DiskState::Unusable => (),
            DiskState::Empty => {
                missing.remove(node);
            }
            DiskState::Backup => {
                missing.remove(node);
                backups.insert(node.clone());
            }
            DiskState::Replica(_) => {
                replicas.insert(node.clone());
            }
        }
        if named.contains(node) && presence.named != *named {
            dissenters.insert(node.clone());
        }
    }
    let obstacle = if !replicas.is_empty() && backups.contains(own) {
        format!("this node has a backup, but {} have a replica; empty one side", list(&replicas))
    } else if !replicas.is_empty() {
        return BootstrapStep::Wait;
    } else if !missing.is_empty() {
        format!("a new store needs all of {}; start {}", list(named), list(&missing))
    } else if !dissenters.is_empty() {
        let nodes = list(&dissenters);
        format!("the names of the replicas differ on {nodes}; give all nodes the same names")
    } else if 1 < backups.len() || !backups.is_subset(named) {
        format!("{} have a backup; restore it on one of {}", list(&backups), list(named))
    } else if backups.first().or(named.first()) == Some(own) {
        return BootstrapStep::Found;
    } else {
        return BootstrapStep::Wait;
    };
    BootstrapStep::Blocked(obstacle)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::*;
    use crate::protocol::ReplicaIdentity;

    const NODES: usize = 4;

    fn all_nodes() -> Vec<NodeId> {
        (0..NODES).map(|number| NodeId::new(format!("n{number}")).unwrap()).collect()
    }

    fn any_names() -> impl Strategy<Value = NodeNames> {
        subsequence(all_nodes(), 1..=NODES).prop_map(NodeNames::from_iter)
    }

    /// Most nodes are empty and agree on the names, so that many clusters have a founder.
    fn any_cluster() -> impl Strategy<Value = BTreeMap<NodeId, NodeReport>> {
        let disk = prop_oneof![
            8 => Just(DiskState::Empty),
            2 => Just(DiskState::Backup),
            1 => Just(DiskState::Unusable),
            1 => Just(DiskState::Replica(ReplicaIdentity { group_id: 1, replica: 1 })),
        ];
        let node = (disk, prop::option::weighted(0.3, any_names()));
        (any_names(), vec(node, NODES)).prop_map(|(common, nodes)| {
            let presences = nodes.into_iter().map(|(disk, own_names)| NodeReport {
                disk,
                named: own_names.unwrap_or_else(|| common.clone()),
                leads: false,
            });
            all_nodes().into_iter().zip(presences).collect()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// Each node hears another part of the cluster.
        #[test]
        fn bootstrap_node_ignores_no_data_and_shares_no_node_with_another(
            cluster in any_cluster(),
            heard in vec(any_names(), NODES),
        ) {
            let mut claimed = NodeNames::new();
            for ((own, NodeReport { named, .. }), heard) in cluster.iter().zip(heard) {
                let mut answers = cluster.clone();
                answers.retain(|node, _| node == own || heard.contains(node));
                if !named.contains(own) || check_bootstrap_node(own, named, &answers) != BootstrapStep::Found {
                    continue;
                }
                prop_assert!(claimed.is_disjoint(named));
                claimed.extend(named.iter().cloned());
                for node in named.union(&heard) {
                    match cluster[node].disk {
                        DiskState::Empty => (),
                        DiskState::Backup => prop_assert_eq!(node, own),
                        DiskState::Unusable => prop_assert!(!named.contains(node)),
                        DiskState::Replica(_) => prop_assert!(false, "{node} has a replica"),
                    }
                }
            }
        }

        #[test]
        fn nodes_that_agree_have_exactly_one_bootstrap_node(named in any_names(), backup in 0..=NODES) {
            let mut answers = BTreeMap::new();
            for (index, node) in named.iter().enumerate() {
                let disk = if index == backup { DiskState::Backup } else { DiskState::Empty };
                answers.insert(node.clone(), NodeReport { disk, named: named.clone(), leads: false });
            }
            let decisions = named.iter().map(|own| check_bootstrap_node(own, &named, &answers));
            let active = Vec::from_iter(decisions.filter(|decision| *decision != BootstrapStep::Wait));
            prop_assert_eq!(active, [BootstrapStep::Found]);
        }
    }
}
