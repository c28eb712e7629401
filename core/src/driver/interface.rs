//! The inputs and outputs of a [`Driver`](super::Driver).

use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use crate::api::{
    CallError, CallId, Command, Event, ExitReason, ProcessEvent, Published, Reply, Start,
    StopReason, Target, ViewChange,
};
use crate::messages::{EndReason, Payload};
use crate::spec::VoterRecord;
use crate::types::{Address, Blob, Name, ProcessId, Scope, Time, WallTime};
use crate::wire::message::CallFailure;

/// A reading of both clocks of a machine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Now {
    time: Time,
    wall: WallTime,
}

impl Now {
    /// Combines the time of a monotonic clock since any origin, and the wall time since 1970.
    ///
    /// Timeouts and leases use the monotonic clock, which should also advance while the machine
    /// sleeps. The wall time only tells which of two processes is older.
    pub fn new(monotonic: Duration, since_1970: Duration) -> Self {
        let millis = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
        Self { time: Time::ZERO + monotonic, wall: WallTime::from_millis(millis) }
    }

    /// Returns the monotonic time, with which timeouts and the ends of leases can be compared.
    pub const fn time(self) -> Time {
        self.time
    }

    /// Returns the wall time.
    pub const fn wall(self) -> WallTime {
        self.wall
    }
}

/// Which side has opened a connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Direction {
    /// This node, for the [`Output::Dial`] with this address.
    Dialled(Address),
    /// The peer, with its IP address if your network has such addresses. The driver uses it to
    /// share handshake permits fairly, and to report failed handshakes.
    Accepted(Option<IpAddr>),
}

/// What a shell tells its driver. `T` is the [tag](Self::Request) of a request.
#[derive(Clone, Debug, Eq, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a box would burden each request")]
pub enum Input<T> {
    /// The timeout has expired, and no other input is waiting. If ticks stop arriving, the driver
    /// assumes that it is overloaded, and extends its timeouts for peers.
    Tick,
    /// A connection is open. The driver performs the handshake, which authenticates the peer.
    Connected {
        /// A number that no other open connection has. The shell chooses it.
        connection: u64,
        /// Which side has opened it.
        origin: Direction,
    },
    /// An [`Output::Dial`] has opened no connection.
    DialFailed {
        /// The dialled address.
        address: Address,
        /// Whether the machine has answered that nothing listens there. The cluster then replaces
        /// a crashed node sooner. When in doubt, pass `false`.
        is_refused: bool,
    },
    /// Bytes have arrived.
    Received {
        /// The connection.
        connection: u64,
        /// The next bytes of the stream, in a piece of any size.
        bytes: Vec<u8>,
    },
    /// A connection has ended, for any reason. Also answers [`Output::Disconnect`].
    Disconnected {
        /// The connection. Its number is free again.
        connection: u64,
    },
    /// A process has started or ended. Answers [`Output::Start`] and [`Output::Stop`].
    ///
    /// A process may report any kind of end in any phase. The driver ignores all later reports
    /// about that process.
    Process {
        /// The local id of the process.
        number: u64,
        /// What has happened.
        event: ProcessEvent,
    },
    /// Answers an [`Output::Deliver`] that has a call, and an [`Output::AwaitCapacity`].
    Answer {
        /// The call.
        call: CallId,
        /// The reply of the process, or why there is none.
        result: Result<Blob, CallFailure>,
    },
    /// Answers [`Output::Merge`].
    Merged {
        /// The local id of the process.
        number: u64,
        /// Whether the process has taken the state. If not, [`Event::StateLost`] follows.
        is_merged: bool,
    },
    /// Answers [`Output::Persist`].
    Persisted {
        /// The number of that output.
        number: u64,
        /// Whether the record would now survive a power loss.
        is_stored: bool,
    },
    /// A request of the application. It gets exactly one [`Output::Response`], also from a node
    /// that has stopped.
    Request {
        /// Any value that leads back to the caller, such as a channel. It need not be unique.
        tag: T,
        /// The request.
        request: Request,
    },
    /// Replaces [`Config::seeds`](crate::Config::seeds).
    Seeds(Vec<Address>),
    /// Replaces [`Config::address`](crate::Config::address).
    Address(Address),
}

/// What a driver asks of its shell, which must carry out all outputs in order.
///
/// An output can name a process or a connection that has just ended. The shell ignores such an
/// output: its report of that end is the answer.
#[derive(Clone, Debug, Eq, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "outputs wait only for a moment")]
#[must_use]
pub enum Output<T> {
    /// Try once to connect. Answer with [`Input::Connected`] or [`Input::DialFailed`].
    Dial {
        /// The address of a seed or of a member.
        address: Address,
        /// How long the attempt may take.
        timeout: Duration,
    },
    /// Write bytes. They must all arrive, once and in order, unless the connection ends.
    ///
    /// Flow control keeps at most 500 kB in flight in each direction, so your write queue can be
    /// unbounded.
    Send {
        /// The connection.
        connection: u64,
        /// The next bytes of the stream.
        bytes: Vec<u8>,
    },
    /// Close a connection, even if a write hangs. Answer with [`Input::Disconnected`].
    ///
    /// First write what the socket takes without blocking. Nothing depends on those last bytes,
    /// but they can tell a peer why it was refused.
    Disconnect {
        /// The connection.
        connection: u64,
    },
    /// Start a process, from its [state](Start::state) if it has one. Answer with
    /// [`ProcessEvent::Started`] or [`ProcessEvent::StartFailed`]. The driver stops a process that
    /// exceeds [`Start::timeout`].
    Start(Start),
    /// Pass a message to a process. Answer a call with [`Input::Answer`].
    Deliver {
        /// The local id of the process.
        number: u64,
        /// The message.
        payload: Payload,
        /// The call; `None` if the sender expects no reply.
        call: Option<CallId>,
        /// Whether the message was [published](Request::Publish) to a group of the process.
        is_published: bool,
    },
    /// Tell a member of a group that it may have missed publications, so that it reads the current
    /// state from its source. This follows a broken link, a full queue, or a move of its child.
    /// Keep the order with the process's other messages.
    Gap {
        /// The local id of the process.
        number: u64,
    },
    /// A peer asks whether it may send more one-way messages. Answer with an empty
    /// [`Input::Answer`] once the process has handled the messages now in its mailbox. This limits
    /// the backlog to 768 messages from each peer.
    AwaitCapacity {
        /// The local id of the process.
        number: u64,
        /// The peer's question.
        call: CallId,
    },
    /// Let a process merge the final state of another one, which has run the same child or held
    /// the same name. Answer with [`Input::Merged`].
    Merge {
        /// The local id of the process that continues.
        number: u64,
        /// The state of the other process.
        state: Blob,
    },
    /// Extend the [lease](Start::lease) of a process.
    Renew {
        /// The local id of the process.
        number: u64,
        /// The new end of the lease, on the monotonic clock.
        until: Time,
    },
    /// Stop a process once it has handled its queued messages and merges; it receives no new ones.
    /// Answer with [`ProcessEvent::Stopped`] and the final state. If its lease has expired, the
    /// process ends at once instead. You can still report its last state, from which the child
    /// continues unless another node has run it since.
    ///
    /// In a planned move, the driver keeps the one-way messages that arrive from now on, and the
    /// next process receives them. After the answer, it waits for those that are still in flight.
    ///
    /// Further `Stop`s can follow before the answer. They can only set or shorten the grace period.
    Stop {
        /// The local id of the process.
        number: u64,
        /// Why it stops.
        reason: StopReason,
        /// How long the process may take to stop. After that, kill it and report its state as lost.
        ///
        /// `None` in a planned move: let the process finish its work, however long that takes. If a
        /// transient or temporary child runs to completion in that time, answer with
        /// [`ProcessEvent::Exited`], so that the next node does not run it again.
        grace: Option<Duration>,
    },
    /// Store a record in place of the previous one. Answer with [`Input::Persisted`]. Only a node
    /// with a [`Config::voter_store`](crate::Config::voter_store) emits this output. Pass the
    /// stored record in that setting when the node restarts.
    Persist {
        /// The id of this output.
        number: u64,
        /// The decisions of this node as a voter.
        record: VoterRecord,
    },
    /// Answer an [`Input::Request`].
    Response {
        /// The tag of the request.
        tag: T,
        /// The result.
        response: Response,
    },
    /// Log an event, or pass it to the application. Events report lost states and contract
    /// violations.
    Event(Event),
    /// [`Driver::view`](super::Driver::view) has changed. Needs no action, unless other threads
    /// keep a [copy](crate::messages::ReadView::handle) of it.
    View(ViewChange),
    /// The node has stopped, and has answered its requests. Earlier outputs have closed its
    /// connections, and told its processes to stop. Allow the processes their grace period before
    /// the program exits.
    Exit(ExitReason),
}

/// What an application asks of its node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a box would burden each request")]
pub enum Request {
    /// Changes or awaits something in the cluster. Gets [`Response::Command`].
    ///
    /// No [`Output::Start`] follows a [`Command::Spawn`], because you start an unsupervised process
    /// yourself. Add it to your processes when the response arrives.
    Command {
        /// The command.
        command: Command,
        /// How long the response may take.
        timeout: Duration,
    },
    /// Calls a process. Gets [`Response::Call`].
    ///
    /// A call to a [`Target::Child`] waits while that child moves, restarts or fails over, and
    /// later calls can overtake it. A call to a [`Target::Name`] waits only during a move. After an
    /// error, [`CallError::is_safe_to_retry`] tells whether to try again.
    Call {
        /// The receiver.
        to: Target,
        /// The message, of at most [`PAYLOAD_BYTES_MAX`](crate::limits::PAYLOAD_BYTES_MAX).
        payload: Blob,
        /// How long the reply may take.
        timeout: Duration,
    },
    /// Sends a message that arrives at most once. Gets [`Response::Sent`] at once.
    ///
    /// It fails with [`CallFailure::Overloaded`] while 768 earlier messages to the same remote
    /// process are in flight or waiting for mailbox capacity. Retry later. It does not wait for a
    /// child that moves either, but fails with [`CallError::NotFound`].
    Send {
        /// The receiver.
        to: Target,
        /// The message.
        payload: Blob,
    },
    /// Sends a message to each process in a group. Gets [`Response::Sent`] at once.
    Publish {
        /// The namespace of the group.
        scope: Scope,
        /// The group.
        group: Name,
        /// The message. Its limit is 50 bytes lower than that of a call.
        payload: Blob,
    },
    /// Waits until a process on any node ends. Gets [`Response::Ended`].
    Monitor(ProcessId),
}

/// The result of a [`Request`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Response {
    /// The reply to a command.
    Command(Reply),
    /// The reply of a called process.
    Call(Result<Payload, CallError>),
    /// How many processes a message was sent to.
    Sent(Result<Published, CallError>),
    /// Why a monitored process has ended.
    Ended(EndReason),
}
