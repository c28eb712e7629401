//! The `GoAway` handshake, with which a leaving node drains its session with each peer.
//!
//! A node's leave announcement ends the session, and can overtake messages that are still in
//! flight. So the node first sends a `GoAway`. The peer then starts no new calls or sends to the
//! node, and answers once its open calls have finished. Frames arrive in order, so the answer
//! proves that no message is still in flight.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::services::GO_AWAY_NUMBER;
use ordu_core::messages::{AnswerWhen, CallInfo};
use ordu_core::{MemberId, ProcessId};
use tokio::sync::oneshot;

use crate::encoding::message::RemoteReply;
use crate::links::{Link, LinkState, Open, Sent, Waiter};
use crate::util::locks::lock;

impl Link {
    /// Sends a `GoAway`. Fails unless the peer is up.
    pub(crate) fn go_away(self: &Arc<Self>, remaining: Duration) -> Sent<Open<RemoteReply>> {
        let Some(mut state) = self.connected()? else { return Ok(None) };
        state.is_closing = true;
        let flushed = self.send_bundle(&mut state)?;
        let incarnation = state.member.up().ok_or_else(|| self.unreachable())?;
        let Some(()) = flushed else { return Ok(None) };
        let member_id = MemberId::new(self.node.clone(), incarnation);
        let to = ProcessId { member_id, number: GO_AWAY_NUMBER };
        let info = CallInfo { remaining, ..CallInfo::default() };
        let (caller, result) = oneshot::channel();
        let tag = Waiter::GoAway(caller);
        let (key, frame) = state.peer.call(&to, &info, AnswerWhen::Handled, &[], tag);
        let sent = self.send(frame);
        drop(state);
        let open = Open { link: Arc::clone(self), key, result };
        Ok(sent?.map(|()| open))
    }

    pub(crate) fn is_connected(&self) -> bool {
        lock(&self.state).peer.is_connected()
    }

    /// Returns how many one-way messages this link has dropped, and how many still wait.
    pub(crate) fn dropped_and_unsent(&self) -> (u64, u64) {
        let state = lock(&self.state);
        (state.dropped, state.unsent)
    }

    /// Records that `waiter` no longer waits for the peer.
    pub(super) fn record_end(&self, state: &mut LinkState, waiter: &Waiter) {
        state.calls -= usize::from(matches!(waiter, Waiter::Call(_)));
        self.answer_go_away(state);
    }

    pub(super) fn answer_go_away(&self, state: &mut LinkState) {
        if let Some(call) = state.go_away.take_if(|_| state.calls == 0) {
            self.send_reply(state, call, Ok(&[]));
        }
    }
}
