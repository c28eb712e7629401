//! The leave of a node.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use ordu_core::{Command, ExitReason, LeaveError, Reply, RequestError};
use tokio::select;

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
    /// most half of the remaining timeout.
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
                Ok(Reply::Leave(result)) => result,
                Err(RequestError::Interrupted) if is_aborted => {
                    Err(LeaveError::Stopped { reason: None })
                }
                // The node had already stopped.
                Ok(_) | Err(_) => node.shared.lifecycle.check_leave(),
            }
        })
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
