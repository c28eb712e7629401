//! Routes operations to the leader, and caches this node's view of the store's status.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ordu::NodeId;
use ordu::config::Runtime;
use ordu::internal::store::Peers;
use ordu::internal::{Backoff, Random};
use ordu::store::StoreError;

use crate::host::{PROBE_TIMEOUT, ReplicaHost};
use crate::locks::lock;
use crate::protocol::{
    DiskState, NodeNames, Operation, ReplicaIdentity, ReplicaState, Request, Response, Status,
    list, wrong_response,
};
use crate::runtime::{random, sleep};
use crate::space::Pressure;
use crate::wire::Wire;

/// How long an operation waits for a leader before it fails. The node then reports the error and
/// retries.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// An attempt that takes this long also checks whether another node has become the leader.
const PROBE_PERIOD: Duration = Duration::from_millis(250);

const BACKOFF: Backoff = Backoff { min: Duration::from_millis(5), max: Duration::from_millis(100) };

/// How often a node asks for the status, before and after it is ready.
const JOINING_PERIOD: Duration = Duration::from_millis(50);
const STATUS_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct Client {
    host: Arc<ReplicaHost>,
    wire: Arc<Wire>,
    runtime: Arc<dyn Runtime>,
    view: Mutex<View>,
    /// Whether the store was full, according to the last response to a commit or heartbeat.
    is_full: AtomicBool,
}

#[derive(Default)]
struct View {
    /// The first store that this node has connected to. It never uses another.
    group_id: Option<u64>,
    /// `None` after the last known leader has failed to answer.
    leader: Option<NodeId>,
    /// The nodes that had a replica in the last status.
    replicas: NodeNames,
    /// The nodes that had a replica at the last search that found no leader.
    present: NodeNames,
    /// The nodes that answered at that search, but had an empty directory, or a new replica that
    /// has no vote yet.
    empty: NodeNames,
    /// The last status, or why there is none.
    status: Option<Result<Status, StoreError>>,
    /// Never becomes `false` again.
    is_ready: bool,
}

impl Client {
    pub(crate) fn new(host: Arc<ReplicaHost>, peers: Arc<dyn Peers>) -> Self {
        let runtime = Arc::clone(host.runtime());
        let wire = Arc::new(Wire::new(peers, Arc::clone(&runtime)));
        Self { host, wire, runtime, view: Mutex::default(), is_full: false.into() }
    }

    pub(crate) fn wire(&self) -> &Arc<Wire> {
        &self.wire
    }

    pub(crate) fn runtime(&self) -> &dyn Runtime {
        &*self.runtime
    }

    pub(crate) async fn call(&self, operation: Operation) -> Result<Response, StoreError> {
        let deadline = self.runtime.now() + LEADER_TIMEOUT;
        let mut failures = 0;
        loop {
            let known = lock(&self.view).leader.clone();
            let leader = if known.is_some() { known } else { self.find_leader().await };
            if let Some(leader) = leader {
                let answer = self.attempt(&leader, operation.clone()).await;
                if let Response::Refused(reason) = answer {
                    return Err(StoreError::new(reason));
                } else if !matches!(answer, Response::Unavailable) {
                    return Ok(self.note_capacity(answer));
                }
                lock(&self.view).leader.take_if(|known| *known == leader);
            }
            if deadline <= self.runtime.now() {
                return Err(StoreError::new(self.explain_silence()));
            }
            failures += 1;
            let mut jitter = Random::new(random(&*self.runtime));
            sleep(&*self.runtime, BACKOFF.delay(failures, &mut jitter)).await;
        }
    }

    fn note_capacity(&self, answer: Response) -> Response {
        if let Response::AcceptedWhileFull(results) = answer {
            self.is_full.store(true, Ordering::Relaxed);
            return Response::Accepted(results);
        }
        if let Response::Accepted(_) = answer {
            self.is_full.store(false, Ordering::Relaxed);
        }
        answer
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Sends `operation` to `leader` once. A frozen or partitioned leader never responds, so the
    /// attempt is abandoned when another node becomes the leader, or when no leader has been found
    /// for `LEADER_TIMEOUT`.
    async fn attempt(&self, leader: &NodeId, operation: Operation) -> Response {
        let group_id = lock(&self.view).group_id.unwrap_or_default();
        let request = Request::Lead(group_id, operation);
        let replaced = async {
            let mut confirmed = self.runtime.now();
            while self.runtime.now() < confirmed + LEADER_TIMEOUT {
                sleep(&*self.runtime, PROBE_PERIOD).await;
                match self.find_leader().await {
                    Some(found) if found == *leader => confirmed = self.runtime.now(),
                    Some(_) => return,
                    None => (),
                }
            }
        };
        tokio::select! {
            biased;
            answer = self.host.ask(&self.wire, leader, request, ATTEMPT_TIMEOUT) => answer,
            () = replaced => Response::Unavailable,
        }
    }

    /// Asks all members, because the replicas can have changed.
    async fn find_leader(&self) -> Option<NodeId> {
        let nodes =
            &NodeNames::from_iter(self.wire.members().unwrap_or_default()) | &self.replicas();
        let probe = async |node| {
            (self.host.ask(&self.wire, &node, Request::Probe, PROBE_TIMEOUT).await, node)
        };
        let mut answers = FuturesUnordered::from_iter(nodes.into_iter().map(probe));
        let mut present = NodeNames::new();
        let mut empty = NodeNames::new();
        while let Some((answer, node)) = answers.next().await {
            let Response::Presence(found) = answer else { continue };
            if matches!(found.disk, DiskState::Empty | DiskState::Replica(_)) && !found.votes {
                empty.insert(node.clone());
            }
            let own = self.host.group_id();
            let mut view = lock(&self.view);
            let group_id = own.or(view.group_id);
            let DiskState::Replica(identity) = found.disk else { continue };
            if group_id.is_some_and(|group_id| group_id != identity.group_id) {
                continue;
            }
            if found.leads && view.group_id.is_none() && self.host.may_use(identity.group_id) {
                view.group_id = Some(identity.group_id);
            }
            if found.leads && view.group_id == Some(identity.group_id) {
                return Some(view.leader.insert(node).clone());
            }
            present.insert(node);
        }
        let mut view = lock(&self.view);
        view.present = present;
        view.empty = empty;
        None
    }

    fn replicas(&self) -> NodeNames {
        let voters = self.host.replica().map(|replica| {
            let nodes = replica.with_metrics(|metrics| Arc::clone(&metrics.membership_config));
            let voters = nodes.voter_ids().filter_map(|id| nodes.get_node(&id));
            voters.flat_map(|node| NodeId::new(&*node.addr)).collect()
        });
        let known = [lock(&self.view).replicas.clone(), voters.unwrap_or_default()];
        known
            .into_iter()
            .find(|names| !names.is_empty())
            .unwrap_or_else(|| self.host.named().clone())
    }

    fn explain_silence(&self) -> String {
        let replicas = self.replicas();
        let view = lock(&self.view);
        let missing = &replicas - &view.present;
        let empty = &replicas & &view.empty;
        let unreachable = &missing - &empty;
        let survivors = &view.present - &view.empty;
        // Check the log, because a restarted replica may not have applied any of its data yet.
        let is_blank = self.host.replica().is_some_and(|replica| {
            let ReplicaIdentity { group_id, replica: id } = replica.identity();
            let has_no_log = replica.with_metrics(|metrics| {
                metrics.last_log_index.is_none() && metrics.purged.is_none()
            });
            id != group_id && has_no_log
        });
        if let Some(obstacle) = self.host.obstacle() {
            obstacle
        } else if let Some(Ok(status @ Status { is_formed: false, .. })) = &view.status {
            degradation(status).unwrap_or_else(|| "it is still forming".into())
        } else if replicas.is_empty() && view.present.is_empty() {
            "no member has a replica; start the nodes that have one, and check the seeds".into()
        } else if missing.is_empty() && view.present.iter().eq([self.host.node()]) && is_blank {
            "other nodes have its data; start them, or empty this directory to begin a new store"
                .into()
        } else if replicas.len() <= 2 * empty.len() && !survivors.is_empty() {
            format!(
                "{} have lost their replicas, so it has no majority and will not resume by \
                 itself; bring their directories back, or stop all nodes and run `ordu-store \
                 recover --force` on the directory of {}",
                list(&empty),
                list(&survivors)
            )
        } else if unreachable.is_empty() {
            let present = list(&view.present);
            let advice = "see their health, and keep their round trips below 250 ms";
            format!("it has no leader, although {present} have replicas; {advice}")
        } else if 2 * (unreachable.len() + empty.len()) < replicas.len() {
            let advice = "check those links, and the health of the replicas";
            format!("this node finds no leader, and cannot reach {}; {advice}", list(&unreachable))
        } else {
            // An empty replica has either lost its data, or is new.
            let lost = (!empty.is_empty()).then(|| format!(", and {} has no data", list(&empty)));
            format!(
                "it needs a majority of {}, but cannot reach {}{}",
                list(&replicas),
                list(&unreachable),
                lost.unwrap_or_default()
            )
        }
    }

    pub(crate) async fn status(&self) -> Result<Status, StoreError> {
        let Response::Status(status) = self.call(Operation::Status).await? else {
            return Err(wrong_response());
        };
        Ok(status)
    }

    /// Polls the store's status. The node becomes ready once its replica is a voter, and has
    /// applied everything that the first status reported as committed.
    pub(crate) async fn watch(&self) {
        let mut goal = None;
        loop {
            let status = self.status().await;
            let replica = self.host.replica();
            let period = {
                let mut view = lock(&self.view);
                if let Ok(status @ Status { is_formed: true, .. }) = &status {
                    let goal = *goal.get_or_insert(status.committed);
                    let own =
                        status.replicas.iter().find(|replica| replica.node == *self.host.node());
                    view.is_ready |= own.is_none_or(|own| {
                        let Some(replica) = &replica else { return false };
                        let applied = replica.machine().with_head(|head| head.applied);
                        matches!(own.state, ReplicaState::Voting | ReplicaState::Retiring)
                            && own.id == Some(replica.identity().replica)
                            && applied.is_some_and(|applied| goal <= applied.index)
                    });
                    view.replicas =
                        status.replicas.iter().map(|replica| replica.node.clone()).collect();
                }
                view.status = Some(status);
                if view.is_ready { STATUS_PERIOD } else { JOINING_PERIOD }
            };
            self.wire.expire();
            sleep(&*self.runtime, period).await;
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        lock(&self.view).is_ready
    }

    /// Names the replicas that are short of disk space.
    pub(crate) fn space_warning(&self) -> Option<String> {
        let view = lock(&self.view);
        let replicas = view.status.as_ref()?.as_ref().ok()?.replicas.iter();
        let short = replicas.filter(|replica| {
            replica.state != ReplicaState::Missing && Pressure::Filling <= replica.usage.pressure()
        });
        let sizes = Vec::from_iter(
            short.map(|replica| format!("{} holds {}", replica.node, replica.usage)),
        );
        let state = if self.is_full() {
            "it is out of disk space, and refuses to grow"
        } else {
            "it is running out of disk space"
        };
        let advice = "delete entities, or give these nodes more space";
        (!sizes.is_empty()).then(|| format!("{state}: {}; {advice}", sizes.join(", ")))
    }

    pub(crate) fn problem(&self) -> Option<String> {
        match lock(&self.view).status.as_ref()? {
            Ok(status) => degradation(status).or_else(|| {
                let own = self.host.node();
                let replicas = NodeNames::from_iter(
                    status.replicas.iter().map(|replica| replica.node.clone()),
                );
                let unnamed = &replicas - self.host.named();
                let named = self.host.named();
                if replicas.len() < named.len() {
                    Some(format!(
                        "the settings name {} replicas, but it has only {}; run `ordu-store add` \
                         for {}, or correct the settings",
                        named.len(),
                        replicas.len(),
                        list(&(named - &replicas))
                    ))
                } else if !named.contains(own) {
                    None
                } else if !replicas.contains(own) {
                    let advice = format!("run `ordu-store add {own}`, or correct the settings");
                    Some(format!("{own} is named as a replica, but has none; {advice}"))
                } else {
                    let advice = "add them, or nodes with empty disks could form a second store";
                    let lack = format!("the settings lack the replicas {}", list(&unnamed));
                    (!unnamed.is_empty()).then(|| format!("{lack}; {advice}"))
                }
            }),
            Err(error) => Some(error.to_string()),
        }
    }
}

fn degradation(status: &Status) -> Option<String> {
    let with = |state| {
        let replicas = status.replicas.iter().filter(|replica| replica.state == state);
        list(replicas.map(|replica| &replica.node))
    };
    let missing = with(ReplicaState::Missing);
    let behind = with(ReplicaState::CatchingUp);
    let reverted = status.replicas.iter().filter(|replica| replica.has_reverted);
    let reverted = list(reverted.map(|replica| &replica.node));
    if !missing.is_empty() {
        Some(format!(
            "the replicas of {missing} are unreachable; start these nodes, or check their health"
        ))
    } else if !reverted.is_empty() {
        Some(format!(
            "the replicas of {reverted} have lost confirmed writes, which the leader sends \
             again; check their disks, and never restore an old copy of a replica's directory"
        ))
    } else {
        (!behind.is_empty()).then(|| format!("the replicas of {behind} are catching up"))
    }
}
