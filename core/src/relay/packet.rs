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

/// The most nodes of a route, with both of its ends.
pub(super) const ROUTE_MAX: usize = 5;

/// Distinct nodes, from the origin of a packet to its target.
pub(super) type Route = Vec<NodeId>;

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) enum Packet {
    /// Asks whether the route works. Has a reading of the origin's clock.
    Probe(Time),
    /// Answers a probe, and repeats its time.
    Echo(Time),
    /// Belongs to the tunnel with this id.
    Tunnel(u64, Segment),
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) enum Segment {
    Open,
    /// A part of a frame. `offset` is the cost of all earlier parts in the lane.
    Part {
        lane: Lane,
        offset: u64,
        is_last: bool,
        bytes: Blob,
    },
    /// `handled` has the offset in each lane up to which the node has handled the frames.
    Status {
        handled: [u64; 2],
        stage: Stage,
    },
    Close,
}

/// How far one end of a tunnel has returned to the direct link.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(super) enum Stage {
    Relayed,
    /// A status of the peer has arrived on the direct link.
    Hearing,
    /// The link works in both directions. This end accepts frames from it, and holds its own
    /// frames until the peer has handled those in the tunnel.
    Draining,
    /// This end sends both lanes on the direct link.
    Direct,
}

impl Packet {
    pub(super) fn is_in(frame: &[u8]) -> bool {
        frame.first() == Some(&FRAME_TYPE)
    }

    pub(super) fn encode(&self, route: &[NodeId]) -> Blob {
        let mut frame = Vec::from(frame_header(FRAME_TYPE));
        encode_onto(&(route, self), &mut frame);
        Blob::from(frame)
    }

    pub(super) fn decode(frame: &[u8]) -> Option<(Route, Self)> {
        let (route, packet): (Route, Self) = decode(frame.get(2..)?).ok()?;
        is_route(&route).then_some((route, packet))
    }

    pub(super) fn lane(&self) -> Lane {
        match self {
            Self::Tunnel(_, Segment::Part { lane, .. }) => *lane,
            // The last frames of a node that stops must arrive before the end of its session.
            Self::Tunnel(_, Segment::Close) => Lane::Bulk,
            Self::Tunnel(_, Segment::Open | Segment::Status { .. })
            | Self::Probe(_)
            | Self::Echo(_) => Lane::Control,
        }
    }
}

pub(super) fn is_route(nodes: &[NodeId]) -> bool {
    (2..=ROUTE_MAX).contains(&nodes.len())
        && nodes.iter().enumerate().all(|(index, node)| !nodes[..index].contains(node))
}

pub(super) fn reversed(route: &[NodeId]) -> Route {
    route.iter().rev().cloned().collect()
}
