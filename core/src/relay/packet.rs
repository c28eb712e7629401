//! The frames that the relays of two neighbours exchange.

use alloc::vec::Vec;

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codec::{decode, encode_onto};
use crate::types::{Blob, NodeId, Time};
use crate::wire::frame_header;
use crate::wire::message::Lane;

/// The frame type of relay packets. It belongs to the control plane, so that processes cannot delay
/// a packet, and it is skippable, so that a node without a relay ignores it.
const FRAME_TYPE: u8 = 49;

/// Packets use the bulk lane, so that tunnels do not delay their carrier's heartbeats. Probes use
/// the same lane, so the least congested carrier answers first, and a congested tunnel does not
/// look broken.
pub(super) const LANE: Lane = Lane::Bulk;

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) struct Packet {
    pub(super) origin: NodeId,
    pub(super) target: NodeId,
    pub(super) body: Body,
}

/// The content of a packet. Each `u64` is a tunnel id, chosen at random by the opening end.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) enum Body {
    /// Tests whether the route works. Contains the send time on the origin's clock.
    Probe(Time),
    /// Answers a probe. Contains the probe's send time.
    Echo(Time),
    /// Opens a tunnel with this id, which no direct session may replace for this long.
    Open(u64, Duration),
    /// The next bytes of the connection.
    Data(u64, Blob),
    Close(u64),
    /// Sent by the carrier on behalf of `origin`, to report that it has no session with `origin`.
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
