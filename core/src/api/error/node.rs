//! Errors of operations on a node, its membership and its voters.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::error::RequestError;
use crate::api::exit::ExitReason;
use crate::api::progress::BootstrapProgress;
use crate::crdt::Version;
use crate::types::{MemberId, NodeId};

/// Why a node did not leave cleanly.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// The leave made no progress within its timeout, and the node has stopped anyway. The states
    /// of the remaining children are lost. Other nodes take over these children once they consider
    /// this node down. One-way messages in flight can be lost too. Check the health report before
    /// you stop a node.
    #[error(
        "the node has stopped, and its children start on other nodes; unfinished: {}",
        unfinished_steps(*remaining, unaware, unshared)
    )]
    TimedOut {
        /// Number of children that had not stopped, or had not handed over their state.
        remaining: usize,
        /// The connected members that had not acknowledged this node's departure by the deadline.
        unaware: Vec<NodeId>,
        /// Nodes that stopped before this node did. Some of their writes may now be lost. This node
        /// had a copy of those writes, but no remaining member had acknowledged all of them.
        unshared: Vec<NodeId>,
    },
    /// The node has left, but the remaining members did not receive the states of some children.
    /// [`Event::StateLost`](crate::Event::StateLost) gives the reason for each child. The last
    /// member of a cluster also returns this error, if one of its children has a state. Unread
    /// messages count as a part of the state, and so does work that the deadline has cut off.
    #[error(
        "the node has left, but {children} children lost their state, messages or unfinished \
         work; see the log"
    )]
    StateLost {
        /// Number of children that lost their state.
        children: usize,
    },
    /// The node has left, but some of its entities' work did not finish in time. The log names
    /// those entities. No acknowledged write is lost.
    #[error(
        "the node has left, but cut off {turns} entity turns, which may run again, and dropped \
         {messages} of their messages; see the log, and give the leave a longer timeout"
    )]
    CutOff {
        /// The number of turns that had started but not committed. Any external I/O that they did
        /// has still happened.
        turns: usize,
        /// The sends and publications of committed turns that may never arrive.
        messages: usize,
    },
    /// The node has left, and too few voters remain to renew the leases of the other members. Their
    /// exclusive children stop until the voters return. A leaving voter first waits for the others,
    /// until nine tenths of its timeout have passed. Stop one voter at a time, and wait until it is
    /// ready again.
    #[error(
        "the node has left, but too few voters remain, so exclusive children stop; start the \
         missing voters"
    )]
    LeasesExpire,
    /// The node has stopped before it had left. The other members treat this as a crash.
    #[error(
        "the node has stopped: {}",
        reason_text(reason.as_ref())
    )]
    Stopped {
        /// Why the node has stopped; `None` if it was aborted or has panicked.
        reason: Option<ExitReason>,
    },
}

/// Why the voter set was not changed.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeVotersError {
    /// No voters are configured in this cluster.
    #[error("the cluster has no voters; configure some on all nodes")]
    NoVoters,
    /// The node to add is not a member, or is down. Start it first.
    #[error("{node} is not a member; start it before it becomes a voter")]
    Unknown {
        /// The node that was to become a voter.
        node: NodeId,
    },
    /// The node to remove is neither a voter nor a member. Nothing was changed.
    #[error("{node} is neither a voter nor a member; the voters are {}", listed(voters))]
    NotVoter {
        /// The name in the request.
        node: NodeId,
        /// The voters, as far as this node knows.
        voters: Vec<NodeId>,
    },
    /// The cluster has the maximum number of voters. Remove one first.
    #[error("there are already {max} voters, the maximum; remove one first")]
    TooMany {
        /// The most voters that a cluster can have.
        max: usize,
    },
    /// The last voter cannot be removed, because only voters can grant leases. Add a new voter
    /// first.
    #[error("the last voter cannot be removed; add another one first")]
    Last,
    /// A majority of the voters must have a durable store, both before and after the change. The
    /// request failed because too few voters have a store. The voter set is unchanged. Restart each
    /// voter in `nodes` with a durable store.
    #[error(
        "too many voters have no voter storage; configure it on these nodes: {}",
        listed(nodes)
    )]
    NoStore {
        /// The voters that have no durable store.
        nodes: Vec<NodeId>,
    },
    /// The voters did not agree on the change before the deadline. The change may still take
    /// effect. Repeat the request to find out whether the voter set has changed.
    #[error("the voters were not changed in time: {}", missing_answers(silent, *leases_expire_in))]
    TimedOut {
        /// The voters that did not answer.
        silent: Vec<NodeId>,
        /// The remaining time until the voters can accept a change. After its own start, and after
        /// each change of the voter set, a voter waits for all earlier leases to expire.
        leases_expire_in: Option<Duration>,
    },
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

fn missing_answers(silent: &[NodeId], leases_expire_in: Option<Duration>) -> String {
    match leases_expire_in {
        Some(wait) => {
            format!("leases granted before the last change or start expire in {wait:?}")
        }
        None => format!("no answer from {}", listed(silent)),
    }
}

/// Why a member was not evicted, or not cleanly.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum EvictError {
    /// The node is not a member. Nothing was changed.
    #[error("{node} is not a member; nothing was changed")]
    Unknown {
        /// The node that the request names.
        node: NodeId,
    },
    /// No other member is up and ready, except for clients. Nothing was changed.
    #[error("{node} is the last live member; to stop the cluster, let that node leave")]
    Last {
        /// The name in the request.
        node: NodeId,
    },
    /// The evicted node had not left by the deadline. The eviction still applies. Wait longer, or
    /// request an immediate eviction. An immediate eviction loses the states of its children.
    #[error("{node} has not left in time; wait longer, or evict it at once")]
    TimedOut {
        /// The node that the request names.
        node: NodeId,
    },
    /// The node has left, but has [lost](crate::Event::StateLost) the states of some children, in
    /// its leave or in a drain that was still in force.
    #[error("the node has left, but {children} children lost their state; its log has the reasons")]
    StateLost {
        /// The number of children that lost their state.
        children: usize,
    },
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why a wait for a condition of the node or the cluster failed. Waiting has no side effects.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// No seed has answered yet. The node continues to dial its seeds. Its health report says why
    /// each of them has failed.
    #[error("the node did not join within {timeout:?}; check its seeds and the network")]
    NotJoined {
        /// How long the caller has waited.
        timeout: Duration,
    },
    /// The node has joined, and continues to copy the state of the cluster. Wait, or bring back the
    /// nodes that the error names.
    #[error("the node is not ready after {timeout:?}: {progress}")]
    Bootstrapping {
        /// How long the caller has waited.
        timeout: Duration,
        /// How far the copy has come.
        progress: BootstrapProgress,
    },
    /// The node has stopped, and will never be ready.
    #[error("the node has stopped: {}", reason_text(reason.as_ref()))]
    Stopped {
        /// Why the node has stopped; `None` if it was aborted.
        reason: Option<ExitReason>,
    },
    /// At the deadline, this node still lacked some of the writes that the request's `CausalToken`
    /// covers. Retry, or ask another node.
    #[error("this node has journal {journal} up to version {here}, not {demanded}")]
    NotCaughtUp {
        /// The member that made the writes that this node lacks.
        journal: MemberId,
        /// The version up to which this node has received the member's journal.
        here: Version,
        /// The version of the member's journal that the request's `CausalToken` requires.
        demanded: Version,
    },
    /// The deadline passed while work was still in progress in the cluster. A wait for readiness
    /// also ends this way if the node cannot serve yet, for example because a new store is waiting
    /// for its other replicas.
    #[error("the cluster has not converged: {reason}")]
    NotConverged {
        /// The work that was left, as text for people.
        reason: String,
    },
    /// No majority of the members was up by the deadline. Start the missing members, or repair the
    /// network.
    #[error("no majority: {up} of {of} members are up")]
    NoMajority {
        /// Number of fully joined members that were up at the deadline, as seen by this node.
        up: usize,
        /// Number of nodes on the list of allowed members. Without such a list, this field counts
        /// all members [except clients](crate::Role::counts). Members that are down count too.
        of: usize,
    },
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

fn unfinished_steps(remaining: usize, unaware: &[NodeId], unshared: &[NodeId]) -> String {
    let steps = [
        (0 < remaining, format!("{remaining} children had not stopped")),
        (!unaware.is_empty(), format!("{} had not acknowledged its status", listed(unaware))),
        (!unshared.is_empty(), format!("no remaining member had all data of {}", listed(unshared))),
    ];
    let open: Vec<String> = steps.into_iter().filter_map(|(is, text)| is.then_some(text)).collect();
    if open.is_empty() { "the other members were not notified".into() } else { open.join(", and ") }
}

pub(super) fn listed(nodes: &[NodeId]) -> String {
    let names: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
    names.join(", ")
}

fn reason_text(reason: Option<&ExitReason>) -> String {
    reason.map_or_else(|| String::from("it was aborted"), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn leave_timeout_lists_unfinished_steps() {
        let node = |name: &str| NodeId::new(name).unwrap();
        let text = |remaining, unaware, unshared| {
            LeaveError::TimedOut { remaining, unaware, unshared }.to_string()
        };
        let head = "the node has stopped, and its children start on other nodes; unfinished: ";
        let children = text(3, vec![], vec![]);
        assert_eq!(children, format!("{head}3 children had not stopped"));
        let others = text(0, vec![node("b"), node("c")], vec![node("d")]);
        let all = "b, c had not acknowledged its status, and no remaining member had all data of d";
        assert_eq!(others, format!("{head}{all}"));
        assert_eq!(text(0, vec![], vec![]), format!("{head}the other members were not notified"));
    }
}
