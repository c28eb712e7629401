//! The way from a handle to its process.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::future::BoxFuture;
use ordu_core::internal::routing::Resend;
use ordu_core::messages::{AnswerWhen, Payload};
use ordu_core::{
    CallError, CallFailure, ChildId, ChildSpec, Command, RequestError, Scope, StartChildError,
    StartedChild, Target, Time,
};

use crate::call::options::CallOptions;
use crate::call::recipient::{To, calling_child};
use crate::call::remote::Remote;
use crate::encoding::EncodingError;
use crate::encoding::message::{Message, Value, encode_reply};
use crate::instance::Instance;
use crate::instance::current::{Waiting, path_to};
use crate::instance::delivery::{Delivery, LocalAnswer, ReplyCell};
use crate::node::Node;
use crate::node::local::LocalProcess;
use crate::util::locks::lock;

/// What a handle shares with its calls.
pub(crate) struct Route {
    node: Node,
    to: To,
    /// Creates the child again if it has ended.
    spec: Option<Arc<ChildSpec>>,
    /// The id of a named child is a hash of its name, which a local call does not need.
    child: OnceLock<Option<(Scope, ChildId)>>,
    /// The first local process. Until it stops, a call needs no lock to find it.
    first: OnceLock<Arc<Instance>>,
    /// Where the last message went otherwise.
    last: Mutex<Option<Destination<'static>>>,
    /// Whether the address has come from elsewhere, and may be ahead of this node's view.
    may_be_ahead: AtomicBool,
}

#[derive(Clone)]
enum Destination<'a> {
    /// Valid until the process stops.
    Here(Cow<'a, Arc<Instance>>),
    /// Valid while the view has this number of changes.
    Peer(Arc<Remote>, u64),
}

/// How far an attempt has come without a wait.
enum Attempt<'a> {
    Sent,
    Called(oneshot::AsyncReceiver<LocalAnswer>, Cow<'a, Arc<Instance>>),
    Found(Arc<Remote>),
}

impl Route {
    pub(crate) fn new(node: Node, to: To, spec: Option<Arc<ChildSpec>>) -> Arc<Self> {
        Self::with_first(node, to, spec, None)
    }

    /// Like [`Route::new`], with the local process to which `to` leads, if that is known.
    #[inline]
    pub(crate) fn with_first(
        node: Node,
        to: To,
        spec: Option<Arc<ChildSpec>>,
        first: Option<Arc<Instance>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            to,
            spec,
            child: OnceLock::default(),
            first: first.map(OnceLock::from).unwrap_or_default(),
            last: Mutex::default(),
            may_be_ahead: AtomicBool::new(false),
        })
    }

    /// Like [`Route::new`], for an address that another node may have made.
    pub(crate) fn arrived(node: Node, to: To, spec: Option<Arc<ChildSpec>>) -> Arc<Self> {
        let route = Self::new(node, to, spec);
        route.may_be_ahead.store(true, Ordering::Relaxed);
        route
    }

    /// Returns a route that reaches `local` already during its start, and later its successors.
    pub(crate) fn of_process(local: &LocalProcess) -> Arc<Self> {
        let instance = local.instance();
        let to = match (instance.child(), instance.name()) {
            (Some((scope, _)), Some(name)) => To::NamedChild(scope, name.clone()),
            (Some((scope, child)), None) => To::Child(scope, child),
            (None, _) => To::Process(instance.id().clone()),
        };
        Self::with_first(local.node().clone(), to, None, Some(Arc::clone(instance)))
    }

    /// Returns an equal route, so that two tasks do not compete for one lock and one count.
    pub(crate) fn copy(&self) -> Arc<Self> {
        let first = self.first_running().cloned().map(OnceLock::from).unwrap_or_default();
        let node = self.node.clone();
        let to = self.to.clone();
        let spec = self.spec.clone();
        let (child, last) = (self.child.clone(), Mutex::default());
        let may_be_ahead = self.may_be_ahead.load(Ordering::Relaxed).into();
        Arc::new(Self { node, to, spec, child, first, last, may_be_ahead })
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

    /// Returns whether the route was made for the process `instance`, or has found it first.
    pub(crate) fn leads_to(&self, instance: &Arc<Instance>) -> bool {
        self.first.get().is_some_and(|first| Arc::ptr_eq(first, instance))
    }

    fn first_running(&self) -> Option<&Arc<Instance>> {
        self.first.get().filter(|first| !first.is_stopping())
    }

    fn find(&self) -> Result<Destination<'_>, Box<CallError>> {
        if let Some(first) = self.first_running() {
            return Ok(Destination::Here(Cow::Borrowed(first)));
        }
        let mut last = lock(&self.last);
        let current = last.as_ref().filter(|last| match last {
            Destination::Here(instance) => !instance.is_stopping(),
            Destination::Peer(_, changes) => *changes == self.node.view().changes(),
        });
        if let Some(place) = current {
            return Ok(place.clone());
        }
        // A registered name can pass to another process while its holder runs on.
        if matches!(self.to, To::Holder(..)) {
            return Ok(self.look_up()?);
        }
        Ok(match self.look_up()? {
            Destination::Here(instance) if self.first.get().is_none() => {
                Destination::Here(Cow::Borrowed(self.first.get_or_init(|| instance.into_owned())))
            }
            place @ (Destination::Here(_) | Destination::Peer(..)) => last.insert(place).clone(),
        })
    }

    fn look_up(&self) -> Result<Destination<'static>, CallError> {
        let node = &self.node;
        if let To::NamedChild(scope, name) = &self.to
            && let Some(instance) = node.processes().named(*scope, name)
            && !instance.is_stopping()
        {
            return Ok(Destination::Here(Cow::Owned(instance)));
        }
        let changes = node.view().changes();
        let process = match self.child() {
            Some(child) => node.view().process(child),
            None => self.to.process(&self.node)?,
        };
        let process = process.ok_or(CallError::NotFound)?;
        if !self.node.identity().is_local(&process)? {
            return Ok(Destination::Peer(Remote::new(&self.node, process)?, changes));
        }
        let instance = node.processes().get(process.number);
        instance
            .map(Cow::Owned)
            .map(Destination::Here)
            .ok_or_else(|| CallFailure::NoProcess.at(process))
    }

    /// Brings the message to the process, and returns the answer. Tries again while the receiving
    /// child has no process. The message stays in `unread` until a local process reads it.
    ///
    /// Errors and the futures of the rare cases are boxed, so that a local call moves few bytes.
    #[inline]
    pub(crate) async fn transmit(
        &self,
        unread: &mut Option<Message>,
        options: &CallOptions,
    ) -> Result<Value, Box<CallError>> {
        let node = &self.node;
        // A leave waits for the open calls. It then admits only those between the node's own
        // processes, which can still call each other while they stop.
        let open = node.open_calls().open();
        let is_admitted = open.is_some()
            || options.is_admitted
            || matches!(self.find(), Ok(Destination::Here(_)));
        let _open = open.filter(|_| options.delays_leave);
        let was_ready = node.is_ready();
        if !is_admitted || !was_ready && node.lifecycle().ready_by(options.deadline).await.is_none()
        {
            return Err(Box::new(RequestError::NotReady.into()));
        }
        let mut attempted_at = if was_ready { options.began } else { node.runtime().now() };
        loop {
            let mut error = match self.begin(unread, options, attempted_at) {
                Ok(Attempt::Sent) => return Ok(Value::nothing()),
                Ok(Attempt::Called(answered, instance)) => {
                    let answer = node.scheduler().limit(options.deadline, answered).await;
                    match options.in_time(answer)? {
                        Ok(reply) if node.always_encodes() => {
                            let Err(failure) = encode_reply(&*reply) else {
                                return Ok(Value::Moved(reply));
                            };
                            Box::new(failure.at(instance.id().clone()))
                        }
                        Ok(reply) => return Ok(Value::Moved(reply)),
                        Err(failed) => {
                            *unread = failed.1;
                            Box::new(failed.0.at(instance.id().clone()))
                        }
                    }
                }
                Ok(Attempt::Found(remote)) => {
                    match remote.transmit(node, encode(unread)?, options).await {
                        Ok(answer) => return Ok(answer),
                        Err(error) => Box::new(error),
                    }
                }
                Err(error) => error,
            };
            self.to.add_name(&mut error);
            if unread.is_none() {
                return Err(error);
            }
            self.backoff_before_retry(*error, options).await?;
            // The wait for a process must not count as a wait in its mailbox.
            attempted_at = node.runtime().now();
        }
    }

    /// Finds the process, and passes the message on if that needs no wait.
    fn begin(
        &self,
        unread: &mut Option<Message>,
        options: &CallOptions,
        now: Time,
    ) -> Result<Attempt<'_>, Box<CallError>> {
        if self.node.always_encodes() {
            encode(unread)?;
        }
        let instance = match self.find()? {
            Destination::Here(instance) => instance,
            Destination::Peer(remote, _) => {
                let is_sent = options.until.is_none()
                    && remote.try_send(&self.node, &encode(unread)?).is_some();
                return Ok(if is_sent { Attempt::Sent } else { Attempt::Found(remote) });
            }
        };
        let (reply, answered) = if options.until == Some(AnswerWhen::Handled) {
            let path = path_to(instance.id(), options.began)?;
            Some(ReplyCell::local(Waiting::new(path, options.deadline, options.trace))).unzip()
        } else {
            (None, None)
        };
        let delivery = Delivery::new(unread.take().expect("the message is unread"), reply);
        if let Err(rejected) = instance.deliver(delivery.since(now)) {
            *unread = Some(rejected.1.message);
            return Err(Box::new(rejected.0.at(instance.id().clone())));
        }
        Ok(answered.map_or(Attempt::Sent, |answered| Attempt::Called(answered, instance)))
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    ///
    /// Returns `error`, the result of the last attempt, if the message may have been delivered, if
    /// no process will receive it, or if the next attempt would be after the deadline.
    pub(super) fn backoff_before_retry<'a>(
        &'a self,
        error: CallError,
        options: &'a CallOptions,
    ) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(async move {
            let runtime = self.node.runtime();
            let deadline = options.deadline;
            if error == CallError::NotFound && !options.fails_fast && self.catch_up(deadline).await
            {
                return Ok(());
            }
            let now = runtime.now();
            let next = Resend::next_attempt(options.began, now);
            let is_call = options.until == Some(AnswerWhen::Handled);
            let resend = Resend::after(&error, self.to.addressing(), is_call);
            match resend.filter(|_| !options.fails_fast) {
                // A process that waits for the current task can neither make room nor end.
                Some(Resend::Room(process)) => {
                    if let Err(mut deadlock) = path_to(process, now) {
                        self.to.add_name(&mut deadlock);
                        return Err(deadlock);
                    }
                }
                Some(Resend::NextHolder(process))
                    if calling_child(&self.node).is_none_or(|(_, own)| own != *process) => {}
                Some(Resend::NextProcess) if next < deadline => {
                    let expected =
                        self.node.scheduler().until(deadline, self.expect_process(deadline));
                    if !expected.await.unwrap_or(Ok(false))? {
                        return Err(error);
                    }
                }
                Some(Resend::NextHolder(_) | Resend::NextProcess) | None => return Err(error),
            }
            runtime.sleep_until(next.min(deadline)).await;
            if runtime.now() < deadline { Ok(()) } else { Err(error) }
        })
    }

    /// Waits for news of a recipient that this node does not know, once for an address that has
    /// come from elsewhere. Returns whether the recipient has appeared.
    pub(crate) async fn catch_up(&self, deadline: Time) -> bool {
        if !self.may_be_ahead.load(Ordering::Relaxed) || self.to.is_known(&self.node) {
            return false;
        }
        let has_appeared = self.to.await_news(&self.node, deadline).await;
        self.may_be_ahead.store(false, Ordering::Relaxed);
        has_appeared
    }

    /// Returns whether the child runs or can start again, and creates it again if the route may.
    /// Returns `false` for the child of the calling process, which cannot start or move while the
    /// process waits.
    async fn expect_process(&self, deadline: Time) -> Result<bool, CallError> {
        let node = &self.node;
        let own = calling_child(node).map(|(child, _)| child);
        let Some((scope, child)) = self.child().filter(|child| Some(*child) != own) else {
            return Ok(false);
        };
        let target = Target::Child(scope, child);
        let expected = node.requests().inspect(move |machine| machine.expected_child(&target));
        if expected.await.flatten().is_some() {
            return Ok(true);
        }
        let Some(spec) = self.spec().cloned() else { return Ok(false) };
        let timeout = deadline.since(node.runtime().now());
        match node.requests().send(Command::Start { scope, spec }, timeout).await {
            Ok(StartedChild { .. }) | Err(StartChildError::Ended { .. }) => Ok(true),
            Err(error) => Err(CallError::NotStarted(Box::new(error))),
        }
    }

    pub(super) fn report_malformed_reply(&self, error: &EncodingError) -> CallError {
        let child = self.child().and_then(|(scope, id)| self.node.view().child(scope, id));
        let from = child.map_or_else(
            || format!("{:?}", self.to),
            |child| Instance::describe_child(&child.kind, child.id, child.name.as_ref()),
        );
        let reason = self.node.record_undecodable(format!("a reply of {from}: {error}"));
        CallError::MalformedReply { reason }
    }
}

fn encode(unread: &Option<Message>) -> Result<Payload, CallError> {
    Ok(unread.as_ref().expect("the message is unread").encode()?)
}
