//! Bootstrap: a node becomes ready once it has copied the state of the other members.

use alloc::vec::Vec;
use core::mem;

use crate::api::{Event, ExitReason, Output};
use crate::crdt::Version;
use crate::membership::bootstrap::Bootstrap;
use crate::node::Node;
use crate::types::{MemberId, NodeId};
use crate::wire::entry::{ClaimEntry, DeletionReason, Entry as _, Key, Presence};
use crate::wire::message::{Digest, DigestRow};

impl Node {
    /// Returns whether the node has joined and copied the state of all reachable members. A node
    /// that is not ready starts no children, registers no names, and refuses most requests.
    ///
    /// A node that founds a cluster is ready immediately. A node can rejoin as a new incarnation,
    /// for example after the other members have forgotten it. The node is then not ready until it
    /// has copied their state again.
    pub fn is_ready(&self) -> bool {
        self.me.is_some() && self.own.presence != Presence::Bootstrapping
    }

    /// Returns whether the node has founded its own cluster and is still alone. A node founds such
    /// a cluster if no seed answers. The node is alone until it connects to a peer. The seeds may
    /// belong to a separate cluster, which may run the same children as this node.
    pub fn is_alone(&self) -> bool {
        self.membership.is_alone
    }

    /// Returns whether the cluster has a member list that omits this node.
    pub(super) fn is_delisted(&self) -> bool {
        self.membership.listed().is_some_and(|listed| !listed.contains(&self.config.id))
    }

    /// Completes the current bootstrap phase if this node has copied the state of the other
    /// members, or if the copying has stalled.
    ///
    /// In the first phase, the node copies the state of the other members and announces that it can
    /// run children. Until the announcement arrives, the others may start children that now belong
    /// on this node. In the second phase, the node therefore copies the state again, so that it
    /// starts no duplicates.
    pub(super) fn check_bootstrap(&mut self) {
        if !self.is_bootstrapped() {
            return;
        }
        if self.is_delisted() {
            return self.leave_with_reason(ExitReason::NotListed);
        }
        if !self.own.reported_ready
            && let Err(reason) = self.check_room_to_restore()
        {
            if !self.own.has_stopped {
                self.exit(reason);
            }
            return;
        }
        self.own.bootstrap = None;
        if mem::replace(&mut self.own.reported_ready, true) {
            return;
        }
        let member_id = self.me.clone().expect("only a node that has joined bootstraps");
        if self.own.presence == Presence::Bootstrapping {
            self.recall_lost_children();
            self.own.bootstrap = Some(Bootstrap::new(self.now));
            self.write_member(Presence::Active);
        }
        self.outputs.push_back(Output::Event(Event::Ready { member_id }));
        self.restore_from_store();
        self.add_configured_state();
    }

    /// Records which children ran on stopped incarnations, such as this node's previous
    /// incarnation. Otherwise, this node would mistake the restart of such a child for a first
    /// start.
    fn recall_lost_children(&mut self) {
        let journals = self.replication.writers();
        let stopped = journals.filter(|journal| self.retention.adoption.has_stopped(journal));
        let claims = stopped.flat_map(|journal| {
            self.decoded(journal).filter_map(move |(key, value)| {
                let Key::Claim(scope, child) = key else { return None };
                Some((journal.clone(), (scope, child), ClaimEntry::decode(value)?))
            })
        });
        for (member_id, key, claim) in claims.collect::<Vec<_>>() {
            self.update_child(key, |child| {
                let reason = DeletionReason::NodeLost;
                child.set_claim(&member_id, Some(claim), false, reason);
                child.set_claim(&member_id, None, false, reason);
            });
        }
    }

    /// Asks `member` for a new digest, so that this joining node copies the cluster's state a
    /// second time (see `check_bootstrap`). This node first announces that it can run children. The
    /// method does nothing until `member` has acknowledged that.
    pub(super) fn request_second_digest(&mut self, member: &MemberId) {
        if self.own.reported_ready
            && self.own.bootstrap.as_ref().is_some_and(|own| !own.has_reported(member))
            && let Some(me) = &self.me
            && self.member_entry_version() <= self.replication.acked(me, member)
        {
            self.replication.send_digest(member.node(), true);
        }
    }

    fn member_entry_version(&self) -> Version {
        self.me.as_ref().and_then(|me| self.version_of(me, &Key::Member)).unwrap_or(0)
    }

    pub(super) fn update_bootstrap(&mut self, update: impl FnOnce(&mut Bootstrap)) {
        if let Some(bootstrap) = &mut self.own.bootstrap {
            update(bootstrap);
        }
    }

    /// Uses the digest of `from` to record which journals this node must still copy, and up to
    /// which versions. Has an effect only while this node bootstraps.
    pub(super) fn handle_digest(&mut self, from: &MemberId, digest: &Digest) {
        let member_entry_version = self.member_entry_version();
        let Some(bootstrap) = &mut self.own.bootstrap else { return };
        // The bootstrap (the initial copying of journals) needs a full list of the journals that
        // the sender holds. A digest without the sender's own journal is only a partial list, so
        // ignore it.
        if digest.rows.iter().all(|row| row.member_id != *from) {
            return;
        }
        let (replication, me) = (&self.replication, self.me.as_ref());
        let knows_us =
            |row: &DigestRow| me == Some(&row.member_id) && member_entry_version <= row.head;
        if self.own.reported_ready && !digest.rows.iter().any(knows_us) {
            return;
        }
        let ahead = digest.rows.iter().filter(|row| {
            let held = replication.journal(&row.member_id).filter(|_| me != Some(&row.member_id));
            held.is_some_and(|journal| journal.head() < row.head)
        });
        let ahead = ahead.map(|row| (row.member_id.clone(), row.head));
        let names = |journal: &MemberId| digest.rows.iter().any(|row| row.member_id == *journal);
        bootstrap.handle_digest(self.now, from, ahead, names);
    }

    /// Requests a digest from each connected peer that this node has not caught up with yet. Runs
    /// at every heartbeat, but does nothing unless this node is joining.
    pub(super) fn request_missing_digests(&mut self) {
        let Some(bootstrap) = &self.own.bootstrap else { return };
        let wanted = self.connected_peers().filter(|member| !bootstrap.has_all_from(member));
        let wanted: Vec<NodeId> = wanted.map(|member| member.node().clone()).collect();
        for peer in wanted {
            self.replication.send_digest(&peer, true);
        }
    }

    /// Returns whether this node has copied all journals that are listed in the digests of the live
    /// members. Also returns `true` if the copying has stalled for `failure_timeout`.
    pub(super) fn is_bootstrapped(&self) -> bool {
        let Some(bootstrap) = &self.own.bootstrap else { return true };
        if self.awaits_workers() {
            return false;
        }
        if bootstrap.is_stuck(self.now, self.config.failure_timeout) {
            return true;
        }
        let mut others =
            self.view.visible.iter().filter(|&member| self.me.as_ref() != Some(member));
        bootstrap.has_all()
            && self.membership.is_informed(self.now)
            && !self.membership.awaits_founder()
            && others.all(|member| bootstrap.has_all_from(member))
    }
}
