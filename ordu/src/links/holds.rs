//! Asks the peers to hold back their one-way messages to moving processes, and waits until the last
//! of them has arrived. The core's `messages/holds.rs` describes the protocol.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::Set;
use ordu_core::internal::services::{HOLD_NUMBER, HOLDS_MAX, hold_request};
use ordu_core::messages::{AnswerWhen, CallInfo};
use ordu_core::{CallFailure, Incarnation, MemberId, MemberKey, ProcessId, Time};
use tokio::select;
use tokio::sync::SetOnce;

use crate::encoding::message::RemoteReply;
use crate::links::{Link, Links, Open, Sent};
use crate::util::locks::lock;

/// Collects the processes that stop at about the same time, so that they share their requests.
#[derive(Default)]
pub(super) struct Holds {
    open: Mutex<Option<Arc<Batch>>>,
}

#[derive(Default)]
pub(crate) struct Batch {
    numbers: Mutex<Vec<u64>>,
    done: SetOnce<()>,
}

impl Batch {
    /// Waits until each peer has answered, is down, or has used up its time.
    pub(crate) async fn done(&self) {
        self.done.wait().await;
    }
}

impl Links {
    /// Adds the process `number` to a batch. Also returns whether it is the first one, in which
    /// case the caller must [send](Links::send_holds) the batch.
    pub(crate) fn add_hold(&self, number: u64) -> (Arc<Batch>, bool) {
        let mut open = lock(&self.holds.open);
        open.take_if(|batch| lock(&batch.numbers).len() == HOLDS_MAX);
        let is_first = open.is_none();
        let batch = open.get_or_insert_default();
        lock(&batch.numbers).push(number);
        (Arc::clone(batch), is_first)
    }

    /// Sends the requests of `batch` for the incarnation `me`, and waits at most `timeout`.
    pub(crate) async fn send_holds(&self, me: MemberKey, batch: Arc<Batch>, timeout: Duration) {
        // The other processes that were told to stop are about to add themselves.
        tokio::task::yield_now().await;
        lock(&self.holds.open).take_if(|open| Arc::ptr_eq(open, &batch));
        let request = hold_request(me, &lock(&batch.numbers));
        let deadline = self.runtime.now() + timeout;
        let mut asked = Set::new();
        // A node that connects meanwhile still sees the old processes, so it must be asked too.
        loop {
            let mut links = self.all();
            links.retain(|link| link.may_send() && asked.insert(link.node.clone()));
            if links.is_empty() {
                break;
            }
            join_all(links.iter().map(|link| self.hold_on(link, &request, deadline))).await;
        }
        batch.done.set(()).ok();
    }

    async fn hold_on(&self, link: &Arc<Link>, request: &[u8], deadline: Time) {
        let ask = async {
            // A new session, or a new status of the peer, ends the call without an answer.
            while let Ok(mut open) = self.when_capacity(|| link.hold(request)).await
                && let Ok(Err(CallFailure::Ended)) = (&mut open.result).await
            {}
        };
        // A peer that has cost one batch its time still gets the request, but nobody waits for it.
        let is_mute = lock(&link.state).is_mute;
        select! {
            biased;
            () = ask => (),
            () = async {}, if is_mute => (),
            () = self.runtime.sleep_until(deadline) => lock(&link.state).is_mute = true,
        }
    }
}

impl Link {
    /// Returns whether the peer can send messages, now or in a session that is about to start.
    fn may_send(&self) -> bool {
        let state = lock(&self.state);
        let is_down = state.member.incarnation().is_some() && state.member.up().is_none();
        !is_down && (state.peer.is_connected() || state.awaits_session)
    }

    fn hold(self: &Arc<Self>, request: &[u8]) -> Sent<Open<RemoteReply>> {
        if !self.may_send() {
            return Err(self.unreachable());
        }
        // A peer that has just joined can have a session before the view shows it.
        let incarnation = lock(&self.state).member.incarnation().unwrap_or(Incarnation::NONE);
        let member_id = MemberId::new(self.node.clone(), incarnation);
        let service = ProcessId { member_id, number: HOLD_NUMBER };
        self.call(&service, &CallInfo::default(), AnswerWhen::Handled, request)
    }
}
