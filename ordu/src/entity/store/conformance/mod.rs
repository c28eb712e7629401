//! The tests that each [`Store`] must pass. They need no particular runtime, and no clock.
//!
//! They cannot check that a commit survives a crash, so test that separately for your store.

mod rows;

use futures_util::future::{try_join, try_join_all};
use ordu_core::{Blob, WallTime};

use crate::entity::store::{
    Commit, CommitId, Due, DueQuery, DueRow, HeartbeatUpdate, Key, Manifest, Read, Row, RowId,
    Shard, Store, StoreError,
};

const SHARDS: u32 = 8;
const BATCH_MAX: u32 = 4_096;
const RACES: u64 = 40;

type Checked<T = ()> = Result<T, StoreError>;

/// Runs all tests. `a` and `b` lead to the same empty store, as they would on two nodes.
///
/// # Cancel safety
///
/// If the future is dropped, the rows that the tests have written stay in the store.
///
/// # Errors
///
/// Returns the first error of an operation.
///
/// # Panics
///
/// Panics if the store breaks its contract.
pub async fn check(a: &dyn Store, b: &dyn Store) -> Result<(), StoreError> {
    assert_eq!(a.export(None, 1).await?, [], "a store needs no manifest for an export");
    one_manifest_wins(a, b).await?;
    heartbeats_share_their_records(a, b).await?;
    export_returns_each_row_once(a, b).await?;
    each_open_gets_its_own_epoch(a, b).await?;
    only_the_current_epoch_commits(a, b).await?;
    repeated_and_late_commits_change_nothing(a, b).await?;
    commit_behind_a_gap_is_refused(a, b).await?;
    records_keep_their_bytes(a, b).await?;
    pages_follow_the_order_of_bytes(a, b).await?;
    large_pages_of_timers_are_whole(a, b).await?;
    racing_commit_precedes_the_open_or_fails(a, b).await?;
    racing_batches_end_with_the_higher_sequence(a, b).await?;
    racing_opens_do_not_deadlock(a, b).await?;
    largest_batches_keep_their_order(a, b).await?;
    rows::check(a, b).await
}

/// Tests that `store` refuses a commit whose [expected](Commit::expected) row is missing. Run it
/// after [`check`], unless your store can never lose a commit under running nodes.
///
/// # Cancel safety
///
/// If the future is dropped, the rows that the tests have written stay in the store.
///
/// # Errors
///
/// Returns the first error of an operation.
///
/// # Panics
///
/// Panics if the store breaks its contract.
pub async fn check_expected_rows(store: &dyn Store) -> Result<(), StoreError> {
    let sender = shard("expect", 0);
    let receiver = shard("expect", 1);
    store.open(&[sender.clone(), receiver.clone()], 1).await?;
    let message = |number: u64| receiver.row_id(receiver.own_key(), number.to_string().into());
    let send = |number| {
        let writes = vec![(message(number), Some(Row::plain("x".into())))];
        Commit::new(sender.clone(), 1, number, writes)
    };
    let mut take = put(&receiver, 1, 1);
    take.writes.extend([9, 2, 1].map(|number| (message(number), None)));
    take.expected = vec![2, 3];

    for number in [1, 2] {
        assert_eq!(store.commit(&[take.clone(), send(number)]).await?, [false, true]);
        assert_eq!(read(store, &receiver).await?, (1, None), "a refused commit writes nothing");
        flush(store).await?;
    }
    // The retry is accepted, although the first attempt has removed the rows.
    for _ in 0..2 {
        assert_eq!(store.commit(std::slice::from_ref(&take)).await?, [true]);
        assert_eq!(read(store, &receiver).await?, (1, Some(mark(1, 1))));
    }
    assert_eq!(store.commit(&[Commit { sequence: 2, ..take }]).await?, [false]);

    for number in 3..RACES {
        store.commit(&[send(number)]).await?;
        flush(store).await?;
        let writes = vec![(message(number), None)];
        let take = [Commit { writes, expected: vec![0], ..put(&receiver, 1, number - 1) }];
        let accepted = try_join_all([store.commit(&take), store.commit(&take)]).await?;
        assert_eq!(accepted, [[true]; 2], "a retry can race with the first attempt");
    }
    Ok(())
}

/// Waits for the rows that commits have written to other partitions.
async fn flush(store: &dyn Store) -> Checked {
    match store.partitioned() {
        Some(partitioned) => partitioned.flush().await,
        None => Ok(()),
    }
}

async fn one_manifest_wins(a: &dyn Store, b: &dyn Store) -> Checked {
    let manifest =
        |id: u64| Manifest { cluster: format!("it's \\ é{id}"), shards: SHARDS, id: !id };
    let proposed: Vec<_> = (0..8).map(manifest).collect();
    let starts = proposed.iter().zip([a, b].repeat(4)).map(|(own, store)| store.prepare(own));
    let found = try_join_all(Vec::from_iter(starts)).await?;
    let kept = a.prepare(&Manifest { shards: 1, ..manifest(9) }).await?;
    assert!(proposed.contains(&kept), "the first manifest must stay");
    assert_eq!(found, vec![kept; 8]);
    Ok(())
}

/// One heartbeat record stays, which no export may show.
async fn heartbeats_share_their_records(a: &dyn Store, b: &dyn Store) -> Checked {
    let beat = |member, record: &Blob, removed: &[u64]| HeartbeatUpdate {
        record: Some((member, record.clone())),
        removed: removed.to_vec(),
    };
    let short = Blob::from("\0");
    let long = Blob::from(vec![7; 16 << 10]);
    if a.heartbeat(&beat(u64::MAX, &long, &[])).await?.is_empty() {
        assert_eq!(
            b.heartbeat(&HeartbeatUpdate::default()).await?,
            [],
            "it keeps all heartbeat records, or none"
        );
        return Ok(());
    }
    let mut both = b.heartbeat(&beat(0, &short, &[5])).await?;
    both.sort();
    assert_eq!(both, [(0, short.clone()), (u64::MAX, long.clone())]);
    for _ in 0..RACES {
        let first = beat(0, &long, &[u64::MAX]);
        try_join(a.heartbeat(&first), b.heartbeat(&beat(u64::MAX, &long, &[0]))).await?;
    }
    a.heartbeat(&beat(0, &short, &[])).await?;
    let farewell = HeartbeatUpdate { record: None, removed: vec![u64::MAX] };
    assert_eq!(b.heartbeat(&farewell).await?, [(0, short)]);
    Ok(())
}

/// The second export removes each page before it asks for the next one.
async fn export_returns_each_row_once(a: &dyn Store, b: &dyn Store) -> Checked {
    let mut written = Vec::new();
    for shard in [shard("export", 0), shard("export", 7), shard("Export", 0)] {
        let mut commit = Commit { writes: Vec::new(), ..put(&shard, open(a, &shard).await?, 1) };
        let rows = [
            ("", "", 0),
            ("a", "", 4 << 20),
            ("a", "\0", 0),
            ("a", "b", 9),
            ("ab", "", 9),
            ("c", "d", 1),
        ];
        for (name, row, size) in rows {
            let id = shard.row_id(Key::from_parts(shard.own_key().hash(), name.into()), row.into());
            let due = (size == 9).then_some(due_at(5));
            let row = Row { bytes: vec![7; size].into(), due, is_listed: 9 < size };
            written.push((id.clone(), row.clone()));
            commit.writes.push((id, Some(row)));
        }
        assert_eq!(a.commit(&[commit]).await?, [true]);
    }
    for (limit, removes) in [(100, false), (2, true)] {
        let mut found = Vec::new();
        let mut after = None;
        while let page @ [.., (last, _)] = &b.export(after.as_ref(), limit).await?[..] {
            assert!(page.len() <= limit && found.len() < written.len(), "the export is too long");
            after = Some(last.clone());
            found.extend_from_slice(page);
            if !removes {
                continue;
            }
            for (id, _) in page {
                let shard = shard(&id.kind, id.key.shard(SHARDS));
                let epoch = open(a, &shard).await?;
                let writes = vec![(id.clone(), None)];
                a.commit(&[Commit::new(shard, epoch, 1, writes)]).await?;
            }
        }
        assert!(found.len() == written.len() && written.iter().all(|row| found.contains(row)));
    }
    assert!(a.export(None, 1).await?.is_empty(), "an export must not find removed rows");
    Ok(())
}

async fn each_open_gets_its_own_epoch(a: &dyn Store, b: &dyn Store) -> Checked {
    let opened = shard("open", 0);
    let mut epochs = try_join_all([a, b, a, b, a, b].map(|store| open(store, &opened))).await?;
    epochs.sort_unstable();
    assert!(epochs[0] == 1 && epochs.is_sorted_by(|low, high| low < high), "{epochs:?}");
    assert_eq!(read(b, &opened).await?, (epochs[5], None));
    for other in [shard("open", 1), shard("Open", 0)] {
        assert_eq!(a.commit(&[put(&other, 1, 1)]).await?, [false], "{other} was never opened");
        assert_eq!(read(b, &other).await?, (0, None));
    }
    Ok(())
}

async fn only_the_current_epoch_commits(a: &dyn Store, b: &dyn Store) -> Checked {
    let kept = shard("fence", 0);
    let taken = shard("fence", 1);
    let only = open(a, &kept).await?;
    let old = open(a, &taken).await?;
    let new = open(b, &taken).await?;
    let mut batch =
        [put(&taken, new, 1), put(&taken, old, 2), put(&taken, new + 1, 3), put(&kept, only, 1)];
    for _ in 0..2 {
        assert_eq!(a.commit(&batch).await?, [true, false, false, true]);
        assert_eq!(read(b, &taken).await?, (new, Some(mark(new, 1))));
        assert_eq!(read(b, &kept).await?, (only, Some(mark(only, 1))));
        for commit in &mut batch {
            commit.writes.clear();
        }
    }
    Ok(())
}

async fn repeated_and_late_commits_change_nothing(a: &dyn Store, b: &dyn Store) -> Checked {
    let shard = shard("repeat", 0);
    // Each epoch counts its sequences anew.
    for _ in 0..2 {
        let epoch = open(a, &shard).await?;
        let write = |sequence| put(&shard, epoch, sequence);
        let remove = |sequence| Commit { writes: vec![(own_id(&shard), None)], ..write(sequence) };
        for (commit, stored) in [
            (write(1), Some(1)),
            (write(2), Some(2)),
            (write(3), Some(3)),
            (write(1), Some(3)),
            (write(2), Some(3)),
            (remove(3), Some(3)),
            (Commit { writes: Vec::new(), ..write(4) }, Some(3)),
            (remove(4), None),
            (write(3), None),
            (remove(5), None),
        ] {
            assert_eq!(a.commit(std::slice::from_ref(&commit)).await?, [true], "{commit:?}");
            let expected = stored.map(|sequence| mark(epoch, sequence));
            assert_eq!(read(b, &shard).await?, (epoch, expected), "after {commit:?}");
        }
    }
    Ok(())
}

/// The owner of such a commit has seen one that the store has lost.
async fn commit_behind_a_gap_is_refused(a: &dyn Store, b: &dyn Store) -> Checked {
    const STEP: u64 = 1 << 33;
    let shard = shard("gap", 0);
    let reads = [Read::record(shard.clone(), shard.own_key())];
    let mut last = CommitId::default();
    for epoch in [STEP, 2 * STEP] {
        assert_eq!(a.open(std::slice::from_ref(&shard), STEP).await?, [epoch]);
        let check = |sequence| Commit { writes: Vec::new(), ..put(&shard, epoch, sequence) };
        for next in 1..=3 {
            assert_eq!(a.commit(&[check(next), check(next + 1)]).await?, [true, false]);
            let mixed = [check(next), check(next + 1), put(&shard, epoch, next + 1)];
            assert_eq!(a.commit(&mixed).await?, [true, false, false]);
            let page = b.read(&reads).await?.remove(0);
            assert_eq!(page.last, last, "only a write that takes effect is the last commit");
            let stored = (0 < last.epoch).then(|| mark(last.epoch, last.sequence));
            assert_eq!(page.into_bytes(), stored);

            assert_eq!(a.commit(&[put(&shard, epoch, next)]).await?, [true]);
            last = CommitId { epoch, sequence: next };
        }
    }
    Ok(())
}

async fn records_keep_their_bytes(a: &dyn Store, b: &dyn Store) -> Checked {
    let other = shard("Bytes", 7);
    let shard = shard("bytes", 7);
    let bytes = |length| Blob::from(&Vec::from_iter(0..=255).repeat(length / 256 + 1)[..length]);
    let key = |length: usize| Key::from_parts(u32::MAX, bytes(length.min(512)));
    let write = |length| (shard.record_id(key(length)), record(bytes(length)));
    let writes = [0, 1, 4 << 20].map(write).into();
    let epoch = open(a, &shard).await?;
    a.commit(&[Commit { writes, ..put(&shard, epoch, 1) }]).await?;
    let lengths = [1, 4 << 20, 2, 0, 1];
    let found = load(b, &lengths.map(|length| (shard.clone(), key(length)))).await?;
    let expected = lengths.map(|length| (epoch, (length != 2).then(|| bytes(length))));
    assert!(found == expected, "a load must return the exact bytes, in the order of its keys");
    let absent = [(other, key(1)), (shard, Key::from_parts(u32::MAX - 1, bytes(1)))];
    assert_eq!(load(b, &absent).await?, [(0, None), (epoch, None)]);
    assert!(load(b, &[]).await?.is_empty() && b.commit(&[]).await?.is_empty());
    assert!(b.open(&[], 1).await?.is_empty() && b.due(&[]).await?.is_empty());
    Ok(())
}

/// The second round moves, hides and removes records of the first.
async fn pages_follow_the_order_of_bytes(a: &dyn Store, b: &dyn Store) -> Checked {
    let names: [&[u8]; 8] = [b"", b"\0", b"B", b"a", b"a\0", b"b", b"\x80", b"\xff"];
    let times = [Some(256), None, Some(0), Some(1 << 41), Some(1), Some(256), Some(u64::MAX / 2)];
    let until = due_at(1 << 41);
    for (kind, round) in [("pages", 0), ("page", 1), ("page", 2)] {
        let mut listed = Vec::new();
        let mut queries = Vec::new();
        let mut due_pages = Vec::new();
        for shard in [0, 3, 4, 7].map(|number| shard(kind, number)) {
            let hashes = <[u32; 2]>::from(shard.hashes().into_inner());
            let keys = hashes.map(|hash| names.map(|name| Key::from_parts(hash, name.into())));
            let mut writes = Vec::new();
            let mut timers = Vec::new();
            for (index, key) in (round..).zip(keys.concat()) {
                let due = times[index % 7].map(due_at);
                let is_listed = index % 5 > 0;
                if index == 9 {
                    writes.push((shard.record_id(key), None));
                    continue;
                }
                if is_listed {
                    listed.push(key.clone());
                }
                if let Some(due) = due
                    && due < until
                {
                    timers.push(due_record(due, key.clone()));
                }
                let row = Row { bytes: "x".into(), due, is_listed };
                writes.push((shard.record_id(key), Some(row)));
            }
            writes.reverse();
            timers.sort();
            a.commit(&[Commit { writes, ..put(&shard, open(a, &shard).await?, 1) }]).await?;
            for (after, page) in pages(&timers) {
                queries.push(DueQuery {
                    shard: shard.clone(),
                    after: after.cloned(),
                    until,
                    limit: 3,
                });
                due_pages.push(page.to_vec());
            }
            queries.push(DueQuery { shard: shard.clone(), after: None, until, limit: 128 });
            due_pages.push(timers);
            queries.push(DueQuery { shard, after: None, until: due_at(0), limit: 1 });
            due_pages.push(Vec::new());
        }
        assert_eq!(b.due(&queries).await?, due_pages);
        for (after, page) in pages(&listed) {
            assert_eq!(b.scan(kind, after, 3).await?, page, "after {after:?}");
        }
    }
    Ok(())
}

/// The answer has about 3 MB.
async fn large_pages_of_timers_are_whole(a: &dyn Store, b: &dyn Store) -> Checked {
    let shard = shard("timers", 0);
    let due = due_at(5);
    let timer = |hash| due_record(due, Key::from_parts(hash, vec![7; 512].into()));
    let timers = Vec::from_iter((0..200).map(timer));
    let record = Row { bytes: "x".into(), due: Some(due), is_listed: true };
    let write = |timer: &DueRow| (shard.record_id(timer.key.clone()), Some(record.clone()));
    let writes = timers.iter().map(write).collect();
    a.commit(&[Commit { writes, ..put(&shard, open(a, &shard).await?, 1) }]).await?;

    let until = due_at(6);
    let query =
        |hash| DueQuery { shard: shard.clone(), after: Some(timer(hash)), until, limit: 128 };
    let pages = b.due(&Vec::from_iter((0..40).map(query))).await?;
    assert!(pages.iter().eq(timers[1..].windows(128).take(40)), "no page may be short or missing");
    Ok(())
}

/// Returns each cursor with the three items after it.
fn pages<T>(all: &[T]) -> Vec<(Option<&T>, &[T])> {
    (0..=all.len()).map(|at| (all[..at].last(), &all[at..all.len().min(at + 3)])).collect()
}

async fn racing_commit_precedes_the_open_or_fails(a: &dyn Store, b: &dyn Store) -> Checked {
    let shard = shard("race", 0);
    let mut accepted = None;
    let key = |hash| Key::from_parts(hash, Blob::default());
    let keys: Vec<_> = (0..100).map(|hash| (shard.clone(), key(hash))).collect();
    for race in 0..RACES {
        let epoch = open(a, &shard).await?;
        let old_owner = async {
            for sequence in 1..=3 {
                let write = |hash| (shard.record_id(key(hash)), record(mark(epoch, sequence)));
                let writes = (0..100).map(write).collect();
                if a.commit(&[Commit { writes, ..put(&shard, epoch, sequence) }]).await?[0] {
                    accepted = Some(mark(epoch, sequence));
                }
            }
            Ok(())
        };
        let new_owner = async {
            for _ in 0..race % 4 {
                read(b, &shard).await?;
            }
            Ok((open(b, &shard).await?, load(b, &keys).await?))
        };
        let ((), (new, first_read)) = try_join(old_owner, new_owner).await?;
        for found in [first_read, load(b, &keys).await?].concat() {
            assert_eq!(found, (new, accepted.clone()), "an owner must see all accepted commits");
        }
    }
    Ok(())
}

/// An abandoned attempt can run beside the next commit, with its shards in another order.
async fn racing_batches_end_with_the_higher_sequence(a: &dyn Store, b: &dyn Store) -> Checked {
    let shards: Vec<_> = (0..SHARDS).map(|number| shard("batch", number)).collect();
    a.open(&shards, 1).await?;
    for race in 1..RACES {
        let late: Vec<_> = shards.iter().map(|shard| put(shard, 1, 2 * race - 1)).collect();
        let mut next: Vec<_> = shards.iter().rev().map(|shard| put(shard, 1, 2 * race)).collect();
        next[0].writes = vec![(own_id(&next[0].shard), None)];
        let first = try_join_all([a.commit(&late), b.commit(&late)]).await?;
        assert_eq!(first, [[true; SHARDS as usize]; 2]);
        let results = try_join_all([a.commit(&late), b.commit(&next), b.commit(&late)]).await?;
        assert_eq!(results, [[true; SHARDS as usize]; 3]);
        assert_eq!(read(a, &next[0].shard).await?, (1, None));
        assert_eq!(read(a, &shards[0]).await?, (1, Some(mark(1, 2 * race))));
    }
    Ok(())
}

/// The first race creates the shards.
async fn racing_opens_do_not_deadlock(a: &dyn Store, b: &dyn Store) -> Checked {
    let rising = many_shards("deadlock", 256);
    let falling = Vec::from_iter(rising.iter().rev().cloned());
    let mut commits = Vec::new();
    for _ in 0..8 {
        let opens = try_join(a.open(&rising, 1), b.open(&falling, 1));
        let ((first, second), _) = try_join(opens, a.commit(&commits)).await?;
        commits.clear();
        for ((shard, first), second) in falling.iter().zip(first.into_iter().rev()).zip(second) {
            assert_ne!(first, second, "two owners of {shard} have one epoch");
            commits.push(put(shard, first.max(second), 1));
        }
    }
    Ok(())
}

/// Each third shard has a second epoch, and each hundredth tries to write a timer in the first.
async fn largest_batches_keep_their_order(a: &dyn Store, b: &dyn Store) -> Checked {
    let shards = many_shards("large", BATCH_MAX);
    a.open(&Vec::from_iter(shards.iter().step_by(3).cloned()), 1).await?;
    let epochs = Vec::from_iter([2, 1, 1].into_iter().cycle().take(shards.len()));
    assert!(b.open(&shards, 1).await? == epochs, "the epochs must have the order of the shards");

    let accepted = Vec::from_iter(epochs.iter().map(|epoch| *epoch == 1));
    let check = |shard| Commit::new(shard, 1, 1, Vec::new());
    let mut commits = Vec::from_iter(shards.iter().cloned().map(check));
    assert!(a.commit(&commits).await? == accepted, "each check must get its own result");

    let due = due_at(5);
    let mut pages = vec![Vec::new(); shards.len()];
    for (index, commit) in commits.iter_mut().enumerate().step_by(100) {
        let key = commit.shard.own_key();
        let record = Row { bytes: "x".into(), due: Some(due), is_listed: true };
        commit.writes.push((own_id(&commit.shard), Some(record)));
        if accepted[index] {
            pages[index].push(due_record(due, key));
        }
    }
    assert!(a.commit(&commits).await? == accepted, "checks and writes must keep their order");

    let query = |shard| DueQuery { shard, after: None, until: due_at(6), limit: 128 };
    let queries = Vec::from_iter(shards.into_iter().map(query));
    assert!(b.due(&queries).await? == pages, "the pages must have the order of the queries");
    Ok(())
}

/// Returns shards of several kinds. They are not sorted, because "10" precedes "2".
fn many_shards(prefix: &str, count: u32) -> Vec<Shard> {
    (0..count).map(|index| shard(&format!("{prefix}{}", index / SHARDS), index % SHARDS)).collect()
}

async fn open(store: &dyn Store, shard: &Shard) -> Checked<u64> {
    Ok(store.open(std::slice::from_ref(shard), 1).await?[0])
}

fn shard(kind: &str, number: u32) -> Shard {
    Shard::new(kind, number, SHARDS)
}

fn mark(epoch: u64, sequence: u64) -> Blob {
    format!("epoch {epoch}, sequence {sequence}").into()
}

fn record(bytes: Blob) -> Option<Row> {
    Some(Row { bytes, due: None, is_listed: true })
}

fn put(shard: &Shard, epoch: u64, sequence: u64) -> Commit {
    let writes = vec![(own_id(shard), record(mark(epoch, sequence)))];
    Commit::new(shard.clone(), epoch, sequence, writes)
}

async fn read(store: &dyn Store, shard: &Shard) -> Checked<(u64, Option<Blob>)> {
    Ok(load(store, &[(shard.clone(), shard.own_key())]).await?.remove(0))
}

/// Returns the epoch and the record for each entity.
async fn load(store: &dyn Store, entities: &[(Shard, Key)]) -> Checked<Vec<(u64, Option<Blob>)>> {
    let reads = entities.iter().map(|(shard, key)| Read::record(shard.clone(), key.clone()));
    let reads = Vec::from_iter(reads);
    let pages = store.read(&reads).await?;
    Ok(pages.into_iter().map(|page| (page.epoch, page.into_bytes())).collect())
}

fn own_id(shard: &Shard) -> RowId {
    shard.record_id(shard.own_key())
}

fn due_at(millis: u64) -> Due {
    Due { queue: 200, at: WallTime::from_millis(millis) }
}

fn due_record(due: Due, key: Key) -> DueRow {
    DueRow { due, key, row: Blob::default() }
}
