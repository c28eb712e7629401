//! Faults that hit single messages, selected by their position in the run.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use ordu_core::internal::message::Message;
use ordu_sim::Host;
use serde::{Deserialize, Serialize};

/// The delay of a delayed message: longer than any timeout of a default cluster.
pub(crate) const MESSAGE_DELAY: Duration = Duration::from_secs(6);

/// A fault that hits a message.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Tamper {
    /// The message is lost.
    Lose,
    /// The message arrives twice.
    Repeat,
    /// The message arrives six seconds late, if its session is still up.
    Delay,
    /// The sender is killed when it sends the message.
    KillSender,
    /// The receiver is killed before the message arrives.
    KillReceiver,
    /// The link is cut when the message is sent.
    Cut,
}

impl Tamper {
    /// All faults.
    pub const ALL: [Self; 6] =
        [Self::Lose, Self::Repeat, Self::Delay, Self::KillSender, Self::KillReceiver, Self::Cut];
}

/// A message of a run, and the fault that hits it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct TamperedMessage {
    /// The number of messages sent before this one, without heartbeats and other periodic messages.
    pub message: u64,
    /// The fault.
    pub how: Tamper,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TriggeredFault {
    Kill(Host),
    Cut(Host, Host),
}

#[derive(Debug, Default)]
pub(crate) struct Tampering {
    plan: BTreeMap<u64, Tamper>,
    is_armed: bool,
    sent: u64,
    triggered: Vec<TriggeredFault>,
}

impl Tampering {
    /// Starts to count messages, and to tamper with those in `plan`.
    pub(crate) fn arm(&mut self, plan: &[TamperedMessage]) {
        self.is_armed = true;
        self.plan = plan.iter().map(|tampered| (tampered.message, tampered.how)).collect();
    }

    pub(crate) fn disarm(&mut self) {
        self.is_armed = false;
    }

    /// Returns whether this run tampers with any message.
    pub(crate) fn has_faults(&self) -> bool {
        !self.plan.is_empty()
    }

    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Counts a message that is sent, and returns the fault that hits it.
    pub(crate) fn handle_message(
        &mut self,
        from: Host,
        to: Host,
        message: &Message,
    ) -> Option<Tamper> {
        if !self.is_armed || is_periodic(message) {
            return None;
        }
        let tamper = self.plan.get(&self.sent).copied();
        self.sent += 1;
        match tamper? {
            Tamper::KillSender => self.triggered.push(TriggeredFault::Kill(from)),
            Tamper::KillReceiver => self.triggered.push(TriggeredFault::Kill(to)),
            Tamper::Cut => self.triggered.push(TriggeredFault::Cut(from, to)),
            Tamper::Lose | Tamper::Repeat | Tamper::Delay => {}
        }
        tamper
    }

    /// Returns whether a fault was triggered and not yet applied.
    pub(crate) fn has_triggered(&self) -> bool {
        !self.triggered.is_empty()
    }

    pub(crate) fn take_triggered(&mut self) -> Vec<TriggeredFault> {
        mem::take(&mut self.triggered)
    }
}

/// Returns whether nodes send the message periodically, without any request.
fn is_periodic(message: &Message) -> bool {
    match message {
        Message::Hello(_)
        | Message::Heartbeat(_)
        | Message::RowRequest(_)
        | Message::Rows(_)
        | Message::Digest(_)
        | Message::Probe(_)
        | Message::Condition(_) => true,
        Message::Join
        | Message::Welcome(_)
        | Message::Need(_)
        | Message::Delta(_)
        | Message::Ack(_)
        | Message::ConflictNotice(_)
        | Message::LoserState(_)
        | Message::Forward(_)
        | Message::Forwarded(_)
        | Message::Excluded(_)
        | Message::LeaseRequest(_)
        | Message::LeaseReply(_)
        | Message::VoterSet(_)
        | Message::Proposal(_)
        | Message::Vote(_)
        | Message::ChunkRequest(_)
        | Message::StateChunk(_) => false,
    }
}
