//! The tests of the rows within an entity.

use std::collections::BTreeMap;
use std::slice;

use futures_util::future::{try_join, try_join_all};
use ordu_core::Blob;

use super::{BATCH_MAX, Checked, RACES, SHARDS, due_at, flush, mark, open, pages, record, shard};
use crate::entity::store::{
    Commit, CommitId, Due, DueQuery, DueRow, Key, PAGE_BYTES, Page, ROW_KEY_BYTES_MAX, Read, Row,
    RowId, RowRange, Selection, Shard, Store,
};

const ROW_BYTES_MAX: usize = 8 << 20;

type Writes = Vec<(RowId, Option<Row>)>;

pub(super) async fn check(a: &dyn Store, b: &dyn Store) -> Checked {
    reads_find_exactly_the_selected_rows(a, b).await?;
    page_ends_with_the_row_that_fills_it(a, b).await?;
    largest_batches_of_reads_are_whole(a, b).await?;
    page_has_the_epoch_and_the_rows_of_one_moment(a, b).await?;
    only_the_epoch_of_the_writer_fences_foreign_rows(a, b).await?;
    commits_into_each_others_shards_do_not_deadlock(a, b).await?;
    any_row_can_be_due_in_its_own_shard(a, b).await?;
    foreign_rows_arrive_in_the_order_of_their_commits(a, b).await?;
    query_finds_only_the_rows_of_its_queue(a, b).await?;
    scan_passes_over_rows_that_are_no_records(a, b).await
}

/// An entity, and the rows that the store must have for it.
struct Entity {
    shard: Shard,
    key: Key,
    rows: BTreeMap<Blob, Blob>,
}

impl Entity {
    fn new(kind: &str, hash: u32, name: impl Into<Blob>) -> Self {
        let key = Key::from_parts(hash, name.into());
        Self { shard: shard(kind, key.shard(SHARDS)), key, rows: BTreeMap::new() }
    }

    fn id(&self, row: impl Into<Blob>) -> RowId {
        self.shard.row_id(self.key.clone(), row.into())
    }

    fn put(&mut self, row: impl Into<Blob>, bytes: impl Into<Blob>) -> (RowId, Option<Row>) {
        let id = self.id(row);
        let bytes = bytes.into();
        self.rows.insert(id.row.clone(), bytes.clone());
        (id, Some(Row::plain(bytes)))
    }

    fn remove(&mut self, row: impl Into<Blob>) -> (RowId, Option<Row>) {
        let id = self.id(row);
        self.rows.remove(&id.row);
        (id, None)
    }

    fn read(&self, rows: Selection) -> Read {
        Read { shard: self.shard.clone(), key: self.key.clone(), rows }
    }

    fn expected(&self, selection: &Selection) -> Vec<(Blob, Blob)> {
        let rows = self.rows.iter().map(|(row, bytes)| (row.clone(), bytes.clone()));
        match selection {
            Selection::One(wanted) => rows.filter(|(row, _)| row == wanted).collect(),
            Selection::Range { range, is_reversed: false, .. } => {
                selection.take_page(rows.filter(|(row, _)| range.contains(row)))
            }
            Selection::Range { range, is_reversed: true, .. } => {
                selection.take_page(rows.rev().filter(|(row, _)| range.contains(row)))
            }
        }
    }

    /// Reads all `selections` in one batch.
    async fn verify(&self, store: &dyn Store, selections: &[Selection]) -> Checked<Vec<Page>> {
        let reads = Vec::from_iter(selections.iter().map(|rows| self.read(rows.clone())));
        let pages = store.read(&reads).await?;
        assert_eq!(pages.len(), reads.len(), "each read must get a page");
        for (page, read) in pages.iter().zip(&reads) {
            let expected = self.expected(&read.rows);
            assert_eq!(page.rows.len(), expected.len(), "the number of rows for {read:?}");
            assert!(page.rows == expected, "the page has wrong rows for {read:?}");
        }
        Ok(pages)
    }
}

/// The neighbours differ from the first entity where a careless encoding would join them. The
/// second round replaces and removes rows.
async fn reads_find_exactly_the_selected_rows(a: &dyn Store, b: &dyn Store) -> Checked {
    let short: [&[u8]; 9] = [b"", b"\0", b"\0\0", b"B", b"a", b"a\0", b"ab", b"\x80", b"\xff"];
    let mut names = short.map(Blob::from).to_vec();
    names.push(noise(ROW_KEY_BYTES_MAX));
    names.push(vec![0xff; ROW_KEY_BYTES_MAX].into());
    let mut entities = [
        Entity::new("rows", 255, "k"),
        Entity::new("rows", 255, ""),
        Entity::new("rows", 255, "k\0"),
        Entity::new("rows", 255, "ka"),
        Entity::new("rows", 255, b"k\xff"),
        Entity::new("rows", 255, noise(512)),
        Entity::new("rows", 254, "k"),
        Entity::new("rows", 256, "k"),
        Entity::new("rows", u32::MAX, [0xff; 512]),
        Entity::new("row", 255, "k"),
        Entity::new("row", 255, "sk"),
        Entity::new("rowsk", 255, ""),
    ];
    let mut few = Vec::from_iter(names.iter().cloned().map(Selection::One));
    few.extend([whole(false), whole(true)]);
    for round in 0..2 {
        let mut writes = Vec::new();
        for (number, entity) in entities.iter_mut().enumerate() {
            for (index, name) in names.iter().enumerate() {
                writes.push(match (round, (number + index) % 4) {
                    (1, 0) => entity.remove(name.clone()),
                    (_, 1) => entity.put(name.clone(), ""),
                    _ => entity.put(name.clone(), format!("{round} {number} {index}")),
                });
            }
        }
        let epoch = write(a, &entities[0].shard, writes).await?;
        for entity in &entities {
            entity.verify(b, &few).await?;
        }
        Entity::new("rows", 255, "j").verify(b, &few).await?;
        let pages = entities[0].verify(b, &all_ranges(&names)).await?;
        assert!(pages.iter().all(|page| page.epoch == epoch), "each page must have the epoch");
    }
    Ok(())
}

/// Returns the ranges between all pairs of bounds, also the empty and the inverted ones.
fn all_ranges(names: &[Blob]) -> Vec<Selection> {
    let bounds = [names, &[Blob::from("aa"), above_all()]].concat();
    let mut selections = Vec::new();
    for start in &bounds {
        for end in &bounds {
            for is_reversed in [false, true] {
                for limit in [1, 3, usize::MAX] {
                    let range = RowRange { start: start.clone(), end: end.clone() };
                    selections.push(Selection::Range { range, is_reversed, limit });
                }
            }
        }
    }
    selections
}

async fn page_ends_with_the_row_that_fills_it(a: &dyn Store, b: &dyn Store) -> Checked {
    let directions = [whole(false), whole(true)];
    // In both directions, the first two rows have `size` bytes with their keys.
    for (size, length) in [(PAGE_BYTES - 1, 3), (PAGE_BYTES, 2), (PAGE_BYTES + 1, 2)] {
        let mut entity = Entity::new("full", 0, size.to_string());
        let mut writes = Vec::from(["a", "d"].map(|row| entity.put(row, vec![7; size - 3])));
        writes.extend(["b", "c"].map(|row| entity.put(row, "x")));
        write(a, &entity.shard, writes).await?;
        let pages = entity.verify(b, &directions).await?;
        assert!(pages.iter().all(|page| page.rows.len() == length));
    }

    let mut entity = Entity::new("full", 0, "keys alone");
    let count = PAGE_BYTES / ROW_KEY_BYTES_MAX;
    let long_row = |number: usize| format!("{number:0ROW_KEY_BYTES_MAX$}");
    let writes = (0..=count).map(|number| entity.put(long_row(number), "")).collect();
    write(a, &entity.shard, writes).await?;
    let pages = entity.verify(b, &directions).await?;
    assert!(pages.iter().all(|page| page.rows.len() == count));
    Ok(())
}

/// One batch has the most reads, and the other one the largest rows.
async fn largest_batches_of_reads_are_whole(a: &dyn Store, b: &dyn Store) -> Checked {
    let mut entity = Entity::new("batch of reads", 0, "many");
    let rows = Vec::from_iter((0..BATCH_MAX).map(|number| Blob::from(number.to_string())));
    let writes = rows.iter().step_by(3).map(|row| entity.put(row.clone(), row.clone())).collect();
    write(a, &entity.shard, writes).await?;
    entity.verify(b, &Vec::from_iter(rows.into_iter().map(Selection::One))).await?;

    let mut entity = Entity::new("batch of reads", 0, "large");
    let writes = vec![entity.put("a", vec![7; ROW_BYTES_MAX]), entity.put("b", "x")];
    write(a, &entity.shard, writes).await?;
    let one = |row: &str| Selection::One(row.into());
    entity.verify(b, &[one("a"), one("b"), whole(false), one("c"), one("b")]).await?;
    Ok(())
}

/// Each epoch has one commit. It replaces all rows, removes the lowest, and adds a highest.
async fn page_has_the_epoch_and_the_rows_of_one_moment(a: &dyn Store, b: &dyn Store) -> Checked {
    const ROWS: u64 = 100;
    let entity = Entity::new("moment", 0, "k");
    let rows_of = |epoch: u64| {
        let numbers = if epoch == 0 { 0..0 } else { epoch..epoch + ROWS };
        Vec::from_iter(numbers.map(|number| (Blob::from(number.to_be_bytes()), mark(epoch, 1))))
    };
    let reads = [entity.read(whole(false))];
    for epoch in 1..=RACES {
        let mut writes = vec![(entity.id((epoch - 1).to_be_bytes()), None)];
        for (row, bytes) in rows_of(epoch) {
            writes.push((entity.id(row), Some(Row::plain(bytes))));
        }
        let moments = [(epoch - 1, epoch - 1), (epoch, epoch - 1), (epoch, epoch)];
        let moments = moments.map(|(epoch, written)| {
            let last = CommitId { epoch: written, sequence: written.min(1) };
            Page { epoch, last, rows: rows_of(written) }
        });
        let reader = async {
            let mut rest = &moments[..];
            for _ in 0..4 {
                let page = b.read(&reads).await?.remove(0);
                let place = rest.iter().position(|moment| *moment == page);
                rest = &rest[place.expect("a page must be of one moment, and of no earlier one")..];
            }
            Ok(())
        };
        try_join(write(a, &entity.shard, writes), reader).await?;
    }
    Ok(())
}

async fn only_the_epoch_of_the_writer_fences_foreign_rows(a: &dyn Store, b: &dyn Store) -> Checked {
    let all = [whole(false)];
    let sender = shard("sender", 0);
    let old = open(a, &sender).await?;
    let epoch = open(a, &sender).await?;
    let mut receiver = Entity::new("sender", u32::MAX, "k");
    let mut unopened = Entity::new("receiver", 1 << 31, "k");
    for _ in 0..=epoch {
        open(b, &receiver.shard).await?;
    }

    let writes = vec![receiver.put("mail", "new"), unopened.put("mail", "new")];
    let send = Commit::new(sender, epoch, 1, writes);
    let writes = vec![(receiver.id("mail"), None), (unopened.id("old"), record("old".into()))];
    let refused = Commit { epoch: old, writes, ..send.clone() };
    let refused_too = Commit { epoch: epoch + 1, ..refused.clone() };
    assert_eq!(a.commit(&[refused, send.clone(), refused_too]).await?, [false, true, false]);
    flush(b).await?;
    assert_eq!(receiver.verify(b, &all).await?[0].epoch, epoch + 1);
    assert_eq!(unopened.verify(b, &all).await?[0].epoch, 0, "a write opens no shard");

    // The sequence of the sender does not count for the receiver.
    let writes = vec![receiver.remove("mail")];
    let take = Commit::new(receiver.shard.clone(), epoch + 1, 1, writes);
    assert_eq!(b.commit(&[take]).await?, [true]);
    receiver.verify(a, &all).await?;

    // Neither a new owner of the receiver nor one of the sender lets the row return.
    open(b, &receiver.shard).await?;
    assert_eq!(a.commit(slice::from_ref(&send)).await?, [true]);
    flush(a).await?;
    receiver.verify(b, &all).await?;
    open(b, &send.shard).await?;
    assert_eq!(a.commit(&[send]).await?, [false]);
    receiver.verify(b, &all).await?;
    Ok(())
}

/// Each commit removes the row of the one before it, so a late or repeated one would leave its row.
async fn foreign_rows_arrive_in_the_order_of_their_commits(
    a: &dyn Store,
    b: &dyn Store,
) -> Checked {
    let sender = shard("ordered", 0);
    let mut receiver = Entity::new("ordered", u32::MAX, "k");
    let mut number = 0_u64;
    for _ in 0..2 {
        let epoch = open(a, &sender).await?;
        for sequence in 1..=RACES {
            let removal = receiver.remove(number.to_be_bytes());
            number += 1;
            let writes = vec![removal, receiver.put(number.to_be_bytes(), "x")];
            assert_eq!(
                a.commit(&[Commit::new(sender.clone(), epoch, sequence, writes)]).await?,
                [true]
            );
        }
    }
    try_join(flush(a), flush(b)).await?;
    receiver.verify(b, &[whole(false)]).await.map(drop)
}

/// Both commits write the same rows in opposite orders, and each removes what the other puts.
async fn commits_into_each_others_shards_do_not_deadlock(a: &dyn Store, b: &dyn Store) -> Checked {
    let entities = [Entity::new("left", 0, "k"), Entity::new("right", u32::MAX, "k")];
    let rows = |entity: &Entity| Vec::from_iter((0..50_u8).map(|row| entity.id([row])));
    let ids = entities.each_ref().map(rows).concat();
    let reads = entities.each_ref().map(|entity| entity.read(whole(false)));
    for _ in 0..RACES / 4 {
        let put = |id: &RowId| (id.clone(), Some(Row::plain("first".into())));
        write(a, &entities[0].shard, ids.iter().map(put).collect()).await?;
        let mut commits = Vec::new();
        for (side, entity) in entities.iter().enumerate() {
            let row = |index: usize| (index % 2 == side).then(|| Row::plain([side as u8].into()));
            let mut writes = Vec::from_iter(ids.iter().cloned().zip((0..).map(row)));
            if side == 1 {
                writes.reverse();
            }
            let epoch = open(a, &entity.shard).await?;
            commits.push([Commit::new(entity.shard.clone(), epoch, 1, writes)]);
        }
        let accepted = try_join_all([a.commit(&commits[0]), b.commit(&commits[1])]).await?;
        assert_eq!(accepted, [[true]; 2]);
        try_join(flush(a), flush(b)).await?;
        for page in b.read(&reads).await? {
            let is_of_one_commit = page.rows.iter().all(|(_, bytes)| *bytes == page.rows[0].1);
            assert!(page.rows.len() == 25 && is_of_one_commit, "the later commit must win");
        }
    }
    Ok(())
}

/// Another shard writes the rows. The second round moves, keeps, clears and removes due times.
async fn any_row_can_be_due_in_its_own_shard(a: &dyn Store, b: &dyn Store) -> Checked {
    let writer = shard("writer", 0);
    let entities = ["k", "k\0", "ka"].map(|name| Entity::new("inbox", u32::MAX, name));
    let names = ["", "\0", "a", "b"].map(Blob::from);
    let names = [&names[..], &[noise(ROW_KEY_BYTES_MAX)]].concat();
    let ids = entities.iter().flat_map(|entity| names.iter().cloned().map(|name| entity.id(name)));
    let ids = Vec::from_iter(ids);
    let until = due_at(9);
    let query = |shard, after| DueQuery { shard, after, until, limit: 3 };
    for times in [&[Some(5)][..], &[Some(5), Some(2), None, Some(9), Some(5), Some(8)]] {
        let mut writes = Vec::new();
        let mut expected = Vec::new();
        for (index, (id, time)) in ids.iter().zip(times.iter().cycle()).enumerate() {
            let due = time.map(due_at);
            let is_removed = 1 < times.len() && index == 6;
            let row = Row { due, ..Row::plain(Blob::default()) };
            writes.push((id.clone(), (!is_removed).then_some(row)));
            if let Some(due) = due.filter(|due| *due < until && !is_removed) {
                expected.push(DueRow { due, key: id.key.clone(), row: id.row.clone() });
            }
        }
        expected.sort();
        write(a, &writer, writes).await?;

        let mut queries = vec![query(writer.clone(), None), query(shard("inbox", 0), None)];
        let mut due_pages = vec![&[][..]; 2];
        for (after, page) in pages(&expected) {
            queries.push(query(entities[0].shard.clone(), after.cloned()));
            due_pages.push(page);
        }
        assert_eq!(b.due(&queries).await?, due_pages);
    }
    Ok(())
}

/// The second round moves each row to another queue, and keeps its time.
async fn query_finds_only_the_rows_of_its_queue(a: &dyn Store, b: &dyn Store) -> Checked {
    let entity = Entity::new("queues", 0, "k");
    for queues in [[0, 1, 128, 255], [1, 128, 255, 0]] {
        let due_row = |(index, queue): (u8, u8)| DueRow {
            due: Due { queue, ..due_at((index % 7).into()) },
            key: entity.key.clone(),
            row: [index].into(),
        };
        let mut all = Vec::from_iter((0..).zip(queues.repeat(7)).map(due_row));
        all.sort();
        let put = |DueRow { due, row, .. }: &DueRow| {
            (entity.id(row.clone()), Some(Row { due: Some(*due), ..Row::plain("x".into()) }))
        };
        write(a, &entity.shard, all.iter().map(put).collect()).await?;

        let mut queries = Vec::new();
        let mut due_pages = Vec::new();
        for queue in [0, 1, 2, 128, 255] {
            let until = Due { queue, ..due_at(5) };
            let first = DueQuery { shard: entity.shard.clone(), after: None, until, limit: 3 };
            let expected = Vec::from_iter(all.iter().filter(|row| first.matches(row)).cloned());
            for (after, page) in pages(&expected) {
                queries.push(DueQuery { after: after.cloned(), ..first.clone() });
                due_pages.push(page.to_vec());
            }
        }
        assert_eq!(b.due(&queries).await?, due_pages);
    }
    Ok(())
}

/// Each entity has many rows. The second has no record, and the record of the fourth is hidden.
async fn scan_passes_over_rows_that_are_no_records(a: &dyn Store, b: &dyn Store) -> Checked {
    let entities = ["a", "b", "c", "d", "e"].map(|name| Entity::new("crowded", 0, name));
    let mut writes = Vec::new();
    for entity in &entities {
        let put = |row: u8| (entity.id([row]), Some(Row::plain("x".into())));
        writes.extend((0..=u8::MAX).map(put));
    }
    writes.push((entities[3].id(""), Some(Row::plain("x".into()))));
    let listed = [0, 2, 4].map(|index| &entities[index]);
    writes.extend(listed.map(|entity| (entity.id(""), record("x".into()))));
    write(a, &entities[0].shard, writes).await?;
    assert_eq!(b.kinds().await?.iter().filter(|kind| *kind == "crowded").count(), 1);
    let keys = listed.map(|entity| entity.key.clone());
    for (after, page) in pages(&keys) {
        assert_eq!(b.scan("crowded", after, 3).await?, page, "after {after:?}");
    }
    assert_eq!(b.scan("crowded", Some(&entities[1].key), 1).await?, keys[1..2]);

    // The removal of a row leaves the record listed, and that of a record leaves the rows.
    let writes = vec![(entities[0].id([0]), None), (entities[2].id(""), None)];
    write(a, &entities[0].shard, writes).await?;
    assert_eq!(b.scan("crowded", None, 3).await?, [keys[0].clone(), keys[2].clone()]);
    assert_eq!(b.read(&[entities[2].read(whole(false))]).await?[0].rows.len(), 256);
    Ok(())
}

/// Commits `writes` in a new epoch of `shard`, and returns that epoch.
async fn write(store: &dyn Store, shard: &Shard, writes: Writes) -> Checked<u64> {
    let epoch = open(store, shard).await?;
    let commit = Commit::new(shard.clone(), epoch, 1, writes);
    assert_eq!(store.commit(&[commit]).await?, [true]);
    flush(store).await?;
    Ok(epoch)
}

/// Selects all rows of an entity, with its record.
fn whole(is_reversed: bool) -> Selection {
    let range = RowRange { start: Blob::default(), end: above_all() };
    Selection::Range { range, is_reversed, limit: usize::MAX }
}

fn above_all() -> Blob {
    vec![0xff; ROW_KEY_BYTES_MAX + 1].into()
}

/// Returns bytes that do not compress, so that they test the size of an index entry.
fn noise(length: usize) -> Blob {
    Vec::from_iter((0..length).map(|index| Key::new(index.to_string()).hash() as u8)).into()
}
