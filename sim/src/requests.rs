//! Requests to nodes, and their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem;
use std::time::Duration;

use ordu_core::placement::{Move, Rebalance};
use ordu_core::{
    Blob, CausalToken, ChangeVotersError, ChildError, ChildId, ChildSpec, Command, EvictError,
    Explanation, Input, LeaveError, LinkView, Name, Node, ProcessId, Quarantined, QuorumView,
    Replicas, Reply, Scope, StartChildError, StartedChild, Time, VoterChange, VoterSet, WaitError,
    WriteError,
};

use crate::World;
use crate::host::Host;

/// The default timeout of a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after its deadline an answer may still arrive.
const ANSWER_DELAY_MAX: Duration = Duration::from_millis(10);

/// The id of a request, or of a message to a process.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct RequestHandle(u64);

impl RequestHandle {
    pub(crate) fn number(self) -> u64 {
        self.0
    }
}

/// Requests of type `Q`, and their answers of type `R`.
#[derive(Debug)]
pub(crate) struct Requests<Q = Command, R = Reply> {
    next: u64,
    open: BTreeMap<RequestHandle, OpenRequest<Q>>,
    deadlines: BTreeSet<(Time, RequestHandle)>,
    replies: BTreeMap<RequestHandle, R>,
}

/// A request without an answer.
#[derive(Clone, Debug)]
pub(crate) struct OpenRequest<Q = Command> {
    pub(crate) host: Host,
    pub(crate) incarnation: u64,
    /// The deadline, on the machine's clock.
    pub(crate) until: Time,
    pub(crate) command: Q,
}

/// A request and its answer.
#[derive(Clone, Debug)]
pub(crate) struct Answered<Q = Command, R = Reply> {
    pub(crate) command: Q,
    pub(crate) reply: R,
}

/// Sends a command to a node, and returns the content of the expected reply.
macro_rules! answer {
    ($world:ident, $host:ident, $command:expr => $reply:ident) => {{
        let Reply::$reply(content) = $world.request_and_wait($host, $command) else {
            $world.unexpected_reply()
        };
        content
    }};
}

impl<Q: Clone + fmt::Debug, R: Clone + fmt::Debug> Requests<Q, R> {
    /// Creates an empty set. Its ids start at `first`.
    pub(crate) fn new(first: u64) -> Self {
        let (open, deadlines, replies) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        Self { next: first, open, deadlines, replies }
    }

    pub(crate) fn open(&mut self, open: OpenRequest<Q>, until: Time) -> RequestHandle {
        let request_id = RequestHandle(self.next);
        self.next += 1;
        self.open.insert(request_id, open);
        self.deadlines.insert((until + ANSWER_DELAY_MAX, request_id));
        request_id
    }

    /// Records the answer to a request. `is_answer` returns whether the answer has the type that
    /// the request requires.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is not open, if another node answers, or if the answer has
    /// the wrong type.
    pub(crate) fn handle_reply(
        &mut self,
        host: Host,
        request_id: u64,
        reply: R,
        is_answer: impl Fn(&Q, &R) -> bool,
    ) -> Result<Answered<Q, R>, String> {
        let request_id = RequestHandle(request_id);
        let Some(open) = self.open.remove(&request_id) else {
            return Err(format!("request {} is not open, and is answered {reply:?}", request_id.0));
        };
        if open.host != host {
            return Err(format!("request {} was made to {}", request_id.0, open.host));
        }
        if !is_answer(&open.command, &reply) {
            return Err(format!("{:?} is answered {reply:?}", open.command));
        }
        self.replies.insert(request_id, reply.clone());
        Ok(Answered { command: open.command, reply })
    }

    pub(crate) fn reply(&self, request_id: RequestHandle) -> Option<&R> {
        self.replies.get(&request_id)
    }

    /// Returns the number of answered requests.
    pub(crate) fn answered(&self) -> usize {
        self.replies.len()
    }

    /// Returns the number of open requests to the node of `host`.
    pub(crate) fn open_on(&self, host: Host) -> usize {
        self.open.values().filter(|open| open.host == host).count()
    }

    /// Returns an open request that missed its deadline, and removes the deadline.
    pub(crate) fn overdue(&mut self, now: Time) -> Option<(RequestHandle, OpenRequest<Q>)> {
        while let Some(&(until, request_id)) = self.deadlines.first()
            && until < now
        {
            self.deadlines.pop_first();
            if let Some(open) = self.open.get(&request_id) {
                return Some((request_id, open.clone()));
            }
        }
        None
    }

    /// Sets a new deadline for a request to a node that is paused or slow, or has a slow clock.
    pub(crate) fn postpone(&mut self, request_id: RequestHandle, until: Time) {
        self.deadlines.insert((until + ANSWER_DELAY_MAX, request_id));
    }

    /// Removes and returns the open requests to a node that has stopped. Their results are unknown.
    pub(crate) fn abandon(&mut self, host: Host) -> Vec<Q> {
        let (abandoned, kept) =
            mem::take(&mut self.open).into_iter().partition(|(_, open)| open.host == host);
        self.open = kept;
        let abandoned: BTreeMap<_, OpenRequest<Q>> = abandoned;
        abandoned.into_values().map(|open| open.command).collect()
    }
}

/// Returns whether `reply` has the type that `command` requires.
pub(crate) fn is_answer(command: &Command, reply: &Reply) -> bool {
    match (command, reply) {
        (Command::Start { .. }, Reply::Start(_))
        | (Command::Restart { .. }, Reply::Restart(_))
        | (Command::Release { .. }, Reply::Release(_))
        | (Command::ChangeVoters { .. }, Reply::ChangeVoters(_))
        | (Command::PauseMoves { .. }, Reply::PauseMoves(_))
        | (Command::AwaitMajority, Reply::AwaitMajority(_))
        | (Command::Terminate { .. }, Reply::Terminate(_))
        | (Command::Spawn { .. }, Reply::Spawn(_))
        | (
            Command::Register { .. }
            | Command::Unregister { .. }
            | Command::Update { .. }
            | Command::JoinGroup { .. }
            | Command::LeaveGroup { .. }
            | Command::WriteMeta { .. }
            | Command::SetCordon { .. }
            | Command::SetRollout { .. }
            | Command::SetMembers { .. },
            Reply::Write(_),
        )
        | (Command::Evict { .. }, Reply::Evict(_))
        | (Command::Leave, Reply::Leave(_))
        | (Command::CatchUp { .. }, Reply::CatchUp(_))
        | (Command::Converged, Reply::Converged(_)) => true,
        (_, _) => false,
    }
}

impl World {
    /// Sends a request to the node on `host`, with the timeout [`REQUEST_TIMEOUT`].
    pub fn request(&mut self, host: Host, command: Command) -> RequestHandle {
        self.request_within(host, command, REQUEST_TIMEOUT)
    }

    /// Sends a request to the node on `host`, with the given timeout.
    pub fn request_within(
        &mut self,
        host: Host,
        command: Command,
        timeout: Duration,
    ) -> RequestHandle {
        let state = self.state(host);
        if !state.is_up() {
            self.fail(format!("{host} is not up, cannot send {command:?}"));
        }
        let local = state.clock.local(self.now) + timeout;
        let until = state.clock.true_time(local);
        let open = OpenRequest {
            host,
            incarnation: state.incarnation,
            until: local,
            command: command.clone(),
        };
        self.oracle.handle_request(&command);
        let request_id = self.requests.open(open, until);
        let now = self.now;
        self.state_mut(host).add_busy_time(now);
        self.deliver_input(host, Input::Request { request_id: request_id.0, timeout, command });
        request_id
    }

    /// Returns the answer to a request, if it has arrived.
    pub fn reply(&self, request_id: RequestHandle) -> Option<&Reply> {
        self.requests.reply(request_id)
    }

    /// Runs the world until a request is answered, and returns the answer.
    ///
    /// # Panics
    ///
    /// Panics if the node stops before it answers.
    pub fn answer(&mut self, request_id: RequestHandle) -> Reply {
        let open = |world: &Self| world.requests.open.contains_key(&request_id);
        while open(self) {
            self.run_until(REQUEST_TIMEOUT, |world| !open(world));
        }
        let reply = self.reply(request_id).cloned();
        reply.unwrap_or_else(|| self.fail(format!("request {} has no answer", request_id.0)))
    }

    /// Starts a child through `host`, or returns the one that has its name.
    pub fn start_child(
        &mut self,
        host: Host,
        spec: ChildSpec,
    ) -> Result<StartedChild, StartChildError> {
        answer!(self, host, Command::Start { scope: scope(), spec } => Start)
    }

    /// Restarts a child through `host`.
    pub fn restart_child(&mut self, host: Host, child: ChildId) -> Result<ProcessId, ChildError> {
        let command = Command::Restart { scope: scope(), child };
        answer!(self, host, command => Restart)
    }

    /// Releases a child from quarantine through `host`, so that nodes start it again.
    pub fn release_child(&mut self, host: Host, child: ChildId) -> Result<(), ChildError> {
        let command = Command::Release { scope: scope(), child };
        let Reply::Release(result) = self.request_and_wait(host, command) else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Returns the quarantined children, as `host` sees them.
    pub fn quarantined(&self, host: Host) -> Vec<Quarantined> {
        self.running_node(host).quarantined(scope())
    }

    /// Returns the moves that would bring children to their preferred nodes, as `host` sees them.
    /// With `without`, the plan assumes that this node has left.
    pub fn plan_moves(&self, host: Host, without: Option<Host>) -> Vec<Move> {
        self.running_node(host).moves(scope(), without.map(Host::id).as_ref()).moves
    }

    /// Pauses or resumes the moves of children, through `host`.
    pub fn pause_moves(&mut self, host: Host, is_paused: bool) {
        let command = Command::PauseMoves { scope: scope(), is_paused };
        let Reply::PauseMoves(result) = self.request_and_wait(host, command) else {
            self.unexpected_reply()
        };
        assert!(result.is_ok(), "{host} refuses the request: {result:?}");
    }

    /// Returns why a child runs on its node, as `host` sees it.
    pub fn explain(&self, host: Host, child: ChildId) -> Result<Explanation, ChildError> {
        self.running_node(host).explain(scope(), child)
    }

    /// Returns whether `host` has a quorum for its children.
    pub fn quorum(&self, host: Host) -> QuorumView {
        self.running_node(host).quorum_of(scope())
    }

    /// Changes the voter set through `host`.
    pub fn change_voters(
        &mut self,
        host: Host,
        change: VoterChange,
    ) -> Result<VoterSet, ChangeVotersError> {
        answer!(self, host, Command::ChangeVoters { change } => ChangeVoters)
    }

    /// Returns the links between members, as `host` sees them.
    pub fn links(&self, host: Host) -> Vec<LinkView> {
        self.running_node(host).links()
    }

    fn running_node(&self, host: Host) -> &Node {
        self.node(host).expect("the node runs")
    }

    /// Waits until `host` sees more than half of the members up.
    pub fn wait_majority(&mut self, host: Host) -> Result<(), WaitError> {
        answer!(self, host, Command::AwaitMajority => AwaitMajority)
    }

    /// Terminates a child through `host`.
    pub fn terminate(&mut self, host: Host, child: ChildId) -> Result<(), ChildError> {
        let Reply::Terminate(result) =
            self.request_and_wait(host, Command::Terminate { scope: scope(), child })
        else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Runs an unsupervised process on `host`, which is a counter.
    pub fn spawn(&mut self, host: Host) -> ProcessId {
        let Reply::Spawn(Ok(process)) = self.request_and_wait(
            host,
            Command::Spawn { precedence: ordu_core::Precedence::default() },
        ) else {
            self.unexpected_reply()
        };
        process
    }

    /// Registers `process` under the name `text`, through `host`.
    pub fn register(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
    ) -> Result<(), WriteError> {
        self.register_on(host, text, process, Replicas::One)
    }

    /// Registers `process` under the name `text`, through `host`, and waits for `replicas`.
    pub fn register_on(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
        replicas: Replicas,
    ) -> Result<(), WriteError> {
        let Reply::Write(result) = self.request_and_wait(host, register(text, process, replicas))
        else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Removes the name `text` from `process`, through `host`.
    pub fn unregister(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
    ) -> Result<(), WriteError> {
        let process = process.clone();
        let Reply::Write(result) = self.request_and_wait(
            host,
            Command::Unregister { scope: scope(), name: name(text), process },
        ) else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Replaces the value of the name `text` through `host`, if `process` holds the name and the
    /// value is `expected`.
    pub fn update(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
        expected: &str,
        value: &str,
    ) -> Result<CausalToken, WriteError> {
        let (scope, name, process) = (scope(), name(text), process.clone());
        let (expected, value) = (Blob::from(expected), Blob::from(value));
        answer!(self, host, Command::Update { scope, name, process, expected, value } => Write)
    }

    /// Writes `value` under `key` in the registry's metadata, through `host`, and waits for
    /// `replicas`. `None` deletes the key.
    pub fn write_meta(
        &mut self,
        host: Host,
        key: &str,
        value: Option<&str>,
        replicas: Replicas,
    ) -> Result<(), WriteError> {
        let (scope, key, value) = (scope(), name(key), value.map(Blob::from));
        let Reply::Write(result) =
            self.request_and_wait(host, Command::WriteMeta { scope, key, value, replicas })
        else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Restricts the cluster to the members `others`, through `host`. `None` removes the
    /// restriction.
    pub fn set_members(&mut self, host: Host, others: Option<&[Host]>) -> Result<(), WriteError> {
        let members = others.map(|others| others.iter().map(|other| other.id()).collect());
        let Reply::Write(result) =
            self.request_and_wait(host, Command::SetMembers { members, replicas: Replicas::One })
        else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Evicts `other` through `host`.
    pub fn evict(&mut self, host: Host, other: Host, at_once: bool) -> Result<(), EvictError> {
        answer!(self, host, Command::Evict { node: other.id(), at_once } => Evict)
    }

    /// Adds `process` to the group `text`, through `host`.
    pub fn join_group(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
        metadata: &str,
    ) -> Result<(), WriteError> {
        let (group, process, metadata) = (name(text), process.clone(), Blob::from(metadata));
        let Reply::Write(result) = self.request_and_wait(
            host,
            Command::JoinGroup {
                scope: scope(),
                group,
                process,
                metadata,
                replicas: Replicas::One,
            },
        ) else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Removes `process` from the group `text`, through `host`.
    pub fn leave_group(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
    ) -> Result<(), WriteError> {
        let (group, process) = (name(text), process.clone());
        let Reply::Write(result) =
            self.request_and_wait(host, Command::LeaveGroup { scope: scope(), group, process })
        else {
            self.unexpected_reply()
        };
        result.map(drop)
    }

    /// Makes the node on `host` hand over its children and leave.
    pub fn leave(&mut self, host: Host) -> Result<(), LeaveError> {
        answer!(self, host, Command::Leave => Leave)
    }

    /// Waits until `host` reports that the cluster has converged.
    pub fn converged(&mut self, host: Host) -> Result<(), WaitError> {
        // Nodes look for misplaced children once membership has been stable for `stable_for`, and
        // again after each batch of moves. With little capacity, one move can make room for the
        // next.
        let config = &self.state(host).config;
        let stable_for = if let Rebalance::Active { stable_for, .. } = config.rebalance {
            stable_for
        } else {
            Duration::ZERO
        };
        let is_tight = config.max_children.is_some();
        let children = u32::try_from(self.children(host).len()).unwrap_or(u32::MAX);
        let times = if is_tight { children.max(3) } else { 3 };
        let request_id =
            self.request_within(host, Command::Converged, REQUEST_TIMEOUT + times * stable_for);
        let Reply::Converged(result) = self.answer(request_id) else { self.unexpected_reply() };
        result
    }

    fn request_and_wait(&mut self, host: Host, command: Command) -> Reply {
        let request_id = self.request(host, command);
        self.answer(request_id)
    }

    fn unexpected_reply(&self) -> ! {
        self.fail("answers of the wrong type are rejected on arrival")
    }
}

/// Returns the scope `default`, which the methods of [`World`] use.
pub fn scope() -> Scope {
    Scope::named("default")
}

/// Parses `text` as a name.
///
/// # Panics
///
/// Panics if `text` is not a valid name.
pub fn name(text: &str) -> Name {
    Name::new(text).expect("invalid name")
}

/// Returns a permanent child of `kind`, without a name or arguments.
pub fn spec(kind: &str) -> ChildSpec {
    ChildSpec::new(kind, Blob::default())
}

/// Returns a permanent child of `kind` with the name `text`.
pub fn named(kind: &str, text: &str) -> ChildSpec {
    ChildSpec { name: Some(name(text)), ..spec(kind) }
}

/// Returns the command that registers `process` under the name `text`.
pub fn register(text: &str, process: &ProcessId, replicas: Replicas) -> Command {
    let (name, process) = (name(text), process.clone());
    Command::Register { scope: scope(), name, process, value: Blob::default(), replicas }
}
