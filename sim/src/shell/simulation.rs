//! Runs simulations from seeds, and compares their logs.

use std::fmt;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use madsim::rand::RngCore;
use madsim::runtime::{Handle, Runtime};
use madsim::time::TimeHandle;
use madsim::{Config, rand};

use crate::base::locks::locked;
use crate::base::panics;
use crate::base::seeds::replay_command;
use crate::shell::outside::OUTSIDE;
use crate::shell::system::{Culprit, System};
use crate::shell::watchdog;

/// The longest simulated time. A simulation that takes longer is considered stuck.
const SIMULATED_TIME_MAX: Duration = Duration::from_secs(8 * 24 * 60 * 60);

/// The log of a simulation, with simulated times. Clones write to the same log.
#[derive(Clone, Debug, Default)]
pub struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    /// Appends a line with the current time.
    ///
    /// # Panics
    ///
    /// Panics outside a simulation.
    pub fn note(&self, what: impl fmt::Display) {
        self.note_at(TimeHandle::current().elapsed(), what);
    }

    pub(crate) fn note_at(&self, time: Duration, what: impl fmt::Display) {
        let line = format!("{:>12.6} {what}", time.as_secs_f64());
        locked(&self.0).push(line);
    }

    /// Returns all lines so far.
    pub fn written(&self) -> Vec<String> {
        locked(&self.0).clone()
    }

    /// Adds the next random number and the time, which depend on every earlier draw and sleep.
    fn end(&self) {
        let draw = rand::thread_rng().next_u64();
        let time = TimeHandle::current().elapsed();
        self.note(format_args!("the simulation ends after {time:?}, with the draw {draw:016x}"));
    }
}

/// Runs `body` as a simulation with `seed`, and returns its result.
///
/// The simulation gets its own thread, because the hash maps of the standard library differ in the
/// second simulation of one thread.
///
/// # Panics
///
/// Panics if `body` or a task that it spawns panics, after printing the seed, the command to run it
/// again, and the log. Also panics after eight days of simulated time.
pub fn simulate<F: Future<Output: Send>>(
    seed: u64,
    body: impl FnOnce(Log) -> F + Send,
) -> F::Output {
    let log = Log::default();
    let run = || run_on_this_thread(seed, &log, None, async || body(log.clone()).await);
    thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| {
        let again = replay_command(seed);
        eprintln!("seed {seed}; replay with: {again}\n{}", log.written().join("\n"));
        resume_unwind(panic)
    })
}

/// Runs `body` twice with `seed`, and returns the result of the first run.
///
/// # Panics
///
/// Panics as [`simulate`] does, and if the two runs differ in their logs, randomness or time. Then
/// the seed does not determine everything in `body`, and the message contains the first difference.
pub fn replay<F: Future<Output: Send>>(seed: u64, body: impl Fn(Log) -> F + Sync) -> F::Output {
    let run = || simulate(seed, async |log: Log| (body(log.clone()).await, log));
    let (output, first) = run();
    let (_, second) = run();
    if let Some((a, b)) = first_difference(&first.written(), &second.written()) {
        panic!("two runs differ:\n{a}\n{b}\nreplay with: {}", replay_command(seed));
    }
    output
}

/// Runs `body` as [`simulate`] does, but prints nothing. Returns the text of a panic.
pub(crate) fn simulate_quietly<T: Send>(
    seed: u64,
    log: &Log,
    body: impl AsyncFnOnce() -> T + Send,
) -> Result<T, String> {
    let run = || panics::catch(|| run_on_this_thread(seed, log, None, body));
    thread::scope(|scope| scope.spawn(run).join().expect("the thread catches its panics"))
}

/// Like [`simulate_quietly`], for the code of a user. That may use tokio's blocking pool, and
/// `culprit` names it if it hangs. Something in `body` must always wait for a timer.
pub(crate) fn simulate_program<T: Send>(
    seed: u64,
    log: &Log,
    culprit: Culprit,
    body: impl AsyncFnOnce() -> T + Send,
) -> Result<T, String> {
    let (sender, clock) = mpsc::channel();
    let own_culprit = culprit.clone();
    // The thread owns the sender, because madsim leaks the body after a panic.
    let run = move || {
        let body = async || {
            _ = sender.send(TimeHandle::current());
            body().await
        };
        panics::catch(|| run_on_this_thread(seed, log, Some(own_culprit), body))
    };
    thread::scope(|scope| {
        let run = scope.spawn(run);
        watchdog::watch(seed, &clock, &culprit);
        run.join().expect("the thread catches its panics")
    })
}

/// Returns the first line in which two runs differ, of each run.
pub(crate) fn first_difference(first: &[String], second: &[String]) -> Option<(String, String)> {
    let same = first.iter().zip(second).take_while(|(a, b)| a == b).count();
    let next = |lines: &[String]| lines.get(same).map_or("the end", |line| line.trim()).to_owned();
    (first != second).then(|| (next(first), next(second)))
}

/// The thread must not have run a simulation before.
fn run_on_this_thread<T>(
    seed: u64,
    log: &Log,
    culprit: Option<Culprit>,
    body: impl AsyncFnOnce() -> T,
) -> T {
    // By default, `fastrand` seeds itself from the thread id.
    fastrand::seed(seed);
    let mut runtime = Runtime::with_seed_and_config(seed, Config::default());
    runtime.set_time_limit(SIMULATED_TIME_MAX);
    // The system then decides about each thread. Madsim would no longer notice a deadlock.
    runtime.set_allow_system_thread(culprit.is_some() && ordu_sim_sys::IS_SUPPORTED);
    runtime.create_node().name(OUTSIDE).build();
    let run = async {
        let output = body().await;
        log.end();
        // Madsim frees a task that has not finished only if its machine is killed.
        let handle = Handle::current();
        handle.metrics().num_tasks_by_node().keys().for_each(|machine| handle.kill(machine));
        madsim::time::sleep(Duration::from_millis(1)).await;
        System::current().threads.run();
        output
    };
    System::run(seed, culprit, || runtime.block_on(run))
}
