//! The cluster that the model tests. A world, whole nodes and drivers each implement [`Subject`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::messages::{EndReason, ReadView};
use ordu_core::placement::Rebalance;
use ordu_core::{
    Blob, CallError, CausalToken, ChildId, Command, Config, Event, ExitReason, Mode, Name, Node,
    ProcessId, Published, Reply, Role, StartChildError, StartReason, Target, Time,
};
use ordu_sim::Host;
use ordu_sim::plan::Fault;

use crate::base::shorthands::scope;
use crate::model::events::Report;

/// The kind of the processes that the model runs. A counter adds up the numbers that it receives,
/// replies with the sum, and merges the loser of a conflict by adding that loser's sum.
///
/// Its arguments are text: the sum at which it starts, and optionally a space and the number of
/// bytes with which it pads its state, as in `7 300000`.
pub const COUNTER: &str = "counter";
/// A kind whose start always fails.
pub const NEVER_STARTS: &str = "never-starts";
/// A kind whose start reports that there is nothing to run.
pub const IGNORES: &str = "ignores";

/// A simulated cluster, as its users and its operators see it.
///
/// Only [`pass`](Self::pass), [`wait`](Self::wait) and [`inspect`](Self::inspect) may let time
/// pass, so that the model can begin several requests at the same moment.
#[allow(async_fn_in_trait, reason = "a simulation runs in one thread")]
pub trait Subject {
    /// Returns the true time.
    fn now(&self) -> Time;

    /// Lets `duration` pass.
    async fn pass(&mut self, duration: Duration);

    /// Sends `request` to the node on `host`.
    fn begin(&mut self, host: Host, request: Request) -> Ticket;

    /// Returns the answer to a request, as soon as it arrives. Returns `None` after `within`.
    async fn wait(&mut self, ticket: Ticket, within: Duration) -> Option<Answer>;

    /// Returns what lookups on `host` see.
    fn view(&self, host: Host) -> ReadView;

    /// Calls `read` with the state machine on `host`, as the queries of operators do.
    async fn inspect<T: Send + 'static>(
        &mut self,
        host: Host,
        read: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> T;

    /// Returns the events of all nodes since the last call, in order.
    fn take_events(&mut self) -> Vec<(Host, Event)>;

    /// Returns the starts of children's processes since the last call, in order. Like
    /// [`sums`](Self::sums), these come from the processes, and not from their nodes.
    fn take_starts(&mut self) -> Vec<ProcessStart>;

    /// Returns the processes that were told of a gap in the publications to their groups, since the
    /// last call. See [`Layout::reports_gaps`].
    fn take_gaps(&mut self) -> Vec<ProcessId> {
        Vec::new()
    }

    /// Returns every process that runs, with its sum.
    fn sums(&self) -> BTreeMap<ProcessId, u64>;

    /// Makes `process` end by itself: with the error `failure`, or normally if that is `None`.
    fn end_process(&mut self, process: &ProcessId, failure: Option<&str>);

    /// Returns why the node on `host` has stopped by itself, if it has.
    fn exit_reason(&self, host: Host) -> Option<ExitReason>;

    /// Kills, crashes, boots, freezes or thaws a machine, or cuts or restores links.
    fn inject(&mut self, fault: &Fault);

    /// Returns the text of the arguments of a counter, from the form in which nodes store them.
    fn args_as_text(&self, stored: &Blob) -> Blob {
        stored.clone()
    }

    /// Returns whether a node on `host` has sent forged messages. Its peers then may believe that
    /// it holds writes which it has never received.
    fn has_lied(&self, _host: Host) -> bool {
        false
    }

    /// Writes a line into the trace of the run.
    fn note(&mut self, text: &str);

    /// Tells the cluster's own checks that it has recovered from all faults so far.
    fn declare_healthy(&mut self) {}
}

/// The number by which a [`Subject`] finds the answer to a request.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Ticket(pub u64);

/// A request of a user.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a request lives only for a moment")]
pub enum Request {
    /// A command, and its timeout. The arguments in a command are those of a [`COUNTER`].
    Command(Command, Duration),
    /// Adds a number to a counter, and waits for the sum.
    Call(Target, u64),
    /// Adds a number to a counter, without a reply.
    Send(Target, u64),
    /// Adds a number to each counter in a group.
    Publish(Name, u64),
    /// Waits until a process ends.
    Monitor(ProcessId),
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Answer {
    /// The reply to [`Command::Start`].
    Start(Result<Started, StartChildError>),
    /// The reply to any other command.
    Reply(Reply),
    /// The reply to a call.
    Sum(Result<u64, CallError>),
    /// Whether a one-way message was sent.
    Sent(Result<(), CallError>),
    /// How many counters a publication was sent to.
    Published(Result<Published, CallError>),
    /// Why a monitored process has ended.
    Ended(EndReason),
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        let Reply::Start(result) = reply else { return Self::Reply(reply) };
        Self::Start(result.map(|started| Started {
            child: started.child,
            process: Some(started.process),
            was_replicated: (!started.found).then_some(started.replicated),
            has_other_args: started.has_other_args,
            token: started.token,
        }))
    }
}

/// The part of a [`StartedChild`](ordu_core::StartedChild) that users of the crate `ordu` see too.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Started {
    /// The child.
    pub child: ChildId,
    /// Its process. `None` if the node's view does not show that yet.
    pub process: Option<ProcessId>,
    /// Whether a second member stores the child. `None` if the request has found it.
    pub was_replicated: Option<bool>,
    /// Whether the request has found the child with other arguments.
    pub has_other_args: bool,
    /// The token with which another node can wait until it shows the child.
    pub token: CausalToken,
}

/// A process of a child has begun to run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ProcessStart {
    /// The child.
    pub child: ChildId,
    /// The new process.
    pub process: ProcessId,
    /// The reason that its node has given it.
    pub reason: StartReason,
}

/// The machines of a cluster, and their settings.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The configuration of each node. They differ only in identity, role, kinds and versions.
    pub configs: BTreeMap<Host, Config>,
    /// Whether a call waits while its child moves. The router alone leaves that to its shell.
    pub retries_calls: bool,
    /// Whether a process in a group learns when it may have missed publications.
    pub reports_gaps: bool,
}

impl Layout {
    /// Returns whether the cluster keeps a majority, and can run children, without any one of its
    /// machines. The model needs that.
    pub fn is_redundant(&self) -> bool {
        3 <= self.counted().len() && 2 <= self.workers().len()
    }

    pub(super) fn settings(&self) -> &Config {
        self.configs.values().next().expect("a cluster has a machine")
    }

    pub(super) fn mode(&self) -> Mode {
        self.settings().modes.get(&scope()).copied().unwrap_or_default()
    }

    /// Returns what a node reports when it gains or loses the majority.
    pub(super) fn quorum_reports(&self, met: bool) -> Vec<Report> {
        let has_voters = self.settings().voters.is_some();
        let counts_members = matches!(self.mode(), Mode::Quorum { .. });
        let kinds = has_voters.then_some(true).into_iter().chain(counts_members.then_some(false));
        kinds.map(|of_voters| Report::Quorum { of_voters, met }).collect()
    }

    pub(super) fn rebalances(&self) -> bool {
        self.settings().rebalance != Rebalance::Passive
    }

    pub(super) fn hosts(&self) -> BTreeSet<Host> {
        self.configs.keys().copied().collect()
    }

    /// Returns the machines that count towards a majority.
    pub(super) fn counted(&self) -> BTreeSet<Host> {
        self.select(|config| config.role.counts())
    }

    /// Returns the machines that can run a counter as a child.
    pub(super) fn workers(&self) -> BTreeSet<Host> {
        let has_code = |config: &Config| config.kinds.iter().any(|kind| kind == COUNTER);
        self.select(|config| config.role == Role::Worker && has_code(config))
    }

    /// Returns the workers that have a newer version of the counter.
    pub(super) fn upgraded(&self) -> BTreeSet<Host> {
        let is_new = |(kind, version): &(String, u32)| kind == COUNTER && 1 < *version;
        &self.select(|config| config.versions.iter().any(is_new)) & &self.workers()
    }

    fn select(&self, is_chosen: impl Fn(&Config) -> bool) -> BTreeSet<Host> {
        self.configs.iter().filter(|(_, config)| is_chosen(config)).map(|(host, _)| *host).collect()
    }
}

/// Returns the machine that runs `process`.
pub fn host_of(process: &ProcessId) -> Host {
    Host::of(process.node()).expect("each node of a simulation is named after its machine")
}
