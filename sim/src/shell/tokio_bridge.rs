//! Lets code on a simulated machine use the timers, tasks and sockets of the real tokio.
//!
//! Tokio reads the time through the standard library, so it follows madsim's clock. However, it
//! does not expose when its next timer is due, so the bridge drives it at fixed ticks, as turmoil
//! does. A socket that becomes ready drives it at once.
//!
//! `select!` picks its first branch with a generator of tokio's own, whose seed depends on a
//! counter that all threads of the program share. Only `--cfg tokio_unstable` allows another seed.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, EnterGuard, Handle, Runtime, RuntimeMetrics};
use tokio::sync::Notify;

use crate::base::{panics, unsupported};
use crate::shell::outside::spawn;
use crate::shell::sockets::Boot;
use crate::shell::spin::SpinGuard;
use crate::shell::system::{Running, System};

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
    system: Arc<System>,
    boot: Boot,
}

/// Ends the runtime and the sockets of a machine, when it is dropped with the machine's tasks.
struct Owner {
    bridge: TokioBridge,
    runtime: Option<Arc<Runtime>>,
}

impl TokioBridge {
    /// Starts a runtime on the machine of the caller, which has the address `ip`. Something must
    /// [`tick`](Self::tick) it.
    pub(crate) fn start(ip: Ipv4Addr) -> Self {
        let (bridge, owner) = Self::new(ip);
        madsim::task::spawn(owner);
        bridge
    }

    /// Starts a runtime that no fault stops, and that ticks by itself.
    pub(crate) fn start_outside(ip: Ipv4Addr, tick: Duration) -> Self {
        let (bridge, owner) = Self::new(ip);
        let own = bridge.clone();
        spawn(owner);
        keep_ticking(tick, move || own.tick());
        bridge
    }

    /// Returns the bridge, and the task that owns its runtime and runs its tasks.
    fn new(ip: Ipv4Addr) -> (Self, impl Future<Output = ()>) {
        let system = System::current();
        let ticked = Arc::new(Notify::new());
        let runtime = Arc::new(machine_tokio());
        let bridge = Self {
            runtime: Arc::downgrade(&runtime),
            metrics: runtime.metrics(),
            handle: runtime.handle().clone(),
            boot: system.with_sockets(|sockets| sockets.boot(ip, Arc::clone(&ticked))),
            ticked,
            system,
        };
        let owner = Owner { bridge: bridge.clone(), runtime: Some(runtime) };
        let task = async move {
            let Owner { bridge, .. } = &owner;
            loop {
                bridge.ticked.notified().await;
                bridge.run_tasks();
            }
        };
        (bridge, task)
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

    pub(crate) fn enter(&self) -> (EnterGuard<'_>, Running<'_>) {
        (self.handle.enter(), self.system.enter(self.boot))
    }

    /// Makes `task` enter this runtime on every poll. The result must be the top-level future of a
    /// madsim task on this machine.
    pub(crate) fn wrap<F: Future + Unpin>(&self, task: F) -> BridgedTask<F> {
        BridgedTask { bridge: self.clone(), task: Some(task), guard: SpinGuard::default() }
    }

    /// Runs `task` on a bridge from [`start_outside`](Self::start_outside).
    pub(crate) fn spawn_outside(&self, task: impl AsyncFnOnce() + Send + 'static) {
        let bridge = self.clone();
        spawn(async move {
            madsim::task::spawn_local(bridge.wrap(Box::pin(task())));
        });
    }

    /// Runs the tasks of tokio that are ready, and then their blocking work.
    fn run_tasks(&self) {
        let Some(runtime) = self.runtime.upgrade() else { return };
        let _running = self.system.enter(self.boot);
        panics::keep_hook();
        drive(&runtime, ROUNDS);
        if self.system.threads.run() {
            self.ticked.notify_one();
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let TokioBridge { system, boot, .. } = &self.bridge;
        let _running = system.enter(*boot);
        let close_sockets = || system.with_sockets(|sockets| sockets.exit(|other| other == *boot));
        // Tokio drops its tasks in the order of their ids, which depend on all other runs.
        close_sockets();
        // A plain drop would wait for the blocking pool, whose thread runs only when it is told to.
        if let Some(runtime) = self.runtime.take().and_then(Arc::into_inner) {
            runtime.shutdown_background();
        }
        // A destructor can have opened another one.
        close_sockets();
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

/// Returns a runtime without sockets and blocking work, for replays. Its tasks and timers wait
/// until something drives it.
pub(crate) fn idle_tokio() -> Runtime {
    let mut builder = Builder::new_current_thread();
    // Tokio asks for the name just before it spawns a thread. Madsim would refuse the thread too,
    // but would print a warning, although a replay may fail in a run that passes.
    builder.thread_name_fn(|| {
        panics::refuse(unsupported::BLOCKING_WORK_IN_REPLAY.to_owned());
        resume_unwind(Box::new(unsupported::BLOCKING_WORK_IN_REPLAY))
    });
    build(builder)
}

fn machine_tokio() -> Runtime {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    use_unstable_options(&mut builder);
    if !ordu_sim_sys::IS_SUPPORTED {
        return build(builder);
    }
    // Tokio asks for the name just before it spawns a thread.
    let name = || {
        System::expect_thread();
        "blocking".to_owned()
    };
    builder
        .enable_io()
        .max_blocking_threads(1)
        .thread_keep_alive(Duration::ZERO)
        .thread_name_fn(name)
        .on_thread_start(|| fastrand::seed(madsim::rand::random()));
    ordu_sim_sys::with_simulated_poller(|| build(builder))
}

/// Seeds the generator of the runtime, and reports a task of it that spins.
#[cfg(tokio_unstable)]
fn use_unstable_options(builder: &mut Builder) {
    use std::sync::Mutex;

    use crate::base::locks::locked;
    use crate::shell::spin::{YIELDS_MAX, report};

    let seed = System::current().draw_seed().to_le_bytes();
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed));
    // The task that was polled last, and how often in a row it has used up its budget.
    let streak = Mutex::new((None, 0, 0));
    builder.on_after_task_poll(move |task| {
        let forced = Handle::current().metrics().budget_forced_yield_count();
        let (last, yields, forced_before) = &mut *locked(&streak);
        if std::mem::replace(forced_before, forced) == forced {
            last.take_if(|last| *last == task.id());
            return;
        }
        *yields = if last.replace(task.id()).is_some() { *yields + 1 } else { 1 };
        if *yields == YIELDS_MAX {
            report(&format!("the task that {} has spawned", task.spawned_at()));
        }
    });
}

fn build(mut builder: Builder) -> Runtime {
    let built = builder.enable_time().event_interval(POLLS_PER_ROUND).build();
    built.expect("the runtime needs at most one file descriptor")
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
    guard: SpinGuard,
}

impl<F: Future + Unpin> Future for BridgedTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { bridge, task, guard } = &mut *self;
        let _entered = bridge.enter();
        let mut task = Pin::new(task.as_mut().expect("only the drop takes the task"));
        panics::keep_hook();
        // Only `block_on` gives the task the generator of the runtime, and a budget of operations.
        let poll = guard.poll(context, |context| {
            bridge.handle.block_on(poll_fn(|_| Poll::Ready(task.as_mut().poll(context))))
        });
        panics::keep_hook();
        bridge.system.threads.run();
        // A task that this poll has spawned or woken need not wait for the next tick.
        if 0 < bridge.metrics.global_queue_depth() {
            bridge.run_tasks();
        }
        poll
    }
}

impl<F> Drop for BridgedTask<F> {
    /// Drops the task inside the runtime's context, because its destructors may spawn tasks.
    fn drop(&mut self) {
        let _entered = self.bridge.enter();
        // Madsim aborts the program if a task panics in its drop. The hook has recorded the panic.
        _ = catch_unwind(AssertUnwindSafe(|| self.task = None));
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
