//! Bootstrap: a node becomes ready once it has copied the state of the other members.
//!
//! A joining node receives a higher incarnation, and copies all journals. Until then, it starts no
//! children and registers no names. It waits without a timeout for the complete state of at least
//! one ready member.

use alloc::vec::Vec;
use core::mem;

use crate::api::BootstrapProgress;
use crate::crdt::Version;
use crate::membership::bootstrap::Bootstrap;
use crate::node::cluster::Cluster;
use crate::types::{MemberId, NodeId, Time};
use crate::wire::entry::Key;
use crate::wire::message::{Digest, DigestRow};

/// Whether this node has the state of the cluster.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The progress of copying the cluster's state after joining; `None` if no copying is in
    /// progress.
    bootstrap: Option<Bootstrap>,
    /// Whether the node has reported [`Event::Ready`](crate::Event::Ready).
    is_ready: bool,
}

impl Readiness {
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn is_copying(&self) -> bool {
        self.bootstrap.is_some()
    }

    pub(super) fn progress(&self, cluster: &Cluster<'_>) -> Option<BootstrapProgress> {
        let bootstrap = self.bootstrap.as_ref().filter(|_| !self.is_ready())?;
        let mut received = 0_u64;
        let mut total = 0_u64;
        for (journal, head) in bootstrap.announced() {
            received = received.saturating_add(head.min(cluster.replication.received(journal)));
            total = total.saturating_add(head);
        }
        let table = cluster.membership.table();
        let silent = awaited_holders(cluster, bootstrap).filter(|node| !table.is_up(node));
        Some(BootstrapProgress::new(received, total, silent.cloned().collect()))
    }

    /// Begins the bootstrap of a new incarnation. A node that was ready before does not wait for
    /// members that are down, because it already has as much of their state as any member does.
    pub(super) fn begin(&mut self, cluster: &Cluster<'_>) {
        let before = self.bootstrap.take();
        let was_ready = self.is_ready();
        let was_excused = |node| before.as_ref().is_some_and(|before| before.is_excused(node));
        let membership = cluster.membership;
        let down = membership.state_holders().filter(|node| !membership.table().is_up(node));
        let excused = down.filter(|node| was_ready || was_excused(node)).cloned().collect();
        self.bootstrap = Some(Bootstrap::new(cluster.now).excusing(excused));
        self.is_ready = false;
    }

    /// Ends the current bootstrap phase. Returns `None` if the node was already ready, and
    /// otherwise the writers of the journals that it lacks.
    pub(super) fn finish(&mut self, cluster: &Cluster<'_>) -> Option<Vec<NodeId>> {
        let nodes = self.missing_journals(cluster);
        self.bootstrap = None;
        (!mem::replace(&mut self.is_ready, true)).then_some(nodes)
    }

    /// Begins the second bootstrap phase, after this node has announced that it can run children.
    pub(super) fn copy_again(&mut self, now: Time) {
        self.bootstrap = Some(Bootstrap::new(now));
    }

    /// Cancels the bootstrap, because the node is leaving.
    pub(super) fn cancel(&mut self) {
        self.bootstrap = None;
    }

    pub(super) fn update(&mut self, update: impl FnOnce(&mut Bootstrap)) {
        if let Some(bootstrap) = &mut self.bootstrap {
            update(bootstrap);
        }
    }

    /// Uses the digest of `from` to record which journals this node must still copy, and up to
    /// which versions. Has an effect only while this node bootstraps.
    pub(super) fn handle_digest(
        &mut self,
        cluster: &Cluster<'_>,
        from: &MemberId,
        digest: &Digest,
    ) {
        let Some(bootstrap) = &mut self.bootstrap else { return };
        let has_left = cluster.membership.table().has_left(from);
        // The bootstrap (the initial copying of journals) needs a full list of the journals that
        // the sender holds. A digest without the sender's own journal is only a partial list, so
        // ignore it.
        let Some(own) = digest.rows.iter().find(|row| row.member_id == *from) else { return };
        let replication = cluster.replication;
        let me = cluster.me;
        let announced = announced_at(cluster);
        let knows_us = |row: &DigestRow| me == Some(&row.member_id) && announced <= row.head;
        if self.is_ready && !digest.rows.iter().any(knows_us) {
            return;
        }
        let ahead = digest.rows.iter().filter(|row| {
            let held = replication.journal(&row.member_id).filter(|_| me != Some(&row.member_id));
            // This node ignores what a member writes after it has left.
            let is_ignored = has_left && row.member_id == *from;
            held.is_some_and(|journal| journal.head() < row.head) && !is_ignored
        });
        let ahead = ahead.map(|row| (row.member_id.clone(), row.head));
        bootstrap.handle_digest(cluster.now, from, own.head, ahead.collect());
    }

    /// Returns whether the second bootstrap phase needs a new digest from `member`. This is the
    /// case once `member` has acknowledged that this node can run children.
    pub(super) fn wants_second_digest(&self, cluster: &Cluster<'_>, member: &MemberId) -> bool {
        let acked = |me| cluster.replication.acked(me, member);
        self.is_ready
            && self.bootstrap.as_ref().is_some_and(|own| !own.has_reported(member))
            && cluster.me.is_some_and(|me| announced_at(cluster) <= acked(me))
    }

    /// Returns the connected peers that this joining node has not caught up with yet.
    pub(super) fn missing_digests(&self, cluster: &Cluster<'_>) -> Vec<NodeId> {
        let Some(bootstrap) = &self.bootstrap else { return Vec::new() };
        let wanted = cluster.connected_peers().filter(|member| !bootstrap.has_all_from(member));
        wanted.map(|member| member.node().clone()).collect()
    }

    /// Returns whether this node has copied all journals that the digests of the live members list.
    ///
    /// A node that [has the state](has_state) stops waiting for the rest when the copying has
    /// stalled for the failure timeout.
    pub(super) fn is_bootstrapped(&self, cluster: &Cluster<'_>) -> bool {
        let Some(bootstrap) = &self.bootstrap else { return true };
        // Received entries count only once they are applied. Otherwise lookups and placement would
        // miss names and children that exist.
        if !cluster.view.is_current() {
            return false;
        }
        // This precedes the timeout below, which must not apply while a member may still supply the
        // state. A node that went on without it would start children that already run.
        if !self.is_ready() && !has_state(cluster, bootstrap) {
            // A member that is down may never return. If it was ever ready, it is awaited anyway.
            let is_gone = |member| {
                cluster.view.has_stopped(member) || !cluster.membership.table().is_visible(member)
            };
            if awaited_holders(cluster, bootstrap).next().is_some() {
                return false;
            }
            // Other joining nodes, or one that has just left, can have a part of the state.
            if bootstrap.incomplete().any(|member| !is_gone(member)) {
                return false;
            }
            // Only members that are gone have listed the missing entries. Those may never
            // arrive, so wait just while the copying makes progress.
            if bootstrap.incomplete().next().is_some() {
                return bootstrap.is_stuck(cluster.now, cluster.membership.down_after());
            }
        }
        // The node has the state, or nobody is left to supply it. One unresponsive member must not
        // keep it from becoming ready.
        if bootstrap.is_stuck(cluster.now, cluster.membership.down_after()) {
            return true;
        }
        let mut others = cluster.view.visible().iter().filter(|&member| cluster.me != Some(member));
        others.all(|member| bootstrap.has_all_from(member))
            && cluster.membership.is_informed(cluster.now)
            && !cluster.membership.awaits_bootstrap_node()
    }

    /// Drops each digest that a member may have sent before it was ready, because such a digest
    /// does not list the whole state. Returns these members.
    pub(super) fn drop_outdated_reports(&mut self, cluster: &Cluster<'_>) -> Vec<NodeId> {
        let lacks_state = |own: &&Bootstrap| !self.is_ready() && !has_state(cluster, own);
        let Some(bootstrap) = self.bootstrap.as_ref().filter(lacks_state) else {
            return Vec::new();
        };
        let ready =
            bootstrap.complete().filter(|(member, _)| cluster.membership.table().is_ready(member));
        let members: Vec<MemberId> = ready.map(|(member, _)| member.clone()).collect();
        self.update(|bootstrap| members.iter().for_each(|member| bootstrap.drop_report(member)));
        members.iter().map(|member| member.node().clone()).collect()
    }

    /// Returns the writers of the journals that are missing after the bootstrap.
    ///
    /// Even a ready member can lack another node's latest writes. So if this node has copied a
    /// ready member's state, a journal counts as missing only if the local copy is empty although
    /// the journal is known to have entries.
    fn missing_journals(&self, cluster: &Cluster<'_>) -> Vec<NodeId> {
        let Some(bootstrap) = &self.bootstrap else { return Vec::new() };
        let has_state = has_state(cluster, bootstrap);
        let missing = cluster.replication.writers().filter(|&journal| {
            let is_empty = cluster.replication.closed_head(journal) == 0;
            if has_state {
                is_empty && (bootstrap.lacks(journal) || cluster.replication.has_met(journal))
            } else {
                is_empty || bootstrap.lacks(journal)
            }
        });
        let mut nodes: Vec<NodeId> = missing.map(|journal| journal.node().clone()).collect();
        nodes.dedup();
        nodes
    }
}

/// Returns the version of the entry in which this node describes itself.
fn announced_at(cluster: &Cluster<'_>) -> Version {
    cluster.me.and_then(|me| cluster.version_of(me, &Key::Member)).unwrap_or(0)
}

/// Returns whether this node has copied the complete state of a member that was ready at the time.
///
/// A member that has left may never have been ready. Its state counts only if this node also has
/// the journals of all nodes that may hold the cluster's state.
fn has_state(cluster: &Cluster<'_>, bootstrap: &Bootstrap) -> bool {
    let table = cluster.membership.table();
    let has_journal = |node| {
        table.current(node).is_some_and(|member| 0 < cluster.replication.closed_head(member))
    };
    bootstrap.complete().any(|(member, head)| {
        if table.has_left(member) {
            return awaited_holders(cluster, bootstrap).all(has_journal);
        }
        // The digest must include the entry in which the member says that it is ready.
        let announced = cluster.version_of(member, &Key::Member);
        table.is_ready(member) && announced.is_some_and(|version| version <= head)
    })
}

fn awaited_holders<'a>(
    cluster: &Cluster<'a>,
    bootstrap: &Bootstrap,
) -> impl Iterator<Item = &'a NodeId> {
    cluster.membership.state_holders().filter(|node| !bootstrap.is_excused(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::bootstrap_node;

    #[test]
    fn only_the_first_copying_of_an_incarnation_makes_it_ready() {
        let node = bootstrap_node();
        let mut readiness = Readiness::default();
        for _incarnation in 0..2 {
            readiness.begin(&node.cluster());
            assert!(readiness.is_copying() && !readiness.is_ready());
            assert_eq!(readiness.finish(&node.cluster()), Some(Vec::new()));
            readiness.copy_again(Time::ZERO);
            assert!(readiness.is_copying() && readiness.is_ready());
            assert_eq!(readiness.progress(&node.cluster()), None);
            assert_eq!(readiness.finish(&node.cluster()), None);
        }
    }
}
