//! Joining a cluster. A joining node takes an incarnation that is higher than all its earlier ones.

use core::time::Duration;

use crate::api::{Event, ExitReason};
use crate::membership::{
    IncarnationRecord, JUMP_MAX, JoinPhase, Joining, Liveness, Membership, MembershipOutput,
    PeerSession, Rival,
};
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Incarnation, MemberId, MemberKey, NodeId, Stamp, Time, quotient};
use crate::wire::message::{Excluded, Message, Welcome};

/// A higher incarnation of this node (a rival) can count as alive only after its heartbeat counter
/// has risen this many times. One rise is not enough, because the heartbeats of a stopped rival can
/// arrive late. Late heartbeats are usually out of order, so only a few of them raise the counter.
const RIVAL_HEARTBEATS_MIN: u32 = 5;

impl Membership {
    /// Answers a join request of the peer `from`. `stamp` is this node's hybrid logical clock.
    pub(crate) fn handle_join(&mut self, from: &NodeId, stamp: Stamp) {
        if !self.policy.permits(from) {
            return self.send(from, Message::Excluded(Excluded::NotListed));
        }
        let counter = self.latest(from).counter;
        let replaces = self.present(from).is_some_and(|record| record.state.is_up());
        let settings = &self.settings;
        let ours = self.own.map(|_| (settings.id.clone(), settings.address.clone()));
        let others = self.nodes.iter().filter_map(|(node, known)| {
            let is_retired = self.present(node)?.state == Liveness::Retired;
            Some((node.clone(), known.address.clone().filter(|_| !is_retired)?))
        });
        let members = ours.into_iter().chain(others).take(MEMBERS_MAX).collect();
        self.send(from, Message::Welcome(Welcome { counter, stamp, members, replaces }));
    }

    /// Handles the answer of the peer `from` to [`Message::Join`].
    pub(crate) fn handle_welcome(&mut self, from: &NodeId, welcome: &Welcome) {
        // To join through a peer that is joining too would start a cluster.
        let has_joined = welcome.members.iter().any(|(node, _)| node == from);
        if !self.settings.may_create_cluster && !has_joined {
            return;
        }
        let session = self.session_mut(from).filter(|session| session.verified);
        let Some(session) = session else { return };
        session.has_answered = true;
        let joining = match &mut self.phase {
            JoinPhase::Joining(joining) => joining,
            JoinPhase::Joined => return self.handle_refused_incarnation(from, welcome.counter),
            JoinPhase::Stopped => return,
        };
        joining.first_welcome.get_or_insert(self.now);
        joining.is_invited |= has_joined;
        joining.stamp = joining.stamp.max(welcome.stamp);
        // Ignore `welcome.replaces` if the earlier incarnation had this node's address. That
        // incarnation has stopped, because two processes cannot listen at one address. This
        // assumption fails only if the address is a host name that now points to another machine.
        let own = (self.settings.id.clone(), self.settings.address.clone());
        joining.replaces |= welcome.replaces && !welcome.members.contains(&own);
        if welcome.counter <= JUMP_MAX {
            joining.counter = joining.counter.max(welcome.counter);
        } else {
            self.report_refusal(from, "it reports an impossible incarnation counter for this node");
        }
        for (node, address) in welcome.members.iter().take(MEMBERS_MAX) {
            self.learn_address(node, address);
        }
        self.try_to_join();
        self.check();
    }

    /// Handles a peer's refusal to let this node join. `from` is `None` if there is no session with
    /// the peer.
    pub(super) fn handle_join_refusal(&mut self, from: Option<&NodeId>, reason: ExitReason) {
        let JoinPhase::Joining(joining) = &mut self.phase else { return };
        joining.refusal.get_or_insert(reason);
        if let Some(session) = from.and_then(|from| self.session_mut(from)) {
            session.has_answered = true;
        }
        self.try_to_join();
        self.check();
    }

    /// Handles a peer's report that a higher incarnation of this node exists. `member_id` is that
    /// incarnation, and `silence` is the time since its last heartbeat. Returns whether to treat
    /// `member_id` as stopped. Only a joining node does so. That node then takes an even higher
    /// incarnation, which replaces `member_id`.
    ///
    /// After this node has joined, it treats a higher incarnation as a rival: another instance that
    /// may be running under the same node id. If the rival is alive, this node stops. If the rival
    /// has stopped, this node takes an even higher incarnation.
    ///
    /// Each new incarnation restarts this node's processes, and a faulty peer can report false
    /// rivals. To limit such restarts, this node keeps each incarnation for at least `rival_pause`.
    pub(super) fn handle_rival(&mut self, member_id: &MemberId, silence: Duration) -> bool {
        let theirs = member_id.incarnation();
        if theirs.counter > self.incarnation().counter.saturating_add(JUMP_MAX) {
            return false;
        }
        if let JoinPhase::Joining(joining) = &mut self.phase {
            joining.counter = joining.counter.max(theirs.counter);
            return true;
        }
        if self.rival.as_ref().is_none_or(|rival| rival.member_id.incarnation() < theirs) {
            let left = self.settings.failure_timeout.saturating_sub(silence);
            let began = self.own.map_or(self.now, |own| self.incarnations[&own].since);
            let until = self.now + left.max(Duration::from_micros(1));
            let until = until.max(began + self.rival_pause);
            let (member_id, since) = (member_id.clone(), self.now);
            self.rival = Some(Rival { member_id, since, until, heartbeats: None, heard: 0 });
        }
        false
    }

    /// Handles a report that the incarnation `key` sent its heartbeat number `counter`. `age` is
    /// the time since that heartbeat. A rival is a higher incarnation of this node. This node stops
    /// if `key` is its rival and keeps sending heartbeats for a whole failure timeout.
    ///
    /// A few heartbeats do not prove that the rival is alive, because the last heartbeats of a
    /// stopped node can arrive late.
    pub(super) fn handle_rival_heartbeat(&mut self, key: MemberKey, counter: u64, age: Duration) {
        let (now, timeout) = (self.now, self.settings.failure_timeout);
        let rival = self.rival.as_mut().filter(|rival| rival.member_id.key() == key);
        let Some(rival) = rival else { return };
        let watched = now.since(rival.since);
        let (first, highest) = rival.heartbeats.unwrap_or((counter, 0));
        if watched <= age || counter <= highest {
            return;
        }
        rival.until = rival.until.max(now + timeout);
        rival.heartbeats = Some((first, counter));
        rival.heard = rival.heard.saturating_add(1);
        // To count as alive, the rival must still send heartbeats one failure timeout after this
        // node learned of it.
        let lasts = timeout <= watched.saturating_sub(age);
        let heartbeats = quotient(timeout, self.settings.heartbeat_interval);
        let is_steady = RIVAL_HEARTBEATS_MIN <= rival.heard
            && heartbeats <= u128::from(counter.saturating_sub(first)).saturating_add(1);
        if lasts && is_steady {
            let by = rival.member_id.incarnation();
            self.rival = None;
            self.stop_superseded(by);
        }
    }

    pub(super) fn stop_superseded(&mut self, by: Incarnation) {
        if self.is_joined() {
            assert!(self.incarnation() < by, "only a later incarnation supersedes this one");
            self.exit_with(ExitReason::Superseded { by });
        }
    }

    /// Handles the case that this node and the peer `from` refuse each other's incarnations.
    ///
    /// This case arises if a partition lasts longer than `forget_after`, so that the two nodes
    /// forget each other. A forgotten node can only rejoin as a new incarnation, so both nodes take
    /// new incarnations.
    pub(crate) fn handle_mutual_refusal(&mut self, from: &NodeId, welcome: &Welcome) {
        if self.forgotten.contains_key(from) && self.is_joined() {
            self.handle_refused_incarnation(from, welcome.counter);
        }
    }

    /// Gives this node a new incarnation with a counter above `counter`. The peer `from` no longer
    /// counts this node as a member, and refuses its incarnations below `counter`.
    ///
    /// Each peer can force only one new incarnation per `forget_after`. Otherwise, a faulty peer
    /// could restart this node endlessly.
    fn handle_refused_incarnation(&mut self, from: &NodeId, counter: u64) {
        let (now, ours) = (self.now, self.incarnation().counter);
        if counter <= ours || JUMP_MAX < counter.saturating_sub(ours) || self.rival.is_some() {
            return;
        }
        let Some(known) = self.nodes.get_mut(from) else { return };
        if known.denied.is_some_and(|denied| now.since(denied) < self.settings.forget_after) {
            return self.report_refusal(from, "it refuses every new incarnation of this node");
        }
        known.denied = Some(now);
        self.take_new_incarnation(counter);
    }

    /// Returns how long a replaced node may take to stop its processes. A node is replaced when a
    /// newer node with the same id joins.
    pub(super) fn succession_grace(&self) -> Duration {
        self.settings.conflict_grace.saturating_add(self.settings.heartbeat_interval)
    }

    /// Gives this node a new incarnation, with a counter above `highest`.
    pub(super) fn take_new_incarnation(&mut self, highest: u64) {
        let key = self.own.take().expect("a node with a rival has an incarnation");
        let record = self.incarnations.remove(&key).expect("the own incarnation is known");
        let member_id = self.create_incarnation(highest);
        assert!(record.member_id < member_id, "incarnations only increase");
        let stamp_floor = Stamp::default();
        self.outputs.push_back(MembershipOutput::Joined { member_id, stamp_floor });
        self.apply_policy();
        self.send_heartbeat();
    }

    /// Returns the time at which a joining node stops waiting for answers, or `None` if it waits
    /// without a limit.
    ///
    /// The limit is one failure timeout if the node may start alone, or if a peer has refused
    /// it. The wait restarts when the first session opens, so that the peer has time to answer the
    /// join request. After the first `Welcome` from a peer, the node waits at most one heartbeat
    /// interval, unless it [awaits a member](Self::awaits_member).
    pub(super) fn join_deadline(&self, joining: &Joining) -> Option<Time> {
        if self.awaits_member(joining) {
            // The bootstrap cannot wait for a member that has only greeted this node.
            let may_give_up = !joining.has_met_member || !self.incarnations.is_empty();
            return may_give_up.then(|| joining.since + self.settings.failure_timeout);
        }
        let gives_up = self.may_start_alone(joining) || joining.refusal.is_some();
        let silent = gives_up.then(|| joining.since + self.settings.failure_timeout);
        let welcomed = joining.first_welcome.map(|first| first + self.settings.heartbeat_interval);
        silent.into_iter().chain(welcomed).min()
    }

    /// Returns whether only joining nodes have welcomed this node, and a seed is still silent.
    fn awaits_member(&self, joining: &Joining) -> bool {
        // Joining nodes do not tell their addresses, so only the numbers can be compared.
        let answered = self.sessions().filter(|session| session.has_answered);
        joining.first_welcome.is_some()
            && !joining.is_invited
            && answered.count() < self.open_seeds()
    }

    /// Counts the seeds that have not refused a connection.
    fn open_seeds(&self) -> usize {
        self.seeds.values().filter(|is_refused| !**is_refused).count()
    }

    /// Ends the join phase if the node expects no more answers to its `Join` messages. The node
    /// then joins a cluster, starts one, or exits.
    ///
    /// * After the first `Welcome`, the node joins as soon as all connected peers have answered. It
    ///   waits at most one heartbeat interval for these answers.
    /// * Joining nodes start a cluster together once each seed has answered or refused, or else
    ///   after the failure timeout.
    /// * If peers have refused the node and none has accepted it, the node exits.
    /// * A node without seeds may start a cluster at once. A node with seeds waits for the failure
    ///   timeout first, because its seeds may still be starting.
    pub(super) fn try_to_join(&mut self) {
        let JoinPhase::Joining(joining) = &self.phase else { return };
        let is_late = self.join_deadline(joining).is_some_and(|at| at <= self.now);
        let have_answered = || self.sessions().all(|session| session.has_answered);
        let has_seeds = !self.seeds.is_empty() || self.settings.awaits_seeds;
        let is_time = match (joining.first_welcome, &joining.refusal) {
            (Some(_), _) => have_answered() && !self.awaits_member(joining),
            (None, Some(_)) => have_answered() && self.open_seeds() <= self.sessions().count(),
            (None, None) => {
                self.may_start_alone(joining) && !has_seeds && self.sessions().next().is_none()
            }
        };
        if !is_time && !is_late {
            return;
        }
        let is_welcome = joining.first_welcome.is_some();
        if let Some(reason) = joining.refusal.clone().filter(|_| !is_welcome) {
            return self.exit_with(reason);
        }
        let (highest, stamp_floor) = (joining.counter, joining.stamp);
        if joining.replaces {
            self.place_after = self.now + self.succession_grace();
        }
        self.phase = JoinPhase::Joined;
        let member_id = self.create_incarnation(highest);
        self.outputs.push_back(MembershipOutput::Joined { member_id, stamp_floor });
        // An operator may already have evicted this node, or removed it from the member list. Check
        // this now, because a node cannot leave before it has joined.
        self.apply_policy();
        self.is_alone = has_seeds && !is_welcome;
        if self.is_alone {
            let seeds = self.seeds.keys().cloned().collect();
            self.report(Event::StartedAlone { seeds });
        }
        self.send_heartbeat();
    }

    fn may_start_alone(&self, joining: &Joining) -> bool {
        self.settings.may_create_cluster && !joining.has_met_member
    }

    fn sessions(&self) -> impl Iterator<Item = &PeerSession> {
        self.nodes.values().filter_map(|known| known.session.as_ref())
    }

    /// Creates the incarnation of this node, with a counter above `highest`.
    fn create_incarnation(&mut self, highest: u64) -> MemberId {
        assert!(self.own.is_none(), "the node already has an incarnation");
        let counter = highest.saturating_add(1);
        let incarnation = Incarnation { counter, nonce: self.random.draw() | 1 };
        let member_id = MemberId::new(self.settings.id.clone(), incarnation);
        let key = member_id.key();
        self.nodes.get_or_default(self.settings.id.clone()).current = Some(key);
        let (silence, state) = (Duration::ZERO, Liveness::Alive);
        let record = IncarnationRecord::new(member_id.clone(), self.now, silence, state);
        self.incarnations.insert(key, IncarnationRecord { role: self.settings.role, ..record });
        self.own = Some(key);
        member_id
    }
}
