//! Dials peers, and exchanges greetings ([`Message::Hello`]) with them. A session is *open* once
//! the peer has answered this node's greeting.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::{Event, ExitReason, Output};
use crate::membership::{
    GREETING_INTERVAL, IncarnationRecord, JoinPhase, Liveness, Membership, MembershipOutput,
    NodeRecord, PeerSession,
};
use crate::placement::Ring;
use crate::spec::VoterSet;
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Incarnation, NodeId, Set, Time, WallTime};
use crate::wire::ProtocolRange;
use crate::wire::message::{Hello, Link, Message};

/// Minimum time between two heartbeats. A node sends its next heartbeat early when a session opens
/// or a connection is refused. This minimum limits the rate of those early heartbeats.
const HEARTBEAT_GAP_MIN: Duration = Duration::from_millis(10);
/// Minimum delay before a peer is dialled again after its session ended.
const REDIAL_MIN: Duration = Duration::from_millis(10);

impl Membership {
    /// Handles a new session with `peer`, and sends it a `Hello` message.
    pub(crate) fn handle_connected(&mut self, peer: &NodeId) {
        let now = self.now;
        assert!(*peer != self.settings.id, "the transport connected the node with itself");
        if !self.nodes.contains_key(peer) && !self.free_node_slot(Duration::ZERO, true) {
            let reason = format!("the cluster already has {MEMBERS_MAX} members, the maximum");
            self.report(Event::Refused { peer: peer.clone(), reason });
            self.emit(Output::Disconnect { peer: peer.clone() });
            return;
        }
        let known = self.nodes.get_or_default(peer.clone());
        known.since = now;
        known.session = Some(PeerSession { since: now, heard: now, ..PeerSession::default() });
        known.redial_at = None;
        if let Some(record) = known.current.and_then(|key| self.incarnations.get_mut(&key))
            && record.is_unreachable
        {
            (record.is_unreachable, record.isolated) = (false, None);
        }
        if let JoinPhase::Joining(joining) = &mut self.phase
            && !joining.had_session
        {
            (joining.had_session, joining.since) = (true, now);
        }
        self.greet(peer);
        self.check();
    }

    /// Handles the end of the session with `peer`, and schedules a redial.
    pub(crate) fn handle_disconnected(&mut self, peer: &NodeId) {
        let now = self.now;
        let Some(known) = self.nodes.get_mut(peer) else { return };
        let Some(session) = known.session.take() else { return };

        // The redial delay doubles after each session that was shorter than a heartbeat interval.
        let interval = self.settings.heartbeat_interval;
        let is_short = now.since(session.since) < interval;
        let longer = if is_short { known.pause.saturating_mul(2) } else { Duration::ZERO };
        known.pause = longer.min(interval).max(REDIAL_MIN);
        let pause = if session.rejected { self.settings.failure_timeout } else { known.pause };
        let at = now + pause;
        known.redial_at = Some(at);
        self.next_redial = Some(self.next_redial.map_or(at, |next| next.min(at)));
        self.check();
    }

    /// Handles a refused connection to `address`. If a live member has this address, the next
    /// heartbeat is sent early to report the refusal.
    pub(crate) fn handle_refused(&mut self, address: &Address) {
        if let Some(is_refused) = self.seeds.get_mut(address) {
            *is_refused = true;
        }
        let here = self.nodes.values().filter(|known| known.address.as_ref() == Some(address));
        let here = here.filter(|known| known.session.is_none()).filter_map(|known| known.current);
        let mut is_new = false;
        for key in here {
            let record =
                self.incarnations.get_mut(&key).expect("every current incarnation is known");
            is_new |= record.state.is_up() && !record.is_unreachable;
            record.is_unreachable = record.state.is_up();
        }
        if is_new {
            self.hasten_heartbeat();
        }
        self.update_isolated();
        self.try_to_join();
        self.check();
    }

    /// Handles a failed handshake with the peer at `address`.
    pub(crate) fn handle_rejected(&mut self, address: &Address, reason: &str) {
        if let Some(is_refused) = self.seeds.get_mut(address) {
            *is_refused = true;
            let reason = format!("{address}: {reason}");
            self.handle_join_refusal(None, ExitReason::Refused { reason });
        }
        self.check();
    }

    /// Handles a `Hello` message from `peer`. An answer to this node's own `Hello` opens the
    /// session. This node replies to a `Hello` that is not an answer.
    pub(crate) fn handle_hello(&mut self, peer: &NodeId, hello: &Hello) {
        let (now, own) = (self.now, self.incarnation());
        let Some(session) = self.session_mut(peer) else { return };
        let since = session.since;
        if session.ending {
            return;
        }
        if let Err(error) = ProtocolRange::OURS.agree(peer, hello.protocols) {
            return self.reject(peer, format!("{error}"));
        }
        if hello.rule != self.settings.rule {
            let (theirs, ours) = (&hello.rule, &self.settings.rule);
            let reason = format!("node {peer} uses conflict rule {theirs}, and this node {ours}");
            return self.reject(peer, reason);
        }
        if hello.ring != Ring::VERSION {
            let (theirs, ours) = (hello.ring, Ring::VERSION);
            let reason = format!("node {peer} uses ring version {theirs}, and this node {ours}");
            return self.reject(peer, reason);
        }
        let shared_settings = &self.settings.shared_settings;
        if !shared_settings.agree(&hello.shared_settings) {
            let theirs = &hello.shared_settings;
            let reason = format!(
                "node {peer} has other voters or modes than this node: {theirs:?} instead of \
                 {shared_settings:?}"
            );
            return self.reject(peer, reason);
        }
        if let Some((older, later)) = hello.superseded
            && older == own
            && older < later
        {
            return self.stop_superseded(later);
        }
        match hello.echo {
            None => self.send_hello(peer, Some(hello.sent)),
            Some(echo) if since <= echo && echo <= now => {
                let known = self.nodes.get_mut(peer).expect("the session was just found");
                known.round_trip = Some(now.since(echo));
                self.compare_clocks(peer, echo, hello.wall);
                self.open(peer);
            }
            // The peer has answered a `Hello` from an earlier session.
            Some(_) => (),
        }
    }

    /// Sets the voter set that this node sends in its `Hello` messages.
    pub(crate) fn handle_voter_set(&mut self, voter_set: &VoterSet) {
        self.settings.shared_settings.voter_set = Some(voter_set.clone());
    }

    /// Returns the state of the session with the node of `record`.
    pub(super) fn link(&self, record: &IncarnationRecord) -> Link {
        if self.is_own(record) || self.is_open(record.member_id.node()) {
            Link::Open
        } else if record.is_unreachable {
            Link::Refused
        } else {
            Link::Closed
        }
    }

    /// Returns the peers with an open session, ordered by id.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.iter().filter(|(_, known)| known.is_open()).map(|(node, _)| node)
    }

    pub(crate) fn is_open(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(NodeRecord::is_open)
    }

    /// Resends unanswered `Hello` and `Join` messages. Ends each session in which the peer has been
    /// silent for too long.
    pub(super) fn check_sessions(&mut self) {
        let (now, patience) = (self.now, self.extended(self.settings.failure_timeout));
        let is_joining = matches!(self.phase, JoinPhase::Joining(_));
        for peer in self.nodes.keys().cloned().collect::<Vec<NodeId>>() {
            let session = self.session_mut(&peer).filter(|session| !session.ending);
            let Some(session) = session else { continue };
            if now.since(session.heard) >= patience {
                session.ending = true;
                self.emit(Output::Disconnect { peer });
                continue;
            }
            let is_unanswered = session.verified && !session.has_answered;
            if !session.verified || session.next_greeting <= now {
                self.greet(&peer);
            }
            if is_joining && is_unanswered {
                self.send(&peer, Message::Join);
            }
        }
    }

    /// Stores the address of `node`, and dials that address if there is no session with `node`.
    pub(super) fn learn_address(&mut self, node: &NodeId, address: &Address) {
        if *node == self.settings.id || *address == self.settings.address {
            return;
        }
        if !self.nodes.contains_key(node) && !self.free_node_slot(Duration::ZERO, false) {
            return;
        }
        let known = self.nodes.get_or_default(node.clone());
        known.since = self.now;
        if known.address.as_ref() == Some(address) {
            return;
        }
        let before = known.address.replace(address.clone());
        known.redial_at = None;
        let dials = known.session.is_none();
        if let Some(before) = before {
            self.hang_up(before);
        }
        if dials {
            self.emit(Output::Dial { address: address.clone() });
        }
    }

    /// Stops dialling `address`. Does nothing if the address belongs to a seed or to a known node.
    pub(super) fn hang_up(&mut self, address: Address) {
        let listens = |known: &NodeRecord| known.address.as_ref() == Some(&address);
        if !self.seeds.contains_key(&address) && !self.nodes.values().any(listens) {
            self.emit(Output::HangUp { address });
        }
    }

    /// Replaces the seeds with `addresses`. Dials each seed that is not the address of a connected
    /// peer, and stops dialling removed seeds.
    ///
    /// For each seed that stays, this node remembers whether the seed has refused a connection or a
    /// handshake. Takes O(n log m) time for n addresses and m members.
    pub(crate) fn handle_seeds(&mut self, addresses: &[Address]) {
        if matches!(self.phase, JoinPhase::Stopped) {
            return;
        }
        let others = addresses.iter().filter(|&address| *address != self.settings.address);
        let seeds = others.take(MEMBERS_MAX).map(|address| {
            let is_refused = self.seeds.get(address).copied().unwrap_or_default();
            (address.clone(), is_refused)
        });
        let seeds = seeds.collect();
        for address in mem::replace(&mut self.seeds, seeds).into_keys() {
            // Stop dialling `address`, unless it is still a seed or belongs to a known node.
            self.hang_up(address);
        }
        self.dial_seeds();
        self.try_to_join();
        self.check();
    }

    /// Dials each seed that is not the address of a connected peer.
    fn dial_seeds(&mut self) {
        let nodes = self.nodes.values().filter(|known| known.session.is_some());
        let reached: Set<&Address> = nodes.filter_map(|node| node.address.as_ref()).collect();
        let missed = self.seeds.keys().filter(|seed| !reached.contains(seed));
        let dials = missed.map(|seed| Output::Dial { address: seed.clone() });
        self.outputs.extend(dials.map(MembershipOutput::Emit));
    }

    /// Sends the next heartbeat early, so that peers soon learn of a new session or a refused
    /// connection.
    fn hasten_heartbeat(&mut self) {
        let earliest = self.now.max(self.last_heartbeat + HEARTBEAT_GAP_MIN);
        self.next_heartbeat = self.next_heartbeat.min(earliest);
    }

    /// Dials each disconnected peer once its redial delay has passed. If this node has no session
    /// at all, it also dials the seeds.
    pub(super) fn redial(&mut self) {
        let now = self.now;
        if self.nodes.values().all(|known| known.session.is_none()) {
            self.dial_seeds();
        }
        for known in self.nodes.values_mut() {
            let is_due = known.redial_at.take_if(|at| *at <= now).is_some();
            let current = known.current.map(|key| &self.incarnations[&key]);
            let has_stopped = current.is_some_and(|record| record.state == Liveness::Retired);
            if let Some(address) = known.address.as_ref().filter(|_| is_due && !has_stopped) {
                let dial = Output::Dial { address: address.clone() };
                self.outputs.push_back(MembershipOutput::Emit(dial));
            }
        }
        self.next_redial = self.nodes.values().filter_map(|known| known.redial_at).min();
    }

    fn greet(&mut self, peer: &NodeId) {
        let next = self.now + self.settings.heartbeat_interval.saturating_mul(GREETING_INTERVAL);
        if let Some(session) = self.session_mut(peer) {
            session.next_greeting = next;
            self.send_hello(peer, None);
        }
    }

    fn send_hello(&mut self, to: &NodeId, echo: Option<Time>) {
        // A `Hello` contains the wall time, so the node sends none until it has a reading of the
        // wall clock.
        let Some(wall) = self.wall_at(self.now) else { return };
        let (sent, rule) = (self.now, self.settings.rule.clone());
        let shared_settings = self.settings.shared_settings.clone();
        let (ring, superseded) = (Ring::VERSION, self.succession(to));
        let protocols = ProtocolRange::OURS;
        let hello = Hello { sent, wall, rule, echo, ring, shared_settings, superseded, protocols };
        self.send(to, Message::Hello(hello));
    }

    /// Returns the pair `(earlier, latest)` if the latest incarnation of `node` replaced an earlier
    /// one that was still up. A `Hello` message with this pair makes the earlier incarnation stop.
    ///
    /// This node needs proof that `latest` ran after `earlier` started, or the result is `None`.
    /// The proof is a frame from `latest`, over a session that began after `earlier` started.
    /// Reports of other members and delayed frames are no proof, because they can describe an
    /// incarnation that stopped long ago.
    fn succession(&self, node: &NodeId) -> Option<(Incarnation, Incarnation)> {
        let known = self.nodes.get(node)?;
        let later = &self.incarnations[&known.current?];
        let (earlier, since) = known.superseded?;
        (since <= later.session_since?).then(|| (earlier, later.member_id.incarnation()))
    }

    /// Converts the monotonic `time` to wall-clock time, based on the last reading of the wall
    /// clock.
    fn wall_at(&self, time: Time) -> Option<WallTime> {
        let (read, wall) = self.wall?;
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let ahead = wall.as_millis().saturating_add(ms(time.since(read)));
        Some(WallTime::from_millis(ahead.saturating_sub(ms(read.since(time)))))
    }

    /// Compares this node's wall clock with the peer's. `theirs` is the time that the peer's clock
    /// showed at some moment between `sent` and now.
    ///
    /// Reports a clock difference only if the round-trip time cannot explain it. Does not repeat
    /// the report until the clocks have agreed again.
    fn compare_clocks(&mut self, peer: &NodeId, sent: Time, theirs: WallTime) {
        let (Some(early), Some(late)) = (self.wall_at(sent), self.wall_at(self.now)) else {
            return;
        };
        let most = u64::try_from(self.settings.clock_tolerance.as_millis()).unwrap_or(u64::MAX);
        let ahead = theirs.as_millis().saturating_sub(late.as_millis());
        let behind = early.as_millis().saturating_sub(theirs.as_millis());

        let Some(session) = self.session_mut(peer) else { return };
        let differs = most < ahead || most < behind;
        session.clock_reported &= differs;
        if differs && !session.clock_reported && self.may_complain(peer) {
            self.session_mut(peer).expect("the session was just found").clock_reported = true;
            self.emit(Output::Event(Event::ClockDiffers {
                peer: peer.clone(),
                ours: late,
                theirs,
            }));
        }
    }

    /// Marks the session with `peer` as open, after `peer` has answered this node's `Hello`
    /// message.
    fn open(&mut self, peer: &NodeId) {
        let session = self.session_mut(peer).filter(|session| !session.verified);
        let Some(session) = session else { return };
        session.verified = true;
        self.is_alone = false;
        if self.present(peer).is_some_and(|record| record.state.is_up()) {
            // The last heartbeat of this node reported the link to `peer` as closed, so send a new
            // one soon.
            self.hasten_heartbeat();
        }
        if matches!(self.phase, JoinPhase::Joining(_)) {
            self.send(peer, Message::Join);
        }
        if self.own.is_some() {
            self.send(peer, Message::Heartbeat(self.heartbeat_rows()));
        }
    }

    /// Ends the session with `peer` for `reason`, and redials only after the failure timeout.
    fn reject(&mut self, peer: &NodeId, reason: String) {
        if let Some(session) = self.session_mut(peer) {
            (session.verified, session.rejected, session.ending) = (false, true, true);
        }
        self.report(Event::Incompatible { peer: peer.clone(), reason: reason.clone() });
        self.emit(Output::Disconnect { peer: peer.clone() });
        self.handle_join_refusal(Some(peer), ExitReason::Refused { reason });
    }
}

impl NodeRecord {
    fn is_open(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.verified && !session.ending)
    }
}
