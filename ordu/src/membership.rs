//! Membership: leaving, evictions, the list of permitted members, voters, quorums and links.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io;
use std::task::Poll;

use ordu_core::{
    ChangeVotersError, Command, EvictError, ExitReason, LeaveError, LinkView, NodeId, Replicas,
    Reply, RequestError, VoterChange, VoterSet,
};
use tokio::select;

use crate::node::Node;
use crate::operation::{MEMBER_TIMEOUT, Operation, TIMEOUT, Write};
use crate::problem::exit_text;

/// Operations on the membership of the cluster.
///
/// A node becomes a member when it finds the cluster
/// ([`NodeBuilder::seeds`](crate::NodeBuilder::seeds)), and remains a member until it leaves. Any
/// member can evict another member, or restrict which nodes can be members. Evictions and
/// restrictions are replicated to all members, and outlive the node that made them. Unreachable
/// members receive these changes when they return.
impl Node {
    /// Hands over all children, and leaves the cluster permanently. Default timeout: 30 s. The
    /// timeout restarts whenever a child has moved, so a leave with many children can take longer.
    ///
    /// Each child stops on this node, and then starts on another node with its
    /// [state](crate::Process::state). Up to [`moves_at_once`](crate::Config::moves_at_once)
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
                Err(RequestError::Interrupted) if is_aborted => Err(LeaveError::Aborted),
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
    ) -> io::Result<impl Future<Output = Result<(), ExitError>> + Send + use<>> {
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
                Some(ExitReason::Left | ExitReason::Evicted) => {
                    Ok(node.shared.lifecycle.check_leave()?)
                }
                reason => Err(ExitError::Stopped { reason }),
            }
        })
    }

    /// Evicts `node` from the cluster. The node hands over its children and leaves. Default
    /// timeout: 30 s.
    ///
    /// If the evicted member is down, the cluster forgets it, as if it had left. An evicted node
    /// stops with [`ExitReason::Evicted`] once it hears of the eviction. The node can join again
    /// after a restart, unless the list of members excludes it ([`Node::set_members`]). A node can
    /// evict itself.
    ///
    /// A node that cannot open a session, for example with outdated credentials, never hears of its
    /// eviction. It keeps running as the other side of a split, so stop its process.
    ///
    /// The operation completes when this node knows that the member has left. Dropping the future
    /// does not cancel the eviction.
    pub fn evict(&self, node: &NodeId) -> Evict {
        let (this, node) = (self.clone(), node.clone());
        Evict::new(false, MEMBER_TIMEOUT, |at_once, timeout| async move {
            this.request(Command::Evict { node, at_once }, timeout).await
        })
    }

    /// Restricts the membership to `nodes`. Default timeout: 5 s.
    ///
    /// Members that are not on the list leave the cluster, and stop with
    /// [`ExitReason::NotListed`]. Nodes that are not on the list also stop when they try to join.
    /// The list can contain nodes that have not joined yet. If two lists are set concurrently, the
    /// later one applies.
    ///
    /// When the operation completes, the list applies on this node. Other members receive the list
    /// after a network delay, and can [wait](Node::wait_for) for it with the returned causal token.
    pub fn set_members(&self, nodes: impl IntoIterator<Item = NodeId>) -> Write {
        self.replace_member_list(Some(nodes.into_iter().collect()))
    }

    /// Removes the restriction of [`Node::set_members`]: any node with access to the cluster can be
    /// a member. Default timeout: 5 s.
    pub fn open_membership(&self) -> Write {
        self.replace_member_list(None)
    }

    fn replace_member_list(&self, members: Option<BTreeSet<NodeId>>) -> Write {
        let node = self.clone();
        Write::new(Replicas::One, TIMEOUT, |replicas, timeout| async move {
            node.request(Command::SetMembers { members, replicas }, timeout).await
        })
    }

    /// Returns the nodes that may be members, as far as this node knows; `None` if there is no
    /// restriction.
    pub fn member_list(&self) -> Option<BTreeSet<NodeId>> {
        self.shared.view.read().member_list.clone()
    }

    /// Makes the member `node` a voter, and returns the new voter set. Succeeds if the node already
    /// is a voter. Default timeout: 30 s.
    ///
    /// A majority of the old voters and a majority of the new voters must store the change
    /// ([`NodeBuilder::voter_store`](crate::NodeBuilder::voter_store)). A change of the voters ends
    /// no lease. The next change must wait until all leases of the previous voters have expired,
    /// which takes about 5 s by default.
    ///
    /// To replace a failed voter, first add another node, then remove the failed voter. If the
    /// added node fails before the change is complete, start a node with the same name, because an
    /// accepted change must be completed before the next change.
    ///
    /// Nodes learn the current voters from each other, so do not change
    /// [`voters`](crate::NodeBuilder::voters) in the configuration. If you do change the
    /// configuration, configure the current voters together with their epoch
    /// ([`Voters::epoch`](crate::Voters::epoch)).
    pub fn add_voter(&self, node: &NodeId) -> Operation<Result<VoterSet, ChangeVotersError>> {
        let change = VoterChange::Add(node.clone());
        self.operation(Command::ChangeVoters { change }, MEMBER_TIMEOUT)
    }

    /// Removes `node` from the voters, even if it is down. See [`add_voter`](Self::add_voter).
    pub fn remove_voter(&self, node: &NodeId) -> Operation<Result<VoterSet, ChangeVotersError>> {
        let change = VoterChange::Remove(node.clone());
        self.operation(Command::ChangeVoters { change }, MEMBER_TIMEOUT)
    }

    /// Reports the direct links between all members, as known to this node. For each ordered pair
    /// of members, the report contains whether the first member receives messages from the second
    /// member, and the age of this information. Returns `None` if the node has stopped.
    ///
    /// Members relay heartbeats, so a broken link does not make a member appear down while another
    /// path exists. Use this report to find broken links.
    ///
    /// # Example
    ///
    /// ```
    /// # async fn example(node: &ordu::Node) {
    /// if let Some(links) = node.links().await {
    ///     for link in links.iter().filter(|link| link.broken) {
    ///         println!("{link}"); // b receives nothing from c: silent for 12.3s
    ///     }
    /// }
    /// # }
    /// ```
    pub fn links(&self) -> Operation<Option<Vec<LinkView>>> {
        self.query(|machine| Some(machine.links()))
    }
}

/// Why the future of [`Node::leave_on_signal`] failed. The node has stopped in each case.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ExitError {
    /// The node has neither left nor been evicted. Remove the cause, and restart the program.
    #[error("the node has stopped: {}", exit_text(.reason))]
    Stopped {
        /// Why the node has stopped; `None` if it was aborted or has panicked.
        reason: Option<ExitReason>,
    },
    /// The node did not leave cleanly after the signal or the eviction.
    #[error(transparent)]
    Leave(#[from] LeaveError),
}

/// An operation that evicts a member. Its setting is whether the eviction happens [at
/// once](Evict::at_once).
pub type Evict = Operation<Result<(), EvictError>, bool>;

impl Evict {
    /// Evicts the member without waiting for it to hand over its children. The cluster ignores all
    /// further messages of the member, and starts its children on other nodes.
    ///
    /// The member stops when it receives the eviction. Until the member has stopped, its children
    /// may run twice.
    pub fn at_once(mut self) -> Self {
        self.settings = true;
        self
    }
}
