use ordu::internal::history::Severity::{Error, Info, Warning};
use ordu::internal::history::{self, EventList::Notable};
use ordu_core::{ChildId, Name};

use super::*;

/// The node that has recorded an event, its time, its wording, and the number of its child.
type Recorded = (&'static str, u64, Wording, Option<u64>);

fn wording(kind: &str, severity: history::Severity, text: &str) -> Wording {
    Wording { kind: kind.into(), severity, text: text.into(), ..Wording::default() }
}

fn loss() -> Wording {
    Wording { is_loss: true, ..wording("conflict_resolved", Error, "ran twice") }
}

fn down() -> Wording {
    Wording { is_shared: true, ..wording("member_down", Warning, "c is down") }
}

fn timeline(events: impl IntoIterator<Item = Recorded>) -> Timeline {
    let mut timeline = Timeline::default();
    for (node, wall_ms, wording, child) in events {
        let occurrence = Occurrence {
            number: wall_ms,
            wall_ms,
            child: child.map(|number| ChildId::from_bytes(u128::from(number).to_be_bytes())),
            name: child.map(|number| Name::new(format!("cart/{number}")).unwrap()),
        };
        timeline.add((&NodeId::new(node).unwrap(), Notable), wording, vec![occurrence]);
    }
    timeline
}

fn texts(events: &[Event]) -> Vec<&str> {
    events.iter().map(|event| event.text.as_str()).collect()
}

#[test]
fn account_depends_neither_on_the_order_nor_on_repetitions() {
    let failed = || wording("child_failed", Warning, "failed");
    let of_a = [
        ("a", 1_000, down(), None),
        ("a", 5_000, down(), None),
        ("a", 20_000, loss(), Some(1)),
        ("a", 23_000, loss(), Some(2)),
        ("a", 40_000, loss(), Some(4)),
    ];
    // The loss on b closes the pause between the first two on a.
    let of_b = [
        ("b", 900, down(), None),
        ("b", 21_500, loss(), Some(3)),
        ("b", 30_000, failed(), Some(1)),
        ("b", 30_100, failed(), Some(1)),
    ];
    for parts in [[&of_a[..], &of_b, &of_a], [&of_b, &of_a, &of_b]] {
        let timeline = timeline(parts.concat());
        let events = timeline.events();
        let expected = [
            "c is down, as seen by a, b",
            "c is down, as seen by a",
            "3 children ran twice",
            "cart/1 failed (2 times)",
            "cart/4 ran twice",
        ];
        assert_eq!(texts(&events), expected);
        assert_eq!((timeline.duplicates(), timeline.losses()), (4, 4));
        assert_eq!(timeline.select(&EventQuery { limit: 1, ..EventQuery::default() }).total, 8);

        let parameters = [None, None, None, None, events[2].entry.clone(), None];
        let first = timeline.select(&EventQuery::parse(parameters.clone(), 2).unwrap());
        assert_eq!(texts(&first.events), ["cart/2 ran twice", "cart/3 ran twice"]);
        let [.., entry, _] = parameters;
        let query = EventQuery::parse([None, None, None, None, entry, first.next], 2).unwrap();
        let second = timeline.select(&query);
        assert_eq!((texts(&second.events), second.total), (vec!["cart/1 ran twice"], 3));
        assert_eq!(second.next, None);
    }
}

#[test]
fn oldest_events_make_room() {
    let start =
        |count: u64| ("a", 10_000 + count * 3_000, wording("x", Info, "started"), Some(count));
    let lost = ("a", 1, loss(), Some(0));
    let starts = (0..SINGLES_MAX as u64).map(start);
    let timeline = timeline([lost.clone()].into_iter().chain(starts).chain([lost]));

    assert_eq!((timeline.events().len(), timeline.losses()), (500, 0));
    assert_eq!(timeline.select(&EventQuery::default()).total, SINGLES_MAX);
    assert!(timeline.has_dropped(Notable));
}

#[test]
fn loss_is_a_problem_for_an_hour() {
    let timeline = timeline([("a", 1_000, loss(), Some(1)), ("a", 9_000, loss(), Some(2))]);
    let text = |ms| timeline.recent_loss(RECENT_LOSS_MS + ms).map(|problem| problem.text);

    assert_eq!(text(0).unwrap(), "2 losses within the last hour. The latest: cart/2 ran twice");
    assert_eq!(text(5_000).unwrap(), "within the last hour, cart/2 ran twice");
    assert_eq!(text(9_001), None);
}

#[test]
fn changes_of_members_outlast_other_entries() {
    let member = NodeId::new("c").ok();
    let retired = Wording { kind: "member_retired".into(), member, ..down() };
    let failure = |count: u64| ("a", 10_000 + count * 3_000, wording("x", Warning, "failed"), None);
    let of_a = [("a", 1_000, retired.clone(), None)].into_iter().chain((0..600).map(failure));
    let timeline = timeline(of_a.chain([("b", 1_001, retired, None)]));

    assert_eq!(timeline.select(&EventQuery::default()).total, 601);
    assert_eq!([0, 2_000].map(|since| timeline.stopped_members(since).count()), [1, 0]);
}
