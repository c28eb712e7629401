//! The protocol between the tour and its node processes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ordu::NodeId;
use serde::{Deserialize, Serialize};

/// The delay before the next attempt of a call.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(5);
/// How long a child may take to answer, or a transfer to arrive, before it counts as lost.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the nodes also keep accounts as entities.
pub(crate) const HAS_BANK: bool = cfg!(feature = "bank");
/// The number of entities.
pub(crate) const ACCOUNTS: u64 = 100;
/// The money of a new account.
pub(crate) const OPENING_BALANCE: i64 = 1_000;
/// The money of all accounts, while no transfer is on its way.
pub(crate) const TOTAL: i64 = ACCOUNTS as i64 * OPENING_BALANCE;

/// The first line that the tour sends to a node process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub node: NodeId,
    /// The port on loopback. With 0, the system chooses one.
    pub port: u16,
    /// The addresses of the other nodes.
    pub seeds: Vec<String>,
    pub secret: Vec<u8>,
    pub names: Vec<String>,
    /// The directory in which each node has its part of the store.
    pub data: PathBuf,
}

/// A request from the tour to a node process. The answer is a `Result`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts the children in a range of the names.
    Start { from: usize, to: usize },
    /// Calls children by name until all have answered or the time has passed. Each child counts the
    /// call, unless it has no `round`. Returns the [`Replies`].
    Call { names: Vec<usize>, round: Option<u64> },
    /// Lets each account send money to another one, once for each `round`. The money arrives later.
    Transfer { round: u64 },
    /// Reads the accounts until so many transfers have arrived, or the time has passed. Returns
    /// the [`Books`].
    Audit { transfers: u64 },
    /// Returns the children that run in this process, without the cluster's help: the index of
    /// each child, repeated for each instance.
    Running,
    /// Waits until the node sees each of `nodes` as alive or suspected, or none of them.
    WaitUntilSeen { nodes: Vec<NodeId>, are_up: bool },
    /// Waits until the node is ready, and then a few seconds for the cluster to converge. Returns
    /// the [`Convergence`].
    WaitUntilConverged,
    /// Drops all frames to and from these nodes.
    Cut { peers: Vec<NodeId> },
    /// Ends the network partition.
    Heal,
    /// Leaves the cluster permanently.
    Leave,
    /// Serves the console on `port`, or on a free one if that is 0. Returns the port.
    ServeConsole { port: u16 },
}

/// How far the cluster is from convergence, as one node sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Convergence {
    /// Why the cluster has not converged. `None` if it has.
    pub obstacle: Option<String>,
    /// How many children have started on this node, moved to it, or merged there so far.
    pub completed: u64,
}

/// The sums over all accounts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Books {
    /// The number of transfers that the accounts have received.
    pub arrived: u64,
    pub total: i64,
}

/// The replies that one node has received, by the index of the child.
pub(crate) type Replies = BTreeMap<usize, Called>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Called {
    /// The id of the child's process.
    pub process: String,
    /// The number of calls that the child has counted.
    pub calls: u64,
}
