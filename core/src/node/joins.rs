//! Handles requests to connect nodes that are already running into one cluster.
//!
//! Two clusters merge as soon as one session connects them, just as when a network partition heals.
//! A join request therefore only has to dial the nodes, record any failures, and wait until the
//! nodes know each other.

use alloc::vec::Vec;
use core::mem;

use crate::api::{JoinError, JoinFailure, MemberStatus, Output};
use crate::crdt::Version;
use crate::node::cluster::Cluster;
use crate::types::{Address, Map, MemberId, NodeId};
use crate::wire::entry::Key;

#[derive(Debug, Default)]
pub(super) struct Joins {
    /// The target nodes of all open requests, ordered by name within each request.
    targets: Vec<JoinTarget>,
}

#[derive(Debug)]
struct JoinTarget {
    request_id: u64,
    node: NodeId,
    address: Address,
    /// A transport stops dialling once a session opens, so each lost session needs a new dial.
    needs_dial: bool,
    /// Why the last attempt to open a session has failed.
    failure: Option<JoinFailure>,
}

impl Joins {
    pub(super) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    /// Registers a join request. `nodes` must not be empty or contain this node.
    pub(super) fn begin(&mut self, request_id: u64, nodes: Map<NodeId, Address>) {
        assert!(!nodes.is_empty(), "a join without other nodes has its reply at once");
        for (node, address) in nodes {
            let target = JoinTarget { request_id, node, address, needs_dial: true, failure: None };
            self.targets.push(target);
        }
    }

    /// Returns the dials that are due. Skips nodes that are not on the member list, because merging
    /// would stop them.
    pub(super) fn dials(&mut self, cluster: &Cluster<'_>) -> Vec<Output> {
        let mut dials = Vec::new();
        for target in &mut self.targets {
            if target.failure.is_none()
                && cluster.membership.permits(&target.node)
                && !cluster.membership.is_open(&target.node)
                && mem::take(&mut target.needs_dial)
            {
                dials.push(Output::Dial { address: target.address.clone() });
            }
        }
        dials
    }

    pub(super) fn handle_disconnected(&mut self, peer: &NodeId) {
        for target in self.targets.iter_mut().filter(|target| target.node == *peer) {
            target.needs_dial = true;
        }
    }

    pub(super) fn fail_address(&mut self, address: &Address, failure: &JoinFailure) {
        for target in self.targets.iter_mut().filter(|target| target.address == *address) {
            target.failure = Some(failure.clone());
        }
    }

    pub(super) fn fail_node(&mut self, peer: &NodeId, failure: &JoinFailure) {
        for target in self.targets.iter_mut().filter(|target| target.node == *peer) {
            target.failure = Some(failure.clone());
        }
    }

    /// Iterates over the journals and versions for which the requests await acknowledgements.
    pub(super) fn awaited<'a>(
        &self,
        cluster: Cluster<'a>,
    ) -> impl Iterator<Item = (&'a MemberId, Version)> {
        self.targets.iter().filter_map(move |target| member_entry(cluster, &target.node))
    }

    /// Returns whether each node of a request has joined or failed. Takes O(n² log n) time for n
    /// nodes.
    pub(super) fn is_settled(&self, cluster: &Cluster<'_>, request_id: u64) -> bool {
        let is_pending =
            |failure| matches!(failure, JoinFailure::Unreachable | JoinFailure::TimedOut);
        !self.failures(cluster, request_id).into_iter().any(|(_, failure)| is_pending(failure))
    }

    pub(super) fn result(&self, cluster: &Cluster<'_>, request_id: u64) -> Result<(), JoinError> {
        let failures = self.failures(cluster, request_id);
        if failures.is_empty() { Ok(()) } else { Err(JoinError::Incomplete { failures }) }
    }

    /// Removes a request, and returns the addresses that no other request still needs.
    pub(super) fn end(&mut self, request_id: u64) -> Vec<Address> {
        let ended = self.targets.extract_if(.., |target| target.request_id == request_id);
        let mut addresses = Vec::from_iter(ended.map(|target| target.address));
        addresses.retain(|address| self.targets.iter().all(|target| target.address != *address));
        addresses
    }

    /// Returns the nodes of a request that have not joined so far.
    fn failures(&self, cluster: &Cluster<'_>, request_id: u64) -> Vec<(NodeId, JoinFailure)> {
        let targets = self.targets.iter().filter(|target| target.request_id == request_id);
        let nodes = targets.clone().map(|target| &target.node).chain([&cluster.config.id]);
        let entries = Vec::from_iter(nodes.filter_map(|node| member_entry(*cluster, node)));
        targets
            .filter_map(|target| {
                Some((target.node.clone(), target.check(cluster, &entries).err()?))
            })
            .collect()
    }
}

impl JoinTarget {
    /// Checks that the node is a live member, and has acknowledged all `entries`.
    fn check(
        &self,
        cluster: &Cluster<'_>,
        entries: &[(&MemberId, Version)],
    ) -> Result<(), JoinFailure> {
        if !cluster.membership.permits(&self.node) {
            return Err(JoinFailure::NotListed);
        }
        if !cluster.membership.is_open(&self.node) {
            return Err(self.failure.clone().unwrap_or(JoinFailure::Unreachable));
        }
        let (member, _) = member_entry(*cluster, &self.node).ok_or(JoinFailure::TimedOut)?;
        let knows_all =
            entries.iter().all(|&(journal, version)| cluster.holds(member, journal, version));
        if knows_all { Ok(()) } else { Err(JoinFailure::TimedOut) }
    }
}

/// Returns the journal and the version of the entry in which `node` describes itself. Returns
/// `None` unless the node is alive, and this node has applied its journal up to that entry.
fn member_entry<'a>(cluster: Cluster<'a>, node: &NodeId) -> Option<(&'a MemberId, Version)> {
    let table = cluster.membership.table();
    let member_id = table.current(node)?;
    let version = cluster.version_of(member_id, &Key::Member)?;
    let is_alive = table.member(node)?.status == MemberStatus::Alive;
    (is_alive && version <= cluster.shown_head(member_id)).then_some((member_id, version))
}
