//! The progress of a node that copies the state of its cluster.

use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// How much of the cluster's state a node has received, from
/// [`Node::bootstrap_progress`](crate::Node::bootstrap_progress). The text says what to do.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct BootstrapProgress {
    received: u64,
    total: u64,
    silent: Vec<NodeId>,
}

impl BootstrapProgress {
    pub(crate) fn new(received: u64, total: u64, silent: Vec<NodeId>) -> Self {
        assert!(received <= total, "only announced writes count");
        Self { received, total, silent }
    }

    /// Returns how many of the [announced](Self::total) writes have arrived.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Returns how many writes the members have announced so far. The number includes writes that
    /// later ones have replaced.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the nodes that may have the state, but are down or have never answered.
    pub fn silent(&self) -> &[NodeId] {
        &self.silent
    }
}

impl fmt::Display for BootstrapProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { received, total, silent } = self;
        write!(f, "it copies the state of the cluster, and has {received} of {total} writes")?;
        let Some((first, others)) = silent.split_first() else { return Ok(()) };
        write!(f, "; no answer from {first}")?;
        others.iter().try_for_each(|node| write!(f, ", {node}"))?;
        f.write_str(
            "; if no node with the state will return, stop all waiting nodes, and then start them \
             as a new cluster",
        )
    }
}
