//! Ends the calls of a leaving node, after its children have moved.

use std::sync::Arc;

use futures_util::future::join_all;
use ordu_core::{CallError, CallFailure, Input, LeaveError, Time};

use crate::engine::mail::Mail;
use crate::links::Link;
use crate::node::Node;

/// Ends the calls, and then lets the leave continue. The node waits for its own calls until
/// `until`, and for its store and its peers half as long again.
pub(super) async fn end_calls(node: Node, until: Time) {
    let node = &node;
    let deadline = until + until.since(node.runtime().now()) / 2;
    node.scheduler().until(until, node.open_calls().ended()).await;
    if let Some(store) = node.entity_store().embedded() {
        node.scheduler().until(deadline, store.hand_over()).await;
    }
    let go_aways = node.links().all().into_iter().map(|link| async move {
        (!close_link(node, &link, deadline).await).then(|| link.node.clone())
    });
    let unaware = Vec::from_iter(join_all(go_aways).await.into_iter().flatten());
    if !unaware.is_empty() {
        let loss = LeaveError::TimedOut { remaining: 0, unaware, unshared: Vec::new() };
        // A stopped node has already reported its result.
        let own = node.clone();
        node.requests().inspect(move |_| own.lifecycle().set_leave_loss(loss)).await;
    }
    node.engine().send(Mail::Input(Input::HoldLeave(false))).await;
}

/// Sends a `GoAway`, and waits for the answer. Returns `false` if the leave cuts off calls or drops
/// messages.
async fn close_link(node: &Node, link: &Arc<Link>, deadline: Time) -> bool {
    let timeout = deadline.since(node.runtime().now());
    let (dropped, _) = link.dropped_and_unsent();
    let is_late = loop {
        let sent = node.links().with_room(deadline, timeout, || link.go_away(timeout)).await;
        let Ok(mut open) = sent else { break matches!(sent, Err(CallError::TimedOut { .. })) };
        match node.scheduler().until(deadline, &mut open.result).await {
            // The next session needs a `GoAway` too.
            Some(Ok(Err(CallFailure::Ended))) => (),
            answer => break answer.is_none(),
        }
    };
    !(is_late && link.is_connected()) && link.dropped_and_unsent() == (dropped, 0)
}
