//! Decides which node bootstraps a new store. This module does no I/O.
//!
//! Bootstrapping twice would be a disaster, because the second store would serve calls without the
//! data of the first. That could happen if a node with a replaced disk started while the others
//! were down. So a store is created only after every configured node has reported that it has no
//! replica and has the same list of nodes. They all choose the same bootstrap node: the one with a
//! restored backup, or else the one whose name sorts first.

use std::collections::BTreeMap;

use ordu::NodeId;

use crate::protocol::{DiskState, NodeNames, NodeReport, list};

/// What a node without a replica does next.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum BootstrapStep {
    /// This node bootstraps the store.
    Create,
    /// Another node has bootstrapped the store, or will do so.
    Wait,
    /// An operator must act, as this text says.
    Blocked(String),
}

/// Decides the next step for the node `own` from all nodes' responses to a probe. `named` lists the
/// configured replicas, and must include `own`.
pub(crate) fn next_step(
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
        format!(
            "this node has a backup, but {} have a replica; remove either the backup or those \
             replicas",
            list(&replicas)
        )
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
        return BootstrapStep::Create;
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

    /// Most nodes are empty and agree on the names, so that many clusters have a bootstrap node.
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
                votes: false,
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
                if !named.contains(own)
                    || next_step(own, named, &answers) != BootstrapStep::Create
                {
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
        fn agreeing_nodes_have_one_bootstrap_node(named in any_names(), backup in 0..=NODES) {
            let mut answers = BTreeMap::new();
            for (index, node) in named.iter().enumerate() {
                let disk = if index == backup { DiskState::Backup } else { DiskState::Empty };
                let report = NodeReport { disk, named: named.clone(), leads: false, votes: false };
                answers.insert(node.clone(), report);
            }
            let decisions = named.iter().map(|own| next_step(own, &named, &answers));
            let active = Vec::from_iter(decisions.filter(|step| *step != BootstrapStep::Wait));
            prop_assert_eq!(active, [BootstrapStep::Create]);
        }
    }
}
