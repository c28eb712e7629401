//! The arguments and the results of the procedures in the folder `sql`.
//!
//! Each operation of the store is one call of a procedure. The same procedures serve batches and
//! lone calls: special ones for a single shard and row would save about a tenth of a millisecond,
//! which does not pay for a second code path. Checking the store inside each statement, instead of
//! at the start of the procedure, saves nothing.

use ordu::internal::store::{
    Commit, CommitId, Due, DueQuery, DueRow, HeartbeatUpdate, Key, Manifest, PAGE_BYTES, Page,
    Read, Row, RowId, Selection, Shard,
};
use ordu::store::StoreError;
use ordu::{Blob, WallTime};

use crate::call::{OutParameters, ProcedureCall};
use crate::connection::LockTimeout;
use crate::pool::Pool;
use crate::schema::Schema;

/// A cursor with this hash or this time precedes all rows.
const BEFORE_ALL: i64 = -1;

pub(crate) struct Procedures<'a> {
    pool: &'a Pool,
    schema: &'a Schema,
    /// The id of the only store in which the procedures may run.
    store: Option<i64>,
    /// `None` for a store on one server, and for the tables of the coordinator.
    scope: Option<PartitionScope<'a>>,
}

/// The partitions that a call touches, which all lie on one server.
#[derive(Clone, Copy)]
pub(crate) struct PartitionScope<'a> {
    /// The distribution value of each shard number.
    pub(crate) values: &'a [i64],
    /// Not empty.
    pub(crate) numbers: &'a [u32],
    /// Whether the pool leads to the coordinator, which forwards the call.
    pub(crate) is_forwarded: bool,
    /// Packs the writes of a commit to other partitions.
    pub(crate) outbox_entries: fn(&Commit) -> Vec<OutboxEntry>,
}

/// What one commit writes to one other partition.
pub(crate) struct OutboxEntry {
    pub(crate) receiver: u32,
    /// Identifies the commit. Stamps sort in commit order, and the empty stamp sorts first.
    pub(crate) stamp: Blob,
    pub(crate) bytes: Vec<u8>,
}

/// One write among those of several commits.
pub(crate) struct Write<'a> {
    /// The 1-based position of its commit among the arguments.
    pub(crate) ordinal: i32,
    /// The number of the shard of the row, which need not be that of the commit.
    pub(crate) shard: u32,
    pub(crate) id: &'a RowId,
    /// `None` removes the row.
    pub(crate) row: Option<&'a Row>,
    /// Whether its commit is refused unless the row exists.
    pub(crate) is_expected: bool,
}

/// A [`Selection`] as `ordu_read` takes it.
struct Bounds<'a> {
    start: &'a [u8],
    /// `None` for a read of the one row `start`.
    end: Option<&'a [u8]>,
    is_reversed: bool,
    limit: usize,
}

impl<'a> Procedures<'a> {
    pub(crate) fn new(pool: &'a Pool, schema: &'a Schema, store: Option<i64>) -> Self {
        Self { pool, schema, store, scope: None }
    }

    pub(crate) fn within(self, scope: PartitionScope<'a>) -> Self {
        Self { scope: Some(scope), ..self }
    }

    pub(crate) fn call(&self, procedure: &'static str) -> ProcedureCall<'_> {
        let mut call = ProcedureCall::new(self.pool, self.schema, procedure);
        if let Some(PartitionScope { numbers, is_forwarded, .. }) = self.scope {
            call = call
                .forwarded(is_forwarded)
                .value(self.shard(numbers[0]))
                .array(numbers, |number| self.shard(*number));
        }
        call.value(self.store)
    }

    /// Returns the value of the column `shard` for the shards with `number`.
    pub(crate) fn shard(&self, number: u32) -> i64 {
        self.scope.map_or(number.into(), |scope| scope.values[number as usize])
    }

    /// Stores the `proposed` manifest unless there is one, and returns the stored one.
    ///
    /// Nodes that start together on a new database wait for the first one's transaction, which can
    /// outlast the lock timeout of 2 s on a busy Citus cluster. The retries end before the node's
    /// start times out, so that a lasting lock is still reported as such.
    pub(crate) async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        const RETRIES: usize = 9;
        for _ in 0..RETRIES {
            match self.try_prepare(proposed).await {
                Err(error) if LockTimeout::has_caused(&error) => (),
                result => return result,
            }
        }
        self.try_prepare(proposed).await
    }

    async fn try_prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let call = self
            .call("ordu_prepare")
            .value(proposed.id.cast_signed())
            .value(proposed.cluster.as_str())
            .value(signed(proposed.shards));
        let outputs = call.run(3).await?;
        Ok(Manifest {
            cluster: outputs.value("kept_cluster"),
            shards: outputs.value::<i64>("kept_shards") as u32,
            id: outputs.value::<i64>("kept_id").cast_unsigned(),
        })
    }

    pub(crate) async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
        let order = lock_order(shards, |shard| shard);
        let call = self
            .call("ordu_open")
            .array(&order, |index| shards[*index].kind())
            .array(&order, |index| self.shard(shards[*index].number()))
            .value(signed(step));
        Ok(in_given_order(&order, unsigned(&call.run(1).await?, "epochs")))
    }

    /// Checks whether commits without writes are accepted.
    async fn check(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        let call = self
            .call("ordu_check")
            .array(commits, |commit| commit.shard.kind())
            .array(commits, |commit| self.shard(commit.shard.number()))
            .array(commits, |commit| signed(commit.epoch))
            .array(commits, |commit| signed(commit.sequence));
        Ok(call.run(1).await?.array("accepted"))
    }

    pub(crate) async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        if commits.iter().all(|commit| commit.writes.is_empty()) {
            return self.check(commits).await;
        }
        let order = lock_order(commits, |commit| &commit.shard);
        let sorted = Vec::from_iter(order.iter().map(|index| &commits[*index]));
        let mut writes = writes_in_lock_order(&sorted);
        let mut entries = Vec::new();
        if let Some(PartitionScope { outbox_entries, .. }) = self.scope {
            writes.retain(|write| write.shard == sorted[write.ordinal as usize - 1].shard.number());
            for (ordinal, commit) in (1_i32..).zip(&sorted) {
                entries.extend(outbox_entries(commit).into_iter().map(|entry| (ordinal, entry)));
            }
        }
        let expected = (1..).zip(&writes).filter(|(_, write)| write.is_expected);
        let expected: Vec<i32> = expected.map(|(ordinal, _)| ordinal).collect();
        let call = self
            .call("ordu_commit")
            .array(&sorted, |commit| commit.shard.kind())
            .array(&sorted, |commit| self.shard(commit.shard.number()))
            .array(&sorted, |commit| signed(commit.epoch))
            .array(&sorted, |commit| signed(commit.sequence))
            .array(&sorted, |commit| commit.writes.is_empty());
        let call = self.add_writes(call, &writes).array(&expected, |ordinal| *ordinal);
        let call = match self.scope {
            None => call,
            Some(_) => call
                .array(&entries, |(ordinal, _)| *ordinal)
                .array(&entries, |(_, entry)| self.shard(entry.receiver))
                .array(&entries, |(_, entry)| entry.stamp.as_bytes())
                .array(&entries, |(_, entry)| entry.bytes.as_slice()),
        };
        Ok(in_given_order(&order, call.run(1).await?.array("accepted")))
    }

    pub(crate) fn add_writes<'c>(
        &self,
        call: ProcedureCall<'c>,
        writes: &'c [Write<'_>],
    ) -> ProcedureCall<'c> {
        call.array(writes, |write| write.ordinal)
            .array(writes, |write| &*write.id.kind)
            .array(writes, |write| self.shard(write.shard))
            .array(writes, |write| signed(write.id.key.hash()))
            .array(writes, |write| write.id.key.bytes().as_bytes())
            .array(writes, |write| write.id.row.as_bytes())
            .array(writes, |write| Some(write.row?.bytes.as_bytes()))
            .array(writes, |write| Some(i16::from(write.row?.due?.queue)))
            .array(writes, |write| Some(millis(write.row?.due?.at)))
            .array(writes, |write| Some(write.row?.is_listed))
    }

    pub(crate) async fn read(&self, reads: &[Read]) -> Result<Vec<Page>, StoreError> {
        let mut order = Vec::from_iter(0..reads.len());
        // Single rows share one statement, and so do the short forward ranges that follow them.
        order.sort_by_key(|index| {
            let Bounds { end, is_reversed, limit, .. } = Bounds::new(&reads[*index].rows);
            (end.is_some(), is_reversed, limit)
        });
        let sorted = Vec::from_iter(order.iter().map(|index| &reads[*index]));
        let mut pages = Vec::with_capacity(reads.len());
        while pages.len() < reads.len() {
            pages.extend(self.read_first(&sorted[pages.len()..]).await?);
        }
        Ok(in_given_order(&order, pages))
    }

    /// Returns pages for a non-empty prefix of `reads`, which bounds the server's memory use.
    /// Single-row reads must come before range reads.
    async fn read_first(&self, reads: &[&Read]) -> Result<Vec<Page>, StoreError> {
        let bounds = Vec::from_iter(reads.iter().map(|read| Bounds::new(&read.rows)));
        let call = self
            .call("ordu_read")
            .value(signed(PAGE_BYTES))
            .value(reads.partition_point(|read| is_single(read)) as i32)
            .array(reads, |read| read.shard.kind())
            .array(reads, |read| self.shard(read.shard.number()))
            .array(reads, |read| signed(read.key.hash()))
            .array(reads, |read| read.key.bytes().as_bytes())
            .array(&bounds, |bounds| bounds.start)
            .array(&bounds, |bounds| bounds.end)
            .array(&bounds, |bounds| bounds.is_reversed)
            .array(&bounds, |bounds| signed(bounds.limit));
        let outputs = call.run(4).await?;

        let empty_page = |fence: &[u64]| Page {
            epoch: fence[0],
            last: CommitId { epoch: fence[1], sequence: fence[2] },
            rows: Vec::new(),
        };
        let mut pages = Vec::from_iter(unsigned(&outputs, "fences").chunks(3).map(empty_page));
        assert!((1..=reads.len()).contains(&pages.len()), "the first reads have an epoch each");
        let rows = blobs(&outputs, "row_keys").zip(blobs(&outputs, "contents"));
        for (index, row) in indexes(&outputs).zip(rows) {
            pages[index].rows.push(row);
        }
        Ok(pages)
    }

    pub(crate) async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        let cursors = Vec::from_iter(queries.iter().map(|query| query.after.as_ref()));
        let call = self
            .call("ordu_due")
            .array(queries, |query| query.shard.kind())
            .array(queries, |query| self.shard(query.shard.number()))
            .array(queries, |query| i16::from(query.until.queue))
            .array(queries, |query| millis(query.until.at))
            .array(queries, |query| signed(query.limit))
            .array(&cursors, |cursor| cursor.map_or(BEFORE_ALL, |after| millis(after.due.at)))
            .array(&cursors, |cursor| hash_after(cursor.map(|after| &after.key)))
            .array(&cursors, |cursor| bytes_after(cursor.map(|after| after.key.bytes())))
            .array(&cursors, |cursor| bytes_after(cursor.map(|after| &after.row)));
        let outputs = call.run(5).await?;

        let mut pages = vec![Vec::new(); queries.len()];
        let dues = outputs.array("dues").into_iter().map(time);
        let rows = keys(&outputs).zip(blobs(&outputs, "row_keys"));
        for ((index, at), (key, row)) in indexes(&outputs).zip(dues).zip(rows) {
            let due = Due { queue: queries[index].until.queue, at };
            pages[index].push(DueRow { due, key, row });
        }
        Ok(pages)
    }

    pub(crate) async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        let call = self
            .call("ordu_scan")
            .value(kind)
            .value(hash_after(after))
            .value(bytes_after(after.map(Key::bytes)))
            .value(signed(limit));
        Ok(keys(&call.run(2).await?).collect())
    }

    pub(crate) async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.call("ordu_kinds").run(1).await?.array("kinds"))
    }

    pub(crate) async fn heartbeat(
        &self,
        HeartbeatUpdate { record, removed }: &HeartbeatUpdate,
    ) -> Result<Vec<(u64, Blob)>, StoreError> {
        let call = self
            .call("ordu_heartbeat")
            .urgent()
            .value(record.as_ref().map(|(member, _)| member.cast_signed()))
            .value(record.as_ref().map(|(_, record)| record.as_bytes()))
            .array(removed, |member| member.cast_signed());
        let outputs = call.run(2).await?;
        let members = outputs.array("members").into_iter().map(i64::cast_unsigned);
        Ok(members.zip(outputs.array::<&[u8]>("heartbeats").into_iter().map(Blob::from)).collect())
    }

    pub(crate) async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        let call = self
            .call("ordu_export")
            .value(hash_after(after.map(|id| &id.key)))
            .value(after.map_or("", |id| &id.kind))
            .value(bytes_after(after.map(|id| id.key.bytes())))
            .value(bytes_after(after.map(|id| &id.row)))
            .value(signed(limit));
        let outputs = call.run(8).await?;

        let kinds = outputs.array::<&str>("kinds");
        let queues = outputs.array::<Option<i16>>("queues");
        let dues = outputs.array::<Option<i64>>("dues");
        let listed = outputs.array::<bool>("listed");
        let rows = blobs(&outputs, "row_keys").zip(blobs(&outputs, "contents"));
        let mut page = Vec::new();
        for (index, (key, (row, bytes))) in keys(&outputs).zip(rows).enumerate() {
            let id = RowId { kind: kinds[index].into(), key, row };
            let due = queues[index].zip(dues[index]);
            let due = due.map(|(queue, at)| Due { queue: queue as u8, at: time(at) });
            page.push((id, Row { bytes, due, is_listed: listed[index] }));
        }
        Ok(page)
    }
}

impl<'a> Bounds<'a> {
    fn new(selection: &'a Selection) -> Self {
        match selection {
            Selection::One(row) => Self { start: row, end: None, is_reversed: false, limit: 1 },
            Selection::Range { range, is_reversed, limit } => Self {
                start: &range.start,
                end: Some(&range.end),
                is_reversed: *is_reversed,
                limit: *limit,
            },
        }
    }
}

/// Returns the indexes of `items`, in the order in which all operations of all nodes lock shards.
fn lock_order<T>(items: &[T], shard: impl Fn(&T) -> &Shard) -> Vec<usize> {
    let mut order = Vec::from_iter(0..items.len());
    order.sort_by_key(|index| shard(&items[*index]));
    order
}

/// Restores the original order of the items. `results[i]` belongs to the item `order[i]`.
pub(crate) fn in_given_order<T>(order: &[usize], results: Vec<T>) -> Vec<T> {
    assert_eq!(results.len(), order.len(), "each item has one result");
    let mut given = Vec::from_iter(order.iter().zip(results));
    given.sort_by_key(|(index, _)| **index);
    given.into_iter().map(|(_, result)| result).collect()
}

fn is_single(read: &Read) -> bool {
    matches!(read.rows, Selection::One(_))
}

/// Commits of different shards can write the same rows, so rows need a global lock order too.
fn writes_in_lock_order<'a>(commits: &[&'a Commit]) -> Vec<Write<'a>> {
    let mut writes = Vec::new();
    for (ordinal, commit) in (1..).zip(commits) {
        let first = writes.len();
        for (id, row) in &commit.writes {
            let shard = id.key.shard(commit.shard.count());
            writes.push(Write { ordinal, shard, id, row: row.as_ref(), is_expected: false });
        }
        for index in &commit.expected {
            writes[first + index].is_expected = true;
        }
    }
    writes.sort_by_key(|write| write.id);
    writes
}

fn hash_after(key: Option<&Key>) -> i64 {
    key.map_or(BEFORE_ALL, |key| key.hash().into())
}

fn bytes_after(bytes: Option<&Blob>) -> &[u8] {
    bytes.map_or(&[], Blob::as_bytes)
}

fn unsigned(outputs: &OutParameters, name: &str) -> Vec<u64> {
    outputs.array(name).into_iter().map(i64::cast_unsigned).collect()
}

/// Returns for each row the index of the item that has asked for it.
pub(crate) fn indexes(outputs: &OutParameters) -> impl Iterator<Item = usize> {
    outputs.array::<i32>("ordinals").into_iter().map(|ordinal| ordinal as usize - 1)
}

pub(crate) fn blobs(outputs: &OutParameters, name: &str) -> impl Iterator<Item = Blob> {
    outputs.array::<&[u8]>(name).into_iter().map(Blob::from)
}

fn keys(outputs: &OutParameters) -> impl Iterator<Item = Key> {
    let hashes = outputs.array::<i64>("hashes").into_iter();
    hashes.zip(blobs(outputs, "keys")).map(|(hash, bytes)| Key::from_parts(hash as u32, bytes))
}

fn time(millis: i64) -> WallTime {
    WallTime::from_millis(millis.cast_unsigned())
}

fn millis(time: WallTime) -> i64 {
    signed(time.as_millis())
}

fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
