//! Cordons and drains, which empty a node before maintenance.

use std::time::Duration;

use ordu_core::placement::{Cordon, CordonView};
use ordu_core::{CausalToken, Command, MemberStatus, NodeId, RequestError, WriteError};

use crate::api::admin::Admin;
use crate::node::operation::{Operation, QueryError, TIMEOUT};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Admin {
    /// Closes the member `node` to further children. Its children keep running, and rebalancing can
    /// still move them away. Default timeout: 5 s.
    ///
    /// The cordon lasts until [`Admin::uncordon`], even if the member restarts. It also applies to
    /// failovers, so a child does not run while all members that could run it are cordoned.
    pub fn cordon(&self, node: &NodeId) -> Operation<Result<CausalToken, WriteError>> {
        self.set_cordon(node, Some(Cordon::Closed))
    }

    /// Removes the cordon of `node`, and cancels its drain. Rebalancing moves children back later.
    /// Default timeout: 5 s. Fails if `node` is not a member and has no cordon.
    pub fn uncordon(&self, node: &NodeId) -> Operation<Result<CausalToken, WriteError>> {
        self.set_cordon(node, None)
    }

    fn set_cordon(
        &self,
        node: &NodeId,
        cordon: Option<Cordon>,
    ) -> Operation<Result<CausalToken, WriteError>> {
        Operation::request(&self.node, Command::SetCordon { node: node.clone(), cordon }, TIMEOUT)
    }

    /// [Cordons](Admin::cordon) the member `node`, and moves all its children to other members,
    /// with their states. Completes when the member runs no children. Default timeout: 5 min.
    ///
    /// Up to [`max_concurrent_moves`](crate::Config::max_concurrent_moves) children move at a time,
    /// even while rebalancing is off or paused. [`plan_moves`](crate::Supervisor::plan_moves) shows
    /// the moves in advance, [`Admin::cordons`] shows the progress, and [`Admin::uncordon`] cancels
    /// the drain. Dropping the future does not cancel it.
    ///
    /// Returns an error if the member loses a state, or stops before it is empty.
    pub fn drain(&self, node: &NodeId) -> Operation<Result<(), DrainError>> {
        let this = self.clone();
        let node = node.clone();
        Operation::new((), DRAIN_TIMEOUT, |(), timeout| async move {
            let runtime = this.node.runtime();
            let deadline = runtime.now() + timeout;
            let incarnation_if_up = || {
                let view = this.node.view().read();
                let member = view.members.get(&node)?;
                (member.status != MemberStatus::Down).then_some(member.incarnation)
            };
            let first = incarnation_if_up();
            this.set_cordon(&node, Some(Cordon::Drained)).timeout(timeout).await?;
            loop {
                // A child that another node has just placed on the member needs time to show up.
                runtime.sleep_until(deadline.min(runtime.now() + DRAIN_POLL_INTERVAL)).await;
                let cordons = this.node.requests().inspect(ordu_core::Node::cordons).await;
                let mut cordons =
                    cordons.ok_or(WriteError::from(RequestError::Interrupted))?.into_iter();
                let drain =
                    cordons.find(|view| view.node == node && view.cordon == Cordon::Drained);
                let CordonView { children: remaining, lost_states, .. } =
                    drain.ok_or(DrainError::Cancelled)?;
                if remaining == 0 && 0 < lost_states {
                    return Err(DrainError::StateLost { children: lost_states });
                } else if first.is_some() && first != incarnation_if_up() {
                    return Err(DrainError::MemberStopped);
                } else if remaining == 0 {
                    return Ok(());
                } else if deadline <= runtime.now() {
                    return Err(DrainError::TimedOut { remaining });
                }
            }
        })
    }

    /// Returns the cordoned and drained nodes, each with the number of its children. Takes time
    /// proportional to the number of all children.
    pub fn cordons(&self) -> Operation<Result<Vec<CordonView>, QueryError>> {
        Operation::query(&self.node, ordu_core::Node::cordons)
    }
}

/// Why a [drain](Admin::drain) did not complete.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DrainError {
    /// The drain continues. A child stays if no other member can run it, which
    /// [`Supervisor::explain`](crate::Supervisor::explain) shows. It also stays if its state is too
    /// large, which the [health](crate::Node::health) of the drained member shows.
    #[error(
        "{remaining} children have not moved yet; check the health of the node, and whether \
         another member can run them"
    )]
    TimedOut {
        /// The number of children that are still on the member.
        remaining: usize,
    },
    /// The member is empty, but has [lost](crate::Event::StateLost) the states of some children.
    /// Each further drain returns this error, until the drain is cancelled or the member restarts.
    #[error("the node is empty, but {children} children lost their state; its log has the reasons")]
    StateLost {
        /// The number of children that lost their state.
        children: usize,
    },
    /// The member went down, left or restarted during the drain. The cordon stays.
    #[error("the node stopped during the drain, so its children may have lost their states")]
    MemberStopped,
    /// An operator has removed the cordon, or has replaced the drain by a cordon.
    #[error("the drain was cancelled")]
    Cancelled,
    /// The node is not a member, or this node is not ready.
    #[error(transparent)]
    Write(#[from] WriteError),
}
