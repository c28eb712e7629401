//! Measures what `entities/docs/src/limits.md` reports: whether memory and failover depend on
//! the number of sleeping entities, and how much memory an awake one takes.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::client::{Connection, call_at_once, request};
use super::counters::write;
use super::service::{Backend, NODES, Service};
use crate::protocol::Options;
use crate::servers::STATE_BYTES;
use crate::table::{Samples, Scale, Unit, print_value};

const SIZES: [usize; 4] = [10_000, 100_000, 1_000_000, 5_000_000];

/// The number of counters that are awake while the memory of a new node is measured.
const FEW_AWAKE: usize = 500;

/// The number of counters that are woken to measure the memory of each.
const MANY_AWAKE: usize = 1_000_000;

/// The number of connections that write while a node is killed.
const CALLERS: usize = 16;

pub(crate) async fn run(backend: &Backend, scale: Scale) {
    let mut service = Service::ordu(backend);
    let mut created = 0;
    for size in SIZES.map(|size| scale.count(size)) {
        call_each(&service, "POST", created..size).await;
        created = size;

        // In new processes, all entities sleep.
        service.kill();
        service.restart();
        service.settle();
        call_each(&service, "GET", 0..scale.count(FEW_AWAKE)).await;
        let memory = Unit::Bytes.format(service.memory() / NODES.len() as f64);
        let row = format!("{backend}: memory of a new node, with {size} entities");
        print_value(&row, &memory, "independent of the size");

        let mut waits = Samples::default();
        for victim in 0..NODES.len() {
            waits.push(longest_wait(&mut service, victim, scale).await.as_secs_f64());
        }
        let wait = Unit::Seconds.format(waits.median());
        print_value("… longest wait of a write after a SIGKILL", &wait, "at most 1 s");
    }
    drop(service);

    let options = Options { keeps_counters_awake: true, ..Options::default() };
    let service = Service::ordu_with(backend, options);
    let count = scale.count(MANY_AWAKE);
    let before = service.memory();
    call_each(&service, "GET", 0..count).await;
    let bytes = (service.memory() - before) / count as f64 - STATE_BYTES as f64;
    let row = format!("{backend}: memory of each of {count} awake entities, beside its state");
    print_value(&row, &format!("{bytes:.0} bytes"), "at most 1 kB");
}

/// Calls each counter in `keys` once, with this `method` of HTTP.
async fn call_each(service: &Service, method: &'static str, keys: Range<usize>) {
    let Range { start, end } = keys;
    let next = move |number, _| {
        let key = start + number;
        (key < end).then(|| request(&format!("{method} /counters/{key}"), ""))
    };
    call_at_once(&service.addresses(), next).await;
}

/// Kills the node `victim` while callers write through the other nodes, and restarts it afterwards.
/// Returns the duration of the slowest write.
async fn longest_wait(service: &mut Service, victim: usize, scale: Scale) -> Duration {
    let keys = scale.count(SIZES[0]);
    let mut survivors = service.addresses();
    survivors.remove(victim);
    let end = Instant::now() + 2 * scale.turn();
    let call = async |address: &String| {
        let mut connection = Connection::open(address).await;
        let mut longest = Duration::ZERO;
        while Instant::now() < end {
            let began = Instant::now();
            connection.call(&write(fastrand::usize(..keys), "")).await;
            longest = longest.max(began.elapsed());
        }
        longest
    };
    let callers = join_all(survivors.iter().cycle().take(CALLERS).map(call));
    let kill = async {
        sleep(scale.turn()).await;
        service.kill_node(victim);
    };
    let (waits, ()) = tokio::join!(callers, kill);
    service.restart_node(victim);
    waits.into_iter().max().expect("there are callers")
}
