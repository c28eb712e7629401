//! The graceful shutdown of a node, and of the program around it.

#[cfg(any(unix, windows))]
pub(crate) mod signals;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use ordu_core::{Command, LeaveError, Reply, RequestError};

use crate::call::own_end;
use crate::engine::leave_notices::Leaving;
use crate::node::Node;
use crate::node::operation::{MEMBER_TIMEOUT, Operation};

/// The servers of a program get this part of the timeout of a leave to close their connections.
const SHARE_OF_SERVERS: u32 = 6;

impl Node {
    /// Shuts the node down gracefully: it hands its children and shards to other members, and then
    /// leaves the cluster. Default timeout: 30 s. The timeout restarts whenever a child has moved,
    /// so a leave with many children can take longer.
    ///
    /// The node first gives the program's servers [a moment to close](Node::leaving).
    ///
    /// Each child stops on this node, and then starts on another node with its
    /// [state](crate::Child). Up to
    /// [`max_concurrent_moves`](crate::config::Config::max_concurrent_moves) children move at a
    /// time, and the others keep running. The node runs until all states have arrived, until all
    /// connected members know that it leaves, and until another member has a copy of all data that
    /// this node stores for stopped nodes. The leave returns an error if a state is lost, even on
    /// the last member of a cluster. A voter also waits until the other voters can renew the leases
    /// without it.
    ///
    /// Children that have nowhere to go, as when all nodes leave, stop one kind after the other.
    /// The kind whose oldest child was created first stops last, so a stop hook can still call the
    /// children that were there before its own kind. Nested children stop before their parent.
    ///
    /// A child first finishes its current method, and a transient or temporary function may run to
    /// its end. If 90 % of the timeout passes without any child moving, work that is still running
    /// is cut off, and the leave returns [`LeaveError::StateLost`].
    ///
    /// The node starts no new [jobs](crate::Job), and notifies the running ones. It waits for them
    /// before it moves its children, and drops them after half of the timeout, or if the store is
    /// out of reach. They then restart on other nodes. Meanwhile, its shards move only to members
    /// that are not stopping too, so all nodes can leave at once and still finish their jobs.
    ///
    /// A shard moves once its running turns and its stop hooks have committed. After three quarters
    /// of the timeout it cuts them off, and the leave returns [`LeaveError::CutOff`].
    ///
    /// The node serves calls, sends, starts and registrations until its children have moved. It
    /// then refuses new ones that need other nodes with [`RequestError::NotReady`], and waits for
    /// the open ones. This wait takes at most half of the remaining timeout. Until three quarters
    /// have passed, it then waits until each peer has received its messages, and has no open call
    /// to it. [`LeaveError::TimedOut`] lists the peers that have not confirmed this as `unaware`.
    ///
    /// The operation completes when the node has stopped. Leaving has no effect if the node had
    /// already stopped, but reports the states that an earlier leave or an eviction has lost. In a
    /// method of one of the node's own processes, it begins the leave and returns `Ok` at once.
    ///
    /// # Cancel safety
    ///
    /// Once the leave has begun, dropping the future does not cancel it. The node still hands over
    /// its children and stops, as long as your program keeps running. [`Node::wait_stopped`] waits
    /// for that.
    pub fn leave(&self) -> Operation<Result<(), LeaveError>> {
        let node = self.clone();
        Operation::new((), MEMBER_TIMEOUT, |(), timeout| async move {
            let began = node.runtime().now();
            let notices = Arc::clone(node.lifecycle().notices());
            notices.give();
            let idle_by = node.layer().prepare_leave(&node, began, timeout);
            let is_own_end = own_end::is_waiting_on(&node, node.id());
            if idle_by.is_none() && !notices.is_held() && !is_own_end {
                return node.hand_over_and_leave(timeout).await;
            }
            // A task of its own continues the leave if this future is dropped.
            let (done, result) = oneshot::async_channel();
            Arc::clone(node.runtime()).spawn(Box::pin(async move {
                let jobs = OptionFuture::from(idle_by.map(|at| node.wait_for_idle_layer(at)));
                let closed_by = began + timeout / SHARE_OF_SERVERS;
                let servers = node.scheduler().until(closed_by, notices.released());
                node.until_stopped(join(jobs, servers)).await;
                let rest = (began + timeout).since(node.runtime().now());
                done.send(node.hand_over_and_leave(rest).await).ok();
            }));
            if is_own_end {
                return Ok(());
            }
            result.await.unwrap_or(Err(LeaveError::Stopped { reason: None }))
        })
    }

    async fn hand_over_and_leave(&self, timeout: Duration) -> Result<(), LeaveError> {
        self.layer().begin_leave(timeout);
        let reply = self.requests().execute(Command::Leave, None, timeout).await;
        let is_aborted = self.lifecycle().stopped().await.is_none();
        match reply {
            Ok(Reply::Leave(result)) => result.and(self.lifecycle().check_leave()),
            Err(RequestError::Interrupted) if is_aborted => {
                Err(LeaveError::Stopped { reason: None })
            }
            // The node had already stopped.
            Ok(_) | Err(_) => self.lifecycle().check_leave(),
        }
    }

    /// Returns a future that completes when this node is about to [leave](Node::leave), or has
    /// stopped. Use it to close a server, a WebSocket or a stream while requests still work.
    ///
    /// The node moves no child until all these futures have been dropped, so keep yours until you
    /// are done. It waits at most a sixth of the timeout of the leave, 5 s by default, so an
    /// endless stream cannot hold it up. An evicted node does not wait.
    ///
    /// ```
    /// # struct Socket;
    /// # impl Socket {
    /// #     async fn recv(&mut self) -> Option<String> { None }
    /// #     async fn close(self) {}
    /// # }
    /// # async fn answer(_: &ordu::Node, _: String) {}
    /// async fn serve(node: ordu::Node, mut socket: Socket) {
    ///     let mut leaving = node.leaving();
    ///     loop {
    ///         tokio::select! {
    ///             Some(request) = socket.recv() => answer(&node, request).await,
    ///             () = &mut leaving => break,
    ///         }
    ///     }
    ///     socket.close().await;
    /// }
    /// ```
    pub fn leaving(&self) -> Leaving {
        Leaving::new(self.lifecycle().notices())
    }
}
