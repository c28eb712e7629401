//! A simulated cluster of state machines, for several benchmarks. The network has no delay.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ordu_core::{
    Address, Command, Config, Input, Node, NodeId, Output, ProcessEvent, Reply, Time, WallTime,
};

/// Passes inputs to nodes, and measures or records what a benchmark needs.
pub(crate) trait Probe {
    /// Passes `input` to the node `id`.
    fn handle(&mut self, id: &NodeId, node: &mut Node, now: Time, input: Input);
}

/// A simulated cluster.
pub(crate) struct Cluster<P> {
    pub now: Time,
    pub nodes: BTreeMap<NodeId, Node>,
    /// The inputs that the nodes have not handled yet.
    pub inputs: VecDeque<(NodeId, Input)>,
    /// The replies to all requests.
    pub replies: Vec<Reply>,
    pub probe: P,
    requests: u64,
}

pub(crate) fn id(number: usize) -> NodeId {
    NodeId::new(format!("n{number}")).expect("valid node id")
}

/// Returns the configuration of a node that joins the nodes with lower numbers.
pub(crate) fn config(number: usize) -> Config {
    let address = |number: usize| Address::new(format!("n{number}")).expect("valid address");
    let mut config = Config::new(id(number), address(number));
    config.kinds = vec!["cart".into()];
    config.seeds = (0..number).map(address).collect();
    config.tuning.starts_at_once = usize::MAX;
    config
}

impl<P: Probe> Cluster<P> {
    /// Starts a cluster, and waits until all members have joined.
    pub(crate) fn new(members: usize, probe: P) -> Self {
        let mut cluster = Self {
            now: Time::ZERO,
            nodes: BTreeMap::new(),
            inputs: VecDeque::new(),
            replies: Vec::new(),
            probe,
            requests: 0,
        };
        (0..members).for_each(|number| cluster.join(number));
        cluster.run_for(Duration::from_secs(5));
        cluster
    }

    /// Adds a node.
    pub(crate) fn join(&mut self, number: usize) {
        self.nodes.insert(id(number), Node::new(config(number), number as u64, self.now));
        self.inputs.push_back((id(number), Input::WallTime(WallTime::from_millis(1_000_000))));
    }

    /// Simulates a crash of `node`. The other nodes lose their sessions with it.
    pub(crate) fn fail(&mut self, node: &NodeId) {
        // Leak the node: dropping it is slow, and evicts the other nodes from the CPU caches.
        std::mem::forget(self.nodes.remove(node));
        let lost = |peer: &NodeId| (peer.clone(), Input::Disconnected { peer: node.clone() });
        self.inputs.extend(self.nodes.keys().map(lost));
    }

    /// Passes a request to a node, and handles all resulting inputs.
    pub(crate) fn request(&mut self, node: usize, command: Command) {
        let input = self.new_request(command);
        self.inputs.push_back((id(node), input));
        self.drain();
    }

    /// Returns a request with a new id.
    pub(crate) fn new_request(&mut self, command: Command) -> Input {
        self.requests += 1;
        Input::Request { request_id: self.requests, timeout: Duration::from_secs(60), command }
    }

    /// Handles the queued inputs and all that follow from them, without advancing the time.
    pub(crate) fn drain(&mut self) {
        while let Some((id, input)) = self.inputs.pop_front() {
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            self.probe.handle(&id, node, self.now, input);
            let outputs: Vec<Output> = std::iter::from_fn(|| node.poll_output()).collect();
            for output in outputs {
                self.carry_out(&id, output);
            }
        }
    }

    fn carry_out(&mut self, node: &NodeId, output: Output) {
        let mut input = |node: &NodeId, input| self.inputs.push_back((node.clone(), input));
        match output {
            Output::Send { to, envelope } => {
                input(&to, Input::Message { from: node.clone(), envelope });
            }
            Output::Dial { address } => {
                let peer = NodeId::new(address.as_str()).expect("addresses are valid node ids");
                if self.nodes.contains_key(&peer) {
                    input(node, Input::Connected { peer: peer.clone() });
                    input(&peer, Input::Connected { peer: node.clone() });
                } else {
                    input(node, Input::Refused { address });
                }
            }
            Output::Start(start) => {
                let (number, event) = (start.number, ProcessEvent::Started);
                input(node, Input::Process { number, event });
            }
            Output::Reply { reply, .. } => self.replies.push(reply),
            Output::Stop { .. }
            | Output::Merge { .. }
            | Output::Keep { .. }
            | Output::Renew { .. }
            | Output::Persist { .. }
            | Output::HangUp { .. }
            | Output::Disconnect { .. }
            | Output::View(_)
            | Output::Event(_)
            | Output::Exit(_) => (),
        }
    }

    /// Advances the time. All timers fire when they are due.
    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            self.drain();
            let timers = self
                .nodes
                .iter()
                .filter_map(|(id, node)| node.poll_timeout().map(|(at, _)| (at, id.clone())));
            let Some((at, node)) = timers.min().filter(|(at, _)| *at <= end) else { break };
            self.now = at;
            self.inputs.push_back((node, Input::Tick));
        }
        self.now = end;
    }
}
