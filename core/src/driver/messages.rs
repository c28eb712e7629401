//! Passes requests and messages between the shell and the router.
//!
//! This module also implements the conventions of the crate `ordu`, so that a shell need not know
//! them: credits for one-way messages, stamps on publications, and the calls that a node answers
//! itself.

use alloc::vec;
use alloc::vec::Vec;

use crate::api::{CallError, CallId, Event, Input as NodeInput, RequestError, Target};
use crate::codec::encode;
use crate::driver::{
    CONGESTED_BYTES, Driver, Input, Output, Phase, REPLY_BYTES_MAX, Request, Response,
};
use crate::messages::publications::{Author, PUBLICATION_HEADER_BYTES};
use crate::messages::services::{
    ASK_CAPACITY, ASK_MAILBOX, ASK_STATE, CAPACITY_TIMEOUT, CLOCK_NUMBER, GO_AWAY_NUMBER,
};
use crate::messages::{CallInfo, Payload, RouterInput, RouterOutput};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Blob, MemberId, Name, NodeId, ProcessId, Scope, Time, WallTime};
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
                let info = CallInfo { remaining: timeout, ..CallInfo::default() };
                RouterInput::Call { tag: id, to, info, payload }
            }
            Request::Send { to, payload } => {
                if let Some(process) = self.view().process(&to)
                    && self.node().member_id() != Some(&process.member_id)
                    && !self.credits.begin_send(id, &process)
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
            RouterOutput::Deliver { number, payload, is_published: true, .. } => {
                self.deliver_publication(number, payload);
            }
            RouterOutput::Deliver { number, payload, call, .. } => {
                self.deliver(number, payload, call)
            }
            RouterOutput::Reply { tag, result } if self.go_aways.contains_key(&tag) => {
                let is_late =
                    matches!(result, Err(CallError::TimedOut { .. } | CallError::Request(_)));
                if !is_late {
                    self.go_aways.remove(&tag);
                }
            }
            RouterOutput::Reply { tag, result } => match self.credits.end_request(tag) {
                Some(process) => self.handle_capacity(process, &result),
                None => self.respond(tag, Response::Call(result)),
            },
            RouterOutput::Sent { tag, result } => {
                if let Some(process) = self.credits.end_request(tag).filter(|_| result.is_ok()) {
                    self.credits.spend(&process);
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

    /// Sends each member a `GoAway` call, which says that this node is about to leave.
    ///
    /// The node waits for the answers before it announces its departure. Otherwise the announcement
    /// could end a session while messages are still in flight in either direction.
    pub(super) fn send_go_aways(&mut self, until: Time) {
        let view = self.view();
        let members = view
            .members
            .keys()
            .filter_map(|node| Some(MemberId::new(node.clone(), view.peer_status(node).up()?)));
        for member_id in Vec::from_iter(members) {
            let tag = self.next_request_id();
            self.go_aways.insert(tag, member_id.node().clone());
            let to = Target::Process(ProcessId { member_id, number: GO_AWAY_NUMBER });
            let info = CallInfo { remaining: until.since(self.now), ..CallInfo::default() };
            self.planes
                .route(self.now, RouterInput::Call { tag, to, info, payload: Blob::default() });
        }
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
        // Refund the credits only on success, or if the process is gone. After other errors the
        // messages may still be in the mailbox, so the next scan asks again.
        let is_gone =
            matches!(answer, Err(CallError::Failed { failure: CallFailure::NoProcess, .. }))
                || !self.view().peer_status(process.node()).hosts(&process);
        self.credits.handle_answer(&process, answer.is_ok() || is_gone);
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
                let output = Output::Deliver { number, payload, call, is_published: false };
                return self.outputs.push_back(output);
            }
        };
        self.route(RouterInput::Answer { call, result }, REPLY_BYTES_MAX);
    }

    fn deliver_publication(&mut self, number: u64, stamped: Payload) {
        self.outputs.push_back(match stamped.skip(PUBLICATION_HEADER_BYTES) {
            Some(payload) => Output::Deliver { number, payload, call: None, is_published: true },
            // An empty message marks publications that were dropped because the publisher's send
            // queue was full.
            None => {
                Output::Event(Event::MessageDropped { number, failure: CallFailure::Overloaded })
            }
        });
    }

    /// Prefixes `value` with the header that lets subscribers detect lost publications.
    fn stamp(&mut self, group: &(Scope, Name), value: &[u8]) -> Blob {
        let mut message = vec![0; PUBLICATION_HEADER_BYTES];
        message.extend_from_slice(value);
        if let Some(me) = self.planes.node().member_id() {
            let has_members = |group: &_| self.planes.router().view().groups.contains_key(group);
            let stamp = self.publications.stamp(
                me.key().0,
                Author::default(),
                group,
                self.now,
                has_members,
            );
            stamp.write(&mut message);
        }
        message.into()
    }

    fn next_request_id(&mut self) -> u64 {
        self.last_request_id = self.last_request_id.wrapping_add(1);
        self.last_request_id
    }
}
