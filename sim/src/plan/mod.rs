//! The plan of a run: a list of timed faults and requests that can be generated from a seed, and
//! shrunk.
//!
//! A plan contains everything that a run depends on, and it stays valid if steps are removed. A run
//! skips a step that is impossible when its time comes, for example because the machine is down.

pub(crate) mod dice;
pub(crate) mod episode;
pub(crate) mod interpreter;
pub(crate) mod references;
pub(crate) mod setup;
pub(crate) mod shrink;
#[cfg(feature = "simulator")]
pub(crate) mod stress;
pub(crate) mod tuning;
mod words;

use serde::{Deserialize, Serialize};

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::network::topology::Topology;
use crate::plan::setup::{Ending, Setup};

/// Everything that one run does.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// The seed of the simulation's own randomness: delays, losses, and the nodes' random numbers.
    pub seed: u64,
    pub(crate) setup: Setup,
    /// The requests and faults, sorted by time.
    pub steps: Vec<Step>,
    /// The time at which the faults end, in milliseconds after the cluster has formed.
    pub ends_ms: u64,
    pub(crate) ending: Ending,
}

impl Plan {
    /// Returns a plan without steps, for `hosts` machines on a LAN with the default configuration.
    pub fn new(seed: u64, hosts: u16) -> Self {
        let setup = Setup::usual(hosts);
        Self { seed, setup, steps: Vec::new(), ends_ms: 0, ending: Ending::heal_all(hosts) }
    }

    /// Returns all machines.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.setup.hosts).map(Host::new)
    }
}

/// An action at a point in time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Step {
    /// The time, in milliseconds after the cluster has formed.
    pub at_ms: u64,
    /// The action.
    pub action: Action,
}

impl Step {
    /// Returns a step that sends a request to the node on `host`.
    pub fn request(at_ms: u64, host: Host, client_request: ClientRequest) -> Self {
        Self { at_ms, action: Action::ClientRequest { host, client_request } }
    }

    /// Returns a step that begins or ends a fault.
    pub fn fault(at_ms: u64, fault: Fault) -> Self {
        Self { at_ms, action: Action::Fault(fault) }
    }
}

/// An action of a run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Action {
    /// A caller sends a request to the node on a machine.
    ClientRequest {
        /// The machine of the node.
        host: Host,
        /// What the caller asks for.
        client_request: ClientRequest,
    },
    /// A fault begins or ends.
    Fault(Fault),
}

/// A request of a caller.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ClientRequest {
    /// Makes the node leave the cluster.
    Leave,
    /// Runs a client of a user's simulation once.
    Client {
        /// The number of the client, from 1.
        client: usize,
        /// The seed of its random choices.
        seed: u64,
        /// How the client gives up early on this occasion, if it does.
        impatience: Option<Impatience>,
    },
}

/// How a client of a user's simulation gives up waiting. Its node keeps running, and so do the
/// calls that it has already made.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Impatience {
    /// One of the client's calls has a short timeout. The client gets the error, and can continue.
    TimesOut {
        /// The number of calls that the client makes before the call with the short timeout.
        earlier_calls: u64,
        /// The timeout in milliseconds.
        after_ms: u64,
    },
    /// The client's future is dropped, like an HTTP handler whose connection has closed.
    Cancels {
        /// The milliseconds since the start of the client.
        after_ms: u64,
    },
}

/// A fault that begins or ends.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Fault {
    /// Kills a node's process. Its machine refuses connections.
    Kill(Host),
    /// Stops a machine as in a power failure. Connections to it time out.
    CrashSilently(Host),
    /// Starts a node that has stopped, with empty memory.
    Boot(Host),
    /// Kills a node and starts it at once.
    Restart(Host),
    /// Freezes a machine.
    Pause(Host),
    /// Thaws a frozen machine.
    Thaw(Host),
    /// Cuts links, without ending the sessions across them.
    Cut(Topology),
    /// Restores the links that a cut with this topology took down.
    Restore(Topology),
    /// Cuts links, and ends the sessions across them.
    Disconnect(Topology),
    /// Ends all cuts of the link between two machines.
    Heal(Host, Host),
    /// Changes the behaviour of all links, until the next such step.
    SetNetwork(Network),
    /// Restores the initial behaviour of all links.
    ResetNetwork,
    /// Delays bulk frames, such as journal entries and calls, from the first machine to the second
    /// by the given number of milliseconds. Heartbeats are not delayed. A lag of 0 ends the fault.
    BulkLag(Host, Host, u64),
    /// Ends the session between two machines.
    BreakSession(Host, Host),
    /// Sets the offset of a machine's wall clock, in milliseconds.
    WallOffset(Host, i64),
    /// Changes how the store of entities works for one machine, or for all.
    Store(Option<Host>, StoreCondition),
    /// Gives a machine that is down an empty disk. It only affects a store on the nodes' own disks.
    EraseDisk(Host),
    /// Makes a node leave, and then starts a release of the user's code. Releases count from 1.
    Deploy(Host, usize),
    /// Changes how the outside services work: the fakes, and the links to servers.
    Services(ServiceCondition),
    /// Cuts the link between a machine of the cluster and one server, user or fake, by its name.
    CutOutside(Host, String),
    /// Ends such a cut.
    HealOutside(Host, String),
}

/// How the outside services work.
///
/// The variants describe requests to a fake. A server gets the same faults on its connections: they
/// are refused, reset before or after the request has arrived, delayed, or fall silent.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub enum ServiceCondition {
    /// Each request is answered within 500 ms.
    #[default]
    Fine,
    /// Each request fails without an effect.
    Down,
    /// Each request is delayed by up to the given number of milliseconds.
    Slow(u64),
    /// Each request takes effect, but its caller sees an error.
    Mute,
    /// Half of the requests go wrong, in one of four equally likely ways: the request is lost; its
    /// reply is lost; it stalls for up to 30 s; or the caller sees an error, but the request still
    /// takes effect after such a stall.
    Flaky,
}

/// How the store of entities works.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum StoreCondition {
    /// Each operation succeeds. In the default store of a simulation, it takes 4 ms.
    Fine,
    /// Each operation fails without an effect.
    Down,
    /// Each operation takes the given number of milliseconds.
    Slow(u64),
    /// Each operation takes effect, but its caller sees an error.
    Mute,
    /// Each write fails without an effect, while reads succeed.
    ReadOnly,
    /// This percentage of the operations fails, loses its answer, or stalls for up to 8 s.
    Flaky(u8),
}
