//! The seeds, and the addresses and sessions of all known nodes, whether or not they are members. A
//! session is *open* once the peer has answered this node's `Hello`.

use core::mem;
use core::time::Duration;

use crate::api::Output;
use crate::membership::seeds::Seeds;
use crate::membership::{MembershipOutput, MembershipSettings, Outputs};
use crate::replication::token_bucket::TokenBucket;
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Backoff, Map, NodeId, Random, Set, Time};

/// The first delay before a peer is dialled again after its session ended.
const REDIAL_MIN: Duration = Duration::from_millis(10);

/// For so long, the first attempt to dial a seed may still be under way.
const FIRST_DIAL_MAX: Duration = Duration::from_millis(500);

/// The maximum size of a burst of events that report the faults of a single peer. After a burst,
/// the node reports one event every [`COMPLAINTS_EVERY`].
const COMPLAINTS_MAX: u32 = 16;
const COMPLAINTS_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct Peers {
    /// Includes this node once it has joined.
    nodes: Map<NodeId, NodeRecord>,
    seeds: Seeds,
    next_redial: Option<Time>,
}

/// What this node knows about a node, across all incarnations.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeRecord {
    address: Option<Address>,
    session: Option<PeerSession>,
    redial_at: Option<Time>,
    /// The attempt number for the redial backoff. A session that lasts at least one heartbeat
    /// interval resets it.
    redials: u32,
    round_trip: Option<Duration>,
    /// The time at which the last frame from the node arrived on a direct session.
    heard: Option<Time>,
    /// The last time that the peer connected, or that this node learned the peer's address or new
    /// incarnation.
    since: Time,
    /// The last time that the peer refused this node's incarnation, and so forced this node to
    /// start a new one, and the pause before it may do so again.
    denied: Option<(Time, Duration)>,
    /// Limits the rate of events that report a problem with the peer's messages, settings or clock.
    complaints: TokenBucket,
}

#[derive(Clone, Debug, Default)]
pub(super) struct PeerSession {
    since: Time,
    /// The time at which the last frame arrived on the session.
    heard: Time,
    /// Whether the peer has answered a [`Message::Hello`] and uses the same settings.
    ///
    /// [`Message::Hello`]: crate::wire::message::Message::Hello
    verified: bool,
    /// Whether this node has told the user that the peer's wall clock differs from the local one.
    clock_reported: bool,
    /// Whether this node refused the peer because of different settings. A refused peer is dialled
    /// again after the failure timeout.
    rejected: bool,
    /// Whether this node has asked the transport to end the session.
    ending: bool,
    /// Whether the peer has answered [`Message::Join`](crate::wire::message::Message::Join).
    has_answered: bool,
    /// Whether this node has reported [`Event::Refused`](crate::Event::Refused) for the session.
    refusal_reported: bool,
    /// The time at which this node last told the peer why the peer's messages are refused.
    denied: Option<Time>,
    next_greeting: Time,
    /// Whether the frames pass through other members.
    is_relayed: bool,
}

/// What a node does when a peer demands that it take a new incarnation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Denial {
    Obey,
    /// The peer has made such a demand a moment ago.
    Wait,
    /// The peer has made so many demands that it must be faulty.
    Excessive,
}

impl Peers {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&NodeId, &NodeRecord)> {
        self.nodes.iter()
    }

    pub(super) fn has_capacity_for(&self, node: &NodeId) -> bool {
        self.nodes.contains_key(node) || self.nodes.len() < MEMBERS_MAX
    }

    /// Records that this node has just heard of `node`, and adds `node` if it is unknown.
    pub(super) fn touch(&mut self, now: Time, node: &NodeId) -> &mut NodeRecord {
        let known = self.nodes.get_or_default(node.clone());
        known.since = now;
        known
    }

    pub(super) fn remove(&mut self, node: &NodeId, outputs: &mut Outputs) {
        self.forget_address(node, outputs);
        self.nodes.remove(node);
    }

    pub(super) fn handle_connected(&mut self, now: Time, peer: &NodeId) {
        let known = self.touch(now, peer);
        known.session = Some(PeerSession { since: now, heard: now, ..PeerSession::default() });
        known.redial_at = None;
    }

    /// Handles the end of the session with `peer`, and schedules a redial.
    pub(super) fn handle_disconnected(
        &mut self,
        now: Time,
        peer: &NodeId,
        settings: &MembershipSettings,
        random: &mut Random,
    ) {
        let Some(known) = self.nodes.get_mut(peer) else { return };
        let Some(session) = known.session.take() else { return };

        // The redial delay doubles after each session that was shorter than a heartbeat interval.
        let interval = settings.heartbeat_interval;
        let is_short = now.since(session.since) < interval;
        known.redials = if is_short { known.redials.saturating_add(1) } else { 1 };
        let backoff = Backoff { min: REDIAL_MIN, max: interval.max(REDIAL_MIN) };
        let pause = if session.rejected {
            settings.failure_timeout
        } else {
            backoff.delay(known.redials, random)
        };
        let at = now + pause;
        known.redial_at = Some(at);
        self.next_redial = Some(self.next_redial.map_or(at, |next| next.min(at)));
    }

    /// Records the arrival of a frame from `peer`, and returns the session, if there is one.
    pub(super) fn hear(&mut self, now: Time, peer: &NodeId) -> Option<&PeerSession> {
        let known = self.nodes.get_mut(peer)?;
        let session = known.session.as_mut()?;
        session.heard = now;
        if !session.is_relayed {
            known.heard = Some(now);
        }
        Some(session)
    }

    pub(super) fn session_mut(&mut self, peer: &NodeId) -> Option<&mut PeerSession> {
        self.nodes.get_mut(peer)?.session.as_mut()
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = &PeerSession> {
        self.nodes.values().filter_map(|known| known.session.as_ref())
    }

    pub(super) fn is_open(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(NodeRecord::is_open)
    }

    /// Returns the time since the last frame arrived directly from the known `node`.
    pub(super) fn silence(&self, now: Time, node: &NodeId) -> Duration {
        let known = &self.nodes[node];
        now.since(known.heard.unwrap_or(known.since))
    }

    /// Returns whether a frame has arrived from any peer within the last `period`.
    pub(super) fn hears_any(&self, now: Time, period: Duration) -> bool {
        self.nodes.values().any(|known| known.heard.is_some_and(|heard| now.since(heard) < period))
    }

    pub(super) fn set_round_trip(&mut self, peer: &NodeId, round_trip: Duration) {
        self.nodes.get_mut(peer).expect("the peer has a session").round_trip = Some(round_trip);
    }

    pub(super) fn slowest_round_trip(&self) -> Duration {
        self.nodes.values().filter_map(|known| known.round_trip).max().unwrap_or(Duration::ZERO)
    }

    /// Returns whether this node may report another event about a fault of `peer`. These events are
    /// rate-limited, so that a faulty peer cannot flood the log.
    pub(super) fn may_complain(&mut self, now: Time, peer: &NodeId) -> bool {
        let known = self.nodes.get_mut(peer);
        known.is_none_or(|known| known.complaints.take(now, COMPLAINTS_MAX, COMPLAINTS_EVERY))
    }

    /// Records whether the wall clock of `peer` differs from this node's. Returns whether to report
    /// that. A report is not repeated until the clocks have agreed again.
    pub(super) fn handle_clock(&mut self, now: Time, peer: &NodeId, differs: bool) -> bool {
        let Some(session) = self.session_mut(peer) else { return false };
        session.clock_reported &= differs;
        let reports = differs && !session.clock_reported && self.may_complain(now, peer);
        self.session_mut(peer).expect("the session was just found").clock_reported |= reports;
        reports
    }

    /// Records that `peer` refuses this node's incarnation, and decides whether to take a new one.
    /// The pause between two of them doubles, up to `pauses.max`, and starts anew after a quiet
    /// period of twice that length.
    pub(super) fn handle_denial(&mut self, now: Time, peer: &NodeId, pauses: Backoff) -> Denial {
        let Some(known) = self.nodes.get_mut(peer) else { return Denial::Wait };
        let recent = known.denied.filter(|(at, _)| now.since(*at) < pauses.max.saturating_mul(2));
        let pause = match recent {
            None => pauses.min,
            Some((at, pause)) if pause <= now.since(at) => pause.saturating_mul(2),
            Some((_, pause)) if pause < pauses.max => return Denial::Wait,
            Some(_) => return Denial::Excessive,
        };
        known.denied = Some((now, pause.min(pauses.max)));
        Denial::Obey
    }

    /// Discounts a pause of this node that lasted for `gap`, so that peers do not appear silent
    /// because of it. After a long pause, the idle timeout of each session restarts.
    pub(super) fn resume(&mut self, now: Time, gap: Duration, is_long: bool) {
        for known in self.nodes.values_mut() {
            known.heard = known.heard.map(|heard| (heard + gap).min(now));
            if let Some(session) = &mut known.session {
                session.heard = if is_long { now } else { (session.heard + gap).min(now) };
            }
        }
    }

    /// Stores the address of `node`, and dials that address if there is no session with `node`.
    pub(super) fn set_address(
        &mut self,
        now: Time,
        node: &NodeId,
        address: &Address,
        outputs: &mut Outputs,
    ) {
        let known = self.touch(now, node);
        if known.address.as_ref() == Some(address) {
            return;
        }
        let before = known.address.replace(address.clone());
        known.redial_at = None;
        let dials = known.session.is_none();
        if let Some(before) = before {
            self.hang_up(before, outputs);
        }
        if !dials {
            return;
        }
        // A seed has been dialled all along, so its backoff can be long. Waiting for it would open
        // a tunnel, and the direct session would then fail the calls that use the tunnel.
        if self.seeds.added(address).is_some_and(|added| added + FIRST_DIAL_MAX <= now) {
            outputs.push_back(MembershipOutput::Emit(Output::HangUp { address: address.clone() }));
        }
        outputs.push_back(MembershipOutput::Emit(Output::Dial { address: address.clone() }));
    }

    pub(super) fn forget_address(&mut self, node: &NodeId, outputs: &mut Outputs) {
        let known = self.nodes.get_mut(node).expect("the node is known");
        if let Some(address) = known.address.take() {
            self.hang_up(address, outputs);
        }
    }

    /// Stops dialling `address`. Does nothing if the address belongs to a seed or to a known node.
    pub(super) fn hang_up(&mut self, address: Address, outputs: &mut Outputs) {
        let listens = |known: &NodeRecord| known.address.as_ref() == Some(&address);
        if !self.seeds.contains(&address) && !self.nodes.values().any(listens) {
            outputs.push_back(MembershipOutput::Emit(Output::HangUp { address }));
        }
    }

    pub(super) fn seeds(&self) -> &Seeds {
        &self.seeds
    }

    pub(super) fn seeds_mut(&mut self) -> &mut Seeds {
        &mut self.seeds
    }

    /// Returns whether this node knows where to dial `node`.
    pub(super) fn has_address(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|known| known.address.is_some())
    }

    /// Replaces the seeds with `addresses`. Dials each seed that is not the address of a connected
    /// peer, and stops dialling removed seeds.
    pub(super) fn set_seeds<'a>(
        &mut self,
        now: Time,
        addresses: impl Iterator<Item = &'a Address>,
        outputs: &mut Outputs,
    ) {
        for address in self.seeds.replace(now, addresses) {
            self.hang_up(address, outputs);
        }
        self.dial_seeds(outputs);
    }

    /// Dials each seed that is not the address of a connected peer.
    fn dial_seeds(&self, outputs: &mut Outputs) {
        let nodes = self.nodes.values().filter(|known| known.session.is_some());
        let reached: Set<&Address> = nodes.filter_map(|node| node.address.as_ref()).collect();
        let missed = self.seeds.iter().filter(|seed| !reached.contains(seed));
        let dials = missed.map(|seed| Output::Dial { address: seed.clone() });
        outputs.extend(dials.map(MembershipOutput::Emit));
    }

    pub(super) fn next_redial(&self) -> Option<Time> {
        self.next_redial
    }

    /// Dials each disconnected peer once its redial delay has passed, and each seed without a
    /// session.
    ///
    /// A seed is dialled even if its node has left, because the next node at that address may have
    /// no other seed. The transport repeats a dial with a backoff until it leads to a session.
    pub(super) fn redial(
        &mut self,
        now: Time,
        is_retired: impl Fn(&NodeId) -> bool,
        outputs: &mut Outputs,
    ) {
        self.dial_seeds(outputs);
        for (node, known) in self.nodes.iter_mut() {
            let is_due = known.redial_at.take_if(|at| *at <= now).is_some();
            if let Some(address) = known.address.as_ref().filter(|_| is_due && !is_retired(node)) {
                let dial = Output::Dial { address: address.clone() };
                outputs.push_back(MembershipOutput::Emit(dial));
            }
        }
        self.next_redial = self.nodes.values().filter_map(|known| known.redial_at).min();
    }
}

impl NodeRecord {
    pub(super) fn address(&self) -> Option<&Address> {
        self.address.as_ref()
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    pub(super) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(super) fn is_open(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.verified && !session.ending)
    }

    /// Returns whether the peer has answered the join request, and its session is not closing.
    pub(super) fn has_answered(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.has_answered && !session.ending)
    }
}

impl PeerSession {
    pub(super) fn since(&self) -> Time {
        self.since
    }

    pub(super) fn is_verified(&self) -> bool {
        self.verified
    }

    pub(super) fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    pub(super) fn set_relayed(&mut self) {
        self.is_relayed = true;
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending
    }

    pub(super) fn has_answered(&self) -> bool {
        self.has_answered
    }

    pub(super) fn record_answer(&mut self) {
        self.has_answered = true;
    }

    /// Opens the session. Returns `false` if it was open already.
    pub(super) fn verify(&mut self) -> bool {
        !mem::replace(&mut self.verified, true)
    }

    pub(super) fn reject(&mut self) {
        self.verified = false;
        self.rejected = true;
        self.ending = true;
    }

    /// Ends the session if the peer has been silent for `timeout`, and returns whether it has.
    pub(super) fn end_if_silent(&mut self, now: Time, timeout: Duration) -> bool {
        self.ending |= timeout <= now.since(self.heard);
        self.ending
    }

    pub(super) fn needs_greeting(&self, now: Time) -> bool {
        !self.verified || self.next_greeting <= now
    }

    pub(super) fn set_next_greeting(&mut self, at: Time) {
        self.next_greeting = at;
    }

    /// Returns whether to tell the peer of a refusal. That happens at most once per `interval`.
    pub(super) fn may_send_refusal(&mut self, now: Time, interval: Duration) -> bool {
        is_first_within(&mut self.denied, now, interval)
    }

    /// Returns whether to tell the user of a refusal. That happens once per session.
    pub(super) fn may_report_refusal(&mut self) -> bool {
        !mem::replace(&mut self.refusal_reported, true)
    }
}

/// Sets `last` to `now` and returns `true`, unless `last` is less than `period` ago.
fn is_first_within(last: &mut Option<Time>, now: Time, period: Duration) -> bool {
    let is_first = last.is_none_or(|last| period <= now.since(last));
    if is_first {
        *last = Some(now);
    }
    is_first
}
