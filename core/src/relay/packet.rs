//! The frames that the relays of two neighbours exchange.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::{decode, encode_onto};
use crate::types::{Blob, NodeId, Time};
use crate::wire::frame_header;
use crate::wire::message::Lane;

/// A skippable type of the control plane. So processes cannot delay a packet, and a node without a
/// relay ignores it.
const FRAME_TYPE: u8 = 49;

/// Tunnels must not delay the heartbeats of their carrier. Probes take the same lane, so the least
/// congested carrier answers first, and a congested tunnel does not look broken.
pub(super) const LANE: Lane = Lane::Bulk;

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) struct Packet {
    pub(super) origin: NodeId,
    pub(super) target: NodeId,
    pub(super) body: Body,
}

/// A number is the id of a tunnel, which the end that opens it draws at random.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) enum Body {
    /// Asks whether the route works. Has a reading of the origin's clock.
    Probe(Time),
    /// Answers a probe, and repeats its time.
    Echo(Time),
    Open(u64),
    /// The next bytes of the connection.
    Data(u64, Blob),
    Close(u64),
    /// The carrier has no session with the origin, and sends this in its name.
    Unreachable,
}

impl Packet {
    pub(super) fn is_in(frame: &[u8]) -> bool {
        frame.first() == Some(&FRAME_TYPE)
    }

    pub(super) fn encode(&self) -> Blob {
        let mut frame = Vec::from(frame_header(FRAME_TYPE));
        encode_onto(self, &mut frame);
        Blob::from(frame)
    }

    pub(super) fn decode(frame: &[u8]) -> Option<Self> {
        decode::<Self>(frame.get(2..)?).ok().filter(|packet| packet.origin != packet.target)
    }
}
