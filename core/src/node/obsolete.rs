//! Finds the records of merges and the decisions in this node's journal that no longer apply.

use alloc::vec::Vec;

use crate::conflicts::MergedLoser;
use crate::node::cluster::Cluster;
use crate::node::view::claim;
use crate::registry::Registry;
use crate::supervisor::Child;
use crate::types::{Blob, HybridClock, MemberId, MemberKey};
use crate::wire::entry::{Entry as _, EvictionEntry, GivenUpEntry, Key, MemberPhase, SharedKey};

/// Returns whether the record that a local winner has merged the state of the process `number` of
/// `loser` must stay. It is needed while the loser still claims the contested child or name.
///
/// Once the winner has exited, the record stays only until the loser's node has received it.
/// Otherwise the record could stay forever: a loser that has not learned of the merge restarts,
/// and may keep its claim.
pub(super) fn is_merge_needed(
    cluster: &Cluster<'_>,
    registry: &Registry,
    (loser, number): (MemberKey, u64),
    merged_loser: &MergedLoser,
) -> bool {
    let Some(me) = cluster.me else { return true };
    let replication = cluster.replication;
    let is_loser = |member: &&MemberId| member.key() == loser && !cluster.view.has_stopped(member);
    let Some(incarnation) = replication.writers().find(is_loser) else { return false };
    let has_exited = !registry.is_running(merged_loser.winner)
        && !cluster.supervisor.runs().instances().is_present(merged_loser.winner);
    let key = Key::Merged(loser, number).encode();
    let version = replication.journal(me).and_then(|own| own.version(&key));
    if has_exited && version.is_some_and(|at| at <= replication.acked(me, incarnation)) {
        return false;
    }
    let value = replication.value(incarnation, &merged_loser.claim);
    let Some(key) = Key::decode(&merged_loser.claim) else { return false };
    let Some(value) = value else { return false };
    claim(incarnation, &key, value)
        .is_some_and(|(_, claimant)| claimant.rank.process.number == number)
}

/// Returns the obsolete decisions in this node's journal.
///
/// An eviction is obsolete once it is `forget_after` old, and this node has forgotten the evicted
/// incarnation. Its age comes from the wall clock, because all members may have restarted since.
/// The record that a node has given a child up ([`SharedKey::GivenUp`]) is obsolete once the child
/// has ended. Without a restart budget, it also is if the child does not run after the longest
/// backoff, so that the child tries this node again.
pub(super) fn obsolete_decisions(
    cluster: &Cluster<'_>,
    me: &MemberId,
    clock: &HybridClock,
) -> Vec<SharedKey> {
    let is_obsolete = |(key, value): &(&SharedKey, &Blob)| match key {
        SharedKey::Evicted(node) => {
            let entry = EvictionEntry::decode(value);
            let written = cluster.shared_entries.last_written(key);
            cluster.presence == MemberPhase::Active
                && written.is_some_and(|stamp| cluster.config.forget_after <= clock.age(stamp))
                && entry.is_some_and(|entry| !cluster.membership.remembers(node, entry.incarnation))
        }
        SharedKey::GivenUp(scope, child, _) => {
            let child = cluster.children.child(&(*scope, *child));
            let entry = GivenUpEntry::decode(value);
            let written = cluster.shared_entries.last_written(key);
            let may_retry = |child: &Child| {
                child.settings().is_some_and(|spec| spec.budget.is_none())
                    && !child.active_claims().any(|claim| claim.entry.running)
                    && written.is_some_and(|stamp| cluster.config.max_backoff <= clock.age(stamp))
            };
            child.zip(entry).is_some_and(|(child, entry)| {
                !child.generations.is_active(entry.generation) || may_retry(child)
            })
        }
        SharedKey::Meta(..)
        | SharedKey::Members
        | SharedKey::MovesPaused(_)
        | SharedKey::Cordon(_)
        | SharedKey::Rollout(_)
        | SharedKey::Given(..) => false,
    };
    let obsolete = cluster.shared_entries.values().filter(is_obsolete).map(|(key, _)| key);
    obsolete.filter(|key| cluster.shared_entries.is_held_by(me, key)).cloned().collect()
}
