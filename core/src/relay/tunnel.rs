//! One end of a session that runs through other members.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::transport::SendError;
use crate::relay::packet::{Packet, Route, Segment, Stage};
use crate::relay::queues::{FrameQueue, PacketQueues, Transmit, cost_of};
use crate::types::limits::FRAME_BYTES_MAX;
use crate::types::{Blob, NodeId, Time};
use crate::wire::message::Lane;

/// The longest frame leaves no room for a route, so frames travel in parts.
const PART_BYTES_MAX: usize = 64 << 10;

/// A receiver reports its status at once when it has handled so many further bytes.
const STATUS_BYTES: u64 = 256 << 10;

/// A tunnel has lost a part, or its peer has broken the protocol.
#[derive(Debug)]
pub(super) struct Torn;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Opening {
    /// The peer has not answered, or the previous session has not ended.
    Proposed,
    /// The start of the session waits among the events.
    Agreed,
    /// The node knows of the session.
    Reported,
}

#[derive(Debug)]
pub(super) struct Tunnel {
    id: u64,
    /// Begins at this node.
    route: Route,
    opening: Opening,
    stage: Stage,
    peer_stage: Stage,
    flows: [Flow; 2],
    /// When the opening, or the return to the direct link, has last made progress.
    progress: Time,
    owes_status: bool,
}

/// Both directions of one lane. The numbers are offsets.
#[derive(Debug, Default)]
struct Flow {
    sent: u64,
    confirmed: u64,
    /// The frames for the direct link.
    held: FrameQueue,
    received: u64,
    reported: u64,
    /// The first parts of the next frame.
    partial: Vec<u8>,
}

/// In the order of [`Tunnel::flows`].
const LANES: [Lane; 2] = [Lane::Control, Lane::Bulk];

/// Returns the cost of the frames that can be on their way in `lane`.
pub(super) const fn window(lane: Lane) -> u64 {
    match lane {
        Lane::Control => 1 << 20,
        Lane::Bulk => 8 << 20,
    }
}

fn offset_after(offset: u64, part: &[u8], is_last: bool) -> u64 {
    offset.saturating_add(if is_last { cost_of(part) } else { part.len() as u64 })
}

impl Tunnel {
    pub(super) fn new(now: Time, id: u64, route: Route) -> Self {
        assert!(2 < route.len(), "a tunnel runs through another node");
        Self {
            id,
            route,
            opening: Opening::Proposed,
            stage: Stage::Relayed,
            peer_stage: Stage::Relayed,
            flows: Default::default(),
            progress: now,
            owes_status: true,
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn route(&self) -> &[NodeId] {
        &self.route
    }

    fn peer(&self) -> &NodeId {
        self.route.last().expect("a route has ends")
    }

    pub(super) fn opening(&self) -> Opening {
        self.opening
    }

    pub(super) fn advance_opening(&mut self, opening: Opening) {
        assert!(self.opening < opening, "a tunnel opens once");
        self.opening = opening;
        self.owes_status = true;
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn owes_status(&self) -> bool {
        self.owes_status
    }

    pub(super) fn is_stuck(&self, now: Time, timeout: Duration) -> bool {
        timeout <= now.since(self.progress)
    }

    pub(super) fn holds_frames(&self) -> bool {
        self.flows.iter().any(|flow| 0 < flow.held.cost())
    }

    /// Returns whether the session needs only the direct link. The last status of the peer can be
    /// lost. If its frames were lost instead, the peer ends the session.
    pub(super) fn has_returned(&self, now: Time, timeout: Duration) -> bool {
        let is_peer_done = self.peer_stage == Stage::Direct || self.is_stuck(now, timeout);
        self.stage == Stage::Direct && is_peer_done && !self.holds_frames()
    }

    /// Begins the return anew, because a direct session has started or ended.
    pub(super) fn restart_return(&mut self, now: Time) {
        assert!(self.stage < Stage::Draining, "no frame has taken the direct link");
        self.stage = Stage::Relayed;
        self.peer_stage = Stage::Relayed;
        self.owes_status = true;
        if Opening::Proposed < self.opening {
            self.progress = now;
        }
    }

    pub(super) fn send(
        &mut self,
        lane: Lane,
        frame: Blob,
        queues: &mut PacketQueues,
    ) -> Result<(), SendError> {
        if FRAME_BYTES_MAX < frame.len() {
            return Err(SendError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
        }
        if self.opening != Opening::Reported {
            return Err(SendError::NoSession { peer: self.peer().clone() });
        }
        let flow = &mut self.flows[lane as usize];
        let used = flow.sent.saturating_sub(flow.confirmed).saturating_add(flow.held.cost());
        let is_full = window(lane) < used.saturating_add(cost_of(&frame));
        if 0 < used && (is_full || queues.is_crowded(&self.route[1], lane)) {
            return Err(SendError::QueueFull { peer: self.peer().clone() });
        }
        if Stage::Draining <= self.stage {
            flow.held.push(frame);
            return Ok(());
        }
        let mut rest = frame.as_bytes();
        while let Some((part, later)) = rest.split_at_checked(PART_BYTES_MAX) {
            self.send_part(lane, part, false, queues);
            rest = later;
        }
        self.send_part(lane, rest, true, queues);
        Ok(())
    }

    fn send_part(&mut self, lane: Lane, part: &[u8], is_last: bool, queues: &mut PacketQueues) {
        let flow = &mut self.flows[lane as usize];
        let offset = flow.sent;
        flow.sent = offset_after(offset, part, is_last);
        self.send_segment(Segment::Part { lane, offset, is_last, bytes: part.into() }, queues);
    }

    pub(super) fn send_segment(&self, segment: Segment, queues: &mut PacketQueues) {
        queues.send(&self.route, &Packet::Tunnel(self.id, segment));
    }

    /// Sends an empty part behind unconfirmed ones, so that the peer notices a loss of the last.
    pub(super) fn send_tails(&mut self, queues: &mut PacketQueues) {
        for lane in LANES {
            if !self.flows[lane as usize].is_drained() {
                self.send_part(lane, &[], false, queues);
            }
        }
    }

    /// The node must have handled all frames that have arrived.
    pub(super) fn send_status(&mut self, has_link: bool, queues: &mut PacketQueues) {
        self.owes_status = false;
        if self.opening == Opening::Proposed {
            return self.send_segment(Segment::Open, queues);
        }
        for flow in &mut self.flows {
            flow.reported = flow.received;
        }
        let handled = self.flows.each_ref().map(|flow| flow.received);
        let status = Packet::Tunnel(self.id, Segment::Status { handled, stage: self.stage });
        queues.send(&self.route, &status);
        if has_link {
            queues.send(&[self.route[0].clone(), self.peer().clone()], &status);
        }
    }

    /// Returns the frame that `part` completes.
    pub(super) fn handle_part(
        &mut self,
        now: Time,
        lane: Lane,
        offset: u64,
        is_last: bool,
        part: Blob,
    ) -> Result<Option<Blob>, Torn> {
        let flow = &mut self.flows[lane as usize];
        let length = flow.partial.len().saturating_add(part.len());
        if offset != flow.received || FRAME_BYTES_MAX < length {
            return Err(Torn);
        }
        flow.received = offset_after(offset, &part, is_last);
        self.owes_status |= STATUS_BYTES <= flow.received.saturating_sub(flow.reported);
        if Stage::Draining <= self.stage && offset < flow.received {
            self.owes_status = true;
            self.progress = now;
        }
        if is_last && flow.partial.is_empty() {
            return Ok(Some(part));
        }
        flow.partial.extend_from_slice(&part);
        Ok(is_last.then(|| Blob::from(mem::take(&mut flow.partial))))
    }

    /// `stage` is `None` unless the status has come on the direct link.
    pub(super) fn handle_status(&mut self, now: Time, handled: [u64; 2], stage: Option<Stage>) {
        let before = self.stage;
        for (flow, handled) in self.flows.iter_mut().zip(handled) {
            let confirmed = handled.clamp(flow.confirmed, flow.sent);
            if before == Stage::Draining && flow.confirmed < confirmed {
                self.progress = now;
            }
            flow.confirmed = confirmed;
        }
        if let Some(stage) = stage {
            self.peer_stage = self.peer_stage.max(stage);
            let next = if stage == Stage::Relayed { Stage::Hearing } else { Stage::Draining };
            self.stage = before.max(next);
        }
        if Stage::Draining <= self.peer_stage && self.flows.iter().all(Flow::is_drained) {
            self.stage = Stage::Direct;
        }
        if before < self.stage {
            self.progress = now;
            self.owes_status = true;
        }
    }

    /// Transmits the held frames that can no longer overtake any in the tunnel.
    pub(super) fn flush(&mut self, transmit: &mut Transmit<'_>) {
        let peer = self.route.last().expect("a route has ends");
        for (lane, flow) in LANES.into_iter().zip(&mut self.flows) {
            if Stage::Draining <= self.peer_stage && flow.is_drained() {
                flow.held.flush(peer, lane, transmit);
            }
        }
    }
}

impl Flow {
    fn is_drained(&self) -> bool {
        self.confirmed == self.sent
    }
}
