//! The messages between this node and one peer.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::CallError;
use crate::codec::WireError;
use crate::messages::bundle::{self, Bundle};
use crate::messages::frame::{self, CallKey, Frame, Header, PATH_MAX, shorten};
use crate::messages::holds::Holds;
use crate::messages::services::{GO_AWAY_NUMBER, HOLD_NUMBER};
use crate::messages::slab::Slab;
use crate::messages::{AnswerWhen, EndReason, Payload, TraceContext};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Blob, Map, MemberKey, Name, ProcessId, Scope, millis};
use crate::wire::message::CallFailure;

/// The maximum total number of unanswered calls and active monitors that this node serves for one
/// peer.
const SERVED_MAX: usize = 1 << 16;
/// Maximum timeout of an incoming call, in milliseconds (one day). The node caps longer timeouts at
/// this value.
const REMAINING_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The metadata of a call.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct CallInfo {
    /// The time left until the call times out. In a call to another node, it is rounded up to whole
    /// milliseconds.
    pub remaining: Duration,
    /// The chain of processes that wait for this call, starting with the first caller. A call to a
    /// process in this chain would deadlock. A call to another node carries only the last 16
    /// processes of the chain.
    pub path: Vec<(MemberKey, u64)>,
    /// The position of the call in a distributed trace.
    pub trace: Option<TraceContext>,
}

/// A call or monitor that a peer has sent, and that this node must answer.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct RemoteCall {
    key: CallKey,
    /// Identifies the session in which the call arrived. A later session can reuse `key` for
    /// another call.
    session: u32,
}

/// The calls, messages and monitors between this node and one peer, in both directions.
///
/// `T` is the type of the tag that identifies a call or monitor of this node. The `Peer` hands each
/// tag back exactly once, with the result of the call or monitor.
///
/// The methods return the frames to send. Send them in one [`Lane`](crate::wire::message::Lane), in
/// the order in which they were created. The receiver drops a frame that arrives after a newer
/// frame. The receiver also drops repeated frames. Lost messages are not sent again.
///
/// # Sessions
///
/// Calls fail when the session with the peer ends. Monitors continue in the next session. The
/// transport may switch to a new session before [`Peer::handle_connected`] reports the switch. A
/// call sent between the switch and the report fails with the old session. The peer may still
/// receive and handle that call.
///
/// # Leaving
///
/// A node's announcement of its leave ends the session, and can overtake messages that are still in
/// flight. So the node first calls [`GO_AWAY_NUMBER`] on each peer. From then on, neither side
/// [accepts](Peer::accepts) new messages for the other, and the peer
/// [answers](Peer::take_due_go_away) once its open calls have ended. Frames arrive in order, so the
/// answer proves that no message is still in flight.
#[derive(Debug)]
pub struct Peer<T> {
    is_connected: bool,
    /// Counts the sessions that have started with the peer. The count identifies the current
    /// session.
    session: u32,
    /// The sequence number of the last sent frame. A new session does not reset the number.
    sent: u64,
    /// The sequence number of the last frame received in this session.
    received: u64,
    /// The pending calls and monitors from this node to processes on the peer.
    open: Slab<Open<T>>,
    /// The peer's calls and monitors, each with the local id of the target process.
    served: Map<CallKey, u64>,
    /// How many entries of `open` [delay a leave](Open::delays_leave).
    calls: usize,
    /// Whether a `GoAway` of either node has closed this session to new messages.
    is_closing: bool,
    /// The `GoAway` of the peer, until it is answered.
    go_away: Option<RemoteCall>,
    /// The last publication that the peer has missed, until it is told.
    gap: Option<(MemberKey, (Scope, Name))>,
    /// They outlast the session, as the end of their processes does.
    holds: Holds,
}

/// An open call or monitor that was started on this node and targets a process on the peer.
#[derive(Debug)]
struct Open<T> {
    tag: T,
    /// The incarnation that runs the called or monitored process.
    to: MemberKey,
    /// The local id of the monitored process; `None` for a call.
    monitored: Option<u64>,
    /// Whether this node answers the peer's `GoAway` only after this call. Its own `GoAway` does
    /// not count, or two leaving nodes would wait for each other.
    delays_leave: bool,
}

/// The content of a frame received from a peer.
///
/// A field `number` is the local id of a process.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub enum Arrival<T> {
    /// A message for a process of this node.
    Message {
        /// The local id of the process.
        number: u64,
        /// The message as its sender has encoded it.
        payload: Payload,
        /// The call, or `None` if the sender expects no answer. Use [`Peer::reply`] to answer it.
        call: Option<(RemoteCall, CallInfo, AnswerWhen)>,
    },
    /// Several one-way messages.
    Bundle {
        /// The messages in their order, each with the local id of its process.
        messages: Vec<(u64, Payload)>,
        /// Whether the messages are for another incarnation. If so, count them as dropped.
        is_misaddressed: bool,
    },
    /// A message for a group's processes on this node.
    Group {
        /// The namespace of the group.
        scope: Scope,
        /// The name of the group.
        group: Name,
        /// The highest number of a process that may get the message. See [`Peer::publish`].
        newest: u64,
        /// The message as its sender has encoded it.
        payload: Payload,
    },
    /// A request to hold back one-way messages, which has taken effect. Answer it with an empty
    /// [reply](Peer::reply), behind all messages that were accepted earlier.
    Hold(RemoteCall),
    /// A request to notify the peer when a process on this node ends.
    Monitor {
        /// The local id of the process.
        number: u64,
        /// The peer's request. Answer it with [`Peer::ended`] when the process ends. If the process
        /// is not running, answer at once.
        monitor: RemoteCall,
    },
    /// The peer has canceled a call or monitor, and no longer expects an answer.
    Forget {
        /// The local id of the process.
        number: u64,
        /// The call or monitor that needs no answer any more.
        dropped: RemoteCall,
    },
    /// The result of a call.
    Reply {
        /// The tag that this node gave to its request.
        tag: T,
        /// The encoded reply, or why there is none.
        result: Result<Payload, CallFailure>,
    },
    /// A monitored process has ended.
    Ended {
        /// The tag that this node gave to its request.
        tag: T,
        /// Why the process counts as ended.
        reason: EndReason,
    },
    /// This node refuses a call or monitor. Either the request is addressed to another incarnation,
    /// or the peer has too many open requests. Send the contained frame to the peer.
    Refuse(Blob),
    /// A one-way message to a process of another incarnation. Count it as dropped.
    Misaddressed {
        /// The local id that the recipient had in that incarnation.
        number: u64,
    },
    /// The frame has arrived twice, or after a later one. Report that the transport is faulty.
    OutOfOrder,
    /// The frame is a `GoAway`, outdated, of an unknown type, or for a group of another
    /// incarnation.
    Nothing,
}

impl<T> Peer<T> {
    /// Returns whether a session is open. Calls and messages that are sent without a session do not
    /// reach the peer.
    pub const fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Returns whether a `GoAway` of either node has closed the current session to new messages.
    pub const fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Returns whether a new call or message may be sent to the process `number` now.
    pub const fn accepts(&self, number: u64) -> bool {
        self.is_connected && (!self.is_closing || matches!(number, GO_AWAY_NUMBER | HOLD_NUMBER))
    }

    /// Checks that a one-way message may be sent to `process`.
    ///
    /// # Errors
    ///
    /// Fails if the peer is about to close the mailbox of the process, because its child moves.
    #[inline]
    pub fn check_hold(&self, process: &ProcessId) -> Result<(), CallError> {
        if self.holds.contains(process) {
            return Err(CallFailure::NoProcess.at(process.clone()));
        }
        Ok(())
    }

    /// Returns the peer's `GoAway` once it can be answered with an empty [reply](Peer::reply).
    /// Call this after each frame, and whenever a call has ended in another way.
    pub fn take_due_go_away(&mut self) -> Option<RemoteCall> {
        self.go_away.take_if(|_| self.calls == 0)
    }

    /// Returns `true` if no session, call or monitor is open. The caller can drop the state of a
    /// peer that is idle and no longer a member.
    pub fn is_idle(&self) -> bool {
        !self.is_connected && self.open.is_empty()
    }

    /// Starts a session. Returns one frame for each open monitor, to register the monitor with the
    /// peer again.
    ///
    /// If the previous session has not ended, call [`Peer::handle_disconnected`] first.
    pub fn handle_connected(&mut self) -> Vec<Blob> {
        self.is_connected = true;
        self.received = 0;
        self.session = self.session.wrapping_add(1);
        self.served.clear();
        let monitor = |(key, open): (u64, &Open<T>)| {
            let to = open.to;
            let key = CallKey(key);
            let number = open.monitored?;
            Some(Header::Monitor { to, key, number })
        };
        let monitors: Vec<Header> = self.open.iter().filter_map(monitor).collect();
        monitors.iter().map(|monitor| self.encode(monitor, &[])).collect()
    }

    /// Ends the session. Returns the open calls, which fail with [`CallFailure::Ended`]. Monitors
    /// stay open. Does nothing if no session is open.
    pub fn handle_disconnected(&mut self) -> Vec<T> {
        self.is_connected = false;
        self.served.clear();
        self.calls = 0;
        self.is_closing = false;
        self.go_away = None;
        let calls = self.open.extract(|open| open.monitored.is_none());
        calls.into_iter().map(|open| open.tag).collect()
    }

    /// Handles a change of the peer's incarnation. `up` is the current incarnation, or `None` if
    /// the peer is down or no longer a member.
    ///
    /// Removes and returns the calls and monitors that target any other incarnation, each with
    /// [`EndReason::NodeDown`]. The calls fail with [`CallFailure::Ended`].
    pub fn handle_member(&mut self, up: Option<MemberKey>) -> Vec<(T, EndReason)> {
        let lost = self.open.extract(|open| Some(open.to) != up);
        self.calls -= lost.iter().filter(|open| open.delays_leave).count();
        lost.into_iter().map(|open| (open.tag, EndReason::NodeDown)).collect()
    }

    /// Calls a process. Returns the id of the call, and the frame to send.
    ///
    /// `payload` can have up to [`PAYLOAD_BYTES_MAX`] bytes. The transport rejects a frame with a
    /// longer payload.
    pub fn call(
        &mut self,
        to: &ProcessId,
        info: &CallInfo,
        when: AnswerWhen,
        payload: &[u8],
        tag: T,
    ) -> (CallKey, Blob) {
        let number = to.number;
        let to = to.member_id.key();
        let is_go_away = number == GO_AWAY_NUMBER;
        self.is_closing |= is_go_away;
        self.calls += usize::from(!is_go_away);
        let open = Open { tag, to, monitored: None, delays_leave: !is_go_away };
        let key = CallKey(self.open.insert(open));
        let dropped = info.path.len().saturating_sub(PATH_MAX);
        let path = info.path.iter().skip(dropped).copied().collect();
        let remaining_ms = millis(info.remaining);
        let trace = info.trace;
        let header = Header::Call { to, key, number, remaining_ms, when, path, trace };
        (key, self.encode(&header, payload))
    }

    /// Returns the frame that carries a one-way message to the process `to`. `payload` has the same
    /// size limit as in [`Peer::call`].
    pub fn send(&mut self, to: &ProcessId, payload: &[u8]) -> Blob {
        self.encode(&Header::Send { to: to.member_id.key(), number: to.number }, payload)
    }

    /// Returns the frame that carries the messages of `bundle`; `None` if there are none.
    pub fn send_bundle(&mut self, bundle: &Bundle) -> Option<Blob> {
        bundle.content().map(|(to, messages)| self.encode(&Header::Bundle { to }, messages))
    }

    /// Sends a message to the processes of `group` on the peer's incarnation `to`. Returns the
    /// frame to send. `payload` has the same size limit as in [`Peer::call`].
    ///
    /// `newest` is the highest number of a member there that this node knows. A later process must
    /// not get the message. It may have started while the frame was on its way, as the successor of
    /// a process on another node that has already got the same message.
    pub fn publish(
        &mut self,
        (to, newest): (MemberKey, u64),
        group: &(Scope, Name),
        payload: &[u8],
    ) -> Blob {
        let (scope, group) = group.clone();
        self.encode(&Header::Publish { to, scope, group, newest }, payload)
    }

    /// Records that a publication could not be sent to the incarnation `to`. Returns `false` if a
    /// report is due already; one report covers all groups.
    pub fn record_gap(&mut self, to: MemberKey, group: &(Scope, Name)) -> bool {
        self.gap.replace((to, group.clone())).is_none()
    }

    /// Returns the frame that tells the peer's subscribers of a [recorded gap](Peer::record_gap):
    /// an empty publication. Returns `None` if there is no gap, or no session. The gap stays
    /// recorded until [`Peer::clear_gap`], because the frame may find no room either.
    pub fn gap_report(&mut self) -> Option<Blob> {
        let (to, group) = self.gap.clone().filter(|_| self.is_connected)?;
        Some(self.publish((to, 0), &group, &[]))
    }

    /// Forgets the recorded gap, because it was reported or the peer is down.
    pub fn clear_gap(&mut self) {
        self.gap = None;
    }

    /// Monitors a process. Returns the id of the monitor, and the request frame for the peer. Send
    /// the frame only if a session is open.
    ///
    /// After this method returns, the caller must check that the peer is up, and that the process
    /// belongs to the peer's current incarnation. If either check fails, the caller must
    /// [cancel](Peer::cancel) the monitor, because no later event would end the monitor.
    pub fn monitor(&mut self, process: &ProcessId, tag: T) -> (CallKey, Blob) {
        let to = process.member_id.key();
        let number = process.number;
        let open = Open { tag, to, monitored: Some(number), delays_leave: false };
        let key = CallKey(self.open.insert(open));
        (key, self.encode(&Header::Monitor { to, key, number }, &[]))
    }

    /// Drops a call or monitor, because its deadline has passed or its caller no longer waits.
    ///
    /// Returns the `tag` value that was passed in when the call or monitor was opened. If a session
    /// is open, also returns a frame that tells the peer of the cancellation. Returns `None` if the
    /// call or monitor has already ended.
    pub fn cancel(&mut self, key: CallKey) -> Option<(T, Option<Blob>)> {
        let tag = self.remove(key)?;
        Some((tag, self.is_connected.then(|| self.encode(&Header::Forget { key }, &[]))))
    }

    /// Answers a call of the peer. Returns the frame to send, or `None` if the call already has an
    /// answer or belongs to an ended session.
    ///
    /// If the reply exceeds [`PAYLOAD_BYTES_MAX`], the peer receives [`CallFailure::ReplyTooLarge`]
    /// instead.
    pub fn reply(&mut self, call: RemoteCall, result: Result<&[u8], CallFailure>) -> Option<Blob> {
        self.finish(call)?;
        Some(self.encode_reply(call.key, result))
    }

    /// Like [`Peer::reply`], but passes the frame to `send`. If that returns `false`, the call
    /// stays open, and you can answer it later. Returns whether the call is done with.
    pub fn try_reply(
        &mut self,
        call: RemoteCall,
        result: Result<&[u8], CallFailure>,
        send: impl FnOnce(Blob) -> bool,
    ) -> bool {
        let Some(number) = self.finish(call) else { return true };
        let is_sent = send(self.encode_reply(call.key, result));
        if !is_sent {
            self.served.insert(call.key, number);
        }
        is_sent
    }

    /// Reports the end of a process that the peer monitors. Returns the frame to send. Returns
    /// `None` if the end was already reported, the peer has canceled the monitor, or the monitor's
    /// session has ended.
    pub fn ended(&mut self, monitor: RemoteCall, reason: &EndReason) -> Option<Blob> {
        self.finish(monitor)?;
        Some(self.encode_ended(monitor.key, reason.clone()))
    }

    /// Returns whether the peer still waits for the answer to `call`. For a monitor, the answer is
    /// the notification that the process has ended.
    pub fn is_open(&self, call: RemoteCall) -> bool {
        call.session == self.session && self.served.contains_key(&call.key)
    }

    /// Handles a frame of the peer. `me` is the current incarnation of this node.
    ///
    /// # Errors
    ///
    /// Fails if the frame is invalid. The caller must then end the session.
    pub fn handle_frame(&mut self, me: MemberKey, frame: &Blob) -> Result<Arrival<T>, WireError> {
        if !self.is_connected {
            return Ok(Arrival::Nothing);
        }
        let Some(Frame { sequence, header, payload }) = frame::decode(frame)? else {
            return Ok(Arrival::Nothing);
        };
        if sequence <= self.received {
            return Ok(Arrival::OutOfOrder);
        }
        self.received = sequence;
        Ok(match header {
            // A node that has just joined can be asked before the peer knows its incarnation.
            Header::Call { key, number: HOLD_NUMBER, .. } => self.handle_hold(key, &payload)?,
            Header::Call { to, key, number, remaining_ms, when, path, trace } => {
                match self.serve(to == me, key, number)? {
                    Ok(call) if number == GO_AWAY_NUMBER => {
                        self.is_closing = true;
                        self.go_away = Some(call);
                        Arrival::Nothing
                    }
                    Ok(call) => {
                        let remaining = Duration::from_millis(remaining_ms.min(REMAINING_MS_MAX));
                        let info = CallInfo { remaining, path, trace };
                        Arrival::Message { number, payload, call: Some((call, info, when)) }
                    }
                    Err(failure) => Arrival::Refuse(self.encode_reply(key, Err(failure))),
                }
            }
            // Ignore a duplicate monitor request. The peer resends all its open monitor requests
            // when it learns of a new session. The peer's transport may already have sent the
            // original request in that new session.
            Header::Monitor { key, number, .. } if self.served.get(&key) == Some(&number) => {
                Arrival::Nothing
            }
            Header::Monitor { to, key, number } => match self.serve(to == me, key, number)? {
                Ok(monitor) => Arrival::Monitor { number, monitor },
                Err(_) if to != me => Arrival::Refuse(self.encode_ended(key, EndReason::NodeDown)),
                Err(_) => Arrival::Refuse(self.encode_ended(key, EndReason::Unknown)),
            },
            Header::Send { to, number } if to != me => Arrival::Misaddressed { number },
            Header::Publish { to, .. } if to != me => Arrival::Nothing,
            Header::Send { number, .. } => Arrival::Message { number, payload, call: None },
            Header::Publish { scope, group, newest, .. } => {
                Arrival::Group { scope, group, newest, payload }
            }
            Header::Bundle { to } => Arrival::Bundle {
                // Copy each message, so that a queued one does not keep the whole frame in memory.
                messages: bundle::split(&payload, |message| Blob::from(message).into())?,
                is_misaddressed: to != me,
            },
            Header::Forget { key } => match self.served.remove(&key) {
                Some(number) => Arrival::Forget { number, dropped: self.remote_call(key) },
                None => Arrival::Nothing,
            },
            Header::Reply { key, result } => match self.complete(key, false) {
                Some(tag) => Arrival::Reply { tag, result: result.map(|()| payload) },
                None => Arrival::Nothing,
            },
            Header::Ended { key, reason } => match self.complete(key, true) {
                Some(tag) => Arrival::Ended { tag, reason },
                None => Arrival::Nothing,
            },
        })
    }

    fn handle_hold(&mut self, key: CallKey, request: &[u8]) -> Result<Arrival<T>, WireError> {
        self.holds.handle_request(request)?;
        Ok(match self.serve(true, key, HOLD_NUMBER)? {
            Ok(call) => Arrival::Hold(call),
            Err(failure) => Arrival::Refuse(self.encode_reply(key, Err(failure))),
        })
    }

    /// Records a call or monitor request from the peer, or returns why this node refuses the
    /// request.
    ///
    /// Returns a `WireError` if `key` already identifies an open call or monitor. Without this
    /// check, a peer could bypass the limit `SERVED_MAX` by opening many monitors with one key.
    fn serve(
        &mut self,
        is_to_me: bool,
        key: CallKey,
        number: u64,
    ) -> Result<Result<RemoteCall, CallFailure>, WireError> {
        if !is_to_me {
            return Ok(Err(CallFailure::NoProcess));
        }
        if SERVED_MAX <= self.served.len() {
            return Ok(Err(CallFailure::Overloaded));
        }
        if self.served.insert(key, number).is_some() {
            return Err(WireError::Malformed);
        }
        Ok(Ok(self.remote_call(key)))
    }

    const fn remote_call(&self, key: CallKey) -> RemoteCall {
        RemoteCall { key, session: self.session }
    }

    /// Removes a call or monitor that the peer has opened on this node. Returns `None` if it is not
    /// open in this session.
    fn finish(&mut self, call: RemoteCall) -> Option<u64> {
        if call.session != self.session {
            return None;
        }
        self.served.remove(&call.key)
    }

    /// Removes a call or monitor that this node started, and returns the tag that identifies the
    /// request.
    fn complete(&mut self, key: CallKey, is_monitor: bool) -> Option<T> {
        if self.open.get(key.0)?.monitored.is_some() != is_monitor {
            return None;
        }
        self.remove(key)
    }

    fn remove(&mut self, key: CallKey) -> Option<T> {
        let open = self.open.remove(key.0)?;
        self.calls -= usize::from(open.delays_leave);
        Some(open.tag)
    }

    fn encode_reply(&mut self, key: CallKey, result: Result<&[u8], CallFailure>) -> Blob {
        let (result, payload) = match result {
            Ok(payload) if PAYLOAD_BYTES_MAX < payload.len() => {
                (Err(CallFailure::ReplyTooLarge { bytes: payload.len() }), Default::default())
            }
            Ok(payload) => (Ok(()), payload),
            Err(mut failure) => {
                if let CallFailure::OtherKind { kind, expected } = &mut failure {
                    shorten(kind);
                    shorten(expected);
                } else if let CallFailure::Malformed { reason: text }
                | CallFailure::UnencodableReply { reason: text }
                | CallFailure::UnknownMethod { method: text } = &mut failure
                {
                    shorten(text);
                }
                (Err(failure), Default::default())
            }
        };
        self.encode(&Header::Reply { key, result }, payload)
    }

    fn encode_ended(&mut self, key: CallKey, mut reason: EndReason) -> Blob {
        if let EndReason::Failed(text) = &mut reason {
            shorten(text);
        }
        self.encode(&Header::Ended { key, reason }, &[])
    }

    fn encode(&mut self, header: &Header, payload: &[u8]) -> Blob {
        self.sent = self.sent.saturating_add(1);
        frame::encode(self.sent, header, payload)
    }
}

impl<T> Default for Peer<T> {
    fn default() -> Self {
        Self {
            is_connected: false,
            session: 0,
            sent: 0,
            received: 0,
            open: Slab::new(),
            served: Map::new(),
            calls: 0,
            is_closing: false,
            go_away: None,
            gap: None,
            holds: Holds::default(),
        }
    }
}

#[cfg(test)]
mod tests;
