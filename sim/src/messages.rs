//! Messages of users to processes, which the router of each node carries.

use std::time::Duration;

use ordu_core::messages::{CallInfo, EndReason, RouterInput, RouterOutput};
use ordu_core::{Blob, CallError, Name, ProcessId, Published, Target, Time};

use crate::World;
use crate::host::Host;
use crate::processes::number_in;
use crate::requests::{OpenRequest, REQUEST_TIMEOUT, RequestHandle, Requests, name, scope};
use crate::verdict::Class;

/// The messages of all users, and their results.
pub(crate) type Messages = Requests<MessageRequest, MessageResult>;

/// The first id of a message. Smaller numbers are ids of requests to state machines.
pub(crate) const FIRST_ID: u64 = 1 << 32;

/// Longer than any run. A monitor has no deadline.
pub(crate) const MONITOR_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// A message of a user, or a monitor.
#[derive(Clone, Debug)]
pub(crate) enum MessageRequest {
    Call {
        to: Target,
        payload: Blob,
    },
    Send {
        to: Target,
        payload: Blob,
    },
    Publish {
        group: Name,
        payload: Blob,
    },
    Monitor {
        process: ProcessId,
        /// When the monitor started, in true time.
        since: Time,
    },
}

/// The result of a message or monitor.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MessageResult {
    /// The reply to a call, or why there is none.
    Reply(Result<Blob, CallError>),
    /// How many processes a message was sent to, or why it was not sent.
    Sent(Result<Published, CallError>),
    /// Why a monitored process has ended.
    Ended(EndReason),
}

/// Returns whether `result` has the type that `request` requires.
fn is_result(request: &MessageRequest, result: &MessageResult) -> bool {
    match request {
        MessageRequest::Call { .. } => matches!(result, MessageResult::Reply(_)),
        MessageRequest::Send { .. } | MessageRequest::Publish { .. } => {
            matches!(result, MessageResult::Sent(_))
        }
        MessageRequest::Monitor { .. } => matches!(result, MessageResult::Ended(_)),
    }
}

impl World {
    /// Calls `to` from `host`, with the timeout [`REQUEST_TIMEOUT`]. [`World::result`] returns the
    /// reply once it has arrived.
    pub fn begin_call(&mut self, host: Host, to: Target, payload: Blob) -> RequestHandle {
        self.send_message(host, MessageRequest::Call { to, payload })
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
        let payload = Blob::from(payload);
        let sent = self.send_message(host, MessageRequest::Send { to, payload });
        self.sent(sent)
    }

    /// Publishes a message from `host` to all members of the group `text`.
    pub fn publish(
        &mut self,
        host: Host,
        text: &str,
        payload: &str,
    ) -> Result<Published, CallError> {
        let (group, payload) = (name(text), Blob::from(payload));
        let sent = self.send_message(host, MessageRequest::Publish { group, payload });
        self.sent(sent)
    }

    /// Monitors `process` from `host`. [`World::result`] returns why the process has ended.
    pub fn monitor(&mut self, host: Host, process: &ProcessId) -> RequestHandle {
        let (process, since) = (process.clone(), self.now);
        self.send_message(host, MessageRequest::Monitor { process, since })
    }

    /// Returns the result of a call or monitor, if there is one.
    pub fn result(&self, message: RequestHandle) -> Option<&MessageResult> {
        self.messages.reply(message)
    }

    fn sent(&self, message: RequestHandle) -> Result<Published, CallError> {
        let Some(MessageResult::Sent(sent)) = self.result(message) else {
            self.fail("a router answers the request to send a message at once")
        };
        sent.clone()
    }

    fn send_message(&mut self, host: Host, request: MessageRequest) -> RequestHandle {
        let state = self.state(host);
        if !state.is_up() {
            self.fail(format!("{host} is not up, cannot send {request:?}"));
        }
        let timeout = match &request {
            MessageRequest::Monitor { .. } => MONITOR_TIMEOUT,
            MessageRequest::Call { .. }
            | MessageRequest::Send { .. }
            | MessageRequest::Publish { .. } => REQUEST_TIMEOUT,
        };
        let until = state.clock.local(self.now) + timeout;
        let (incarnation, command) = (state.incarnation, request.clone());
        let deadline = state.clock.true_time(until);
        let open = OpenRequest { host, incarnation, until, command };
        let message = self.messages.open(open, deadline);
        let tag = message.number();
        let input = match request {
            MessageRequest::Call { to, payload } => {
                let info = CallInfo { remaining: REQUEST_TIMEOUT, ..CallInfo::default() };
                RouterInput::Call { tag, to, info, payload }
            }
            MessageRequest::Send { to, payload } => RouterInput::Send { tag, to, payload },
            MessageRequest::Publish { group, payload } => {
                RouterInput::Publish { tag, scope: scope(), group, payload }
            }
            MessageRequest::Monitor { process, .. } => RouterInput::Monitor { tag, process },
        };
        let now = self.now;
        self.state_mut(host).add_busy_time(now);
        self.route(host, input);
        message
    }

    /// Passes an input to the router of `host`, and carries out the outputs.
    pub(crate) fn route(&mut self, host: Host, input: RouterInput<u64>) {
        if !self.has_node(host) {
            return;
        }
        // View changes are outputs of the state machine, and already part of the trace.
        if !matches!(input, RouterInput::View(_)) {
            self.trace.message(self.now, host, &format!("<= {input:?}"));
        }
        self.watch(host, |watch, context| watch.handle_router_input(context, &input));
        let now = self.now;
        let local = self.state(host).clock.local(now);
        let router = &mut self.running_mut(host).router;
        router.handle(local, input);
        let outputs: Vec<_> = std::iter::from_fn(|| router.poll_output()).collect();
        self.state_mut(host).update_wake();
        for output in outputs {
            self.trace.message(now, host, &format!("=> {output:?}"));
            self.watch(host, |watch, context| watch.handle_router_output(context, &output));
            self.execute_router_output(host, output);
        }
    }

    fn execute_router_output(&mut self, host: Host, output: RouterOutput<u64>) {
        match output {
            RouterOutput::Send { to, frame } => self.send_data(host, &to, &frame),
            RouterOutput::Disconnect { peer } => {
                self.violate(Class::Safety, "S7", format!("{host} got an invalid frame of {peer}"));
            }
            RouterOutput::Deliver { number, payload, call } => {
                let payload = Blob::from(&*payload);
                let plans = self.processes.deliver(host, number, payload, call, &mut self.random);
                self.plan_all(host, plans);
            }
            RouterOutput::Reply { tag, result } => {
                let result = result.map(|reply| Blob::from(&*reply));
                self.handle_result(host, tag, MessageResult::Reply(result));
            }
            RouterOutput::Sent { tag, result } => {
                self.handle_result(host, tag, MessageResult::Sent(result));
            }
            RouterOutput::Ended { tag, reason } => {
                self.handle_result(host, tag, MessageResult::Ended(reason));
            }
            RouterOutput::Dropped { number, failure } => {
                let remark = format!("a message to process {number} was dropped: {failure}");
                self.trace.remark(self.now, Some(host), &remark);
            }
        }
    }

    fn handle_result(&mut self, host: Host, tag: u64, result: MessageResult) {
        let answered = self.messages.handle_reply(host, tag, result, is_result);
        let answered = answered.unwrap_or_else(|wrong| {
            self.violate(Class::Safety, "S46", format!("{host}: {wrong}"));
        });
        if let MessageRequest::Monitor { process, since } = &answered.command
            && self.runs_visibly_since(host, process, *since)
        {
            let reason = format!("{host} reports the end of {process}, which runs since {since}");
            self.violate(Class::Safety, "S47", reason);
        }
    }

    /// Returns whether `process` has been running since the true time `since`, and the node on
    /// `host` considers the node of the process up.
    fn runs_visibly_since(&self, host: Host, process: &ProcessId, since: Time) -> bool {
        let place = Host::of(process.node());
        let is_current = |node: &ordu_core::Node| node.member_id() == Some(&process.member_id);
        let is_up = self.view(host).up(process.node()) == Some(process.member_id.key());
        let mut running = self.processes.running();
        is_up
            && place.and_then(|place| self.node(place)).is_some_and(is_current)
            && running.any(|run| {
                Some(run.host) == place && run.number == process.number && run.started <= since
            })
    }
}
