//! Why a drain, which empties a node before maintenance, does not complete.

use ordu_core::WriteError;

/// Why a [drain](crate::api::admin::Admin::drain) did not complete.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DrainError {
    /// The drain continues. A child stays if no other member can run it, or if its state is too
    /// large. The [health](crate::Node::health) of the drained member names such children. Call
    /// `drain` again to keep waiting.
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
