//! The handle of a running node. Other modules of this crate add methods to the type `Node`.

pub(crate) mod decoder;
pub(crate) mod instance;
pub(crate) mod mail;
pub(crate) mod processes;
mod receive;

use std::collections::VecDeque;
use std::fmt;
use std::hint::spin_loop;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::Either;
use ordu_core::CallFailure;
use ordu_core::transport::Runtime;
use ordu_core::{
    Address, CallError, ChildId, Command, Conflict, Event, ExitReason, MemberId, MemberKey,
    MemberView, NodeId, ProcessId, Reply, RequestError, StateLoss, Time,
};
use ordu_transport_tcp::{Tcp, TokioNet};
use tokio::select;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{SetOnce, oneshot};
use tracing::Instrument as _;

use crate::call_ids::CallIds;
use crate::counters::Counters;
use crate::engine::Engine;
use crate::entity_gauges::EntityGauges;
use crate::events::{Broadcast, Events};
use crate::lifecycle::{Lifecycle, Phase};
use crate::links::{Link, Links, Sent};
use crate::log;
use crate::node::mail::{Mail, ProcessFnOnce};
use crate::node::processes::Processes;
use crate::open_calls::OpenCalls;
use crate::publications::Publications;
use crate::request::RequestResult;
use crate::scopes::{Domains, Scopes};
use crate::spans;
use crate::store::Embedded;
use crate::symptoms::Symptoms;
use crate::timeouts::Timeouts;
use crate::view::View;

/// The handle of a running node. Clones refer to the same node.
///
/// A node runs until it leaves ([`Node::leave`]), is aborted, or is replaced by another node with
/// the same name. Dropping all handles does not stop the node or its children.
///
/// After the node has stopped, most operations fail at once with [`RequestError::NotReady`]. An
/// operation that was in progress can fail with [`RequestError::Interrupted`].
#[derive(Clone)]
pub struct Node {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) id: NodeId,
    pub(crate) address: Address,
    /// Runs the processes, the discoveries and the voter store.
    pub(crate) runtime: Arc<dyn Runtime>,
    /// Runs the state machine.
    pub(crate) engine: Arc<Engine<Mail>>,
    pub(crate) view: View,
    pub(crate) processes: Processes,
    pub(crate) links: Links,
    /// The default transport, if the node runs it.
    pub(crate) tcp: Weak<Tcp<TokioNet>>,
    /// The [key](ordu_core::MemberId::key) of the current incarnation; 0 before the node has
    /// joined.
    pub(crate) me: AtomicU64,
    pub(crate) timeouts: Arc<Timeouts>,
    pub(crate) open_calls: Arc<OpenCalls>,
    pub(crate) events: Broadcast<Event>,
    /// The latest conflicts that processes of this node won or lost, oldest first.
    pub(crate) conflicts: Mutex<VecDeque<Conflict>>,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) messages_max: usize,
    /// Whether the values of local calls pass through their encoding.
    pub(crate) always_encodes: bool,
    pub(crate) publications: Mutex<Publications>,
    /// Number of messages that were dropped without notice to the sender.
    pub(crate) dropped: AtomicU64,
    pub(crate) registries: Scopes,
    pub(crate) groups: Scopes,
    pub(crate) domains: Domains,
    pub(crate) counters: Counters,
    pub(crate) symptoms: Symptoms,
    pub(crate) call_ids: CallIds,
    /// The number of shards of each kind. A node without a store learns it from the first shard.
    pub(crate) shards: AtomicU32,
    /// This node calls only shards of this store. A node without entities takes the first one.
    pub(crate) store_id: Arc<SetOnce<u64>>,
    pub(crate) has_entities: bool,
    pub(crate) entities: EntityGauges,
    pub(crate) embedded_store: Option<Arc<dyn Embedded>>,
}

/// How often a caller looks for an answer that another thread is about to give. This takes a few
/// microseconds, less than a task switch.
const SPINS_MAX: usize = 64;

/// How long a sender waits before it tries again if the queue to a peer is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(1);

impl Node {
    /// Returns the id of the node.
    pub fn id(&self) -> &NodeId {
        &self.shared.id
    }

    /// Returns the [name of the cluster](crate::NodeBuilder::cluster).
    pub fn cluster(&self) -> &str {
        &self.shared.domains.cluster
    }

    /// Returns the address that peers connect to.
    pub fn local_addr(&self) -> Address {
        self.shared.address.clone()
    }

    /// Returns whether the node has joined and copied the state of the cluster. A readiness probe
    /// needs more: see [`Node::wait_ready`] and [`Node::health`].
    pub fn is_ready(&self) -> bool {
        self.shared.lifecycle.is_ready()
    }

    /// Returns whether the node created a new cluster because no seed answered, and has not
    /// connected to a peer since. Unreachable nodes may be running the same children.
    pub fn is_alone(&self) -> bool {
        self.shared.lifecycle.now() == Phase::Ready { is_alone: true }
    }

    /// Stops the node immediately, as in a crash of the program. Its processes hand over no state,
    /// and other members restart its children. Intended for tests and emergencies.
    pub async fn abort(&self) {
        self.shared.engine.send(Mail::Abort).await;
        self.stopped().await;
    }

    /// Returns all members that this node knows, with their status, ordered by name. Reads the
    /// node's local view.
    pub fn members(&self) -> Vec<MemberView> {
        self.shared.view.read().members.values().cloned().collect()
    }

    /// Subscribes to all events from now on: changes of members, failures and conflicts.
    pub fn events(&self) -> Events {
        Events { listener: self.shared.events.listen() }
    }

    /// Returns how many messages to its processes this node has dropped without an error for the
    /// sender. A publication is dropped if the mailbox is full. Each message is dropped if the
    /// process is of another kind or cannot decode the message, or if the process ends before it
    /// has read the message. Unread messages of a moving child are not dropped, but move with its
    /// state. [`Event::MessageDropped`] contains the reason.
    ///
    /// The count also includes one-way messages to a peer that had not reached the transport when
    /// their session ended. They cause a warning in the log, and no event.
    pub fn dropped_messages(&self) -> u64 {
        let unsent = self.shared.links.dropped.load(Ordering::Relaxed);
        self.shared.dropped.load(Ordering::Relaxed) + unsent
    }

    /// Waits until the node has stopped, and returns the reason; `None` if it was aborted.
    pub(crate) async fn stopped(&self) -> Option<ExitReason> {
        let has_stopped = |phase: &Phase| matches!(phase, Phase::Stopped(_));
        let phase = self.shared.lifecycle.wait_for(has_stopped).await;
        if let Phase::Stopped(reason) = phase { reason } else { unreachable!("{phase:?}") }
    }

    /// Handles the timeouts of calls until the node has stopped.
    pub(crate) async fn run_timeouts(self) {
        select! {
            biased;
            _ = self.stopped() => (),
            () = self.shared.timeouts.run() => (),
        }
    }

    /// Counts a dropped message to the process `number`, and reports it in an event.
    pub(crate) fn record_dropped_message(&self, number: u64, failure: CallFailure) {
        let dropped = self.shared.dropped.fetch_add(1, Ordering::Relaxed) + 1;
        // Log only if the count is a power of two, so that many messages do not flood the log.
        if dropped.is_power_of_two() {
            tracing::warn!(number, ?failure, dropped, "dropped messages to processes");
        }
        self.publish(Event::MessageDropped { number, failure });
    }

    /// Counts `count` messages that the process `number` will never read.
    pub(crate) fn record_dropped_messages(&self, number: u64, count: u64) {
        (0..count).for_each(|_| self.record_dropped_message(number, CallFailure::NoProcess));
    }

    /// Counts a state that the process `number` has not merged, and reports it in an event.
    pub(crate) fn record_unmerged_state(&self, child: Option<ChildId>, number: u64) {
        let event = Event::StateLost { child, number, reason: StateLoss::NotMerged };
        self.shared.counters.count_event(&event);
        self.publish(event);
    }

    /// Shows in the health that a value cannot be decoded. Returns `reason`.
    pub(crate) fn record_undecodable(&self, reason: String) -> String {
        self.shared.symptoms.add_undecodable(self.shared.runtime.now(), &reason);
        reason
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

    pub(crate) fn is_own_key(&self, key: MemberKey) -> bool {
        key.0 == self.shared.me.load(Ordering::Acquire)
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

    /// Logs `event`, and sends it to all subscribers.
    pub(crate) fn publish(&self, event: Event) {
        log::event(&event);
        self.shared.events.send(|| event);
    }

    /// Sends `command` to the state machine, and waits for the result, for at most `timeout`. If
    /// the command needs a ready node, first waits until the node is ready.
    pub(crate) async fn request<T: RequestResult>(&self, command: Command, timeout: Duration) -> T {
        T::from_reply(self.execute(command, None, timeout).await)
    }

    /// Like [`request`](Self::request), but returns the reply itself. `code` is the code of the
    /// process if the command is a spawn.
    pub(crate) async fn execute(
        &self,
        command: Command,
        code: Option<ProcessFnOnce>,
        timeout: Duration,
    ) -> Result<Reply, RequestError> {
        let deadline = self.shared.runtime.now() + timeout;
        let span = spans::request(self.id(), &command);
        let request = async move {
            if !works_while_joining(&command) {
                self.ready_by(deadline).await.ok_or(RequestError::NotReady)?;
            }
            if self.shared.engine.is_closed() {
                return Err(RequestError::NotReady);
            }
            let reply = self.send_mail(|answer| Mail::Request { command, deadline, code, answer });
            reply.await.ok_or(RequestError::Interrupted)
        };
        request.instrument(span).await
    }

    /// Reads the state machine between two inputs. Returns `None` if the node has stopped.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
    ) -> Option<T> {
        let inspect = |answer: oneshot::Sender<T>| {
            Mail::Inspect(Box::new(|machine, _| drop(answer.send(read(machine)))))
        };
        self.send_mail(inspect).await
    }

    /// Sends a mail to the state machine and waits for the answer; `None` if the node has stopped.
    pub(crate) async fn send_mail<T>(
        &self,
        mail: impl FnOnce(oneshot::Sender<T>) -> Mail,
    ) -> Option<T> {
        let (answer, mut answered) = oneshot::channel();
        if self.shared.engine.send(mail(answer)).await {
            for _ in 0..SPINS_MAX {
                match answered.try_recv() {
                    Err(TryRecvError::Empty) => spin_loop(),
                    received => return received.ok(),
                }
            }
        }
        answered.await.ok()
    }

    /// Waits until the node is ready. Returns `None` if the node has stopped, or is not ready by
    /// `deadline`.
    pub(crate) async fn ready_by(&self, deadline: Time) -> Option<()> {
        if self.is_ready() {
            return Some(());
        }
        // Box the future, which is rarely needed but large.
        let phase = Box::pin(self.joined_by(deadline)).await;
        matches!(phase, Phase::Ready { .. }).then_some(())
    }

    /// Waits until the node has joined or stopped, or until `deadline`. Returns the phase of the
    /// node.
    pub(crate) async fn joined_by(&self, deadline: Time) -> Phase {
        let joined = self.shared.lifecycle.wait_for(|phase| *phase != Phase::Joining);
        self.until(deadline, joined).await.unwrap_or(Phase::Joining)
    }

    /// Waits for `future` until `deadline`. Returns `None` if the future does not complete in time.
    pub(crate) async fn until<T>(
        &self,
        deadline: Time,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        // Create the timer only if the future does not complete at its first poll.
        let expiry = async { self.shared.runtime.sleep_until(deadline).await };
        select! {
            biased;
            output = future => Some(output),
            () = expiry => None,
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", self.id()).finish_non_exhaustive()
    }
}

/// Returns whether the state machine accepts `command` before the node is ready.
fn works_while_joining(command: &Command) -> bool {
    matches!(command, Command::Leave | Command::AwaitMajority)
}
