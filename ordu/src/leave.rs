//! The leave of a node.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::join_all;
use ordu_core::{
    CallError, CallFailure, Command, ExitReason, LeaveError, Reply, RequestError, Time,
};
use tokio::select;

use crate::links::Link;
use crate::node::Node;
use crate::operation::{MEMBER_TIMEOUT, Operation};

impl Node {
    /// Hands over all children, and leaves the cluster permanently. Default timeout: 30 s. The
    /// timeout restarts whenever a child has moved, so a leave with many children can take longer.
    ///
    /// Each child stops on this node, and then starts on another node with its
    /// [state](crate::Process::STATE). Up to [`moves_at_once`](crate::Config::moves_at_once)
    /// children move at a time, and the others keep running. The node runs until all states have
    /// arrived, until all connected members know that it leaves, and until another member has a
    /// copy of all data that this node stores for stopped nodes. The leave returns an error if a
    /// state is lost, even on the last member of a cluster. A voter also waits until the other
    /// voters can renew the leases without it.
    ///
    /// The node serves calls and sends until its children have moved. It then refuses new ones to
    /// other nodes with [`RequestError::NotReady`], and waits for the open ones. This wait takes at
    /// most half of the remaining timeout. Until three quarters have passed, it then waits until
    /// each peer has received its messages, and has no open call to it. [`LeaveError::TimedOut`]
    /// lists the peers that have not confirmed this as `unaware`.
    ///
    /// The operation completes when the node has stopped. Leaving has no effect if the node had
    /// already stopped, but reports the states that an earlier leave or an eviction has lost.
    /// Dropping the future does not cancel the leave.
    pub fn leave(&self) -> Operation<Result<(), LeaveError>> {
        let node = self.clone();
        Operation::new((), MEMBER_TIMEOUT, |(), timeout| async move {
            let reply = node.execute(Command::Leave, None, timeout).await;
            let is_aborted = node.stopped().await.is_none();
            match reply {
                Ok(Reply::Leave(result)) => result.and(node.shared.lifecycle.check_leave()),
                Err(RequestError::Interrupted) if is_aborted => {
                    Err(LeaveError::Stopped { reason: None })
                }
                // The node had already stopped.
                Ok(_) | Err(_) => node.shared.lifecycle.check_leave(),
            }
        })
    }

    /// Waits for the calls of this node until `until`, and for its peers half as long again.
    pub(crate) async fn end_calls(&self, until: Time) {
        let shared = &self.shared;
        let deadline = until + until.since(shared.runtime.now()) / 2;
        self.until(until, shared.open_calls.ended()).await;
        if let Some(store) = &shared.embedded_store {
            self.until(deadline, store.hand_over()).await;
        }
        let farewells = shared.links.all().into_iter().map(|link| async move {
            (!self.close_link(&link, deadline).await).then(|| link.node.clone())
        });
        let unaware = Vec::from_iter(join_all(farewells).await.into_iter().flatten());
        if !unaware.is_empty() {
            let loss = LeaveError::TimedOut { remaining: 0, unaware, unshared: Vec::new() };
            // A stopped node has already reported its result.
            let node = self.clone();
            self.inspect(move |_| node.shared.lifecycle.set_leave_loss(loss)).await;
        }
    }

    /// Sends a farewell, and waits for the answer. Returns `false` if the leave cuts off calls or
    /// drops messages.
    async fn close_link(&self, link: &Arc<Link>, deadline: Time) -> bool {
        let timeout = deadline.since(self.shared.runtime.now());
        let (dropped, _) = link.dropped_and_unsent();
        let is_late = loop {
            let mut open = match self.with_room(deadline, timeout, || link.farewell(timeout)).await
            {
                Ok(open) => open,
                Err(error) => break matches!(error, CallError::TimedOut { .. }),
            };
            match self.until(deadline, &mut open.result).await {
                // The next session needs a farewell too.
                Some(Ok(Err(CallFailure::Ended))) => (),
                answer => break answer.is_none(),
            }
        };
        !(is_late && link.is_connected()) && link.dropped_and_unsent() == (dropped, 0)
    }

    /// Returns a future that waits for SIGTERM or SIGINT, and then [leaves](Node::leave). On
    /// Windows, the future waits for Ctrl-C. It also completes if the node stops earlier. It
    /// returns `Ok` only if the node has left or was evicted, and has lost no state.
    ///
    /// From this call on, the signals no longer end the program. Await the future at the end of
    /// `main`:
    ///
    /// ```no_run
    /// # async fn example(node: ordu::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.leave_on_signal()?.await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the signal handlers cannot be installed.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime with I/O enabled.
    #[cfg(any(unix, windows))]
    pub fn leave_on_signal(
        &self,
    ) -> io::Result<impl Future<Output = Result<(), LeaveError>> + Send + use<>> {
        #[cfg(unix)]
        let mut signals = {
            use tokio::signal::unix::{SignalKind, signal};
            [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]
        };
        #[cfg(windows)]
        let mut signals = [tokio::signal::windows::ctrl_c()?];
        let signal = poll_fn(move |context| {
            let is_raised = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
            if is_raised { Poll::Ready(()) } else { Poll::Pending }
        });
        let node = self.clone();
        Ok(async move {
            select! {
                biased;
                _ = node.stopped() => (),
                () = signal => node.leave().await?,
            }
            match node.stopped().await {
                Some(ExitReason::Left | ExitReason::Evicted) => node.shared.lifecycle.check_leave(),
                reason => Err(LeaveError::Stopped { reason }),
            }
        })
    }
}
