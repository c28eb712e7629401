//! The requests of a node's tasks to its state machine.

use std::hint::spin_loop;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ordu_core::transport::Runtime;
use ordu_core::{
    CausalToken, ChangeVotersError, ChildError, Command, EvictError, JoinError, NodeId, ProcessId,
    Reply, RequestError, StartChildError, StartedChild, VoterSet, WaitError, WriteError,
};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tracing::Instrument as _;

use crate::engine::Engine;
use crate::engine::lifecycle::Lifecycle;
use crate::engine::mail::{Launch, Mail, QueuedAnswer};
use crate::telemetry::spans;

/// How many times a caller spins for an answer that another thread is about to send. The spinning
/// takes a few microseconds, which is less than a task switch.
const SPINS_MAX: usize = 64;

/// Sends commands and questions to the state machine, and waits for the answers.
pub(crate) struct Requests {
    node: NodeId,
    runtime: Arc<dyn Runtime>,
    engine: Arc<Engine<Mail>>,
    lifecycle: Arc<Lifecycle>,
}

impl Requests {
    pub(crate) fn new(
        node: NodeId,
        runtime: Arc<dyn Runtime>,
        engine: Arc<Engine<Mail>>,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        Self { node, runtime, engine, lifecycle }
    }

    /// Sends `command` to the state machine, and waits for the result, for at most `timeout`. If
    /// the command needs a ready node, first waits until the node is ready.
    pub(crate) async fn send<T: RequestResult>(&self, command: Command, timeout: Duration) -> T {
        T::from_reply(self.execute(command, None, timeout).await)
    }

    /// Like [`send`](Self::send), but returns the reply itself. `launch` starts the process
    /// if the command is a spawn.
    pub(crate) fn execute(
        &self,
        command: Command,
        launch: Option<Launch>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Reply, RequestError>> {
        let deadline = self.runtime.now() + timeout;
        let span = spans::request(&self.node, &command);
        let request = async move {
            let works_while_joining = matches!(command, Command::Leave | Command::AwaitMajority);
            if !works_while_joining {
                self.lifecycle.ready_by(deadline).await.ok_or(RequestError::NotReady)?;
            }
            let reply = self.send_mail(|answer| {
                let answer = QueuedAnswer::new(answer);
                Mail::Request { command, deadline, launch, answer }
            });
            match reply.await {
                Some(Reply::Refused(error)) => Err(error),
                Some(reply) => Ok(reply),
                None => Err(RequestError::Interrupted),
            }
        };
        Box::pin(request.instrument(span))
    }

    /// Reads the state machine between two inputs. Returns `None` if the node has stopped.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
    ) -> Option<T> {
        let inspect = |answer: oneshot::Sender<T>| {
            Mail::Inspect(Box::new(|machine| drop(answer.send(read(machine)))))
        };
        self.send_mail(inspect).await
    }

    /// Like [`inspect`](Self::inspect), but repeats `step` until it returns a value. The state
    /// machine handles other inputs between the steps.
    pub(crate) async fn inspect_in_steps<T: Send + 'static>(
        &self,
        mut step: impl FnMut(&ordu_core::Node) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let inspect = |answer: oneshot::Sender<T>| {
            let mut answer = Some(answer);
            self.steps(move |machine| {
                if let Some(value) = step(machine)
                    && let Some(answer) = answer.take()
                {
                    drop(answer.send(value));
                }
                answer.as_ref().is_none_or(oneshot::Sender::is_closed)
            })
        };
        self.send_mail(inspect).await
    }

    /// Returns a mail that calls `step`, and queues itself again until that returns `true`.
    pub(crate) fn steps(
        &self,
        step: impl FnMut(&ordu_core::Node) -> bool + Send + 'static,
    ) -> Mail {
        repeating(Arc::clone(&self.engine), Box::new(step))
    }

    /// Sends a mail to the state machine and waits for the answer; `None` if the node has stopped.
    pub(crate) async fn send_mail<T>(
        &self,
        mail: impl FnOnce(oneshot::Sender<T>) -> Mail,
    ) -> Option<T> {
        let (answer, mut answered) = oneshot::channel();
        if self.engine.send(mail(answer)).await {
            for _ in 0..SPINS_MAX {
                match answered.try_recv() {
                    Err(TryRecvError::Empty) => spin_loop(),
                    received => return received.ok(),
                }
            }
        }
        answered.await.ok()
    }
}

fn repeating(
    engine: Arc<Engine<Mail>>,
    mut step: Box<dyn FnMut(&ordu_core::Node) -> bool + Send>,
) -> Mail {
    Mail::Inspect(Box::new(move |machine| {
        if !step(machine) {
            engine.post(repeating(Arc::clone(&engine), step));
        }
    }))
}

/// The result of a request, which the state machine returns in a variant of [`Reply`].
pub(crate) trait RequestResult: Sized {
    /// Returns the result that `reply` contains. Panics if `reply` belongs to another command.
    fn from_reply(reply: Result<Reply, RequestError>) -> Self;
}

macro_rules! request_results {
    ($($($variant:ident)|+ ($result:ty);)*) => {
        $(impl RequestResult for $result {
            fn from_reply(reply: Result<Reply, RequestError>) -> Self {
                let reply = reply?;
                if let $(Reply::$variant(result))|+ = reply {
                    result
                } else {
                    unreachable!("unexpected reply: {reply:?}")
                }
            }
        })*
    };
}

request_results! {
    Start(Result<StartedChild, StartChildError>);
    Restart(Result<ProcessId, ChildError>);
    Release | Move | Terminate(Result<CausalToken, ChildError>);
    Write(Result<CausalToken, WriteError>);
    CatchUp | Converged | AwaitMajority(Result<(), WaitError>);
    Join(Result<(), JoinError>);
    Evict(Result<(), EvictError>);
    ChangeVoters(Result<VoterSet, ChangeVotersError>);
    Spawn(Result<ProcessId, RequestError>);
    PauseMoves(Result<CausalToken, RequestError>);
}
