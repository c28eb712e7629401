//! The rows about counters with 1 kB of state. Each call takes a random key.

use std::fs;
use std::time::Instant;

use super::client::{CONNECTIONS, LoneCaller, call_at_once, request};
use super::service::{Backend, Service};
use crate::table::{Aim, Samples, Scale, TURNS, Unit, print_row, print_skipped, take_turns};

const KEYS: usize = 10_000;
const MANY_KEYS: usize = 500_000;
const RESTARTS: usize = 3;

/// A service in which each of `keys` counters exists.
struct Counters {
    service: Service,
    keys: usize,
    scale: Scale,
}

impl Counters {
    async fn fill(service: Service, keys: usize, scale: Scale) -> Self {
        let keys = scale.count(keys);
        let next = move |key, _| (key < keys).then(|| write(key, ""));
        call_at_once(&service.addresses(), next).await;
        Self { service, keys, scale }
    }

    async fn write_rate(&self, headers: fn() -> String) -> f64 {
        let keys = self.keys;
        let turn = 2 * self.scale.turn();
        let next = move |_, time| (time < turn).then(|| write(fastrand::usize(..keys), &headers()));
        call_at_once(&self.service.addresses(), next).await
    }

    /// Returns the mean seconds of a call, and its mean bytes to the disks.
    async fn lone_call(&self, method: &str) -> (f64, f64) {
        let mut caller = LoneCaller::new(&self.service.addresses()).await;
        let next = || request(&format!("{method} /counters/{}", fastrand::usize(..self.keys)), "");
        let before = self.service.written_bytes();
        let seconds = caller.time(self.scale.turn(), next).await;
        (seconds, (self.service.written_bytes() - before) / caller.calls() as f64)
    }
}

pub(super) fn write(key: usize, headers: &str) -> String {
    request(&format!("POST /counters/{key}"), headers)
}

pub(crate) async fn idempotency(backend: &Backend, scale: Scale) {
    let counters = Counters::fill(Service::ordu(backend), KEYS, scale).await;
    let new_key = || format!("idempotency-key: {:032x}\r\n", fastrand::u128(..));
    let headers: [fn() -> String; 2] = [new_key, String::new];
    let rates = take_turns(&headers, async |headers| counters.write_rate(*headers).await).await;
    let row = format!("{backend}: rate with an idempotency key on each call, against none");
    print_row(&row, Unit::PerSecond, rates.each_ref(), Aim::RatioAtLeast(0.75));
}

pub(crate) async fn stale_reads(backend: &Backend, scale: Scale) {
    let counters = Counters::fill(Service::ordu(backend), KEYS, scale).await;
    let times = take_turns(&["stale", "counters"], async |route| {
        let mut caller = LoneCaller::new(&counters.service.addresses()).await;
        let next = || request(&format!("GET /{route}/{}", fastrand::usize(..counters.keys)), "");
        let before = processor_seconds();
        caller.time(2 * scale.turn(), next).await;
        (processor_seconds() - before) / caller.calls() as f64
    });
    let row = format!("{backend}: processor time of a lone stale read, against a linearizable one");
    print_row(&row, Unit::Seconds, times.await.each_ref(), Aim::RatioAtMost(0.5));
}

/// Returns how long the whole machine has worked, which includes the store and the client.
fn processor_seconds() -> f64 {
    let text = fs::read_to_string("/proc/stat").unwrap();
    let ticks = text.split_whitespace().skip(1).take(7).map(|ticks| ticks.parse::<f64>().unwrap());
    // The fourth and the fifth number are idle time.
    ticks.enumerate().filter(|(at, _)| !matches!(at, 3 | 4)).map(|(_, ticks)| ticks / 100.0).sum()
}

pub(crate) async fn against_etcd(backend: &Backend, scale: Scale) {
    let Some(etcd) = Service::etcd() else { return print_skipped("etcd", "etcd") };
    let sides = [
        Counters::fill(Service::ordu(backend), KEYS, scale).await,
        Counters::fill(etcd, KEYS, scale).await,
    ];
    let mut times = <[Samples; 2]>::default();
    let mut written = <[Samples; 2]>::default();
    for _ in 0..TURNS {
        for (index, side) in sides.iter().enumerate() {
            let (seconds, bytes) = side.lone_call("POST").await;
            times[index].push(seconds);
            written[index].push(bytes);
        }
    }
    let row = format!("{backend}: lone write, against etcd");
    print_row(&row, Unit::Seconds, times.each_ref(), Aim::RatioAtMost(0.5));
    let row = format!("{backend}: its bytes to the three disks, against etcd");
    print_row(&row, Unit::Bytes, written.each_ref(), Aim::AtMost(25e3));

    let row = format!("{backend}: rate with {CONNECTIONS} connections, against etcd");
    print_row(&row, Unit::PerSecond, write_rates(&sides).await.each_ref(), Aim::RatioAtLeast(2.5));
}

pub(crate) async fn many_keys(backend: &Backend, scale: Scale) {
    let second_backend = Backend::raft();
    let mut sides = [
        Counters::fill(Service::ordu(backend), MANY_KEYS, scale).await,
        Counters::fill(Service::ordu(&second_backend), KEYS, scale).await,
    ];
    let sizes = format!("{} random keys, against {}", sides[0].keys, sides[1].keys);
    let row = format!("{backend}: rate with {sizes}");
    print_row(&row, Unit::PerSecond, write_rates(&sides).await.each_ref(), Aim::RatioAtLeast(0.7));

    let mut times = <[Samples; 2]>::default();
    for _ in 0..RESTARTS {
        for (side, times) in sides.iter_mut().zip(&mut times) {
            // Each kill meets a log with recent writes.
            side.write_rate(String::new).await;
            side.service.kill();
            let began = Instant::now();
            side.service.restart();
            let mut caller = LoneCaller::new(&side.service.addresses()).await;
            caller.time_calls(3, &write(0, "")).await;
            times.push(began.elapsed().as_secs_f64());
        }
    }
    let row = format!("{backend}: restart of all nodes after SIGKILL, with {sizes}");
    print_row(&row, Unit::Seconds, times.each_ref(), Aim::Independent);
}

pub(crate) async fn against_sql(backend: &Backend, scale: Scale) {
    let sides = [
        Counters::fill(Service::ordu(backend), KEYS, scale).await,
        Counters::fill(Service::sql(backend), KEYS, scale).await,
    ];
    for (name, method, aim) in [("write", "POST", 2.0), ("read", "GET", 2.5)] {
        let times = take_turns(&sides, async |side| side.lone_call(method).await.0).await;
        let row = format!("{backend}: lone {name}, against axum with one statement");
        print_row(&row, Unit::Seconds, times.each_ref(), Aim::RatioAtMost(aim));
    }

    let row = format!("{backend}: rate with {CONNECTIONS} connections, against the same");
    print_row(&row, Unit::PerSecond, write_rates(&sides).await.each_ref(), Aim::RatioAtLeast(1.7));
    let sides = sides.map(|side| Counters { keys: 1, ..side });
    let row = format!("{backend}: that rate on one key, against the same");
    print_row(&row, Unit::PerSecond, write_rates(&sides).await.each_ref(), Aim::None);
}

async fn write_rates(sides: &[Counters; 2]) -> [Samples; 2] {
    take_turns(sides, async |side| side.write_rate(String::new).await).await
}
