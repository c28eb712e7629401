//! Tells the servers of a program that their node is about to leave, and waits for them.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use ordu_core::transport::BoxFuture;
use tokio::sync::Notify;

use crate::util::locks::{lock, wait_for};

#[derive(Default)]
pub(crate) struct LeaveNotices {
    is_given: Mutex<bool>,
    given: Notify,
    /// The number of [`Leaving`] values.
    holders: Mutex<usize>,
    released: Notify,
}

impl LeaveNotices {
    pub(crate) fn give(&self) {
        *lock(&self.is_given) = true;
        self.given.notify_waiters();
    }

    pub(crate) fn is_given(&self) -> bool {
        *lock(&self.is_given)
    }

    pub(crate) fn is_held(&self) -> bool {
        0 < *lock(&self.holders)
    }

    /// Waits until no [`Leaving`] value exists.
    pub(crate) async fn released(&self) {
        wait_for(&self.holders, &self.released, |count| (*count == 0).then_some(())).await;
    }
}

/// A future that completes when its node is about to leave, from
/// [`Node::leaving`](crate::Node::leaving). The leave waits a moment until it is dropped.
///
/// # Cancel safety
///
/// This future is cancel safe, and you can poll it again after it has completed. So pass
/// `&mut leaving` to `select!` in a loop.
#[must_use = "a leave waits only while this value exists"]
pub struct Leaving {
    notices: Arc<LeaveNotices>,
    /// Set while it waits.
    given: Option<BoxFuture<()>>,
}

impl Leaving {
    pub(crate) fn new(notices: &Arc<LeaveNotices>) -> Self {
        *lock(&notices.holders) += 1;
        Self { notices: Arc::clone(notices), given: None }
    }
}

impl Future for Leaving {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { notices, given } = self.get_mut();
        let wait = || -> BoxFuture<()> {
            let own = Arc::clone(notices);
            Box::pin(
                async move { wait_for(&own.is_given, &own.given, |is| is.then_some(())).await },
            )
        };
        ready!(given.get_or_insert_with(wait).as_mut().poll(context));
        *given = None;
        Poll::Ready(())
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        let mut holders = lock(&self.notices.holders);
        *holders -= 1;
        if *holders == 0 {
            self.notices.released.notify_waiters();
        }
    }
}

impl fmt::Debug for Leaving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaving").field("has_begun", &self.notices.is_given()).finish()
    }
}
