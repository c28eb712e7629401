//! Keeps a child for each shard of each kind of entity, while a member has that kind.

use std::time::Duration;

use futures_util::future::join_all;
use ordu_core::internal::Map;
use ordu_core::placement::{Fitness, Placement};
use ordu_core::{ChildView, MemberId, MemberStatus, MemberView, Scope, Time};

use crate::encoding::decode_own;
use crate::entity::store::Shard;
use crate::node::Node;
use crate::node::shard_kind::{SHARDS, ShardKind};
use crate::process::supervisor::Supervisor;

/// How often a node creates the shards that are missing.
const ENSURE_PERIOD: Duration = Duration::from_secs(2);

/// The timeout for new shards to start, which they cannot while too few members are up.
const FIRST_ROUND_WAIT: Duration = Duration::from_secs(2);

/// Effectively unlimited, because a shard enforces its own deadlines when it stops.
const GRACE: Duration = Duration::from_secs(24 * 3_600);

/// Waits until this node has created its missing shards for the first time, so that the first call
/// does not wait behind thousands of starts. Ends by `deadline`, and after [`FIRST_ROUND_WAIT`].
pub(crate) async fn wait_for_first_round(node: &Node, deadline: Time) {
    if runs_shards(node) {
        let deadline = deadline.min(node.runtime().now() + FIRST_ROUND_WAIT);
        let created = node.until_stopped(node.entity_store().shards_created());
        node.scheduler().until(deadline, created).await;
    }
}

/// Returns whether this node has a kind of entity, and a role that runs children.
pub(crate) fn runs_shards(node: &Node) -> bool {
    let members = &node.view().read().members;
    members
        .get(node.id())
        .is_some_and(|own| own.kinds.iter().any(|kind| ShardKind::decode(kind).is_some()))
}

/// Returns whether a member has the kind of entity `kind`. One that is down counts too.
pub(crate) fn has_kind(node: &Node, kind: &str) -> bool {
    let shards = ShardKind::of(kind).to_string();
    node.view().read().members.values().any(|member| member.kinds.contains(&shards))
}

/// Returns the shards of the kinds that members have. It needs no store on this node.
pub(crate) fn all_shards(node: &Node) -> Vec<Shard> {
    let mut counts = Map::<String, u32>::new();
    for child in Supervisor::new(node, Scope::named(SHARDS)).children() {
        *counts.get_or_default(child.kind) += 1;
    }
    let mut shards = Vec::new();
    for (kind, count) in counts {
        if let Some(kind) = ShardKind::decode(&kind).map(ShardKind::entity_kind)
            && has_kind(node, kind)
        {
            shards.extend((0..count).map(|number| Shard::new(kind, number, count)));
        }
    }
    shards
}

/// Returns whether fit members can take all shards of this node.
pub(crate) fn has_fit_heir(node: &Node) -> bool {
    let members = &node.view().read().members;
    let is_taken = |kind: &String| {
        let mut others = members.values().filter(|member| member.node != *node.id());
        others.any(|member| {
            member.status == MemberStatus::Alive && member.fitness_for(kind) == Some(Fitness::Fit)
        })
    };
    let own = members.get(node.id()).into_iter().flat_map(|own| &own.kinds);
    own.filter(|kind| ShardKind::decode(kind).is_some()).all(is_taken)
}

/// Waits until no other member is stopping and still needs the store, at most until `deadline`.
pub(crate) async fn wait_for_stopping_members(node: &Node, deadline: Time) {
    const CHECK_PERIOD: Duration = Duration::from_millis(20);
    let needs_store = |member: &MemberView| {
        let kinds = member.kinds.iter().filter(|kind| ShardKind::decode(kind).is_some());
        let is_leaving = member.status == MemberStatus::Leaving;
        let mut fitness = kinds.filter_map(|kind| member.fitness_for(kind));
        member.status != MemberStatus::Down
            && fitness.any(|own| own == Fitness::Stopping || is_leaving && !own.is_unfit())
    };
    let must_wait = || {
        let members = &node.view().read().members;
        members.values().filter(|member| member.node != *node.id()).any(needs_store)
    };
    let runtime = node.runtime();
    while must_wait() && runtime.now() < deadline {
        runtime.sleep_until(runtime.now() + CHECK_PERIOD).await;
    }
}

/// Returns the members that are not down, as the machines of entities identify them.
pub(crate) fn members_up(node: &Node) -> Vec<u64> {
    keys_of_members(node, |member| member.status != MemberStatus::Down)
}

/// Like [`members_up`], but without the peers that hang. What ran on those counts as crashed.
pub(crate) fn members_at_work(node: &Node) -> Vec<u64> {
    keys_of_members(node, |member| {
        let hangs = member.fitness.iter().any(|(_, fitness)| *fitness == Fitness::Hung);
        member.status != MemberStatus::Down && (!hangs || member.node == *node.id())
    })
}

fn keys_of_members(node: &Node, is_wanted: impl Fn(&&MemberView) -> bool) -> Vec<u64> {
    let key = |member: &MemberView| MemberId::new(member.node.clone(), member.incarnation).key().0;
    node.view().read().members.values().filter(is_wanted).map(key).collect()
}

/// Returns whether the cluster uses the store of this node, and records that. One shard tells.
pub(crate) async fn check_store(node: &Node) -> bool {
    let store = node.entity_store();
    let is_right = store_of_a_shard(node).await.is_none_or(|id| store.meet(id).is_ok());
    store.service_status().set_wrong_store(!is_right);
    is_right
}

async fn store_of_a_shard(node: &Node) -> Option<u64> {
    let scope = Scope::named(SHARDS);
    let is_shard = |child: &ChildView| ShardKind::decode(&child.kind).is_some();
    let children = node.view().read().scope(scope).children.copy();
    let shard = children.into_iter().map(|(id, child)| child.into_view(id)).find(is_shard)?;
    let spec = node.requests().inspect(move |machine| machine.spec(scope, shard.id)).await??;
    decode_own::<(u32, u64)>(&spec.args).ok().map(|(_, store_id)| store_id)
}

/// Keeps `count` shards of each of `kinds` running, because a shard without callers must still fire
/// its timers. The arguments of a shard are its number and `store_id`. Never completes.
pub(crate) async fn ensure_shards(node: &Node, kinds: &[&str], count: u32, store_id: u64) {
    let supervisor = Supervisor::new(node, Scope::named(SHARDS));
    let runtime = node.runtime();
    loop {
        while node.lifecycle().ready_by(runtime.now() + ENSURE_PERIOD).await.is_none() {
            runtime.sleep_until(runtime.now() + Duration::from_millis(1)).await;
        }
        if !kinds.is_empty() && !check_store(node).await {
            runtime.sleep_until(runtime.now() + ENSURE_PERIOD).await;
            continue;
        }
        let mut starts = Vec::new();
        for kind in kinds {
            for number in 0..count {
                let name = Shard::new(kind, number, count).to_string();
                if supervisor.lookup(name.as_str()).is_none() {
                    let kind = ShardKind::of(kind).to_string();
                    let start = supervisor.start_kind(Some(&name), &kind, &(number, store_id));
                    let start = start
                        .placement(Placement::Even { number, count: Some(count) })
                        .grace(GRACE);
                    starts.push(start.into_future());
                }
            }
        }
        if let Some(error) = join_all(starts).await.into_iter().find_map(Result::err) {
            tracing::warn!(error = error.to_string(), "a shard has not started");
        }
        node.entity_store().set_shards_created();
        runtime.sleep_until(runtime.now() + ENSURE_PERIOD).await;
    }
}
