//! Asks all members for their health and their numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::services::REPORT_NUMBER;
use ordu_core::{CallFailure, MemberStatus, NodeId};
use serde::{Deserialize, Serialize};

use crate::api::health::{Finding, Health};
use crate::encoding::decode_own;
use crate::encoding::message::encode_reply;
use crate::node::Node;
use crate::telemetry::entity_reports::KindStats;

/// A state machine that takes longer counts as unresponsive.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// A report reads all processes, so peers get no more than five a second.
const PAUSE: Duration = Duration::from_millis(200);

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
    let link = node.links().get(peer)?;
    let deadline = node.runtime().now() + timeout;
    let send = || link.call_node(REPORT_NUMBER, &[], timeout);
    let mut call = node.links().with_capacity(deadline, timeout, send).await.ok()?;
    match node.scheduler().limit(deadline, &mut call.result).await?.ok()? {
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

async fn report(node: &Node, timeout: Duration) -> MemberReport {
    let health = Health::check(node, node.runtime().now() + timeout).await;
    MemberReport {
        is_ready: health.is_ready,
        findings: health.findings(),
        kinds: node.layer().kind_stats(),
    }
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
