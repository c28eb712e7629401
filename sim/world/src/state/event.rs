//! The scheduled events of a world.

use ordu_core::transport::Lane;
use ordu_core::{Address, Blob, CallFailure, CallId, ProcessEvent, ProcessNote, VoterRecord};
use ordu_sim::Host;

#[derive(Clone, Debug)]
pub(crate) struct ScheduledEvent {
    pub(crate) host: Host,
    /// The incarnation that gets the event; `None` for any incarnation.
    pub(crate) incarnation: Option<u64>,
    pub(crate) event: Event,
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Attempt {
        address: Address,
    },
    Refused {
        address: Address,
    },
    /// A dial arrives at `target`, which ran `incarnation` when the dial began.
    AttemptArrived {
        address: Address,
        target: Host,
        incarnation: u64,
    },
    /// The node learns of a new session.
    Opened {
        session: u64,
        peer: Host,
    },
    /// The node learns that a session has ended.
    Closed {
        session: u64,
        peer: Host,
    },
    /// A frame arrives, unless the node has learned of the end of its session.
    Frame {
        session: u64,
        from: Host,
        lane: Lane,
        frame: Vec<u8>,
    },
    /// A withheld frame arrives. Its session and both incarnations may have ended long ago.
    Withheld {
        from: Host,
        frame: Vec<u8>,
    },
    /// A process starts or ends, unless a later `round` has cancelled this event. For a stop, the
    /// state is filled in only when the event fires, and is lost if the grace period was too short.
    Process {
        number: u64,
        round: u64,
        event: ProcessEvent,
    },
    /// A process merges the state that it was given.
    Merge {
        number: u64,
    },
    /// A process tells its node how it has been used.
    Note {
        number: u64,
        note: ProcessNote,
    },
    /// A process has a reply ready.
    Answer {
        call: CallId,
        result: Result<Blob, CallFailure>,
    },
    /// The disk has stored a record of the node.
    Stored {
        number: u64,
        record: Box<VoterRecord>,
    },
    Resume,
}
