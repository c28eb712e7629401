//! Carries out the outputs of a node's state machine, which makes all decisions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::HandoverPayload;
use ordu_core::internal::{Map, Set};
use ordu_core::transport::SendError;
use ordu_core::wire::encode_frame;
use ordu_core::{
    Blob, ChildId, Envelope, Event, ExitReason, Input, MemberId, MemberStatus, NodeId, Output,
    ProcessEvent, ProcessId, ProcessNote, Reply, Start, StateLoss, StopReason, Time, ViewChange,
};
use tokio::sync::oneshot;
use tracing::Span;

use crate::driver::retirement::start_retirement;
use crate::driver::voter_store::RecordSaver;
use crate::driver::watchdog::Watchdog;
use crate::engine::lifecycle::Phase;
use crate::engine::mail::Launch;
use crate::engine::view::is_hung;
use crate::instance::Instance;
use crate::node::Node;
use crate::node::local::LocalProcess;
use crate::node::shard_kind::ShardKind;
use crate::process::runner::Kinds;
use crate::telemetry::log_limiter::counted;
use crate::telemetry::observer::Fact;
use crate::telemetry::spans;

/// Carries out the outputs of the state machine. Starts and stops the node's processes, and owns
/// its pending requests.
///
/// Invariant: [`Node::processes`] contains each process from its start until the node handles its
/// final event. `leased` contains the processes that run under a lease, by the number in their
/// [`ProcessId`].
pub(crate) struct Effects {
    node: Node,
    kinds: Kinds,
    leased: Set<u64>,
    /// The processes that stop for a move, each with its child and the span of the move.
    moves: Map<u64, (ChildId, Span)>,
    /// For each moving child, how many unread messages are on their way to its next process.
    moving_messages: Map<ChildId, u64>,
    /// The shards whose end was reported for them, because their runtime was blocked.
    abandoned: Set<u64>,
    watchdog: Watchdog,
    pending: Map<u64, (Option<Launch>, oneshot::Sender<Reply>)>,
    last_request_id: u64,
    member_id: Option<MemberId>,
    record_saver: Option<RecordSaver>,
    /// Inputs that result from carrying out outputs. The caller passes these inputs to the state
    /// machine.
    pub(crate) inputs: Vec<Input>,
    pub(crate) exit: Option<ExitReason>,
    /// The last value of `apart_since` of the state machine.
    apart_since: Option<Time>,
    /// The last sent envelope and its frame, so that a message to many peers is encoded only once.
    sent: Option<(Envelope, Blob)>,
}

impl Effects {
    /// Additional time that a stopping node waits for processes after their grace period. A process
    /// that blocks its thread cannot be dropped when its grace period ends.
    const BLOCKED_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

    pub(crate) fn new(
        node: Node,
        kinds: Kinds,
        record_saver: Option<RecordSaver>,
        watchdog: Watchdog,
    ) -> Self {
        Self {
            node,
            kinds,
            leased: Set::new(),
            moves: Map::new(),
            moving_messages: Map::new(),
            abandoned: Set::new(),
            watchdog,
            pending: Map::new(),
            last_request_id: 0,
            record_saver,
            member_id: None,
            inputs: Vec::new(),
            exit: None,
            apart_since: None,
            sent: None,
        }
    }

    /// Returns the id of a new request. The reply is sent to `answer`. If the request is a spawn
    /// and the reply accepts it, `launch` starts the process before the reply is sent.
    pub(crate) fn expect_reply(
        &mut self,
        launch: Option<Launch>,
        answer: oneshot::Sender<Reply>,
    ) -> u64 {
        self.last_request_id += 1;
        self.pending.insert(self.last_request_id, (launch, answer));
        self.last_request_id
    }

    /// Returns whether the state machine must handle `event` of the process `number`, and prepares
    /// for that.
    pub(crate) fn accept_event(&mut self, number: u64, event: &ProcessEvent) -> bool {
        let is_abandoned = self.abandoned.contains(&number);
        if !is_abandoned {
            self.remove_if_ended(number, event);
        } else if *event != ProcessEvent::Started {
            self.abandoned.remove(&number);
        }
        !is_abandoned
    }

    /// Handles the current value of `apart_since` of the state machine. When a split begins, tells
    /// it which processes have served in that split.
    pub(crate) fn handle_split(&mut self, apart_since: Option<Time>) {
        let is_new = std::mem::replace(&mut self.apart_since, apart_since) != apart_since;
        let Some(since) = apart_since.filter(|_| is_new) else { return };
        for instance in self.node.processes().all() {
            let note = Input::Note { number: instance.id().number, note: ProcessNote::Served };
            self.inputs.extend(instance.has_served_since(since).then_some(note));
        }
    }

    /// Lets the shards that were told to move do so, if their runtime has been blocked for longer
    /// than a turn may take.
    pub(crate) fn abandon_moving_shards(&mut self) {
        for number in Vec::from_iter(self.moves.keys().copied()) {
            self.abandon_if_hung(number);
        }
    }

    /// Reports the end of a shard that cannot do that itself. This is safe although its turns may
    /// resume later, because the store fences them once the next owner has opened the shard.
    fn abandon_if_hung(&mut self, number: u64) {
        let is_hung_shard = |instance: &Instance| {
            let tables = self.node.view().read();
            let own = tables.members.get(self.node.id());
            own.is_some_and(|own| is_hung(own, instance.kind().name()))
        };
        let instance = self.node.processes().get(number);
        let Some(shard) = instance.filter(|instance| is_hung_shard(instance)) else { return };
        shard.stop(StopReason::NodeDown, Some(Time::ZERO));
        let event = ProcessEvent::Stopped { state: None, is_state_lost: false };
        self.remove_if_ended(number, &event);
        self.abandoned.insert(number);
        self.inputs.push(Input::Process { number, event });
    }

    fn remove_if_ended(&mut self, number: u64, event: &ProcessEvent) {
        if *event == ProcessEvent::Started {
            // The child has resumed with its messages, if its move was undone.
            let instance = self.node.processes().get(number);
            if let Some((_, child)) = instance.and_then(|instance| instance.child()) {
                self.moving_messages.remove(&child);
            }
            return;
        }
        let is_first = self.node.processes().remove(number);
        assert!(is_first, "process {number} has not ended before");
        self.leased.remove(&number);
        if let Some((child, _span)) = self.moves.remove(&number)
            && let ProcessEvent::Stopped { state: Some(state), .. } = event
        {
            self.count_moving_messages(child, state);
        }
    }

    fn count_moving_messages(&mut self, child: ChildId, state: &[u8]) {
        if let count @ 1.. = HandoverPayload::count_messages(state) {
            self.moving_messages.insert(child, count);
        }
    }

    pub(crate) fn carry_out(&mut self, now: Time, output: Output) {
        match output {
            Output::Send { to, envelope } => self.send(&to, envelope),
            Output::Dial { address } => self.node.links().sessions().dial(&address),
            Output::HangUp { address } => self.node.links().sessions().hang_up(&address),
            Output::Disconnect { peer } => self.node.links().sessions().disconnect(&peer),
            Output::Start(start) => self.start(start),
            Output::Stop { number, reason, grace } => {
                if let Some(instance) = self.node.processes().get(number) {
                    self.record_move(&instance, &reason);
                    self.node.note(|| Fact::Stopping(instance.id().clone(), reason.clone()));
                    instance.stop(reason, grace.map(|grace| now + grace));
                }
                if self.node.lifecycle().is_blocked() {
                    self.abandon_if_hung(number);
                }
            }
            Output::Renew { until, except } => self.renew(until, except),
            Output::Persist { number, record } => {
                let record_saver = self.record_saver.as_ref();
                record_saver.expect("only nodes with a store persist records").save(number, record);
            }
            Output::Merge { number, state } => {
                if let count @ 1.. = HandoverPayload::count_messages(&state) {
                    let cause = "it arrived after the next process of its child had started";
                    let winner = self.node.processes().label(number);
                    self.node.reporter().record_unread_messages(&winner, cause, count);
                }
                let winner = self.node.processes().get(number);
                if let Some(is_merged) = winner.and_then(|instance| instance.merge(state)) {
                    self.inputs.push(Input::Merged { number, is_merged });
                }
            }
            Output::Revise { number, restart, grace } => {
                self.node.processes().get(number).inspect(|it| it.revise(restart, grace));
            }
            Output::Keep { child, state } => self.count_moving_messages(child, &state),
            Output::Reply { request_id, reply } => self.reply(request_id, reply),
            Output::View(change) => self.apply(change),
            Output::Event(event) => self.publish_event(now, event),
            Output::Exit(reason) => self.exit = Some(reason),
        }
    }

    fn record_move(&mut self, instance: &Instance, reason: &StopReason) {
        let number = instance.id().number;
        if let (Some(start), StopReason::Moving | StopReason::Leaving) = (instance.start(), reason)
            && !self.moves.contains_key(&number)
        {
            let span = spans::moving(instance.id(), start, reason);
            self.moves.insert(number, (start.child, span));
        }
    }

    fn send(&mut self, to: &NodeId, envelope: Envelope) {
        let lane = envelope.message.lane();
        let frame = match &self.sent {
            Some((before, frame)) if *before == envelope => frame.clone(),
            _ => Blob::from_vec(encode_frame(&envelope)),
        };
        match self.node.links().sessions().send(to, lane, frame.clone()) {
            Ok(()) => self.node.links().count_sent(to, frame.len()),
            Err(error @ SendError::TooLong { .. }) => {
                counted!(
                    self.node.reporter().log_limiter(),
                    error,
                    "a frame was dropped",
                    error = error.to_string()
                )
            }
            Err(error) => tracing::debug!(error = error.to_string(), "a frame was dropped"),
        }
        self.sent = Some((envelope, frame));
    }

    fn start(&mut self, start: Start) {
        let number = start.number;
        self.node.reporter().counters().count_start(start.reason);
        let Some((kind, begin)) = self.kinds.get(&start.kind).cloned() else {
            let reason = format!("this node has no code for kind {:?}", start.kind);
            let event = ProcessEvent::StartFailed { reason };
            self.inputs.push(Input::Process { number, event });
            return;
        };
        let scope = start.scope;
        let has_lease = start.lease.is_some();
        let process = self.process(number);
        let local = LocalProcess::new(self.node.clone(), process, kind, Some(start));
        if has_lease {
            self.leased.insert(number);
            self.watchdog.watch(scope, local.instance());
        }
        local.clone().launch(begin(local));
    }

    /// Extends the leases of all processes to `until`, except for the processes in `except`.
    /// Expired leases are not renewed.
    fn renew(&mut self, until: Time, except: Vec<u64>) {
        let except: Set<u64> = except.into_iter().collect();
        for number in self.leased.iter().filter(|number| !except.contains(number)) {
            let Some(instance) = self.node.processes().get(*number) else { continue };
            if !instance.renew(until) {
                tracing::debug!(number, "cannot renew a lease that has expired");
            }
        }
    }

    fn process(&self, number: u64) -> ProcessId {
        let member_id = self.member_id.clone().expect("a node joins before it starts processes");
        ProcessId { member_id, number }
    }

    fn reply(&mut self, request_id: u64, reply: Reply) {
        let pending = self.pending.remove(&request_id);
        let (launch, answer) = pending.expect("a request is answered once");
        if let Some(launch) = launch {
            if let Reply::Spawn(Ok(process)) = &reply {
                launch(process.clone());
            } else {
                // Destructors of users must not run while the state machine is locked.
                self.node.runtime().spawn(Box::pin(async { drop(launch) }));
            }
        }
        // The send fails if the caller no longer waits for the answer.
        drop(answer.send(reply));
    }

    fn apply(&self, change: ViewChange) {
        self.node.found().handle_change(self.node.view(), &change);
        if let ViewChange::Child { view: Some(child), .. } = &change
            && ShardKind::decode(&child.kind).is_some()
        {
            start_retirement(&self.node);
        }
        if let ViewChange::Group { scope, group, process, metadata: Some(_) } = &change
            && process.node() != self.node.id()
        {
            // Publications reach the process only from now on, so a gap must be reported later.
            self.node.view().apply(change.clone());
            return self.node.handle_group_member(&process.member_id, &(*scope, group.clone()));
        }
        let ViewChange::Member { node, view } = &change else {
            return self.node.view().apply(change);
        };
        // Update the view first, so that callers who learn that a member is gone don't find it
        // there.
        self.node.view().apply(change.clone());
        self.node.links().handle_member(node, view.as_ref());
        // This also covers an eviction, for which nobody calls `Node::leave`.
        if node == self.node.id()
            && view.as_ref().is_some_and(|it| it.status == MemberStatus::Leaving)
        {
            self.node.lifecycle().notices().give();
            self.node.links().handle_leave();
        }
    }

    fn publish_event(&mut self, now: Time, event: Event) {
        if let Event::Joined { member_id } = &event {
            self.node.identity().set_incarnation(member_id);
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
            let process = self.node.processes().label(*number);
            let cause = format!("it was lost with the state of its child: {reason}");
            self.node.reporter().record_unread_messages(&process, &cause, count);
        }
        self.node.reporter().record_event(now, event, &self.node);
    }

    /// Stops all processes, and waits until they have ended or `stop_by` has passed. A process
    /// stops after the processes of its nested children.
    ///
    /// Each level of nesting gets an equal share of the time.
    pub(crate) async fn stop_all(&mut self, stop_by: Time) {
        let node = &self.node;
        let levels = levels(node.processes().all());
        let begin = node.runtime().now();
        let count = u32::try_from(levels.len()).unwrap_or(u32::MAX).max(1);
        let share = stop_by.since(begin) / count;
        let mut rest = Vec::new();
        for (level, above) in levels.into_iter().zip((0..count).rev()) {
            let level_end = begin + share * (count - above);
            let mut awaited = Vec::new();
            for instance in level {
                let is_awaited = 0 < above && instance.parent().is_some();
                let stop_by = if is_awaited { level_end } else { stop_by };
                instance.stop(StopReason::NodeDown, Some(stop_by));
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

    pub(crate) async fn finish(&mut self) {
        self.stop_now();
        self.node.links().sessions().close().await;
        if let Some(record_saver) = self.record_saver.take() {
            record_saver.finish(&self.node).await;
        }
    }

    /// Stops the remaining processes at once, drops pending requests, and closes the view and the
    /// events.
    fn stop_now(&mut self) {
        self.leased.clear();
        // Close the links first, so that peers don't see the processes end before the node does.
        self.node.links().close();
        let processes = self.node.processes();
        for instance in processes.all() {
            instance.stop(StopReason::NodeDown, Some(Time::ZERO));
        }
        processes.clear();
        self.pending.clear();
        self.node.found().clear();
        self.node.view().close();
        self.node.reporter().close();
    }
}

/// Groups processes into levels, which stop in sequence. The processes of nested children are in an
/// earlier level than the process of their parent.
fn levels(mut left: Vec<Arc<Instance>>) -> Vec<Vec<Arc<Instance>>> {
    let mut levels = Vec::new();
    while !left.is_empty() {
        let parents: Set<_> = left.iter().filter_map(|instance| instance.parent()).collect();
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

/// Returns whether the processes have ended by `deadline`.
async fn wait_until_ended(processes: &[Arc<Instance>], deadline: Time, node: &Node) -> bool {
    let ended = pin!(async {
        for instance in processes {
            instance.ended().await;
        }
    });
    // These timeouts also expire while a process blocks the runtime.
    node.scheduler().limit(deadline, ended).await.is_some()
}

impl Drop for Effects {
    /// Stops the node and all its processes, even if its state machine has panicked.
    fn drop(&mut self) {
        self.stop_now();
        self.node.lifecycle().set(Phase::Stopped(None));
        // A process that blocks its thread can still hold calls.
        self.node.scheduler().close();
    }
}

#[cfg(test)]
mod tests;
