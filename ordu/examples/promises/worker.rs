//! The process that the scenarios run. It reports its process id, and can misbehave on request.

use std::panic::resume_unwind;
use std::time::Duration;

use ordu::{ChildSpec, Context, Node, Process, ProcessId, StartError, StopReason};
use serde::{Deserialize, Serialize};

use crate::process_log::RunGuard;

/// The metadata key that stops [`Task::Crash`] from crashing once it has a value.
pub(crate) const CRASH_FIXED: &str = "worker/mended";

/// The behaviour of a worker.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Runs normally.
    Work,
    /// Runs normally after a start that takes this long.
    StartSlowly(Duration),
    /// Panics 50 ms after each start, until [`CRASH_FIXED`] is set.
    Crash,
    /// Ignores requests to stop.
    IgnoreStop,
}

/// A request to a worker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum WorkerRequest {
    /// Returns the id of the process.
    GetProcessId,
    /// Panics.
    Panic,
}

/// A handle to a child of a scenario.
pub(crate) type Child = ordu::Child<Worker>;

/// The process of every child in the scenarios.
pub(crate) struct Worker {
    task: Task,
    _run_guard: RunGuard,
}

impl Worker {
    /// Returns the specification of an unnamed worker.
    pub(crate) fn spec(task: Task) -> ChildSpec<Self> {
        ChildSpec::new::<Self>(&task)
    }
}

impl Process for Worker {
    const KIND: &'static str = "promises/worker";
    type Args = Task;
    type Message = WorkerRequest;
    type Reply = ProcessId;

    async fn start(task: Task, context: &mut Context<Self>) -> Result<Self, StartError> {
        let child = context.child_id().ok_or_else(|| StartError::new("not a child"))?;
        let run_guard = RunGuard::new(child, context.process_id().clone());
        match task {
            Task::Work | Task::IgnoreStop => (),
            Task::StartSlowly(duration) => context.sleep(duration).await,
            Task::Crash if is_crash_fixed(context.node()) => (),
            Task::Crash => {
                let moment = context.sleep(Duration::from_millis(50));
                context.spawn(async {
                    moment.await;
                    panic_quietly();
                });
            }
        }
        Ok(Self { task, _run_guard: run_guard })
    }

    async fn handle(&mut self, ask: WorkerRequest, context: &mut Context<Self>) -> ProcessId {
        match ask {
            WorkerRequest::GetProcessId => context.process_id().clone(),
            WorkerRequest::Panic => panic_quietly(),
        }
    }

    async fn stop(&mut self, _: StopReason, _: &mut Context<Self>) {
        if self.task == Task::IgnoreStop {
            std::future::pending().await
        }
    }
}

fn is_crash_fixed(node: &Node) -> bool {
    node.registry("default").meta(CRASH_FIXED).is_some()
}

/// Panics without a message, which would otherwise appear between the results.
fn panic_quietly() -> ! {
    resume_unwind(Box::new("on purpose"))
}
