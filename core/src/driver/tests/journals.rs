//! Deltas and digests that try to corrupt journals, or to fill memory.

use super::*;
use crate::types::limits::JOURNAL_ENTRY_BYTES_MAX;

const FORGERIES: &[Row] = &[
    ("C-2", "a version of the victim's journal with another value", Reported("own journal"), |c| {
        c.send(Message::Delta(delta(&c.a, 0, 1, vec![entry(1, "~", bytes(1))])));
    }),
    ("C-4", "an entry with version 0", Reported("not those of a journal"), |c| {
        c.send(Message::Delta(delta(&c.x, 0, 2, vec![entry(0, "~", bytes(1))])));
    }),
    ("C-5", "a delta that ends before it begins", Reported("not those of a journal"), |c| {
        c.send(Message::Delta(delta(&c.x, 9, 2, vec![])));
    }),
    ("C-5", "a delta that overlaps the copy with other entries", Ignored, |c| {
        c.send(Message::Delta(delta(&c.x, 0, 1, vec![entry(1, "~", bytes(1))])));
    }),
    ("C-5", "a delta with too many entries", Reported("more than 8192 entries"), |c| {
        let entries = vec![entry(1, "~", bytes(0)); DELTA_ENTRIES_MAX + 1];
        c.send(Message::Delta(delta(&c.x, 1, 10_000, entries)));
    }),
    ("C-5", "a digest with too many rows", Reported("malformed digest"), |c| {
        c.send(digest(vec![digest_row(&c.x, 1, 0); INCARNATIONS_MAX + 1]));
    }),
    ("C-5", "all versions of the sender's journal at once", Bounded, |c| {
        c.send(Message::Delta(delta(&c.x, 0, u64::MAX, vec![])));
        assert_eq!((c.copy(&c.x).head(), c.copy(&c.x).len()), (u64::MAX, 1));
    }),
    ("C-6", "versions that a third member has not written", Ignored, |c| {
        let head = c.copy(&c.b).head();
        c.send(digest(vec![digest_row(&c.b, head + 1_000, 0)]));
        c.send(Message::Delta(delta(&c.b, head, head + 1_000, vec![entry(1, "~", bytes(1))])));
    }),
    ("C-6", "versions that the victim has not written", Reported("a journal that ends at"), |c| {
        c.send(Message::Ack(Ack { heads: vec![(c.a.key(), 1_000)], answer: false }));
    }),
    ("C-7", "deltas with a gap before each", Ignored, |c| {
        for from in (2..200).step_by(2) {
            c.send(Message::Delta(delta(&c.x, from, from + 1, vec![entry(1, "~", bytes(1))])));
        }
        assert_eq!(c.node("a").tables().staged, 0);
    }),
    ("C-10", "an entry beyond the end of its delta", Reported("not those of a journal"), |c| {
        c.send(Message::Delta(delta(&c.x, 1, 2, vec![entry(2, "~", bytes(1))])));
    }),
    ("C-11", "a third member's journal without its entries", Ignored, |c| {
        let head = c.copy(&c.b).head();
        for to in [head, head + 1] {
            c.send(Message::Delta(Delta { floor: to, ..delta(&c.b, 0, to, vec![]) }));
        }
    }),
    ("C-13", "a notice that a third member has left", Ignored, |c| {
        let left = entry(1, Key::Member.encode(), Cluster::member_entry("b", MemberPhase::Left));
        let head = c.copy(&c.b).head();
        c.send(Message::Delta(delta(&c.b, head, head + 1, vec![left])));
    }),
    ("C-13", "a notice that the victim has left", Reported("own journal"), |c| {
        let left = entry(1, Key::Member.encode(), Cluster::member_entry("a", MemberPhase::Left));
        let head = c.copy(&c.a).head();
        c.send(Message::Delta(delta(&c.a, head, head + 1, vec![left])));
    }),
    ("C-14", "digests that never match", Ignored, |c| {
        for _ in 0..300 {
            c.send(digest(vec![digest_row(&c.x, 1, 0)]));
        }
        assert!((1..=10).contains(&c.seen.messages.len()), "{}", c.seen.messages.len());
    }),
    ("C-16", "a delta of an earlier incarnation", Ignored, |c| {
        let message = Message::Delta(delta(&c.x, 1, 2, vec![entry(1, "~", bytes(1))]));
        c.send_as(member("x", 4).incarnation(), message);
    }),
    ("C-16", "a request to an earlier incarnation of the victim", Ignored, |c| {
        let name = name("cart");
        let number = c.cart.number;
        let mutation = Mutation::Unregister { scope: scope(), name, number };
        let envelope = c.envelope(Message::Forward(Forward { id: 1, mutation }));
        c.send_frame(encode_frame(&Envelope { to: Some(MemberKey(1)), ..envelope }));
    }),
    ("C-18", "a name for a process of the victim", Bounded, |c| {
        c.write(&Key::Name(scope(), name("new")), name_entry(c.cart.number, 1, bytes(0)).encode());
        assert_eq!(c.holder("new").map(|process| process.member_id), Some(c.x.clone()));
    }),
    ("C-18", "an older claim on a name of the victim", Harms, |c| {
        c.write(&Key::Name(scope(), name("cart")), name_entry(1, 0, bytes(0)).encode());
        assert_eq!(c.holder("cart").map(|process| process.member_id), Some(c.x.clone()));
    }),
];

/// Returns the total size of the journals on `node`, except those of the correct nodes.
fn foreign_bytes(c: &Cluster, node: &str) -> usize {
    let foreign = c.node(node).journals().filter(|(writer, _)| **writer != c.a && **writer != c.b);
    foreign.map(|(_, journal)| journal.size()).sum()
}

/// Adds `3 * LIMIT` bytes to the journal of the attacker `x`.
fn write_much(c: &mut Cluster) {
    for number in 0..24 {
        c.journal.put(opaque_key(number), bytes(LIMIT / 8));
    }
    c.push();
}

const SIZES: &[Row] = &[
    ("C-8", "300,000 invented members in one digest", Closes("exceed the limit"), |c| {
        c.send(digest(vec![digest_row(&member("invented", 1), 1, 0); 300_000]));
    }),
    ("C-8", "large journals of invented members", Bounded, |c| {
        for number in 0..16 {
            let of = member(&format!("n{number}"), 1);
            let large = entry(1, "~", bytes(LIMIT / 2));
            c.send(Message::Delta(delta(&of, 0, 1, vec![large])));
        }
        assert!((6 * LIMIT..=7 * LIMIT).contains(&foreign_bytes(c, "a")));
        assert!(c.seen.refusals[0].contains("max_all_journals_bytes"), "{:?}", c.seen.refusals);
        for number in 0..16 {
            c.request("a", Command::Evict { node: id(&format!("n{number}")), at_once: true });
        }
    }),
    ("C-8", "large journals of new incarnations", Bounded, |c| {
        for _ in 0..2 {
            write_much(c);
            assert!(*c.copy(&c.x) == c.journal, "earlier incarnations take no room from this one");
            c.reincarnate();
        }
        write_much(c);
        assert!((6 * LIMIT..=7 * LIMIT).contains(&foreign_bytes(c, "a")));
    }),
    ("C-8", "a relayed journal without end", Bounded, |c| {
        let of = member("invented", 1);
        for from in 0..10 {
            let large = entry(1, opaque_key(from), bytes(LIMIT / 2));
            c.send(Message::Delta(delta(&of, from, from + 1, vec![large])));
        }
        assert_eq!(c.copy(&of).len(), 7);
        assert!(c.seen.refusals[0].contains("size limit"), "{:?}", c.seen.refusals);
        c.request("a", Command::Evict { node: id("invented"), at_once: true });
    }),
    ("C-20", "an entry that fills a frame", Reported("an entry of more than"), |c| {
        c.send(Message::Delta(delta(
            &c.x,
            1,
            2,
            vec![entry(1, "~", bytes(JOURNAL_ENTRY_BYTES_MAX))],
        )));
    }),
    ("C-20", "the largest shared entry of an unknown class", Bounded, |c| {
        c.journal.put(Blob::from([128]), bytes(JOURNAL_ENTRY_BYTES_MAX - 9));
        c.write_member("x", MemberPhase::Left);
        c.run_for(4 * SECOND);
        assert!([&c.a, &c.b].iter().any(|writer| c.copy(writer).get(&[128]).is_some()));
    }),
    ("C-20", "overwrites and deletions in a journal at its limit", Bounded, |c| {
        for number in 0..8 {
            let room = 4 * LIMIT - c.journal.size() - ENTRY_OVERHEAD_BYTES - 2;
            c.journal.put(opaque_key(number), bytes(room.min(LIMIT / 2)));
        }
        c.push();
        assert_eq!(c.copy(&c.x).size(), 4 * LIMIT);
        c.journal.put(opaque_key(0), bytes(LIMIT / 2));
        c.push();
        c.journal.delete(&opaque_key(1), 0);
        c.push();
        assert!(*c.copy(&c.x) == c.journal && c.seen.refusals.is_empty());
    }),
    ("C-20", "names without end", Bounded, |c| {
        for number in 0..1_500 {
            let key = Key::Name(scope(), name(&format!("name/{number}")));
            c.journal.put(key.encode(), name_entry(1, 1, bytes(4_000)).encode());
        }
        c.push();
        assert!((3 * LIMIT..=4 * LIMIT).contains(&foreign_bytes(c, "a")));
        assert!(c.seen.refusals[0].contains("size limit"), "{:?}", c.seen.refusals);
    }),
    ("C-20", "overwrites without end", Bounded, |c| {
        for number in 0..64 {
            c.journal.put(opaque_key(number % 16), bytes(LIMIT / 8 + number as usize));
            c.push();
        }
        assert!(*c.copy(&c.x) == c.journal && c.seen.refusals.is_empty());
    }),
    ("C-20", "names of the victim's own users without end", Fails("JournalFull"), |c| {
        let mut count = 0;
        while c.seen.errors.is_empty() {
            count += 1;
            c.request("a", c.register(&format!("name/{count}"), bytes(VALUE_BYTES_MAX)));
        }
        assert_eq!(count, LIMIT / VALUE_BYTES_MAX + 1);
        assert_eq!(c.node("b").journal(&c.a), Some(c.copy(&c.a)));
        c.mark();
        assert_all_additions_fail(c);
    }),
    ("C-20", "children that fill the journals of other members", Bounded, |c| {
        for number in 0..60 {
            let spec = ChildSpec::new("cart", bytes(VALUE_BYTES_MAX));
            c.write_spec(&format!("{number}"), spec);
        }
        // Once the attacker `x` has left, the other nodes copy its child specifications into their
        // journals.
        c.write_member("x", MemberPhase::Left);
        c.run_for(6 * SECOND);
        assert!(40 < c.seen.starts, "{}", c.seen.starts);
        assert!(c.copy(&c.a).size() < 2 * LIMIT && c.copy(&c.b).size() < 2 * LIMIT);
        for number in 0..60 {
            let child = child(&format!("{number}"));
            c.request("a", Command::Terminate { scope: scope(), child });
        }
    }),
    ("C-20", "a shared entry that lists more writers than a frame can", Bounded, |c| {
        for part in 0..2 {
            let writer = |number| (MemberKey(u64::MAX - part * 40_000 - number), Stamp::default());
            let write = Write { value: Some(bytes(1)), seen: (0..40_000).map(writer).collect() };
            c.write_shared(SharedKey::Meta(scope(), name("key")), part, &write);
        }
        let value = Some(bytes(2));
        let replicas = Replicas::Two;
        c.request("a", Command::WriteMeta { scope: scope(), key: name("key"), value, replicas });
        assert_eq!(c.node("b").metadata().next().map(|(_, value)| value), Some(bytes(2)));
    }),
];

/// Tries each kind of request that adds to the journal of node `a`. Asserts that all fail. Some
/// requests are made on `a`, and the others on `b`.
fn assert_all_additions_fail(c: &mut Cluster) {
    let scope = scope();
    let process = c.cart.clone();
    let value = bytes(1);
    let key = name("cart");
    let replicas = Replicas::One;
    let expected = bytes(0);
    let group = key.clone();
    let metadata = value.clone();
    let spec = ChildSpec::new("cart", "");
    let meta = Some(value.clone());
    for (node, command) in [
        ("a", Command::Start { scope, spec }),
        ("a", Command::WriteMeta { scope, key: key.clone(), value: meta, replicas }),
        ("a", Command::JoinGroup { scope, group, process: process.clone(), metadata, replicas }),
        ("b", Command::Update { scope, name: key, process, expected, value }),
        ("b", c.register("remote", bytes(0))),
    ] {
        c.request(node, command);
    }
    assert_eq!(c.seen.errors.len(), 5, "{:?}", c.seen.errors);
}

#[test]
fn forged_journals() {
    run(FORGERIES);
}

#[test]
fn oversized_journals() {
    run(SIZES);
}

#[test]
fn full_journal_accepts_writes_after_a_deletion() {
    let mut c = Cluster::new(|config: &mut Config| config.max_journal_bytes = 1);
    let register = |c: &mut Cluster, number: usize| {
        let reply = c.request("a", c.register(&format!("{number}"), bytes(VALUE_BYTES_MAX)));
        matches!(reply, Reply::Write(Ok(_)))
    };
    assert_eq!((0..20).filter(|number| register(&mut c, *number)).count(), 16);
    let process = c.cart.clone();
    c.request("b", Command::Unregister { scope: scope(), name: name("0"), process });
    assert!(register(&mut c, 20));
}

#[test]
fn down_member_keeps_no_end_records_alive() {
    let mut c = Cluster::new(|_| ());
    c.disconnect();
    c.run_for(4 * SECOND);
    let ends = |c: &Cluster| c.copy(&c.a).iter().filter(|(key, ..)| Key::is_end_key(key)).count();
    for _ in 0..1_400 {
        c.request("a", Command::Start { scope: scope(), spec: ChildSpec::new("cart", "") });
        let (scope, child, _) = c.node("a").children().next().unwrap();
        c.request("a", Command::Terminate { scope, child });
    }
    c.run_for(2 * SECOND);
    assert_eq!((ends(&c), c.status("x").is_some()), (0, true));
}
