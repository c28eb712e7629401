//! Lets code on a simulated machine use the timers and the tasks of the real tokio.
//!
//! Tokio reads the time through the standard library, so it follows madsim's clock. However, it
//! does not expose when its next timer is due, so the bridge drives it at fixed ticks, as turmoil
//! does.
//!
//! `select!` picks its first branch with a generator of tokio's own, whose seed depends on a
//! counter that all threads of the program share. Only `--cfg tokio_unstable` allows another seed.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, EnterGuard, Handle, Runtime, RuntimeMetrics};
use tokio::sync::Notify;

use crate::shell::outside::spawn;

/// How often a tick runs the ready tasks. A task that yields more often continues in the next one.
const ROUNDS: usize = 4;
/// The most polls of tasks in one round.
const POLLS_PER_ROUND: u32 = 10_000;

/// The tokio runtime of one incarnation. It freezes and dies with its machine.
#[derive(Clone)]
pub(crate) struct TokioBridge {
    runtime: Weak<Runtime>,
    handle: Handle,
    metrics: RuntimeMetrics,
    ticked: Arc<Notify>,
}

impl TokioBridge {
    /// Starts a runtime on the machine of the caller. Something must [`tick`](Self::tick) it.
    pub(crate) fn start() -> Self {
        let (bridge, owner) = Self::new();
        madsim::task::spawn(owner);
        bridge
    }

    /// Starts a runtime that no fault hits, and that ticks by itself.
    pub(crate) fn start_outside(tick: Duration) -> Self {
        let (bridge, owner) = Self::new();
        let own = bridge.clone();
        spawn(owner);
        keep_ticking(tick, move || own.tick());
        bridge
    }

    /// Returns the bridge, and the task that owns its runtime and runs its tasks.
    fn new() -> (Self, impl Future<Output = ()>) {
        let runtime = Arc::new(machine_tokio());
        let (handle, ticked) = (runtime.handle().clone(), Arc::new(Notify::new()));
        let bridge = Self {
            runtime: Arc::downgrade(&runtime),
            metrics: handle.metrics(),
            handle,
            ticked: Arc::clone(&ticked),
        };
        let owner = async move {
            loop {
                ticked.notified().await;
                drive(&runtime, ROUNDS);
            }
        };
        (bridge, owner)
    }

    /// Fires the timers that are due. Call this from any machine.
    ///
    /// Tasks must run on their own machine, so that they freeze with it. But most runtimes have
    /// none, and waking a task of each machine at each tick would take a fifth of a run's time.
    pub(crate) fn tick(&self) {
        match self.runtime.upgrade() {
            Some(runtime) if self.metrics.num_alive_tasks() == 0 => drive(&runtime, 1),
            Some(_) => self.ticked.notify_one(),
            None => {}
        }
    }

    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.handle.enter()
    }

    /// Makes `task` enter this runtime on every poll. The result must be the top-level future of a
    /// madsim task on this machine.
    pub(crate) fn wrap<F: Future + Unpin>(&self, task: F) -> BridgedTask<F> {
        BridgedTask { bridge: self.clone(), task: Some(task) }
    }
}

/// Calls `tick` once per `period`, until the simulation ends.
pub(crate) fn keep_ticking(period: Duration, tick: impl Fn() + Send + 'static) {
    spawn(async move {
        loop {
            madsim::time::sleep(period).await;
            tick();
        }
    });
}

/// Returns a runtime without sockets. Its tasks and timers wait until something drives it.
pub(crate) fn idle_tokio() -> Runtime {
    build(Builder::new_current_thread())
}

#[cfg(not(tokio_unstable))]
fn machine_tokio() -> Runtime {
    idle_tokio()
}

#[cfg(tokio_unstable)]
fn machine_tokio() -> Runtime {
    let seed = madsim::rand::random::<u64>().to_le_bytes();
    let mut builder = Builder::new_current_thread();
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed));
    build(builder)
}

fn build(mut builder: Builder) -> Runtime {
    let built = builder.enable_time().event_interval(POLLS_PER_ROUND).build();
    built.expect("a runtime without I/O needs nothing from the system")
}

/// Each round runs the ready tasks, and then fires the due timers. A yield never blocks the thread.
fn drive(runtime: &Runtime, rounds: usize) {
    runtime.block_on(async {
        for _ in 0..rounds {
            tokio::task::yield_now().await;
        }
    });
}

pub(crate) struct BridgedTask<F> {
    bridge: TokioBridge,
    /// `None` only during the drop.
    task: Option<F>,
}

impl<F: Future + Unpin> Future for BridgedTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { bridge, task } = &mut *self;
        let _entered = bridge.enter();
        let mut task = Pin::new(task.as_mut().expect("only the drop takes the task"));
        let poll = if cfg!(tokio_unstable) {
            // Tokio installs the runtime's generator in `block_on`, but not in `enter`.
            bridge.handle.block_on(poll_fn(|_| Poll::Ready(task.as_mut().poll(context))))
        } else {
            task.poll(context)
        };
        // A task that this poll has spawned or woken need not wait for the next tick.
        if 0 < bridge.metrics.global_queue_depth()
            && let Some(runtime) = bridge.runtime.upgrade()
        {
            drive(&runtime, ROUNDS);
        }
        poll
    }
}

impl<F> Drop for BridgedTask<F> {
    /// Drops the task inside the runtime's context, because its destructors may spawn tasks.
    fn drop(&mut self) {
        let _entered = self.bridge.enter();
        self.task = None;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::Simulation;

    /// Takes a time that depends on the choices of `select!`.
    async fn dawdle() {
        for _ in 0..20 {
            tokio::select! {
                () = ready(()) => (),
                () = ready(()) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Dawdler;

    #[ordu::child(kind = "dawdler")]
    impl Dawdler {
        async fn dawdle(&mut self) {
            dawdle().await;
        }
    }

    #[test]
    fn plain_select_replays_or_the_report_says_how_to_make_it() {
        let simulation = Simulation::new(2).child::<Dawdler>(|_| ());
        let simulation = simulation.client(Duration::from_secs(1), async |client| {
            dawdle().await;
            tokio::spawn(dawdle()).await?;
            Ok(client.node().supervisor().ensure::<Dawdler>("1", ()).await?.dawdle().await?)
        });
        let result = simulation.faults([]).duration(Duration::from_secs(5)).seeds(1).check();
        if cfg!(tokio_unstable) {
            result.unwrap();
        } else {
            let report = result.unwrap_err().to_string();
            assert!(report.contains("`biased;`") && report.contains("tokio_unstable"), "{report}");
        }
    }
}
