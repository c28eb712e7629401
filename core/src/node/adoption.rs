//! Some journal entries, such as a child's specification, must outlive the member that wrote them.
//! When that member stops, live members *adopt* these *shared entries* by copying them.
//!
//! For each entry, consistent hashing ranks the live members. The top-ranked member copies the
//! entry unchanged to its own journal. If no copy appears in time, the next member in the ranking
//! copies the entry. Once the copied entries have replicated to every member, the members delete
//! the journal of the stopped writer.
//!
//! Timers only decide who copies an entry. Acknowledgements decide when the stopped writer's
//! journal can be deleted: each of its entries must be obsolete or adopted by a member that is up,
//! and all members, even those that are down, must have acknowledged the adopted copies.
//!
//! A claim or a handover is adopted only if it is the record of a child's last run, and that child
//! does not start again soon.
//!
//! A node also adopts entries in newer formats that it cannot decode. The node cannot tell when
//! such an entry is obsolete, and so never deletes its copy.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::crdt::{Dot, Version};
use crate::effect::Effect;
use crate::node::cluster::{Cluster, entry_bytes};
use crate::ring::Ring;
use crate::supervisor::{Child, Creation, End};
use crate::types::{Blob, ChildKey, Map, MemberId, NodeId, PeerTimeout, Role, Set, Time};
use crate::wire::entry::{EndedEntry, Entry as _, GivenEntry, Key, SharedKey, WriteEntry};

/// The time limit for a member to copy a stopped member's entry into its own journal. If no copy
/// appears within this time, another member tries.
const ADOPTION_DELAY: PeerTimeout = PeerTimeout::Answer(Duration::from_secs(2));

/// The maximum number of members that step in if the top-ranked one fails to copy an entry.
const STAND_INS_MAX: usize = 8;

/// How many turns pass before a member adopts the record of a child's last run. Most children start
/// again by then, and need no copy.
const LAST_RUN_TURNS: usize = 1;

/// The maximum total size of undecodable entries that a node copies into its journal from stopped
/// members. Users cannot delete such entries. Without this limit, a faulty member could permanently
/// fill this node's journal.
const UNKNOWN_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Adoption {
    writers: Map<MemberId, InactiveWriter>,
    /// The undecodable entries that this node has copied from the journals of stopped or silent
    /// members: their keys and total size.
    unknown_keys: Set<Blob>,
    unknown_bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct InactiveWriter {
    /// How many members after the top-ranked one may copy an entry by now.
    stand_ins: usize,
    /// When the writer became inactive, or when `stand_ins` was last incremented.
    since: Time,
    /// Whether the member's journal has ever had an entry that must outlive the member, such as a
    /// child specification.
    had_entries: bool,
    /// Whether this node has reported that its own journal has no room for copies of the writer's
    /// entries.
    is_reported: bool,
    /// The keys of the entries that live members must still copy from the journal of this stopped
    /// or silent member.
    orphans: Set<Blob>,
    /// The children whose last run may be recorded only in the journal of this stopped member.
    last_runs: Set<ChildKey>,
    /// The version of each live member's journal, recorded after `orphans` became empty. Each entry
    /// copied from the inactive member is in one of these journal versions. The list is empty while
    /// `orphans` has entries.
    adopted_at: Vec<(MemberId, Version)>,
}

impl Adoption {
    /// Returns the number of entries that wait for a copy. A client counts none, because it cannot
    /// make a copy, and the members may long have settled an entry that looks open to it.
    pub(super) fn pending(&self, role: Role) -> usize {
        self.writers.values().filter(|_| role.counts()).map(|writer| writer.orphans.len()).sum()
    }

    /// Iterates over the journal versions that must reach all members before this node deletes the
    /// journals of stopped members.
    pub(super) fn awaited(&self) -> impl Iterator<Item = (&MemberId, Version)> {
        let heads = self.writers.values().flat_map(|writer| &writer.adopted_at);
        heads.map(|(journal, head)| (journal, *head))
    }

    /// Records that `member_id` has stopped or gone silent. `keys` lists the entries of its journal
    /// that a live member must copy into its own.
    pub(super) fn handle_inactive(&mut self, now: Time, member_id: &MemberId, keys: Vec<Blob>) {
        let new = || InactiveWriter { since: now, ..InactiveWriter::default() };
        let writer = self.writers.get_or_insert_with(member_id.clone(), new);
        writer.had_entries |= !keys.is_empty();
        writer.orphans.extend(keys);
        writer.adopted_at.clear();
    }

    /// Records that the journal of the stopped `member_id` has a claim or a handover of `child`.
    pub(super) fn handle_last_runs(
        &mut self,
        now: Time,
        member_id: &MemberId,
        child: Option<ChildKey>,
    ) {
        let new = || InactiveWriter { since: now, ..InactiveWriter::default() };
        self.writers.get_or_insert_with(member_id.clone(), new).last_runs.extend(child);
    }

    /// Copies an entry to this node's journal. This node also copies entries that it cannot decode,
    /// but only until their total size reaches [`UNKNOWN_BYTES_MAX`].
    fn copy(&mut self, key: &Blob, value: &Blob, effects: &mut VecDeque<Effect>) {
        if Key::is_unknown_shared(key, value) {
            // Count each key once, although several stopped members can have the same entry.
            if UNKNOWN_BYTES_MAX <= self.unknown_bytes || !self.unknown_keys.insert(key.clone()) {
                return;
            }
            self.unknown_bytes = self.unknown_bytes.saturating_add(entry_bytes(key, value));
        }
        effects.push_back(Effect::Put { key: key.clone(), value: value.clone() });
    }

    /// Handles a new incarnation of this node, which starts with an empty journal.
    pub(super) fn handle_new_journal(&mut self) {
        self.unknown_keys = Set::new();
        self.unknown_bytes = 0;
    }

    /// Stops copying the entries of `member_id`, because it is up again or its journal is gone.
    pub(super) fn remove(&mut self, member_id: &MemberId) {
        self.writers.remove(member_id);
    }

    /// Returns whether live members must still copy entries from the journal of `member_id` to
    /// their own journals. Returns `None` unless `member_id` has stopped or gone silent.
    ///
    /// The record of an end does not count, because this node's ranges have the end. It can also
    /// seem to lack a copy when the other members have long deleted theirs.
    pub(super) fn is_open(&self, member_id: &MemberId) -> Option<bool> {
        let writer = self.writers.get(member_id)?;
        Some(writer.orphans.iter().any(|key| !Key::is_end_key(key)))
    }

    /// Copies the entries for which it is this node's turn. Deletes the journal of a stopped member
    /// once the journal is no longer needed. Takes O(n) time for n entries without a copy.
    ///
    /// Returns the writers with entries that this node cannot copy, each with the reason.
    pub(super) fn adopt(
        &mut self,
        cluster: &Cluster<'_>,
        is_joining: bool,
        effects: &mut VecDeque<Effect>,
    ) -> Vec<(MemberId, String)> {
        let mut refusals = Vec::new();
        let Some(me) = cluster.me else { return refusals };
        self.adopt_from_silent(cluster);
        let mut writers = mem::take(&mut self.writers);
        let mut room = cluster.reserve_bytes();
        let mut orphaned = Map::new();
        for (member_id, writer) in writers.iter_mut() {
            writer.orphans.retain(|key| !is_held(cluster, member_id, key, &mut orphaned));
            let reason = self.abandon_unknown(cluster, member_id, writer);
            refusals.extend(reason.map(|reason| (member_id.clone(), reason)));
            let mut lacks_capacity = false;
            writer.add_due_stand_in(cluster);
            let is_given_up =
                writer.stand_ins == STAND_INS_MAX && is_only_on_this_client(cluster, member_id);
            if is_given_up {
                writer.orphans.clear();
            } else if writer.stand_ins == STAND_INS_MAX && !cluster.config.role.counts() {
                // No copy of an end record may ever appear, because the members can have deleted
                // theirs. The ranges in this client's own journal keep those ends.
                writer.orphans.retain(|key| !Key::is_end_key(key));
            }
            for key in &writer.orphans {
                let is_ours = writer.may_adopt(&cluster.candidates.ring, me.node(), key);
                if is_ours && let Some(value) = cluster.replication.value(member_id, key) {
                    // If this node's journal has no room for an entry, the entry stays in the
                    // journal of `member_id`.
                    let bytes = entry_bytes(key, value);
                    if room < bytes {
                        lacks_capacity = true;
                        continue;
                    }
                    room -= bytes;
                    self.copy(key, value, effects);
                }
            }
            if lacks_capacity && !mem::replace(&mut writer.is_reported, true) {
                let reason = "this node has no room to adopt its entries; raise max_journal_bytes";
                refusals.push((member_id.clone(), reason.into()));
            }
            writer.adopt_last_runs(cluster, member_id, effects);
            let has_stopped = cluster.view.has_stopped(member_id);
            let is_adopted = has_stopped
                && writer.orphans.is_empty()
                // `orphans` covers only the entries that have arrived.
                && !is_ahead_elsewhere(cluster, member_id)
                && writer.is_adopted_everywhere(cluster)
                // Keep the journal of `member_id` until the other members know that `member_id` has
                // stopped.
                && cluster.is_known_stopped(member_id);
            // Delete a stopped member's journal at once if no entry has to outlive the member.
            // Frequent restarts of a node would otherwise leave many journals behind. Keep the
            // journal of a node's latest incarnation, because the other members learn from it that
            // the node has left.
            let is_unused = has_stopped
                && !writer.had_entries
                && cluster.membership.table().is_superseded(member_id)
                && cluster.replication.is_complete(member_id);
            // Keep the journal until its entries are removed from the view. Deleting the journal
            // now would remove the entries too, but the node would not report `NodeLost` as the
            // reason for their removal.
            let is_outdated = cluster.view.is_outdated(member_id);
            // A joining node cannot tell yet which children have last run on that member.
            let is_needed = is_outdated || is_joining || !writer.last_runs.is_empty();
            if (is_adopted || is_unused || is_given_up) && !is_needed {
                let member_id = member_id.clone();
                effects.push_back(Effect::DeleteJournal { member_id });
            }
        }
        self.writers = writers;
        refusals
    }

    /// Stops copying undecodable entries from `member_id`'s journal once such copies from all
    /// journals total [`UNKNOWN_BYTES_MAX`] bytes. Returns the reason if it has given up any.
    fn abandon_unknown(
        &self,
        cluster: &Cluster<'_>,
        member_id: &MemberId,
        writer: &mut InactiveWriter,
    ) -> Option<String> {
        if self.unknown_bytes < UNKNOWN_BYTES_MAX {
            return None;
        }
        let before = writer.orphans.len();
        writer.orphans.retain(|key| {
            let value = cluster.replication.value(member_id, key);
            !value.is_some_and(|value| Key::is_unknown_shared(key, value))
        });
        let count = before.saturating_sub(writer.orphans.len());
        (0 < count).then(|| {
            format!(
                "this node does not adopt {count} of its entries, because it cannot decode them \
                 and already keeps {UNKNOWN_BYTES_MAX} bytes of such entries; upgrade this node"
            )
        })
    }

    /// Starts to adopt from the members that have been silent for a quarter of `forget_after`.
    fn adopt_from_silent(&mut self, cluster: &Cluster<'_>) {
        let table = cluster.membership.table();
        let long = cluster.config.forget_after / 4;
        for member_id in table.not_forgotten().filter(|member| !table.is_visible(member)) {
            let is_silent =
                table.silence(member_id, cluster.now).is_some_and(|silence| long <= silence);
            if is_silent && self.is_open(member_id).is_none() {
                self.handle_inactive(cluster.now, member_id, cluster.shared_keys(member_id));
            }
        }
    }
}

impl InactiveWriter {
    fn add_due_stand_in(&mut self, cluster: &Cluster<'_>) {
        let clock = cluster.membership.peer_clock();
        let is_due = clock.has_expired(cluster.now, self.since, ADOPTION_DELAY);
        if is_due && self.stand_ins < STAND_INS_MAX {
            self.stand_ins += 1;
            self.since = cluster.now;
        }
    }

    /// Forgets the children that have started again, and copies the records of the others for which
    /// it is this node's turn. A client starts no children, so it needs no such record.
    fn adopt_last_runs(
        &mut self,
        cluster: &Cluster<'_>,
        writer: &MemberId,
        effects: &mut VecDeque<Effect>,
    ) {
        self.last_runs.retain(|key| {
            let child = cluster.children.child(key).filter(|_| cluster.config.role.counts());
            child.is_some_and(|child| child.last_run_in(writer).is_some())
        });
        let Some(stand_ins) = self.stand_ins.checked_sub(LAST_RUN_TURNS) else { return };
        for &key in &self.last_runs {
            let mut adopters = cluster
                .candidates
                .ring
                .candidates(&key.1.to_bytes())
                .take(stand_ins.saturating_add(1));
            if adopters.any(|node| *node == cluster.config.id) {
                effects.push_back(Effect::AdoptLastRun { key, writer: writer.clone() });
            }
        }
    }

    fn may_adopt(&self, ring: &Ring, node: &NodeId, key: &[u8]) -> bool {
        match self.stand_ins {
            // Fast path: most entries are adopted by the top-ranked member, which is cheap to find.
            0 => ring.owner(key) == Some(node),
            stand_ins => ring.candidates(key).take(stand_ins + 1).any(|other| other == node),
        }
    }

    fn is_adopted_everywhere(&mut self, cluster: &Cluster<'_>) -> bool {
        // If a member in `adopted_at` goes down, its journal may never reach all members. Rebuild
        // the list from the live members in that case.
        let table = cluster.membership.table();
        let replication = cluster.replication;
        let is_up =
            |member: &MemberId| table.is_visible(member) && replication.journal(member).is_some();
        if self.adopted_at.is_empty() || !self.adopted_at.iter().all(|(member, _)| is_up(member)) {
            let living = replication.writers().filter(|member| table.is_visible(member));
            self.adopted_at =
                living.map(|member| (member.clone(), replication.closed_head(member))).collect();
        }
        self.adopted_at.iter().all(|(journal, head)| cluster.is_everywhere(journal, *head))
    }
}

/// Returns whether another member has more of the journal of `writer` than this node.
fn is_ahead_elsewhere(cluster: &Cluster<'_>, writer: &MemberId) -> bool {
    let replication = cluster.replication;
    let head = replication.closed_head(writer);
    cluster.others().any(|peer| head < replication.held_by(writer, peer))
}

/// Returns whether this node is a client, and no member has or is fetching the journal of the
/// stopped `writer`.
///
/// A client can have later entries of an evicted or forgotten writer, which the members ignore.
/// Until it deletes its copy, its view differs from theirs, so it does not wait for members that
/// are down. But after all members have restarted, the client may have the only copy of a journal,
/// and must not break off its transfer.
fn is_only_on_this_client(cluster: &Cluster<'_>, writer: &MemberId) -> bool {
    let up = || cluster.others().filter(|peer| cluster.membership.table().is_visible(peer));
    !cluster.config.role.counts()
        && cluster.view.has_stopped(writer)
        && up().next().is_some()
        && !up().any(|peer| cluster.replication.is_listed_by(writer, peer))
        && cluster.others().all(|peer| cluster.replication.held_by(writer, peer) == 0)
}

/// Returns `true` if the entry `key` in the journal of `writer` is obsolete or already in the
/// journal of a live member. In both cases, no member needs to copy the entry into its own
/// journal. `orphaned` caches the results of `SharedEntries::orphans`.
fn is_held(
    cluster: &Cluster<'_>,
    writer: &MemberId,
    key: &Blob,
    orphaned: &mut Map<SharedKey, Set<Dot>>,
) -> bool {
    let is_up = |journal: &MemberId| cluster.membership.table().is_visible(journal);
    let value = cluster.replication.value(writer, key);
    if value.is_some_and(|value| Key::is_unknown_shared(key, value)) {
        let has_it =
            |member: &MemberId| is_up(member) && cluster.replication.value(member, key).is_some();
        return cluster.replication.writers().any(has_it);
    }
    let Some(key) = Key::decode(key) else { return true };
    if let Key::Spec(scope, child, generation) = key {
        cluster.children.child(&(scope, child)).is_none_or(|Child { generations, .. }| {
            let copies = || generations.active().filter(|copy| copy.generation() == generation);
            let own = copies().find(|copy| copy.journal() == Some(writer)).map(Creation::revision);
            !generations.is_active(generation)
                || copies()
                    .any(|copy| copy.journal().is_some_and(is_up) && own <= Some(copy.revision()))
        })
    } else if let Key::Ended(scope, child, generation) = key {
        let Some(entry) = value.and_then(|value| EndedEntry::decode(value)) else { return true };
        let is_kept =
            |end: &End| end.implies(generation, &entry) && end.journals().iter().any(is_up);
        cluster.children.child(&(scope, child)).is_none_or(|Child { generations, .. }| {
            generations.recorded_ends(generation).next().is_none()
                || generations.ends().iter().any(is_kept)
        })
    } else if let Key::SharedEntry(SharedKey::GivenUp(..), _) = key
        && value.and_then(|value| WriteEntry::decode(value)?.write.value).is_some()
    {
        // A `GivenUp` record is valid only while its writer is up, so it needs no adoption. Only
        // the tombstone that releases the child must outlive its writer.
        true
    } else if let Key::SharedEntry(SharedKey::Given(scope, child, _), _) = key
        && let Some(given) =
            value.and_then(|value| GivenEntry::decode(&WriteEntry::decode(value)?.write.value?))
        && !cluster.children.is_active(&(scope, child), given.generation)
    {
        true
    } else if let Key::SharedEntry(shared_key, dot) = key {
        let orphans = || cluster.shared_entries.orphans(&shared_key, is_up);
        !orphaned.get_or_insert_with(shared_key.clone(), orphans).contains(&dot)
    } else {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Input, Output};
    use crate::crdt::{DeltaLimits, Journal};
    use crate::node::NodeInternals;
    use crate::node::cluster::cluster;
    use crate::node::tests::peers::{self, Entry, child_entries, value_and_deletion};
    use crate::node::tests::{bootstrap_node, member, outputs};
    use crate::node::{Node, STEPS_MAX};
    use crate::wire::message::{Ack, Digest, DigestRow, Heartbeat, Message, Need};

    /// Returns a node with the peers 1 and 2. The first incarnation of peer 1 has stopped, and has
    /// left `entries` behind.
    fn after_restart(entries: &[Entry]) -> Node {
        let mut node = bootstrap_node();
        peers::join(&mut node, &member(1, 1));
        entries.iter().for_each(|entry| peers::put(&mut node, &member(1, 1), entry));
        peers::join(&mut node, &member(1, 2));
        peers::join(&mut node, &member(2, 1));
        node
    }

    /// Runs the adoption, but discards the node's own copies so that only peers adopt.
    fn deletes_journal(node: &mut Node) -> bool {
        let mut effects = VecDeque::new();
        node.adoption.adopt(&cluster!(node), false, &mut effects);
        effects.contains(&Effect::DeleteJournal { member_id: member(1, 1) })
    }

    fn acknowledge_all(node: &mut Node) {
        let others = Vec::from_iter(node.cluster().others().cloned());
        others.iter().for_each(|peer| peers::acknowledge(node, peer));
    }

    #[test]
    fn journal_stays_until_each_entry_has_a_copy_that_all_members_hold() {
        let child = child_entries("cart");
        for entry in [child.spec, child.end].into_iter().chain(value_and_deletion()) {
            let mut node = after_restart(core::slice::from_ref(&entry));
            acknowledge_all(&mut node);
            assert!(!deletes_journal(&mut node), "{:?} has no copy", entry.0);
            peers::put(&mut node, &member(2, 1), &entry);
            assert!(!deletes_journal(&mut node), "a member lacks the copy");
            acknowledge_all(&mut node);
            assert!(deletes_journal(&mut node));
        }
    }

    #[test]
    fn only_a_client_gives_up_a_journal_that_no_peer_has() {
        for role in [Role::Client, Role::Worker] {
            let mut node = after_restart(&[child_entries("cart").end]);
            node.config.role = role;
            acknowledge_all(&mut node);
            let others = Vec::from_iter(node.cluster().others().cloned());
            // This member is down, and acknowledges nothing.
            node.replication.admit(node.now, &member(3, 1), Duration::from_secs(60));
            node.complete_input();
            let mut deletes_journal_in_the_end = |head_on_peers: Option<Version>| {
                for peer in &others {
                    let copy = head_on_peers.map(|head| (member(1, 1), head));
                    let listed = [(peer.clone(), 1)].into_iter().chain(copy);
                    let row = |(member_id, head)| DigestRow {
                        member_id,
                        head,
                        fingerprint: 0,
                        floor: 0,
                        silence_ms: 0,
                    };
                    let digest = Digest { rows: listed.map(row).collect(), answer: false };
                    node.replication.handle_digest(node.now, peer, &digest);
                }
                node.adoption.writers.values_mut().for_each(|it| it.stand_ins = STAND_INS_MAX);
                deletes_journal(&mut node)
            };
            assert!(!deletes_journal_in_the_end(Some(1)));
            assert!(!deletes_journal_in_the_end(Some(0)), "the peers are still fetching it");
            assert_eq!(deletes_journal_in_the_end(None), role == Role::Client);
            assert_eq!(node.adoption.pending(role), usize::from(role == Role::Worker));
        }
    }

    #[test]
    fn copy_in_another_stopped_journal_does_not_count() {
        let child = child_entries("cart");
        for entry in [child.spec, child.end].into_iter().chain(value_and_deletion()) {
            let mut node = after_restart(core::slice::from_ref(&entry));
            peers::put(&mut node, &member(2, 1), &entry);
            peers::join(&mut node, &member(2, 2));
            acknowledge_all(&mut node);
            assert!(!deletes_journal(&mut node), "{:?} has no live copy", entry.0);
        }
    }

    #[test]
    fn journal_stays_while_a_member_is_down() {
        let spec = child_entries("cart").spec;
        let mut node = after_restart(core::slice::from_ref(&spec));
        peers::put(&mut node, &member(2, 1), &spec);
        acknowledge_all(&mut node);
        node.replication.admit(node.now, &member(3, 1), Duration::from_secs(60));
        node.complete_input();
        assert!(!deletes_journal(&mut node));
    }

    #[test]
    fn entry_that_arrives_late_needs_new_acknowledgements() {
        let [early, late] = ["early", "late"].map(|label| child_entries(label).spec);
        let mut node = after_restart(core::slice::from_ref(&early));
        peers::put(&mut node, &member(2, 1), &early);
        assert!(!deletes_journal(&mut node));
        acknowledge_all(&mut node);
        peers::put(&mut node, &member(1, 1), &late);
        peers::put(&mut node, &member(2, 1), &late);
        assert!(!deletes_journal(&mut node));
    }

    #[test]
    fn journal_that_looks_empty_stays_while_a_member_has_more_of_it() {
        let mut node = after_restart(&[]);
        assert!(deletes_journal(&mut node));
        let ack = Ack { heads: [(member(1, 1).key(), 1)].into(), answer: false };
        node.replication.handle_ack(node.now, &member(2, 1), &ack);
        assert!(!deletes_journal(&mut node));
        // It makes no difference that all members have the copies of what has arrived so far.
        acknowledge_all(&mut node);
        assert!(!deletes_journal(&mut node));
    }

    #[test]
    fn journal_stays_if_its_entries_arrive_in_the_input_that_runs_the_chores() {
        let mut node = after_restart(&[]);
        let delta = peers::delta(&node, &member(1, 1), &child_entries("cart").spec);
        node.handle_message(&member(2, 1), Message::Delta(delta));
        assert!(!deletes_journal(&mut node));
    }

    #[test]
    fn journal_stays_while_its_entries_wait_in_the_backlog() {
        let mut node = after_restart(&[]);
        let mut journal = Journal::new();
        for number in 0..STEPS_MAX as u64 {
            journal.put(Key::Merged(member(2, 1).key(), number).encode(), Blob::default());
        }
        let (key, spec) = child_entries("cart").spec;
        journal.put(key.encode(), spec);
        let delta = journal.delta(&member(1, 1), 0, DeltaLimits::default()).unwrap();
        node.handle_message(&member(2, 1), Message::Delta(delta));
        node.handle(node.next_upkeep, Input::Tick);
        assert!(node.journal(&member(1, 1)).is_some());
    }

    #[test]
    fn late_delta_does_not_restore_a_deleted_journal() {
        let mut node = after_restart(&[]);
        let delta = peers::delta(&node, &member(1, 1), &child_entries("cart").spec);
        node.handle(node.next_upkeep, Input::Tick);
        node.handle_message(&member(2, 1), Message::Delta(delta));
        assert!(node.journal(&member(1, 1)).is_none());
    }

    /// A later incarnation would not know that the cluster has deleted the journal in the meantime.
    #[test]
    fn journal_is_sent_only_to_the_incarnation_that_asked_for_it() {
        let mut node = after_restart(&[child_entries("cart").spec]);
        outputs(&mut node);
        let need = Need { member_id: member(1, 1), from: 0 };
        node.handle_message(&member(2, 1), Message::Need(need));
        node.complete_input();
        let sent = outputs(&mut node);
        let [Output::Send { envelope, .. }] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(envelope.to, Some(member(2, 1).key()));
    }

    #[test]
    fn last_journal_of_a_node_stays_until_all_members_know_that_it_has_stopped() {
        let mut node = bootstrap_node();
        peers::join(&mut node, &member(1, 1));
        peers::join(&mut node, &member(2, 1));
        node.retire(&member(1, 1));
        node.complete_input();
        acknowledge_all(&mut node);
        assert!(!deletes_journal(&mut node));
        let table = Heartbeat { rows: Vec::new(), is_table: true };
        node.handle_message(&member(2, 1), Message::Heartbeat(table));
        assert!(deletes_journal(&mut node));
    }

    #[test]
    fn journal_of_a_member_that_is_only_silent_stays() {
        let mut node = bootstrap_node();
        node.adoption.handle_inactive(node.now, &member(1, 1), Vec::new());
        assert!(!deletes_journal(&mut node));
    }

    #[test]
    fn journal_of_a_stopped_member_stays_while_the_view_or_a_join_needs_it() {
        let mut node = bootstrap_node();
        let mut adoption = Adoption::default();
        let writer = member(1, 1);
        let mut effects = VecDeque::new();
        node.view.handle_stopped(&writer, true);
        // The journal has no entry under this key, so no copy is needed.
        adoption.handle_inactive(Time::ZERO, &writer, [Key::Member.encode()].into());
        assert_eq!(adoption.is_open(&writer), Some(true));
        adoption.adopt(&node.cluster(), false, &mut effects);
        assert_eq!((adoption.is_open(&writer), effects.len()), (Some(false), 0));

        node.view.next_outdated(&node.replication);
        adoption.adopt(&node.cluster(), true, &mut effects);
        assert_eq!(effects, []);
        adoption.adopt(&node.cluster(), false, &mut effects);
        assert_eq!(effects, [Effect::DeleteJournal { member_id: writer }]);
    }
}
