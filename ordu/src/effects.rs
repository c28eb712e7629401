//! Carries out the outputs of a node's state machine, which makes all decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ordu_core::Envelope;
use ordu_core::transport::{BoxFuture, SendError, Transport};
use ordu_core::wire::encode_frame;
use ordu_core::{
    Blob, ChildId, Event, ExitReason, Input, MemberId, NodeId, Output, ProcessEvent, ProcessId,
    Reply, Start, StateLoss, StopReason, Time, ViewChange,
};
use tokio::sync::oneshot;
use tracing::Span;

use crate::events::add_conflict;
use crate::lifecycle::Phase;
use crate::locks::lock;
use crate::node::Node;
use crate::node::instance::Instance;
use crate::node::instance::luggage::Luggage;
use crate::node::mail::ProcessFnOnce;
use crate::process::runner::Kinds;
use crate::spans;
use crate::voter_store::RecordSaver;
use crate::watchdog::Watchdog;

/// Carries out the outputs of the state machine. Starts and stops the node's processes, and owns
/// its pending requests.
///
/// Invariant: the node's [`Processes`](crate::node::processes::Processes) contain each process from
/// its start until the node handles its final event. `leased` contains the processes that run under
/// a lease, by the number in their [`ProcessId`].
pub(crate) struct Effects {
    node: Node,
    transport: Arc<dyn Transport>,
    kinds: Kinds,
    leased: BTreeSet<u64>,
    /// The processes that stop for a move, each with its child and the span of the move.
    moves: BTreeMap<u64, (ChildId, Span)>,
    /// For each moving child, how many unread messages are on their way to its next process.
    moving_messages: BTreeMap<ChildId, u64>,
    /// Watches the processes of supervisors with `OnLeaseExpiry::Abort`.
    watchdog: Option<Watchdog>,
    /// The requests that wait for a reply. A spawn request contains the code of the process.
    pending: BTreeMap<u64, (Option<ProcessFnOnce>, oneshot::Sender<Reply>)>,
    last_request_id: u64,
    member_id: Option<MemberId>,
    /// Saves the voter records, if the node has a store.
    record_saver: Option<RecordSaver>,
    /// Inputs that result from carrying out outputs. The caller passes these inputs to the state
    /// machine.
    pub(crate) inputs: Vec<Input>,
    /// The reason why the node has stopped, if it has.
    pub(crate) exit: Option<ExitReason>,
    /// The last sent envelope and its frame, so that a message to many peers is encoded only once.
    sent: Option<(Envelope, Blob)>,
}

impl Effects {
    /// Additional time that a stopping node waits for processes after their grace period. A process
    /// that blocks its thread cannot be dropped when its grace period ends.
    const BLOCKED_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

    pub(crate) fn new(
        node: Node,
        transport: Arc<dyn Transport>,
        kinds: Kinds,
        record_saver: Option<RecordSaver>,
        watchdog: Option<Watchdog>,
    ) -> Self {
        Self {
            node,
            transport,
            kinds,
            leased: BTreeSet::new(),
            moves: BTreeMap::new(),
            moving_messages: BTreeMap::new(),
            watchdog,
            pending: BTreeMap::new(),
            last_request_id: 0,
            record_saver,
            member_id: None,
            inputs: Vec::new(),
            exit: None,
            sent: None,
        }
    }

    /// Returns the id of a new request. The reply is sent to `answer`. If the request is a spawn
    /// and the reply accepts it, a process with this `code` is started before the reply is sent.
    pub(crate) fn expect_reply(
        &mut self,
        code: Option<ProcessFnOnce>,
        answer: oneshot::Sender<Reply>,
    ) -> u64 {
        self.last_request_id += 1;
        self.pending.insert(self.last_request_id, (code, answer));
        self.last_request_id
    }

    /// Removes the process `number` if `event` reports its end. Must be called before the state
    /// machine handles `event`.
    pub(crate) fn remove_if_ended(&mut self, number: u64, event: &ProcessEvent) {
        if *event == ProcessEvent::Started {
            // The child has resumed with its messages, if its move was undone.
            let instance = self.node.shared.processes.get(number);
            if let Some((_, child)) = instance.and_then(|instance| instance.child()) {
                self.moving_messages.remove(&child);
            }
            return;
        }
        let is_first = self.node.shared.processes.remove(number);
        assert!(is_first, "process {number} has not ended before");
        self.leased.remove(&number);
        if let Some((child, _span)) = self.moves.remove(&number)
            && let ProcessEvent::Stopped { state: Some(state), .. } = event
        {
            self.count_moving_messages(child, state);
        }
    }

    fn count_moving_messages(&mut self, child: ChildId, state: &[u8]) {
        if let count @ 1.. = Luggage::count_messages(state) {
            self.moving_messages.insert(child, count);
        }
    }

    pub(crate) fn carry_out(&mut self, now: Time, output: Output) {
        match output {
            Output::Send { to, envelope } => self.send(&to, envelope),
            Output::Dial { address } => self.transport.dial(&address),
            Output::HangUp { address } => self.transport.hang_up(&address),
            Output::Disconnect { peer } => self.transport.disconnect(&peer),
            Output::Start(start) => self.start(start),
            Output::Stop { number, reason, grace } => {
                if let Some(instance) = self.node.shared.processes.get(number) {
                    self.record_move(&instance, &reason);
                    instance.stop(reason, now + grace);
                }
            }
            Output::Renew { until, except } => self.renew(until, except),
            Output::Persist { number, record } => {
                let record_saver = self.record_saver.as_ref();
                record_saver.expect("only nodes with a store persist records").save(number, record);
            }
            Output::Merge { number, state } => {
                let winner = self.node.shared.processes.get(number);
                let child = winner.as_ref().and_then(|instance| instance.child());
                if !winner.is_some_and(|instance| instance.merge(state)) {
                    self.node.record_unmerged_state(child.map(|(_, child)| child), number);
                }
            }
            Output::Keep { child, state } => self.count_moving_messages(child, &state),
            Output::Reply { request_id, reply } => self.reply(request_id, reply),
            Output::View(change) => self.apply(change),
            Output::Event(event) => self.publish_event(now, event),
            Output::Exit(reason) => self.exit = Some(reason),
        }
    }

    /// Records that the process stops because its child moves, if that is the reason.
    fn record_move(&mut self, instance: &Instance, reason: &StopReason) {
        let number = instance.process.number;
        if let (Some(start), StopReason::Moving | StopReason::Leaving) = (&instance.start, reason)
            && !self.moves.contains_key(&number)
        {
            let span = spans::moving(&instance.process, start, reason);
            self.moves.insert(number, (start.child, span));
        }
    }

    fn send(&mut self, to: &NodeId, envelope: Envelope) {
        let lane = envelope.message.lane();
        let frame = match &self.sent {
            Some((before, frame)) if *before == envelope => frame.clone(),
            _ => Blob::from(encode_frame(&envelope)),
        };
        match self.transport.send(to, lane, frame.clone()) {
            Ok(()) => self.node.shared.links.count_sent(to, frame.len()),
            Err(error @ SendError::TooLong { .. }) => {
                tracing::error!(%error, "a frame was dropped")
            }
            Err(error) => tracing::debug!(%error, "a frame was dropped"),
        }
        self.sent = Some((envelope, frame));
    }

    fn start(&mut self, start: Start) {
        let number = start.number;
        self.node.shared.counters.count_start(start.reason);
        let Some((kind, begin)) = self.kinds.get(&start.kind).cloned() else {
            let reason = format!("this node has no code for kind {:?}", start.kind);
            let event = ProcessEvent::StartFailed { reason };
            self.inputs.push(Input::Process { number, event });
            return;
        };
        let (scope, has_lease) = (start.scope, start.lease.is_some());
        let process = self.process(number);
        let instance = Instance::new(self.node.clone(), process, kind, Some(start));
        if has_lease {
            self.leased.insert(number);
            if let Some(watchdog) = &self.watchdog {
                watchdog.watch(scope, &instance);
            }
        }
        let body = begin(Arc::clone(&instance));
        self.launch(instance, body);
    }

    /// Extends the leases of all processes to `until`, except for the processes in `except`.
    /// Expired leases are not renewed.
    fn renew(&mut self, until: Time, except: Vec<u64>) {
        let except: BTreeSet<u64> = except.into_iter().collect();
        for number in self.leased.difference(&except) {
            let Some(instance) = self.node.shared.processes.get(*number) else { continue };
            if !instance.renew(until) {
                tracing::debug!(number, "cannot renew a lease that has expired");
            }
        }
    }

    /// Starts a process. `body` is the future that runs the code of the process.
    fn launch(&mut self, instance: Arc<Instance>, body: BoxFuture<ProcessEvent>) {
        self.node.shared.processes.insert(&instance);
        self.node.shared.runtime.spawn(Box::pin(instance.run(body)));
    }

    fn process(&self, number: u64) -> ProcessId {
        let member_id = self.member_id.clone().expect("a node joins before it starts processes");
        ProcessId { member_id, number }
    }

    fn reply(&mut self, request_id: u64, reply: Reply) {
        let pending = self.pending.remove(&request_id);
        let (code, answer) = pending.expect("a request is answered once");
        if let Some(code) = code {
            if let Reply::Spawn(Ok(process)) = &reply {
                let instance = Instance::new(self.node.clone(), process.clone(), code.kind, None);
                let body = (code.begin)(Arc::clone(&instance));
                self.launch(instance, body);
            } else {
                // Destructors of users must not run while the state machine is locked.
                self.node.shared.runtime.spawn(Box::pin(async { drop(code) }));
            }
        }
        // The send fails if the caller no longer waits for the answer.
        drop(answer.send(reply));
    }

    fn apply(&self, change: ViewChange) {
        let shared = &self.node.shared;
        if let ViewChange::Member { node, view } = &change {
            let (node, view) = (node.clone(), view.clone());
            shared.view.apply(change);
            // Callers that learn of the end of a member must not find it in the view.
            shared.links.handle_member(&node, view.as_ref());
        } else {
            shared.view.apply(change);
        }
    }

    fn publish_event(&mut self, now: Time, event: Event) {
        self.node.shared.counters.count_event(&event);
        self.node.shared.symptoms.handle_event(now, &event);
        if let Event::Joined { member_id } = &event {
            self.node.shared.me.store(member_id.key().0, Ordering::Release);
            self.member_id = Some(member_id.clone());
        }
        if let Event::StateMoved { child, .. } = &event {
            self.moving_messages.remove(child);
        }
        // The unread messages of a process still move if it has failed to hand over its state.
        if let Event::StateLost { child: Some(child), number, reason } = &event
            && *reason != StateLoss::Failed
            && let Some(count) = self.moving_messages.remove(child)
        {
            self.node.record_dropped_messages(*number, count);
        }
        if let Event::Conflict(conflict) = &event {
            add_conflict(&mut lock(&self.node.shared.conflicts), conflict.clone());
        }
        self.node.publish(event);
    }

    /// Stops all processes, and waits until they have ended or `stop_by` has passed. A process
    /// stops after the processes of its nested children.
    ///
    /// Each level of nesting gets an equal share of the time.
    pub(crate) async fn stop_all(&mut self, stop_by: Time) {
        let node = &self.node;
        let levels = levels(node.shared.processes.all());
        let begin = node.shared.runtime.now();
        let count = u32::try_from(levels.len()).unwrap_or(u32::MAX).max(1);
        let (share, mut rest) = (stop_by.since(begin) / count, Vec::new());
        for (level, above) in levels.into_iter().zip((0..count).rev()) {
            let level_end = begin + share * (count - above);
            let mut awaited = Vec::new();
            for instance in level {
                let is_awaited = 0 < above && instance.parent().is_some();
                let stop_by = if is_awaited { level_end } else { stop_by };
                instance.stop(StopReason::NodeDown, stop_by);
                let waiting = if is_awaited { &mut awaited } else { &mut rest };
                waiting.push(instance);
            }
            wait_until_ended(&awaited, level_end, node).await;
            rest.extend(awaited);
        }
        if !wait_until_ended(&rest, stop_by + Self::BLOCKED_EXIT_TIMEOUT, node).await {
            tracing::error!("a process blocks its thread and cannot be stopped");
        }
    }

    /// Stops the remaining processes at once, drops pending requests, and closes the view, the
    /// events, the transport and the store.
    pub(crate) async fn finish(&mut self) {
        self.stop_now();
        self.transport.close().await;
        if let Some(record_saver) = self.record_saver.take() {
            record_saver.finish(&self.node).await;
        }
    }

    /// Stops the remaining processes at once, drops pending requests, and closes the view and the
    /// events.
    fn stop_now(&mut self) {
        self.leased.clear();
        // Peers must not see that processes end before the node.
        self.node.shared.links.close();
        let processes = &self.node.shared.processes;
        for instance in processes.all() {
            instance.stop(StopReason::NodeDown, Time::ZERO);
        }
        processes.clear();
        self.pending.clear();
        self.node.shared.view.close();
        self.node.shared.events.close();
    }
}

/// Groups processes into levels, which stop in sequence. The processes of nested children are in an
/// earlier level than the process of their parent.
fn levels(mut left: Vec<Arc<Instance>>) -> Vec<Vec<Arc<Instance>>> {
    let mut levels = Vec::new();
    while !left.is_empty() {
        let parents: BTreeSet<_> = left.iter().filter_map(|instance| instance.parent()).collect();
        let is_parent =
            |one: &Arc<Instance>| one.child().is_some_and(|child| parents.contains(&child));
        let (above, level): (Vec<_>, Vec<_>) = left.into_iter().partition(is_parent);
        if level.is_empty() {
            // Children that are nested in a cycle stop together. Only a Byzantine message can cause
            // such a cycle.
            levels.push(above);
            break;
        }
        levels.push(level);
        left = above;
    }
    levels
}

/// Waits until all processes have ended, or until `deadline`. Returns whether they have ended.
async fn wait_until_ended(processes: &[Arc<Instance>], deadline: Time, node: &Node) -> bool {
    let ended = pin!(async {
        for instance in processes {
            instance.ended().await;
        }
    });
    // These timeouts also expire while a process blocks the runtime.
    node.shared.timeouts.limit(deadline, ended).await.is_some()
}

impl Drop for Effects {
    /// Stops the node and all its processes, even if its state machine has panicked.
    fn drop(&mut self) {
        self.stop_now();
        self.node.shared.lifecycle.set(Phase::Stopped(None));
        // A process that blocks its thread can still hold calls.
        self.node.shared.timeouts.close();
    }
}

#[cfg(test)]
mod tests;
