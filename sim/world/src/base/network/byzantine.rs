//! Byzantine messages: messages that no honest node sends.
//!
//! A Byzantine message arrives over the sender's own authenticated session, as from a node with a
//! bug or from a compromised one. The honest node with the sender's name does not know of the
//! message and continues to run, so every promise must hold for it as well. False claims of a node
//! about facts that only this node can know are not included, because other nodes cannot detect
//! them.

use ordu_core::crdt::{Delta, DeltaEntry, Written};
use ordu_core::internal::NodeInternals;
use ordu_core::internal::message::{
    Digest, DigestRow, Envelope, Heartbeat, HeartbeatRow, Hello, LinkStatus, Message,
};
use ordu_core::ring::Ring;
use ordu_core::wire::ProtocolRange;
use ordu_core::{Blob, MemberId, Node, SharedSettings, Time, WallTime};
use serde::{Deserialize, Serialize};

/// Exceeds the largest increase that a node accepts in any counter.
const IMPOSSIBLE_INCREASE: u64 = 1 << 40;

/// A kind of Byzantine message.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Byzantine {
    /// The sender's incarnation is impossibly high.
    ImpossibleIncarnation,
    /// A part of the receiver's own journal.
    ReceiverJournal,
    /// The sender's journal from its beginning, with different entries.
    RewrittenJournal,
    /// A delta that ends before it begins.
    BackwardDelta,
    /// The sender claims to hold more of the receiver's journal than the receiver wrote.
    AheadOfReceiver,
    /// The sender claims to hold more of a third node's journal than that node wrote.
    UnwrittenVersions,
    /// The sender's tombstone floor is above its head.
    FloorAboveHead,
    /// The heartbeat counter of a third node is impossibly high.
    HeartbeatRow,
    /// The heartbeat counter of a third node is slightly too high.
    HeartbeatAhead,
    /// The sender uses a different conflict rule than the receiver.
    Rule,
}

impl Byzantine {
    /// All kinds of Byzantine messages.
    pub const ALL: [Self; 10] = [
        Self::ImpossibleIncarnation,
        Self::ReceiverJournal,
        Self::RewrittenJournal,
        Self::BackwardDelta,
        Self::AheadOfReceiver,
        Self::UnwrittenVersions,
        Self::FloorAboveHead,
        Self::HeartbeatRow,
        Self::HeartbeatAhead,
        Self::Rule,
    ];

    /// Returns the message from the incarnation `sender` to `receiver`, or `None` if the state that
    /// it would falsify does not exist yet.
    pub(crate) fn envelope(self, sender: &MemberId, receiver: &Node) -> Option<Envelope> {
        let me = receiver.member_id()?;
        let head = receiver.journal(me)?.head();
        let third = receiver.visible().find(|member_id| *member_id != me && *member_id != sender);
        let message = match self {
            Self::ImpossibleIncarnation => {
                Message::Heartbeat(Heartbeat { rows: Vec::new(), is_table: true })
            }
            Self::ReceiverJournal => Message::Delta(forged_delta(me, head, head + 1)),
            Self::RewrittenJournal => {
                let held = receiver.journal(sender)?.head();
                Message::Delta(forged_delta(sender, 0, (0 < held).then_some(held)?))
            }
            Self::BackwardDelta => Message::Delta(forged_delta(third?, 2, 1)),
            Self::AheadOfReceiver => digest(me, head + 1_000, 0),
            Self::UnwrittenVersions => {
                let third = third?;
                digest(third, receiver.journal(third)?.head() + 1_000, 0)
            }
            Self::FloorAboveHead => digest(third?, 1, 2),
            Self::HeartbeatRow => heartbeat_row(third?, IMPOSSIBLE_INCREASE),
            Self::HeartbeatAhead => heartbeat_row(third?, 1_000_000),
            Self::Rule => Message::Hello(Hello {
                sent: Time::ZERO,
                wall: WallTime::from_millis(0),
                rule: "liars/1".to_owned(),
                echo: None,
                ring: Ring::VERSION,
                shared_settings: SharedSettings::default(),
                superseded: None,
                protocols: ProtocolRange::OURS,
            }),
        };
        let mut incarnation = sender.incarnation();
        if self == Self::ImpossibleIncarnation {
            incarnation.counter += IMPOSSIBLE_INCREASE;
        }
        Some(Envelope { incarnation, heartbeat: 0, to: None, message })
    }
}

fn forged_delta(member_id: &MemberId, from: u64, to: u64) -> Delta {
    let written = Written::Value(Blob::from("a lie"));
    let entry = DeltaEntry { step: 1, key: Blob::from("\u{7f}lie"), written };
    let member_id = member_id.clone();
    let until = to;
    let entries = vec![entry];
    Delta { member_id, from, to, until, floor: 0, silence_ms: 0, entries }
}

fn digest(of: &MemberId, head: u64, floor: u64) -> Message {
    let row = DigestRow { member_id: of.clone(), head, fingerprint: 1, floor, silence_ms: 0 };
    Message::Digest(Digest { rows: vec![row], answer: false })
}

fn heartbeat_row(of: &MemberId, counter: u64) -> Message {
    let member_id = of.key();
    let age_ms = 0;
    let head = 0;
    let link = LinkStatus::Open;
    let silent_ms = 0;
    let heartbeat_row = HeartbeatRow { member_id, counter, age_ms, head, link, silent_ms };
    Message::Heartbeat(Heartbeat { rows: vec![heartbeat_row], is_table: true })
}
