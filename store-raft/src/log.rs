//! The log and the vote of a replica.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use ordu::store::StoreError;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use crate::disk::{Disk, DiskResult, parse, read, write};
use crate::locks::lock;
use crate::protocol::{Entry, LogId, Types, Vote, encode, weight};

pub(crate) const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("log");

const TAIL_BYTES: usize = 8 << 20;

/// The log shrinks in segments of this size.
pub(crate) const SEGMENT_BYTES: u64 = 4 << 20;

/// A message takes no further entry above this size.
const MESSAGE_BYTES: usize = 512 << 10;

#[derive(Clone)]
pub(crate) struct Log {
    disk: Disk,
    memory: Arc<Mutex<Memory>>,
}

#[derive(Default)]
struct Memory {
    /// A copy of the durable vote.
    vote: Option<Vote>,
    /// The last entries. A read of older ones is a job of the disk, and so follows their write.
    tail: VecDeque<Entry>,
    /// The sum of their weights.
    tail_bytes: usize,
    /// The appends that share the next transaction.
    unwritten: Vec<Append>,
}

struct Append {
    entries: Vec<Entry>,
    /// Tells openraft that the entries are durable.
    flushed: IOFlushed<Types>,
}

impl Log {
    pub(crate) async fn open(disk: Disk) -> Result<Self, StoreError> {
        disk.transact(|to| Ok(to.open_table(ENTRIES).map(drop)?)).await?;
        let vote = disk.run(|database| read(database, "vote")).await?;
        Ok(Self { disk, memory: Arc::new(Mutex::new(Memory { vote, ..Memory::default() })) })
    }

    /// Returns the last index of each whole segment. Reads the whole log.
    pub(crate) async fn segment_ends(&self) -> Result<VecDeque<u64>, StoreError> {
        let find = |database: &Database| {
            let table = database.begin_read()?.open_table(ENTRIES)?;
            let mut ends = VecDeque::new();
            let mut sum = 0;
            for row in table.iter()? {
                let (_, encoded) = row?;
                let entry = parse(encoded.value())?;
                sum += weight(&entry) as u64;
                if SEGMENT_BYTES <= sum {
                    ends.push_back(entry.log_id.index);
                    sum = 0;
                }
            }
            Ok(ends)
        };
        self.disk.run(find).await
    }

    /// Returns the first entries from `start` to before `end`, until they exceed `bytes`.
    async fn entries(&self, start: u64, end: u64, bytes: usize) -> io::Result<Vec<Entry>> {
        if let Some(entries) = lock(&self.memory).entries(start, end, bytes) {
            return Ok(entries);
        }
        let find = move |database: &Database| {
            let table = database.begin_read()?.open_table(ENTRIES)?;
            let mut found = Vec::new();
            let mut sum = 0;
            for row in table.range(start..end.max(start))? {
                if bytes <= sum {
                    break;
                }
                let (_, encoded) = row?;
                let entry = parse(encoded.value())?;
                sum += weight(&entry);
                found.push(entry);
            }
            Ok(found)
        };
        self.disk.run(find).await.map_err(io::Error::other)
    }
}

impl Memory {
    fn entries(&self, start: u64, end: u64, bytes: usize) -> Option<Vec<Entry>> {
        let skipped = start.checked_sub(self.tail.front()?.log_id.index)? as usize;
        let mut sum = 0;
        let rest = self.tail.range(skipped.min(self.tail.len())..);
        let fits = |entry: &&Entry| {
            let has_room = sum < bytes;
            sum += weight(entry);
            has_room && entry.log_id.index < end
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

impl RaftLogReader<Types> for Log {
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

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let find = |database: &Database| {
            let last_purged_log_id = read(database, "purged")?;
            let table = database.begin_read()?.open_table(ENTRIES)?;
            let last = table.last()?.map(|(_, entry)| parse::<Entry>(entry.value())).transpose()?;
            let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
            Ok(LogState { last_purged_log_id, last_log_id })
        };
        self.disk.run(find).await.map_err(io::Error::other)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.disk.transact(move |to| write(to, "vote", &vote)).await.map_err(io::Error::other)?;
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
            // After a failure, the node ends this run of openraft.
            self.disk.submit(move |database| flush(database, &memory), drop);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first = last.map_or(0, |last| last.index + 1);
        lock(&self.memory).retain(|index| index < first);
        let remove = move |to: &WriteTransaction| {
            Ok(to.open_table(ENTRIES)?.retain_in(first.., |_, _| false)?)
        };
        self.disk.transact(remove).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        lock(&self.memory).retain(|index| last.index < index);
        let remove = move |to: &WriteTransaction| {
            to.open_table(ENTRIES)?.retain_in(..=last.index, |_, _| false)?;
            write(to, "purged", &last)
        };
        self.disk.transact(remove).await.map_err(io::Error::other)
    }
}

fn flush(database: &Database, memory: &Mutex<Memory>) -> DiskResult<()> {
    let appends = std::mem::take(&mut lock(memory).unwritten);
    let transaction = database.begin_write()?;
    let mut table = transaction.open_table(ENTRIES)?;
    for entry in appends.iter().flat_map(|append| &append.entries) {
        table.insert(entry.log_id.index, &*encode(entry))?;
    }
    drop(table);
    transaction.commit()?;
    for append in appends {
        append.flushed.io_completed(Ok(()));
    }
    Ok(())
}
