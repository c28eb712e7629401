//! Tests in which an attacker floods a node to exhaust its memory, bandwidth, timers or log.

use super::*;

const FLOODS: &[Row] = &[
    ("R-5", "names for a process of the victim", Bounded, |c| {
        (0..80).for_each(|id| c.forward_name(id, bytes(VALUE_BYTES_MAX)));
        assert!((LIMIT..2 * LIMIT).contains(&c.copy(&c.a).size()), "{}", c.copy(&c.a).size());
        assert!(c.node("b").journal(&c.a) == Some(c.copy(&c.a)));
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
            let group = name("room");
            let number = c.cart.number;
            let metadata = bytes(0);
            let mutation =
                Mutation::JoinGroup { scope: scope(), group, number, metadata, is_given: false };
            c.send(Message::Forward(Forward { id, mutation }));
        }
        assert_eq!((c.node("a").groups().count(), c.copy(&c.a).head()), (1, head + 1));
    }),
    ("R-11", "a transfer of a journal that never ends", Reported("size limit"), |c| {
        for from in 1..20 {
            let part = delta(&c.x, from, from + 1, vec![entry(1, "~", bytes(LIMIT / 4))]);
            c.send(Message::Delta(Delta { until: u64::MAX, ..part }));
        }
    }),
    ("R-13", "invalid messages without end", Reported("a journal that ends at"), |c| {
        c.send(Message::Ack(Ack { heads: vec![(c.a.key(), u64::MAX); 50_000], answer: false }));
        assert_eq!(c.seen.events.len(), 16);
        c.run_for(2 * SECOND);
        c.send(Message::Ack(Ack { heads: vec![(c.a.key(), u64::MAX); 100], answer: false }));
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
        assert!(c.ticks() <= 20, "{}", c.ticks());
    }),
];

#[test]
fn floods() {
    run(FLOODS);
}
