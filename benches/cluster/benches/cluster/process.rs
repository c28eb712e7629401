//! Starts and controls the node processes.

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ordu_fixtures::authority::Authority;
use ordu_launcher::{Answer, NodeProcess, this_program};

use crate::protocol::Request::Await;
use crate::protocol::{
    Census, Condition, NodeSetup, Options, Request, Setup, Span, id, wall_nanos,
};

/// What protects the sessions of a cluster.
pub(crate) enum Channel {
    Noise(Vec<u8>),
    Tls(Box<Authority>),
}

impl Channel {
    pub(crate) fn noise() -> Self {
        Self::Noise(random_secret())
    }
}

pub(crate) fn random_secret() -> Vec<u8> {
    let mut secret = vec![0; 32];
    getrandom::fill(&mut secret).expect("the system has random bytes");
    secret
}

/// Starts this program again, and waits until that process accepts requests.
pub(crate) fn launch(setup: &Setup) -> NodeProcess {
    NodeProcess::start(&mut this_program(), setup).expect("failed to start a process")
}

/// The node processes of one cluster.
pub(crate) struct Cluster {
    /// Each node has the [`id`] of its index.
    pub nodes: Vec<NodeProcess>,
    channel: Channel,
    options: Options,
}

impl Cluster {
    /// Starts `count` nodes as users do, and waits until the cluster has converged.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, Channel::noise(), Options::default())
    }

    /// Like [`Cluster::start`], with a transport that counts bytes and can be cut off.
    pub(crate) fn start_observed(count: usize) -> Self {
        let options = Options { is_observed: true, ..Options::default() };
        Self::start_with(count, Channel::noise(), options)
    }

    pub(crate) fn start_with(count: usize, channel: Channel, options: Options) -> Self {
        let mut cluster = Self::empty(channel, options);
        (0..count).for_each(|_| cluster.join());
        cluster.await_converged();
        cluster
    }

    pub(crate) fn empty(channel: Channel, options: Options) -> Self {
        Self { nodes: Vec::new(), channel, options }
    }

    /// Adds a node, as [`Cluster::start_node`] starts it.
    pub(crate) fn join(&mut self) {
        self.nodes.push(self.start_node(self.nodes.len()));
    }

    /// Starts the node for `index` with all nodes as seeds, and waits until it is ready. A node
    /// with a store may not be ready yet, because Raft needs a majority of its replicas first.
    pub(crate) fn start_node(&self, index: usize) -> NodeProcess {
        let node = id(index);
        let seeds = self.nodes.iter().map(|of| of.address.clone()).collect();
        let (secret, pem) = match &self.channel {
            Channel::Noise(secret) => (Some(secret.clone()), None),
            Channel::Tls(authority) => {
                let [chain, key] = authority.issue(node.as_str());
                (None, Some([chain, key, authority.pem()]))
            }
        };
        let options = self.options.clone();
        launch(&Setup::Node(NodeSetup { node, seeds, secret, pem, options }))
    }

    pub(crate) fn run(&self, index: usize, request: &Request) -> Span {
        self.nodes[index].call(request)
    }

    /// Sends a request to several nodes. The result waits for all answers, and returns the time of
    /// the last one, as [`wall_nanos`].
    pub(crate) fn begin(
        &self,
        nodes: Range<usize>,
        request: &Request,
    ) -> impl FnOnce() -> u64 + use<> {
        let answers = Vec::from_iter(self.nodes[nodes].iter().map(|node| node.ask(request)));
        let ended = |answer: Answer<Span>| answer.wait(Duration::from_secs(600)).ended;
        move || answers.into_iter().map(ended).max().expect("there are nodes")
    }

    /// Cuts the nodes before `index` off from the others. Returns the two sides.
    pub(crate) fn cut(&self, index: usize) -> [Range<usize>; 2] {
        let sides = [0..index, index..self.nodes.len()];
        for (here, there) in sides.iter().zip(sides.iter().rev()) {
            self.begin(here.clone(), &Request::Cut { from: there.clone().map(id).collect() })();
        }
        sides
    }

    /// Ends the cut. Returns the time when all nodes had ended it, as [`wall_nanos`].
    pub(crate) fn heal(&self) -> u64 {
        (0..self.nodes.len()).for_each(|index| _ = self.run(index, &Request::Heal));
        wall_nanos()
    }

    /// Waits until each node sees `count` members that are up. Returns the time when the last one
    /// did.
    pub(crate) fn await_members(&self, count: usize) -> u64 {
        self.begin(0..self.nodes.len(), &Await(Condition::Members(count)))()
    }

    pub(crate) fn await_converged(&self) {
        (0..self.nodes.len()).for_each(|index| _ = self.run(index, &Request::AwaitConverged));
    }

    /// Returns the number of bytes that all nodes have sent so far.
    pub(crate) fn traffic(&self) -> u64 {
        self.nodes.iter().map(|node| node.call::<u64>(&Request::Traffic)).sum()
    }

    /// Returns the bytes that a node sends in a second, on average over the next ten.
    pub(crate) fn idle_traffic(&self) -> f64 {
        let before = self.traffic();
        sleep(Duration::from_secs(10));
        (self.traffic() - before) as f64 / 10.0 / self.nodes.len() as f64
    }
}

/// Waits until `nodes` are a cluster of their own, with one process for each of `children`. Returns
/// the failovers of these nodes so far, or their states after `limit`.
pub(crate) fn await_whole(
    nodes: &[NodeProcess],
    children: usize,
    limit: Duration,
) -> Result<u64, String> {
    let began = Instant::now();
    loop {
        let all = Vec::from_iter(nodes.iter().map(|node| node.call::<Census>(&Request::Census)));
        if limit < began.elapsed() {
            return Err(format!("not one cluster after {:.1?}: {all:#?}", began.elapsed()));
        }
        if all.iter().all(|one| one.alive == all.len() && one.running == children)
            && all.iter().map(|one| one.processes).sum::<usize>() == children
        {
            return Ok(all.iter().map(|one| one.failed_over).sum());
        }
        sleep(Duration::from_millis(500));
    }
}
