//! Tests of the [`Driver`], in which the test is the shell and makes mistakes.

use alloc::collections::{BTreeSet, VecDeque};
use core::assert_matches;
use core::mem;
use core::time::Duration;
use std::vec;
use std::vec::Vec;

use ordu_fixtures::authority::Authority;
use proptest::collection::vec as list;
use proptest::prelude::*;
use proptest::sample::select;

use crate::api::transport::RejectionKind;
use crate::api::{
    CallError, CallId, Command, Config, Event, ExitReason, LeaveError, Obligation, ProcessEvent,
    Replicas, Reply, RequestError, StartChildError, StateLoss, Target,
};
use crate::driver::{Access, Direction, Driver, Input, Now, Output, Request, Response};
use crate::messages::EndReason;
use crate::messages::services::{ASK_CAPACITY, CREDITS};
use crate::quorum::{Mode, Quorum};
use crate::resolution::{Precedence, Rule};
use crate::spec::ChildSpec;
use crate::testing::network::{address, id};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Address, Blob, ChildId, Name, Namespace, Scope};
use crate::wire::message::{CallFailure, Lane};
use crate::{Credentials, Secret};

const TICK: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(20);
const SEED: [u8; 32] = *b"the same for each start in tests";

/// Two drivers with the same seed. Node 1 dials node 0, and only node 0 runs children.
struct Pair {
    drivers: [Driver<()>; 2],
    elapsed: Duration,
    /// The open connections. Both sides know each by the same number.
    connections: BTreeSet<u64>,
    last_connection: u64,
    /// The inputs on their way, each with its node.
    inputs: VecDeque<(usize, Input<()>)>,
    /// The outputs that this shell ignores.
    ignores: fn(&Output<()>) -> bool,
    /// All outputs but the written bytes.
    log: Vec<Output<()>>,
}

fn now(elapsed: Duration) -> Now {
    Now::new(elapsed, elapsed + Duration::from_secs(1_000_000))
}

fn config(node: usize) -> Config {
    let mut config = Config::new(id(node), address(node));
    config.kinds.extend((node == 0).then(|| "cart".into()));
    config.seeds.extend((node == 1).then(|| address(0)));
    config
}

fn plain() -> Access {
    Access::unauthenticated("shop")
}

fn secret(first_byte: u8) -> Secret {
    Secret::from_bytes(Vec::from_iter((first_byte..).take(32))).unwrap()
}

fn cart() -> Target {
    Target::Child(Scope::named("default"), ChildId::of_name(&Name::new("cart").unwrap()))
}

fn start(name: &str) -> Request {
    let spec = ChildSpec { name: Name::new(name).ok(), ..ChildSpec::new("cart", "") };
    command(Command::Start { scope: Scope::named("default"), spec })
}

fn command(command: Command) -> Request {
    Request::Command { command, timeout: TIMEOUT }
}

fn call() -> Request {
    Request::Call { to: cart(), payload: "?".into(), timeout: TIMEOUT }
}

impl Pair {
    fn new(configs: [Config; 2]) -> Self {
        Self {
            drivers: configs
                .map(|config| Driver::new(config, plain(), SEED, now(Duration::ZERO)).unwrap()),
            elapsed: Duration::ZERO,
            connections: BTreeSet::new(),
            last_connection: 0,
            inputs: VecDeque::new(),
            ignores: |_| false,
            log: Vec::new(),
        }
    }

    /// Returns a cluster that runs the child `cart`, as its process 1.
    fn with_cart() -> Self {
        Self::with_cart_and([plain(), plain()])
    }

    fn with_access(access: [Access; 2]) -> Self {
        let driver = |node: usize| {
            Driver::new(config(node), access[node].clone(), SEED, now(Duration::ZERO)).unwrap()
        };
        Self { drivers: [0, 1].map(driver), ..Self::new([0, 1].map(config)) }
    }

    fn with_cart_and(access: [Access; 2]) -> Self {
        let mut pair = Self::with_access(access);
        pair.run(2);
        pair.request(0, start("cart"));
        pair.run(1);
        assert_matches!(pair.responses()[..], [Response::Command(Reply::Start(Ok(_)))]);
        pair.log.clear();
        pair
    }

    fn handle(&mut self, node: usize, input: Input<()>) {
        self.drivers[node].handle(now(self.elapsed), input);
        while let Some(output) = self.drivers[node].poll_output() {
            if !matches!(output, Output::Send { .. }) {
                self.log.push(output.clone());
            }
            if !(self.ignores)(&output) {
                self.carry_out(node, output);
            }
        }
    }

    fn carry_out(&mut self, node: usize, output: Output<()>) {
        if let Output::Dial { address, .. } = output {
            self.connect(node, address);
        } else if let Output::Send { connection, bytes } = output {
            self.inputs.push_back((1 - node, Input::Received { connection, bytes }));
        } else if let Output::Disconnect { connection } = output {
            self.close(connection);
        } else if let Output::AwaitCapacity { call, .. } = output {
            self.inputs.push_back((node, Input::Answer { call, result: Ok(Blob::default()) }));
        } else if let Output::Start(start) = output {
            let event = ProcessEvent::Started;
            self.inputs.push_back((node, Input::Process { number: start.number, event }));
        } else if let Output::Stop { number, .. } = output {
            let event = ProcessEvent::Stopped { state: None, is_state_lost: false };
            self.inputs.push_back((node, Input::Process { number, event }));
        }
    }

    /// Each address leads to the other node.
    fn connect(&mut self, node: usize, address: Address) {
        self.last_connection += 1;
        let connection = self.last_connection;
        self.connections.insert(connection);
        self.inputs.push_back((
            node,
            Input::Connected { connection, origin: Direction::Dialled(address) },
        ));
        self.inputs.push_back((
            1 - node,
            Input::Connected { connection, origin: Direction::Accepted(None) },
        ));
    }

    fn close(&mut self, connection: u64) {
        if self.connections.remove(&connection) {
            // A close discards the bytes that are on their way.
            self.inputs.retain(|(_, input)| {
                !matches!(input, Input::Received { connection: other, .. } if *other == connection)
            });
            self.inputs.extend([0, 1].map(|node| (node, Input::Disconnected { connection })));
        }
    }

    fn close_all(&mut self) {
        self.connections.clone().into_iter().for_each(|connection| self.close(connection));
    }

    fn request(&mut self, node: usize, request: Request) {
        self.handle(node, Input::Request { tag: (), request });
    }

    /// Answers the calls in the log, and clears it.
    fn answer_all(&mut self, reply: &Blob) {
        for output in mem::take(&mut self.log) {
            if let Output::Deliver { call: Some(call), .. } = output {
                self.handle(0, Input::Answer { call, result: Ok(reply.clone()) });
            }
        }
        self.deliver_all();
    }

    fn deliver_all(&mut self) {
        while let Some((node, input)) = self.inputs.pop_front() {
            self.handle(node, input);
        }
    }

    fn run(&mut self, seconds: u64) {
        let end = self.elapsed + Duration::from_secs(seconds);
        while self.elapsed < end {
            self.inputs.extend([(0, Input::Tick), (1, Input::Tick)]);
            self.deliver_all();
            self.elapsed += TICK;
        }
    }

    fn count(&self, counts: impl Fn(&Output<()>) -> bool) -> usize {
        self.log.iter().filter(|output| counts(output)).count()
    }

    fn deliveries(&self) -> usize {
        self.count(|output| matches!(output, Output::Deliver { .. }))
    }

    fn responses(&self) -> Vec<Response> {
        let responses = self.log.iter().filter_map(|output| {
            let Output::Response { response, .. } = output else { return None };
            Some(response.clone())
        });
        responses.collect()
    }

    fn missed(&self) -> Vec<Obligation> {
        let missed = self.log.iter().filter_map(|output| {
            let Output::Event(Event::ContractViolated { obligation, .. }) = output else {
                return None;
            };
            Some(*obligation)
        });
        missed.collect()
    }

    fn rejections(&self) -> Vec<RejectionKind> {
        let kinds = self.log.iter().filter_map(|output| {
            let Output::Event(Event::HandshakeFailed { kind, .. }) = output else { return None };
            Some(*kind)
        });
        kinds.collect()
    }

    fn assert_converges(&mut self) {
        self.run(10);
        self.log.clear();
        self.request(1, command(Command::Converged));
        self.run(5);
        assert_eq!(self.responses(), [Response::Command(Reply::Converged(Ok(())))]);
        assert!(self.drivers[1].view().up(&id(0)).is_some());
        assert_eq!(self.connections.len(), 1);
    }
}

#[test]
fn writes_that_are_reordered_repeated_or_lost_end_the_session_with_a_report() {
    type Damage = fn(&mut VecDeque<(usize, Input<()>)>);
    let damages: [(Damage, usize); 3] = [
        (|writes| writes.rotate_right(1), 0),
        (|writes| writes.insert(10, writes[9].clone()), 10),
        (|writes| drop(writes.remove(50)), 50),
    ];
    for (damage, intact) in damages {
        let mut pair = Pair::with_cart();
        pair.handle(1, Input::Tick);
        pair.deliver_all();
        (0..100).for_each(|_| pair.request(1, call()));
        damage(&mut pair.inputs);
        pair.deliver_all();
        assert_eq!(pair.missed(), [Obligation::Send]);
        assert_eq!(pair.deliveries(), intact);
        assert_eq!(pair.responses().len(), 100, "all calls fail at once");
        pair.assert_converges();
    }
}

#[test]
fn call_that_is_repeated_in_the_next_session_is_not_delivered_again() {
    let mut pair = Pair::with_cart();
    pair.request(1, call());
    let Some((_, Input::Received { bytes, .. })) = pair.inputs.back().cloned() else { panic!() };
    pair.deliver_all();
    pair.close_all();
    pair.run(5);

    let connection = *pair.connections.first().unwrap();
    pair.handle(0, Input::Received { connection, bytes });
    assert_eq!(pair.deliveries(), 1);
    assert_eq!(pair.missed(), [Obligation::Send]);
}

/// Restarts node 0 with the same seed, and lets it start a child before it meets node 1.
fn restart_with_wall_time_of(elapsed: Duration) -> Pair {
    let mut pair = Pair::with_cart();
    pair.close_all();
    pair.drivers[0] = Driver::new(config(0), plain(), SEED, now(elapsed)).unwrap();
    pair.request(0, start("second"));
    pair.run(10);
    pair
}

#[test]
fn repeated_seed_does_no_harm() {
    for later_ms in 1..=4 {
        let mut pair = restart_with_wall_time_of(Duration::from_millis(later_ms));
        pair.assert_converges();
        for driver in &pair.drivers {
            let running = driver.view().children.values().filter(|child| child.process.is_some());
            assert_eq!(running.count(), 2);
        }
    }
}

#[test]
fn repeated_seed_is_refused_if_the_wall_time_repeats_too() {
    let pair = restart_with_wall_time_of(Duration::ZERO);
    let exits = pair.count(|output| {
        matches!(output, Output::Exit(ExitReason::Refused { reason }) if reason.contains("seed"))
    });
    assert_eq!(exits, 1);
    assert_eq!(pair.drivers[1].view().children.len(), 1);
}

#[test]
fn node_that_dials_itself_stops_dialling() {
    let alias = Address::new("localhost").unwrap();
    let config = Config { seeds: vec![alias.clone()], ..config(0) };
    let mut driver = Driver::<()>::new(config, plain(), SEED, now(Duration::ZERO)).unwrap();
    let mut dials = 0;
    for now in (0..1_000).map(|tick| now(TICK * tick)) {
        driver.handle(now, Input::Tick);
        while let Some(output) = driver.poll_output() {
            if let Output::Dial { address, .. } = output {
                dials += 1;
                driver.handle(
                    now,
                    Input::Connected { connection: 0, origin: Direction::Dialled(address) },
                );
                driver.handle(
                    now,
                    Input::Connected { connection: 1, origin: Direction::Accepted(None) },
                );
            } else if let Output::Send { connection, bytes } = output {
                driver.handle(now, Input::Received { connection: 1 - connection, bytes });
            }
        }
    }
    assert_eq!(dials, 1);
    assert!(driver.node().is_ready());
}

#[test]
fn node_with_the_name_of_its_seed_is_refused() {
    let mut pair = Pair::new([0, 1].map(config));
    let twin = Config { id: id(0), ..config(1) };
    pair.drivers[1] = Driver::new(twin, plain(), [8; 32], now(Duration::ZERO)).unwrap();
    pair.run(5);
    assert_eq!(pair.count(|output| matches!(output, Output::Exit(ExitReason::Refused { .. }))), 1);
    assert!(pair.drivers[0].poll_timeout().is_some());
}

#[test]
fn joining_node_learns_why_it_is_refused() {
    for joiner in 0..2 {
        let mut configs = [0, 1].map(|node| Config::new(id(node), address(node)));
        configs[joiner].seeds.push(address(1 - joiner));
        configs[joiner].rule = Rule::newest();
        let mut pair = Pair::new(configs);
        pair.run(2);
        let exits = pair.count(|output| {
            matches!(output, Output::Exit(ExitReason::Refused { reason }) if reason.contains("rule"))
        });
        assert_eq!(exits, 1, "node {joiner} joins");
    }
}

#[test]
fn messages_to_a_slow_peer_are_refused_and_the_accepted_ones_arrive() {
    let mut pair = Pair::with_cart();
    let payload = Blob::from(vec![0; 1_020 << 10]);
    for _ in 0..10 {
        pair.request(1, Request::Send { to: cart(), payload: payload.clone() });
    }
    pair.deliver_all();
    assert_eq!(pair.deliveries(), 5, "the fifth fills the queue");
    for response in &pair.responses()[5..] {
        let Response::Sent(Err(CallError::Failed { failure, .. })) = response else { panic!() };
        assert_eq!(*failure, CallFailure::Overloaded);
    }
}

#[test]
fn replies_beyond_the_limit_of_the_queue_fail_only_their_calls() {
    let mut pair = Pair::with_cart();
    (0..40).for_each(|_| pair.request(1, call()));
    pair.deliver_all();
    pair.answer_all(&vec![0; 1_020 << 10].into());
    let responses = pair.responses();
    assert_eq!(responses.len(), 40);
    assert!(responses[..33].iter().all(|response| matches!(response, Response::Call(Ok(_)))));
    for response in &responses[33..] {
        assert_matches!(response, Response::Call(Err(error)) if !error.is_safe_to_retry());
    }
}

#[test]
fn other_frames_beyond_the_limit_of_the_queue_end_the_session() {
    let mut pair = Pair::with_cart();
    let frame = Blob::from(vec![0; 1 << 20]);
    for (frames, refusals) in [(63, 0), (1, 1)] {
        (0..frames).for_each(|_| pair.drivers[0].send(id(1), Lane::Bulk, frame.clone()));
        let is_refusal = |output: &&_| matches!(output, Output::Event(Event::Refused { .. }));
        assert_eq!(pair.drivers[0].outputs.iter().filter(is_refusal).count(), refusals);
    }
    assert_eq!(pair.drivers[0].connections.queued_bytes(&id(1)), 0);
}

#[test]
fn leave_waits_for_open_calls_and_refuses_new_ones() {
    let mut pair = Pair::with_cart();
    pair.request(1, call());
    pair.request(1, command(Command::Leave));
    pair.run(2);
    pair.request(1, Request::Send { to: cart(), payload: "late".into() });
    assert_eq!(pair.responses(), [Response::Sent(Err(RequestError::NotReady.into()))]);

    pair.answer_all(&"!".into());
    pair.run(1);
    let reply = Response::Call(Ok(Blob::from("!").into()));
    assert_eq!(pair.responses(), [reply, Response::Command(Reply::Leave(Ok(())))]);
}

/// Crashes the child, and begins a call of node 1 that is retried until the next start is reported.
fn call_restarting_child() -> Pair {
    let mut pair = Pair::with_cart();
    pair.ignores = |output| matches!(output, Output::Start(_));
    let event = ProcessEvent::Exited { failure: Some("it has crashed".into()) };
    pair.handle(0, Input::Process { number: 1, event });
    pair.request(1, call());
    pair.run(2);
    pair
}

#[test]
fn leave_waits_for_a_call_between_two_attempts() {
    let mut pair = call_restarting_child();
    pair.request(1, command(Command::Leave));
    pair.run(2);
    pair.handle(0, Input::Process { number: 2, event: ProcessEvent::Started });
    pair.run(1);
    pair.answer_all(&"!".into());
    pair.run(1);
    let reply = Response::Call(Ok(Blob::from("!").into()));
    assert_eq!(pair.responses(), [reply, Response::Command(Reply::Leave(Ok(())))]);
}

#[test]
fn messages_that_arrive_during_a_move_reach_the_next_process() {
    let mut configs = [0, 1].map(config);
    configs[1].kinds.push("cart".into());
    let mut pair = Pair::new(configs);
    pair.run(2);
    pair.request(0, start("cart"));
    pair.run(1);
    let process = pair.drivers[0].view().process(&cart()).unwrap();
    let source = usize::from(*process.node() == id(1));
    pair.ignores = |output| matches!(output, Output::Stop { .. });
    pair.request(source, command(Command::Leave));
    pair.run(1);
    pair.log.clear();
    let payloads = ["1", "2", "3"].map(Blob::from);
    for payload in payloads.clone() {
        pair.request(1 - source, Request::Send { to: cart(), payload });
    }
    pair.run(1);
    assert_eq!(pair.deliveries(), 0);

    let event = ProcessEvent::Stopped { state: Some("state".into()), is_state_lost: false };
    pair.handle(source, Input::Process { number: process.number, event });
    pair.run(1);
    let delivered = pair.log.iter().filter_map(|output| {
        let Output::Deliver { payload, .. } = output else { return None };
        Some(Blob::from(&**payload))
    });
    assert_eq!(Vec::from_iter(delivered), payloads);
}

#[test]
fn retried_call_keeps_its_deadline() {
    let mut pair = call_restarting_child();
    pair.run(3);
    pair.handle(0, Input::Process { number: 2, event: ProcessEvent::Started });
    pair.run(TIMEOUT.as_secs() - 6);
    assert_eq!((pair.deliveries(), pair.responses()), (1, vec![]));
    pair.run(2);
    assert_eq!(pair.responses(), [Response::Call(Err(CallError::TimedOut { timeout: TIMEOUT }))]);
}

#[test]
fn leave_waits_for_the_calls_of_a_peer_which_begins_no_new_ones() {
    let mut pair = Pair::with_cart();
    pair.request(0, command(Command::Spawn { precedence: Default::default() }));
    let Some(Response::Command(Reply::Spawn(Ok(process)))) = pair.responses().pop() else {
        panic!()
    };
    let to = Target::Process(process);
    pair.log.clear();

    pair.request(1, Request::Call { to: to.clone(), payload: "?".into(), timeout: TIMEOUT });
    let Target::Child(scope, child) = cart() else { unreachable!() };
    pair.request(0, command(Command::Terminate { scope, child }));
    pair.run(1);
    pair.request(0, command(Command::Leave));
    pair.run(2);
    pair.request(1, Request::Send { to, payload: "late".into() });
    assert_eq!(
        pair.responses()[1..],
        [Response::Sent(Err(CallError::Unreachable { node: id(0) }))]
    );

    pair.answer_all(&"!".into());
    pair.run(1);
    let reply = Response::Call(Ok(Blob::from("!").into()));
    assert_eq!(pair.responses(), [reply, Response::Command(Reply::Leave(Ok(())))]);
}

#[test]
fn leave_interrupts_a_call_after_half_of_its_timeout() {
    let mut pair = Pair::with_cart();
    pair.request(1, call());
    pair.request(1, command(Command::Leave));
    pair.run(11);
    assert!(pair.responses().contains(&Response::Command(Reply::Leave(Ok(())))));
    assert!(pair.responses().contains(&Response::Call(Err(RequestError::Interrupted.into()))));
}

#[test]
fn leave_reports_a_peer_that_has_not_answered_its_go_away() {
    let mut pair = Pair::with_cart();
    pair.request(1, command(Command::Spawn { precedence: Default::default() }));
    let Some(Response::Command(Reply::Spawn(Ok(process)))) = pair.responses().pop() else {
        panic!()
    };
    // The peer does not answer while this call is open.
    let to = Target::Process(process);
    pair.request(0, Request::Call { to, payload: "?".into(), timeout: TIMEOUT });
    pair.run(1);
    pair.request(1, command(Command::Leave));
    pair.run(11);
    let error = LeaveError::TimedOut { remaining: 0, unaware: vec![id(0)], unshared: Vec::new() };
    let responses = pair.responses();
    assert!(responses.contains(&Response::Command(Reply::Leave(Err(error)))), "{responses:?}");
}

#[test]
fn heartbeats_overtake_the_messages_that_the_shell_has_not_delivered() {
    let mut pair = Pair::with_cart();
    let driver = &mut pair.drivers[0];
    driver.handle(now(pair.elapsed), Input::Request { tag: (), request: call() });
    driver.handle(now(pair.elapsed + Duration::from_millis(500)), Input::Tick);
    assert_matches!(driver.poll_output(), Some(Output::Send { .. }));
}

#[test]
fn start_without_an_answer_is_reported_and_fails() {
    let mut pair = Pair::with_cart();
    pair.ignores = |output| matches!(output, Output::Start(_));
    pair.request(0, start("second"));
    pair.run(12);
    assert_eq!(pair.missed(), [Obligation::Start]);
    let [Response::Command(Reply::Start(Err(error)))] = &pair.responses()[..] else { panic!() };
    assert!(matches!(error, StartChildError::Failed { .. }), "{error}");
}

#[test]
fn stop_without_an_answer_is_reported_and_a_pause_does_not_count() {
    let mut pair = Pair::with_cart();
    pair.ignores = |output| matches!(output, Output::Stop { .. });
    let Target::Child(scope, child) = cart() else { unreachable!() };
    pair.request(0, command(Command::Terminate { scope, child }));
    pair.elapsed += Duration::from_secs(600);
    pair.run(7);
    assert_eq!(pair.missed(), []);
    pair.run(2);
    assert_eq!(pair.missed(), [Obligation::Stop]);
}

#[test]
fn stopping_process_gets_no_message_and_its_exit_counts_as_a_lost_state() {
    let mut pair = Pair::with_cart();
    pair.ignores = |output| matches!(output, Output::Stop { .. });
    pair.request(0, command(Command::Leave));
    pair.run(1);
    pair.request(1, call());
    pair.deliver_all();
    assert_eq!((pair.deliveries(), pair.responses()), (0, vec![]), "the call waits for the child");

    pair.handle(0, Input::Process { number: 1, event: ProcessEvent::Exited { failure: None } });
    let losses = pair.count(|output| {
        matches!(output, Output::Event(Event::StateLost { reason: StateLoss::Failed, .. }))
    });
    assert_eq!(losses, 1);
}

#[test]
fn loser_continues_if_the_winner_ends_before_it_has_answered_the_merge() {
    for is_answered in [false, true] {
        // Two clusters each run the cart, and then meet. The older cart wins.
        let alone = |node| Config { kinds: vec!["cart".into()], seeds: vec![], ..config(node) };
        let mut pair = Pair::new([0, 1].map(alone));
        for node in [0, 1] {
            pair.run(1);
            pair.request(node, start("cart"));
        }
        pair.run(1);
        pair.ignores = |output| matches!(output, Output::Stop { .. });
        pair.handle(1, Input::Seeds(vec![address(0)]));
        pair.run(1);
        let event = ProcessEvent::Stopped { state: Some("milk".into()), is_state_lost: false };
        pair.handle(1, Input::Process { number: 1, event });
        pair.run(1);
        assert_eq!(pair.count(|output| matches!(output, Output::Merge { number: 1, .. })), 1);

        if is_answered {
            pair.handle(0, Input::Merged { number: 1, is_merged: true });
        }
        pair.handle(0, Input::Process { number: 1, event: ProcessEvent::Exited { failure: None } });
        pair.run(1);
        let is_resumed = |output: &Output<_>| matches!(output, Output::Start(start) if start.state == Some("milk".into()));
        assert_eq!(pair.count(is_resumed), usize::from(!is_answered));
        assert_eq!(
            pair.count(|output| matches!(output, Output::Event(Event::StateLost { .. }))),
            0
        );
    }
}

#[test]
fn process_that_stops_without_a_request_starts_again() {
    let mut pair = Pair::with_cart();
    let event = ProcessEvent::Stopped { state: None, is_state_lost: false };
    pair.handle(0, Input::Process { number: 1, event });
    pair.run(1);
    assert_eq!(pair.count(|output| matches!(output, Output::Start(_))), 1);
}

#[test]
fn node_that_stops_ends_all_that_is_open() {
    let mut pair = Pair::with_cart();
    let process = pair.drivers[0].view().process(&cart()).unwrap();
    pair.request(0, call());
    pair.request(0, Request::Monitor(process));

    pair.elapsed = Duration::ZERO;
    pair.request(0, call());
    let expected = [
        Response::Call(Err(RequestError::Interrupted.into())),
        Response::Ended(EndReason::NodeDown),
        Response::Call(Err(RequestError::NotReady.into())),
    ];
    assert_eq!(pair.responses(), expected);
    assert_eq!(pair.count(|output| matches!(output, Output::Stop { .. })), 1);
    assert_eq!(pair.count(|output| matches!(output, Output::Exit(_))), 1);
    assert!(pair.connections.is_empty() && pair.drivers[0].poll_timeout().is_none());
}

#[test]
fn ticks_that_keep_coming_late_are_reported_once() {
    let mut pair = Pair::with_cart();
    for (ticks, missed) in [(3, &[][..]), (10, &[Obligation::Tick])] {
        for _ in 0..ticks {
            pair.elapsed += Duration::from_millis(1_001);
            pair.handle(0, Input::Tick);
        }
        assert_eq!(pair.missed(), missed);
    }
}

#[test]
fn reused_number_of_a_connection_is_reported() {
    let mut pair = Pair::with_cart();
    let connection = *pair.connections.first().unwrap();
    pair.handle(0, Input::Connected { connection, origin: Direction::Accepted(None) });
    assert_eq!(pair.missed(), [Obligation::Disconnect]);
}

#[test]
fn cancelled_request_gets_no_response() {
    let mut pair = Pair::with_cart();
    pair.request(1, call());
    pair.drivers[1].cancel(|()| true);
    pair.close_all();
    pair.deliver_all();
    assert_eq!(pair.responses(), []);
}

fn connection_of(input: &Input<()>) -> Option<u64> {
    let (Input::Connected { connection, .. }
    | Input::Received { connection, .. }
    | Input::Disconnected { connection }) = input
    else {
        return None;
    };
    Some(*connection)
}

/// Generates inputs that need not fit the state of the driver.
fn any_input() -> impl Strategy<Value = Input<()>> {
    let events = vec![
        ProcessEvent::Started,
        ProcessEvent::Ignored,
        ProcessEvent::StartFailed { reason: "?".into() },
        ProcessEvent::Exited { failure: None },
        ProcessEvent::Stopped { state: Some("?".into()), is_state_lost: true },
    ];
    let requests = vec![call(), call(), start("cart"), start("second"), command(Command::Leave)];
    (0..4_u64, select(events), select(requests)).prop_flat_map(|(number, event, request)| {
        select(vec![
            Input::Connected { connection: number, origin: Direction::Dialled(address(0)) },
            Input::DialFailed { address: address(0), is_refused: true },
            Input::Received { connection: number, bytes: vec![0; 7] },
            Input::Disconnected { connection: number },
            Input::Process { number, event },
            Input::Answer { call: CallId(1, number), result: Ok("!".into()) },
            Input::Merged { number, is_merged: false },
            Input::Persisted { number, is_stored: true },
            Input::Request { tag: (), request },
            Input::Seeds(vec![address(0), address(1)]),
        ])
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(64)))]

    #[test]
    fn no_input_panics_and_each_request_gets_one_response(
        steps in list((0..2_usize, any_input(), 0..2_000_u64, any::<bool>()), 0..60),
    ) {
        let mut pair = Pair::with_cart();
        let mut requests = 0;
        for (node, input, pause_ms, delivers) in steps {
            requests += usize::from(matches!(input, Input::Request { .. }));
            pair.elapsed += Duration::from_millis(pause_ms);
            pair.handle(node, input);
            if delivers {
                pair.deliver_all();
            }
        }
        pair.run(2 * TIMEOUT.as_secs());
        prop_assert_eq!(pair.responses().len(), requests);
    }

    /// Both nodes dial each other at two addresses. Connections overtake each other, and break.
    #[test]
    fn nodes_agree_on_one_connection(steps in list((0..12_u8, any::<usize>()), 0..150)) {
        let mut pair = Pair::new([0, 1].map(|node| {
            Config { seeds: vec![address(1 - node), address(9)], ..config(node) }
        }));
        for (step, choice) in steps {
            if step == 0 {
                pair.close(pair.last_connection.saturating_sub(choice as u64 % 4));
            } else if step == 1 || pair.inputs.is_empty() {
                pair.elapsed += 3 * TICK;
                pair.handle(choice % 2, Input::Tick);
            } else {
                let queue = |(node, input): &(usize, Input<()>)| (*node, connection_of(input));
                let chosen = queue(&pair.inputs[choice % pair.inputs.len()]);
                let first = pair.inputs.iter().position(|input| queue(input) == chosen).unwrap();
                let (node, input) = pair.inputs.remove(first).unwrap();
                pair.handle(node, input);
            }
        }
        pair.run(1);
        prop_assert_eq!(pair.missed(), []);
        pair.assert_converges();
    }
}

/// An input that changes nothing, and keeps a shell from passing a tick.
fn other_work() -> Input<()> {
    Input::Merged { number: 99, is_merged: true }
}

#[test]
fn node_that_is_behind_waits_longer_for_a_silent_member() {
    let mut pair = Pair::with_cart();
    let is_down = |output: &Output<()>| matches!(output, Output::Event(Event::MemberDown { .. }));
    for _ in 0..1_200 {
        pair.elapsed += TICK;
        pair.handle(0, other_work());
    }
    assert!(!pair.log.iter().any(is_down));

    assert!(pair.drivers[0].poll_timeout() < Some(now(pair.elapsed).time()), "a tick is due");
    pair.handle(0, Input::Tick);
    assert!(pair.log.iter().any(is_down));
}

#[test]
fn node_that_is_never_idle_but_keeps_up_has_a_small_lag() {
    let mut pair = Pair::with_cart();
    for _ in 0..1_200 {
        pair.elapsed += TICK;
        pair.inputs.extend([(0, other_work()), (1, Input::Tick)]);
        pair.deliver_all();
        assert!(pair.drivers[0].lag.current() < Duration::from_secs(1));
    }
}

fn certificate(authority: &Authority, node: usize) -> Access {
    let [chain, key] = authority.issue(id(node).as_str());
    Access::new("shop", Credentials::tls(chain, key, authority.pem()).unwrap())
}

#[test]
fn only_an_unauthenticated_node_sends_plain_text() {
    let authority = Authority::new("shop");
    for (access, is_readable) in [
        ([plain(), plain()], true),
        ([0, 1].map(|_| Access::new("shop", secret(0))), false),
        ([0, 1].map(|node| certificate(&authority, node)), false),
    ] {
        let mut pair = Pair::with_cart_and(access);
        pair.request(
            1,
            Request::Send { to: cart(), payload: vec![b'x'; PAYLOAD_BYTES_MAX].into() },
        );
        let Some((_, Input::Received { bytes, .. })) = pair.inputs.back() else { panic!() };
        assert_eq!(bytes.windows(8).any(|part| part == b"xxxxxxxx"), is_readable);
        pair.deliver_all();
        assert_eq!(pair.deliveries(), 1);
    }
}

#[test]
fn nodes_that_cannot_talk_both_say_why_and_the_joiner_starts_no_cluster() {
    use RejectionKind::{OtherCluster, WrongCertificate, WrongSecret};
    let with = |first_byte| Access::new("shop", secret(first_byte));
    for (access, kinds) in [
        ([with(0), with(1)], [WrongSecret; 2]),
        ([with(0), plain()], [WrongSecret; 2]),
        ([plain(), Access::unauthenticated("shed")], [OtherCluster; 2]),
        // The seed cannot tell which of the two differs, and names both.
        ([with(0), Access::new("shed", secret(0))], [WrongSecret, OtherCluster]),
        ([0, 1].map(|node| certificate(&Authority::new("own"), node)), [WrongCertificate; 2]),
    ] {
        let mut pair = Pair::with_access(access);
        pair.run(10);
        assert_eq!(pair.rejections()[..2], kinds);
        assert_eq!(
            pair.count(|output| matches!(output, Output::Exit(ExitReason::Refused { .. }))),
            1
        );
        assert!(pair.connections.is_empty());
    }
}

#[test]
fn other_version_of_the_handshake_is_reported_by_both_sides() {
    for origin in [Direction::Accepted(None), Direction::Dialled(address(9))] {
        let mut pair = Pair::with_cart();
        pair.handle(0, Input::Connected { connection: 99, origin });
        pair.handle(0, Input::Received { connection: 99, bytes: b"ordu\x02\x00".into() });
        pair.run(1);
        assert_eq!(pair.rejections(), [RejectionKind::Incompatible]);
    }
}

#[test]
fn unusable_access_is_refused() {
    for (access, seed, words) in [
        (Access::new("shop", secret(0)), [0; 32], "secure random"),
        (Access::unauthenticated(""), SEED, "1 to 64"),
        (certificate(&Authority::new("shop"), 1), SEED, "not for node"),
    ] {
        let error = Driver::<()>::new(config(0), access, seed, now(Duration::ZERO)).unwrap_err();
        assert!(std::format!("{error}").contains(words), "{error}");
    }
}

#[test]
fn rotation_ends_only_outdated_sessions() {
    let mut pair = Pair::with_cart_and([0, 1].map(|_| Access::new("shop", secret(0))));
    for driver in &mut pair.drivers {
        driver.set_credentials(&Credentials::secrets(secret(1), secret(0))).unwrap();
        assert!(driver.end_outdated_sessions().is_empty());
    }
    pair.drivers[0].set_credentials(&secret(1).into()).unwrap();
    assert_eq!(pair.drivers[0].end_outdated_sessions(), [id(1)].into());
    pair.assert_converges();
    assert!(pair.drivers[0].end_outdated_sessions().is_empty());
}

#[test]
fn silent_strangers_are_limited_and_keep_no_member_out() {
    let mut pair = Pair::with_access([0, 1].map(|_| Access::new("shop", secret(0))));
    for connection in 1_000..2_000 {
        pair.connections.insert(connection);
        pair.handle(0, Input::Connected { connection, origin: Direction::Accepted(None) });
    }
    assert_eq!((pair.connections.len(), pair.rejections().len()), (64, 8));
    pair.handle(0, Input::Received { connection: 1_999, bytes: b"ordu\x01\x00".into() });
    assert_eq!(pair.rejections()[8..], [RejectionKind::WrongSecret], "noise hides no other report");
    pair.run(1);
    assert!(pair.drivers[1].view().up(&id(0)).is_some());
    pair.assert_converges();
}

#[test]
fn stranger_gets_few_signatures_even_if_garbage_follows_its_hello() {
    let authority = Authority::new("shop");
    let mut pair = Pair::with_access([0, 1].map(|node| certificate(&authority, node)));
    pair.handle(1, Input::Connected { connection: 9, origin: Direction::Dialled(address(0)) });
    let hello = pair.inputs.drain(..).find_map(|(_, input)| {
        let Input::Received { bytes, .. } = input else { return None };
        Some(bytes)
    });
    let bytes = [hello.unwrap(), vec![0x17, 3, 3, 0, 32], vec![0; 32]].concat();
    for connection in 0..20 {
        let origin = Direction::Accepted(Some([192, 0, 2, 1].into()));
        pair.handle(0, Input::Connected { connection, origin });
        pair.handle(0, Input::Received { connection, bytes: bytes.clone() });
        pair.handle(0, Input::Disconnected { connection });
    }
    assert_eq!(pair.inputs.len(), 8, "so many answers have left");
}

#[test]
fn one_way_messages_need_credits_which_return_also_after_a_lost_session() {
    let mut pair = Pair::with_cart();
    for is_lost in [false, true, false] {
        pair.log.clear();
        for _ in 0..=CREDITS {
            pair.request(1, Request::Send { to: cart(), payload: "!".into() });
        }
        let is_refused = |response: &Response| matches!(response, Response::Sent(Err(_)));
        assert_eq!(pair.responses().iter().position(is_refused), Some(CREDITS));
        if is_lost {
            pair.close_all();
        }
        pair.run(2);
        assert_eq!(pair.deliveries(), if is_lost { 0 } else { CREDITS });
    }
}

#[test]
fn subscriber_learns_once_of_the_publications_that_found_no_capacity() {
    let mut pair = Pair::with_cart();
    let scope = Scope::named("default");
    let group = Name::new("news").unwrap();
    let process = pair.drivers[0].view().process(&cart()).unwrap();
    let join = Command::JoinGroup {
        scope,
        group: group.clone(),
        process,
        metadata: Blob::default(),
        replicas: Replicas::One,
    };
    pair.request(0, command(join));
    pair.run(1);
    let publish = Request::Publish { scope, group, payload: vec![0; 1_000_000].into() };
    (0..10).for_each(|_| pair.request(1, publish.clone()));
    pair.run(1);
    assert_eq!(pair.deliveries(), 5);
    assert_eq!(pair.count(|output| matches!(output, Output::Gap { .. })), 1);
}

/// Each node numbers its own processes, so a number alone does not identify a subscriber.
#[test]
fn subscription_outlasts_that_of_a_remote_process_with_the_same_number() {
    let mut pair = Pair::with_cart();
    let scope = Scope::named("default");
    let group = Name::new("news").unwrap();
    let local = pair.drivers[0].view().process(&cart()).unwrap();
    pair.request(1, command(Command::Spawn { precedence: Precedence::default() }));
    let [Response::Command(Reply::Spawn(Ok(remote)))] = &pair.responses()[..] else {
        panic!("the process was not spawned");
    };
    assert_eq!(remote.number, local.number);
    for (node, process) in [(0, local), (1, remote.clone())] {
        let group = group.clone();
        let metadata = Blob::default();
        let replicas = Replicas::One;
        let join = Command::JoinGroup { scope, group, process, metadata, replicas };
        pair.request(node, command(join));
        pair.run(1);
    }
    pair.request(1, command(Command::LeaveGroup { scope, group, process: remote.clone() }));
    pair.run(1);

    pair.log.clear();
    pair.close_all();
    pair.run(2);
    assert_ne!(pair.count(|output| matches!(output, Output::Gap { .. })), 0);
}

#[test]
fn payload_that_equals_a_question_is_delivered_or_refused() {
    let mut pair = Pair::with_cart();
    pair.request(1, Request::Send { to: cart(), payload: ASK_CAPACITY.into() });
    pair.request(1, Request::Call { to: cart(), payload: ASK_CAPACITY.into(), timeout: TIMEOUT });
    pair.run(1);
    assert_eq!(pair.deliveries(), 1);
    assert_matches!(pair.responses()[..], [Response::Sent(Ok(_)), Response::Call(Err(_))]);
}

#[test]
fn node_that_stops_answers_a_call_between_two_attempts() {
    let mut pair = call_restarting_child();
    assert_eq!(pair.responses(), []);

    // A clock that runs backwards stops the node.
    pair.elapsed = Duration::ZERO;
    pair.handle(1, Input::Tick);
    assert_eq!(pair.responses(), [Response::Call(Err(RequestError::Interrupted.into()))]);
}

/// Returns the answer of node 0 to a start under `supervisor`, after `declare` has changed node 1.
fn start_under(supervisor: &str, declare: fn(&mut Config)) -> Result<(), StartChildError> {
    let mut configs = [0, 1].map(config);
    declare(&mut configs[1]);
    let mut pair = Pair::new(configs);
    pair.run(2);
    let spec = ChildSpec::new("cart", "");
    pair.request(0, command(Command::Start { scope: Scope::named(supervisor), spec }));
    pair.run(1);
    let [Response::Command(Reply::Start(result))] = &pair.responses()[..] else { panic!() };
    result.clone().map(drop)
}

#[test]
fn misspelt_supervisor_is_refused_only_where_it_could_lose_a_mode() {
    let with_mode = |config: &mut Config| {
        config.modes.insert(Scope::named("locks"), Mode::Quorum(Quorum::Uniform));
        config.namespaces.insert((Namespace::Supervisor, "carts".into()));
    };
    let refusal = StartChildError::UnknownSupervisor { scope: Scope::named("lock") };
    assert_eq!(start_under("lock", with_mode), Err(refusal));
    assert_eq!(start_under("carts", with_mode), Ok(()));
    assert_eq!(start_under("default", with_mode), Ok(()));
    assert_eq!(start_under("lock", |_| ()), Ok(()));
}
