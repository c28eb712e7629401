//! Forwards the events of a transport to the state machine and to the links.

use std::pin::pin;
use std::sync::{Arc, Weak};

use futures_util::future::{Either, select};
use ordu_core::internal::message::{Envelope, Message};
use ordu_core::internal::relay::RelayEvent;
use ordu_core::internal::{Map, Set};
use ordu_core::transport::{Lane, RejectionKind, TransportEvent};
use ordu_core::wire::{Plane, WireError, decode_frame, plane_of};
use ordu_core::{Blob, Input, MemberId, NodeId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::engine::mail::Mail;
use crate::node::layer::Thread;
use crate::node::{Node, dispatch};
use crate::telemetry::log_limiter::counted;

/// Forwards the events of the transport until it is closed or `node` has stopped. The processes of
/// a stopping node receive replies until they have ended.
///
/// If the [`TransportBacklog`] is full, this task waits, which slows down the transport and the
/// peers.
pub(crate) async fn forward_events(node: Node) {
    let mut distrusted = Set::new();
    let mut inbox = TransportBacklog::new();
    let mut stopped = pin!(node.lifecycle().stopped());
    let mut events = node.links().sessions().events();
    while let Either::Right((event, _)) = select(&mut stopped, pin!(events.next())).await {
        let event = match event {
            Some(RelayEvent::Transport(event)) => event,
            Some(RelayEvent::Relayed { peer }) => {
                let limiter = node.reporter().log_limiter();
                counted!(limiter, warn, "the direct link to a peer is broken; relaying through another member", %peer);
                inbox.post(&node, Input::Relayed { peer }, 0).await;
                continue;
            }
            None => return tracing::debug!("the transport is closed"),
        };
        let bytes = if let TransportEvent::Frame { frame, .. } = &event { frame.len() } else { 0 };
        if let Some(input) = input_of(&node, &mut distrusted, event) {
            inbox.post(&node, input, bytes).await;
        }
    }
}

/// The inputs from the transport that wait in the queue of the state machine.
///
/// Inputs wait in this queue rather than in the transport, so that new sessions and control frames
/// can overtake bulk frames and local work. They never overtake a connect or disconnect of the same
/// peer.
struct TransportBacklog {
    room: Arc<Semaphore>,
    /// For each peer, the permit of the last connect or disconnect that was queued at normal
    /// priority. The permit is dropped once the state machine has handled that input.
    barriers: Map<NodeId, Weak<OwnedSemaphorePermit>>,
}

impl TransportBacklog {
    const BYTES_MAX: usize = 16 << 20;

    /// The fixed cost charged for each input on top of its frame size. It limits transport inputs
    /// to half of the engine's queue.
    const INPUT_BYTES: usize = 8 << 10;

    fn new() -> Self {
        Self { room: Arc::new(Semaphore::new(Self::BYTES_MAX)), barriers: Map::new() }
    }

    /// Queues `input`, which came in a frame of `bytes` bytes. Waits while there is no room.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other inputs belong to no session")]
    async fn post(&mut self, node: &Node, input: Input, bytes: usize) {
        let arrival = node.runtime().now();
        let cost = u32::try_from(bytes + Self::INPUT_BYTES).expect("a valid frame is short");
        let room = Arc::clone(&self.room).acquire_many_owned(cost).await;
        let room = Arc::new(room.expect("the semaphore is never closed"));
        let is_free = |peer| self.barriers.get(peer).is_none_or(|room| room.strong_count() == 0);
        let (is_urgent, session_of) = match &input {
            Input::Message { from, envelope } => {
                (envelope.message.lane() == Lane::Control && is_free(from), None)
            }
            Input::Connected { peer } | Input::Relayed { peer } => {
                (is_free(peer), Some(peer.clone()))
            }
            Input::Disconnected { peer } => (false, Some(peer.clone())),
            _ => (false, None),
        };
        let barrier = Arc::downgrade(&room);
        let mail = Mail::Transport { input, arrival, room };
        if !is_urgent {
            node.engine().post(mail);
        } else if node.engine().post_urgent(mail) {
            return;
        }
        if let Some(peer) = session_of {
            self.barriers.retain(|_, room| 0 < room.strong_count());
            self.barriers.insert(peer, barrier);
        }
    }
}

/// Handles a frame of a connection that carries only messages. Returns whether a mailbox that got a
/// message is more than half full.
pub(crate) fn receive_message(node: &Node, peer: &NodeId, frame: &Blob) -> bool {
    dispatch::handle_frame(node, peer, frame, Thread::OfProcesses).unwrap_or_else(|error| {
        let limiter = node.reporter().log_limiter();
        counted!(limiter, warn, "received an invalid frame; closing the session", %peer, error = error.to_string());
        node.links().sessions().disconnect(peer);
        false
    })
}

/// Converts `event` into an input of the state machine, if it is relevant. Passes messages to
/// processes to the links of `node`.
///
/// After an invalid frame, the peer is added to `distrusted`, and its frames are ignored until the
/// session ends.
fn input_of(node: &Node, distrusted: &mut Set<NodeId>, event: TransportEvent) -> Option<Input> {
    let links = node.links();
    node.reporter().symptoms().handle_transport(&**node.runtime(), &event);
    match event {
        TransportEvent::Connected { peer } => {
            links.handle_connected(&peer);
            Some(Input::Connected { peer })
        }
        TransportEvent::Disconnected { peer } => {
            distrusted.remove(&peer);
            links.handle_disconnected(&peer);
            Some(Input::Disconnected { peer })
        }
        TransportEvent::Refused { address } => Some(Input::Refused { address }),
        TransportEvent::OwnAddress { address } => Some(Input::OwnAddress { address }),
        TransportEvent::Rejected { address, from, kind, reason } => {
            counted!(
                node.reporter().log_limiter(),
                warn,
                "a handshake failed",
                ?address,
                ?from,
                reason
            );
            // A timeout doesn't count as a rejection, because a rejection would stop a joining
            // node.
            let address = address.filter(|_| kind != RejectionKind::TimedOut);
            address.map(|address| Input::Rejected { address, kind, reason })
        }
        TransportEvent::Frame { peer, .. } if distrusted.contains(&peer) => None,
        TransportEvent::Frame { peer, frame } => match handle_frame(node, &peer, &frame) {
            Ok(input) => input,
            Err(error) => {
                let limiter = node.reporter().log_limiter();
                counted!(
                    limiter, warn, "received an invalid frame; closing the session",
                    %peer, error = error.to_string()
                );
                links.sessions().disconnect(&peer);
                distrusted.insert(peer);
                None
            }
        },
    }
}

fn handle_frame(node: &Node, peer: &NodeId, frame: &Blob) -> Result<Option<Input>, WireError> {
    if plane_of(frame) == Plane::Data {
        return dispatch::handle_frame(node, peer, frame, Thread::OfNode).map(|_| None);
    }
    node.links().count_received(peer, frame.len());
    let envelope = decode_frame(frame)?;
    if let Some(Envelope { incarnation, message: Message::Hello(hello), .. }) = &envelope {
        let known = node.view().read().members.get(peer).map(|member| member.incarnation);
        let from = MemberId::new(peer.clone(), *incarnation);
        let is_outdated = Some(*incarnation) < known;
        node.reporter().symptoms().handle_hello(&**node.runtime(), &from, is_outdated, hello);
    }
    if envelope.is_none() {
        tracing::debug!(%peer, "skipped a message of an unknown type");
    }
    Ok(envelope.map(|envelope| Input::Message { from: peer.clone(), envelope }))
}

#[cfg(test)]
mod tests {
    use ordu_core::internal::message::Probe;
    use ordu_core::wire::encode_frame;

    use super::*;
    use crate::node::testing::{TransportCall, envelope, test_node};

    fn from(peer: &NodeId, message: Message) -> Input {
        Input::Message { from: peer.clone(), envelope: envelope(3, message) }
    }

    /// The invalid frames are of either plane.
    #[tokio::test]
    async fn invalid_frame_blocks_peer_until_next_session() {
        let (node, transport) = test_node();
        let mut distrusted = Set::new();
        let mut input = |event| input_of(&node, &mut distrusted, event);
        let peer = || NodeId::new("b").unwrap();
        let frame = |bytes: &[u8]| TransportEvent::Frame { peer: peer(), frame: bytes.into() };
        let join = encode_frame(&envelope(3, Message::Join));
        for kind in [50, 250] {
            let connected = input(TransportEvent::Connected { peer: peer() });
            assert_eq!(connected, Some(Input::Connected { peer: peer() }));
            assert_eq!(input(frame(&join)), Some(from(&peer(), Message::Join)));
            assert_eq!((input(frame(&[kind, 0, 1])), input(frame(&join))), (None, None));
            assert_eq!(transport.calls(), [TransportCall::Disconnect(peer())]);
            let disconnected = input(TransportEvent::Disconnected { peer: peer() });
            assert_eq!(disconnected, Some(Input::Disconnected { peer: peer() }));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn control_frames_overtake_all_but_the_end_of_their_session() {
        let (node, _) = test_node();
        let mut inbox = TransportBacklog::new();
        let [b, c] = ["b", "c"].map(|name| NodeId::new(name).unwrap());
        let inputs = [
            from(&b, Message::Probe(Probe { id: 1 })),
            from(&b, Message::Join),
            Input::Disconnected { peer: b.clone() },
            Input::Connected { peer: b.clone() },
            from(&b, Message::Join),
            Input::Connected { peer: c.clone() },
            from(&c, Message::Join),
        ];
        // In the second round, the new session has begun.
        for order in [&[1, 5, 6, 0, 2, 3, 4][..], &[1, 0]] {
            for input in &inputs[..order.len()] {
                inbox.post(&node, input.clone(), 0).await;
            }
            for place in order {
                let Mail::Transport { input, .. } = node.engine().next().await else { panic!() };
                assert_eq!(input, inputs[*place], "input {place}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn handshake_that_times_out_is_no_refusal() {
        let (node, _) = test_node();
        for (kind, is_refusal) in [(RejectionKind::TimedOut, false), (RejectionKind::Other, true)] {
            let address = ordu_core::Address::new("b:1").ok();
            let reason = "why".into();
            let event = TransportEvent::Rejected { address, from: None, kind, reason };
            let input = input_of(&node, &mut Set::new(), event);
            assert_eq!(input.is_some(), is_refusal, "{kind:?}");
        }
    }
}
