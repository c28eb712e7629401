//! The life of a process on its node.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::BoxFuture;
use ordu_core::{
    CallFailure, Command, Input, Name, ProcessEvent, ProcessId, ProcessNote, Reply, Start,
};
use tokio::select;
use tokio::sync::oneshot;

use crate::engine::mail::{Mail, QueuedAnswer};
use crate::instance::Instance;
use crate::instance::ending::Ending;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::telemetry::drops::Dropped;
use crate::telemetry::history::wording;
use crate::telemetry::observer::{Activity, Fact, Watch};

/// How often an ended process checks that its child still waits for a restart on this node.
const RESTART_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// A process with the node on which it runs. It enters the process into the node's table, and
/// reports its start and its end to the state machine.
#[derive(Clone)]
pub(crate) struct LocalProcess {
    node: Node,
    instance: Arc<Instance>,
}

impl LocalProcess {
    /// Creates a process that has not started yet. `start` is `None` if it is unsupervised.
    pub(crate) fn new(node: Node, id: ProcessId, kind: Arc<Kind>, start: Option<Start>) -> Self {
        let child = start.as_ref().and_then(|start| node.view().child(start.scope, start.child));
        let name = child.and_then(|child| child.name);
        Self::with_name(node, id, kind, start, name)
    }

    /// Creates a process with the name of a child, which no supervisor knows.
    pub(crate) fn detached(node: Node, id: ProcessId, kind: Arc<Kind>, name: Name) -> Self {
        Self::with_name(node, id, kind, None, Some(name))
    }

    fn with_name(
        node: Node,
        id: ProcessId,
        kind: Arc<Kind>,
        start: Option<Start>,
        name: Option<Name>,
    ) -> Self {
        let runtime = Arc::clone(node.runtime());
        let counters = Arc::clone(node.reporter().counters());
        let capacity = node.mailbox_capacity();
        Self { instance: Instance::new(runtime, counters, capacity, id, kind, start, name), node }
    }

    #[inline]
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    #[inline]
    pub(crate) fn instance(&self) -> &Arc<Instance> {
        &self.instance
    }

    pub(crate) fn launch(self, body: BoxFuture<ProcessEvent>) {
        let runtime = Arc::clone(self.node.runtime());
        self.node.processes().insert(&self.instance);
        runtime.spawn(Box::pin(self.run(body)));
    }

    /// Runs `body`, the code of the process, and reports how the process ended.
    pub(crate) async fn run(self, body: BoxFuture<ProcessEvent>) {
        let outcome = self.instance.guarded(body).await;
        // The box keeps the future of an idle process small.
        Box::pin(self.end(outcome)).await;
    }

    async fn end(&self, outcome: Option<Result<ProcessEvent, String>>) {
        // The request precedes the end of the process, or the child could restart.
        drop(self.terminate_child());
        if self.instance.begin_departure() {
            self.await_messages_in_flight().await;
        }
        let Ending { event, dropped, ended_timers, awaits_restart, interrupted, watchers } =
            self.instance.finish(outcome, self.node.reporter().log_limiter());
        self.node.processes().remove_name(&self.instance);
        if let Some((what, cause)) = interrupted {
            self.report_drop(what, &cause, 1);
        }
        self.report_drop(Dropped::BoundTask, &"its process has ended", ended_timers as u64);
        self.report_unread(dropped, "the process ended before it handled the message");
        self.node.processes().remember_ended(self.instance.label());
        if awaits_restart {
            self.node.processes().insert_restarting(&self.instance);
        }
        self.count_failure(&event);
        if let Some(end) = wording::of_end(self.node.id(), &event) {
            self.node.record_in_history(&self.instance, end);
        }
        let reason = event.end_reason().expect("the last event of a process is its end");
        if self.instance.has_written_through() {
            self.note(ProcessNote::WroteThrough);
        }
        self.report(event).await;
        if !watchers.is_empty() {
            // Wait until the node has handled the end, and released the names of the process.
            self.node.requests().inspect(|_| ()).await;
        }
        watchers.report(&reason);
        if awaits_restart {
            self.node.until_stopped(self.await_successor()).await;
            self.node.processes().remove_restarting(&self.instance);
            self.report_unread(self.instance.drop_legacy(), "its child has not restarted here");
        }
    }

    /// Waits until no one-way message is on its way to or from this moving process, for at most the
    /// failure timeout.
    async fn await_messages_in_flight(&self) {
        let node = self.node.clone();
        let timeout = node.failure_timeout();
        let deadline = node.runtime().now() + timeout;
        let (batch, is_first) = node.links().add_hold(self.number());
        if is_first {
            let batch = Arc::clone(&batch);
            let me = self.instance.id().member_id.key();
            let task = async move { node.links().send_holds(me, batch, timeout).await };
            self.node.runtime().spawn(Box::pin(task));
        }
        let arrived = async {
            batch.done().await;
            self.node.scheduler().until(deadline, self.instance.timers_settled()).await;
        };
        select! {
            biased;
            () = arrived => (),
            () = self.instance.departure_is_urgent() => (),
        }
    }

    /// Drops the messages that wait for a restart, if `event` is one failure too many.
    fn count_failure(&self, event: &ProcessEvent) {
        let keeper = match event {
            ProcessEvent::Exited { failure: Some(_) } => Some(Arc::clone(&self.instance)),
            ProcessEvent::StartFailed { .. } => self.node.processes().predecessor(&self.instance),
            ProcessEvent::Exited { failure: None }
            | ProcessEvent::Started
            | ProcessEvent::Ignored
            | ProcessEvent::Stopped { .. } => None,
        };
        let dropped = keeper.map_or(0, |keeper| keeper.count_failure());
        self.report_unread(dropped, "its child has failed three times in a row");
    }

    /// Waits while this ended process keeps messages for a restart on this node, or while more can
    /// arrive from peers that have not heard of its end.
    async fn await_successor(&self) {
        let Some(&Start { scope, child, claimed, .. }) = self.instance.start() else { return };
        let runtime = self.node.runtime();
        let known_by = runtime.now() + self.node.failure_timeout();
        loop {
            let is_needed = if self.instance.has_kept_messages() {
                let claim = self.node.requests().inspect(move |it| it.claimed(scope, child));
                claim.await.flatten() == Some(claimed)
            } else {
                runtime.now() < known_by
            };
            if !is_needed {
                return;
            }
            runtime.sleep_until(runtime.now() + RESTART_CHECK_PERIOD).await;
        }
    }

    pub(crate) async fn report_started(&self) {
        let predecessor = self.node.processes().predecessor(&self.instance);
        for failure in self.instance.set_running(predecessor.as_deref()) {
            self.report_refused(failure);
        }
        if self.instance.drop_unmergeable() {
            self.report_merge(false);
        }
        if self.instance.start().is_some() {
            self.report(ProcessEvent::Started).await;
            self.node.processes().insert_name(&self.instance);
        }
    }

    /// Runs `task` until the process ends, and then reports it as `unfinished`. A panic of the task
    /// fails the process.
    pub(crate) fn spawn(&self, task: BoxFuture<()>, unfinished: Dropped) {
        let local = self.clone();
        let task = self.watch_task(false).around(task);
        self.node.runtime().spawn(Box::pin(async move {
            match local.instance.guarded(task).await {
                Some(Ok(())) => (),
                Some(Err(text)) => {
                    local.report_drop(Dropped::Task, &format!("it panicked: {text}"), 1);
                    local.instance.end(Some(format!("a task of the process panicked: {text}")));
                }
                None => local.report_drop(unfinished, &"its process has ended", 1),
            }
        }));
    }

    /// Lets a simulation attribute the calls and requests of a task to this process.
    pub(crate) fn watch_task(&self, runs_hooks: bool) -> Watch {
        self.node.watch(|| Some(Activity::Task { process: self.instance.id().clone(), runs_hooks }))
    }

    /// Logs and counts `count` equal drops of this process.
    pub(crate) fn report_drop(&self, what: Dropped, cause: &dyn Display, count: u64) {
        if 0 < count {
            let label = self.instance.label();
            self.node.reporter().record_drop(what, &label.kind, &label.key, cause, count);
        }
    }

    /// Reports a one-way message that the process cannot handle.
    pub(crate) fn report_refused(&self, failure: CallFailure) {
        self.node.reporter().record_refused_message(&self.instance.label(), failure);
    }

    /// Reports `count` one-way messages that no process of the child will read.
    fn report_unread(&self, count: usize, cause: &str) {
        if 0 < count {
            self.node.reporter().record_unread_messages(
                &self.instance.label(),
                cause,
                count as u64,
            );
        }
    }

    /// Tells the node whether the process has merged the state that it was given.
    pub(crate) fn report_merge(&self, is_merged: bool) {
        self.node.engine().post(Mail::Input(Input::Merged { number: self.number(), is_merged }));
    }

    /// Tells the node what it cannot see of the process of a child by itself.
    pub(crate) fn note(&self, note: ProcessNote) {
        if self.instance.start().is_some() {
            self.node.engine().post(Mail::Input(Input::Note { number: self.number(), note }));
        }
    }

    /// Asks the node to terminate the child of this process, if the process has asked for that. The
    /// request takes effect even if nobody awaits the reply, which does not wait for the end.
    pub(crate) fn terminate_child(&self) -> Option<oneshot::Receiver<Reply>> {
        let (scope, child) = self.instance.child().filter(|_| self.instance.take_termination())?;
        let (answer, reply) = oneshot::channel();
        self.node.engine().post(Mail::Request {
            command: Command::Terminate { scope, child },
            deadline: self.node.runtime().now(),
            launch: None,
            answer: QueuedAnswer::new(answer),
        });
        Some(reply)
    }

    async fn report(&self, event: ProcessEvent) {
        self.node.note(|| Fact::Reported(self.instance.id().clone(), event.clone()));
        let input = Input::Process { number: self.number(), event };
        self.node.engine().send(Mail::Input(input)).await;
    }

    fn number(&self) -> u64 {
        self.instance.id().number
    }
}
