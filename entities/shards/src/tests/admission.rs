//! Admission control, in front of a model cluster that slows down as its queue grows.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::Time;
use proptest::prelude::*;

use crate::calls::fair_queue::FairQueue;
use crate::store::Key;
use crate::tests::world::ms;
use crate::{Admission, QueuePosition};

const TIMEOUT: Duration = ms(5_000);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Fate {
    Pending,
    Answered,
    RefusedAtOnce,
    GaveUp,
    TimedOut,
}

struct Call {
    began: Time,
    /// How long its method takes. That uses none of the cluster's capacity.
    method: Duration,
    fate: Fate,
}

enum Due {
    Response { delay: Duration },
    GiveUp(QueuePosition),
}

struct Cluster {
    now: Time,
    admission: Admission<usize>,
    /// The work for one call, and the latency of an idle cluster.
    cost: Duration,
    latency: Duration,
    busy_until: Time,
    /// The size of each message.
    bytes: usize,
    calls: Vec<Call>,
    agenda: BTreeMap<Time, Vec<(usize, Due)>>,
}

impl Cluster {
    fn new(calls_per_second: u32, latency: Duration) -> Self {
        Self {
            now: Time::ZERO,
            admission: Admission::default(),
            cost: ms(1_000) / calls_per_second,
            latency,
            busy_until: Time::ZERO,
            bytes: 0,
            calls: Vec::new(),
            agenda: BTreeMap::new(),
        }
    }

    fn call(&mut self, kind: &str, key: usize, method: Duration) -> usize {
        let call = self.calls.len();
        self.calls.push(Call { began: self.now, method, fate: Fate::Pending });
        let key = Key::new(key.to_le_bytes());
        if self.admission.try_admit(self.bytes) {
            self.send(call);
        } else if let Some((position, until)) =
            self.admission.enqueue(self.now, kind, &key, self.bytes, self.now + TIMEOUT, call)
        {
            self.agenda.entry(until).or_default().push((call, Due::GiveUp(position)));
        } else {
            self.calls[call].fate = Fate::RefusedAtOnce;
        }
        call
    }

    /// Beyond a second of backlog, each call costs three times as much, as if consensus suffered.
    fn send(&mut self, call: usize) {
        let factor = if ms(1_000) < self.backlog() { 3 } else { 1 };
        self.busy_until = self.busy_until.max(self.now) + factor * self.cost;
        let delay = self.backlog() + self.latency;
        let at = self.now + delay + self.calls[call].method;
        self.agenda.entry(at).or_default().push((call, Due::Response { delay }));
    }

    fn backlog(&self) -> Duration {
        self.busy_until.since(self.now)
    }

    fn pass(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now = self.now + ms(1);
            while let Some(entry) =
                self.agenda.first_entry().filter(|first| *first.key() <= self.now)
            {
                for (call, due) in entry.remove() {
                    self.handle(call, &due);
                }
            }
            self.admission.tick(self.now, self.backlog());
            while let Some(call) = self.admission.poll_admitted() {
                self.send(call);
            }
        }
    }

    fn handle(&mut self, call: usize, due: &Due) {
        let call = &mut self.calls[call];
        match *due {
            Due::Response { delay } => {
                self.admission.finish(self.now, self.bytes, Some(delay));
                let is_late = TIMEOUT < self.now.since(call.began);
                call.fate = if is_late { Fate::TimedOut } else { Fate::Answered };
            }
            Due::GiveUp(position) => {
                if self.admission.cancel(position).is_some() {
                    call.fate = Fate::GaveUp;
                }
            }
        }
    }

    fn count(&self, fate: Fate) -> usize {
        self.calls.iter().filter(|call| call.fate == fate).count()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(12)))]

    #[test]
    fn flood_is_answered_at_capacity_and_spares_a_light_user(
        // In a slower cluster, the initial limit alone causes a second of backlog.
        capacity in 7..30_usize,
        factor in 2..=5_usize,
        latency in prop::sample::select(&[1, 10, 100][..]),
        is_spread: bool,
    ) {
        check_flood(100 * capacity, factor, ms(latency), is_spread);
    }
}

/// At this rate, the same four keys come first whenever the queue has room, so their backlogs grow.
#[test]
fn call_behind_a_long_backlog_of_its_entity_is_refused_at_once() {
    check_flood(700, 2, ms(100), false);
}

#[test]
fn short_backlog_is_not_mistaken_for_a_long_one() {
    let mut queue = FairQueue::new();
    for key in (0..100_u8).chain([0; 999]) {
        queue.push("cart", &Key::new([key]), (), 1);
    }
    let ahead = |key: u8| queue.weight_ahead("cart", &Key::new([key]), 1);
    assert_eq!([ahead(200), ahead(1), ahead(0)], [100, 200, 1_198]);
}

/// A flood that is spread over all keys of a kind spares only other kinds.
fn check_flood(capacity: usize, factor: usize, latency: Duration, is_spread: bool) {
    let mut cluster = Cluster::new(capacity as u32, latency);
    let (keys, light_kind) = if is_spread { (usize::MAX, "other") } else { (60, "flooded") };
    let mut light = Vec::new();
    let mut gave_up_early = 0;
    for period in 0..3 {
        let before = cluster.count(Fate::Answered);
        for _ in 0..500 {
            for _ in 0..factor * capacity / 100 {
                cluster.call("flooded", cluster.calls.len() % keys, Duration::ZERO);
            }
            light.push(cluster.call(light_kind, 60 + light.len(), Duration::ZERO));
            cluster.pass(10);
        }
        let answered = cluster.count(Fate::Answered) - before;
        assert!(capacity * 5 * 8 / 10 <= answered, "{answered} in period {period}");
        if period == 1 {
            gave_up_early = cluster.count(Fate::GaveUp);
        }
    }
    // The wait is an estimate from a limit that moves, so a few calls are refused only later.
    let excess = (factor - 1) * capacity * 5;
    let late = cluster.count(Fate::GaveUp) - gave_up_early;
    assert!(late <= excess / 100, "{late} of {excess} excess calls were not refused at once");
    cluster.pass(5_000);
    assert!(light.iter().all(|call| cluster.calls[*call].fate == Fate::Answered));
    assert_eq!(cluster.count(Fate::TimedOut) + cluster.count(Fate::Pending), 0);
    assert!(cluster.admission.try_admit(0));
}

#[test]
fn burst_of_10_000_calls_waits_and_succeeds() {
    for (latency, method) in [(1, 0), (200, 0), (1, 2_000)] {
        let mut cluster = Cluster::new(5_000, ms(latency));
        for key in 0..10_000 {
            cluster.call("cart", key, ms(method));
        }
        cluster.pass(5_000);
        assert_eq!(cluster.count(Fate::Answered), 10_000, "{latency} ms, {method} ms");
    }
}

#[test]
fn calls_to_stuck_entities_lock_out_no_other() {
    let mut cluster = Cluster::new(5_000, ms(1));
    for key in 0..3_000 {
        cluster.call("cart", key % 3, ms(60_000));
    }
    for key in 3..20 {
        let call = cluster.call("cart", key, Duration::ZERO);
        cluster.pass(400);
        assert_eq!(cluster.calls[call].fate, Fate::Answered, "{key}");
    }
}

#[test]
fn only_probes_pass_while_the_store_is_silent() {
    let mut admission = Admission::default();
    while admission.try_admit(0) {}
    for _ in 0..100 {
        admission.enqueue(Time::ZERO, "cart", &Key::new("7"), 0, Time::ZERO + TIMEOUT, ()).unwrap();
    }
    for (now, store_delay, admitted) in [(1_000, 1_000, 2), (2_000, 1, 98)] {
        admission.tick(Time::from_millis(now), ms(store_delay));
        assert_eq!(core::iter::from_fn(|| admission.poll_admitted()).count(), admitted);
    }
}

#[test]
fn limit_recovers_under_load_after_the_store_has_become_slower_for_good() {
    let mut cluster = Cluster::new(5_000, ms(1));
    let mut answered = 0;
    for (latency, seconds) in [(1, 1), (120, 15), (120, 5)] {
        cluster.latency = ms(latency);
        answered = cluster.count(Fate::Answered);
        for _ in 0..1_000 * seconds {
            for key in 0..6 {
                cluster.call("cart", key, Duration::ZERO);
            }
            cluster.pass(1);
        }
    }
    assert!(20_000 < cluster.count(Fate::Answered) - answered);
}

#[test]
fn call_with_a_short_timeout_can_wait_too() {
    let queued = Admission::default().enqueue(
        Time::ZERO,
        "cart",
        &Key::new("7"),
        0,
        Time::from_millis(80),
        (),
    );
    assert_eq!(queued.unwrap().1, Time::from_millis(30));
}

#[test]
fn flood_of_large_calls_causes_no_long_backlog_even_at_its_start() {
    let mut cluster = Cluster { bytes: 50_000, ..Cluster::new(150, ms(5)) };
    for call in 0..10_000 {
        cluster.call("album", call % 60, Duration::ZERO);
        cluster.pass(1);
        assert!(cluster.backlog() < ms(500), "{:?} after {call} calls", cluster.backlog());
    }
    assert!(1_400 <= cluster.count(Fate::Answered));
}

#[test]
fn small_call_overtakes_a_flood_of_large_ones() {
    let mut admission = Admission::default();
    while admission.try_admit(0) {}
    for (key, bytes) in (0..60_u8).map(|key| (key, 50_000)).chain([(60, 0)]) {
        admission
            .enqueue(Time::ZERO, "album", &Key::new([key]), bytes, Time::ZERO + TIMEOUT, key)
            .unwrap();
    }
    admission.finish(Time::ZERO, 0, None);
    assert_eq!(admission.poll_admitted(), Some(60));
}
