//! The frames that the transport has not taken yet.

use alloc::collections::VecDeque;

use crate::api::transport::SendError;
use crate::relay::packet::Packet;
use crate::types::{Blob, Map, NodeId};
use crate::wire::message::Lane;

/// The cost of a frame in addition to its length, which limits the number of small frames.
pub(super) const FRAME_COST: u64 = 64;

/// The most bytes that wait in one lane to one neighbour. Further packets are lost, which ends
/// their tunnels.
pub(super) const BACKLOG_MAX: u64 = 32 << 20;

/// Passes a frame to the direct session with a peer.
pub type Transmit<'a> = dyn FnMut(&NodeId, Lane, Blob) -> Result<(), SendError> + 'a;

pub(super) fn cost_of(frame: &[u8]) -> u64 {
    FRAME_COST.saturating_add(frame.len() as u64)
}

#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    frames: VecDeque<Blob>,
    cost: u64,
}

impl FrameQueue {
    pub(super) fn cost(&self) -> u64 {
        self.cost
    }

    pub(super) fn push(&mut self, frame: Blob) {
        self.cost = self.cost.saturating_add(cost_of(&frame));
        self.frames.push_back(frame);
    }

    /// Transmits frames until the session is full. Drops them if it has ended.
    pub(super) fn flush(&mut self, to: &NodeId, lane: Lane, transmit: &mut Transmit<'_>) {
        while let Some(frame) = self.frames.front() {
            if let Err(SendError::QueueFull { .. }) = transmit(to, lane, frame.clone()) {
                return;
            }
            self.cost = self.cost.saturating_sub(cost_of(frame));
            self.frames.pop_front();
        }
        assert_eq!(self.cost, 0, "an empty queue has no cost");
    }
}

/// The packets for each neighbour. They wait here, because other traffic can fill its session.
#[derive(Debug, Default)]
pub(super) struct PacketQueues(Map<(NodeId, Lane), FrameQueue>);

impl PacketQueues {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether this node's own frames must wait, and leave the rest to those of others.
    pub(super) fn is_crowded(&self, to: &NodeId, lane: Lane) -> bool {
        self.0.get(&(to.clone(), lane)).is_some_and(|queue| BACKLOG_MAX / 4 < queue.cost)
    }

    /// Queues a packet on a route that begins at this node.
    pub(super) fn send(&mut self, route: &[NodeId], packet: &Packet) {
        self.push(&route[1], packet.lane(), packet.encode(route));
    }

    pub(super) fn push(&mut self, to: &NodeId, lane: Lane, frame: Blob) {
        let queue = self.0.get_or_default((to.clone(), lane));
        if queue.cost.saturating_add(cost_of(&frame)) <= BACKLOG_MAX {
            queue.push(frame);
        }
    }

    pub(super) fn clear(&mut self, neighbour: &NodeId) {
        self.0.retain(|(to, _), _| to != neighbour);
    }

    pub(super) fn flush(&mut self, transmit: &mut Transmit<'_>) {
        self.0.retain(|(to, lane), queue| {
            queue.flush(to, *lane, transmit);
            0 < queue.cost
        });
    }
}
