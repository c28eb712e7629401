//! Collects the answers to a node's join request, and decides when it stops waiting for more.
//!
//! A joining node takes an incarnation that is higher than all its earlier ones.

use core::time::Duration;

use crate::api::ExitReason;
use crate::membership::MembershipSettings;
use crate::membership::members::Members;
use crate::membership::peers::{PeerSession, Peers};
use crate::types::{Incarnation, Stamp, Time};
use crate::wire::message::Welcome;

#[derive(Clone, Debug, Default)]
pub(super) struct Joining {
    /// The time at which the node started to wait for answers to [`Message::Join`]. The wait begins
    /// when the node starts. It begins again when the node establishes its first session.
    ///
    /// [`Message::Join`]: crate::wire::message::Message::Join
    since: Time,
    had_session: bool,
    /// Whether a frame has arrived from a cluster member. If so, this node never starts alone.
    has_met_member: bool,
    first_welcome: Option<Time>,
    /// Whether a `Welcome` has come from a member, rather than only from other joining nodes.
    is_invited: bool,
    /// The first reason for which a peer refused this node. If no peer accepts the node, the node
    /// exits with this reason.
    refusal: Option<ExitReason>,
    counter: u64,
    stamp: Stamp,
    /// Whether a peer has reported that another node with the same id is up, at another address.
    replaces: bool,
}

/// The result of a successful join.
pub(super) struct Admittance {
    /// The highest incarnation counter that a peer knows for this node.
    pub(super) highest: u64,
    /// The highest clock reading of the peers that accepted the join request.
    pub(super) stamp_floor: Stamp,
    /// Whether another node with the same id is up, at another address.
    pub(super) replaces: bool,
    /// Whether the node starts a cluster because no seed has answered.
    pub(super) is_alone: bool,
}

impl Joining {
    pub(super) fn new(now: Time) -> Self {
        Self { since: now, ..Self::default() }
    }

    pub(super) fn handle_connected(&mut self, now: Time) {
        if !self.had_session {
            self.had_session = true;
            self.since = now;
        }
    }

    pub(super) fn handle_sender(&mut self, incarnation: Incarnation) {
        self.has_met_member |= 0 < incarnation.counter;
    }

    /// Records an answer to the join request. `has_joined` tells whether the sender is a member.
    pub(super) fn handle_welcome(
        &mut self,
        now: Time,
        welcome: &Welcome,
        has_joined: bool,
        settings: &MembershipSettings,
    ) {
        self.first_welcome.get_or_insert(now);
        self.is_invited |= has_joined;
        self.stamp = self.stamp.max(welcome.stamp);
        // Ignore `welcome.replaces` if the earlier incarnation had this node's address. That
        // incarnation has stopped, because two processes cannot listen at one address. This
        // assumption fails only if the address is a host name that now points to another machine.
        let own = (settings.id.clone(), settings.address.clone());
        self.replaces |= welcome.replaces && !welcome.members.contains(&own);
    }

    /// Records that this node had an incarnation with `counter`.
    pub(super) fn raise_counter(&mut self, counter: u64) {
        self.counter = self.counter.max(counter);
    }

    pub(super) fn handle_refusal(&mut self, reason: ExitReason) {
        self.refusal.get_or_insert(reason);
    }

    /// Extends the wait for answers by `gap`, the time for which this node was paused.
    pub(super) fn resume(&mut self, gap: Duration) {
        self.since = self.since + gap;
    }

    /// Returns the time at which a joining node stops waiting for answers, or `None` if it waits
    /// without a limit.
    ///
    /// The limit is one failure timeout if the node may start alone, or if a peer has refused
    /// it. The wait restarts when the first session opens, so that the peer has time to answer the
    /// join request. After the first `Welcome` from a peer, the node waits at most one heartbeat
    /// interval, unless it [awaits a member](Self::awaits_member).
    pub(super) fn deadline(
        &self,
        settings: &MembershipSettings,
        peers: &Peers,
        members: &Members,
    ) -> Option<Time> {
        if self.awaits_member(peers) {
            // A member that has only sent a `Hello` is not in the member table yet, so the
            // bootstrap would not wait for its state. Keep waiting here in that case.
            let may_give_up = !self.has_met_member || !members.is_empty();
            return may_give_up.then(|| self.since + settings.failure_timeout);
        }
        let gives_up = self.may_start_alone(settings) || self.refusal.is_some();
        let silent = gives_up.then(|| self.since + settings.failure_timeout);
        let welcomed = self.first_welcome.map(|first| first + settings.heartbeat_interval);
        silent.into_iter().chain(welcomed).min()
    }

    /// Returns `None` while the node expects more answers to its `Join` messages. After that, the
    /// node joins a cluster, starts one, or exits.
    ///
    /// * After the first `Welcome`, the node joins as soon as all connected peers have answered. It
    ///   waits at most one heartbeat interval for these answers.
    /// * Joining nodes start a cluster together once each seed has answered or refused, or else
    ///   after the failure timeout.
    /// * If peers have refused the node and none has accepted it, the node exits.
    /// * A node without seeds may start a cluster at once. A node with seeds waits for the failure
    ///   timeout first, because its seeds may still be starting. So does a node that is its only
    ///   seed, because the members of its cluster need a moment to dial it again.
    pub(super) fn outcome(
        &self,
        now: Time,
        settings: &MembershipSettings,
        peers: &Peers,
        members: &Members,
    ) -> Option<Result<Admittance, ExitReason>> {
        let is_late = self.deadline(settings, peers, members).is_some_and(|at| at <= now);
        let have_answered = || peers.sessions().all(PeerSession::has_answered);
        let has_seeds = 0 < peers.seeds().len() || settings.awaits_seeds;
        let is_time = match (self.first_welcome, &self.refusal) {
            (Some(_), _) => have_answered() && !self.awaits_member(peers),
            (None, Some(_)) => have_answered() && peers.open_seeds() <= peers.sessions().count(),
            (None, None) => {
                let expects_peers = has_seeds || settings.is_seed;
                self.may_start_alone(settings)
                    && !expects_peers
                    && peers.sessions().next().is_none()
            }
        };
        if !is_time && !is_late {
            return None;
        }
        let is_welcome = self.first_welcome.is_some();
        if let Some(reason) = self.refusal.clone().filter(|_| !is_welcome) {
            return Some(Err(reason));
        }
        let Self { counter: highest, stamp: stamp_floor, replaces, .. } = *self;
        Some(Ok(Admittance { highest, stamp_floor, replaces, is_alone: has_seeds && !is_welcome }))
    }

    /// Returns whether only joining nodes have welcomed this node, and a seed is still silent.
    fn awaits_member(&self, peers: &Peers) -> bool {
        // Joining nodes do not advertise their addresses, so answers cannot be matched to seeds.
        // Compare the number of answers with the number of seeds instead.
        let answered = peers.sessions().filter(|session| session.has_answered());
        self.first_welcome.is_some() && !self.is_invited && answered.count() < peers.open_seeds()
    }

    fn may_start_alone(&self, settings: &MembershipSettings) -> bool {
        settings.may_create_cluster && !self.has_met_member
    }
}
