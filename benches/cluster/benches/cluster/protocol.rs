//! The protocol between the benchmark and its node processes.

use std::time::Duration;

use ordu::NodeId;
use ordu_bench::Work;
use serde::{Deserialize, Serialize};

/// The first line that a launched process reads, which tells it what to run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Setup {
    Node(NodeSetup),
    /// An HTTP server that runs one SQL statement for each request.
    Sql {
        url: String,
    },
    /// An HTTP server that makes one put to etcd for each request.
    Etcd {
        members: Vec<String>,
    },
    /// An HTTP server that passes messages to subscribers, and stores nothing.
    Broadcast,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeSetup {
    pub node: NodeId,
    /// The addresses of the other nodes.
    pub seeds: Vec<String>,
    /// The secret of the cluster, if it has one.
    pub secret: Option<Vec<u8>>,
    /// The certificate, the key and the authority of the node, if it uses TLS.
    pub pem: Option<[String; 3]>,
    pub options: Options,
}

/// How the nodes of a cluster differ from those of users.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Options {
    /// Whether the nodes use a transport that counts bytes and can be cut off.
    pub is_observed: bool,
    /// The size limit for journals, if it is not the default.
    pub max_journal_bytes: Option<usize>,
    /// Whether the nodes rebalance their children, without waiting for stable members.
    pub rebalances: bool,
    /// A node with a store serves entities by HTTP. It answers the requests of
    /// `entities::service` instead of [`Request`].
    pub store: Option<Location>,
    /// Whether counters stay in memory once they are awake, however many there are.
    pub keeps_counters_awake: bool,
}

/// Where the nodes keep their entities.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Location {
    /// Each node has a replica of the Raft store below this directory.
    Directory(String),
    /// A PostgreSQL database.
    Url(String),
}

/// A request to a node process. The process answers each request before it reads the next one. The
/// answer is a [`Span`], unless the request returns something else.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Register one process under the names `{prefix}{number}`, with `concurrency` registrations in
    /// parallel. Each must succeed before its deadline.
    Register { prefix: String, count: usize, concurrency: usize },
    /// Start a process for each of the names `{prefix}{number}`, and register it.
    SpawnNamed { prefix: String, count: usize },
    /// Drop all frames to and from these nodes.
    Cut { from: Vec<NodeId> },
    /// Stop dropping frames.
    Heal,
    /// Look up each of the names `{prefix}{number}` `rounds` times. If `writes` is set, register
    /// and unregister other names meanwhile, with 10,000 writes per second. Return the mean time
    /// in nanoseconds.
    Lookup { prefix: String, count: usize, rounds: usize, writes: bool },
    /// The same lookups in a plain concurrent map.
    LookupInMap { prefix: String, count: usize, rounds: usize },
    /// Look up the names that start with `{prefix}{number}`, for each number below `count`,
    /// `rounds` times. Return the mean time for each name found.
    Select { prefix: String, count: usize, rounds: usize },
    /// Start `count` children, `concurrency` of them in parallel.
    Start { count: usize, concurrency: usize },
    /// Start `count` named children on this node.
    StartNamed { count: usize },
    /// Start `count` children with 1 kB of state each, which rebalancing does not move.
    StartStateful { count: usize },
    /// Pause rebalancing, and start `count` named children with 1 kB of state each.
    StartMovable { count: usize },
    /// Resume rebalancing, and call the `count` children of [`Request::StartMovable`] in turn until
    /// the cluster has converged. Return the moves per second, and the share of calls that
    /// failed or took more than a second.
    Rebalance { count: usize },
    /// Call a child on the node `to` every 5 ms. Return the number of calls, and of failed ones.
    CallFor { to: NodeId, duration: Duration },
    /// Return the counter of the node's incarnation, or 0 if the node has stopped.
    Incarnation,
    /// Leave the cluster.
    Leave,
    /// Measure starts, or calls to a process on the node `n2`. Return the median of the rounds.
    Measure(Work),
    /// Make `count` calls of `bytes` bytes to a process on the node `n2`, 16 of them in parallel.
    Transfer { count: usize, bytes: usize },
    /// Wait until a condition holds.
    Await(Condition),
    /// Wait until the cluster has converged.
    AwaitConverged,
    /// Return the number of bytes in the frames to peers. It outlasts a leave, unlike the stats.
    Traffic,
    /// Return a [`Census`].
    Census,
}

/// What [`Request::Await`] waits for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// So many processes of [`Request::SpawnNamed`] were told to stop.
    Stopped(usize),
    /// So many members are up.
    Members(usize),
    /// The registry has so many names.
    Names(usize),
    /// The name is registered.
    Name(String),
    /// The children that are on the given node when the wait begins run on other nodes.
    RunningWithout(NodeId),
}

/// What a node knows and runs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Census {
    /// The members that are alive, including the node.
    pub alive: usize,
    /// The children of the cluster that have a process.
    pub running: usize,
    /// The processes of children on the node.
    pub processes: usize,
    /// The children that the node has taken over since its start.
    pub failed_over: u64,
    /// The children that the node knew when it became ready.
    pub known_when_ready: usize,
}

/// The start and the end of a request, as [`wall_nanos`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Span {
    pub began: u64,
    pub ended: u64,
}

impl Span {
    pub(crate) fn nanos(self) -> f64 {
        self.ended.saturating_sub(self.began) as f64
    }
}

/// Returns the id of the node at `index`: `n1`, `n2` and so on.
pub(crate) fn id(index: usize) -> NodeId {
    NodeId::new(format!("n{}", index + 1)).expect("the id is valid")
}

/// Returns the wall-clock time in nanoseconds. All processes on the machine share this clock.
pub(crate) fn wall_nanos() -> u64 {
    let nanos = std::time::UNIX_EPOCH.elapsed().expect("the clock is past 1970").as_nanos();
    u64::try_from(nanos).expect("the time fits into 64 bits")
}
