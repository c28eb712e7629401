//! The applied state of the Raft state machine, and how each command changes it. This module does
//! no I/O.

use std::sync::{Arc, RwLock};

use openraft::EntryPayload;
use ordu::internal::store::Commit;

use crate::engine::Tree;
use crate::protocol::{Command, Entry, Head, Membership, Response, weight};
use crate::rows::{Memtable, RowsSnapshot};

pub(super) struct State {
    head: Head,
    rows: RowsSnapshot,
    /// The head that belongs to the saved rows.
    saved_head: Head,
    /// The weight of what was applied since the last checkpoint began.
    unsaved_bytes: u64,
    /// Shared by the reads that have begun since the last checkpoint began.
    readers: Arc<RwLock<()>>,
}

/// What a checkpoint must write.
pub(super) struct Checkpoint {
    pub(super) head: Head,
    pub(super) changes: Memtable,
    /// Held by reads that started before some of these changes. The checkpoint waits for those
    /// reads, so that they don't see the changes in the tree.
    pub(super) earlier_readers: Arc<RwLock<()>>,
}

impl State {
    pub(super) fn new(head: Head, saved: Arc<dyn Tree>) -> Self {
        let rows = RowsSnapshot::new(saved);
        Self { saved_head: head.clone(), head, rows, unsaved_bytes: 0, readers: Arc::default() }
    }

    pub(super) fn head(&self) -> &Head {
        &self.head
    }

    pub(super) fn rows(&self) -> &RowsSnapshot {
        &self.rows
    }

    pub(super) fn saved_head(&self) -> &Head {
        &self.saved_head
    }

    /// Returns the larger of the applied entries' size and the memtable's size. A small row takes
    /// several times as much memory in the memtable as in its log entry.
    pub(super) fn unsaved_bytes(&self) -> u64 {
        self.unsaved_bytes.max(self.rows.recent.bytes())
    }

    pub(super) fn readers(&self) -> &Arc<RwLock<()>> {
        &self.readers
    }

    /// Returns the lock that the running reads share. The caller must wait for them before the next
    /// checkpoint writes.
    pub(super) fn take_readers(&mut self) -> Arc<RwLock<()>> {
        std::mem::take(&mut self.readers)
    }

    pub(super) fn end_read(&mut self, reader: &RowsSnapshot) {
        self.rows.learn_from(reader);
    }

    pub(super) fn replace_head(&mut self, head: Head) {
        self.head = head;
        self.unsaved_bytes += 1;
    }

    /// Returns `None` if nothing has changed.
    pub(super) fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        if std::mem::take(&mut self.unsaved_bytes) == 0 {
            return None;
        }
        Some(Checkpoint {
            head: self.head.clone(),
            changes: self.rows.begin_checkpoint(),
            earlier_readers: self.take_readers(),
        })
    }

    pub(super) fn end_checkpoint(&mut self, head: Head) {
        self.saved_head = head;
        self.rows.end_checkpoint();
    }

    pub(super) fn apply(&mut self, entry: Entry) -> Response {
        let is_new = self.head.applied.is_none_or(|last| last.index < entry.log_id.index);
        assert!(is_new, "the machine applies each entry once, in order");
        self.head.applied = Some(entry.log_id);
        self.unsaved_bytes += weight(&entry) as u64;
        match entry.payload {
            EntryPayload::Normal(command) => return self.execute(command),
            EntryPayload::Membership(voters) => {
                self.head.membership = Membership::new(Some(entry.log_id), voters);
            }
            EntryPayload::Blank => (),
        }
        Response::Done
    }

    pub(super) fn execute(&mut self, command: Command) -> Response {
        self.unsaved_bytes += 1;
        let head = &mut self.head;
        match command {
            Command::Form(names) if head.wanted.is_empty() => head.wanted = names,
            Command::Form(_) => (),
            Command::Add(node) => {
                head.wanted.insert(node);
            }
            Command::Remove(node) if head.wanted.iter().eq([&node]) => {
                return Response::Refused(format!("{node} is its last replica; add another first"));
            }
            Command::Remove(node) => {
                head.wanted.remove(&node);
            }
            Command::Erase => {
                head.erasure = head.applied.map_or(0, |entry| entry.index);
                return Response::Position(head.erasure);
            }
            Command::Prepare(proposed) => {
                return Response::Manifest(head.manifest.get_or_insert(proposed).clone());
            }
            Command::Open(shards, step) => {
                let open = |shard| head.shards.entry(shard).or_default().open(step);
                return Response::Epochs(shards.into_iter().map(open).collect());
            }
            Command::Commit(commits) => {
                let accepted = commits.iter().map(|commit| self.commit(commit));
                return Response::Accepted(accepted.collect());
            }
        }
        Response::Done
    }

    fn commit(&mut self, commit: &Commit) -> bool {
        let Some(fence) = self.head.shards.get_mut(&commit.shard) else { return false };
        if !fence.advance(commit) {
            return fence.accepts(commit);
        }
        for (id, row) in &commit.writes {
            self.rows.recent.write(id, row.clone(), self.head.shard_count());
        }
        true
    }
}
