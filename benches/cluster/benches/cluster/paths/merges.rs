//! What the types that merge by themselves cost, beside those of `std`.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Instant;

use ordu::Merge as _;
use ordu::merge::{Counter, Map};

use crate::table::{Aim, Samples, TURNS, Unit, print_row};

pub(super) fn run() {
    for keys in [1_000, 100_000] {
        let mut samples: [Samples; 4] = Default::default();
        for _ in 0..TURNS {
            let (mut own, write) = timed(keys, || counters(keys));
            let (mut plain, plain_write) = timed(keys, || numbers(keys));
            let (other, plain_other) = (counters(keys), numbers(keys));
            let ((), merge) = timed(keys, || own.merge(other));
            let ((), sum) = timed(keys, || {
                plain_other.into_iter().for_each(|(key, it)| *plain.entry(key).or_default() += it);
            });
            black_box((own, plain));
            for (samples, seconds) in samples.iter_mut().zip([write, plain_write, merge, sum]) {
                samples.push(seconds);
            }
        }
        let [write, plain_write, merge, sum] = &samples;
        let row = format!("a new key in a `merge::Map` of {keys} counters, against a `BTreeMap`");
        print_row(&row, Unit::Seconds, [write, plain_write], Aim::None);
        print_row("… each key of a merge, against a sum", Unit::Seconds, [merge, sum], Aim::None);
    }
}

fn counters(keys: usize) -> Map<usize, Counter> {
    let mut map = Map::<_, Counter>::new();
    (0..keys).for_each(|step| *map.entry(step * 7_919 % keys).or_default() += 1);
    map
}

fn numbers(keys: usize) -> BTreeMap<usize, i64> {
    let mut map = BTreeMap::new();
    (0..keys).for_each(|step| *map.entry(step * 7_919 % keys).or_default() += 1);
    map
}

/// Returns the result of `work`, and its time for each key.
fn timed<T>(keys: usize, work: impl FnOnce() -> T) -> (T, f64) {
    let began = Instant::now();
    (work(), began.elapsed().as_secs_f64() / keys as f64)
}
