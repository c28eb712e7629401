//! The way from a handle to its process.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ordu_core::messages::{AnswerWhen, CallInfo, Payload, TraceContext};
use ordu_core::{
    CallError, CallFailure, ChildId, ChildSpec, Command, ProcessId, RequestError, Scope,
    StartChildError, StartedChild, Target, Time,
};

use crate::current::{Waiting, current_process, path_to};
use crate::encoding::EncodingError;
use crate::locks::lock;
use crate::message::{Message, Value, encode_reply};
use crate::node::Node;
use crate::node::instance::Instance;
use crate::node::instance::delivery::{Delivery, ReplyCell};
use crate::recipient::To;

/// The pause between two attempts is an eighth of the time waited so far, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// What all clones of a handle share.
pub(crate) struct Route {
    node: Node,
    to: To,
    /// Creates the child again if it has ended.
    spec: Option<Box<ChildSpec>>,
    /// The id of a named child is a hash of its name, which a local call does not need.
    child: OnceLock<Option<(Scope, ChildId)>>,
    /// The local process that has received the last message.
    mailbox: Mutex<Option<Arc<Instance>>>,
}

/// How a sender waits.
pub(crate) struct Terms {
    /// `None` if the sender waits for no answer.
    pub(crate) until: Option<AnswerWhen>,
    pub(crate) began: Time,
    pub(crate) timeout: Duration,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) fails_fast: bool,
}

impl Terms {
    fn deadline(&self) -> Time {
        self.began + self.timeout
    }

    /// `answer` is `None` if the timeout has passed, and an error if this node has stopped.
    fn in_time<T, E>(&self, answer: Option<Result<T, E>>) -> Result<T, CallError> {
        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(_)) => Err(RequestError::Interrupted.into()),
            None => Err(CallError::TimedOut { timeout: self.timeout }),
        }
    }
}

enum Place {
    Here(Arc<Instance>),
    Peer(ProcessId),
}

impl Route {
    pub(crate) fn new(node: Node, to: To, spec: Option<Box<ChildSpec>>) -> Arc<Self> {
        Arc::new(Self { node, to, spec, child: OnceLock::new(), mailbox: Mutex::default() })
    }

    /// Returns a route that reaches `instance` already during its start, and later its successors.
    pub(crate) fn of_instance(instance: &Arc<Instance>) -> Arc<Self> {
        let to = match (instance.child(), instance.name()) {
            (Some((scope, _)), Some(name)) => To::NamedChild(scope, name.clone()),
            (Some((scope, child)), None) => To::Child(scope, child),
            (None, _) => To::Process(instance.process.clone()),
        };
        let route = Self::new(instance.node.clone(), to, None);
        *lock(&route.mailbox) = Some(Arc::clone(instance));
        route
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn to(&self) -> &To {
        &self.to
    }

    pub(crate) fn spec(&self) -> Option<&ChildSpec> {
        self.spec.as_deref()
    }

    pub(crate) fn child(&self) -> Option<(Scope, ChildId)> {
        *self.child.get_or_init(|| self.to.child())
    }

    fn find(&self) -> Result<Place, CallError> {
        // A registered name can pass to another process while its holder runs on.
        if matches!(self.to, To::Holder(..)) {
            return self.look_up();
        }
        let mut mailbox = lock(&self.mailbox);
        if let Some(instance) = mailbox.as_ref().filter(|instance| !instance.is_stopping()) {
            return Ok(Place::Here(Arc::clone(instance)));
        }
        let place = self.look_up()?;
        *mailbox = if let Place::Here(instance) = &place { Some(instance.clone()) } else { None };
        Ok(place)
    }

    fn look_up(&self) -> Result<Place, CallError> {
        let shared = &self.node.shared;
        if let To::NamedChild(scope, name) = &self.to
            && let Some(instance) = shared.processes.named(*scope, name)
            && !instance.is_stopping()
        {
            return Ok(Place::Here(instance));
        }
        let process = match self.child() {
            Some(child) => shared.view.process(child),
            None => self.to.process(&self.node)?,
        };
        let process = process.ok_or(CallError::NotFound)?;
        if !self.node.is_local(&process)? {
            return Ok(Place::Peer(process));
        }
        let instance = shared.processes.get(process.number);
        instance.map(Place::Here).ok_or_else(|| CallFailure::NoProcess.at(process))
    }

    /// Brings `message` to the process, and returns the answer. Tries again while the receiving
    /// child has no process.
    ///
    /// The futures of the rare cases are boxed, so that the future of a local call stays small.
    pub(crate) async fn transmit(
        &self,
        message: Message,
        terms: &Terms,
    ) -> Result<Value, CallError> {
        let node = &self.node;
        // A leave waits for the open calls. It then admits only those between the node's own
        // processes, which can still call each other while they stop.
        let open = node.shared.open_calls.open();
        if open.is_none() && !matches!(self.find(), Ok(Place::Here(_))) {
            return Err(RequestError::NotReady.into());
        }
        node.ready_by(terms.deadline()).await.ok_or(RequestError::NotReady)?;
        if node.shared.always_encodes {
            message.encode()?;
        }
        // An attempt leaves the message here unless a local process has read it.
        let mut unread = Some(message);
        loop {
            let result = match self.find() {
                Ok(Place::Here(instance)) => self.to_mailbox(&instance, &mut unread, terms).await,
                Ok(Place::Peer(process)) => {
                    let bytes = unread.as_ref().expect("the message is unread").encode()?;
                    Box::pin(self.to_peer(&process, &bytes, terms)).await
                }
                Err(error) => Err(error),
            };
            let pause = match result {
                Err(error) if unread.is_some() => Box::pin(self.pause_before_retry(error, terms)),
                result => return result,
            };
            pause.await?;
        }
    }

    async fn to_mailbox(
        &self,
        instance: &Instance,
        unread: &mut Option<Message>,
        terms: &Terms,
    ) -> Result<Value, CallError> {
        let (process, shared, until) = (&instance.process, &self.node.shared, terms.deadline());
        let answered = {
            let (reply, answered) = if terms.until == Some(AnswerWhen::Handled) {
                let path = path_to(process, terms.began)?;
                Some(ReplyCell::local(Waiting { path, until, trace: terms.trace })).unzip()
            } else {
                (None, None)
            };
            let delivery = Delivery::new(unread.take().expect("the message is unread"), reply);
            if let Err(rejected) = instance.deliver(delivery.since(terms.began)) {
                *unread = Some(rejected.1.message);
                return Err(rejected.0.at(process.clone()));
            }
            let Some(answered) = answered else { return Ok(Value::Moved(Box::new(()))) };
            answered
        };
        match terms.in_time(shared.timeouts.limit(process.number, until, answered).await)? {
            Ok(reply) => {
                if shared.always_encodes {
                    encode_reply(&*reply).map_err(|failure| failure.at(process.clone()))?;
                }
                Ok(Value::Moved(reply))
            }
            Err(failed) => {
                *unread = failed.1;
                Err(failed.0.at(process.clone()))
            }
        }
    }

    async fn to_peer(
        &self,
        process: &ProcessId,
        message: &Payload,
        terms: &Terms,
    ) -> Result<Value, CallError> {
        let (node, deadline) = (&self.node, terms.deadline());
        let is_call = terms.until == Some(AnswerWhen::Handled);
        let path = if is_call { path_to(process, terms.began)? } else { Vec::new() };
        let link = node.link(process)?;
        let Some(when) = terms.until else {
            node.with_room(deadline, terms.timeout, || link.cast(process, message)).await?;
            return Ok(Value::Moved(Box::new(())));
        };
        let call = || {
            let remaining = deadline.since(node.shared.runtime.now());
            let info = CallInfo { remaining, path: path.clone(), trace: terms.trace };
            link.call(process, &info, when, message)
        };
        let mut call = node.with_room(deadline, terms.timeout, call).await?;
        let answer = node.shared.timeouts.limit(process.number, deadline, &mut call.result).await;
        let reply = terms.in_time(answer)?.map_err(|failure| failure.at(process.clone()))?;
        Ok(Value::Encoded(reply, 0))
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    ///
    /// Returns `error`, the result of the last attempt, if the message may have been delivered, if
    /// no process will receive it, or if the next attempt would be after the deadline.
    async fn pause_before_retry(&self, error: CallError, terms: &Terms) -> Result<(), CallError> {
        let (runtime, deadline) = (&self.node.shared.runtime, terms.deadline());
        let now = runtime.now();
        let next = now + (now.since(terms.began) / 8).clamp(PAUSE_MIN, PAUSE_MAX);
        if let CallError::Failed { process, failure: CallFailure::Overloaded } = &error
            && terms.until == Some(AnswerWhen::Delivered)
        {
            // A process that waits for the current task cannot make room.
            path_to(process, now)?;
        } else if terms.fails_fast
            || !is_undelivered(&error)
            || deadline <= next
            || !self
                .node
                .until(deadline, self.expect_process(deadline))
                .await
                .unwrap_or(Ok(false))?
        {
            return Err(error);
        }
        runtime.sleep_until(next.min(deadline)).await;
        if runtime.now() < deadline { Ok(()) } else { Err(error) }
    }

    /// Returns whether the child runs or can start again, and creates it again if the route may.
    /// Returns `false` for the child of the calling process, which cannot start or move while the
    /// process waits.
    async fn expect_process(&self, deadline: Time) -> Result<bool, CallError> {
        let node = &self.node;
        let caller = current_process().filter(|(key, _)| node.is_own_key(*key));
        let own = caller.and_then(|(_, number)| node.shared.processes.get(number)?.child());
        let Some((scope, child)) = self.child().filter(|child| Some(*child) != own) else {
            return Ok(false);
        };
        let target = Target::Child(scope, child);
        if node.inspect(move |machine| machine.expected_child(&target)).await.flatten().is_some() {
            return Ok(true);
        }
        let Some(spec) = self.spec().cloned() else { return Ok(false) };
        let timeout = deadline.since(node.shared.runtime.now());
        match node.request(Command::Start { scope, spec }, timeout).await {
            Ok(StartedChild { .. }) | Err(StartChildError::Ended { .. }) => Ok(true),
            Err(error) => Err(CallError::NotStarted(Box::new(error))),
        }
    }

    pub(super) fn report_malformed_reply(&self, error: &EncodingError) -> CallError {
        let child = self.child().and_then(|(scope, id)| self.node.shared.view.child(scope, id));
        let from = child.map_or_else(
            || format!("{:?}", self.to),
            |child| Instance::describe_child(&child.kind, child.id, child.name.as_ref()),
        );
        let reason = self.node.record_undecodable(format!("a reply of {from}: {error}"));
        CallError::MalformedReply { reason }
    }
}

/// Returns whether `error` proves that no process has received the message, and another process
/// could receive it.
fn is_undelivered(error: &CallError) -> bool {
    matches!(
        error,
        CallError::NotFound
            | CallError::Unreachable { .. }
            | CallError::Failed { failure: CallFailure::NoProcess, .. }
    )
}
