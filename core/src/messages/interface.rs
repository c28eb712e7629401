//! The inputs and outputs of a [`Router`](crate::messages::Router).

use crate::api::{CallError, CallId, Published, Target, ViewChange};
use crate::messages::{CallInfo, EndReason, Payload};
use crate::types::{Blob, MemberId, Name, NodeId, ProcessId, Scope};
use crate::wire::message::CallFailure;

/// An input of a [`Router`](crate::messages::Router). `T` is the type of the tag that identifies a
/// request and its answer. The caller must give each unanswered request a different tag.
///
/// A field `number` is the local id of a process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RouterInput<T> {
    /// This node has joined the cluster as a new incarnation
    /// ([`Event::Joined`](crate::Event::Joined)).
    Joined(MemberId),
    /// This node's view of the members, names, children or groups has changed
    /// ([`Output::View`](crate::Output::View)).
    View(ViewChange),
    /// A session with `peer` is open.
    Connected {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// The session with `peer` has ended.
    Disconnected {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// A frame of the [data plane](crate::wire::plane_of) has arrived.
    Frame {
        /// The sender, as authenticated by the transport.
        from: NodeId,
        /// The bytes as the transport has delivered them.
        frame: Blob,
    },
    /// A user calls a process. [`RouterOutput::Reply`] answers the call, at the latest when the
    /// call times out.
    Call {
        /// The caller's id for the request, which the answer repeats.
        tag: T,
        /// The recipient, which the router resolves to a process.
        to: Target,
        /// The metadata of the call. [`CallInfo::remaining`] is the timeout.
        info: CallInfo,
        /// The encoded message, which the router does not read.
        payload: Blob,
    },
    /// A user sends a message to a process, and expects no reply. [`RouterOutput::Sent`] answers
    /// the request at once.
    Send {
        /// The caller's id for the request, which the answer repeats.
        tag: T,
        /// The recipient, which the router resolves to a process.
        to: Target,
        /// The encoded message, which the router does not read.
        payload: Blob,
    },
    /// A user sends a message to all members of a group. [`RouterOutput::Sent`] answers the request
    /// at once.
    Publish {
        /// The caller's id for the request, which the answer repeats.
        tag: T,
        /// The namespace of the group.
        scope: Scope,
        /// The name of the group.
        group: Name,
        /// The encoded message. It must not be empty, because that reports a
        /// [gap](RouterOutput::Gap).
        payload: Blob,
    },
    /// A user waits for a process to end. [`RouterOutput::Ended`] answers the request.
    Monitor {
        /// The caller's id for the request, which the answer repeats.
        tag: T,
        /// The process to monitor. It can run on any node.
        process: ProcessId,
    },
    /// Cancels a call or monitor, because the user has stopped waiting for it. If the deadline of
    /// the call has already passed, the router still reports the timeout.
    Cancel {
        /// The tag of the call or monitor.
        tag: T,
    },
    /// A process of this node has started, and can receive messages.
    Started {
        /// The local id of the process.
        number: u64,
    },
    /// A process of this node was told to stop. It receives no more messages, but can still answer
    /// its open calls.
    Stopping {
        /// The local id of the process.
        number: u64,
    },
    /// A [stopping](Self::Stopping) process receives messages without a call again, because they
    /// will move with its child.
    Moving {
        /// The local id of the process.
        number: u64,
    },
    /// A process of this node has ended. Unanswered calls to the process fail with
    /// [`CallFailure::Ended`].
    Ended {
        /// The local id of the process.
        number: u64,
        /// The reason that monitors of the process receive.
        reason: EndReason,
    },
    /// A process of this node answers a call ([`RouterOutput::Deliver`]).
    Answer {
        /// The id that came with the message.
        call: CallId,
        /// The encoded reply, or why there is none.
        result: Result<Blob, CallFailure>,
    },
    /// Only time has passed. The router handles expired deadlines.
    Tick,
}

/// An output of a [`Router`](crate::messages::Router). The caller must carry out all outputs, in
/// order.
///
/// A field `number` is the local id of a process.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub enum RouterOutput<T> {
    /// Send a frame to a peer. The frames to one peer must keep their order.
    Send {
        /// The name of the receiving node.
        to: NodeId,
        /// The encoded frame, ready for the transport.
        frame: Blob,
    },
    /// End the session with a peer that has sent an invalid frame.
    Disconnect {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// Put a message into the mailbox of a process of this node.
    Deliver {
        /// The local id of the recipient.
        number: u64,
        /// The message as its sender has encoded it.
        payload: Payload,
        /// The call to answer with [`RouterInput::Answer`]; `None` if the sender expects no reply.
        call: Option<CallId>,
        /// The group of the process to which the message was published, if it was.
        group: Option<(Scope, Name)>,
    },
    /// A peer could not send a publication. The members of all groups may have missed one.
    Gap,
    /// The result of a call.
    Reply {
        /// The tag of the request that this output answers.
        tag: T,
        /// The encoded reply, or why there is none.
        result: Result<Payload, CallError>,
    },
    /// The result of sending a message to a process or a group.
    Sent {
        /// The tag of the request that this output answers.
        tag: T,
        /// How many processes the message was sent to, or why it was not sent.
        result: Result<Published, CallError>,
    },
    /// A monitored process has ended.
    Ended {
        /// The tag of the request that this output answers.
        tag: T,
        /// Why the process counts as ended.
        reason: EndReason,
    },
    /// A one-way message from a peer was not delivered.
    Dropped {
        /// The local id of the recipient.
        number: u64,
        /// Why the process did not get the message.
        failure: CallFailure,
    },
    /// The router has dropped a frame that arrived twice, or after a later one. The transport has
    /// broken its [contract](crate::transport::Transport), and a message may be lost.
    OutOfOrder {
        /// The sender of the frame.
        from: NodeId,
    },
}
