//! Tests of clusters in which nodes have different protocol versions, or in which a node corrupts
//! the journal values that it relays.
//!
//! To simulate a node of another version, a test changes the version range in the node's `Hello`
//! messages. In test comments, an id such as `C-3` identifies a kind of bad input. `C` stands for a
//! faulty copy of a journal, and `D` for a decoding problem.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Command, Config, Event, ExitReason, Input, Output, Replicas, Reply};
use crate::crdt::Dot;
use crate::node::{Node, NodeInternals};
use crate::testing::hosts::{Host, Tap};
use crate::testing::network::{Network, Signal, address, id};
use crate::types::{Blob, ChildId, Incarnation, MemberId, MemberKey, Name, Scope, Stamp, Time};
use crate::wire::entry::{Key, SharedKey};
use crate::wire::message::{Digest, DigestRow, Envelope, Message};
use crate::wire::{PROTOCOL_MAX, ProtocolRange, decode_frame, encode_frame};

const OURS: ProtocolRange = ProtocolRange::OURS;
const NEXT: ProtocolRange = ProtocolRange { min: PROTOCOL_MAX, max: PROTOCOL_MAX + 1 };
const DISTANT: ProtocolRange = ProtocolRange { min: PROTOCOL_MAX + 1, max: PROTOCOL_MAX + 2 };

type Cluster = Network<Host<Release>>;

/// Changes the frames that a node sends.
struct Release {
    /// The protocol versions that the node announces.
    range: ProtocolRange,
    /// Whether the node replaces the text `"right"` with `"wrong"`.
    forges: bool,
    sent: Vec<Message>,
}

fn forged(envelope: &Envelope) -> Envelope {
    let mut frame = encode_frame(envelope);
    if let Some(place) = frame.windows(5).position(|bytes| bytes == b"right") {
        frame[place..place + 5].copy_from_slice(b"wrong");
    }
    decode_frame(&frame).unwrap().unwrap()
}

impl Tap for Release {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        node.handle(now, input);
        node.handle(now, Input::Flush);
        while let Some(mut output) = node.poll_output() {
            if let Output::Send { envelope, .. } = &mut output {
                if let Message::Hello(hello) = &mut envelope.message {
                    hello.protocols = self.range;
                } else if self.forges {
                    *envelope = forged(envelope);
                }
                self.sent.push(envelope.message.clone());
            }
            outputs.push(output);
        }
    }
}

impl Cluster {
    /// Starts one node for each range of protocol versions. The other nodes join through `n1`. The
    /// two nodes in `cut` cannot connect to each other.
    fn start(ranges: &[ProtocolRange], cut: Option<[usize; 2]>) -> Self {
        let mut cluster = Self::new(0);
        cut.into_iter().for_each(|[a, b]| cluster.cut_link(a, b));
        for (node, &range) in ranges.iter().enumerate() {
            let mut config = Config::new(id(node), address(node));
            config.seeds = (node != 1).then(|| address(1)).into_iter().collect();
            cluster.boot(node, config, Release { range, forges: false, sent: Vec::new() });
        }
        cluster.run(5);
        cluster
    }

    fn run(&mut self, seconds: u64) {
        self.run_for(Duration::from_secs(seconds));
        // Skip nodes that simulate a newer version, because tests put fake entries into their
        // journals.
        for (_, host) in self.machines().filter(|(_, host)| host.tap.range != NEXT) {
            assert_eq!(host.node.audit(), Ok(()));
        }
    }

    /// Writes the value `"right"` to the cluster's only metadata key.
    fn write_metadata(&mut self, node: usize) {
        let scope = Scope::named("default");
        let key = Name::new("key").unwrap();
        let value = Some(Blob::from("right"));
        let replicas = Replicas::One;
        self.request(node, Command::WriteMeta { scope, key, value, replicas });
        self.run(1);
    }

    fn metadata(&self, node: usize) -> Blob {
        self[node].node.metadata().next().unwrap().1
    }

    /// Writes `entries` directly into the journal of `node`, to simulate a node with newer
    /// software.
    fn put(&mut self, node: usize, entries: &[(Blob, Blob)]) {
        for (key, value) in entries.iter().cloned() {
            self[node].node.replication.put(key, value);
        }
        self.run(3);
    }

    /// Returns how many of `entries` are in the journals that `node` has.
    fn count(&self, node: usize, entries: &[(Blob, Blob)]) -> usize {
        let is_present = |(key, value): &&(Blob, Blob)| {
            self[node].node.journals().any(|(_, journal)| journal.get(key) == Some(value))
        };
        entries.iter().filter(is_present).count()
    }

    /// Makes `node` leave, and checks that the others delete its journal.
    fn leave(&mut self, node: usize) {
        let member_id = self.member_id(node);
        self.request(node, Command::Leave);
        self.run(10);
        assert!(self.machines().all(|(_, other)| other.node.journal(&member_id).is_none()));
    }

    fn member_id(&self, node: usize) -> MemberId {
        self[node].node.member_id().unwrap().clone()
    }

    /// Checks that `n2` has a forged metadata value. Then connects `n2` to `n0`, which wrote the
    /// real value, and checks that `n2` gets the real value.
    #[track_caller]
    fn assert_owner_repairs_the_copy(&mut self) {
        assert_eq!(self.metadata(2), Blob::from("wrong"));
        self.heal();
        self.connect(0, 2);
        self.run(5);
        assert_eq!(self.metadata(2), Blob::from("right"));
        self.assert_converged();
    }

    #[track_caller]
    fn assert_converged(&mut self) {
        for node in Vec::from_iter(self.machines().map(|(node, _)| node)) {
            assert_eq!(self.request(node, Command::Converged), Reply::Converged(Ok(())), "n{node}");
        }
    }
}

#[test]
fn node_with_a_common_version_joins() {
    let mut cluster = Cluster::start(&[NEXT, OURS], None);
    cluster.write_metadata(0);
    cluster.assert_converged();
    assert_eq!(cluster.metadata(1), Blob::from("right"));

    (0..2).for_each(|node| cluster[node].tap.sent.clear());
    cluster.run(10);
    let messages = || cluster.machines().flat_map(|(_, host)| &host.tap.sent);
    assert!(messages().any(|message| matches!(message, Message::Digest(_))));
    assert!(!messages().any(|message| matches!(message, Message::Need(_))), "a copy is distrusted");
}

#[test]
fn node_without_a_common_version_is_refused() {
    let ProtocolRange { min, max } = DISTANT;
    let expected = |node: usize| {
        format!(
            "node n{node} supports protocols {min} to {max}, this node {} to {}; \
             upgrade the older node",
            OURS.min, OURS.max
        )
    };
    let cluster = Cluster::start(&[DISTANT, OURS], None);
    let event = Event::Incompatible { peer: id(0), reason: expected(0) };
    let mut reports = cluster.log.iter().filter(|(_, node, _)| *node == 1);
    assert!(
        reports.any(|(.., output)| *output == Output::Event(event.clone())),
        "{:?}",
        cluster.log
    );
    assert_eq!(cluster[1].node.members().count(), 1);

    // If a node has no protocol version in common with its only seed, the node stops and reports
    // the reason.
    let mut cluster = Cluster::start(&[OURS, DISTANT], None);
    cluster.run(30);
    let reason = cluster.log.iter().find_map(|(_, node, output)| {
        let Output::Exit(ExitReason::Refused { reason }) = output else { return None };
        (*node == 0).then_some(reason)
    });
    assert!(reason.is_some_and(|reason| reason.contains(&expected(1))), "{reason:?}");
}

/// Returns two lists of journal entries that this version of Ordu cannot decode. The entries in the
/// first list disappear when the member that wrote them stops. The entries in the second list must
/// outlive that member.
fn future_entries() -> [Vec<(Blob, Blob)>; 2] {
    let scope = Scope::named("default");
    let name = Name::new("cart").unwrap();
    let child = ChildId::from_bytes([1; 16]);
    let dot = Dot { stamp: Stamp::from_u64(1), writer: MemberKey(1) };
    let owned = [Blob::from([127, 1]), Key::Name(scope, name.clone()).encode()];
    let shared = [
        Blob::from([128, 1]),
        Blob::from([254]),
        Key::Spec(scope, child, Default::default()).encode(),
        Key::Ended(scope, child, Default::default()).encode(),
        Key::SharedEntry(SharedKey::Meta(scope, name), dot).encode(),
    ];
    let entry = |key: &Blob| (key.clone(), Blob::from([2, 7, 7]));
    [owned.iter().map(entry).collect(), shared.iter().map(entry).collect()]
}

/// Tests a journal entry in an unknown format. This is case D-10 in `driver/tests/decoding.rs`.
#[test]
fn unknown_entries_are_relayed_and_shared_ones_outlive_their_writer() {
    let [owned, shared] = future_entries();
    let mut cluster = Cluster::start(&[NEXT, OURS, OURS], Some([0, 2]));
    cluster.put(0, &owned);
    cluster.put(0, &shared);
    assert_eq!((cluster.count(2, &owned), cluster.count(2, &shared)), (owned.len(), shared.len()));
    let reader = &cluster[2].node;
    assert_eq!(reader.names().count() + reader.children().count() + reader.metadata().count(), 0);

    for node in [0, 1] {
        cluster.leave(node);
        assert_eq!((cluster.count(2, &owned), cluster.count(2, &shared)), (0, shared.len()));
        cluster.assert_converged();
    }
}

#[test]
fn unknown_entries_that_arrive_after_the_end_of_their_writer_are_adopted() {
    let [_, shared] = future_entries();
    let mut cluster = Cluster::start(&[NEXT, OURS, OURS], None);
    let writer = cluster.member_id(0);
    let mut journal = cluster[1].node.journal(&writer).unwrap().clone();
    let head = journal.head();
    shared.iter().cloned().for_each(|(key, value)| drop(journal.put(key, value)));
    let delta = journal.delta(&writer, head, Default::default()).unwrap();

    // n1 learns that `writer` (n0) has stopped. Then n2 delivers the last entries of `writer`'s
    // journal to n1.
    cluster.kill(0);
    cluster.run(10);
    let sender = cluster.member_id(2);
    let node = &mut cluster[1].node;
    node.retire(&writer);
    node.handle_message(&sender, Message::Delta(delta));
    cluster.run(15);
    let is_adopted = |(key, _): &(Blob, Blob)| {
        [1, 2].iter().any(|host| {
            cluster[*host].node.replication.value(&cluster.member_id(*host), key).is_some()
        })
    };
    assert!(shared.iter().all(is_adopted));
}

#[test]
fn adoption_of_unknown_entries_is_limited() {
    let value = Blob::from([2; 60_000].as_slice());
    let entries = Vec::from_iter((0..100).map(|number| (Blob::from([128, number]), value.clone())));
    let mut cluster = Cluster::start(&[NEXT, OURS], None);
    cluster.put(0, &entries);
    assert_eq!(cluster.count(1, &entries), 100);
    cluster.leave(0);
    assert_eq!(cluster.count(1, &entries), 70, "the 70th entry reaches the limit of 4 MiB");
    let is_report = |(.., output): &&(Time, usize, Output)| {
        let Output::Event(Event::Refused { reason, .. }) = output else { return false };
        reason.contains("does not adopt 30 of")
    };
    assert_eq!(cluster.log.iter().filter(is_report).count(), 1);
    cluster.assert_converged();
}

#[test]
fn unknown_entries_count_once_in_each_incarnation() {
    let value = Blob::from([2; 60_000].as_slice());
    let entries = Vec::from_iter((0..60).map(|number| (Blob::from([128, number]), value.clone())));
    let mut cluster = Cluster::start(&[NEXT, OURS, NEXT], None);
    cluster.put(0, &entries[..50]);
    cluster.put(2, &entries);
    let writers = [0, 2].map(|node| cluster.member_id(node));
    for node in [0, 2] {
        cluster.kill(node);
    }
    cluster.run(10);
    let adopted = |cluster: &Cluster| {
        let own = cluster[1].node.journal(&cluster.member_id(1)).unwrap();
        entries.iter().filter(|(key, _)| own.get(key).is_some()).count()
    };
    writers.iter().for_each(|writer| cluster[1].node.retire(writer));
    cluster.run(10);
    assert_eq!(adopted(&cluster), 60);

    // Tell the node that a later incarnation with its node id exists. The node then starts a new
    // incarnation with a new journal.
    let before = cluster.member_id(1);
    let later = Incarnation { counter: before.incarnation().counter + 1, nonce: 1 };
    let node = &mut cluster[1].node;
    node.membership.handle_known_incarnation(&MemberId::new(id(1), later), Duration::ZERO);
    cluster.run(20);
    assert_ne!(cluster.member_id(1), before);
    assert_eq!(adopted(&cluster), 60);
}

/// A node that has started alone can have a lower incarnation than its predecessor.
#[test]
fn node_outbids_a_predecessor_that_has_been_silent_for_long() {
    let mut cluster = Cluster::start(&[OURS; 2], None);
    let counter = cluster.member_id(1).incarnation().counter + 1;
    let member_id = MemberId::new(id(1), Incarnation { counter, nonce: 1 });
    let silence_ms = 20 * 3_600_000;
    let row = DigestRow { member_id, head: 0, fingerprint: 0, floor: 0, silence_ms };
    let digest = Digest { rows: Vec::from([row]), answer: false };
    let peer = cluster.member_id(0);
    cluster[1].node.handle_message(&peer, Message::Digest(digest));
    cluster.run(20);
    assert!(counter < cluster.member_id(1).incarnation().counter);
}

/// Two copies of a journal have different values at the same version (case C-3, see the module
/// documentation).
#[test]
fn value_that_a_relay_has_changed_is_fetched_again() {
    let mut cluster = Cluster::start(&[OURS; 3], Some([0, 2]));
    cluster[1].tap.forges = true;
    cluster.write_metadata(0);
    cluster.run(3);
    cluster.assert_owner_repairs_the_copy();
}

/// An attacker relays another member's journal, and forges a value in it without changing the
/// version. The attacker also reports that old tombstones were dropped. To avoid missing deletions,
/// the receiver then replaces its correct copy with the forged journal.
#[test]
fn value_that_a_relay_has_replaced_is_fetched_again() {
    let mut cluster = Cluster::start(&[OURS; 3], Some([0, 2]));
    cluster.write_metadata(0);
    cluster.run(3);
    assert_eq!(cluster.metadata(2), Blob::from("right"));

    // Node 0 writes and deletes an entry, which leaves a tombstone. Node 1 then relays the journal
    // of node 0, and reports that the tombstone was dropped.
    let owner = cluster.member_id(0);
    let key = Blob::from([127]);
    let replication = &mut cluster[0].node.replication;
    replication.put(key.clone(), Blob::default());
    replication.delete(&key, 0);
    let mut journal = replication.journal(&owner).unwrap().clone();
    journal.collect_tombstones(journal.head());
    let message = Message::Delta(journal.delta(&owner, 0, Default::default()).unwrap());
    let incarnation = cluster.member_id(1).incarnation();
    cluster[1].tap.forges = true;
    let envelope = forged(&Envelope { incarnation, heartbeat: 0, to: None, message });
    cluster.signal(2, Signal::Frame(id(1), envelope));
    cluster.run(3);
    cluster.assert_owner_repairs_the_copy();
}
