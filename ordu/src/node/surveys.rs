//! The peers that wait for a report of this node. They share the next one.

use std::mem;
use std::sync::{Arc, Mutex};

use ordu_core::CallFailure;
use ordu_core::internal::RemoteCall;
use tokio::sync::Notify;

use crate::links::Link;
use crate::util::locks::{lock, wait_for};

const WAITING_MAX: usize = 256;

type Question = (Arc<Link>, RemoteCall);

#[derive(Default)]
pub(crate) struct Surveys {
    waiting: Mutex<Vec<Question>>,
    changed: Notify,
}

impl Surveys {
    pub(super) fn push(&self, link: Arc<Link>, call: RemoteCall) {
        if WAITING_MAX <= lock(&self.waiting).len() {
            return link.reply(call, Err(CallFailure::Overloaded));
        }
        lock(&self.waiting).push((link, call));
        self.changed.notify_waiters();
    }

    /// Waits for a question, and returns all.
    pub(crate) async fn take(&self) -> Vec<Question> {
        let take = |waiting: &mut Vec<Question>| (!waiting.is_empty()).then(|| mem::take(waiting));
        wait_for(&self.waiting, &self.changed, take).await
    }
}
