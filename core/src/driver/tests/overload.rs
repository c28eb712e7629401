//! A node that has much to do, or is behind with its messages, must not add to the load.

use core::assert_matches;

use super::*;
use crate::crdt::DeltaLimits;
use crate::node::TimerKind;

fn is_up(c: &Cluster) -> bool {
    c.status("x") != Some(MemberStatus::Down)
}

/// Writes a claim of `x` that loses against any process of a correct node. Does not send it.
fn claim(c: &mut Cluster, text: &str) {
    let entry = name_entry(1, u64::MAX >> 1, bytes(0));
    c.journal.put(Key::Name(scope(), name(text)).encode(), entry.encode());
}

#[test]
fn lag_extends_the_failure_timeout_up_to_a_limit() {
    for (lag, forget_after, down_after) in
        [(0, 600, 3), (10, 600, 13), (30, 600, 33), (u32::MAX, 600, 33), (30, 20, 11)]
    {
        let mut c = Cluster::new(|config| config.forget_after = forget_after * SECOND);
        c.set_lag("a", lag * SECOND);
        c.fall_silent();
        c.run_for((down_after - 1) * SECOND);
        assert!(is_up(&c) && c.seen.closes.is_empty(), "with a lag of {lag} s");
        c.run_for(SECOND + SECOND / 2);
        assert!(!is_up(&c), "with a lag of {lag} s");
    }
}

#[test]
fn silent_member_is_down_as_soon_as_the_node_has_caught_up() {
    let mut c = Cluster::new(|_| ());
    c.set_lag("a", 20 * SECOND);
    c.fall_silent();
    c.run_for(5 * SECOND);
    assert!(is_up(&c));
    c.set_lag("a", Duration::ZERO);
    assert!(!is_up(&c));
}

#[test]
fn lag_delays_the_request_for_missing_entries_and_its_repetition() {
    let mut c = Cluster::new(|_| ());
    c.set_lag("a", 4 * SECOND);
    let Message::Heartbeat(mut ahead) = heartbeat(&c.x, 0, 0, LinkStatus::Open) else {
        unreachable!()
    };
    ahead.rows[0].head = c.journal.head() + 1;
    let mut asked_at = Vec::new();
    for second in 0..21 {
        c.mark();
        c.send(Message::Heartbeat(ahead.clone()));
        if 0 < c.received(|message| matches!(message, Message::Need(_))) {
            asked_at.push(second);
        }
        c.run_for(SECOND);
    }
    assert_eq!(asked_at, [4, 13]);
}

#[test]
fn lag_slows_the_repetition_of_notices() {
    for (lag, expected) in [(0, 40), (2, 5)] {
        let mut c = Cluster::new(|_| ());
        claim(&mut c, "cart");
        c.push();
        c.set_lag("a", lag * SECOND);
        c.mark();
        c.run_for(20 * SECOND);
        assert_eq!(c.received(|message| matches!(message, Message::ConflictNotice(_))), expected);
    }
}

/// `b` is so far behind that `a` must stand in for it.
#[test]
fn lag_delays_the_scans_and_the_stand_ins_of_an_adoption() {
    let mut c = Cluster::new(|_| ());
    (0..100).for_each(|number| c.write_spec(&format!("{number}"), ChildSpec::new("unknown", "")));
    c.set_lag("a", 2 * SECOND);
    c.set_lag("b", 30 * SECOND);
    c.reincarnate();
    let before = c.copy(&c.a).len();
    let [early, own_share, all] = [3, 4, 2].map(|seconds| {
        c.run_for(seconds * SECOND);
        c.copy(&c.a).len() - before
    });
    assert_eq!((early, all), (0, 100));
    assert!((1..100).contains(&own_share), "{own_share}");
}

/// `x` ignores the notices of `b`, so the conflicts last.
#[test]
fn conflicts_of_other_nodes_cost_no_steps_at_a_heartbeat() {
    let mut c = Cluster::new(|_| ());
    let process = c.spawn("b");
    let texts = Vec::from_iter((0..3_000).map(|number| format!("{number}")));
    for text in &texts {
        let process = process.clone();
        let replicas = Replicas::One;
        let value = bytes(0);
        c.submit(
            "b",
            Command::Register { scope: scope(), name: name(text), process, value, replicas },
        );
    }
    let count_ticks = |c: &mut Cluster| {
        c.run_for(SECOND);
        c.mark();
        c.run_for(5 * SECOND);
        c.ticks()
    };
    let idle = count_ticks(&mut c);
    texts.iter().for_each(|text| claim(&mut c, text));
    c.push();
    let ticks = count_ticks(&mut c);
    assert_eq!(c.node("a").contested().count(), texts.len());
    assert!(ticks < idle + 5, "{ticks} ticks instead of {idle}");
}

#[test]
fn heartbeat_leaves_unfinished_work_to_other_inputs() {
    let mut c = Cluster::new(|_| ());
    let head = c.journal.head();
    (0..1_000).for_each(|number| claim(&mut c, &format!("{number}")));
    let delta = c.journal.delta(&c.x, head, DeltaLimits::default()).unwrap();
    let names_after = |c: &mut Cluster, message| {
        c.input(Input::Message { from: id("x"), envelope: c.envelope(message) });
        assert_matches!(c.node("a").poll_timeout(), Some((_, TimerKind::Backlog)));
        c.node("a").names().count()
    };
    let names = names_after(&mut c, Message::Delta(delta));
    let heartbeat = heartbeat(&c.x, 0, 0, LinkStatus::Open);
    assert_eq!(names_after(&mut c, heartbeat), names);
    c.input(Input::Tick);
    assert_eq!(c.node("a").names().count(), 1_001);
}
