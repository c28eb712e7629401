//! Passes requests and messages between the shell and the router.
//!
//! This module also implements the conventions of the crate `ordu`, so that a shell need not know
//! them: credits for one-way messages, retries while a child moves, and the calls that a node
//! answers itself.

use alloc::vec::Vec;

use crate::api::{
    CallError, CallId, Command, Event, Input as NodeInput, ProcessNote, Reply, RequestError,
    StartChildError, Target,
};
use crate::codec::encode;
use crate::driver::{
    CONGESTED_BYTES, Driver, Input, Output, Phase, REPLY_BYTES_MAX, Request, Response,
};
use crate::messages::publications::PUBLICATION_HEADER_BYTES;
use crate::messages::routing::{Refund, Resend};
use crate::messages::services::{
    ASK_CAPACITY, ASK_MAILBOX, ASK_STATE, CAPACITY_TIMEOUT, CLOCK_NUMBER, GO_AWAY_NUMBER, slots_of,
};
use crate::messages::{CallInfo, Payload, RouterInput, RouterOutput};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Blob, MemberId, NodeId, ProcessId, Time, WallTime};
use crate::wire::handover_payload::UnreadMessage;
use crate::wire::message::CallFailure;

impl<T> Driver<T> {
    pub(super) fn handle_request(&mut self, tag: T, request: Request) {
        let is_message = !matches!(request, Request::Command { .. } | Request::Monitor(_));
        if is_message && self.phase != Phase::Running {
            return self.refuse(Input::Request { tag, request });
        }
        let id = self.next_request_id();
        self.tags.insert(id, tag);
        let routed = match request {
            Request::Command { command: Command::Start { scope, .. }, .. }
                if self.node().is_unknown_supervisor(scope) =>
            {
                let error = StartChildError::UnknownSupervisor { scope };
                return self.respond(id, Response::Command(Reply::Start(Err(error))));
            }
            Request::Command { command, timeout } => {
                return self.tell_node(NodeInput::Request { request_id: id, timeout, command });
            }
            Request::Call { to, payload, timeout } => {
                if matches!(&*payload, ASK_CAPACITY | ASK_MAILBOX | ASK_STATE) {
                    let reason = "Ordu reserves this payload; change its first byte".into();
                    return self.respond(
                        id,
                        Response::Call(Err(RequestError::Unencodable { reason }.into())),
                    );
                }
                self.retries.begin(self.now, id, (to, payload), timeout)
            }
            Request::Send { to, payload } => {
                if let Some(process) = self.view().process(&to)
                    && self.node().member_id() != Some(&process.member_id)
                    && !self.credits.begin_send(id, &process, slots_of(&payload))
                {
                    return self
                        .respond(id, Response::Sent(Err(CallFailure::Overloaded.at(process))));
                }
                RouterInput::Send { tag: id, to, payload }
            }
            Request::Publish { scope, group, payload } => {
                let max = PAYLOAD_BYTES_MAX - PUBLICATION_HEADER_BYTES;
                if let Err(error) = RequestError::check_size("message", payload.len(), max) {
                    return self.respond(id, Response::Sent(Err(error.into())));
                }
                let payload = self.stamp(&(scope, group.clone()), &payload);
                RouterInput::Publish { tag: id, scope, group, payload }
            }
            Request::Monitor(process) => RouterInput::Monitor { tag: id, process },
        };
        self.route(routed, CONGESTED_BYTES);
    }

    /// Passes `input` to the router. A peer has capacity while fewer than `bytes_max` bytes are
    /// queued for it.
    pub(super) fn route(&mut self, input: RouterInput<u64>, bytes_max: usize) {
        let has_capacity = |peer: &NodeId| {
            self.connections.queued_bytes(peer) + self.relay.queued_bytes(peer) < bytes_max
        };
        self.planes.route_with_capacity(self.now, input, &has_capacity);
    }

    pub(super) fn carry_out_router(&mut self, output: RouterOutput<u64>) {
        match output {
            RouterOutput::Send { .. } | RouterOutput::Disconnect { .. } => {
                unreachable!("the planes convert these outputs")
            }
            RouterOutput::Deliver { number, payload, call: None, group }
                if self.moves.is_departing(number) =>
            {
                let bytes = Blob::from(&*payload);
                if !self.moves.hold(number, UnreadMessage { bytes, is_published: group.is_some() })
                {
                    self.report_unread(number, 1);
                }
            }
            RouterOutput::Deliver { number, payload, group: Some(group), .. } => {
                if !self.subscribers.follows(self.now, (number, &group), &payload) {
                    self.report_gap(number);
                }
                self.deliver_publication(number, payload);
            }
            RouterOutput::Deliver { number, payload, call, group: None } => {
                self.deliver(number, payload, call)
            }
            RouterOutput::Gap => self.report_gaps(),
            RouterOutput::Reply { tag, result } => self.handle_reply(tag, result),
            RouterOutput::Sent { tag, result } => {
                if let Some((process, slots)) =
                    self.credits.end_request(tag).filter(|_| result.is_ok())
                {
                    self.credits.spend(&process, slots);
                    if self.credits.has_full_batch(&process) {
                        self.ask_for_capacity(process);
                    }
                }
                self.respond(tag, Response::Sent(result));
            }
            RouterOutput::Ended { tag, reason } => self.respond(tag, Response::Ended(reason)),
            RouterOutput::Dropped { number, failure } => {
                self.report(Event::MessageDropped { number, failure });
            }
            // The stream was intact, so the peer itself is faulty.
            RouterOutput::OutOfOrder { from } => {
                self.relay.disconnect(self.now, &from);
                let reason = "it sent a message out of order".into();
                self.report(Event::Refused { peer: from, reason });
            }
        }
    }

    fn handle_reply(&mut self, id: u64, mut result: Result<Payload, CallError>) {
        if let Some((process, _)) = self.credits.end_request(id) {
            return self.handle_capacity(process, &result);
        }
        if let Some(ended) = self.holds.handle_answer(id) {
            return ended.into_iter().for_each(|number| self.end_hold(number));
        }
        let may_retry = result.as_ref().is_err_and(|error| self.may_retry(id, error));
        if may_retry && self.retries.schedule(self.now, id) {
            return;
        }
        if let Some(call) = self.retries.end(id)
            && let Err(CallError::TimedOut { timeout }) = &mut result
        {
            // The router knows only the time that was left for the last attempt.
            *timeout = call.timeout;
        }
        // A member that has not answered its `GoAway` in time stays on the list.
        if !may_retry && !matches!(result, Err(CallError::TimedOut { .. } | CallError::Request(_)))
        {
            self.go_aways.remove(&id);
        }
        self.respond(id, Response::Call(result));
    }

    fn may_retry(&self, id: u64, error: &CallError) -> bool {
        let Some(call) = self.retries.get(id) else { return false };
        if let Some(peer) = self.go_aways.get(&id) {
            // The next session needs a `GoAway` too.
            let is_cut = matches!(
                error,
                CallError::Unreachable { .. }
                    | CallError::Failed {
                        failure: CallFailure::Ended | CallFailure::Overloaded,
                        ..
                    }
            );
            return is_cut && self.view().up(peer).is_some();
        }
        match Resend::after(error, (&call.to).into(), true) {
            Some(Resend::NextHolder(_)) => true,
            Some(Resend::NextProcess) => self.node().expected_child(&call.to).is_some(),
            Some(Resend::Room(_)) | None => false,
        }
    }

    pub(super) fn retry_calls(&mut self) {
        while let Some(attempt) = self.retries.pop_due(self.now) {
            self.route(attempt, CONGESTED_BYTES);
        }
    }

    /// Gives a process that has just started the messages that its predecessor has not read.
    pub(super) fn deliver_moved_messages(&mut self, number: u64) {
        for UnreadMessage { bytes, is_published } in self.moves.handle_started(number) {
            if is_published {
                self.deliver_publication(number, bytes.into());
            } else {
                self.deliver(number, bytes.into(), None);
            }
        }
    }

    /// Reports `count` one-way messages that neither this process nor its successor will read.
    pub(super) fn report_unread(&mut self, number: u64, count: usize) {
        for _ in 0..count {
            self.report(Event::MessageDropped { number, failure: CallFailure::NoProcess });
        }
    }

    /// Sends each member a `GoAway` call, which says that this node is about to leave.
    ///
    /// The node waits for the answers before it announces its departure. Otherwise the announcement
    /// could end a session while messages are still in flight in either direction.
    pub(super) fn send_go_aways(&mut self, until: Time) {
        for member_id in self.members_up() {
            let tag = self.next_request_id();
            self.go_aways.insert(tag, member_id.node().clone());
            let to = Target::Process(ProcessId { member_id, number: GO_AWAY_NUMBER });
            let call = (to, Blob::default());
            let attempt = self.retries.begin(self.now, tag, call, until.since(self.now));
            self.planes.route(self.now, attempt);
        }
    }

    pub(super) fn members_up(&self) -> Vec<MemberId> {
        let view = self.view();
        let up = |node: &NodeId| Some(MemberId::new(node.clone(), view.peer_status(node).up()?));
        view.members.keys().filter_map(up).collect()
    }

    pub(super) fn ask_for_capacity(&mut self, process: ProcessId) {
        let tag = self.next_request_id();
        self.credits.begin_question(tag, &process);
        let info = CallInfo { remaining: CAPACITY_TIMEOUT, ..CallInfo::default() };
        let to = Target::Process(process);
        self.route(
            RouterInput::Call { tag, to, info, payload: ASK_CAPACITY.into() },
            REPLY_BYTES_MAX,
        );
    }

    fn handle_capacity(&mut self, process: ProcessId, answer: &Result<Payload, CallError>) {
        let is_hosted = self.view().peer_status(process.node()).hosts(&process);
        // The next scan asks again for the credits that stay spent. Those of an ended process are
        // of no use, and need no record.
        self.credits.handle_answer(&process, Refund::after(answer, is_hosted) != Refund::Later);
        if answer.is_ok() && self.credits.has_full_batch(&process) {
            self.ask_for_capacity(process);
        }
    }

    fn deliver(&mut self, number: u64, payload: Payload, call: Option<CallId>) {
        let (call, result) = match (call, number, &*payload) {
            // A driver runs no entities, so it knows only its own wall time.
            (Some(call), CLOCK_NUMBER, _) => {
                (call, Ok(encode(&(self.wall, None::<WallTime>)).into()))
            }
            (Some(call), _, ASK_MAILBOX | ASK_STATE) => {
                (call, Err(CallFailure::UnknownMethod { method: "inspect".into() }))
            }
            (Some(call), _, ASK_CAPACITY) => {
                return self.outputs.push_back(Output::AwaitCapacity { number, call });
            }
            _ => {
                return self.deliver_to_shell(number, payload, call, false);
            }
        };
        self.route(RouterInput::Answer { call, result }, REPLY_BYTES_MAX);
    }

    pub(super) fn deliver_to_shell(
        &mut self,
        number: u64,
        payload: Payload,
        call: Option<CallId>,
        is_published: bool,
    ) {
        let writes = !(self.only_reads)(&payload);
        if writes && self.processes.record_write(self.now, number, is_published) {
            self.tell_node(NodeInput::Note { number, note: ProcessNote::Served });
        }
        self.outputs.push_back(Output::Deliver { number, payload, call, is_published });
    }

    pub(super) fn next_request_id(&mut self) -> u64 {
        self.last_request_id = self.last_request_id.wrapping_add(1);
        self.last_request_id
    }
}
