//! The plan of a run: a list of timed faults and requests that can be generated from a seed, stored
//! in a file, and shrunk.
//!
//! A plan contains everything that a run depends on, and it stays valid if steps are removed. A run
//! skips a step that is impossible when its time comes, for example because the machine is down.

#[cfg(feature = "world")]
pub(crate) mod commands;
pub(crate) mod dice;
mod directed;
#[cfg(feature = "world")]
mod draw;
mod episode;
pub(crate) mod interpreter;
mod profile;
mod references;
pub(crate) mod shrink;
#[cfg(feature = "madsim")]
pub(crate) mod stress;
#[cfg(feature = "world")]
mod systematic;
mod tuning;
mod words;

use std::fmt;

use ordu_core::placement::Placement;
use ordu_core::{Replicas, Restart};
use serde::{Deserialize, Serialize};

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::network::byzantine::Byzantine;
use crate::base::network::tampering::TamperedMessage;
use crate::base::network::topology::Topology;
use crate::base::pace::Pace;

#[cfg(feature = "madsim")]
pub(crate) use crate::plan::episode::{Episodes, FaultKind};

pub use crate::base::catalog::UnknownName;
pub use crate::plan::directed::Aim;
pub use crate::plan::profile::{Profile, ProfileChoice};
pub use crate::plan::references::PlanError;
#[cfg(feature = "world")]
pub use crate::plan::systematic::Protocol;
pub use crate::plan::tuning::Tuning;

/// Everything that one run does.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The seed of the world's own randomness: delays, losses, and the nodes' random numbers.
    pub seed: u64,
    /// The kind of run.
    pub profile: Profile,
    /// The cluster.
    pub setup: Setup,
    /// The requests and faults, sorted by time.
    pub steps: Vec<Step>,
    /// The faults that hit individual messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tampers: Vec<TamperedMessage>,
    /// When to start counting messages for `tampers`, in milliseconds after the cluster has formed.
    #[serde(default)]
    pub tampers_ms: u64,
    /// The time at which the faults end, in milliseconds after the cluster has formed.
    pub ends_ms: u64,
    /// What happens after the faults.
    pub ending: Ending,
}

impl Plan {
    /// Returns a plan without steps, for `hosts` machines on a LAN with the default configuration.
    pub fn new(seed: u64, hosts: u16) -> Self {
        let network = Network::lan();
        let tuning = Tuning::usual();
        Self {
            seed,
            profile: Profile::Full,
            setup: Setup { hosts, network, gains_ppm: Vec::new(), tuning, unsupported: Vec::new() },
            steps: Vec::new(),
            tampers: Vec::new(),
            tampers_ms: 0,
            ends_ms: 0,
            ending: Ending { core: (1..=hosts).map(Host::new).collect(), others: Fate::Heal },
        }
    }

    /// Returns all machines.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.setup.hosts).map(Host::new)
    }

    /// Returns the plan that `seed` draws. The same seed always draws the same plan.
    #[cfg(feature = "world")]
    pub fn draw(seed: u64, profile: Option<Profile>) -> Self {
        draw::draw(seed, profile)
    }
}

/// The cluster of a run.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The number of machines.
    pub hosts: u16,
    /// The behaviour of all links, once the cluster has formed.
    pub network: Network,
    /// The gain of each machine's clock, in microseconds per second. Empty if all clocks are right.
    pub gains_ppm: Vec<i32>,
    /// The configuration of every node.
    pub tuning: Tuning,
    /// The kinds of children that particular machines cannot run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsupported: Vec<(Host, String)>,
}

/// An action at a point in time.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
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
///
/// The fields `child` and `process` contain numbers that the plan assigns itself, since a child's
/// id is known only once it has started.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum ClientRequest {
    /// Starts a child.
    Start {
        /// The child's number in the plan.
        child: u32,
        /// The kind of its model process.
        kind: String,
        /// The restart policy of the child.
        restart: Restart,
        /// The name of the child, if it has one.
        name: Option<String>,
    },
    /// Terminates a child.
    Terminate {
        /// The child's number in the plan.
        child: u32,
    },
    /// Runs an unsupervised process.
    Spawn {
        /// The process's number in the plan.
        process: u32,
    },
    /// Registers a name for a process.
    Register {
        /// The name, in the registry `default`.
        name: String,
        /// The process. The step is skipped if the node does not know it.
        holder: ProcessRef,
        /// The number of nodes that must have the write before the reply.
        replicas: Replicas,
    },
    /// Unregisters a name, whichever process holds it.
    Unregister {
        /// The name, in the registry `default`.
        name: String,
    },
    /// Writes something other than a name.
    Write(RegistryWrite),
    /// Increments the counters of all members of a group.
    Publish {
        /// The name of the group.
        group: String,
    },
    /// Increments the counter registered under a name.
    CallName {
        /// The name of a child, or a registered name.
        name: String,
    },
    /// Increments the counter that a child runs.
    CallChild {
        /// The child's number in the plan.
        child: u32,
    },
    /// Sends one of the less common requests about a child.
    ChildAdmin(ChildAdmin),
    /// Makes the node leave the cluster.
    Leave,
    /// Adds or removes a voter.
    ChangeVoters {
        /// The machine of the voter.
        voter: Host,
        /// Whether the voter is added. Otherwise it is removed.
        adds: bool,
    },
    /// Runs a client of a user's simulation once.
    Client {
        /// The number of the client, from 1.
        client: usize,
        /// The seed of its random choices.
        seed: u64,
        /// How the client gives up early on this occasion, if it does.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        impatience: Option<Impatience>,
    },
}

/// How a client of a user's simulation gives up waiting. Its node keeps running, and so do the
/// calls that it has already made.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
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

impl ClientRequest {
    pub(crate) fn start(child: u32, kind: &str, restart: Restart, name: Option<&str>) -> Self {
        Self::Start { child, kind: kind.to_owned(), restart, name: name.map(str::to_owned) }
    }
}

/// A less common request about a child. `child` and `parent` are numbers in the plan.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum ChildAdmin {
    /// Starts a child once, however often and on however many nodes this is requested.
    Once {
        /// The child's number in the plan, from which its name is derived.
        child: u32,
        /// The kind of its model process.
        kind: String,
    },
    /// Starts a child that may run in one zone only.
    InZone {
        /// The child's number in the plan.
        child: u32,
        /// The kind of its model process.
        kind: String,
        /// The value of the label `zone`: 0 or 1.
        zone: u16,
    },
    /// Starts a child with a placement strategy. All such children share one placement key.
    Placed {
        /// The child's number in the plan.
        child: u32,
        /// The kind of its model process.
        kind: String,
        /// The strategy that chooses its node.
        placement: Placement,
    },
    /// Starts a child that belongs to another child.
    Nested {
        /// The child's number in the plan.
        child: u32,
        /// The kind of its model process.
        kind: String,
        /// The parent's number in the plan.
        parent: u32,
        /// Whether quarantine of the child counts as a failure of the parent.
        escalates: bool,
    },
    /// Restarts the process of a child.
    Restart {
        /// The child's number in the plan.
        child: u32,
    },
    /// Releases a child from quarantine.
    Release {
        /// The child's number in the plan.
        child: u32,
    },
}

/// The number of zones. The machines of a run are assigned to them in turn.
pub(crate) const ZONES: u16 = 2;

/// The key of the label that contains a machine's zone.
pub(crate) const ZONE: &str = "zone";

pub(crate) fn zone_label(host: Host) -> (&'static str, String) {
    (ZONE, (host.number() % ZONES).to_string())
}

/// A write other than the registration of a name.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum RegistryWrite {
    /// Sets the value of a name.
    Value {
        /// The name, in the registry `default`.
        name: String,
        /// The text that replaces the value that the node sees.
        value: String,
    },
    /// Sets or removes metadata of the registry.
    Meta {
        /// The key, in the registry `default`.
        key: String,
        /// The value, or `None` to remove the key.
        value: Option<String>,
        /// The number of nodes that must have the write before the reply.
        replicas: Replicas,
    },
    /// Adds a process to a group.
    JoinGroup {
        /// The name of the group.
        group: String,
        /// The process. The step is skipped if the node does not know it.
        holder: ProcessRef,
        /// The text that is stored with the membership.
        metadata: String,
    },
    /// Removes a process from a group.
    LeaveGroup {
        /// The name of the group.
        group: String,
        /// The process. The step is skipped if the node does not know it.
        holder: ProcessRef,
    },
}

/// A process that gets a name or joins a group.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum ProcessRef {
    /// The process that runs a child, by the child's number in the plan.
    Child(u32),
    /// An unsupervised process, by its number in the plan.
    Process(u32),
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
    /// Ends the session between two machines for the first of them only.
    HalfOpen(Host, Host),
    /// Sets the offset of a machine's wall clock, in milliseconds.
    WallOffset(Host, i64),
    /// Sets the gain of a machine's clock, in microseconds per second.
    ClockGain(Host, i32),
    /// Sends a Byzantine message from the first machine to the second.
    Byzantine(Host, Host, Byzantine),
    /// Sets the processing speed of a machine.
    SetPace(Host, Pace),
    /// Makes a child's process fail by itself.
    CrashChild(u32),
    /// Makes a child's process complete by itself.
    FinishChild(u32),
    /// Changes how the store of entities works for one machine, or for all.
    Store(Option<Host>, StoreCondition),
    /// Gives a machine that is down an empty disk. It only affects a store on the nodes' own disks.
    EraseDisk(Host),
    /// Makes a node leave, and then starts a release of the user's code. Releases count from 1.
    Deploy(Host, usize),
    /// Changes how the fakes of outside services work.
    Services(ServiceCondition),
}

/// How the fakes of outside services work.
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
    /// Each operation succeeds. In the default store of the kit, it takes 4 ms.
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

/// The state of the cluster after the faults.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Ending {
    /// The machines that recover from all faults, and must converge.
    pub core: Vec<Host>,
    /// The state of the other machines.
    pub others: Fate,
}

/// What happens after the faults to the machines that are not in `Ending::core`.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Fate {
    /// They recover, too, but stopped nodes stay down.
    Heal,
    /// They stay down.
    Crash,
    /// They stay partitioned.
    Cut,
    /// They recover, but each has one link that keeps failing and recovering.
    Flap,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, profile, setup: Setup { hosts, .. }, .. } = self;
        let faults = self.steps.iter().filter(|of| matches!(of.action, Action::Fault(_))).count();
        let requests = self.steps.len() - faults;
        let seconds = self.ends_ms / 1_000;
        let Ending { core, others } = &self.ending;
        write!(
            f,
            "seed {seed}, profile {profile}: {hosts} machines, {requests} requests, \
             {faults} faults until {seconds} s; core: {core:?}, others: {others:?}"
        )
    }
}
