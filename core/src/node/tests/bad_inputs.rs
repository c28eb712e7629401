//! Inputs that a faulty clock, network or shell can cause. None of them makes a node panic.

use super::*;
use crate::api::{ExitReason, Reply, RequestError};
use crate::spec::Voters;
use crate::types::WallTime;

fn exit_of(node: &mut Node) -> Option<ExitReason> {
    outputs(node).into_iter().find_map(|output| {
        let Output::Exit(reason) = output else { return None };
        Some(reason)
    })
}

#[test]
fn clock_may_go_back_a_little_and_less_with_leases() {
    for (voters, step_max_ms) in [(None, 500), (Some(Voters::new([id(0)])), 1)] {
        let from = Time::from_millis(10_000);
        let mut node = Node::new(Config { voters, ..Config::new(id(0), address(0)) }, 7, from);

        node.handle(Time::from_millis(10_000 - step_max_ms), Input::Tick);
        assert_eq!(exit_of(&mut node), None);

        let to = Time::from_millis(9_999 - step_max_ms);
        node.handle(to, Input::Tick);
        assert_eq!(exit_of(&mut node), Some(ExitReason::BrokenClock { from, to }));
    }
}

#[test]
fn clock_that_wraps_around_stops_the_node_and_its_request_gets_a_reply() {
    let mut node = bootstrap_node();
    let to = Time::from_micros(u64::MAX);
    let timeout = Duration::from_secs(1);
    node.handle(to, Input::Request { request_id: 1, timeout, command: start_cart() });
    let reply = Output::Reply { request_id: 1, reply: Reply::Refused(RequestError::NotReady) };
    let exit = Output::Exit(ExitReason::BrokenClock { from: Time::ZERO, to });
    assert!(outputs(&mut node).ends_with(&[reply, exit]));
}

/// A shell that passes nanoseconds as milliseconds causes this reading.
#[test]
fn stamps_increase_at_the_latest_wall_time() {
    let mut node = bootstrap_node();
    node.handle(Time::ZERO, Input::WallTime(WallTime::MAX));
    assert!((0..100_000).map(|_| node.clock.stamp()).is_sorted_by(|a, b| a < b));
}

#[test]
fn request_with_the_id_of_an_open_one_is_refused() {
    let mut node = bootstrap_node();
    ask(&mut node, 1, 1_000, start_cart());
    outputs(&mut node);

    ask(&mut node, 1, 1_000, start_cart());
    let reply = Reply::Refused(RequestError::DuplicateId);
    assert_eq!(outputs(&mut node), [Output::Reply { request_id: 1, reply }]);
    assert_eq!(node.children().count(), 1);
    assert_eq!(node.tables().requests, 1, "the first request stays open");
}

#[test]
fn session_with_itself_is_closed() {
    let mut node = bootstrap_node();
    node.handle(Time::ZERO, Input::Connected { peer: id(0) });
    assert!(outputs(&mut node).contains(&Output::Disconnect { peer: id(0) }));
    node.handle(Time::ZERO, Input::Disconnected { peer: id(0) });
    assert!(node.is_ready());
}
