//! Measures how much processor time a flight recorder costs a whole node.
//!
//! Run it with `cargo bench -p ordu --bench flight`. Two nodes in one program, connected by TCP,
//! start 2,000 children. Both nodes then make 64,000 calls in total, with payloads of 200 bytes,
//! and register 3,200 names. This runs in turns without recorders, with recorders that hash
//! payloads, and with recorders that keep payloads. The output is the processor time of a call
//! without recorders, and the overhead of each kind of recorder. Each value comes from the fastest
//! of several rounds.

#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::time::Duration;

use ordu::config::{FlightRecorder, Payloads};
use ordu::{Blob, Context, Node, NodeBuilder, Secret};
use tokio::task::JoinSet;

const ROUNDS: usize = 6;
const CHILDREN: u64 = 2_000;
const CALLERS: u64 = 16;
const CALLS: u64 = 4_000;
const PAYLOAD: usize = 200;

#[derive(Default)]
struct Echo;

#[ordu::process(kind = "echo", stateless)]
impl Echo {
    fn length(&self, payload: Blob) -> u64 {
        payload.len() as u64
    }
}

/// Returns the processor time that this program has used so far.
#[cfg(unix)]
fn processor_time() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(time).expect("the processor time is not negative")
}

/// Returns the wall-clock time, because the processor time is not available on this platform.
#[cfg(not(unix))]
#[allow(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn processor_time() -> Duration {
    std::time::SystemTime::UNIX_EPOCH.elapsed().expect("the clock is past 1970")
}

fn node(id: &str, payloads: Option<Payloads>) -> NodeBuilder {
    let secret = Secret::from_bytes(*b"correct horse battery staple, 32")
        .expect("the secret is long enough");
    let node = Node::builder(id).kind::<Echo>(()).secret(secret);
    match payloads {
        Some(payloads) => {
            // No dump is written to this directory, because there are no conflicts.
            let directory = std::env::temp_dir().join("ordu-bench-flight");
            node.flight_recorder(FlightRecorder::new(directory).payloads(payloads))
        }
        None => node,
    }
}

/// Returns the processor time of one round.
async fn round(payloads: Option<Payloads>) -> Duration {
    let a = node("a", payloads).start().await.expect("loopback has free ports");
    let b =
        node("b", payloads).seeds([a.local_addr()]).start().await.expect("loopback has free ports");
    b.wait_ready().timeout(Duration::from_secs(20)).await.expect("the other node listens");
    b.wait_converged().await.expect("the cluster converges");
    let holder = a.spawn_fn(async |context: Context| drop(context.stopped().await));
    let holder = holder.await.expect("the process runs");
    let before = processor_time();
    for number in 0..CHILDREN {
        let child = a.supervisor("default").ensure::<Echo>(format!("echo/{number}"), ());
        child.await.expect("the child starts");
    }
    b.wait_converged().await.expect("the cluster converges");
    let message = Blob::from(vec![7; PAYLOAD]);
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let node = [&a, &b][caller as usize % 2];
        let (supervisor, registry) = (node.supervisor("default"), node.registry("default"));
        let (holder, message) = (holder.clone(), message.clone());
        callers.spawn(async move {
            for call in 0..CALLS {
                let name = format!("echo/{}", (call * 7 + caller) % CHILDREN);
                let echo = supervisor.get::<Echo>(name);
                echo.length(message.clone()).await.expect("the process runs");
                if call % 20 == 0 {
                    let name = format!("name/{caller}/{call}");
                    registry.register(name, holder.clone()).await.expect("the name is free");
                }
            }
        });
    }
    callers.join_all().await;
    let took = processor_time() - before;
    a.abort().await;
    b.abort().await;
    took
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let kinds = [None, Some(Payloads::Hashed), Some(Payloads::Kept)];
    let mut least = [Duration::MAX; 3];
    for _ in 0..ROUNDS {
        for (least, payloads) in least.iter_mut().zip(kinds) {
            *least = round(payloads).await.min(*least);
        }
    }
    let each = |took: Duration| took.as_secs_f64() * 1e6 / (CALLERS * CALLS) as f64;
    let more = |took: Duration| (took.as_secs_f64() / least[0].as_secs_f64() - 1.0) * 100.0;
    println!(
        "{:.1} µs of processor time per call; overhead {:+.2} % (hashed payloads), {:+.2} % (kept)",
        each(least[0]),
        more(least[1]),
        more(least[2]),
    );
}
