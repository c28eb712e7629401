//! Measures journals of 100,000 keys; keys and values have 16 bytes.
//!
//! `cargo bench -p ordu-core --bench journal`

use std::collections::{BTreeMap, HashMap};

use divan::{AllocProfiler, Bencher, black_box};
use ordu_core::crdt::{Applied, Change, Delta, DeltaLimits, Journal, JournalCopy};
use ordu_core::{Blob, Incarnation, MemberId, NodeId};

#[global_allocator]
static ALLOCATIONS: AllocProfiler = AllocProfiler::system();

const KEYS: u64 = 100_000;
const WRITES: u64 = 1_000;
const SAMPLES: u32 = 30;

fn main() {
    divan::main();
}

fn member(name: &str) -> MemberId {
    let node = NodeId::new(name).expect("valid node id");
    MemberId::new(node, Incarnation { counter: 1, nonce: 1 })
}

/// Returns a key of 16 bytes. Consecutive numbers give keys that are far apart in key order.
fn key(number: u64) -> Blob {
    Blob::from(format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).as_str())
}

fn put(journal: &mut Journal, number: u64) -> Change {
    journal.put(key(number), Blob::from([7; 16].as_slice()))
}

fn journal(keys: impl IntoIterator<Item = u64>) -> Journal {
    let mut journal = Journal::new();
    for number in keys {
        put(&mut journal, number);
    }
    journal
}

/// Returns a copy of `journal`, with spare capacity as if the copy had been built from deltas.
fn copy(journal: &Journal) -> JournalCopy {
    let mut copy = JournalCopy::from(journal.clone());
    let mut ahead = journal.clone();
    put(&mut ahead, 0);
    let delta = ahead.delta(&member("a"), copy.head(), DeltaLimits::default());
    let _ = copy.apply(delta.expect("there are new entries"));
    copy
}

/// Measures how long a copy of `before` takes to apply `delta`.
///
/// All copies are made in advance, so that each sample uses a copy that is not in the CPU caches.
fn bench_apply(bencher: Bencher<'_, '_>, before: &Journal, delta: &Delta) {
    let mut copies: Vec<JournalCopy> = (0..SAMPLES).map(|_| copy(before)).collect();
    bencher
        .with_inputs(|| (copies.pop().expect("one copy per sample"), delta.clone()))
        .bench_local_values(|(mut copy, delta)| {
            assert!(matches!(black_box(copy.apply(delta)), Ok(Applied::Closed(_))));
            copy
        });
}

#[divan::bench(sample_count = 20)]
fn write_100k_keys(bencher: Bencher<'_, '_>) {
    let keys: Vec<Blob> = (0..KEYS).map(key).collect();
    bencher.bench_local(|| {
        let mut journal = Journal::new();
        for key in &keys {
            black_box(journal.put(key.clone(), key.clone()));
        }
        journal
    });
}

/// Measures the memory of a journal, including its keys and values, which are short.
#[divan::bench(sample_count = 5)]
fn memory_of_100k_entries(bencher: Bencher<'_, '_>) {
    let journal = journal(0..KEYS);
    bencher.bench_local(|| black_box(journal.clone()));
}

#[divan::bench(sample_count = SAMPLES, sample_size = 1)]
fn apply_1k_new_keys_onto_100k(bencher: Bencher<'_, '_>) {
    let mut journal = journal(0..KEYS);
    let before = journal.clone();
    put(&mut journal, 0);
    (KEYS..KEYS + WRITES).for_each(|number| drop(put(&mut journal, number)));
    let delta = journal
        .delta(&member("a"), KEYS + 1, DeltaLimits::default())
        .expect("there are new entries");
    bench_apply(bencher, &before, &delta);
}

/// The keys are spread over the whole journal.
#[divan::bench(sample_count = SAMPLES, sample_size = 1)]
fn apply_1k_old_keys_onto_100k(bencher: Bencher<'_, '_>) {
    let mut journal = journal(0..KEYS);
    let before = journal.clone();
    put(&mut journal, 0);
    (0..WRITES).for_each(|number| drop(put(&mut journal, number * (KEYS / WRITES))));
    let delta = journal
        .delta(&member("a"), KEYS + 1, DeltaLimits::default())
        .expect("there are new entries");
    bench_apply(bencher, &before, &delta);
}

/// A lower bound for comparison: the same inserts into two plain maps.
#[divan::bench(sample_count = 50)]
fn baseline_insert_1k_new_keys_into_100k(bencher: Bencher<'_, '_>) {
    let value = Blob::from([7; 16].as_slice());
    let map: HashMap<Blob, (u64, Blob)> =
        (0..KEYS).map(|number| (key(number), (number, value.clone()))).collect();
    let order: BTreeMap<u64, Blob> = (0..KEYS).map(|number| (number, key(number))).collect();
    let news: Vec<_> = (KEYS..KEYS + WRITES).map(|number| (key(number), value.clone())).collect();
    bencher.with_inputs(|| (map.clone(), order.clone(), news.clone())).bench_local_values(
        |(mut map, mut order, news)| {
            for (number, (key, value)) in (KEYS..).zip(news) {
                map.insert(key.clone(), (number, value));
                order.insert(number, key);
            }
            (map, order)
        },
    );
}

#[divan::bench(sample_count = 20)]
fn receive_100k_keys_in_deltas(bencher: Bencher<'_, '_>) {
    let journal = journal(0..KEYS);
    let mut deltas = Vec::new();
    let mut from = 0;
    while let Some(delta) = journal.delta(&member("a"), from, DeltaLimits::default()) {
        from = delta.to;
        deltas.push(delta);
    }
    bencher.with_inputs(|| deltas.clone()).bench_local_values(|deltas| {
        let mut copy = JournalCopy::new();
        for delta in deltas {
            let _ = black_box(copy.apply(delta));
        }
        assert_eq!(copy.head(), KEYS);
        copy
    });
}

#[divan::bench(sample_count = 50)]
fn delta_of_1k_of_100k_keys(bencher: Bencher<'_, '_>) {
    let mut journal = journal(0..KEYS);
    (0..WRITES).for_each(|number| drop(put(&mut journal, number * (KEYS / WRITES))));
    let member = member("a");
    bencher.bench_local(|| {
        let delta = journal.delta(&member, black_box(KEYS), DeltaLimits::default());
        assert_eq!(delta.as_ref().map(|delta| delta.entries.len()), Some(1_000));
        delta
    });
}
