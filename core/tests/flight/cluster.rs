//! Three nodes with flight recorders, and a scenario with children, names and conflicts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ordu_core::flight::{Dump, DumpReason, Recorder, RecorderSettings};
use ordu_core::wire::message::Message;
use ordu_core::{
    Address, Blob, ChildSpec, Command, Config, Input, Name, Node, NodeId, Output, ProcessEvent,
    Replicas, Reply, Rule, Scope, Time, WallTime,
};

const DELAY: Duration = Duration::from_millis(1);

/// The state that a process hands over when it stops.
pub(crate) const SECRET: &str = "a secret state";

/// The node that is cut off when the network is split.
const ISOLATED: &str = "c";

/// The inputs of a node, each with its time and the outputs that it caused.
type InputLog = Vec<(Time, Input, Vec<Output>)>;

pub(crate) struct Cluster {
    now: Time,
    members: BTreeMap<NodeId, Member>,
    inputs: VecDeque<(Time, NodeId, Input)>,
    replies: BTreeMap<u64, Reply>,
    request_ids: u64,
    links: BTreeSet<(NodeId, NodeId)>,
    dials: BTreeSet<(NodeId, NodeId)>,
    is_partitioned: bool,
    /// Whether the states that losers send to winners are dropped.
    drops_loser_states: bool,
}

struct Member {
    node: Node,
    recorder: Recorder,
    input_log: InputLog,
}

pub(crate) fn id(node: &str) -> NodeId {
    NodeId::new(node).unwrap()
}

fn scope() -> Scope {
    Scope::named("default")
}

fn name(name: &str) -> Name {
    Name::new(name).unwrap()
}

pub(crate) fn spec(called: &str) -> ChildSpec {
    ChildSpec { name: Some(name(called)), ..ChildSpec::new("cart", "arguments of a child") }
}

impl Cluster {
    /// Creates three nodes, and runs them until they have joined.
    fn new(rule: &Rule, settings: RecorderSettings) -> Self {
        let mut members = BTreeMap::new();
        for (seed, name) in ["a", "b", ISOLATED].iter().enumerate() {
            let mut config = Config::new(id(name), Address::new(*name).unwrap());
            config.kinds = vec!["cart".into()];
            config.rule = rule.clone();
            config.seeds = [Address::new("a").unwrap()].into();
            let recorder = Recorder::new(config.clone(), seed as u64, Time::ZERO, settings);
            let node = Node::new(config, seed as u64, Time::ZERO);
            members.insert(id(name), Member { node, recorder, input_log: Vec::new() });
        }
        let mut cluster = Self {
            now: Time::ZERO,
            members,
            inputs: VecDeque::new(),
            replies: BTreeMap::new(),
            request_ids: 0,
            links: BTreeSet::new(),
            dials: BTreeSet::new(),
            is_partitioned: false,
            drops_loser_states: false,
        };
        for name in ["a", "b", ISOLATED] {
            cluster.feed(&id(name), Input::WallTime(WallTime::from_millis(1_000_000)));
        }
        cluster.run_for(Duration::from_secs(5));
        cluster
    }

    /// Returns three nodes after a scenario with children, names, and a network split that healed.
    pub(crate) fn after_scenario(settings: RecorderSettings) -> Self {
        Self::after_scenario_with_rule(&Rule::oldest(), settings)
    }

    /// Like [`after_scenario`](Self::after_scenario), but `rule` decides conflicts.
    pub(crate) fn after_scenario_with_rule(rule: &Rule, settings: RecorderSettings) -> Self {
        let mut cluster = Self::new(rule, settings);
        for number in 0..10 {
            let called = format!("cart/{number}");
            let start = Command::Start { scope: scope(), spec: spec(&called) };
            let reply = cluster.request("a", start);
            let Reply::Start(Ok(child)) = reply else { panic!("{called}: {reply:?}") };
            let register = Command::Register {
                scope: scope(),
                name: name(&format!("alias/{number}")),
                process: child.process,
                value: Blob::from("value beside a name"),
                replicas: Replicas::All,
            };
            assert!(matches!(cluster.request("b", register), Reply::Write(Ok(_))));
        }

        // During the split, both sides run all children. Each side also starts a child named
        // `both`.
        cluster.cut_links();
        cluster.run_for(Duration::from_secs(10));
        for node in ["a", ISOLATED] {
            let start = Command::Start { scope: scope(), spec: spec("both") };
            assert!(matches!(cluster.request(node, start), Reply::Start(Ok(_))), "{node}");
        }
        cluster.heal();
        cluster.run_for(Duration::from_secs(240));
        assert_eq!(cluster.request("a", Command::Converged), Reply::Converged(Ok(())));
        let is_left = |input: &Input| {
            let Input::Process { event: ProcessEvent::Stopped { state, .. }, .. } = input else {
                return false;
            };
            state.is_some()
        };
        let mut logged = cluster.members.values().flat_map(|member| &member.input_log);
        assert!(logged.any(|(_, input, _)| is_left(input)), "a process lost its name conflict");
        cluster
    }

    /// Creates a name conflict, and drops the state that the loser sends to the winner. Returns the
    /// node of the loser, which keeps the state.
    pub(crate) fn create_unmerged_loser(&mut self) -> &'static str {
        self.cut_links();
        self.run_for(Duration::from_secs(10));
        for node in ["a", ISOLATED] {
            let start = Command::Start { scope: scope(), spec: spec("both again") };
            assert!(matches!(self.request(node, start), Reply::Start(Ok(_))), "{node}");
        }
        self.drops_loser_states = true;
        self.heal();
        self.run_for(Duration::from_secs(10));
        let holds = |node: &&str| {
            let bytes = ordu_core::wire::encode(self.node(node));
            bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes())
        };
        ["a", "b", ISOLATED].into_iter().find(holds).expect("a process lost its name conflict")
    }

    pub(crate) fn node(&self, node: &str) -> &Node {
        &self.members[&id(node)].node
    }

    pub(crate) fn dump(&self, node: &str) -> Dump {
        let member = &self.members[&id(node)];
        member.recorder.dump(DumpReason::Demand, Some(&member.node)).unwrap()
    }

    pub(crate) fn input_log(&self, node: &str) -> &InputLog {
        &self.members[&id(node)].input_log
    }

    /// Returns how many inputs a node has handled.
    pub(crate) fn input_count(&self, node: &str) -> u64 {
        self.input_log(node).len() as u64
    }

    fn cut_links(&mut self) {
        self.is_partitioned = true;
        let isolated = id(ISOLATED);
        let (cut_links, kept) = std::mem::take(&mut self.links)
            .into_iter()
            .partition(|(one, other)| *one == isolated || *other == isolated);
        self.links = kept;
        let cut_links: BTreeSet<(NodeId, NodeId)> = cut_links;
        self.inputs.retain(|(_, to, input)| {
            let Input::Message { from, .. } = input else { return true };
            *to != isolated && *from != isolated
        });
        for (one, other) in cut_links {
            self.feed(&one, Input::Disconnected { peer: other.clone() });
            self.feed(&other, Input::Disconnected { peer: one });
        }
    }

    fn heal(&mut self) {
        self.is_partitioned = false;
        for (one, other) in std::mem::take(&mut self.dials) {
            self.dial(&one, &other);
        }
    }

    fn dial(&mut self, from: &NodeId, to: &NodeId) {
        let isolated = id(ISOLATED);
        if self.is_partitioned && (*from == isolated) != (*to == isolated) {
            self.dials.insert((from.clone(), to.clone()));
            return;
        }
        let link = (from.clone().min(to.clone()), from.clone().max(to.clone()));
        if self.links.insert(link) {
            let at = self.now + DELAY;
            self.inputs.push_back((at, from.clone(), Input::Connected { peer: to.clone() }));
            self.inputs.push_back((at, to.clone(), Input::Connected { peer: from.clone() }));
        }
    }

    /// Feeds one input and a flush, and carries out all outputs.
    fn feed(&mut self, node: &NodeId, input: Input) {
        let member = self.members.get_mut(node).unwrap();
        let mut all = Vec::new();
        for input in [input, Input::Flush] {
            member.recorder.record(self.now, &input, &member.node);
            member.node.handle(self.now, input.clone());
            let outputs: Vec<Output> = std::iter::from_fn(|| member.node.poll_output()).collect();
            all.extend(outputs.iter().cloned());
            member.input_log.push((self.now, input, outputs));
        }
        for output in all {
            self.carry_out(node, output);
        }
    }

    fn carry_out(&mut self, node: &NodeId, output: Output) {
        let at = self.now + DELAY;
        match output {
            Output::Send { to, envelope } => {
                let link = (node.clone().min(to.clone()), node.clone().max(to.clone()));
                let is_state = matches!(envelope.message, Message::LoserState(_));
                if self.links.contains(&link) && !(is_state && self.drops_loser_states) {
                    let input = Input::Message { from: node.clone(), envelope };
                    self.inputs.push_back((at, to, input));
                }
            }
            Output::Dial { address } => self.dial(node, &id(address.as_str())),
            Output::HangUp { address } => {
                self.dials.remove(&(node.clone(), id(address.as_str())));
            }
            Output::Start(start) => {
                let (number, event) = (start.number, ProcessEvent::Started);
                self.inputs.push_back((at, node.clone(), Input::Process { number, event }));
            }
            Output::Stop { number, .. } => {
                let event =
                    ProcessEvent::Stopped { state: Some(Blob::from(SECRET)), is_state_lost: false };
                self.inputs.push_back((at, node.clone(), Input::Process { number, event }));
            }
            Output::Reply { request_id, reply } => {
                let twin = self.replies.insert(request_id, reply);
                assert_eq!(twin, None, "a request is answered once");
            }
            Output::Merge { .. }
            | Output::Keep { .. }
            | Output::Renew { .. }
            | Output::Persist { .. }
            | Output::Disconnect { .. }
            | Output::View(_)
            | Output::Event(_)
            | Output::Exit(_) => (),
        }
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let timers = self.members.iter().filter_map(|(id, member)| {
                member.node.poll_timeout().map(|(at, _)| (at, id.clone()))
            });
            let (timer, node) = timers.min().unwrap();
            let input = self.inputs.front().map(|(at, ..)| *at);
            let at = input.map_or(timer, |input| input.min(timer));
            if end < at {
                self.now = end;
                return;
            }
            self.now = self.now.max(at);
            if input == Some(at) {
                let (_, node, input) = self.inputs.pop_front().unwrap();
                self.feed(&node, input);
            } else {
                self.feed(&node, Input::Tick);
            }
        }
    }

    fn request(&mut self, node: &str, command: Command) -> Reply {
        self.request_ids += 1;
        let (request_id, timeout) = (self.request_ids, Duration::from_secs(5));
        self.feed(&id(node), Input::Request { request_id, timeout, command });
        for _ in 0..6_000 {
            if let Some(reply) = self.replies.remove(&request_id) {
                return reply;
            }
            self.run_for(DELAY);
        }
        panic!("request {request_id} was not answered by its deadline");
    }
}
