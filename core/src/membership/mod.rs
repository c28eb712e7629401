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
//! A heartbeat has one *row* for each member that it reports on, and a *table* is a heartbeat with
//! all rows. Every peer gets every heartbeat, so always sending the table would make a node's
//! traffic quadratic in the cluster size. In large clusters, the table therefore goes to the peers
//! in round-robin order, and the other heartbeats list only broken links. A node that stops hearing
//! from a member asks its peers for that member's row.
//!
//! Sources: the heartbeats follow van Renesse et al., "A Gossip-Style Failure Detection Service",
//! Middleware '98. Unlike in that paper, nodes send each counter with the time since its last
//! increase. If a node sends its own heartbeats late, it extends its timeouts, as in Dadgar et al.,
//! "Lifeguard: Local Health Awareness for More Accurate Failure Detection", DSN-W 2018.

pub(crate) mod bootstrap;
mod greeter;
mod handshake;
mod heartbeats;
mod joining;
mod members;
mod peers;
mod policy;
mod reunions;
mod rivals;
mod seeds;
mod timeouts;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Config, Event, ExitReason, LinkView, Output};
use crate::membership::greeter::Greeter;
use crate::membership::joining::Joining;
use crate::membership::peers::{NodeRecord, Peers};
use crate::membership::policy::{Policy, exit_reason};
use crate::membership::reunions::Reunions;
use crate::membership::rivals::Rivals;
use crate::membership::timeouts::Timeouts;
use crate::resolution::Side;
use crate::types::{
    Address, Incarnation, MemberId, MemberKey, NodeId, PeerClock, PeerTimeout, Random, Role, Stamp,
    Time,
};
use crate::wire::entry::{EvictionEntry, MemberEntry};
use crate::wire::message::Message;

pub(crate) use crate::membership::members::Members;

/// An action that [`Membership`] requests from its node. The node carries out the actions in order.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub(crate) enum MembershipOutput {
    /// Send `message` to the node `to`, in an envelope with [`Members::incarnation`] and
    /// [`Membership::heartbeat`].
    Send { to: NodeId, message: Message },
    /// This node has joined, or has taken a new incarnation. Stop all processes of the previous
    /// incarnation, start a new journal, and advance the hybrid logical clock to `stamp_floor`.
    /// `stamp_floor` is the highest clock reading of the peers that accepted this node's join
    /// request.
    Joined { member_id: MemberId, stamp_floor: Stamp },
    /// The peers refuse this node's incarnation. Let the processes hand over their states, and then
    /// call [`Membership::take_next_incarnation`].
    Outdated,
    /// An operator has removed this node from the cluster. Leave, and exit with this reason.
    Leave(ExitReason),
    /// This node is not allowed to be a member of the cluster. Stop all processes at once, and exit
    /// with this reason.
    Exit(ExitReason),
    /// `member_id` is up. Include the entries of its journal in lookups.
    Up { member_id: MemberId },
    /// `member_id` is down. Hide the entries of its journal from lookups.
    Down { member_id: MemberId },
    /// `member_id` has left, or was replaced, removed or forgotten. Hide its journal from lookups,
    /// permanently unless it is [readmitted](Self::Readmitted).
    Retired { member_id: MemberId },
    /// This node has forgotten `member_id` while it had no majority, and now admits it again.
    /// Drop what is left of its journal, so that all its entries arrive anew.
    Readmitted { member_id: MemberId },
    /// The result of [`Members::member`] has changed for at least one node. The outputs
    /// `Joined`, `Up`, `Down` and `Retired` also signal such a change.
    Changed,
    /// The node must pass this output on to its caller.
    Emit(Output),
}

impl MembershipOutput {
    fn event(event: Event) -> Self {
        Self::Emit(Output::Event(event))
    }
}

type Outputs = VecDeque<MembershipOutput>;

/// Which messages a node accepts from a peer.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub(crate) enum SenderStatus {
    /// The peer has not answered this node's [`Message::Hello`] yet. Only [`Message::Hello`] is
    /// accepted.
    Unverified,
    /// The sender's incarnation was replaced, evicted or refused. This node still handles the
    /// sender's [`Message::Hello`], and answers its heartbeats. A digest or `Welcome` only serves
    /// to join, or to check whether this node needs a new incarnation. This node ignores all other
    /// messages.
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
/// Maximum characters of the reason in `Event::Incompatible`, which can quote text from the peer.
const REASON_CHARS_MAX: usize = 4_096;

/// The state machine for joining, heartbeats and failure detection.
///
/// For each input, call [`advance`](Self::advance), then the matching `handle_…` method, then
/// [`handle_tick`](Self::handle_tick). Call `handle_tick` again no later than the time that
/// [`poll_timeout`](Self::poll_timeout) returns. Carry out the outputs after each call.
///
/// With n members, handling the envelope of a received message, or a row of a heartbeat, takes
/// O(log n) time.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    settings: MembershipSettings,
    random: Random,
    now: Time,
    phase: JoinPhase,
    peers: Peers,
    greeter: Greeter,
    members: Members,
    timeouts: Timeouts,
    rivals: Rivals,
    reunions: Reunions,
    policy: Policy,
    heartbeat: u64,
    last_heartbeat: Time,
    next_heartbeat: Time,
    /// The earliest time at which this node assigns children to members. If this node replaces a
    /// running node with the same id, it waits so that the old node can stop its children.
    place_after: Time,
    /// Set when this node starts its own cluster because no seed answered. Cleared when the node
    /// has a session with a peer.
    is_alone: bool,
    /// Whether an earlier incarnation of this node is known.
    has_predecessor: bool,
    /// The counter that this node's next incarnation must exceed, while the current one is
    /// outdated.
    outdated_by: Option<u64>,
    /// A lower bound on when this client last heard of a member that is not a client.
    accompanied_at: Option<Time>,
    outputs: Outputs,
}

#[derive(Clone, Debug)]
struct MembershipSettings {
    id: NodeId,
    address: Address,
    role: Role,
    /// Whether the node starts a cluster when no seed answers.
    may_create_cluster: bool,
    /// The seeds of the configuration. Other seeds were discovered, and may be stale.
    configured_seeds: Vec<Address>,
    has_discovery: bool,
    /// Whether the discovery has yet to answer, so that the node does not know all its seeds.
    awaits_seeds: bool,
    /// Whether this node is among its own seeds. If so, the other members probably have it as a
    /// seed too, and dial it after a restart.
    is_seed: bool,
    heartbeat_interval: Duration,
    heartbeat_rows: usize,
    failure_timeout: Duration,
    forget_after: Duration,
    /// See [`Config::brief_absence`].
    forget_client_after: Duration,
    conflict_grace: Duration,
}

impl MembershipSettings {
    /// Returns how long a replaced node may take to stop its processes. A node is replaced when a
    /// newer node with the same id joins.
    fn succession_grace(&self) -> Duration {
        self.conflict_grace.saturating_add(self.heartbeat_interval)
    }
}

/// How well this node knows another. A full node table forgets the least familiar node first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Familiarity {
    NoMember,
    Down,
    /// The member is live, but only other members have reported it.
    Reported,
    /// The member is live, and has sent a frame to this node.
    Met,
}

#[derive(Clone, Debug)]
enum JoinPhase {
    Joining(Joining),
    Joined,
    Stopped,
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
            configured_seeds: config.seeds.clone(),
            has_discovery: config.tuning.awaits_seeds,
            awaits_seeds: config.tuning.awaits_seeds,
            is_seed: false,
            heartbeat_interval: config.heartbeat_interval,
            heartbeat_rows: config.tuning.heartbeat_rows.max(1),
            failure_timeout: config.failure_timeout,
            forget_after: config.forget_after,
            forget_client_after: config.brief_absence(),
            conflict_grace: config.tuning.conflict_grace,
        };
        // Delay the first heartbeat randomly, so that nodes that start together do not all send at
        // the same time.
        let interval = u64::try_from(config.heartbeat_interval.as_micros()).unwrap_or(u64::MAX);
        let first = Duration::from_micros(random.below(interval).saturating_add(1));
        let mut membership = Self {
            settings,
            random,
            now,
            phase: JoinPhase::Joining(Joining::new(now)),
            peers: Peers::default(),
            greeter: Greeter::new(config, rule),
            members: Members::default(),
            timeouts: Timeouts::new(config, now),
            rivals: Rivals::default(),
            reunions: Reunions::default(),
            policy: Policy::default(),
            heartbeat: 0,
            last_heartbeat: now,
            next_heartbeat: now + first,
            place_after: now,
            is_alone: false,
            has_predecessor: false,
            outdated_by: None,
            accompanied_at: None,
            outputs: VecDeque::new(),
        };
        membership.handle_some_seeds(&config.seeds);
        membership
    }

    /// Advances the time to `now`. If this node was paused, failure detection does not count the
    /// pause as silence of the other members.
    ///
    /// Returns whether this node, a client, has started over as a new incarnation. Carry out the
    /// outputs before the input in that case.
    pub(crate) fn advance(&mut self, now: Time) -> bool {
        assert!(self.now <= now, "time went backwards: {} is before {}", now, self.now);
        let asked = self.poll_timeout().map_or(now, |at| at.max(self.now));
        let gap = now.since(asked);
        self.now = now;
        if gap > self.settings.heartbeat_interval {
            let is_long = self.settings.failure_timeout <= gap;
            self.timeouts.resume(now, gap);
            self.members.resume(now, gap, is_long);
            self.peers.resume(now, gap, is_long);
            self.rivals.postpone(self.timeouts.grace_until());
            if let JoinPhase::Joining(joining) = &mut self.phase {
                joining.resume(gap);
            }
        }
        if self.settings.role.counts() || !self.is_joined() {
            return false;
        }
        if self.accompanied_at.is_none() || self.is_outdated_client() {
            self.accompanied_at = self.members.last_heard_of_counting();
        }
        // The members that this client knows may all have been replaced by now. It cannot wait to
        // be told: a member that has joined since would count them towards its quorum.
        let starts_over = self.is_unaccompanied_for(self.settings.forget_client_after / 2);
        if starts_over {
            self.take_new_incarnation(self.members.incarnation().counter);
        }
        starts_over
    }

    /// Returns whether this node is a client that must pass on no journals, because it is halfway
    /// to dropping them. Otherwise two clients that are cut off together would copy them back from
    /// each other.
    pub(crate) fn is_outdated_client(&self) -> bool {
        self.is_unaccompanied_for(self.settings.forget_client_after / 4)
    }

    /// Unlike failure detection, this counts the pauses of this node, as the other members do.
    fn is_unaccompanied_for(&self, period: Duration) -> bool {
        self.accompanied_at.is_some_and(|at| period <= self.now.since(at))
    }

    /// Returns the latest time at which to call [`handle_tick`](Self::handle_tick).
    ///
    /// The returned time can be earlier than necessary, because a received heartbeat does not
    /// reschedule the next check for silent members.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let join_deadline = match &self.phase {
            JoinPhase::Stopped => return None,
            JoinPhase::Joining(joining) => {
                joining.deadline(&self.settings, &self.peers, &self.members)
            }
            JoinPhase::Joined => None,
        };
        let mut earliest = self.next_heartbeat.min(self.timeouts.poll_timeout(self.now));
        for at in [join_deadline, self.rivals.poll_timeout(), self.peers.next_redial()] {
            earliest = at.map_or(earliest, |at| at.min(earliest));
        }
        Some(earliest)
    }

    pub(crate) fn poll_output(&mut self) -> Option<MembershipOutput> {
        self.outputs.pop_front()
    }

    pub(crate) fn handle_tick(&mut self) {
        let now = self.now;
        if matches!(self.phase, JoinPhase::Stopped) {
            return;
        }
        if let Some(rival) = self.rivals.take_stopped(now, &self.settings, &mut self.random) {
            self.handle_outdated(rival.counter);
        }
        // Update this node's lateness score first, because it scales the failure timeouts.
        if self.next_heartbeat <= now {
            let period = self.settings.heartbeat_interval.saturating_mul(2);
            self.timeouts
                .update_lateness(now, self.next_heartbeat, || self.peers.hears_any(now, period));
        }
        if self.timeouts.begin_check(now) {
            self.detect_failures();
        }
        if self.next_heartbeat <= now {
            self.check_sessions();
            self.members.outvote_missed();
            self.forget();
            self.expire_reunions();
            self.send_heartbeat();
        }
        if self.peers.next_redial().is_some_and(|at| at <= now) {
            self.peers.redial(now, |node| self.members.is_retired(node), &mut self.outputs);
        }
        self.try_to_join();

        assert!(self.poll_timeout().is_none_or(|at| now < at), "all expired timers were handled");
        self.members.check();
    }

    /// Sets the nodes that may be members; `None` permits all.
    pub(crate) fn handle_member_list(&mut self, listed: Option<BTreeSet<NodeId>>) {
        self.policy.set_listed(listed);
        self.apply_policy();
    }

    /// Stores the eviction of `node`. `None` revokes the eviction.
    pub(crate) fn handle_evicted(&mut self, node: &NodeId, evicted: Option<EvictionEntry>) {
        self.policy.set_evicted(node, evicted);
        self.apply_policy();
    }

    pub(crate) fn may_complain(&mut self, peer: &NodeId) -> bool {
        self.peers.may_complain(self.now, peer)
    }

    pub(crate) fn table(&self) -> &Members {
        &self.members
    }

    pub(crate) fn heartbeat(&self) -> u64 {
        self.heartbeat
    }

    /// Returns whether this node has joined and has not stopped.
    pub(crate) fn is_joined(&self) -> bool {
        matches!(self.phase, JoinPhase::Joined)
    }

    pub(crate) fn has_predecessor(&self) -> bool {
        self.has_predecessor
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Returns the part of the cluster that this node hears. A node that has created a cluster
    /// because no seed has answered is probably cut off.
    pub(crate) fn side(&self) -> Side {
        if self.is_alone { Side::Minority } else { self.members.side() }
    }

    /// Returns whether a node that this one has replaced has had time to stop its children.
    pub(crate) fn may_place(&self, now: Time) -> bool {
        self.place_after <= now
    }

    /// Returns whether this node may take over the children of down members at `now`.
    ///
    /// This node delays takeovers after its own process was paused, and after a new incarnation
    /// replaces a peer that was still up. It also delays them if more than half of the members go
    /// silent at once.
    pub(crate) fn may_take_over(&self, now: Time) -> bool {
        self.is_joined() && self.timeouts.may_take_over(now)
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.timeouts.is_starved()
    }

    pub(crate) fn peer_clock(&self) -> PeerClock {
        self.timeouts.clock()
    }

    pub(crate) fn set_lag(&mut self, wait: Duration) {
        self.timeouts.set_lag(self.now, wait);
    }

    pub(crate) fn down_after(&self) -> Duration {
        self.timeouts.down_after()
    }

    /// Returns whether the member list, if there is one, contains `node`.
    pub(crate) fn permits(&self, node: &NodeId) -> bool {
        self.policy.permits(node)
    }

    /// Returns whether an eviction or the member list removes the current incarnation of `node`.
    pub(crate) fn is_excluded(&self, node: &NodeId) -> bool {
        let current = self.members.current(node);
        current.is_some_and(|member| self.policy.exclusion(node, member.incarnation()).is_some())
    }

    pub(crate) fn listed(&self) -> Option<&BTreeSet<NodeId>> {
        self.policy.listed()
    }

    /// Returns the peers with an open session, ordered by id.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.iter().filter(|(_, known)| known.is_open()).map(|(node, _)| node)
    }

    pub(crate) fn is_open(&self, node: &NodeId) -> bool {
        self.peers.is_open(node)
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = (&NodeId, &MemberEntry)> {
        self.members.live(self.is_joined())
    }

    pub(crate) fn links(&self) -> Vec<LinkView> {
        self.members.links(self.now, &self.peers, self.timeouts.suspect_after())
    }

    pub(crate) fn remembers(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.members.remembers(node, incarnation, self.now, self.settings.forget_after)
    }

    /// Returns whether this node knows enough about the members to choose nodes for children.
    ///
    /// Without the journal of a member, this node cannot tell which children run on that member.
    /// Placement therefore waits up to the failure timeout for each missing journal, or longer
    /// while this node is lagging. A journal is missing in these cases:
    ///
    /// * The member is up, but its `MemberEntry` has not arrived.
    /// * The member was down, and is now coming back up. The wait restarts with each part of its
    ///   journal.
    /// * Only the address of the member is known.
    pub(crate) fn is_informed(&self, now: Time) -> bool {
        let timeout = self.peer_clock().length(PeerTimeout::Answer(self.settings.failure_timeout));
        self.is_joined()
            && !self.peers.iter().any(|(node, known)| {
                let awaits = self.members.awaits_journal(now, node, timeout, &self.timeouts);
                awaits.unwrap_or_else(|| {
                    known.address().is_some() && now.since(known.since()) < timeout
                })
            })
    }

    /// Iterates over the other nodes that may hold cluster state, whether or not they are up. Omits
    /// nodes that are retired, or are known to be still bootstrapping.
    pub(crate) fn state_holders(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.iter().filter_map(|(node, known)| {
            self.members.may_hold_state(node).unwrap_or(known.address().is_some()).then_some(node)
        })
    }

    /// Returns whether a peer has answered this node's join request, but is still joining itself.
    pub(crate) fn awaits_bootstrap_node(&self) -> bool {
        self.peers
            .iter()
            .any(|(node, known)| known.has_answered() && self.members.current(node).is_none())
    }

    fn detect_failures(&mut self) {
        let cut_off_after = self.timeouts.unreachable_after(self.peers.slowest_round_trip());
        let now = self.now;
        let outputs = &mut self.outputs;
        if self.members.detect_failures(now, cut_off_after, &mut self.timeouts, outputs) {
            if self.members.is_majority_silent(now, &self.settings) {
                self.timeouts.delay_takeovers(now + self.timeouts.down_after());
            }
            self.update_isolated();
            self.apply_policy();
        }
        assert!(now < self.timeouts.poll_timeout(now), "the next check is in the future");
    }

    fn update_isolated(&mut self) {
        if self.members.update_isolated(self.now) {
            let cut_off_after = self.timeouts.unreachable_after(self.peers.slowest_round_trip());
            self.timeouts.check_at(self.now + cut_off_after);
        }
    }

    fn retire(&mut self, key: MemberKey) {
        if self.members.retire(key, &mut self.outputs) {
            self.update_isolated();
        }
    }

    /// Applies the evictions and the member list to all members, including this node.
    fn apply_policy(&mut self) {
        let unwanted = self.members.remembered().filter_map(|member_id| {
            let excluded = self.policy.exclusion(member_id.node(), member_id.incarnation())?;
            Some((excluded, member_id.clone()))
        });
        for (unwanted, member_id) in unwanted.collect::<Vec<_>>() {
            let at_once = self.policy.is_evicted_at_once(member_id.node(), member_id.incarnation());
            if self.members.own() != Some(&member_id) {
                if at_once || !self.members.is_visible(&member_id) {
                    self.retire(member_id.key());
                }
            } else if at_once {
                self.exit_with(exit_reason(&unwanted));
            } else if !self.members.is_leaving(&member_id) && self.is_joined() {
                self.outputs.push_back(MembershipOutput::Leave(exit_reason(&unwanted)));
            }
        }
    }

    fn exit_with(&mut self, reason: ExitReason) {
        if !matches!(self.phase, JoinPhase::Stopped) {
            self.phase = JoinPhase::Stopped;
            self.outputs.push_back(MembershipOutput::Exit(reason));
        }
    }

    /// Forgets members that are not up and have been silent for `forget_after`. Also forgets a node
    /// that never joined, if it has not connected and its address has not been received for
    /// `forget_after`. Forgets such a node at once if its address is unknown. Never forgets a node
    /// that has a session with this node.
    ///
    /// A client is forgotten sooner, because it has no vote and no child, yet keeps the journals
    /// of all stopped members alive. A node in the minority does not do that. It is more likely to
    /// be cut off itself, and would make all clients start over when it returns.
    fn forget(&mut self) {
        let now = self.now;
        let MembershipSettings { forget_after, forget_client_after, failure_timeout, .. } =
            self.settings;
        let is_lost_client = |node: &NodeId| {
            let silence = self.members.silence_of_client(node, now);
            silence.is_some_and(|silence| forget_client_after <= silence)
                && self.members.has_had_majority(now, failure_timeout)
        };
        let is_expired = |(node, known): &(&NodeId, &NodeRecord)| {
            let is_old = match self.members.familiarity(node) {
                Some((_, heard)) => !self.members.is_up(node) && now.since(heard) >= forget_after,
                None => known.address().is_none() || now.since(known.since()) >= forget_after,
            };
            (is_old || is_lost_client(node)) && !known.has_session()
        };
        let expired = self.peers.iter().filter(is_expired).map(|(node, _)| node.clone());
        expired.collect::<Vec<_>>().iter().for_each(|node| self.forget_node(node));
    }

    /// Makes room for the node `new`, and returns whether there is room.
    ///
    /// If the node table is full, forgets one node: preferably a node that is not a member,
    /// otherwise a member that is down. The longest silence breaks ties. Never forgets a node that
    /// has a session with this node.
    ///
    /// `is_connected` tells whether the new node has a session with this node. If it has, this node
    /// may also forget a live member that it knows only from peers' reports. A faulty peer
    /// therefore cannot fill the table with invented members to keep real nodes out. If
    /// `is_connected` is false, forgets a node only if its silence is longer than `silence`, the
    /// silence of the new node.
    fn make_room(&mut self, new: &NodeId, silence: Duration, is_connected: bool) -> bool {
        if self.peers.has_capacity_for(new) {
            return true;
        }
        let heard = self.now.saturating_sub(silence);
        let candidate = |(node, known): (&NodeId, &NodeRecord)| {
            let (order, last) =
                self.members.familiarity(node).unwrap_or((Familiarity::NoMember, known.since()));
            let may_go = if is_connected {
                order < Familiarity::Met
            } else {
                order <= Familiarity::Down && last < heard
            };
            let is_free = !known.has_session() && *node != self.settings.id;
            (may_go && is_free).then(|| (order, last, node.clone()))
        };
        let Some((_, _, node)) = self.peers.iter().filter_map(candidate).min() else {
            return false;
        };
        self.forget_node(&node);
        true
    }

    /// Removes `node` from the membership table. This node must have no session with `node`.
    fn forget_node(&mut self, node: &NodeId) {
        self.peers.remove(node, &mut self.outputs);
        self.members.forget(node, &mut self.outputs);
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
            *reason = printable(reason);
        }
        self.emit(Output::Event(event));
    }
}

/// Strips control characters from `reason` and truncates it, so that a peer's text is safe to log.
fn printable(reason: &str) -> String {
    reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests;
