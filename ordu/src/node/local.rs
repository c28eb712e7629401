//! The life of a process on its node.

use std::fmt::Display;
use std::sync::Arc;

use ordu_core::transport::BoxFuture;
use ordu_core::{CallFailure, Command, Input, Name, ProcessEvent, ProcessId, ProcessNote, Start};
use tokio::sync::oneshot;

use crate::engine::mail::{Mail, QueuedAnswer};
use crate::instance::Instance;
use crate::instance::delivery::Delivery;
use crate::instance::ending::Ending;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::telemetry::drops::Dropped;
use crate::telemetry::observer::{Activity, Fact, Watch};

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
        let Ending { event, dropped, interrupted, watchers } =
            self.instance.finish(outcome, self.node.reporter().log_limiter());
        self.node.processes().remove_name(&self.instance);
        if let Some((what, cause)) = interrupted {
            self.report_drop(what, &cause, 1);
        }
        self.report_unread(dropped as u64);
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
    }

    pub(crate) async fn report_started(&self) {
        for failure in self.instance.set_running() {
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

    /// Reports the messages that the ended process has left, and keeps its label for later ones.
    fn report_unread(&self, count: u64) {
        let label = self.instance.label();
        let cause = "the process ended before it handled the message";
        self.node.reporter().record_unread_messages(&label, cause, count);
        self.node.processes().remember_ended(label);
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

    /// Asks the node to terminate the child of this process, if it has one. The request precedes
    /// the end of the process, and takes effect even though nobody awaits its reply.
    pub(crate) fn terminate_child(&self) {
        let Some((scope, child)) = self.instance.child() else { return };
        self.node.engine().post(Mail::Request {
            command: Command::Terminate { scope, child },
            deadline: self.node.runtime().now(),
            launch: None,
            answer: QueuedAnswer::new(oneshot::channel().0),
        });
    }

    /// See [`Instance::take_excess_message`]. Each message also restarts the timeout of a leave.
    pub(crate) fn take_excess_message(&self) -> Option<Delivery> {
        let next = self.instance.take_excess_message()?;
        self.node.engine().post(Mail::Input(Input::HoldLeave(true)));
        Some(next)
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
