//! The log and the vote of a replica.
//!
//! A write costs each replica one write and one sync of its log. The log is the only journal: a
//! checkpoint is one atomic file of lsm-tree, and a restart applies the later entries again.
//!
//! The log has its own format, because the journal of fjall 3.1 failed two experiments:
//!
//! * fjall opened without an error in 196 of 200 trials with a zeroed sector, and in 10 of 200 with
//!   a flipped bit. It then returned stale values or none.
//! * It kept all 20 MB of deleted rows in that journal after a full compaction, since it begins a
//!   new journal only at 64 MB.

mod segments;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use ordu::store::StoreError;

use crate::disk::{Disk, Worker};
use crate::engine::Volume;
use crate::locks::lock;
use crate::log::segments::Segment;
pub(crate) use crate::log::segments::Segments;
use crate::protocol::{Entry, LogId, Types, Vote, weight};

const TAIL_BYTES: usize = 8 << 20;

/// Once a replication message reaches this size, no more entries are added.
const MESSAGE_BYTES: usize = 512 << 10;

#[derive(Clone)]
pub(crate) struct RaftLog {
    disk: Disk,
    memory: Arc<Mutex<Memory>>,
    /// Only [`Worker::Log`] takes this lock.
    files: Arc<Mutex<Segments>>,
}

#[derive(Default)]
struct Memory {
    /// A copy of the durable vote.
    vote: Option<Vote>,
    /// The most recent entries. Older ones are read by a disk job, which queues behind their write.
    tail: VecDeque<Entry>,
    /// The estimated size of `tail`.
    tail_bytes: usize,
    /// The appends that share the next sync.
    unwritten: Vec<Append>,
    /// Whether entries were written since the last sync of the mark.
    is_mark_unsynced: bool,
    /// A copy of the list of closed segments.
    segments: Vec<Segment>,
}

struct Append {
    entries: Vec<Entry>,
    /// Tells openraft that the entries are durable.
    flushed: IOFlushed<Types>,
}

impl RaftLog {
    pub(crate) async fn open(disk: Disk) -> Result<Self, StoreError> {
        let files = disk.run(Worker::Log, Segments::open).await?;
        let mut memory = Memory { vote: files.vote(), ..Memory::default() };
        memory.note_segments(&files);
        Ok(Self { disk, memory: Arc::new(memory.into()), files: Arc::new(files.into()) })
    }

    /// Returns the highest index at the end of a segment up to which the log can be purged, while
    /// keeping at least `bytes` of closed segments.
    pub(crate) fn surplus(&self, bytes: u64) -> Option<u64> {
        let mut sum = 0;
        for segment in lock(&self.memory).segments.iter().rev() {
            if bytes <= sum {
                return Some(segment.entries.end - 1);
            }
            sum += segment.bytes;
        }
        None
    }

    /// Returns whether the entry `index` is among the last [`TAIL_BYTES`].
    pub(crate) fn is_recent(&self, index: u64) -> bool {
        lock(&self.memory).tail.front().is_some_and(|first| first.log_id.index <= index)
    }

    /// Closes the open segment, and returns the index of the last entry. Purging up to that index
    /// removes all existing segment files.
    pub(crate) async fn close_segment(&self) -> Result<Option<u64>, StoreError> {
        self.run(|files, volume| files.close_segment(volume).map(|()| files.last())).await
    }

    /// Syncs the mark, so that corruption of the current entries is detected even after a power
    /// loss.
    pub(crate) fn sync_mark(&self) {
        if std::mem::take(&mut lock(&self.memory).is_mark_unsynced) {
            let files = Arc::clone(&self.files);
            self.disk.submit(Worker::Log, move |_| lock(&files).sync_mark());
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Segments, &dyn Volume) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let files = Arc::clone(&self.files);
        let memory = Arc::clone(&self.memory);
        let run = self.disk.run(Worker::Log, move |directory| {
            let mut files = lock(&files);
            let result = job(&mut files, directory.volume())?;
            lock(&memory).note_segments(&files);
            Ok(result)
        });
        run.await
    }

    /// Returns the first entries from `start` to before `end`, until they exceed `bytes`.
    async fn entries(&self, start: u64, end: u64, bytes: usize) -> io::Result<Vec<Entry>> {
        if let Some(entries) = lock(&self.memory).entries(start, end, bytes) {
            return Ok(entries);
        }
        let read = self.run(move |files, volume| files.read(volume, start..end, bytes));
        read.await.map_err(io::Error::other)
    }
}

impl Memory {
    fn note_segments(&mut self, files: &Segments) {
        self.segments.clear();
        self.segments.extend(files.closed_segments().cloned());
    }

    fn entries(&self, start: u64, end: u64, bytes: usize) -> Option<Vec<Entry>> {
        let skipped = start.checked_sub(self.tail.front()?.log_id.index)? as usize;
        let mut sum = 0;
        let rest = self.tail.range(skipped.min(self.tail.len())..);
        let fits = |entry: &&Entry| {
            let has_capacity = sum < bytes;
            sum += weight(entry);
            has_capacity && entry.log_id.index < end
        };
        Some(rest.take_while(fits).cloned().collect())
    }

    fn push(&mut self, entry: Entry) {
        let follows =
            self.tail.back().is_none_or(|last| last.log_id.index + 1 == entry.log_id.index);
        assert!(follows, "the tail has no gap, because a read finds an entry by its offset");
        self.tail_bytes += weight(&entry);
        self.tail.push_back(entry);
        while TAIL_BYTES < self.tail_bytes
            && let Some(oldest) = self.tail.pop_front()
        {
            self.tail_bytes -= weight(&oldest);
        }
    }

    fn retain(&mut self, keeps: impl Fn(u64) -> bool) {
        self.tail.retain(|entry| keeps(entry.log_id.index));
        self.tail_bytes = self.tail.iter().map(weight).sum();
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start, end, MESSAGE_BYTES).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.memory).vote)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let find = self.run(|files, volume| {
            let last_purged_log_id = files.purged();
            let last = files.read(volume, files.last().unwrap_or(0)..u64::MAX, usize::MAX)?.pop();
            let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
            Ok(LogState { last_purged_log_id, last_log_id })
        });
        find.await.map_err(io::Error::other)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.run(move |files, volume| files.save_vote(volume, vote))
            .await
            .map_err(io::Error::other)?;
        lock(&self.memory).vote = Some(vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry, IntoIter: Send> + Send,
    {
        let entries = Vec::from_iter(entries);
        let mut memory = lock(&self.memory);
        for entry in &entries {
            memory.push(entry.clone());
        }
        memory.unwritten.push(Append { entries, flushed });
        if memory.unwritten.len() == 1 {
            let memory = Arc::clone(&self.memory);
            let files = Arc::clone(&self.files);
            // After a failure, the node ends this run of openraft.
            self.disk.submit(Worker::Log, move |directory| {
                flush(&mut lock(&files), directory.volume(), &memory)
            });
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first = last.map_or(0, |last| last.index + 1);
        lock(&self.memory).retain(|index| index < first);
        self.run(move |files, volume| files.truncate(volume, first)).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let is_within_log = {
            let mut memory = lock(&self.memory);
            let end = memory.tail.back().map(|entry| entry.log_id.index);
            memory.retain(|index| last.index < index);
            Some(last.index) <= end
        };
        // Openraft sends no heartbeats while it waits, so purge in the background if possible.
        // Waiting is only needed if the next append leaves a gap, because that append could join a
        // flush that was queued before the purge.
        if is_within_log {
            let files = Arc::clone(&self.files);
            let memory = Arc::clone(&self.memory);
            self.disk.submit(Worker::Log, move |directory| {
                let mut files = lock(&files);
                files.purge(directory.volume(), last)?;
                lock(&memory).note_segments(&files);
                Ok(())
            });
            return Ok(());
        }
        self.run(move |files, volume| files.purge(volume, last)).await.map_err(io::Error::other)
    }
}

fn flush(files: &mut Segments, volume: &dyn Volume, memory: &Mutex<Memory>) -> io::Result<()> {
    let mut appends = std::mem::take(&mut lock(memory).unwritten);
    let entries = Vec::from_iter(appends.iter_mut().flat_map(|append| append.entries.drain(..)));
    files.append(volume, &entries)?;
    for append in appends {
        append.flushed.io_completed(Ok(()));
    }
    let mut memory = lock(memory);
    memory.is_mark_unsynced = true;
    memory.note_segments(files);
    Ok(())
}
