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
    NodeId, Output, Precedence, ProcessEvent, Replicas, Reply, Scope, StartChildError, Target,
    Time, WallTime,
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
    ChildSpec {
        name: name.map(|name| (Scope::named("default"), Name::new(name).unwrap())),
        ..ChildSpec::new("cart", "40")
    }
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
                let event = ProcessEvent::Stopped { state: None };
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

        // The name is now taken on every node.
        cluster.run_for(DELAY * 5);
        for node in ["a", "b", "c"] {
            let refused = cluster.request(node, start.clone());
            assert!(
                matches!(refused, Reply::Start(Err(StartChildError::NameTaken { .. }))),
                "{refused:?}"
            );
            let target = Target::Name(scope, Name::new(name.as_str()).unwrap());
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
