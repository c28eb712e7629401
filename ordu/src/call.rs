//! Messages to processes on any node.

mod retry;
mod versions;

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::Either;
use ordu_core::CallFailure;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::messages::{AnswerWhen, CallInfo, Payload, TraceContext};
use ordu_core::transport::BoxFuture;
use ordu_core::wire::decode;
use ordu_core::{Blob, CallError, MemberId, MemberKey, ProcessId, RequestError, Time};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;

use crate::call::retry::is_undelivered;
use crate::current::{Waiting, current_call, path_to};
use crate::links::{Link, Sent};
use crate::node::Node;
use crate::node::instance::delivery::{Delivery, ReplyCell};
use crate::open_calls::OpenCall;
use crate::operation::{Code, Operation, TIMEOUT};
use crate::process::Process;
use crate::recipient::Recipient;
use crate::timeouts::Limited;
use crate::typed_message::{Answer, Message, encode_message};

/// How long a sender waits before it tries again if the queue to a peer is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(1);

/// How long a sender waits at most before it tries again if a mailbox is full.
const FULL_MAILBOX_PAUSE_MAX: Duration = Duration::from_millis(50);

impl Node {
    /// Returns the process that `to` refers to. Reads the node's local view, without waiting.
    /// Returns `None` if there is no such process or registry.
    pub fn resolve(&self, to: impl Into<Recipient>) -> Option<ProcessId> {
        to.into().process(self).ok().flatten()
    }

    /// Calls the process that `to` refers to, on any node, and waits for the reply. Default
    /// timeout: 5 s.
    ///
    /// A call to a child, or to the name of a child, waits while the child moves, fails over or
    /// restarts ([`Call::fail_fast`]). The node repeats only a call that no process has received,
    /// so a call is never handled twice. Concurrent calls that wait can arrive in another order.
    /// After an error, [`CallError::is_safe_to_retry`] tells whether the outcome is unknown.
    ///
    /// If a process calls another one while it handles a call, the inner call belongs to the same
    /// [trace](Call::trace). Its default timeout ends at the latest at the
    /// [deadline](crate::Context::deadline) of the outer call.
    ///
    /// # Panics
    ///
    /// Panics if `message` cannot be encoded.
    pub fn call<P: Process>(
        &self,
        to: impl Into<Recipient>,
        message: &P::Message,
    ) -> Call<P::Reply> {
        self.call_recipient::<P>(Ok(to.into()), message)
    }

    /// Sends `message` to the process that `to` refers to, on any node, without waiting for a
    /// reply.
    ///
    /// If the process runs on this node, `Ok` means that the message is in its mailbox. If the
    /// process runs on another node, `Ok` means that the message was passed to the session with
    /// that node. If that session is congested, the operation waits for room. A message to another
    /// node is lost if the session ends too early, or if the other node drops the message
    /// ([`Node::dropped_messages`]). [`SendMessage::wait_for_room`] confirms that a message has
    /// arrived, and [`Node::call`] that it was handled.
    ///
    /// Like a call, the operation waits while the receiving child has no process
    /// ([`SendMessage::fail_fast`]). Unread messages move with a child, in their order. If the
    /// process ends for another reason, or before the message arrives, its node drops the message.
    ///
    /// # Panics
    ///
    /// Panics if `message` cannot be encoded.
    pub fn send<P: Process>(&self, to: impl Into<Recipient>, message: &P::Message) -> SendMessage {
        self.send_to_recipient::<P>(Ok(to.into()), message)
    }

    /// Like [`Node::call`]. If `to` is an error, the operation returns this error.
    pub(crate) fn call_recipient<P: Process>(
        &self,
        to: Result<Recipient, RequestError>,
        message: &P::Message,
    ) -> Call<P::Reply> {
        let message = encode_message(P::KIND, message);
        let (trace, until) =
            current_call(|call| (call.trace, Some(call.until))).unwrap_or_default();
        let left = until.map_or(TIMEOUT, |until| until.since(self.shared.runtime.now()));
        let timeout = TIMEOUT.min(left);
        let settings = CallSettings { trace, fails_fast: false };
        if !P::replaces().is_empty() {
            return self.call_any_version::<P>(to, message, settings, timeout);
        }
        self.call_encoded(to, message, settings, timeout, |reply| decode(reply).ok())
    }

    /// Calls a process with an encoded message. `read` decodes the reply.
    fn call_encoded<R: 'static>(
        &self,
        to: Result<Recipient, RequestError>,
        message: Vec<u8>,
        settings: CallSettings,
        timeout: Duration,
        read: fn(&[u8]) -> Option<R>,
    ) -> Call<R> {
        let (node, attempt, open) = (self.clone(), None, None);
        let code = Calling { node, to, message, settings, timeout, attempt, open, read };
        Call::with_code(settings, timeout, Box::new(code))
    }

    /// Like [`Node::send`]. If `to` is an error, the operation returns this error.
    pub(crate) fn send_to_recipient<P: Process>(
        &self,
        to: Result<Recipient, RequestError>,
        message: &P::Message,
    ) -> SendMessage {
        let (node, message) = (self.clone(), encode_message(P::KIND, message));
        SendMessage::new(SendSettings::default(), TIMEOUT, |settings, timeout| async move {
            let sender = node.clone();
            let send = async move {
                if P::replaces().is_empty() {
                    return sender.send_message(to?, message, settings, timeout).await;
                }
                Box::pin(sender.send_to_any_version::<P>(to?, message, settings, timeout)).await
            };
            node.on_machine(send).await
        })
    }

    /// Runs `operation` on the machine of this node, so that a simulated machine handles no
    /// messages while it is frozen ([`Runtime::is_same_machine`]).
    ///
    /// [`Runtime::is_same_machine`]: ordu_core::transport::Runtime::is_same_machine
    pub(crate) fn on_machine<T, E>(
        &self,
        operation: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> impl Future<Output = Result<T, E>> + Send + 'static
    where
        T: Send + 'static,
        E: From<RequestError> + Send + 'static,
    {
        if self.shared.runtime.is_same_machine() {
            return Either::Left(operation);
        }
        let (answer, answered) = oneshot::channel();
        let task = async move { drop(answer.send(operation.await)) };
        self.shared.runtime.spawn(Box::pin(task));
        Either::Right(async { answered.await.unwrap_or(Err(RequestError::Interrupted.into())) })
    }

    /// Counts a call or send until the returned value is dropped, so that a leave waits for it.
    ///
    /// At the end of a leave, the node admits only messages to its own processes, and returns
    /// `None` for them. These processes can still call each other while they stop.
    fn admit(&self, to: &Recipient) -> Result<Option<OpenCall>, RequestError> {
        let open = self.shared.open_calls.open();
        let is_local = || self.resolve(to).is_some_and(|process| process.node() == self.id());
        if open.is_some() || is_local() { Ok(open) } else { Err(RequestError::NotReady) }
    }

    /// Sends a call without waiting, and returns the future of the answer. The timeout starts at
    /// `began`.
    pub(crate) fn begin_call(
        &self,
        to: &Recipient,
        message: Vec<u8>,
        trace: Option<TraceContext>,
        began: Time,
        timeout: Duration,
    ) -> Result<PendingAnswer, CallError> {
        let deadline = began + timeout;
        if !self.is_ready() || !self.shared.runtime.is_same_machine() {
            let (node, to) = (self.clone(), to.clone());
            let call = async move {
                node.ready_by(deadline).await.ok_or(RequestError::NotReady)?;
                node.begin_call(&to, message, trace, began, timeout)?.await
            };
            return Ok(PendingAnswer::Other(Box::pin(self.on_machine(call))));
        }
        check_length(&message)?;
        let process = to.process(self)?.ok_or(CallError::NotFound)?;
        let path = path_to(&process, began)?;
        if self.is_local(&process)? {
            let (reply, answered) = ReplyCell::local(Waiting { path, until: deadline, trace });
            self.deliver(&process, Delivery::new(Message::Own(message), Some(reply)).since(began))?;
            let answer = self.shared.timeouts.limit(process.number, deadline, answered);
            return Ok(PendingAnswer::Local { process, timeout, answer });
        }
        let node = self.clone();
        Ok(PendingAnswer::Other(Box::pin(async move {
            let (info, when) = (CallInfo { remaining: timeout, path, trace }, AnswerWhen::Handled);
            node.call_peer(&process, &info, when, &message, deadline, timeout).await
        })))
    }

    /// Repeats a call until a process receives it. The first attempt has failed with `error`.
    async fn retry_call(
        self,
        to: Recipient,
        message: Vec<u8>,
        trace: Option<TraceContext>,
        (began, timeout): (Time, Duration),
        mut error: CallError,
    ) -> Result<Message, CallError> {
        loop {
            self.pause_before_retry(&to, error, began, began + timeout).await?;
            let attempt =
                async { self.begin_call(&to, message.clone(), trace, began, timeout)?.await };
            match attempt.await {
                Ok(reply) => return Ok(reply),
                Err(next) => error = next,
            }
        }
    }

    /// Sends a message to a process on another node, and waits for the answer.
    async fn call_peer(
        &self,
        process: &ProcessId,
        info: &CallInfo,
        when: AnswerWhen,
        message: &[u8],
        deadline: Time,
        timeout: Duration,
    ) -> Result<Message, CallError> {
        let link = self.link(process)?;
        let call = || {
            let remaining = deadline.since(self.shared.runtime.now());
            link.call(process, &CallInfo { remaining, ..info.clone() }, when, message)
        };
        let mut call = self.with_room(deadline, timeout, call).await?;
        let answer = self.shared.timeouts.limit(process.number, deadline, &mut call.result).await;
        result_of(answer, process, timeout)
    }

    /// Sends a one-way message. Tries again while the receiving child has no process.
    async fn send_message(
        &self,
        to: Recipient,
        message: Vec<u8>,
        settings: SendSettings,
        timeout: Duration,
    ) -> Result<(), CallError> {
        let began = self.shared.runtime.now();
        let deadline = began + timeout;
        let _open = self.admit(&to)?;
        self.ready_for(&message, deadline).await?;
        let message = Payload::from(Blob::from(message));
        loop {
            let sent = match to.process(self)? {
                None => Err(CallError::NotFound),
                Some(process) if settings.waits_for_room => {
                    self.send_when_room(process, &message, deadline, timeout).await
                }
                Some(process) => self.send_to_process(process, &message, began, timeout).await,
            };
            match sent {
                Err(error) if !settings.fails_fast => {
                    // Box the future, which is rarely needed but large.
                    Box::pin(self.pause_before_retry(&to, error, began, deadline)).await?;
                }
                sent => return sent,
            }
        }
    }

    async fn send_to_process(
        &self,
        process: ProcessId,
        message: &Payload,
        began: Time,
        timeout: Duration,
    ) -> Result<(), CallError> {
        if self.is_local(&process)? {
            let delivery = Delivery::new(Message::Shared(message.clone()), None);
            return self.deliver(&process, delivery.since(began));
        }
        let link = self.link(&process)?;
        self.with_room(began + timeout, timeout, || link.cast(&process, message)).await
    }

    /// Puts a message into the mailbox of a process on any node. Tries again while the mailbox is
    /// full.
    async fn send_when_room(
        &self,
        process: ProcessId,
        message: &Payload,
        deadline: Time,
        timeout: Duration,
    ) -> Result<(), CallError> {
        let mut pause = FULL_QUEUE_PAUSE;
        loop {
            let sent = if self.is_local(&process)? {
                self.deliver(&process, Delivery::new(Message::Shared(message.clone()), None))
            } else {
                let (info, when) = (CallInfo::default(), AnswerWhen::Delivered);
                let sent = self.call_peer(&process, &info, when, message, deadline, timeout).await;
                sent.map(drop)
            };
            if !matches!(&sent, Err(CallError::Failed { failure: CallFailure::Overloaded, .. })) {
                return sent;
            }
            let now = self.shared.runtime.now();
            // A process that waits for the current task cannot make room.
            path_to(&process, now)?;
            self.shared.runtime.sleep_until(deadline.min(now + pause)).await;
            if deadline <= self.shared.runtime.now() {
                return sent;
            }
            pause = FULL_MAILBOX_PAUSE_MAX.min(2 * pause);
        }
    }

    /// Waits until the node is ready, and checks the length of `message`.
    pub(crate) async fn ready_for(
        &self,
        message: &[u8],
        deadline: Time,
    ) -> Result<(), RequestError> {
        self.ready_by(deadline).await.ok_or(RequestError::NotReady)?;
        check_length(message)
    }

    /// Returns whether `process` runs on this node. Fails if it ran on an earlier incarnation of
    /// this node.
    pub(crate) fn is_local(&self, process: &ProcessId) -> Result<bool, CallError> {
        if process.node() != self.id() {
            return Ok(false);
        }
        if self.is_me(&process.member_id) {
            return Ok(true);
        }
        Err(CallFailure::NoProcess.at(process.clone()))
    }

    /// Returns whether `member_id` is the current incarnation of this node.
    pub(crate) fn is_me(&self, member_id: &MemberId) -> bool {
        self.is_own_key(member_id.key())
    }

    fn is_own_key(&self, key: MemberKey) -> bool {
        key.0 == self.shared.me.load(Ordering::Acquire)
    }

    fn deliver(&self, process: &ProcessId, delivery: Delivery) -> Result<(), CallError> {
        let delivered = self.shared.processes.deliver(process.number, delivery);
        delivered.map(drop).map_err(|rejected| rejected.0.at(process.clone()))
    }

    pub(crate) fn link(&self, process: &ProcessId) -> Result<Arc<Link>, CallError> {
        let link = self.shared.links.get(process.node());
        link.ok_or_else(|| CallError::Unreachable { node: process.node().clone() })
    }

    /// Repeats `send` until there is a session with room in its queue, or until `deadline`.
    pub(crate) async fn with_room<T>(
        &self,
        deadline: Time,
        timeout: Duration,
        send: impl Fn() -> Sent<T>,
    ) -> Result<T, CallError> {
        loop {
            if let Some(sent) = send()? {
                return Ok(sent);
            }
            let now = self.shared.runtime.now();
            if deadline <= now {
                return Err(CallError::TimedOut { timeout });
            }
            self.shared.runtime.sleep_until(now + FULL_QUEUE_PAUSE).await;
        }
    }
}

fn check_length(message: &[u8]) -> Result<(), RequestError> {
    if PAYLOAD_BYTES_MAX < message.len() {
        let (what, bytes, max) = ("message".to_owned(), message.len(), PAYLOAD_BYTES_MAX);
        return Err(RequestError::TooLarge { what, bytes, max });
    }
    Ok(())
}

/// The code of a call, and its future. Both use one small allocation, because a call within a node
/// takes less than a microsecond.
struct Calling<R> {
    node: Node,
    to: Result<Recipient, RequestError>,
    /// Empty once the call can no longer be repeated.
    message: Vec<u8>,
    settings: CallSettings,
    timeout: Duration,
    /// The time of the first poll, and the pending answer.
    attempt: Option<(Time, PendingAnswer)>,
    open: Option<OpenCall>,
    read: fn(&[u8]) -> Option<R>,
}

impl<R: 'static> Code<Result<R, CallError>, CallSettings> for Calling<R> {
    fn start(
        mut self: Box<Self>,
        settings: CallSettings,
        timeout: Duration,
    ) -> BoxFuture<Result<R, CallError>> {
        (self.settings, self.timeout) = (settings, timeout);
        Box::into_pin(self)
    }
}

impl<R> Future for Calling<R> {
    type Output = Result<R, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let result = ready!(this.poll_result(context));
        this.open = None;
        let (shared, began) = (&this.node.shared, this.attempt.as_ref().map(|(began, _)| *began));
        let latency = || began.map_or(Duration::ZERO, |began| shared.runtime.now().since(began));
        shared.counters.count_call(result.as_ref().err(), latency);
        Poll::Ready(result)
    }
}

impl<R> Calling<R> {
    fn poll_result(&mut self, context: &mut Context<'_>) -> Poll<Result<R, CallError>> {
        let Self { node, to, message, settings, timeout, attempt, open, read } = self;
        let to = to.as_ref().map_err(RequestError::clone)?;
        if attempt.is_none() {
            *open = node.admit(to)?;
        }
        let (began, answer) = attempt.get_or_insert_with(|| {
            let is_last = settings.fails_fast || matches!(to, Recipient::Process(_));
            let sent = if is_last { mem::take(message) } else { message.clone() };
            let now = node.shared.runtime.now();
            let answer = node.begin_call(to, sent, settings.trace, now, *timeout);
            (
                now,
                answer.unwrap_or_else(|error| PendingAnswer::Other(Box::pin(async { Err(error) }))),
            )
        });
        loop {
            match ready!(Pin::new(&mut *answer).poll(context)) {
                Ok(reply) => {
                    return Poll::Ready(read(&reply).ok_or(CallError::MalformedReply));
                }
                Err(error) if message.is_empty() || !is_undelivered(&error) => {
                    return Poll::Ready(Err(error));
                }
                Err(error) => {
                    let (to, message, time) = (to.clone(), mem::take(message), (*began, *timeout));
                    let retry = node.clone().retry_call(to, message, settings.trace, time, error);
                    *answer = PendingAnswer::Other(Box::pin(node.on_machine(retry)));
                }
            }
        }
    }
}

/// The future of the answer to a call.
pub(crate) enum PendingAnswer {
    /// The process runs on this node.
    Local { process: ProcessId, timeout: Duration, answer: Limited<oneshot::Receiver<Answer>> },
    /// The process runs on another node, or the call must wait.
    Other(BoxFuture<Result<Message, CallError>>),
}

impl Future for PendingAnswer {
    type Output = Result<Message, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Local { process, timeout, answer } => {
                let answer = ready!(Pin::new(answer).poll(context));
                Poll::Ready(result_of(answer, process, *timeout))
            }
            Self::Other(answer) => answer.as_mut().poll(context),
        }
    }
}

/// Returns the result of a call to `process`. `answer` is `None` if the timeout has passed, and
/// contains an error if this node has stopped.
fn result_of(
    answer: Option<Result<Answer, RecvError>>,
    process: &ProcessId,
    timeout: Duration,
) -> Result<Message, CallError> {
    match answer {
        Some(Ok(answer)) => answer.map_err(|failure| failure.at(process.clone())),
        Some(Err(_)) => Err(RequestError::Interrupted.into()),
        None => Err(CallError::TimedOut { timeout }),
    }
}

/// An operation that calls a process.
pub type Call<R> = Operation<Result<R, CallError>, CallSettings>;

/// The settings of a [`Call`], which its methods change.
#[derive(Clone, Copy, Debug)]
pub struct CallSettings {
    trace: Option<TraceContext>,
    fails_fast: bool,
}

impl<R> Call<R> {
    /// Does not wait for the next process of a child that moves, fails over or restarts. The call
    /// can still wait for a session with the node of the current process.
    ///
    /// A call never waits if the name is not in the specification of a child, or if no member can
    /// run the child.
    pub fn fail_fast(mut self) -> Self {
        self.settings.fails_fast = true;
        self
    }

    /// Makes the call a part of a distributed trace. The process reads the position in the trace
    /// with [`Context::trace`](crate::Context::trace), and its own calls continue the trace.
    ///
    /// ```no_run
    /// # async fn example(
    /// #     node: ordu::Node, printer: ordu::ProcessId, trace_id: [u8; 16], span_id: [u8; 8],
    /// # ) -> Result<(), ordu::CallError> {
    /// use ordu::{Messages, TraceContext};
    ///
    /// // The fields of the header `traceparent` of an HTTP request.
    /// let trace = TraceContext { trace_id, span_id, flags: 1 };
    /// node.call::<Messages<String>>(&printer, &"page 1".to_owned()).trace(trace).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn trace(mut self, trace: TraceContext) -> Self {
        self.settings.trace = Some(trace);
        self
    }
}

/// An operation that sends a message without waiting for a reply.
pub type SendMessage = Operation<Result<(), CallError>, SendSettings>;

/// The settings of a [`SendMessage`], which its methods change.
#[derive(Clone, Copy, Debug, Default)]
pub struct SendSettings {
    waits_for_room: bool,
    fails_fast: bool,
}

impl SendMessage {
    /// Does not wait for the next process of a child, like [`Call::fail_fast`].
    pub fn fail_fast(mut self) -> Self {
        self.settings.fails_fast = true;
        self
    }

    /// Waits while the mailbox of the process is full, instead of failing at once. The operation
    /// fails with [`CallFailure::Overloaded`] if there is still no room after the timeout.
    ///
    /// `Ok` then means that the message is in the mailbox, even if the process runs on another
    /// node. This takes a round trip to that node. While the mailbox is full, the operation tries
    /// again after 1 ms, and then in growing intervals of up to 50 ms.
    ///
    /// ```no_run
    /// # async fn example(
    /// #     node: ordu::Node, printer: ordu::ProcessId, page: String,
    /// # ) -> Result<(), ordu::CallError> {
    /// use std::time::Duration;
    ///
    /// use ordu::Messages;
    ///
    /// let send = node.send::<Messages<String>>(&printer, &page).wait_for_room();
    /// send.timeout(Duration::from_secs(60)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn wait_for_room(mut self) -> Self {
        self.settings.waits_for_room = true;
        self
    }
}
