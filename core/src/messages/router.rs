//! The state machine that routes all of a node's messages to and from processes (the data plane).

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{CallError, CallId, Published, RequestError, Target, ViewChange};
use crate::messages::deadlines::Deadlines;
use crate::messages::frame::CallKey;
use crate::messages::peer::{Arrival, Peer, RemoteCall};
use crate::messages::routing::{self, ArrivalMode, Mailboxes, group_by_node};
use crate::messages::{
    AnswerWhen, CallInfo, EndReason, Payload, ReadView, RouterInput, RouterOutput,
};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Blob, Map, MemberId, MemberKey, Name, NodeId, ProcessId, Scope, Set, Time};
use crate::wire::message::CallFailure;

/// Tells whether the queue to a peer has capacity for a new message.
pub(crate) type CapacityCheck<'a> = &'a dyn Fn(&NodeId) -> bool;

/// Routes messages to and from the users and processes of a node.
///
/// A router is used like a [`Node`](crate::Node): pass each input to [`Router::handle`], and then
/// carry out the outputs of [`Router::poll_output`]. The inputs must include the node's
/// [view changes](crate::Output::View), and each start and end of a local process.
///
/// A message reaches a process at most once. Messages from the same node reach a process in the
/// order in which they were sent.
///
/// A node treats itself as a peer, so local messages have the same limits as messages between
/// nodes.
///
/// # Example
///
/// A user calls a process on the same node:
///
/// ```
/// use std::time::Duration;
///
/// use ordu_core::messages::{CallInfo, Payload, Router, RouterInput, RouterOutput};
/// use ordu_core::{Blob, Incarnation, MemberId, NodeId, ProcessId, Target, Time};
///
/// let member_id = MemberId::new(NodeId::new("a")?, Incarnation { counter: 1, nonce: 7 });
/// let process = ProcessId { member_id: member_id.clone(), number: 1 };
/// let mut router = Router::new();
/// router.handle(Time::ZERO, RouterInput::Joined(member_id));
/// router.handle(Time::ZERO, RouterInput::Started { number: 1 });
///
/// let info = CallInfo { remaining: Duration::from_secs(5), ..CallInfo::default() };
/// let (to, payload) = (Target::Process(process), Blob::from("ping"));
/// router.handle(Time::ZERO, RouterInput::Call { tag: "first", to, info, payload });
/// let Some(RouterOutput::Deliver { call: Some(call), .. }) = router.poll_output() else {
///     panic!("the process received no call");
/// };
/// router.handle(Time::ZERO, RouterInput::Answer { call, result: Ok(Blob::from("pong")) });
/// let result = Ok(Payload::from(Blob::from("pong")));
/// assert_eq!(router.poll_output(), Some(RouterOutput::Reply { tag: "first", result }));
/// # Ok::<(), ordu_core::IdError>(())
/// ```
#[derive(Debug)]
pub struct Router<T> {
    /// The current incarnation of this node; `None` before the node has joined.
    me: Option<MemberId>,
    view: ReadView,
    /// The state of this node, and of each peer that is a member, has a session, or has open
    /// monitors.
    peers: Map<NodeId, Peer<T>>,
    /// The processes of this node, by local id.
    processes: Map<u64, Accepts>,
    /// The open calls that target the processes of this node.
    served: Map<CallId, Served>,
    /// The monitors that peers have on local processes, by the number of the process.
    watched: Map<u64, Set<(NodeId, RemoteCall)>>,
    /// The total number of calls ever added to `served`.
    last_served: u64,
    /// The calls and monitors that were started on this node and have not ended. The key is the tag
    /// that the caller chose to identify the call or monitor.
    waits: Map<T, OpenCall>,
    deadlines: Deadlines<T>,
    outputs: VecDeque<RouterOutput<T>>,
}

/// Which messages a process of this node receives.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Accepts {
    All,
    OneWay,
    Nothing,
}

/// A call or monitor that a caller on this node has started, and that has not ended yet.
#[derive(Debug)]
struct OpenCall {
    process: ProcessId,
    key: CallKey,
    /// The call's key in `Router::deadlines`, and its timeout. A monitor has no deadline.
    deadline: Option<(u64, Duration)>,
}

/// A call that targets a process of this node.
#[derive(Debug)]
struct Served {
    by: NodeId,
    call: RemoteCall,
}

impl<T: Clone + Ord> Router<T> {
    /// Creates the router of a node that has not joined yet.
    pub fn new() -> Self {
        Self {
            me: None,
            view: ReadView::default(),
            peers: Map::new(),
            processes: Map::new(),
            served: Map::new(),
            watched: Map::new(),
            last_served: 0,
            waits: Map::new(),
            deadlines: Deadlines::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Returns the next output, or `None` if no output is pending.
    pub fn poll_output(&mut self) -> Option<RouterOutput<T>> {
        self.outputs.pop_front()
    }

    /// Returns the time at which the caller must pass [`RouterInput::Tick`] to the router. Any
    /// other input can change this time. The returned time can be earlier than the earliest
    /// deadline of an open call.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// Returns the members, names, children and groups that this node sees.
    pub const fn view(&self) -> &ReadView {
        &self.view
    }

    /// Returns how many calls and monitors this node's users have open.
    pub fn open(&self) -> usize {
        self.waits.len()
    }

    /// Handles an input. A call or monitor with the tag of an open one gets a
    /// [`RouterOutput::Reply`] with [`RequestError::DuplicateId`].
    pub fn handle(&mut self, now: Time, input: RouterInput<T>) {
        self.handle_with_capacity(now, input, &|_| true);
    }

    pub(crate) fn has_open_calls(&self) -> bool {
        self.waits.values().any(|wait| wait.deadline.is_some())
    }

    /// Fails all open calls and ends all monitors, because the node has stopped.
    pub(crate) fn close(&mut self) {
        while let Some((tag, wait)) = self.waits.pop_first() {
            self.outputs.push_back(match wait.deadline {
                Some(_) => {
                    RouterOutput::Reply { tag, result: Err(RequestError::Interrupted.into()) }
                }
                None => RouterOutput::Ended { tag, reason: EndReason::NodeDown },
            });
        }
    }

    /// Like [`Router::handle`], but fails a message or reply if the peer's send queue is full.
    pub(crate) fn handle_with_capacity(
        &mut self,
        now: Time,
        input: RouterInput<T>,
        has_capacity: CapacityCheck<'_>,
    ) {
        for tag in self.deadlines.pop_expired(now) {
            self.handle_timeout(tag);
        }
        match input {
            RouterInput::Joined(member_id) => {
                let peer = self.peers.get_or_default(member_id.node().clone());
                if !peer.is_connected() {
                    peer.handle_connected();
                }
                self.me = Some(member_id);
            }
            RouterInput::View(change) => self.handle_view(change),
            // Local messages use this node's session with itself. Transport events must not affect
            // that session.
            RouterInput::Connected { peer }
            | RouterInput::Disconnected { peer }
            | RouterInput::Frame { from: peer, .. }
                if self.is_own_node(&peer) => {}
            RouterInput::Call { tag, .. } | RouterInput::Monitor { tag, .. }
                if self.waits.contains_key(&tag) =>
            {
                let result = Err(RequestError::DuplicateId.into());
                self.outputs.push_back(RouterOutput::Reply { tag, result });
            }
            RouterInput::Connected { peer } => self.handle_connected(&peer),
            RouterInput::Disconnected { peer } => self.handle_disconnected(&peer),
            RouterInput::Frame { from, frame } => self.handle_frame(&from, &frame),
            RouterInput::Call { tag, to, info, payload } => {
                if let Err(error) = self.call(now, &tag, &to, &info, &payload, has_capacity) {
                    self.outputs.push_back(RouterOutput::Reply { tag, result: Err(error) });
                }
            }
            RouterInput::Send { tag, to, payload } => {
                let result = self.send(&to, &payload, has_capacity);
                self.outputs.push_back(RouterOutput::Sent { tag, result });
            }
            RouterInput::Publish { tag, scope, group, payload } => {
                let result = self.publish(&(scope, group), &payload, has_capacity);
                self.outputs.push_back(RouterOutput::Sent { tag, result });
            }
            RouterInput::Monitor { tag, process } => self.monitor(tag, process),
            RouterInput::Cancel { tag } => drop(self.abandon(&tag)),
            RouterInput::Started { number } => {
                self.processes.get_or_insert_with(number, || Accepts::All);
            }
            RouterInput::Stopping { number } => self.restrict(number, Accepts::Nothing),
            RouterInput::Moving { number } => self.restrict(number, Accepts::OneWay),
            RouterInput::Ended { number, reason } => self.handle_ended(number, &reason),
            RouterInput::Answer { call, mut result } => {
                if let Some(served) = self.served.remove(&call) {
                    if result.is_ok() && !has_capacity(&served.by) {
                        result = Err(CallFailure::ReplyDropped);
                    }
                    self.answer(&served.by, served.call, result.as_deref().map_err(Clone::clone));
                }
            }
            RouterInput::Tick => (),
        }
    }

    fn restrict(&mut self, number: u64, accepts: Accepts) {
        if let Some(process) = self.processes.get_mut(&number) {
            *process = accepts;
        }
    }

    fn answer_go_away(&mut self, peer: &NodeId) {
        if let Some(call) = self.peers.get_mut(peer).and_then(Peer::take_due_go_away) {
            self.answer(peer, call, Ok(&[]));
        }
    }

    fn call(
        &mut self,
        now: Time,
        tag: &T,
        to: &Target,
        info: &CallInfo,
        payload: &Blob,
        has_capacity: CapacityCheck<'_>,
    ) -> Result<(), CallError> {
        let process = self.reachable(to, payload, has_capacity)?;
        let peer = connected(&mut self.peers, process.node())?;
        let when = AnswerWhen::Handled;
        let (key, frame) = peer.call(&process, info, when, payload, tag.clone());
        let node = process.node().clone();
        let deadline = self.deadlines.insert(now + info.remaining, tag.clone());
        let deadline = Some((deadline, info.remaining));
        self.wait(tag.clone(), OpenCall { process, key, deadline });
        self.send_frames(&node, [frame]);
        Ok(())
    }

    fn send(
        &mut self,
        to: &Target,
        payload: &Blob,
        has_capacity: CapacityCheck<'_>,
    ) -> Result<Published, CallError> {
        let process = self.reachable(to, payload, has_capacity)?;
        let peer = connected(&mut self.peers, process.node())?;
        peer.check_hold(&process)?;
        let frame = peer.send(&process, payload);
        self.send_frames(process.node(), [frame]);
        Ok(Published { nodes: 1, members: 1, unreachable: 0 })
    }

    fn publish(
        &mut self,
        group: &(Scope, Name),
        payload: &Blob,
        has_capacity: CapacityCheck<'_>,
    ) -> Result<Published, CallError> {
        RequestError::check_size("message", payload.len(), PAYLOAD_BYTES_MAX)?;
        if self.me.is_none() {
            return Err(RequestError::NotReady.into());
        }
        let mut published = Published::default();
        for (member_id, numbers) in group_by_node(self.view.groups.get(group)) {
            let members = numbers.len();
            let newest = *numbers.last().expect("each listed node has a member");
            if has_capacity(member_id.node())
                && let Ok(peer) = connected(&mut self.peers, member_id.node())
            {
                let frame = peer.publish((member_id.key(), newest), group, payload);
                self.send_frames(member_id.node(), [frame]);
                published.nodes += 1;
                published.members += members;
            } else {
                published.unreachable += members;
                self.record_gap(&member_id, group);
            }
        }
        Ok(published)
    }

    /// Records that the members of `group` on `member_id` may have missed a publication.
    pub(crate) fn record_gap(&mut self, member_id: &MemberId, group: &(Scope, Name)) {
        if let Some(peer) = self.peers.get_mut(member_id.node()) {
            peer.record_gap(member_id.key(), group);
        }
    }

    /// Tells the peers that have missed publications, for lack of room or of a session.
    pub(crate) fn report_gaps(&mut self) {
        for (node, peer) in self.peers.iter_mut() {
            if let Some(frame) = peer.gap_report() {
                peer.clear_gap();
                self.outputs.push_back(RouterOutput::Send { to: node.clone(), frame });
            }
        }
    }

    fn monitor(&mut self, tag: T, process: ProcessId) {
        let node = process.node().clone();
        let member_id = &process.member_id;
        if self.me.as_ref() != Some(member_id) && !self.view.peer_status(&node).hosts(&process) {
            let reason = EndReason::NodeDown;
            return self.outputs.push_back(RouterOutput::Ended { tag, reason });
        }
        let peer = self.peers.get_or_default(node.clone());
        let (key, frame) = peer.monitor(&process, tag.clone());
        // If the peer is not connected, the router sends the monitor request when the next session
        // starts.
        let frame = peer.is_connected().then_some(frame);
        self.wait(tag, OpenCall { process, key, deadline: None });
        self.send_frames(&node, frame);
    }

    /// Returns the process that `target` refers to, if it can receive messages now.
    fn reachable(
        &self,
        target: &Target,
        payload: &Blob,
        has_capacity: CapacityCheck<'_>,
    ) -> Result<ProcessId, CallError> {
        RequestError::check_size("message", payload.len(), PAYLOAD_BYTES_MAX)?;
        let me = self.me.as_ref().ok_or(RequestError::NotReady)?;
        let process = self.view.process(target).ok_or(CallError::NotFound)?;
        let node = process.node();
        if !routing::is_local(me.node(), me.key(), &process)? {
            let has_session = self.peers.get(node).is_some_and(|peer| peer.accepts(process.number));
            self.view.peer_status(node).admit(&process, has_session)?;
            if !has_capacity(node) {
                return Err(CallFailure::Overloaded.at(process));
            }
        } else if !self.is_reachable(process.number) {
            return Err(CallFailure::NoProcess.at(process));
        }
        Ok(process)
    }

    fn is_reachable(&self, number: u64) -> bool {
        self.processes.get(&number) == Some(&Accepts::All)
    }

    /// Sends frames to a peer. If `to` is this node, handles the frames at once instead.
    fn send_frames(&mut self, to: &NodeId, frames: impl IntoIterator<Item = Blob>) {
        let is_own = self.is_own_node(to);
        for frame in frames {
            if is_own {
                self.handle_frame(to, &frame);
            } else {
                self.outputs.push_back(RouterOutput::Send { to: to.clone(), frame });
            }
        }
    }

    fn is_own_node(&self, node: &NodeId) -> bool {
        self.me.as_ref().is_some_and(|me| me.node() == node)
    }

    fn handle_connected(&mut self, peer: &NodeId) {
        // If the transport has not reported the end of the previous session, the calls of that
        // session fail now.
        self.handle_disconnected(peer);
        let frames = self.peers.get_or_default(peer.clone()).handle_connected();
        self.send_frames(peer, frames);
    }

    fn handle_disconnected(&mut self, peer: &NodeId) {
        let Some(state) = self.peers.get_mut(peer) else { return };
        let calls = state.handle_disconnected();
        self.prune(peer);
        self.served.retain(|_, served| served.by != *peer);
        self.watched.values_mut().for_each(|monitors| monitors.retain(|(by, _)| by != peer));
        for tag in calls {
            self.finish_call(tag, Err(CallFailure::Ended));
        }
    }

    /// Applies a change to `self.view`. If a member is down or has a new incarnation, ends the
    /// calls and monitors that target the member's old processes.
    fn handle_view(&mut self, change: ViewChange) {
        let ViewChange::Member { node, .. } = &change else { return self.view.handle(change) };
        let before = self.view.up(node);
        let node = node.clone();
        self.view.handle(change);
        let up = self.view.up(&node);
        // Membership changes do not end calls and monitors that target a local process. These calls
        // and monitors stay open until the process ends.
        if before == up || self.is_own_node(&node) {
            return self.prune(&node);
        }
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let lost = peer.handle_member(up);
        self.answer_go_away(&node);
        self.prune(&node);
        for (tag, reason) in lost {
            if self.waits.get(&tag).is_some_and(|wait| wait.deadline.is_some()) {
                self.finish_call(tag, Err(CallFailure::Ended));
            } else {
                self.finish_monitor(tag, reason);
            }
        }
    }

    /// Removes the state of a peer that is not a member and has no open session, call or monitor.
    fn prune(&mut self, peer: &NodeId) {
        if self.peers.get(peer).is_some_and(|state| !self.view.peer_status(peer).needs(state)) {
            self.peers.remove(peer);
        }
    }

    /// Ends the session with a peer that has sent an invalid frame.
    pub(crate) fn refuse(&mut self, peer: NodeId) {
        self.handle_disconnected(&peer);
        self.outputs.push_back(RouterOutput::Disconnect { peer });
    }

    fn handle_frame(&mut self, from: &NodeId, frame: &Blob) {
        // Before this node has joined, it has no `MemberKey`. A placeholder is enough, because no
        // peer can address a process on this node yet.
        let me = self.me.as_ref().map_or(MemberKey(0), MemberId::key);
        let Some(peer) = self.peers.get_mut(from) else { return };
        let Ok(arrival) = peer.handle_frame(me, frame) else {
            return self.refuse(from.clone());
        };
        let rest = routing::dispatch(arrival, &mut Inbound { router: self, from });
        if let Some(Arrival::Reply { tag, result }) = rest {
            self.finish_call(tag, result);
        } else if let Some(Arrival::Ended { tag, reason }) = rest {
            self.finish_monitor(tag, reason);
        } else if let Some(Arrival::Refuse(frame)) = rest {
            self.send_frames(from, [frame]);
        }
        self.answer_go_away(from);
    }

    /// Records that the peer `by` has called the local process `number`.
    fn serve(&mut self, number: u64, by: &NodeId, call: RemoteCall) -> CallId {
        self.last_served = self.last_served.wrapping_add(1);
        let id = CallId(number, self.last_served);
        self.served.insert(id, Served { by: by.clone(), call });
        id
    }

    fn handle_ended(&mut self, number: u64, reason: &EndReason) {
        self.processes.remove(&number);
        let calls = self.served.range(CallId(number, 0)..=CallId(number, u64::MAX));
        for id in Vec::from_iter(calls.map(|(id, _)| *id)) {
            let Some(Served { by, call }) = self.served.remove(&id) else { continue };
            self.answer(&by, call, Err(CallFailure::Ended));
        }
        for (by, monitor) in &self.watched.remove(&number).unwrap_or_default() {
            self.report_end(by, *monitor, reason);
        }
    }

    fn report_end(&mut self, to: &NodeId, monitor: RemoteCall, reason: &EndReason) {
        let frame = self.peers.get_mut(to).and_then(|peer| peer.ended(monitor, reason));
        self.send_frames(to, frame);
    }

    fn answer(&mut self, to: &NodeId, call: RemoteCall, result: Result<&[u8], CallFailure>) {
        let frame = self.peers.get_mut(to).and_then(|peer| peer.reply(call, result));
        self.send_frames(to, frame);
    }

    fn finish_call(&mut self, tag: T, result: Result<Payload, CallFailure>) {
        if let Some(wait) = self.remove_wait(&tag) {
            let result = result.map_err(|failure| failure.at(wait.process));
            self.outputs.push_back(RouterOutput::Reply { tag, result });
        }
    }

    fn finish_monitor(&mut self, tag: T, reason: EndReason) {
        if self.remove_wait(&tag).is_some() {
            self.outputs.push_back(RouterOutput::Ended { tag, reason });
        }
    }

    fn handle_timeout(&mut self, tag: T) {
        if let Some(OpenCall { deadline: Some((_, timeout)), .. }) = self.abandon(&tag) {
            let result = Err(CallError::TimedOut { timeout });
            self.outputs.push_back(RouterOutput::Reply { tag, result });
        }
    }

    fn wait(&mut self, tag: T, wait: OpenCall) {
        let before = self.waits.insert(tag, wait);
        assert!(before.is_none(), "the tags of open calls and monitors differ");
    }

    /// Removes a user's call or monitor, together with its deadline.
    fn remove_wait(&mut self, tag: &T) -> Option<OpenCall> {
        let wait = self.waits.remove(tag)?;
        if let Some((key, _)) = wait.deadline {
            self.deadlines.remove(key);
        }
        Some(wait)
    }

    /// Cancels an open call or monitor, and notifies the peer if a session is open.
    fn abandon(&mut self, tag: &T) -> Option<OpenCall> {
        let wait = self.remove_wait(tag)?;
        let node = wait.process.node();
        let canceled = self.peers.get_mut(node).and_then(|peer| peer.cancel(wait.key));
        self.send_frames(node, canceled.and_then(|(_, frame)| frame));
        self.answer_go_away(node);
        self.prune(node);
        Some(wait)
    }
}

/// A router while it handles a frame of the peer `from`.
struct Inbound<'a, T> {
    router: &'a mut Router<T>,
    from: &'a NodeId,
}

impl<T: Clone + Ord> Mailboxes for Inbound<'_, T> {
    fn deliver(
        &mut self,
        number: u64,
        payload: Payload,
        by: ArrivalMode,
    ) -> Result<(), CallFailure> {
        let is_accepted = match self.router.processes.get(&number) {
            Some(Accepts::All) => true,
            Some(Accepts::OneWay) => !matches!(by, ArrivalMode::Call(..)),
            Some(Accepts::Nothing) | None => false,
        };
        if !is_accepted {
            return Err(CallFailure::NoProcess);
        }
        let (call, group) = match by {
            ArrivalMode::Call(call, _) => (Some(self.router.serve(number, self.from, call)), None),
            ArrivalMode::Published(group) => (None, Some(group)),
            ArrivalMode::Confirmed | ArrivalMode::OneWay => (None, None),
        };
        self.router.outputs.push_back(RouterOutput::Deliver { number, payload, call, group });
        Ok(())
    }

    fn watch(&mut self, number: u64, monitor: RemoteCall) -> bool {
        let exists = self.router.processes.contains_key(&number);
        if exists {
            self.router.watched.get_or_default(number).insert((self.from.clone(), monitor));
        }
        exists
    }

    fn forget(&mut self, number: u64, dropped: RemoteCall) {
        if let Some(monitors) = self.router.watched.get_mut(&number) {
            monitors.remove(&(self.from.clone(), dropped));
        }
    }

    fn group(&self, scope: Scope, group: Name) -> Vec<u64> {
        let Router { me, view, .. } = &*self.router;
        me.as_ref().map(|me| view.group_members(&(scope, group), me)).unwrap_or_default()
    }

    fn answer(&mut self, call: RemoteCall, result: Result<&[u8], CallFailure>) {
        self.router.answer(self.from, call, result);
    }

    fn report_end(&mut self, monitor: RemoteCall, reason: &EndReason) {
        self.router.report_end(self.from, monitor, reason);
    }

    fn count_dropped(&mut self, number: u64, failure: CallFailure) {
        self.router.outputs.push_back(RouterOutput::Dropped { number, failure });
    }

    fn report_gap(&mut self) {
        self.router.outputs.push_back(RouterOutput::Gap);
    }

    fn report_out_of_order(&mut self) {
        self.router.outputs.push_back(RouterOutput::OutOfOrder { from: self.from.clone() });
    }
}

/// Returns the state of the peer `node`. Fails if this node has no session with that peer.
fn connected<'p, T>(
    peers: &'p mut Map<NodeId, Peer<T>>,
    node: &NodeId,
) -> Result<&'p mut Peer<T>, CallError> {
    let peer = peers.get_mut(node).filter(|peer| peer.is_connected());
    peer.ok_or_else(|| CallError::Unreachable { node: node.clone() })
}

impl<T: Clone + Ord> Default for Router<T> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests;
