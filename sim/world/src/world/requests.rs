//! What users do: requests to nodes, and messages to processes.

use std::fmt::Debug;
use std::time::Duration;

use ordu_core::messages::{CallInfo, RouterInput};
use ordu_core::placement::Rebalance;
use ordu_core::resolution::Precedence;
use ordu_core::{
    Blob, CallError, CausalToken, ChildError, ChildId, ChildSpec, Command, EvictError, Input,
    LeaveError, ProcessId, Published, Replicas, Reply, StartChildError, StartedChild, Target,
    WaitError, WriteError,
};
use ordu_sim::Host;

use crate::base::shorthands::{name, register, scope};
use crate::state::WorldState;
use crate::state::messages::{MONITOR_TIMEOUT, MessageResult};
use crate::state::processes::number_in;
use crate::state::requests::{REQUEST_TIMEOUT, RequestHandle};
use crate::world::World;

/// Sends a command to a node, and returns the content of the expected reply.
macro_rules! answer {
    ($world:ident, $host:ident, $command:expr => $reply:ident) => {{
        let request = $world.request($host, $command);
        let Reply::$reply(content) = $world.answer(request) else { $world.unexpected_reply() };
        content
    }};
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
        self.occupy(host, &command);
        if let Command::Evict { node, at_once: true } = &command {
            // For the other nodes, that is like a crash.
            self.note(host, format!("evicts {node} at once"));
        }
        let WorldState { requests, oracle, hosts, timeline, processes, .. } = &mut self.state;
        oracle.handle_request(&command);
        oracle.names.remove_gift(&command, |process| {
            let host = Host::of(process.node());
            let mut runs = processes.runs().iter().rev();
            runs.find(|run| Some(run.host) == host && run.number == process.number)?.child
        });
        let handle = requests.open(host, command.clone(), timeout, hosts, timeline);
        self.deliver_input(host, Input::Request { request_id: handle.number(), timeout, command });
        handle
    }

    /// Runs the world until a request is answered, and returns the answer.
    ///
    /// # Panics
    ///
    /// Panics if the node stops before it answers.
    pub fn answer(&mut self, request_id: RequestHandle) -> Reply {
        let open = |world: &Self| world.requests.is_open(request_id);
        while open(self) {
            self.run_until(REQUEST_TIMEOUT, |world| !open(world));
        }
        let reply = self.reply(request_id).cloned();
        reply.unwrap_or_else(|| self.fail(format!("request {} has no answer", request_id.number())))
    }

    /// Starts a child through `host`, or returns the existing child with the same name.
    pub fn start_child(
        &mut self,
        host: Host,
        spec: ChildSpec,
    ) -> Result<StartedChild, StartChildError> {
        answer!(self, host, Command::Start { scope: scope(), spec } => Start)
    }

    /// Restarts a child through `host`.
    pub fn restart_child(&mut self, host: Host, child: ChildId) -> Result<ProcessId, ChildError> {
        answer!(self, host, Command::Restart { scope: scope(), child } => Restart)
    }

    /// Releases a child from quarantine through `host`, so that nodes start it again.
    pub fn release_child(&mut self, host: Host, child: ChildId) -> Result<(), ChildError> {
        answer!(self, host, Command::Release { scope: scope(), child } => Release).map(drop)
    }

    /// Pauses or resumes the moves of children, through `host`.
    pub fn pause_moves(&mut self, host: Host, is_paused: bool) {
        let command = Command::PauseMoves { scope: scope(), is_paused };
        let result = answer!(self, host, command => PauseMoves);
        assert!(result.is_ok(), "{host} refuses the request: {result:?}");
    }

    /// Waits until `host` sees more than half of the members up.
    pub fn wait_majority(&mut self, host: Host) -> Result<(), WaitError> {
        answer!(self, host, Command::AwaitMajority => AwaitMajority)
    }

    /// Terminates a child through `host`.
    pub fn terminate(&mut self, host: Host, child: ChildId) -> Result<(), ChildError> {
        answer!(self, host, Command::Terminate { scope: scope(), child } => Terminate).map(drop)
    }

    /// Runs an unsupervised counter process on `host`.
    pub fn spawn(&mut self, host: Host) -> ProcessId {
        let command = Command::Spawn { precedence: Precedence::default() };
        let spawned = answer!(self, host, command => Spawn);
        spawned.unwrap_or_else(|error| self.fail(format!("{host} spawns no process: {error}")))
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
        answer!(self, host, register(text, process, replicas) => Write).map(drop)
    }

    /// Removes the name `text` from `process`, through `host`.
    pub fn unregister(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
    ) -> Result<(), WriteError> {
        let process = process.clone();
        let command = Command::Unregister { scope: scope(), name: name(text), process };
        answer!(self, host, command => Write).map(drop)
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
        let scope = scope();
        let name = name(text);
        let process = process.clone();
        let expected = Blob::from(expected);
        let value = Blob::from(value);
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
        let scope = scope();
        let key = name(key);
        let value = value.map(Blob::from);
        let command = Command::WriteMeta { scope, key, value, replicas };
        answer!(self, host, command => Write).map(drop)
    }

    /// Restricts the cluster to the members `others`, through `host`. `None` removes the
    /// restriction.
    pub fn set_members(&mut self, host: Host, others: Option<&[Host]>) -> Result<(), WriteError> {
        let members = others.map(|others| others.iter().map(|other| other.id()).collect());
        let command = Command::SetMembers { members, in_advance: true, replicas: Replicas::One };
        answer!(self, host, command => Write).map(drop)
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
        let group = name(text);
        let process = process.clone();
        let metadata = Blob::from(metadata);
        let scope = scope();
        let replicas = Replicas::One;
        let command = Command::JoinGroup { scope, group, process, metadata, replicas };
        answer!(self, host, command => Write).map(drop)
    }

    /// Removes `process` from the group `text`, through `host`.
    pub fn leave_group(
        &mut self,
        host: Host,
        text: &str,
        process: &ProcessId,
    ) -> Result<(), WriteError> {
        let group = name(text);
        let process = process.clone();
        let command = Command::LeaveGroup { scope: scope(), group, process };
        answer!(self, host, command => Write).map(drop)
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
        let config = self.host(host).config();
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

    fn unexpected_reply(&self) -> ! {
        self.fail("answers of the wrong type are rejected on arrival")
    }

    /// Calls `to` from `host`, with the timeout [`REQUEST_TIMEOUT`]. [`WorldState::result`] returns
    /// the reply once it has arrived.
    pub fn begin_call(&mut self, host: Host, to: Target, payload: Blob) -> RequestHandle {
        let info = CallInfo { remaining: REQUEST_TIMEOUT, ..CallInfo::default() };
        self.begin(host, REQUEST_TIMEOUT, |tag| RouterInput::Call { tag, to, info, payload })
    }

    /// Calls `to` from `host`, and returns the reply.
    pub fn call(&mut self, host: Host, to: Target, payload: &str) -> Result<Blob, CallError> {
        let call = self.begin_call(host, to, Blob::from(payload));
        self.run_until(REQUEST_TIMEOUT * 2, |world| world.result(call).is_some());
        let Some(MessageResult::Reply(reply)) = self.result(call) else {
            self.fail(format!("{host} does not answer a call"))
        };
        reply.clone()
    }

    /// Adds `more` to the counter with the name `text`, from `host`, and returns the sum.
    pub fn count(&mut self, host: Host, text: &str, more: u64) -> Result<u64, CallError> {
        let to = self.target(host, text);
        let sum = self.call(host, to, &more.to_string())?;
        number_in(&sum).ok_or_else(|| CallError::MalformedReply { reason: "a sum".into() })
    }

    /// Sends a message from `host` to `to`, without waiting for a reply.
    pub fn send(&mut self, host: Host, to: Target, payload: &str) -> Result<Published, CallError> {
        self.send_at_once(host, |tag| RouterInput::Send { tag, to, payload: Blob::from(payload) })
    }

    /// Publishes a message from `host` to all members of the group `text`.
    pub fn publish(
        &mut self,
        host: Host,
        text: &str,
        payload: &str,
    ) -> Result<Published, CallError> {
        let scope = scope();
        let group = name(text);
        let payload = Blob::from(payload);
        self.send_at_once(host, |tag| RouterInput::Publish { tag, scope, group, payload })
    }

    /// Monitors `process` from `host`. [`WorldState::result`] returns why it has ended.
    pub fn monitor(&mut self, host: Host, process: &ProcessId) -> RequestHandle {
        self.begin(host, MONITOR_TIMEOUT, |tag| RouterInput::Monitor {
            tag,
            process: process.clone(),
        })
    }

    fn send_at_once(
        &mut self,
        host: Host,
        input: impl FnOnce(u64) -> RouterInput<u64>,
    ) -> Result<Published, CallError> {
        let message = self.begin(host, REQUEST_TIMEOUT, input);
        let Some(MessageResult::Sent(sent)) = self.result(message) else {
            self.fail("a router answers the request to send a message at once")
        };
        sent.clone()
    }

    /// Passes a request to the router of `host`. `input` builds the request from its tag.
    fn begin(
        &mut self,
        host: Host,
        timeout: Duration,
        input: impl FnOnce(u64) -> RouterInput<u64>,
    ) -> RequestHandle {
        let input = input(self.messages.next_id());
        self.occupy(host, &input);
        let WorldState { messages, hosts, timeline, .. } = &mut self.state;
        let handle = messages.open(host, (timeline.now(), input.clone()), timeout, hosts, timeline);
        self.route(host, input);
        handle
    }

    /// Makes `host`, which must be up, spend the time for one request.
    fn occupy(&mut self, host: Host, request: &impl Debug) {
        if !self.host(host).is_up() {
            self.fail(format!("{host} is not up, cannot send {request:?}"));
        }
        let now = self.now();
        self.state.host_mut(host).add_busy_time(now);
    }
}
