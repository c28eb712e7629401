//! Keeps the one-way messages that move with a child, so that a shell sees only bare states.
//!
//! A shell delivers all messages that precede a `Stop`. Those that arrive during the stop of a
//! planned move wait here, and leave in the same envelope as the state. On the next node, they wait
//! here again until the new process has started.

use alloc::vec::Vec;

use crate::api::{ProcessEvent, Start};
use crate::spec::Restart;
use crate::types::Map;
use crate::types::limits::HANDOVER_BYTES_MAX;
use crate::wire::handover_payload::{HandoverPayload, UnreadMessage};

/// The most bytes of messages that wait for one stopping process. This exceeds the credits of an
/// ordinary node, which stops sending once they are spent.
const HELD_BYTES_MAX: usize = 64 << 20;

/// The messages that no process can read now, by the process that they are for.
#[derive(Debug, Default)]
pub(super) struct Moves {
    held: Map<u64, Held>,
}

#[derive(Debug, Default)]
struct Held {
    messages: Vec<UnreadMessage>,
    bytes: usize,
    /// Whether the process stops for a planned move.
    is_departing: bool,
    /// Whether its stop has a deadline, which leaves no time to wait for messages in flight.
    is_hurried: bool,
}

impl Moves {
    /// Takes the envelope off the state in `start`, and keeps its messages. Returns the number of
    /// its timers, which only the crate `ordu` can run.
    pub(super) fn unpack(&mut self, start: &mut Start) -> usize {
        let HandoverPayload { state, messages, timers } =
            start.state.take().map(HandoverPayload::decode).unwrap_or_default();
        start.state = state;
        if !messages.is_empty() {
            let bytes = messages.iter().map(|unread| HandoverPayload::bytes_of(&unread.bytes));
            let held = Held { bytes: bytes.sum(), messages, ..Held::default() };
            self.held.insert(start.number, held);
        }
        timers.len()
    }

    /// Returns the messages that have moved here with the child of a process that has now started.
    pub(super) fn handle_started(&mut self, number: u64) -> Vec<UnreadMessage> {
        self.held.remove(&number).map(|held| held.messages).unwrap_or_default()
    }

    /// Records that a process must stop, and whether its child continues elsewhere.
    pub(super) fn handle_stop(&mut self, number: u64, is_planned_move: bool, is_hurried: bool) {
        let held = self.held.get_or_default(number);
        held.is_departing = is_planned_move;
        held.is_hurried |= is_hurried;
    }

    /// Returns whether the end of a process may wait for the messages that are in flight to it.
    pub(super) fn may_wait(&self, number: u64) -> bool {
        self.held.get(&number).is_some_and(|held| held.is_departing && !held.is_hurried)
    }

    pub(super) fn is_departing(&self, number: u64) -> bool {
        self.held.get(&number).is_some_and(|held| held.is_departing)
    }

    /// Keeps a message for a departing process. Returns `false` if it cannot fit into the envelope.
    pub(super) fn hold(&mut self, number: u64, message: UnreadMessage) -> bool {
        let held = self.held.get_or_default(number);
        // The count includes refused messages, so that no later one overtakes them.
        held.bytes = held.bytes.saturating_add(HandoverPayload::bytes_of(&message.bytes));
        let fits = held.bytes <= HELD_BYTES_MAX;
        if fits {
            held.messages.push(message);
        }
        fits
    }

    /// Adds the messages of an ended process to the state in `event`. Returns how many are lost.
    pub(super) fn pack(
        &mut self,
        number: u64,
        restart: Restart,
        event: &mut ProcessEvent,
    ) -> usize {
        let Held { mut messages, is_departing, .. } = self.held.remove(&number).unwrap_or_default();
        let ProcessEvent::Stopped { state, is_state_lost } = event else {
            // After a failed start, the previous node still has the envelope.
            let is_kept = matches!(event, ProcessEvent::StartFailed { .. });
            return if is_kept { 0 } else { messages.len() };
        };
        let can_move = is_departing && HandoverPayload::can_take_messages(restart, state.is_some());
        let stranded = if can_move { 0 } else { messages.drain(..).count() };
        let mut payload = HandoverPayload { state: state.take(), messages, timers: Vec::new() };
        let excess = payload.drop_excess(HANDOVER_BYTES_MAX);
        *is_state_lost |= excess > 0;
        *state = payload.encode();
        stranded + excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restart or an expired lease has overridden the move, so nobody will fetch the state.
    #[test]
    fn messages_of_a_cancelled_move_count_as_lost() {
        for (is_cancelled, lost) in [(false, 0), (true, 1)] {
            let mut moves = Moves::default();
            moves.handle_stop(1, true, false);
            assert!(moves.hold(1, UnreadMessage { bytes: "!".into(), is_published: false }));
            moves.handle_stop(1, !is_cancelled, is_cancelled);
            let mut event = ProcessEvent::Stopped { state: None, is_state_lost: false };
            assert_eq!(moves.pack(1, Restart::Permanent, &mut event), lost);
        }
    }
}
