//! [`Membership`] alone on the virtual network.
//!
//! Journals are not modelled. Instead, each node sends a table to all peers once a second. The
//! table has one row for each incarnation that the node knows. A row contains the incarnation's
//! `MemberEntry` and latest journal version.

use std::collections::BTreeMap;

use super::*;
use crate::testing::hosts::action_of;
use crate::testing::network::{Action, Machine, Network, Signal};
use crate::types::NodeId;

const ROWS_EVERY: Duration = Duration::from_secs(1);

/// An incarnation, the time since its last heartbeat, its `MemberEntry` and its latest journal
/// version.
type IncarnationRow = (MemberId, Duration, Option<MemberEntry>, u64);

pub(super) enum Content {
    Message(Message),
    Rows(Vec<IncarnationRow>),
}

/// The membership of a node, and a stand-in for its journals.
pub(super) struct Member {
    pub(super) membership: Membership,
    /// How late the node's timers fire.
    pub(super) timer_delay: Duration,
    number: usize,
    wall_ahead_ms: i64,
    heads: BTreeMap<MemberId, u64>,
    entries: BTreeMap<MemberId, MemberEntry>,
    next_rows: Time,
    are_rows_due: bool,
    are_rows_held: bool,
}

impl Member {
    fn wall(&self, now: Time) -> WallTime {
        let true_ms = WALL_MS + now.as_micros() / 1_000;
        WallTime::from_millis(true_ms.saturating_add_signed(self.wall_ahead_ms))
    }

    fn write(&mut self, now: Time, writes: u64) {
        let own = self.membership.table().own().unwrap().clone();
        let head = self.heads.entry(own.clone()).or_default();
        *head += writes;
        self.membership.at(now).handle_closed(&own, *head);
    }

    fn publish_entry(&mut self, now: Time, presence: MemberPhase, role: Role) {
        let own = self.membership.table().own().unwrap().clone();
        let entry = MemberEntry { presence, role, ..MemberEntry::of_worker(address(self.number)) };
        self.entries.insert(own.clone(), entry.clone());
        self.membership.at(now).handle_member(&own, Some(entry));
        self.write(now, 1);
    }

    fn receive(&mut self, now: Time, peer: &NodeId, frame: <Self as Machine>::Frame) {
        let stamp = Stamp::first_of(self.wall(now));
        let membership = self.membership.at(now);
        let verdict = membership.handle_sender(peer, frame.0, frame.1);
        let message = match frame.2 {
            Content::Message(message) => message,
            Content::Rows(rows) => {
                let rows = rows.into_iter().filter(|_| matches!(verdict, SenderStatus::Member(_)));
                return rows.for_each(|row| self.receive_row(row));
            }
        };
        match (verdict, message) {
            (_, Message::Hello(hello)) => membership.handle_hello(peer, &hello),
            (SenderStatus::NotJoined | SenderStatus::Member(_), Message::Join) => {
                membership.handle_join(peer, stamp);
            }
            (SenderStatus::NotJoined | SenderStatus::Member(_), Message::Welcome(welcome)) => {
                membership.handle_welcome(peer, &welcome);
            }
            (SenderStatus::Member(member_id), Message::Heartbeat(heartbeat)) => {
                membership.handle_heartbeat(&member_id, &heartbeat);
            }
            (SenderStatus::Member(_), Message::RowRequest(keys)) => {
                membership.handle_row_request(peer, &keys);
            }
            (SenderStatus::Member(_), Message::Rows(rows)) => membership.handle_rows(&rows),
            (SenderStatus::Member(_), Message::Excluded(excluded)) => {
                membership.handle_excluded(peer, &excluded);
            }
            (SenderStatus::Member(_), message) => panic!("membership never sends {message:?}"),
            (_, _) => (),
        }
    }

    fn receive_row(&mut self, (member_id, silence, entry, head): IncarnationRow) {
        // Like a real node, call `handle_known_incarnation` only for a journal that this node does
        // not store yet.
        let is_new = !self.heads.contains_key(&member_id);
        if is_new && !self.membership.handle_known_incarnation(&member_id, silence)
            || self.membership.table().own() == Some(&member_id)
        {
            return;
        }
        let known = self.heads.entry(member_id.clone()).or_default();
        if let Some(entry) = entry.filter(|_| *known < head) {
            self.entries.insert(member_id.clone(), entry.clone());
            self.membership.handle_member(&member_id, Some(entry));
        }
        *known = head.max(*known);
        self.membership.handle_closed(&member_id, *known);
    }

    fn rows(&self, now: Time) -> Content {
        let row = |member_id: &MemberId| {
            let silence = self.membership.table().silence(member_id, now).unwrap();
            let head = self.heads.get(member_id).copied().unwrap_or_default();
            (member_id.clone(), silence, self.entries.get(member_id).cloned(), head)
        };
        Content::Rows(self.membership.table().remembered().map(row).collect())
    }

    fn send(&self, to: NodeId, content: Content) -> Action<Self> {
        let membership = &self.membership;
        Action::Send(to, (membership.table().incarnation(), membership.heartbeat(), content))
    }
}

impl Machine for Member {
    /// The incarnation and the heartbeat counter of the sender, and the content.
    type Frame = (Incarnation, u64, Content);
    type Report = MembershipOutput;

    fn handle(&mut self, now: Time, signal: Signal<Self::Frame>) {
        let wall = self.wall(now);
        let is_tick = matches!(signal, Signal::Tick);
        self.membership.at(now).handle_wall(wall);
        match signal {
            Signal::Connected(peer) => self.membership.handle_connected(&peer),
            Signal::Disconnected(peer) => self.membership.handle_disconnected(&peer),
            Signal::Refused(address) => self.membership.handle_refused(&address),
            Signal::Frame(peer, frame) => {
                let was_open = self.membership.is_open(&peer);
                self.receive(now, &peer, frame);
                self.are_rows_due |= !was_open && self.membership.is_open(&peer);
            }
            Signal::Tick if self.next_rows <= now => {
                self.next_rows = now + ROWS_EVERY;
                self.are_rows_due = true;
            }
            Signal::Tick => (),
        }
        if is_tick || self.timer_delay.is_zero() {
            self.membership.handle_tick();
        }
    }

    fn drain(&mut self, now: Time, actions: &mut Vec<Action<Self>>) {
        while let Some(output) = self.membership.poll_output() {
            if let MembershipOutput::Send { to, message } = output {
                actions.push(self.send(to, Content::Message(message)));
                continue;
            } else if let MembershipOutput::Emit(output) = &output {
                actions.extend(action_of(output));
            } else if output == MembershipOutput::Outdated {
                self.membership.take_next_incarnation();
            } else if let MembershipOutput::Joined { member_id, .. } = &output {
                self.heads.insert(member_id.clone(), 0);
                self.publish_entry(now, MemberPhase::Active, Role::Worker);
            } else if let MembershipOutput::Exit(_) = output {
                actions.push(Action::Exit);
            }
            assert!(!matches!(output, MembershipOutput::Leave(_)), "these tests remove no member");
            actions.push(Action::Report(output));
        }
        if core::mem::take(&mut self.are_rows_due) && !self.are_rows_held {
            actions.extend(self.membership.peers().map(|to| self.send(to.clone(), self.rows(now))));
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        let at = self.membership.poll_timeout().map(|at| at + self.timer_delay);
        Some(at.map_or(self.next_rows, |at| at.min(self.next_rows)))
    }
}

pub(super) type TestCluster = Network<Member>;

impl TestCluster {
    /// Creates a network without nodes. Prints the seed, so that a failed test shows it.
    pub(super) fn empty(seed: u64) -> Self {
        std::eprintln!("seed {seed}");
        let mut cluster = Self::new(seed);
        cluster.now = Time::from_millis(1_000);
        cluster.delay = [100, 5_100].map(Duration::from_micros);
        cluster
    }

    /// Starts the nodes 1 to `count`. The first one is the seed of the others.
    pub(super) fn starting(seed: u64, count: usize) -> Self {
        let mut cluster = Self::empty(seed);
        cluster.start(1, &[], 0);
        (2..=count).for_each(|number| cluster.start(number, &[1], 0));
        cluster
    }

    /// Like [`Self::starting`], but waits until all nodes are members.
    pub(super) fn converged(seed: u64, count: usize) -> Self {
        let mut cluster = Self::starting(seed, count);
        cluster.run_for(ms(5_000));
        for number in 1..=count {
            assert_eq!(cluster.live(number), Vec::from_iter((1..=count).map(id)));
        }
        cluster.log.clear();
        cluster
    }

    /// Starts node `number`. Its wall clock is `wall_ahead_ms` ahead of the true time.
    pub(super) fn start(&mut self, number: usize, seeds: &[usize], wall_ahead_ms: i64) {
        let mut config = Config::new(id(number), address(number));
        config.seeds = seeds.iter().copied().map(address).collect();
        let random = Random::new(self.random.draw());
        let mut member = Member {
            membership: Membership::new(&config, RULE, random, self.now),
            timer_delay: Duration::ZERO,
            number,
            wall_ahead_ms,
            heads: BTreeMap::new(),
            entries: BTreeMap::new(),
            next_rows: self.now + ROWS_EVERY,
            are_rows_due: false,
            are_rows_held: false,
        };
        let wall = member.wall(self.now);
        member.membership.at(self.now).handle_wall(wall);
        self.add(number, id(number), member);
    }

    /// Pauses or resumes the stand-in for replication. Heartbeats continue.
    pub(super) fn hold_rows(&mut self, are_held: bool) {
        for number in Vec::from_iter(self.machines().map(|(number, _)| number)) {
            self[number].are_rows_held = are_held;
        }
    }

    /// Raises the latest version of the node's own journal by `writes`.
    pub(super) fn write(&mut self, number: usize, writes: u64) {
        self.with(number, |member, now| member.write(now, writes));
    }

    pub(super) fn publish_entry(&mut self, number: usize, presence: MemberPhase, role: Role) {
        self.with(number, |member, now| member.publish_entry(now, presence, role));
    }

    /// Delivers a stored or forged message from the incarnation `from`, with its heartbeat counter.
    pub(super) fn replay(&mut self, to: usize, from: &MemberId, heartbeat: u64, message: Message) {
        let frame = (from.incarnation(), heartbeat, Content::Message(message));
        self.with(to, |member, now| {
            member.receive(now, from.node(), frame);
            member.membership.handle_tick();
        });
    }

    /// Delivers `message` as if the node `from` had just sent it.
    pub(super) fn forge(&mut self, to: usize, from: usize, message: Message) {
        self.replay(to, &self.member_id(from), self.of(from).heartbeat, message);
    }

    pub(super) fn of(&self, number: usize) -> &Membership {
        &self[number].membership
    }

    /// Returns the membership of a node, ready for an input at the current time.
    pub(super) fn of_mut(&mut self, number: usize) -> &mut Membership {
        let now = self.now;
        self[number].membership.at(now)
    }

    pub(super) fn member_id(&self, number: usize) -> MemberId {
        self.of(number).table().own().unwrap().clone()
    }

    pub(super) fn live(&self, number: usize) -> Vec<NodeId> {
        self.of(number).live().map(|(node, _)| node.clone()).collect()
    }

    pub(super) fn sees(&self, number: usize, member_id: &MemberId) -> bool {
        self.of(number).table().is_visible(member_id)
    }

    pub(super) fn status(&self, number: usize, of: usize) -> Option<MemberStatus> {
        Some(self.of(number).table().member(&id(of))?.status)
    }

    /// Returns the time, the node and the incarnation of each `Down` output.
    pub(super) fn all_downs(&self) -> Vec<(Time, usize, &MemberId)> {
        let downs = self.log.iter().filter_map(|(at, node, output)| {
            let MembershipOutput::Down { member_id } = output else { return None };
            Some((*at, *node, member_id))
        });
        downs.collect()
    }

    /// Returns the time and the node of each `Down` output for `member_id`.
    pub(super) fn downs(&self, member_id: &MemberId) -> Vec<(Time, usize)> {
        let downs = self.all_downs().into_iter().filter(|(.., down)| *down == member_id);
        downs.map(|(at, node, _)| (at, node)).collect()
    }

    /// Returns when the node `number` first marked `member_id` as down.
    pub(super) fn down_at(&self, number: usize, member_id: &MemberId) -> Time {
        self.downs(member_id).into_iter().find(|(_, node)| *node == number).unwrap().0
    }

    pub(super) fn count(&self, number: usize, output: &MembershipOutput) -> usize {
        self.log.iter().filter(|(_, node, other)| (*node, other) == (number, output)).count()
    }

    pub(super) fn events(&self, wanted: impl Fn(&Event) -> bool) -> usize {
        let events = self.log.iter().filter(|(.., output)| {
            matches!(output, MembershipOutput::Emit(Output::Event(event)) if wanted(event))
        });
        events.count()
    }
}
