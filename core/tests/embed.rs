//! A minimal event loop that runs a cluster without an async runtime, as an embedder would write
//! it.
//!
//! Messages take one millisecond and are never lost. The simulator tests faults.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ordu_core::messages::{CallInfo, Payload, RouterInput, RouterOutput};
use ordu_core::{
    Address, Blob, CallError, ChildSpec, Command, Config, Driver, DriverOutput, Input, Name,
    NodeId, Output, Precedence, ProcessEvent, Replicas, Reply, Scope, Target, Time, WallTime,
};

const DELAY: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// An embedder may move a node to another thread, and read it from several.
const _: () = {
    const fn check<T: Send + Sync>() {}
    check::<Driver<u64>>();
};

/// What a node handles.
enum Work {
    Input(Input),
    Message(RouterInput<u64>),
    Frame { from: NodeId, frame: Blob },
}

struct Cluster {
    now: Time,
    members: BTreeMap<NodeId, Driver<u64>>,
    planned: VecDeque<(Time, NodeId, Work)>,
    replies: BTreeMap<u64, Reply>,
    /// The results of calls, by tag.
    results: BTreeMap<u64, Result<Payload, CallError>>,
    request_ids: u64,
}

fn id(node: &str) -> NodeId {
    NodeId::new(node).unwrap()
}

fn spec(name: Option<&str>) -> ChildSpec {
    ChildSpec { name: name.map(|name| Name::new(name).unwrap()), ..ChildSpec::new("cart", "40") }
}

impl Cluster {
    fn new(names: &[&str]) -> Self {
        let mut members = BTreeMap::new();
        for (seed, name) in names.iter().enumerate() {
            let mut config = Config::new(id(name), Address::new(*name).unwrap());
            config.kinds = vec!["cart".into()];
            config.seeds = names[..seed].iter().map(|seed| Address::new(*seed).unwrap()).collect();
            members.insert(id(name), Driver::new(config, seed as u64, Time::ZERO));
        }
        let mut cluster = Self {
            now: Time::ZERO,
            members,
            planned: VecDeque::new(),
            replies: BTreeMap::new(),
            results: BTreeMap::new(),
            request_ids: 0,
        };
        for name in names {
            let wall = Input::WallTime(WallTime::from_millis(1_000_000));
            cluster.feed(&id(name), Work::Input(wall));
        }
        cluster
    }

    /// Passes `work` to `node`, and carries out all outputs.
    fn feed(&mut self, node: &NodeId, work: Work) {
        let driver = self.members.get_mut(node).unwrap();
        match work {
            Work::Input(input) => driver.handle(self.now, input),
            Work::Message(input) => driver.route(self.now, input),
            Work::Frame { from, frame } => driver.handle_frame(self.now, from, frame),
        }
        while let Some(output) = self.members.get_mut(node).unwrap().poll_output() {
            self.carry_out(node, output);
        }
    }

    fn plan(&mut self, node: &NodeId, work: Work) {
        self.planned.push_back((self.now + DELAY, node.clone(), work));
    }

    /// Carries out `output`. Each simulated process replies with the message that it has received.
    fn carry_out(&mut self, node: &NodeId, output: DriverOutput<u64>) {
        match output {
            DriverOutput::Send { to, frame, .. } => {
                self.plan(&to, Work::Frame { from: node.clone(), frame });
            }
            DriverOutput::Node(Output::Dial { address }) => {
                let peer = id(address.as_str());
                for (node, peer) in [(node, &peer), (&peer, node)] {
                    self.plan(node, Work::Input(Input::Connected { peer: peer.clone() }));
                }
            }
            DriverOutput::Node(Output::Start(start)) => {
                let (number, event) = (start.number, ProcessEvent::Started);
                self.plan(node, Work::Input(Input::Process { number, event }));
            }
            DriverOutput::Node(Output::Stop { number, .. }) => {
                let event = ProcessEvent::Stopped { state: None, is_state_lost: false };
                self.plan(node, Work::Input(Input::Process { number, event }));
            }
            DriverOutput::Node(Output::Reply { request_id, reply }) => {
                let twin = self.replies.insert(request_id, reply);
                assert_eq!(twin, None, "a request is answered once");
            }
            DriverOutput::Router(RouterOutput::Deliver { payload, call: Some(call), .. }) => {
                let result = Ok(Blob::from(&*payload));
                self.plan(node, Work::Message(RouterInput::Answer { call, result }));
            }
            DriverOutput::Router(RouterOutput::Reply { tag, result }) => {
                let twin = self.results.insert(tag, result);
                assert_eq!(twin, None, "a call ends once");
            }
            DriverOutput::Router(_) => panic!("unexpected output: {output:?}"),
            DriverOutput::Node(_) => (),
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let timers = self.members.iter();
            let timers =
                timers.filter_map(|(id, driver)| Some((driver.poll_timeout()?, id.clone())));
            let (timer, node) = timers.min().unwrap();
            let planned = self.planned.front().map(|(at, ..)| *at);
            let at = planned.map_or(timer, |planned| planned.min(timer));
            if end < at {
                self.now = end;
                return;
            }
            self.now = self.now.max(at);
            if planned != Some(at) {
                self.feed(&node, Work::Input(Input::Tick));
                continue;
            }
            let (_, node, work) = self.planned.pop_front().unwrap();
            self.feed(&node, work);
        }
    }

    fn request(&mut self, node: &str, command: Command) -> Reply {
        self.request_ids += 1;
        let (request_id, timeout) = (self.request_ids, TIMEOUT);
        self.feed(&id(node), Work::Input(Input::Request { request_id, timeout, command }));
        for _ in 0..6_000 {
            if let Some(reply) = self.replies.remove(&request_id) {
                return reply;
            }
            self.run_for(DELAY);
        }
        panic!("request {request_id} was not answered by its deadline");
    }

    /// Calls a process, which must reply at once.
    fn call(&mut self, node: &str, to: Target, payload: &str) -> Result<Payload, CallError> {
        self.request_ids += 1;
        let (tag, payload) = (self.request_ids, Blob::from(payload));
        let info = CallInfo { remaining: TIMEOUT, ..CallInfo::default() };
        self.feed(&id(node), Work::Message(RouterInput::Call { tag, to, info, payload }));
        self.run_for(DELAY * 5);
        self.results.remove(&tag).expect("the process replies at once")
    }
}

#[test]
fn three_nodes_converge() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.run_for(Duration::from_secs(3));

    for node in ["a", "b", "c"] {
        assert_eq!(cluster.request(node, Command::Converged), Reply::Converged(Ok(())), "{node}");
    }
}

#[test]
fn named_child_is_callable_from_every_node() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.run_for(Duration::from_secs(3));
    let scope = Scope::named("default");

    for number in 0..20 {
        let name = format!("cart/{number}");
        let start = Command::Start { scope, spec: spec(Some(&name)) };
        let reply = cluster.request("a", start.clone());
        let Reply::Start(Ok(child)) = reply else { panic!("{name}: {reply:?}") };
        assert!(child.replicated);

        // Every node now finds the child.
        cluster.run_for(DELAY * 5);
        for node in ["a", "b", "c"] {
            let again = cluster.request(node, start.clone());
            assert!(matches!(&again, Reply::Start(Ok(again)) if again.found), "{again:?}");
            let target = Target::Child(scope, child.child);
            assert_eq!(cluster.call(node, target, "2"), Ok(Blob::from("2").into()));
        }

        // An alias is replicated to every member, and is removed with the child.
        let alias = Name::new(format!("alias/{number}").as_str()).unwrap();
        let register = Command::Register {
            scope,
            name: alias.clone(),
            process: child.process,
            value: Blob::default(),
            replicas: Replicas::All,
        };
        assert!(matches!(cluster.request("b", register), Reply::Write(Ok(_))));
        let terminate = Command::Terminate { scope, child: child.child };
        assert!(matches!(cluster.request("c", terminate), Reply::Terminate(Ok(_))));
        cluster.run_for(DELAY * 5);
        let called = cluster.call("a", Target::Name(scope, alias), "2");
        assert_eq!(called, Err(CallError::NotFound));
    }
    assert_eq!(cluster.request("b", Command::Converged), Reply::Converged(Ok(())));
}

#[test]
fn write_needs_a_flush_only_if_there_is_a_peer() {
    for (names, needs_flush) in [(&["a"][..], false), (&["a", "b"][..], true)] {
        let mut cluster = Cluster::new(names);
        cluster.run_for(Duration::from_secs(3));
        let (scope, key) = (Scope::named("default"), Name::new("key").unwrap());
        let (value, replicas) = (Some(Blob::from("value")), Replicas::default());
        let command = Command::WriteMeta { scope, key, value, replicas };
        let driver = cluster.members.get_mut(&id("a")).unwrap();
        driver.handle(cluster.now, Input::Request { request_id: 1, timeout: TIMEOUT, command });
        assert_eq!(driver.node().wants_flush(), needs_flush, "{names:?}");
    }
}

#[test]
fn spawned_process_is_callable_until_it_ends() {
    let mut cluster = Cluster::new(&["a", "b"]);
    cluster.run_for(Duration::from_secs(3));
    let reply = cluster.request("a", Command::Spawn { precedence: Precedence::default() });
    let Reply::Spawn(Ok(process)) = reply else { panic!("{reply:?}") };
    let (number, target) = (process.number, Target::Process(process));
    assert_eq!(cluster.call("b", target.clone(), "2"), Ok(Blob::from("2").into()));

    let event = ProcessEvent::Exited { failure: None };
    cluster.feed(&id("a"), Work::Input(Input::Process { number, event }));
    let called = cluster.call("b", target, "2");
    assert!(matches!(called, Err(CallError::Failed { .. })), "{called:?}");
}

#[test]
fn invalid_frame_ends_the_session() {
    let mut cluster = Cluster::new(&["a", "b"]);
    cluster.run_for(Duration::from_secs(3));
    let driver = cluster.members.get_mut(&id("a")).unwrap();
    // Both message types are unknown: 250 is in the data plane, and 50 in the control plane.
    for kind in [250_u8, 50] {
        driver.handle_frame(cluster.now, id("b"), Blob::from([kind, 0, 1]));
        let disconnect = Output::Disconnect { peer: id("b") };
        assert_eq!(driver.poll_output(), Some(DriverOutput::Node(disconnect)));
    }
}

/// Frames that a newer version could send, in hexadecimal, and whether the session survives them.
///
/// The ids label kinds of input. W-11: an unknown type or flag. D-7: an unknown variant of an enum,
/// each beside the last known variant. D-10: a flag that announces another encoding.
const FUTURE_FRAMES: &[(&str, &str, bool)] = &[
    ("W-11 skippable control message", "3001 00000000 07", true),
    ("W-11 skippable control message without a body", "3f01", true),
    ("W-11 mandatory control message", "1f00 00000000 07", false),
    ("W-11 mandatory control message with reserved flags", "1ffe 00000000 07", false),
    ("W-11 skippable data message", "c001 01 07", true),
    ("W-11 mandatory data message", "4800 01 07", false),
    ("W-11 mandatory data message with reserved flags", "48fe 01 07", false),
    ("W-11 known control message with reserved flags", "0ffe 00000000 01", true),
    ("W-11 known data message with reserved flags", "46fe 01 05", true),
    ("W-11 malformed known message that is marked as skippable", "0f01 00000000", false),
    ("D-7 known exclusion", "1200 00000000 02 014d", true),
    ("D-7 unknown exclusion", "1200 00000000 03 014d", false),
    ("D-7 known refusal", "0b00 00000000 01 01 03 0178", true),
    ("D-7 unknown refusal", "0b00 00000000 01 01 04 0178", false),
    ("D-7 known write", "0600 00000000 01630202 0001010000 01 01 016b 01 0178", true),
    ("D-7 unknown write", "0600 00000000 01630202 0001010000 01 01 016b 02 0178", false),
    ("D-7 known end of a process", "4500 01 05 04", true),
    ("D-7 unknown end of a process", "4500 01 05 05", false),
    ("D-7 known failure of a call", "4100 01 05 01 07 01", true),
    ("D-7 unknown failure of a call", "4100 01 05 01 08", false),
    ("D-10 compressed control message", "0f02 789c636060606004000006 0002", false),
    ("D-10 compressed data message", "4602 789c6364050000090007", false),
];

#[test]
fn frames_of_a_newer_version_are_skipped_or_end_the_session() {
    for &(row, hex, survives) in FUTURE_FRAMES {
        let mut cluster = Cluster::new(&["a", "b"]);
        cluster.run_for(Duration::from_secs(1));
        let digits: Vec<u32> = hex.chars().filter_map(|digit| digit.to_digit(16)).collect();
        let frame: Vec<u8> = digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect();
        // Any known message of the control plane updates the time at which the peer was heard.
        let is_heard = survives && frame[0] < 48;

        cluster.feed(&id("a"), Work::Input(Input::Tick));
        let driver = cluster.members.get_mut(&id("a")).unwrap();
        let before = driver.node().state_hash();
        driver.handle_frame(cluster.now, id("b"), Blob::from(frame));
        let outputs: Vec<_> = std::iter::from_fn(|| driver.poll_output()).collect();
        let disconnect = DriverOutput::Node(Output::Disconnect { peer: id("b") });
        assert_eq!(outputs, Vec::from_iter((!survives).then_some(disconnect)), "{row}");
        assert!(is_heard || driver.node().state_hash() == before, "{row} changes the state");
    }
}

#[test]
fn session_continues_after_skipped_frames() {
    let mut cluster = Cluster::new(&["a", "b"]);
    cluster.run_for(Duration::from_secs(3));
    let reply = cluster.request("a", Command::Spawn { precedence: Precedence::default() });
    let Reply::Spawn(Ok(process)) = reply else { panic!("{reply:?}") };
    for kind in [48, 192] {
        cluster.feed(&id("a"), Work::Frame { from: id("b"), frame: Blob::from([kind, 1, 200]) });
    }
    assert_eq!(cluster.call("b", Target::Process(process), "2"), Ok(Blob::from("2").into()));
    assert_eq!(cluster.request("b", Command::Converged), Reply::Converged(Ok(())));
}
