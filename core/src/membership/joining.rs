//! Collects the answers to a node's join request, and decides when it stops waiting for more.
//!
//! A joining node takes an incarnation that is higher than all its earlier ones.
//!
//! # When a node creates a cluster
//!
//! Silence does not show that there is no cluster, because this node's own network may be late. So
//! a node needs *evidence*: most of its seeds, counting itself, refuse the connection or are
//! joining too. Without evidence, it waits for [`SILENCE_MAX`], and then assumes a partition.

use core::mem;
use core::time::Duration;

use crate::api::ExitReason;
use crate::membership::MembershipSettings;
use crate::membership::members::Members;
use crate::membership::peers::{PeerSession, Peers};
use crate::types::{Incarnation, Stamp, Time};
use crate::wire::message::Welcome;

/// How long a node waits for a cluster of which it has neither news nor evidence.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub(super) struct Joining {
    started: Time,
    /// Since when the node has had evidence that no cluster exists.
    evidence_since: Option<Time>,
    /// Whether the node has reported that it lacks evidence.
    has_reported: bool,
    /// The time at which the node started to wait for answers to [`Message::Join`]. The wait begins
    /// when the node starts. It begins again when the node establishes its first session.
    ///
    /// [`Message::Join`]: crate::wire::message::Message::Join
    since: Time,
    had_session: bool,
    /// Whether a frame has arrived from a cluster member. If so, this node never starts alone.
    has_met_member: bool,
    first_welcome: Option<Time>,
    last_welcome: Time,
    /// Whether a `Welcome` has come from a member, rather than only from other joining nodes.
    is_invited: bool,
    /// The first reason for which a peer refused this node. If no peer accepts the node, the node
    /// exits with this reason.
    refusal: Option<ExitReason>,
    /// The same for a discovered address. That may be stale, so the node keeps looking for
    /// [`SILENCE_MAX`].
    rejection: Option<ExitReason>,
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
        Self { started: now, since: now, ..Self::default() }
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
        self.last_welcome = now;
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

    pub(super) fn handle_rejection(&mut self, reason: ExitReason) {
        self.rejection.get_or_insert(reason);
    }

    /// Extends the wait for answers by `gap`, the time for which this node was paused.
    pub(super) fn resume(&mut self, gap: Duration) {
        self.started = self.started + gap;
        self.since = self.since + gap;
        self.evidence_since = self.evidence_since.map(|since| since + gap);
    }

    /// Updates whether the node has evidence that no cluster exists.
    pub(super) fn weigh_evidence(
        &mut self,
        now: Time,
        settings: &MembershipSettings,
        peers: &Peers,
    ) {
        let seeds = peers.seeds();
        let without_member = self.accounted_seeds(peers).max(seeds.vacant(Time::ZERO));
        let has_evidence = !settings.awaits_seeds && seeds.others() + 1 < 2 * (without_member + 1);
        self.evidence_since = has_evidence.then(|| self.evidence_since.unwrap_or(now));
    }

    /// Counts the seeds that are vacant or have answered.
    ///
    /// An answer cannot be matched to its seed. That seed may have refused connections before it
    /// started, so only refusals after the last answer count.
    fn accounted_seeds(&self, peers: &Peers) -> usize {
        let answered = peers.sessions().filter(|session| session.has_answered());
        answered.count() + peers.seeds().vacant(self.last_welcome)
    }

    /// Returns `true` once, when only the lack of evidence keeps the node from creating a cluster.
    pub(super) fn take_report(&mut self, now: Time, settings: &MembershipSettings) -> bool {
        let is_due = self.evidence_since.is_none()
            && self.may_start_alone(settings)
            && self.since + settings.failure_timeout <= now;
        is_due && !mem::replace(&mut self.has_reported, true)
    }

    /// Returns the time at which a joining node stops waiting for answers, or `None` if it waits
    /// without a limit.
    ///
    /// The limit is at least one failure timeout. That wait restarts when the first session opens,
    /// so that the peer has time to answer the join request. After the first `Welcome` from a peer,
    /// the node waits at most one heartbeat interval, unless it
    /// [awaits a member](Self::awaits_member).
    pub(super) fn deadline(
        &self,
        settings: &MembershipSettings,
        peers: &Peers,
        members: &Members,
    ) -> Option<Time> {
        let earliest = self.since + settings.failure_timeout;
        let latest = earliest.max(self.started + SILENCE_MAX);
        // Late evidence can mean that the network has just come up. The other seeds then get as
        // much time as after a start, less what the evidence usually takes to arrive.
        let wait = settings.failure_timeout.saturating_sub(settings.heartbeat_interval);
        let creation = self.evidence_since.map_or(latest, |at| (at + wait).clamp(earliest, latest));
        if self.awaits_member(peers) {
            if !self.has_met_member {
                return Some(creation);
            }
            // A member that has only sent a `Hello` is not in the member table yet, so the
            // bootstrap would not wait for its state. Keep waiting here in that case.
            return (!members.is_empty()).then_some(earliest);
        }
        if let Some(first) = self.first_welcome {
            return Some(first + settings.heartbeat_interval);
        }
        match (&self.refusal, &self.rejection) {
            (Some(_), _) => Some(earliest),
            (None, Some(_)) => Some(latest),
            (None, None) => self.may_start_alone(settings).then_some(creation),
        }
    }

    /// Returns `None` while the node expects more answers to its `Join` messages. After that, the
    /// node joins a cluster, starts one, or exits.
    ///
    /// * After the first `Welcome`, the node joins as soon as all connected peers have answered. It
    ///   waits at most one heartbeat interval for these answers.
    /// * Joining nodes start a cluster together once each seed has answered or refused, or else
    ///   at the deadline.
    /// * If peers have refused the node and none has accepted it, the node exits.
    /// * A node without seeds may start a cluster at once. A node with seeds waits for the deadline
    ///   first, because its seeds may still be starting. So does a node that is its only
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
        let has_seeds = 0 < peers.seeds().iter().len() || settings.has_discovery;
        let is_time = match (self.first_welcome, &self.refusal) {
            (Some(_), _) => have_answered() && !self.awaits_member(peers),
            (None, Some(_)) => {
                have_answered() && peers.seeds().silent().count() <= peers.sessions().count()
            }
            (None, None) => {
                let expects_peers = has_seeds || settings.is_seed || self.rejection.is_some();
                self.may_start_alone(settings)
                    && !expects_peers
                    && peers.sessions().next().is_none()
            }
        };
        if !is_time && !is_late {
            return None;
        }
        let is_welcome = self.first_welcome.is_some();
        if let Some(reason) = self.refusal.as_ref().or(self.rejection.as_ref())
            && !is_welcome
        {
            return Some(Err(reason.clone()));
        }
        let Self { counter: highest, stamp: stamp_floor, replaces, .. } = *self;
        Some(Ok(Admittance { highest, stamp_floor, replaces, is_alone: has_seeds && !is_welcome }))
    }

    /// Returns whether only joining nodes have welcomed this node, and a seed is still silent.
    fn awaits_member(&self, peers: &Peers) -> bool {
        let is_complete =
            self.evidence_since.is_some() && peers.seeds().others() <= self.accounted_seeds(peers);
        self.first_welcome.is_some() && !self.is_invited && !is_complete
    }

    fn may_start_alone(&self, settings: &MembershipSettings) -> bool {
        settings.may_create_cluster && !self.has_met_member
    }
}
