//! Writes cluster-wide entries (such as specifications and metadata) and saved states of children
//! to the node's durable store. The node restores both when the whole cluster restarts.
//!
//! A store may list a child that ended while the node was down. The entries of a running cluster
//! therefore take precedence. A *run* of the cluster lasts until all members have stopped. Each run
//! has an id, which the members replicate and store. A node restores its stored entries only if the
//! id in its store differs from the id of the current run.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::{Config, Event, ExitReason, Output, Reply, RequestError, StoredValue};
use crate::crdt::Version;
use crate::membership::bootstrap::Bootstrap;
use crate::node::Node;
use crate::spec::Restart;
use crate::types::{Blob, ChildKey, Map, MemberId, NodeId, Set, Time, hash64, quotient};
use crate::wire::entry::{Entry as _, Key, Presence, SharedKey, SpecEntry};
use crate::wire::message::Message;

/// A node stops if its durable store has pending writes and completes none for this long.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Two special keys in the durable store. `RUN_KEY` holds the value of `SharedKey::ClusterRun`.
/// `WORKERS_KEY` holds the list of the other nodes that run children. Every other record is stored
/// under the key of a journal entry. For example, a child's saved state is stored under the child's
/// `Key::Claim`.
const RUN_KEY: &[u8] = b"\xff run";
const WORKERS_KEY: &[u8] = b"\xff workers";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Store {
    /// The records that the node loaded from its store at startup, except children's saved states.
    /// The field is `None` once the node has restored or discarded the records.
    loaded: Option<Map<Blob, Blob>>,
    /// At startup, this node waits at most until this time for the other workers (nodes that run
    /// children). The store lists the workers under `WORKERS_KEY`.
    awaits_until: Time,
    /// For each key, the hash of the value that the node last loaded or wrote. The map omits
    /// children's saved states. `store_entry` skips a write if the hash is unchanged.
    hashes: Map<Blob, u64>,
    /// The keys of the journal entries that may be out of date in the store.
    changed: Set<Blob>,
    /// The keys of the saved child states to delete from the store after the current `Input`.
    deleted_copies: Set<Blob>,
    /// The journal version of the last entry that this node restored from its store. `None` once
    /// the peers have acknowledged that version. Until then, the node does not store the id of the
    /// cluster's current run (`RUN_KEY`). If the node crashes meanwhile, the outdated id in its
    /// store makes it restore the entries again.
    restored_head: Option<Version>,
    /// Each change of the store has a sequence number. `written` is the number of the last change.
    /// `shared_written` is the number of the last change made by `store_entry`. `durable` is the
    /// number of the last change that the store has confirmed.
    written: u64,
    shared_written: u64,
    durable: u64,
    /// The messages and replies that are held back until a change to the store is durable. The
    /// first element of each tuple is the sequence number of that change.
    messages: VecDeque<(u64, MemberId, Message)>,
    replies: VecDeque<(u64, u64, Reply)>,
    /// How many heartbeats this node has waited without any write confirmation from the store. A
    /// long pause of the whole node counts as only one heartbeat, so it does not look like a hung
    /// store.
    stalled_heartbeats: u64,
}

impl Store {
    pub(super) fn new(config: &Config, now: Time) -> Self {
        let awaits_until = now + config.min_members_wait;
        Self { loaded: config.has_store.then(Map::new), awaits_until, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.durable == self.written && (self.changed.is_empty() || self.loaded.is_some())
    }
}

/// Returns whether the entry `key` belongs in the node's durable store. Evictions and records of
/// exceeded restart budgets are not stored. They lose their meaning when the whole cluster
/// restarts.
fn outlives_run(key: &Key) -> bool {
    if let Key::SharedEntry(key, _) = key {
        return !matches!(
            key,
            SharedKey::Evicted(_) | SharedKey::GivenUp(..) | SharedKey::ClusterRun
        );
    }
    matches!(key, Key::Spec(..) | Key::Ended(..))
}

/// Returns whether the stored entry is the specification of a temporary child. A temporary child
/// ends when its node stops.
fn is_temporary_child(key: &Blob, value: &Blob) -> bool {
    matches!(Key::decode(key), Some(Key::Spec(..)))
        && SpecEntry::decode(value).is_some_and(|entry| entry.spec.restart == Restart::Temporary)
}

/// Returns the error that replaces `reply` when the node cannot persist the requested change.
/// Returns `None` if `reply` does not confirm a change to a persistent journal entry.
fn error_if_unstored(reply: &Reply) -> Option<Reply> {
    let error = RequestError::Interrupted;
    match reply {
        Reply::Start(result) => result.is_ok().then(|| Reply::Start(Err(error.into()))),
        Reply::Terminate(result) => result.is_ok().then(|| Reply::Terminate(Err(error.into()))),
        Reply::Write(result) => result.is_ok().then(|| Reply::Write(Err(error.into()))),
        Reply::PauseMoves(result) => result.is_ok().then_some(Reply::PauseMoves(Err(error))),
        Reply::Restart(_)
        | Reply::Release(_)
        | Reply::ChangeVoters(_)
        | Reply::AwaitMajority(_)
        | Reply::Spawn(_)
        | Reply::CatchUp(_)
        | Reply::Leave(_)
        | Reply::Converged(_)
        | Reply::Evict(_)
        | Reply::SaveCopy(_) => None,
    }
}

/// Loads and restores stored records.
impl Node {
    pub(super) fn load(&mut self, key: Blob, value: StoredValue) {
        let Some(loaded) = self.store.loaded.as_mut().filter(|_| self.me.is_none()) else { return };
        if let Some(Key::Claim(scope, child)) = Key::decode(&key) {
            return self.supervisor.load_copy(self.now, (scope, child), value);
        }
        self.store.hashes.insert(key.clone(), hash64(&value.entry));
        loaded.insert(key, value.entry);
    }

    fn cluster_run(&self) -> Option<&Blob> {
        self.view.shared_entries.value(&SharedKey::ClusterRun)
    }

    /// Returns whether the cluster has run without interruption since this node stored the records
    /// in `loaded`.
    fn is_same_run(&self, loaded: &Map<Blob, Blob>) -> bool {
        loaded.get(RUN_KEY).is_some_and(|run| Some(run) == self.cluster_run())
    }

    /// Returns whether this node must wait for other workers (nodes that run children) before it
    /// finishes joining. After a restart of the whole cluster, the newest copy of a child's state
    /// can be in any worker's store.
    pub(super) fn awaits_workers(&self) -> bool {
        let Some(loaded) = &self.store.loaded else { return false };
        let is_other = |node: &NodeId| *node != self.config.id;
        let mut live = self.membership.live();
        let has_worker = live.any(|(node, entry)| is_other(node) && entry.role.runs_children());
        let is_late = self.store.awaits_until <= self.now;
        if has_worker && self.is_same_run(loaded) || is_late || self.is_delisted() {
            return false;
        }
        !self.missing_workers(loaded).is_empty()
    }

    /// Reads the list of workers (nodes that run children) from the stored records `loaded`.
    /// Returns the listed workers that are not up.
    fn missing_workers(&self, loaded: &Map<Blob, Blob>) -> Vec<NodeId> {
        let workers = loaded.get(WORKERS_KEY).and_then(|bytes| BTreeSet::<NodeId>::decode(bytes));
        let is_up = |node: &NodeId| self.view.visible.iter().any(|member| member.node() == node);
        workers.into_iter().flatten().filter(|node| !is_up(node)).collect()
    }

    /// If the whole cluster has restarted, copies the entries from the durable store into this
    /// node's journal. After this call, the node keeps the store up to date with the journals.
    pub(super) fn restore_from_store(&mut self) {
        let Some(loaded) = self.store.loaded.take() else { return };
        let is_same_run = self.is_same_run(&loaded);
        let nodes = self.missing_workers(&loaded);
        if !is_same_run && !nodes.is_empty() {
            self.outputs.push_back(Output::Event(Event::StoresMissing { nodes }));
        }
        for (key, value) in loaded {
            if Key::decode(&key).as_ref().is_some_and(outlives_run) {
                if !is_same_run && self.is_missing(&key, &value) {
                    self.replication.put(key.clone(), value);
                    self.store.restored_head = Some(self.replication.head());
                }
                self.store.changed.insert(key);
            }
        }
        if self.cluster_run().is_none() {
            let run = Blob::from(self.random.draw().to_le_bytes());
            self.write_shared_entry(&SharedKey::ClusterRun, Some(run));
        }
        self.carry_out_effects();
        self.store_run();
        self.store_workers();
    }

    /// Returns the entries that [`restore_from_store`](Self::restore_from_store) would write.
    pub(super) fn entries_to_restore(&self) -> Vec<(Blob, Blob)> {
        let loaded = self.store.loaded.iter().filter(|loaded| !self.is_same_run(loaded)).flatten();
        let restored = loaded.filter(|(key, value)| {
            Key::decode(key).as_ref().is_some_and(outlives_run) && self.is_missing(key, value)
        });
        restored.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns whether a stored entry needs restoring. Temporary children are never restored.
    fn is_missing(&self, key: &Blob, value: &Blob) -> bool {
        self.shared_value(key).is_none() && !is_temporary_child(key, value)
    }

    /// Searches all journals for `key`, and returns the first value found.
    fn shared_value(&self, key: &Blob) -> Option<&Blob> {
        self.replication.writers().find_map(|writer| self.replication.value(writer, key))
    }
}

/// Writes records.
impl Node {
    /// Notes that the entry `key` has changed in some journal. `bytes` is the encoded key.
    pub(super) fn mark_for_store(&mut self, key: &Key, bytes: &Blob) {
        if self.config.has_store && outlives_run(key) {
            self.store.changed.insert(bytes.clone());
        }
    }

    pub(super) fn store_run(&mut self) {
        if let Some(run) =
            self.cluster_run().filter(|_| self.store.restored_head.is_none()).cloned()
        {
            self.store_entry(Blob::from(RUN_KEY), Some(run));
        }
    }

    /// Stores the list of the other workers (members that run children), including those that are
    /// down. This node stops updating the list when it begins to leave. Workers that leave at the
    /// same time must stay listed, because their stores can hold the final states of children.
    pub(super) fn store_workers(&mut self) {
        if self.config.has_store && self.own.presence == Presence::Active {
            let members = self.membership.members();
            let others =
                members.filter(|(node, of)| **node != self.config.id && of.role.runs_children());
            let workers: BTreeSet<NodeId> = others.map(|(node, _)| node.clone()).collect();
            self.store_entry(Blob::from(WORKERS_KEY), Some(workers.encode()));
        }
    }

    /// Writes a record to the durable store, unless the store already has the same value. The saved
    /// states of children go through `store_copy` instead.
    fn store_entry(&mut self, key: Blob, entry: Option<Blob>) {
        if !self.config.has_store || self.store.loaded.is_some() {
            return;
        }
        let hash = entry.as_deref().map(hash64);
        let before = match hash {
            Some(hash) => self.store.hashes.insert(key.clone(), hash),
            None => self.store.hashes.remove(&key),
        };
        if before != hash {
            self.write_record(
                key,
                entry.map(|entry| StoredValue { entry, state: Blob::default() }),
            );
            self.store.shared_written = self.store.written;
        }
    }

    pub(super) fn store_copy(&mut self, (scope, child): ChildKey, value: Option<StoredValue>) {
        if !self.config.has_store {
            return;
        }
        let key = Key::Claim(scope, child).encode();
        if value.is_some() {
            self.store.deleted_copies.remove(&key);
            self.write_record(key, value);
        } else {
            self.store.deleted_copies.insert(key);
        }
    }

    fn write_record(&mut self, key: Blob, value: Option<StoredValue>) {
        self.store.written = self.store.written.saturating_add(1);
        self.outputs.push_back(Output::Store { number: self.store.written, key, value });
    }

    /// Writes the changed journal entries to the store. Replies that depend on these writes wait
    /// until the writes are durable. The node calls this method after it has handled each input.
    pub(super) fn store_changes(&mut self) {
        if self.store.loaded.is_some() {
            return;
        }
        // The power can fail between any two writes. Write new records before deleting old records,
        // so that a record and its replacement are never both missing.
        let changed = mem::take(&mut self.store.changed).into_iter();
        let changed = changed.map(|key| (self.shared_value(&key).cloned(), key));
        let (puts, deletions): (Vec<_>, Vec<_>) = changed.partition(|(value, _)| value.is_some());
        for (value, key) in puts.into_iter().chain(deletions) {
            self.store_entry(key, value);
        }
        for key in mem::take(&mut self.store.deleted_copies) {
            self.write_record(key, None);
        }
        if self.store.shared_written <= self.store.durable {
            return;
        }
        for output in mem::take(&mut self.requests.replies) {
            if let Output::Reply { request_id, reply } = &output
                && error_if_unstored(reply).is_some()
            {
                self.store.replies.push_back((
                    self.store.shared_written,
                    *request_id,
                    reply.clone(),
                ));
            } else {
                self.requests.replies.push_back(output);
            }
        }
    }

    /// Sends `message` once all earlier changes of the store are durable.
    pub(super) fn send_when_stored(&mut self, to: MemberId, message: Message) {
        if self.store.durable == self.store.written {
            self.send_to_incarnation(&to, message);
        } else {
            self.store.messages.push_back((self.store.written, to, message));
        }
    }

    pub(super) fn handle_stored(&mut self, number: u64, result: Result<(), String>) {
        if let Err(reason) = result {
            return self.exit(ExitReason::StoreFailed { reason });
        }
        let store = &mut self.store;
        (store.durable, store.stalled_heartbeats) = (number.clamp(store.durable, store.written), 0);
        let count = store.replies.partition_point(|(number, ..)| *number <= store.durable);
        for (_, request_id, reply) in store.replies.drain(..count) {
            self.outputs.push_back(Output::Reply { request_id, reply });
        }
        let count = store.messages.partition_point(|(number, ..)| *number <= store.durable);
        for (_, to, message) in store.messages.drain(..count).collect::<Vec<_>>() {
            self.send_to_incarnation(&to, message);
        }
    }

    /// Sends all replies that are still waiting for a write to the store. If a reply would confirm
    /// a change that is not stored yet, sends an error instead. The node calls this method when it
    /// stops.
    pub(super) fn fail_unstored_replies(&mut self) {
        if !self.config.has_store {
            return;
        }
        self.store_changes();
        for (_, request_id, reply) in mem::take(&mut self.store.replies) {
            let reply = error_if_unstored(&reply).unwrap_or(reply);
            self.requests.replies.push_back(Output::Reply { request_id, reply });
        }
    }

    /// Does the periodic work for the durable store, such as counting the heartbeats during which a
    /// write is pending. Runs at every heartbeat.
    pub(super) fn check_store(&mut self) {
        let (now, config) = (self.now, &self.config);
        let is_late = |own: &Bootstrap| own.is_stuck(now, config.failure_timeout / 2);
        if self.own.bootstrap.as_ref().is_some_and(is_late) && self.awaits_workers() {
            // This node still waits for other nodes to come up. Restart the bootstrap (the initial
            // copying of journals), so that it does not time out. After a timeout, this node would
            // become ready without the journals of nodes that come up later.
            self.own.bootstrap = Some(Bootstrap::new(now));
        }
        if let (Some(head), Some(me)) = (self.store.restored_head, &self.me)
            && self.view.visible.iter().all(|of| of == me || head <= self.replication.acked(me, of))
        {
            self.store.restored_head = None;
            self.store_run();
        }
        let store = &mut self.store;
        if store.durable < store.written {
            store.stalled_heartbeats = store.stalled_heartbeats.saturating_add(1);
        }
    }

    pub(super) fn stop_if_store_hangs(&mut self) {
        let limit = quotient(STORE_TIMEOUT, self.config.heartbeat_interval).max(2);
        if limit < self.store.stalled_heartbeats.into() {
            let reason = alloc::format!("no write has completed for {STORE_TIMEOUT:?}");
            self.exit(ExitReason::StoreFailed { reason });
        }
    }
}
