//! Membership: sessions, joining, heartbeats and failure detection.
//!
//! Each node counts its own heartbeats, and sends this counter with each message. Members relay the
//! counters of other members, so a heartbeat can bypass a broken link. A node considers a member
//! down if it does not see that member's counter increase within the failure timeout. Only the
//! member itself raises its counter, so relayed counters cannot make a dead member look alive. Each
//! node decides for itself which members are down, and does not replicate the decision. An
//! incarnation is one run of a node. A node *retires* an incarnation that has left, was evicted, or
//! was replaced by a later incarnation. A member that is down can come back, but a retired
//! incarnation cannot.
//!
//! Sources: the heartbeats follow van Renesse et al., "A Gossip-Style Failure Detection Service",
//! Middleware '98. Unlike in that paper, nodes send each counter with the time since its last
//! increase. If a node sends its own heartbeats late, it extends its timeouts, as in Dadgar et al.,
//! "Lifeguard: Local Health Awareness for More Accurate Failure Detection", DSN-W 2018.

pub(crate) mod bootstrap;
mod failures;
mod heartbeats;
mod join;
mod links;
mod policy;
mod session;
mod view;

use alloc::collections::VecDeque;
use alloc::string::String;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::membership::links::LinkReports;
use crate::membership::policy::Policy;
use crate::wire::entry::MemberEntry;

use crate::api::{Config, Event, ExitReason, Output};
use crate::crdt::Version;
use crate::quorum::SharedSettings;
use crate::replication::token_bucket::TokenBucket;
use crate::types::{
    Address, Incarnation, Map, MemberId, MemberKey, NodeId, Random, Role, Stamp, Time, WallTime,
};
use crate::wire::message::Message;

/// An action that [`Membership`] requests from its node. The node carries out the actions in order.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[must_use]
pub(crate) enum MembershipOutput {
    /// Send `message` to the node `to`, in an envelope with [`Membership::incarnation`] and
    /// [`Membership::heartbeat`].
    Send { to: NodeId, message: Message },
    /// This node has joined, or has taken a new incarnation. Stop all processes of the previous
    /// incarnation, start a new journal, and advance the hybrid logical clock to `stamp_floor`.
    /// `stamp_floor` is the highest clock reading of the peers that accepted this node's join
    /// request.
    Joined { member_id: MemberId, stamp_floor: Stamp },
    /// An operator has removed this node from the cluster. Leave, and exit with this reason.
    Leave(ExitReason),
    /// This node is not allowed to be a member of the cluster. Stop all processes at once, and exit
    /// with this reason.
    Exit(ExitReason),
    /// `member_id` is up. Include the entries of its journal in lookups.
    Up { member_id: MemberId },
    /// `member_id` is down. Hide the entries of its journal from lookups.
    Down { member_id: MemberId },
    /// `member_id` has left, or was replaced, removed or forgotten. Hide its journal from lookups
    /// permanently.
    Retired { member_id: MemberId },
    /// The result of [`Membership::member`] has changed for at least one node. The outputs
    /// `Joined`, `Up`, `Down` and `Retired` also signal such a change.
    Changed,
    /// The node must pass this output on to its caller.
    Emit(Output),
}

/// Which messages a node accepts from a peer.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub(crate) enum SenderStatus {
    /// The peer has not answered this node's [`Message::Hello`] yet. Only [`Message::Hello`] is
    /// accepted.
    Unverified,
    /// The sender's incarnation was replaced, evicted or refused. This node still handles the
    /// sender's [`Message::Hello`], and answers its heartbeats. A digest or `Welcome` only serves
    /// to check whether this node needs a new incarnation. This node ignores all other messages.
    Stale,
    /// The sender has left the cluster. This node ignores updates of the sender's own journal, but
    /// accepts the journals of other members from the sender.
    Left(MemberId),
    /// The sender has not joined yet. Only [`Message::Hello`], [`Message::Join`] and
    /// [`Message::Welcome`] are accepted.
    NotJoined,
    /// The sender is a member. All messages are accepted.
    Member(MemberId),
}

/// The largest accepted increase of an incarnation counter or heartbeat counter in one message.
///
/// Without this limit, a faulty peer could report `u64::MAX` as the counter of another node. The
/// affected node could never send a higher counter, so all peers would ignore its later heartbeats.
/// Because of `JUMP_MAX`, a faulty peer needs 2³² messages to raise a counter to the maximum.
const JUMP_MAX: u64 = 1 << 32;

/// The time between two greetings ([`Message::Hello`]) on an open session, in heartbeat intervals.
/// Greetings measure the round-trip time.
const GREETING_INTERVAL: u32 = 20;

/// The maximum size of a burst of events that report the faults of a single peer. After a burst,
/// the node reports one event every [`COMPLAINTS_EVERY`].
const COMPLAINTS_MAX: u32 = 16;
const COMPLAINTS_EVERY: Duration = Duration::from_secs(1);

/// Maximum characters of the reason in `Event::Incompatible`, which can quote text from the peer.
const REASON_CHARS_MAX: usize = 4_096;

/// The state machine for joining, heartbeats and failure detection.
///
/// For each input, call [`advance`](Self::advance), then the matching `handle_…` method, then
/// [`handle_tick`](Self::handle_tick). Call `handle_tick` again no later than the time that
/// [`poll_timeout`](Self::poll_timeout) returns. Carry out the `outputs` after each call.
///
/// With n members, handling the envelope of a received message takes O(log n) time. Handling a
/// heartbeat takes O(n log n) time.
///
/// Invariants: `incarnations` contains the current incarnation of each node in `nodes`, and no
/// other incarnations. If this node has joined, `incarnations` contains this node's incarnation
/// (`own`), and that incarnation is alive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Membership {
    settings: MembershipSettings,
    random: Random,
    now: Time,
    /// The last reading of the wall clock, with the monotonic time at which it was taken.
    wall: Option<(Time, WallTime)>,
    phase: JoinPhase,
    own: Option<MemberKey>,
    pub(crate) heartbeat: u64,
    last_heartbeat: Time,
    next_heartbeat: Time,
    /// The seed addresses, and whether each seed has refused a connection or a handshake.
    seeds: Map<Address, bool>,
    /// The time at which this node next dials a disconnected peer.
    next_redial: Option<Time>,
    nodes: Map<NodeId, NodeRecord>,
    /// The latest known incarnation of each node.
    incarnations: Map<MemberKey, IncarnationRecord>,
    rival: Option<Rival>,
    /// The minimum time for which this node keeps its incarnation, even if a peer reports a higher
    /// incarnation of this node (a `Rival`). The time starts at zero. When a rival makes this node
    /// take a new incarnation, the time becomes the failure timeout. It doubles with each repeat,
    /// up to `forget_after`.
    rival_pause: Duration,
    /// The last incarnation counter of each forgotten node. This node has removed these nodes from
    /// its membership table, usually because they were down. A forgotten node must use a higher
    /// counter to connect as a member again.
    forgotten: Map<NodeId, u64>,
    /// The time of the next check for silent members.
    next_check: Time,
    /// This node marks no member as down before this time.
    grace_until: Time,
    /// The earliest time at which this node takes over children of failed members.
    takeover_after: Time,
    /// The earliest time at which this node assigns children to members. If this node replaces a
    /// running node with the same id, it waits so that the old node can stop its children.
    pub(crate) place_after: Time,
    /// Set when this node starts its own cluster because no seed answered. Cleared when the node
    /// has a session with a peer.
    pub(crate) is_alone: bool,
    /// A score for how late this node sent its recent heartbeats. With a higher value, this node
    /// waits longer before it considers a silent member failed.
    lateness: u32,
    policy: Policy,
    /// Outputs for the node to carry out, in order.
    pub(crate) outputs: VecDeque<MembershipOutput>,
}

/// Settings from [`Config`], and the name of the rule that resolves conflicts.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct MembershipSettings {
    id: NodeId,
    address: Address,
    role: Role,
    /// Whether the node starts a cluster when no seed answers.
    may_create_cluster: bool,
    /// Whether a node with no configured seeds waits for `Input::Seeds` before it starts a cluster.
    /// The wait lasts at most the failure timeout.
    awaits_seeds: bool,
    rule: String,
    shared_settings: SharedSettings,
    heartbeat_interval: Duration,
    failure_timeout: Duration,
    forget_after: Duration,
    conflict_grace: Duration,
    clock_tolerance: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum JoinPhase {
    Joining(Joining),
    Joined,
    Stopped,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Joining {
    /// The time at which the node started to wait for answers to [`Message::Join`]. The wait begins
    /// when the node starts. It begins again when the node establishes its first session.
    since: Time,
    had_session: bool,
    /// Whether a member of a cluster has sent a frame. The node then starts no cluster alone.
    has_met_member: bool,
    first_welcome: Option<Time>,
    /// Whether a member has sent a `Welcome`. Other joining nodes send one too.
    is_invited: bool,
    /// The first reason for which a peer refused this node. If no peer accepts the node, the node
    /// exits with this reason.
    refusal: Option<ExitReason>,
    counter: u64,
    stamp: Stamp,
    /// Whether a peer has reported that another node with the same id is up, at another address.
    replaces: bool,
}

/// A rival: a higher incarnation of this node that may still be running.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Rival {
    member_id: MemberId,
    since: Time,
    /// The deadline after which this node considers the incarnation `member_id` stopped. New
    /// heartbeats of that incarnation postpone this time.
    until: Time,
    /// The counters of the first and the latest heartbeat that the incarnation `member_id` sent
    /// after `since`.
    heartbeats: Option<(u64, u64)>,
    /// How many times this node has learned of a new heartbeat of `member_id`.
    heard: u32,
}

/// What this node knows about a node, across all incarnations.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct NodeRecord {
    address: Option<Address>,
    session: Option<PeerSession>,
    redial_at: Option<Time>,
    /// The delay between the end of a session and the next attempt to dial the peer.
    pause: Duration,
    round_trip: Option<Duration>,
    /// The time at which the last frame from the node arrived on a direct session.
    heard: Option<Time>,
    current: Option<MemberKey>,
    /// The last time that the peer connected, or that this node learned the peer's address or new
    /// incarnation.
    since: Time,
    /// The last time that the peer refused this node's incarnation, and so forced this node to
    /// start a new one.
    denied: Option<Time>,
    /// Set when a new incarnation of the peer joins while the old incarnation is still up. Holds
    /// the old incarnation and an upper bound on its start time.
    superseded: Option<(Incarnation, Time)>,
    /// Limits the rate of events that report a problem with the peer's messages, settings or clock.
    complaints: TokenBucket,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct PeerSession {
    since: Time,
    /// The time at which the last frame arrived on the session.
    heard: Time,
    /// Whether the peer has answered a [`Message::Hello`] and uses the same settings.
    verified: bool,
    /// Whether this node has told the user that the peer's wall clock differs from the local one.
    clock_reported: bool,
    /// Whether this node refused the peer because of different settings. A refused peer is dialled
    /// again after the failure timeout.
    rejected: bool,
    /// Whether this node has asked the transport to end the session.
    ending: bool,
    /// Whether the peer has answered [`Message::Join`].
    has_answered: bool,
    /// Whether this node has reported [`Event::Refused`] for the session.
    refusal_reported: bool,
    /// The time at which this node last told the peer why the peer's messages are refused.
    denied: Option<Time>,
    next_greeting: Time,
}

/// What this node knows about one incarnation of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IncarnationRecord {
    member_id: MemberId,
    /// The highest heartbeat counter that this node has received for the incarnation, directly or
    /// through other members.
    counter: u64,
    /// The highest heartbeat counter that this node has received directly from the incarnation.
    direct_counter: u64,
    /// The time at which the heartbeat counter last rose. A member that relays a counter also
    /// reports how old the counter is. This node subtracts that age from the arrival time.
    heard: Time,
    /// The start time of the session that delivered the incarnation's last frame to this node.
    /// `None` if no frame has arrived directly.
    session_since: Option<Time>,
    /// The time at which this node last marked the incarnation as `Down` or `Returning`. A new
    /// record starts with the current time, or with the time of the last heartbeat if the
    /// incarnation is already down. While the incarnation is `Returning`, each part of its journal
    /// that arrives renews the time.
    since: Time,
    /// The time from which failure detection measures the incarnation's silence. This is the time
    /// at which `counter` or `direct_counter` last increased. If this node is paused afterwards,
    /// the time moves forward by the length of the pause.
    silent_since: Time,
    /// The version up to which this node has copied the incarnation's journal without gaps.
    closed: Version,
    state: Liveness,
    /// The role that the incarnation has published in its journal. This is the default role until
    /// `entry` arrives.
    role: Role,
    /// The incarnation's description of itself, from its journal. An undecodable update is ignored.
    entry: Option<MemberEntry>,
    /// Whether this node has received the incarnation's `MemberEntry`. An undecodable entry also
    /// counts.
    has_published: bool,
    /// The state of the incarnation's direct links to other members, as reported in its last
    /// heartbeat. `None` if the incarnation is not up, or has sent no heartbeat yet.
    link_reports: Option<LinkReports>,
    /// Whether the incarnation counts as up, but refused this node's last connection attempt.
    is_unreachable: bool,
    /// The time at which the incarnation became isolated. An isolated incarnation refuses
    /// connections from this node, and has no session with any other member. An incarnation that is
    /// both isolated and down counts as stopped.
    isolated: Option<Time>,
}

/// The state of an incarnation, as seen by this node.
///
/// A `Returning` incarnation was marked as down, but now sends heartbeats again. This node ignores
/// that incarnation's entries until the local copy of its journal reaches the version `head`.
/// `head` is `None` until a heartbeat reports the latest version of the journal.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
enum Liveness {
    Alive,
    Suspect,
    Down,
    Returning { head: Option<Version> },
    Retired,
}

impl Liveness {
    /// Returns whether the incarnation is up. Name and group lookups ignore the journal of an
    /// incarnation that is not up.
    fn is_up(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

impl Membership {
    /// Creates the state machine of a node, dials its seeds and starts to join. A node without
    /// seeds can start a cluster at once, unless `config.tuning.awaits_seeds` is set.
    pub(crate) fn new(config: &Config, rule: &str, mut random: Random, now: Time) -> Self {
        let settings = MembershipSettings {
            id: config.id.clone(),
            address: config.address.clone(),
            role: config.role,
            may_create_cluster: config.may_create_cluster && config.role.counts(),
            awaits_seeds: config.tuning.awaits_seeds,
            rule: rule.into(),
            shared_settings: config.shared_settings(),
            heartbeat_interval: config.heartbeat_interval,
            failure_timeout: config.failure_timeout,
            forget_after: config.forget_after,
            conflict_grace: config.tuning.conflict_grace,
            clock_tolerance: config.clock_tolerance,
        };
        // Delay the first heartbeat randomly, so that nodes that start together do not all send at
        // the same time.
        let interval = u64::try_from(config.heartbeat_interval.as_micros()).unwrap_or(u64::MAX);
        let first = Duration::from_micros(random.below(interval).saturating_add(1));
        let mut membership = Self {
            settings,
            random,
            now,
            wall: None,
            phase: JoinPhase::Joining(Joining { since: now, ..Joining::default() }),
            own: None,
            heartbeat: 0,
            last_heartbeat: now,
            next_heartbeat: now + first,
            seeds: Map::new(),
            next_redial: None,
            nodes: Map::new(),
            incarnations: Map::new(),
            rival: None,
            rival_pause: Duration::ZERO,
            forgotten: Map::new(),
            next_check: now + config.failure_timeout,
            grace_until: now,
            takeover_after: now,
            place_after: now,
            is_alone: false,
            lateness: 0,
            policy: Policy::default(),
            outputs: VecDeque::new(),
        };
        membership.handle_seeds(&config.seeds);
        membership
    }

    /// Returns the latest time at which to call [`handle_tick`](Self::handle_tick).
    ///
    /// The returned time can be earlier than necessary, because a received heartbeat does not
    /// reschedule the next check for silent members.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let join_deadline = match &self.phase {
            JoinPhase::Stopped => return None,
            JoinPhase::Joining(joining) => self.join_deadline(joining),
            JoinPhase::Joined => None,
        };
        let rival = self.rival.as_ref().map(|rival| rival.until);
        let takeover = (self.now < self.takeover_after).then_some(self.takeover_after);
        let others = [join_deadline, rival, takeover, self.next_redial].into_iter().flatten();
        others.chain([self.next_heartbeat, self.next_check]).min()
    }

    /// Handles all timers that have expired.
    pub(crate) fn handle_tick(&mut self) {
        let now = self.now;
        if matches!(self.phase, JoinPhase::Stopped) {
            return;
        }
        // A rival has this node's id and a higher incarnation, and may still be running. At
        // `rival.until`, this node assumes that the rival has stopped, and takes an even higher
        // incarnation.
        if let Some(Rival { member_id, .. }) = self.rival.take_if(|rival| rival.until <= now) {
            let pause = self.rival_pause.saturating_mul(2).max(self.settings.failure_timeout);
            self.rival_pause = pause.min(self.settings.forget_after);
            self.take_new_incarnation(member_id.incarnation().counter);
        }
        // `self.lateness` measures how late this node sends its heartbeats. Update it first,
        // because it scales the timeouts of failure detection.
        if self.next_heartbeat <= now {
            self.update_lateness();
        }
        if self.next_check <= now {
            self.detect_failures();
        }
        if self.next_heartbeat <= now {
            self.check_sessions();
            self.forget();
            self.send_heartbeat();
        }
        if self.next_redial.is_some_and(|at| at <= now) {
            self.redial();
        }
        self.try_to_join();

        assert!(self.poll_timeout().is_none_or(|at| now < at), "all expired timers were handled");
        self.check();
    }

    fn session_mut(&mut self, peer: &NodeId) -> Option<&mut PeerSession> {
        self.nodes.get_mut(peer)?.session.as_mut()
    }

    fn send(&mut self, to: &NodeId, message: Message) {
        self.outputs.push_back(MembershipOutput::Send { to: to.clone(), message });
    }

    fn emit(&mut self, output: Output) {
        self.outputs.push_back(MembershipOutput::Emit(output));
    }

    fn report(&mut self, mut event: Event) {
        if let Event::Refused { peer, .. } | Event::Incompatible { peer, .. } = &event
            && !self.may_complain(peer)
        {
            return;
        }
        if let Event::Incompatible { reason, .. } = &mut event {
            *reason = reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
        }
        self.emit(Output::Event(event));
    }

    /// Returns whether this node may report another event about a fault of `peer`. These events are
    /// rate-limited, so that a faulty peer cannot flood the log.
    pub(crate) fn may_complain(&mut self, peer: &NodeId) -> bool {
        let (now, known) = (self.now, self.nodes.get_mut(peer));
        known.is_none_or(|known| known.complaints.take(now, COMPLAINTS_MAX, COMPLAINTS_EVERY))
    }

    /// Stores a reading of the wall clock. The node sends no [`Message::Hello`] before the first
    /// reading.
    pub(crate) fn handle_wall(&mut self, wall: WallTime) {
        self.wall = Some((self.now, wall));
    }

    /// Advances the time to `now`. If this node was paused, failure detection does not count the
    /// pause as silence of the other members.
    pub(crate) fn advance(&mut self, now: Time) {
        assert!(self.now <= now, "time went backwards: {} is before {}", now, self.now);
        let asked = self.poll_timeout().map_or(now, |at| at.max(self.now));
        let gap = now.since(asked);
        self.now = now;
        if gap > self.settings.heartbeat_interval {
            self.resume(gap);
        }
    }

    fn check(&self) {
        let is_alive = |own: MemberKey| self.incarnations[&own].state == Liveness::Alive;
        assert!(self.own.is_none_or(is_alive), "this node is alive");
        #[cfg(debug_assertions)]
        for (key, record) in &self.incarnations {
            let known = &self.nodes[record.member_id.node()];
            assert!(known.current == Some(*key), "only the latest incarnation is known");
            assert!(record.heard <= record.silent_since, "a silence follows a heartbeat");
            assert!(record.has_published || record.entry.is_none(), "the entry was published");
            assert!(record.state.is_up() || !record.is_unreachable, "an unreachable one is up");
        }
    }
}

#[cfg(test)]
mod tests;
