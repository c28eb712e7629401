//! The entity side of the [seam](crate::node::layer): all that a running node asks of its entities.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::placement::Fitness;
use ordu_core::transport::Runtime;
use ordu_core::{CallFailure, LeaveError, MemberStatus, Time, WallTime, wire};
use ordu_shards::UnavailableReason;

use crate::driver::retirement::start_retirement;
use crate::entity::cluster::clock_rounds::start_clock;
use crate::entity::cluster::lost_writes::start_witness;
use crate::entity::cluster::placement::{wait_for_first_round, wait_for_stopping_members};
use crate::entity::node_state::EntityStore;
use crate::entity::ownership::heartbeats;
use crate::entity::protocol::ShardCaller;
use crate::node::Node;
use crate::node::layer::{Layer, ShardCall, StoreRequest, Thread};
use crate::node::shard_kind::ShardKind;
use crate::telemetry::entity_reports::{EntityStats, KindStats};
use crate::telemetry::problem::Problem;
use crate::telemetry::queues::Queues;

#[async_trait]
impl Layer for EntityStore {
    fn start(&self, node: &Node) {
        self.tasks().call_once(|| {
            start_retirement(node);
            start_witness(node);
            start_clock(node);
        });
    }

    fn readiness_delay(&self, node: &Node) -> Option<String> {
        (self.service_status().departure().map(|_| "this node is stopping".to_owned()))
            .or_else(|| self.delay(node.runtime().now()))
            .or_else(|| self.decoding_doubt())
            .or_else(|| Some(lack_of_owners(node)?.to_string()))
    }

    async fn warm_up(&self, node: &Node, deadline: Time) {
        wait_for_first_round(node, deadline).await;
    }

    fn announce_fitness(&self, node: &Node) {
        heartbeats::announce_fitness(node);
    }

    fn prepare_leave(&self, node: &Node, began: Time, timeout: Duration) -> Option<Time> {
        self.stop_jobs(began + timeout / 2);
        if !self.is_busy() {
            return None;
        }
        // Whether another member will stay cannot be decided now, because its own signal may be on
        // its way. An unfit node gives up its shards only for as long as there is a fit one. So if
        // all nodes stop at once, their shards stay, and keep serving the jobs.
        self.begin_leave(timeout);
        self.service_status().set_departure(Fitness::Stopping);
        heartbeats::announce_fitness(node);
        Some(began + timeout / 8 * 5)
    }

    fn begin_leave(&self, timeout: Duration) {
        let grace = self.gauges().begin_leave(Some(timeout));
        if let Some(shards) = self.local_shards() {
            shards.shorten_releases(grace);
        }
    }

    fn end_work(&self, deadline: Time) {
        self.stop_jobs(deadline);
    }

    fn is_busy(&self) -> bool {
        // Without the store, a job can record neither a step nor its end.
        self.local_shards().is_some_and(|shards| shards.has_jobs()) && !self.has_lost_store()
    }

    fn has_lost_store(&self) -> bool {
        self.service_status().unavailable_reason() == Some(UnavailableReason::OutOfReach)
    }

    async fn hand_over(&self, node: &Node, deadline: Time) {
        if let Some(store) = self.embedded() {
            // If all nodes stop at once, the slowest one still needs a majority of the replicas.
            self.service_status().set_departure(Fitness::Unfit);
            heartbeats::announce_fitness(node);
            wait_for_stopping_members(node, deadline).await;
            node.scheduler().until(deadline, store.transfer_leadership()).await;
        } else {
            heartbeats::end(node, deadline).await;
        }
    }

    fn stop(&self) -> Option<LeaveError> {
        self.local_shards()?.stop();
        self.gauges().leave_loss()
    }

    fn problems(&self, node: &Node, now: Time) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.store_problems(now, node.cluster_time()));
        let clocks = self.clock().wrong_clocks(&**node.runtime()).into_iter();
        problems.extend(clocks.map(|(node, ahead_ms)| Problem::ClockSkew {
            node,
            ahead_ms,
            is_outvoted: true,
        }));
        problems.extend(lack_of_owners(node));
        problems
    }

    fn queues(&self, now: Time) -> Queues {
        self.local_shards().map(|shards| shards.queues(now)).unwrap_or_default()
    }

    fn stats(&self) -> EntityStats {
        self.gauges().stats(&self.report())
    }

    fn kind_stats(&self) -> BTreeMap<String, KindStats> {
        self.local_shards().into_iter().flat_map(|shards| shards.kind_stats()).collect()
    }

    fn wall_time(&self, runtime: &dyn Runtime) -> WallTime {
        self.clock().now(runtime).wall()
    }

    fn answer_clock(&self, runtime: &dyn Runtime) -> Vec<u8> {
        wire::encode(&self.clock().answer(runtime))
    }

    fn answer_shard(
        &self,
        node: &Node,
        process: u64,
        now: Time,
        call: ShardCall,
    ) -> Result<(), CallFailure> {
        let ShardCall { link, call, payload, waiting, thread } = call;
        let shard = self.shard_table().local(process).ok_or(CallFailure::NoProcess)?;
        let request = wire::decode(&payload)
            .map_err(|error| CallFailure::Malformed { reason: error.to_string() })?;
        let receive = move || shard.receive(now, request, waiting, ShardCaller::remote(link, call));
        match thread {
            Thread::OfProcesses => receive(),
            // The arguments of a call with an idempotency key pass through the user's decoder.
            Thread::OfNode => node.runtime().spawn(Box::pin(async { receive() })),
        }
        Ok(())
    }

    fn answer_store(&self, node: &Node, request: StoreRequest) {
        let Some(store) = self.embedded().cloned() else { return request.refuse() };
        let StoreRequest { link, call, payload, timeout } = request;
        let deadline = node.runtime().now() + timeout;
        let node = node.clone();
        Arc::clone(node.runtime()).spawn(Box::pin(async move {
            let answer =
                node.scheduler().limit(deadline, store.handle_request(&link.node, &payload));
            link.reply(call, answer.await.as_deref().ok_or(CallFailure::Ended));
        }));
    }
}

/// Returns the problem of a node that only calls entities, if no member can serve them.
fn lack_of_owners(node: &Node) -> Option<Problem> {
    if !node.entity_store().only_calls() {
        return None;
    }
    let mut has_owners = false;
    for member in node.view().read().members.values() {
        for kind in member.kinds.iter().filter(|kind| ShardKind::decode(kind).is_some()) {
            let is_unfit =
                member.fitness_for(kind).is_some_and(|it| it.is_unfit() || it.is_blocked());
            // Members that do not hear this node fall silent only after their own timeout.
            let is_silent = matches!(member.status, MemberStatus::Suspect | MemberStatus::Down);
            if !is_silent && !is_unfit {
                return None;
            }
            has_owners = true;
        }
    }
    let reason = "each member with entities is silent or unhealthy; see their health";
    has_owners.then(|| Problem::StoreUnavailable { reason: reason.into() })
}
