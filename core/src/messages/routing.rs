//! Routing decisions: where a message's recipient runs, whether the message can be sent, how it is
//! dispatched on arrival, and whether to retry.
//!
//! This code has no state. [`Router`](crate::messages::Router) calls it with its own maps, and the
//! node on tokio with the maps and the mailboxes that its threads share.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{CallError, MemberStatus, MemberView, Target};
use crate::messages::peer::{Arrival, Peer, RemoteCall};
use crate::messages::{AnswerWhen, CallInfo, EndReason, Payload};
use crate::types::{Blob, Incarnation, MemberId, MemberKey, Name, NodeId, ProcessId, Scope, Time};
use crate::wire::message::CallFailure;

/// The retry backoff is an eighth of the time since the first attempt, clamped to these limits. For
/// example, a sender that has been trying for 80 ms waits 10 ms.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Returns whether `process` runs on `node`, which has the current incarnation `me`.
///
/// # Errors
///
/// Fails if the process ran on another incarnation of that node.
#[inline]
pub fn is_local(node: &NodeId, me: MemberKey, process: &ProcessId) -> Result<bool, CallError> {
    if process.node() != node {
        Ok(false)
    } else if process.member_id.key() == me {
        Ok(true)
    } else {
        Err(CallFailure::NoProcess.at(process.clone()))
    }
}

/// What the view shows of a peer: its incarnation and whether it is up, if it is a member.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct PeerStatus(Option<(Incarnation, bool)>);

impl PeerStatus {
    /// Returns the status of a peer from its `view`, which is `None` if the peer is not a member.
    pub fn of(view: Option<&MemberView>) -> Self {
        Self(view.map(|view| (view.incarnation, view.status != MemberStatus::Down)))
    }

    /// Returns the current incarnation of a member, even if it is down.
    pub fn incarnation(self) -> Option<Incarnation> {
        Some(self.0?.0)
    }

    /// Returns the current incarnation of a member that is up.
    pub fn up(self) -> Option<Incarnation> {
        self.0.and_then(|(incarnation, is_up)| is_up.then_some(incarnation))
    }

    /// Like [`PeerStatus::up`], as the key that [`Peer::handle_member`] takes.
    pub fn up_key(self, node: &NodeId) -> Option<MemberKey> {
        self.up().map(|incarnation| MemberId::new(node.clone(), incarnation).key())
    }

    /// Returns whether the incarnation that runs `process` is up. Check this before opening a
    /// monitor, because otherwise no later view change would end the monitor.
    pub fn hosts(self, process: &ProcessId) -> bool {
        self.up() == Some(process.member_id.incarnation())
    }

    /// Checks that a message can be sent to `process`. The peer may be down or not a member
    /// according to the view, because the view can be out of date.
    ///
    /// # Errors
    ///
    /// Fails if the process's node has a newer incarnation, or if no session is open.
    #[inline]
    pub fn admit(self, process: &ProcessId, has_session: bool) -> Result<(), CallError> {
        if self.0.is_some_and(|(current, _)| process.member_id.incarnation() < current) {
            Err(CallFailure::NoProcess.at(process.clone()))
        } else if has_session {
            Ok(())
        } else {
            Err(CallError::Unreachable { node: process.node().clone() })
        }
    }

    /// Returns whether the node must keep `peer`.
    ///
    /// A member may still read frames of its last session. A new `Peer` would reuse the sequence
    /// numbers and the call ids of those frames.
    pub fn needs<T>(self, peer: &Peer<T>) -> bool {
        self.0.is_some() || !peer.is_idle()
    }
}

/// The processes of a group, each with its metadata.
pub type GroupMembers = BTreeMap<ProcessId, Blob>;

/// Returns the local ids of a group's processes in ascending order, keyed by the incarnation that
/// runs them.
///
/// A publication sends one frame to each incarnation. Takes O(n) time for n processes.
#[inline]
pub fn group_by_node(group: Option<&GroupMembers>) -> BTreeMap<MemberId, Vec<u64>> {
    let mut nodes = BTreeMap::<MemberId, Vec<u64>>::new();
    for process in group.into_iter().flat_map(BTreeMap::keys) {
        nodes.entry(process.member_id.clone()).or_default().push(process.number);
    }
    nodes
}

/// Returns the local ids of the processes in a group that run on `member_id`. Takes O(log n) time
/// for n processes, and O(1) for each returned id.
pub fn group_on(group: Option<&GroupMembers>, member_id: &MemberId) -> Vec<u64> {
    let process = |number| ProcessId { member_id: member_id.clone(), number };
    let here = group.into_iter().flat_map(|group| group.range(process(0)..=process(u64::MAX)));
    here.map(|(process, _)| process.number).collect()
}

/// How a peer sent a message, which determines the answer that it expects.
#[derive(Debug)]
pub enum ArrivalMode {
    /// The process must answer the call.
    Call(RemoteCall, CallInfo),
    /// The sender waits until the message is in the mailbox.
    Confirmed,
    /// The sender does not wait.
    OneWay,
    /// The message went to this group.
    Published((Scope, Name)),
}

/// Access to a node's processes, and a way to reply to the peer that sent the current frame.
pub trait Mailboxes {
    /// Puts a message into the mailbox of a process.
    ///
    /// # Errors
    ///
    /// Returns why the message was not delivered. In that case, do not answer the call: `dispatch`
    /// does so.
    fn deliver(
        &mut self,
        number: u64,
        payload: Payload,
        by: ArrivalMode,
    ) -> Result<(), CallFailure>;

    /// Adds a monitor to a process. Returns `false` if the process does not exist.
    fn watch(&mut self, number: u64, monitor: RemoteCall) -> bool;

    /// Removes a call or monitor that the peer has canceled.
    fn forget(&mut self, number: u64, dropped: RemoteCall);

    /// Returns the local ids of this node's processes in a group.
    fn group(&self, scope: Scope, group: Name) -> Vec<u64>;

    /// Answers a call of the peer.
    fn answer(&mut self, call: RemoteCall, result: Result<&[u8], CallFailure>);

    /// Ends a monitor of the peer.
    fn report_end(&mut self, monitor: RemoteCall, reason: &EndReason);

    /// Counts a message that was dropped without its sender being told.
    fn count_dropped(&mut self, number: u64, failure: CallFailure);

    /// Tells the members of all groups that they may have missed publications of the peer.
    fn report_gap(&mut self);

    /// Reports a frame that has arrived twice, or after a later one.
    fn report_out_of_order(&mut self);
}

/// Handles an arrival that is addressed to local processes. Refusals, and the results of this
/// node's own calls and monitors, are returned for the caller to handle.
pub fn dispatch<T>(arrival: Arrival<T>, to: &mut impl Mailboxes) -> Option<Arrival<T>> {
    match arrival {
        Arrival::Message { number, payload, call: Some((call, info, AnswerWhen::Handled)) } => {
            if let Err(failure) = to.deliver(number, payload, ArrivalMode::Call(call, info)) {
                to.answer(call, Err(failure));
            }
        }
        Arrival::Message { number, payload, call: Some((call, _, AnswerWhen::Delivered)) } => {
            let delivered = to.deliver(number, payload, ArrivalMode::Confirmed);
            to.answer(call, delivered.map(|()| &[][..]));
        }
        Arrival::Message { number, payload, call: None } => {
            deliver_or_count(to, number, payload, ArrivalMode::OneWay);
        }
        Arrival::Bundle { messages, is_misaddressed } => {
            for (number, payload) in messages {
                if is_misaddressed {
                    to.count_dropped(number, CallFailure::NoProcess);
                } else {
                    deliver_or_count(to, number, payload, ArrivalMode::OneWay);
                }
            }
        }
        Arrival::Misaddressed { number } => to.count_dropped(number, CallFailure::NoProcess),
        Arrival::Group { payload, .. } if payload.is_empty() => to.report_gap(),
        Arrival::Group { scope, group, newest, payload } => {
            let members = to.group(scope, group.clone());
            for number in members.into_iter().filter(|number| *number <= newest) {
                let by = ArrivalMode::Published((scope, group.clone()));
                deliver_or_count(to, number, payload.clone(), by);
            }
        }
        Arrival::Monitor { number, monitor } => {
            if !to.watch(number, monitor) {
                to.report_end(monitor, &EndReason::Unknown);
            }
        }
        Arrival::Hold(call) => to.answer(call, Ok(&[])),
        Arrival::Forget { number, dropped } => to.forget(number, dropped),
        Arrival::OutOfOrder => to.report_out_of_order(),
        Arrival::Nothing => (),
        Arrival::Reply { .. } | Arrival::Ended { .. } | Arrival::Refuse(_) => return Some(arrival),
    }
    None
}

fn deliver_or_count(to: &mut impl Mailboxes, number: u64, payload: Payload, by: ArrivalMode) {
    if let Err(failure) = to.deliver(number, payload, by) {
        to.count_dropped(number, failure);
    }
}

/// How a message names its recipient, which decides whether a retry can reach another process.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Addressing {
    /// By the id of one process.
    Process,
    /// By a registered name.
    Name,
    /// By the id or the name of a child.
    Child,
}

impl From<&Target> for Addressing {
    fn from(target: &Target) -> Self {
        match target {
            Target::Process(_) => Self::Process,
            Target::Name(..) => Self::Name,
            Target::Child(..) => Self::Child,
        }
    }
}

/// What a retry waits for. No process has received the message, so none can handle it twice.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Resend<'a> {
    /// Room in the mailbox of this process. Calls are not retried for this reason.
    Room(&'a ProcessId),
    /// The end of this process, which holds the name but reads no more messages. The name then
    /// passes to the next process of a moving child, or becomes free.
    NextHolder(&'a ProcessId),
    /// The next process of the child. Retry only while [one is
    /// expected](crate::Node::expected_child).
    NextProcess,
}

impl<'a> Resend<'a> {
    /// Returns `None` if the message may have been delivered, or if another attempt cannot help.
    pub fn after(error: &'a CallError, addressing: Addressing, is_call: bool) -> Option<Self> {
        match (error, addressing) {
            (CallError::Failed { process, failure: CallFailure::Overloaded, .. }, _) => {
                (!is_call).then_some(Self::Room(process))
            }
            (
                CallError::Failed { process, failure: CallFailure::NoProcess, .. },
                Addressing::Name,
            ) => Some(Self::NextHolder(process)),
            (
                CallError::NotFound
                | CallError::Unreachable { .. }
                | CallError::Failed { failure: CallFailure::NoProcess, .. },
                Addressing::Child,
            ) => Some(Self::NextProcess),
            (_, _) => None,
        }
    }

    /// Returns the time of the next attempt, if the first one was at `began`.
    pub fn next_attempt(began: Time, now: Time) -> Time {
        now + (now.since(began) / 8).clamp(BACKOFF_MIN, BACKOFF_MAX)
    }
}

/// What the answer to a [question for capacity](super::services::ASK_CAPACITY) means for the
/// credits that the question covers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Refund {
    /// The sender gets them back: the mailbox has room, or its node is no longer up.
    Now,
    /// They stay spent, and the sender asks again. The messages may still be in the mailbox,
    /// because they outlast the end of their session.
    Later,
    /// The process reads no more messages, so senders must look for its successor.
    Never,
}

impl Refund {
    /// `is_hosted` tells whether the incarnation of the process is still up.
    pub fn after<T>(answer: &Result<T, CallError>, is_hosted: bool) -> Self {
        match answer {
            Err(CallError::Failed { failure: CallFailure::NoProcess, .. }) => Self::Never,
            Err(_) if is_hosted => Self::Later,
            Ok(_) | Err(_) => Self::Now,
        }
    }
}
