//! The membership handshake. After connecting, two nodes exchange greetings ([`Message::Hello`]),
//! and a node that is not yet a member then asks to join.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Event, ExitReason, Output};
use crate::membership::peers::{Denial, PeerSession};
use crate::membership::policy::exit_reason;
use crate::membership::seeds::SeedAnswer;
use crate::membership::{
    JUMP_MAX, JoinPhase, Membership, MembershipOutput, MembershipSettings, printable,
};
use crate::spec::VoterSet;
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Backoff, Incarnation, MemberId, NodeId, Stamp, Time, WallTime};
use crate::wire::message::{Excluded, Hello, Message, Welcome};

/// Minimum time between two heartbeats. A node sends its next heartbeat early when a session opens
/// or a connection is refused. This minimum limits the rate of those early heartbeats.
const HEARTBEAT_GAP_MIN: Duration = Duration::from_millis(10);
/// Scales the minimum time between heartbeats with the number of peers, because each heartbeat goes
/// to all of them. With 100 peers, for example, heartbeats are at least 50 ms apart.
const HEARTBEAT_GAP_PER_PEER: Duration = Duration::from_micros(500);

/// The time between two greetings ([`Message::Hello`]) on an open session, in heartbeat intervals.
/// Greetings measure the round-trip time.
const GREETING_INTERVAL: u32 = 20;

/// Peers refuse a first counter above [`JUMP_MAX`], and a wall clock can show any time.
const GUESSED_COUNTER_MAX: u64 = JUMP_MAX / 4 * 3;

impl Membership {
    pub(crate) fn handle_connected(&mut self, peer: &NodeId) {
        let now = self.now;
        if *peer == self.settings.id {
            let reason = "it is this node, or has the same name".into();
            self.report(Event::Refused { peer: peer.clone(), reason });
            return self.emit(Output::Disconnect { peer: peer.clone() });
        }
        if !self.make_room(peer, Duration::ZERO, true) {
            let reason = format!("the cluster already has {MEMBERS_MAX} members, the maximum");
            self.report(Event::Refused { peer: peer.clone(), reason });
            self.emit(Output::Disconnect { peer: peer.clone() });
            return;
        }
        self.peers.handle_connected(now, peer);
        self.members.handle_connected(peer);
        if let JoinPhase::Joining(joining) = &mut self.phase {
            joining.handle_connected(now);
        }
        if !self.policy.permits(peer) {
            // Send the refusal before the `Hello`, so that a peer that is already running can end
            // the session before the two nodes merge their state.
            self.send(peer, Message::Excluded(Excluded::NotListed));
        }
        self.greet(peer);
        self.members.check();
    }

    pub(crate) fn handle_disconnected(&mut self, peer: &NodeId) {
        // If a relayed peer has died, this node may never see a refused connection, because the
        // direct link is broken. Report the closed session early, because the other members need
        // that report to detect the failure quickly.
        if self.peers.session_mut(peer).is_some_and(|session| session.is_relayed()) {
            self.hasten_heartbeat();
        }
        self.peers.handle_disconnected(self.now, peer, &self.settings, &mut self.random);
    }

    pub(crate) fn handle_relayed(&mut self, peer: &NodeId) {
        if let Some(session) = self.peers.session_mut(peer) {
            session.set_relayed();
        }
    }

    pub(crate) fn handle_refused(&mut self, address: &Address) {
        self.report_vacant(address);
        self.peers.seeds_mut().handle_answer(address, SeedAnswer::Refused(self.now));
        self.try_to_join();
        self.members.check();
    }

    /// If a live member has the `address` at which no other node listens, sends the next heartbeat
    /// early to report that.
    fn report_vacant(&mut self, address: &Address) {
        let mut is_new = false;
        for (node, known) in self.peers.iter() {
            is_new |= known.address() == Some(address)
                && !known.has_session()
                && self.members.handle_refused(node);
        }
        if is_new {
            self.hasten_heartbeat();
        }
        self.update_isolated();
    }

    /// Handles a connection to `address` that has led to this node.
    pub(crate) fn handle_own_address(&mut self, address: &Address) {
        // An earlier member at this address has stopped.
        self.report_vacant(address);
        self.peers.seeds_mut().handle_answer(address, SeedAnswer::Own);
        self.try_to_join();
        self.members.check();
    }

    /// Handles a failed handshake with the peer at `address`.
    pub(crate) fn handle_rejected(&mut self, address: &Address, reason: &str) {
        if self.peers.seeds_mut().handle_answer(address, SeedAnswer::Rejected) {
            let reason = ExitReason::Refused { reason: format!("{address}: {reason}") };
            if self.settings.configured_seeds.contains(address) {
                self.handle_join_refusal(None, reason);
            } else if let JoinPhase::Joining(joining) = &mut self.phase {
                joining.handle_rejection(reason);
                self.try_to_join();
            }
        }
        self.members.check();
    }

    /// Replaces the seeds with all that there are.
    pub(crate) fn handle_seeds(&mut self, addresses: &[Address]) {
        self.settings.awaits_seeds = false;
        self.handle_some_seeds(addresses);
    }

    /// Replaces the seeds, while a discovery may still have to answer.
    pub(crate) fn handle_some_seeds(&mut self, addresses: &[Address]) {
        if !matches!(self.phase, JoinPhase::Stopped) {
            self.settings.is_seed = addresses.contains(&self.settings.address);
            let others = addresses.iter().filter(|&address| *address != self.settings.address);
            self.peers.set_seeds(self.now, others, &mut self.outputs);
            self.try_to_join();
            self.members.check();
        }
    }

    /// Sets the address that this node advertises to joining nodes.
    pub(crate) fn handle_address(&mut self, address: Address) {
        self.settings.address = address;
    }

    /// Stores a reading of the wall clock. The node sends no [`Message::Hello`] before the first
    /// reading.
    pub(crate) fn handle_wall(&mut self, wall: WallTime) {
        self.greeter.set_wall(self.now, wall);
    }

    /// Sets the voter set that this node sends in its `Hello` messages.
    pub(crate) fn handle_voter_set(&mut self, voter_set: &VoterSet) {
        self.greeter.set_voter_set(voter_set.clone());
    }

    /// Handles a `Hello` message from `peer`. An answer to this node's own `Hello` opens the
    /// session. This node replies to a `Hello` that is not an answer.
    pub(crate) fn handle_hello(&mut self, peer: &NodeId, hello: &Hello) {
        let now = self.now;
        let own = self.members.incarnation();
        let Some(session) = self.peers.session_mut(peer) else { return };
        let since = session.since();
        if session.is_ending() {
            return;
        }
        if let Err(reason) = self.greeter.check(peer, hello) {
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
                self.peers.set_round_trip(peer, now.since(echo));
                self.compare_clocks(peer, echo, hello.wall);
                self.open(peer);
            }
            // The peer has answered a `Hello` from an earlier session.
            Some(_) => (),
        }
    }

    /// Checks that the sender of `hello` is compatible with this node. The error is safe to log.
    pub(crate) fn check_hello(&self, peer: &NodeId, hello: &Hello) -> Result<(), String> {
        self.greeter.check(peer, hello).map_err(|reason| printable(&reason))
    }

    /// Stops dialling `address`, unless it belongs to a seed or to a known node.
    pub(crate) fn hang_up(&mut self, address: Address) {
        self.peers.hang_up(address, &mut self.outputs);
    }

    /// Answers a join request of the peer `from`. `stamp` is this node's hybrid logical clock.
    pub(crate) fn handle_join(&mut self, from: &NodeId, stamp: Stamp) {
        if !self.policy.permits(from) {
            return self.send(from, Message::Excluded(Excluded::NotListed));
        }
        // An eviction outlasts the members that have met the evicted incarnation.
        let evicted = self.policy.evicted(from).unwrap_or(Incarnation::NONE);
        let counter = self.members.latest(from).max(evicted).counter;
        let replaces = self.members.is_up(from);
        let settings = &self.settings;
        let ours = self.members.own().map(|_| (settings.id.clone(), settings.address.clone()));
        let others = self.peers.iter().filter_map(|(node, known)| {
            let is_member = self.members.current(node).is_some() && !self.members.is_retired(node);
            Some((node.clone(), known.address().filter(|_| is_member)?.clone()))
        });
        let members = ours.into_iter().chain(others).take(MEMBERS_MAX).collect();
        self.send(from, Message::Welcome(Welcome { counter, stamp, members, replaces }));
    }

    pub(crate) fn handle_welcome(&mut self, from: &NodeId, welcome: &Welcome) {
        // Joining through a peer that is itself still joining would create a new cluster, so ignore
        // its `Welcome` unless this node may create one. The check is skipped once this node has
        // joined: a `Welcome` then refuses its incarnation, or has the address of a forgotten
        // member.
        let has_joined = welcome.members.iter().any(|(node, _)| node == from);
        if !self.is_joined() && !self.settings.may_create_cluster && !has_joined {
            return;
        }
        let session = self.peers.session_mut(from).filter(|session| session.is_verified());
        let Some(session) = session else { return };
        session.record_answer();
        let joining = match &mut self.phase {
            JoinPhase::Joining(joining) => joining,
            JoinPhase::Joined => {
                self.dial_forgotten(welcome);
                return self.handle_refused_incarnation(from, welcome.counter);
            }
            JoinPhase::Stopped => return,
        };
        joining.handle_welcome(self.now, welcome, has_joined, &self.settings);
        if welcome.counter <= JUMP_MAX {
            joining.raise_counter(welcome.counter);
        } else {
            self.report_refusal(from, "it reports an impossible incarnation counter for this node");
        }
        for (node, address) in welcome.members.iter().take(MEMBERS_MAX) {
            self.learn_address(node, address);
        }
        self.try_to_join();
        self.members.check();
    }

    /// Handles a message in which the peer `from` refuses this node as a member.
    ///
    /// If this node is joining, it keeps waiting for the answers of the other peers, because `from`
    /// may have an outdated member list.
    pub(crate) fn handle_excluded(&mut self, from: &NodeId, excluded: &Excluded) {
        let reason = exit_reason(excluded);
        match excluded {
            Excluded::NotListed => self.handle_join_refusal(Some(from), reason),
            // The peer excludes the incarnation `last`, from which it has heard. That can be an
            // earlier process with a higher counter, because a node that restarts alone can only
            // guess its own. Only a counter that no process can have reached shows a faulty peer.
            Excluded::Evicted(last) | Excluded::Delisted(last) => {
                if !self.is_joined() {
                    return;
                }
                let ours = self.members.incarnation();
                if ours == *last {
                    self.exit_with(reason);
                } else if JUMP_MAX < last.counter.saturating_sub(ours.counter) {
                    self.report_refusal(from, "it excludes an incarnation that has not started");
                }
            }
        }
    }

    /// Handles a `Welcome` from a peer whose incarnation this node refuses. Ignoring it could leave
    /// each of the two nodes waiting for the other forever:
    ///
    /// * A joining node must accept it as an answer, because only a member can tell the peer to
    ///   take a new incarnation or to stop. For example, the peer may have restarted alone, and
    ///   drawn an incarnation below its previous one.
    /// * After a partition that lasts longer than `forget_after`, two members have forgotten each
    ///   other. If neither side was a minority, each refuses the other, and both take new ones.
    pub(crate) fn handle_stale_welcome(&mut self, from: &NodeId, welcome: &Welcome) {
        if !self.is_joined() {
            self.handle_welcome(from, welcome);
        } else if self.members.forgotten(from).is_some() {
            self.handle_refused_incarnation(from, welcome.counter);
        }
    }

    /// Resends unanswered `Hello` and `Join` messages. Ends each session in which the peer has been
    /// silent for too long.
    pub(super) fn check_sessions(&mut self) {
        let now = self.now;
        let timeout = self.timeouts.down_after();
        let is_joining = matches!(self.phase, JoinPhase::Joining(_));
        for peer in self.peers.iter().map(|(peer, _)| peer.clone()).collect::<Vec<NodeId>>() {
            let session = self.peers.session_mut(&peer).filter(|session| !session.is_ending());
            let Some(session) = session else { continue };
            if session.end_if_silent(now, timeout) {
                self.emit(Output::Disconnect { peer });
                continue;
            }
            let is_unanswered = session.is_verified() && !session.has_answered();
            if session.needs_greeting(now) {
                self.greet(&peer);
            }
            if is_joining && is_unanswered {
                self.send(&peer, Message::Join);
            }
        }
    }

    pub(super) fn learn_address(&mut self, node: &NodeId, address: &Address) {
        let is_own = *node == self.settings.id || *address == self.settings.address;
        if !is_own && self.make_room(node, Duration::ZERO, false) {
            self.peers.set_address(self.now, node, address, &mut self.outputs);
        }
    }

    /// Ends the join phase if the node expects no more answers to its `Join` messages.
    pub(super) fn try_to_join(&mut self) {
        let JoinPhase::Joining(joining) = &mut self.phase else { return };
        joining.weigh_evidence(self.now, &self.settings, &self.peers);
        let admittance = match joining.outcome(self.now, &self.settings, &self.peers, &self.members)
        {
            Some(Ok(admittance)) => admittance,
            Some(Err(reason)) => return self.exit_with(reason),
            None if joining.take_report(self.now, &self.settings) => {
                let seeds = self.peers.seeds().silent().cloned().collect();
                return self.report(Event::SeedsSilent { seeds });
            }
            None => return,
        };
        if admittance.replaces {
            self.place_after = self.now + self.settings.succession_grace();
        }
        self.phase = JoinPhase::Joined;
        self.has_predecessor = 0 < admittance.highest;
        let highest = if self.has_predecessor { admittance.highest } else { self.guess_highest() };
        self.create_incarnation(highest, admittance.stamp_floor);
        self.is_alone = admittance.is_alone;
        if self.is_alone {
            let seeds = self.peers.seeds().iter().cloned().collect();
            self.report(Event::StartedAlone { seeds });
        }
        self.send_heartbeat();
    }

    /// Returns a counter that this node has probably never exceeded. Called if no peer that has
    /// answered remembers this node.
    ///
    /// A seed that has not answered may remember it, for example if this node has restarted during
    /// a partition. That seed would refuse a lower incarnation, and all processes here would have
    /// to stop. Counters grow more slowly than the seconds of the wall clock, so these are a safe
    /// guess unless that clock is wrong.
    fn guess_highest(&self) -> u64 {
        let expected = self.peers.seeds().iter().len().max(usize::from(self.settings.is_seed));
        let have_all_answered = expected <= self.peers.sessions().count();
        let wall = self.greeter.wall_at(self.now).filter(|_| !have_all_answered);
        wall.map_or(0, |wall| wall.as_millis() / 1_000).min(GUESSED_COUNTER_MAX)
    }

    /// Asks for the end of this node's incarnation, because the peers need a counter above
    /// `highest`. A client runs no children, so it has nothing to wait for.
    pub(super) fn handle_outdated(&mut self, highest: u64) {
        if !self.settings.role.counts() {
            return self.take_new_incarnation(highest);
        }
        if self.outdated_by.is_none() {
            self.outputs.push_back(MembershipOutput::Outdated);
        }
        self.outdated_by = self.outdated_by.max(Some(highest));
    }

    /// Answers [`MembershipOutput::Outdated`].
    pub(crate) fn take_next_incarnation(&mut self) {
        if let Some(highest) = self.outdated_by.take().filter(|_| self.is_joined()) {
            self.take_new_incarnation(highest);
        }
    }

    /// Gives this node a new incarnation, with a counter above `highest`.
    pub(super) fn take_new_incarnation(&mut self, highest: u64) {
        assert!(self.members.own().is_some(), "the node has an incarnation");
        // A client's knowledge of the members may be outdated, so it keeps only addresses.
        if !self.settings.role.counts() {
            self.accompanied_at = None;
            for node in self.members.remove_others(&mut self.outputs) {
                self.peers.touch(self.now, &node);
            }
        }
        self.has_predecessor = true;
        self.create_incarnation(highest, Stamp::default());
        self.send_heartbeat();
    }

    fn create_incarnation(&mut self, highest: u64, stamp_floor: Stamp) {
        let counter = highest.saturating_add(1);
        let incarnation = Incarnation { counter, nonce: self.random.draw() | 1 };
        let member_id = MemberId::new(self.settings.id.clone(), incarnation);
        self.peers.touch(self.now, &self.settings.id);
        self.members.set_own(self.now, &member_id, self.settings.role);
        self.outputs.push_back(MembershipOutput::Joined { member_id, stamp_floor });
        // An operator may already have evicted this node, or removed it from the member list. Check
        // this now, because a node cannot leave before it has joined.
        self.apply_policy();
    }

    /// Handles a peer's refusal to let this node join. `from` is `None` if there is no session with
    /// the peer.
    fn handle_join_refusal(&mut self, from: Option<&NodeId>, reason: ExitReason) {
        let JoinPhase::Joining(joining) = &mut self.phase else { return };
        joining.handle_refusal(reason);
        if let Some(session) = from.and_then(|from| self.peers.session_mut(from)) {
            session.record_answer();
        }
        self.try_to_join();
        self.members.check();
    }

    /// Gives this node a new incarnation with a counter above `counter`. The peer `from` no longer
    /// counts this node as a member, and refuses its incarnations below `counter`.
    ///
    /// A faulty peer must not restart this node endlessly, so each further demand of a peer waits
    /// twice as long, up to the time that it takes to forget this node. An honest peer repeats its
    /// demand until then, for example if an operator has removed and readmitted this node twice.
    fn handle_refused_incarnation(&mut self, from: &NodeId, counter: u64) {
        let now = self.now;
        let ours = self.members.incarnation().counter;
        if counter <= ours
            || JUMP_MAX < counter.saturating_sub(ours)
            || self.rivals.poll_timeout().is_some()
            || self.outdated_by.is_some()
        {
            return;
        }
        let MembershipSettings { role, forget_after, forget_client_after, .. } = self.settings;
        let max = if role.counts() { forget_after } else { forget_client_after };
        let pauses = Backoff { min: self.settings.failure_timeout, max };
        match self.peers.handle_denial(now, from, pauses) {
            Denial::Obey => self.handle_outdated(counter),
            Denial::Wait => {}
            Denial::Excessive => {
                self.report_refusal(from, "it refuses every new incarnation of this node");
            }
        }
    }

    /// Sends the next heartbeat early, so that peers soon learn of a new session or a refused
    /// connection.
    fn hasten_heartbeat(&mut self) {
        let peers = u32::try_from(self.peers.iter().len()).expect("the nodes are bounded");
        let gap = HEARTBEAT_GAP_MIN.max(HEARTBEAT_GAP_PER_PEER.saturating_mul(peers));
        let earliest = self.now.max(self.last_heartbeat + gap);
        self.next_heartbeat = self.next_heartbeat.min(earliest);
    }

    fn greet(&mut self, peer: &NodeId) {
        let next = self.now + self.settings.heartbeat_interval.saturating_mul(GREETING_INTERVAL);
        if let Some(session) = self.peers.session_mut(peer) {
            session.set_next_greeting(next);
            self.send_hello(peer, None);
        }
    }

    fn send_hello(&mut self, to: &NodeId, echo: Option<Time>) {
        if let Some(hello) = self.greeter.hello(self.now, echo, self.members.succession(to)) {
            self.send(to, Message::Hello(hello));
        }
    }

    /// Reports if the wall clock of `peer` differs from this node's. That clock showed `theirs` at
    /// some moment between `sent` and now.
    fn compare_clocks(&mut self, peer: &NodeId, sent: Time, theirs: WallTime) {
        if let Some((ours, differs)) = self.greeter.compare_clocks(self.now, sent, theirs)
            && self.peers.handle_clock(self.now, peer, differs)
        {
            self.report(Event::ClockDiffers { peer: peer.clone(), ours, theirs });
        }
    }

    fn open(&mut self, peer: &NodeId) {
        if !self.peers.session_mut(peer).is_some_and(PeerSession::verify) {
            return;
        }
        self.is_alone = false;
        if self.members.is_up(peer) {
            // The last heartbeat of this node reported the link to `peer` as closed, so send a new
            // one soon.
            self.hasten_heartbeat();
        }
        if matches!(self.phase, JoinPhase::Joining(_)) {
            self.send(peer, Message::Join);
        }
        if self.members.own().is_some() {
            self.send(peer, Message::Heartbeat(self.table_heartbeat()));
        }
    }

    /// Ends the session with `peer` for `reason`, and redials only after the failure timeout.
    pub(crate) fn reject(&mut self, peer: &NodeId, reason: String) {
        if let Some(session) = self.peers.session_mut(peer) {
            session.reject();
        }
        self.report(Event::Incompatible { peer: peer.clone(), reason: reason.clone() });
        self.emit(Output::Disconnect { peer: peer.clone() });
        self.handle_join_refusal(Some(peer), ExitReason::Refused { reason });
    }
}
