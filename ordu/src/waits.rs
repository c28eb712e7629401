//! Operations that wait for the node itself, for a write, for the other members, or for the whole
//! cluster.

use std::time::Duration;

use ordu_core::{CausalToken, Command, ExitReason, WaitError};

use crate::lifecycle::Phase;
use crate::node::Node;
use crate::operation::{MEMBER_TIMEOUT, Operation, TIMEOUT};
use crate::problem::Problem;

impl Node {
    /// Waits until the node is ready: a member of the cluster, with a copy of the state that the
    /// other members had when it joined. Reads on a ready node include all names, children and
    /// metadata of this state. Default timeout: 60 s, which is longer than the default of
    /// [`Config::min_members_wait`](crate::Config::min_members_wait).
    ///
    /// Operations wait automatically until the node is ready, up to their timeout. Reads of the
    /// local view do not wait. If no seed answers within the failure timeout, the node creates a
    /// new cluster, and continues to dial its seeds ([`Node::is_alone`],
    /// [`NodeBuilder::may_create_cluster`](crate::NodeBuilder::may_create_cluster)).
    ///
    /// A node that has met a member creates no cluster. It waits for the state however long the
    /// copy takes, even if all members seem down ([`WaitError::Bootstrapping`]).
    ///
    /// With an [embedded store](crate::store::Embedded), the node is ready only when the store
    /// answers, and counts the replica of this node. A restarted
    /// [voter](crate::NodeBuilder::voters) is ready only when it grants leases again, about 5 s
    /// after its start. So a rolling restart that waits here keeps the majority. Operations do not
    /// wait for that time.
    ///
    /// Fails if the node stops, for example because its secret or conflict rule differs from that
    /// of a peer.
    pub fn wait_ready(&self) -> Operation<Result<(), WaitError>> {
        let node = self.clone();
        Operation::new((), Duration::from_secs(60), |(), timeout| async move {
            let (runtime, deadline) = (&node.shared.runtime, node.shared.runtime.now() + timeout);
            while let Phase::Ready { .. } = node.joined_by(deadline).await
                && let Some(reason) = node.readiness_delay()
            {
                if deadline <= runtime.now() {
                    return Err(WaitError::NotConverged { reason });
                }
                runtime.sleep_until(runtime.now() + Duration::from_millis(10)).await;
            }
            match node.joined_by(deadline).await {
                Phase::Ready { .. } => Ok(()),
                Phase::Stopped(reason) => Err(WaitError::Stopped { reason }),
                Phase::Joining => Err(match node.shared.lifecycle.progress() {
                    Some(progress) => WaitError::Bootstrapping { timeout, progress },
                    None => WaitError::NotJoined { timeout },
                }),
            }
        })
    }

    /// Returns why this node does not count yet, although it has joined.
    pub(crate) fn readiness_delay(&self) -> Option<String> {
        let abstains = self.shared.lifecycle.abstains(self.shared.runtime.now());
        self.store_delay().or_else(|| abstains.then(|| Problem::Abstaining.to_string()))
    }

    /// Returns why the embedded store keeps this node from being ready.
    pub(crate) fn store_delay(&self) -> Option<String> {
        let shared = &self.shared;
        shared.embedded_store.as_ref()?.delay().or_else(|| {
            let trouble = || shared.entities.store_trouble(shared.runtime.now());
            let is_unchecked = shared.has_entities && !shared.store_id.initialized();
            is_unchecked.then(|| trouble().unwrap_or_else(|| "this node still checks it".into()))
        })
    }

    /// Waits until the whole cluster has converged: every member that is not down reports twice in
    /// a row that it has the same state as the other members, and no work in progress. Default
    /// timeout: 30 s.
    pub fn wait_converged(&self) -> Operation<Result<(), WaitError>> {
        self.operation(Command::Converged, MEMBER_TIMEOUT)
    }

    /// Waits until this node has received the write that `token` identifies, so that its reads
    /// include this write or a later change. Default timeout: 5 s.
    ///
    /// Every write operation returns a token, for example
    /// [`Registry::register`](crate::Registry::register) and
    /// [`Handle::terminate`](crate::Handle::terminate).
    /// [`Handle::causal_token`](crate::Handle::causal_token) returns the token of a start. A token
    /// can be sent to another node and used there.
    pub fn wait_for(&self, token: &CausalToken) -> Operation<Result<(), WaitError>> {
        self.operation(Command::CatchUp { token: token.clone() }, TIMEOUT)
    }

    /// Waits until this node sees more than half of the members up and ready. Default timeout: 5 s.
    /// If there is a [list of members](crate::admin::Admin::member_list), the majority is counted
    /// among the listed nodes, and clients never count as up. Without a list, the majority is
    /// counted among all workers and keepers that the cluster remembers.
    ///
    /// The majority can be lost again at any moment. Without a list of members, a node that has not
    /// connected to a peer yet is a majority by itself.
    pub fn wait_majority(&self) -> Operation<Result<(), WaitError>> {
        self.operation(Command::AwaitMajority, TIMEOUT)
    }

    /// Waits until the node has stopped, and returns the reason; `None` if it was aborted. There is
    /// no timeout.
    pub async fn wait_stopped(&self) -> Option<ExitReason> {
        self.stopped().await
    }
}
