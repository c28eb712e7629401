//! Tests in which an attacker floods a node to exhaust its memory, bandwidth, timers or log.

use alloc::collections::BTreeSet;

use super::*;
use crate::types::WallTime;

/// Asks the attacked node `a` to store `length` bytes of saved state for a child.
fn offer(c: &mut Cluster, number: u64, length: usize, state: Option<Blob>) {
    let version = CopyVersion { ballot: None, epoch: 1, writer: c.x.key(), sequence: 1 };
    let (life, saved_at, bytes) = (Life::default(), WallTime::default(), length as u64);
    let header = CopyHeader { version, life, saved_at, number, bytes };
    let child = child(&format!("{number}"));
    c.send(Message::CopyOffer(CopyOffer { scope: scope(), child, header, state }));
}

/// Returns the `number` field of each `ChunkRequest` that the attacked node has sent. The field
/// identifies the `CopyOffer` that caused the request.
fn fetched(c: &Cluster) -> BTreeSet<u64> {
    let number =
        |of: &Message| if let Message::ChunkRequest(id) = of { Some(id.number) } else { None };
    c.seen.messages.iter().filter_map(number).collect()
}

const FLOODS: &[Row] = &[
    ("R-5", "names for a process of the victim", Bounded, |c| {
        (0..80).for_each(|id| c.forward_name(id, bytes(VALUE_BYTES_MAX)));
        assert!((LIMIT..2 * LIMIT).contains(&c.copy(&c.a).size()), "{}", c.copy(&c.a).size());
        assert!(c.node("b").journal(&c.a) == Some(c.copy(&c.a)));
    }),
    ("R-5", "copies of states of unknown children", Bounded, |c| {
        (0..80).for_each(|number| offer(c, number, LIMIT / 2, Some(bytes(LIMIT / 2))));
        let held = c.node("a").held_copies().count() * LIMIT / 2;
        assert!((STATE_BYTES_MAX..=UNKNOWN_COPIES_BYTES_MAX).contains(&held), "{held}");

        // `UNKNOWN_COPIES_BYTES_MAX` does not apply once the node has the child's specification.
        c.write_spec("100", ChildSpec::new("cart", ""));
        offer(c, 100, LIMIT / 2, Some(bytes(LIMIT / 2)));
        assert!(c.node("a").held_copies().any(|key| key == (scope(), child("100"))));
    }),
    ("R-6", "requests for journals that do not exist", Ignored, |c| {
        for counter in 1..500 {
            c.send(Message::Need(Need { member_id: member("invented", counter), from: 0 }));
        }
        assert_eq!(c.seen.messages, []);
    }),
    ("R-8", "requests for a whole journal, again and again", Ignored, |c| {
        (0..500).for_each(|round| {
            c.send(Message::Need(Need { member_id: c.a.clone(), from: round % 2 }))
        });
        let deltas = c.received(|message| matches!(message, Message::Delta(_)));
        assert!((1..=33).contains(&deltas), "{deltas}");
    }),
    ("R-9", "one process joins one group, again and again", Bounded, |c| {
        let head = c.copy(&c.a).head();
        for id in 0..500 {
            let (group, number, metadata) = (name("room"), c.cart.number, bytes(0));
            let operation = Operation::JoinGroup { scope: scope(), group, number, metadata };
            c.send(Message::Forward(Forward { id, operation }));
        }
        assert_eq!((c.node("a").groups().count(), c.copy(&c.a).head()), (1, head + 1));
    }),
    ("R-11", "chunks out of order", Ignored, |c| {
        offer(c, 1, 2 * CHUNK_BYTES_MAX, None);
        for index in 1..20 {
            let id = ChunkId { scope: scope(), child: child("1"), number: 1, index };
            c.send(Message::StateChunk(StateChunk { id, bytes: bytes(CHUNK_BYTES_MAX) }));
        }
        assert_eq!(c.received(|message| matches!(message, Message::ChunkRequest(_))), 1);
    }),
    ("R-11", "a transfer of a journal that never ends", Reported("size limit"), |c| {
        for from in 1..20 {
            let part = delta(&c.x, from, from + 1, vec![entry(1, "~", bytes(LIMIT / 4))]);
            c.send(Message::Delta(Delta { until: u64::MAX, ..part }));
        }
    }),
    ("W-15", "states that are offered but never sent", Ignored, |c| {
        (0..100).for_each(|number| offer(c, number, STATE_BYTES_MAX, None));
        assert_eq!(fetched(c), [0].into());
        c.run_for(4 * SECOND);
        offer(c, 100, STATE_BYTES_MAX, None);
        assert_eq!(fetched(c), [0, 100].into(), "the stalled transfer has freed its room");
    }),
    ("R-13", "invalid messages without end", Reported("a journal that ends at"), |c| {
        c.send(Message::Ack(Ack { heads: vec![(c.a.key(), u64::MAX); 50_000] }));
        assert_eq!(c.seen.events.len(), 16);
        c.run_for(2 * SECOND);
        c.send(Message::Ack(Ack { heads: vec![(c.a.key(), u64::MAX); 100] }));
        assert_eq!(c.seen.events.len(), 18);
    }),
    ("R-13", "a clock that jumps back and forth", Ignored, |c| {
        let hello = c.hello.clone().expect("the victim has greeted");
        for wall in [WallTime::MAX, hello.wall].into_iter().cycle().take(200) {
            c.send(Message::Hello(Hello { wall, ..hello.clone() }));
        }
        assert_eq!(c.seen.events.len(), 16);

        // The attacked node has suppressed an event about the clock difference. It reports that
        // event once its rate limit allows.
        for events in [16, 17, 17] {
            c.send(Message::Hello(Hello { wall: WallTime::MAX, ..hello.clone() }));
            assert_eq!(c.seen.events.len(), events);
            c.run_for(SECOND);
        }
    }),
    ("R-15", "sessions that replace each other", Ignored, |c| {
        (0..200).for_each(|_| c.connect());
        c.run_for(2 * SECOND);
        assert!(c.seen.ticks <= 20, "{}", c.seen.ticks);
    }),
];

#[test]
fn floods() {
    run(FLOODS);
}
