//! Asks all members for their health and their numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::services::REPORT_NUMBER;
use ordu_core::messages::Payload;
use ordu_core::{CallFailure, ChildId, MemberStatus, NodeId};
use serde::{Deserialize, Serialize};

use crate::api::health::{Finding, Health};
use crate::encoding::decode_own;
use crate::encoding::message::encode_reply;
use crate::node::Node;
use crate::telemetry::entity_reports::KindStats;
use crate::telemetry::problem::Problem;

/// A state machine that takes longer counts as unresponsive.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// A report reads all processes, so peers get no more than five a second.
const PAUSE: Duration = Duration::from_millis(200);

const FAILING_MAX: usize = 10_000;

/// What a member says about itself, from [`Admin::survey`](super::Admin::survey).
/// A member that runs only `ordu-core` has no findings, and counts as ready while it is alive.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// See [`Health::is_ready`].
    pub is_ready: bool,
    /// See [`Health::findings`].
    pub findings: Vec<Finding>,
    /// Each kind of entity that it has.
    pub kinds: BTreeMap<String, KindStats>,
    /// Up to 10,000 children that keep failing on it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing: Vec<ChildId>,
}

pub(super) async fn run(node: &Node, timeout: Duration) -> BTreeMap<NodeId, Option<MemberReport>> {
    let mut peers = node.members();
    peers.retain(|peer| {
        node.is_ready() && peer.status != MemberStatus::Down && peer.node != *node.id()
    });
    let others = join_all(peers.iter().map(|peer| ask(node, &peer.node, timeout)));
    let (own, others) = tokio::join!(report(node, timeout), others);
    let others = peers.into_iter().map(|peer| peer.node).zip(others);
    others.chain([(node.id().clone(), Some(own))]).collect()
}

async fn ask(node: &Node, peer: &NodeId, timeout: Duration) -> Option<MemberReport> {
    match call_service(node, peer, REPORT_NUMBER, &[], timeout).await? {
        Ok(report) => decode_own(&report).ok(),
        // An embedded node has no health checks, but its refusal shows that its loop runs.
        Err(CallFailure::NoProcess) => {
            let status = node.view().read().members.get(peer)?.status;
            Some(MemberReport {
                is_ready: status == MemberStatus::Alive,
                ..MemberReport::default()
            })
        }
        Err(_) => None,
    }
}

/// Calls the service `number` of `peer`. Returns `None` if no answer arrives within `timeout`.
pub(crate) async fn call_service(
    node: &Node,
    peer: &NodeId,
    number: u64,
    request: &[u8],
    timeout: Duration,
) -> Option<Result<Payload, CallFailure>> {
    let link = node.links().get(peer)?;
    let deadline = node.runtime().now() + timeout;
    let send = || link.call_node(number, request, timeout);
    let mut call = node.links().with_capacity(deadline, timeout, send).await.ok()?;
    node.scheduler().limit(deadline, &mut call.result).await?.ok()
}

async fn report(node: &Node, timeout: Duration) -> MemberReport {
    let deadline = node.runtime().now() + timeout;
    let health = Health::check(node, deadline).await;
    let mut failing = None;
    if health.problems.iter().any(|problem| matches!(problem, Problem::Failing { .. })) {
        failing = node.scheduler().until(deadline, failing_children(node)).await.flatten();
    }
    MemberReport {
        is_ready: health.is_ready,
        findings: health.findings(),
        kinds: node.layer().kind_stats(),
        failing: failing.unwrap_or_default(),
    }
}

async fn failing_children(node: &Node) -> Option<Vec<ChildId>> {
    let supervisors = node.view().supervisors();
    let read = move |machine: &ordu_core::Node| {
        let kinds = supervisors.into_iter().flat_map(|scope| machine.failing(scope));
        kinds.flat_map(|kind| kind.children).take(FAILING_MAX).collect()
    };
    node.requests().inspect(read).await
}

pub(crate) fn answer_surveys(node: &Node) {
    let own = node.clone();
    node.runtime().spawn(Box::pin(async move { own.until_stopped(answer(&own)).await }));
}

async fn answer(node: &Node) {
    loop {
        let questions = node.surveys().take().await;
        let report = encode_reply(&report(node, HEALTH_TIMEOUT).await);
        for (link, call) in questions {
            link.reply(call, report.as_deref().map_err(Clone::clone));
        }
        node.runtime().sleep_until(node.runtime().now() + PAUSE).await;
    }
}
