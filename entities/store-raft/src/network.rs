//! Implements openraft's network traits on the node's sessions.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, ready, select};
use futures_util::stream::{BoxStream, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, BasicNode, RaftNetworkFactory, RaftNetworkV2};
use ordu::NodeId;
use ordu::config::Runtime;
use rand_core::Rng;

use crate::followers::{Follower, Followers};
use crate::health::ReplicaPolicy;
use crate::locks::lock;
use crate::machine::Snapshot;
use crate::protocol::{
    Appended, Candidacy, Head, Request, Response, Rows, Rpc, TransferProgress, Types, Vote,
};
use crate::rows::cursor;
use crate::runtime::Random;
use crate::wire::Wire;

/// A request normally fails as soon as its session ends. These timeouts cover a response that was
/// dropped.
const TIMEOUT: Duration = Duration::from_secs(5);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Network {
    wire: Arc<Wire>,
    runtime: Arc<dyn Runtime>,
    policy: Arc<Mutex<ReplicaPolicy>>,
    followers: Arc<Mutex<Followers>>,
}

impl Network {
    pub(crate) fn new(wire: Arc<Wire>, runtime: Arc<dyn Runtime>) -> Self {
        Self { wire, runtime, policy: Arc::default(), followers: Arc::default() }
    }

    pub(crate) fn set_policy(&self, policy: ReplicaPolicy) {
        *lock(&self.policy) = policy;
    }

    pub(crate) fn policy(&self) -> ReplicaPolicy {
        *lock(&self.policy)
    }

    pub(crate) fn has_full_follower(&self) -> bool {
        lock(&self.followers).is_any_full()
    }

    pub(crate) fn follower(&self, vote: Vote, id: u64) -> Follower {
        lock(&self.followers).get(vote, id)
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, replica: u64, node: &BasicNode) -> PeerClient {
        PeerClient { network: self.clone(), replica, node: NodeId::new(&*node.addr).ok() }
    }
}

pub(crate) struct PeerClient {
    network: Network,
    replica: u64,
    /// `None` if the address is not a valid name. Such a replica never answers.
    node: Option<NodeId>,
}

impl PeerClient {
    async fn call(&self, rpc: Rpc, timeout: Duration) -> Response {
        let ReplicaPolicy { is_muted, is_quiet, .. } = self.network.policy();
        let is_held = is_muted || (is_quiet && matches!(rpc, Rpc::Append(_)));
        let Some(node) = self.node.as_ref().filter(|_| !is_held) else {
            return Response::Unavailable;
        };
        self.network.wire.call(node, &Request::Replica(self.replica, rpc), timeout).await
    }

    fn note(&self, vote: Vote, change: impl FnOnce(&mut Follower)) {
        if let Some(follower) = lock(&self.network.followers).get_mut(vote, self.replica) {
            change(follower);
        }
    }

    async fn stage(&self, progress: &mut TransferProgress, head: &Head, rows: Rows) -> Option<()> {
        let stage = Rpc::Stage(*progress, head.shard_count(), rows);
        progress.pages += 1;
        matches!(self.call(stage, SNAPSHOT_TIMEOUT).await, Response::Done).then_some(())
    }

    async fn send(&self, vote: Vote, snapshot: Snapshot) -> Option<SnapshotResponse<Types>> {
        let mut progress = TransferProgress { transfer: Random.next_u64(), pages: 0 };
        // The first page is empty, so that an absent replica costs no checkpoint.
        self.stage(&mut progress, snapshot.head(), Vec::new()).await?;
        let export = snapshot.export().await.ok()?;
        // A deposed leader may have applied entries of its successor by now.
        export.head().applied.filter(|last| last.leader_id <= vote.leader_id)?;
        let mut rows = export.page(None).await.ok()?;
        while let after @ Some(_) = cursor(&rows) {
            self.stage(&mut progress, export.head(), rows).await?;
            rows = export.page(after).await.ok()?;
        }
        let install = Rpc::Install(progress, vote, Box::new(export.head().clone()));
        let Response::Installed(done) = self.call(install, SNAPSHOT_TIMEOUT).await else {
            return None;
        };
        Some(done)
    }
}

fn silence() -> Unreachable<Types> {
    Unreachable::new(&AnyError::error("the replica does not answer"))
}

type Reply<T> = Result<T, RPCError<Types>>;

impl RaftNetworkV2<Types> for PeerClient {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Reply<AppendResult<Types>> {
        let previous = request.prev_log_id;
        let vote = request.vote;
        // Read this before the call, because the response to a later request can arrive first.
        let before = self.network.follower(vote, self.replica);
        let Response::Appended(answer) = self.call(Rpc::Append(request), TIMEOUT).await else {
            return Err(silence().into());
        };
        Ok(match answer {
            Appended::Success { matching, disk } => {
                let index = matching.map(|last| last.index);
                self.note(vote, |follower| follower.confirm(index, disk));
                Ok(matching)
            }
            Appended::Conflict => {
                let log_id = previous.ok_or_else(silence)?;
                if before.has_confirmed(log_id.index) {
                    let node = self.node.as_ref().map(NodeId::as_str);
                    tracing::error!(node, "a replica has lost entries that it had confirmed");
                    self.note(vote, |follower| follower.revert(self.network.runtime.now()));
                }
                Err(AppendError::Conflict { log_id, hint: None })
            }
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    /// Skips requests that only advance the commit index. They would delay the next entry, and that
    /// entry or the next heartbeat carries the index anyway. The first request of a stream is
    /// always sent, because it is the only one that can be a heartbeat or a probe.
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Reply<BoxStream<'s, Reply<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let mut is_first = true;
        let is_needed = move |request: &AppendEntriesRequest<Types>| {
            ready(std::mem::take(&mut is_first) || !request.entries.is_empty())
        };
        stream_append_sequential(self, requests.filter(is_needed), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Reply<VoteResponse<Types>> {
        let answer = self.call(Rpc::Vote(Candidacy::new(&request)), TIMEOUT).await;
        if let Response::Voted(reply) = answer { Ok(reply) } else { Err(silence().into()) }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Reply<VoteResponse<Types>> {
        let answer = self.call(Rpc::PreVote(Candidacy::new(&request)), TIMEOUT).await;
        if let Response::Voted(reply) = answer { Ok(reply) } else { Err(silence().into()) }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Reply<TransferLeaderResponse<Types>> {
        let answer = self.call(Rpc::Transfer(request), TIMEOUT).await;
        if let Response::Transferred(reply) = answer { Ok(reply) } else { Err(silence().into()) }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        match select(pin!(cancel), pin!(self.send(vote, snapshot.snapshot))).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((response, _)) => response.ok_or_else(|| silence().into()),
        }
    }
}
