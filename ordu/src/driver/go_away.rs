//! Drains the calls of a leaving node, after its children have moved.

use std::sync::Arc;

use futures_util::future::join_all;
use ordu_core::{CallError, CallFailure, Input, LeaveError, Time};

use crate::engine::mail::Mail;
use crate::links::Link;
use crate::node::Node;
use crate::node::operation::TIMEOUT;

/// Drains the jobs and the calls, and then lets the leave continue. `halfway` is the moment at
/// which half of the leave's remaining time has passed.
pub(super) async fn end_calls(node: Node, halfway: Time) {
    let node = &node;
    let runtime = node.runtime();
    let half = halfway.since(runtime.now());
    node.layer().end_work(halfway);
    node.wait_for_idle_layer(halfway + half / 4).await;
    node.open_calls().close();
    // Open calls get half of the remaining time. The store and the peers get another quarter.
    let rest = (halfway + half).since(runtime.now());
    let deadline = runtime.now() + rest / 4 * 3;
    // Without the store, the calls of jobs and the commits in flight would use all of that time in
    // vain. Ordinary calls still get their default timeout.
    let for_calls = if node.layer().has_lost_store() { TIMEOUT.min(rest / 2) } else { rest / 2 };
    node.scheduler().until(runtime.now() + for_calls, node.open_calls().ended()).await;
    node.layer().hand_over(node, deadline).await;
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
    let is_late = loop {
        let sent = node.links().with_capacity(deadline, timeout, || link.go_away(timeout)).await;
        let Ok(mut open) = sent else { break matches!(sent, Err(CallError::TimedOut { .. })) };
        match node.scheduler().until(deadline, &mut open.result).await {
            // The next session needs a `GoAway` too.
            Some(Ok(Err(CallFailure::Ended))) => (),
            answer => break answer.is_none(),
        }
    };
    !(is_late && link.is_connected()) && link.has_sent_all()
}
