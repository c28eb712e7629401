//! Tests with many journal entries about one name, child or key. A node must handle these entries
//! without taking quadratic time or leaking memory.

use alloc::collections::BTreeSet;

use super::*;
use crate::ring::Ring;
use crate::ring::Weight;

/// Writes all `entries` to the attacker's journal, and sends them in as few deltas as possible.
fn write_all(c: &mut Cluster, entries: impl IntoIterator<Item = (Key, Blob)>) {
    for (key, value) in entries {
        c.journal.put(key.encode(), value);
    }
    c.push();
}

/// Returns a claim on the name `text` that loses against a process on node `a`.
fn losing_claim(number: u64, text: &str) -> (Key, Blob) {
    (Key::Name(scope(), name(text)), name_entry(number, u64::MAX >> 1, bytes(0)).encode())
}

/// Returns a journal entry in which the fake member `writer` sets `key` to `value`.
fn shared(key: SharedKey, writer: u64, value: Blob) -> (Key, Blob) {
    let dot = Dot { stamp: Stamp::from_u64(writer), writer: MemberKey(writer) };
    (
        Key::SharedEntry(key, dot),
        WriteEntry { previous: None, write: Write { value: Some(value), seen: vec![] } }.encode(),
    )
}

fn handover(includes: u64) -> HandoverEntry {
    let includes = Vec::from_iter((0..includes).map(|number| (MemberKey(1), number))).into();
    HandoverEntry { includes, ..HandoverEntry::of_move() }
}

fn invented(count: u64) -> impl Iterator<Item = NodeId> {
    (0..count).map(|number| id(&format!("invented-{number}")))
}

fn assert_refused(c: &Cluster, part: &str) {
    assert!(c.seen.refusals.iter().any(|text| text.contains(part)), "{:?}", c.seen.refusals);
}

/// The size of a crowd: 5,000, or in a plain `cargo test` just enough to exceed each limit.
fn crowd() -> u64 {
    ordu_fixtures::cases(5_000).max(2_100).into()
}

const CROWDS: &[Row] = &[
    ("R-5", "a crowd of generations of one child", Bounded, |c| {
        let entry = SpecEntry::new(ChildSpec::new("cart", "")).encode();
        let generation = |creator| Generation::new(MemberKey(creator), Stamp::default());
        write_all(
            c,
            (0..crowd()).map(|creator| {
                (Key::Spec(scope(), child("job"), generation(creator)), entry.clone())
            }),
        );
        c.run_for(SECOND);
        assert_refused(c, "too many generations");
        assert_eq!(
            (c.node("a").generations(scope(), child("job")).len(), c.seen.starts),
            (GENERATIONS_MAX, 1)
        );
        for of in 1..crowd() {
            c.journal.delete(&Key::Spec(scope(), child("job"), generation(of)).encode(), 0);
        }
        c.push();
    }),
    ("R-5", "a rival for each of 1,000 names of one process", Bounded, |c| {
        (0..1_000).for_each(|id| c.forward_name(id, bytes(0)));
        write_all(c, (0..1_000).map(|id| losing_claim(id, &format!("forwarded/{id}"))));
        assert_eq!(c.received(|message| matches!(message, Message::ConflictNotice(_))), 1_000);
    }),
    ("R-5", "a crowd of states of one moving child", Bounded, |c| {
        c.write_spec("job", ChildSpec::new("cart", ""));
        let key = |number| Key::Handover(scope(), child("job"), number);
        write_all(c, (0..crowd()).map(|number| (key(number), handover(0).encode())));
        assert_refused(c, "too many states");
        c.reincarnate();
    }),
    ("R-5", "a crowd of nodes that have given up on one child", Bounded, |c| {
        let key = |node| SharedKey::GivenUp(scope(), child("job"), node);
        let incarnation = c.node("b").member_id().unwrap().incarnation();
        c.write_spec("job", ChildSpec::new("unknown", ""));
        let generation = Generation::default();
        let entry =
            GivenUpEntry { generation, incarnation, failures: 1, reason: String::new() }.encode();
        write_all(c, invented(crowd()).map(|node| shared(key(node), 1, entry.clone())));
        write_all(c, [shared(key(id("b")), 1, entry.clone())]);
        assert_eq!(c.node("a").given_up_by(scope(), child("job")).count(), 1);
    }),
    ("R-5", "a crowd of concurrent writes of a key, which the victim adopts", Bounded, |c| {
        let key = SharedKey::Meta(scope(), name("color"));
        let value = |writer| Blob::from(format!("{writer}").as_str());
        write_all(c, (1..=crowd()).map(|writer| shared(key.clone(), writer, value(writer))));
        // Each change has read all writes of the key.
        assert!((1..50).contains(&c.seen.metadata_changes), "{}", c.seen.metadata_changes);
        c.reincarnate();
        c.run_for(2 * SECOND);
        assert!(1_000 < c.copy(&c.a).len(), "{}", c.copy(&c.a).len());
        assert!(c.node("a").metadata().eq([((scope(), name("color")), value(crowd()))]));
    }),
    ("M-11", "a member list of 2,000 nodes, without the victim", Bounded, |c| {
        let listed: BTreeSet<NodeId> = invented(2_000).collect();
        write_all(c, [shared(SharedKey::Members, 1, listed.encode())]);
    }),
];

/// Returns the length in bytes of the `Debug` output of node `a`, which lists all of its state.
fn state_size(c: &Cluster) -> usize {
    format!("{:?}", c.node("a")).len()
}

/// Runs `attack` for the numbers 0 to 199. Checks that the last 100 calls add less than 1,000 bytes
/// to the [`state_size`].
fn assert_no_leak(c: &mut Cluster, attack: impl Fn(&mut Cluster, u64)) {
    let [before, after] = [0..100, 100..200].map(|numbers| {
        numbers.for_each(|number| attack(c, number));
        c.run_for(SECOND);
        state_size(c)
    });
    assert!(after < before + 1_000, "the state has grown from {before} to {after} bytes");
}

/// Writes an entry, deletes it, and drops its tombstone.
fn write_and_delete(c: &mut Cluster, key: &Key, value: Blob) {
    c.write(key, value);
    c.journal.delete(&key.encode(), 0);
    c.push();
    c.journal.collect_tombstones(c.journal.head());
    c.write(&Key::Assigned(scope(), child("none")), bytes(0));
}

/// Starts a cluster in which children need leases. Node `b` requests the lease for only one child
/// at a time.
fn with_leases() -> Cluster {
    Cluster::new(|config| {
        config.modes.insert(scope(), Mode::Exclusive);
        config.tuning.starts_at_once = if config.id == id("b") { 1 } else { 1_000 };
    })
}

const CHURN: &[Row] = &[
    ("R-5", "ever new children that another member does not claim", Bounded, |c| {
        *c = with_leases();
        let ring: Ring = ["a", "b"].map(|node| (id(node), Weight::DEFAULT)).into_iter().collect();
        let placement_key = (1..).map(bytes).find(|key| ring.owner(key) == Some(&id("b")));
        let spec = ChildSpec { placement_key, ..ChildSpec::new("cart", "") };
        // Node `b` waits for the lease of this child, and so claims no other.
        c.write_spec("first", spec.clone());
        assert_no_leak(c, |c, number| {
            let key = Key::Spec(scope(), child(&format!("{number}")), Generation::default());
            let entry = SpecEntry { mode: Mode::Exclusive, ..SpecEntry::new(spec.clone()) };
            write_and_delete(c, &key, entry.encode());
        });
    }),
    ("R-5", "ever new incarnations, while the table of journals is full", Bounded, |c| {
        let earlier = (1..INCARNATIONS_MAX as u64).map(|counter| member("invented", counter));
        c.send(digest(earlier.map(|member| digest_row(&member, 0, 0)).collect()));
        let [before, after] = [(); 2].map(|()| {
            (0..ordu_fixtures::cases(100)).for_each(|_| c.reincarnate());
            state_size(c)
        });
        assert!(after < before + 500, "the state has grown from {before} to {after} bytes");
    }),
];

#[test]
fn churn() {
    run(CHURN);
}

#[test]
fn crowded_keys() {
    run(CROWDS);
}

#[test]
fn long_lists_in_entries_are_truncated() {
    assert_eq!(HandoverEntry::decode(&handover(10_000).encode()), Some(handover(256)));

    let entry = MemberEntry::decode(&Cluster::member_entry("x", MemberPhase::Active)).unwrap();
    let with = |kinds: usize, strategies: usize| MemberEntry {
        kinds: vec![String::new(); kinds],
        versions: vec![Default::default(); kinds],
        strategies: vec![String::new(); strategies],
        ..entry.clone()
    };
    let decoded = MemberEntry::decode(&with(10_000, 10_000).encode());
    assert_eq!(decoded, Some(with(KINDS_MAX, STRATEGIES_MAX)));
}
