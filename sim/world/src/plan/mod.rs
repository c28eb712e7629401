//! The plan of a run: a list of timed faults and requests that can be generated from a seed, stored
//! in a file, and shrunk.
//!
//! A plan contains everything that a run depends on, and it stays valid if steps are removed. A run
//! skips a step that is impossible when its time comes, for example because the machine is down.
//!
//! It resembles a [plan of the kit](ordu_sim::plan::Plan), and shares that plan's faults, its
//! interpreter and its shrinker. It adds requests to model processes, a [`Profile`], the
//! steps of the sequential [model](crate::model), and each [`WorldFault`].

mod clients;
pub(crate) mod commands;
mod directed;
mod draw;
mod episode;
mod leases;
mod operators;
mod profile;
mod references;
mod scale;

use std::fmt;

use ordu_core::placement::{Cordon, Placement};
use ordu_core::quorum::Quorum;
use ordu_core::{Config, Mode, Replicas, Restart, Role, VoterStore};
use ordu_sim::internal::{Ending, Tuning};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Network};
use serde::{Deserialize, Serialize};

use crate::base::network::byzantine::Byzantine;
use crate::base::pace::Pace;
use crate::base::shorthands::scope;

pub use crate::base::catalog::UnknownName;
pub use crate::plan::directed::Aim;
pub use crate::plan::leases::Leases;
pub use crate::plan::profile::{Profile, ProfileChoice};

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
    /// How many steps the model takes while the cluster is healthy.
    #[serde(default)]
    pub model: ModelSteps,
    /// The time at which the faults end, in milliseconds, counted like those of the steps.
    pub ends_ms: u64,
    /// What happens after the faults.
    pub ending: Ending,
}

impl Plan {
    /// Returns a plan without steps, for `hosts` machines on a LAN with the default configuration.
    pub fn new(seed: u64, hosts: u16) -> Self {
        Self {
            seed,
            profile: Profile::Full,
            setup: Setup::usual(hosts),
            steps: Vec::new(),
            model: ModelSteps::default(),
            ends_ms: 0,
            ending: Ending::heal_all(hosts),
        }
    }

    /// Returns all machines.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.setup.hosts).map(Host::new)
    }

    /// Returns the plan that `seed` draws. The same seed always draws the same plan.
    pub fn draw(seed: u64, choice: ProfileChoice) -> Self {
        draw::draw(seed, choice)
    }
}

/// The number of random steps in which the [model](crate::model) checks each answer.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct ModelSteps {
    /// The steps in the new cluster. What they create then suffers the plan's faults too.
    pub before: u32,
    /// The steps after all machines have recovered from the faults.
    pub after: u32,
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
    /// The leases that children need, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leases: Option<Leases>,
    /// The rule by which nodes in a minority stop their children, if any. The first three machines
    /// are the voters, or all if there are fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<Quorum>,
    /// The kinds of children that particular machines cannot run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsupported: Vec<(Host, String)>,
    /// The machines that are clients or witnesses. The others are workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<(Host, Role)>,
    /// The machines that have version 2 of the kind `counter`, for rollouts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upgraded: Vec<Host>,
    /// Two machines whose link is always a few milliseconds slower than the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub far_apart: Option<(Host, Host)>,
}

impl Setup {
    /// Returns `hosts` machines on a LAN, with right clocks and the default configuration.
    pub(crate) fn usual(hosts: u16) -> Self {
        Self {
            hosts,
            network: Network::lan(),
            gains_ppm: Vec::new(),
            tuning: Tuning::usual(),
            leases: None,
            quorum: None,
            unsupported: Vec::new(),
            roles: Vec::new(),
            upgraded: Vec::new(),
            far_apart: None,
        }
    }

    /// Returns the role of the node on `host`.
    pub(crate) fn role(&self, host: Host) -> Role {
        let role = self.roles.iter().find(|(other, _)| *other == host);
        role.map_or(Role::Worker, |(_, role)| *role)
    }

    /// Applies the settings that all nodes share to `config`.
    pub(crate) fn configure(&self, config: &mut Config) {
        self.tuning.configure(config);
        if let Some(leases) = self.leases {
            config.voters = Some(leases.voters());
            config.voter_store = VoterStore::Empty;
            config.modes.insert(scope(), Mode::Exclusive);
        }
        if let Some(quorum) = self.quorum {
            config.voters = Some(Leases::usual().voters());
            config.modes.insert(scope(), Mode::Quorum(quorum));
        }
    }
}

/// An action at a point in time.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The time, in milliseconds after the cluster has formed and the model's first steps are over.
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
    pub fn fault(at_ms: u64, fault: impl Into<Action>) -> Self {
        Self { at_ms, action: fault.into() }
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
    /// A fault that complete nodes can also suffer begins or ends.
    Fault(Fault),
    /// A fault that only a world can simulate begins or ends.
    WorldFault(WorldFault),
}

impl From<Fault> for Action {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<WorldFault> for Action {
    fn from(fault: WorldFault) -> Self {
        Self::WorldFault(fault)
    }
}

/// A fault that needs the model network, the model clocks or the model processes of a world.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum WorldFault {
    /// Ends the session between two machines for the first of them only.
    HalfOpen(Host, Host),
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
    /// Sends a one-way message to the counter that a child runs.
    SendChild {
        /// The child's number in the plan.
        child: u32,
    },
    /// Sends a request about the cluster as a whole.
    Operator(OperatorRequest),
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
    /// Starts a counter whose state takes several chunks.
    Large {
        /// The child's number in the plan.
        child: u32,
        /// The size of its state.
        bytes: usize,
        /// The name of the child, if it has one.
        name: Option<String>,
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
    /// Replaces the arguments of a child.
    ReplaceArgs {
        /// The child's number in the plan.
        child: u32,
        /// The kind of its model process.
        kind: String,
        /// The new arguments are so many zeros, so a counter still starts at 0.
        zeros: usize,
    },
    /// Makes a running child require a zone.
    RequireZone {
        /// The child's number in the plan.
        child: u32,
        /// The kind of its model process.
        kind: String,
        /// The number of the zone.
        zone: u16,
    },
    /// Moves a child to the node of a machine.
    Move {
        /// The child's number in the plan.
        child: u32,
        /// `None` leaves the choice to the child's placement again.
        to: Option<Host>,
    },
    /// Releases a child from quarantine.
    Release {
        /// The child's number in the plan.
        child: u32,
    },
}

/// A request about the cluster as a whole.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum OperatorRequest {
    /// Removes a member.
    Evict {
        /// The machine of the member.
        node: Host,
        /// Whether the member is removed without handing over its children.
        at_once: bool,
    },
    /// Restricts the members to these machines, or lifts that restriction.
    SetMembers(Option<Vec<Host>>),
    /// Cordons or drains the node of a machine, or reopens it.
    Cordon(Host, Option<Cordon>),
    /// Pauses or resumes the moves of children.
    PauseMoves(bool),
    /// Sets the percentage of counters that run the new version, or ends the rollout.
    Rollout(Option<u8>),
    /// Joins the node of a machine.
    Join(Host),
    /// Waits until other members hold the node's writes.
    Replicate(Replicas),
    /// Waits until the node has the last write that any node has confirmed.
    CatchUp,
    /// Waits for all that the connected members have written.
    CatchUpWithPeers,
    /// Waits until a majority of the members is up.
    AwaitMajority,
    /// Waits until the cluster has converged.
    Converged,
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

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, profile, setup: Setup { hosts, .. }, .. } = self;
        let is_request = |step: &&Step| matches!(step.action, Action::ClientRequest { .. });
        let requests = self.steps.iter().filter(is_request).count();
        let faults = self.steps.len() - requests;
        let seconds = self.ends_ms / 1_000;
        let Ending { core, others } = &self.ending;
        write!(
            f,
            "seed {seed}, profile {profile}: {hosts} machines, {requests} requests, \
             {faults} faults until {seconds} s; core: {core:?}, others: {others:?}"
        )
    }
}
