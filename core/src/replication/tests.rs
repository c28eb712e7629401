//! Tests of replication between several nodes on a simulated network, driven step by step.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::ops::{Deref, DerefMut, Range};
use core::time::Duration;

use crate::codec;
use crate::crdt::{Delta, DeltaEntry, DeltaLimits, Journal, Version, Written};
use crate::replication::{Replication, ReplicationOutput, ReplicationSettings};
use crate::testing::network::{Action, Machine, Network, Signal, id as node};
use crate::types::{Blob, Incarnation, MemberId, NodeId, Random, TableSecret, Time};
use crate::wire::message::{Ack, Digest, DigestRow, Message, Need};

mod evidence;
mod limits;
mod network;
mod scenarios;

const SECOND: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

fn member_id(index: usize) -> MemberId {
    MemberId::new(node(index), Incarnation { counter: 1, nonce: 7 })
}

/// What readers see of a journal: the version and value of each key.
type VisibleEntries = BTreeMap<Blob, (Version, Blob)>;

fn visible_entries(journal: &Journal) -> VisibleEntries {
    journal.iter().map(|(key, version, value)| (key.clone(), (version, value.clone()))).collect()
}

fn row(of: usize, head: Version) -> DigestRow {
    DigestRow { member_id: member_id(of), head, fingerprint: 0, floor: 0, silence_ms: 0 }
}

/// The replication of one node. Records its writes, and the entries that were visible on it.
struct Replica {
    replication: Replication,
    me: MemberId,
    peers: BTreeSet<NodeId>,
    history: BTreeMap<Version, VisibleEntries>,
    /// The content of each journal, as rebuilt from the `Changed` outputs.
    seen: BTreeMap<MemberId, BTreeMap<Blob, Blob>>,
    deltas_sent: usize,
}

impl Deref for Replica {
    type Target = Replication;

    fn deref(&self) -> &Replication {
        &self.replication
    }
}

impl DerefMut for Replica {
    fn deref_mut(&mut self) -> &mut Replication {
        &mut self.replication
    }
}

impl Machine for Replica {
    type Frame = Message;
    /// A refusal: the sender, and the reason.
    type Report = (MemberId, String);

    #[allow(clippy::wildcard_enum_match_arm, reason = "replication sends no other messages")]
    fn handle(&mut self, now: Time, signal: Signal<Message>) {
        let member = |node| MemberId::new(node, member_id(0).incarnation());
        match signal {
            Signal::Connected(peer) => {
                self.peers.insert(peer.clone());
                self.handle_peer(now, &member(peer));
            }
            Signal::Disconnected(peer) => {
                self.peers.remove(&peer);
                self.handle_disconnected(&peer);
            }
            Signal::Frame(from, message) => match message {
                Message::Digest(digest) => self.handle_digest(now, &member(from), &digest),
                Message::Need(need) => self.handle_need(now, &member(from), &need),
                Message::Delta(delta) => self.handle_delta(now, &member(from), delta),
                Message::Ack(ack) => self.handle_ack(now, &member(from), &ack),
                other => panic!("replication does not send {other:?}"),
            },
            Signal::Refused(_) | Signal::Tick => self.handle_timeout(now),
        }
    }

    fn drain(&mut self, _: Time, actions: &mut Vec<Action<Self>>) {
        while let Some(output) = self.poll_output() {
            match output {
                ReplicationOutput::Send { to, message } => {
                    assert!(self.peers.contains(&to), "sent without a session");
                    self.deltas_sent += usize::from(matches!(message, Message::Delta(_)));
                    actions.push(Action::Send(to, message));
                }
                ReplicationOutput::Appeared { member_id, .. } => {
                    let before = self.seen.insert(member_id, BTreeMap::new());
                    assert_eq!(before, None, "a known journal does not appear again");
                }
                ReplicationOutput::Changed { member_id, changes } => {
                    let seen = self.seen.entry(member_id).or_default();
                    for change in changes {
                        let before = match change.after {
                            Written::Value(after) => seen.insert(change.key, after),
                            Written::Deleted(_) => seen.remove(&change.key),
                        };
                        assert_eq!(before, change.before, "a change reports a wrong old value");
                    }
                }
                ReplicationOutput::Closed { .. } => (),
                ReplicationOutput::Refused { from, reason } => {
                    actions.push(Action::Report((from, reason)));
                }
            }
        }
        let entries = visible_entries(self.journal(&self.me).unwrap());
        self.history.insert(self.head(), entries);
    }
}

type World = Network<Replica>;

impl World {
    /// Creates `count` nodes that are not connected yet.
    fn start(seed: u64, count: usize, budget: DeltaLimits) -> Self {
        let mut world = Self::new(seed);
        let members: Vec<MemberId> = (0..count).map(member_id).collect();
        let mut live: Vec<NodeId> = (0..count).map(node).collect();
        live.sort_unstable();
        let settings = ReplicationSettings {
            batch_max: usize::MAX,
            digest_interval: SECOND,
            forget_after: 60 * SECOND,
            budget,
            max_journal_bytes: 1 << 30,
            max_all_journals_bytes: usize::MAX,
        };
        for index in 0..count {
            let me = member_id(index);
            let random = Random::new(seed ^ index as u64);
            let mut replication =
                Replication::new(settings.clone(), random, TableSecret::of_node(7));
            replication.begin(world.now, me.clone());
            replication.set_members(&members);
            replication.set_live(live.clone());
            let replica = Replica {
                replication,
                me,
                peers: BTreeSet::new(),
                history: BTreeMap::new(),
                seen: BTreeMap::new(),
                deltas_sent: 0,
            };
            world.add(index, node(index), replica);
        }
        world
    }

    fn connected(seed: u64, count: usize, budget: DeltaLimits) -> Self {
        let mut world = Self::start(seed, count, budget);
        world.connect_all();
        world.run(SECOND);
        world
    }

    /// Returns `count` connected nodes with the usual limits.
    fn of(count: usize) -> Self {
        Self::connected(1, count, DeltaLimits::default())
    }

    /// Returns the journal of n0, as the node `index` holds it.
    fn copy(&self, index: usize) -> &Journal {
        self[index].journal(&member_id(0)).unwrap()
    }

    fn value(&self, index: usize, key: &str) -> Option<&str> {
        str::from_utf8(self.copy(index).get(key.as_bytes())?).ok()
    }

    fn bytes_in_flight(&self, to: usize) -> usize {
        let frames = self.in_flight.iter().filter(|(_, _, there, _)| *there == to);
        frames.map(|(.., message)| codec::encode(message).len()).sum()
    }

    fn indexes(&self) -> Range<usize> {
        0..self.machines().count()
    }

    fn deltas_sent(&self) -> usize {
        self.machines().map(|(_, replica)| replica.deltas_sent).sum()
    }

    fn connect_all(&mut self) {
        self.indexes().for_each(|a| (0..a).for_each(|b| self.connect(a, b)));
    }

    fn put(&mut self, index: usize, key: &str, value: impl Into<Blob>) {
        self.with(index, |replica, _| replica.put(key.into(), value.into()));
    }

    fn delete(&mut self, index: usize, key: &str) {
        self.with(index, |replica, _| replica.delete(key.as_bytes(), 0));
    }

    /// Writes the keys `{prefix}-0` and so on to the journal of n0.
    fn put_many(&mut self, prefix: &str, count: usize, value: impl Into<Blob> + Clone) {
        (0..count).for_each(|number| self.put(0, &format!("{prefix}-{number}"), value.clone()));
    }

    /// Writes to the journal of n0, and delivers all messages.
    fn write(&mut self, key: &str, value: impl Into<Blob>) {
        self.put(0, key, value);
        self.run_until_idle();
    }

    fn deliver_next(&mut self, count: usize) {
        (0..count).for_each(|_| self.deliver(0));
    }

    fn flush_all(&mut self) {
        self.indexes().for_each(|index| self.flush(index));
    }

    fn flush(&mut self, index: usize) {
        self.with(index, |replica, now| replica.handle_flush(now));
    }

    /// Reports a node's latest journal versions to all its peers. The report arrives at once,
    /// before the messages in flight.
    fn heartbeat(&mut self, index: usize) {
        let head = |writer: &MemberId| (writer.clone(), self[index].closed_head(writer));
        let heads: Vec<(MemberId, Version)> = self[index].writers().map(head).collect();
        for to in Vec::from_iter(self.indexes().filter(|to| self.has_session(index, *to))) {
            self.with(to, |replica, now| {
                for (of, head) in &heads {
                    replica.handle_head(now, &member_id(index), of, *head);
                }
            });
        }
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now + duration;
        self.indexes().for_each(|index| self.signal(index, Signal::Tick));
    }

    fn inject(&mut self, from: usize, to: usize, message: Message) {
        self.signal(to, Signal::Frame(node(from), message));
    }

    /// Delivers all messages in order for `duration`, with a heartbeat every
    /// [`HEARTBEAT_INTERVAL`].
    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.indexes().for_each(|index| self.heartbeat(index));
            for _ in 0..5 {
                self.run_until_idle();
                self.advance(HEARTBEAT_INTERVAL / 5);
            }
        }
        self.run_until_idle();
    }

    /// Delivers all messages in order, without advancing the time.
    fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            self.flush_all();
            if self.in_flight.is_empty() {
                return;
            }
            self.deliver_all();
        }
        panic!("the nodes do not stop sending messages");
    }

    /// Checks the invariants that hold among correct nodes under any network faults.
    #[track_caller]
    fn check(&self) {
        assert_eq!(self.log, [], "honest nodes refuse no messages of each other");
        for (index, node) in self.machines() {
            for (owner, Replica { history, .. }) in self.machines() {
                let of = member_id(owner);
                let Some(journal) = node.journal(&of) else { continue };
                let then = history.get(&journal.head()).expect("the owner had that head");
                assert_eq!(visible_entries(journal), *then, "the copy of {of} on n{index}");
                let seen = node.seen.get(&of).into_iter().flatten();
                let shown = then.iter().map(|(key, (_, value))| (key, value));
                assert!(seen.eq(shown), "the changes contain the whole state");
                for (holder, other) in self.machines() {
                    let acked = node.acked(&of, &member_id(holder));
                    assert!(acked <= other.closed_head(&of), "n{holder} acked only what it has");
                    let floor = self[owner].journal(&of).unwrap().floor();
                    assert!(floor <= other.closed_head(&of), "no floor above a member's head");
                }
            }
        }
    }

    /// Checks that the node `index` is in the middle of a transfer of n0's journal up to `until`.
    /// Returns the number of missing versions.
    #[track_caller]
    fn assert_staged(&self, index: usize, until: Version) -> usize {
        let copy = self[index].copies.get(&member_id(0)).unwrap().copy();
        assert_eq!(copy.staged_until(), Some(until));
        (until - copy.need(0)) as usize
    }

    /// Checks that all nodes hold the same journals once the messages in flight have arrived.
    #[track_caller]
    fn assert_converges(&mut self) {
        self.run_until_idle();
        for (_, owner) in self.machines() {
            let of = &owner.me;
            let head = owner.head();
            for (index, node) in self.machines() {
                let copy = (node.closed_head(of), node.fingerprint(of));
                assert_eq!(copy, (head, owner.fingerprint(of)), "the copy of {of} on n{index}");
                assert_eq!(owner.acked(of, &node.me), head, "the ack of n{index} for {of}");
            }
        }
        self.check();
    }
}
