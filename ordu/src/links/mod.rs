//! The messages between this node and its peers.
//!
//! Each pair of nodes has one session, on every transport. The default transport carries its
//! messages on a second connection, which runs on the threads of the processes.
//!
//! While the direct link between two members is broken, their session is tunnelled through a third
//! member. `Sessions` puts the core's `Relay` between the transport and the rest of the node, so
//! the control plane and the data plane use a tunnel like any other session.

mod call_limit;
pub(crate) mod credit;
pub(crate) mod holds;
pub(crate) mod interruptions;
pub(crate) mod open_calls;
pub(crate) mod sessions;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use ordu_core::internal::publications::LinkWatch;
use ordu_core::internal::routing::PeerStatus;
use ordu_core::internal::services::GO_AWAY_NUMBER;
use ordu_core::internal::{Arrival, Bundle, CallKey, Map, Peer, RemoteCall};
use ordu_core::messages::{AnswerWhen, CallInfo, EndReason};
use ordu_core::transport::{Lane, Runtime, SendError};
use ordu_core::wire::WireError;
use ordu_core::{
    Blob, CallError, CallFailure, MemberId, MemberKey, MemberView, Name, NodeId, ProcessId, Scope,
    Time,
};
use tokio::sync::oneshot;

use crate::encoding::message::RemoteReply;
use crate::links::credit::{Credit, Credits};
use crate::links::holds::Holds;
use crate::links::interruptions::{InterruptionListener, Interruptions};
use crate::links::sessions::Sessions;
use crate::telemetry::counters::{FrameCounter, Traffic};
use crate::util::locks::{lock, read, write};

/// The size limit for frames that are buffered behind a bundle while the session's queue is full.
const HELD_BYTES_MAX: usize = 1 << 20;

/// The size limit for the replies that wait for room in a session's queue. Beyond it, the peer
/// learns that its reply was dropped, and a call to an entity is retried.
const WAITING_REPLY_BYTES_MAX: usize = 32 << 20;

/// Replies up to this size may overtake those that wait.
const SMALL_REPLY_BYTES: usize = 4 << 10;

const FULL_QUEUE_BACKOFF: Duration = Duration::from_millis(1);

/// The links to all members, and to all nodes with a session.
pub(crate) struct Links {
    me: NodeId,
    runtime: Arc<dyn Runtime>,
    sessions: Arc<Sessions>,
    /// Whether a message to a member that is up waits for a session. If not, it fails at once.
    awaits_sessions: bool,
    links: RwLock<Map<NodeId, Arc<Link>>>,
    interruptions: Arc<Interruptions>,
    dropped: AtomicU64,
    holds: Holds,
    is_leaving: AtomicBool,
}

impl Links {
    pub(crate) fn new(
        me: NodeId,
        runtime: Arc<dyn Runtime>,
        sessions: Sessions,
        awaits_sessions: bool,
    ) -> Self {
        Self {
            me,
            runtime,
            sessions: Arc::new(sessions),
            awaits_sessions,
            links: RwLock::default(),
            interruptions: Arc::default(),
            dropped: AtomicU64::default(),
            holds: Holds::default(),
            is_leaving: AtomicBool::default(),
        }
    }

    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) fn interruptions(&self) -> InterruptionListener {
        self.interruptions.listen()
    }

    /// Records that this node leaves, so that its leave can report the messages that it drops.
    pub(crate) fn handle_leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn interrupt(&self) {
        self.interruptions.report();
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<Arc<Link>> {
        read(&self.links).get(node).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        read(&self.links).values().cloned().collect()
    }

    fn record_dropped(&self, peer: &NodeId, count: u64) {
        if 0 < count {
            self.dropped.fetch_add(count, Ordering::Relaxed);
            tracing::warn!(%peer, count, "dropped unsent messages, because the session has ended");
        }
    }

    pub(crate) fn count(&self) -> usize {
        read(&self.links).len()
    }

    fn get_or_add(&self, node: &NodeId) -> Arc<Link> {
        if let Some(link) = self.get(node) {
            return link;
        }
        let new = || {
            let node = node.clone();
            let sessions = Arc::clone(&self.sessions);
            Arc::new(Link {
                node,
                runtime: Arc::clone(&self.runtime),
                sessions,
                state: Mutex::default(),
                credits: Credits::default(),
                sent: FrameCounter::default(),
                received: FrameCounter::default(),
            })
        };
        Arc::clone(write(&self.links).get_or_insert_with(node.clone(), new))
    }

    /// Counts a frame of the state machine. A link counts the frames of processes itself.
    pub(crate) fn count_sent(&self, to: &NodeId, bytes: usize) {
        read(&self.links).get(to).into_iter().for_each(|link| link.sent.add(bytes));
    }

    pub(crate) fn count_received(&self, from: &NodeId, bytes: usize) {
        read(&self.links).get(from).into_iter().for_each(|link| link.received.add(bytes));
    }

    pub(crate) fn traffic(&self) -> BTreeMap<NodeId, Traffic> {
        let traffic = |link: &Arc<Link>| Traffic::new(&link.sent, &link.received);
        read(&self.links).iter().map(|(node, link)| (node.clone(), traffic(link))).collect()
    }

    pub(crate) fn handle_connected(&self, peer: &NodeId) {
        let link = self.get_or_add(peer);
        let mut state = lock(&link.state);
        state.is_mute = false;
        let monitors = state.peer.handle_connected();
        link.send_all(&mut state, monitors);
        let is_interrupted = state.watch.handle_connected();
        drop(state);
        if is_interrupted {
            self.interrupt();
        }
    }

    pub(crate) fn handle_disconnected(&self, peer: &NodeId) {
        if let Some(link) = self.get(peer) {
            let dropped = link.handle_disconnected();
            self.record_dropped(peer, dropped);
            lock(&link.state).has_lost_in_leave |=
                0 < dropped && self.is_leaving.load(Ordering::Relaxed);
            if lock(&link.state).watch.handle_disconnected() {
                self.interrupt();
            }
        }
        self.prune();
    }

    /// Handles a change of a member in the view. `view` is `None` if the member was removed.
    pub(crate) fn handle_member(&self, node: &NodeId, view: Option<&MemberView>) {
        self.sessions.handle_member(node, view);
        let link = self.get_or_add(node);
        let is_interrupted = lock(&link.state).watch.handle_member(self.runtime.now(), view);
        let is_peer = *node != self.me && view.is_some_and(|view| view.address.is_some());
        link.handle_member(view, self.awaits_sessions && is_peer);
        if is_interrupted {
            self.interrupt();
        }
        drop(link);
        if view.is_none() {
            self.prune();
        }
    }

    fn prune(&self) {
        // While the map is locked, only a task that already has a link can use it.
        write(&self.links).retain(|_, link| {
            let state = lock(&link.state);
            1 < Arc::strong_count(link) || state.member.needs(&state.peer)
        });
    }

    /// Drops all calls and monitors, because the node has stopped.
    pub(crate) fn close(&self) {
        let links = mem::take(&mut *write(&self.links));
        for (_, link) in links {
            // Without a member, no later monitor can wait for this link.
            let state = mem::take(&mut *lock(&link.state));
            self.record_dropped(&link.node, state.unsent);
        }
    }

    pub(crate) fn to(&self, process: &ProcessId) -> Result<Arc<Link>, CallError> {
        let link = self.get(process.node());
        link.ok_or_else(|| CallError::Unreachable { node: process.node().clone() })
    }

    /// Retries `send` until there is a session with room in its queue, or until `deadline`.
    pub(crate) async fn with_capacity<T>(
        &self,
        deadline: Time,
        timeout: Duration,
        send: impl Fn() -> Sent<T>,
    ) -> Result<T, CallError> {
        loop {
            if let Some(sent) = send()? {
                return Ok(sent);
            }
            let now = self.runtime.now();
            if deadline <= now {
                return Err(CallError::TimedOut { timeout });
            }
            self.runtime.sleep_until(now + FULL_QUEUE_BACKOFF).await;
        }
    }

    /// Like [`Links::with_capacity`], but only the end of the session or of the node ends the wait.
    pub(crate) async fn when_capacity<T>(
        &self,
        send: impl Fn() -> Sent<T>,
    ) -> Result<T, CallError> {
        self.with_capacity(Time::from_micros(u64::MAX), Duration::MAX, send).await
    }

    /// Returns how many one-way messages were still in a bundle when their session ended.
    pub(crate) fn dropped_messages(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

pub(crate) struct Link {
    pub(crate) node: NodeId,
    runtime: Arc<dyn Runtime>,
    sessions: Arc<Sessions>,
    /// Frames are sent while the state is locked, because they must keep their order.
    state: Mutex<LinkState>,
    credits: Credits,
    sent: FrameCounter,
    received: FrameCounter,
}

#[derive(Default)]
struct LinkState {
    peer: Peer<Waiter>,
    /// The one-way messages that are not in the queue of the session yet.
    bundle: Bundle,
    /// A bundle's frame that did not fit into the session's queue, followed by the small frames
    /// that must not overtake it. The task that flushes the bundle sends them all, and no new
    /// bundle starts until then.
    held: VecDeque<Blob>,
    held_bytes: usize,
    /// The replies that found the queue full. They have no frames yet, so that other traffic, such
    /// as that of the store, can overtake them. A task sends them while there are any.
    waiting_replies: VecDeque<(RemoteCall, Result<Blob, CallFailure>)>,
    waiting_reply_bytes: usize,
    /// The number of one-way messages in `bundle` or `held`.
    unsent: u64,
    /// Whether a session has ended with unsent one-way messages since this node began to leave.
    has_lost_in_leave: bool,
    member: PeerStatus,
    /// Whether a message waits while there is no session.
    awaits_session: bool,
    watch: LinkWatch,
    /// Whether the peer has sent nothing since it failed to answer a request to hold in time.
    is_mute: bool,
}

impl LinkState {
    fn hold(&mut self, frame: Blob) {
        self.held_bytes += frame.len();
        self.held.push_back(frame);
    }
}

/// The task that waits for the result of a call or monitor.
pub(crate) enum Waiter {
    Call(oneshot::Sender<RemoteReply>),
    Monitor(oneshot::Sender<EndReason>),
}

impl Waiter {
    /// Reports that the peer, or the session with it, has ended.
    pub(crate) fn end(self) {
        // The send fails if the task no longer waits.
        match self {
            Self::Call(caller) => drop(caller.send(Err(CallFailure::Ended))),
            Self::Monitor(owner) => drop(owner.send(EndReason::NodeDown)),
        }
    }
}

/// A call or monitor of a process on a peer. Dropping this value cancels it, unless the result has
/// been received.
pub(crate) struct Open<T> {
    link: Arc<Link>,
    key: CallKey,
    /// Receives the result. Fails if the node has stopped.
    pub(crate) result: oneshot::Receiver<T>,
}

impl<T> Drop for Open<T> {
    fn drop(&mut self) {
        if !self.result.is_terminated() {
            self.link.cancel(self.key);
        }
    }
}

/// The result of a method that sends a frame; `None` if the queue to the peer is full, or if the
/// session is about to start.
pub(crate) type Sent<T> = Result<Option<T>, CallError>;

impl Link {
    pub(crate) fn call(
        self: &Arc<Self>,
        process: &ProcessId,
        info: &CallInfo,
        when: AnswerWhen,
        message: &[u8],
    ) -> Sent<Open<RemoteReply>> {
        let (caller, result) = oneshot::channel();
        let Some(mut state) = self.reachable(process)? else { return Ok(None) };
        let Some(()) = self.send_bundle(&mut state)? else { return Ok(None) };
        let (key, frame) = state.peer.call(process, info, when, message, Waiter::Call(caller));
        let sent = self.send(frame);
        drop(state);
        let open = Open { link: Arc::clone(self), key, result };
        Ok(sent?.map(|()| open))
    }

    /// Calls a node-level service of the peer, even if the view shows it as down. Needs a session.
    pub(crate) fn call_node(
        self: &Arc<Self>,
        number: u64,
        request: &[u8],
        remaining: Duration,
    ) -> Sent<Open<RemoteReply>> {
        let member = Some(lock(&self.state)).filter(|state| state.peer.is_connected());
        let incarnation =
            member.and_then(|peer| peer.member.incarnation()).ok_or_else(|| self.unreachable())?;
        let member_id = MemberId::new(self.node.clone(), incarnation);
        let info = CallInfo { remaining, ..CallInfo::default() };
        self.call(&ProcessId { member_id, number }, &info, AnswerWhen::Handled, request)
    }

    /// Sends a `GoAway`, which [`Peer`] describes. Fails unless the peer is up.
    pub(crate) fn go_away(self: &Arc<Self>, remaining: Duration) -> Sent<Open<RemoteReply>> {
        let up = lock(&self.state).member.up().ok_or_else(|| self.unreachable())?;
        let member_id = MemberId::new(self.node.clone(), up);
        let info = CallInfo { remaining, ..CallInfo::default() };
        self.call(&ProcessId { member_id, number: GO_AWAY_NUMBER }, &info, AnswerWhen::Handled, &[])
    }

    fn answer_go_away(&self, state: &mut LinkState) {
        if let Some(call) = state.peer.take_due_go_away() {
            drop(self.send_bundle(state));
            let frame = state.peer.reply(call, Ok(&[]));
            self.send_all(state, frame);
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        lock(&self.state).peer.is_connected()
    }

    /// Returns whether each one-way message since the start of the leave has reached a session.
    pub(crate) fn has_sent_all(&self) -> bool {
        let state = lock(&self.state);
        !state.has_lost_in_leave && state.unsent == 0
    }

    pub(crate) fn credit(&self, process: &ProcessId) -> Arc<Credit> {
        self.credits.of(process)
    }

    /// Fails unless the view shows the incarnation of `process` as up, and the session is not
    /// closing.
    pub(crate) fn check_up(&self, process: &ProcessId) -> Result<(), CallError> {
        let state = lock(&self.state);
        let is_up = state.member.hosts(process) && !state.peer.is_closing();
        if is_up { Ok(()) } else { Err(self.unreachable()) }
    }

    /// Sends a message that needs no reply. Returns whether it begins a bundle, which the caller
    /// must [flush](Link::flush).
    pub(crate) fn cast(&self, process: &ProcessId, message: &[u8]) -> Sent<bool> {
        let Some(mut state) = self.reachable(process)? else { return Ok(None) };
        state.peer.check_hold(process)?;
        let is_first = state.bundle.is_empty();
        if state.held.is_empty() && state.bundle.push(process, message) {
            state.unsent += 1;
            return Ok(Some(is_first));
        }
        let Some(()) = self.send_bundle(&mut state)? else { return Ok(None) };
        Ok(self.send(state.peer.send(process, message))?.map(|()| false))
    }

    pub(crate) fn flush(&self) -> Sent<()> {
        self.send_bundle(&mut lock(&self.state))
    }

    /// Later frames must not overtake the bundle, so their senders call this first.
    fn send_bundle(&self, state: &mut LinkState) -> Sent<()> {
        if let Some(frame) = state.peer.send_bundle(&mem::take(&mut state.bundle)) {
            state.hold(frame);
        }
        while let Some(frame) = state.held.front() {
            let Some(()) = self.send(frame.clone())? else { return Ok(None) };
            state.held_bytes -= frame.len();
            state.unsent = 0;
            state.held.pop_front();
        }
        Ok(Some(()))
    }

    /// Sends a frame, or holds it behind a waiting bundle.
    fn send_or_hold(&self, state: &mut LinkState, frame: Blob) -> Sent<()> {
        if state.held.is_empty() {
            return self.send(frame);
        }
        Ok((state.held_bytes < HELD_BYTES_MAX).then(|| state.hold(frame)))
    }

    pub(crate) fn watch(&self) -> LinkWatch {
        lock(&self.state).watch
    }

    /// Sends a message to the members of a group that run on the peer. `to` has its incarnation,
    /// and the highest number of these members.
    pub(crate) fn publish(
        &self,
        to: (MemberKey, u64),
        group: &(Scope, Name),
        message: &[u8],
    ) -> Sent<()> {
        let Some(mut state) = self.connected()? else { return Ok(None) };
        let Some(()) = self.send_bundle(&mut state)? else { return Ok(None) };
        let frame = state.peer.publish(to, group, message);
        self.send(frame)
    }

    /// Records that a publication was not sent. Returns `false` if a report is already due.
    pub(crate) fn record_gap(&self, to: MemberKey, group: &(Scope, Name)) -> bool {
        lock(&self.state).peer.record_gap(to, group)
    }

    /// Tells the peer's subscribers that they have missed a publication.
    pub(crate) fn report_gap(&self) -> Sent<()> {
        let mut state = lock(&self.state);
        let sent = match state.peer.gap_report() {
            Some(frame) => self.send_or_hold(&mut state, frame),
            None if !state.peer.is_connected() && state.member.up().is_some() => Ok(None),
            None => Err(self.unreachable()),
        };
        if !matches!(sent, Ok(None)) {
            state.peer.clear_gap();
        }
        sent
    }

    /// Monitors a process, which can be on a peer without a session. Fails if the view does not
    /// show the incarnation of the process as up.
    pub(crate) fn monitor(self: &Arc<Self>, process: &ProcessId) -> Sent<Open<EndReason>> {
        let (owner, result) = oneshot::channel();
        let mut state = lock(&self.state);
        if !state.member.hosts(process) {
            return Err(self.unreachable());
        }
        let (key, frame) = state.peer.monitor(process, Waiter::Monitor(owner));
        // The next session sends the monitor again.
        let sent = if state.peer.is_connected() {
            self.send_or_hold(&mut state, frame)
        } else {
            Ok(Some(()))
        };
        drop(state);
        let open = Open { link: Arc::clone(self), key, result };
        // If the session has just ended, the next one sends the monitor.
        Ok(sent.unwrap_or(Some(())).map(|()| open))
    }

    fn cancel(&self, key: CallKey) {
        let mut state = lock(&self.state);
        let Some((tag, frame)) = state.peer.cancel(key) else { return };
        self.send_all(&mut state, frame);
        self.answer_go_away(&mut state);
        drop(state);
        drop(tag);
    }

    pub(crate) fn reply(self: &Arc<Self>, call: RemoteCall, result: Result<&[u8], CallFailure>) {
        let mut state = lock(&self.state);
        // A stream of smaller replies could keep the queue too full for a large one that waits.
        let must_queue = !state.waiting_replies.is_empty()
            && result.as_ref().is_ok_and(|reply| SMALL_REPLY_BYTES < reply.len());
        if !must_queue && self.try_reply(&mut state, call, result.clone()) {
            return;
        }
        let room = WAITING_REPLY_BYTES_MAX - state.waiting_reply_bytes;
        let result = result.and_then(|reply| match reply.len() <= room {
            true => Ok(Blob::from(reply)),
            false => Err(CallFailure::ReplyDropped),
        });
        state.waiting_reply_bytes += result.as_ref().map_or(0, |reply| reply.len());
        state.waiting_replies.push_back((call, result));
        if state.waiting_replies.len() == 1 {
            drop(state);
            self.runtime.spawn(Box::pin(Arc::clone(self).send_waiting_replies()));
        }
    }

    /// Returns `false` if the reply must wait, because the queue is full.
    fn try_reply(
        &self,
        state: &mut LinkState,
        call: RemoteCall,
        result: Result<&[u8], CallFailure>,
    ) -> bool {
        let send = |frame| !matches!(self.send(frame), Ok(None));
        !matches!(self.send_bundle(state), Ok(None)) && state.peer.try_reply(call, result, send)
    }

    /// Also ends with the session, because its calls then need no replies.
    async fn send_waiting_replies(self: Arc<Self>) {
        loop {
            // Each attempt copies a reply into a frame, so this waits longer than a caller does.
            self.runtime.sleep_until(self.runtime.now() + 4 * FULL_QUEUE_BACKOFF).await;
            let mut state = lock(&self.state);
            let mut waiting = mem::take(&mut state.waiting_replies);
            let mut is_full = false;
            waiting.retain(|(call, result)| {
                let bytes = result.as_ref().map_or(0, |reply| reply.len());
                let may_try = !is_full || bytes <= SMALL_REPLY_BYTES;
                let result = result.as_deref().map_err(Clone::clone);
                let is_done = !state.peer.is_open(*call)
                    || may_try && self.try_reply(&mut state, *call, result);
                is_full |= !is_done;
                state.waiting_reply_bytes -= if is_done { bytes } else { 0 };
                !is_done
            });
            state.waiting_replies = waiting;
            if state.waiting_replies.is_empty() {
                return;
            }
        }
    }

    /// Reports the end of a process that the peer monitors.
    ///
    /// If the queue to the peer is full, ends the session. The peer then monitors the process again
    /// in the next session, and learns that it has ended.
    pub(crate) fn report_end(&self, monitor: RemoteCall, reason: &EndReason) {
        let mut state = lock(&self.state);
        drop(self.send_bundle(&mut state));
        let frame = state.peer.ended(monitor, reason);
        if let Some(Ok(None)) = frame.map(|frame| self.send_or_hold(&mut state, frame)) {
            self.sessions.disconnect(&self.node);
        }
    }

    /// Returns whether the peer still waits for the result of a call or monitor.
    pub(crate) fn is_open(&self, call: RemoteCall) -> bool {
        lock(&self.state).peer.is_open(call)
    }

    /// Returns the number of one-way messages that were not sent.
    fn handle_disconnected(&self) -> u64 {
        let mut state = lock(&self.state);
        let calls = state.peer.handle_disconnected();
        let unsent = mem::take(&mut state.unsent);
        state.bundle = Bundle::default();
        state.held = VecDeque::new();
        state.held_bytes = 0;
        drop(state);
        calls.into_iter().for_each(Waiter::end);
        unsent
    }

    fn handle_member(&self, view: Option<&MemberView>, may_wait: bool) {
        let member = PeerStatus::of(view);
        let mut state = lock(&self.state);
        state.awaits_session = may_wait && member.up().is_some();
        if mem::replace(&mut state.member, member) == member {
            return;
        }
        let lost = state.peer.handle_member(member.up_key(&self.node));
        self.answer_go_away(&mut state);
        drop(state);
        lost.into_iter().for_each(|(tag, _)| tag.end());
    }

    /// Handles a frame of the peer, except for what concerns the processes of this node. `me` is
    /// the current incarnation of this node.
    ///
    /// # Errors
    ///
    /// Fails if the frame is invalid. The caller must then end the session.
    pub(crate) fn handle_frame(
        &self,
        me: MemberKey,
        frame: &Blob,
    ) -> Result<Arrival<Waiter>, WireError> {
        self.received.add(frame.len());
        let mut state = lock(&self.state);
        state.is_mute = false;
        let arrival = state.peer.handle_frame(me, frame)?;
        if let Arrival::Refuse(frame) = arrival {
            self.send_all(&mut state, [frame]);
            return Ok(Arrival::Nothing);
        }
        self.answer_go_away(&mut state);
        Ok(arrival)
    }

    fn connected(&self) -> Sent<MutexGuard<'_, LinkState>> {
        let state = lock(&self.state);
        if state.peer.is_connected() {
            Ok(Some(state))
        } else if state.awaits_session {
            Ok(None)
        } else {
            Err(self.unreachable())
        }
    }

    /// Locks the state if `process` can receive messages now.
    fn reachable(&self, process: &ProcessId) -> Sent<MutexGuard<'_, LinkState>> {
        let state = lock(&self.state);
        let is_connected = state.peer.is_connected();
        let has_session =
            if is_connected { state.peer.accepts(process.number) } else { state.awaits_session };
        state.member.admit(process, has_session)?;
        Ok(is_connected.then_some(state))
    }

    fn unreachable(&self) -> CallError {
        CallError::Unreachable { node: self.node.clone() }
    }

    /// Sends a frame. The caller must have locked the state since the frame was created, and
    /// no older frame may be held.
    fn send(&self, frame: Blob) -> Sent<()> {
        let bytes = frame.len();
        match self.sessions.send(&self.node, Lane::Bulk, frame) {
            Ok(()) => {
                self.sent.add(bytes);
                Ok(Some(()))
            }
            Err(SendError::QueueFull { .. }) => Ok(None),
            Err(error) => {
                tracing::debug!(error = error.to_string(), "a message was not sent");
                Err(self.unreachable())
            }
        }
    }

    /// Sends frames for which no caller waits.
    fn send_all(&self, state: &mut LinkState, frames: impl IntoIterator<Item = Blob>) {
        for frame in frames {
            if let Ok(None) = self.send_or_hold(state, frame) {
                tracing::debug!(peer = %self.node, "dropped a reply, because the queue is full");
            }
        }
    }
}

#[cfg(test)]
mod tests;
